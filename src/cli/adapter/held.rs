//! Migrations that are rehearsed and wait for later ones, and the groups in which they take effect.

use std::ops::Range;

use super::cause::{Cause, Remedy};
use super::commit::{self, Committed};
use super::member::Member;
use super::protocol::{Answer, Commit};
use super::{Flow, Interruption, Reads, Session, State, edited, not_begun};
use crate::cli::Failure;
use crate::cli::outcome::Outcome;
use crate::script::group::Dependencies;

impl Session<'_> {
    /// Ends the rehearsal of a migration. With `may_hold`, the command has further migrations.
    pub(super) fn end(&mut self, mut request: Commit, may_hold: bool) -> Flow<Answer> {
        self.check_no_prefix()?;
        let is_together = self.context.flag("together");
        let current = self.current.as_mut().filter(|current| current.state == State::Rehearsing);
        let current = current.ok_or_else(not_begun)?;
        if current.first_part.is_some() {
            return Err(edited(current).into());
        }

        let rehearsal = &mut current.rehearsal;
        rehearsal.footprint.note_end(&rehearsal.scratch);
        let is_needed = rehearsal.footprint.writes_rows()
            || rehearsal.queries.is_some()
            || is_together
            || self.held.len() + 1 < self.resumed_members
            || rehearsal.has_work() && self.sources.locked().next().is_some();
        let waits = may_hold && (is_needed || !self.held.is_empty());
        if !rehearsal.has_work() && self.held.is_empty() && !waits {
            return self.direct(None);
        }

        request.history.extend(current.forget_sql.clone());
        let member = match Member::new(self.context, rehearsal, current.position, request)? {
            Ok(member) => member,
            Err(cause) => return self.direct(Some(cause)),
        };
        let removed =
            self.sources.locked().find(|(_, name)| member.footprint.removed.contains(*name));
        if let Some((earlier, column)) = removed {
            let why = format!(
                "it removes values of {column}, which {earlier} has just read, \
                 and nothing would convert what the application wrote there meanwhile"
            );
            return self.direct(Some(Remedy::LaterCommand.because(why)));
        }

        let settings = rehearsal.lasting_settings();
        current.state = State::Ended;
        self.held.push(member);
        if waits {
            return Ok(Answer::Waiting { settings });
        }
        match self.apply_groups(may_hold || self.hello.protocol == 1)? {
            None => Ok(Answer::Done { settings }),
            Some((_, cause)) if self.held.len() == 1 => {
                self.held.clear();
                self.direct(Some(cause))
            }
            Some((members, cause)) => Err(self.start_again(members, &cause)),
        }
    }

    /// Applies the held migrations in the middle of the current one, which needs their result.
    pub(super) fn apply_earlier(&mut self) -> Flow<()> {
        if let Some((members, cause)) = self.apply_groups(true)? {
            return Err(self.start_again(members, &cause));
        }
        self.current()?.rehearsal.unchanged_by_earlier = None;
        Ok(())
    }

    /// Applies all held migrations, or stops at a group that the framework has to run, and returns
    /// its size. `has_successors` says whether the command continues afterwards.
    pub(super) fn apply_groups(&mut self, has_successors: bool) -> Flow<Option<(usize, Cause)>> {
        // The held migrations remove no locked source, so only later ones need its digest.
        self.handover.take_if(|_| !has_successors);
        self.release()?;
        if has_successors {
            self.sources.watch(&self.attempts().reader()?);
        }

        for size in self.group_sizes()? {
            let is_followed = has_successors || size < self.held.len() && !self.sources.is_empty();
            match self.apply_first(size, is_followed)? {
                Committed::Done => {}
                Committed::Direct(cause) => return Ok(Some((size, cause))),
                Committed::Failed { failure, member } => {
                    if member > 0 && self.keeps_earlier_after_failure() {
                        self.apply_first(member, false)?;
                    }
                    return Err(failure.into());
                }
            }
        }
        Ok(None)
    }

    fn apply_first(&mut self, size: usize, is_followed: bool) -> Result<Committed, Failure> {
        (self.is_tidy, self.resumed_members) = (false, 0);
        let ended =
            commit::commit(self.context, &self.held[..size], &mut self.sources, is_followed)?;
        if matches!(ended, Committed::Done) {
            self.held.drain(..size);
        }
        Ok(ended)
    }

    pub(super) fn keeps_earlier_after_failure(&self) -> bool {
        !(self.hello.one_transaction
            || self.context.flag("together")
            || self.context.flag("prepare"))
    }

    /// Divides the held migrations into consecutive groups, so that none depends on another group.
    fn group_sizes(&self) -> Result<Vec<usize>, Failure> {
        let count = self.held.len();
        let mut spans = Vec::new();
        spans.push(0..if self.context.flag("together") { count } else { self.resumed_members });
        if count > 1 {
            spans.extend(self.dependent_spans()?);
        }

        let is_boundary = |at: &usize| {
            *at == count || !spans.iter().any(|span| span.start < *at && *at < span.end)
        };
        let mut start = 0;
        let ends = (1..=count).filter(is_boundary);
        Ok(ends.map(|end| end - std::mem::replace(&mut start, end)).collect())
    }

    fn dependent_spans(&self) -> Result<Vec<Range<usize>>, Failure> {
        let options = self.context.options()?;
        let mut dependencies = Dependencies::new(&self.attempts().reader()?, &options)?;
        let mut spans = Vec::new();
        for (at, member) in self.held.iter().enumerate() {
            let Ok(by_statements) = dependencies.add(&member.migration, &options) else {
                spans.push(0..self.held.len());
                break;
            };
            let by_code =
                self.held[..at].iter().position(|earlier| member.removes_source_of(earlier));
            spans.extend(by_statements.into_iter().chain(by_code).map(|first| first..at + 1));
        }
        Ok(spans)
    }

    /// Has the framework repeat the held migrations, the first `members` on its own connection.
    pub(super) fn start_again(&mut self, members: usize, cause: &Cause) -> Interruption {
        for member in &self.held[..members] {
            if let Err(failure) = self.check_fallback(&member.name, cause, &member.footprint) {
                return failure.into();
            }
            if !member.has_work && member.results.is_empty() {
                self.empty.insert(member.name.clone());
            }
            self.forced.insert(member.name.clone(), cause.clone());
        }
        Interruption::Again
    }

    /// Has the framework repeat the current migration if it has released the lock since a query.
    pub(super) fn check_reads_are_current(&mut self) -> Flow<()> {
        let is_old_adapter = self.hello.protocol == 1;
        let current = self.current()?;
        if current.reads != Reads::Released {
            return Ok(());
        }
        if !is_old_adapter {
            return Err(Interruption::Again);
        }

        // Protocol 1 can only replay the held statements.
        if current.rehearsal.queries.as_ref().is_none_or(|queries| queries.are_unchanged(0)) {
            return Ok(());
        }
        let message = format!(
            "{} is not applied, because the application has changed rows that its code has read; \
             repeat the command, or upgrade the adapter, which then lets the framework run it",
            current.rehearsal.migration
        );
        Err(Failure::new(Outcome::Blocked, message).into())
    }
}
