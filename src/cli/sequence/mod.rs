//! One command over several migrations on one database: a folder, or several files.
//!
//! The database records which migrations it has run, in dotfill's tables and in the history of the application's own
//! tool, so the sequence keeps no state. Over many databases, each database goes through the whole sequence on its own.
//!
//! `plan` previews each SQL file on what the files before it leave, and cannot estimate one that
//! needs the result of a TOML file or an unfinished one. `verify` continues after a failure.
//! Identical files of one folder all run.

mod baseline;
mod groups;
pub(super) mod newest;
mod step;
mod unit;
mod walk;

use serde_json::{Value, json};

use self::walk::Walk;
use super::args::{Command, Verb};
use super::folder::Sequence;
use super::outcome::{Ending, Outcome};
use super::part::Answer;
use super::survey::{Survey, awaits_history_table};
use super::{Context, Failure, dispatch, ramp, status};
use crate::api::engine;
use crate::migration::HistoryRow;

/// Runs the command on one database: on each migration, if it names several.
pub(super) fn run(context: &Context) -> Result<Outcome, Failure> {
    let Some(sequence) = context.part.sequence.as_deref() else { return dispatch::run(context) };
    if let Some(outcome) = ramp::skip(context)? {
        return Ok(outcome);
    }
    let verb = context.args.verb;
    if let Command::Status(args) = &context.args.command {
        return status::run(args, context);
    }
    let survey = Survey::read(sequence, context)?;
    if context.flags().baseline.is_some() {
        context.end_visit();
        return baseline::run(sequence, &survey, context);
    }
    if matches!(verb, Verb::Run | Verb::Plan) {
        survey.check(sequence, context)?;
    }
    if verb == Verb::Run {
        create_history_table(sequence, &survey, context)?;
    }
    if verb == Verb::Rollback
        && let Some(answers) = newest::roll_back_one(sequence, &survey, context)?
    {
        return summarize(&answers, &[], (sequence, 0), context);
    }
    if context.args.rollback().is_some_and(|rollback| rollback.one_group) {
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

/// Reports the worst result, with all results under `migrations`. `foreign` migrations were applied by the tool alone.
fn summarize(
    answers: &[Answer],
    not_started: &[&str],
    (sequence, foreign): (&Sequence, usize),
    context: &Context,
) -> Result<Outcome, Failure> {
    let objects: Vec<Value> = answers.iter().map(Answer::value).collect();
    let sum = |key: &str| objects.iter().filter_map(|one| one[key].as_u64()).sum::<u64>();
    let mut about = json!({ "not_started": not_started });
    if context.args.verb == Verb::Run {
        about["rows_total"] = sum("rows_total").into();
        about["rows_written"] = sum("rows_written").into();
    }
    about["migrations"] = Value::Array(objects);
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
        let is_complete = context.args.verb == Verb::Run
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
    let worst = Outcome::WORST_FIRST.into_iter().find_map(with);
    let (outcome, reason) = match worst {
        Some(Answer { failure: Some(failure), .. }) => {
            if !context.args.output.json && !context.part.is_one_of_many {
                super::output::print_text(&text)?;
            }
            let mut failure = failure.clone();
            failure.details.extend(about.as_object().cloned().unwrap_or_default());
            return Err(failure);
        }
        Some(worst) => (worst.outcome, worst.reason.as_deref()),
        None if not_started.is_empty() => (Outcome::Done, None),
        None => (Outcome::Stopped, Some("interrupted by a signal")),
    };
    context.tell(&Ending::none(outcome, reason), &about, || text)?;
    context.note_stop(worst.and_then(|worst| worst.stop.as_ref()));
    Ok(outcome)
}
