//! Ends a SQL file: `close` gives up its undo log and its text, `forget` removes every trace of it.

use rusqlite::Connection;

use super::in_place::{follow, stale};
use super::runner::Runner;
use crate::db::DbError;
use crate::job::Job;
use crate::job::error::{Result, RunError, Stop};
use crate::job::known::check_unedited;
use crate::job::state::proof::Proof;
use crate::job::state::{self, ChangeRow, MigrationRow, Phase};
use crate::migration::Migration;
use crate::migration::script::sealed::is_sealed;
use crate::rollback::purge_log;
use crate::rollback::rollback_obstacle;
use crate::rollback::unrestored::{check_discardable, describe_unrestored};
use crate::runner::conflicts::checks::check_intact;
use crate::runner::conflicts::needs::is_unfinished_purge;
use crate::runner::conflicts::rules::RowStates;
use crate::runner::log::kept::has_kept_records;
use crate::seal::seal;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::phase::{not_finished, repeats};

/// How often a followed file tries to find a moment without new writes.
const TRIES: u32 = 200;

/// Drops the tables of a finished file, if what they hold is small enough to move.
pub(super) fn pack(runner: &mut Runner<'_, '_>) -> Result<()> {
    if runner.ledger.can_pack(runner.job.conn())? {
        runner.transact(|conn, ledger| Ok(ledger.pack(conn)?))?;
    }
    Ok(())
}

/// Closes a file under its lease; returns the rows that were verified.
pub fn close(job: &mut Job<'_>) -> Result<u64> {
    let id = job.id();
    let row =
        MigrationRow::read(job.conn(), id)?.ok_or_else(|| RunError::never_run(id, &job.db))?;
    if !repeats(job.conn(), id)? {
        check_unedited(&row, job.migration)?;
    }
    if row.phase == Phase::RolledBack
        && describe_unrestored(job.conn(), id)?.is_some()
        && let Some(ledger) = Ledger::read(job.conn(), id)?
    {
        check_discardable(job.conn(), id, "close", job.options)?;
        return purge_log(&mut Runner::new(job, ledger)?).map(|()| 0);
    }
    let ledger = Ledger::read(job.conn(), id)?
        .filter(|_| matches!(row.phase, Phase::Following | Phase::Closed));
    if row.phase == Phase::Closed
        && let Some(ledger) =
            ledger.as_ref().filter(|ledger| ledger.is_packed() || is_sealed(&row.text))
    {
        // An earlier release has kept the text.
        if !is_sealed(&row.text) && ledger.settings.group.is_none() {
            let file = (job.migration, job.options);
            job.session.transact_again(|conn| {
                let mut ledger = ledger.clone();
                seal(conn, file, &mut ledger)?;
                Ok(ledger.save(conn)?)
            })?;
        }
        return Ok(Proof::read(job.conn(), id)?.rows);
    }
    let Some(ledger) = ledger else {
        return Err(not_finished(job.conn(), id, row.phase)?);
    };
    let mut runner = Runner::new(job, ledger)?;
    runner.retry_on_schema_change(|runner| {
        check_intact(runner.job.conn(), runner.job.migration, &runner.ledger)?;
        if runner.ledger.is_past_undo() {
            purge_log(runner)?;
        }
        runner.marks = RowStates::all(runner.job.conn(), &runner.ledger)?;
        close_verified(runner)
    })?;
    Ok(Proof::read(job.conn(), id)?.rows)
}

/// Before a file runs afresh: closes its last run, whatever text that had.
pub(super) fn close_last_run(job: &mut Job<'_>) -> Result<()> {
    let ledger = Ledger::read(job.conn(), job.id())?;
    let Some(mut ledger) = ledger.filter(|ledger| !ledger.is_packed()) else {
        return Ok(());
    };
    if ledger.missing_table(job.conn())?.is_some() {
        return Ok(());
    }
    ledger.settings.follows = false;
    let is_unfinished = is_unfinished_purge(job.conn(), job.id())?;
    let close = if is_unfinished { empty_unfinished_run } else { close_and_empty_log };
    Runner::new(job, ledger)?.retry_on_schema_change(close)
}

