//! One row that says how many rows have caught up, and how far the present stage is. `status` and the proof read it.

use rusqlite::Connection;

use crate::cutover::state::{self};
use crate::db::{self, DbError, Doing, Sql};

const WHAT: &str = "record the progress of a cut-over";

/// The table. A cut-over that an earlier release has begun gets it when it continues.
pub(crate) struct Activity(String);

/// How far a stage is.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StageProgress {
    pub is_proving: bool,
    pub rows_done: u64,
    pub rows_total: u64,
    pub rows_per_second: f64,
}

/// The work whose progress the row shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProgressOf {
    Stage,
    Proof,
}

impl StageProgress {
    pub fn subject(&self) -> ProgressOf {
        if self.is_proving { ProgressOf::Proof } else { ProgressOf::Stage }
    }
}

impl Activity {
    /// The table of the file with the number `n`.
    pub fn of(n: i64) -> Self {
        Self(format!("{}activity", state::prefix(n)))
    }

    pub fn exists(&self, conn: &Connection) -> Result<bool, DbError> {
        db::has_table(conn, &self.0)
    }

    pub fn create(&self, conn: &Connection) -> Result<(), DbError> {
        let columns = "0 AS caught_up, 0 AS is_proving, 0 AS rows_done, 0 AS rows_total, 0.0 AS rows_per_second";
        conn.execute_batch(&format!("CREATE TABLE {} AS SELECT {columns}", self.0)).doing(WHAT)
    }

    pub fn count(&self, conn: &Connection, rows: usize) -> Result<(), DbError> {
        conn.run(WHAT, &format!("UPDATE {} SET caught_up = caught_up + ?1", self.0), [rows])
            .map(drop)
    }

    /// The rows that have caught up. One that is written again later counts again.
    pub fn caught_up(&self, conn: &Connection) -> Result<u64, DbError> {
        if !self.exists(conn)? {
            return Ok(0);
        }
        conn.value(WHAT, &format!("SELECT caught_up FROM {}", self.0), [])
    }

    pub(crate) fn reset_progress(
        &self,
        conn: &Connection,
        subject: ProgressOf,
    ) -> Result<(), DbError> {
        let sql = format!("UPDATE {} SET is_proving = ?1, rows_done = 0, rows_total = 0", self.0);
        conn.run(WHAT, &sql, [subject == ProgressOf::Proof]).map(drop)
    }

    /// The statement for [`crate::job::pace::Pace::store_progress_by`].
    pub(crate) fn progress_sql(&self) -> String {
        format!("UPDATE {} SET rows_done = ?1, rows_total = ?2, rows_per_second = ?3", self.0)
    }

    pub fn progress(&self, conn: &Connection) -> Result<StageProgress, DbError> {
        if !self.exists(conn)? {
            return Ok(StageProgress::default());
        }
        let sql =
            format!("SELECT is_proving, rows_done, rows_total, rows_per_second FROM {}", self.0);
        let read = |row: &rusqlite::Row<'_>| {
            let (is_proving, rows_done, rows_total, rows_per_second) = row.try_into()?;
            Ok(StageProgress { is_proving, rows_done, rows_total, rows_per_second })
        };
        Ok(conn.first(WHAT, &sql, [], read)?.unwrap_or_default())
    }
}
