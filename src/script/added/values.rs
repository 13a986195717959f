//! Looks for a value in the new tables and columns of a file that the file does not compute.
//!
//! The file runs again in a private database. That has copies of the tables with new columns, in which those are empty, and
//! reads all other tables from the application's. A value that comes out the same can be dropped without loss. Any other one
//! counts, also a default or a missing row: that may be an opt-out, which the next run would overwrite.

use std::path::Path;
use std::sync::Arc;

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::{Additions, read_run};
use crate::analyse::constants::with_one_instant;
use crate::analyse::lookups::LookupIndexes;
use crate::analyse::rehearse::run_to_end;
use crate::analyse::settings;
use crate::db::quote::{all, ident, list};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql, Table};
use crate::function::{AskOptions, Remembered};
use crate::job::deadline::until_cancelled;
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::migration::script::{Action, Ddl, ParsedSql, Statement, Temporary};
use crate::statement::ledger::Ledger;
use crate::text::name::SqlName;

pub(super) const WHAT: &str = "compute the values of the file again";

/// Nothing in a row tells these two causes apart, but the operator may know which one it is.
const ONLY_DEFAULTS: &str = " (each is NULL or the default: either the row was inserted without the column, \
                             or somebody has reset its value)";

/// A new column that stores values, and its default as a literal.
pub(super) struct NewColumn {
    pub table: Table,
    pub name: SqlName,
    default: String,
}

impl NewColumn {
    /// The condition that it has a value of its own in `row`.
    pub fn has_value(&self, row: &str) -> String {
        let cell = format!("{row}.{}", ident(&self.name));
        format!("{cell} IS NOT NULL AND {cell} IS NOT {} COLLATE BINARY", self.default)
    }
}

impl Additions<'_> {
    pub(super) fn stored_columns(&self, conn: &Connection) -> Result<Vec<NewColumn>, DbError> {
        let mut columns = Vec::new();
        for (table, name) in self.columns() {
            let table = Table::read_to_index(conn, table)?;
            let Some(column) = table.column(name).filter(|column| !column.generated) else {
                continue;
            };
            let quote = |sql: &String| conn.value(WHAT, &format!("SELECT quote({sql})"), []).ok();
            let default =
                column.default.as_ref().and_then(quote).unwrap_or_else(|| "NULL".to_owned());
            columns.push(NewColumn { name: column.name.clone(), default, table });
        }
        Ok(columns)
    }

    /// Its tables, but those search indexes whose content is in another table.
    pub(super) fn stored_tables(&self, conn: &Connection) -> Result<Vec<&SqlName>, DbError> {
        let mut tables = Vec::new();
        for name in self.tables() {
            let sql = Objects::tables(conn).named(name).definitions()?.pop().unwrap_or_default();
            if ParsedSql::new(sql).content_table().is_none_or(|content| content.is_empty()) {
                tables.push(name);
            }
        }
        Ok(tables)
    }

    /// Describes the values that dropping would lose, or why those cannot be told from computed ones.
    pub fn find_loss(
        &self,
        (live, db): (&Connection, &Path),
        options: &RunOptions,
    ) -> Result<Option<String>> {
        let first = self.file.files()[0].id.as_str();
        let ledger =
            read_run(live, first)?.map_or_else(|| Ledger::new(live), |(ledger, _)| Ok(ledger))?;
        let (columns, tables) = (self.stored_columns(live)?, self.stored_tables(live)?);

        let mut conn = db::open_private("").doing(WHAT)?;
        let encoding: String = live.setting("encoding")?;
        conn.pragma_update(None, "encoding", encoding).doing(WHAT)?;
        ledger.equipment(options).equip(&conn)?;
        db::attach_to_read(&mut conn, db, "live")?;
        conn.execute_batch("PRAGMA foreign_keys = OFF; PRAGMA main.journal_mode = MEMORY; BEGIN")
            .doing(WHAT)?;
        db::fire_triggers(&conn, true)?;
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, ledger.settings.double_quoted_text)
            .doing(WHAT)?;
        let asking =
            AskOptions { stop: vec![Arc::clone(&options.cancel)], ..AskOptions::default() };
        let functions = options.functions.remembering(asking);
        until_cancelled(&conn, &options.cancel, "comparing the values of the file", || {
            match self.compare((&conn, live), &columns, &tables, &functions) {
                Err(RunError::Db(DbError::Sql { source, .. })) if is_of_sql(&source) => {
                    Ok(Some(format!(
                        "its values cannot be computed again ({}), so the application may have written some",
                        db::expr::plain(&source)
                    )))
                }
                found => found,
            }
        })
    }

    fn compare(
        &self,
        (conn, live): (&Connection, &Connection),
        columns: &[NewColumn],
        tables: &[&SqlName],
        functions: &Remembered,
    ) -> Result<Option<String>> {
        let mut filled = Vec::new();
        for column in columns {
            let sql = format!(
                "SELECT 1 FROM live.{} AS a WHERE {}",
                ident(&column.table.name),
                column.has_value("a")
            );
            let is_filled = self.may_write(&column.name) || conn.has(WHAT, &sql, [])?;
            filled.extend(is_filled.then_some(column));
        }
        let mut with_rows = Vec::new();
        for table in tables {
            let sql = format!("SELECT 1 FROM live.{}", ident(table));
            with_rows
                .extend((self.may_write(table) || conn.has(WHAT, &sql, [])?).then_some(*table));
        }
        if filled.is_empty() && with_rows.is_empty() {
            return Ok(None);
        }

        for column in &filled {
            self.copy_without_new_values(conn, &column.table)?;
        }
        let skipped = self.tables().filter(|name| !tables.contains(name));
        let skipped: Vec<&str> = skipped.map(SqlName::as_str).collect();
        for statement in self.effective().into_iter().filter(|one| !one.text.mentions(&skipped)) {
            self.copy_looked_up((conn, live), statement)?;
            if self.is_needed(conn, statement)? {
                let statement = Statement { foreign_keys: false, ..statement.clone() };
                let sql = with_one_instant(&statement.text);
                let run = |sql: &str| Ok::<_, RunError>(run_to_end(conn, sql).doing(WHAT)?);
                let indexes = LookupIndexes::create(conn, &statement.text)?;
                settings::with(conn, &statement, || functions.run(conn, &sql, run))?;
                indexes.remove(conn)?;
            }
        }

        let describe = |count: u64, place: String, what: &str| {
            let plural = if count == 1 { "" } else { "s" };
            format!(
                "{place} has {count} {what}{plural} in which it differs from what the file computes from the present rows"
            )
        };
        for column in filled {
            if let (count @ 1.., with_value) = count_other_cells(conn, column)? {
                let place = format!("column {}.{}", ident(&column.table.name), ident(&column.name));
                let hint = if with_value == 0 { ONLY_DEFAULTS } else { "" };
                return Ok(Some(describe(count, place, "value") + hint));
            }
        }
        for table in with_rows {
            if let count @ 1.. = count_other_rows(conn, table)? {
                return Ok(Some(describe(count, format!("table {}", ident(table)), "row")));
            }
        }
        Ok(None)
    }

    /// Whether a statement changes something that the private database has, or creates a table there.
    fn is_needed(&self, conn: &Connection, statement: &Statement) -> Result<bool, DbError> {
        let is_here = |name: &str| Objects::of(conn).named(name).exists();
        let text = &statement.text;
        Ok(match &statement.action {
            Action::Schema(_) | Action::Rows if statement.temporary == Temporary::Target => true,
            Action::Schema(Ddl::Create { kind, .. }) => match text.owning_table() {
                Some(table) => {
                    let counts = kind != "index" || text.creates_unique_index();
                    is_here(&table)? && (counts || self.looks_up(&table))
                }
                None => kind == "table",
            },
            Action::Schema(Ddl::AddColumn { table, .. }) => self.has_table(table),
            Action::Schema(Ddl::Drop { name, .. }) => is_here(name)?,
            Action::Rows => text.tokens().is(0, "create") || is_here(&text.clauses().table)?,
            _ => false,
        })
    }
}

