//! Divides a sequence into the groups that a run forms in one database.

use std::ops::Range;
use std::sync::Arc;

use super::step::Step;
use super::unit::Unit;
use crate::api::engine::RunOptions;
use crate::cli::args::Verb;
use crate::cli::folder::Sequence;
use crate::cli::survey::Survey;
use crate::cli::{Context, Failure, options};
use crate::script::group::Division;

/// How often files are divided again because another process has applied some of them meanwhile.
const DIVISIONS_MAX: usize = 100;

/// Refuses `rollback --together` if it would undo migrations that have taken effect separately.
pub(super) fn check_is_one_group(
    sequence: &Sequence,
    survey: &Survey,
    context: &Context,
) -> Result<(), Failure> {
    let begun = (0..sequence.ids.len()).filter(|at| survey.continues(*at));
    let mut ids = begun.map(|at| {
        let group = survey.standings[at].as_ref().and_then(|standing| standing.group.as_ref());
        group.unwrap_or(&sequence.ids[at])
    });
    match ids.next_back() {
        Some(newest) if ids.any(|id| id != newest) => Err(Failure::refused(format!(
            "these migrations have not run as one group; leave out --together to undo all of them \
             in turn, or undo only the newest with `{}`",
            context.advice().command_for("rollback", newest)
        ))),
        _ => Ok(()),
    }
}

/// The groups that `run` forms of the pending migrations.
pub(super) struct Groups {
    units: Vec<Unit>,
    /// The migrations before this position are divided.
    judged: usize,
    /// The command runs nothing from this position on.
    end: usize,
}

impl Groups {
    pub fn until(end: usize) -> Self {
        Self { units: Vec::new(), judged: 0, end }
    }

    pub fn starting_at(&self, at: usize) -> Option<&Unit> {
        self.units.iter().find(|unit| unit.positions[0] == at)
    }

    pub fn is_later_member(&self, at: usize) -> bool {
        self.units.iter().any(|unit| unit.positions[1..].contains(&at))
    }

    /// The positions of each single file and each group from `first` on, as far as they are known.
    pub fn spans_from(&self, first: usize) -> impl Iterator<Item = Range<usize>> {
        let span = move |at: usize| {
            let last = self.starting_at(at).and_then(|unit| unit.positions.last());
            let end = last.unwrap_or(&at) + 1;
            (at < self.judged).then_some(at..end)
        };
        std::iter::successors(span(first), move |before| span(before.end))
    }

    /// Divides the pending migrations from position `at` on, unless a division still holds for it.
    pub fn extend_to(
        &mut self,
        sequence: &Sequence,
        survey: &mut Survey,
        at: usize,
        context: &Context,
    ) -> Result<(), Failure> {
        let verb = context.args.verb;
        // A preview changes no schema, so it cannot get further by dividing again.
        if verb != Verb::Run && (verb != Verb::Plan || self.judged > 0) {
            return Ok(());
        }

        for _ in 0..DIVISIONS_MAX {
            if self.is_outdated(survey, at) {
                (self.judged, self.units) = (at, Vec::new());
            }
            if at < self.judged || !survey.is_pending(at) {
                break;
            }
            self.divide(sequence, survey, at, context)
                .map_err(|failure| failure.map_message(|text| context.advice().filled_in(text)))?;
            survey.refresh(sequence, at, &context.db)?;
        }
        Ok(())
    }

    /// Whether another process has applied the first member of a group, or has begun a group with
    /// a file that is single here.
    fn is_outdated(&self, survey: &Survey, at: usize) -> bool {
        let is_run_in_group =
            survey.standings[at].as_ref().is_some_and(|one| one.is_running && one.group.is_some());
        if self.starting_at(at).is_some() { !survey.is_pending(at) } else { is_run_in_group }
    }

    fn divide(
        &mut self,
        sequence: &Sequence,
        survey: &Survey,
        first: usize,
        context: &Context,
    ) -> Result<(), Failure> {
        let (mut positions, mut files) = (Vec::new(), Vec::new());
        for at in (first..self.end).filter(|at| survey.is_pending(*at)) {
            match &sequence.items[at].migration {
                Ok(file) => files.push(file),
                Err(error) if context.flags().ways.together => return Err(error.clone().into()),
                // The command ends at a file that only its tool can run.
                Err(_) => break,
            }
            positions.push(at);
        }

        let step = Step::new(sequence, survey, first, context);
        let mut options = if context.args.verb == Verb::Run {
            step.context.options()?
        } else {
            let planned = options::run_options(&step.context, &sequence.ids[first])?;
            RunOptions { functions: context.functions.clone(), ..planned }
        };
        options.sql.foreign_keys = options.sql.foreign_keys.or(sequence.foreign_keys);

        let Division { groups, judged, error_before_drop, warnings } =
            crate::script::divide(&context.db, &files, &options)?;
        if let Some(error) = error_before_drop.filter(|_| context.args.verb == Verb::Run) {
            return Err(error.into());
        }
        for warning in &warnings {
            log::warn!("{warning}");
        }

        self.judged = positions.get(judged).copied().unwrap_or(self.end);
        self.units.extend(groups.into_iter().map(|group| Unit {
            positions: positions[group.files].to_vec(),
            group: Arc::new(group.migration),
            is_reversible: group.is_reversible,
        }));
        Ok(())
    }
}
