//! Decides whether the log explains each changed row. The rows and their images are kept in a private database.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, Transaction, params_from_iter};

use super::{LoggedTable, WHAT, cells};
use crate::db::quote::{ident, list};
use crate::db::{self, Datum, DbError, Doing, KeyKind, Sql, Table, record};
use crate::pages::TreeChange;

/// `hash` is that of a row when it was last noted. Only the images of tables with linking columns are kept.
/// [`cells`] uses `rows` too. For an index it keeps the hashes of the `former` images of each row, and of those whose
/// entries are `removed`.
const SCHEMA: &str = "PRAGMA cache_size = -2048;
    CREATE TABLE rows (tbl, key, hash, is_pending, PRIMARY KEY (tbl, key)) WITHOUT ROWID;
    CREATE TABLE images (tbl, key, image, PRIMARY KEY (tbl, key, image)) WITHOUT ROWID;
    CREATE TABLE former (tbl, hash, key, PRIMARY KEY (tbl, key, hash)) WITHOUT ROWID;
    CREATE TABLE removed (tbl, hash, PRIMARY KEY (tbl, hash)) WITHOUT ROWID";

/// What has left the logs since the baseline.
pub(super) struct Notes(Connection);

/// A table with its number.
pub(super) type Numbered<'t> = (usize, &'t LoggedTable);

impl Notes {
    pub fn new() -> Result<Self, DbError> {
        let conn = db::open_private("").doing(WHAT)?;
        conn.execute_batch(SCHEMA).doing(WHAT)?;
        Ok(Self(conn))
    }

    pub fn begin(&self) -> Result<Transaction<'_>, DbError> {
        self.0.unchecked_transaction().doing(WHAT)
    }

    /// Forgets the notes about table number `at`.
    pub fn clear(&self, at: usize) -> Result<(), DbError> {
        let sql = format!("DELETE FROM rows WHERE tbl = {at}; DELETE FROM images WHERE tbl = {at}");
        self.0.execute_batch(&sql).doing(WHAT)
    }

    /// See [`super::UnloggedWrites::note`].
    pub fn note(
        &self,
        conn: &Connection,
        table: Numbered<'_>,
        images: &str,
    ) -> Result<(), DbError> {
        let notes = self.begin()?;
        let mut keys = add_images(&notes, conn, table, images)?;
        keys.sort_unstable();
        keys.dedup();
        for key in keys {
            let row = (table.0, &key, hash_row(conn, &table.1.table, &key)?);
            notes.run(WHAT, "REPLACE INTO rows VALUES (?1, ?2, ?3, 0)", row)?;
        }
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
}

impl<'c> ChangedRows<'c> {
    /// `conn` sees the present rows.
    pub fn begin(
        notes: &'c Notes,
        conn: &'c Connection,
        table: Numbered<'c>,
    ) -> Result<Self, DbError> {
        Ok(Self { notes: notes.begin()?, conn, table, encoding: conn.setting("encoding")? })
    }

    /// Adds a row as the [digests](super::digests) name it. `former` is its hash in the baseline.
    pub fn add(&mut self, rowid: i64, key: &[u8], former: i64) -> Result<(), DbError> {
        if self.table.1.log_name().is_none() {
            return cells::add_changed(&self.notes, self.table, key, former);
        }
        let sql = "INSERT OR IGNORE INTO rows VALUES (?1, ?2, NULL, 0)";
        self.notes.run(WHAT, sql, (self.table.0, self.encode(rowid, key))).map(drop)
    }

    /// Adds the rows of `change`. `old` sees the baseline.
    pub fn add_all(&mut self, change: &TreeChange, old: &Connection) -> Result<(), DbError> {
        let logged = self.table.1;
        for (rowid, record) in &change.rows {
            let key = key_of(&logged.table, record);
            if logged.log_name().is_some() {
                self.add(*rowid, &key, cells::ABSENT)?;
                continue;
            }
            let key = self.encode(*rowid, &key);
            let former = cells::read_row(old, logged, &key)?.1;
            if former != cells::read_row(self.conn, logged, &key)?.1 {
                self.add(*rowid, &key, former)?;
            }
        }
        Ok(())
    }

    /// Ends a sweep. A row whose watched cells have changed stays in the notes, because the new baseline has those.
    pub fn keep_cells(self) -> Result<(), DbError> {
        if self.table.1.log_name().is_some() { Ok(()) } else { self.notes.commit().doing(WHAT) }
    }

