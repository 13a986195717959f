//! Proves a statement that the switch runs on a few rows only.
//!
//! Where the file reaches that statement in the scratch database, the switch's version runs first, and is rolled back. Then
//! the author's runs on all rows. Both start from the same database, so they leave the same table if they write the same rows.

use rusqlite::Connection;

use super::WHAT;
use super::coverage::each_result;
use super::digest::Digest;
use crate::db::{self, DbError, Doing};
use crate::migration::script::ParsedSql;

/// What the switch runs in place of an `UPDATE` or a `DELETE`.
pub(crate) struct NarrowedStep {
    pub sql: ParsedSql,
    /// The SQL for the rowid of its table.
    pub rowid: String,
}

impl NarrowedStep {
    /// Runs the author's statement. Returns whether this one would have written the same rows and values.
    pub(super) fn run_both(&self, conn: &Connection, plain: &ParsedSql) -> Result<bool, DbError> {
        conn.execute_batch("SAVEPOINT narrowed").doing(WHAT)?;
        let narrowed = self.run(conn, &self.sql)?;
        conn.execute_batch("ROLLBACK TO narrowed; RELEASE narrowed").doing(WHAT)?;
        Ok(self.run(conn, &ParsedSql::new(with_sorted_sets(plain)))? == narrowed)
    }

    fn run(&self, conn: &Connection, sql: &ParsedSql) -> Result<Digest, DbError> {
        let (tokens, mut written) = (sql.tokens(), Digest::default());
        let end = tokens.find(tokens.all(), ";").unwrap_or(tokens.all().end);
        let sql = format!("{} RETURNING {}, *", tokens.text(0..end), self.rowid);
        db::absent::naming_functions(conn, || conn.prepare(&sql).map(drop)).doing(WHAT)?;
        each_result(conn, &sql, &mut |row| {
            written.add(row.bytes());
            true
        })?;
        Ok(written)
    }
}

/// Adds `ORDER BY 1` to each `IN (SELECT .. GROUP BY ..)`, which does not change the set. `SQLite` keeps it in a b-tree
/// with a cache of 2 MB, so filling a large one in another order writes a page for most of its values.
pub(crate) fn with_sorted_sets(sql: &ParsedSql) -> String {
    let tokens = sql.tokens();
    let sorted = |at: usize| {
        let (query, close) = (tokens.inside(at + 1), tokens.close(at + 1));
        tokens.find(query.clone(), "group")?;
        let is_simple = tokens.find(query, "order limit union except intersect").is_none();
        is_simple.then(|| (tokens.bytes(&(close..close + 1)), " ORDER BY 1)".to_owned()))
    };
    let sets = tokens.all().filter(|at| tokens.skip(*at, "in ( select") == at + 3);
    tokens.replaced(sets.filter_map(sorted).collect())
}
