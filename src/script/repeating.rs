//! Ends the run of a repeating purge early, so that nothing of it is in the way until the next one.
//!
//! An ended run keeps its phase, its counters and its undo log. It has no current statement, and no
//! trigger or index on the application's tables.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use crate::analyse::Verb;
use crate::analyse::query::Rows;
use crate::analyse::rehearse::{copy_schema, rehearse};
use crate::cutover;
use crate::db::foreign_keys::ForeignKey;
use crate::db::{self, DbError};
use crate::job::Job;
use crate::job::claim::held_by;
use crate::job::deadline;
use crate::job::error::{Result, RunError};
use crate::job::report::RowsMatching;
use crate::job::sharing::{self, Need};
use crate::job::state::{ChangeRow, Counters, lease};
use crate::rollback::relatives::Relatives;
use crate::rollback::rowids;
use crate::runner::Runner;
use crate::runner::conflicts::needs::is_unfinished_purge;
use crate::runner::log::block::Block;
use crate::statement::ledger::way::Cause;
use crate::statement::ledger::{Ledger, Stage};

/// How long a migration waits for a running purge before it asks that to stop.
const PATIENCE: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(50);
/// How long a run that has stopped counts the rows that still match, and looks for orphans.
const COUNT_TIME_MAX: Duration = Duration::from_secs(3);
/// After a signal, each attempt waits only a moment for the write lock.
const LOCK_ATTEMPTS: u32 = 20;

/// Ends the run of purge `id` in the caller's transaction. Its next run frees any copies.
fn end_run(conn: &Connection, id: &str, relatives: &Relatives) -> Result<()> {
    let Some(mut ledger) = Ledger::read(conn, id)? else { return Ok(()) };
    if Relatives::are_due(&ledger) {
        relatives.store(conn, &mut ledger)?;
    }
    if matches!(ledger.stage(), Stage::CuttingOver(_)) {
        cutover::abandon(conn, id, &mut ledger)?;
        for change in ChangeRow::of(conn, id)? {
            ChangeRow { counters: Counters::default(), ..change }.save(conn)?;
        }
    }
    ledger.stop_tracking(conn)?;
    ledger.drop_pins(conn)?;
    ledger.end_statement();
    if ledger.missing_table(conn)?.is_none() {
        ledger.verified = ledger.last_record(conn)?;
        let keyless = rowids::list_named_by_rowid(conn, &ledger)?;
        rowids::leave(conn, &ledger, &keyless)?;
    }
    Ok(ledger.save(conn)?)
}

/// Whether a purge continues its cut-over after a stop. One that needs several runs would otherwise never delete a row.
fn keeps_copies(ledger: &Ledger) -> bool {
    match (ledger.stage(), ledger.cause()) {
        (Stage::CuttingOver(_), cause) if cause != Some(Cause::Writes) => {
            ledger.settings.follows_lost_copy
        }
        _ => false,
    }
}

/// Whether migration `id` is an unfinished purge that its next run will not continue.
pub(crate) fn ends_at_stop(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(is_unfinished_purge(conn, id)?
        && !Ledger::read(conn, id)?.is_some_and(|it| keeps_copies(&it)))
}

/// Whether migration `id` is an unfinished purge whose record nobody needs. Its next run learns from that record that
/// one run is too short for a cut-over, and whoever has stopped it may want to roll it back.
pub fn may_forget_unfinished(
    conn: &Connection,
    id: &str,
    is_stopped: bool,
) -> Result<bool, DbError> {
    let needs_record = |ledger: Ledger| match ledger.cause() {
        Some(Cause::Writes) => is_stopped,
        _ => ledger.has_only_copies() || is_stopped && ledger.settings.keeps_undo,
    };
    Ok(is_unfinished_purge(conn, id)? && !Ledger::read(conn, id)?.is_some_and(needs_record))
}

