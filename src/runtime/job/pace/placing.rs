//! Sizes the transactions that write whole pages: the pages of copies and indexes, and edited leaves. These are sized
//! in bytes, because all pages cost about the same, however many rows they hold.

use std::time::Duration;

use super::Pace;
use crate::job::gap::Margin;
use crate::job::throttle::Tuning;
use crate::pages::Edits;

/// The size in bytes of the first transaction, when the speed is not known yet.
const BYTES_FIRST: u64 = 96 << 10;
/// The lower limit for a transaction's size, in bytes. A smaller one would consist mostly of its fixed cost, so a slow
/// machine exceeds `--hold-ms` instead.
const BYTES_MIN: u64 = 256 << 10;
/// While transactions are smaller than this, one that takes less than half of its planned time lets the next be up to
/// three times as large.
const BYTES_SMALL: u64 = 512 << 10;
/// The most bytes in a transaction while no other process uses the database. The job then leaves no gaps, so the thread
/// that checkpoints the WAL could not keep up with larger ones.
const BYTES_MAX_ALONE: u64 = 2 << 20;
const BYTES_MAX: u64 = 6 << 20;
/// The fewest leaves that one transaction edits. Rows that grow need new pages, which are filled well only if enough
/// leaves share them.
const EDITED_LEAVES_MIN: u64 = 8;
/// The most rows that one transaction edits by default. Each keeps its old and new values in memory.
const EDITED_ROWS_MAX: u64 = 40_000;

/// The size of a transaction that writes whole pages.
#[derive(Clone, Copy, Default)]
pub struct Placed {
    pub bytes: u64,
    /// The number of rows, which counts towards the job's limits on rows per batch and per second.
    pub rows: u64,
}

/// Estimates the size of the next transaction from the sizes and durations of recent transactions.
pub(super) struct PageSizer {
    /// The bytes that are expected to fit into one hold.
    bytes: u64,
    /// The number of leaves that recent transactions have edited, as a sum in which older transactions count less.
    edited_leaves: u64,
    /// The number of all pages that recent transactions have written, as a sum in which older transactions count less.
    written_pages: u64,
}

impl PageSizer {
    pub fn new() -> Self {
        Self { bytes: BYTES_FIRST, edited_leaves: 1, written_pages: 1 }
    }

    /// Records how many `leaves` a transaction has edited, and how many `pages` it has written in all. The ratio is
    /// smoothed, because the number of pointer maps and interior pages varies. If the size of each transaction followed
    /// that noise, the writer would often have to split a range, and record both parts again.
    pub fn edited(&mut self, leaves: u64, pages: u64) {
        self.edited_leaves = self.edited_leaves - self.edited_leaves / 4 + leaves;
        self.written_pages = self.written_pages - self.written_pages / 4 + pages.max(leaves);
    }

    /// Records how long the lock was held to write `bytes`, and sizes the next transaction.
    fn held(&mut self, bytes: u64, hold: Duration, aim: Duration, bytes_max: u64) {
        let fitting = u128::from(bytes) * aim.as_nanos() / hold.as_nanos().max(1);
        let fitting = u64::try_from(fitting).unwrap_or(u64::MAX).max(BYTES_MIN);
        let next = if hold < aim / 2 && self.bytes < BYTES_SMALL {
            // The fixed cost of a small transaction makes this estimate too low.
            fitting.clamp(self.bytes, 3 * self.bytes)
        } else if hold > aim * 2 {
            self.bytes.midpoint(fitting)
        } else {
            // The size moves only a third of the way, because holds also vary for reasons other than their pages.
            (2 * self.bytes + fitting.min(2 * self.bytes)) / 3
        };
        self.bytes = next.min(bytes_max);
    }
}

impl Pace<'_> {
    /// Returns roughly how many bytes and rows the next transaction that writes whole pages may have.
    pub fn placing_room(&self) -> Placed {
        let bytes = self.pages.bytes.min(self.next_batch_bytes()).min(self.budget_batch_bytes());
        let of_rates = self.throttles.batch_rows_max(&self.last_batch);
        Placed {
            bytes,
            rows: if self.has_own_row_limit() { self.batch_rows_max().max(1) } else { of_rates },
        }
    }

    /// Whether the user has set `--batch-rows-max`. Its default exists to bound memory, and would fill only half a hold with
    /// short rows. So transactions of pages obey only the user's own limit.
    fn has_own_row_limit(&self) -> bool {
        self.tuning().batch_rows_max != Tuning::default().batch_rows_max
    }

    /// How many rows of `edits`, which are prepared changes to a table's leaves, the next transaction should store.
    pub fn edit_rows(&self, edits: &Edits) -> u64 {
        let (room, last) = (self.placing_room(), &self.pages);
        let rows_max =
            if self.has_own_row_limit() { room.rows } else { room.rows.min(EDITED_ROWS_MAX) };
        let leaves = room.bytes * last.edited_leaves / self.wal.bytes(last.written_pages);
        edits.count_in(leaves.max(EDITED_LEAVES_MIN)).clamp(1, rows_max)
    }

    pub(super) fn learn_from_pages(&mut self, bytes: u64, hold: Duration) {
        // If the writer shares its core with the worker threads, its transactions vary more in length. So it aims
        // further below the target time.
        let margin = if self.controller.has_spare_cores { Margin::Tight } else { Margin::Wide };
        let bytes_max =
            if self.controller.has_seen_neighbour() { BYTES_MAX } else { BYTES_MAX_ALONE };
        self.pages.held(bytes, hold, self.controller.hold(margin), bytes_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AIM: Duration = Duration::from_micros(2400);

    /// Writes at 1.5 ms a MiB, with a fixed cost. Returns the hold.
    fn write(sizer: &mut PageSizer) -> Duration {
        let hold = Duration::from_micros(200 + ((sizer.bytes * 1500) >> 20));
        sizer.held(sizer.bytes, hold, AIM, BYTES_MAX);
        hold
    }

    #[test]
    fn holds_come_near_their_aim_within_five_transactions_and_never_exceed_it() {
        let mut sizer = PageSizer::new();
        for number in 1..30 {
            let hold = write(&mut sizer);
            assert!(hold <= AIM && (number < 5 || hold > AIM * 3 / 4), "{number}: {hold:?}");
        }
    }

    #[test]
    fn the_share_of_leaves_ignores_one_odd_transaction_and_follows_a_lasting_change() {
        let mut sizer = PageSizer::new();
        let mut percent = |count, pages| {
            (0..count).for_each(|_| sizer.edited(40, pages));
            100 * sizer.edited_leaves / sizer.written_pages
        };
        assert!((78..=82).contains(&percent(20, 50)));
        assert!((62..=66).contains(&percent(1, 100)));
        assert!((38..=42).contains(&percent(12, 100)));
    }

    #[test]
    fn one_odd_hold_changes_the_next_by_a_half_at_most() {
        for odd in [AIM / 20, AIM * 20] {
            let mut sizer = PageSizer::new();
            (0..30).for_each(|_| _ = write(&mut sizer));
            sizer.held(sizer.bytes, odd, AIM, BYTES_MAX);
            assert!((AIM / 2..AIM * 3 / 2).contains(&write(&mut sizer)));
        }
    }
}
