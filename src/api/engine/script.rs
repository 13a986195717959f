//! `run` and `verify` of a SQL file, with the reports that all migrations have.

use std::path::Path;
use std::time::Instant;

use crate::db::make_durable;
use crate::job::Job;
use crate::job::error::{Result, Stop, apart};
use crate::job::monitor::Monitor;
use crate::job::progress::LookOptions;
use crate::job::report::{Outcome, RunReport};
use crate::migration::Migration;
use crate::replica::compare::verify::{Verdict, VerifyReport};
use crate::script;

/// Runs a SQL file as the process that has its lease.
pub(super) fn run_job(mut job: Job<'_>) -> Result<RunReport> {
    let mut report = RunReport::new(job.id());
    let result = apart(script::run(&mut job, &mut report.rows_written)).and_then(|done| {
        script::report(job.conn(), job.migration, &mut report)?;
        Ok(done.err())
    });
    let stop = job.end(result)?;
    report.outcome = match stop {
        None => Outcome::Complete,
        Some(Stop::Budget(_)) => Outcome::Budget,
        Some(_) => Outcome::Interrupted,
    };
    report.reason = stop.as_ref().map(Stop::reason);
    report.script.iter_mut().for_each(|script| script.bytes_written = job.pace.bytes_written());
    report.batches = job.pace.batches();
    report.paused_seconds = job.pace.paused().as_secs_f64();
    report.throttled_seconds = job.pace.throttled().as_secs_f64();
    report.wal_bytes_max = job.pace.wal.peak_bytes();
    Ok(report.timed(job.started))
}

/// Compares every row with what it should hold. Writes nothing; a run may continue at the same time.
///
/// Of a SQL file, checks the record of its verification, and counts the rows that have changed since.
///
/// # Errors
/// [`super::RunError::Refused`] if the migration is not finished; [`super::RunError::Interrupted`]; otherwise if rows
/// cannot be read.
pub fn verify(
    db: &Path,
    migration: &Migration,
    options: &LookOptions,
    monitor: &dyn Monitor,
) -> Result<VerifyReport> {
    if migration.script().is_none() {
        return crate::replica::compare::verify::verify(db, migration, options, monitor);
    }
    let began = Instant::now();
    let checked = script::verify_record(db, migration, options)?;
    make_durable(db)?;
    Ok(VerifyReport {
        migration: migration.id.to_string(),
        verdict: if checked.damage.is_some() { Verdict::Diverged } else { Verdict::Equal },
        reason: checked.damage,
        rows_compared: checked.rows,
        rows_skipped: checked.proof.rows_skipped,
        rows_dirty: checked.rows_changed,
        digest: checked.proof.digest,
        sqlite_version: checked.proof.sqlite_version,
        seconds: began.elapsed().as_secs_f64(),
        ..VerifyReport::default()
    })
}
