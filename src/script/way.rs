//! Chooses how a file runs: in place, by a cut-over, or locked. A new way to run a file is chosen here.

mod cascades;

use std::time::Duration;

use rusqlite::Connection;

pub(crate) use self::cascades::{avoiding_cascades, optional_cut_over, try_cut_over};
use super::analyse::Refusal;
use super::analyse::counts;
use super::analyse::rehearse::{Step, place, refused};
use super::cutover::{self, Outcome, Shortcuts, Survey};
use super::ledger::Ledger;
use super::locked::afterwards::blocking_name;
use super::locked::long::{self, LongLock};
use super::locked::{self, Limit, Locked};
use super::replicated;
use super::runner::Runner;
use crate::compat::Release;
use crate::db::quote::ident;
use crate::db::{self, DbError};
use crate::job::earlier::rebuilds;
use crate::job::error::{Result, RunError, Stop};
use crate::job::options::RunOptions;
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl, Temporary};
pub(crate) use crate::script::ledger::forms::Recorded;

words! {
    /// How a SQL file runs.
    pub(crate) enum Way {
        /// The application sees each batch.
        InPlace = "in place",
        /// The application sees nothing, and then everything.
        CutOver = "cut-over",
        /// Other writers wait for the whole file.
        Locked = "locked",
    }
}

/// The way of a file, and what has decided it.
pub(crate) struct Choice {
    pub way: Way,
    /// The line of the deciding statement, unless an option or an earlier run has decided.
    pub line: Option<usize>,
    /// A clause that follows "because".
    pub reason: String,
    /// The plan of a cut-over.
    pub survey: Option<Survey>,
    /// Whether the statements run one after another, each with a lock of its own.
    pub is_in_turn: bool,
    /// Whether the way is locked only because the planner has failed.
    pub is_unplanned: bool,
}

impl Choice {
    pub fn recorded(&self) -> Recorded {
        Recorded { way: self.way.to_string(), line: self.line, reason: self.reason.clone() }
    }

    fn new(way: Way, step: Option<&Step>, reason: impl Into<String>) -> Self {
        let (line, reason) = (step.map(|step| step.statement.line), reason.into());
        let reason = line.map_or_else(|| reason.clone(), |line| format!("line {line} {reason}"));
        Self {
            way,
            line,
            reason,
            survey: None,
            is_in_turn: way == Way::InPlace,
            is_unplanned: false,
        }
    }
}

/// Why a statement is not known to be safe in place, beside an application. `earlier` are the statements before it.
pub(super) fn why_not_in_place(step: &Step, earlier: &[Step]) -> Option<String> {
    let has = |words: &str| step.sql.has_any(words);
    let is_new = |table: &str| {
        let creates = |ddl| matches!(ddl, Ddl::Create { kind, name } if kind == "table" && name.eq_ignore_ascii_case(table));
        earlier.iter().any(|step| step.is_effective && step.schema_change().is_some_and(creates))
    };
    let why = match (&step.statement.action, step.ddl()) {
        _ if step.statement.temporary != Temporary::No => "uses a temporary object",
        (Action::Attach(_) | Action::Detach(_), _) => "uses another database file",
        (Action::RolledBack(_), _) => "is rolled back by the file",
        _ if step.not_in_place.is_some() || step.prefers_one_transaction => {
            "needs the file to be one transaction"
        }
        (Action::Rows, _) if has("'rebuild'") && step.sql.is_search_command() => {
            "builds a search index anew"
        }
        (Action::Rows | Action::Header(_) | Action::Afterwards(_) | Action::Other, _) => {
            return None;
        }
        _ if !step.is_effective => return None,
        (_, Some(Ddl::Create { kind, .. })) if kind == "table" || kind == "view" => return None,
        (_, Some(Ddl::Create { kind, .. })) if kind == "index" => {
            let is_on_new_table = step.indexed_table().is_some_and(|table| is_new(&table));
            return (has("unique") && !is_on_new_table).then(|| "adds a unique index".to_owned());
        }
        (_, Some(Ddl::AddColumn { table, .. })) if !has("check") || is_new(table) => return None,
        (_, Some(Ddl::AddColumn { .. } | Ddl::Alter { .. })) => "changes a constraint",
        (_, Some(Ddl::Create { kind, .. })) => return Some(format!("creates a {kind}")),
        (_, Some(Ddl::Drop { kind, .. })) => {
            return Some(format!("drops {} {kind}", if kind == "index" { "an" } else { "a" }));
        }
        (_, Some(Ddl::DropColumn { .. })) => "drops a column",
        (_, Some(Ddl::RenameTable { .. })) => "renames a table",
        (_, Some(Ddl::RenameColumn { .. })) => "renames a column",
        (Action::Schema(_), None) => "changes the schema",
    };
    Some(why.to_owned())
}

