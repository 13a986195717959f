//! The key and a hash of every row of some tables, in a temporary file.
//!
//! Each row is the length of its key plus 1, the key as [`key_of`] gives it, the distance from the previous rowid, and
//! the hash in 8 bytes. The other numbers are LEB128. A 0 ends each table. Where only the cells of an image count, the
//! key is that of the notes, the rowid is 0, and the hash is that of the image.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::sync::atomic::AtomicBool;

use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::baseline::{check_continues, open_tree};
use super::cells::{ABSENT, hash_image, key_in_image};
use super::notes::{ChangedRows, key_of};
use super::{LoggedTable, WHAT};
use crate::db::{self, DbError};
use crate::job::error::Result;
use crate::pages::{Format, walk};

const BUFFER_BYTES: usize = 64 << 10;

pub(super) struct Digests(BufReader<File>);

#[derive(Default)]
struct Row {
    rowid: i64,
    key: Vec<u8>,
    hash: u64,
}

impl Digests {
    /// Reads the `tables` in the snapshot of `conn`.
    pub fn write(
        conn: &Connection,
        format: Format,
        tables: &[LoggedTable],
        leave: &AtomicBool,
    ) -> Result<Self> {
        let file = tempfile::tempfile_in(db::scratch::folder()).map_err(failed)?;
        let mut file = BufWriter::with_capacity(BUFFER_BYTES, file);
        for logged in tables {
            let (mut previous, mut bytes) = (0_i64, Vec::new());
            scan((conn, format), logged, leave, &mut |Row { rowid, key, hash }| {
                bytes.clear();
                push_number(key.len() as u64 + 1, &mut bytes);
                bytes.extend(key);
                push_number(rowid.wrapping_sub(previous).cast_unsigned(), &mut bytes);
                bytes.extend(hash.to_le_bytes());
                previous = rowid;
                file.write_all(&bytes).map_err(failed)
            })?;
            file.write_all(&[0]).map_err(failed)?;
        }
        let mut file = file.into_inner().map_err(|error| failed(error.into_error()))?;
        file.rewind().map_err(failed)?;
        Ok(Self(BufReader::with_capacity(BUFFER_BYTES, file)))
    }

    /// Adds the rows to `changed` in which the next table differs from its present b-tree.
    pub fn compare_next(
        &mut self,
        present: (&Connection, Format),
        logged: &LoggedTable,
        leave: &AtomicBool,
        changed: &mut ChangedRows<'_>,
    ) -> Result<()> {
        // Both sides have one order, but only `SQLite` knows it. So rows without a match wait, by their hashes.
        let (mut only_old, mut only_new) = (HashMap::new(), HashMap::new());
        let mut next = self.read_row(0)?;
        scan(present, logged, leave, &mut |Row { rowid, key, hash }| {
            loop {
                let is_next = next.as_ref().is_some_and(|old| old.hash == hash);
                if !is_next && only_old.remove(&hash).is_some() {
                    return Ok(());
                }
                let Some(old) = next.take() else {
                    return changed.add(rowid, &key, ABSENT);
                };
                next = self.read_row(old.rowid)?;
                if is_next {
                    return Ok(());
                }
                if only_new.remove(&old.hash).is_none() {
                    only_old.insert(old.hash, (old.rowid, old.key));
                    only_new.insert(hash, (rowid, key));
                    return Ok(());
                }
            }
        })?;
        while let Some(old) = next {
            next = self.read_row(old.rowid)?;
            if only_new.remove(&old.hash).is_none() {
                changed.add(old.rowid, &old.key, old.hash.cast_signed())?;
            }
        }
        for (hash, (rowid, key)) in only_old {
            changed.add(rowid, &key, hash.cast_signed())?;
        }
        Ok(only_new.values().try_for_each(|(rowid, key)| changed.add(*rowid, key, ABSENT))?)
    }

    /// The row after the one with the `previous` rowid; `None` at the end of a table.
    fn read_row(&mut self, previous: i64) -> Result<Option<Row>, DbError> {
        let mut read = || {
            let Some(length) = read_number(&mut self.0)?.checked_sub(1) else { return Ok(None) };
            let (mut row, mut hash) = (Row::default(), [0; 8]);
            if length > 0 {
                self.0.by_ref().take(length).read_to_end(&mut row.key)?;
            }
            row.rowid = previous.wrapping_add(read_number(&mut self.0)?.cast_signed());
            self.0.read_exact(&mut hash)?;
            Ok(Some(Row { hash: u64::from_le_bytes(hash), ..row }))
        };
        read().map_err(failed)
    }
}

/// Visits all rows of a table in its order, in the snapshot of `conn`.
fn scan(
    (conn, format): (&Connection, Format),
    logged: &LoggedTable,
    leave: &AtomicBool,
    visit: &mut dyn FnMut(Row) -> Result<(), DbError>,
) -> Result<()> {
    let table = &logged.table;
    if logged.log_name().is_some() {
        let (mut pages, root) = open_tree(conn, logged, leave)?;
        return Ok(walk(&mut pages, format, root, i64::MIN..=i64::MAX, &mut |rowid, record| {
            visit(Row { rowid, key: key_of(table, record), hash: hash_row(rowid, record) })
        })?);
    }
    // A record lacks the columns that were added after its last write, so only `SQLite` knows its cells.
    let (image, name, order) = (logged.image_sql(), table.sql(), table.scan.order());
    let sql = format!("SELECT {image} FROM main.{name} NOT INDEXED ORDER BY {order}");
    let mut visited = Ok(());
    db::each_row(conn, (WHAT, &sql), [], &mut |row| {
        let (key, hash) = (key_in_image(logged, row)?, hash_image(row)?.cast_unsigned());
        visited = check_continues(leave).and_then(|()| visit(Row { rowid: 0, key, hash }));
        Ok(visited.is_ok())
    })?;
    Ok(visited?)
}

fn hash_row(rowid: i64, record: &[u8]) -> u64 {
    // The hash of a short record is weak against a change of its seed, so the rowid is mixed first.
    xxh3_64_with_seed(record, xxh3_64_with_seed(&rowid.to_le_bytes(), 0))
}

fn push_number(mut number: u64, bytes: &mut Vec<u8>) {
    while number >= 0x80 {
        bytes.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    bytes.push(number.to_le_bytes()[0]);
}

fn read_number(file: &mut impl BufRead) -> io::Result<u64> {
    let (mut number, mut byte) = (0, [0]);
    for shift in (0..u64::BITS).step_by(7) {
        file.read_exact(&mut byte)?;
        number |= u64::from(byte[0] & 0x7f) << shift;
        if byte[0] < 0x80 {
            break;
        }
    }
    Ok(number)
}

fn failed(error: io::Error) -> DbError {
    let source = rusqlite::Error::ToSqlConversionFailure(error.into());
    DbError::Sql { doing: format!("use a temporary file to {WHAT}"), source }
}
