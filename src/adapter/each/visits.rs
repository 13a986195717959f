//! A loop whose triggers exist, and the exchange of one of its batches.

use rusqlite::Connection;

use super::cursor::{Cursor, Report};
use super::notes::{Fact, Miss, name_text};
use super::stored::Stored;
use super::watcher::Watcher;
use crate::adapter::channel::{self, Line};
use crate::adapter::footprint::Footprint;
use crate::adapter::protocol::{Answer, Batch, Envelope, Request, Visited};
use crate::adapter::queries::Queries;
use crate::adapter::scratch::Scratch;
use crate::db::quote::{chain, ident};
use crate::db::{DbError, Doing};
use crate::ending::Failure;
use crate::script::group::{Code, Risk, Tables, Usage};
use crate::text::tokens::Tokens;

/// Refuses a statement of the function, given all that the function has used so far.
pub(super) type Guard<'g> = &'g mut dyn FnMut(&Usage) -> Result<(), Failure>;

/// Makes a batch an answer: `Batch` while the code is inside that loop's `each`, and otherwise `Revisit`.
pub(in crate::adapter) type Kind = fn(Batch) -> Answer;

#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(in crate::adapter) struct Loop {
    pub(super) stored: Stored,
    pub(super) cursor: Cursor,
    pub(super) scratch: Scratch,
    pub footprint: Footprint,
    pub(super) watcher: Watcher,
    /// The application's tables that the code has read before `each`, and its queries if dotfill knows them.
    pub(super) code_tables: Tables,
    pub(super) code_queries: Option<Queries>,
    /// How often [`super::rewind`] has left all of its rows to the last batch.
    pub(super) locks: u32,
    /// See [`crate::adapter::protocol::Each::caches_statements`].
    pub(super) caches_statements: bool,
    /// The code of the command's later steps.
    pub(super) later: Vec<Code>,
    /// The position of the first migration that waits.
    pub first_held: Option<usize>,
    /// The size of the last batch that the pace has chosen.
    pub(super) batch_rows: u64,
    pub(super) has_revisited: bool,
    /// Whether an earlier command has begun a later loop, which is still open.
    pub(super) has_successor: bool,
    /// Whether a later step needs, or seems to need, every write that the loop may miss.
    pub is_followed: bool,
}

impl Loop {
    pub fn is_repeatable(&self) -> bool {
        self.cursor.is_repeatable
    }

    pub fn migration(&self) -> &str {
        &self.stored.migration
    }

    /// Whether a `later` step would lose a write that this loop has missed.
    pub fn is_at_risk_from(&self, later: &Usage) -> bool {
        later.risk_after(self.usage()) > Risk::Stale
    }

    pub fn usage(&self) -> &Usage {
        &self.footprint.usage
    }

    /// Whether the queries of the code before `each` still have their results.
    pub(super) fn is_code_current(&self) -> bool {
        self.code_tables.is_empty()
            || self.code_queries.as_ref().is_some_and(|all| all.are_unchanged(0))
    }

    /// Notes a statement of the function, or the loop's own query, before it runs.
    pub(super) fn learn(&mut self, sql: &str, is_own_query: bool) -> Result<(), DbError> {
        self.footprint.note(&mut self.scratch, sql);
        let is_changed = |table: &String| self.later.iter().any(|code| code.may_change(table));
        self.is_followed = self.is_followed || self.footprint.usage.tables.iter().any(is_changed);
        let schema = (&mut self.scratch, &self.footprint.tracker);
        self.watcher.learn(schema, &self.cursor, sql, is_own_query)
    }

    /// Whether it may use what the function of `other` writes. Before its first write, that is unknown.
    pub(super) fn may_use_results(&self, other: &Self) -> bool {
        self.usage().written.is_empty() || self.tables_written_by(other).next().is_some()
    }

    fn tables_written_by<'l>(&'l self, other: &'l Self) -> impl Iterator<Item = &'l String> {
        let Usage { read, written, .. } = self.usage();
        let used = other
            .usage()
            .written
            .iter()
            .filter(|name| read.contains(name) || written.contains(name));
        used.map(|name| &name.table)
    }

    /// The condition that a visit would see writes of `later` loops that are not undone with its row.
    pub(super) fn sees_writes_sql(&self, later: &[Self]) -> Option<String> {
        let mut conditions = Vec::new();
        for other in later.iter().filter(|other| self.tables_written_by(other).next().is_some()) {
            let mut tables = self.tables_written_by(other).chain([&other.stored.table]);
            if tables.any(|table| *table != self.stored.table) {
                return Some("1".to_owned());
            }
            conditions.extend([self, other].map(|one| one.cursor.notes.has(Fact::Shared)));
        }
        (!conditions.is_empty()).then(|| format!("({})", chain(conditions, " OR ")))
    }

    /// Creates the triggers again that a last batch has removed. The caller holds a write transaction.
    pub(super) fn keep_noting(&self, conn: &Connection) -> Result<(), DbError> {
        for sql in self.watcher.unconfirmed.iter().chain(self.watcher.triggers.values()) {
            conn.execute_batch(sql).doing("keep the notes of a loop")?;
        }
        self.cursor.keep_noting(conn)
    }

    fn send(&self, answer: Answer) -> Result<(), Failure> {
        channel::send(&Envelope {
            answer,
            first_held: self.first_held,
            keeps_lock: false,
            needs_abandon: true,
        })
    }

    /// Has the adapter run a batch. The `later` loops are open too.
    pub(super) fn exchange(
        &mut self,
        kind: Kind,
        mut batch: Batch,
        later: &[Self],
        guard: Guard<'_>,
    ) -> Result<(Visited, Report), Failure> {
        batch.before.splice(..0, std::mem::take(&mut self.watcher.unconfirmed));
        self.watcher.is_ending = batch.ends_loop;
        if batch.ends_loop {
            let names = self.watcher.triggers.keys();
            batch.after.extend(names.map(|name| format!("DROP TRIGGER IF EXISTS {}", ident(name))));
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
                        self.learn(&sql, sql.contains(&self.cursor.notes.batch))?;
                        guard(self.usage())
                    });
                    let mut first = std::mem::take(&mut self.watcher.due);
                    let Cursor { notes, table, .. } = &self.cursor;
                    if let Some(sees) =
                        self.sees_writes_sql(later).filter(|_| !sql.contains(&notes.batch))
                    {
                        first.push(format!(
                            "{} WHERE {sees}",
                            notes.miss(&name_text(table), "NULL", Miss::LookedUp)
                        ));
                    }
                    self.watcher.unconfirmed.extend(first.iter().cloned());
                    let run = Answer::RunInBatch { reads_rows: false, first };
                    self.send(noted.map_or_else(Answer::from, |()| run))?;
                }
                Line::Invalid(failure) => self.send(failure.into())?,
                _ => return Err(Failure::failed("the loop has ended before its last row")),
            }
        }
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
