//! Builds the index of an FTS5 copy outside the write lock, and keeps its merges short.
//!
//! FTS5 merges its segments in steps that end only after a term, and a common term can have millions of rows. So the copy
//! begins as an ordinary table. Its index is then built and merged in a private database, and loaded page by page. The
//! ordinary table becomes the content of an FTS5 table of the same name, which takes the application's later writes.

mod build;
mod exchange;
mod finder;
mod levels;
mod terms;
mod watch;

use std::time::Instant;

pub(crate) use self::build::build_all;
pub(crate) use self::exchange::{drop_copy, drop_exchanged, exchanged, retire, why_no_copy};
pub(crate) use self::finder::Finder;
pub(crate) use self::watch::IndexWatch;
use crate::cutover::analyse::plan::{CopyLayout, Plan};
use crate::cutover::setback::Setback;
use crate::cutover::tables::copy_table::CopyTable;
use crate::db::Sql;
use crate::db::quote::ident;
use crate::job::error::Result;
use crate::job::{Job, btree};
use crate::proof::Differences;

const WHAT: &str = "build a search index";

/// The transactions after which a search index merges the segments that they have added.
pub(crate) const SEGMENTS_BEFORE_MERGE: u32 = 8;

/// Abandons the copies if the proof has found `differences` in a refilled index. Computing it again would not remove them.
pub(crate) fn check_refills(job: &Job<'_>, plan: &Plan, differences: &Differences) -> Result<()> {
    differences.each(&mut |difference| {
        let mut refilled = plan.copies.iter().filter(|copy| copy.is_refilled());
        if !refilled.any(|copy| copy.name == difference.table) {
            return Ok(());
        }
        job.monitor.warn(&format!(
            "the copy of the search index {} differs from what its triggers leave ({}), so the file has no online way. \
             If the index is out of date, fill it again in an earlier file; otherwise repeat the command, and report it if it recurs",
            ident(difference.table),
            difference.summary()
        ));
        Err(Setback::NeedsCopies("a search index differs from its copy").unwind())
    })
}

/// Abandons the copies if one is a refilled index, for a proof that has not passed because of `reason`. No trigger logs
/// the writes to a virtual table, so nothing else can show that the copy lacks no entry.
pub(crate) fn refuse_unproven_refills(job: &Job<'_>, plan: &Plan, reason: &str) -> Result<()> {
    let Some(copy) = plan.copies.iter().find(|copy| copy.is_refilled()) else { return Ok(()) };
    job.monitor.warn(&format!(
        "the copy of the search index {} is not proven, because {reason}; without a proof the file has no online way",
        ident(&copy.name)
    ));
    Err(Setback::NeedsCopies("the copy of a search index is not proven").unwind())
}

/// Merges the segments that changes have added to the index of a copy, in short transactions.
/// Does nothing for the copy of an ordinary table.
pub(crate) fn merge_segments(job: &mut Job<'_>, copy_table: &CopyTable<'_>) -> Result<()> {
    let CopyLayout::Search(_) = copy_table.copy.layout else { return Ok(()) };
    let (name, mut pages) = (&copy_table.name, 8_u32);
    let merge = format!("INSERT INTO {name} ({name}, rank) VALUES ('merge', ?1)");
    let mut has_more = true;
    while has_more {
        has_more = btree::transact(job, |conn, budget| {
            loop {
                let (began, before) = (Instant::now(), conn.total_changes());
                conn.run(WHAT, &merge, [pages])?;
                // The command itself counts as one change.
                if conn.total_changes() - before < 2 {
                    return Ok(false);
                }
                let is_short = began.elapsed() < budget.time / 3;
                pages = if is_short { (pages + 2).min(256) } else { (pages * 3 / 4).max(4) };
                if !budget.spend(0, 0) {
                    return Ok(true);
                }
            }
        })?;
    }
    Ok(())
}
