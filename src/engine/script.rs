//! `run` and `verify` of a SQL file, with the reports that all migrations have.

use std::path::Path;
use std::time::Instant;

use crate::compare::verify::{Verdict, VerifyReport};
use crate::db::make_durable;
use crate::error::{Result, Stop, apart};
use crate::migration::Migration;
use crate::monitor::Monitor;
use crate::pipeline::job::Job;
use crate::pipeline::progress::LookOptions;
use crate::pipeline::report::{Outcome, RunReport};
use crate::statement;

/// Runs a SQL file as the process that has its lease.
pub(super) fn run_job(mut job: Job<'_>) -> Result<RunReport> {
    let mut report = RunReport::new(job.id());
    let result = apart(statement::run(&mut job, &mut report.rows_written)).and_then(|done| {
        statement::report(job.conn(), job.migration, &mut report)?;
        Ok(done.err())
    });
    let stop = job.end(result)?;
    report.outcome = match stop {
        None => Outcome::Complete,
        Some(Stop::Budget(_)) => Outcome::Budget,
        Some(_) => Outcome::Interrupted,
    };
    report.reason = stop.as_ref().map(Stop::reason);
    report.batches = job.pace.batches();
    report.paused_seconds = job.pace.paused().as_secs_f64();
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
        return crate::compare::verify::verify(db, migration, options, monitor);
    }
    let began = Instant::now();
    let checked = statement::verify_record(db, migration, options)?;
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
