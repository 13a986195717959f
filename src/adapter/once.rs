//! Keeps a command from running a migration's code twice, unless its author has declared it repeatable.
//!
//! Such code keeps the write lock once it has read rows, so that no result can become outdated. If held migrations have to run
//! on the framework's connection after all, the adapter runs their statements there, in the current migration's transaction.
//! An open loop of theirs ends in that transaction too.
//!
//! A loop that is undone runs again without such code; see `each/rewind.rs`. If the framework repeats a loop's migration,
//! because that one is declared repeatable, the adapter runs the statements that the code of the later ones has offered.
//! Wherever neither is possible, the command stops.

use super::cause::{Cause, FOR_AUTHOR, Remedy};
use super::direct::{blocked, guard_sources};
use super::member::Member;
use super::protocol::{Fallback, Replay};
use super::removal::Removal;
use super::session::{Flow, Interruption, Reads, Session, State, not_begun};
use crate::ending::Failure;

/// Fails if a row violates a foreign key. An invalid path is the only error that repeats a text.
const CHECK_KEYS: &str = "SELECT json_extract('{}', 'FOREIGN KEY constraint failed in ' || \"table\") \
                          FROM pragma_foreign_key_check";

/// What the code of a migration has done, which dotfill has not applied.
#[derive(Clone)]
pub(super) struct FinishedCode {
    pub statements: Vec<String>,
    pub removals: Vec<Removal>,
}

impl Session<'_> {
    /// Precedes the answer `again`. Keeps the statements of code that must not run again, or fails if they are incomplete.
    pub(super) fn keep_code_from_repeat(&mut self, interruption: Interruption) -> Interruption {
        if matches!(interruption, Interruption::Failed(_)) {
            return interruption;
        }
        if let Some(name) = self.find_hindrance_to_repeat() {
            let why = match &interruption {
                Interruption::Replay(cause) => &cause.why,
                _ => "this command has to go back to the beginning of a migration with a loop",
            };
            return describe_repeat(name, why).into();
        }
        for member in self.held.iter().filter(|member| member.runs_once) {
            let (statements, removals) = (member.statements.clone(), member.removals.clone());
            self.finished.insert(member.name.clone(), FinishedCode { statements, removals });
        }
        interruption
    }

    /// The first migration whose code must not run again, and whose statements cannot take the place of that code: it has a
    /// loop, or has not returned yet.
    pub(super) fn find_hindrance_to_repeat(&self) -> Option<&str> {
        let has_only_statements = |name: &str| {
            !self.looping.contains(name)
                && self.held.iter().any(|member| member.name == name && !self.is_prefix(member))
        };
        self.list_unrepeatable().find(|name| !has_only_statements(name))
    }

    /// Whether the migration `name`, a held or the current one, is not declared repeatable.
    pub(super) fn runs_once(&self, name: &str) -> bool {
        self.list_unrepeatable().any(|other| other == name)
    }

    /// Whether the open loop can end, and the held migrations can run, in the current migration's transaction.
    pub(super) fn can_replay_after_loop(&self) -> bool {
        let has_transaction = self.current.as_ref().is_some_and(|current| !current.autocommits);
        let may_end_several = self.find_hindrance_to_repeat().is_some();
        has_transaction
            && self.open.as_ref().is_some_and(|open| may_end_several || !open.has_several())
            && self.can_replay()
    }

    /// How many held migrations precede the current one.
    fn count_earlier(&self) -> usize {
        let is_held = self.current.as_ref().is_some_and(|current| current.state == State::Ended);
        self.held.len() - usize::from(is_held)
    }

    fn can_replay(&self) -> bool {
        self.current.as_ref().is_some_and(|current| {
            let settings = &current.rehearsal.first_settings;
            let mut earlier = self.held[..self.count_earlier()].iter();
            current.reads != Reads::Released
                && earlier
                    .all(|member| member.results.is_empty() && member.keeps_settings(settings))
        })
    }

    /// The first migration, among the held ones and the current one, whose code has begun and must not run again.
    pub(super) fn find_unrepeatable(&self) -> Option<&str> {
        self.list_unrepeatable().next()
    }

    fn list_unrepeatable(&self) -> impl Iterator<Item = &str> {
        let held = self.held.iter().filter(|one| one.runs_once).map(|one| &one.name);
        let current = self.current.iter().map(|one| &one.rehearsal).filter(|one| one.runs_once);
        held.chain(current.map(|one| &one.migration)).map(String::as_str)
    }

    /// Leaves the held migrations and the current one to the framework, without repeating any of their code.
    pub(super) fn replay_held(&mut self, cause: &Cause) -> Flow<Fallback> {
        let name = self.current.as_ref().ok_or_else(not_begun)?.rehearsal.migration.clone();
        if !self.can_replay() {
            return Err(self.refuse_repeat(cause).into());
        }
        let earlier = self.count_earlier();
        for member in &self.held[..earlier] {
            self.check_fallback(&member.name, cause, &member.footprint)?;
        }
        self.end_loop_before_replay()?;
        self.held.truncate(earlier);

        let position = self.held.first().map(|first| first.position);
        let mut statements = vec!["SAVEPOINT dotfill_replay".to_owned()];
        for member in std::mem::take(&mut self.held) {
            self.take_over(&member, cause)?;
            statements.extend(member.statements.iter().cloned());
            let checks_keys = member.request.checks_foreign_keys && member.has_work;
            statements.extend(checks_keys.then(|| CHECK_KEYS.to_owned()));
            statements.extend(member.history());
        }
        statements.push("RELEASE dotfill_replay".to_owned());

        self.current()?.rehearsal.unchanged_by_earlier = None;
        let own_cause = self.forced.get(&name).unwrap_or(cause).clone();
        let fallback = self.fall_back(Some(own_cause))?;
        let replay = position.map(|position| Replay { position, statements });
        Ok(Fallback { may_stop: fallback.may_stop || replay.is_some(), replay, ..fallback })
    }

    /// Accounts for a held migration as if the framework had just run it.
    fn take_over(&mut self, member: &Member, cause: &Cause) -> Flow<()> {
        let Member { name, footprint, .. } = member;
        guard_sources(&mut self.sources, &self.context.db, name, member.usage())?;
        if !self.brief.contains(name) {
            log::warn!("{}", self.warning(name, cause));
        }
        if member.has_work {
            let later = self.current()?.position;
            self.summary.share_lock(member.position, later, &cause.why);
        }
        self.sources.warning(name, member.usage()).inspect(|warning| log::warn!("{warning}"));
        self.sources.add(name, member.usage());
        self.forced.remove(name);
        // The first `watch` warns of cascades, and judges the length of the lock.
        let own = &mut self.current()?.rehearsal.footprint;
        own.cascades.extend(footprint.cascades.iter().cloned());
        own.rewritten.extend(footprint.rewritten.iter().cloned());
        Ok(())
    }

    /// The failure of a command that could only continue by repeating code, for this `cause`.
    pub(super) fn refuse_repeat(&self, cause: &Cause) -> Failure {
        describe_repeat(self.find_unrepeatable().unwrap_or_default(), &cause.why)
    }
}

fn describe_repeat(name: &str, why: &str) -> Failure {
    blocked(format!(
        "{name} is not applied: its code would have to run again, because {why}; {FOR_AUTHOR}: declare \
         the migration repeatable if that does no harm, or have it opt out of running online"
    ))
}

/// Why a migration whose code has read rows stays on the framework's connection.
pub(super) fn has_read_rows() -> Cause {
    Remedy::RepeatableCode
        .because("its code has read rows, and would have to run again if they changed")
}
