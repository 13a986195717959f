//! Keeps a value that the application writes during a command out of a new index, if builds or versions of `SQLite` compute different
//! entries for it. [`crate::db::application`] has searched the earlier rows, and says why.

use rusqlite::Connection;

use super::NewIndex;
use crate::db::application::matching::MATCHED_BLOB;
use crate::db::application::values::{is_blob_sql, read_blob_tests};
use crate::db::quote::{chain, ident, shown};
use crate::db::{self, DbError, Position, Sql, Table};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::late_values::{ALL_ROWS, ComputedIndex, ValueCheck};

const WHAT: &str = "look for a BLOB that an index matches";

#[derive(Debug)]
pub struct ValueGuard {
    index: String,
    pub table: Table,
    /// The condition for a row that gives a BLOB to `LIKE` or `GLOB`.
    has_blob: Option<String>,
    versions: Option<(ValueCheck, ComputedIndex)>,
}

impl ValueGuard {
    /// Returns `None` if `index` needs no guard, or the options allow such values.
    pub fn read(job: &Job<'_>, index: &NewIndex) -> Result<Option<Self>, DbError> {
        let conn = job.conn();
        let computed = ComputedIndex::read(conn, &index.name, &index.table, &index.sql)?;
        if computed.is_none() || job.options.sql.ignore_sqlite_version {
            return Ok(None);
        }
        let table = match Table::read_to_index(conn, &index.table) {
            Err(DbError::Unusable { .. }) => return Ok(None),
            table => table?,
        };
        let has_blob = read_blob_tests(conn, &index.table, &index.sql)?.map(|(_, tests)| {
            chain(tests.iter().map(|(column, test)| is_blob_sql(&ident(column), test)), " OR ")
        });
        let check = job.session.value_guard.as_ref().map(|guard| guard.check.clone());
        Ok(Some(Self {
            index: index.name.to_string(),
            table,
            has_blob,
            versions: check.zip(computed),
        }))
    }

    /// Checks the rows whose positions the query `rows` selects, or else all.
    ///
    /// # Errors
    /// [`RunError::Index`] naming such a value, or the row of a BLOB.
    pub fn check(&self, conn: &Connection, rows: Option<&str>) -> Result<()> {
        let key = self.table.scan.columns();
        let condition =
            rows.map_or_else(|| ALL_ROWS.to_owned(), |rows| format!("({key}) IN ({rows})"));
        if let Some(has_blob) = &self.has_blob {
            let sql = format!(
                "SELECT {key} FROM {} WHERE {condition} AND ({has_blob})",
                self.table.sql()
            );
            if let Some(found) = conn.first(WHAT, &sql, [], db::cells)? {
                let row = shown(&Position(found).key(conn, &self.table)?.to_string());
                let problem = format!("row ({row}) gives LIKE or GLOB {MATCHED_BLOB}");
                let (index, table) = (self.index.clone(), self.table.name.clone());
                return Err(RunError::Index { index, table: table.into(), problem });
            }
        }
        self.versions.as_ref().map_or(Ok(()), |(check, index)| check.check(conn, index, &condition))
    }
}
