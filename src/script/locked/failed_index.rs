//! Finds the row for which a plain `CREATE INDEX` has failed, which `SQLite` does not name.

use rusqlite::Connection;

use crate::analyse::rehearse::Step;
use crate::db::quote::{all, list, shown};
use crate::db::{self, DbError, Position, Sql, Table};
use crate::text::index::CreateIndex;
use crate::text::message::table_row;

const WHAT: &str = "look for the row that an index refuses";

/// Adds that row to the `error` of `step`. The transaction must be open, because earlier statements
/// may have made the table, its columns or the row.
pub(super) fn name_row(conn: &Connection, step: &Step, mut error: DbError) -> DbError {
    if error.is_row_error()
        && !conn.is_autocommit()
        && let DbError::Sql { source: rusqlite::Error::SqliteFailure(_, Some(message)), .. } =
            &mut error
        && let Some(row) = find_row(conn, step)
    {
        *message = format!("{row}: {message}");
    }
    error
}

fn find_row(conn: &Connection, step: &Step) -> Option<String> {
    let table = Table::read_to_index(conn, &step.indexed_table()?).ok()?;
    let index = CreateIndex::parse(&step.sql)?;
    let terms: Vec<String> =
        index.terms.iter().map(|term| format!("({})", term.expression)).collect();
    let filter = index.condition.unwrap_or("1");

    let key = table.scan.columns();
    let source = format!("main.{} NOT INDEXED", table.sql());
    let rows = format!("{source} ORDER BY {}", table.scan.order());
    let values = list(terms.iter().map(|term| format!("CASE WHEN ({filter}) THEN {term} END")));
    let evaluate_sql = format!("SELECT {values} FROM {rows}");
    conn.prepare(&evaluate_sql).ok()?;
    let mut passed = 0_u64;
    let evaluated = db::each_row(conn, (WHAT, &evaluate_sql), [], &mut |_| {
        passed += 1;
        Ok(true)
    });
    let key_sql = match evaluated {
        Err(error) if error.is_row_error() => {
            format!("SELECT {key} FROM {rows} LIMIT 1 OFFSET {passed}")
        }
        Ok(()) if index.is_unique => format!(
            "SELECT {key} FROM {source} WHERE ({filter}) AND {} GROUP BY {} HAVING count(*) > 1",
            all(terms.iter().map(|term| format!("{term} NOT NULL"))),
            terms.join(", ")
        ),
        _ => return None,
    };
    let position = Position(conn.first(WHAT, &key_sql, [], db::cells).ok()??);
    Some(table_row(&table.sql(), &shown(&position.key(conn, &table).ok()?.to_string())))
}