/// Why a file runs in place whatever its statements are, if it does.
fn forced_in_place<'s>(
    conn: &Connection,
    id: &str,
    ledger: &Ledger,
    steps: &'s [Step],
    options: &RunOptions,
) -> Result<Option<(Option<&'s Step>, &'static str)>> {
    let sql = &options.sql;
    for step in steps {
        if replicated::written(conn, step)?.is_some() {
            return Ok(Some((Some(step), "writes a replicated table")));
        }
        if replicated::begins_unit(conn, step)? {
            return Ok(Some((Some(step), "needs cr-sqlite")));
        }
    }
    let has_begun = ledger.current.is_some()
        || !ledger.write_logs.is_empty()
        || ledger
            .cutover
            .as_ref()
            .is_some_and(|state| state.is_open() && state.scope == cutover::Scope::Rebuild)
        || rebuilds::is_open(conn, id)?;
    let has_other_way = steps.iter().any(|step| step.not_in_place.is_some());
    Ok(Some((
        None,
        match () {
            () if has_begun => "it has begun that way",
            () if sql.in_place => "--in-place asks for that",
            () if options.follows_rows() || ledger.follows => "--follow applies its updates again",
            () if sql.is_atomic() || ledger.needs_way_back() || has_other_way => return Ok(None),
            () if sql.drop_anyway => "--drop-anyway asks for that",
            () if Release::Third.is_selected() => {
                "DOTFILL_COMPAT selects the ways of an earlier release"
            }
            () => return Ok(None),
        },
    )))
}

/// Chooses the way of `steps`, which are the ledger's next statements. `schema` is an empty database with the schema
/// that they find, if that is not the one of `conn`. Refuses a way that cannot be taken now.
/// `earlier` is a survey that this run has already made.
pub(crate) fn choose(
    (conn, schema): (&Connection, Option<&Connection>),
    migration: &Migration,
    ledger: &Ledger,
    steps: &[Step],
    options: &RunOptions,
    earlier: Option<Survey>,
) -> Result<Choice> {
    let refusal =
        |step: &Step, problem: String| Err(refused(migration, &step.statement, Refusal(problem)));
    let has_begun = ledger.is_cutting_over();
    let Some(first) = steps.first() else {
        return Ok(Choice::new(Way::InPlace, None, "nothing is left to run"));
    };
    if let Some(choice) =
        only_maintains(ledger, steps).filter(|_| !options.sql.prepare && !has_begun)
    {
        return Ok(choice);
    }
    if !has_begun
        && let Some((step, reason)) =
            forced_in_place(conn, migration.id.as_str(), ledger, steps, options)?
    {
        let choice = Choice::new(Way::InPlace, step, reason);
        if options.sql.is_atomic() || ledger.needs_way_back() {
            let remedy = if step.is_some() { "" } else { "roll it back first, or " };
            return refusal(
                step.unwrap_or(first),
                format!(
                    "the file cannot take effect at one moment, because {}; {remedy}leave out --atomic, --prepare and --reversible",
                    choice.reason
                ),
            );
        }
        let impossible = steps.iter().find_map(|step| Some((step, step.not_in_place.clone()?)));
        return impossible.map_or(Ok(choice), |(step, Refusal(problem))| refusal(step, problem));
    }
    let deciding = steps
        .iter()
        .enumerate()
        .find_map(|(at, step)| Some((step, why_not_in_place(step, &steps[..at])?)));
    let choice = match deciding {
        Some((step, why)) => Choice::new(Way::CutOver, Some(step), why),
        None if has_begun || ledger.awaits_requested_cut_over() => {
            Choice::new(Way::CutOver, None, "it has begun that way")
        }
        None if ledger.needs_way_back() => {
            Choice::new(Way::CutOver, None, "--reversible asks for that")
        }
        None if migration.roster().is_some() => {
            Choice::new(Way::CutOver, None, "its migrations take effect together")
        }
        None if options.sql.is_atomic() => Choice::new(
            Way::CutOver,
            None,
            if options.sql.prepare { "--prepare asks for that" } else { "--atomic asks for that" },
        ),
        None => {
            return Ok(Choice::new(
                Way::InPlace,
                None,
                "it drops, renames and constrains nothing that exists",
            ));
        }
    };
    cut_over_if_possible((conn, schema), migration, ledger, steps, options, earlier, choice)
}

