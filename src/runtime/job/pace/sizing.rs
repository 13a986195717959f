//! Estimates how many rows fit into a hold, from the speed of the last batches and the bytes that they wrote. A *hold*
//! is the time for which one batch keeps the write lock, and its *aim* is the time planned for it. A hold that is much
//! longer than its aim is an *overrun*.

use std::time::Duration;

/// The smallest batch, unless `--batch-rows-max` is smaller: fewer rows cost more than they save.
const ROWS_MIN: u64 = 16;
/// The minimum batch is limited to this many bytes. So with large rows, it has fewer than [`ROWS_MIN`] rows.
const BYTES_MIN: u64 = 1 << 20;
/// The number of rows in the first batch, when the speed is not known yet.
const ROWS_FIRST: u64 = 128;
/// The assumed bytes per row, until a batch has been measured.
pub(super) const ROW_BYTES_FIRST: u64 = 64 << 10;
/// A hold counts as an overrun if it exceeds its aim by this factor. Ordinary batches vary by less.
const OVERRUN: f64 = 1.4;
/// If the batch after an overrun takes less than this share of its expected time, the overrun was an accident and not
/// caused by slow rows.
const ACCIDENT_SHARE: f64 = 0.85;
/// The weight of a new measurement in the moving average of the speed, unless the hold overran.
const WEIGHT: f64 = 0.3;

/// Returns the minimum batch of a `DELETE` in rows and in bytes, if the database's pages are larger than 8 KiB. Smaller
/// batches would be wasteful, because each writes a dozen pages of indexes and of dotfill's own tables, however few
/// rows it has.
pub fn least_deletion(page_bytes: u64) -> Option<(u64, u64)> {
    (page_bytes > 8192).then(|| (page_bytes / 128, (128 * page_bytes).min(4 * BYTES_MIN)))
}

/// The time that a `DELETE` batch of the minimum size ([`least_deletion`]) may spend on its rows.
pub(super) const LEAST_DELETION_TIME: Duration = Duration::from_millis(6);

/// Returns the time from which the speed of a batch is computed: its `hold`, less any fixed `overhead` beyond half of
/// the `aim`. Otherwise a large overhead would shrink batches to nothing; this way, rows always get half of the aim.
pub(super) fn without_excess(hold: Duration, overhead: Duration, aim: Duration) -> Duration {
    hold.saturating_sub(overhead.saturating_sub(aim / 2))
}

#[derive(Debug)]
pub(super) struct BatchSizer {
    /// `--batch-rows-max`.
    pub rows_max: u64,
    /// The minimum batch in rows and in bytes, if it differs from [`ROWS_MIN`] and [`BYTES_MIN`].
    pub floor: Option<(u64, u64)>,
    /// The rows written per second under the lock; `None` until a batch has been measured.
    rate: Option<f64>,
    /// The values of `rate` and `ceiling` before the last batch, if that batch has overrun its hold.
    before_overrun: Option<(f64, u64)>,
    /// The most rows for the next batch. It keeps a batch from growing by more than half at a time.
    ceiling: u64,
    /// The minimum number of rows in a batch, at the current estimate of a row's size.
    least: u64,
    row_bytes: u64,
}

impl BatchSizer {
    pub fn new(rows_max: u64) -> Self {
        Self {
            rows_max,
            floor: None,
            rate: None,
            before_overrun: None,
            ceiling: ROWS_FIRST,
            least: ROWS_MIN,
            row_bytes: ROW_BYTES_FIRST,
        }
    }

