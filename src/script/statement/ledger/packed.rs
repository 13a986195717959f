//! Packs a finished file: moves what its tables hold into tables that all files share, and drops its own. Every
//! connection of the application parses the whole schema, so a long history must not add to it.
//!
//! # Tables (version 2 of the ledger)
//! - `_dotfill_packed_undo` and `_dotfill_packed_left`: `n`, then the columns of `_dotfill_undo_<n>` and `_dotfill_left_<n>`.
//! - `_dotfill_packed_rowids(n)` and `_dotfill_packed_indexed_rowids(n)`: a row with the rowid `-n`, unless the rows had
//!   been renumbered before.
//!
//! A packed file is only read, through [`Ledger::table`]. Whoever writes it unpacks it first. Its [notes](super::note)
//! stay in their own table.

use rusqlite::Connection;

use super::{Ledger, Records};
use crate::db::{DbError, Doing, Sql};

/// The most that one transaction moves: records or rows, and bytes of the undo log.
const ROWS_MAX: u64 = 20_000;
const BYTES_MAX: u64 = 1 << 20;

const WHAT: &str = "move the records of a finished file";

const CREATE: &str = "
CREATE TABLE IF NOT EXISTS _dotfill_packed_undo (n INTEGER, id INTEGER, position INTEGER, kind TEXT, \
  foreign_keys INTEGER, undone INTEGER, hash BLOB, data BLOB, PRIMARY KEY (n, id));
CREATE TABLE IF NOT EXISTS _dotfill_packed_left (n INTEGER, position INTEGER, line INTEGER, table_name TEXT, \
  key TEXT, reason TEXT, matches INTEGER, PRIMARY KEY (n, position, table_name, key)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS _dotfill_packed_rowids (n);
CREATE TABLE IF NOT EXISTS _dotfill_packed_indexed_rowids (n UNIQUE);";

/// The tables whose rows are kept, with their columns.
const KEPT: [(&str, &str); 2] = [
    ("undo", "id, position, kind, foreign_keys, undone, hash, data"),
    ("left", "position, line, table_name, key, reason, matches"),
];
const WITNESSES: [&str; 2] = ["rowids", "indexed_rowids"];

/// The shared tables.
pub(crate) const TABLES: [&str; 4] = [
    "_dotfill_packed_undo",
    "_dotfill_packed_left",
    "_dotfill_packed_rowids",
    "_dotfill_packed_indexed_rowids",
];

/// A subquery that reads like the table `what` of file `n`.
pub(crate) fn source(what: &str, n: i64) -> String {
    match KEPT.iter().find(|(name, _)| *name == what) {
        Some((_, columns)) => {
            format!("(SELECT {columns} FROM _dotfill_packed_{what} WHERE n = {n})")
        }
        None if WITNESSES.contains(&what) => {
            format!("(SELECT 2 AS rowid FROM _dotfill_packed_{what} WHERE rowid = -{n})")
        }
        None => "(SELECT NULL AS first, NULL AS position, NULL AS data WHERE 0)".to_owned(),
    }
}

impl Ledger {
    /// Whether the file tracks nothing any more, and has few enough records to move them in one short transaction.
    pub fn can_pack(&self, conn: &Connection) -> Result<bool, DbError> {
        if !self.stage.can_finish()
            || self.current().is_some()
            || self.has_former_rows_or_copies()
            || self.settings.follows
            || !self.write_logs.is_empty()
        {
            return Ok(false);
        }
        let [undo, left] = KEPT.map(|(name, _)| self.table(name));
        let sql = format!(
            "SELECT NOT EXISTS (SELECT 1 FROM {left} LIMIT 1 OFFSET {ROWS_MAX}) \
             AND NOT EXISTS (SELECT 1 FROM {undo} LIMIT 1 OFFSET {ROWS_MAX}) \
             AND (SELECT total(octet_length(data)) FROM {undo}) <= {BYTES_MAX}"
        );
        conn.value(WHAT, &sql, [])
    }

    pub(super) fn has_former_rows_or_copies(&self) -> bool {
        self.cutover().is_some_and(super::cutover::State::has_tables)
            || self.undo.way_back.is_some()
    }

    /// Packs the file. The caller holds a write transaction, and saves the ledger.
    pub fn pack(&mut self, conn: &Connection) -> Result<(), DbError> {
        self.copy_to_shared(conn, self.n)?;
        self.drop_tables(conn)?;
        self.drop_empty_notes(conn)?;
        self.finish(Records::Packed)
    }

    /// Copies its records into the shared tables, as those of file `n`.
    pub fn copy_to_shared(&self, conn: &Connection, n: i64) -> Result<(), DbError> {
        let kept = KEPT.map(|(name, columns)| {
            format!(
                "INSERT INTO _dotfill_packed_{name} SELECT {n}, {columns} FROM {};",
                self.table(name)
            )
        });
        let witnesses = WITNESSES.map(|name| {
            let own = self.table(name);
            format!("REPLACE INTO _dotfill_packed_{name} (rowid, n) SELECT -{n}, {n} FROM {own} WHERE rowid = 2;")
        });
        conn.execute_batch(&[CREATE, &kept.concat(), &witnesses.concat()].concat()).doing(WHAT)
    }

    /// Gives a packed file its own tables again. The caller holds a write transaction.
    pub fn unpack(&mut self, conn: &Connection) -> Result<(), DbError> {
        self.unpack_into(conn, "main")
    }

    /// The same in any `schema`. If that is `temp`, the caller packs the file again before it commits.
    pub fn unpack_into(&mut self, conn: &Connection, schema: &str) -> Result<(), DbError> {
        let packed = self.clone();
        self.reopen();
        self.create_tables_in(conn, schema)?;
        let kept = KEPT.map(|(name, columns)| {
            format!(
                "INSERT INTO {} ({columns}) SELECT * FROM {};",
                self.table(name),
                packed.table(name)
            )
        });
        let witnesses = WITNESSES.map(|name| {
            format!("DELETE FROM {} WHERE NOT EXISTS {};", self.table(name), packed.table(name))
        });
        conn.execute_batch(&[kept.concat(), witnesses.concat()].concat()).doing(WHAT)?;
        packed.drop_records(conn)?;
        self.save(conn)
    }
}

/// Deletes the rows of file `n` from the shared tables.
pub(crate) fn remove(conn: &Connection, n: i64) -> Result<(), DbError> {
    conn.execute_batch(CREATE).doing(WHAT)?;
    conn.execute_batch(&TABLES.map(|table| format!("DELETE FROM {table} WHERE n = {n};")).concat())
        .doing(WHAT)
}
