//! Limits a transaction when the cost of a row is unknown, by its rows, its time and its pages.

use std::time::{Duration, Instant};

/// A smaller piece of work costs more than it saves.
const FEW: u64 = 16;

/// What one transaction may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionBudget {
    /// Rows at most.
    pub rows: u64,
    /// How long it may take; for a few rows, four times as long.
    pub time: Duration,
    /// Pages that it may write beyond what fits into the connection's cache.
    pub pages: u64,
}

impl TransactionBudget {
    /// The same with at most `rows` rows.
    pub fn at_most(self, rows: u64) -> Self {
        Self { rows: self.rows.min(rows), ..self }
    }

    /// Has `step` do one row, and more at a time as it continues, until the budget is used up or `step`
    /// did fewer than it was asked for. A step is half of what was done before, so that what it takes
    /// is known from that.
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

/// How many of the first rows, which have these sizes, one transaction of `bytes_max` takes. The
/// last of them may exceed it.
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
