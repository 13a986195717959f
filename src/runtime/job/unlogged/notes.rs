//! Collects the changed rows of a table in a private database, which also has what the caller has noted. So the memory of a
//! watch does not grow with the rows that were written.

use std::cell::Cell;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, Transaction};

use super::states::State;
use super::{Log, LoggedTable, WHAT, cells, images, values};
use crate::db::{self, Datum, DbError, Doing, KeyKind, Sql, Table, record};
use crate::pages::TreeChange;

/// During a step, `changed` has the changed rows of one table with their former states, and `images` the new entries of
/// its log. `found` has the images or the keys that the steps have left to report.
///
/// [`cells`] uses the other tables. In `rows`, `hash` is that of a row when it was last noted. For an index, there are also
/// the hashes of the `former` images of each row, and of those whose entries are `removed`.
const SCHEMA: &str = "PRAGMA cache_size = -2048;
    CREATE TABLE changed (key PRIMARY KEY, hash, read_hash, linking) WITHOUT ROWID;
    CREATE TABLE images (key, linking, mark, PRIMARY KEY (key, linking)) WITHOUT ROWID;
    CREATE TABLE found (tbl, image, PRIMARY KEY (tbl, image)) WITHOUT ROWID;
    CREATE TABLE rows (tbl, key, hash, PRIMARY KEY (tbl, key)) WITHOUT ROWID;
    CREATE TABLE former (tbl, hash, key, PRIMARY KEY (tbl, key, hash)) WITHOUT ROWID;
    CREATE TABLE removed (tbl, hash, PRIMARY KEY (tbl, hash)) WITHOUT ROWID";

pub(super) struct Notes {
    pub conn: Connection,
    /// That of the application's database.
    encoding: String,
    /// For each table with a log, the rowid of the last entry that cannot explain a later change.
    pub log_ends: Vec<Cell<i64>>,
}

/// A table with its number.
pub(super) type Numbered<'t> = (usize, &'t LoggedTable);

/// Gets the key of a changed row, its state in the baseline, and its present one. A row without a state does not exist.
pub(super) type Visit<'v> = &'v mut dyn FnMut(&[u8], [Option<State>; 2]) -> Result<(), DbError>;

impl Notes {
    /// The notes for so many `tables` of the database of `live`.
    pub fn new(live: &Connection, tables: usize) -> Result<Self, DbError> {
        let conn = db::open_private("").doing(WHAT)?;
        conn.execute_batch(SCHEMA).doing(WHAT)?;
        Ok(Self { conn, encoding: live.setting("encoding")?, log_ends: vec![Cell::new(0); tables] })
    }

    pub fn begin(&self) -> Result<Transaction<'_>, DbError> {
        self.conn.unchecked_transaction().doing(WHAT)
    }

    /// Records the end of a table's log as `conn` sees it, if the table has one.
    pub fn pass_log(&self, conn: &Connection, (at, logged): Numbered<'_>) -> Result<(), DbError> {
        let (name, id) = match &logged.log {
            Log::Images { name, id, .. } => (name, *id),
            Log::Values { name, .. } => (name, "rowid"),
            Log::None | Log::OldCells | Log::Judged { .. } => return Ok(()),
        };
        let sql = format!("SELECT coalesce(max({id}), 0) FROM main.{name}");
        conn.value(WHAT, &sql, []).map(|end| self.log_ends[at].set(end))
    }
}

/// The rows of one table that differ from the baseline. The notes must be in a transaction.
pub(super) struct ChangedRows<'c> {
    pub notes: &'c Notes,
    /// It sees the present rows.
    pub conn: &'c Connection,
    pub table: Numbered<'c>,
    /// Whether the table `changed` has a row.
    has_rows: bool,
}

impl<'c> ChangedRows<'c> {
    pub fn begin(notes: &'c Notes, conn: &'c Connection, table: Numbered<'c>) -> Self {
        Self { notes, conn, table, has_rows: false }
    }

    /// Adds the row at `key`. `former` is its state in the baseline. The same row may also be added without that.
    pub fn add(&mut self, key: &[u8], former: Option<State>) -> Result<(), DbError> {
        if let Log::None | Log::OldCells = self.table.1.log {
            let hash = former.map_or(cells::ABSENT, |state| state.hash);
            return cells::add_changed(&self.notes.conn, self.table, key, hash);
        }
        self.has_rows = true;
        match former {
            None => {
                self.notes.conn.run(WHAT, "INSERT OR IGNORE INTO changed (key) VALUES (?1)", [key])
            }
            Some(State { hash, read_hash, linking }) => {
                let sql = "REPLACE INTO changed VALUES (?1, ?2, ?3, ?4)";
                self.notes.conn.run(WHAT, sql, (key, hash, read_hash, linking))
            }
        }
        .map(drop)
    }

