//! Runs a file so that it takes effect at one moment: by a cut-over and its fallback, or locked.

use std::time::Duration;

use super::{Reason, Way, has_run_locked};
use crate::analyse::counts;
use crate::analyse::rehearse::{Step, place};
use crate::cutover::{self, Outcome, Survey};
use crate::db;
use crate::job::diagnosis::{Class, Effect, Kind};
use crate::job::error::{Result, RunError, Stop};
use crate::locked::{self, Limit, Locked, long};
use crate::migration::script::{Action, Ddl};
use crate::runner::Runner;

/// Why a file needs the lock.
#[derive(Clone, Copy)]
enum NoCopy<'s> {
    /// It has no online way. A cut-over with this survey may have shown that.
    Impossible(Option<&'s Survey>),
    /// Its copies have not caught up with the application. Filling them has taken this time.
    Overtaken(&'s Survey, Duration),
}

/// Runs `steps`, which have no online way, under the lock. `warning` is given before that.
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
    // An earlier run with other options may have begun a shortcut.
    if runner.ledger.cutover().is_some_and(|state| state.is_open() && state.takes_shortcut) {
        cutover::discard(runner)?;
    }
    try_lock(runner, steps, reason, NoCopy::Impossible(None))
}

/// Runs `steps` as `survey` plans them, or under the lock if the copies cannot catch up.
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
        // Slices can name the row, and skip it.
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
            try_lock(runner, steps, &reason, NoCopy::Impossible(Some(&survey)))
        }
        Outcome::Overtaken((step, why), filling_time) => {
            let why = format!("cannot catch up with the application's writes: {why}");
            try_lock(
                runner,
                steps,
                &Reason::of_step(&steps[step], &why),
                NoCopy::Overtaken(&survey, filling_time),
            )
        }
    }
}

/// Names `--in-place` if `error` says that the copies do not fit on the disk.
fn offer_batches(runner: &Runner<'_, '_>, steps: &[Step], mut error: RunError) -> RunError {
    if let RunError::Db(db::DbError::LowDisk { problem, .. }) = &mut error
        && runner.ledger.has_only_copies()
        && !runner.job.options.sql.is_atomic()
        && steps.iter().all(|step| step.not_in_place.is_none() && step.rebuild.is_none())
    {
        problem.push_str(" (after `dotfill rollback`, --in-place runs the file without a copy)");
    }
    error
}

/// Runs a cut-over that needs no copy in one transaction.
fn run_trivial(runner: &mut Runner<'_, '_>, steps: &[Step]) -> Result<()> {
    let inside = steps.iter().rposition(|step| step.upkeep().is_none()).map_or(0, |last| last + 1);
    // The survey has measured ordinary tables, but cannot tell the size of a virtual one.
    let mut writes_virtual_table = false;
    for step in steps.iter().filter(|step| step.statement.action == Action::Rows) {
        let target = db::relation(runner.job.conn(), &step.sql.clauses().table)?;
        writes_virtual_table |= target.is_some_and(|[kind, ..]| kind == "virtual");
    }
    if !writes_virtual_table {
        return locked::run(runner, steps, Limit::None).map(drop);
    }
    long::run(runner, &steps[..inside], Effect::Unchanged, &mut |runner, limit| {
        locked::run(runner, steps, limit)
    })
}

/// Whether `--in-place` avoids what has stopped the copies of `survey` at the `blamed` step. A
/// rebuild is copied in the same way with that flag, and a drop would refuse to lose the application's writes.
fn can_run_in_place(steps: &[Step], blamed: &Step, survey: Option<&Survey>) -> bool {
    let copies = survey.iter().flat_map(|survey| &survey.plan.copies);
    let whole = copies.filter_map(|copy| copy.why_whole).map(|(at, _)| &steps[at]);
    let drops = |step: &Step| {
        let drops_column = matches!(step.ddl(), Some(Ddl::DropColumn { .. }));
        step.rebuild.is_none() && (step.dropped_table().is_some() || drops_column)
    };
    steps.iter().all(|step| step.not_in_place.is_none() && !drops(step))
        && !has_run_locked(steps)
        && whole.chain([blamed]).all(|step| step.rebuild.is_none())
}

/// Runs `steps` under the lock if that is short enough, or for as long as nobody notices.
fn try_lock(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    reason: &Reason,
    no_copy: NoCopy<'_>,
) -> Result<()> {
    // Until its first turn, a job assumes that others write.
    runner.job.turn()?;
    let (options, conn) = (&runner.job.options.sql, runner.job.conn());
    let (most, mut needed) = (options.effective_max_lock(), locked::estimate(conn, steps)?);
    let can_run = locked::can_run(conn, &runner.ledger, steps)? && !runner.ledger.needs_way_back();
    let step = &steps[reason.position_in(steps)];
    let limit = long::limit_of_file(runner);
    let runs_anyway = options.max_lock.is_none() && has_run_locked(steps);
    let may_fit = limit != Limit::Total(most) || locked::is_worth_trying(steps, needed, most);
    if can_run && (runs_anyway || may_fit) {
        runner.ledger.way = Some(reason.recorded(Way::Locked));
        if runs_anyway {
            let expected = Some(needed).filter(|needed| *needed > most * 2);
            return long::run_slow(
                runner,
                (step, expected),
                Effect::Unchanged,
                &mut |runner, limit| locked::run(runner, steps, limit),
            );
        }
        if locked::run(runner, steps, limit)? == Locked::Done {
            return Ok(());
        }
        needed = needed.max(most * 2);
    }
    // The estimate knows the sizes of the tables, but not the cost of the file's expressions.
    if let NoCopy::Overtaken(_, filling_time) = no_copy {
        needed = needed.max(filling_time);
    }
    let remedy = list_remedies(runner, (steps, step), can_run.then_some(needed), no_copy);
    let at = place(runner.job.migration, &step.statement);
    let blocked = Class::Blocked.diagnose(at, &reason.text, remedy);
    Err(blocked.of_kind(Kind::Lock).with_effect(Effect::Unchanged).into())
}

/// The ways in which the same command succeeds after the `blamed` step has needed the lock. `needed` is the time of
/// that lock, if the file can run under it.
fn list_remedies(
    runner: &Runner<'_, '_>,
    (steps, blamed): (&[Step], &Step),
    needed: Option<Duration>,
    no_copy: NoCopy<'_>,
) -> String {
    let options = &runner.job.options.sql;
    let mut remedies = Vec::from_iter(needed.map(|needed| {
        let needed = locked::sufficient(needed.max(Duration::from_millis(1)));
        format!("allow a pause of the application's writes with --max-lock {needed}")
    }));
    // Without a copy, the lock counts while any other program has the database open, and always against a given limit.
    let (survey, needs_lock) = match no_copy {
        NoCopy::Impossible(survey) => (survey, needed.is_some()),
        NoCopy::Overtaken(survey, _) => (Some(survey), false),
    };
    let idle = match (needs_lock, options.max_lock) {
        (false, _) => "run the file while the application writes nothing",
        (true, None) => "run the file while the application is stopped",
        (true, Some(_)) => "run the file without --max-lock while the application is stopped",
    };
    remedies.push(idle.to_owned());
    if !runner.ledger.settings.is_reversible && can_run_in_place(steps, blamed, survey) {
        let instead = if options.atomic { " instead of --atomic" } else { "" };
        remedies.push(format!("pass --in-place{instead}"));
    }
    if let [_, .., last] = &mut remedies[..] {
        last.insert_str(0, "or ");
    }
    remedies.join(", ")
}
