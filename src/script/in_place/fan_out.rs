//! Rows whose one write causes many others, by foreign key actions or triggers.
//!
//! Those writes share a transaction: if the children went first, and the application then changed
//! their parent so that it stays, they would be lost. Only a cut-over can divide them, which
//! `script/way/purge.rs` chooses. In place, dotfill warns of such a row, and
//! refuses it if it exceeds the user's `--max-lock`, or else twice the time that was announced.

use std::time::Duration;

use super::cascade::Cascade;
use crate::analyse::Verb;
use crate::analyse::rehearse::{Step, place};
use crate::db;
use crate::job::deadline::Limit;
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::trial::with_margin;
use crate::locked::{long, trial};
use crate::migration::Migration;
use crate::runner::Runner;
use crate::warning::Concern;

/// Fewer dependent rows are not worth a word.
const ROWS_MIN: u32 = 5000;
/// How often a single row must exceed the limit, since the machine may only have been busy.
const OVERRUNS_MAX: u32 = 3;

const REMEDY: &str =
    "change the dependent rows first, with a statement of their own, or pass --atomic";

/// Before the first write: warns of each large cascade, or refuses it.
pub(crate) fn check(
    cascades: &[Cascade],
    migration: &Migration,
    steps: &mut [Step],
    options: &RunOptions,
) -> Result<()> {
    let limit = options.sql.statement_lock();
    for cascade in cascades.iter().filter(|cascade| cascade.lock > limit / 4) {
        let (step, lock) = (&mut steps[cascade.at], cascade.lock);
        let problem = format!(
            "this {cascade} in the same transaction, which blocks writers for about {} ms",
            lock.as_millis()
        );

        // An `UPDATE` may leave the key as it is, so it is tried.
        if options.sql.binds_every_lock() && lock >= limit * 2 && cascade.verb == Verb::Delete {
            return Err(refusal(migration, step, &problem, &with_margin(lock)));
        }
        step.warnings.push(Concern::BlocksWriters.warning(step.statement.line, problem, REMEDY));
    }
    Ok(())
}

fn refusal(migration: &Migration, step: &Step, problem: &str, max_lock: &str) -> RunError {
    let allow = format!("allow the pause with --max-lock {max_lock}");
    RunError::Blocked {
        at: place(migration, &step.statement),
        problem: format!("{problem}; {allow}, {REMEDY}"),
    }
}

/// The time after which a batch is rolled back if its cost is not bounded by its rows.
pub(super) fn limit_of_batch(runner: &Runner<'_, '_>) -> Limit {
    let options = &runner.job.options.sql;
    if options.binds_every_lock() {
        Limit::Total(options.statement_lock())
    } else {
        Limit::announced(runner.job, runner.cascade_lock)
    }
}

/// The most time that a batch with this `limit` plans to take.
pub(super) fn share_of(limit: Limit) -> Duration {
    limit.time() / 4
}

/// Whether a row of `step` may make `SQLite` write or check other rows.
fn fans_out(step: &Step) -> bool {
    step.batched().is_some_and(|batched| {
        let effects = &batched.effects;
        effects.direct.len() > 1 || !effects.triggers.is_empty() || batched.defers_foreign_keys
    })
}

/// Watches the transactions of a running statement.
#[derive(Default)]
pub(super) struct Watch {
    overruns: u32,
    has_warned: bool,
}

impl Watch {
    /// The time after which a transaction of `step` is rolled back.
    pub fn limit(runner: &Runner<'_, '_>, step: &Step) -> Limit {
        if fans_out(step) { limit_of_batch(runner) } else { Limit::None }
    }

    /// After a transaction that has reached that time. The caller tries again with a single row.
    pub fn overran(&mut self, runner: &mut Runner<'_, '_>, step: &Step) -> Result<()> {
        self.overruns += 1;
        if self.overruns <= OVERRUNS_MAX {
            return runner.job.idle(db::busy_handler::SLEEP_MAX);
        }
        let problem = format!(
            "the cascades and triggers of one row block writers {}; the rows before it are done",
            long::describe_excess(runner.job.options)
        );
        let exceeded = limit_of_batch(runner).time().saturating_mul(4);
        let max_lock = trial::sufficient(runner, std::slice::from_ref(step), exceeded);
        Err(refusal(runner.job.migration, step, &problem, &max_lock))
    }

    /// After a transaction that has written `dependent` rows besides the statement's own.
    pub fn committed(
        &mut self,
        runner: &Runner<'_, '_>,
        step: &Step,
        dependent: u64,
        hold: Duration,
    ) {
        self.overruns = 0;
        let is_long =
            dependent >= ROWS_MIN.into() && hold > runner.job.options.sql.statement_lock();
        // `dependent` also counts the rows of dotfill's own tables, of which a bulk writer causes many.
        if is_long && fans_out(step) && !std::mem::replace(&mut self.has_warned, true) {
            runner.job.monitor.warn(&format!(
                "{}: cascades and triggers wrote {dependent} rows in one transaction, which blocked \
                 writers for {} ms; an explicit --max-lock refuses that",
                place(runner.job.migration, &step.statement),
                hold.as_millis()
            ));
        }
    }
}
