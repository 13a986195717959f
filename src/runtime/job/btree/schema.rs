//! The only place that edits `sqlite_schema`.
//!
//! `SQLite` reads the schema in the order of its rows, so an index or a trigger must come after its table. In a database with
//! `auto_vacuum`, a `CREATE` or `DROP` moves root pages: read a row in the transaction that writes it back, with no such
//! statement in between.

use std::collections::HashSet;

use rusqlite::Connection;

pub use crate::db::schema::Object;
use crate::db::schema::Objects;
use crate::db::{DbError, Doing, Sql};

const WHAT: &str = "edit the schema";
const INSERT: &str = "INSERT INTO main.sqlite_schema (rowid, type, name, tbl_name, rootpage, sql) VALUES (?, ?, ?, ?, ?, ?)";
const UPDATE: &str = "UPDATE main.sqlite_schema SET type = ?2, name = ?3, tbl_name = ?4, rootpage = ?5, sql = ?6 \
                      WHERE rowid = ?1";

/// Writes each of `objects` to the row that has its `rowid`, inside the caller's transaction.
pub fn write(conn: &Connection, objects: &[Object]) -> Result<(), DbError> {
    edit(conn, || store(conn, UPDATE, objects))
}

/// Replaces the rows `old` by `new`. Their b-trees stay as they are.
pub fn replace(conn: &Connection, old: &[Object], new: &[Object]) -> Result<(), DbError> {
    edit(conn, || delete(conn, old).and_then(|()| store(conn, INSERT, new)))
}

fn delete(conn: &Connection, objects: &[Object]) -> rusqlite::Result<()> {
    let mut delete = conn.prepare("DELETE FROM main.sqlite_schema WHERE rowid = ?1")?;
    objects.iter().try_for_each(|one| delete.execute([one.rowid]).map(drop))
}

/// Runs `sql` with the rowid and the columns of each of `objects`.
fn store(conn: &Connection, sql: &str, objects: &[Object]) -> rusqlite::Result<()> {
    let mut statement = conn.prepare(sql)?;
    objects.iter().try_for_each(|Object { rowid, kind, name, table, root_page, sql }| {
        statement.execute((rowid, kind, name, table, root_page, sql)).map(drop)
    })
}

/// Rows that are missing from `sqlite_schema` for a part of a transaction. Their b-trees stay where they are.
///
/// The transaction must not commit before [`Self::restore`]. Meanwhile a view is the last row, so no new row takes one of
/// their rowids.
#[must_use]
pub struct Hidden(Vec<Object>);

impl Hidden {
    const ADD_LAST: &str = "INSERT INTO main.sqlite_schema \
        VALUES ('view', '_dotfill_last', '_dotfill_last', 0, 'CREATE VIEW _dotfill_last AS SELECT 1')";
    const REMOVE_LAST: &str = "DELETE FROM main.sqlite_schema WHERE name = '_dotfill_last'";

    /// Hides `tables` with their indexes. `None` with `auto_vacuum`, which could move their root pages.
    pub fn begin(conn: &Connection, tables: &HashSet<&str>) -> Result<Option<Self>, DbError> {
        if conn.setting::<i64>("auto_vacuum")? != 0 {
            return Ok(None);
        }
        let (mut hidden, mut objects) = (Self(Vec::new()), Objects::of(conn).all()?);
        objects.retain(|one| tables.contains(one.table.as_str()));
        hidden.write(conn, &[], objects).map(|()| Some(hidden))
    }

    /// As [`write()`], but the rows of `hidden` disappear until they are restored.
    pub fn write(
        &mut self,
        conn: &Connection,
        visible: &[Object],
        hidden: Vec<Object>,
    ) -> Result<(), DbError> {
        edit(conn, || {
            store(conn, UPDATE, visible)?;
            conn.execute_batch(Self::ADD_LAST)?;
            conn.execute(
                &format!("{} AND rowid < ?1", Self::REMOVE_LAST),
                [conn.last_insert_rowid()],
            )?;
            delete(conn, &hidden)
        })?;
        self.0.extend(hidden);
        Ok(())
    }

    /// Puts each row back in its place.
    pub fn restore(self, conn: &Connection) -> Result<(), DbError> {
        edit(conn, || {
            store(conn, INSERT, &self.0).and_then(|()| conn.execute_batch(Self::REMOVE_LAST))
        })
    }
}

/// As [`write()`], and moves the rows to the end of the schema, in this order.
pub fn write_last(conn: &Connection, objects: &[Object]) -> Result<(), DbError> {
    edit(conn, || {
        objects.iter().try_for_each(|Object { rowid, kind, name, table, root_page, sql }| {
            let insert = "INSERT INTO main.sqlite_schema VALUES (?1, ?2, ?3, ?4, ?5)";
            conn.execute(insert, (kind, name, table, root_page, sql))?;
            conn.execute("DELETE FROM main.sqlite_schema WHERE rowid = ?1", [rowid]).map(drop)
        })
    })
}

/// Lets `statements` write `sqlite_schema` inside the caller's transaction, and makes every connection read it again.
///
/// # Errors
/// If `SQLite` cannot read the edited schema, or two objects share a b-tree. The caller must then roll back.
pub fn edit(
    conn: &Connection,
    statements: impl FnOnce() -> rusqlite::Result<()>,
) -> Result<(), DbError> {
    let version: i32 = conn.setting("schema_version")?;
    conn.execute_batch("PRAGMA writable_schema = ON").doing(WHAT)?;
    let edited = statements()
        .and_then(|()| conn.pragma_update(None, "schema_version", version.wrapping_add(1)));
    conn.execute_batch("PRAGMA writable_schema = RESET").and(edited).doing(WHAT)?;
    crate::db::schema::parse(conn).doing(WHAT)?;
    require_distinct_roots(conn)
}

/// Two objects with one b-tree would overwrite each other, and `SQLite` accepts such a schema.
fn require_distinct_roots(conn: &Connection) -> Result<(), DbError> {
    let Some((one, other)) = crate::db::schema::find_shared_root(conn)? else { return Ok(()) };
    let problem = format!(
        "{one} and {other} would have the same root page; run PRAGMA integrity_check, and report a bug if that passes"
    );
    let internal = rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_INTERNAL);
    Err(rusqlite::Error::SqliteFailure(internal, Some(problem))).doing(WHAT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_tables_may_exchange_their_b_trees_but_not_share_one() {
        let conn = Connection::open_in_memory().expect("a database");
        let schema = "BEGIN; CREATE TABLE a (n); CREATE TABLE b (n);
                      CREATE VIEW v AS SELECT 1; CREATE VIEW w AS SELECT 2";
        conn.execute_batch(schema).expect("a schema");
        let set_roots = |page: &str| {
            let sql = format!("UPDATE sqlite_schema SET rootpage = {page} WHERE type = 'table'");
            edit(&conn, || conn.execute_batch(&sql))
        };
        set_roots("5 - rootpage").expect("an exchange");
        let error = set_roots("2").expect_err("a shared b-tree").to_string();
        assert!(error.contains("a and b would have the same root page"), "{error}");
    }
}
