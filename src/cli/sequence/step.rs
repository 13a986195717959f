//! One migration of a sequence: whether the command has anything to do for it, and the command itself.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::json;

use super::unit::Unit;
use crate::api::inspect::standing::Standing;
use crate::cli::args::Verb;
use crate::cli::folder::Sequence;
use crate::cli::home::Home;
use crate::cli::outcome::{Ending, Outcome};
use crate::cli::part::{Answer, InFolder};
use crate::cli::survey::{Survey, awaits_history_table};
use crate::cli::{Context, Failure, dispatch, run};
use crate::db::written::WriteMeter;
use crate::job::diagnosis::Kind;
use crate::job::report::RunReport;

use crate::db::threads;
use crate::job::state::Phase;
use crate::migration::tools::{State, folder};

/// How long `wait` gives a run to get from one migration to the next.
const NEXT_STARTS_WITHIN: Duration = Duration::from_secs(5);

pub(super) struct Step<'s> {
    sequence: &'s Sequence,
    survey: &'s Survey,
    at: usize,
    pub context: Context,
}

impl<'s> Step<'s> {
    pub fn new(sequence: &'s Sequence, survey: &'s Survey, at: usize, whole: &Context) -> Self {
        let mut context = whole.clone();
        context.part.sequence = None;
        context.part.name = Some(sequence.items[at].path.display().to_string());
        context.part.in_folder = Some(InFolder {
            sequence: whole.part.sequence.clone(),
            history: sequence.entry(at).map(|entry| entry.row.clone()),
            // A file that has begun keeps its setting.
            foreign_keys: sequence.foreign_keys.filter(|_| !survey.continues(at)),
            foreign_keys_doubt: sequence.foreign_keys_doubt,
            ignored_key_pragmas: std::sync::Arc::clone(&sequence.ignored_key_pragmas),
            double_quoted_text: sequence.tool.is_some_and(|tool| tool.double_quoted_text),
            ids: std::sync::Arc::clone(&sequence.ids),
            digest: sequence.digest.clone(),
            member_history: std::collections::BTreeMap::new(),
            is_reversible: false,
        });
        Self { sequence, survey, at, context }
    }

    /// The step for the whole group of this migration, if it has one.
    pub fn of_group(mut self, unit: Option<&Unit>) -> Self {
        let (sequence, stored) =
            (self.sequence, self.standing().and_then(|one| one.group.as_deref()));
        let part = &mut self.context.part;
        if let Some((unit, folder)) = unit.zip(part.in_folder.as_mut()) {
            let row =
                |at: &usize| Some((sequence.ids[*at].clone(), sequence.entry(*at)?.row.clone()));
            folder.member_history = unit.positions.iter().filter_map(row).collect();
            (folder.history, folder.is_reversible) = (None, unit.is_reversible);
            if stored != Some(unit.group.id.as_str()) {
                folder.foreign_keys = sequence.foreign_keys;
            }
            part.name = Some(unit.group.id.to_string());
            part.group = Some(std::sync::Arc::clone(&unit.group));
        }
        self
    }

    /// Whether the command has to act on the group in which this migration has begun or run.
    pub fn needs_stored_group(&self) -> bool {
        self.reason_to_skip().is_none()
            && match self.context.args.verb {
                Verb::Wait | Verb::Forget | Verb::Plan => false,
                Verb::Run => !self.survey.is_pending(self.at) && self.is_same(),
                _ => true,
            }
    }

    pub fn run(&self, context: &Context) -> Result<Outcome, Failure> {
        let verb = context.args.verb;
        if let Some(why) = self.reason_to_skip()
            && !self.undoes_file_of_tool(context)?
        {
            return self.skip(why, context);
        }
        self.sequence.items[self.at].migration.as_ref().map_err(Clone::clone)?;
        if verb == Verb::Wait && self.standing().is_none() && self.at > 0 {
            self.await_start();
        }
        let is_pending = |at| !self.survey.is_verified(at) && !self.survey.is_foreign(at);
        match dispatch::run(context) {
            Err(failure) if failure.outcome != Outcome::Refused => Err(failure),
            Err(failure)
                if verb == Verb::Plan
                    && self.standing().is_none()
                    && (0..self.at).any(is_pending) =>
            {
                let why = "cannot be estimated until the migrations before it have run";
                self.skip(&format!("{why} ({})", failure.message), context)
            }
            Err(failure)
                if verb == Verb::Plan && awaits_history_table(self.sequence, self.at, context)? =>
            {
                let why = "cannot be estimated until `run` has created the history table";
                self.skip(&format!("{why} ({})", failure.message), context)
            }
            // A later migration may have renamed or dropped what this one has filled.
            Err(failure)
                if self.is_superseded() && matches!(verb, Verb::Run | Verb::Plan | Verb::Wait) =>
            {
                log::info!("{}", failure.message);
                self.skip("finished earlier; it no longer fits the schema", context)
            }
            Err(failure) if verb == Verb::Rollback && !context.args.has_down() => {
                Err(offer_way_down(failure, &self.sequence.items[self.at].path))
            }
            done => done,
        }
    }

    /// Reports a run that has already happened.
    pub fn tell(&self, report: &RunReport) -> Option<Answer> {
        let full = report.clone().into();
        let file = self.sequence.items[self.at].migration.as_ref().ok();
        self.context.capture(|context| run::tell(file, &full, &WriteMeter::start(), context))
    }

