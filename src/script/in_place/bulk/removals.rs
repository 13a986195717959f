//! Logs the rows that the application may have removed, where the notes of the file do not tell: the parents of the new
//! rows, and source rows that a `REPLACE` removes.
//!
//! A log has candidates. Whoever reads one looks whether its row still exists.

use std::ffi::CStr;

use rusqlite::types::Type;
use rusqlite::{Connection, params_from_iter};

use super::declined;
use super::workspace::Workspace;
use crate::analyse::Batched;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{all, ident, list};
use crate::db::replace::{Collisions, removes_unnoticed};
use crate::db::{self, Datum, DbError, Doing, Sql, Table};
use crate::in_place::parents::is_indexed;
use crate::job::error::Result;
use crate::job::track::{self, Triggers};
use crate::statement::key::Key;

const WHAT: &str = "look for removed rows";

/// The log of one table.
pub(super) struct Removals {
    log: String,
    table: Table,
    /// The columns that it logs, as SQL.
    columns: Vec<String>,
    /// The query that finds the row with those values.
    look_up: String,
    /// `None` for the table that the statement goes through.
    pub reference: Option<Reference>,
}

/// A foreign key of the new table.
pub(super) struct Reference {
    key: ForeignKey,
    /// Its columns, each with the collation of the parent's.
    terms: Vec<String>,
}

impl Reference {
    /// The condition that a row refers to the parent in the parameters.
    pub fn condition(&self) -> String {
        all(self.terms.iter().map(|term| format!("{term} = ?")))
    }

    fn columns(&self) -> String {
        list(self.key.columns.iter().map(|(child, _)| ident(child)))
    }
}

impl Removals {
    /// The logs for a fill of `table`, that of the source first. Their names begin with `prefix`.
    pub fn all(
        conn: &Connection,
        batched: &Batched,
        table: &Table,
        prefix: &str,
    ) -> Result<Vec<Self>, DbError> {
        let mut logs = Vec::new();
        if let Some(driver) = batched.driver()
            && removes_unnoticed(conn, driver)?
        {
            logs.push(Self {
                log: format!("{prefix}_gone_0"),
                columns: driver.scan.terms.iter().map(|term| term.sql.clone()).collect(),
                look_up: format!(
                    "SELECT 1 FROM main.{} WHERE {}",
                    driver.sql(),
                    driver.scan.is_at()
                ),
                table: driver.clone(),
                reference: None,
            });
        }
        let keys = ForeignKey::all(conn)?.into_iter();
        for key in keys.filter(|key| key.child == table.name && is_indexed(conn, key)) {
            let parent = Table::read_to_index(conn, &key.parent)?;
            let mut terms = Vec::new();
            for (child, to) in &key.columns {
                let described = conn.column_metadata(Some("main"), &*parent.name, &**to);
                let collation = described.doing(WHAT)?.1.map(CStr::to_string_lossy);
                let collation = ident(collation.as_deref().unwrap_or("BINARY"));
                terms.push(format!("{} COLLATE {collation}", ident(child)));
            }
            let columns: Vec<String> = key.columns.iter().map(|(_, to)| ident(to)).collect();
            let equal = all(columns.iter().map(|column| format!("{column} = ?")));
            logs.push(Self {
                log: format!("{prefix}_gone_{}", logs.len()),
                look_up: format!(
                    "SELECT {} FROM main.{} WHERE {equal}",
                    columns.join(", "),
                    parent.sql()
                ),
                columns,
                table: parent,
                reference: Some(Reference { key, terms }),
            });
        }
        Ok(logs)
    }