/// `choice`, a cut-over, with its survey; or the locked way, if `steps` have no online way. `steps` is not empty.
fn cut_over_if_possible(
    (conn, schema): (&Connection, Option<&Connection>),
    migration: &Migration,
    ledger: &Ledger,
    steps: &[Step],
    options: &RunOptions,
    earlier: Option<Survey>,
    choice: Choice,
) -> Result<Choice> {
    let refusal =
        |step: &Step, problem: String| Err(refused(migration, &step.statement, Refusal(problem)));
    let (first, has_begun) = (&steps[0], ledger.is_cutting_over());
    let locks = |step: &Step, why: String| {
        let choice = Choice::new(Way::Locked, Some(step), format!("has no online way: {why}"));
        match () {
            () if options.sql.prepare => refusal(
                step,
                format!(
                    "the file cannot be prepared, because {}; leave out --prepare",
                    choice.reason
                ),
            ),
            () if ledger.needs_way_back() => refusal(
                step,
                format!(
                    "the file cannot be reversible, because {}; leave out --reversible, and make a backup",
                    choice.reason
                ),
            ),
            () if !locked::can_run(conn, ledger, steps)? => refusal(
                step,
                format!(
                    "{}, and your functions are never called under the lock; split the file, or pass --in-place",
                    choice.reason
                ),
            ),
            () => Ok(choice),
        }
    };
    if let Some(step) = steps.iter().find(|step| step.is_locked_only()) {
        return locks(step, "it writes sqlite_schema".to_owned());
    }
    if let Some(step) = steps.iter().find(|step| step.attaches()) {
        return locks(step, "it attaches another database file".to_owned());
    }
    let shortcuts = if super::undo::reversible::is_way_back(&migration.text) {
        Shortcuts::Forbidden
    } else {
        Shortcuts::of_file(ledger, options)
    };
    let survey = match Survey::new(conn, schema, ledger, steps, options, shortcuts, earlier) {
        Err(RunError::Db(error @ DbError::Sql { .. }))
            if !error.is_of_file()
                && !error.is_busy()
                && !locked::deadline::is_cancelled(&options.cancel) =>
        {
            let choice = locks(first, format!("dotfill failed to plan the copies ({error})"))?;
            return Ok(Choice { is_unplanned: true, ..choice });
        }
        survey => survey?,
    };
    if let Some(table) = survey.plan.too_wide() {
        let why = format!(
            "table {} has as many columns as SQLite allows, and a hidden rowid",
            ident(table)
        );
        return locks(first, why);
    }
    let counting = steps
        .iter()
        .position(|step| counts::first_call(&step.sql).is_some())
        .filter(|_| !survey.plan.copies.is_empty());
    if let Some((at, why)) = survey
        .plan
        .obstacle
        .clone()
        .or(counting.map(|at| (at.into(), "it depends on the order of all writes".to_owned())))
    {
        return locks(&steps[at], why);
    }
    match survey.why_not_now(conn, ledger)? {
        // The locked way needs as much disk, for its WAL.
        Some(why)
            if has_run_locked(steps)
                && options.sql.max_lock.is_none()
                && survey.why_disk_is_too_small(conn, ledger)?.is_none() =>
        {
            locks(first, why)
        }
        Some(why) => {
            refusal(steps.iter().find(|step| step.batched().is_some()).unwrap_or(first), why)
        }
        None => {
            let is_one_transaction = survey.plan.is_trivial() && !options.sql.prepare && !has_begun;
            let is_inside = |at: usize| is_one_transaction && is_in_switch(&survey, steps, at);
            let choice = LongLock::find(conn, steps, options, &is_inside)?.map_or(choice, |long| {
                let why = "has no online way: it goes through all rows of a virtual table";
                Choice::new(Way::Locked, Some(&steps[long.at]), why)
            });
            Ok(Choice { survey: Some(survey), ..choice })
        }
    }
}

