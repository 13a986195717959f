//! A loop whose triggers exist: exchanges its batches, also beside the cut-over of its group.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rusqlite::Connection;

use super::cursor::{Cursor, Pass, Report};
use super::stored::Stored;
use super::undo::holds;
use super::watcher::Watcher;
use crate::adapter::channel::{self, Line};
use crate::adapter::footprint::Footprint;
use crate::adapter::protocol::{Answer, Batch, Envelope, Request, Visited};
use crate::adapter::scratch::Scratch;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Sql};
use crate::ending::Failure;
use crate::job::awaited::Awaited;
use crate::script::group::{Code, Usage};
use crate::text::tokens::Tokens;

const LOOK_EVERY: Duration = Duration::from_millis(1);

/// Refuses a statement of the function, given all that the function has used so far.
pub(super) type Guard<'g> = &'g mut dyn FnMut(&Usage) -> Result<(), Failure>;

pub(in crate::adapter) struct Loop {
    pub(super) stored: Stored,
    pub(super) cursor: Cursor,
    pub(super) scratch: Scratch,
    pub footprint: Footprint,
    pub(super) watcher: Watcher,
    /// The code of the command's later steps.
    pub(super) later: Vec<Code>,
    /// The position of its migration, once that waits.
    pub first_held: Option<usize>,
    /// The size of the last batch that the pace has chosen.
    pub(super) batch_rows: u64,
    pub(super) has_revisited: bool,
    /// Whether a later step needs, or seems to need, every write that the loop may miss.
    pub is_followed: bool,
}

impl Loop {
    pub fn is_repeatable(&self) -> bool {
        self.cursor.is_repeatable
    }

    pub fn usage(&self) -> &Usage {
        &self.footprint.usage
    }

    /// Notes a statement of the function, or the loop's own query, before it runs.
    pub(super) fn learn(&mut self, sql: &str, is_own_query: bool) -> Result<(), DbError> {
        self.footprint.note(&mut self.scratch, sql);
        let is_changed = |table: &String| self.later.iter().any(|code| code.may_change(table));
        self.is_followed = self.is_followed || self.footprint.usage.tables.iter().any(is_changed);
        let schema = (&mut self.scratch, &self.footprint.tracker);
        self.watcher.learn(schema, &self.cursor, sql, is_own_query)
    }

    /// See [`Cursor::batch`].
    pub(super) fn batch(&self, pass: Pass, rows: u64, is_strict: bool) -> Batch {
        self.cursor.batch(pass, rows, &Vec::from_iter(self.watcher.written.clone()), is_strict)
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

    /// Has the adapter run a batch, which `kind` makes an answer.
    pub(super) fn exchange(
        &mut self,
        kind: fn(Batch) -> Answer,
        mut batch: Batch,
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
                    let first = std::mem::take(&mut self.watcher.due);
                    self.watcher.unconfirmed.extend(first.iter().cloned());
                    let run = Answer::RunInBatch { reads_rows: false, first };
                    self.send(noted.map_or_else(Answer::from, |()| run))?;
                }
                Line::Invalid(failure) => self.send(failure.into())?,
                _ => return Err(Failure::failed("the loop has ended before its last row")),
            }
        }
    }

    /// What keeps the later migrations from their switch. With `is_strict`, a missed write does.
    pub(super) fn awaited(&self, is_strict: bool) -> Awaited {
        let missed = if is_strict { self.cursor.missed_sql() } else { "0".to_owned() };
        Awaited {
            pending: format!("SELECT 1 WHERE {} OR {missed}", self.cursor.pending_sql()),
            trigger_prefix: self.cursor.trigger_prefix(),
            end_sql: self.cursor.filled_sql(),
            is_visiting: std::sync::Arc::default(),
        }
    }

    /// Has the noted rows visited until the switch, or until `is_over`. With `is_strict`, it returns
    /// true as soon as a write is missed.
    pub(super) fn keep_visiting(
        &mut self,
        path: &std::path::Path,
        awaited: &Awaited,
        is_strict: bool,
        is_over: &AtomicBool,
    ) -> Result<bool, Failure> {
        let what = "look for rows that a loop has to visit";
        let (conn, missed) = (db::open(path, db::Access::Read)?, self.cursor.missed_sql());
        while !is_over.load(Ordering::Relaxed) {
            let snapshot = conn.unchecked_transaction().doing(what)?;
            if self.cursor.is_filled(&snapshot)? {
                break;
            }
            if is_strict && holds(&snapshot, &missed)? {
                return Ok(true);
            }
            let is_pending = snapshot.has(what, &awaited.pending, [])?;
            drop(snapshot);

            // The flag must be set before the look that leads to a batch.
            let was_announced = awaited.is_visiting.swap(is_pending, Ordering::SeqCst);
            if is_pending && was_announced {
                let batch = self.batch(Pass::Both, self.batch_rows, is_strict);
                self.exchange(Answer::Revisit, batch, &mut |_| Ok(()))?;
                self.has_revisited = true;
                awaited.is_visiting.store(false, Ordering::SeqCst);
            }
            if !is_pending || was_announced {
                std::thread::sleep(LOOK_EVERY);
            }
        }
        Ok(false)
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