    /// Creates the log and its triggers. The caller holds a write transaction.
    pub fn create(&self, conn: &Connection) -> Result<(), DbError> {
        let (table, on) = (&self.table, self.table.sql());
        let declared = list((0..self.columns.len()).map(|at| format!("v{at}")));
        conn.execute_batch(&track::declare_log(&self.log, &declared)).doing(WHAT)?;
        let (insert, values) = (format!("INSERT INTO {}", self.log), self.columns.join(", "));
        let mut triggers = Triggers::new(format!("{}_", self.log));
        for trigger in Collisions::all(conn, table)?.aliased_triggers(table, &insert, &values) {
            triggers.add(trigger.name, &trigger.event, &on, &[], &trigger.body);
        }
        if let Some(Reference { key, .. }) = &self.reference {
            let old = list(self.columns.iter().map(|column| format!("OLD.{column}")));
            let body = format!("{insert} VALUES ({old});");
            let declared = key.columns.iter().filter_map(|(_, to)| table.column(to));
            let names: Vec<String> = declared.map(|column| column.name.clone()).collect();
            triggers.add("update", &format!("AFTER {}", table.update_of(&names)), &on, &[], &body);
            triggers.add("delete", "AFTER DELETE", &on, &[], &body);
            triggers.add_for_replaced_rowid(table, &insert, &values);
        }
        triggers.create(conn)
    }

    /// Lets `workspace` find the rows that refer to a parent. If the key `is_enforced`, declines the fill unless the
    /// snapshot of `live` has every parent.
    pub fn index_children(
        &self,
        live: &Connection,
        (workspace, table): (&Workspace, &Table),
        is_enforced: bool,
    ) -> Result<()> {
        let Some(reference) = &self.reference else { return Ok(()) };
        let (child, terms) = (table.sql(), reference.terms.join(", "));
        let index = format!("CREATE INDEX {} ON {child} ({terms})", self.log);
        workspace.conn.execute_batch(&index).doing(WHAT)?;
        let mut pairs = reference.key.columns.iter();
        let is_alike =
            pairs.all(|(from, to)| table.affinity_of(from) == self.table.affinity_of(to));
        if is_alike && !is_enforced {
            return Ok(());
        }
        let complete = all(reference.terms.iter().map(|term| format!("{term} NOTNULL")));
        let sql = format!("SELECT DISTINCT {terms} FROM {child} WHERE {complete}");
        let mut values = workspace.conn.prepare(&sql).doing(WHAT)?;
        let (mut values, mut look_up) =
            (values.raw_query(), live.prepare(&self.look_up).doing(WHAT)?);
        while let Some(row) = values.next().doing(WHAT)? {
            let key = db::cells(row).doing(WHAT)?;
            let mut found = look_up.query(params_from_iter(&key)).doing(WHAT)?;
            let Some(parent) = found.next().doing(WHAT)? else {
                if is_enforced {
                    return Err(declined("a row has no parent"));
                }
                continue;
            };
            // The parent's value would not find a child that stores a number as text, or the other way round.
            let is_text = |row: &rusqlite::Row<'_>, at: usize| {
                row.get_ref(at).is_ok_and(|value| value.data_type() == Type::Text)
            };
            if !is_alike && (0..key.len()).any(|at| is_text(row, at) != is_text(parent, at)) {
                return Err(declined("a foreign key has another type than its parent"));
            }
        }
        Ok(())
    }

    /// Makes the parent of the row at `key` in `twin` a candidate.
    pub fn add_parent_of(&self, conn: &Connection, twin: &Table, key: &Key) -> Result<(), DbError> {
        let Some(reference) = &self.reference else { return Ok(()) };
        let (columns, is_at) = (reference.columns(), twin.scan.is_at());
        let sql =
            format!("INSERT INTO {} SELECT {columns} FROM {} WHERE {is_at}", self.log, twin.sql());
        conn.run(WHAT, &sql, params_from_iter(key.position().0)).map(drop)
    }

    /// Takes the oldest candidate from the log. The caller holds a write transaction.
    pub fn take(&self, conn: &Connection) -> Result<Option<Vec<Datum>>, DbError> {
        let log = &self.log;
        let sql =
            format!("DELETE FROM {log} WHERE rowid = (SELECT min(rowid) FROM {log}) RETURNING *");
        Ok(conn.all(WHAT, &sql, [], db::cells)?.pop())
    }

    pub fn exists(&self, conn: &Connection, candidate: &[Datum]) -> Result<bool, DbError> {
        conn.has(WHAT, &self.look_up, params_from_iter(candidate))
    }
}
