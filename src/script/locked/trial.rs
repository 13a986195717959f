//! The [trials](crate::job::trial) of a file's statements and of a rollback's.

use std::time::Duration;

use rusqlite::Connection;

use crate::analyse::rehearse::{Step, copy_schema_to, run_to_end};
use crate::analyse::{attached, settings};
use crate::db::{DbError, Doing};
use crate::job::trial::{self, Trial};
use crate::migration::script::Action;
use crate::runner::Runner;

const WHAT: &str = "time the statements on a snapshot";

type Run<'r> = &'r dyn Fn(&Connection) -> Result<(), DbError>;

/// The value of `--max-lock` for `steps`, which have exceeded the time `known`, or are estimated to take it.
pub(crate) fn sufficient(runner: &mut Runner<'_, '_>, steps: &[Step], known: Duration) -> String {
    let can_run = !steps.iter().any(|step| step.calls_functions);
    let run: Run<'_> = &|conn| run_plainly(conn, steps);
    with_whole_schema(runner, can_run.then_some(run), known)
}

/// The same for `statements` that the file does not have.
pub(crate) fn sufficient_for_sql(
    runner: &mut Runner<'_, '_>,
    statements: &[String],
    known: Duration,
) -> String {
    let run: Run<'_> =
        &|conn| statements.iter().try_for_each(|sql| conn.execute_batch(sql)).doing(WHAT);
    with_whole_schema(runner, Some(run), known)
}

fn with_whole_schema(runner: &mut Runner<'_, '_>, run: Option<Run<'_>>, known: Duration) -> String {
    let equipment = runner.ledger.equipment(runner.job.options);
    let define = &|live: &Connection, empty: &Connection| copy_schema_to(live, empty, &equipment);
    trial::sufficient(runner.job, run.map(|run| Trial { define, run }), known)
}

/// Maintenance counts only if it is all there is, because it has a lock of its own.
fn run_plainly(conn: &Connection, steps: &[Step]) -> Result<(), DbError> {
    let only_maintains = steps.iter().all(|step| step.upkeep().is_some());
    for step in steps.iter().map(Step::as_run) {
        match &step.statement.action {
            Action::Attach(attachment) => attached::attach(conn, attachment)?,
            Action::Detach(_) | Action::RolledBack(_) => {}
            Action::Afterwards(_) if !only_maintains => {}
            _ => settings::with(conn, &step.statement, || {
                run_to_end(conn, &step.whole_sql()).doing(WHAT)
            })?,
        }
    }
    Ok(())
}
