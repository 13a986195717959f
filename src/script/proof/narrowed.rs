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

/// Whether `sql` creates a unique index on plain columns that have no duplicate. At the end of a file, building that index
/// would show no more.
pub(super) fn is_unique_already(conn: &Connection, sql: &ParsedSql) -> bool {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn database() -> Connection {
        let conn = Connection::open_in_memory().expect("a database");
        let schema = "CREATE TABLE t (a, b COLLATE NOCASE, c); BEGIN;
            INSERT INTO t VALUES ('x', 'x', NULL), ('X', 'X', NULL), ('y', 'y', 1)";
        conn.execute_batch(schema).expect("rows");
        conn
    }

    #[test]
    fn other_rows_and_other_values_are_noticed() {
        let plain = ParsedSql::new("UPDATE t SET c = 7 WHERE b = 'x' -- two".to_owned());
        for (sql, is_same) in [
            ("UPDATE t SET c = 7 WHERE rowid < 3", true),
            ("UPDATE t SET c = 7 WHERE rowid < 2", false),
            ("UPDATE t SET c = 7", false),
            ("UPDATE t SET c = 7.0 WHERE rowid < 3", false),
        ] {
            let step =
                NarrowedStep { sql: ParsedSql::new(sql.to_owned()), rowid: "rowid".to_owned() };
            let conn = database();
            assert_eq!(step.run_both(&conn, &plain).expect(sql), is_same, "{sql}");
            assert_eq!(conn.value::<i64>("", "SELECT sum(c) FROM t", []).expect(sql), 15);
        }
    }

    #[test]
    fn an_index_that_would_fail_is_not_left_out() {
        for terms in
            ["a", "b", "c", "a, b", "b, c", "a COLLATE NOCASE", "lower(a)", "1", "NULL IS NULL"]
        {
            let (conn, sql) = (database(), format!("CREATE UNIQUE INDEX i ON t ({terms})"));
            let is_left_out = is_unique_already(&conn, &ParsedSql::new(sql.clone()));
            assert_eq!(is_left_out, conn.execute_batch(&sql).is_ok(), "{terms}");
        }
    }
}
