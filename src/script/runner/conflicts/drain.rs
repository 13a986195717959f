//! Decides how many notes a transaction turns into marks.
//!
//! No checkpoint moves while a note is left, so a job advances only if it outruns the application.
//! A drain therefore has the time of a whole transaction. If that was not enough, the next one also
//! takes twice as many notes as keep arriving. A single burst is spread over many transactions.

use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::rules::{Pass, RowStates};
use super::unused::UnusedColumns;
use crate::db::DbError;
use crate::job::budget::TransactionBudget;
use crate::job::pace::Backlog;
use crate::statement::key::Key;

/// The notes between two looks at the clock.
const STEP_NOTES: u64 = 128;
/// The most notes that a transaction takes regardless of its budget.
const REQUIRED_NOTES_MAX: u64 = 1 << 16;

/// Drains the notes of all tables of a file.
#[derive(Clone, Debug, Default)]
pub(crate) struct Drain {
    pub(super) unused: UnusedColumns,
    /// The last drain, counted from the end of the one before it.
    pub backlog: Backlog,
    /// The notes that had arrived between those two.
    arrivals: u64,
    /// About the time that the last drain has added to its transaction.
    pub cost: Duration,
}

impl Drain {
    /// Gives every change a mark from now on.
    pub fn mark_all_columns(&mut self) {
        self.unused.clear();
    }

    /// Drains inside the caller's write transaction. If no note is left, returns the deadline for
    /// the caller's own work, which gets at least as much time as the drain.
    pub fn run(
        &mut self,
        conn: &Connection,
        all: &[RowStates],
        pass: Option<&Pass>,
        budget: TransactionBudget,
    ) -> Result<Option<Instant>, DbError> {
        self.run_showing(conn, all, pass, budget, &mut |_, _| {})
    }

    /// As [`Self::run`], and shows each written key with the name of its table, whether or not it has got a mark.
    pub fn run_showing(
        &mut self,
        conn: &Connection,
        all: &[RowStates],
        pass: Option<&Pass>,
        budget: TransactionBudget,
        see: &mut dyn FnMut(&str, Key),
    ) -> Result<Option<Instant>, DbError> {
        let began = Instant::now();
        let mut waiting = Vec::new();
        for marks in all {
            let (last, drained) = marks.write_log.last_notes(conn)?;
            waiting.push(last.abs_diff(drained));
        }
        let required = self.required_notes(waiting.iter().sum());
        let mut taken = 0;
        // Each mark may be on another page.
        let mut pages = 0;
        let mut left_in_all = 0;
        for (marks, mut left) in all.iter().zip(waiting) {
            while left > 0
                && (taken < required || began.elapsed() < budget.time && pages < budget.pages)
            {
                let step = marks.drain(
                    conn,
                    pass,
                    self.unused.get(marks.table.name.as_str()),
                    STEP_NOTES,
                )?;
                left = if step.notes == 0 { 0 } else { left.saturating_sub(step.notes) };
                taken += step.notes;
                pages += step.marks;
                for key in step.writes {
                    see(&marks.table.name, key);
                }
            }
            left_in_all += left;
        }
        self.backlog = Backlog { before: self.backlog.left, taken, left: left_in_all };
        let took = began.elapsed();
        // Committing the marks takes about as long as making them.
        self.cost = 2 * took;
        let rest = budget.time.saturating_sub(took).max(took);
        Ok((left_in_all == 0).then(|| began + took + rest))
    }

    /// Records that so many notes are `waiting`, and returns how many of them must be taken now.
    fn required_notes(&mut self, waiting: u64) -> u64 {
        let arrivals = waiting.saturating_sub(self.backlog.left);
        let steady = std::mem::replace(&mut self.arrivals, arrivals).min(arrivals);
        let outrunning = if self.backlog.left > 0 { 2 * steady } else { 0 };
        outrunning.clamp(STEP_NOTES, REQUIRED_NOTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The notes that each transaction takes if it has no time, and so many arrive before it.
    fn take_without_time(arrivals: &[u64]) -> Vec<u64> {
        let mut drain = Drain::default();
        let take = |new: &u64| {
            let waiting = drain.backlog.left + new;
            let taken = drain.required_notes(waiting).min(waiting);
            drain.backlog.left = waiting - taken;
            taken
        };
        arrivals.iter().map(take).collect()
    }

    #[test]
    fn a_steady_writer_is_outrun_and_a_burst_is_spread() {
        assert_eq!(take_without_time(&[1000; 4]), [128, 1872, 128, 1872]);
        assert_eq!(take_without_time(&[5, 90_000, 5, 90_000]), [5, 128, 128, 128]);
    }
}
