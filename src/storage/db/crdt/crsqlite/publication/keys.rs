//! A set of cells to publish, which yields them in the order of the clock table.

use std::collections::BTreeMap;

const WORD_BITS: i64 = 64;

/// A key number times two, plus one if its record needs version 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingCell(pub i64);

impl PendingCell {
    pub fn new(key: i64, is_raised: bool) -> Self {
        Self(key << 1 | i64::from(is_raised))
    }

    /// Its word of a [`CellSet`], and its bit there.
    fn place(self) -> (i64, u64) {
        (self.0.div_euclid(WORD_BITS), 1 << self.0.rem_euclid(WORD_BITS))
    }
}

/// A bitmap without its empty words. Key numbers are dense, so a row takes about a byte.
#[derive(Debug, Default)]
pub struct CellSet(BTreeMap<i64, u64>);

impl CellSet {
    pub fn contains(&self, cell: PendingCell) -> bool {
        let (word, bit) = cell.place();
        self.0.get(&word).is_some_and(|bits| bits & bit != 0)
    }

    pub fn count(&self) -> u64 {
        self.0.values().map(|bits| u64::from(bits.count_ones())).sum()
    }

    pub fn iter(&self) -> impl Iterator<Item = PendingCell> {
        self.0.iter().flat_map(|(word, bits)| {
            let present = (0..WORD_BITS).filter(move |bit| bits >> bit & 1 == 1);
            present.map(move |bit| PendingCell(word * WORD_BITS + bit))
        })
    }
}

impl Extend<PendingCell> for CellSet {
    fn extend<I: IntoIterator<Item = PendingCell>>(&mut self, cells: I) {
        let mut places = cells.into_iter().map(PendingCell::place).peekable();
        while let Some((word, mut bits)) = places.next() {
            while let Some((_, bit)) = places.next_if(|next| next.0 == word) {
                bits |= bit;
            }
            *self.0.entry(word).or_default() |= bits;
        }
    }
}
