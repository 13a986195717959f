//! Reduces a row to the little that a watch must remember of it.

use rusqlite::{Connection, Row, params_from_iter};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::cells::{hash_image, key_in_image};
use super::notes::{decode, push_key_value, select_row};
use super::{Log, LoggedTable, WHAT};
use crate::db::quote::list;
use crate::db::{self, DbError, Sql};

/// The state of a row that exists.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct State {
    /// The hash of all watched cells.
    pub hash: i64,
    /// For [`Log::Images`]: the same without the unread cells, and the encoded linking cells.
    pub read_hash: i64,
    pub linking: Vec<u8>,
}

impl State {
    /// Reads the three fields from column `first` of `row` on. Returns `None` if they are NULL.
    pub fn read(row: &Row<'_>, first: usize) -> rusqlite::Result<Option<Self>> {
        let Some(hash) = row.get(first)? else { return Ok(None) };
        Ok(Some(Self { hash, read_hash: row.get(first + 1)?, linking: row.get(first + 2)? }))
    }
}

impl LoggedTable {
    /// The columns from which [`Self::state`] is computed, as SQL.
    pub(super) fn state_sql(&self) -> String {
        let Log::Images { read, unread, .. } = &self.log else { return self.image_sql() };
        list([self.image_sql()].into_iter().chain(read.iter().chain(unread).cloned()))
    }

    /// The number of columns in an image.
    pub(super) fn image_width(&self) -> usize {
        self.table.scan.terms.len() + self.linking.len()
    }

    /// The encoded linking cells of the image with which `row` begins.
    pub(super) fn linking_in_image(&self, row: &Row<'_>) -> rusqlite::Result<Vec<u8>> {
        let mut cells = Vec::new();
        for at in self.table.scan.terms.len()..self.image_width() {
            db::encode(row.get_ref(at)?, &mut cells);
        }
        Ok(cells)
    }

    /// The state of `row`, which has the columns of [`Self::state_sql`].
    pub(super) fn state(&self, row: &Row<'_>) -> rusqlite::Result<State> {
        let read = match &self.log {
            Log::Images { read, .. } => read,
            Log::Values { .. } => {
                return Ok(State { hash: self.add_up_image(row, 0)?, ..State::default() });
            }
            Log::None | Log::OldCells | Log::Judged { .. } => {
                return Ok(State { hash: hash_image(row)?, ..State::default() });
            }
        };
        let (mut cells, end) = (Vec::new(), self.image_width() + read.len());
        db::encode_row(row, end, &mut cells)?;
        let read_hash = xxh3_64(&cells);
        cells.clear();
        for at in end..row.as_ref().column_count() {
            db::encode(row.get_ref(at)?, &mut cells);
        }
        Ok(State {
            hash: (read_hash ^ xxh3_64(&cells)).cast_signed(),
            read_hash: read_hash.cast_signed(),
            linking: self.linking_in_image(row)?,
        })
    }

    /// The sum of the hashes of the cells of the image that begins at column `first` of `row`. An integer and an equal
    /// real have the same hash, because a log need not record a change of the type alone.
    pub(super) fn add_up_image(&self, row: &Row<'_>, first: usize) -> rusqlite::Result<i64> {
        let (mut sum, mut cell) = (0_u64, Vec::new());
        for place in 0..self.image_width() {
            cell.clear();
            push_key_value(row.get_ref(first + place)?, &mut cell);
            // The hash of a short value is weak against a change of its seed, so the place is mixed first.
            sum = sum.wrapping_add(xxh3_64_with_seed(&cell, xxh3_64(&place.to_le_bytes())));
        }
        Ok(sum.cast_signed())
    }

    /// The state of the row with exactly this `key`. A collation may also find a row with another spelling.
    pub(super) fn read_state(
        &self,
        conn: &Connection,
        key: &[u8],
    ) -> Result<Option<State>, DbError> {
        let sql = select_row(&self.table, &self.state_sql());
        let found = conn.first(WHAT, &sql, params_from_iter(decode(key)), |row| {
            (key_in_image(self, row, 0)? == key).then(|| self.state(row)).transpose()
        })?;
        Ok(found.flatten())
    }
}