/// The way of a file that has nothing but maintenance, of which some blocks writers.
fn only_maintains(ledger: &Ledger, steps: &[Step]) -> Option<Choice> {
    let (step, name) = steps.iter().find_map(|step| Some((step, blocking_name(step)?)))?;
    let changes_nothing = |step: &Step| {
        step.upkeep().is_some()
            || step.statement.action == Action::Other && step.not_in_place.is_none()
    };
    (ledger.done.is_empty() && steps.iter().all(changes_nothing)).then(|| Choice {
        is_in_turn: true,
        ..Choice::new(
            Way::Locked,
            Some(step),
            format!("has no online way: {name} blocks other writers"),
        )
    })
}

/// Whether step number `at` writes rows in the switch, as it is written.
fn is_in_switch(survey: &Survey, steps: &[Step], at: usize) -> bool {
    steps[at].statement.action == Action::Rows && !survey.plan.computes_step(at.into())
}

/// Refuses a statement without an online way that cannot keep to the user's `--max-lock`. Adds a warning to one that
/// lengthens the switch; the others are announced just before their lock.
pub(super) fn check_long_locks(
    conn: &Connection,
    migration: &Migration,
    (steps, choice): (&mut [Step], &Choice),
    options: &RunOptions,
) -> Result<()> {
    let runs_as_written =
        choice.way == Way::InPlace || choice.way == Way::Locked && has_run_locked(steps);
    let has_own_lock = |at: usize| runs_as_written || steps[at].upkeep().is_some();
    if let Some(long) = LongLock::find(conn, steps, options, &has_own_lock)? {
        long.check(migration, steps, options)?;
    }
    let Some(survey) = &choice.survey else { return Ok(()) };
    if let Some(long) = LongLock::find(conn, steps, options, &|at| is_in_switch(survey, steps, at))?
    {
        long.check(migration, steps, options)?;
        let warning = (choice.way == Way::CutOver).then(|| long.warning(steps));
        steps[long.at].warnings.extend(warning);
    }
    Ok(())
}

/// Whether release 30d5802 ran all of these statements under the lock.
fn has_run_locked(steps: &[Step]) -> bool {
    steps.iter().all(|step| step.batched().is_none() && step.trial.is_none() && !step.attaches())
}

