//! `each`: a loop over rows, which the framework runs on its own connection in batches.
//!
//! dotfill chooses each batch and its moment, and gives the adapter the statements that store the
//! cursor in the batch's transaction. A loop is a job, so `status`, `pause`, `tune` and `stop` work.
//! After its last row it stays open: its triggers keep noting writes until [`ending`] ends it.
//!
//! Before a destructive step, whatever the code has computed from outdated rows is undone and computed
//! again: one row at a time where [`notes`] allows that, and otherwise as a whole, by [`recovery`].

mod cursor;
mod ending;
pub(super) mod handover;
mod notes;
mod pacing;
mod prefix;
mod query;
mod records;
mod recovery;
mod stop;
pub(super) mod stored;
mod undo;
pub(super) mod visits;
mod watcher;

use self::cursor::{Cursor, Pass};
use self::notes::{Fact, Miss};
use self::pacing::Pacing;
use self::recovery::ROWS_PER_MS;
use self::stored::Stored;
use self::undo::{Undo, holds};
use self::visits::Loop;
use self::watcher::Watcher;
use super::cause::{Cause, Remedy};
use super::direct::{blocked, guard_sources};
use super::footprint::Footprint;
use super::member::Member;
use super::protocol::{Answer, Each, Fallback};
use super::scratch::{self, Scratch};
use super::session::{Current, Flow, Reads, Session, State, not_begun};
use crate::db::{Doing, Table, quote};
use crate::ending::Failure;
use crate::ending::outcome::Outcome;
use crate::job::claim::Claiming;
use crate::job::{Job, Start, Unclaimed, session};
use crate::script::group::{Code, Obstacle, Tables, Usage};

/// A loop stops after so many visits for each row at its start, and for each of [`ROWS_SPARE`].
const VISITS_PER_ROW_MAX: u64 = 10;
const ROWS_SPARE: u64 = 1000;

/// The least size of the batches that visit written rows beside a cut-over.
const BATCH_ROWS_MIN: u64 = 32;