/// Ends the job's own run if it is such a purge, and returns whether it is one.
pub(crate) fn end_own_run(job: &mut Job<'_>) -> Result<bool> {
    let id = job.id();
    if !ends_at_stop(job.conn(), id)? {
        return Ok(false);
    }
    let mut attempts = 1..LOCK_ATTEMPTS;
    let ledger = Ledger::read(job.conn(), id)?.filter(Relatives::are_due);
    let relatives = ledger.map_or_default(|ledger| Relatives::read_at_end(job.conn(), &ledger));
    while Ledger::read(job.conn(), id)?.is_some_and(|ledger| ledger.holds_tables()) {
        match job.session.transact_again(|conn| end_run(conn, id, &relatives)) {
            Err(RunError::Db(DbError::Interrupted { .. })) if attempts.next().is_some() => {}
            ended => return ended.map(|_| true),
        }
    }
    Ok(true)
}

/// Ends a purge whose run has ended with `error`. After a stop, returns what is left to delete.
pub(crate) fn end_after(runner: &mut Runner<'_, '_>, error: &RunError) -> Option<RowsMatching> {
    if !runner.ledger.settings.repeats || matches!(error, RunError::Replaced) {
        return None;
    }
    let monitor = runner.job.monitor;
    let warn =
        |error: &RunError| monitor.warn(&format!("its triggers stay until the next run: {error}"));
    let has_ended = end_own_run(runner.job).inspect_err(warn).ok()?;
    if !matches!(error, RunError::Stopped(_)) {
        return None;
    }
    if has_ended && let Err(error) = note_parents(runner) {
        monitor.warn(&format!("a rollback of this run may restore orphans: {error}"));
    }
    if keeps_copies(&runner.ledger) {
        monitor.warn(
            "the purge's cut-over needs more than one run, so its copies and triggers stay until \
             it has switched",
        );
    } else if has_ended && matches!(runner.ledger.stage(), Stage::CuttingOver(_)) {
        runner.rows_written = 0;
        monitor.warn(
            "the purge has stopped before its switch, so it has deleted nothing; with --in-place, \
             a run that stops keeps what it has done",
        );
    }
    (has_ended || keeps_copies(&runner.ledger))
        .then(|| count_matching(runner.job, &runner.ledger))?
}

/// What a purge would delete that was stopped before it has begun.
pub(crate) fn count_before_run(job: &Job<'_>) -> Option<RowsMatching> {
    job.migration.script().filter(|script| script.is_purge())?;
    let mut ledger = Ledger::new(job.conn()).ok()?;
    ledger.adopt(job.conn(), job.id(), job.options).ok()?;
    count_matching(job, &ledger)
}

/// Records that the rows of the interrupted statements had their parents, as their end would have.
fn note_parents(runner: &mut Runner<'_, '_>) -> Result<()> {
    let Runner { job, ledger, .. } = runner;
    let keys = ForeignKey::all(job.conn())?;
    if keys.is_empty() || !ledger.settings.keeps_undo {
        return Ok(());
    }
    let began = Instant::now();
    let mut positions = BTreeSet::new();
    for id in ledger.verified + 1..=ledger.last_record(job.conn())? {
        let Some(record) = ledger.record(job.conn(), id)?.filter(|it| it.is_rows) else { continue };
        let Some(block) = record.data.as_deref().and_then(Block::decode) else { return Ok(()) };
        if began.elapsed() > COUNT_TIME_MAX || block.may_have_orphan(job.conn(), &keys)? {
            return Ok(());
        }
        positions.insert(record.position);
    }
    let id = job.id();
    job.session.transact_again(|conn| {
        let Some(mut ended) = Ledger::read(conn, id)? else { return Ok(()) };
        ended.undo.had_parents.extend(&positions);
        Ok(ended.save(conn)?)
    })?;
    Ok(())
}

