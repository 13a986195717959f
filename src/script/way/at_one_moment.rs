//! Runs a file so that it takes effect at one moment: by a cut-over, or under the write lock if that is not possible.
//!
//! Terms in this file:
//!
//! - A file has an *online way* if it can run without blocking the application's writes for long. Otherwise it runs
//!   *locked*: in one transaction, which holds the write lock throughout.
//! - A *copy* is a hidden table that receives a table's rows as they will be after the file, and then replaces that
//!   table.

use std::time::Duration;

use super::advice::{adds_trigger_after_rows, ends_as_plain_file_in_place};
use super::{Reason, Way, has_run_locked};
use crate::analyse::counts;
use crate::analyse::rehearse::{Step, place};
use crate::cutover::{self, Outcome, Survey};
use crate::db;
use crate::job::deadline::Limit;
use crate::job::diagnosis::{Class, Effect, Kind};
use crate::job::error::{Result, RunError, Stop};
use crate::job::trial::with_margin;
use crate::locked::long::Slow;
use crate::locked::{self, Locked, long, trial};
use crate::migration::script::Action;
use crate::runner::Runner;

/// Why a file needs the lock.
#[derive(Clone, Copy)]
enum NoCopy {
    /// The file has no online way.
    Impossible,
    /// The file's copies cannot catch up with the application. The duration is the time that filling them has taken.
    Overtaken(Duration),
}

/// If a file is refused for its lock, and that lock is estimated to last at most this long, the file is timed on a
/// snapshot, to recommend a value for `--max-lock`. A longer trial would delay the refusal.
const TIMED_ESTIMATE_MAX: Duration = Duration::from_secs(2);

/// Runs `steps`, which have no online way, under the lock. Prints `warning` first.
pub(crate) fn run_locked(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    reason: &Reason,
    warning: Option<&str>,
) -> Result<()> {
    if runner.job.pace.is_staged() {
        return Err(RunError::Stopped(Stop::Stage(
            "--stage stops before a file that runs locked".to_owned(),
        )));
    }
    if let Some(warning) = warning {
        runner.job.monitor.warn(warning);
    }
    // An earlier run with other options may have begun a cut-over that takes a shortcut instead of copying its table.
    // Its tables and triggers must go first.
    if runner.ledger.cutover().is_some_and(|state| state.is_open() && state.takes_shortcut) {
        cutover::discard(runner)?;
    }
    try_lock(runner, steps, reason, NoCopy::Impossible)
}

/// Runs the statements `steps` by the cut-over that `survey` describes, or under the lock if the copies cannot catch up
/// with the application's writes.
pub(crate) fn cut_over_or_lock(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    mut survey: Survey,
) -> Result<()> {
    let options = runner.job.options;
    let is_staged = runner.job.pace.is_staged();
    let has_begun = runner.ledger.cutover().is_some_and(cutover::State::is_open);
    // Whether the copies are too small to be worth keeping after a failure.
    let mut is_cheap = false;
    let needs_switch = options.sql.prepare || runner.ledger.needs_way_back();
    if survey.plan.is_trivial() && !needs_switch && !is_staged && !has_begun {
        let error = match run_trivial(runner, steps) {
            Err(error)
                if error.is_of_statement() && runner.ledger.done.len() == steps[0].position =>
            {
                error
            }
            done => return done,
        };
        // The statement has failed for some row. A cut-over with copies can name that row, and skip it if the user
        // wants that.
        survey = Survey::copying_all(runner.job.conn(), &runner.ledger, steps, options)?;
        if survey.plan.obstacle.is_some()
            || survey.plan.is_trivial()
            || steps.iter().any(counts::are_read_by)
        {
            return Err(error);
        }
        is_cheap = true;
    }
    let outcome = cutover::run(runner, steps, &survey, None);
    if is_cheap
        && outcome.as_ref().is_err_and(|error| error.is_of_statement() || error.is_blocked())
    {
        cutover::discard(runner)?;
    }
    match outcome.map_err(|error| offer_batches(runner, steps, error))? {
        Outcome::Switched => locked::afterwards::run(runner, steps),
        Outcome::Impossible((step, why)) if options.sql.prepare => {
            let at = place(runner.job.migration, &steps[step].statement);
            let cause = format!("the file cannot be prepared, because {why}");
            let blocked = Class::Blocked.diagnose(at, cause, "leave out --prepare");
            Err(blocked.with_effect(Effect::Unchanged).into())
        }
        Outcome::Impossible((step, why)) => {
            let reason = Reason::not_online(&steps[step], &why);
            try_lock(runner, steps, &reason, NoCopy::Impossible)
        }
        Outcome::Overtaken((step, why), filling_time) => {
            let why = format!("cannot catch up with the application's writes: {why}");
            try_lock(
                runner,
                steps,
                &Reason::of_step(&steps[step], &why),
                NoCopy::Overtaken(filling_time),
            )
        }
    }
}

