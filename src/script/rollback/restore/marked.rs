//! Keeps an entry from a row that the application has written, as the write logs of an unfinished file show.
//!
//! Those logs end with the first complete replay. A [`Note::NewRow`] keeps the entries that have stayed from later ones.

use rusqlite::{Connection, params_from_iter};

use super::{Restorer, Stay, WHAT};
use crate::analyse::Verb;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{all, ident};
use crate::db::{Datum, DbError, KeyKind, Position, Sql};
use crate::rollback::unrestored::CHANGED;
use crate::runner::conflicts::rules::{RowState, RowStates};
use crate::runner::conflicts::write_log::label;
use crate::runner::log::block::Shape;
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::note::Note;

/// The notes of a write log that one step turns into marks.
const STEP_NOTES: u64 = 1024;

pub(super) const DELETED_PARENT: &str = "the row that it refers to has been deleted since";
const NEW_PARENT: &str = "the key that it refers to belongs to a new row";

impl Restorer {
    /// Turns the application's latest writes into marks. Each transaction calls it before it undoes entries.
    pub fn read_writes(&mut self, conn: &Connection, ledger: &Ledger) -> Result<(), DbError> {
        if self.marks.len() != ledger.write_logs.len() {
            self.marks = RowStates::all(conn, ledger)?;
        }
        for marks in &self.marks {
            while marks.drain(conn, None, None, STEP_NOTES)?.notes > 0 {}
        }
        Ok(())
    }

    /// Why the entry with these `old` values must not be undone in the row at `key`, if the marks show that.
    pub(super) fn find_marked(
        &mut self,
        (conn, ledger): (&Connection, &Ledger),
        (shape, old): (&Shape, &[u8]),
        key: &Key,
    ) -> Result<Option<Stay>, DbError> {
        if !self.has_doubts || self.marks.is_empty() && !self.has_notes(conn, ledger)? {
            return Ok(None);
        }
        if shape.verb != Verb::Delete {
            let mark = self.read_mark(conn, &shape.table, key)?;
            let table = self.tables.get(conn, &shape.table)?;
            let declared: Vec<String> =
                table.iter().flat_map(|table| &table.key).map(|key| key.name.to_string()).collect();
            if self.is_new((conn, ledger), (&shape.table, key), mark.as_ref(), &declared)? {
                let is_update = shape.verb == Verb::Update;
                return Ok(Some(if is_update {
                    Stay::Reinserted
                } else {
                    Stay::Overtaken(CHANGED.to_owned())
                }));
            }
            // An exact purge also writes the cells that the application has written before.
            if !ledger.is_exact_purge && mark.is_some_and(|mark| has_changed(&mark, &shape.columns))
            {
                return Ok(Some(Stay::Overtaken(CHANGED.to_owned())));
            }
        }
        if shape.verb == Verb::Insert {
            return Ok(None);
        }
        let references =
            self.foreign_keys.iter().filter(|key| key.child.as_str() == shape.table.as_str());
        for reference in references.cloned().collect::<Vec<_>>() {
            let children = reference.columns.iter().map(|(child, _)| child);
            let Some(values) = shape.old_values(old, children) else { continue };
            if let Some(why) = self.why_parent_is_lost((conn, ledger), &reference, &values)? {
                return Ok(Some(Stay::Overtaken(why.to_owned())));
            }
        }
        Ok(None)
    }

    fn why_parent_is_lost(
        &mut self,
        (conn, ledger): (&Connection, &Ledger),
        reference: &ForeignKey,
        values: &Position,
    ) -> Result<Option<&'static str>, DbError> {
        let parent = self.tables.get(conn, &reference.parent)?.cloned();
        let Some(parent) = parent.filter(|_| !values.0.contains(&Datum::Null)) else {
            return Ok(None);
        };
        let columns = reference.parent_columns();
        if columns.iter().any(|name| parent.column(name).is_none()) {
            return Ok(None);
        }
        let equal = all(columns.iter().map(|name| format!("{} = ?", ident(name))));
        let sql =
            format!("SELECT {} FROM main.{} WHERE {equal}", parent.scan.columns(), parent.sql());
        let width = parent.scan.terms.len();
        let found = conn
            .first(WHAT, &sql, params_from_iter(&values.0), |row| Ok(Key::in_row(row, 0..width)))?;
        let Some(key) = found else {
            let is_by_id = parent.key_kind == KeyKind::Integer
                && matches!(&columns[..], [only] if only == parent.key[0].name);
            let mark = is_by_id.then(|| self.read_mark(conn, &parent.name, &Key::at(values)));
            let is_deleted = mark.transpose()?.flatten().is_some_and(|mark| mark.is_gone);
            // A row that the file has deleted may yet return, whoever has used its key meanwhile.
            let is_own = RowStates::of(&self.marks, &parent.name)
                .is_none_or(|marks| !marks.write_log.is_only_looked_up);
            if !is_deleted || is_own {
                return Ok(None);
            }
            // Any row that has this key in a later attempt is a new one.
            self.add_note(conn, ledger, Note::NewRow, &(parent.name.into(), values.to_text()), "")?;
            return Ok(Some(DELETED_PARENT));
        };
        let mark = self.read_mark(conn, &parent.name, &key)?;
        let is_new = self.is_new((conn, ledger), (&parent.name, &key), mark.as_ref(), &columns)?;
        Ok(is_new.then_some(NEW_PARENT))
    }

    fn read_mark(
        &self,
        conn: &Connection,
        table: &str,
        key: &Key,
    ) -> Result<Option<RowState>, DbError> {
        let Some(marks) = RowStates::of(&self.marks, table) else { return Ok(None) };
        marks.get(conn, key)
    }

    /// Whether the application has inserted the row at `key`, or has given it the values of its `identifying` columns.
    fn is_new(
        &mut self,
        (conn, ledger): (&Connection, &Ledger),
        (table, key): (&str, &Key),
        mark: Option<&RowState>,
        identifying: &[String],
    ) -> Result<bool, DbError> {
        let row = (table.to_owned(), key.position().to_text());
        if mark.is_some_and(|mark| {
            !mark.is_gone && (mark.is_inserted || has_changed(mark, identifying))
        }) {
            return self.add_note(conn, ledger, Note::NewRow, &row, "").map(|()| true);
        }
        Ok(self.has_notes(conn, ledger)?
            && super::note(conn, ledger, Note::NewRow, &row)?.is_some())
    }
}

fn has_changed(mark: &RowState, columns: &[String]) -> bool {
    columns.iter().any(|name| mark.changed.contains(&label(name)))
}