/// Whether a statement has failed by its text or its rows, and not for want of disk or by a signal.
fn is_of_sql(error: &rusqlite::Error) -> bool {
    db::is_row_error(error)
        || matches!(error, rusqlite::Error::SqlInputError { .. })
        || error.sqlite_error_code() == Some(rusqlite::ErrorCode::Unknown)
}

/// Counts the cells that differ from the computed ones, and those among them that are neither NULL nor the default.
fn count_other_cells(conn: &Connection, column: &NewColumn) -> Result<(u64, u64), DbError> {
    let (table, cell) = (ident(&column.table.name), ident(&column.name));
    let same_row = all(column
        .table
        .scan
        .terms
        .iter()
        .map(|term| format!("b.{0} = a.{0}{1}", term.sql, term.collate)));
    let sql = format!(
        "SELECT count(*), count(*) FILTER (WHERE {}) FROM live.{table} AS a \
         LEFT JOIN main.{table} AS b ON {same_row} WHERE a.{cell} IS NOT b.{cell} COLLATE BINARY",
        column.has_value("a")
    );
    Ok(conn.first(WHAT, &sql, [], |row| row.try_into())?.unwrap_or_default())
}

/// A row counts if the application's table has it more or less often than the computed one. A changed row counts once.
fn count_other_rows(conn: &Connection, table: &str) -> Result<u64, DbError> {
    let sql = "SELECT name FROM pragma_table_info(?1, 'live')";
    let names: Vec<String> = conn.all(WHAT, sql, [table], |row| row.get(0))?;
    let table = ident(table);
    let select = |schema: &str| {
        let cells =
            names.iter().enumerate().map(|(at, name)| format!("t.{} AS c{at}", ident(name)));
        format!("{} FROM {schema}.{table} AS t", list(cells))
    };
    let sql = format!(
        "SELECT coalesce(max(sum(max(surplus, 0)), sum(max(-surplus, 0))), 0) FROM (SELECT sum(sign) AS surplus \
         FROM (SELECT 1 AS sign, {} UNION ALL SELECT -1, {}) GROUP BY {} HAVING surplus <> 0)",
        select("live"),
        select("main"),
        list((0..names.len()).map(|at| format!("c{at} COLLATE BINARY")))
    );
    conn.value(WHAT, &sql, [])
}
