//! When a job stores rows as [edits of pages](crate::pages::Edits), and how much one transaction edits.

use std::sync::Arc;

use rusqlite::Connection;

use super::error::Result;
use super::thresholds::thresholds;
use super::{Job, ReadInGap};
use crate::db::{DbError, Sql, Table};
use crate::pages::Tree;

type Describe<'d> = &'d dyn Fn(&Connection) -> Result<Option<Arc<Tree>>, DbError>;

impl Job<'_> {
    /// The tree that `describe` finds for the rows of `table`, unless the user has turned pages
    /// off or the table is small. `describe` sees the triggers that fire for the job's writes.
    pub fn find_editable_tree(
        &mut self,
        table: &Table,
        describe: Describe<'_>,
    ) -> Result<Option<Arc<Tree>>> {
        let sql = format!("SELECT 1 FROM main.{} NOT INDEXED LIMIT 1 OFFSET ?1", table.sql());
        if self.options.sql.no_pages
            || !self.conn().has("count rows", &sql, [thresholds().paged_rows])?
        {
            return Ok(None);
        }
        self.session.prepare_triggers()?;
        Ok(describe(self.conn())?)
    }

    /// The most leaves that the next transaction may edit. Rows that are much larger than their
    /// predecessors exceed that, and a statement then finds out how many of them fit.
    pub fn edited_pages_max(&self) -> usize {
        usize::try_from(self.pace.budget().pages).unwrap_or(usize::MAX)
    }
}

impl<T> ReadInGap<Result<T, DbError>> {
    /// Returns the error of the read, if it had one.
    pub fn transpose(self) -> Result<ReadInGap<T>, DbError> {
        Ok(ReadInGap { found: self.found?, version: self.version })
    }
}

impl<T> ReadInGap<T> {
    /// What was found if it [is current](Self::is_current), and otherwise what `read` finds now.
    pub fn or_again(
        self,
        conn: &Connection,
        read: impl FnOnce(&Connection) -> T,
    ) -> Result<T, DbError> {
        Ok(if self.is_current(conn)? { self.found } else { read(conn) })
    }
}
