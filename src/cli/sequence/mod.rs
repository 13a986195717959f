//! One command over several migrations on one database: a folder, or several files.
//!
//! The database records which migrations it has run, in dotfill's tables and in the history of the application's own
//! tool, so the sequence keeps no state. Over many databases, each database goes through the whole sequence on its own.

mod baseline;
mod groups;
mod load;
mod newest;
mod step;
mod survey;
mod walk;

use serde_json::{Value, json};

pub(super) use self::load::Sequence;
use self::survey::Survey;
use self::walk::Walk;
use super::outcome::{Ending, Outcome};
use super::part::Answer;
use super::{Context, Failure, status};
use crate::api::engine;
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
    let survey = Survey::read(sequence, &context.db)?;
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
        let answers = newest::answers(sequence, &survey, at, context)?;
        return summarize(&answers, &[], (sequence, 0), context);
    }
    if context.flag("one_group") {
        groups::check_is_one_group(sequence, &survey, context)?;
    }

    let all = 0..sequence.items.len();
    let foreign = all.clone().filter(|at| survey.is_foreign(*at)).count();
    let mut walk = Walk::new(sequence, survey);
    walk.run(all, context)?;
    summarize(&walk.answers, &walk.not_started(context), (sequence, foreign), context)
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
        let counted = if is_complete { "" } else { " in the folder" };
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
