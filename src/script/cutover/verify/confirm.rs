//! Has `SQLite` confirm the failure of a slice, by running the file in one go on a snapshot. A slice
//! may lack a row that would have prevented the failure.
//!
//! If the file succeeds there, the cut-over continues; if the same slice fails again, the file
//! needs the lock. A failure is reported unconfirmed where the proof cannot run, on a UTF-16
//! database, and for a file with random values or the user's functions.

use std::sync::Arc;

use super::supervisor::Supervisor;
use crate::analyse::rehearse::{Step, place};
use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::analyse::plan::Obstacle;
use crate::cutover::analyse::survey::Survey;
use crate::db::{self, Sql};
use crate::job::cancellable::run_cancellable;
use crate::job::diagnosis::{Diagnosis, Kind};
use crate::job::error::{Result, RunError, Stop};
use crate::job::{Job, monitor};
use crate::migration::Migration;
use crate::proof::{Candidate, File, Ids, Method, Proof, Resources, Watch};
use crate::runner::Runner;

/// Whether `error` is the failure of a slice, and the file is known to succeed on all rows.
pub(crate) fn is_refuted(
    runner: &mut Runner<'_, '_>,
    file: PlannedFile<'_>,
    survey: &Survey,
    error: &RunError,
) -> Result<bool> {
    let options = runner.job.options;
    // Other random values would refute nothing, and calls of the user's functions may cost money.
    let is_repeatable = file.plan.volatile.is_empty()
        && !file.steps.iter().any(|step| step.calls_functions || step.sql.is_random());
    // In another encoding, dotfill itself refuses some texts.
    if error.kind() != Kind::Slice
        || options.sql.no_proof
        || !is_repeatable
        || runner.job.conn().setting::<String>("encoding")? != "UTF-8"
    {
        return Ok(false);
    }

    let equipment = &runner.ledger.equipment(options);
    match succeeds(runner.job, &File { steps: file.steps, equipment, functions: &survey.functions })
    {
        // The next run would meet the same limit, and never report the failure.
        Err(RunError::Stopped(Stop::Budget(_) | Stop::Window(_) | Stop::Stage(_))) => Ok(false),
        verdict => verdict,
    }
}

/// Why a file has no online way if its slices keep failing with the refuted `error`.
pub(crate) fn describe_obstacle(
    migration: &Migration,
    steps: &[Step],
    error: &RunError,
) -> Obstacle {
    let has_failed =
        |step: &Step| error.place() == Some(place(migration, &step.statement).as_str());
    let cause = error.diagnosis().map_or_default(Diagnosis::explained_cause);
    (
        steps.iter().position(has_failed).unwrap_or(0).into(),
        format!("it succeeds on all rows, but not on slices of them ({cause})"),
    )
}

/// Returns false also if the file cannot be tried.
fn succeeds(job: &mut Job<'_>, file: &File<'_>) -> Result<bool> {
    let candidate = Candidate::default();
    let (watch, readers) = (Arc::<Watch>::default(), Arc::clone(&job.pace.readers));
    let prepared = run_cancellable(job, &watch.leave, &mut |_| Ok(()), |_| {
        readers.read_long(|live| Ok(Proof::prepare_for_failures(live, file, &candidate, &watch)))
    })?;
    let Ok(mut proof) = prepared else { return Ok(false) };

    let room = db::scratch::free_bytes(&db::scratch::folder()).unwrap_or(u64::MAX) / 2;
    if proof.cost.scratch_bytes > room {
        return Ok(false);
    }

    job.session.transact(|_| Ok(proof.begin_snapshot()?))?;
    job.pace.stage(monitor::Stage::Comparing, 0, proof.cost.rows);
    let resources = Resources { readers: &readers, threads: 1, room_bytes: room };
    let mut method = Method::Whole("a slice has failed".to_owned());
    let mut supervisor = Supervisor::new(job, &watch, proof.cost);
    run_cancellable(job, &watch.leave, &mut |job| supervisor.look(job), |_| {
        Ok(proof.decide(resources, Ids::Exact, &mut method).is_ok())
    })
}
