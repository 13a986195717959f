//! Takes a command through the migrations of a sequence. A group is one step.

use std::collections::{HashMap, HashSet};
use std::ops::Range;

use super::groups::Groups;
use super::step::Step;
use super::unit::Unit;
use crate::api::engine::{self, RunOptions, ScriptPlan};
use crate::cli::args::Verb;
use crate::cli::folder::Sequence;
use crate::cli::outcome::Outcome;
use crate::cli::part::Answer;
use crate::cli::progress::Show;
use crate::cli::survey::{Survey, awaits_history_table};
use crate::cli::{Context, Failure, group, options, script};
use crate::db::crdt::environment;
use crate::migration::Migration;
use crate::script::at_once::{self, Among};

pub(super) struct Walk<'w> {
    sequence: &'w Sequence,
    survey: Survey,
    pub answers: Vec<Answer>,
    /// The positions that have had their turn.
    passed: HashSet<usize>,
    /// Whether a step may have changed the database since the survey.
    is_stale: bool,
}

impl<'w> Walk<'w> {
    pub fn new(sequence: &'w Sequence, survey: Survey) -> Self {
        Self { sequence, survey, answers: Vec::new(), passed: HashSet::new(), is_stale: false }
    }

    /// The ids that the command has not reached, in its order.
    pub fn not_started(&self, context: &Context) -> Vec<&'w str> {
        let all = in_order(0..self.sequence.items.len(), context).into_iter();
        let left = all.filter(|at| !self.passed.contains(at) && !self.survey.is_foreign(*at));
        left.map(|at| self.sequence.ids[at].as_str()).collect()
    }

    /// Runs the command on the migrations at `positions`, until one does not succeed.
    pub fn run(&mut self, positions: Range<usize>, context: &Context) -> Result<(), Failure> {
        let (verb, mut groups) = (context.args.verb, Groups::until(positions.end));
        let (mut previews, end) = (None, positions.end);
        // If one transaction takes all pending files, it does not matter which depend on each other.
        let mut may_join = verb == Verb::Run
            && context.part.visit.is_some()
            && !context.flags().waivers.skip_errors;
        for at in in_order(positions, context) {
            if !self.continues(verb) || context.is_cancelled() {
                break;
            }
            if self.passed.contains(&at) {
                continue;
            }
            // Among many databases, only JSON shows the hundreds of files that a tool may have applied.
            let is_shown = !context.part.is_one_of_many || context.args.output.json;
            if verb == Verb::Run && !is_shown && self.survey.is_foreign(at) {
                continue;
            }
            if self.survey.is_pending(at)
                && std::mem::take(&mut may_join)
                && let Some(last) = (at..end).rfind(|at| self.survey.is_pending(*at))
                && self.run_at_once(at, (&mut std::iter::once(at..last + 1), true), context)?
            {
                continue;
            }
            if matches!(verb, Verb::Run | Verb::Wait | Verb::Forget) && self.is_stale {
                self.survey.refresh(self.sequence, at, &context.db)?;
            }

            if let Err(failure) = groups.extend_to(self.sequence, &mut self.survey, at, context) {
                self.answers.push(Answer::failed(failure.of(&self.sequence.ids[at])));
                self.passed.insert(at);
                break;
            }
            if verb == Verb::Plan && previews.is_none() && self.survey.is_pending(at) {
                previews = Some(self.previews(&groups, context)?);
            }
            if verb != Verb::Run
                || !self.run_at_once(at, (&mut groups.spans_from(at), false), context)?
            {
                let preview = previews.as_mut().and_then(|all| all.remove(&at));
                self.run_step(&groups, at, preview, context)?;
            }
        }
        Ok(())
    }

    fn has_failed(&self) -> bool {
        self.answers.last().is_some_and(|last| last.outcome != Outcome::Done)
    }

    /// Whether the command goes on after its last result. A warning that `plan` denies does not affect later files.
    fn continues(&self, verb: Verb) -> bool {
        let is_denied = |last: &Answer| last.outcome == Outcome::Blocked && last.failure.is_none();
        !self.has_failed()
            || verb == Verb::Verify
            || verb == Verb::Plan && self.answers.last().is_some_and(is_denied)
    }

    /// Runs the command on the migration at a position, or on its group.
    fn run_step(
        &mut self,
        groups: &Groups,
        at: usize,
        preview: Option<Result<ScriptPlan, Failure>>,
        context: &Context,
    ) -> Result<(), Failure> {
        let step = Step::new(self.sequence, &self.survey, at, context);
        self.is_stale |= step.reason_to_skip().is_none();
        let unit = match groups.starting_at(at) {
            None if step.needs_stored_group() => {
                Unit::stored(self.sequence, &self.survey, at, context)?
            }
            unit => unit.cloned(),
        };

        let step = step.of_group(unit.as_ref());
        let answer = step.context.capture(|context| match preview {
            Some(plan) => script::tell_plan(context, &plan?),
            None => step.run(context),
        });
        let (Some(unit), Some(whole)) = (&unit, &answer) else {
            self.answers.extend(answer);
            self.passed.insert(at);
            return Ok(());
        };

        if let Some(failed) = self.give_up(unit, whole, &step.context)? {
            return self.run_before_failure(at..unit.positions[failed], whole, context);
        }
        self.answers.extend(in_order(group::member_answers(&unit.group, whole), context));
        self.passed.extend(&unit.positions);
        Ok(())
    }

    /// Gives up a group in which a statement has failed, if the members before that one are to be
    /// applied. Returns the index of the failed member then.
    fn give_up(
        &self,
        unit: &Unit,
        answer: &Answer,
        context: &Context,
    ) -> Result<Option<usize>, Failure> {
        let message = answer.reason.as_deref().unwrap_or_default();
        let failed = answer.failed_member(&unit.group);
        let applies_earlier = context.args.verb == Verb::Run
            && answer.outcome == Outcome::Failed
            && self.sequence.tool.is_none_or(|tool| !tool.has_one_transaction());
        let Some(failed) = failed.filter(|_| applies_earlier) else { return Ok(None) };

        let options = context.options()?;
        let is_given_up = context.with_progress(|show| {
            engine::group::give_up(&context.db, &unit.group, (failed, message), &options, show)
        })?;
        Ok(is_given_up.then_some(failed))
    }

    /// Applies the migrations at `positions`, and then reports the `failure` of the next one.
    fn run_before_failure(
        &mut self,
        positions: Range<usize>,
        failure: &Answer,
        context: &Context,
    ) -> Result<(), Failure> {
        let (failed, mut context) = (positions.end, context.clone());
        context.part.precedes_failed_file = true;
        self.survey = Survey::read(self.sequence, &context)?;
        self.run(positions, &context)?;

        if !self.has_failed() {
            let named =
                failure.failure.clone().map(|failure| failure.of(&self.sequence.ids[failed]));
            self.answers.push(named.map_or_else(|| failure.clone(), Answer::failed));
            self.passed.insert(failed);
        }
        Ok(())
    }

    /// Runs the new SQL files from position `first` on in the short way, as far as they fit it.
    /// Each of the `spans` is one transaction; for `joins_all` see [`Among`]. Returns whether any has run.
    fn run_at_once(
        &mut self,
        first: usize,
        (spans, joins_all): (&mut dyn Iterator<Item = Range<usize>>, bool),
        context: &Context,
    ) -> Result<bool, Failure> {
        let (sequence, survey) = (self.sequence, &self.survey);
        let flags = context.flags();
        let needs_job = flags.listen.is_some()
            || flags.on_event.is_some()
            || flags.left.is_some()
            || flags.job.nodes_percent.is_some()
            || flags.ways.together;
        if !survey.is_new(first) || needs_job {
            return Ok(false);
        }

        let file = |at: usize| {
            let is_in_group = survey.standings[at].as_ref().is_some_and(|one| one.group.is_some());
            let file = survey.new_script(sequence, at).filter(|_| !is_in_group)?;
            let options = Step::new(sequence, survey, at, context).context.options().ok()?;
            Some((file, RunOptions { close: context.flags().close, ..options }))
        };
        let mut files = spans.map_while(|span| span.map(file).collect::<Option<Vec<_>>>());
        let show = Show::new(context);
        let mut run =
            |among: Option<Among<'_>>| at_once::run(&context.db, &mut files, among, &show);
        let reports = match &context.part.visit {
            Some(visit) => visit.write(&context.db, |conn| {
                run(Some(Among { judgements: &visit.judgements, conn, joins_all }))
            }),
            None => run(None),
        };
        show.finish();

        let reports = reports?;
        // Otherwise each report would open the database again.
        let lacks_agent =
            reports.len() > 1 && context.read(environment).is_ok_and(|found| !found.corrosion);
        for (at, report) in (first..).zip(&reports) {
            let mut step = Step::new(sequence, survey, at, context);
            step.context.part.lacks_agent = lacks_agent;
            self.answers.extend(step.tell(report));
            self.passed.insert(at);
        }
        self.is_stale |= !(joins_all && reports.is_empty());
        Ok(!reports.is_empty())
    }

    /// The plans of the SQL files and groups that will run first and have not begun, each on what
    /// those before it leave; by position.
    fn previews(
        &self,
        groups: &Groups,
        context: &Context,
    ) -> Result<HashMap<usize, Result<ScriptPlan, Failure>>, Failure> {
        let (sequence, survey) = (self.sequence, &self.survey);
        let new_script = |at: usize| {
            let is_ready = !awaits_history_table(sequence, at, context).unwrap_or(false);
            let file = survey.new_script(sequence, at).filter(|_| is_ready)?;
            Some((at, groups.starting_at(at).map_or(file, |unit| &*unit.group)))
        };
        let unfinished = (0..sequence.items.len()).filter(|at| {
            !survey.is_verified(*at) && !survey.is_foreign(*at) && !groups.is_later_member(*at)
        });
        let (positions, files): (Vec<usize>, Vec<&Migration>) =
            unfinished.map_while(new_script).unzip();

        let Some(&first) = positions.first() else { return Ok(HashMap::new()) };
        let step = Step::new(sequence, survey, first, context);
        let options = options::run_options(&step.context, &sequence.ids[first])?;
        Ok(positions.into_iter().zip(script::plan_in_order(context, &files, &options)?).collect())
    }
}

/// Commands that undo something take the last migration first.
pub(super) fn in_order<T>(items: impl IntoIterator<Item = T>, context: &Context) -> Vec<T> {
    let mut items: Vec<T> = items.into_iter().collect();
    if matches!(context.args.verb, Verb::Rollback | Verb::Forget) {
        items.reverse();
    }
    items
}
