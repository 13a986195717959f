//! When batches write so much that the user is warned, by a run or by its rollback.

const TABLE_MULTIPLE: u64 = 10;
const BYTES_MIN: u64 = 32 << 20;

/// The bytes beyond which writing a table of this size, with its indexes, is wasteful.
pub(crate) fn wasteful_bytes(table_bytes: u64) -> u64 {
    (TABLE_MULTIPLE * table_bytes).max(BYTES_MIN)
}