/// Ends the purges whose process is gone, and waits for the running ones that conflict with `needs`.
/// A purge in place tolerates other writers. Returns whether the schema may have changed.
pub fn make_way(job: &mut Job<'_>, needs: &[(Need, String)]) -> Result<bool> {
    let mut of_schema = needs.to_vec();
    of_schema.retain(|(need, _)| !matches!(need, Need::Read | Need::Write));
    let mut has_ended = false;
    for (other, ledger) in Ledger::unpacked(job.conn())? {
        if other == job.id() || !ledger.holds_tables() || !is_unfinished_purge(job.conn(), &other)?
        {
            continue;
        }
        if held_by(job.conn(), &other)?.is_some() {
            let needs =
                if matches!(ledger.stage(), Stage::CuttingOver(_)) { needs } else { &of_schema };
            let mut conflicts = sharing::find_conflicts(job.conn(), job.id(), needs)?;
            conflicts.retain(|claim| claim.migration == other);
            if conflicts.is_empty() {
                continue;
            }
            if job.options.no_wait {
                sharing::refuse_first(job.conn(), job.id(), &conflicts)?;
            }
            wait_for(job, &other)?;
        }
        job.session.transact_again(|conn| {
            let is_over = held_by(conn, &other)?.is_none() && is_unfinished_purge(conn, &other)?;
            if is_over { end_run(conn, &other, &Relatives::default()) } else { Ok(()) }
        })?;
        has_ended = true;
    }
    Ok(has_ended)
}

/// Waits until nobody runs purge `other`. A process that ignores the request to stop loses its lease.
fn wait_for(job: &mut Job<'_>, other: &str) -> Result<()> {
    // A job that only keeps its copies current would otherwise stop the purge every night.
    let may_stop = !(job.options.sql.prepare && job.options.follow);
    let limit = format!("; it is stopped if it needs more than {} s", PATIENCE.as_secs());
    let limit = if may_stop { limit.as_str() } else { "" };
    job.monitor.warn(&format!("waiting for the running purge {other}{limit}"));
    let began = Instant::now();
    while let Some(holder) = held_by(job.conn(), other)? {
        if may_stop && began.elapsed() > PATIENCE + job.options.lease {
            job.session.transact_again(|conn| Ok(lease::revoke(conn, other)?))?;
        } else if may_stop && began.elapsed() > PATIENCE && !holder.stop {
            job.session.transact_again(|conn| Ok(lease::request_stop(conn, other)?))?;
        }
        job.idle(POLL)?;
    }
    Ok(())
}

/// Counts the rows that the remaining `DELETE` statements match. `None` if none could be counted.
fn count_matching(job: &Job<'_>, ledger: &Ledger) -> Option<RowsMatching> {
    let mut options = job.options.clone();
    options.cancel = AtomicBool::new(false).into();
    let mut scratch = copy_schema(job.conn(), &ledger.equipment(&options)).ok()?;
    let steps = rehearse(&mut scratch, job.migration, ledger.start(), &options).ok()?;
    let mut matching = RowsMatching::default();
    deadline::within(job.conn(), Some(COUNT_TIME_MAX), &options.cancel, || {
        for (at, step) in steps.iter().enumerate() {
            let Some(delete) = step.batched().filter(|one| one.verb == Verb::Delete) else {
                matching.is_lower_bound |= step.sql.has_clause("delete");
                continue;
            };
            // A `DELETE` of archived rows or of orphans matches more after the earlier statements.
            let is_changed = |table: &String| steps[..at].iter().any(|one| one.changes(table));
            let sql = delete.query.keys_only().sql(Rows::All, false);
            let count = &mut |_: &rusqlite::Row<'_>| {
                matching.rows += 1;
                Ok(true)
            };
            let is_partial = step.calls_functions
                || db::each_row(job.conn(), ("count rows", &sql), [], count).is_err();
            matching.is_lower_bound |= is_partial || delete.other_reads.keys().any(is_changed);
        }
    });
    if let Some(picks) = ledger.picks().filter(|_| matching.is_lower_bound) {
        let last = ledger.done.len() + picks.digests.len() - 1;
        let deleted = ChangeRow::at(job.conn(), job.id(), last).ok()??.counters.rows_written;
        matching.rows = matching.rows.max(picks.keys.saturating_sub(deleted));
    }
    (matching.rows > 0 || !matching.is_lower_bound).then_some(matching)
}
