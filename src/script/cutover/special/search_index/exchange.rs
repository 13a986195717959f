//! Exchanges and drops FTS5 tables at once, by moving the b-trees of their inner tables.

use rusqlite::Connection;

use super::WHAT;
use super::levels::{self, CAUGHT_UP_LEVEL};
use crate::cutover::analyse::plan::{CopyLayout, Plan};
use crate::cutover::tables::copy_table::{CopyTable, CopyTables};
use crate::cutover::tables::storage;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::btree::schema::{self, Object};
use crate::job::btree::twin::swapped;
use crate::job::error::Result;
use crate::lineage::{Operation, Role};
use crate::text::table::CreateTable;

/// Why an FTS5 table cannot get the b-trees of a copy: an index on an inner table would lack their rows, and a statement
/// of the switch would find that table empty.
pub(crate) fn why_no_copy(plan: &Plan, scratch: &Connection, name: &str) -> Result<Option<String>> {
    for (_, inner) in db::full_text::fts5_tables(scratch, name)? {
        if Object::of_table(scratch, &inner)?.len() > 1 {
            return Ok(Some(format!("the inner table {} has an index", ident(&inner))));
        }
        let names =
            |one: &Operation| matches!(one.role, Role::Rows(_)) && one.sql.mentions(&[&inner]);
        if plan.operations.iter().any(names) {
            return Ok(Some(format!("the file uses the inner table {}", ident(&inner))));
        }
    }
    Ok(None)
}

/// The rows of `sqlite_schema` in which an FTS5 table has the b-trees of its copy, and the other way round.
pub(crate) fn exchanged(
    conn: &Connection,
    copy_table: &CopyTable<'_>,
) -> Result<Vec<Object>, DbError> {
    let (name, mut rows) = (&copy_table.copy.name, Vec::new());
    levels::raise(conn, &copy_table.name, CAUGHT_UP_LEVEL)?;
    adopt_version(conn, name, &copy_table.name)?;
    for (inner, own) in db::full_text::fts5_tables(conn, name)? {
        rows.extend(swapped(conn, &own, &format!("{}_{inner}", copy_table.name))?);
    }
    Ok(rows)
}

/// Drops the copies of FTS5 tables after the exchange. They may still have their content, which their indexes no longer
/// cover, and `integrity_check` would report that.
pub(crate) fn drop_exchanged(conn: &Connection, copies: &CopyTables<'_>) -> Result<(), DbError> {
    let mut own = copies.iter().filter(|one| matches!(one.copy.layout, CopyLayout::Search(_)));
    own.try_for_each(|copy_table| drop_copy(conn, &copy_table.name))
}

/// Gives the FTS5 table `name` the format version of its `copy`, which rises with the first secure delete.
fn adopt_version(conn: &Connection, name: &str, copy: &str) -> Result<(), DbError> {
    let config = db::quote::ident(&format!("{name}_config"));
    let sql = format!(
        "UPDATE main.{config} AS own SET v = copy.v FROM main.{copy}_config AS copy \
         WHERE own.k = 'version' AND copy.k = 'version' AND copy.v > own.v"
    );
    conn.run(WHAT, &sql, []).map(drop)
}

/// Moves the rows of an FTS5 table that is about to be dropped to twins whose names begin with `twin`.
pub(crate) fn retire(conn: &Connection, name: &str, twin: &str) -> Result<(), DbError> {
    let mut pairs = Vec::new();
    for (inner, own) in db::full_text::fts5_tables(conn, name)? {
        let twin = format!("{twin}{inner}");
        let Some(sql) = db::definition(conn, "table", &own)? else { continue };
        let Some(table) = CreateTable::parse(&sql) else { continue };
        conn.execute_batch(&format!("CREATE TABLE {twin} {}", table.body)).doing(storage::WHAT)?;
        pairs.push((own, twin));
    }
    let rows =
        pairs.iter().map(|(own, twin)| swapped(conn, own, twin)).collect::<Result<Vec<_>, _>>()?;
    if rows.is_empty() { Ok(()) } else { schema::write(conn, &rows.concat()) }
}

/// Drops the copy of an FTS5 table at once. Its rows stay in ordinary tables whose names begin with its own.
pub(crate) fn drop_copy(conn: &Connection, name: &str) -> Result<(), DbError> {
    retire(conn, name, &format!("{name}old"))?;
    conn.execute_batch(&format!("DROP TABLE {name}")).doing(storage::WHAT)
}
