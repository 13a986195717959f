//! Copies what the file needs of a table into the private database of [`super::values`].

use rusqlite::Connection;

use super::Additions;
use super::values::WHAT;
use crate::analyse::keyless::without_keys;
use crate::db::explain::query_plan;
use crate::db::quote::{ident, list};
use crate::db::schema::{Object, Objects};
use crate::db::{Column, DbError, Doing, KeyKind, Table};
use crate::migration::script::{Action, Ddl, Statement};

/// Whether `sql` has a correlated subquery that goes through a whole table.
fn repeats_scan(conn: &Connection, sql: &str) -> bool {
    let plan = query_plan(conn, sql, []).unwrap_or_default();
    let is_correlated =
        |id: i64| plan.iter().any(|line| line.id == id && line.text.starts_with("CORRELATED"));
    plan.iter().any(|line| line.is_scan() && is_correlated(line.parent))
}

impl Additions<'_> {
    /// Whether the file may read other rows of `table` than the one that it writes.
    pub(super) fn looks_up(&self, table: &str) -> bool {
        self.effective().iter().any(|one| match &one.action {
            Action::Rows => {
                let is_target = one.text.clauses().table == table;
                one.text.count_unqualifying(table) > usize::from(is_target)
                    || one.text.has_phrase("indexed by")
            }
            Action::Schema(Ddl::Create { kind, .. }) => {
                kind == "trigger" && one.text.mentions(&[table])
            }
            _ => false,
        })
    }

    /// Copies the application's tables that `statement` needs an index on, since none can be built in `live`: that of an
    /// index which the file drops again, and those of a statement that scans a table for each row.
    pub(super) fn copy_looked_up(
        &self,
        (conn, live): (&Connection, &Connection),
        statement: &Statement,
    ) -> Result<(), DbError> {
        let text = &statement.text;
        let needs_index = match &statement.action {
            Action::Schema(Ddl::Create { kind, name }) => {
                kind == "index" && !Objects::indexes(live).named(name).exists()?
            }
            Action::Rows => text.has_subquery() && repeats_scan(conn, text),
            _ => false,
        };
        if !needs_index {
            return Ok(());
        }
        for name in Objects::tables(live).of_application().names()? {
            if text.mentions(&[&name])
                && self.looks_up(&name)
                && !self.has_table(&name)
                && let Ok(table) = Table::read_to_index(live, &name)
            {
                self.copy_without_new_values(conn, &table)?;
            }
        }
        Ok(())
    }

    /// Copies a table, unless that is done. The new columns get their defaults. A table that is not looked up needs no
    /// index, and only the values of the columns that the file names.
    pub(super) fn copy_without_new_values(
        &self,
        conn: &Connection,
        table: &Table,
    ) -> Result<(), DbError> {
        if Objects::tables(conn).named(&table.name).exists()? {
            return Ok(());
        }
        let objects = || Objects::in_database(conn, "live").on_table(&table.name).defined();
        let definition = objects().kinds(&["table"]).one()?;
        let keyless = without_keys(definition.definition(), table.key_kind)
            .filter(|_| !self.looks_up(&table.name));
        conn.execute_batch(keyless.as_deref().unwrap_or(definition.definition())).doing(WHAT)?;

        let read = self.list_read_columns(table);
        let value = |column: &Column| match column {
            _ if keyless.is_none() || read.iter().any(|name| name == column.name) => {
                ident(&column.name)
            }
            Column { not_null: false, .. } => "NULL".to_owned(),
            _ if column.is_declared_blob() => "x''".to_owned(),
            _ => "0".to_owned(),
        };
        let old = table.stored_columns().filter(|one| !self.has_column(&table.name, &one.name));
        let rowid = table.scan.terms.iter().filter(|_| table.key_kind == KeyKind::Rowid);
        let rowid = rowid.map(|term| term.sql.clone());
        conn.execute_batch(&format!(
            "PRAGMA ignore_check_constraints = ON; INSERT INTO main.{0} ({1}) SELECT {2} FROM live.{0}",
            ident(&table.name),
            list(old.clone().map(|one| ident(&one.name)).chain(rowid.clone())),
            list(old.map(value).chain(rowid)),
        ))
        .doing(WHAT)?;

        if self.looks_up(&table.name) {
            let is_older =
                |index: &&Object| !self.added.iter().any(|it| it.is("index", &index.name));
            for index in objects().kinds(&["index"]).of_application().all()?.iter().filter(is_older)
            {
                conn.execute_batch(index.definition()).doing(WHAT)?;
            }
        }
        Ok(())
    }

    /// The columns that the file names, those that identify a row, and those from which `SQLite` generates others.
    fn list_read_columns(&self, table: &Table) -> Vec<String> {
        let statements = self.effective();
        let is_read = |column: &&Column| {
            column.generated
                || column.key_position > 0 && table.key_kind != KeyKind::Rowid
                || statements.iter().any(|one| one.text.mentions(&[&column.name]))
        };
        let names = table.columns.iter().filter(is_read).map(|column| column.name.to_string());
        table.with_bases(&names.collect::<Vec<_>>())
    }
}
