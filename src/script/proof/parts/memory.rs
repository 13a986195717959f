//! What the parts that have made a copy remember, so that its proof need not run them again.
//!
//! A *span* is the range of rowids of one part, and a *chunk* is a few of its rows. The file gives
//! a chunk the same result for as long as its source rows, and the pages that its part has looked
//! up, stay the same. All of this lives in the process: a run that continues has no memory.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;

use xxhash_rust::xxh3::xxh3_128;

/// The rows of a chunk: at least so many, and more in a table that would have too many chunks.
const CHUNK_ROWS_MIN: u64 = 16;
const CHUNKS_MAX: u64 = 1 << 17;
/// The most looked-up pages that all spans of a copy list, and the most different ones. The proof
/// repeats the spans beyond that.
const LISTED_PAGES_MAX: usize = 1 << 21;
const HASHED_PAGES_MAX: usize = 1 << 18;
/// Slices compute the rows around one of so many cuts between spans: a share of each neighbour.
const SAMPLED_CUT_EVERY: usize = 4;
const SAMPLED_SHARE: usize = 32;

/// The memory of all copies of one cut-over.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// The name, the root page and the definition of each b-tree that the parts could read.
    pub(super) trees: Vec<SharedTree>,
    /// By the name of the table after the file.
    pub(super) copies: BTreeMap<String, CopyMemory>,
}

pub(super) type SharedTree = (String, i64, Option<String>);

/// The memory of one copy.
#[derive(Debug, Default)]
pub(crate) struct CopyMemory {
    /// The name of its source before the file.
    pub(super) source: String,
    /// By their first rowid.
    pub(super) spans: BTreeMap<i64, Span>,
    /// The hash of each page that a part has looked up; `None` if parts have seen several.
    pub(super) pages: HashMap<u32, Option<u128>>,
    listed_pages: usize,
}

#[derive(Debug, Default)]
pub(super) struct Span {
    /// There is at least one, and the last ends where the span does.
    pub chunks: Vec<Chunk>,
    pub looked_up: Vec<u32>,
    /// The `AUTOINCREMENT` counters that its rows have raised, by the encoded name of the table.
    pub counters: Vec<(Vec<u8>, i64)>,
    /// Whether the proof must repeat it even if nothing has changed.
    pub is_unproven: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Chunk {
    /// Its last rowid. It begins after the previous chunk.
    pub through: i64,
    /// The sums of [`hash_row`] in the source and in the result.
    pub source: u128,
    pub result: u128,
}

/// How many rows a chunk of a table of `rows` rows has.
pub(super) fn chunk_rows(rows: u64) -> u64 {
    (rows / CHUNKS_MAX).max(CHUNK_ROWS_MIN)
}

/// The rowid is no seed, because xxh3 only adds a seed to a short input.
#[inline]
pub(super) fn hash_row(rowid: i64, record: &[u8]) -> u128 {
    let mut both = [0; 24];
    both[..16].copy_from_slice(&xxh3_128(record).to_le_bytes());
    both[16..].copy_from_slice(&rowid.to_le_bytes());
    xxh3_128(&both)
}

/// Adds up the hashes of ascending rows, for each chunk of a span.
pub(super) struct ChunkSums<'s> {
    chunks: &'s [Chunk],
    at: usize,
    pub sums: Vec<u128>,
    pub rows: Vec<u64>,
}

impl<'s> ChunkSums<'s> {
    pub fn new(chunks: &'s [Chunk]) -> Self {
        Self { chunks, at: 0, sums: vec![0; chunks.len()], rows: vec![0; chunks.len()] }
    }

    #[inline]
    pub fn add(&mut self, rowid: i64, record: &[u8]) {
        while self.at + 1 < self.chunks.len() && self.chunks[self.at].through < rowid {
            self.at += 1;
        }
        self.sums[self.at] = self.sums[self.at].wrapping_add(hash_row(rowid, record));
        self.rows[self.at] += 1;
    }
}

impl Span {
    pub fn through(&self) -> i64 {
        self.chunks.last().expect("a span has a chunk").through
    }
}

impl CopyMemory {
    pub(super) fn of_source(source: &str) -> Self {
        Self { source: source.to_owned(), ..Self::default() }
    }

    /// Adds the span that begins at rowid `first`, whose part has read the pages in `looked_up`.
    pub(super) fn add(&mut self, first: i64, mut span: Span, looked_up: &[(u32, u128)]) {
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
        self.spans.insert(first, span);
    }

    /// Whether its spans leave no rowid out, up to the last of them.
    pub(super) fn is_complete(&self) -> bool {
        let next = |first: Option<i64>, (own, span): (&i64, &Span)| {
            (first == Some(*own)).then(|| span.through().checked_add(1))
        };
        !self.spans.is_empty() && self.spans.iter().try_fold(Some(i64::MIN), next).is_some()
    }
}

impl Memory {
    /// Keeps the memory of the copy of `table`, unless a range of it was not made by a part.
    pub(crate) fn keep(&mut self, table: &str, copy: CopyMemory) {
        if copy.is_complete() {
            self.copies.insert(table.to_owned(), copy);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.copies.is_empty()
    }

    /// Ranges of rowids, each of which has rows of two parts of the copy of `table`. A copy that
    /// one part has made gets a range within that.
    pub(crate) fn across_cuts(&self, table: &str) -> Vec<RangeInclusive<i64>> {
        let Some(copy) = self.copies.get(table) else { return Vec::new() };
        let spans: Vec<(&i64, &Span)> = copy.spans.iter().collect();
        let share = |span: &Span| span.chunks.len().div_ceil(SAMPLED_SHARE);
        let around = |at: usize| {
            let (first, span) = spans[at];
            let before = span.chunks.len().checked_sub(share(span) + 1);
            let from = before.map_or(*first, |at| span.chunks[at].through.saturating_add(1));
            let next = spans.get(at + 1).map(|(_, next)| next.chunks[share(next) - 1].through);
            from..=next.unwrap_or(span.through())
        };
        (0..spans.len()).step_by(SAMPLED_CUT_EVERY).map(around).collect()
    }
}
