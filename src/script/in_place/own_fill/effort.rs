//! Decides how much one transaction may do while an own fill recomputes the rows that the application has written. Such
//! a transaction is a *round*, and the rows that wait for one are the *backlog*.
//!
//! The last round, in which the file takes effect, must process all rows that the application has written since the
//! previous transaction. While the backlog shrinks, the usual limits of the pace apply. Once it stalls, each
//! transaction gets twice the time, up to the longest lock that the pace allows.

use std::time::Duration;

use crate::job::budget::TransactionBudget;
use crate::job::pace::Backlog;

/// A *stall* is a round that hardly shrinks the backlog. After this many stalls, the backlog cannot come from a single
/// burst of writes.
const STALLS_MIN: u32 = 2;
/// Each further stall doubles the time for which a round may hold the write lock. This many are enough to get from the
/// shortest such time to the longest that the pace allows.
const STALLS_MAX: u32 = STALLS_MIN + 10;

/// The limits of one transaction.
#[derive(Clone, Copy)]
pub(super) struct Allowance {
    pub budget: TransactionBudget,
    /// The transaction stops working after this time, including the time that it has spent reading the triggers'
    /// records of the application's writes.
    pub time_max: Duration,
    /// Whether the transaction may call the user's functions under the lock. That is allowed once ordinary rounds fail
    /// to finish.
    pub may_call: bool,
}

/// The progress of the rounds so far, which decides how long the next one may be.
pub(super) struct Effort {
    /// An estimate of the rows that are left.
    pub waiting: u64,
    stalls: u32,
}

impl Effort {
    pub fn new(waiting: u64) -> Self {
        Self { waiting, stalls: 0 }
    }

    /// The limits of the next transaction. `usual` is the budget that the pace grants.
    pub fn allowance(&self, usual: TransactionBudget, lock_max: Duration) -> Allowance {
        // A third of `lock_max`, the longest time for which the write lock may be held, is reserved for the commit.
        let time_max = usual.time.max(lock_max * 2 / 3);
        let Some(doublings) = self.stalls.checked_sub(STALLS_MIN) else {
            // Use only half of the time for the rows. Each may be on a different page, so the commit needs the other
            // half.
            let (rows, time) = (usual.rows.min(usual.pages), usual.time / 2);
            let budget = TransactionBudget { rows, time, ..usual };
            return Allowance { budget, time_max, may_call: false };
        };
        let time = usual.time.saturating_mul(1 << doublings).min(time_max);
        let budget = TransactionBudget { rows: u64::MAX, time, pages: u64::MAX };
        Allowance { budget, time_max, may_call: true }
    }

    /// Records a round that has processed `taken` rows, and has left `waiting` rows.
    pub fn note_round(&mut self, taken: u64, waiting: u64) -> Backlog {
        let before = std::mem::replace(&mut self.waiting, waiting);
        let gain = before.saturating_sub(waiting);
        if gain <= taken / 4 {
            self.stalls = (self.stalls + 1).min(STALLS_MAX);
        } else if gain > taken / 2 {
            self.stalls = self.stalls.saturating_sub(1);
        }
        Backlog { before, taken, left: waiting }
    }
}
