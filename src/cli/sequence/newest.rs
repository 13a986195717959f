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
use crate::migration::tools::State;
use crate::script::reversible;

/// The newest step of a database: one file, or a group.
pub(in crate::cli) struct Newest {
    /// The position of its last applied file.
    at: Option<usize>,
    /// Those of all files that go back with it.
    pub positions: Vec<usize>,
    /// False if the command takes all files.
    pub goes_singly: bool,
}

/// How the newest step of a database relates to the one that a command undoes in all.
pub(in crate::cli) enum Relation {
    Same,
    /// The database has no migration of that step.
    Behind,
    Other,
}

impl Newest {
    pub fn find(sequence: &Sequence, survey: &Survey, context: &Context) -> Result<Self, Failure> {
        let (at, goes_singly) = position(sequence, survey, context)?;
        let positions = match at {
            Some(at) => unit(sequence, survey, at, context)?.map_or(vec![at], |it| it.positions),
            None => Vec::new(),
        };
        Ok(Self { at, positions, goes_singly })
    }

    pub fn relation_to(&self, step: &[usize]) -> Relation {
        if self.positions == step {
            Relation::Same
        } else if self.positions.last() < step.first() {
            Relation::Behind
        } else {
            Relation::Other
        }
    }

    /// The refusal for the database `db`, whose newest step is not the `step` of `others`.
    pub fn refuse(
        &self,
        db: &Path,
        (step, others): (&[usize], &str),
        sequence: &Sequence,
    ) -> Failure {
        let names = |positions: &[usize]| {
            positions.iter().map(|at| sequence.ids[*at].as_str()).collect::<Vec<_>>().join(" and ")
        };
        Failure::refused(format!(
            "the rollback would undo {} in {}, but {} in {others}; `dotfill status --json` shows the \
             groups of each database: roll back those that are alike with one command, and name them \
             with --db @LIST",
            names(&self.positions),
            db.display(),
            names(step)
        ))
    }
}

/// Rolls back one file or group; `None` if the command takes all files.
pub(super) fn roll_back_one(
    sequence: &Sequence,
    survey: &Survey,
    context: &Context,
) -> Result<Option<Vec<Answer>>, Failure> {
    let at = if let Some(step) = &context.part.rollback_step {
        let newest = Newest::find(sequence, survey, context)?;
        match newest.relation_to(step) {
            Relation::Same => newest.at,
            Relation::Behind => return Ok(Some(Vec::new())),
            Relation::Other => {
                return Err(newest.refuse(&context.db, (step, "the other databases"), sequence));
            }
        }
    } else {
        let (at, goes_singly) = position(sequence, survey, context)?;
        at.filter(|_| goes_singly)
    };
    at.map(|at| answers(sequence, survey, at, context)).transpose()
}

/// The position of the newest file, and whether the command takes only that one.
fn position(
    sequence: &Sequence,
    survey: &Survey,
    context: &Context,
) -> Result<(Option<usize>, bool), Failure> {
    let (conn, mut goes_singly) = (db::open(&context.db, Access::Read)?, context.args.has_down());
    for (at, id) in sequence.ids.iter().enumerate().rev() {
        // An interrupted command finishes its own file, and does not take the one before it.
        let group = survey.standings[at].as_ref().and_then(|one| one.group.as_ref());
        for id in group.into_iter().chain([id]) {
            if engine::is_being_undone(&conn, id)? {
                return Ok((Some(at), true));
            }
            goes_singly |= reversible::was_reversible(&conn, id)?;
        }
    }
    let is_applied = |at: &usize| match survey.states[*at] {
        Some(State::Applied) => true,
        _ => !survey.is_unknown(*at) && survey.continues(*at),
    };
    Ok(((0..sequence.items.len()).rfind(is_applied), goes_singly))
}

/// The group that goes back with the file at position `at`. Ways down undo one file at a time,
/// unless the user has asked for the group, or it is reversible.
fn unit(
    sequence: &Sequence,
    survey: &Survey,
    at: usize,
    context: &Context,
) -> Result<Option<Unit>, Failure> {
    let Some(unit) = Unit::stored(sequence, survey, at, context)? else { return Ok(None) };
    let conn = db::open(&context.db, Access::Read)?;
    let runs_down = context.args.has_down() && survey.is_verified(at)
        || engine::is_being_undone(&conn, &sequence.ids[at])?;
    let is_whole = unit.group.is_joined(Joining::Requested) && unit.positions.last() == Some(&at);
    let goes_alone = runs_down && !is_whole && !reversible::is_kept(&conn, unit.group.id.as_str())?;
    Ok((!goes_alone).then_some(unit))
}

/// Rolls back the file at position `at`, or its group.
fn answers(
    sequence: &Sequence,
    survey: &Survey,
    at: usize,
    context: &Context,
) -> Result<Vec<Answer>, Failure> {
    let unit = unit(sequence, survey, at, context)?;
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
    let (named, sources) = (context.args.down_file(), &context.part.sources);
    let Some(whole) = context.part.group.as_ref().filter(|_| named.is_none()) else {
        let down = named.map(|down| sources.load_down(&down)).or_else(|| sources.way_down(path));
        return Ok(down.ok_or_else(|| missing(path))??);
    };

    match whole.members().iter().find(|member| sources.way_down(&member.file.path).is_none()) {
        Some(member) => Err(missing(&member.file.path)),
        None => group::way_down(whole, context)?.ok_or_else(|| missing(path)),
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
