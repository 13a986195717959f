//! What the schema files of a Corrosion cluster need before a SQL file runs.

use rusqlite::Connection;

use super::schema::{SchemaStatement, add_column};
use crate::db::crdt::crsqlite::CrTable;
use crate::db::{self, Table, with_column};
use crate::job::error::{Result, RunError};
use crate::migration::script::crsql::Control;
use crate::migration::script::{Action, Ddl, Statement};
use crate::migration::{Migration, Script};
use crate::text::name::SqlName;

/// The replicated tables and indexes that `script` creates, and the columns that it adds.
pub(super) fn statements(
    conn: &Connection,
    (migration, script): (&Migration, &Script),
    corrosion: bool,
) -> Result<Vec<SchemaStatement>> {
    let calls = script.statements.iter().flat_map(Statement::control_calls);
    let made: Vec<SqlName> =
        calls.filter(|call| call.control == Control::AsCrr).map(|call| call.table).collect();

    let mut all: Vec<SchemaStatement> = Vec::new();
    for statement in &script.statements {
        let Action::Schema(ddl) = &statement.action else { continue };
        let table = match ddl {
            Ddl::Create { kind, name } if kind == "table" => Some(name.clone()),
            Ddl::Create { kind, .. } if kind == "index" => statement.text.owning_table(),
            other => other.changed_table().cloned(),
        };
        let Some(table) = table else { continue };
        let is_it = |name: &SqlName| name == table;
        if !made.iter().any(is_it) && !CrTable::exists(conn, &table)? {
            continue;
        }

        match (ddl, statement.added_column()) {
            (Ddl::Create { kind, name }, _) => {
                let exists = db::definition(conn, kind, name)?.is_some();
                all.push(SchemaStatement { table, sql: format!("{};\n", statement.text), exists });
            }
            (Ddl::AddColumn { column, .. }, Some(definition)) => {
                let created = all.iter_mut().find(|one| one.creates(&table));
                if let Some(new) = created.filter(|_| made.iter().any(is_it)) {
                    new.sql = with_column(new.sql.trim_end_matches(";\n"), definition) + ";\n";
                } else {
                    let table = Table::read(conn, &table)?;
                    add_column(conn, &mut all, &table, (column, definition), corrosion)?;
                }
            }
            _ => {
                return Err(RunError::unfit(
                    format!("{}:{}", migration.path.display(), statement.line),
                    "schema files can only add tables, columns and indexes",
                    "add a new column with `fleet start --rolling` instead, and empty the former one \
                     with `fleet start --retire`; \
                     without Corrosion, `dotfill run` makes the change",
                ));
            }
        }
    }
    Ok(all)
}
