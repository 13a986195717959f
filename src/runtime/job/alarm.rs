//! Interrupts a statement that writes more pages, or takes longer, than one transaction may. The cost of a range of
//! rows is not known in advance.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::budget::TransactionBudget;
use crate::db::{DbError, PagesWritten, interrupt};

/// Instructions of `SQLite`'s machine between two looks: a few rows.
const INSTRUCTIONS: i32 = 200;
/// A statement that takes less is let alone: the machine may have had other things to do.
const PATIENCE: Duration = Duration::from_millis(20);

/// Does `work`, whose statements are ended once they take longer or write more than `budget` allows; also
/// says whether they were.
pub fn within<T>(
    conn: &mut Connection,
    budget: TransactionBudget,
    work: impl FnOnce(&Connection) -> T,
) -> Result<(T, bool), DbError> {
    let alarm = Alarm::set(conn, budget)?;
    let done = work(conn);
    Ok((done, alarm.end(conn)?))
}

/// Watches the statements of one connection.
#[derive(Debug)]
pub(crate) struct Alarm(Arc<AtomicBool>);

impl Alarm {
    /// Watches until [`Self::end`].
    pub fn set(conn: &mut Connection, budget: TransactionBudget) -> Result<Self, DbError> {
        let rang = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&rang);
        let written = PagesWritten::of(conn);
        let (before, most) = (written.now(), budget.pages);
        let time = (budget.time * 4).max(PATIENCE);
        // Waiting for the lock does not count.
        let mut began = None;
        let look = move || {
            let late = began.get_or_insert_with(Instant::now).elapsed() > time;
            let rings = late || written.now() - before > most;
            flag.fetch_or(rings, Ordering::Relaxed);
            rings
        };
        interrupt::when(conn, INSTRUCTIONS, look)?;
        Ok(Self(rang))
    }

    /// Watches no more; true if a statement was ended, and the transaction with it.
    pub fn end(self, conn: &mut Connection) -> Result<bool, DbError> {
        interrupt::never(conn)?;
        Ok(self.0.load(Ordering::Relaxed))
    }
}