/// Frees the undo log, the keys and the copies of a purge that has ended early.
fn empty_unfinished_run(runner: &mut Runner<'_, '_>) -> Result<()> {
    runner.transact(|_, ledger| {
        ledger.settings.keeps_undo = false;
        Ok(())
    })?;
    runner.empty_in_batches(&runner.ledger.table("staged"))?;
    purge_log(runner)
}

/// Removes what is left of the last run of a file that repeats, so that its records do not add up.
/// The caller holds the write transaction that begins the next run.
pub(super) fn remove_last_run(conn: &Connection, id: &str) -> Result<(), DbError> {
    // The undo log of a rollback may have values that it could not restore.
    if Phase::of(conn, id)? != Some(Phase::RolledBack) && !has_kept_records(conn, id)? {
        forget(conn, id)?;
    }
    state::clear_history(conn, id)
}

/// The signal or the `stop` command that has reached the job, if any.
pub(super) fn request_to_stop(runner: &mut Runner<'_, '_>) -> Option<Stop> {
    let stop = runner.job.pace.asked_to_stop();
    stop.filter(|stop| matches!(stop, Stop::Interrupted | Stop::Requested))
}

/// Closes a file that is verified. One that is followed first catches up with the last write.
pub(super) fn close_verified(runner: &mut Runner<'_, '_>) -> Result<()> {
    // A request that has come during the last batch must still find the undo log.
    if let Some(stop) = request_to_stop(runner)
        && runner.ledger.settings.keeps_undo
    {
        return Err(RunError::Stopped(stop));
    }
    check_discardable(runner.job.conn(), runner.job.id(), "close", runner.job.options)?;
    let file = (runner.job.migration, runner.job.options);
    let ledger = &runner.ledger;
    // One transaction does both where it can, so that no command finds a closed file that still has its text.
    let is_emptied =
        ledger.is_past_undo() && ledger.write_logs.is_empty() && ledger.undo.way_back.is_none();
    if !is_emptied {
        close_and_empty_log(runner)?;
    }
    runner.transact(|conn, ledger| {
        if is_emptied {
            record_close(conn, file.0.id.as_str(), ledger)?;
        }
        Ok(seal(conn, file, ledger)?)
    })?;
    Ok(())
}

/// Frees what a file has kept that its down migration has undone, and withdraws its claim.
pub fn release_undone(job: &mut Job<'_>) -> Result<()> {
    crate::runner::replicated::release(job)?;
    let Some(ledger) = Ledger::read(job.conn(), job.id())?.filter(|it| !it.is_bare()) else {
        return Ok(());
    };
    let file = (job.migration, job.options);
    Runner::new(job, ledger)?.retry_on_schema_change(|runner| {
        runner.transact(|conn, ledger| {
            ledger.settings.follows = false;
            Ok(ledger.stop_tracking(conn)?)
        })?;
        purge_log(runner)?;
        runner.transact(|conn, ledger| {
            if ledger.undo.inherited_rows > 0 {
                return Ok(ledger.keep_inherited(conn)?);
            }
            Ok(seal(conn, file, ledger)?)
        })?;
        Ok(())
    })
}

