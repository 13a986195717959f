//! The open loops of a command, in their order. Each row must get them in that order too.
//!
//! - A loop's triggers ignore the writes of later loops, and take those of earlier ones for the application's.
//! - Before a loop visits a row again, the later loops over that table undo their visits of it.
//! - A loop waits while an earlier one, whose results it uses, has rows to visit.
//! - A loop that would see any other write of a later one has missed a write.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rusqlite::Connection;

use super::cursor::{Cursor, Pass, Report};
use super::undo::holds;
use super::visits::{Guard, Kind, Loop};
use crate::adapter::protocol::{Answer, Batch, Visited};
use crate::db::quote::chain;
use crate::db::{self, Doing, Sql};
use crate::ending::Failure;
use crate::job::awaited::Awaited;
use crate::script::group::Usage;

const LOOK_EVERY: Duration = Duration::from_millis(1);

/// Has at least one loop. Several are all repeatable, with no statement between them.
pub(in crate::adapter) struct Chain {
    pub loops: Vec<Loop>,
}

impl Chain {
    pub fn first(&self) -> &Loop {
        &self.loops[0]
    }

    pub fn last(&self) -> &Loop {
        &self.loops[self.loops.len() - 1]
    }

    /// Whether the database has several open loops, which this command may not have reached yet.
    pub fn has_several(&self) -> bool {
        self.loops.len() > 1 || self.first().has_successor
    }

    /// Whether its loops are undone, and have to visit all rows in the transaction that ends them.
    pub fn needs_lock(&self) -> bool {
        self.first().locks > 0
    }

    /// Calls `work` with only the first `count` loops. The others must not have visited any row.
    pub(super) fn with_first<T>(&mut self, count: usize, work: impl FnOnce(&mut Self) -> T) -> T {
        let later = self.loops.split_off(count);
        let done = work(self);
        self.loops.extend(later);
        done
    }

    pub fn has_migration(&self, name: &str) -> bool {
        self.loops.iter().any(|one| one.stored.migration == name)
    }

    pub fn is_needed_by(&self, later: &Usage) -> bool {
        self.loops.iter().any(|one| later.depends_on(one.usage()))
    }

    /// The condition that a result is outdated, and that no visit of single rows helps.
    pub(super) fn missed_sql(&self) -> String {
        let of_loop = |(at, one): (usize, &Loop)| {
            let sees_later = one.sees_writes_sql(&self.loops[at + 1..]);
            let is_blocked =
                sees_later.map(|sees| format!("{sees} AND {}", one.cursor.pending_sql()));
            is_blocked.into_iter().chain([one.cursor.missed_sql()])
        };
        format!("({})", chain(self.loops.iter().enumerate().flat_map(of_loop), " OR "))
    }

    /// A batch of loop `at`. With `is_strict`, it has no rows and ends no loop once a write is missed.
    pub(super) fn batch(&self, at: usize, pass: Pass, rows: u64, is_strict: bool) -> Batch {
        let (earlier, own) = (&self.loops[..at], &self.loops[at]);
        let mut obstacles = vec![if is_strict { self.missed_sql() } else { "0".to_owned() }];
        let awaited = earlier.iter().filter(|one| pass != Pass::Last && own.may_use_results(one));
        obstacles.extend(awaited.map(|one| one.cursor.pending_sql()));
        let may_visit = format!("(NOT ({}))", obstacles.join(" OR "));

        let undone =
            self.loops[at..].iter().rev().filter(|one| one.stored.table == own.stored.table);
        let undone: Vec<_> = undone.map(|one| (&one.cursor, &one.watcher.written)).collect();
        let mut batch = own.cursor.batch(pass, rows, &undone, &may_visit);
        for [mute, unmute] in earlier.iter().map(|one| one.cursor.notes.mute_sql()) {
            batch.before.insert(0, mute);
            batch.after.push(unmute);
        }
        batch
    }

    /// The batch that ends loop `at`. Its report also has a missed write if that loop would see the writes of later ones.
    pub(super) fn last_batch(&self, at: usize, is_strict: bool) -> Batch {
        let own = &self.loops[at];
        let mut batch = self.batch(at, Pass::Last, 0, is_strict);
        // These visits may see what a later loop has written.
        let sees = own.sees_writes_sql(&self.loops[at + 1..]);
        let sees = self.last().has_successor.then(|| "1".to_owned()).or(sees);
        let note = sees.map(|sees| format!("{} AND {sees}", own.cursor.miss_pending_sql()));
        batch.before.splice(..0, note);
        batch
    }

    /// See [`Loop::exchange`].
    pub(super) fn exchange(
        &mut self,
        at: usize,
        kind: Kind,
        batch: Batch,
        guard: Guard<'_>,
    ) -> Result<(Visited, Report), Failure> {
        let (reached, later) = self.loops.split_at_mut(at + 1);
        reached[at].exchange(kind, batch, later, guard)
    }

    /// Has one batch run for each of the first `count` loops that has rows to visit.
    pub(super) fn catch_up(
        &mut self,
        conn: &Connection,
        count: usize,
        is_strict: bool,
    ) -> Result<(), Failure> {
        for at in 0..count {
            if holds(conn, &self.loops[at].cursor.pending_sql())? {
                let batch = self.batch(at, Pass::Both, self.loops[at].batch_rows, is_strict);
                self.exchange(at, Answer::Revisit, batch, &mut |_| Ok(()))?;
                self.loops[at].has_revisited = true;
            }
        }
        Ok(())
    }

    /// What keeps the later migrations from their switch. With `is_strict`, a missed write does.
    pub(super) fn awaited(&self, is_strict: bool) -> Awaited {
        let cursors = || self.loops.iter().map(|one| &one.cursor);
        let pending =
            cursors().map(Cursor::pending_sql).chain(is_strict.then(|| self.missed_sql()));
        Awaited {
            pending: format!("SELECT 1 WHERE {}", chain(pending, " OR ")),
            trigger_prefixes: cursors().map(Cursor::trigger_prefix).collect(),
            end_sql: cursors().map(Cursor::filled_sql).collect::<Vec<_>>().join(";"),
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
        let conn = db::open(path, db::Access::Read)?;
        while !is_over.load(Ordering::Relaxed) {
            let snapshot = conn.unchecked_transaction().doing(what)?;
            if self.first().cursor.is_filled(&snapshot)? {
                break;
            }
            if is_strict && holds(&snapshot, &self.missed_sql())? {
                return Ok(true);
            }
            let is_pending = snapshot.has(what, &awaited.pending, [])?;
            drop(snapshot);

            // The flag must be set before the look that leads to a batch.
            let was_announced = awaited.is_visiting.swap(is_pending, Ordering::SeqCst);
            if is_pending && was_announced {
                self.catch_up(&conn, self.loops.len(), is_strict)?;
                awaited.is_visiting.store(false, Ordering::SeqCst);
            }
            if !is_pending || was_announced {
                std::thread::sleep(LOOK_EVERY);
            }
        }
        Ok(false)
    }
}
