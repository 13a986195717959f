//! Limits a transaction when the cost of a row is unknown, by its rows, its time and its pages.

use std::time::{Duration, Instant};

/// A transaction with fewer rows than this is not worth its fixed cost, so it gets extra time to reach this number.
const FEW: u64 = 16;

/// The limits of one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionBudget {
    /// The most rows that the transaction may process.
    pub rows: u64,
    /// How long the transaction may take. Until it has processed a few rows, it may take four times as long.
    pub time: Duration,
    /// The most pages that the transaction may write beyond those that fit into the connection's cache.
    pub pages: u64,
}

impl TransactionBudget {
    /// Returns this budget, limited to `rows` rows.
    pub fn at_most(self, rows: u64) -> Self {
        Self { rows: self.rows.min(rows), ..self }
    }

    /// Calls `step` with a growing number of rows, until the budget is used up or `step` processes fewer rows than it
    /// was asked for. Each call asks for half as many rows as were processed so far, so no single call can overrun the
    /// time by much.
    pub fn spend<E>(&self, mut step: impl FnMut(u64) -> Result<u64, E>) -> Result<(), E> {
        let began = Instant::now();
        let mut done = 0;
        while done < self.rows && (done == 0 || began.elapsed() < self.time_after(done)) {
            let rows = (done / 2 + 1).min(self.rows - done);
            let did = step(rows)?;
            done += did;
            if did < rows {
                break;
            }
        }
        Ok(())
    }

    fn time_after(&self, done: u64) -> Duration {
        if done < FEW { self.time * 4 } else { self.time }
    }
}

/// Counts how many of the leading rows, whose `sizes` are in bytes, fit into a transaction of `bytes_max`. The count
/// includes the first row that takes the total over the limit.
pub fn rows_within(bytes_max: u64, sizes: impl Iterator<Item = usize>) -> usize {
    let mut bytes = 0;
    sizes
        .take_while(|size| {
            let has_room = bytes <= bytes_max;
            bytes += *size as u64;
            has_room
        })
        .count()
}
