//! `each`: a loop over rows, which the framework runs on its own connection in batches.
//!
//! dotfill chooses each batch and its moment, and gives the adapter the statements that store the
//! cursor in the batch's transaction. A loop is a job, so `status`, `pause`, `tune` and `stop` work.
//! After its last row it stays open: its triggers keep noting writes until [`ending`] ends it.
//!
//! Before a destructive step, whatever the code has computed from outdated rows is undone and computed
//! again: one row at a time where [`notes`] allows that, and otherwise as a whole, by [`recovery`] or [`rewind`].
//!
//! # Limits
//! - A loop that no step follows keeps no undo log, and only warns of writes to what it looks up.
//! - Two loops before a change of the first one's table stay in batches only if both are
//!   repeatable, and no statement or query lies between them.
//! - A loop that needs the lock for longer than `max_lock` runs in batches after all, and a later
//!   removal stops if its sources were written.
//! - The switch waits until no noted row is left. If that moment never comes, the command stops.
//! - The loop needs the lock inside a nested transaction, and if the statements before it cannot
//!   run online or come with a query of rows.
//! - Statements after it need the lock after a query of rows or a loop under the lock, in a Django
//!   migration that is not atomic, and in a Knex command without one transaction.

pub(super) mod chain;
mod cursor;
mod ending;
pub(super) mod handover;
mod notes;
mod pacing;
mod passes;
mod prefix;
mod query;
mod records;
mod recovery;
mod rewind;
mod stop;
pub(super) mod stored;
mod undo;
pub(super) mod visits;
mod watcher;

use self::recovery::ROWS_PER_MS;
use self::stored::Stored;
use self::visits::Loop;
use super::cause::{Cause, Remedy};
use super::direct::blocked;
use super::footprint::Footprint;
use super::member::Member;
use super::protocol::{Answer, Each, Fallback};
use super::session::{Current, Flow, Reads, Session, State, not_begun};
use crate::script::group::{Code, Obstacle, Tables};

