//! Notices writes between the end of a loop and a later migration that removes what it has read.
//!
//! The framework commits in between, and the application may get the lock before the framework has
//! it again. The loop's triggers are gone by then, so a snapshot from its last batch shows the change.

use std::path::Path;

use rusqlite::Connection;

use crate::cli::Failure;
use crate::cli::adapter::footprint::Columns;
use crate::cli::adapter::scratch::ColumnName;
use crate::cli::adapter::{Session, not_begun};
use crate::db::quote::ident;
use crate::db::{self, Access, DbError, Doing};
use crate::job::precondition::Precondition;

/// It keeps the WAL from restarting, so it has to end before dotfill writes.
pub(in crate::cli::adapter) struct Handover {
    before: Connection,
    /// `PRAGMA data_version` on the framework's connection, which only others' commits change.
    data_version: u64,
    /// The columns that a migration has removed safely.
    removed: Columns,
}

impl Handover {
    /// The framework holds the write lock for the last batch.
    pub fn begin(db: &Path, data_version: u64) -> Result<Self, DbError> {
        Ok(Self { before: snapshot(db)?, data_version, removed: Columns::new() })
    }

    /// Whether the framework's present `data_version` shows a commit of another connection.
    fn is_interrupted(&self, data_version: Option<i64>) -> bool {
        data_version.is_some_and(|now| (now & 0xffff_ffff).unsigned_abs() != self.data_version)
    }

    /// Whether a column has other values in `now`. The last batch's own changes count too.
    fn has_changed(&self, now: &Connection, name: &ColumnName) -> bool {
        let (column, table) = (ident(&name.column), ident(&name.table));
        let sql = format!("SELECT t.{column} FROM {table} AS t NOT INDEXED");
        !Precondition::read(&self.before, sql).is_ok_and(|before| before.holds(now))
    }
}

impl Session<'_> {
    /// Stops the framework's next statement if it removes a column that was written after the loop.
    pub(in crate::cli::adapter) fn check_handover(
        &mut self,
        data_version: Option<i64>,
    ) -> Result<(), Failure> {
        let Some(handover) = &mut self.handover else { return Ok(()) };
        let rehearsal = &self.current.as_ref().ok_or_else(not_begun)?.rehearsal;
        let removed = &rehearsal.footprint.removed - &handover.removed;
        if !removed.is_empty() && handover.is_interrupted(data_version) {
            let now = snapshot(&self.context.db)?;
            self.sources
                .note_written(|name| removed.contains(name) && handover.has_changed(&now, name));
        }
        handover.removed.extend(removed);
        self.sources.check(&rehearsal.migration, &rehearsal.footprint)
    }

    /// Replaces the snapshot by digests, after the framework has released the lock.
    pub(in crate::cli::adapter) fn end_handover(&mut self) -> Result<(), Failure> {
        let Some(handover) = self.handover.take() else { return Ok(()) };
        let now = snapshot(&self.context.db)?;
        // Only an answer that is later than the snapshot covers all of its commits.
        if handover.is_interrupted(self.ask_to_release()?) {
            self.sources.note_written(|name| handover.has_changed(&now, name));
        }
        self.sources.watch(&now);
        Ok(())
    }
}

/// A connection that keeps seeing what is committed now.
fn snapshot(db: &Path) -> Result<Connection, DbError> {
    let conn = db::open(db, Access::Read)?;
    conn.execute_batch("BEGIN; PRAGMA schema_version").doing("begin a snapshot")?;
    Ok(conn)
}
