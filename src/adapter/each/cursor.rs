//! The cursor of a loop, and the conditions that tell which rows it has yet to visit.
//!
//! # Tables (version 3)
//! They have the names that `forget` removes for change `n`, and the key's columns. `notes.rs` has more.
//! - `_dotfill_frontier_<n>`: the last key that the loop has passed.
//! - `_dotfill_reship_<n>`: the keys of the running batch. It is empty at every commit, so a trigger
//!   that finds a row there has been fired by the loop's function, or for rowid 0 by a later loop's.
//! - `_dotfill_dirty_<n>`: rows that the application has written behind the cursor.
//! - `_dotfill_user_<n>`: rows ahead of the cursor that the first pass skips: the function has
//!   inserted them, or they were visited under another key.
//! - `_dotfill_refused_<n>`, up to version 2: the keys of repeated batches of which the query has
//!   omitted a row.
//!
//! Each batch reads the cursor under the write lock, so even two processes visit no row twice.

mod batch;
mod open;
mod report;
mod triggers;

use rusqlite::Connection;

pub(super) use self::batch::Pass;
pub(super) use self::report::Report;
use super::notes::{Fact, Miss, Notes, key_text, name_text};
use crate::db::keys::{same, side_keys};
use crate::db::quote::{list, literals};
use crate::db::{self, DbError, Sql, Table};
use crate::job::state::{self, ChangeRow};

const FRONTIER: &str = "frontier";
const BATCH: &str = "reship";
const DIRTY: &str = "dirty";
const SKIPPED: &str = "user";

pub(super) struct Cursor {
    /// As it was at the start of this command.
    pub change: ChangeRow,
    pub table: Table,
    pub notes: Notes,
    alias: String,
    adapter_key: Option<u64>,
    pub is_repeatable: bool,
}

impl Cursor {
    /// The condition that the function's result is outdated, and that no visit of single rows helps.
    pub fn missed_sql(&self) -> String {
        format!(
            "(EXISTS (SELECT 1 FROM {}) OR {} OR NOT {} AND EXISTS (SELECT 1 FROM {}))",
            self.notes.missed,
            self.notes.has(Fact::Undoing),
            self.follows_rows(),
            self.existing(DIRTY)
        )
    }

    fn follows_rows(&self) -> String {
        if self.is_repeatable { self.notes.follows_rows() } else { "0".to_owned() }
    }

    /// The query for the keys of the dirty rows, as the notes have them.
    pub fn dirty_keys_sql(&self) -> String {
        format!("SELECT {} FROM {}", self.side_key(), self.existing(DIRTY))
    }

    /// The key in a row of a side table, as the notes have it.
    fn side_key(&self) -> String {
        literals(side_keys(&self.table))
    }

    /// The condition that a row is dirty, or ahead of the cursor.
    pub fn pending_sql(&self) -> String {
        format!("(EXISTS (SELECT 1 FROM {}) OR {})", self.existing(DIRTY), self.ahead_sql())
    }

    /// The condition that a row is ahead of the cursor.
    pub fn ahead_sql(&self) -> String {
        format!(
            "CASE WHEN EXISTS (SELECT 1 FROM {}) THEN EXISTS ({}) ELSE EXISTS ({}) END",
            self.side(FRONTIER),
            self.ahead(false),
            self.ahead(true)
        )
    }

    /// Notes the rows that the loop has yet to visit as missed.
    pub fn miss_pending_sql(&self) -> String {
        format!(
            "{} FROM {} AS t WHERE {} AND ({} OR NOT {})",
            self.notes.miss(&name_text(&self.table), &key_text(&self.table, "t"), Miss::Visited),
            self.table.sql(),
            self.pending_sql(),
            self.has(DIRTY, "t"),
            self.is_passed("t")
        )
    }