impl Session<'_> {
    pub(super) fn each(&mut self, mut request: Each) -> Flow<Answer> {
        let name = self.current()?.rehearsal.migration.clone();
        self.looping.insert(name);
        let joins = self.joins_open_loops(&request)?;
        let Some(earlier) = self.open.take_if(|_| joins) else { return self.begin_alone(&request) };
        // Their migrations are recorded together, and Alembic's query is only right for the first.
        request.recorded_if.clone_from(&earlier.first().stored.recorded_if);
        let stored = self.identify_loop(&request)?;
        // Only its warning can be left.
        self.query_obstacle(&request, &stored)?;
        self.release()?;
        let has_begun = self.has_begun(&stored);
        self.tidy(|_| has_begun)?;
        self.open = Some(self.run_loop(&request, &stored, earlier.loops)?);
        self.sources.watch(&self.attempts().reader()?);
        Ok(Answer::Looped { limit: None, online: true })
    }

    /// Whether a later step seems to need the open loops, and they can stay open beside this one.
    fn joins_open_loops(&self, request: &Each) -> Flow<bool> {
        let Some(open) = &self.open else { return Ok(false) };
        let Current { rehearsal, position, .. } = self.current.as_ref().ok_or_else(not_begun)?;
        let table = request.table.to_ascii_lowercase();
        let is_followed = open.loops.iter().any(|one| one.is_followed || one.has_successor)
            || self.held.is_empty()
                && self.later_steps(request, *position).iter().any(|code| code.may_change(&table));
        let follows_directly = self.held.iter().all(|one| !one.has_work && one.results.is_empty())
            && rehearsal.has_only_read()
            && rehearsal.queries.is_none();
        let Loop { cursor, watcher, .. } = open.last();
        let is_default_order =
            |cause: Cause| request.has_default_order && cause.remedy == Remedy::EachOrder;
        Ok(is_followed
            && follows_directly
            && !open.needs_lock()
            && (request.repeatable && request.revisits && request.key.is_some())
            && (cursor.is_repeatable && watcher.is_logged && !cursor.change.filled)
            && query::obstacle(&rehearsal.scratch.conn, request)?.is_none_or(is_default_order))
    }

    /// Ends the open loops of held migrations, because the loop of `request` cannot stay open beside them.
    fn end_earlier_loops(&mut self, request: &Each) -> Flow<()> {
        let may_loop_plainly = self.may_loop_plainly();
        if may_loop_plainly && self.context.sql.max_lock.is_none() {
            return self.settle_held();
        }
        if self.find_hindrance_to_repeat().is_none() {
            return Err(self.repeat_loop());
        }
        let name = self.current()?.rehearsal.migration.clone();
        let query = self.query_footprint(request)?;
        let has_own_loop = self.open.as_ref().is_some_and(|open| open.has_migration(&name));
        let cause = Remedy::SharedTable.because("its loop follows another one");
        if has_own_loop || may_loop_plainly && self.can_lock(&name, &cause, &query, ROWS_PER_MS) {
            self.settle_held()
        } else {
            self.apply_earlier()
        }
    }

    fn begin_alone(&mut self, request: &Each) -> Flow<Answer> {
        if self.open.is_some() && !self.held.is_empty() {
            self.end_earlier_loops(request)?;
        }
        if self.open.is_some() && self.current()?.rehearsal.has_only_read() {
            self.fall_back(None)?;
        }
        let mut stored = self.identify_loop(request)?;
        let name = stored.migration.clone();

        self.check_may_run_apart(&name, "because `each` commits every batch")?;
        if let Some(cause) = self.query_obstacle(request, &stored)? {
            return self.loop_plainly(&stored, cause);
        }
        if let Some(cause) = self.group_obstacle(request, &stored)? {
            return self.loop_plainly(&stored, cause);
        }
        if self.open.is_some() || !self.settle_prefix(request, &mut stored)? {
            let why = "what precedes `each` cannot take effect by itself";
            return self.loop_plainly(&stored, Remedy::EachFirst.because(why));
        }
        // The adapter would run the statements before a plain loop again, but not those before a batch.
        let locked = self.locked_loops.get(&name).cloned();
        match locked.clone() {
            Some(cause) if stored.prefix.is_none() => return self.loop_plainly(&stored, cause),
            Some(cause) => {
                log::warn!("{}", self.warning(&name, &cause));
                let position = self.current()?.position;
                self.summary.explain(position, &cause.why);
            }
            None => {}
        }
        // What the code has read so far may be outdated, which the loop then notes as a missed write.
        self.current()?.reads = Reads::None;
        self.apply_earlier()?;
        self.check_may_run_apart(&name, "because `each` commits every batch")?;

        let stays_open = request.revisits
            && self.current()?.state == State::Rehearsing
            && !self.ending_locked.contains_key(&name)
            && locked.is_none()
            && super::commit::has_switch(&self.context.host.options()?);
        if stays_open {
            // The cut-over of the loop's group continues after a kill.
            let has_begun = self.has_begun(&stored);
            self.tidy(|attempt| has_begun && attempt.migrations[0] == name)?;
        } else {
            self.fall_back(None)?;
        }
        let position = self.current()?.position;
        self.keep_sources(Stored::of(
            &name,
            &stored.recorded_if,
            position + 1 < self.hello.migrations.len(),
        ))?;
        self.handover.is_due = true;
        let open = self.run_loop(request, &stored, Vec::new())?;
        if stays_open {
            self.sources.watch(&self.attempts().reader()?);
            self.open = Some(open);
            return Ok(Answer::Looped { limit: None, online: true });
        }
        self.end_loop_locked(open, Answer::Batch)?;
        Ok(Answer::Looped { limit: self.limit_after_loop()?, online: false })
    }

    pub(super) fn warn_of_changes_after_loop(&mut self) -> Flow<()> {
        let Current { rehearsal, after_loop, .. } = self.current()?;
        if let Some(cause) = after_loop.take_if(|_| !rehearsal.has_only_read()) {
            let (name, footprint) = (rehearsal.migration.clone(), rehearsal.footprint.clone());
            self.check_fallback(&name, &cause, &footprint)?;
            log::warn!("the rest of {}", self.warning(&name, &cause));
        }
        Ok(())
    }

    /// Whether the current migration has read no rows, and nothing of it is stored or waits, so that a plain loop can take the
    /// place of `each`.
    pub(super) fn may_loop_plainly(&self) -> bool {
        self.current.as_ref().is_some_and(|current| {
            let is_open = |begun: &Stored| {
                self.open
                    .iter()
                    .flat_map(|open| &open.loops)
                    .any(|one| one.stored.id() == begun.id())
            };
            current.rehearsal.queries.is_none()
                && self
                    .stored_loops
                    .iter()
                    .all(|begun| begun.migration != current.rehearsal.migration || is_open(begun))
                && !self.held.iter().any(|member| self.is_prefix(member))
        })
    }

    fn has_begun(&self, stored: &Stored) -> bool {
        self.stored_loops.iter().any(|begun| begun.id() == stored.id())
    }

    /// Why the query needs a plain loop. A model's default order is no reason, and a loop that has
    /// begun can only continue by its key.
    fn query_obstacle(&mut self, request: &Each, stored: &Stored) -> Flow<Option<Cause>> {
        let mut cause = query::obstacle(&self.current()?.rehearsal.scratch.conn, request)?;
        let ignores_order = request.has_default_order || self.has_begun(stored);
        if cause.take_if(|cause| ignores_order && cause.remedy == Remedy::EachOrder).is_some() {
            log::warn!(
                "{}: the batches of `each` follow the primary key of {}, not the order of its model or \
                 query; order the query by that key to confirm this",
                stored.migration,
                stored.table
            );
        }
        Ok(cause)
    }

    fn query_footprint(&mut self, request: &Each) -> Flow<Footprint> {
        let rehearsal = &mut self.current()?.rehearsal;
        let mut query = Footprint::after(&rehearsal.footprint.tracker);
        query.note_unseen(&rehearsal.scratch, &Tables::from([request.table.to_ascii_lowercase()]));
        query.note(&mut rehearsal.scratch, request.sql.as_deref().unwrap_or_default());
        Ok(query)
    }

    /// Why the loop's group needs the lock: an earlier step would take effect long before the rest, or
    /// a later one needs the written rows visited again, which the function does not allow.
    fn group_obstacle(&mut self, request: &Each, stored: &Stored) -> Flow<Option<Cause>> {
        let query = self.query_footprint(request)?;
        let current = self.current()?;
        let (position, follows_own_step) = (current.position, current.has_step_after_loop);
        let later = self.later_steps(request, position);
        self.current()?.has_step_after_loop |= later[0].may_change(&stored.table);
        let is_changed = |table: &String| later.iter().any(|code| code.may_change(table));

        let current = self.current.as_ref().ok_or_else(not_begun)?;
        let locked = self.sources.locked().filter(|one| {
            follows_own_step || one.migration != stored.migration || is_changed(&one.table)
        });
        let filled = self.sources.locked().flat_map(|one| &one.filled).find(|one| is_changed(one));
        let usages = self.held.iter().map(Member::usage);
        let waiting = usages.chain([&current.rehearsal.footprint.usage]);
        let shared = waiting
            .flat_map(|usage| self.sources.exposed_by(usage))
            .chain(locked.map(|source| &source.table))
            .find(|table| query.usage.tables.contains(*table) || is_changed(table))
            .or(filled);
        let followed = self.sources.exposed_by(&query.usage).find(|table| is_changed(table));

        let cause = match (shared, followed) {
            (Some(table), _) => Remedy::SharedTable.because(format!(
                "a step before its loop changes {table}, which the loop or a later step uses too"
            )),
            (None, Some(table)) if !request.repeatable => Remedy::Repeatable.because(format!(
                "a later step seems to change {table}, and its loop cannot visit a written row again"
            )),
            _ => return Ok(None),
        };
        let has_begun = self.stored_loops.iter().any(|begun| {
            begun.id() == stored.id()
                || begun.migration == stored.migration && begun.prefix.is_some()
        });
        if has_begun
            || !self.can_lock(&stored.migration, &cause, &query, ROWS_PER_MS)
                && self.runs_apart(Obstacle::LongLoop, self.sources.risk_of(&query.usage))
        {
            return Ok(None);
        }
        let rehearsal = &mut self.current()?.rehearsal;
        rehearsal.footprint.note_unseen(&rehearsal.scratch, &query.usage.tables);
        Ok(Some(cause))
    }

    /// The code of the rest of the migration at `position`, and then that of the later steps.
    fn later_steps(&self, request: &Each, position: usize) -> Vec<Code> {
        let own_code = self.hello.migrations.get(position).map_or("", String::as_str);
        let rest = request.rest.as_deref().map_or_else(|| Code::after_each(own_code), Code::new);
        let mut steps = vec![rest];
        steps.extend(Code::steps(self.hello.migrations.iter().skip(position + 1)));
        steps
    }

    /// Whether the loop is known to be the last step of its command, so that it needs no undo log.
    fn is_last_step(&self, request: &Each, position: usize) -> bool {
        let ends_migration = |code: &String| match &request.rest {
            Some(rest) => rest.is_empty(),
            None => !code.is_empty() && !Code::after_each(code).has_verb(),
        };
        matches!(self.hello.migrations.get(position..), Some([code]) if ends_migration(code))
    }

    fn loop_plainly(&mut self, stored: &Stored, cause: Cause) -> Flow<Answer> {
        if self.has_begun(stored) {
            let part = if cause.remedy == Remedy::EachFirst {
                "the changes before"
            } else {
                "the query of"
            };
            let problem = stored.describe(&self.context.db);
            return Err(blocked(format!(
                "restore {part} `each`, so that it can continue: {problem}"
            ))
            .into());
        }
        if self.current()?.state == State::Rehearsing {
            return self.direct(Some(cause));
        }
        let position = self.current()?.position;
        self.summary.explain(position, &cause.why);
        log::warn!("{} runs its loop without batches, {}", stored.migration, cause.explain(None));
        Ok(Answer::Direct(Fallback::default()))
    }
}
