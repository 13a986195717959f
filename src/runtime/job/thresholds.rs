//! The sizes at which a cut-over, an index or a rollback takes other code. None of them changes a result.
//!
//! Tests have small tables. So that they also run the code for large ones, `DOTFILL_TEST_THRESHOLDS=low` lowers these
//! for a process, and the value `shortcuts` lowers `copied_rows`. That variable is no part of the interface.

use std::sync::LazyLock;

pub struct Thresholds {
    /// The most rows of a table that a statement may go through in the switch.
    pub small_rows: u64,
    /// The most rows of a table that is copied even if a shortcut applies.
    pub copied_rows: u64,
    /// The most rows of a copy that is written as rows because it is small.
    pub paged_rows: u64,
    /// The fewest rows of a statement in place for which an index is postponed.
    pub postponing_rows: u64,
    /// Whether the proof may read its snapshot without copying it.
    pub shares_snapshot: bool,
    /// The size of the rows of one part of a proof, about.
    pub part_bytes: u64,
    /// The most rows that every slice may load in addition to its own.
    pub shared_rows: u64,
    /// The most rows of a slice of the first copy. The splitter also bounds their bytes.
    pub slice_rows: u64,
    /// The size after which the result of a slice is read in several pieces.
    pub piece_bytes: usize,
    /// The most values of a facet in a slice that catches up, and the most images of one log in a round.
    pub slice_values: usize,
    pub round_images: u64,
    /// The cache of a slice, and of a database with all rows. Beyond it they move to a file.
    pub slice_cache_kib: u64,
    pub whole_cache_kib: u64,
    /// The rows that an index reads in one snapshot.
    pub snapshot_rows: u64,
    /// The most rows of a table whose index is built by its statement because it has NULLs.
    pub(crate) null_index_rows: u64,
    /// The most entries of a copy's index that is built in one transaction because it has NULLs.
    pub(crate) null_copy_entries: u64,
    /// The rows of a statement from which the proof rebuilds indexes after it, instead of keeping them current.
    pub reindexed_rows: u64,
    /// The most memory of one sorted run of index entries. Beyond it the run is written to a file.
    pub run_bytes: usize,
    /// The most sampled keys in one bucket of an index. Each stands for up to 16 KiB of entries.
    pub(crate) bucket_marks: usize,
    /// The renamed tables from which the switch hides its own tables from the statements.
    pub hiding_renames: usize,
    /// The rows from which a rollback drops a new table or column without emptying it first.
    pub dropped_rows: u64,
}

impl Thresholds {
    pub const USUAL: Self = Self {
        small_rows: 100,
        shares_snapshot: true,
        copied_rows: 4096,
        paged_rows: 4096,
        postponing_rows: 4096,
        part_bytes: 2 << 20,
        shared_rows: 2000,
        slice_rows: 8192,
        piece_bytes: 4 << 20,
        slice_values: 512,
        round_images: 4096,
        slice_cache_kib: 12 << 10,
        whole_cache_kib: 32 << 10,
        snapshot_rows: 8192,
        null_index_rows: 8192,
        null_copy_entries: 1 << 16,
        reindexed_rows: 2000,
        run_bytes: 8 << 20,
        bucket_marks: 128,
        hiding_renames: 4,
        dropped_rows: 2000,
    };

    const LOW: Self = Self {
        small_rows: 5,
        shares_snapshot: false,
        copied_rows: 4096,
        paged_rows: 20,
        postponing_rows: 20,
        part_bytes: 16 << 10,
        shared_rows: 20,
        slice_rows: 64,
        piece_bytes: 16 << 10,
        slice_values: 16,
        round_images: 32,
        slice_cache_kib: 16,
        whole_cache_kib: 16,
        snapshot_rows: 50,
        null_index_rows: 50,
        null_copy_entries: 200,
        reindexed_rows: 5,
        run_bytes: 1 << 10,
        bucket_marks: 2,
        hiding_renames: 1,
        dropped_rows: 5,
    };
}

/// The thresholds of this process.
pub fn thresholds() -> &'static Thresholds {
    static CHOSEN: LazyLock<Thresholds> =
        LazyLock::new(|| match std::env::var("DOTFILL_TEST_THRESHOLDS").as_deref() {
            Ok("low") => Thresholds::LOW,
            Ok("shortcuts") => Thresholds { copied_rows: 0, ..Thresholds::USUAL },
            _ => Thresholds::USUAL,
        });
    &CHOSEN
}
