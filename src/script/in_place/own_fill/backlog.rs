//! Lists the rows of one table that have *marks*, which record that the application has written them. The list needs
//! bounded memory, and is not stored: after a restart, the marks are searched again.

use std::collections::{HashSet, VecDeque};

use rusqlite::Connection;

use crate::db::{self, DbError, Range};
use crate::runner::conflicts::rules::RowStates;
use crate::statement::key::Key;

/// The most keys that are kept in memory. If more arrive, the marks are searched again later.
const KEYS_MAX: usize = 1 << 16;
/// The number of marks that are read at once when the table of marks is searched.
const STEP_ROWS: usize = 1024;

pub(super) struct Backlog<'m> {
    marks: &'m RowStates,
    queue: VecDeque<Key>,
    queued: HashSet<Key>,
    /// The range of marks that has not been searched yet, with an estimate of their number.
    unsearched: Option<Range>,
}

impl<'m> Backlog<'m> {
    pub fn new(conn: &Connection, marks: &'m RowStates) -> Result<Self, DbError> {
        let rows = db::count_rows(conn, &marks.write_log.marks())?;
        let unsearched = (rows > 0).then(|| Range { rows, ..Range::beyond(None) });
        Ok(Self { marks, queue: VecDeque::new(), queued: HashSet::new(), unsearched })
    }

    /// Estimates the number of rows that are left. The result is 0 only if no row is left.
    pub fn waiting(&self) -> u64 {
        self.queue.len() as u64 + self.unsearched.as_ref().map_or(0, |range| range.rows.max(1))
    }

    pub fn add(&mut self, key: Key) {
        if self.queued.contains(&key) {
            return;
        }
        if self.queue.len() < KEYS_MAX {
            self.queued.insert(key.clone());
            self.queue.push_back(key);
        } else {
            let rows = self.unsearched.as_ref().map_or(0, |range| range.rows) + 1;
            self.unsearched = Some(Range { rows, ..Range::beyond(None) });
        }
    }

    /// Returns the next key. If no key is in memory, this first searches some marks.
    pub fn take(&mut self, conn: &Connection) -> Result<Option<Key>, DbError> {
        if let Some(range) = self.unsearched.take_if(|_| self.queue.is_empty()) {
            self.search_marks(conn, &range)?;
        }
        Ok(self.queue.pop_front().inspect(|key| _ = self.queued.remove(key)))
    }

    fn search_marks(&mut self, conn: &Connection, range: &Range) -> Result<(), DbError> {
        let found = self.marks.within(conn, range, STEP_ROWS)?;
        self.unsearched = found.get(STEP_ROWS - 1).map(|(last, _)| Range {
            rows: range.rows.saturating_sub(STEP_ROWS as u64),
            ..Range::beyond(Some(last.position()))
        });
        for (key, _) in found {
            self.add(key);
        }
        Ok(())
    }
}
