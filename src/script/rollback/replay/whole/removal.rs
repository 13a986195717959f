//! Decides from the schema and the log whether a new table, or new columns, can be dropped now.

use std::sync::Arc;

use rusqlite::Connection;

use crate::alter::Assumption;
use crate::analyse::Verb;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::effects::is_application_trigger;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::ident;
use crate::db::schema::{Object, Objects};
use crate::db::{self, DbError, KeyKind, Sql, Table};
use crate::job::Job;
use crate::job::error::Result;
use crate::migration::script::Ddl;
use crate::rollback::replay::columns::Undo;
use crate::rollback::replay::outline::{
    Outline, Summary, has_name, is_named_after, list_own_indexes,
};
use crate::runner::log::block::{Shape, Tables};
use crate::runner::log::kept::KEPT;
use crate::runner::log::schema_undo::Inverse;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::cutover::prefix;
use crate::text::name::SqlName;
use crate::text::trigger::{CreateTrigger, Event};

/// What one transaction drops, and the end of the log that is void afterwards.
pub(super) struct Removal {
    pub table: Table,
    /// Empty if the table itself is dropped.
    pub columns: Vec<String>,
    /// Further new columns, which no record has written. They can share the drop.
    pub unfilled: Vec<String>,
    /// The file's indexes on the table, each with whether its record is among the void ones.
    indexes: Vec<(Object, bool)>,
    /// The void records of rows, the latest first.
    pub records: Vec<Arc<Summary>>,
}

impl Removal {
    pub fn is_of_table(&self) -> bool {
        self.columns.is_empty()
    }

    /// Whether every row has the defaults in the dropped columns.
    pub fn holds_defaults(&self, job: &mut Job<'_>) -> Result<bool> {
        for column in &self.columns {
            if !Assumption::unwritten(self.table.clone(), column.clone()).holds(job)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The indexes that are dropped before the columns.
    pub fn list_indexes(&self) -> impl Iterator<Item = &str> {
        let is_due = |(index, is_void): &&(Object, bool)| {
            *is_void || self.columns.iter().any(|column| has_name(index.definition(), column))
        };
        self.indexes.iter().filter(is_due).map(|(index, _)| index.name.as_str())
    }

    /// The statements that drop the columns.
    pub fn list_statements(&self) -> Vec<(Ddl, String)> {
        let indexes = self.list_indexes().map(|name| {
            let ddl = Ddl::Drop { kind: "index".to_owned(), name: name.into() };
            (ddl, format!("DROP INDEX {}", ident(name)))
        });
        let columns = self.columns.iter().map(|column| {
            let ddl =
                Ddl::DropColumn { table: self.table.name.clone(), column: column.clone().into() };
            (ddl, format!("ALTER TABLE {} DROP COLUMN {}", self.table.sql(), ident(column)))
        });
        indexes.chain(columns).collect()
    }
}

/// Looks for a [`Removal`].
pub(super) struct Search<'s> {
    pub conn: &'s Connection,
    pub ledger: &'s Ledger,
    pub outline: &'s mut Outline,
    /// Whether kept records may be tried again, and so need their columns.
    pub has_waiting_entries: bool,
    pub skips_triggers: bool,
}

/// A new table or column, with the id of the record that drops it.
type Creation = (i64, SqlName);

impl Search<'_> {
    /// Plans to drop the table `name` if it is new. Otherwise plans to drop its `wanted` columns,
    /// and those that the last records have filled.
    pub fn find(&mut self, name: &str, wanted: &[String]) -> Result<Option<Removal>, DbError> {
        let conn = self.conn;
        let undos = self.outline.list_undos(conn, self.ledger)?;
        let Some(table) = Tables::default().get(conn, name)?.cloned() else { return Ok(None) };
        let (created, added) = list_creations(&undos, &table);
        if created.is_none() && added.is_empty() || !can_be_checked(conn, &table)? {
            return Ok(None);
        }

        let own = list_own_indexes(conn, &undos, &table.name)?;
        let columns = created.is_none().then_some(added.as_slice());
        let records = self.list_last_records(&table, columns, &undos, &own)?;
        let first = records.last().map_or(self.ledger.last_record(conn)? + 1, |one| one.id);
        let is_void = |name: &SqlName| {
            let later = undos.iter().filter(|(id, _)| *id > first);
            later.filter_map(|(_, one)| one.dropped_index()).any(|it| it == name)
        };
        let indexes = own.into_iter().map(|index| (index.clone(), is_void(&index.name))).collect();
        let mut removal =
            Removal { table, columns: Vec::new(), unfilled: Vec::new(), indexes, records };
        if let Some(id) = created {
            let is_free = self.is_free(&removal, &undos, (id, first), None)?;
            return Ok(is_free.then_some(removal));
        }

        if !wanted.iter().all(|name| is_among(&added, name)) {
            return Ok(None);
        }
        for (id, column) in added {
            let mut shapes = removal.records.iter().flat_map(|record| record.shapes.iter());
            let is_filled = shapes.any(|shape| shape.has_column(&column));
            let is_needed = is_filled || id > first || wanted.iter().any(|name| name == column);
            match (self.is_free(&removal, &undos, (id, first), Some(&column))?, is_needed) {
                (true, true) => removal.columns.push(column.into()),
                (true, false) => removal.unfilled.push(column.into()),
                (false, true) => return Ok(None),
                (false, false) => {}
            }
        }
        let is_possible = !removal.columns.is_empty()
            && (removal.records.is_empty() || !self.has_trigger_for_any_update(&removal.table)?);
        Ok(is_possible.then_some(removal))
    }