    /// Puts the cursor before the first row, and empties the notes. The undo log must be empty.
    pub fn reset_sql(&self) -> String {
        let emptied =
            [FRONTIER, DIRTY, SKIPPED].map(|kind| format!("DELETE FROM {};", self.side(kind)));
        format!(
            "{} DELETE FROM {}; DELETE FROM {} WHERE name IN ('{}', '{}'); \
             UPDATE _dotfill_changes SET filled = 0, rows_passed = 0, rows_written = 0 WHERE n = {}",
            emptied.concat(),
            self.notes.missed,
            self.notes.facts,
            Fact::Undoing.as_str(),
            Fact::Ended.as_str(),
            self.change.n
        )
    }

    pub fn filled_sql(&self) -> String {
        format!("UPDATE _dotfill_changes SET filled = 1 WHERE n = {}", self.change.n)
    }

    pub fn is_filled(&self, conn: &Connection) -> Result<bool, DbError> {
        let sql = "SELECT 1 FROM _dotfill_changes WHERE n = ?1 AND NOT filled";
        Ok(!db::has_table(conn, "_dotfill_changes")?
            || !conn.has("read a loop", sql, [self.change.n])?)
    }

    /// The condition that the first pass will not visit `row`.
    pub fn is_passed(&self, row: &str) -> String {
        format!(
            "(EXISTS (SELECT 1 FROM {} WHERE ({}) >= ({})) OR {})",
            self.side(FRONTIER),
            list(side_keys(&self.table)),
            list(self.table.keys_of(row)),
            self.has(SKIPPED, row)
        )
    }

    pub fn is_in_batch(&self, row: &str) -> String {
        self.has(BATCH, row)
    }

    fn side(&self, kind: &str) -> String {
        state::side_table(kind, self.change.n)
    }

    /// The key of `row`, compared as the primary key compares it.
    fn key(&self, row: &str) -> Vec<String> {
        let collations = self.table.key.iter().map(|key| self.table.collate(key));
        self.table.keys_of(row).into_iter().zip(collations).map(|(key, how)| key + &how).collect()
    }

    /// The condition that a side table has the key of `row`.
    fn has(&self, kind: &str, row: &str) -> String {
        let matches = same(&side_keys(&self.table), &self.table.keys_of(row));
        format!("EXISTS (SELECT 1 FROM {} WHERE {matches})", self.side(kind))
    }

    /// The keys ahead of the cursor, in order. Before the first batch there is no cursor to seek.
    fn ahead(&self, is_start: bool) -> String {
        let (key, frontier) = (list(self.key("t")), self.side(FRONTIER));
        let bound = if is_start {
            format!("NOT EXISTS (SELECT 1 FROM {frontier})")
        } else {
            // SQLite seeks a row value only if its columns have no COLLATE.
            let last = side_keys(&self.table).into_iter().zip(&self.table.key);
            let last = last.map(|(name, key)| {
                format!("(SELECT {name} FROM {frontier}){}", self.table.collate(key))
            });
            format!("({}) > ({})", list(self.table.keys_of("t")), list(last))
        };
        format!(
            "SELECT {key} FROM {} AS t WHERE {bound} AND NOT {} ORDER BY {key}",
            self.table.sql(),
            self.has(SKIPPED, "t")
        )
    }

    pub fn has_rows_ahead(&self, conn: &Connection, count: u64) -> Result<bool, DbError> {
        conn.has("look for new rows", &format!("{} LIMIT 1 OFFSET ?1", self.ahead(false)), [count])
    }

    /// The keys of a side table whose rows still exist, as the end of a query.
    fn existing(&self, kind: &str) -> String {
        let keys: Vec<_> = side_keys(&self.table).iter().map(|name| format!("s.{name}")).collect();
        let matches = same(&keys, &self.table.keys_of("t"));
        format!(
            "{} AS s WHERE EXISTS (SELECT 1 FROM {} AS t WHERE {matches})",
            self.side(kind),
            self.table.sql()
        )
    }
}
