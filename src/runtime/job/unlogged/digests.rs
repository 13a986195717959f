//! The key and the state of every row of some tables, in a temporary file.
//!
//! # Format
//! A cut-over may store this in the database. Each row begins with the length of its key plus 1, and that key. A 0 ends
//! each table. Lengths and distances are LEB128, and hashes have 8 bytes.
//!
//! | table | the key | what follows |
//! |---|---|---|
//! | one that [is read from its records](is_read_from_records) | as [`key_of`] gives it | the distance from the previous rowid, and the hash of the record |
//! | any other with a log of images | as in the notes | a 0, both hashes of the [`State`], and its linking cells after their length |
//! | any other | as in the notes | a 0, and the hash of the [`State`] |

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::sync::atomic::AtomicBool;

use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::baseline::{check_continues, open_tree};
use super::cells::key_in_image;
use super::notes::{ChangedRows, key_of};
use super::states::State;
use super::unmatched::{Side, Unmatched};
use super::{Log, LoggedTable, WHAT};
use crate::db::{self, DbError};
use crate::job::error::Result;
use crate::pages::{Format, walk};

const BUFFER_BYTES: usize = 64 << 10;

pub(super) struct Digests(BufReader<File>);

#[derive(Default)]
pub(super) struct Row {
    pub rowid: i64,
    pub key: Vec<u8>,
    pub state: State,
}

/// Whether one hash of each record is enough for `logged`. That is several times as fast as a query.
fn is_read_from_records(logged: &LoggedTable) -> bool {
    matches!(&logged.log, Log::Images { unread, .. } if unread.is_empty() && logged.linking.is_empty())
}

fn has_whole_states(logged: &LoggedTable) -> bool {
    logged.log_name().is_some() && !is_read_from_records(logged)
}

/// Writes the digests of `tables` in the snapshot of `conn`, and returns the file at its beginning. It fails soon after
/// `leave` is set.
pub fn write_digests(
    conn: &Connection,
    tables: &[LoggedTable],
    leave: &AtomicBool,
) -> Result<File> {
    let file = tempfile::tempfile_in(db::scratch::folder()).map_err(failed)?;
    let (mut file, format) = (BufWriter::with_capacity(BUFFER_BYTES, file), Format::of(conn)?);
    for logged in tables {
        let (mut previous, mut bytes, is_whole) = (0_i64, Vec::new(), has_whole_states(logged));
        scan((conn, format), logged, leave, &mut |Row { rowid, key, state }| {
            bytes.clear();
            push_number(key.len() as u64 + 1, &mut bytes);
            bytes.extend(key);
            push_number(rowid.wrapping_sub(previous).cast_unsigned(), &mut bytes);
            bytes.extend(state.hash.to_le_bytes());
            if is_whole {
                bytes.extend(state.read_hash.to_le_bytes());
                push_number(state.linking.len() as u64, &mut bytes);
                bytes.extend(state.linking);
            }
            previous = rowid;
            file.write_all(&bytes).map_err(failed)
        })?;
        file.write_all(&[0]).map_err(failed)?;
    }
    let mut file = file.into_inner().map_err(|error| failed(error.into_error()))?;
    file.rewind().map_err(failed)?;
    Ok(file)
}

impl Digests {
    /// Reads a `file` of [`write_digests`] from its beginning.
    pub fn open(mut file: File) -> Result<Self> {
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
        let (is_raw, is_whole) = (is_read_from_records(logged), has_whole_states(logged));
        // Both sides have one order, but only `SQLite` knows it. So rows without a match wait, by their hashes.
        let unmatched = Unmatched::new()?;
        let mut next = self.read_row(0, is_whole)?;
        scan(present, logged, leave, &mut |new| {
            loop {
                let is_next = next.as_ref().is_some_and(|old| old.state.hash == new.state.hash);
                if !is_next && unmatched.remove(Side::Former, new.state.hash)? {
                    return Ok(());
                }
                if let Some(old) = next.take() {
                    next = self.read_row(old.rowid, is_whole)?;
                    if is_next {
                        return Ok(());
                    }
                    if !unmatched.add(Side::Former, &old)? {
                        continue;
                    }
                }
                return unmatched.add(Side::Present, &new).map(drop);
            }
        })?;
        while let Some(old) = next {
            check_continues(leave)?;
            next = self.read_row(old.rowid, is_whole)?;
            unmatched.add(Side::Former, &old)?;
        }
        Ok(unmatched.finish(&mut |side, Row { rowid, key, state }| {
            check_continues(leave)?;
            let key = if is_raw { changed.encode(rowid, &key) } else { key };
            changed.add(&key, (side == Side::Former).then_some(state))
        })?)
    }

    /// The row after the one with the `previous` rowid; `None` at the end of a table.
    fn read_row(&mut self, previous: i64, is_whole: bool) -> Result<Option<Row>, DbError> {
        let mut read = || {
            let file = &mut self.0;
            let Some(length) = read_number(file)?.checked_sub(1) else { return Ok(None) };
            let key = read_bytes(file, length)?;
            let rowid = previous.wrapping_add(read_number(file)?.cast_signed());
            let mut state = State { hash: read_hash(file)?, ..State::default() };
            if is_whole {
                state.read_hash = read_hash(file)?;
                let length = read_number(file)?;
                state.linking = read_bytes(file, length)?;
            }
            Ok(Some(Row { rowid, key, state }))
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
    if is_read_from_records(logged) {
        let (mut pages, root) = open_tree(conn, logged, leave)?;
        return Ok(walk(&mut pages, format, root, i64::MIN..=i64::MAX, &mut |rowid, record| {
            // No state from a query equals this one, so such a row needs an image if its record has changed.
            let state = State { hash: hash_row(rowid, record).cast_signed(), ..State::default() };
            visit(Row { rowid, key: key_of(table, record), state })
        })?);
    }
    // A record lacks the columns that were added after its last write, so only `SQLite` knows its cells.
    let (cells, name, order) = (logged.state_sql(), table.sql(), table.scan.order());
    let sql = format!("SELECT {cells} FROM main.{name} NOT INDEXED ORDER BY {order}");
    let mut visited = Ok(());
    db::each_row(conn, (WHAT, &sql), [], &mut |row| {
        let (key, state) = (key_in_image(logged, row, 0)?, logged.state(row)?);
        visited = check_continues(leave).and_then(|()| visit(Row { rowid: 0, key, state }));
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

fn read_hash(file: &mut impl BufRead) -> io::Result<i64> {
    let mut bytes = [0; 8];
    file.read_exact(&mut bytes).map(|()| i64::from_le_bytes(bytes))
}

fn read_bytes(file: &mut impl BufRead, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if length > 0 {
        file.take(length).read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

fn failed(error: io::Error) -> DbError {
    let source = rusqlite::Error::ToSqlConversionFailure(error.into());
    DbError::Sql { doing: format!("use a temporary file to {WHAT}"), source }
}