    /// The records at the end of the log that only write `table`, or only its new `columns`.
    /// Between them there may be the records of its `own` indexes, and of its new columns.
    fn list_last_records(
        &mut self,
        table: &Table,
        columns: Option<&[Creation]>,
        undos: &[Undo],
        own: &[Object],
    ) -> Result<Vec<Arc<Summary>>, DbError> {
        let is_own = |inverse: &Inverse| match inverse {
            Inverse::DropColumn { table: name, .. } => name == table.name,
            _ => inverse
                .dropped_index()
                .is_some_and(|name| own.iter().any(|index| index.name == name)),
        };
        let is_key = |name: &String| table.key.iter().any(|key| key.name.as_str() == *name);
        let fits = |shape: &Shape| {
            shape.table == table.name
                && columns.is_none_or(|new| {
                    // The entry of a deleted row has its key among its old values.
                    shape.verb == Verb::Update
                        && shape.columns.iter().any(|name| is_among(new, name))
                        && shape.columns.iter().all(|name| is_among(new, name) || is_key(name))
                })
        };
        let mut records = Vec::new();
        for id in (1..=self.ledger.last_record(self.conn)?).rev() {
            match self.outline.summarise(self.conn, self.ledger, id)? {
                Some(one) if one.position == KEPT || one.changes_keys => break,
                Some(one) if one.shapes.iter().all(fits) => records.push(one),
                None if undos.iter().any(|(at, inverse)| *at == id && is_own(inverse)) => {}
                _ => break,
            }
        }
        Ok(records)
    }

    /// Whether nothing needs the table or its `column` between the record that has `created` it and
    /// the `first` void one.
    fn is_free(
        &mut self,
        removal: &Removal,
        undos: &[Undo],
        (created, first): (i64, i64),
        column: Option<&SqlName>,
    ) -> Result<bool, DbError> {
        let (conn, table) = (self.conn, removal.table.name.as_str());
        if is_named_after(undos, created, table) || self.is_used(removal, column)? {
            return Ok(false);
        }
        let uses = |shape: &Shape| {
            let mut names = shape.columns.iter().chain(&shape.guards);
            shape.table == table && column.is_none_or(|column| names.any(|name| name == column))
        };
        let sql = format!(
            "SELECT id FROM {} WHERE kind = 'rows' AND (id > ?1 AND id < ?2 OR ?3 AND id < 0) ORDER BY id DESC",
            self.ledger.table("undo")
        );
        let values = (created, first, self.has_waiting_entries);
        for id in conn.all("read the undo log", &sql, values, |row| row.get(0))? {
            let summary = self.outline.summarise(conn, self.ledger, id)?;
            if summary.is_none_or(|one| one.shapes.iter().any(uses)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether a trigger or a view uses the table or its `column`; or, for a column, a foreign key
    /// or an index that stays.
    fn is_used(&self, removal: &Removal, column: Option<&SqlName>) -> Result<bool, DbError> {
        let table = removal.table.name.as_str();
        let objects = Objects::of(self.conn).not_prefixed(&prefix(self.ledger.n));
        let kinds: &[&str] =
            if column.is_some() { &["trigger", "view", "index"] } else { &["trigger", "view"] };
        let uses = |object: &Object| {
            let sql = object.definition();
            removal.indexes.iter().all(|(own, _)| own != object)
                && has_name(sql, table)
                && column.is_none_or(|column| has_name(sql, column))
        };
        let is_parent = |key: &ForeignKey| {
            let mut parents = key.columns.iter().map(|(_, parent)| parent);
            key.parent == table && column.is_some_and(|column| parents.any(|it| it == column))
        };
        Ok(objects.kinds(kinds).all()?.iter().any(uses)
            || ForeignKey::all(self.conn)?.iter().any(is_parent))
    }

    /// Whether restoring any cell of `table` would fire a trigger.
    fn has_trigger_for_any_update(&self, table: &Table) -> Result<bool, DbError> {
        let triggers = Objects::triggers(self.conn).on_table(&table.name);
        let fires = |(name, sql): &(String, String)| {
            let is_for_any = CreateTrigger::parse(sql)
                .is_none_or(|form| form.event == Event::Update(Vec::new()));
            is_for_any && !(self.skips_triggers && is_application_trigger(name))
        };
        Ok(triggers.not_prefixed(&prefix(self.ledger.n)).named_definitions()?.iter().any(fires))
    }
}

fn is_among(columns: &[Creation], name: &str) -> bool {
    columns.iter().any(|(_, column)| column == name)
}

/// The id of the record that drops `table`, and those of its columns that records drop.
fn list_creations(undos: &[Undo], table: &Table) -> (Option<i64>, Vec<Creation>) {
    let mut added = Vec::new();
    for (id, inverse) in undos {
        match inverse {
            Inverse::Drop { kind, name } if kind == "table" && name == table.name => {
                return (Some(*id), added);
            }
            Inverse::DropColumn { table: name, column }
                if name == table.name && !is_among(&added, column) =>
            {
                let stored = table.column(column).filter(|column| !column.generated);
                added.extend(stored.map(|column| (*id, column.name.clone())));
            }
            _ => {}
        }
    }
    (None, added)
}

/// Whether ranges of `table` have each of its rows once, one query can read them, and dropping needs
/// no change records. The conversion from UTF-16 changes some keys.
fn can_be_checked(conn: &Connection, table: &Table) -> Result<bool, DbError> {
    let has_exact_keys =
        table.key_kind != KeyKind::WithoutRowid || conn.setting::<String>("encoding")? == "UTF-8";
    Ok(has_exact_keys
        && table.columns.len() + table.scan.terms.len() < db::COLUMNS_MAX
        && !CrTable::exists(conn, &table.name)?)
}
