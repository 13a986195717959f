//! The swap of a rebuild, and the only place that edits `sqlite_schema`.
//!
//! An edit exchanges the names and texts of two tables, and of their indexes, that store rows in the same way. No root page
//! changes. With that, the swap is:
//! 1. exchange the table with an empty twin, which then holds the old rows;
//! 2. run the author's own statements, which take no time on an empty table and leave the schema exactly as they would in
//!    one go;
//! 3. exchange the table that they have made with the shadow.
//!
//! `SQLite` reads the schema in the order of its rows, so an index or a trigger must come after its table. The twin is
//! younger than the table's triggers, which are therefore created again; the shadow is older than all of them.

use rusqlite::Connection;

use super::definition;
use super::plan::indexes_of;
use super::shadow::Shadow;
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Doing, KeyKind, Sql, Table};
use crate::job::error::Result;

const WHAT: &str = "swap a table with its copy";

/// The notes that the swap's own transaction may take.
const LAST_NOTES: u64 = 256;

impl Shadow {
    /// Swaps inside the caller's transaction, which has foreign keys off; `statements` are the author's. Returns false, and
    /// has not swapped, if the shadow has to catch up first.
    pub(crate) fn swap(
        &self,
        conn: &Connection,
        statements: &mut dyn FnMut(&Connection) -> Result<()>,
    ) -> Result<bool> {
        if !self.copy_last_notes(conn)? {
            return Ok(false);
        }
        self.note_blob_writes(conn)?;
        if self.note_last_orphans(conn)? || !self.copy_last_notes(conn)? {
            return Ok(false);
        }
        conn.pragma_update(None, "ignore_check_constraints", false).doing(WHAT)?;
        self.progress.end(conn)?;
        self.retire_source(conn)?;
        statements(conn)?;
        let indexes = self
            .rebuild
            .indexes
            .iter()
            .enumerate()
            .map(|(at, (name, _))| (name.clone(), self.index_name(at)));
        exchange(conn, (&self.rebuild.result.name, &self.name()), &indexes.collect::<Vec<_>>())?;
        Ok(true)
    }