    /// Why the command has nothing to do for this migration, if so. A file that was edited after
    /// it ran is not skipped: the command reports the difference.
    pub fn reason_to_skip(&self) -> Option<&'static str> {
        let verb = self.context.args.verb;
        if self.is_foreign() {
            return Some("applied without dotfill");
        }
        let others = || {
            let (earlier, rest) = self.survey.standings.split_at(self.at);
            earlier.iter().chain(&rest[1..]).flatten()
        };
        let Some(standing) = self.standing() else {
            let is_skipped = match verb {
                Verb::Rollback | Verb::Forget => true,
                Verb::Pause | Verb::Resume | Verb::Tune => others().next().is_some(),
                Verb::Stop => others().any(|other| other.is_running),
                _ => false,
            };
            return is_skipped.then_some("not started");
        };
        let state =
            self.survey.states[self.at].as_ref().filter(|_| self.survey.is_verified(self.at));
        let is_same = self.is_same();
        match (verb, standing.phase, state) {
            (Verb::Run | Verb::Plan, ..) if self.repeats() => None,
            (Verb::Run, _, Some(State::Pending | State::Passed)) => None,
            (Verb::Plan, _, Some(State::Pending)) if standing.has_written_history => {
                Some("ran earlier, but its history row is gone or outdated: `run` runs it again")
            }
            (Verb::Rollback, _, Some(State::Pending)) if standing.has_written_history => {
                Some("reverted without dotfill")
            }
            // The tool has accepted the edit.
            (Verb::Run | Verb::Plan, _, Some(State::Applied)) if !is_same => {
                Some("finished earlier")
            }
            (Verb::Run | Verb::Plan | Verb::Close, Phase::Closed, _)
                if is_same && standing.is_current =>
            {
                Some("closed earlier")
            }
            (Verb::Run | Verb::Plan, ..)
                if is_same && standing.is_current && !self.context.flags().close =>
            {
                Some("finished earlier")
            }
            (Verb::Rollback, Phase::RolledBack, _) => Some("rolled back earlier"),
            (Verb::Stop, ..) if !standing.is_running && others().any(|other| other.is_running) => {
                Some("not running")
            }
            _ => None,
        }
    }

    fn standing(&self) -> Option<&'s Standing> {
        self.survey.standings[self.at].as_ref()
    }

    /// Whether the file has the statements that dotfill has run.
    fn is_same(&self) -> bool {
        let both = self.standing().zip(self.sequence.items[self.at].migration.as_ref().ok());
        both.is_some_and(|(standing, migration)| standing.digest == migration.digest)
    }

    fn repeats(&self) -> bool {
        let file = self.sequence.items[self.at].migration.as_ref();
        file.is_ok_and(|file| self.context.repeats(file))
    }

    fn is_superseded(&self) -> bool {
        self.survey.is_verified(self.at)
            && !self.repeats()
            && self.is_same()
            && self.survey.states[self.at] != Some(State::Pending)
            && (self.at + 1..self.sequence.items.len())
                .any(|at| self.survey.standings[at].is_some() || self.survey.is_foreign(at))
    }

    /// Whether this is the rollback of a file that was named outside of its folder, and that only its tool has applied.
    fn undoes_file_of_tool(&self, context: &Context) -> Result<bool, Failure> {
        let may_have_tool = self.sequence.tool.is_none() && context.flags().tool.is_none();
        let is_due =
            context.args.verb == Verb::Rollback && may_have_tool && self.survey.is_unknown(self.at);
        let (true, Ok(file)) = (is_due, &self.sequence.items[self.at].migration) else {
            return Ok(false);
        };
        Ok(Home::find(file, context)?.is_some_and(|Home { sequence, survey }| {
            sequence.position(file.id.as_str()).is_some_and(|at| survey.is_recorded(at))
        }))
    }

    /// Whether the command skips the migration because another tool has applied it.
    fn is_foreign(&self) -> bool {
        self.survey.is_foreign(self.at)
            && (self.context.args.verb != Verb::Forget || self.standing().is_none())
    }

    fn skip(&self, why: &str, context: &Context) -> Result<Outcome, Failure> {
        let id = self.sequence.ids[self.at].as_str();
        let about = json!({ "phase": self.standing().map(|one| one.phase), "skipped": why });
        // The summary counts these: a history can have hundreds.
        let text = || if self.is_foreign() { String::new() } else { format!("{id}: {why}\n") };
        context.tell(&Ending::done(id), &about, text)
    }

    fn await_start(&self) {
        let (began, ids) = (Instant::now(), &self.sequence.ids[self.at..=self.at]);
        while began.elapsed() < NEXT_STARTS_WITHIN
            && !self.context.is_cancelled()
            && crate::api::inspect::standing::read(&self.context.db, ids)
                .is_ok_and(|all| all[0].is_none())
        {
            threads::rest(Duration::from_millis(50), &self.context.cancel);
        }
    }
}

/// Adds `--down` to the remedies of a file that cannot be rolled back, if its tool has a down migration.
fn offer_way_down(mut failure: Failure, file: &Path) -> Failure {
    if failure.kind == Kind::NoRollback && folder::way_down(file).is_some() {
        failure.message += "; or add --down, which runs its down migration as a new migration";
    }
    failure
}
