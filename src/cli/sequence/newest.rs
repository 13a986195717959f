//! `rollback` of a folder, which undoes only the file that [`Survey::find_newest`] names, or the group that the user has asked
//! for. Files that are named one by one all go back, unless one has run reversibly, or with `--down`.

use std::path::Path;

use rusqlite::Connection;

use super::step::Step;
use super::unit::Unit;
use crate::api::engine;
use crate::cli::folder::Sequence;
use crate::cli::part::Answer;
use crate::cli::survey::Survey;
use crate::cli::{Context, Failure, group};
use crate::db::{self, Access, DbError};
use crate::job::state::Phase;
use crate::migration::script::group::Joining;
use crate::script::reversible;
use crate::script::statement::history::members::StoredGroup;

/// The newest step of a database: one file, or a group.
pub(in crate::cli) struct Newest {
    /// The position of its newest file.
    at: Option<usize>,
    /// The group that goes back with that file.
    unit: Option<Unit>,
    /// The positions by which the steps of several databases are compared.
    pub positions: Vec<usize>,
    /// The positions of all files that are applied or begun.
    applied: Vec<usize>,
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
        let goes_singly = sequence.is_folder
            || context.args.has_down()
            || context.read(|conn| has_single_steps(sequence, survey, conn))?;
        let at = survey.find_newest(sequence, context)?;
        let unit = match at.filter(|at| goes_singly && survey.standings[*at].is_some()) {
            Some(at) if goes_back_whole(sequence, survey, at, context)? => {
                Unit::stored(sequence, survey, at, context)?
            }
            _ => None,
        };
        // Where a group is unfinished, a small database may have applied its files one by one.
        let is_one_step = |unit: &&Unit| {
            unit.group.is_joined(Joining::Requested)
                || at.is_some_and(|at| survey.is_recorded(at) || survey.is_verified(at))
        };
        let positions = unit
            .as_ref()
            .filter(is_one_step)
            .map_or_else(|| Vec::from_iter(at), |unit| unit.positions.clone());
        let is_applied = |at: &usize| survey.continues(*at) || survey.is_recorded(*at);
        let applied = (0..sequence.items.len()).filter(is_applied).collect();
        Ok(Self { at, unit, positions, applied, goes_singly })
    }

    /// The argument by which a command takes just this step.
    pub fn name(&self, sequence: &Sequence, survey: &Survey) -> Option<String> {
        let at = self.at?;
        Some(match &self.unit {
            Some(unit) => unit.group.id.to_string(),
            None if survey.is_foreign(at) => sequence.items[at].path.display().to_string(),
            None => sequence.ids[at].clone(),
        })
    }

    pub fn relation_to(&self, step: &[usize]) -> Relation {
        if self.positions == step {
            Relation::Same
        } else if self.positions.last() < step.first()
            && !step.iter().any(|at| self.applied.contains(at))
        {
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
    let newest = Newest::find(sequence, survey, context)?;
    match context.part.rollback_step.as_deref().map(|step| (newest.relation_to(step), step)) {
        Some((Relation::Behind, _)) => return Ok(Some(Vec::new())),
        Some((Relation::Other, step)) => {
            return Err(newest.refuse(&context.db, (step, "the other databases"), sequence));
        }
        None if !newest.goes_singly => return Ok(None),
        Some((Relation::Same, _)) | None => {}
    }
    Ok(newest.at.map(|at| answers(sequence, survey, at, newest.unit, context)))
}

/// Whether a list of files has one that has run reversibly, or whose rollback was interrupted.
fn has_single_steps(
    sequence: &Sequence,
    survey: &Survey,
    conn: &Connection,
) -> Result<bool, DbError> {
    let groups = survey.standings.iter().flatten().filter_map(|standing| standing.group.as_ref());
    for id in groups.chain(sequence.ids.iter()) {
        if reversible::was_reversible(conn, id)? {
            return Ok(true);
        }
    }
    Ok(survey.find_interrupted(sequence, conn)?.is_some())
}

/// Whether the file at position `at` takes its group with it. A finished one does so only after `--together` or
/// `--reversible`, and not once a member has gone back alone. Refuses if the file can go neither way.
fn goes_back_whole(
    sequence: &Sequence,
    survey: &Survey,
    at: usize,
    context: &Context,
) -> Result<bool, Failure> {
    let (conn, id) = (db::open(&context.db, Access::Read)?, &sequence.ids[at]);
    let Some(group) = StoredGroup::of_member(&conn, id)? else { return Ok(false) };
    if engine::is_being_undone(&conn, &group.id)? || reversible::is_kept(&conn, &group.id)? {
        return Ok(true);
    }
    if !engine::group::has_applied_all(&conn, &group)? {
        return Ok(group.phase != Phase::RolledBack);
    }
    let mut is_whole = group.roster.joining == Joining::Requested
        || context.args.rollback().is_some_and(|rollback| rollback.one_group);
    for member in &group.roster.members {
        is_whole &= match sequence.position(&member.id) {
            Some(at) => {
                survey.continues(at)
                    && survey.standings[at]
                        .as_ref()
                        .is_some_and(|own| own.group.as_ref() == Some(&group.id))
            }
            None => Phase::of(&conn, &member.id)? == Some(Phase::Closed),
        };
    }
    if is_whole && !engine::is_being_undone(&conn, id)? {
        return Ok(true);
    }
    let runs_down =
        group.phase == Phase::Closed || group.phase == Phase::Following && context.args.has_down();
    if !runs_down {
        engine::group::to_roll_back(&context.db, id)?;
    }
    Ok(false)
}

/// Rolls back the file at position `at`, or its group `unit`.
fn answers(
    sequence: &Sequence,
    survey: &Survey,
    at: usize,
    unit: Option<Unit>,
    context: &Context,
) -> Vec<Answer> {
    let step = Step::new(sequence, survey, at, context).of_group(unit.as_ref());
    let answer = step.context.capture(|context| {
        let is_being_undone =
            engine::is_being_undone(&db::open(&context.db, Access::Read)?, &context.id()?)?;
        if is_being_undone || survey.is_foreign(at) {
            crate::cli::dispatch::run(context)
        } else {
            step.run(context)
        }
    });
    match (unit, answer) {
        (Some(unit), Some(whole)) => {
            super::walk::in_order(group::member_answers(&unit.group, &whole), context)
        }
        (_, answer) => Vec::from_iter(answer),
    }
}
