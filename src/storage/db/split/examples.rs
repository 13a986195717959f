//! Ranges with which the tests of all crates check query plans.

use crate::db::{Datum, Position, Range, Table};

impl Range {
    /// Some range of a table with that key: its first, or one with a lower bound.
    #[doc(hidden, alias = "internal")]
    pub fn example(key: &crate::db::ScanKey, is_bounded: bool) -> Self {
        let through = Position(vec![Datum::Integer(1); key.terms.len()]);
        Self { after: is_bounded.then(|| through.clone()), through, rows: 1 }
    }
}

impl Table {
    /// Both of [`Range::example`].
    #[doc(hidden, alias = "internal")]
    pub fn example_ranges(&self) -> [Range; 2] {
        [false, true].map(|is_bounded| Range::example(&self.scan, is_bounded))
    }
}
