//! Limits the statements that have no online way, and that may lock for longer than the default of `--max-lock`:
//! `REINDEX`, `ANALYZE`, commands to a full-text index, `UPDATE` and `DELETE` of a view and some of a virtual table, an
//! index that cannot be built online, a locked file with no statement that could run in batches, and what `--in-place`
//! runs as written.
//!
//! Without `--max-lock`, the run announces a time, and rolls the transaction back if it blocks an application for longer.
//! With that flag, such statements are refused before the first write if the estimate is twice the limit, and otherwise
//! tried. For them, `0s` means 100 ms.
//!
//! Two kinds of transaction run to their end, because `SQLite` cannot interrupt their work, so that a rollback would
//! only add to the lock: an announced `DROP TABLE`, and changes of the schema that read no row.

use std::time::Duration;

use rusqlite::Connection;

use super::{Locked, estimate, trial};
use crate::analyse::Verb;
use crate::analyse::rehearse::{Step, place};
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, busy_handler};
use crate::job::deadline::{self, Limit, announce};
use crate::job::diagnosis::{Class, Effect, Kind};
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::report::planned::Warning;
use crate::job::trial::with_margin;
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl, Temporary, Upkeep};
use crate::runner::Runner;
use crate::text::clauses::Body;
use crate::warning::Concern;

/// A statement that is expected to exceed the limit.
pub(crate) struct LongLock {
    /// Its number among the steps.
    pub at: usize,
    pub needed: Duration,
}

impl LongLock {
    /// The longest of those `steps` that go through all rows of a table, and for whose number `runs_as_written` holds.
    pub fn find(
        conn: &Connection,
        steps: &[Step],
        options: &RunOptions,
        runs_as_written: &dyn Fn(usize) -> bool,
    ) -> Result<Option<Self>, DbError> {
        let counts = |at: &usize| visits_all_rows(&steps[*at]) && runs_as_written(*at);
        let candidates: Vec<usize> = (0..steps.len()).filter(counts).collect();
        if candidates.is_empty() {
            return Ok(None);
        }
        let times = estimate::each(conn, steps)?;
        let all = candidates.into_iter().map(|at| Self { at, needed: times[at] });
        Ok(all.max_by_key(|one| one.needed).filter(|one| one.needed > options.sql.statement_lock()))
    }

    pub fn warning(&self, steps: &[Step]) -> Warning {
        warning(&steps[self.at], self.needed)
    }

    /// Refuses the file before its first write if the statement has no chance to keep to a limit that the user has given.
    pub fn check(&self, migration: &Migration, steps: &[Step], options: &RunOptions) -> Result<()> {
        if options.sql.binds_every_lock() && self.needed >= options.sql.statement_lock() * 2 {
            let (step, max_lock) = (&steps[self.at], with_margin(self.needed));
            return Err(refusal((migration, options), step, &max_lock, Effect::Unchanged));
        }
        Ok(())
    }
}

/// Whether `step`, run as written, takes a time that grows with its table whatever the rows are. Indexes are left to
/// [`crate::job::btree`], and `VACUUM` always keeps to the limit.
fn visits_all_rows(step: &Step) -> bool {
    if step.rebuild.is_some()
        || step.online_alter.is_some()
        || step.walks_virtual_table
        || step.ddl().is_some() && !step.is_effective
    {
        return false;
    }
    match (&step.statement.action, step.ddl()) {
        (Action::Afterwards(upkeep), _) => matches!(upkeep, Upkeep::Analyze | Upkeep::Reindex),
        (Action::Rows, _) if step.batched().is_none() => match &step.sql.clauses().body {
            _ if step.statement.temporary == Temporary::Target => false,
            Body::Update { filter, from: None, .. } | Body::Delete(filter) => {
                filter.condition.is_none()
            }
            _ => step.sql.is_search_command(),
        },
        (_, Some(Ddl::DropColumn { .. } | Ddl::Alter { .. })) => true,
        (_, Some(Ddl::AddColumn { .. })) => step.sql.checks_rows(),
        _ => step.dropped_table().is_some(),
    }
}

/// Whether the time of `step`, run as written, may grow with a table.
fn may_visit_many_rows(step: &Step) -> bool {
    let step = step.as_run();
    visits_all_rows(step)
        || !step.reads().is_empty()
        || step.statement.action == Action::Rows && !step.sql.inserts_values()
}

/// Whether the estimate of `step` is no upper bound: it updates or deletes rows of a view or a virtual
/// table, and may go through other rows for each of them.
fn may_exceed_estimate(step: &Step) -> bool {
    if step.statement.action != Action::Rows || step.batched().is_some() {
        return false;
    }
    let fires_triggers = step.effects().is_some_and(|effects| !effects.triggers.is_empty());
    match &step.sql.clauses().body {
        Body::Update { from: Some(_), .. } => true,
        Body::Update { .. } | Body::Delete(_) => fires_triggers || step.sql.has_subquery(),
        Body::Insert { .. } | Body::Values => false,
    }
}

