//! cr-sqlite's key numbers. The clock table is stored in their order, whatever the order of the
//! application's table.

use rusqlite::Connection;

use super::CrTable;
use crate::db::quote::list;
use crate::db::{DbError, Sql};

/// The key numbers that one snapshot reads.
pub(crate) const SLICE_KEYS: i64 = 4096;

/// The key numbers after the first one, up to and including the second.
pub(crate) type KeySlice = (i64, i64);

/// Cuts a range of key numbers into slices of [`SLICE_KEYS`].
pub(crate) fn slices((after, through): KeySlice) -> impl Iterator<Item = KeySlice> {
    let starts = std::iter::successors(Some(after), |start| start.checked_add(SLICE_KEYS));
    starts
        .take_while(move |start| *start < through)
        .map(move |start| (start, start.saturating_add(SLICE_KEYS).min(through)))
}

/// Returns a JSON array, which binds any number of integers to one parameter.
pub(crate) fn json_array(numbers: impl IntoIterator<Item = i64>) -> String {
    format!("[{}]", list(numbers.into_iter().map(|number| number.to_string())))
}

impl CrTable {
    /// The highest key number; 0 if there is none.
    pub(crate) fn last_number(&self, conn: &Connection) -> Result<i64, DbError> {
        let sql = format!("SELECT coalesce(max(__crsql_key), 0) FROM {}", self.pks);
        conn.value("read cr-sqlite's keys", &sql, [])
    }

    /// What follows `FROM` to select the keys of the [`KeySlice`] in `?1` and `?2`.
    pub(crate) fn keys_in_slice(&self) -> String {
        format!("{} WHERE __crsql_key > ?1 AND __crsql_key <= ?2", self.pks)
    }

    /// What follows `FROM` to select the keys of the [`json_array`] in `?1`.
    pub(crate) fn keys_in_array(&self) -> String {
        format!("{} WHERE __crsql_key IN (SELECT value FROM json_each(?1))", self.pks)
    }

    /// The condition, over the table of keys, that a key has a clock row with this `condition`.
    pub(crate) fn has_clock_row(&self, condition: &str) -> String {
        let Self { clock, pks, .. } = self;
        format!("EXISTS (SELECT 1 FROM {clock} WHERE key = {pks}.__crsql_key AND {condition})")
    }

    /// The condition, over the table of keys, that a key's row exists. A deleted row keeps its number.
    pub(crate) fn is_alive(&self) -> String {
        format!("NOT {}", self.has_clock_row("col_name = '-1' AND col_version % 2 = 0"))
    }
}
