//! Lets a repeatable loop that has missed a write begin again, instead of stopping its command.
//!
//! No second visit of single rows can remove the copy of a deleted row, or follow a value that the
//! function has looked up. The last batch can visit every row instead, and it has the lock until the
//! later steps are done. That is known to be right in two cases:
//! - The function has only written tables that were new and empty. They are emptied first.
//! - It has only updated the loop's own table, and the query returns all rows.

use rusqlite::Connection;

use super::visits::Loop;
use crate::cli::adapter::cause::{Cause, Remedy};
use crate::cli::adapter::session::Session;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{DbError, Sql};
use crate::script::group::{Sources, Tables};

/// A plain loop is taken to fit `max_lock` up to so many rows for each millisecond.
pub(super) const ROWS_PER_MS: u64 = 2;

impl Loop {
    /// Call it before the first batch of a command.
    pub(super) fn find_new_tables(
        &mut self,
        conn: &Connection,
        sources: &Sources,
    ) -> Result<(), DbError> {
        if self.cursor.change.counters.rows_passed > 0 {
            return Ok(());
        }
        for table in Objects::tables(conn).stored().not_prefixed("_dotfill").lowercase_names()? {
            let sql = format!("SELECT 1 FROM {}", ident(&table));
            if !sources.tables.contains(&table)
                && !Objects::triggers(conn).on_table(&table).exists()?
                && !conn.has("look for rows", &sql, [])?
            {
                self.new_tables.insert(table);
            }
        }
        Ok(())
    }

    /// Why the loop would visit all rows under the lock.
    pub(super) fn restart_cause(&self) -> Cause {
        Remedy::Restart.because(format!(
            "the application has deleted or changed rows that `each` had read for {}",
            self.stored.table
        ))
    }
}

impl Session<'_> {
    /// If the last batch of a loop may begin again, the tables that it empties, children first. `None`
    /// if that is not known to be right, is not needed, or would exceed `max_lock`.
    pub(super) fn restart_of(&self, open: &Loop) -> Result<Option<Vec<String>>, DbError> {
        let name = &open.stored.migration;
        if let Some(tables) = self.ending_locked.get(name) {
            return Ok(tables.clone());
        }
        if !open.is_followed
            || !open.is_repeatable()
            || !self.can_lock(name, &open.restart_cause(), &open.footprint, ROWS_PER_MS)
        {
            return Ok(None);
        }
        let written = &open.usage().written;
        if written.iter().all(|one| one.table == open.stored.table && !one.is_rows()) {
            return Ok((!open.is_filtered).then(Vec::new));
        }
        let mut left: Tables = written.iter().map(|one| one.table.clone()).collect();
        if !left.is_subset(&open.new_tables) {
            return Ok(None);
        }

        let keys = ForeignKey::all(&open.scratch.conn)?;
        let mut tables = Vec::new();
        while let Some(first) = left.first() {
            let has_child = |table: &String| {
                let mut own = keys.iter().filter(|key| key.parent.eq_ignore_ascii_case(table));
                own.any(|key| left.contains(&key.child.to_ascii_lowercase()))
            };
            let next = left.iter().find(|table| !has_child(table)).unwrap_or(first).clone();
            left.remove(&next);
            tables.push(next);
        }
        Ok(Some(tables))
    }
}