/// Refuses the file before its first write if only finding the rows of such a step, without the lock,
/// takes twice the user's `--max-lock`.
pub(crate) fn check_searches(
    conn: &Connection,
    migration: &Migration,
    steps: &[Step],
    options: &RunOptions,
) -> Result<()> {
    let limit = options.sql.statement_lock() * 2;
    for (at, step) in steps.iter().enumerate().filter(|_| options.sql.binds_every_lock()) {
        if !may_exceed_estimate(step) || step.walks_virtual_table {
            continue;
        }
        // An earlier index, or fewer rows, may make it quick. Then only its lock is measured.
        let helps = |earlier: &Step| {
            let deletes = earlier.batched().is_some_and(|batched| batched.verb == Verb::Delete);
            step.reads().keys().any(|table| {
                earlier.indexed_table().is_some_and(|name| name == table)
                    || earlier.changes(table) && (deletes || earlier.batched().is_none())
            })
        };
        let Some(sql) = search_of(step).filter(|_| !steps[..at].iter().any(helps)) else {
            continue;
        };
        // A query that fails needs an earlier statement.
        let search = || db::each_row(conn, ("try a statement", &sql), [], &mut |_| Ok(true));
        if deadline::within(conn, Some(limit), &options.cancel, search).1 {
            let max_lock = with_margin(limit * 2);
            return Err(refusal((migration, options), step, &max_lock, Effect::Unchanged));
        }
    }
    Ok(())
}

/// A query that finds the rows of an `UPDATE` or a `DELETE`, and computes their values.
fn search_of(step: &Step) -> Option<String> {
    let clauses = step.sql.clauses();
    let (sets, from, filter) = match &clauses.body {
        Body::Update { sets, from, filter } => (&sets[..], from.as_deref(), filter),
        Body::Delete(filter) => (&[][..], None, filter),
        Body::Insert { .. } | Body::Values => return None,
    };
    let values = sets.iter().filter(|set| set.columns.len() == 1);
    let values = values.map(|set| format!("({}\n)", set.value)).chain(["1".to_owned()]);
    Some(format!(
        "{} SELECT {} FROM main.{} AS {}{}\nWHERE ({}\n)",
        clauses.with,
        list(values),
        ident(&clauses.table),
        ident(clauses.alias.as_deref().unwrap_or(&clauses.table)),
        from.map_or_default(|from| format!(", {from}")),
        filter.condition.as_deref().unwrap_or("1")
    ))
}

/// One try of a transaction.
pub(crate) type Attempt<'f, 'r, 'a> =
    &'f mut dyn FnMut(&mut Runner<'r, 'a>, Limit) -> Result<Locked>;

/// Has `attempt` run `steps`, which share a transaction. `state` tells the user what has happened if they are refused.
pub(crate) fn run<'r, 'a>(
    runner: &mut Runner<'r, 'a>,
    steps: &[Step],
    state: Effect,
    attempt: Attempt<'_, 'r, 'a>,
) -> Result<()> {
    let (options, conn) = (runner.job.options, runner.job.conn());
    let limit = options.sql.statement_lock();
    let suspects: Vec<usize> =
        (0..steps.len()).filter(|at| may_visit_many_rows(&steps[*at])).collect();
    if suspects.is_empty() {
        return run_short(runner, steps, state, attempt);
    }
    let times = estimate::each(conn, steps)?;
    // The estimates ignore conditions, so they are upper bounds. A busy machine is no reason to refuse a short statement.
    let at_most: Duration = suspects.iter().map(|at| times[*at]).sum();
    let slowest = suspects.into_iter().max_by_key(|at| times[*at]).filter(|_| at_most > limit / 4);
    // Slow subqueries of an `INSERT` are usually evaluated beforehand, so only a user's limit counts.
    let is_unbounded = |step: &Step| {
        let inserts = step.statement.action == Action::Rows && step.sql.inserts_values();
        may_exceed_estimate(step)
            || inserts && step.sql.has_subquery() && options.sql.binds_every_lock()
    };
    let slowest = slowest.or_else(|| steps.iter().position(is_unbounded));
    let Some(at) = slowest else { return run_short(runner, steps, state, attempt) };
    let is_likely = times[at] > limit && visits_all_rows(&steps[at]);
    run_slow(runner, Slow { steps, step: &steps[at], estimate: at_most, is_likely }, state, attempt)
}

/// As [`run`], for `steps` whose tables are small. Their expressions and triggers can still take any time.
pub(crate) fn run_short<'r, 'a>(
    runner: &mut Runner<'r, 'a>,
    steps: &[Step],
    state: Effect,
    attempt: Attempt<'_, 'r, 'a>,
) -> Result<()> {
    let Some(step) = steps.iter().rfind(|step| computes_rows(step)) else {
        return attempt(runner, Limit::None).map(drop);
    };
    // Until its first turn, a job assumes that others write.
    runner.job.turn()?;
    let mut limit = limit_of_short(runner);
    let builds_index = steps.iter().any(|step| step.indexed_table().is_some());
    if builds_index && !runner.job.options.sql.binds_every_lock() {
        limit = Limit::announced(runner.job, estimate(runner.job.conn(), steps)?);
    }
    match attempt(runner, limit)? {
        Locked::Done => Ok(()),
        Locked::TooLong => Err(refuse_overrun(runner, (steps, step), limit, state)),
    }
}