impl Session<'_> {
    pub(super) fn each(&mut self, request: &Each) -> Flow<Answer> {
        if self.open.is_some() && !self.held.is_empty() {
            return Err(self.repeat_loop());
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
            Some(cause) => log::warn!("{}", self.warning(&name, &cause)),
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
        let (open, has_missed) = self.run_loop(request, &stored)?;
        if has_missed {
            return Err(self.recover(&open));
        }
        self.current()?.rehearsal.restart(&open.footprint.tracker)?;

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

    /// Why the loop's group needs the lock: an earlier step would take effect long before the rest, or
    /// a later one needs the written rows visited again, which the function does not allow.
    fn group_obstacle(&mut self, request: &Each, stored: &Stored) -> Flow<Option<Cause>> {
        let current = self.current.as_mut().ok_or_else(not_begun)?;
        let rehearsal = &mut current.rehearsal;
        let mut query = Footprint::after(&rehearsal.footprint.tracker);
        query.note_unseen(&rehearsal.scratch, &Tables::from([stored.table.clone()]));
        query.note(&mut rehearsal.scratch, request.sql.as_deref().unwrap_or_default());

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
        log::warn!("{} runs its loop without batches, {}", stored.migration, cause.explain(None));
        Ok(Answer::Direct(Fallback::default()))
    }

    /// Runs `work` with the lease and the pace of a loop's job.
    fn in_job<T>(
        &mut self,
        stored: &Stored,
        work: impl FnOnce(&mut Self, &mut Job<'_>) -> T,
    ) -> Result<T, Failure> {
        let context = self.context;
        let migration = stored.to_migration(&self.attempts().reader()?)?;
        let options = context.host.options()?;
        context.show(Some((&stored.id(), &stored.migration)), |monitor| {
            let conn = session::open(&context.db)?;
            let unclaimed = Unclaimed::with_connection(conn, &context.db, &migration, &options)?;
            let mut job = unclaimed.claim(Claiming::of(&options), Start::default(), monitor)?;
            let done = work(self, &mut job);
            job.end(Ok(done))
        })
    }

    /// Runs all batches but the last. Also returns whether it has given up because of a missed write.
    fn run_loop(&mut self, request: &Each, stored: &Stored) -> Flow<(Loop, bool)> {
        let table = Cursor::check_table(&self.attempts().reader()?, &request.table)?;
        let ran = self.in_job(stored, |session, job| -> Flow<_> {
            let mut open = session.open_loop(job, table, request, stored.clone())?;
            let change = open.cursor.change.clone();
            let mut pacing = Pacing::new(job, &change);
            let has_missed = session.run_batches(job, &mut open, &mut pacing, request);
            if pacing.has_seen_writer {
                session.sources.note_written(job.conn());
            }
            Ok((open, has_missed?))
        });
        ran?.inspect_err(|_| log::warn!("{}", stored.describe(&self.context.db)))
    }

    fn open_loop(
        &mut self,
        job: &mut Job<'_>,
        table: Table,
        request: &Each,
        stored: Stored,
    ) -> Flow<Loop> {
        let name = &stored.migration;
        log::info!(
            "{name}: `each` commits every batch; after a failure, the same command continues"
        );
        let Current { rehearsal, position, .. } = self.current.as_ref().ok_or_else(not_begun)?;
        let logs = !self.is_last_step(request, *position) && !self.locked_loops.contains_key(name);
        let cursor = Cursor::open(job, table, request, logs)?;
        job.session.transact_again(|conn| {
            cursor.upgrade(conn)?;
            Ok(stored.update(conn)?)
        })?;

        let definitions = scratch::definitions(&rehearsal.scratch.conn)?;
        let scratch = Scratch::new(&definitions, &self.context.functions)?;
        let batch = cursor.create_sql(&cursor.notes.batch);
        scratch.conn.execute_batch(&batch).doing("rehearse a loop")?;
        let mut watcher = Watcher::new(job.conn(), &cursor, &self.sources.tables)?;
        let mut footprint = rehearsal.footprint.clone();
        watcher.look_up(&scratch.conn, &cursor, &footprint.usage.read)?;
        if cursor.change.counters.rows_passed > 0 {
            // An earlier command has seen the function's statements.
            watcher.earlier_tables.insert(stored.table.clone());
            footprint.note_unseen(&scratch, &watcher.earlier_tables);
        }
        let mut open = Loop {
            is_followed: self.ending_locked.get(name) == Some(&true),
            stored,
            cursor,
            scratch,
            footprint,
            watcher,
            later: self.later_steps(request, *position),
            first_held: None,
            batch_rows: 1,
            has_revisited: false,
        };
        open.learn(request.sql.as_deref().unwrap_or_default(), true)?;
        // The function may be called for no row in this command, and for some later.
        open.footprint.usage.assume_writes();
        self.start_noting(job, &mut open)?;
        Ok(open)
    }

    /// Creates the triggers for what the code has read so far, and notes what they have come too late for.
    fn start_noting(&self, job: &mut Job<'_>, open: &mut Loop) -> Flow<()> {
        let rehearsal = &self.current.as_ref().ok_or_else(not_begun)?.rehearsal;
        let (notes, mut first) = (&open.cursor.notes, std::mem::take(&mut open.watcher.due));
        first.extend((!open.cursor.is_repeatable).then(|| notes.add(Fact::Once)));
        let mut run = |statements: &[String]| {
            let run_all = |conn: &rusqlite::Connection| {
                Ok(statements
                    .iter()
                    .try_for_each(|sql| conn.execute_batch(sql).doing("begin a loop"))?)
            };
            job.session.transact_again(run_all).map(drop)
        };
        run(&first)?;

        let read = &rehearsal.footprint.usage.read;
        let mut unnoted: Tables = read.iter().map(|name| name.table.clone()).collect();
        unnoted.retain(|table| self.sources.tables.contains(table));
        if !unnoted.is_empty() && rehearsal.queries.as_ref().is_some_and(|all| all.are_unchanged(0))
        {
            unnoted.clear();
        }
        let note = |table: &String, cause| notes.miss(&quote::text(table), "NULL", cause);
        let mut missed: Vec<_> = unnoted.iter().map(|table| note(table, Miss::LookedUp)).collect();
        let change = &open.cursor.change;
        if change.filled
            && change.counters.rows_passed > 0
            && !self.sources.has(&open.stored.migration)
        {
            let ended = note(&open.stored.table, Miss::Visited);
            missed.extend([
                format!("{ended} WHERE NOT {}", notes.has(Fact::Ended)),
                notes.add(Fact::Ended),
            ]);
        }
        Ok(run(&missed)?)
    }

    /// Returns true as soon as it is known that the loop has to be undone.
    fn run_batches(
        &mut self,
        job: &mut Job<'_>,
        open: &mut Loop,
        pacing: &mut Pacing,
        request: &Each,
    ) -> Flow<bool> {
        let change = open.cursor.change.clone();
        let name = open.stored.migration.clone();
        if holds(job.conn(), &open.cursor.notes.has(Fact::Undoing))? {
            return Ok(true);
        }
        let mut visits_left = (change.rows_total + ROWS_SPARE) * VISITS_PER_ROW_MAX;
        // Where a missed write may stop the command, only the later steps themselves decide that.
        let mut may_give_up = request.repeatable && self.can_lock_loop(open);
        let is_locked = self.locked_loops.contains_key(&name);
        let mut pass = if change.filled || is_locked { Pass::Last } else { Pass::First };
        while pass != Pass::Last {
            let rows = pacing.turn(job)?;
            let is_strict = may_give_up && open.is_followed;
            let mut batch = open.batch(pass, rows, is_strict);
            if !request.caches_statements && !job.pace.has_company() {
                open.cursor.spare_trigger(&mut batch);
            }
            let mut guard =
                |usage: &Usage| guard_sources(&mut self.sources, &self.context.db, &name, usage);
            let (visited, report) = open.exchange(Answer::Batch, batch, &mut guard)?;
            job.session.accept_schema()?;
            pacing.learn(job, &visited, &report)?;
            open.batch_rows = rows.max(BATCH_ROWS_MIN);

            if is_strict && report.has_missed {
                if Undo::read(job.conn(), change.n)?.obstacle(job.conn())?.is_none() {
                    return Ok(true);
                }
                may_give_up = false;
                continue;
            }
            if report.rows != rows {
                open.watcher.read_written(job.conn(), &open.cursor)?;
            }
            pass = match pass {
                _ if report.rows == rows => pass,
                Pass::First if request.repeatable && report.has_dirty => Pass::Repeat,
                // New rows may have arrived meanwhile.
                Pass::Repeat if open.cursor.has_rows_ahead(job.conn(), rows)? => Pass::First,
                _ => Pass::Last,
            };
            visits_left = visits_left.checked_sub(report.rows).ok_or_else(|| {
                let problem = "the application writes rows faster than `each` visits them; raise the \
                               limits, or repeat the command when the database is less busy";
                Failure::new(Outcome::Stopped, problem)
            })?;
        }
        Ok(false)
    }
}