    /// Adds the rows of `change`. `old` sees the baseline.
    pub fn add_all(&mut self, change: &TreeChange, old: &Connection) -> Result<(), DbError> {
        let logged = self.table.1;
        for (rowid, record) in &change.rows {
            let key = self.encode(*rowid, &key_of(&logged.table, record));
            if let Log::None | Log::OldCells = logged.log {
                let former = cells::read_row(old, logged, &key)?.1;
                if former != cells::read_row(self.conn, logged, &key)?.1 {
                    cells::add_changed(&self.notes.conn, self.table, &key, former)?;
                }
            } else {
                self.add(&key, logged.read_state(old, &key)?)?;
            }
        }
        Ok(())
    }

    /// Adds those rows to `found` that the table's log does not explain. Rows that must be noted are in `rows` already.
    pub fn finish(self) -> Result<(), DbError> {
        match &self.table.1.log {
            Log::Values { name, images } => {
                let entries = format!("SELECT {images} FROM main.{name} WHERE rowid > ?1");
                values::find_unexplained(&self, &entries)?;
            }
            Log::Images { name, id, .. } if self.has_rows => {
                images::find_missing(&self, name, id)?;
            }
            Log::Judged { .. } if self.has_rows => self.visit(&mut |key, [former, present]| {
                if former == present { Ok(()) } else { self.add_found(key) }
            })?,
            _ => return Ok(()),
        }
        self.notes.conn.run(WHAT, "DELETE FROM changed", []).map(drop)
    }

    pub fn log_end(&self) -> i64 {
        self.notes.log_ends[self.table.0].get()
    }

    /// Visits the rows that were added.
    pub fn visit(&self, visit: Visit<'_>) -> Result<(), DbError> {
        let (sql, mut visited) = ("SELECT key, hash, read_hash, linking FROM changed", Ok(()));
        db::each_row(&self.notes.conn, (WHAT, sql), [], &mut |row| {
            let (key, former) = (row.get_ref(0)?.as_blob()?, State::read(row, 1)?);
            let present = self.table.1.read_state(self.conn, key);
            visited = present.and_then(|present| visit(key, [former, present]));
            Ok(visited.is_ok())
        })?;
        visited
    }

    /// Keeps an encoded image or key for the next report.
    pub fn add_found(&self, image: &[u8]) -> Result<(), DbError> {
        let sql = "INSERT OR IGNORE INTO found VALUES (?1, ?2)";
        self.notes.conn.run(WHAT, sql, (self.table.0, image)).map(drop)
    }

    /// The key in the notes for a rowid, or for the result of [`key_of`].
    pub fn encode(&self, rowid: i64, key: &[u8]) -> Vec<u8> {
        let values: Vec<Datum> = match key {
            [] => vec![Datum::Integer(rowid)],
            _ => db::decode_all(key).map(|value| self.in_utf8(value)).collect(),
        };
        encode_key(&values)
    }

    fn in_utf8(&self, value: ValueRef<'_>) -> Datum {
        let (bytes, unit): (_, fn([u8; 2]) -> u16) = match (value, self.notes.encoding.as_str()) {
            (ValueRef::Text(bytes), "UTF-16le") => (bytes, u16::from_le_bytes),
            (ValueRef::Text(bytes), "UTF-16be") => (bytes, u16::from_be_bytes),
            _ => return value.into(),
        };
        let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(unit).collect();
        Datum::Text(String::from_utf16_lossy(&units).into_bytes())
    }
}

/// The encoded key in a `record` of a table without rowids, with texts in the database's encoding; else nothing.
pub(super) fn key_of(table: &Table, record: &[u8]) -> Vec<u8> {
    let mut key = Vec::new();
    if table.key_kind == KeyKind::WithoutRowid {
        record::values(record)
            .take(table.scan.terms.len())
            .for_each(|value| db::encode(value, &mut key));
    }
    key
}

pub(super) fn encode_key(values: &[Datum]) -> Vec<u8> {
    let mut key = Vec::new();
    for value in values {
        push_key_value(value.as_ref(), &mut key);
    }
    key
}

/// Appends one value of a key. A record may have an integer in place of a whole real, so both get one encoding.
pub(super) fn push_key_value(value: ValueRef<'_>, key: &mut Vec<u8>) {
    db::encode(as_integer(value), key);
}

/// Turns a real into the integer that equals it, if there is one. Any other value stays.
#[expect(clippy::cast_possible_truncation, reason = "the real is whole, and within the range")]
#[must_use]
pub fn as_integer(value: ValueRef<'_>) -> ValueRef<'_> {
    let limit = 2_f64.powi(63);
    match value {
        ValueRef::Real(real) if real.fract() == 0.0 && (-limit..limit).contains(&real) => {
            ValueRef::Integer(real as i64)
        }
        other => other,
    }
}

pub(super) fn decode(values: &[u8]) -> Vec<Datum> {
    db::decode_all(values).map(Datum::from).collect()
}

pub(super) fn select_row(table: &Table, columns: &str) -> String {
    format!("SELECT {columns} FROM main.{} WHERE {}", table.sql(), table.scan.is_at())
}
