//! A replica that is fed by deltas: what makes it ready, what ends it, and how it begins to derive
//! for itself. See `src/state/mod.rs` for the phases.

use rusqlite::Connection;

use super::LookOptions;
use super::epoch::ChainEpoch;
use super::job::Job;
use super::marks::is_noted;
use super::verify::verify_fed;
use crate::db::Doing;
use crate::epoch;
use crate::error::{Result, RunError};
use crate::layout::or_set::{SetTarget, ViewStage, set_note_schema};
use crate::layout::{
    Subject, Target, note_indexes, note_schema, note_schema_drop, side_drop, source_trigger,
};
use crate::monitor::Quiet;
use crate::plan::ResolvedChange;
use crate::state::{self, AppliedRow, ChangeRow, ClosedObjects, MigrationRow, ModeRow, Phase};
use crate::write::{Drainer, Prepared, Then, orphans, replace_view, rows_dirty};

/// A replica that was fed derives for itself from now on: every row is looked at again.
pub(super) fn adopt(job: &mut Job<'_>) -> Result<()> {
    let id = job.id().to_owned();
    let phase = MigrationRow::read(job.session.conn(), &id)?.map(|row| row.phase);
    if !matches!(phase, Some(Phase::Applying | Phase::Applied)) {
        return Ok(());
    }
    refuse_closed(job)?;
    let resolved = job.resolved.clone();
    job.session.transact_again(|conn| {
        for mut change in ChangeRow::of(conn, &id)? {
            let position = usize::try_from(change.position).unwrap_or(usize::MAX);
            let is_filled = match resolved.get(position) {
                Some(ResolvedChange::Column(column)) => {
                    let target = Target { n: change.n, ..column.target.clone() };
                    change.seeded &= note_column(conn, &target)?;
                    !target.strategy.writes_cells()
                }
                Some(ResolvedChange::OrSet(set)) => {
                    let target = SetTarget { n: change.n, ..set.target.clone() };
                    if !is_noted(conn, change.n)? {
                        conn.execute_batch(&set_note_schema(&target)).doing(NOTE)?;
                    }
                    replace_view(conn, &target, ViewStage::Filling)?;
                    false
                }
                Some(ResolvedChange::Index(_) | ResolvedChange::Gone) | None => continue,
            };
            change.phase = Phase::Filling;
            if !is_filled {
                drop_pending(conn, change.n)?;
                (change.filled, change.checkpoint) = (false, None);
                change.counters.rows_passed = 0;
            }
            change.save(conn)?;
        }
        AppliedRow::remove(conn, &id)?;
        MigrationRow::set_phase(conn, &id, Phase::Filling, None)?;
        Ok(state::event(
            conn,
            &id,
            "deriving",
            "had its values from deltas until now, derives them from now on",
        )?)
    })?;
    Ok(())
}

const NOTE: &str = "create the triggers that mark dirty rows";

/// Has what others write to a column and its sources noted; false if it was not until now.
fn note_column(conn: &Connection, target: &Target) -> Result<bool> {
    if !target.strategy.writes_cells() {
        return Ok(true);
    }
    let was_noted = is_noted(conn, target.n)?;
    let schema = if was_noted {
        source_trigger(target).unwrap_or_default()
    } else {
        note_schema(target) + &note_indexes(target)
    };
    conn.execute_batch(&schema).doing(NOTE)?;
    Ok(was_noted)
}

/// Drops the table of values that wait for their row.
pub(super) fn drop_pending(conn: &Connection, n: i64) -> Result<()> {
    Ok(conn.execute_batch(&side_drop("pending", n)).doing("drop dotfill's tables")?)
}

/// Has a replica take its sets from deltas from now on, if it derives them still from an old form that is gone
/// on the replicas that the deltas come from.
pub(super) fn stop_deriving(job: &mut Job<'_>) -> Result<()> {
    let (id, conn) = (job.id().to_owned(), job.session.conn());
    let phase = MigrationRow::read(conn, &id)?.map(|row| row.phase);
    let is_open = ModeRow::read(conn, &id)?.closed() != ClosedObjects::All;
    if phase != Some(Phase::Following) || !is_open {
        return Ok(());
    }
    let resolved = job.resolved.clone();
    job.session.transact_again(|conn| {
        for mut change in ChangeRow::of(conn, &id)? {
            let position = usize::try_from(change.position).unwrap_or(usize::MAX);
            if let Some(ResolvedChange::OrSet(set)) = resolved.get(position) {
                epoch::forget(conn, change.n)?;
                let target = SetTarget { n: change.n, ..set.target.clone() };
                replace_view(conn, &target, ViewStage::Alone)?;
            }
            change.phase = Phase::Applying;
            change.save(conn)?;
        }
        ModeRow::default().save(conn, &id)?;
        MigrationRow::set_phase(conn, &id, Phase::Applying, None)?;
        Ok(state::event(conn, &id, "applying", "has its values from deltas from now on")?)
    })?;
    Ok(())
}

