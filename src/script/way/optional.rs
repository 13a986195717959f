//! Runs the cut-over of a purge that could also run in batches, and abandons the cut-over if it cannot finish.
//!
//! Terms in this file:
//!
//! - A *purge* is a file that deletes rows, and perhaps archives them first.
//! - A file *repeats* if each command runs it anew, as with a nightly deletion of old rows.
//! - The *ledger* is the state that the database stores for the file.

use rusqlite::Connection;

use super::{Recorded, Way};
use crate::analyse::rehearse::Step;
use crate::cutover::{self, Outcome, Survey};
use crate::db::DbError;
use crate::job::allowance::Allowance;
use crate::job::error::{Result, RunError, Stop};
use crate::job::state::ChangeRow;
use crate::locked;
use crate::runner::Runner;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::way::Cause;

/// Tries the cut-over. Returns false if the purge must run in batches after all, for example once the cut-over has
/// written `bytes_max` bytes to disk.
pub(crate) fn try_cut_over(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    survey: &Survey,
    bytes_max: u64,
) -> Result<bool> {
    let written = runner.job.pace.bytes_written();
    runner.job.pace.allowance = Some(Allowance::new(runner.remaining(), written, bytes_max));
    runner.has_fallback = true;
    let outcome = cutover::run(runner, steps, survey, None);
    runner.job.pace.allowance = None;
    // Report the rows that were deleted from the application's tables, as a run in batches would, and not the rows that
    // were copied.
    let has_switched = !runner.ledger.done.is_empty();
    let rows = has_switched.then(|| ChangeRow::rows_written(runner.job.conn(), runner.job.id()));
    (runner.rows_written, runner.rows_in_copies) = (rows.transpose()?.unwrap_or(0), 0);

    let why = match outcome {
        Ok(Outcome::Switched) => {
            finish_cheaper_copy(runner)?;
            return locked::afterwards::run(runner, steps).map(|()| true);
        }
        Ok(Outcome::Impossible((_, ref why))) => why.as_str(),
        Ok(_) => "its copy could not catch up, or could not be proven",
        Err(error) if has_switched => return Err(error),
        Err(error) => {
            let why = why_given_up(&error).ok_or(error)?;
            // If the whole run has to stop, and not only the copy, this call returns that error.
            runner.job.wait_while_paused()?;
            cutover::discard(runner)?;
            why
        }
    };
    let way = Recorded { cause: Cause::Writes, ..Recorded::of_file(Way::InPlace, why) };
    runner
        .job
        .monitor
        .warn(&format!("the file runs in place, because {why}; that writes far more"));
    runner
        .transact(|_, ledger| {
            ledger.way = Some(way);
            Ok(false)
        })
        .map(|done| done.value)
}

/// Returns the reason for continuing in place after the cut-over has failed with `error`. Returns `None` if the error
/// must end the run.
fn why_given_up(error: &RunError) -> Option<&'static str> {
    match error {
        RunError::Stopped(Stop::Budget(_)) => Some("its copy needed too many writes"),
        RunError::Stopped(Stop::Window(_)) => Some("its copy did not fit into --window"),
        RunError::Db(DbError::LowDisk { .. }) => Some("its copy did not fit on the disk"),
        RunError::Unproven { .. } => Some("the proof of its copy has failed"),
        RunError::Db(error) if error.is_interrupted_statement() => None,
        // If the copy did not cause this failure, the batches will meet it too, and report it.
        RunError::Db(DbError::Sql { .. } | DbError::Io { .. })
        | RunError::Index { .. }
        | RunError::Unverified { .. } => Some("its copy has failed"),
        _ => error.class().map(|_| "its copy has failed"),
    }
}

/// Called at the end of a purge. If the ledger says that its way was chosen to write less to disk, this clears that
/// cause, so that the purge's next run chooses its way afresh.
pub(crate) fn finish_cheaper_copy(runner: &mut Runner<'_, '_>) -> Result<()> {
    if runner.ledger.cause() != Some(Cause::Writes) {
        return Ok(());
    }
    runner.transact(|_, ledger| {
        ledger.way.iter_mut().for_each(|recorded| recorded.cause = Cause::Statement);
        Ok(())
    })?;
    Ok(())
}

/// Returns the way that the next run of the repeating file `id` inherits from its last run, if any. After an unfinished
/// cut-over, runs stay in place until one of them completes, so that every run deletes some rows.
pub(crate) fn inherited_way(conn: &Connection, id: &str) -> Result<Option<Recorded>, DbError> {
    let has_given_up = |last: &Ledger| match last.choice() {
        Some((way, Cause::Writes)) => way == Way::InPlace || last.done.is_empty(),
        _ => false,
    };
    Ok(Ledger::read(conn, id)?.filter(has_given_up).map(|_| Recorded {
        cause: Cause::Writes,
        ..Recorded::of_file(Way::InPlace, "the copy of an earlier run did not finish")
    }))
}
