//! Notices that a table was rebuilt since a file, which gives its rows other hidden rowids.
//!
//! A rebuilt table is a new one, so it comes later in `sqlite_schema` than what the file has created there: its
//! [date](crate::statement::ledger::anchors), or else its witness. A way back also creates tables again, and therefore
//! changes their places to say what has become of their rowids.

use rusqlite::Connection;

use super::schema_undo::Inverse;
use crate::db::DbError;
use crate::db::schema::{Object, Objects};
use crate::job::btree::schema;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::anchors::list_keyless;
use crate::statement::ledger::note::Note;

impl Ledger {
    /// Whether `table` was rebuilt since the file has written it.
    pub fn was_rebuilt(&self, conn: &Connection, table: &str) -> Result<bool, DbError> {
        // The date is set when a run ends, so a running file may have created the table since.
        let is_dated = self.index_date(conn)?.is_some() && !self.anchors(conn).exists()?;
        Ok(self.is_younger(conn, table)? && (is_dated || !self.has_created(conn, table)?))
    }

    /// Its date, or else its witness.
    fn find_schema_marker(&self, conn: &Connection) -> Result<Option<Object>, DbError> {
        match self.index_date(conn)? {
            None if !self.is_packed() => Object::named(conn, &self.table("rowids")),
            date => Ok(date),
        }
    }

    fn note_rebuilt(&self, conn: &Connection, table: &str) -> Result<(), DbError> {
        self.write_note(conn, Note::Rebuilt, (table, "0"), "0")
    }

    /// Whether `table` was created after the file's date, by whomever.
    pub fn is_younger(&self, conn: &Connection, table: &str) -> Result<bool, DbError> {
        let places = Object::named(conn, table)?.zip(self.find_schema_marker(conn)?);
        Ok(places.is_some_and(|(table, date)| table.rowid > date.rowid)
            || self.read_note(conn, Note::Rebuilt, (table, "0"))?.is_some())
    }

    /// Whether the file has created a table of this name.
    pub fn has_created(&self, conn: &Connection, table: &str) -> Result<bool, DbError> {
        let drops = |(_, inverse): &(i64, Inverse)| matches!(inverse, Inverse::Drop { name, .. } if name == table);
        Ok(self.undo.created.iter().any(|one| one.table == table)
            || Inverse::all(conn, self)?.iter().any(drops))
    }

    /// Before a run writes: forgets that tables without a key were created or rebuilt, unless it has written them before.
    pub fn renew_date(&self, conn: &Connection) -> Result<(), DbError> {
        let Some(date) = self.find_schema_marker(conn)? else { return Ok(()) };
        let younger = Objects::tables(conn).of_application().created_after(date.rowid).names()?;
        let mut is_due = false;
        for table in list_keyless(conn, younger.iter().map(String::as_str))? {
            if self.was_rebuilt(conn, &table)? {
                is_due = true;
                if self.written_shapes(conn)?.iter().any(|it| it.table == table) {
                    self.note_rebuilt(conn, &table)?;
                }
            }
        }
        match date.kind.as_str() {
            "table" if is_due => schema::write_last(conn, &[date]),
            _ if is_due && !self.were_rowids_renumbered(conn, false)? => self.date_indexes(conn),
            _ => Ok(()),
        }
    }

    /// Has the earlier files remember which of `tables` were rebuilt since. Called before [`mark_as_unchanged`] can hide that.
    pub fn remember_rebuilds(&self, conn: &Connection, tables: &[String]) -> Result<(), DbError> {
        let earlier = if tables.is_empty() { Vec::new() } else { self.list_earlier(conn)? };
        for (other, table) in earlier.iter().flat_map(|it| tables.iter().map(move |one| (it, one)))
        {
            if other.was_rebuilt(conn, table)? {
                other.note_rebuilt(conn, table)?;
            }
        }
        Ok(())
    }
}

/// Makes `table` the oldest of the schema, because its rows have their former rowids.
pub(crate) fn mark_as_unchanged(conn: &Connection, table: &str) -> Result<(), DbError> {
    let old = Object::existing(conn, table)?;
    let first = Objects::of(conn).first()?.map_or(old.rowid, |one| one.rowid);
    let new = Object { rowid: first - 1, ..old.clone() };
    schema::replace(conn, &[old], &[new])
}

/// Makes `table` the youngest of the schema, because its rows may have other rowids.
pub(crate) fn mark_as_rebuilt(conn: &Connection, table: &str) -> Result<(), DbError> {
    schema::write_last(conn, &Objects::of(conn).on_table(table).all()?)
}
