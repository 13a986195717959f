//! The columns in which the rows of a table, or the entries of a search index, are read for a comparison.

use rusqlite::Connection;

use super::WHAT;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, KeyKind, Sql};

/// The name under which [`list_entries`] shows the entries of a search index.
const ENTRIES: &str = "temp._dotfill_entries";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Layout {
    /// The stored columns; then the hidden rowid, if there is one.
    pub columns: Vec<String>,
    pub key_kind: KeyKind,
    /// The places of the columns by which people know a row.
    pub key: Vec<usize>,
    /// The place of the rowid, hidden or not.
    pub rowid: Option<usize>,
}

impl Layout {
    pub fn of_table(conn: &Connection, table: &str) -> Result<Self, DbError> {
        let sql = "SELECT name, pk, hidden = 2 FROM pragma_table_xinfo(?1, 'main')";
        let all: Vec<(String, usize, bool)> = conn.all(WHAT, sql, [table], |row| row.try_into())?;
        let stored: Vec<_> = all.iter().filter(|(.., is_virtual)| !is_virtual).collect();
        let mut key: Vec<usize> = (0..stored.len()).filter(|at| stored[*at].1 > 0).collect();
        key.sort_by_key(|at| stored[*at].1);
        let mut columns: Vec<String> = stored.iter().map(|(name, ..)| name.clone()).collect();
        // Only the key of a WITHOUT ROWID table is an index of the table's own name.
        let has = |sql| conn.has(WHAT, sql, [table]);
        let (key_kind, rowid) = if has("SELECT 1 FROM pragma_index_xinfo(?1, 'main')")? {
            (KeyKind::WithoutRowid, None)
        } else if key.len() == 1
            && !has("SELECT 1 FROM pragma_index_list(?1, 'main') WHERE origin = 'pk'")?
        {
            (KeyKind::Integer, Some(key[0]))
        } else {
            let is_free = |id: &&str| !all.iter().any(|(name, ..)| name.eq_ignore_ascii_case(id));
            let name = db::ROWID.into_iter().find(is_free);
            let hidden = || format!("table {} hides all three names of its rowid", ident(table));
            columns.push(
                name.ok_or_else(|| DbError::unusable("", hidden(), "rename one of those columns"))?
                    .to_owned(),
            );
            key.extend(key.is_empty().then_some(columns.len() - 1));
            (KeyKind::Rowid, Some(columns.len() - 1))
        };
        Ok(Self { columns, key_kind, key, rowid })
    }

    /// Of what an FTS5 index finds: each occurrence of each term.
    pub fn of_entries() -> Self {
        let columns = ["doc", "term", "col", "offset"].map(str::to_owned).to_vec();
        Self { columns, key_kind: KeyKind::WithoutRowid, key: vec![0], rowid: None }
    }

    /// Of the `AUTOINCREMENT` counters.
    pub fn of_counters() -> Self {
        let columns = ["name", "seq"].map(str::to_owned).to_vec();
        Self { columns, key_kind: KeyKind::WithoutRowid, key: vec![0], rowid: None }
    }

    pub fn hidden_rowid(&self) -> Option<usize> {
        self.rowid.filter(|_| self.key_kind == KeyKind::Rowid)
    }
}

/// Creates a table that lists the entries of the full-text table `name` of `schema`, in place of the previous one. Returns
/// its name.
pub(super) fn list_entries(
    conn: &Connection,
    module: &str,
    schema: &str,
    name: &str,
) -> Result<&'static str, DbError> {
    let name = ident(name);
    let using = if module == "fts5" {
        format!("fts5vocab({schema}, {name}, instance)")
    } else {
        format!("fts4aux({schema}, {name})")
    };
    drop_entries(conn)?;
    let sql = format!("CREATE VIRTUAL TABLE {ENTRIES} USING {using}");
    conn.execute_batch(&sql).doing(WHAT).map(|()| ENTRIES)
}

/// Drops that table, so that the file does not meet it.
pub(super) fn drop_entries(conn: &Connection) -> Result<(), DbError> {
    conn.execute_batch(&format!("DROP TABLE IF EXISTS {ENTRIES}")).doing(WHAT)
}
