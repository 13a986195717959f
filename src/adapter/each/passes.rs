//! Opens a loop as a job, and runs its batches until it has passed its last row.

use super::chain::Chain;
use super::cursor::{Cursor, Pass};
use super::notes::{Fact, Miss};
use super::pacing::Pacing;
use super::stored::Stored;
use super::undo::{Undo, holds};
use super::visits::{Kind, Loop};
use super::watcher::Watcher;
use crate::adapter::direct::guard_sources;
use crate::adapter::protocol::{Answer, Each};
use crate::adapter::scratch::{self, Scratch};
use crate::adapter::session::{Current, Flow, Session, not_begun};
use crate::db::{Doing, Table, quote};
use crate::ending::Failure;
use crate::ending::outcome::Outcome;
use crate::job::claim::Claiming;
use crate::job::{Job, Start, Unclaimed, session};
use crate::script::group::{Tables, Usage};

/// A loop stops after so many visits for each row at its start, and for each of [`ROWS_SPARE`].
const VISITS_PER_ROW_MAX: u64 = 10;
const ROWS_SPARE: u64 = 1000;

/// The least size of the batches that visit written rows beside a cut-over.
const BATCH_ROWS_MIN: u64 = 32;

impl Session<'_> {
    /// Runs `work` with the lease and the pace of a loop's job.
    pub(super) fn in_job<T>(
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

    /// Runs all batches but the last, while the `earlier` loops stay open.
    pub(super) fn run_loop(
        &mut self,
        request: &Each,
        stored: &Stored,
        earlier: Vec<Loop>,
    ) -> Flow<Chain> {
        self.summary.unlock();
        let table = Cursor::check_table(&self.attempts().reader()?, &request.table)?;
        let ran = self.in_job(stored, |session, job| -> Flow<_> {
            let own = session.open_loop(job, table, request, stored.clone(), &earlier)?;
            let pacing = Pacing::new(job, &own.cursor.change);
            let mut open = Chain { loops: earlier.into_iter().chain([own]).collect() };
            let has_missed = session.run_batches(job, &mut open, pacing, Answer::Batch)?;
            Ok((open, has_missed))
        });
        let (mut open, has_missed) =
            ran?.inspect_err(|_| log::warn!("{}", stored.describe(&self.context.db)))?;
        if has_missed {
            self.recover(&mut open, Answer::Batch)?;
        }
        self.current()?.rehearsal.restart(&open.last().footprint.tracker)?;
        Ok(open)
    }

    fn open_loop(
        &mut self,
        job: &mut Job<'_>,
        table: Table,
        request: &Each,
        stored: Stored,
        earlier: &[Loop],
    ) -> Flow<Loop> {
        let name = &stored.migration;
        log::info!(
            "{name}: `each` commits every batch; after a failure, the same command continues"
        );
        let Current { rehearsal, position, .. } = self.current.as_ref().ok_or_else(not_begun)?;
        let logs = !earlier.is_empty()
            || !self.is_last_step(request, *position) && !self.locked_loops.contains_key(name);
        let cursor = Cursor::open(job, table, request, logs)?;
        job.session.transact_again(|conn| {
            cursor.upgrade(conn)?;
            Ok(stored.update(conn)?)
        })?;

        let definitions = scratch::definitions(&rehearsal.scratch.conn)?;
        let scratch = Scratch::new(&definitions, &self.context.functions)?;
        let batch = cursor.create_sql(&cursor.notes.batch);
        scratch.conn.execute_batch(&batch).doing("rehearse a loop")?;
        let mut written = self.sources.tables.clone();
        written.extend(earlier.iter().flat_map(|one| one.usage().tables.clone()));
        let mut watcher = Watcher::new(job.conn(), &cursor, &written)?;
        let mut footprint = rehearsal.footprint.clone();
        watcher.look_up(&scratch.conn, &cursor, &footprint.usage.read)?;
        if cursor.change.counters.rows_passed > 0 {
            // An earlier command has seen the function's statements.
            watcher.earlier_tables.insert(stored.table.clone());
            footprint.note_unseen(&scratch, &watcher.earlier_tables);
        }
        let has_successor = !cursor.change.filled
            && Stored::loops(job.conn())?
                .iter()
                .any(|(_, other)| other.n > cursor.change.n && !other.filled);
        let read = &rehearsal.footprint.usage.read;
        let mut code_tables: Tables = read.iter().map(|name| name.table.clone()).collect();
        code_tables.retain(|table| self.sources.tables.contains(table));
        let mut open = Loop {
            code_tables,
            code_queries: None,
            locks: 0,
            caches_statements: request.caches_statements,
            has_successor,
            is_followed: self.ending_locked.get(name) == Some(&true),
            stored,
            cursor,
            scratch,
            footprint,
            watcher,
            later: self.later_steps(request, *position),
            first_held: self.held.first().map(|member| member.position),
            batch_rows: BATCH_ROWS_MIN,
            has_revisited: false,
        };
        open.code_queries = self.current()?.rehearsal.queries.take();
        open.learn(request.sql.as_deref().unwrap_or_default(), true)?;
        // The function may be called for no row in this command, and for some later.
        open.footprint.usage.assume_writes();
        self.start_noting(job, &mut open)?;
        Ok(open)
    }

    /// Creates the triggers for what the code has read so far, and notes what they have come too late for.
    fn start_noting(&self, job: &mut Job<'_>, open: &mut Loop) -> Flow<()> {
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

        let is_current = open.is_code_current();
        let unnoted = open.code_tables.iter().filter(|_| !is_current);
        let note = |table: &String, cause| notes.miss(&quote::text(table), "NULL", cause);
        let mut missed: Vec<_> = unnoted.map(|table| note(table, Miss::LookedUp)).collect();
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

    /// Runs the last loop of `open` up to its last batch. Returns true as soon as it is known that it has to be undone.
    pub(super) fn run_batches(
        &mut self,
        job: &mut Job<'_>,
        open: &mut Chain,
        mut pacing: Pacing,
        kind: Kind,
    ) -> Flow<bool> {
        let has_missed = self.run_passes(job, open, &mut pacing, kind);
        if pacing.has_seen_writer {
            self.sources.note_written(job.conn());
        }
        has_missed
    }

    fn run_passes(
        &mut self,
        job: &mut Job<'_>,
        open: &mut Chain,
        pacing: &mut Pacing,
        kind: Kind,
    ) -> Flow<bool> {
        let (at, own) = (open.loops.len() - 1, open.last());
        let (change, name) = (own.cursor.change.clone(), own.stored.migration.clone());
        if holds(job.conn(), &own.cursor.notes.has(Fact::Undoing))? {
            return Ok(true);
        }
        // With a successor, its visits have to wait until that loop can undo its own.
        if change.filled || own.has_successor || self.locked_loops.contains_key(&name) {
            return Ok(false);
        }
        let mut visits_left = (change.rows_total + ROWS_SPARE) * VISITS_PER_ROW_MAX;
        // Where a missed write may stop the command, only the later steps themselves decide that.
        let mut may_give_up = own.is_repeatable() && self.can_lock_loop(own);
        let mut pass = Pass::First;
        // Until its first batch, the adapter does not know that this loop has begun.
        let mut earlier = 0;
        while pass != Pass::Last {
            let rows = pacing.turn(job)?;
            open.catch_up(job.conn(), std::mem::replace(&mut earlier, at), true)?;
            let is_strict = may_give_up && open.last().is_followed;
            let mut batch = open.batch(at, pass, rows, is_strict || at > 0);
            if !open.last().caches_statements && !job.pace.has_company() {
                open.last().cursor.spare_trigger(&mut batch);
            }
            let mut guard =
                |usage: &Usage| guard_sources(&mut self.sources, &self.context.db, &name, usage);
            let exchange = || open.exchange(at, kind, batch, &mut guard);
            let (visited, report) = if job.pace.has_company() {
                crate::db::without_foreign_checkpoints(job.conn(), &job.options.cancel, exchange)?
            } else {
                exchange()
            }?;
            job.session.accept_schema()?;
            pacing.learn(job, &visited, &report)?;

            if at > 0 && (visits_left == 0 || holds(job.conn(), &open.missed_sql())?) {
                return Ok(true);
            }
            if is_strict && report.has_missed {
                if Undo::read(job.conn(), change.n)?.obstacle(job.conn())?.is_none() {
                    return Ok(true);
                }
                may_give_up = false;
                continue;
            }
            let Loop { cursor, watcher, batch_rows, .. } = &mut open.loops[at];
            *batch_rows = rows.max(BATCH_ROWS_MIN);
            // An earlier loop has had rows to visit first.
            if at > 0
                && pass == Pass::First
                && report.rows == 0
                && holds(job.conn(), &cursor.ahead_sql())?
            {
                visits_left = visits_left.saturating_sub(BATCH_ROWS_MIN);
                continue;
            }
            if report.rows != rows {
                watcher.read_written(job.conn(), cursor)?;
            }
            pass = match pass {
                _ if report.rows == rows => pass,
                Pass::First if cursor.is_repeatable && report.has_dirty => Pass::Repeat,
                // New rows may have arrived meanwhile.
                Pass::Repeat if cursor.has_rows_ahead(job.conn(), rows)? => Pass::First,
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
