//! Finds what an `UPDATE` has changed by comparing its table before and afterwards, where triggers would make it slow.
//!
//! With any trigger on the table, `SQLite` computes the new values in a second loop, and plans their subqueries as if
//! they ran once. It then builds no automatic index for them, and scans their rows for each row that it updates.

use rusqlite::Connection;

use super::{Capture, uninstall};
use crate::analyse::Verb;
use crate::connection::pack_sql;
use crate::db::explain::query_plan;
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Doing, Table};

const WHAT: &str = "compare a table with its former values";
const FORMER: &str = "temp._dotfill_former";

/// The steps of the plan of `sql`. The statement itself reports why it cannot be compiled.
pub(crate) fn read_plan(conn: &Connection, sql: &str) -> Vec<String> {
    query_plan(conn, sql, []).unwrap_or_default().into_iter().map(|line| line.text).collect()
}

/// The former values of the columns that an `UPDATE` sets.
pub(crate) struct FormerValues {
    /// Reports each row that differs from them, as a trigger would have.
    report_sql: String,
}

impl Capture {
    /// Removes the triggers, and copies the values that they would report. Returns `None`, and keeps the triggers, unless
    /// the statement only updates columns of one table apart from its key. The caller rules out `OR REPLACE` and
    /// the application's triggers.
    pub fn compare_instead(&mut self, conn: &Connection) -> Result<Option<FormerValues>, DbError> {
        // The search for collisions has a shape of its own.
        let is_alone = self.shapes.len() == 1 + self.colliding.len();
        let Some(shape) = self.shapes.first().filter(|_| is_alone).cloned() else {
            return Ok(None);
        };
        let Some(table) = self.tables.get(conn, &shape.table)?.cloned() else { return Ok(None) };
        let is_cell = |name: &String| table.column(name).is_some_and(|cell| cell.key_position == 0);
        if shape.verb != Verb::Update
            || table.resolves_conflicts
            || !shape.columns.iter().all(is_cell)
        {
            return Ok(None);
        }
        uninstall(conn)?;
        copy_values(conn, &table, &shape.columns)?;

        self.shapes.clear();
        self.colliding.clear();
        let call = self.call(
            &table,
            Verb::Update,
            (shape.columns.clone(), shape.guards),
            ["NEW.", "OLD."],
        );
        let key: Vec<String> = table.scan.terms.iter().map(|term| term.sql.clone()).collect();
        let cells: Vec<String> = shape.columns.iter().map(|name| ident(name)).collect();
        let [(old_key, old_cells), (new_key, new_cells)] = ["OLD", "NEW"].map(|row| {
            let of_row = |names: &[String]| -> Vec<String> {
                names.iter().map(|name| format!("{row}.{name}")).collect()
            };
            (of_row(&key), pack_sql(&of_row(&cells)))
        });
        // Packed values compare without a collation or an affinity.
        let report_sql = format!(
            "SELECT {call} FROM {FORMER} AS OLD CROSS JOIN main.{} AS NEW ON ({}) = ({}) \
             WHERE {} = {} AND {new_cells} <> {old_cells}",
            table.sql(),
            new_key.join(", "),
            old_key.join(", "),
            pack_sql(&new_key),
            pack_sql(&old_key)
        );
        Ok(Some(FormerValues { report_sql }))
    }
}

/// The copy has the table's names and no affinities. A rowid becomes an ordinary column.
fn copy_values(conn: &Connection, table: &Table, columns: &[String]) -> Result<(), DbError> {
    let key = table.scan.terms.iter().map(|term| term.sql.clone());
    let names = list(key.chain(columns.iter().map(|name| ident(name))));
    let table = table.sql();
    conn.execute_batch(&format!(
        "CREATE TABLE {FORMER} ({names}); INSERT INTO {FORMER} SELECT {names} FROM main.{table}"
    ))
    .doing(WHAT)
}

impl FormerValues {
    /// After the statement: makes its changes the events of the capture.
    pub fn report_changes(self, conn: &Connection) -> Result<(), DbError> {
        db::each_row(conn, (WHAT, &self.report_sql), [], &mut |_| Ok(true))?;
        conn.execute_batch(&format!("DROP TABLE {FORMER}")).doing(WHAT)
    }
}