    /// The key in the notes for a rowid, or for the result of [`key_of`].
    fn encode(&self, rowid: i64, key: &[u8]) -> Vec<u8> {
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

    /// The images that the log lacks. Returns `None` if they need the baseline's linking columns, and its snapshot,
    /// `old`, has ended.
    pub fn find_missing(
        &self,
        old: Option<&Connection>,
    ) -> Result<Option<Vec<Vec<Datum>>>, DbError> {
        let ((at, logged), conn) = (self.table, self.conn);
        let Some(log) = logged.log_name() else {
            return cells::settle(&self.notes, conn, self.table).map(Some);
        };
        let pending = format!("SELECT {} FROM main.{log}", logged.image_sql());
        for key in add_images(&self.notes, conn, self.table, &pending)? {
            let sql = "UPDATE rows SET is_pending = 1 WHERE tbl = ?1 AND key = ?2";
            self.notes.run(WHAT, sql, (at, key))?;
        }
        let (mut missing, mut last) = (Vec::new(), Vec::new());
        let next =
            "SELECT key, hash, is_pending FROM rows WHERE tbl = ?1 AND key > ?2 ORDER BY key";
        while let Some((key, noted, is_pending)) =
            self.notes.first(WHAT, next, (at, &last), |row| {
                <(Vec<u8>, Option<i64>, bool)>::try_from(row)
            })?
        {
            let is_logged = is_pending || noted == Some(hash_row(conn, &logged.table, &key)?);
            if logged.linking.is_empty() {
                missing.extend((!is_logged).then(|| decode(&key)));
            } else {
                let images = self.find_images(&key, old, is_logged)?;
                if old.is_none() && (!is_logged || !images.is_empty()) {
                    return Ok(None);
                }
                missing.extend(images);
            }
            last = key;
        }
        Ok(Some(missing))
    }

    /// All known images of a row; none if it `is_logged` with its former and its present linking columns.
    fn find_images(
        &self,
        key: &[u8],
        old: Option<&Connection>,
        mut is_logged: bool,
    ) -> Result<Vec<Vec<Datum>>, DbError> {
        let (at, logged) = self.table;
        let sql = select_row(&logged.table, &logged.image_sql());
        let mut images = Vec::new();
        for conn in old.into_iter().chain([self.conn]) {
            let Some(image) = conn.first(WHAT, &sql, params_from_iter(decode(key)), db::cells)?
            else {
                continue;
            };
            // A collation may have found the row under another spelling of its key.
            let own_key = encode_key(&image[..logged.table.scan.terms.len()]);
            let known = "SELECT 1 FROM images WHERE tbl = ?1 AND key = ?2 AND image = ?3";
            is_logged &= self.notes.has(WHAT, known, (at, own_key, db::encoded(&image)))?;
            images.push(image);
        }
        if is_logged {
            return Ok(Vec::new());
        }
        let noted = "SELECT image FROM images WHERE tbl = ?1 AND key = ?2";
        images.extend(
            self.notes.all(WHAT, noted, (at, key), |row| Ok(decode(row.get_ref(0)?.as_blob()?)))?,
        );
        images.dedup();
        Ok(images)
    }
}

/// Keeps the images that the query `images` returns. Returns their keys.
fn add_images(
    notes: &Connection,
    conn: &Connection,
    (at, logged): Numbered<'_>,
    images: &str,
) -> Result<Vec<Vec<u8>>, DbError> {
    conn.all(WHAT, images, [], |row| {
        let image = db::cells(row)?;
        let key = encode_key(&image[..logged.table.scan.terms.len()]);
        if !logged.linking.is_empty() {
            let mut insert =
                notes.prepare_cached("INSERT OR IGNORE INTO images VALUES (?1, ?2, ?3)")?;
            insert.execute((at, &key, db::encoded(&image)))?;
        }
        Ok(key)
    })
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

/// The hash of the row with this `key`, or 0 if there is none.
fn hash_row(conn: &Connection, table: &Table, key: &[u8]) -> Result<i64, DbError> {
    let sql = select_row(table, &list(table.stored_columns().map(|column| ident(&column.name))));
    let hash = conn.first(WHAT, &sql, params_from_iter(decode(key)), cells::hash_image)?;
    Ok(hash.unwrap_or(cells::ABSENT))
}
