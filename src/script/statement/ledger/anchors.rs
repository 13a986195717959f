//! Keeps the rowids of a table without a key, by which a file's records name its rows. `VACUUM` renumbers them unless the table
//! has an index.
//!
//! An *anchor* is an empty index for that purpose. A table gets one only while its rowids are those that the records name, and
//! keeps it while the file has triggers or is being rolled back. A finished file leaves nothing on the application's tables.
//! An index of the application does as well if it has existed all the time. The order of `sqlite_schema` shows that, because
//! `VACUUM` keeps the order of indexes: `_dotfill_since_<n>` is an empty index from a moment when the rowids were right.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::Ledger;
use super::cutover::prefix;
use crate::db::quote::ident;
use crate::db::schema::{Object, Objects};
use crate::db::{DbError, Doing, Table};
use crate::job::btree::schema;

const WHAT: &str = "keep the rowids of a table without a key";
/// A small table that exists as long as any ledger.
const HOST: &str = "_dotfill_scripts";

impl Ledger {
    /// The beginning of the names of its anchors. Whatever forgets a cut-over drops them.
    pub fn anchor_prefix(&self) -> String {
        prefix(self.n) + "anchor"
    }

    pub fn anchors<'c>(&self, conn: &'c Connection) -> Objects<'c> {
        Objects::indexes(conn).prefixed(&self.anchor_prefix())
    }

    /// Whether no `VACUUM` can have renumbered `table`, whatever key it has.
    pub fn keeps_rowids(&self, conn: &Connection, table: &str) -> Result<bool, DbError> {
        Ok(self.anchors(conn).on_table(table).exists()? || self.has_older_index(conn, table)?)
    }

    /// Whether an index of `table` has existed since the last [`Self::date_indexes`].
    pub fn has_older_index(&self, conn: &Connection, table: &str) -> Result<bool, DbError> {
        let Some(date) = self.index_date(conn)? else { return Ok(false) };
        let oldest = Objects::indexes(conn).on_table(table).first()?;
        Ok(oldest.is_some_and(|index| index.rowid < date.rowid))
    }

    pub fn index_date(&self, conn: &Connection) -> Result<Option<Object>, DbError> {
        Object::named(conn, &format!("_dotfill_since_{}", self.n))
    }

    /// Records which indexes exist now. No table that the records name may have been renumbered.
    pub fn date_indexes(&self, conn: &Connection) -> Result<(), DbError> {
        self.drop_index_date(conn)?;
        conn.execute_batch(&declare_empty(&format!("_dotfill_since_{}", self.n), HOST)).doing(WHAT)
    }

    pub fn drop_index_date(&self, conn: &Connection) -> Result<(), DbError> {
        conn.execute_batch(&format!("DROP INDEX IF EXISTS _dotfill_since_{}", self.n)).doing(WHAT)
    }

    /// Gives an anchor to each of these tables that has no key, unless it may have been renumbered already.
    pub fn anchor_keyless<'n>(
        &self,
        conn: &Connection,
        names: impl IntoIterator<Item = &'n str>,
    ) -> Result<(), DbError> {
        let keyless = list_keyless(conn, names)?;
        if keyless.is_empty() || self.were_rowids_renumbered(conn, false)? {
            return Ok(());
        }
        self.anchor(conn, &keyless)
    }

    /// Gives an anchor to each of `tables` that has none, inside the caller's transaction.
    pub fn anchor(&self, conn: &Connection, tables: &[String]) -> Result<(), DbError> {
        let (known, mut names) = (self.anchors(conn).all()?, Vec::new());
        let mut free = (0..=known.len() + tables.len())
            .map(|at| format!("{}{at}", self.anchor_prefix()))
            .filter(|name| known.iter().all(|one| one.name != *name));
        for table in tables {
            if !known.iter().any(|one| one.table.eq_ignore_ascii_case(table)) {
                let name = free.next().expect("there are more names than anchors");
                // On the table itself, the statement would read all rows.
                conn.execute_batch(&declare_empty(&name, HOST)).doing(WHAT)?;
                names.push((name, Object::existing(conn, table)?.name));
            }
        }
        let mut rows = Vec::new();
        for (name, table) in names {
            let sql = Some(declare_empty(&name, &table));
            rows.push(Object { table, sql, ..Object::existing(conn, &name)? });
        }
        if rows.is_empty() { Ok(()) } else { schema::write(conn, &rows) }
    }

    pub fn drop_anchors(&self, conn: &Connection) -> Result<(), DbError> {
        let names = self.anchors(conn).names()?;
        names
            .iter()
            .try_for_each(|name| conn.execute_batch(&format!("DROP INDEX {name}")))
            .doing(WHAT)
    }
}

/// The application's tables without a key among `names`, each once.
pub(crate) fn list_keyless<'n>(
    conn: &Connection,
    names: impl IntoIterator<Item = &'n str>,
) -> Result<Vec<String>, DbError> {
    let mut keyless = Vec::new();
    for name in names.into_iter().map(str::to_ascii_lowercase).collect::<BTreeSet<_>>() {
        match Table::read_to_index(conn, &name) {
            Ok(table) if table.is_keyless() && !name.starts_with("sqlite_") => {
                keyless.push(table.name);
            }
            Ok(_) | Err(DbError::Unusable { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(keyless)
}

fn declare_empty(name: &str, table: &str) -> String {
    format!("CREATE INDEX {name} ON {} (0) WHERE 0", ident(table))
}