    /// Copies noted rows until none is left, or too many are: copying a row may note others. Returns whether none is left.
    fn copy_last_notes(&self, conn: &Connection) -> Result<bool> {
        while !self.is_behind(conn, LAST_NOTES)? {
            if !self.copy_noted(conn, LAST_NOTES)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Stands in for the author's `INSERT` into `target`. It copies the last row, from which `sqlite_sequence` follows.
    pub(crate) fn seed(&self, conn: &Connection, target: &str) -> Result<(), DbError> {
        copy_last_row(conn, &self.rebuild.result, &self.name(), target)
    }

    /// Moves the rows of the source to a table of ours that has no foreign keys.
    fn retire_source(&self, conn: &Connection) -> Result<(), DbError> {
        let (source, retired) = (&self.rebuild.source, self.progress.table("retired"));
        let text = db::definition(conn, "table", &source.name)?.unwrap_or_default();
        conn.execute_batch(&definition::table(&text, &retired)).doing(WHAT)?;
        let mut pairs = Vec::new();
        for (at, (name, sql)) in indexes_of(conn, &source.name)?.into_iter().enumerate() {
            let twin = format!("{retired}_{at}");
            conn.execute_batch(&definition::index(&sql, &twin, &retired)).doing(WHAT)?;
            pairs.push((name, twin));
        }
        copy_last_row(conn, source, &source.name, &retired)?;
        let sql = "SELECT name, sql FROM sqlite_schema WHERE type = 'trigger' AND tbl_name = ?1 COLLATE NOCASE ORDER BY rowid";
        let triggers: Vec<(String, String)> =
            conn.all(WHAT, sql, [&source.name], |row| row.try_into())?;
        for (name, _) in &triggers {
            conn.execute_batch(&format!("DROP TRIGGER {}", ident(name))).doing(WHAT)?;
        }
        exchange(conn, (&source.name, &retired), &pairs)?;
        triggers.iter().try_for_each(|(_, sql)| conn.execute_batch(sql)).doing(WHAT)
    }
}

/// Copies the row with the largest rowid between two tables that are defined as `table` is.
fn copy_last_row(conn: &Connection, table: &Table, from: &str, to: &str) -> Result<(), DbError> {
    if table.key_kind != KeyKind::Integer {
        return Ok(());
    }
    let columns = list(table.stored_columns().map(|column| ident(&column.name)));
    let (from, to, last) = (ident(from), ident(to), table.scan.sorted("", true));
    conn.execute_batch(&format!("INSERT OR IGNORE INTO {to} ({columns}) SELECT {columns} FROM {from} ORDER BY {last} LIMIT 1")).doing(WHAT)
}

/// A row of `sqlite_schema`.
#[derive(Debug, PartialEq)]
struct Object {
    rowid: i64,
    name: String,
    table: String,
    root_page: i64,
    sql: Option<String>,
}

impl Object {
    /// A table and its indexes.
    fn of(conn: &Connection, table: &str) -> Result<Vec<Self>, DbError> {
        let sql = "SELECT rowid, name, tbl_name, rootpage, sql FROM sqlite_schema \
                   WHERE type IN ('table', 'index') AND tbl_name = ?1 COLLATE NOCASE ORDER BY rowid";
        conn.all(WHAT, sql, [table], |row| {
            let (rowid, name, table, root_page, sql) = row.try_into()?;
            Ok(Self { rowid, name, table, root_page, sql })
        })
    }

    /// How it lays its rows out.
    fn layout(&self, conn: &Connection) -> Result<Vec<Vec<db::Datum>>, DbError> {
        let sql = "SELECT name, type, pk, hidden, dflt_value FROM pragma_table_xinfo(?1) \
                   UNION ALL SELECT name, cid, \"desc\", upper(coll), key FROM pragma_index_xinfo(?1)";
        conn.all(WHAT, sql, [&self.name], db::cells)
    }
}

/// Exchanges the names and texts of two tables, of their automatic indexes, and of the `indexes` that are paired.
fn exchange(
    conn: &Connection,
    (left, right): (&str, &str),
    indexes: &[(String, String)],
) -> Result<(), DbError> {
    let unsound = |problem: &str| {
        let problem = format!(
            "table {} cannot be swapped with its copy: {problem}; nothing has changed",
            ident(left)
        );
        DbError::unusable(
            conn.path().unwrap_or_default(),
            problem,
            "repeat the command, and report this if it happens again",
        )
    };
    let (lefts, rights) = (Object::of(conn, left)?, Object::of(conn, right)?);
    let twin_name = |object: &Object| match (
        &object.sql,
        indexes.iter().find(|(name, _)| name.eq_ignore_ascii_case(&object.name)),
    ) {
        (_, Some((_, twin))) => twin.clone(),
        (Some(_), None) => right.to_owned(),
        (None, None) => format!(
            "sqlite_autoindex_{right}_{}",
            object.name.rsplit('_').next().unwrap_or_default()
        ),
    };
    let pairs: Option<Vec<(&Object, &Object)>> = lefts
        .iter()
        .map(|one| Some((one, rights.iter().find(|twin| twin.name == twin_name(one))?)))
        .collect();
    let pairs = pairs
        .filter(|pairs| !pairs.is_empty() && pairs.len() == rights.len())
        .ok_or_else(|| unsound("their indexes differ"))?;
    for (one, twin) in &pairs {
        if one.layout(conn)? != twin.layout(conn)?
            || (one.name == one.table) != (twin.name == twin.table)
        {
            return Err(unsound("they store their rows differently"));
        }
    }
    conn.execute_batch("PRAGMA writable_schema = ON").doing(WHAT)?;
    let edited = pairs.iter().flat_map(|(one, twin)| [(one, twin), (twin, one)]).try_for_each(
        |(row, text)| {
            let sql =
                "UPDATE sqlite_schema SET name = ?2, tbl_name = ?3, sql = ?4 WHERE rowid = ?1";
            conn.execute(sql, (row.rowid, &text.name, &text.table, &text.sql)).map(drop)
        },
    );
    // SQLite reads the whole schema again with the next statement, and fails if it is not sound.
    conn.execute_batch("PRAGMA writable_schema = RESET").and(edited).doing(WHAT)?;
    let now = Object::of(conn, left)?;
    let has_twins_rows = |(one, twin): &(&Object, &Object)| {
        now.iter().any(|now| {
            (&now.name, &now.sql, now.root_page) == (&one.name, &one.sql, twin.root_page)
        })
    };
    if now.len() != pairs.len() || !pairs.iter().all(has_twins_rows) {
        return Err(unsound("the schema does not read back as it was written"));
    }
    conn.has(WHAT, &format!("SELECT 1 FROM {}", ident(left)), []).map(drop)
}
