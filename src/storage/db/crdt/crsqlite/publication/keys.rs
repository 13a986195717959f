//! A set of cells to publish, which yields them in the order of the clock table.

use std::collections::BTreeMap;

const WORD_BITS: i64 = 64;

/// A key number times two, plus one if its record needs version 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingCell(pub i64);

impl PendingCell {
    pub(crate) fn new(key: i64, is_raised: bool) -> Self {
        Self(key << 1 | i64::from(is_raised))
    }

    /// Its word of a [`CellSet`], and its bit there.
    fn place(self) -> (i64, u64) {
        (self.0.div_euclid(WORD_BITS), 1 << self.0.rem_euclid(WORD_BITS))
    }
}

/// A bitmap without its empty words. Key numbers are dense, so a row takes about a byte.
///
/// No method is generic, because its loop would then be compiled in the unoptimised top crate.
#[derive(Debug, Default)]
pub struct CellSet(BTreeMap<i64, u64>);

impl CellSet {
    pub(crate) fn contains(&self, cell: PendingCell) -> bool {
        let (word, bit) = cell.place();
        self.0.get(&word).is_some_and(|bits| bits & bit != 0)
    }

    pub fn count(&self) -> u64 {
        self.0.values().map(|bits| u64::from(bits.count_ones())).sum()
    }

    /// Removes the first `count` cells, and returns their numbers.
    pub fn take_first(&mut self, count: usize) -> Vec<i64> {
        let mut cells = Vec::new();
        while cells.len() < count
            && let Some(mut word) = self.0.first_entry()
        {
            let bits = *word.get();
            cells.push(word.key() * WORD_BITS + i64::from(bits.trailing_zeros()));
            match bits & (bits - 1) {
                0 => word.remove(),
                rest => word.insert(rest),
            };
        }
        cells
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the cells that a survey has `found`. Returns whether all of them have a key number.
    pub fn add_found(&mut self, found: &[Option<PendingCell>]) -> bool {
        let mut places = found.iter().flatten().map(|cell| cell.place()).peekable();
        while let Some((word, mut bits)) = places.next() {
            while let Some((_, bit)) = places.next_if(|next| next.0 == word) {
                bits |= bit;
            }
            *self.0.entry(word).or_default() |= bits;
        }
        !found.contains(&None)
    }

    pub fn add_all(&mut self, other: &Self) {
        for (word, bits) in &other.0 {
            *self.0.entry(*word).or_default() |= bits;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_leave_in_order_and_once() {
        let mut found = CellSet::default();
        assert!(found.add_found(&[700, 63, -1, 64, 63].map(|cell| Some(PendingCell(cell)))));
        let mut cells = CellSet::default();
        assert!(!cells.add_found(&[None, Some(PendingCell(2))]));
        cells.add_all(&found);
        assert_eq!(cells.take_first(2), [-1, 2]);
        assert_eq!(cells.take_first(9), [63, 64, 700]);
        assert!(cells.is_empty());
    }
}