/// Refuses to derive from an old form that no longer decides: adds would be deleted, or come back.
fn refuse_closed(job: &Job<'_>) -> Result<()> {
    let row = MigrationRow::read(job.session.conn(), job.id())?;
    let why = match row.as_ref().and_then(ChainEpoch::of_fed) {
        Some(ChainEpoch::Compacted) => {
            "whose old form is removed, so there is nothing to derive from"
        }
        Some(ChainEpoch::Closed) => "whose epoch is closed: the old form no longer decides",
        Some(ChainEpoch::Open) | None => return Ok(()),
    };
    Err(RunError::refused(
        job.id(),
        format!("its values came from deltas of sets {why}"),
        format!(
            "`dotfill apply` takes newer deltas; `dotfill close {} --db FILE` ends it here",
            job.id()
        ),
    ))
}

/// Closes what was fed: nothing may be pending, every cell that is ours holds what its row derives,
/// and no trigger is left. Returns the rows that were proven: none where the replica cannot derive,
/// of which `apply` has said all that can be said.
pub(super) fn close(job: &mut Job<'_>) -> Result<u64> {
    let id = job.id().to_owned();
    let changes = ChangeRow::of(job.session.conn(), &id)?;
    let mut pending = 0;
    for change in &changes {
        pending += orphans(job.session.conn(), change.n)?;
    }
    if pending > 0 {
        return Err(RunError::refused(
            &id,
            format!("{pending} values of its deltas are orphans: their rows have not arrived here"),
            format!(
                "`dotfill apply` again when they have; `dotfill forget {id} --db FILE` gives up \
                 what is missing"
            ),
        ));
    }
    let rows = prove(job)?;
    job.session.transact_again(|conn| {
        for mut change in ChangeRow::of(conn, &id)? {
            conn.execute_batch(&note_schema_drop(change.n)).doing("drop dotfill's triggers")?;
            drop_pending(conn, change.n)?;
            change.phase = Phase::Closed;
            change.save(conn)?;
        }
        MigrationRow::set_phase(conn, &id, Phase::Closed, None)?;
        Ok(state::event(conn, &id, "closed", "values came from deltas; triggers dropped")?)
    })?;
    Ok(rows)
}

/// Compares what was shipped with what the rows derive here, where they can.
fn prove(job: &Job<'_>) -> Result<u64> {
    let options = LookOptions { threads: job.threads(), ..LookOptions::default() };
    match verify_fed(&job.db, job.migration, &options, &Quiet)? {
        Some(report) if report.rows_different == 0 => Ok(report.rows_compared),
        Some(report) => Err(RunError::refused(
            job.id(),
            format!(
                "{} managed cells do not hold what their row derives, {} among them, and sources \
                 are not followed here",
                report.rows_different,
                report.examples.first().map_or("", String::as_str)
            ),
            format!(
                "`dotfill run {} --db FILE` derives them, `dotfill apply` takes newer deltas; then \
                 close again",
                job.id()
            ),
        )),
        // The expression reads what is not here.
        None => Ok(0),
    }
}

/// Settles what others have noted of a column until now: whose each cell is.
pub(super) fn settle(job: &mut Job<'_>, ready: &mut Prepared) -> Result<()> {
    let Prepared { subject, change } = ready;
    if let Subject::OrSet(_) = subject {
        return Ok(());
    }
    let id = job.id().to_owned();
    let mut left = rows_dirty(job.session.conn(), change.n)?;
    while left > 0 {
        job.pace.before_batch(&mut job.session)?;
        let drainer = Drainer::new(subject, &id, Then::Leave);
        match drainer.drain(&mut job.session, change, job.pace.share()) {
            Err(RunError::SchemaChanged) => {
                job.look_again(subject)?;
            }
            other => {
                let done = other?;
                let notes = done.value.notes;
                job.pace.after_share(done, notes);
                left = if notes == 0 { 0 } else { left.saturating_sub(notes) };
            }
        }
    }
    Ok(())
}
