//! A loop whose triggers exist: exchanges its batches, and learns what its function reads and writes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rusqlite::Connection;

use super::cursor::{Cursor, Marked, Pass, Report};
use super::stored::Stored;
use crate::cli::Failure;
use crate::cli::adapter::channel::{self, Line};
use crate::cli::adapter::footprint::Footprint;
use crate::cli::adapter::protocol::{Answer, Batch, Envelope, Request, Visited};
use crate::cli::adapter::scratch::Scratch;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::awaited::Awaited;
use crate::migration::script::ParsedSql;
use crate::script::group::{ColumnName, Columns, Sources, Tables, Usage};
use crate::text::tokens::Tokens;

const LOOK_EVERY: Duration = Duration::from_millis(1);

/// Refuses a statement of the function, given all that the function has used so far.
pub(super) type Guard<'g> = &'g mut dyn FnMut(&Usage) -> Result<(), Failure>;

pub(in crate::cli::adapter) struct Loop {
    pub(super) stored: Stored,
    pub(super) cursor: Cursor,
    pub(super) scratch: Scratch,
    pub footprint: Footprint,
    /// The application's ordinary tables.
    tables: Tables,
    /// Those whose writes or deletes triggers mark.
    marked: BTreeMap<String, Marked>,
    /// What it reads in its own table, of rows that may be others than the visited one.
    looked_up: Columns,
    /// Creates the newest of those triggers, in case the adapter has not.
    unconfirmed: Vec<String>,
    /// The position of its migration, once that waits.
    pub first_held: Option<usize>,
    /// The size of the last batch that the pace has chosen.
    pub(super) batch_rows: u64,
    pub(super) has_revisited: bool,
    /// Whether a later step needs, or seems to need, every write that the loop may miss.
    pub(super) is_followed: bool,
    /// Whether its query may leave out rows.
    pub(super) is_filtered: bool,
    /// The tables that this command has created, and that were empty before the first batch.
    pub(super) new_tables: Tables,
}

impl Loop {
    pub(super) fn new(
        conn: &Connection,
        stored: Stored,
        cursor: Cursor,
        scratch: Scratch,
        mut footprint: Footprint,
        sources: &Sources,
    ) -> Result<Self, DbError> {
        let create = cursor.create_sql(&cursor.batch_table());
        scratch.conn.execute_batch(&create).doing("rehearse a loop")?;
        let mut tables = Tables::from_iter(Objects::tables(conn).stored().lowercase_names()?);
        tables.retain(|table| sources.tables.contains(table));

        let marked = cursor.marked_tables(conn)?;
        if cursor.change.counters.rows_passed > 0 {
            // An earlier command has seen the function's statements.
            footprint
                .note_unseen(&scratch, &marked.keys().chain([&stored.table]).cloned().collect());
        }
        let mut looked_up = footprint.usage.values_read(&stored.table);
        looked_up.retain(|_| marked.get(&stored.table) == Some(&Marked::Writes));
        Ok(Self {
            stored,
            cursor,
            scratch,
            footprint,
            tables,
            marked,
            looked_up,
            unconfirmed: Vec::new(),
            first_held: None,
            batch_rows: 1,
            has_revisited: false,
            is_followed: false,
            is_filtered: true,
            new_tables: Tables::new(),
        })
    }

    pub fn is_repeatable(&self) -> bool {
        self.cursor.is_repeatable
    }

    pub fn usage(&self) -> &Usage {
        &self.footprint.usage
    }

    fn send(&self, answer: Answer) -> Result<(), Failure> {
        channel::send(&Envelope { answer, first_held: self.first_held, keeps_lock: false })
    }

