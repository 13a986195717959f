//! Proves a statement that the switch runs on a few rows only.
//!
//! Where the file reaches that statement in the scratch database, the switch's version runs first, and is rolled back. Then
//! the author's runs on all rows. Both start from the same database, so they leave the same table if they write the same rows.
//!
//! What the statement's triggers write is not compared. After a difference, the run begins again
//! with a copy.

use rusqlite::Connection;

use super::WHAT;
use super::coverage::each_result;
use super::digest::Digest;
use crate::db::quote::{all, ident};
use crate::db::{self, DbError, Doing, Sql};
use crate::migration::script::ParsedSql;

/// The page cache in KiB for such a file, which mostly scans.
pub(super) const CACHE_KIB: u32 = 8 << 10;

/// What the switch runs in place of an `UPDATE` or a `DELETE`.
pub struct NarrowedStep {
    pub sql: ParsedSql,
    /// The SQL for the rowid of its table.
    pub rowid: String,
}

impl NarrowedStep {
    /// Runs the author's statement. Returns whether this one would have written the same rows and values.
    pub fn run_both(&self, conn: &Connection, plain: &ParsedSql) -> Result<bool, DbError> {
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

/// Whether `sql` creates a unique index on plain columns that have no duplicate. At the end of a file, building that index
/// would show no more.
pub fn is_unique_already(conn: &Connection, sql: &ParsedSql) -> bool {
    let tokens = sql.tokens();
    let on = tokens.skip(3, "if not exists") + 1;
    if tokens.skip(0, "create unique index") != 3 || !tokens.is(on, "on") || !tokens.is(on + 2, "(")
    {
        return false;
    }
    let column = |item| Some(format!("t.{}", ident(&tokens.column_name(&item)?)));
    let columns: Option<Vec<String>> =
        tokens.items(tokens.inside(on + 2)).into_iter().map(column).collect();
    columns.is_some_and(|columns| {
        let duplicates = format!(
            "SELECT 1 FROM {} AS t WHERE {} GROUP BY {} HAVING count(*) > 1",
            ident(&tokens.name(on + 1)),
            all(columns.iter().map(|column| format!("{column} NOT NULL"))),
            columns.join(", ")
        );
        // The statement itself reports an error.
        !sql.has_any("where") && matches!(conn.has(WHAT, &duplicates, []), Ok(false))
    })
}
