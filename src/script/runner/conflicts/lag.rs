//! Ends an own fill (a file that computes its new columns in place) if the application writes rows faster than the fill
//! can compute them again.
//!
//! The fill's transactions are judged in *periods*. A period is *in vain* if a quarter of its transactions have left
//! some of the application's writes unprocessed, and the remaining work has hardly shrunk. A single burst of writes
//! costs only one period, because the following periods reduce its backlog.

use std::time::{Duration, Instant};

use crate::job::error::{Result, RunError};
use crate::runner::Runner;

/// The usual length of a period. If the application writes as many rows as a quarter of the table within a period, the
/// period ends as early as [`PERIOD_MIN`].
const PERIOD: Duration = Duration::from_secs(10);
const PERIOD_MIN: Duration = Duration::from_secs(4);
/// The run ends after this many consecutive periods in vain.
const VAIN_PERIODS_MAX: u32 = 3;
/// To count as progress, the remaining work must shrink by one row for every this many writes of the application.
const WRITES_PER_GAIN: u64 = 10;
/// The same if only the recorded writes have become fewer. Beside a bulk writer, their number rises and falls by thousands
/// although the fill gains nothing.
const WRITES_PER_DRAINED_NOTE: u64 = 3;

pub(crate) struct Lag {
    table_rows: u64,
    rows_left: u64,
    /// When the last transaction ended, and the total time for which the job had been paused by then.
    last_transaction: Instant,
    paused: Duration,
    period: Period,
    vain_periods: u32,
}

/// What is left to process: rows, and the triggers' records of the application's writes.
#[derive(Clone, Copy)]
struct Work {
    rows: u64,
    notes: u64,
}

impl Work {
    /// Whether it has shrunk enough since it was `before`, given that the application has made so many `writes`.
    fn has_shrunk(self, before: Self, writes: u64) -> bool {
        let gain = (before.rows + before.notes).saturating_sub(self.rows + self.notes);
        let in_rows = before.rows.saturating_sub(self.rows).min(gain);
        in_rows * WRITES_PER_GAIN >= writes || gain * WRITES_PER_DRAINED_NOTE >= writes
    }
}

#[derive(Default)]
struct Period {
    /// What was left after the period's first transaction.
    work: Option<Work>,
    time: Duration,
    writes: u64,
    transactions: u64,
    /// The number of transactions that have left some of the application's writes unprocessed. Beside a steady bulk
    /// writer, only every second transaction does.
    behind: u64,
}

impl Runner<'_, '_> {
    /// Counts a transaction that has just read the triggers' records of the application's writes, and fails if it
    /// belongs to an own fill that cannot keep up. `is_behind` says that the transaction has not processed all of the
    /// application's writes.
    pub fn check_lag(&mut self, is_behind: bool) -> Result<()> {
        let Some(lag) = self.lag.as_mut().filter(|_| self.ledger.own_fill().is_some()) else {
            return Ok(());
        };
        let took = std::mem::replace(&mut lag.last_transaction, Instant::now()).elapsed();
        let paused = self.job.pace.paused().saturating_sub(self.job.pace.throttled());
        let took = took.saturating_sub(paused.saturating_sub(lag.paused));
        lag.paused = paused;
        let (id, notes, before) = (self.job.id(), self.drain.backlog, lag.vain_periods);
        lag.note(took, notes.taken, Work { rows: lag.rows_left, notes: notes.left }, is_behind);
        let cause = "the application writes rows faster than the new columns are filled";
        if lag.vain_periods == VAIN_PERIODS_MAX {
            let problem = format!(
                "{cause}; pause the application's bulk writes to these tables, then repeat the command, which continues; \
                 or give the file up with `dotfill rollback {id} --db FILE`"
            );
            return Err(RunError::Blocked { at: format!("migration {id}"), problem });
        } else if lag.vain_periods == VAIN_PERIODS_MAX - 1 && before < lag.vain_periods {
            self.job.monitor.warn(&format!("{cause}; the run ends unless it writes less soon"));
        }
        Ok(())
    }

    /// Like [`Self::check_lag`], but first records that `rows_left` rows remain in the fill's current stage.
    pub fn check_lag_with(&mut self, rows_left: u64, is_behind: bool) -> Result<()> {
        self.lag.iter_mut().for_each(|lag| lag.rows_left = rows_left);
        self.check_lag(is_behind)
    }
}

impl Lag {
    pub fn new(table_rows: u64) -> Self {
        let (last_transaction, period) = (Instant::now(), Period::default());
        Self {
            table_rows,
            rows_left: table_rows,
            last_transaction,
            paused: Duration::ZERO,
            period,
            vain_periods: 0,
        }
    }

    fn note(&mut self, took: Duration, writes: u64, work: Work, is_behind: bool) {
        let period = &mut self.period;
        let before = *period.work.get_or_insert(work);
        period.time += took;
        period.writes += writes;
        period.transactions += 1;
        period.behind += u64::from(is_behind);
        if period.time >= if 4 * period.writes >= self.table_rows { PERIOD_MIN } else { PERIOD } {
            let is_vain =
                4 * period.behind >= period.transactions && !work.has_shrunk(before, period.writes);
            self.vain_periods = if is_vain { self.vain_periods + 1 } else { 0 };
            self.period = Period { work: Some(work), ..Period::default() };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates the fill of a large table, with one transaction and 1,000 writes per second. `work` gives the
    /// remaining work for each second. Returns the second in which the fill gives up, if it does.
    fn find_end(is_behind: impl Fn(u64) -> bool, work: impl Fn(u64) -> Work) -> Option<u64> {
        let mut lag = Lag::new(1_000_000);
        (1..100).find(|second| {
            lag.note(Duration::from_secs(1), 1000, work(*second), is_behind(*second));
            lag.vain_periods == VAIN_PERIODS_MAX
        })
    }

    #[test]
    fn only_a_lasting_lack_of_gain_ends_the_fill() {
        let (rows, notes) = (|rows| Work { rows, notes: 0 }, |notes| Work { rows: 5000, notes });
        assert_eq!(find_end(|_| true, |second| rows(5000 + second)), Some(30));
        assert_eq!(find_end(|second| second % 3 == 0, |_| rows(5000)), Some(30));
        assert_eq!(find_end(|_| true, |second| rows(5000 - second)), Some(30));
        assert_eq!(find_end(|_| false, |second| rows(5000 - second)), None);
        assert_eq!(find_end(|_| true, |second| rows(500_000 - 200 * second)), None);
        let after_burst = |second| notes(if second < 5 { 10 } else { 500_000 - 1000 * second });
        assert_eq!(find_end(|_| true, after_burst), None);
        let rising_and_falling = |second| notes(if second % 20 == 10 { 2000 } else { 0 });
        assert_eq!(find_end(|_| true, rising_and_falling), Some(30));
    }
}