/// Adds the advice to use `--in-place` if `error` says that the copies do not fit on the disk.
fn offer_batches(runner: &Runner<'_, '_>, steps: &[Step], mut error: RunError) -> RunError {
    if let RunError::Db(db::DbError::LowDisk { problem, .. }) = &mut error
        && runner.ledger.has_only_copies()
        && !runner.job.options.sql.is_atomic()
        && steps.iter().all(|step| step.not_in_place.is_none() && step.rebuild.is_none())
        && !adds_trigger_after_rows(steps)
    {
        problem.push_str(" (after `dotfill rollback`, --in-place runs the file without a copy)");
    }
    error
}

/// Runs a cut-over that needs no copy in one transaction.
fn run_trivial(runner: &mut Runner<'_, '_>, steps: &[Step]) -> Result<()> {
    let inside = steps.iter().rposition(|step| step.upkeep().is_none()).map_or(0, |last| last + 1);
    // The planning of the cut-over has measured the ordinary tables, but cannot tell the size of a virtual table. So a
    // write to one may be long.
    let mut writes_virtual_table = false;
    for step in steps.iter().filter(|step| step.statement.action == Action::Rows) {
        let target = db::relation(runner.job.conn(), &step.sql.clauses().table)?;
        writes_virtual_table |= target.is_some_and(|[kind, ..]| kind == "virtual");
    }
    let run = if writes_virtual_table { long::run } else { long::run_short };
    run(runner, &steps[..inside], Effect::Unchanged, &mut |runner, limit| {
        locked::run(runner, steps, limit)
    })
}

/// Runs `steps` under the write lock if they are fast enough, or if no other program would notice the lock. Otherwise
/// refuses them, and lists the remedies.
fn try_lock(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    reason: &Reason,
    no_copy: NoCopy,
) -> Result<()> {
    // Ask the job for a turn to write first. Until its first turn, a job assumes that other processes are writing,
    // which would limit the lock.
    runner.job.turn()?;
    let (options, conn) = (&runner.job.options.sql, runner.job.conn());
    let (most, mut needed) = (options.effective_max_lock(), locked::estimate(conn, steps)?);
    let can_run = locked::can_run(conn, &runner.ledger, steps)? && !runner.ledger.needs_way_back();
    let step = &steps[reason.position_in(steps)];
    let limit = long::limit_of_file(runner);
    let runs_anyway = options.max_lock.is_none() && has_run_locked(steps);
    let may_fit = limit != Limit::Total(most) || locked::is_worth_trying(steps, needed, most);
    let is_tried = can_run && (runs_anyway || may_fit);
    if is_tried {
        runner.ledger.way = Some(reason.recorded(Way::Locked));
        if runs_anyway {
            let slow = Slow { steps, step, estimate: needed, is_likely: needed > most * 2 };
            return long::run_slow(runner, slow, Effect::Unchanged, &mut |runner, limit| {
                locked::run(runner, steps, limit)
            });
        }
        if locked::run(runner, steps, limit)? == Locked::Done {
            return Ok(());
        }
        needed = needed.max(most * 2);
    }
    // Find a `--max-lock` that would suffice. If possible, time the file, because the estimate considers the sizes of
    // the tables but not the cost of the file's expressions.
    let max_lock = can_run.then(|| match no_copy {
        _ if is_tried || needed <= TIMED_ESTIMATE_MAX => {
            trial::sufficient(runner, steps, needed.max(Duration::from_millis(50)))
        }
        NoCopy::Overtaken(filling_time) => with_margin(needed.max(filling_time)),
        NoCopy::Impossible => with_margin(needed),
    });
    let remedy = list_remedies(runner, steps, max_lock.as_deref(), no_copy);
    let at = place(runner.job.migration, &step.statement);
    let blocked = Class::Blocked.diagnose(at, &reason.text, remedy);
    Err(blocked.of_kind(Kind::Lock).with_effect(Effect::Unchanged).into())
}

/// Lists what the user can do so that the command succeeds, after `steps` were refused for their lock. `max_lock` is a
/// limit that would suffice, or `None` if the file cannot run under the lock.
fn list_remedies(
    runner: &Runner<'_, '_>,
    steps: &[Step],
    max_lock: Option<&str>,
    no_copy: NoCopy,
) -> String {
    let options = &runner.job.options.sql;
    let allow = |time| format!("allow a pause of the application's writes with --max-lock {time}");
    let mut remedies = Vec::from_iter(max_lock.map(allow));
    // If the file has no online way, the default limit on the lock applies while any other program has the database
    // open, so the application must be stopped. A `--max-lock` that the user has given always applies.
    let needs_lock = max_lock.is_some() && matches!(no_copy, NoCopy::Impossible);
    let idle = match (needs_lock, options.max_lock) {
        (false, _) => "run the file while the application writes nothing",
        (true, None) => "run the file while the application is stopped",
        (true, Some(_)) => "run the file without --max-lock while the application is stopped",
    };
    remedies.push(idle.to_owned());
    if !runner.ledger.settings.is_reversible
        && !has_run_locked(steps)
        && ends_as_plain_file_in_place(steps)
    {
        let instead = if options.atomic { " instead of --atomic" } else { "" };
        remedies.push(format!("pass --in-place{instead}"));
    }
    if let [_, .., last] = &mut remedies[..] {
        last.insert_str(0, "or ");
    }
    remedies.join(", ")
}
