//! Chooses to scan the table for an `UPDATE` that is [evaluated whole](super::staged), and that matches many rows.
//!
//! `SQLite` does not know how many rows a subquery selects, so it searches an index for them. It then reads a page for
//! nearly each row, and has to sort them. A scan gives the same rows in the same order.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::analyse::query::Rows;
use crate::analyse::{Batched, Verb};
use crate::db::explain::query_plan;
use crate::db::{Sql, interrupt};
use crate::job::cancellable::run_cancellable;
use crate::job::error::Result;
use crate::job::thresholds::thresholds;
use crate::runner::Runner;

/// A scan is chosen if one in so many rows matches. It evaluates the condition for at most so many times more rows.
const MATCHING_SHARE: u64 = 4;
/// The instructions of `SQLite` that counting the matches may take for each row of the table. A costly condition ends it.
const INSTRUCTIONS_PER_ROW: u64 = 24;
/// The instructions between two looks at that limit.
const INSTRUCTIONS: u16 = 10_000;

/// Whether a scan of its table, which has so many `rows`, is the faster way to evaluate `batched`.
pub(super) fn is_faster(runner: &mut Runner<'_, '_>, batched: &Batched, rows: u64) -> Result<bool> {
    let query = &batched.query;
    let is_plain = !query.keeps_last && !query.is_ordered() && query.calls.is_empty();
    if batched.verb != Verb::Update || !is_plain || rows <= thresholds().paged_rows {
        return Ok(false);
    }
    let (readers, equipment) =
        (Arc::clone(&runner.job.pace.readers), runner.ledger.equipment(runner.job.options));
    let leave = Arc::<AtomicBool>::default();
    let stop = [Arc::clone(&leave), Arc::clone(&runner.job.options.cancel)];
    run_cancellable(runner.job, &leave, &mut |_| Ok(()), |_| {
        readers.read_long(|conn| {
            equipment.equip(conn)?;
            // The evaluation itself reports any error.
            let mut plan = query_plan(conn, &query.sql(Rows::All, false), []).unwrap_or_default();
            plan.retain(|line| line.parent == 0);
            if !plan.iter().any(|line| line.is_search() && line.text.contains(" USING INDEX "))
                || !plan.iter().any(|line| line.text.ends_with("FOR ORDER BY"))
            {
                return Ok(false);
            }
            let mut looks_left =
                rows.saturating_mul(INSTRUCTIONS_PER_ROW) / u64::from(INSTRUCTIONS);
            interrupt::when(conn, INSTRUCTIONS.into(), move || {
                looks_left = looks_left.saturating_sub(1);
                looks_left == 0 || stop.iter().any(|flag| flag.load(Relaxed))
            })?;
            // The outer order lets SQLite omit the inner one.
            let keys = query.keys_only().sql(Rows::All, false);
            let sql = format!("SELECT count(*) FROM ({keys}\n) ORDER BY 1");
            let matching = conn.value::<u64>("count the matching rows", &sql, []);
            interrupt::never(conn)?;
            Ok(matching.is_ok_and(|matching| matching >= rows / MATCHING_SHARE))
        })
    })
}
