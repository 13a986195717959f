//! Delta segments hold the values of a migration as files, for replicas that cannot derive them. This module defines
//! the format, writes it durably, and reads it as untrusted input. It does not touch a database.
//!
//! # Definitions
//! A *chain* is a sequence of consecutively numbered files, each of which holds the digest of the one before. It begins
//! with a *header*, which describes the migration. Then come *segments*, each with rows of one change, and a
//! *manifest*, which summarises the files before it. A chain is *whole* if its last file is a manifest. A segment has
//! any number of *blocks*, each of which stores a batch of rows column by column. A chain is either a folder, or a
//! stream of the same files in sequence. `file.rs` specifies files, `block.rs` blocks and columns, and `set.rs` the
//! value of a set.
//!
//! Each segment has a checkpoint, which begins with a word and a colon. With `keys` or `fill`, the segment is a part of
//! the single pass over all rows. With `again`, it has the present values of rows that may have appeared before,
//! including NULL for a cell that has become NULL. Only the writer interprets the rest of the checkpoint.
//!
//! # Invariants
//! - Dots are never shipped: a receiver derives them, from the migration's id (in the header), the
//!   table and column of the shape, the key and the element ([`crate::exchange::digest::dot`]).
//! - Any changed byte, any truncation, and any missing, foreign or misplaced file is an error that
//!   names the file and the offset. Nothing of a file is handed out before all of it is verified.
//! - A reader holds at most one file ([`FILE_BYTES_MAX`]), and the blocks that its caller has decoded. A block takes at
//!   most [`ROWS_BYTES_MAX`], and a few times that while it is being decoded.
//! - The work that a file can cause is bounded too, whatever the file claims. A segment has at most
//!   [`SEGMENT_BLOCKS_MAX`] blocks and [`SEGMENT_ROWS_MAX`] rows, and all of its blocks together expand to at most
//!   [`SEGMENT_EXPANDED_MAX`] bytes. That takes one core a second or two.
//! - Nothing is ever rewritten. A chain only grows at its end, and may also grow after a manifest.
//! - The last segment that has a row's key decides that row's value. A key is repeated only if its last occurrence is
//!   in an `again` segment. So a reader that knows the keys of those segments can process every other row by itself.
//!
//! # Operations
//! To write, call [`encode_block`] on any thread, [`ChainWriter::push`] in order, and then [`ChainWriter::finish`]. To
//! read, call [`ChainReader::next_item`] in order, and [`Segment::decode`] on any thread.
//!
//! Test vectors for other implementations are in `tests/vectors/deltas.json`, and chains of every
//! version that this release reads in `tests/deltas/fixtures/`.

mod block;
mod chain;
mod cursor;
mod earlier;
mod error;
mod file;
mod place;
mod rows;
pub mod set;
mod survey;

pub use block::{EncodedBlock, encode_block};
pub use chain::{ChainReader, ChainWriter, Item};
pub use error::{DeltaError, Fault};
pub use file::{ChainHeader, ChainStats, Coming, KeyShape, Scope, Segment, Shape};
pub use place::{DirectorySink, Sink, StreamSink};
pub use rows::CELL_BYTES;
pub use rows::{Column, Rows};
pub use set::{set_elements, set_value};
#[doc(hidden)]
pub use survey::{ChangeSurvey, ColumnSurvey, Example, Survey, survey};

/// The most bytes that the rows of one block may take by [`Rows::byte_size`], both before encoding and after decoding.
pub const ROWS_BYTES_MAX: usize = 16 << 20;

/// The most rows in one block.
pub const ROWS_MAX: usize = 1 << 18;

/// The largest size of one file of a chain.
pub const FILE_BYTES_MAX: usize = 32 << 20;

/// The most blocks in one segment.
pub const SEGMENT_BLOCKS_MAX: usize = 1 << 16;

/// The most rows in one segment.
pub const SEGMENT_ROWS_MAX: usize = 1 << 22;

/// The most bytes that all blocks of one segment may produce when they are decoded.
pub const SEGMENT_EXPANDED_MAX: usize = 1 << 30;

/// How large blocks and segments are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentSize {
    /// Rows per block (default 8,192): what a reader decodes at once.
    pub block_rows: u64,
    /// Rows per segment (default 262,144). After a kill at most one segment is repeated.
    pub segment_rows: usize,
}

impl Default for SegmentSize {
    fn default() -> Self {
        Self { block_rows: 8192, segment_rows: 262_144 }
    }
}
