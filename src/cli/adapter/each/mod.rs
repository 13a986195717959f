//! `each`: a loop over rows, which the framework runs on its own connection in batches.
//!
//! dotfill chooses each batch and its moment, and gives the adapter the statements that store the
//! cursor in the batch's transaction. A loop is a job, so `status`, `pause`, `tune` and `stop` work.
//! After its last row it stays open: its triggers keep noting writes until [`ending`] ends it.

mod cursor;
mod ending;
mod pacing;
mod prefix;
mod query;
mod records;
mod restart;
pub(super) mod stored;
pub(super) mod visits;

use self::cursor::{Cursor, Pass};
use self::pacing::Pacing;
use self::restart::ROWS_PER_MS;
use self::stored::Stored;
use self::visits::Loop;
use super::cause::{Cause, Remedy};
use super::direct::{blocked, guard_sources};
use super::footprint::Footprint;
use super::foresight::Code;
use super::group::named_context;
use super::member::Member;
use super::protocol::{Answer, Each, Fallback};
use super::scratch::{self, Scratch};
use super::session::{Current, Flow, Reads, Session, State, not_begun};
use crate::cli::outcome::Outcome;
use crate::cli::{Failure, watch};
use crate::db::Table;
use crate::job::claim::Claiming;
use crate::job::{Job, Start, Unclaimed, session};
use crate::migration::script::ParsedSql;
use crate::script::group::{Tables, Usage};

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
        // What the code has read so far may be outdated: a loop is not one transaction.
        self.current()?.reads = Reads::None;
        self.apply_earlier()?;
        self.check_may_run_apart(&name, "because `each` commits every batch")?;

        let stays_open = request.revisits
            && self.current()?.state == State::Rehearsing
            && !self.ending_locked.contains_key(&name)
            && super::commit::has_switch(&self.context.options()?);
        if stays_open {
            // The cut-over of the loop's group continues after a kill.
            let has_begun = self.has_begun(&stored);
            self.tidy(|attempt| has_begun && attempt.migrations[0] == name)?;
        } else {
            self.fall_back(None)?;
        }
        let open = self.run_loop(request, &stored)?;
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

        let own_code = self.hello.migrations.get(current.position).map_or("", String::as_str);
        let rest = request.rest.as_deref().map_or_else(|| Code::after_each(own_code), Code::new);
        let follows_own_step = current.has_step_after_loop;
        current.has_step_after_loop |= rest.may_change(&stored.table);
        let mut later = Code::steps(self.hello.migrations.iter().skip(current.position + 1));
        later.push(rest);
        let is_changed = |table: &String| later.iter().any(|code| code.may_change(table));
        current.is_loop_followed = query.usage.tables.iter().any(is_changed);

        let current = self.current.as_ref().ok_or_else(not_begun)?;
        let locked = self
            .sources
            .locked()
            .filter(|one| follows_own_step || one.migration != stored.migration);
        let usages = self.held.iter().map(Member::usage);
        let waiting = usages.chain([&current.rehearsal.footprint.usage]);
        let shared = waiting
            .flat_map(|usage| self.sources.exposed_by(usage))
            .chain(locked.map(|source| &source.table))
            .find(|table| query.usage.tables.contains(*table) || is_changed(table));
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
        if has_begun || !self.can_lock(&stored.migration, &cause, &query, ROWS_PER_MS) {
            return Ok(None);
        }
        let rehearsal = &mut self.current()?.rehearsal;
        rehearsal.footprint.note_unseen(&rehearsal.scratch, &query.usage.tables);
        Ok(Some(cause))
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

    /// Runs all batches but the last.
    fn run_loop(&mut self, request: &Each, stored: &Stored) -> Flow<Loop> {
        let context = self.context;
        let id = stored.id();
        let table = Cursor::check_table(&self.attempts().reader()?, &request.table)?;
        let migration = stored.to_migration(&self.attempts().reader()?)?;
        let options = context.options()?;
        let unfinished = stored.describe(&context.db);

        let ran = watch::beside(Some(&id), &named_context(context, &stored.migration), |monitor| {
            let conn = session::open(&context.db)?;
            let unclaimed = Unclaimed::with_connection(conn, &context.db, &migration, &options)?;
            let mut job = unclaimed.claim(Claiming::of(&options), Start::default(), monitor)?;
            let ran = self.open_loop(&mut job, table, request, stored.clone());
            let ran = ran
                .and_then(|mut open| self.run_batches(&mut job, &mut open, request).map(|()| open));
            job.end(Ok(ran))
        });
        ran?.inspect_err(|_| log::warn!("{unfinished}"))
    }

    fn open_loop(
        &mut self,
        job: &mut Job<'_>,
        table: Table,
        request: &Each,
        stored: Stored,
    ) -> Flow<Loop> {
        log::info!(
            "{}: `each` commits every batch; after a failure, the same command continues",
            stored.migration
        );
        let cursor = Cursor::open(job, table, request)?;
        if cursor.change.counters.rows_passed == 0 {
            job.session.transact_again(|conn| Ok(stored.update(conn)?))?;
        }
        let Current { rehearsal, is_loop_followed, .. } =
            self.current.as_ref().ok_or_else(not_begun)?;
        let definitions = scratch::definitions(&rehearsal.scratch.conn)?;
        let mut scratch = Scratch::new(&definitions, &self.context.functions)?;
        let mut footprint = rehearsal.footprint.clone();
        footprint.note(&mut scratch, request.sql.as_deref().unwrap_or_default());
        // The function may be called for no row in this command, and for some later.
        footprint.usage.assume_writes();
        let mut open = Loop::new(job.conn(), stored, cursor, scratch, footprint, &self.sources)?;
        open.note_lookups(request.sql.as_deref().unwrap_or_default(), true);
        open.is_followed = *is_loop_followed;
        open.is_filtered =
            request.sql.as_deref().is_none_or(|sql| ParsedSql::new(sql).has_clause("where join"));
        open.find_new_tables(job.conn(), &self.sources)?;
        Ok(open)
    }

    fn run_batches(&mut self, job: &mut Job<'_>, open: &mut Loop, request: &Each) -> Flow<()> {
        let change = open.cursor.change.clone();
        let name = open.stored.migration.clone();
        let mut pacing = Pacing::new(job, &change);
        let mut visits_left = (change.rows_total + ROWS_SPARE) * VISITS_PER_ROW_MAX;
        // A restart was judged by what the function had written until then.
        let may_restart = self.ending_locked.get(&name).is_some_and(Option::is_some);
        let mut pass = if change.filled || may_restart { Pass::Last } else { Pass::First };
        while pass != Pass::Last {
            let rows = pacing.turn(job)?;
            let mut batch = open.cursor.batch(pass, rows);
            if !request.caches_statements && !job.pace.has_company() {
                open.cursor.spare_trigger(&mut batch);
            }
            let mut guard =
                |usage: &Usage| guard_sources(&mut self.sources, &self.context.db, &name, usage);
            let (visited, report) = open.exchange(Answer::Batch, batch, &mut guard)?;
            job.session.accept_schema()?;
            pacing.learn(job, &visited, &report)?;
            open.batch_rows = rows.max(BATCH_ROWS_MIN);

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
        if change.counters.rows_passed > 0 || pacing.has_seen_writer {
            self.sources.note_written();
        }
        Ok(())
    }
}