    /// Has the adapter run a batch, which `kind` makes an answer.
    pub(super) fn exchange(
        &mut self,
        kind: fn(Batch) -> Answer,
        mut batch: Batch,
        guard: Guard<'_>,
    ) -> Result<(Visited, Report), Failure> {
        batch.before.append(&mut self.unconfirmed);
        let ends_loop = batch.ends_loop;
        if ends_loop {
            batch.after.extend(self.marked.keys().flat_map(|table| self.cursor.unmark_sql(table)));
        }
        self.send(kind(batch))?;

        loop {
            match channel::receive()? {
                Line::Request(Request::Next(visited)) => {
                    let report = Report::parse(&visited.report).ok_or_else(|| {
                        Failure::refused("`next` needs the value of the query `report`")
                    })?;
                    return Ok((visited, report));
                }
                Line::Request(Request::Watch { sql, .. }) => {
                    // A failure would have to end the job, which needs the lock that the adapter holds.
                    let noted = check_stays_in_batch(&sql).and_then(|()| {
                        self.footprint.note(&mut self.scratch, &sql);
                        self.note_lookups(&sql, sql.contains(&self.cursor.batch_table()));
                        guard(self.usage())
                    });
                    let first = if ends_loop { Vec::new() } else { self.mark_new_tables() };
                    let run = Answer::RunInBatch { reads_rows: false, first };
                    self.send(noted.map_or_else(Answer::from, |()| run))?;
                }
                Line::Invalid(failure) => self.send(failure.into())?,
                _ => return Err(Failure::failed("the loop has ended before its last row")),
            }
        }
    }

    /// Notes what a statement reads in the loop's table, unless it is known to use one row at a time:
    /// the loop's own query, or a write, that selects from the table nowhere else.
    pub(super) fn note_lookups(&mut self, sql: &str, is_own_query: bool) {
        let (own, sql) = (&self.stored.table, ParsedSql::new(sql));
        let mut read = Usage::default();
        self.footprint.tracker.clone().note_query(&mut read, &mut self.scratch.conn, &sql);

        let tokens = sql.tokens();
        let is_source = |at: &usize| {
            let name = tokens.qualified_name(at + 1).0;
            let views = || Objects::of(&self.scratch.conn).kinds(&["view"]).named(&name);
            name.eq_ignore_ascii_case(own) || views().exists().unwrap_or(true)
        };
        let clauses = tokens.all().skip_while(|at| !tokens.is(*at, "from"));
        let sources = clauses.filter(|at| tokens.is_any(*at, "from join ,"));
        let deletes_own = tokens.is(0, "delete") && is_source(&1);
        if sources.filter(is_source).count() > usize::from(is_own_query || deletes_own) {
            self.looked_up.extend(read.read.into_iter().filter(|name| name.table == *own));
        }
    }

    /// The statements that mark the writes which no second visit could follow: those to a table that
    /// the function looks up, and deletes if it writes other rows than its own.
    fn mark_new_tables(&mut self) -> Vec<String> {
        let own = &self.stored.table;
        let usage = &self.footprint.usage;
        let looked_up = usage.read.iter().map(|name| &name.table).filter(|table| *table != own);
        let writes_others = usage.written.iter().any(|name| name.table != *own);

        let of_own = if self.looked_up.is_empty() {
            writes_others.then_some(Marked::Deletes)
        } else {
            Some(Marked::Writes)
        };

        let mut statements = Vec::new();
        for (table, marked) in
            looked_up.map(|table| (table, Marked::Writes)).chain(Some(own).zip(of_own))
        {
            if self.tables.contains(table)
                && self.marked.insert(table.clone(), marked) != Some(marked)
            {
                statements.extend(self.cursor.unmark_sql(table));
                statements.extend(self.cursor.mark_sql(table, marked));
            }
        }
        self.unconfirmed.extend(statements.iter().cloned());
        statements
    }

    /// What a mark of `table` makes outdated.
    fn marked_columns(&self, table: &str) -> Columns {
        let is_own = table == self.stored.table;
        let mut columns =
            if is_own { self.looked_up.clone() } else { self.usage().values_read(table) };
        columns.insert(ColumnName::rows_of(table));
        columns
    }

