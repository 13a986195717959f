//! What the parts that have made a copy remember, so that its proof need not run them again.
//!
//! A *span* is the range of one part, and a *chunk* is a few of its rows. The file gives
//! a chunk the same result for as long as its source rows, and the pages that its part has looked
//! up, stay the same. All of this lives in the process: a run that continues has no memory.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};

use xxhash_rust::xxh3::xxh3_64;

use crate::db::{Position, Range};
use crate::job::btree::order::{RowOrder, SortKey, StoredRow};
use crate::proof::Measured;

/// The rows of a chunk: at least so many, and more in a table that would have too many chunks.
const CHUNK_ROWS_MIN: u64 = 16;
const CHUNKS_MAX: u64 = 1 << 16;
/// A chunk keeps its last key, so it has that many rows again for every so many bytes of that.
const KEY_BYTES: usize = 64;
/// The most looked-up pages that all spans of a copy list, and the most different ones. The proof
/// repeats the spans beyond that.
const LISTED_PAGES_MAX: usize = 1 << 21;
const HASHED_PAGES_MAX: usize = 1 << 18;
/// Slices compute the rows around one of so many cuts between spans: a share of each neighbour.
const SAMPLED_CUT_EVERY: usize = 8;
const SAMPLED_SHARE: usize = 16;

/// The memory of all copies of one cut-over.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    pub measured: Measured,
    /// The name, the root page and the definition of each b-tree that the parts could read.
    pub(super) trees: Vec<SharedTree>,
    /// After a [lead-in](super::lead_in), the hash of the rows that all parts have shared.
    pub(super) shared_rows: Option<u128>,
    /// By the name of the table after the file.
    pub(super) copies: BTreeMap<String, CopyMemory>,
}

pub(super) type SharedTree = (String, i64, Option<String>);

/// The memory of one copy.
#[derive(Debug, Default)]
pub(crate) struct CopyMemory {
    /// The name of its source before the file.
    pub(super) source: String,
    /// By the key after which they begin.
    pub(super) spans: BTreeMap<SortKey, Span>,
    /// The hash of each page that a part has looked up; `None` if parts have seen several.
    pub(super) pages: HashMap<u32, Option<u128>>,
    listed_pages: usize,
}

#[derive(Debug, Default)]
pub(super) struct Span {
    pub after: Option<Position>,
    /// There is at least one, and the last ends where the span does.
    pub chunks: Vec<Chunk>,
    pub looked_up: Vec<u32>,
    /// The `AUTOINCREMENT` counters that its rows have raised, by the encoded name of the table.
    pub counters: Vec<(Vec<u8>, i64)>,
    /// Whether the proof must repeat it even if nothing has changed.
    pub is_unproven: bool,
}

#[derive(Debug)]
pub(super) struct Chunk {
    /// Its last position. It begins after the previous chunk.
    pub through: Position,
    /// The checksums by [`hash_row`], in the source and in the result.
    pub source: u64,
    pub result: u64,
}

/// Extends the `hash` of a chunk's earlier rows. Each step can be inverted, so it loses no difference.
#[inline]
fn hash_row(hash: u64, row: &StoredRow<'_>) -> u64 {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let with_rowid = hash ^ row.rowid.cast_unsigned();
    with_rowid.wrapping_mul(ODD).rotate_left(32) ^ xxh3_64(row.record)
}

/// Divides the source rows of a span into chunks, which have no result yet.
pub(super) struct Chunker<'c> {
    order: &'c RowOrder,
    chunk_rows: u64,
    chunks: Vec<Chunk>,
    /// The rows after the last chunk, and their checksum.
    rows: u64,
    sum: u64,
}

impl<'c> Chunker<'c> {
    pub fn new(order: &'c RowOrder, table_rows: u64) -> Self {
        let chunk_rows = (table_rows / CHUNKS_MAX).max(CHUNK_ROWS_MIN);
        Self { order, chunk_rows, chunks: Vec::new(), rows: 0, sum: 0 }
    }

    #[inline]
    pub fn add(&mut self, row: &StoredRow<'_>) {
        self.sum = hash_row(self.sum, row);
        self.rows += 1;
        if self.rows >= self.chunk_rows * (1 + row.key_bytes() / KEY_BYTES) as u64 {
            self.end_chunk(self.order.position(row));
        }
    }