/// Runs `steps` so that they take effect at one moment, in the way of `choice`.
pub(super) fn run_at_one_moment(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    choice: Choice,
) -> Result<()> {
    let options = runner.job.options;
    let is_staged = runner.job.pace.is_staged();
    let Some(mut survey) = choice.survey else {
        if is_staged {
            return Err(RunError::Stopped(Stop::Stage(
                "--stage stops before a file that runs locked".to_owned(),
            )));
        }
        if choice.is_unplanned {
            runner.job.monitor.warn(&format!(
                "{}, so the file needs the write lock. If the schema needs an extension, pass \
                 --load-extension PATH; otherwise please report this with the file and the schema",
                choice.reason
            ));
        }
        // An earlier run with other options may have begun a shortcut.
        if runner
            .ledger
            .cutover
            .as_ref()
            .is_some_and(|state| state.is_open() && state.takes_shortcut)
        {
            cutover::discard(runner)?;
        }
        return run_locked(runner, steps, choice.line, &choice.reason);
    };
    let has_begun = runner.ledger.cutover.as_ref().is_some_and(cutover::State::is_open);
    // Whether the copies are too small to be worth keeping after a failure.
    let mut is_cheap = false;
    let needs_switch = options.sql.prepare || runner.ledger.needs_way_back();
    if survey.plan.is_trivial() && !needs_switch && !is_staged && !has_begun {
        let error = match run_trivial(runner, steps) {
            Err(error @ RunError::Statement { .. })
                if runner.ledger.done.len() == steps[0].position =>
            {
                error
            }
            done => return done,
        };
        // Slices can name the row, and skip it.
        survey = Survey::copying_all(runner.job.conn(), &runner.ledger, steps, options)?;
        if survey.plan.obstacle.is_some()
            || survey.plan.is_trivial()
            || steps.iter().any(|step| counts::first_call(&step.sql).is_some())
        {
            return Err(error);
        }
        is_cheap = true;
    }
    let rows_written = runner.rows_written;
    let outcome = cutover::run(runner, steps, &survey, None);
    if is_cheap && matches!(outcome, Err(RunError::Statement { .. } | RunError::Blocked { .. })) {
        cutover::discard(runner)?;
    }
    match outcome? {
        Outcome::Switched => super::locked::afterwards::run(runner, steps),
        Outcome::Impossible((step, why)) if options.sql.prepare => Err(RunError::Blocked {
            at: place(runner.job.migration, &steps[step].statement),
            problem: format!(
                "the file cannot be prepared, because {why}; nothing has changed: leave out --prepare"
            ),
        }),
        Outcome::Impossible((step, why)) => {
            runner.rows_written = rows_written;
            let line = steps[step].statement.line;
            run_locked(runner, steps, Some(line), &format!("line {line} has no online way: {why}"))
        }
        Outcome::Overtaken => {
            let (step, why) = survey.why_overtaken();
            let line = steps[step].statement.line;
            run_locked(
                runner,
                steps,
                Some(line),
                &format!("line {line} cannot catch up with the application's writes: {why}"),
            )
        }
    }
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
    long::run(runner, &steps[..inside], "nothing has changed", &mut |runner, limit| {
        locked::run(runner, steps, limit)
    })
}

/// Runs `steps` under the lock if that is short enough, or for as long as nobody notices.
fn run_locked(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    line: Option<usize>,
    reason: &str,
) -> Result<()> {
    // Until its first turn, a job assumes that others write.
    runner.job.turn()?;
    let (options, conn) = (&runner.job.options.sql, runner.job.conn());
    let (most, mut needed) = (options.effective_max_lock(), locked::estimate(conn, steps)?);
    let can_run = locked::can_run(conn, &runner.ledger, steps)? && !runner.ledger.needs_way_back();
    let step = steps.iter().find(|step| Some(step.statement.line) == line).unwrap_or(&steps[0]);
    let limit = long::limit_of_file(runner);
    let runs_anyway = options.max_lock.is_none() && has_run_locked(steps);
    let may_fit = limit != Limit::Total(most) || locked::is_worth_trying(steps, needed, most);
    if can_run && (runs_anyway || may_fit) {
        runner.ledger.way =
            Some(Recorded { way: Way::Locked.to_string(), line, reason: reason.to_owned() });
        if runs_anyway {
            let expected = Some(needed).filter(|needed| *needed > most * 2);
            return long::run_slow(
                runner,
                (step, expected),
                "nothing has changed",
                &mut |runner, limit| locked::run(runner, steps, limit),
            );
        }
        if locked::run(runner, steps, limit)? == Locked::Done {
            return Ok(());
        }
        needed = needed.max(most * 2);
    }
    let needed = locked::sufficient(needed.max(Duration::from_millis(1)));
    let allow = if can_run {
        format!("allow a pause of the application's writes with --max-lock {needed}, ")
    } else {
        String::new()
    };
    let idle = "run the file while the application writes nothing";
    let problem = if runner.ledger.is_reversible
        || steps.iter().any(|step| step.not_in_place.is_some())
    {
        format!("{reason}; nothing has changed: {allow}{}{idle}", if can_run { "or " } else { "" })
    } else {
        format!("{reason}; nothing has changed: {allow}{idle}, or pass --in-place")
    };
    Err(RunError::Blocked { at: place(runner.job.migration, &step.statement), problem })
}