    /// Warns if the application has written a table that the function looks up, according to `report`.
    pub(super) fn warn_of_lookups(&self, report: &Report) {
        for (table, marked) in &self.marked {
            if *marked == Marked::Writes && report.has_mark(table) {
                log::warn!(
                    "{}: the application has written {table} while `each` was looking up rows there; \
                     check the values that the function has computed from them",
                    self.stored.migration
                );
            }
        }
    }

    /// Tells `sources` of the writes that the function has missed, according to a last report.
    pub(super) fn add_missed(&self, report: &Report, sources: &mut Sources) {
        let Stored { migration, table, .. } = &self.stored;
        if report.rows_left > 0 {
            let hint = format!(" (table {} has their keys)", report.left_table);
            sources.add_written(migration, self.usage().values_read(table), hint);
        }
        for (marked, writes) in self.marked.iter().filter(|(table, _)| report.has_mark(table)) {
            let hint = if *writes == Marked::Deletes { " (it has deleted some)" } else { "" };
            sources.add_written(migration, self.marked_columns(marked), hint.to_owned());
        }
    }

    /// What keeps the `later` migrations from their switch. Also returns a query that has a row once
    /// the loop has missed a write which they would lose.
    pub(super) fn awaited(&self, later: &[&Usage]) -> (Awaited, String) {
        let is_removed = |columns: Columns| {
            columns.iter().any(|name| later.iter().any(|usage| usage.removes(name)))
        };
        let tables = self.tables.iter().filter(|table| is_removed(self.marked_columns(table)));
        let counts_omitted = is_removed(self.usage().values_read(&self.stored.table));
        let missed = self.cursor.missed_sql(tables, counts_omitted);
        let awaited = Awaited {
            pending: format!("SELECT 1 WHERE {} OR {missed}", self.cursor.pending_sql()),
            trigger_prefix: self.cursor.trigger_prefix(),
            end_sql: self.cursor.filled_sql(),
            is_visiting: std::sync::Arc::default(),
        };
        (awaited, format!("SELECT 1 WHERE {missed}"))
    }

    /// Has the noted rows visited until the switch, or until `is_over`. Returns a last report instead
    /// as soon as the query `missed` has a row.
    pub(super) fn keep_visiting(
        &mut self,
        path: &std::path::Path,
        awaited: &Awaited,
        missed: &str,
        is_over: &AtomicBool,
    ) -> Result<Option<Report>, Failure> {
        let what = "look for rows that a loop has to visit";
        let conn = db::open(path, db::Access::Read)?;
        while !is_over.load(Ordering::Relaxed) {
            let snapshot = conn.unchecked_transaction().doing(what)?;
            if self.cursor.is_filled(&snapshot)? {
                break;
            }
            if snapshot.has(what, missed, [])? {
                let report: String = snapshot.value(what, &self.cursor.report(true), [])?;
                return Ok(Report::parse(&report));
            }
            let is_pending = snapshot.has(what, &awaited.pending, [])?;
            drop(snapshot);

            // The flag must be set before the look that leads to a batch.
            let was_announced = awaited.is_visiting.swap(is_pending, Ordering::SeqCst);
            if is_pending && was_announced {
                let batch = self.cursor.batch(Pass::Both, self.batch_rows);
                self.exchange(Answer::Revisit, batch, &mut |_| Ok(()))?;
                self.has_revisited = true;
                awaited.is_visiting.store(false, Ordering::SeqCst);
            }
            if !is_pending || was_announced {
                std::thread::sleep(LOOK_EVERY);
            }
        }
        Ok(None)
    }
}

/// Refuses a statement that would separate the rows of a batch from its cursor.
fn check_stays_in_batch(sql: &str) -> Result<(), Failure> {
    let ends_transaction = |tokens: Tokens<'_>| {
        tokens.is_any(0, "commit end rollback") && tokens.find(tokens.all(), "to").is_none()
    };
    if Tokens::new(sql).is_ok_and(ends_transaction) {
        let problem = "the function of `each` must not commit or roll back, because `each` commits \
                       every batch with its cursor; remove that call, or use a savepoint";
        return Err(Failure::refused(problem));
    }
    Ok(())
}