/// Whether `step` evaluates expressions for rows, or may go through a table.
fn computes_rows(step: &Step) -> bool {
    let step = step.as_run();
    step.ddl().is_none() && !matches!(step.statement.action, Action::Header(_))
        || step.indexed_table().is_some()
        || visits_all_rows(step) && step.dropped_table().is_none()
}

/// A transaction that may exceed `--max-lock`.
#[derive(Clone, Copy)]
pub(crate) struct Slow<'s> {
    pub steps: &'s [Step],
    /// The one that messages name.
    pub step: &'s Step,
    pub estimate: Duration,
    /// Whether no condition can make it much shorter than its estimate.
    pub is_likely: bool,
}

/// As [`run`], once the transaction is known to be `slow`.
pub(crate) fn run_slow<'r, 'a>(
    runner: &mut Runner<'r, 'a>,
    Slow { steps, step, estimate, is_likely }: Slow<'_>,
    state: Effect,
    attempt: Attempt<'_, 'r, 'a>,
) -> Result<()> {
    let (migration, options) = (runner.job.migration, runner.job.options);
    let (time, is_binding) = (options.sql.statement_lock(), options.sql.binds_every_lock());
    if !is_likely || is_binding && estimate < time * 2 {
        if attempt(runner, Limit::Total(time))? == Locked::Done {
            return Ok(());
        }
        runner.job.idle(busy_handler::SLEEP_MAX)?;
        if is_binding {
            return Err(refuse_overrun(runner, (steps, step), Limit::Total(time), state));
        }
    }
    if is_binding {
        return Err(refusal((migration, options), step, &with_margin(estimate), state));
    }
    let at = place(migration, &step.statement);
    runner.job.monitor.warn(&format!("{at}: {}", warning(step, estimate)));
    runner.job.turn()?;
    let drops = step.dropped_table().is_some() && !steps.iter().any(computes_rows);
    let limit = if drops { Limit::None } else { Limit::announced(runner.job, estimate) };
    match attempt(runner, limit)? {
        Locked::Done => Ok(()),
        Locked::TooLong => Err(refuse_overrun(runner, (steps, step), limit, state)),
    }
}

/// The limit for a file that runs locked only within `--max-lock`.
pub(crate) fn limit_of_file(runner: &Runner<'_, '_>) -> Limit {
    let sql = &runner.job.options.sql;
    match sql.effective_max_lock() {
        limit if sql.max_lock.is_some() || runner.job.pace.has_company() => Limit::Total(limit),
        limit => Limit::BesideOthers(limit),
    }
}

/// The limit for a transaction that is expected to be short.
pub(crate) fn limit_of_short(runner: &Runner<'_, '_>) -> Limit {
    Limit::given_or_announced(runner.job, Duration::ZERO)
}

fn warning(step: &Step, estimate: Duration) -> Warning {
    let message = "this has no online way, and will block other writers for";
    let (message, remedy) = if step.dropped_table().is_some() {
        (
            format!("{message} about {} ms; SQLite cannot interrupt it", estimate.as_millis()),
            "run it when the application can wait, or without --in-place",
        )
    } else {
        (
            format!("{message} up to {} ms", announce(estimate).as_millis()),
            "run it when the application can wait; a longer lock is rolled back, and --max-lock sets another limit",
        )
    };
    Concern::BlocksWriters.warning(step.statement.line, message, remedy)
}

/// The refusal of `steps`, whose transaction was rolled back at its `limit`. It names `step`.
pub(crate) fn refuse_overrun(
    runner: &mut Runner<'_, '_>,
    (steps, step): (&[Step], &Step),
    limit: Limit,
    state: Effect,
) -> RunError {
    let max_lock = trial::sufficient(runner, steps, limit.time().saturating_mul(2));
    refusal((runner.job.migration, runner.job.options), step, &max_lock, state)
}

/// The end of a sentence about a transaction that exceeds its limit.
pub(crate) fn describe_excess(options: &RunOptions) -> &'static str {
    if options.sql.binds_every_lock() {
        "for longer than --max-lock allows"
    } else {
        "for longer than dotfill has expected"
    }
}

fn refusal(
    (migration, options): (&Migration, &RunOptions),
    step: &Step,
    max_lock: &str,
    state: Effect,
) -> RunError {
    let cause =
        format!("this has no online way, and blocks other writers {}", describe_excess(options));
    let remedy = format!("allow the pause with --max-lock {max_lock}, or remove the statement");
    let blocked = Class::Blocked.diagnose(place(migration, &step.statement), cause, remedy);
    blocked.of_kind(Kind::Lock).with_effect(state).into()
}
