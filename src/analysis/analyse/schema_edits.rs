//! Makes statements that write `sqlite_schema`, as a dump does for virtual tables, take effect on all connections.

use rusqlite::Connection;

use super::rehearse::Step;
use crate::db::{DbError, Doing, Sql, schema};

/// Whether `sqlite_schema` holds edits that the connection has not read.
#[derive(Debug, Default)]
pub struct SchemaEdits {
    are_unread: bool,
}

impl SchemaEdits {
    /// Call this before each statement runs.
    pub fn before(&mut self, conn: &Connection, step: &Step) -> Result<(), DbError> {
        if !step.statement.settings.writable_schema {
            self.finish(conn)?;
        }
        self.note(step);
        Ok(())
    }

    /// Notes that `step` runs.
    pub(crate) fn note(&mut self, step: &Step) {
        self.are_unread |= step.is_locked_only();
    }

    /// Has every connection read the schema again. Fails if `SQLite` cannot read it.
    pub fn finish(&mut self, conn: &Connection) -> Result<(), DbError> {
        if !std::mem::take(&mut self.are_unread) {
            return Ok(());
        }
        let version = conn.setting::<i32>("schema_version")?.wrapping_add(1);
        conn.execute_batch(&format!(
            "PRAGMA schema_version = {version}; PRAGMA writable_schema = RESET"
        ))
        .and_then(|()| schema::parse(conn))
        .doing("read the edited schema")
    }
}
