//! A file that cannot catch up runs in the switch, if indexes lead from its constants to the few rows that it uses.
//!
//! `SQLite` runs the author's statements on the real rows, so nothing is copied, tracked or proven. [`matching`] only predicts
//! that this is quick, and chooses temporary indexes. [`Budget`] enforces it: if the statements write too many rows or take
//! too long, the switch is rolled back, and the cut-over begins again with copies.

mod matching;

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use rusqlite::Connection;

pub(crate) use self::matching::find;
use crate::cutover::setback::Setback;
use crate::db::DbError;
use crate::job::deadline;
use crate::job::error::Result;
use crate::lineage::index_types::StepId;

/// The statements on large tables that the switch runs as they are written.
#[derive(Clone, Debug, Default)]
pub(crate) struct IndexedWrites {
    pub steps: BTreeSet<StepId>,
    /// The names before the file of the tables that they write.
    pub tables: BTreeSet<String>,
    /// The temporary indexes that they need: the name of a table, and the SQL for one of its columns.
    pub indexes: BTreeSet<(String, String)>,
    pub budget: Budget,
}

/// What those statements may still take in one switch.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Budget {
    rows: u64,
    time: Duration,
}

impl Budget {
    /// Runs a `statement`, which returns the rows that it has written. Abandons the shortcut if it exceeds the budget.
    pub fn spend(
        &mut self,
        conn: &Connection,
        statement: impl FnOnce() -> Result<u64, DbError>,
    ) -> Result<u64> {
        let began = Instant::now();
        let (written, is_late) =
            deadline::within(conn, Some(self.time), &AtomicBool::new(false), statement);
        if is_late {
            return Err(Setback::NeedsCopies("the file takes too long for the switch").unwind());
        }
        let written = written?;
        let too_many =
            Setback::NeedsCopies("the file changes more than fits into the switch").unwind();
        self.rows = self.rows.checked_sub(written).ok_or(too_many)?;
        self.time = self.time.saturating_sub(began.elapsed());
        Ok(written)
    }
}
