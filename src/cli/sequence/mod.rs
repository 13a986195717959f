//! One command over several migrations on one database: a folder, or several files.
//!
//! The database records which migrations it has run, in dotfill's tables and in the history of the application's own
//! tool, so the sequence keeps no state. Over many databases, each database goes through the whole sequence on its own.

mod baseline;
mod load;
mod newest;
mod step;
mod survey;

use std::collections::HashMap;

use serde_json::{Value, json};

pub(super) use self::load::Sequence;
use self::step::Step;
use self::survey::Survey;
use super::outcome::{Ending, Outcome};
use super::part::Answer;
use super::progress::Show;
use super::{Context, Failure, script, status};
use crate::api::engine::{self, RunOptions, RunReport, ScriptPlan};
use crate::db::{self, Access};
use crate::migration::{HistoryRow, Migration};

/// The commands that take several migrations.
pub(super) const VERBS: [&str; 12] = [
    "plan", "run", "status", "wait", "verify", "close", "rollback", "forget", "stop", "pause",
    "resume", "tune",
];

/// Runs the command on each migration.
pub(super) fn run(sequence: &Sequence, context: &Context) -> Result<Outcome, Failure> {
    let verb = context.cli.verb.as_str();
    if verb == "status" {
        return status::run(context);
    }
    let mut survey = Survey::read(sequence, &context.db)?;
    if load::is_given(context, "baseline") {
        return baseline::run(sequence, &survey, context);
    }
    if matches!(verb, "run" | "plan") {
        survey.check(sequence, context)?;
    }
    if verb == "run" {
        create_history_table(sequence, &survey, context)?;
    }
    if verb == "rollback"
        && let Some(at) = newest::position(sequence, &survey, context)?
    {
        let step = Step::new(sequence, &survey, at, context);
        let answer = step
            .context
            .capture(|context| newest::roll_back(&step, (sequence, &survey), at, context));
        return summarize(answer.as_slice(), &[], (sequence, 0), context);
    }
    let mut order: Vec<usize> = (0..sequence.items.len()).collect();
    if matches!(verb, "rollback" | "forget") {
        order.reverse();
    }
    let foreign = order.iter().filter(|at| survey.is_foreign(**at)).count();
    let (mut answers, mut not_started) = (Vec::<Answer>::new(), Vec::new());
    let mut is_stale = false;
    let mut previews =
        if verb == "plan" { previews(sequence, &survey, context)? } else { HashMap::new() };
    let mut finished = HashMap::new();
    for at in order {
        if let Some(report) = finished.remove(&at) {
            answers.extend(Step::new(sequence, &survey, at, context).tell(&report));
            continue;
        }
        let has_failed = answers.last().is_some_and(|last| last.outcome != Outcome::Done);
        if has_failed && verb != "verify" || context.is_cancelled() {
            not_started.extend((!survey.is_foreign(at)).then_some(sequence.ids[at].as_str()));
            continue;
        }
        if matches!(verb, "run" | "wait") && is_stale {
            survey.refresh(sequence, at, &context.db)?;
        }
        let step = Step::new(sequence, &survey, at, context);
        is_stale |= step.reason_to_skip().is_none();
        if verb == "run" {
            finished = run_at_once(sequence, &survey, at, context)?;
        }
        if let Some(report) = finished.remove(&at) {
            answers.extend(step.tell(&report));
            continue;
        }
        answers.extend(step.context.capture(|context| match previews.remove(&at) {
            Some(plan) => script::tell_plan(context, &plan?),
            None => step.run(context),
        }));
    }
    summarize(&answers, &not_started, (sequence, foreign), context)
}

/// Creates the tool's history table if a new file uses it. Otherwise the first history row does, so that a run that is
/// refused writes nothing.
fn create_history_table(
    sequence: &Sequence,
    survey: &Survey,
    context: &Context,
) -> Result<(), Failure> {
    let Some(tool) = sequence.tool else { return Ok(()) };
    for at in (0..sequence.items.len()).filter(|at| survey.is_new(*at)) {
        if awaits_history_table(sequence, at, context)? {
            let table = HistoryRow::new(tool.create);
            return Ok(engine::record_as_applied(
                &context.db,
                &[&table],
                &[],
                &context.options()?,
            )?);
        }
    }
    Ok(())
}

/// Whether the file at a position names its tool's history table, which the database lacks.
fn awaits_history_table(
    sequence: &Sequence,
    at: usize,
    context: &Context,
) -> Result<bool, Failure> {
    let script = sequence.items[at].migration.as_ref().ok().and_then(Migration::script);
    let Some((tool, script)) = sequence.tool.zip(script) else { return Ok(false) };
    let names_table =
        script.statements.iter().any(|one| one.text.to_lowercase().contains(tool.table));
    Ok(names_table && !tool.has_table(&db::open(&context.db, Access::Read)?)?)
}

