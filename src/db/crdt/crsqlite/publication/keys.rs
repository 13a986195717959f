//! A set of cr-sqlite's key numbers, which yields them in the order of the clock table.

use std::collections::BTreeMap;

const WORD_BITS: i64 = 64;

/// A bitmap without its empty words. Key numbers are dense, so a row takes about half a byte.
#[derive(Debug, Default)]
pub(crate) struct KeySet(BTreeMap<i64, u64>);

impl KeySet {
    pub fn insert(&mut self, key: i64) {
        *self.0.entry(key.div_euclid(WORD_BITS)).or_default() |= 1 << key.rem_euclid(WORD_BITS);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes and returns the lowest numbers, at most `count` of them.
    pub fn take_lowest(&mut self, count: u64) -> Vec<i64> {
        (0..count).map_while(|_| self.pop_lowest()).collect()
    }

    fn pop_lowest(&mut self) -> Option<i64> {
        let mut word = self.0.first_entry()?;
        let bit = word.get().trailing_zeros();
        let key = word.key() * WORD_BITS + i64::from(bit);
        *word.get_mut() &= !(1 << bit);
        if *word.get() == 0 {
            word.remove();
        }
        Some(key)
    }
}
