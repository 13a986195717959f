//! cr-sqlite's key numbers. The clock table is stored in their order, whatever the order of the
//! application's table.

use rusqlite::Connection;

use super::CrTable;
use crate::db::{DbError, Sql, Table};

/// The key numbers that one snapshot reads.
pub const SLICE_KEYS: i64 = 4096;

/// The key numbers by which the order of a table is judged.
const ORDER_SAMPLE: u16 = 256;

/// The condition that a clock row marks its row as deleted. Such a row keeps its key number.
pub const MARKS_DELETED: &str = "col_name = '-1' AND col_version % 2 = 0";

/// The key numbers after the first one, up to and including the second.
pub type KeySlice = (i64, i64);

/// Cuts a range of key numbers into slices of [`SLICE_KEYS`].
pub fn slices((after, through): KeySlice) -> impl Iterator<Item = KeySlice> {
    let starts = std::iter::successors(Some(after), |start| start.checked_add(SLICE_KEYS));
    starts
        .take_while(move |start| *start < through)
        .map(move |start| (start, start.saturating_add(SLICE_KEYS).min(through)))
}

/// Returns a JSON array, which binds any number of integers to one parameter.
pub fn json_array(numbers: &[i64]) -> String {
    serde_json::to_string(numbers).expect("integers have a JSON form")
}

/// Whether the key numbers of some rows, given in the order of their table, mostly rise.
pub fn is_clock_order(numbers: &[i64]) -> bool {
    numbers.windows(2).filter(|pair| pair[0] > pair[1]).count() <= numbers.len() / 8
}

impl CrTable {
    /// Whether `table` is stored in about the order of the clock table, judged by a sample.
    #[doc(hidden, alias = "internal")]
    pub fn has_order_of(&self, conn: &Connection, table: &Table) -> Result<bool, DbError> {
        let (pks, name) = (&self.pks, table.sql());
        let sql = format!(
            "SELECT {pks}.__crsql_key FROM (SELECT * FROM {}) AS {pks} CROSS JOIN {name} ON {} \
             ORDER BY {}",
            self.keys_in_array(),
            table.has_key_of(&name, &table.keys_of(pks)),
            table.scan.qualified(&name).order(),
        );
        let step = self.last_number(conn)? / i64::from(ORDER_SAMPLE) + 1;
        let sample: Vec<i64> = (1..=ORDER_SAMPLE).map(|i| step.saturating_mul(i.into())).collect();
        let sample = json_array(&sample);
        Ok(is_clock_order(&conn.all("read cr-sqlite's keys", &sql, [sample], |row| row.get(0))?))
    }

    /// The highest key number; 0 if there is none.
    #[doc(hidden, alias = "internal")]
    pub fn last_number(&self, conn: &Connection) -> Result<i64, DbError> {
        let sql = format!("SELECT coalesce(max(__crsql_key), 0) FROM {}", self.pks);
        conn.value("read cr-sqlite's keys", &sql, [])
    }

    /// What follows `FROM` to select the keys of the [`KeySlice`] in `?1` and `?2`.
    #[doc(hidden, alias = "internal")]
    pub fn keys_in_slice(&self) -> String {
        format!("{} WHERE __crsql_key > ?1 AND __crsql_key <= ?2", self.pks)
    }

    /// Selects the key numbers of the deleted rows in that slice, in ascending order.
    #[doc(hidden, alias = "internal")]
    pub fn select_deleted_in_slice(&self) -> String {
        let clock = &self.clock;
        format!(
            "SELECT key FROM {clock} WHERE key > ?1 AND key <= ?2 AND {MARKS_DELETED} ORDER BY key"
        )
    }

    /// What follows `FROM` to select the keys of the [`json_array`] in `?1`.
    #[doc(hidden, alias = "internal")]
    pub fn keys_in_array(&self) -> String {
        format!("{} WHERE __crsql_key IN (SELECT value FROM json_each(?1))", self.pks)
    }

    /// The condition, over the table of keys, that a key has a clock row with this `condition`.
    #[doc(hidden, alias = "internal")]
    pub fn has_clock_row(&self, condition: &str) -> String {
        let Self { clock, pks, .. } = self;
        format!("EXISTS (SELECT 1 FROM {clock} WHERE key = {pks}.__crsql_key AND {condition})")
    }

    /// As [`Self::keys_in_slice`], without the keys that have a clock row with this `condition`. One
    /// scan of the slice's clock rows costs less than a search for each key.
    #[doc(hidden, alias = "internal")]
    pub fn keys_in_slice_without(&self, condition: &str) -> String {
        format!(
            "{} AND +__crsql_key NOT IN (SELECT key FROM {} WHERE key > ?1 AND key <= ?2 AND ({condition}))",
            self.keys_in_slice(),
            self.clock
        )
    }
}
