//! User-owned cells whose row a merge has recreated.
//!
//! If a replica misses a deletion and receives the row's next life, cr-sqlite keeps the row and sets
//! its clock rows to version 0. That makes the cell managed, but fires no trigger. So a key in the
//! table of users' keys counts as a dirty row once its clock row contradicts it.

use rusqlite::Connection;

use super::Target;
use super::drain::on_key;
use super::notes::NoteKind;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::keys::{given, parameters, same, side_keys};
use crate::db::quote::{list, text};
use crate::db::{self, Datum, DbError, Sql};

const WHAT: &str = "look for recreated rows";

impl Target {
    /// The condition, over the table of users' keys, that the cell is managed again.
    pub(super) fn is_recreated(&self) -> String {
        let Some(cr) = self.layout.crsqlite() else { return "0".to_owned() };
        let CrTable { clock, pks, .. } = cr;
        format!(
            "EXISTS (SELECT 1 FROM {pks} CROSS JOIN {clock} ON {clock}.key = {pks}.__crsql_key \
             WHERE {} AND {clock}.col_name = {} AND {clock}.col_version = 0 AND {})",
            same(&self.table.keys_of(pks), &self.side_keys_of(&format!("+{}", self.user_table()))),
            text(&self.column),
            self.managed_clock_sql(cr, &[], &self.unwritten_clock_sql(cr)),
        )
    }

    /// The statement that removes a key from the users' keys if its row was recreated.
    pub(super) fn release_sql(&self) -> String {
        let (user, is_key) = (self.user_table(), given(side_keys(&self.table)));
        format!("DELETE FROM {user} WHERE {is_key} AND {}", self.is_recreated())
    }

    /// Returns the keys of the recreated rows that are not marked as dirty yet.
    pub(crate) fn find_recreated(&self, conn: &Connection) -> Result<Vec<Vec<Datum>>, DbError> {
        let (user, dirty) = (self.user_table(), self.dirty_table());
        if self.layout.is_plain()
            || !db::has_table(conn, &user)?
            || !conn.has(WHAT, &format!("SELECT 1 FROM {user}"), [])?
        {
            return Ok(Vec::new());
        }
        let (keys, is_recreated) = (list(side_keys(&self.table)), self.is_recreated());
        let sql = format!(
            "SELECT {keys} FROM {user} WHERE {is_recreated} EXCEPT SELECT {keys} FROM {dirty}"
        );
        conn.all(WHAT, &sql, [], db::cells)
    }

    /// Marks rows as dirty, inside the caller's transaction.
    pub(crate) fn mark_dirty(&self, conn: &Connection, keys: &[Vec<Datum>]) -> Result<(), DbError> {
        let sql = format!(
            "INSERT INTO {} (kind, {}) VALUES ({}, {})",
            self.dirty_table(),
            list(side_keys(&self.table)),
            NoteKind::Source.code(),
            parameters(self.table.key.len())
        );
        keys.iter().try_for_each(|key| on_key(conn, &sql, key))
    }

    fn side_keys_of(&self, side: &str) -> Vec<String> {
        side_keys(&self.table).iter().map(|key| format!("{side}.{key}")).collect()
    }
}
