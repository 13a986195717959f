//! A copy with `OR IGNORE` or `ON CONFLICT DO NOTHING`: of rows that collide, the first in the table's order is kept.
//!
//! `_dotfill_ignored_<n>(k.., r..)` lists each row that is left out, with the key of its *rival*: an earlier row that is in
//! the shadow and collides with it. A row that breaks `NOT NULL` or `CHECK` has no rival. When a rival is copied again, so are
//! the rows that it kept out; and a row that collides with a later one takes that row's place. So once no note is left, the
//! shadow holds what the statement would copy in one go.

use rusqlite::{Connection, params_from_iter};

use super::plan::Conflicts;
use super::shadow::{Shadow, WHAT, equal};
use crate::db::keys::parameters;
use crate::db::quote::{ident, list};
use crate::db::{self, Datum, DbError, Pick, Position, Range, Sql};

impl Shadow {
    pub(super) fn ignores_rows(&self) -> bool {
        self.rebuild.selection.conflicts != Conflicts::Fail
    }

    /// The statements that create the list, and the indexes by which rivals are found.
    pub(super) fn ignored_tables(&self) -> Option<String> {
        let (ignored, mapped) = (self.progress.table("ignored"), self.progress.table("mapped"));
        let [keys, rivals] = ['k', 'r'].map(|prefix| self.rebuild.source.scan_declarations(prefix));
        let mut sql = format!(
            "CREATE TABLE {ignored} ({keys}, {rivals}, PRIMARY KEY ({})) WITHOUT ROWID; \
             CREATE INDEX {ignored}_rival ON {ignored} ({});",
            self.side.order(),
            self.side.over('r').columns()
        );
        if !self.keeps_rowids {
            let targets = self.rebuild.result.scan.over('s').columns();
            sql = format!("{sql} CREATE INDEX {mapped}_target ON {mapped} ({targets})");
        }
        self.ignores_rows().then_some(sql)
    }

    /// What to append to the `WHERE` of [`Self::select`] so that it omits the rows that are left out.
    pub(super) fn without_ignored(&self) -> String {
        if !self.ignores_rows() {
            return String::new();
        }
        let ignored = self.progress.table("ignored");
        let same = equal(self.side.qualified(&ignored), self.scan.clone());
        format!(" AND NOT EXISTS (SELECT 1 FROM {ignored} WHERE {same})")
    }

    /// Copies the row at `key`, or lists it as left out. Returns the number of rows that it has copied.
    pub(super) fn insert_or_ignore(
        &self,
        conn: &Connection,
        key: &[Datum],
    ) -> Result<u64, DbError> {
        let (result, pick) = (&self.rebuild.result, Pick::One(key));
        let conflict =
            if self.rebuild.selection.conflicts == Conflicts::Ignore { "IGNORE" } else { "ABORT" };
        // The update changes nothing, and makes SQLite return the row that is in the way.
        let same = list(
            result.stored_columns().take(1).map(|column| format!("{0} = {0}", ident(&column.name))),
        );
        let sql = format!(
            "{} ON CONFLICT DO UPDATE SET {same} RETURNING {}",
            self.insert_sql(conflict, pick),
            result.scan.columns()
        );
        // Each round removes one row that is in the way, and there is at most one for each unique index.
        loop {
            let Some(target) = conn.all(WHAT, &sql, params_from_iter(key), db::cells)?.pop() else {
                if conn.has(WHAT, &self.select("", pick), params_from_iter(key))? {
                    self.leave_out(conn, key, &vec![Datum::Null; key.len()])?;
                }
                return Ok(0);
            };
            match self.source_of(conn, &target)? {
                None => return self.map(conn, key, &target),
                Some(own) if own == key => return Ok(1),
                Some(rival) if self.is_after(conn, &rival, key)? => self.evict(conn, rival)?,
                Some(rival) => return self.leave_out(conn, key, &rival).map(|()| 0),
            }
        }
    }

    /// The key of the row whose copy is at `target`; `None` for a copy that is not mapped yet.
    fn source_of(
        &self,
        conn: &Connection,
        target: &[Datum],
    ) -> Result<Option<Vec<Datum>>, DbError> {
        if self.keeps_rowids {
            return Ok(Some(target.to_vec()));
        }
        let (keys, at) = (self.side.columns(), self.rebuild.result.scan.over('s').is_at());
        let sql = format!("SELECT {keys} FROM {} WHERE {at}", self.progress.table("mapped"));
        conn.first(WHAT, &sql, params_from_iter(target), db::cells)
    }

    fn is_after(&self, conn: &Connection, key: &[Datum], other: &[Datum]) -> Result<bool, DbError> {
        let beyond = self.side.within(&Range::beyond(Some(Position(other.to_vec()))));
        let named = list((1..=key.len()).map(|i| format!("?{} AS k{i}", other.len() + i)));
        let sql = format!("SELECT 1 FROM (SELECT {named}) WHERE {beyond}");
        conn.has(WHAT, &sql, params_from_iter(other.iter().chain(key)))
    }

    /// Deletes the copy of a row, and has the row considered again.
    fn evict(&self, conn: &Connection, key: Vec<Datum>) -> Result<(), DbError> {
        self.note(conn, &Position(key))?;
        let note = conn.last_insert_rowid();
        self.delete_noted(conn, note, note)
    }

    fn leave_out(&self, conn: &Connection, key: &[Datum], rival: &[Datum]) -> Result<(), DbError> {
        let (ignored, values) = (self.progress.table("ignored"), parameters(2 * key.len()));
        let sql = format!("INSERT INTO {ignored} VALUES ({values})");
        conn.run(WHAT, &sql, params_from_iter(key.iter().chain(rival))).map(drop)
    }

    /// Takes the rows that the query `keys` selects off the list, and notes the rows that they kept out.
    pub(super) fn reconsider_ignored(
        &self,
        conn: &Connection,
        keys: &str,
        values: [i64; 2],
    ) -> Result<(), DbError> {
        if !self.ignores_rows() {
            return Ok(());
        }
        let (ignored, changed) = (self.progress.table("ignored"), self.progress.table("changed"));
        let (own, rival) = (self.side.columns(), self.side.over('r').columns());
        [
            format!("DELETE FROM {ignored} WHERE ({own}) IN ({keys})"),
            format!("INSERT INTO {changed} ({own}) SELECT {own} FROM {ignored} WHERE ({rival}) IN ({keys})"),
        ]
        .iter()
        .try_for_each(|sql| conn.run(WHAT, sql, values).map(drop))
    }

    /// Gives `target` the `AUTOINCREMENT` counter of the shadow, which rows that are left out have advanced too.
    pub(crate) fn keep_sequence(&self, conn: &Connection, target: &str) -> Result<(), DbError> {
        if !self.ignores_rows() || !db::has_table(conn, "sqlite_sequence")? {
            return Ok(());
        }
        let sql = "UPDATE sqlite_sequence AS own SET seq = max(own.seq, shadow.seq) FROM sqlite_sequence AS shadow \
                   WHERE own.name = ?1 COLLATE NOCASE AND shadow.name = ?2";
        conn.run(WHAT, sql, [target, &self.name()]).map(drop)
    }
}
