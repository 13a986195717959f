//! `rollback` of a folder that goes back one file or group at a time: once a file of it has run reversibly, or with `--down`.

use std::path::Path;

use super::step::Step;
use super::unit::Unit;
use crate::api::engine;
use crate::cli::folder::Sequence;
use crate::cli::outcome::{Ending, Outcome};
use crate::cli::part::Answer;
use crate::cli::survey::Survey;
use crate::cli::{Context, Failure, group, script};
use crate::db::{self, Access};
use crate::migration::Migration;
use crate::migration::script::group::Joining;
use crate::migration::tools::{State, folder};
use crate::script::reversible;

/// The position of the one file to roll back; `None` if the command takes all files.
pub(super) fn position(
    sequence: &Sequence,
    survey: &Survey,
    context: &Context,
) -> Result<Option<usize>, Failure> {
    let (conn, mut goes_singly) = (db::open(&context.db, Access::Read)?, context.args.has_down());
    for (at, id) in sequence.ids.iter().enumerate().rev() {
        // An interrupted command finishes its own file, and does not take the one before it.
        let group = survey.standings[at].as_ref().and_then(|one| one.group.as_ref());
        for id in group.into_iter().chain([id]) {
            if engine::is_being_undone(&conn, id)? {
                return Ok(Some(at));
            }
            goes_singly |= reversible::was_reversible(&conn, id)?;
        }
    }
    let is_applied = |at: &usize| match survey.states[*at] {
        Some(State::Applied) => true,
        _ => !survey.is_unknown(*at) && survey.continues(*at),
    };
    Ok((0..sequence.items.len()).rfind(is_applied).filter(|_| goes_singly))
}

/// Rolls back the file at position `at`, or its group. Ways down undo one file at a time, unless
/// the user has asked for the group, or it is reversible.
pub(super) fn answers(
    sequence: &Sequence,
    survey: &Survey,
    at: usize,
    context: &Context,
) -> Result<Vec<Answer>, Failure> {
    let conn = db::open(&context.db, Access::Read)?;
    let runs_down = context.args.has_down() && survey.is_verified(at)
        || engine::is_being_undone(&conn, &sequence.ids[at])?;
    let mut unit = Unit::stored(sequence, survey, at, context)?;
    if let Some(Unit { group, positions, .. }) = unit.as_ref().filter(|_| runs_down) {
        let is_whole = group.is_joined(Joining::Requested) && positions.last() == Some(&at);
        if !is_whole && !reversible::is_kept(&conn, group.id.as_str())? {
            unit = None;
        }
    }

    let step = Step::new(sequence, survey, at, context).of_group(unit.as_ref());
    let answer = step.context.capture(|context| roll_back(&step, (sequence, survey), at, context));
    Ok(match (unit, answer) {
        (Some(unit), Some(whole)) => {
            super::walk::in_order(group::member_answers(&unit.group, &whole), context)
        }
        (_, answer) => Vec::from_iter(answer),
    })
}

/// The down migration that `--down` names, or else the tool's own for the file at `path` or its group.
fn way_down(path: &Path, context: &Context) -> Result<Migration, Failure> {
    let missing = |path: &Path| {
        let path = path.display();
        Failure::refused(format!(
            "{path} has no down migration; write one, and name it with --down FILE"
        ))
    };
    let named = context.args.down_file();
    let Some(whole) = context.part.group.as_ref().filter(|_| named.is_none()) else {
        let down = named.or_else(|| folder::way_down(path)).ok_or_else(|| missing(path))?;
        return Ok(Migration::load_down(&down)?);
    };

    match whole.members().iter().find(|member| folder::way_down(&member.file.path).is_none()) {
        Some(member) => Err(missing(&member.file.path)),
        None => group::way_down(whole)?.ok_or_else(|| missing(path)),
    }
}

/// Rolls the file of `step`, at position `at`, back: by what dotfill has kept, or else by running its down migration.
fn roll_back(
    step: &Step<'_>,
    (sequence, survey): (&Sequence, &Survey),
    at: usize,
    context: &Context,
) -> Result<Outcome, Failure> {
    let id =
        context.part.group.as_ref().map_or(sequence.ids[at].as_str(), |group| group.id.as_str());
    let conn = db::open(&context.db, Access::Read)?;
    if reversible::is_kept(&conn, id)? {
        return crate::cli::dispatch::run(context);
    }
    let is_asked = context.args.has_down() && (survey.is_verified(at) || survey.is_foreign(at));
    if !is_asked && !engine::is_being_undone(&conn, id)? {
        return step.run(context);
    }
    let file = way_down(&sequence.items[at].path, context).map_err(|failure| failure.of(id))?;
    let options = context.options()?;
    let report =
        context.with_progress(|show| engine::revert(&context.db, id, file, &options, show));
    let report = report.map_err(|failure| {
        // The record of a file that the tool has applied may be that of an earlier rollback.
        if survey.is_foreign(at) {
            failure
        } else {
            script::verdict::with_rollback(failure, &context.db, id)
        }
    })?;
    let ending = Ending::new(id, report.outcome, report.reason.as_deref());
    context.tell(&ending, &report, || script::rolled_back(&report, false, context))
}
