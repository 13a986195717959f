//! Collects the changed rows of a table, and keeps what the caller has noted in a private database.

use std::cell::Cell;
use std::collections::{BTreeMap, btree_map};

use rusqlite::types::ValueRef;
use rusqlite::{Connection, Transaction};

use super::states::State;
use super::{Log, LoggedTable, WHAT, cells, images, values};
use crate::db::{self, Datum, DbError, Doing, KeyKind, Sql, Table, record};
use crate::pages::TreeChange;

/// [`images`] uses `history`, and [`cells`] the other tables. In `rows`, `hash` is that of a row when it was last noted.
/// For an index, there are also the hashes of the `former` images of each row, and of those whose entries are `removed`.
const SCHEMA: &str = "PRAGMA cache_size = -2048;
    CREATE TABLE history (tbl, key, turn, marks, hash, read_hash, linking, PRIMARY KEY (tbl, key, turn)) WITHOUT ROWID;
    CREATE TABLE rows (tbl, key, hash, PRIMARY KEY (tbl, key)) WITHOUT ROWID;
    CREATE TABLE former (tbl, hash, key, PRIMARY KEY (tbl, key, hash)) WITHOUT ROWID;
    CREATE TABLE removed (tbl, hash, PRIMARY KEY (tbl, hash)) WITHOUT ROWID";

/// What has left the logs since the baseline.
pub(super) struct Notes {
    conn: Connection,
    /// How often images were noted.
    turns: Cell<i64>,
}

/// The keys of changed rows, each with its state in the baseline if it existed then.
pub(super) type Formers = BTreeMap<Vec<u8>, Option<State>>;

/// A table with its number.
pub(super) type Numbered<'t> = (usize, &'t LoggedTable);

impl Notes {
    pub fn new() -> Result<Self, DbError> {
        let conn = db::open_private("").doing(WHAT)?;
        conn.execute_batch(SCHEMA).doing(WHAT)?;
        Ok(Self { conn, turns: Cell::new(0) })
    }

    pub fn begin(&self) -> Result<Transaction<'_>, DbError> {
        self.conn.unchecked_transaction().doing(WHAT)
    }

    /// Forgets the images of table number `at`.
    pub fn clear(&self, at: usize) -> Result<(), DbError> {
        self.conn.run(WHAT, "DELETE FROM history WHERE tbl = ?1", [at]).map(drop)
    }

    /// See [`super::UnloggedWrites::note`].
    pub fn note(
        &self,
        conn: &Connection,
        table: Numbered<'_>,
        images: &str,
    ) -> Result<(), DbError> {
        let notes = self.begin()?;
        self.turns.update(|turns| turns + 1);
        images::note(&notes, conn, table, (self.turns.get(), images))?;
        notes.commit().doing(WHAT)
    }
}

/// The rows of one table that differ from the baseline. It leaves the notes as they were, unless
/// [`Self::keep_cells`] ends it.
pub(super) struct ChangedRows<'c> {
    notes: Transaction<'c>,
    conn: &'c Connection,
    table: Numbered<'c>,
    encoding: String,
    /// Only for a table with a log. Otherwise the rows are in the notes.
    formers: Formers,
}

impl<'c> ChangedRows<'c> {
    /// `conn` sees the present rows.
    pub fn begin(
        notes: &'c Notes,
        conn: &'c Connection,
        table: Numbered<'c>,
    ) -> Result<Self, DbError> {
        let (encoding, formers) = (conn.setting("encoding")?, Formers::new());
        Ok(Self { notes: notes.begin()?, conn, table, encoding, formers })
    }

    /// Adds the row at `key`. `former` is its state in the baseline. The same row may also be added without that.
    pub fn add(&mut self, key: Vec<u8>, former: Option<State>) -> Result<(), DbError> {
        if let Log::None | Log::OldCells = self.table.1.log {
            let hash = former.map_or(cells::ABSENT, |state| state.hash);
            return cells::add_changed(&self.notes, self.table, &key, hash);
        }
        let known = self.formers.entry(key).or_default();
        *known = known.take().or(former);
        Ok(())
    }

    /// Adds the rows of `change`. `old` sees the baseline.
    pub fn add_all(&mut self, change: &TreeChange, old: &Connection) -> Result<(), DbError> {
        let logged = self.table.1;
        for (rowid, record) in &change.rows {
            let key = self.encode(*rowid, &key_of(&logged.table, record));
            if let Log::None | Log::OldCells = logged.log {
                let former = cells::read_row(old, logged, &key)?.1;
                if former != cells::read_row(self.conn, logged, &key)?.1 {
                    cells::add_changed(&self.notes, self.table, &key, former)?;
                }
            } else if let btree_map::Entry::Vacant(entry) = self.formers.entry(key) {
                let former = logged.read_state(old, entry.key())?;
                entry.insert(former);
            }
        }
        Ok(())
    }

    /// The images that the log lacks, or else the keys of the rows that the caller must be told of. `log_end` is the
    /// result of [`values::read_end`] in the baseline.
    pub fn find_missing(&self, log_end: i64) -> Result<Vec<Vec<Datum>>, DbError> {
        let Self { notes, conn, table, formers, .. } = self;
        match &table.1.log {
            Log::Images { name, .. } => images::find_missing(notes, conn, *table, name, formers),
            Log::Values { name, images } => {
                let entries = format!("SELECT {images} FROM main.{name} WHERE rowid > ?1");
                values::find_unexplained(conn, table.1, (&entries, log_end), formers)
            }
            Log::None | Log::OldCells => cells::settle(notes, conn, *table),
        }
    }

    /// Ends a sweep. A row whose watched cells have changed stays in the notes, because the new baseline has those.
    pub fn keep_cells(self) -> Result<(), DbError> {
        self.notes.commit().doing(WHAT)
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
        let (bytes, unit): (_, fn([u8; 2]) -> u16) = match (value, self.encoding.as_str()) {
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
#[expect(clippy::cast_possible_truncation, reason = "the real is whole, and small enough")]
pub(super) fn push_key_value(value: ValueRef<'_>, key: &mut Vec<u8>) {
    let value = match value {
        ValueRef::Real(real) if real.fract() == 0.0 && real.abs() < 9e18 => {
            ValueRef::Integer(real as i64)
        }
        other => other,
    };
    db::encode(value, key);
}

pub(super) fn decode(values: &[u8]) -> Vec<Datum> {
    db::decode_all(values).map(Datum::from).collect()
}

pub(super) fn select_row(table: &Table, columns: &str) -> String {
    format!("SELECT {columns} FROM main.{} WHERE {}", table.sql(), table.scan.is_at())
}
