//! Migrations that are rehearsed and wait for later ones, and the groups in which they take effect.
//!
//! A migration waits if it writes rows, renames something or changes a trigger. In Rails and Knex,
//! a second connection does not see it meanwhile.
//!
//! If the framework has to run one of two migrations of a table, each takes effect by itself where
//! both only read that table or insert given values. The first may also update single rows by a
//! unique key, but must not fill another table from rows that the second reads. Otherwise the
//! framework runs all of them, and takes the write lock again right after each commit, unless that
//! would not fit `max_lock`, would pass `stage`, or would let `DROP TABLE` cascade.

use super::cause::{Cause, Remedy};
use super::commit::{self, Committed};
use super::each::stored::Stored;
use super::member::Member;
use super::once;
use super::protocol::{Answer, Commit};
use super::session::{Flow, Interruption, Reads, Session, State, edited, not_begun};
use super::summary::EngineLock;
use crate::script::group::{Obstacle, Risk, Source, find_groups, worst_risk};

/// Statements are taken to fit `max_lock` up to so many rows for each millisecond.
const ROWS_PER_MS: u64 = 200;

impl Session<'_> {
    /// Ends the rehearsal of a migration. With `may_hold`, the command has further migrations.
    pub(super) fn end(&mut self, mut request: Commit, may_hold: bool) -> Flow<Answer> {
        self.check_no_prefix()?;
        self.undo_omitted_loops()?;
        self.current()?.recorded_if = Some(request.recorded_if.clone());
        self.note_next_migration();
        let is_together = self.context.sql.together;
        let current = self.current.as_mut().filter(|current| current.state == State::Rehearsing);
        let current = current.ok_or_else(not_begun)?;
        if current.first_part.is_some() {
            return Err(edited(current).into());
        }

        let keeps_lock = current.must_keep_lock() && self.open.is_none();
        let rehearsal = &mut current.rehearsal;
        let own_loop = self.open.as_mut().filter(|open| open.has_migration(&rehearsal.migration));
        let is_needed = !rehearsal.footprint.usage.is_settled()
            || rehearsal.queries.is_some()
            || is_together
            || self.held.len() + 1 < self.resumed_members
            || rehearsal.has_work() && self.sources.locked().next().is_some();
        let waits = may_hold
            && own_loop.as_ref().map_or(is_needed || !self.held.is_empty(), |own| {
                (own.first().is_repeatable() || own.first().is_followed) && !own.needs_lock()
            });
        if let Some(own) = own_loop {
            for one in &mut own.loops {
                one.first_held.get_or_insert(current.position);
                rehearsal.unchanged.retain(|table| !one.usage().tables.contains(table));
            }
        } else if !rehearsal.has_work() && self.held.is_empty() && (!waits || keeps_lock) {
            return self.direct(None);
        }

        request.history.extend(current.forget_sql.clone());
        let settings = rehearsal.lasting_settings();
        let member = match Member::new(self.context, rehearsal, current.position, request)? {
            Ok(member) => member,
            Err(cause) => return self.direct(Some(cause)),
        };
        if let Some(cause) =
            self.joins_locked_group(&member).or_else(|| keeps_lock.then(once::has_read_rows))
        {
            return self.direct(Some(cause));
        }

        self.current()?.state = State::Ended;
        self.tracker = member.footprint.tracker.clone();
        self.held.push(member);
        if waits {
            return Ok(Answer::Waiting { settings });
        }
        match self.apply_groups(0, may_hold)? {
            None => Ok(Answer::Done { settings }),
            Some((_, cause)) if self.held.len() == 1 => {
                self.held.clear();
                self.direct(Some(cause))
            }
            Some((members, cause)) => Err(self.start_again(members, &cause)),
        }
    }

    /// Why `member` has to run under the lock that the framework has kept since an earlier migration.
    fn joins_locked_group(&mut self, member: &Member) -> Option<Cause> {
        let is_needed = |source: &&Source| member.has_work && source.is_needed_by(member.usage());
        let Source { migration: earlier, table, .. } = self.sources.locked().find(is_needed)?;
        let cause = Remedy::SharedTable.because(format!(
            "it uses {table}, as {earlier} has just done, and nothing would convert what the \
             application wrote there meanwhile"
        ));
        let can_lock = self.can_lock(&member.name, &cause, &member.footprint, ROWS_PER_MS);
        let risk = self.sources.risk_of(member.usage());
        if !can_lock && self.runs_apart(Obstacle::LongLock, risk) {
            return None;
        }
        if risk < Risk::Dropped && self.is_brief(&member.footprint) {
            self.brief.insert(member.name.clone());
        }
        Some(cause)
    }

    /// Applies the held migrations in the middle of the current one, which needs their result.
    pub(super) fn apply_earlier(&mut self) -> Flow<()> {
        self.apply_all_but(0)?;
        self.current()?.rehearsal.unchanged_by_earlier = None;
        Ok(())
    }

    /// Applies the groups that end before the `last` held migrations.
    pub(super) fn apply_all_but(&mut self, last: usize) -> Flow<()> {
        let stopped = self.apply_groups(last, true)?;
        stopped.map_or(Ok(()), |(members, cause)| Err(self.start_again(members, &cause)))
    }

    /// Applies the groups that end before the `last` held migrations, or stops at one that the framework
    /// has to run, and returns its size. `has_successors` says whether the command continues afterwards.
    pub(super) fn apply_groups(
        &mut self,
        last: usize,
        has_successors: bool,
    ) -> Flow<Option<(usize, Cause)>> {
        self.release()?;
        if has_successors {
            self.sources.watch(&self.attempts().reader()?);
        }

        while self.first_group_size() + last <= self.held.len() {
            let mut size = self.first_group_size();
            let has_loop = self.open.is_some();
            let mut ended = self.apply_first(size, has_successors)?;
            if let Committed::Direct(cause) = &ended
                && self.may_run_in_turn(size, Some(cause))
            {
                size = 1;
                ended = self.apply_first(size, has_successors)?;
            }
            match ended {
                Committed::Done(_) => {}
                Committed::Direct(cause) => return Ok(Some((size, cause))),
                Committed::Failed { failure, member } => {
                    if member > 0 && !has_loop && self.keeps_earlier_after_failure() {
                        self.apply_first(member, false)?;
                    }
                    return Err(failure.into());
                }
            }
        }
        Ok(None)
    }

    fn apply_first(&mut self, size: usize, has_successors: bool) -> Flow<Committed> {
        (self.is_tidy, self.resumed_members) = (false, 0);
        let (members, later) = self.held.split_at(size);
        let is_used = |usage| later.iter().any(|member| member.usage().depends_on(usage));
        let is_followed = has_successors
            || !later.is_empty() && !self.sources.is_empty()
            || members.iter().map(Member::usage).any(is_used);

        let is_at_risk = |one: &Member| self.sources.risk_of(one.usage()) > Risk::Stale;
        if is_followed || self.handover.is_stored || members.iter().any(is_at_risk) {
            let first = &members[0];
            self.keep_sources(Stored::of(&first.name, &first.request.recorded_if, is_followed))?;
        }

        let ended = if let Some(mut open) = self.open.take() {
            let ended = self.commit_with_loop(&mut open, size, is_followed)?;
            self.open = matches!(ended, Committed::Direct(_)).then_some(open);
            ended
        } else {
            commit::commit(self.context, &self.held[..size], &mut self.sources, is_followed, None)?
        };
        if let Committed::Done(lock) = &ended {
            self.note_applied(size, lock.as_ref());
            self.held.drain(..size);
            self.note_next_migration();
            self.handover.is_stored |= is_followed && !self.sources.saved().is_empty();
        }
        Ok(ended)
    }

    /// Notes in the summary that the first `size` held migrations have taken effect.
    fn note_applied(&mut self, size: usize, lock: Option<&EngineLock>) {
        let Some(last) = self.held[..size].last().map(|member| member.position) else { return };
        let is_finished = !self.is_prefix(&self.held[size - 1]);
        self.summary.note_applied(last + usize::from(is_finished));
        if let Some(EngineLock { took, why }) = lock {
            for member in self.held[..size - 1].iter().filter(|member| member.has_work) {
                self.summary.share_lock(member.position, last, why);
            }
            self.summary.explain(last, why);
            self.summary.add_time(last, *took);
        }
    }

    /// Whether `member` only has the statements before the current migration's loop.
    pub(super) fn is_prefix(&self, member: &Member) -> bool {
        let current = self.current.as_ref();
        current.is_some_and(|now| now.position == member.position && now.state != State::Ended)
    }

    pub(super) fn keeps_earlier_after_failure(&self) -> bool {
        !(self.hello.one_transaction || self.context.sql.together || self.context.sql.prepare)
    }

    /// How many of the held migrations take effect together with the first.
    pub(super) fn first_group_size(&self) -> usize {
        let given = if self.context.sql.together { self.held.len() } else { self.resumed_members };
        let mut spans = Vec::new();
        spans.push(0..given.min(self.held.len()));
        if let Some(open) = &self.open {
            let last = self.held.iter().rposition(|member| {
                open.has_migration(&member.name) || open.is_needed_by(member.usage())
            });
            spans.extend(last.map(|last| 0..last + 1));
        }

        let usages: Vec<_> = self.held.iter().map(Member::usage).collect();
        let groups = find_groups(&usages, spans);
        let size = groups.first().filter(|group| group.start == 0).map_or(1, |group| group.end);
        if self.may_run_in_turn(size, None) { 1 } else { size }
    }

    /// Whether the first of a group of `size` runs without the others: because of an option,
    /// or because the group cannot run online for this `cause`.
    fn may_run_in_turn(&self, size: usize, cause: Option<&Cause>) -> bool {
        if size == 1 || self.open.is_some() || self.context.sql.together {
            return false;
        }
        let members = &self.held[..size];
        let obstacle = match cause {
            // A group that has begun continues as one.
            None => Obstacle::of_options(&self.context.sql).filter(|_| self.resumed_members <= 1),
            Some(_) if members[0].usage().is_settled() => return true,
            Some(cause) => (!self.can_lock_all(members, cause)).then_some(Obstacle::NoOnlineWay),
        };
        obstacle
            .is_some_and(|one| self.runs_apart(one, worst_risk(members.iter().map(Member::usage))))
    }

    pub(super) fn can_lock_all(&self, members: &[Member], cause: &Cause) -> bool {
        members.iter().all(|one| self.can_lock(&one.name, cause, &one.footprint, ROWS_PER_MS))
    }

    /// Has the framework repeat the held migrations, the first `members` on its own connection.
    pub(super) fn start_again(&mut self, members: usize, cause: &Cause) -> Interruption {
        let has_loop =
            |one: &Member| self.open.as_ref().is_some_and(|open| open.has_migration(&one.name));
        for member in self.held[..members].iter().filter(|one| !has_loop(one)) {
            if let Err(failure) = self.check_fallback(&member.name, cause, &member.footprint) {
                return failure.into();
            }
            let is_empty = !member.has_work && member.results.is_empty();
            if is_empty || cause.remedy == Remedy::SharedTable && self.is_brief(&member.footprint) {
                self.brief.insert(member.name.clone());
            }
            self.forced.insert(member.name.clone(), cause.clone());
        }
        match self.find_unrepeatable() {
            Some(_) if self.open.is_none() || self.can_replay_after_loop() => {
                Interruption::Replay(cause.clone())
            }
            _ => self.repeat_loop(),
        }
    }

    /// Has the framework repeat the current migration if it has released the lock since a query.
    pub(super) fn check_reads_are_current(&mut self) -> Flow<()> {
        if self.current()?.reads == Reads::Released { Err(Interruption::Again) } else { Ok(()) }
    }
}
