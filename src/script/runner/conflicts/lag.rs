//! Ends an own fill that cannot keep up with the application.
//!
//! Transactions are judged in *periods*. A period is in vain if a quarter of them have left writes of the application behind,
//! and the remaining work has hardly shrunk. A single burst of writes costs one period, because the next ones work it off.

use std::time::{Duration, Instant};

use crate::job::error::{Result, RunError};
use crate::runner::Runner;

/// The length of a period. It has the shorter one if the application has written a quarter of the table meanwhile.
const PERIOD: Duration = Duration::from_secs(10);
const PERIOD_MIN: Duration = Duration::from_secs(4);
/// So many periods in vain, one after another, end the run.
const VAIN_PERIODS_MAX: u32 = 3;
/// The work must shrink by one row for so many writes of the application.
const WRITES_PER_GAIN: u64 = 10;

pub(crate) struct Lag {
    table_rows: u64,
    rows_left: u64,
    /// When the last transaction ended, and for how long the job had paused until then.
    last_transaction: Instant,
    paused: Duration,
    period: Period,
    vain_periods: u32,
}

#[derive(Default)]
struct Period {
    /// The work that was left after its first transaction.
    work: Option<u64>,
    time: Duration,
    writes: u64,
    transactions: u64,
    /// Those that have left writes behind. Beside a steady bulk writer, only every second drain does.
    behind: u64,
}

impl Runner<'_, '_> {
    /// Follows a transaction that has drained notes, and fails if it is one of a fill that cannot keep up. `is_behind` says
    /// that it has not dealt with all writes of the application.
    pub fn check_lag(&mut self, is_behind: bool) -> Result<()> {
        let Some(lag) = self.lag.as_mut().filter(|_| self.ledger.own_fill().is_some()) else {
            return Ok(());
        };
        let took = std::mem::replace(&mut lag.last_transaction, Instant::now()).elapsed();
        let paused = self.job.pace.paused().saturating_sub(self.job.pace.throttled());
        let took = took.saturating_sub(paused.saturating_sub(lag.paused));
        lag.paused = paused;
        let (id, notes, before) = (self.job.id(), self.drain.backlog, lag.vain_periods);
        lag.note(took, notes.taken, lag.rows_left + notes.left, is_behind);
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

    /// The same for a transaction after which the present stage of the file has so many `rows_left`.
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

    fn note(&mut self, took: Duration, writes: u64, work: u64, is_behind: bool) {
        let period = &mut self.period;
        let gain = period.work.get_or_insert(work).saturating_sub(work);
        period.time += took;
        period.writes += writes;
        period.transactions += 1;
        period.behind += u64::from(is_behind);
        if period.time >= if 4 * period.writes >= self.table_rows { PERIOD_MIN } else { PERIOD } {
            let is_vain =
                4 * period.behind >= period.transactions && gain * WRITES_PER_GAIN < period.writes;
            self.vain_periods = if is_vain { self.vain_periods + 1 } else { 0 };
            self.period = Period { work: Some(work), ..Period::default() };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second in which the fill of a large table gives up, if each takes 1,000 writes, and leaves this `work`.
    fn find_end(is_behind: impl Fn(u64) -> bool, work: impl Fn(u64) -> u64) -> Option<u64> {
        let mut lag = Lag::new(1_000_000);
        (1..100).find(|second| {
            lag.note(Duration::from_secs(1), 1000, work(*second), is_behind(*second));
            lag.vain_periods == VAIN_PERIODS_MAX
        })
    }

    #[test]
    fn only_a_lasting_lack_of_gain_ends_the_fill() {
        assert_eq!(find_end(|_| true, |second| 5000 + second), Some(30));
        assert_eq!(find_end(|second| second % 3 == 0, |_| 5000), Some(30));
        assert_eq!(find_end(|_| true, |second| 5000 - second), Some(30));
        assert_eq!(find_end(|_| false, |second| 5000 - second), None);
        let after_burst = |second| if second < 5 { 10 } else { 500_000 - 1000 * second };
        assert_eq!(find_end(|_| true, after_burst), None);
    }
}
