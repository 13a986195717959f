//! Rows that a framework's loop still has to visit before a file may take effect.
//!
//! The loop's triggers note what the application writes, and the caller has those rows visited beside
//! the run. A noted row fails no statement, and the switch happens only while no row is noted.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::error::{Result, RunError, Stop};
use super::track;
use crate::db::{self, Access, DbError, Doing, Sql};

const WHAT: &str = "look for rows that a loop has to visit";

/// How long a run waits for one moment without a noted row.
const WAIT_MAX: Duration = Duration::from_mins(1);
const RETRIES_MAX: u32 = 8;
const LOOK_EVERY: Duration = Duration::from_micros(500);

#[derive(Clone, Debug)]
pub struct Awaited {
    /// A query that has a row while the loop has something to do.
    pub pending: String,
    /// How the names of each loop's triggers begin.
    pub trigger_prefixes: Vec<String>,
    /// Records that the loop has ended.
    pub end_sql: String,
    /// Set from before the caller's look at `pending` until its batch has ended, so that no batch
    /// follows the switch.
    pub is_visiting: Arc<AtomicBool>,
}

impl Awaited {
    /// Whether the file may take effect in the write transaction of `conn`.
    pub fn admits(&self, conn: &Connection) -> Result<bool, DbError> {
        Ok(!self.is_visiting.load(Ordering::SeqCst) && !conn.has(WHAT, &self.pending, [])?)
    }

    /// Ends the loop in the transaction in which the file takes effect, before its statements.
    pub fn end(&self, conn: &Connection) -> Result<(), DbError> {
        for prefix in &self.trigger_prefixes {
            track::drop_all(conn, prefix)?;
        }
        conn.execute_batch(&self.end_sql).doing("end a loop")
    }

    /// Waits for a moment at which no row is noted.
    pub fn wait(&self, path: &Path, cancel: &AtomicBool) -> Result<()> {
        let conn = db::open(path, Access::Read)?;
        let began = Instant::now();
        while !self.admits(&conn)? {
            if cancel.load(Ordering::Relaxed) {
                return Err(RunError::Stopped(Stop::Interrupted));
            }
            if began.elapsed() > WAIT_MAX {
                return Err(Self::overtaken());
            }
            std::thread::sleep(LOOK_EVERY);
        }
        Ok(())
    }

    /// Repeats `compute` if a statement fails, which a row may cause that has not been visited yet.
    pub fn retry<T>(
        &self,
        path: &Path,
        cancel: &AtomicBool,
        compute: impl Fn() -> Result<T>,
    ) -> Result<T> {
        for _ in 0..RETRIES_MAX {
            match compute() {
                Err(error) if error.is_of_statement() => self.wait(path, cancel)?,
                computed => return computed,
            }
        }
        compute()
    }

    pub fn overtaken() -> RunError {
        let why = "the application writes rows faster than `each` visits them again";
        RunError::Stopped(Stop::Stage(why.to_owned()))
    }
}
