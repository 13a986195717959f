//! Blocks without keys, which `export --keys-of` of release 2026-11 wrote for one receiver.
//!
//! # Definitions
//! Such a block has the `bytes` of its first and its last key, and a BLAKE3 digest of the encoded keys
//! of all rows in between. If some of these rows have no value, a varint count of runs follows, and for
//! each run the number of rows with a value before it and the number of rows without one.
//!
//! # Invariants
//! A value is assigned to a key only if the receiver's keys in the range have the sender's digest.

use std::path::Path;

use rusqlite::params_from_iter;
use rusqlite::types::ValueRef;

use super::Result;
use crate::db::crdt::reader;
use crate::db::quote::list;
use crate::db::{Datum, DbError, Position, Range, Sql, Table, cells, encoded};
use crate::exchange::segment::cursor::Cursor;
use crate::exchange::segment::{CELL_BYTES, Column, DeltaError, ROWS_MAX, Shape};

/// What a block says about its keys.
pub(crate) struct Implied {
    /// The first key, then the last.
    bounds: Vec<Datum>,
    digest: [u8; 32],
    /// Whether each row of the range has a value, up to the last one that has none.
    has_value: Vec<bool>,
}

impl Implied {
    pub fn read(cursor: &mut Cursor<'_>, shape: &Shape, has_runs: bool) -> Result<Self> {
        let start = cursor.clone();
        let bounds = Position::decode(&[cursor.bytes()?, cursor.bytes()?].concat());
        let bounds = bounds.filter(|keys| keys.0.len() == 2 * shape.key.len());
        let bounds = bounds.ok_or_else(|| start.bad("a key does not fit its table"))?.0;
        let (digest, mut has_value) = (cursor.array()?, Vec::new());
        for _ in 0..if has_runs { cursor.count(ROWS_MAX)? } else { 0 } {
            for present in [true, false] {
                let rows = cursor.count(ROWS_MAX - has_value.len())?;
                has_value.extend(std::iter::repeat_n(present, rows));
            }
        }
        Ok(Self { bounds, digest, has_value })
    }

    /// The key columns of the block's `n` values.
    pub fn keys(
        &self,
        block: &mut Cursor<'_>,
        shape: &Shape,
        n: usize,
        receiver: Option<&Path>,
    ) -> Result<Vec<Column>> {
        block.charge(n * CELL_BYTES * shape.key.len())?;
        let mut columns = vec![Column::default(); shape.key.len()];
        let Some(db) = receiver else {
            for keys in &mut columns {
                (0..n).for_each(|_| keys.push(ValueRef::Null));
            }
            return Ok(columns);
        };
        let refuse = |problem| DeltaError::Place { place: block.file.to_owned(), problem };
        let rows = n + self.has_value.iter().filter(|has| !**has).count();
        let keys = self.select(db, shape, rows + 1);
        let keys =
            keys.map_err(|error| refuse(format!("needs the keys of this replica: {error}")))?;
        let mut hasher = blake3::Hasher::new_derive_key("dotfill 2026-11 implied keys v1");
        for key in &keys {
            hasher.update(&encoded(key));
        }
        if keys.len() != rows || self.has_value.len() > rows || hasher.finalize() != self.digest {
            return Err(refuse(format!(
                "was exported with --keys-of for a replica with other rows in table {}; export the \
                 deltas again",
                shape.table
            )));
        }
        let has_value = self.has_value.iter().chain(std::iter::repeat(&true));
        for (key, _) in keys.iter().zip(has_value).filter(|(_, has)| **has) {
            columns.iter_mut().zip(key).for_each(|(column, value)| column.push(value.as_ref()));
        }
        Ok(columns)
    }

    fn select(
        &self,
        db: &Path,
        shape: &Shape,
        limit: usize,
    ) -> std::result::Result<Vec<Vec<Datum>>, DbError> {
        let conn = reader(db)?;
        let mut table = Table::read(&conn, &shape.table)?;
        table.walk_by_key();
        let (first, last) = self.bounds.split_at(shape.key.len());
        let select = |condition: String| {
            let (keys, order) = (list(table.keys()), table.scan.order());
            format!(
                "SELECT {keys} FROM {} WHERE {condition} ORDER BY {order} LIMIT {limit}",
                table.sql()
            )
        };
        let after = Some(Position(first.to_vec()));
        let rest =
            select(table.scan.within(&Range { after, through: Position(last.to_vec()), rows: 0 }));
        let what = "read the keys of a range";
        let mut keys =
            conn.all(what, &select(table.scan.is_at()), params_from_iter(first), cells)?;
        keys.extend(conn.all(what, &rest, params_from_iter(&self.bounds), cells)?);
        Ok(keys)
    }
}
