//! Storing and verifying shipped rows by ranges of the receiver's table, with the statements of a backfill.
//!
//! A range handles only the usual row. Every other one is left to the caller, who looks it up by its key.

use rusqlite::Connection;

use super::deltas::{AppliedCount, Receiving};
use crate::db::Range;
use crate::db::feed::PackedRows;
use crate::exchange::segment::Rows;
use crate::job::error::Result;
use crate::job::state::ChangeRow;

/// A range is not read further than so many rows for each shipped one. Looking those up costs less.
pub(crate) const ROWS_PER_SHIPPED_MAX: u64 = 8;

/// Appends a row of a block to packed rows, with a packed key.
pub(crate) type Pack<'p> = Box<dyn FnMut(&Rows, usize, &[u8], &mut PackedRows) + 'p>;

/// The rows of each call lie in its range, in order. Their packed key is the encoded key of the row, after its rowid if the
/// table is walked by that.
pub trait StoreSorted {
    /// Returns the function that gives a shipped value the form in which it is stored.
    fn packer(&self) -> Pack<'_>;
    /// Whether all of these rows exist, and their values can simply be appended. It needs no lock.
    fn is_vacant(&self, _: &Connection, _: &Range, _: &PackedRows) -> Result<bool> {
        Ok(false)
    }
    /// Stores values, in a range that may be known to be [vacant](Self::is_vacant). Returns for each row whether
    /// nothing is left to do for it.
    fn store_range(
        &self,
        to: Receiving<'_>,
        change: &ChangeRow,
        range: &Range,
        rows: &PackedRows,
        is_vacant: bool,
    ) -> Result<(AppliedCount, Vec<bool>)>;
    /// Returns for each row whether it was found with exactly its value.
    fn find_in_range(
        &self,
        conn: &Connection,
        range: &Range,
        rows: &PackedRows,
    ) -> Result<Vec<bool>>;
}