/// Runs the new SQL files from position `first` on in the short way, as far as they fit it. Returns their reports by position.
fn run_at_once(
    sequence: &Sequence,
    survey: &Survey,
    first: usize,
    context: &Context,
) -> Result<HashMap<usize, RunReport>, Failure> {
    let needs_job = ["listen", "on-event", "left", "nodes-percent"];
    if !survey.is_new(first) || needs_job.iter().any(|flag| load::is_given(context, flag)) {
        return Ok(HashMap::new());
    }
    let mut files = (first..sequence.items.len()).map_while(|at| {
        let file = survey.new_script(sequence, at)?;
        let options = Step::new(sequence, survey, at, context).context.options().ok()?;
        Some((file, RunOptions { close: context.flag("close"), ..options }))
    });
    let show = Show::new(context);
    let reports = engine::run_files_at_once(&context.db, &mut files, &show);
    show.finish();
    Ok((first..).zip(reports?).collect())
}

/// The ids of the migrations that the application's own tool has dealt with without dotfill.
pub(super) fn foreign_ids<'s>(
    sequence: &'s Sequence,
    context: &Context,
) -> Result<Vec<&'s str>, Failure> {
    if sequence.tool.is_none() {
        return Ok(Vec::new());
    }
    let survey = Survey::read(sequence, &context.db)?;
    let foreign = (0..sequence.ids.len()).filter(|at| survey.is_foreign(*at));
    Ok(foreign.map(|at| sequence.ids[at].as_str()).collect())
}

/// The plans of the SQL files that will run first and have not begun, each on what those before it leave; by position.
fn previews(
    sequence: &Sequence,
    survey: &Survey,
    context: &Context,
) -> Result<HashMap<usize, Result<ScriptPlan, Failure>>, Failure> {
    let new_script = |at: usize| {
        let is_ready = !awaits_history_table(sequence, at, context).unwrap_or(false);
        Some((at, survey.new_script(sequence, at).filter(|_| is_ready)?))
    };
    let unfinished =
        (0..sequence.items.len()).filter(|at| !survey.is_verified(*at) && !survey.is_foreign(*at));
    let (positions, files): (Vec<usize>, Vec<&Migration>) =
        unfinished.map_while(new_script).unzip();
    let Some(&first) = positions.first() else { return Ok(HashMap::new()) };
    let step = Step::new(sequence, survey, first, context);
    let options = super::plan::run_options(&step.context, &sequence.ids[first])?;
    Ok(positions.into_iter().zip(script::plan_in_order(context, &files, &options)?).collect())
}

/// Reports the worst result, with all results under `migrations`. `foreign` migrations were applied by the tool alone.
fn summarize(
    answers: &[Answer],
    not_started: &[&str],
    (sequence, foreign): (&Sequence, usize),
    context: &Context,
) -> Result<Outcome, Failure> {
    let objects: Vec<Value> = answers.iter().map(Answer::value).collect();
    let sum = |key: &str| objects.iter().filter_map(|one| one[key].as_u64()).sum::<u64>();
    let mut about = json!({ "migrations": objects, "not_started": not_started });
    if context.cli.verb == "run" {
        about["rows_total"] = sum("rows_total").into();
        about["rows_written"] = sum("rows_written").into();
    }
    let mut text = String::new();
    if let Some(tool) = sequence.tool {
        about["tool"] = tool.name.into();
        let (name, table, all) = (tool.name, tool.table, sequence.entries.len());
        let all = super::units::several(all as u64, "migration");
        let by_tool = if foreign > 0 {
            format!(", {foreign} handled earlier by {name}")
        } else {
            String::new()
        };
        let is_complete = context.cli.verb == "run"
            && not_started.is_empty()
            && answers.iter().all(|answer| answer.outcome == Outcome::Done);
        let pending = if is_complete { "; none is pending" } else { "" };
        let counted = if context.cli.verb == "rollback" { " in the folder" } else { "" };
        text = format!("{name} history in {table}: {all}{counted}{by_tool}{pending}\n");
    }
    if !not_started.is_empty() {
        text = format!("{text}not started: {}\n", not_started.join(", "));
    }
    let with = |outcome| answers.iter().find(|answer| answer.outcome == outcome);
    let (outcome, reason) = match Outcome::WORST_FIRST.into_iter().find_map(with) {
        Some(Answer { failure: Some(failure), .. }) => {
            if !context.flag("json") && !context.part.is_one_of_many {
                super::output::print(&text)?;
            }
            let mut failure = failure.clone();
            failure.details.extend(about.as_object().cloned().unwrap_or_default());
            return Err(failure);
        }
        Some(worst) => (worst.outcome, worst.reason.as_deref()),
        None if not_started.is_empty() => (Outcome::Done, None),
        None => (Outcome::Stopped, Some("interrupted by a signal")),
    };
    context.tell(&Ending::none(outcome, reason), &about, || text)
}
