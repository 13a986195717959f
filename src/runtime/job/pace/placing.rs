//! Sizes the transactions that place finished pages, for copies and for indexes.

use super::Pace;
use crate::job::gap::Margin;
use crate::job::session::Committed;

/// The pages that the first transaction places, before anything is measured.
pub(super) const BYTES_FIRST: u64 = 96 << 10;
/// The bounds of the later ones. Fewer would be mostly the fixed cost of a transaction, so a slow
/// machine exceeds `--hold-ms` instead. More would leave the checkpointer idle for long.
const BYTES_MIN: u64 = 256 << 10;
const BYTES_MAX: u64 = 2 << 20;

/// The pages of one transaction.
#[derive(Clone, Copy, Default)]
pub struct Placed {
    pub bytes: u64,
    /// The rows that count for the job's limits.
    pub rows: u64,
}

impl Pace<'_> {
    /// About the most that the next transaction may place.
    pub fn placing_room(&self) -> Placed {
        let bytes = self.placing_bytes.min(self.next_batch_bytes()).min(self.budget_batch_bytes());
        Placed { bytes, rows: self.batch_rows_max().max(1) }
    }

    /// As [`Self::after_ordered_batch`].
    pub fn after_placing(&mut self, done: Committed<()>, placed: Placed) {
        let time = self.controller.hold(Margin::Wide).as_nanos();
        let fitting = u128::from(placed.bytes) * time / done.hold.as_nanos().max(1);
        let fitting = u64::try_from(fitting).unwrap_or(u64::MAX).max(BYTES_MIN);
        // All pages cost about the same, so one long hold has usually had another cause.
        let next = self.placing_bytes.midpoint(fitting.min(2 * self.placing_bytes));
        self.placing_bytes = next.min(BYTES_MAX);

        self.margin = Margin::Tight;
        self.leave_turn(done, placed.rows, 0);
    }
}
