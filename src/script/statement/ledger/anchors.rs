//! Keeps the rowids of a table without a key, by which a file's records name its rows. `VACUUM` renumbers them unless the table
//! has an index.
//!
//! An *anchor* is an empty index for that purpose. A table gets one only while its rowids are those that the records name, and
//! keeps it while the file has triggers or is being rolled back. A finished file leaves nothing on the application's tables.
//! An index of the application does as well if it has existed all the time. The order of `sqlite_schema` shows that, because
//! `VACUUM` keeps the order of indexes: `_dotfill_since_<n>` is an empty index from a moment when the rowids were right.
//! This *date* also shows that a table was [rebuilt](crate::runner::log::rebuilds) since.

mod column;

use std::collections::BTreeSet;

use rusqlite::Connection;

use self::column::Avoided;
use super::Ledger;
use super::cutover::prefix;
use crate::db::quote::ident;
use crate::db::schema::{Object, Objects};
use crate::db::{DbError, Doing, Sql, Table};
use crate::job::btree::schema;
use crate::text::name::SqlName;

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
        conn.execute_batch(&declare_empty(&format!("_dotfill_since_{}", self.n), HOST, None))
            .doing(WHAT)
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
            .filter(|name| known.iter().all(|one| one.name.as_str() != *name));
        for table in tables {
            if !known.iter().any(|one| one.table == table) {
                let name = free.next().expect("there are more names than anchors");
                // On the table itself, the statement would read all rows.
                conn.execute_batch(&declare_empty(&name, HOST, None)).doing(WHAT)?;
                names.push((name, Object::existing(conn, table)?.name));
            }
        }
        let mut rows = Vec::new();
        for (name, table) in names {
            let sql = Some(declare_anchor(conn, &name, &table, Avoided::default())?);
            rows.push(Object { table, sql, ..Object::existing(conn, &name)? });
        }
        if rows.is_empty() { Ok(()) } else { schema::write(conn, &rows) }
    }

    /// Moves its anchors off the columns that are `updated` in their tables, and to a column if they have none yet.
    pub fn move_anchors<'u>(
        &self,
        conn: &Connection,
        updated: impl Fn(&SqlName) -> Vec<&'u String>,
    ) -> Result<(), DbError> {
        self.anchors(conn).all()?.into_iter().try_for_each(|anchor| {
            let updated = &updated(&anchor.table);
            move_anchor(conn, anchor, Avoided { updated, dropped: None })
        })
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
                keyless.push(table.name.into());
            }
            Ok(_) | Err(DbError::Unusable { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(keyless)
}

/// Moves the anchors of all files off a column that is about to be dropped.
pub(crate) fn release_column(conn: &Connection, table: &str, column: &str) -> Result<(), DbError> {
    let avoided = Avoided { updated: &[], dropped: Some(column) };
    for anchor in Objects::indexes(conn).on_table(table).matching("_dotfill_cut_*_anchor*").all()? {
        if read_column(conn, &anchor)?.is_some() {
            move_anchor(conn, anchor, avoided)?;
        }
    }
    Ok(())
}

/// An anchor is empty, so only its text changes.
fn move_anchor(conn: &Connection, anchor: Object, avoided: Avoided<'_>) -> Result<(), DbError> {
    if read_column(conn, &anchor)?.is_some_and(|column| !avoided.has(&column)) {
        return Ok(());
    }
    let sql = Some(declare_anchor(conn, &anchor.name, &anchor.table, avoided)?);
    if sql == anchor.sql { Ok(()) } else { schema::write(conn, &[Object { sql, ..anchor }]) }
}

fn read_column(conn: &Connection, anchor: &Object) -> Result<Option<SqlName>, DbError> {
    let sql = "SELECT name FROM pragma_index_info(?1, 'main') WHERE name NOT NULL";
    conn.first(WHAT, sql, [&anchor.name], |row| row.get(0))
}

fn declare_anchor(
    conn: &Connection,
    name: &str,
    table: &str,
    avoided: Avoided<'_>,
) -> Result<String, DbError> {
    let column = match Table::read_to_index(conn, table) {
        Ok(table) if table.is_keyless() => column::choose(conn, &table, avoided)?,
        Ok(_) | Err(DbError::Unusable { .. }) => None,
        Err(error) => return Err(error),
    };
    Ok(declare_empty(name, table, column.as_deref()))
}

fn declare_empty(name: &str, table: &str, column: Option<&str>) -> String {
    // The column's own collation may exist only in the application.
    let term = column.map_or_else(|| "0".to_owned(), |name| ident(name) + " COLLATE BINARY");
    format!("CREATE INDEX {name} ON {} ({term}) WHERE 0", ident(table))
}
