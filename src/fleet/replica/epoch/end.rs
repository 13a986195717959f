//! The end of a migration of sets: in which modes it may end, what has to be done first, and what
//! stays of a closed epoch.
//!
//! # Where it may end
//! - Up to `read-new-write-old` like a column: drained, verified, no longer followed.
//! - In `compact-old`, once nothing is left of the old form and nothing is undecided. The triggers
//!   that refuse a local write of the old form stay.
//! - In between it may not: in `read-new-write-both` nobody would compare the two forms any more
//!   that applications write, in `read-new-write-new` nobody would decide old writes that arrive.

use rusqlite::Connection;

use super::gate::quarantined;
use super::old_writes::{Take, old_values_of};
use super::settle::{settle, take};
use super::wording::{counted, not_decided};
use super::{is_left, old_writes_of, sets_in};
use crate::db::quote::ident;
use crate::derived::kind::Kind;
use crate::derived::kind::resolve::ResolvedChange;
use crate::derived::kind::set::view::ViewStage;
use crate::derived::pipeline::{DerivedJob, set_view};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::standing::put_back;
use crate::job::state::{Mode, ModeRow};

/// How a migration is to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// What was derived stays.
    Close,
    /// What was derived goes.
    RollBack,
}

/// Refuses to end a migration in a mode in which it may not.
pub(crate) fn check_may_end(job: &DerivedJob<'_>, ending: Ending) -> Result<()> {
    let id = job.id();
    let mode = ModeRow::read(job.conn(), id)?.mode;
    let back = if job.resolved.iter().any(|change| matches!(change, ResolvedChange::Gone)) {
        format!(
            "its table is gone: `dotfill forget {id} --db FILE` ends it and keeps the written \
             values"
        )
    } else {
        format!("`dotfill rollback {id} --to read-new-write-old --db FILE` goes back first")
    };
    let onward =
        |to: Mode| format!("`dotfill advance {id} --to {to} --db FILE` continues, or {back}");
    let (why, remedy) = match (mode, ending) {
        (Mode::ReadOldWriteOld | Mode::ReadNewWriteOld, _) | (Mode::CompactOld, Ending::Close) => {
            return Ok(());
        }
        (Mode::CompactOld, Ending::RollBack) => (
            "the old form is being removed, or was removed",
            format!(
                "`dotfill close {id} --db FILE` ends it; what old clients need is written again as \
                 a user"
            ),
        ),
        (Mode::ReadNewWriteBoth | Mode::ReadNewWriteNew, Ending::RollBack) => {
            ("applications already rely on the new form", back)
        }
        (Mode::ReadNewWriteBoth, Ending::Close) => (
            "applications may write both forms, and only dotfill compares them",
            onward(Mode::ReadNewWriteNew),
        ),
        (Mode::ReadNewWriteNew, Ending::Close) => {
            ("old writes that arrive are decided by dotfill alone", onward(Mode::CompactOld))
        }
    };
    Err(RunError::refused(id, format!("it is in {mode}: {why}"), remedy))
}

/// Does what has to be done before closed epochs end, and refuses what nobody could do afterwards.
/// Nothing if none is closed.
pub(crate) fn end_epochs(job: &mut DerivedJob<'_>) -> Result<()> {
    let id = job.id();
    if ModeRow::read(job.conn(), id)?.mode != Mode::CompactOld {
        return Ok(());
    }
    let mut sets = sets_in(job.conn(), job.migration)?;
    // The scan comes first, so that few new objects are noted between settling and closing.
    let mut left = None;
    for set in &sets {
        if left.is_none() && is_left(job.conn(), set)? {
            left = Some(ident(set.old_table()));
        }
    }
    settle(job, &mut sets, true, false)?;
    let (conn, db) = (job.conn(), job.db.display());
    let refused = |problem, remedy| Err(RunError::refused(id, problem, remedy));
    let (pending, quarantined) = (old_values_of(conn, &sets)?, quarantined(conn, id)?);
    if pending + quarantined > 0 {
        return refused(
            format!(
                "{} undecided, {quarantined} in quarantine",
                counted(pending, "old write is", "old writes are")
            ),
            format!("`dotfill quarantine list {id} --db {db}` shows them; replay or drop each"),
        );
    }
    left.map_or(Ok(()), |table| {
        refused(
            format!("table {table} still has something of the old form"),
            format!("`dotfill advance {id} --to compact-old --export FILE --db {db}` removes it"),
        )
    })
}

/// Restores the triggers that stay after `close`, and upgrades the sets that an earlier release closed.
pub(crate) fn refuse_again(job: &mut Job<'_>) -> Result<()> {
    let sets = sets_in(job.conn(), job.migration)?;
    for set in sets.iter().filter(|set| !set.target.is_followed()) {
        let schema = set.kept_schema();
        job.session.transact_again(|conn| Ok(put_back(conn, &schema)?))?;
    }
    for set in sets.iter().filter(|set| set.target.tables.adds && set.target.tables.removes) {
        let target = set.target.as_guarded(job.conn(), job.id())?;
        set_view::update(job, &target, ViewStage::Alone)?;
        take(job, std::slice::from_ref(set), Take::Marks)?;
    }
    Ok(())
}

/// Refuses to forget a migration while there are old writes that nobody has looked at.
pub fn refuse_undecided(conn: &Connection, id: &str) -> Result<()> {
    match old_writes_of(conn, id)? {
        0 => Ok(()),
        pending => Err(RunError::refused(
            id,
            not_decided(pending),
            format!("`dotfill run {id} --db FILE` decides them"),
        )),
    }
}