/// Does `roll_back`, and packs the file again if it was packed before and its undo log keeps nothing.
pub fn repack_after(
    job: &mut Job<'_>,
    roll_back: impl FnOnce(&mut Job<'_>) -> Result<()>,
) -> Result<()> {
    let was_packed = Ledger::read(job.conn(), job.id())?.is_some_and(|ledger| ledger.is_packed());
    roll_back(job)?;
    match Ledger::read(job.conn(), job.id())? {
        Some(ledger) if was_packed && !ledger.is_packed() && !ledger.has_kept(job.conn())? => {
            pack(&mut Runner::new(job, ledger)?)
        }
        _ => Ok(()),
    }
}

/// Records that the file is closed, and takes its triggers away.
fn record_close(conn: &Connection, id: &str, ledger: &mut Ledger) -> Result<()> {
    ledger.settings.follows = false;
    ledger.stop_tracking(conn)?;
    crate::runner::replicated::drop_redirects(conn, ledger)?;
    for change in ChangeRow::of(conn, id)? {
        ChangeRow { phase: Phase::Closed, ..change }.save(conn)?;
    }
    state::event(conn, id, "closed", "the undo log is deleted")?;
    Ok(Proof::read(conn, id)?.save(conn, id, Phase::Closed)?)
}

fn close_and_empty_log(runner: &mut Runner<'_, '_>) -> Result<()> {
    let id = runner.job.id();
    for _ in 0..TRIES {
        follow::catch_up(runner, false)?;
        let marks = runner.marks.clone();
        let is_closed = runner.transact_drained(None, |conn, ledger| {
            if marks
                .iter()
                .try_fold(false, |any, marks| Ok::<_, DbError>(any || marks.any(conn, "1")?))?
            {
                return Ok(false);
            }
            record_close(conn, id, ledger).map(|()| true)
        })?;
        if is_closed {
            stale::followed::warn(runner)?;
            return purge_log(runner);
        }
    }
    let remedy = "repeat the command when the database is less busy";
    Err(RunError::refused(
        id,
        "the application writes rows faster than the file can be applied to them",
        remedy,
    ))
}

/// Whether `rollback` can end the unfinished migration `id`. Otherwise `forget` does.
pub fn accepts_rollback(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(Ledger::read(conn, id)?.is_none_or(|ledger| ledger.accepts_rollback()))
}

/// Why an unfinished file may be forgotten: it cannot be rolled back, or cannot continue.
pub fn why_only_forget(conn: &Connection, migration: &Migration) -> Result<Option<String>> {
    let Some(ledger) = Ledger::read(conn, migration.id.as_str())? else {
        return Ok(Some("its state is gone".to_owned()));
    };
    crate::alter::records::check_none_owed(migration.id.as_str(), &ledger)?;
    if is_unfinished_purge(conn, migration.id.as_str())? {
        return Ok(Some("its last run has ended early".to_owned()));
    }
    if let Some(why) = rollback_obstacle(conn, &ledger)? {
        return Ok(Some(why));
    }
    if Phase::of(conn, migration.id.as_str())? == Some(Phase::RollingBack) && ledger.undo.is_blocked
    {
        return Ok(Some("its rollback has met an obstacle".to_owned()));
    }
    let is_damaged =
        ledger.record(conn, ledger.last_record(conn)?)?.is_some_and(|record| record.data.is_none());
    Ok(match check_intact(conn, migration, &ledger) {
        Err(RunError::Refused { problem, .. }) => Some(problem),
        checked => checked.map(|()| is_damaged.then(|| "its undo log is damaged".to_owned()))?,
    })
}

/// Drops what a file, or a rebuild, has in the database. The caller holds a write transaction.
pub fn forget(conn: &Connection, id: &str) -> Result<(), DbError> {
    crate::job::earlier::rebuilds::forget(conn, id)?;
    crate::job::btree::forget(conn, id)?;
    crate::statement::history::forget(conn, id)?;
    Ledger::read(conn, id)?.map_or(Ok(()), |ledger| remove_all(conn, &ledger))
}

/// Drops the copies, the triggers and the records of a file. The caller holds a write transaction.
pub(super) fn remove_all(conn: &Connection, ledger: &Ledger) -> Result<(), DbError> {
    crate::reversible::forget(conn, ledger)?;
    super::cutover::forget(conn, ledger)?;
    crate::alter::forget(conn, ledger)?;
    crate::runner::aside::forget(conn, ledger)?;
    crate::runner::replicated::drop_redirects(conn, ledger)?;
    ledger.write_logs.iter().try_for_each(|write_log| write_log.remove(conn))?;
    crate::rollback::reserved::forget(conn, ledger)?;
    ledger.remove(conn)
}
