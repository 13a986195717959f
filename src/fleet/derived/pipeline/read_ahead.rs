//! Sizes the ranges that readers derive, so that the values that wait for the writer fit in a budget.
//!
//! The budget is divided among the ranges in flight before any is read; a reader waits while all of them are in use.
//! Ranges are cut to fill half of their part, judged by the rows that were derived last.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::derived::kind::column::cost::Cost;
use crate::pages::Tree;

/// Bytes of derived values that may wait for the writer.
const WAITING_BYTES: u64 = 32 << 20;
/// On many cores the budget grows, so that a range keeps this much. A smaller one would make a smaller transaction.
const RANGE_BYTES: u64 = 1 << 20;
/// The most ranges in flight.
pub(crate) const RANGES_MAX: usize = 256;
/// How long a reader should hold one snapshot. The WAL cannot restart meanwhile.
const SNAPSHOT: Duration = Duration::from_millis(10);
/// Rows of a range: each is a transaction, and smaller ones cost more than they save.
const ROWS_MIN: u64 = 250;
const ROWS_MAX: u64 = 8000;
/// Rows of a range whose cost is unknown.
const ROWS_UNMEASURED: u64 = 1000;
/// The memory of a derived row besides its value.
const ROW_OVERHEAD_BYTES: u64 = 48;

pub(crate) struct ReadAhead {
    /// Ranges that may be read or wait at one time.
    pub ranges: usize,
    /// The memory that one of them may take. The writer derives a range that needs more.
    pub range_bytes_max: u64,
    /// The column's table, if readers also draft its new leaves.
    pub tree: Option<Arc<Tree>>,
    rows_max: u64,
    row_bytes: AtomicU64,
}

impl ReadAhead {
    pub fn new(threads: usize, cost: Option<Cost>, tree: Option<Arc<Tree>>) -> Self {
        Self::on_cores(crate::job::threads(0), threads, cost, tree)
    }

    fn on_cores(cores: usize, threads: usize, cost: Option<Cost>, tree: Option<Arc<Tree>>) -> Self {
        let budget = WAITING_BYTES.max(count_ranges(threads.min(cores)) as u64 * RANGE_BYTES);
        let row_bytes = ROW_OVERHEAD_BYTES + cost.map_or(0, |cost| cost.value_bytes);
        let fitting = usize::try_from(budget / (2 * row_bytes)).unwrap_or(RANGES_MAX);
        let ranges = count_ranges(threads).min(fitting).max(2);
        let range_bytes_max = budget / ranges as u64;
        // Drafts fill their part of the budget, and each range lasts for several transactions.
        let ranges = if tree.is_some() { ranges.div_ceil(2).max(2) } else { ranges };
        let rows_max = cost.map_or(ROWS_UNMEASURED, |cost| {
            let rows = SNAPSHOT.as_nanos() / cost.time.as_nanos().max(1);
            u64::try_from(rows).unwrap_or(ROWS_MAX).clamp(ROWS_MIN, ROWS_MAX)
        });
        Self { ranges, range_bytes_max, tree, rows_max, row_bytes: row_bytes.into() }
    }

    /// The rows of the next range.
    pub fn rows(&self) -> u64 {
        let row_bytes = self.row_bytes.load(Ordering::Relaxed).max(1);
        (self.range_bytes_max / 2 / row_bytes).clamp(1, self.rows_max)
    }

    /// Records the memory that a range of `rows` rows took; `None` if its reader gave up.
    pub fn observe(&self, rows: u64, bytes: Option<u64>) {
        let seen = bytes.unwrap_or(2 * self.range_bytes_max) / rows.max(1);
        // One light range between heavy ones lowers the estimate only by a quarter.
        let before = self.row_bytes.load(Ordering::Relaxed);
        self.row_bytes.store(seen.max(before / 4 * 3), Ordering::Relaxed);
    }
}

/// The ranges in flight: two for each thread, and two more for each of the first eight, which bridge the writer's waits.
fn count_ranges(threads: usize) -> usize {
    (2 * (threads.min(RANGES_MAX) + threads.min(8))).clamp(16, RANGES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_fit_the_budget_for_any_threads_and_values() {
        for threads in [1, 2, 64, 1000] {
            for value_bytes in [0, 100, 1 << 16, 4 << 20] {
                let cost = Cost { time: Duration::from_micros(3), value_bytes };
                let ahead = ReadAhead::on_cores(8, threads, Some(cost), None);
                assert!(ahead.ranges as u64 * ahead.range_bytes_max <= WAITING_BYTES);
                assert!(ahead.rows() * (value_bytes + ROW_OVERHEAD_BYTES) <= ahead.range_bytes_max);
            }
        }
    }

    #[test]
    fn more_cores_do_not_make_ranges_smaller() {
        for cores in [8, 32, 200] {
            let ahead = ReadAhead::on_cores(cores, cores, None, None);
            ahead.observe(1000, Some(500_000));
            assert_eq!(ahead.rows(), 1000);
            assert!(ahead.ranges as u64 * ahead.range_bytes_max <= cores as u64 * (4 << 20));
        }
    }

    #[test]
    fn ranges_shrink_when_values_grow_and_recover() {
        let ahead = ReadAhead::new(2, None, None);
        ahead.observe(1000, None);
        assert_eq!(ahead.rows(), 250);
        (0..10).for_each(|_| ahead.observe(250, Some(250 * 60)));
        assert_eq!(ahead.rows(), 1000);
    }
}
