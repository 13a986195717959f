//! Query results that must be unchanged at the moment when a file takes effect.
//!
//! A caller that has computed a file's statements from rows gives the queries with their digests.
//! The switch repeats them under the write lock, before any statement of the file.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rusqlite::Connection;

use super::error::{Result, RunError};
use crate::db::{self, DbError};

/// A query and its former result. Clones share the verdict.
#[derive(Clone, Debug)]
pub struct Precondition {
    sql: String,
    digest: blake3::Hash,
    /// Whether another result keeps the file from taking effect. Otherwise it is only recorded.
    pub is_binding: bool,
    has_failed: Arc<AtomicBool>,
}

impl Precondition {
    pub fn read(conn: &Connection, sql: String) -> Result<Self, DbError> {
        digest(conn, &sql).map(|digest| Self::new(sql, digest))
    }

    /// `digest` is that of the query's rows in their order, as [`db::encode_row`] writes them.
    pub fn new(sql: String, digest: blake3::Hash) -> Self {
        Self { sql, digest, is_binding: true, has_failed: Arc::default() }
    }

    /// Repeats the query. A query that fails does not hold, and neither does one that has differed.
    pub fn holds(&self, conn: &Connection) -> bool {
        let holds =
            !self.has_failed() && digest(conn, &self.sql).is_ok_and(|now| now == self.digest);
        self.has_failed.store(!holds, Ordering::Relaxed);
        holds
    }

    /// The digest of the former result.
    pub fn hex(&self) -> String {
        self.digest.to_hex().to_string()
    }

    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }
}

/// The caller holds the write transaction in which migration `id` is about to take effect.
pub fn check(conn: &Connection, id: &str, preconditions: &[Precondition]) -> Result<()> {
    if preconditions.iter().all(|condition| condition.holds(conn) || !condition.is_binding) {
        return Ok(());
    }
    let problem = "the application has changed rows that it relies on".to_owned();
    Err(RunError::Blocked { at: format!("migration {id}"), problem })
}

fn digest(conn: &Connection, sql: &str) -> Result<blake3::Hash, DbError> {
    let (mut hasher, mut bytes) = (blake3::Hasher::new(), Vec::new());
    db::each_row(conn, ("repeat a query", sql), [], &mut |row| {
        bytes.clear();
        db::encode_row(row, row.as_ref().column_count(), &mut bytes)?;
        hasher.update(&bytes);
        Ok(true)
    })?;
    Ok(hasher.finalize())
}