    /// Returns the number of rows for a batch that should take the time `aim`.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the product is not negative, and a cast of a float saturates"
    )]
    pub fn rows(&self, aim: Duration) -> u64 {
        let fitting = self.rate.map_or(u64::MAX, |rate| (rate * aim.as_secs_f64()) as u64);
        fitting.min(self.ceiling).max(self.least).min(self.rows_max).max(1)
    }

    /// Estimates how many rows a batch can have if it is to write this many `bytes`.
    pub fn rows_within(&self, bytes: u64) -> u64 {
        bytes / self.row_bytes.max(1)
    }

    pub fn forget_speed(&mut self) {
        *self = Self { least: self.least, floor: self.floor, ..Self::new(self.rows_max) };
    }

    /// Records how many `bytes` a batch has written, to learn the size of a row.
    pub fn weighed(&mut self, rows: u64, bytes: u64) {
        let Some(row_bytes) = bytes.checked_div(rows) else { return };
        // The estimate falls by half at most, so that one batch of small rows among large ones does not distort it.
        self.row_bytes = row_bytes.max(self.row_bytes / 2);
        let (rows_min, bytes_min) = self.floor.unwrap_or((ROWS_MIN, BYTES_MIN));
        self.least = self.rows_within(bytes_min).clamp(1, rows_min).min(self.least * 2);
    }

    /// Shrinks the next batch, after a batch of `rows` rows has exceeded its transaction's limit on time or pages and
    /// was rolled back.
    pub fn was_too_much(&mut self, rows: u64) {
        self.before_overrun = None;
        self.ceiling = (rows / 4).max(1);
        self.least = self.least.min(self.ceiling);
    }

    /// Records how long the lock was held for a batch that was meant to take `aim`.
    ///
    /// An overrun lowers the estimated speed at once. If the next batch shows that the rows were not the cause, the
    /// former estimate returns, because a sync or a wait for a core is no reason for small batches. A batch with less
    /// than half of the allowed rows, as at the end of a range, is ignored unless it overran. Its fixed cost would make
    /// the rows seem slow.
    #[expect(clippy::cast_precision_loss, reason = "an estimate of a speed")]
    pub fn held(&mut self, rows: u64, hold: Duration, aim: Duration) {
        let granted = self.rows(aim);
        let overran = hold > aim.mul_f64(OVERRUN);
        let full = rows >= granted.div_ceil(2);
        if rows == 0 || (!full && !overran && self.rate.is_some()) {
            return;
        }
        if let Some((rate, ceiling)) = self.before_overrun.take()
            && hold < aim.mul_f64(ACCIDENT_SHARE * (rows as f64 / granted as f64).min(1.0))
        {
            self.rate = Some(rate);
            self.ceiling = ceiling;
            return;
        }

        self.before_overrun = self.rate.filter(|_| overran).map(|rate| (rate, granted));
        let seen = rows as f64 / hold.as_secs_f64().max(1e-6);
        self.rate = Some(match self.rate {
            None => seen,
            Some(rate) if overran => rate.min(seen),
            Some(rate) => rate + WEIGHT * (seen - rate),
        });
        if full {
            self.ceiling = granted.saturating_add((granted / 2).max(1));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const AIM: Duration = Duration::from_micros(1600);

    /// Writes `count` batches, whose commits take 100 us. Returns the last hold.
    fn write(sizer: &mut BatchSizer, count: u32, rows_per_second: u64, aim: Duration) -> Duration {
        let mut hold = Duration::ZERO;
        for _ in 0..count {
            let rows = sizer.rows(aim);
            hold = Duration::from_micros(100 + rows * 1_000_000 / rows_per_second);
            sizer.held(rows, hold, aim);
        }
        hold
    }

    fn settled() -> BatchSizer {
        let mut sizer = BatchSizer::new(20_000);
        write(&mut sizer, 50, 400_000, AIM);
        sizer
    }

    #[test]
    fn batches_converge_to_their_aim() {
        for rows_per_second in [50_000, 150_000, 400_000, 1_500_000] {
            let mut sizer = BatchSizer::new(1_000_000);
            for aim in [AIM, Duration::from_millis(25), AIM] {
                let hold = write(&mut sizer, 40, rows_per_second, aim);
                assert!(hold.abs_diff(aim) <= aim / 10, "{hold:?} at {rows_per_second} rows/s");
            }
        }
    }

    #[test]
    fn a_hold_that_overran_shrinks_the_next_batch_at_once() {
        let mut sizer = settled();
        let before = sizer.rows(AIM);
        sizer.held(before, AIM * 4, AIM);
        assert!(sizer.rows(AIM).abs_diff(before / 4) <= 1);
        sizer.held(before / 4, Duration::from_secs(5), AIM);
        assert_eq!(sizer.rows(AIM), 16);
    }

    #[test]
    fn batches_regain_their_size_after_an_accident_but_not_after_slower_rows() {
        for (rows_per_second, expected) in [(400_000, 560..=640), (50_000, 60..=90)] {
            let mut sizer = settled();
            sizer.held(sizer.rows(AIM), Duration::from_millis(12), AIM);
            write(&mut sizer, 1, rows_per_second, AIM);
            assert!(expected.contains(&sizer.rows(AIM)), "{sizer:?}");
        }
    }

    #[test]
    fn a_slow_deletion_on_large_pages_keeps_its_rows_unless_each_has_a_page() {
        for (pages_per_row, expected) in [(0, 512..=512), (1, 16..=64)] {
            let mut sizer = BatchSizer::new(20_000);
            sizer.floor = least_deletion(65_536);
            for _ in 0..20 {
                let rows = sizer.rows(AIM);
                sizer.held(rows, AIM * 10, AIM);
                sizer.weighed(rows, (20 + pages_per_row * rows) << 16);
            }
            assert!(expected.contains(&sizer.rows(AIM)), "{sizer:?}");
        }
    }

    #[test]
    fn a_batch_grows_by_at_most_half() {
        let aim = Duration::from_millis(25);
        let mut sizer = BatchSizer::new(1_000_000);
        assert_eq!(sizer.rows(aim), 128);
        for _ in 0..30 {
            let before = sizer.rows(aim);
            write(&mut sizer, 1, 1_000_000, aim);
            assert!(sizer.rows(aim) <= before + before / 2);
        }
        assert!(sizer.rows(aim) > 20_000);
    }

    #[test]
    fn the_short_batch_at_the_end_of_a_range_teaches_nothing() {
        let mut sizer = settled();
        sizer.held(3, Duration::from_micros(107), AIM);
        sizer.held(0, Duration::from_micros(100), AIM);
        assert_eq!(sizer.rows(AIM), settled().rows(AIM));
    }

    #[test]
    fn bookkeeping_leaves_the_rows_half_of_a_hold() {
        let mut sizer = settled();
        for _ in 0..100 {
            let rows = sizer.rows(AIM);
            let hold = AIM * 3 + Duration::from_micros(2 * rows);
            sizer.held(rows, without_excess(hold, AIM * 3, AIM), AIM);
        }
        assert!((390..=400).contains(&sizer.rows(AIM)), "{sizer:?}");
    }

    #[test]
    fn other_limits_count_from_the_next_batch() {
        let mut sizer = settled();
        let before = sizer.rows(AIM);
        assert!(sizer.rows(AIM / 2).abs_diff(before / 2) <= 1);
        for (rows_max, expected) in [(100, 100), (5, 5), (20_000, before)] {
            sizer.rows_max = rows_max;
            assert_eq!(sizer.rows(AIM), expected);
        }
    }

    proptest! {
        #[test]
        fn no_feedback_leaves_the_bounds(
            rows_max in 1..100_000_u64,
            steps in prop::collection::vec((any::<u64>(), 0..10_000_000_u64), 0..100),
        ) {
            let mut sizer = BatchSizer::new(rows_max);
            for (rows, micros) in steps {
                sizer.held(rows, Duration::from_micros(micros), AIM);
                prop_assert!((16.min(rows_max)..=rows_max).contains(&sizer.rows(AIM)));
            }
        }
    }
}
