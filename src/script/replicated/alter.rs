//! The statements that share one transaction on a connection with cr-sqlite's extension, and the
//! rollback of schema changes to replicated tables.

use std::time::Duration;

use rusqlite::Connection;

use super::ReplicatedTables;
use crate::db::crdt::crsqlite::column::{create_triggers, drop_triggers};
use crate::db::crdt::crsqlite::{CrTable, check_triggers};
use crate::db::crdt::environment;
use crate::db::quote::{ident, text};
use crate::db::{DbError, Doing, Table};
use crate::migration::script::Ddl;
use crate::migration::script::crsql::Control;
use crate::script::analyse::rehearse::Step;
use crate::script::undo::log::schema_undo::{Applied, Inverse, Rename};

/// A rough upper bound on what the extension needs for each cell of a table that it goes through.
const MICROSECONDS_PER_CELL: u64 = 5;

/// Whether `step` calls the extension, or changes the schema of a replicated table.
pub(crate) fn begins_unit(conn: &Connection, step: &Step) -> Result<bool, DbError> {
    match step.ddl().and_then(Ddl::changed_table) {
        Some(table) => CrTable::exists(conn, table),
        None => Ok(step.statement.needs_crsqlite()),
    }
}

/// One statement for which [`begins_unit`] holds, or all from `crsql_begin_alter` to its commit.
pub(crate) struct Unit<'s> {
    pub steps: &'s [Step],
    /// The tables that its calls and its schema changes name.
    pub tables: Vec<String>,
    /// Whether it only adds columns. New triggers are all that this takes, so no row is read.
    pub only_adds_columns: bool,
}

impl<'s> Unit<'s> {
    /// The unit with which `steps` begin.
    pub fn first(conn: &Connection, steps: &'s [Step]) -> Self {
        let mut replicated = ReplicatedTables::default();
        let last = steps.iter().position(|step| {
            replicated.follow(&step.statement);
            replicated.open_alter().is_none()
        });
        let steps = last.map_or(steps, |last| &steps[..=last]);

        let calls = steps.iter().flat_map(|step| step.statement.control_calls());
        let changed = steps.iter().filter_map(|step| step.ddl()?.changed_table());
        let mut tables: Vec<String> =
            calls.map(|call| call.table).chain(changed.map(str::to_owned)).collect();
        tables.sort();
        tables.dedup();

        let has_known_triggers = |name: &String| {
            Table::read(conn, name).is_ok_and(|table| check_triggers(conn, &table).is_ok())
        };
        let only_adds_columns = steps.iter().any(adds_column)
            && steps.iter().all(|step| adds_column(step) || only_brackets(step))
            && tables.iter().all(has_known_triggers);
        Self { steps, tables, only_adds_columns }
    }

    /// How long it holds the write lock, roughly.
    pub fn estimate(&self, conn: &Connection) -> Result<Duration, DbError> {
        if self.only_adds_columns {
            return Ok(Duration::ZERO);
        }

        let mut names = self.tables.clone();
        for step in self.steps {
            names.extend(step.reads().into_keys().chain(step.indexed_table()));
            names.extend(step.batched().map(|batched| batched.clauses.table.clone()));
            if step.statement.uses_crsql_changes() {
                names.extend(crate::db::crdt::crsqlite::damage::clocked_tables(conn)?);
            }
        }
        names.sort();
        names.dedup();

        let mut cells = 0;
        for table in names.iter().filter_map(|name| Table::read_to_index(conn, name).ok()) {
            cells += table.count_rows(conn)? * table.columns.len() as u64;
        }
        Ok(Duration::from_micros(cells * MICROSECONDS_PER_CELL))
    }
}

fn adds_column(step: &Step) -> bool {
    matches!(step.ddl(), Some(Ddl::AddColumn { .. })) && !step.sql.checks_rows()
}

/// Whether `step` does nothing but begin or commit alters.
fn only_brackets(step: &Step) -> bool {
    let calls = step.statement.control_calls();
    !calls.is_empty()
        && calls.iter().all(|one| matches!(one.control, Control::BeginAlter | Control::CommitAlter))
}

/// As [`Inverse::apply`], and has cr-sqlite's triggers and tables follow. Needs no extension.
pub(crate) fn undo_schema(conn: &Connection, inverse: &Inverse) -> Result<Applied, DbError> {
    let rename = inverse.rename();
    let table = match (inverse, &rename) {
        (Inverse::Drop { kind, name }, _) if kind == "table" => name,
        (Inverse::DropColumn { table, .. }, _) => table,
        (_, Some(Rename { table, from, .. })) => table.as_ref().unwrap_or(from),
        _ => return inverse.apply(conn),
    };
    if !CrTable::exists(conn, table)? || crate::db::relation(conn, table)?.is_none() {
        return inverse.apply(conn);
    }
    if environment(conn)?.corrosion || matches!(rename, Some(Rename { table: None, .. })) {
        return Ok(Applied::Failed(format!("table {} is replicated now", ident(table))));
    }

    let before = Table::read(conn, table)?;
    drop_triggers(conn, &before.name)?;
    let applied = inverse.apply(conn)?;
    if matches!(applied, Applied::Done) {
        let sql = follow_sql(&before, inverse);
        conn.execute_batch(&sql).doing("update cr-sqlite's tables")?;
    }
    if CrTable::exists(conn, table)? {
        create_triggers(conn, table)?;
    }
    Ok(applied)
}

/// The statements that do to cr-sqlite's tables what `inverse` has done to `table`.
fn follow_sql(table: &Table, inverse: &Inverse) -> String {
    let CrTable { clock, pks, .. } = CrTable::named(&table.name);
    let is_of = |column: &str| format!("col_name = {} COLLATE NOCASE", text(column));
    let is_key = |name: &str| table.column(name).is_some_and(|column| column.key_position > 0);

    match (inverse, inverse.rename()) {
        (_, Some(Rename { from, to, .. })) if is_key(&from) => {
            format!("ALTER TABLE {pks} RENAME COLUMN {} TO {}", ident(&from), ident(&to))
        }
        (_, Some(Rename { from, to, .. })) => {
            format!("UPDATE {clock} SET col_name = {} WHERE {}", text(&to), is_of(&from))
        }
        (Inverse::DropColumn { column, .. }, None) => {
            format!("DELETE FROM {clock} WHERE {}", is_of(column))
        }
        _ => format!("DROP TABLE {clock}; DROP TABLE {pks}"),
    }
}
