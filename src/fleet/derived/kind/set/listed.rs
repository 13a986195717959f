//! The translated elements that old clients can remove again, once a replica has gone back to accepting their lists.
//!
//! A translated element has an add with a change record, so deriving its object again does not delete it.
//! `_dotfill_listed_<n>(key columns, element, dot, is_dropped)` has those adds whose element was in its list when this
//! replica went back. `is_dropped` says that the last list that counts lacks the element. When the epoch is closed again,
//! that list is the agreed one, and each dropped add gets a remove.

use rusqlite::{Connection, params_from_iter};

use super::mode::add_columns;
use super::sql::SetStore;
use crate::db::keys::{given, parameters};
use crate::db::quote::list;
use crate::db::{Datum, DbError, Doing, Sql, cells, has_table};
use crate::derived::kind::Kind;
use crate::exchange::digest::dot::Dot;
use crate::job::error::{Result, RunError};
use crate::job::state::side_table;

const WHAT: &str = "follow the translated elements of a list";

impl SetStore<'_> {
    fn listed_table(&self) -> String {
        side_table("listed", self.target.n)
    }

    /// Whether an element is in the old form of its object.
    pub fn is_listed(&self, conn: &Connection, key: &[Datum], element: &Datum) -> Result<bool> {
        let found = self.one_object(conn, key, |old| {
            Ok::<_, RunError>(old.sound.iter().any(|one| one.to_datum() == *element))
        })?;
        Ok(found == Some(true))
    }

    /// Finds those adds among the next `limit` with a change record: key, element and dot. `after` is the last key number
    /// that was read. Returns `None` at the end.
    pub fn find_translated(
        &self,
        conn: &Connection,
        after: &mut i64,
        limit: usize,
    ) -> Result<Option<Vec<Vec<Datum>>>> {
        let Some(cr) = self.target.layout.crsqlite() else { return Ok(None) };
        let sql = format!(
            "SELECT {}, __crsql_key FROM {} WHERE __crsql_key > ?1 ORDER BY __crsql_key LIMIT ?2",
            list(add_columns(self.target)),
            cr.pks
        );
        let rows: Vec<Vec<Datum>> = conn.all(WHAT, &sql, (*after, limit), cells)?;
        let (mut dots, mut found) = (self.target.dots.clone(), Vec::new());
        for row in &rows {
            let [key @ .., element, Datum::Blob(dot), Datum::Integer(_)] = &row[..] else {
                continue;
            };
            let Ok(dot) = dot[..].try_into().map(Dot) else { continue };
            dots.object(key.iter().map(Datum::as_ref));
            if dots.element(element.as_ref()).life_of(dot).is_some()
                && self.is_listed(conn, key, element)?
            {
                found.push(row[..row.len() - 1].to_vec());
            }
        }
        let Some(Datum::Integer(last)) = rows.last().and_then(|row| row.last()) else {
            return Ok(None);
        };
        *after = *last;
        Ok(Some(found))
    }

    /// Stores what [`Self::find_translated`] has found. The caller holds a write transaction.
    pub fn store_listed(&self, conn: &Connection, adds: &[Vec<Datum>]) -> Result<(), DbError> {
        let (table, target) = (self.listed_table(), self.target);
        let create = format!(
            "CREATE TABLE IF NOT EXISTS {table} ({}, element, dot, is_dropped INTEGER, \
             PRIMARY KEY ({}, dot)) WITHOUT ROWID",
            target.side_declarations(),
            list(target.side_keys())
        );
        conn.execute_batch(&create).doing(WHAT)?;
        let values = parameters(target.table.key.len() + 2);
        let insert = format!("INSERT OR REPLACE INTO {table} VALUES ({values}, 0)");
        adds.iter().try_for_each(|add| conn.run(WHAT, &insert, params_from_iter(add)).map(drop))
    }

    /// Notes which of an object's translated elements are missing from a list that counts.
    pub(super) fn note_dropped(
        &self,
        conn: &Connection,
        key: &[Datum],
        elements: &[Datum],
    ) -> Result<(), DbError> {
        if self.has_listed.get().is_none() {
            let exists = self.target.is_replicated() && has_table(conn, &self.listed_table())?;
            self.has_listed.get_or_init(|| exists);
        }
        if self.has_listed.get() != Some(&true) {
            return Ok(());
        }
        let (table, of_object) = (self.listed_table(), given(self.target.side_keys()));
        let read = format!("SELECT element, dot FROM {table} WHERE {of_object}");
        let (dot_at, flag_at) = (key.len() + 1, key.len() + 2);
        let update = format!(
            "UPDATE {table} SET is_dropped = ?{flag_at} WHERE {of_object} AND dot = ?{dot_at}"
        );
        let adds: Vec<(Datum, Datum)> =
            conn.all(WHAT, &read, params_from_iter(key), |row| Ok((row.get(0)?, row.get(1)?)))?;
        for (element, dot) in adds {
            let is_dropped = Datum::Integer(i64::from(!elements.contains(&element)));
            conn.run(WHAT, &update, params_from_iter(key.iter().chain([&dot, &is_dropped])))?;
        }
        Ok(())
    }
}
