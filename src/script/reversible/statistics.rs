//! Undoes the `ANALYZE` and `PRAGMA optimize` of a reversible file. These run after its switch, on any table.
//!
//! If the application has changed the statistics since, they all stay: the old version would have analysed too.

use rusqlite::Connection;

use super::Names;
use crate::db::statistics::TABLES;
use crate::db::{self, DbError, Doing, Sql};
use crate::statement::ledger::Ledger;

const WHAT: &str = "keep the former statistics";

/// The copy of `sqlite_stat1` as the file has left it.
const ANALYSED: &str = "analysed";

/// Runs `analyse` inside the caller's transaction. For a file with a way back, keeps the statistics before and after.
pub(crate) fn keeping_statistics(
    conn: &Connection,
    ledger: &Ledger,
    analyse: impl FnOnce() -> Result<(), DbError>,
) -> Result<(), DbError> {
    if ledger.undo.way_back.is_none() {
        return analyse();
    }
    let names = Names(ledger.n);
    if !db::has_table(conn, &names.kept(ANALYSED))? {
        TABLES.iter().try_for_each(|table| copy(conn, table, &names.kept(table)))?;
    }
    analyse()?;
    copy(conn, "sqlite_stat1", &names.kept(ANALYSED))
}

/// Copies a table if it exists.
fn copy(conn: &Connection, from: &str, to: &str) -> Result<(), DbError> {
    if !db::has_table(conn, from)? {
        return Ok(());
    }
    let sql = format!(
        "DROP TABLE IF EXISTS main.{to}; CREATE TABLE main.{to} AS SELECT * FROM main.{from}"
    );
    conn.execute_batch(&sql).doing(WHAT)
}

/// Makes the statistics what they were just after the switch. Called at the beginning of the switch back.
pub(super) fn undo_analysis(conn: &Connection, names: Names) -> Result<(), DbError> {
    let (what, analysed) = ("restore the former statistics", names.kept(ANALYSED));
    let newer = format!(
        "SELECT * FROM main.sqlite_stat1 WHERE tbl NOT GLOB '*_dotfill*' EXCEPT SELECT * FROM {analysed}"
    );
    if !db::has_table(conn, &analysed)?
        || !db::has_table(conn, "sqlite_stat1")?
        || conn.has(what, &newer, [])?
    {
        return Ok(());
    }
    for table in TABLES {
        let former = names.kept(table);
        let sql = if db::has_table(conn, &former)? && db::has_table(conn, table)? {
            format!("DELETE FROM main.{table}; INSERT INTO main.{table} SELECT * FROM {former}")
        } else {
            format!("DROP TABLE IF EXISTS main.{table}")
        };
        conn.execute_batch(&sql).doing(what)?;
    }
    Ok(())
}