    fn end_chunk(&mut self, through: Position) {
        self.chunks.push(Chunk { through, source: std::mem::take(&mut self.sum), result: 0 });
        self.rows = 0;
    }

    pub fn finish(mut self, through: Position) -> Vec<Chunk> {
        match self.chunks.last_mut() {
            Some(last) if self.rows == 0 => last.through = through,
            _ => self.end_chunk(through),
        }
        self.chunks.shrink_to_fit();
        self.chunks
    }
}

/// Computes the checksums of ascending rows, for each chunk of a span.
pub(super) struct ChunkSums {
    ends: Vec<SortKey>,
    at: usize,
    pub sums: Vec<u64>,
    pub rows: Vec<u64>,
}

impl ChunkSums {
    pub fn new(order: &RowOrder, chunks: &[Chunk]) -> Self {
        let ends = chunks.iter().map(|chunk| order.sort_key(&chunk.through)).collect();
        Self { ends, at: 0, sums: vec![0; chunks.len()], rows: vec![0; chunks.len()] }
    }

    #[inline]
    pub fn add(&mut self, row: &StoredRow<'_>) {
        while self.at + 1 < self.ends.len() && row.follows(&self.ends[self.at]) {
            self.at += 1;
        }
        self.sums[self.at] = hash_row(self.sums[self.at], row);
        self.rows[self.at] += 1;
    }
}

impl Span {
    pub fn through(&self) -> &Position {
        &self.chunks.last().expect("a span has a chunk").through
    }

    /// The position after which chunk number `at` begins.
    pub fn before_chunk(&self, at: usize) -> Option<&Position> {
        self.chunks[..at].last().map(|chunk| &chunk.through).or(self.after.as_ref())
    }

    pub fn range(&self) -> Range {
        Range::between(self.after.as_ref(), self.through())
    }
}

impl CopyMemory {
    pub(super) fn of_source(source: &str) -> Self {
        Self { source: source.to_owned(), ..Self::default() }
    }

    /// Adds the span that begins after `start`, whose part has read the pages in `looked_up`.
    pub(super) fn add(&mut self, start: SortKey, mut span: Span, looked_up: &[(u32, u128)]) {
        span.is_unproven |= self.listed_pages + looked_up.len() > LISTED_PAGES_MAX
            || self.pages.len() + looked_up.len() > HASHED_PAGES_MAX;
        for &(page, hash) in looked_up.iter().filter(|_| !span.is_unproven) {
            match self.pages.entry(page) {
                Entry::Vacant(new) => _ = new.insert(Some(hash)),
                Entry::Occupied(mut seen) => _ = seen.get_mut().take_if(|own| *own != hash),
            }
            span.looked_up.push(page);
        }
        self.listed_pages += span.looked_up.len();
        self.spans.insert(start, span);
    }

    /// Whether its spans leave no key out, up to the last of them.
    pub(super) fn is_complete(&self) -> bool {
        let ends = [None].into_iter().chain(self.spans.values().map(|span| Some(span.through())));
        !self.spans.is_empty()
            && ends.zip(self.spans.values()).all(|(end, next)| end == next.after.as_ref())
    }
}

impl Memory {
    /// The memory of copies that no part has made. It spares the proof from measuring their sources again.
    pub(crate) fn of_sizes(measured: Measured) -> Self {
        Self { measured, ..Self::default() }
    }

    /// Keeps the memory of the copy of `table`, unless a range of it was not made by a part.
    pub(crate) fn keep(&mut self, table: &str, copy: CopyMemory) {
        if copy.is_complete() {
            self.copies.insert(table.to_owned(), copy);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.copies.is_empty()
    }

    /// Ranges, each of which has rows of two parts of the copy of `table`. A copy that
    /// one part has made gets a range within that.
    pub(crate) fn across_cuts(&self, table: &str) -> Vec<Range> {
        let Some(copy) = self.copies.get(table) else { return Vec::new() };
        let spans: Vec<&Span> = copy.spans.values().collect();
        let share = |span: &Span| span.chunks.len().div_ceil(SAMPLED_SHARE);
        let around = |at: usize| {
            let span = spans[at];
            let after = span.before_chunk(span.chunks.len() - share(span));
            let next = spans.get(at + 1).map(|next| &next.chunks[share(next) - 1].through);
            Range::between(after, next.unwrap_or(span.through()))
        };
        (0..spans.len()).step_by(SAMPLED_CUT_EVERY).map(around).collect()
    }
}
