//! What the leaves of two trees say together. Pure; knows no rows.

use super::Leaf;

/// What two trees say together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Compared {
    /// The leaves that differ, in order.
    pub differing: Vec<usize>,
    /// Rows that are in flight, at least.
    pub in_flight: u64,
    /// Rows with the same source and another value, at least.
    pub diverged: u64,
}

impl Compared {
    /// Whether no row was found to differ.
    pub fn is_none(&self) -> bool {
        (self.in_flight, self.diverged) == (0, 0)
    }
}

impl std::ops::AddAssign<&Self> for Compared {
    /// Adds the counts; leaves are of one tree only.
    fn add_assign(&mut self, other: &Self) {
        self.in_flight += other.in_flight;
        self.diverged += other.diverged;
    }
}

/// Compares the leaves of two trees of the same number of leaves.
pub fn compare_leaves(here: &[Leaf], there: &[Leaf]) -> Compared {
    let mut compared = Compared::default();
    for (i, (a, b)) in here.iter().zip(there).enumerate() {
        if a == b {
            continue;
        }
        if (a.rows, a.sources) == (b.rows, b.sources) {
            compared.diverged += 1;
        } else {
            // Rows or sources differ: something is on its way.
            compared.in_flight += a.rows.abs_diff(b.rows).max(1);
        }
        compared.differing.push(i);
    }
    compared
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn leaf(rows: u64, sources: u64, values: u64) -> Leaf {
        Leaf { rows, sources, values }
    }

    #[test]
    fn equal_sources_with_other_values_are_a_divergence() {
        let here = [leaf(1, 2, 3), leaf(4, 5, 6), leaf(7, 8, 9), leaf(3, 1, 1)];
        let there = [leaf(1, 2, 3), leaf(4, 5, 7), leaf(7, 9, 9), leaf(9, 1, 1)];
        let found = compare_leaves(&here, &there);
        assert_eq!(found, Compared { differing: vec![1, 2, 3], in_flight: 1 + 6, diverged: 1 });
        assert_eq!(compare_leaves(&here, &here), Compared::default());
    }
}
