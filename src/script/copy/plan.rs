//! What a rebuild is to make, and what is refused before its first write.

use std::path::Path;

use rusqlite::Connection;

use crate::db::crdt::crsqlite::CrTable;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, KeyKind, Sql, Table};
use crate::migration::script::tokens::Tokens;

/// A table to build from the rows of another, whose place it takes.
#[derive(Clone, Debug)]
pub(crate) struct Rebuild {
    /// The table as it is.
    pub source: Table,
    /// The table as it will be.
    pub result: Table,
    /// The stored text of the result, and the names and texts of its indexes.
    pub definition: String,
    pub indexes: Vec<(String, String)>,
    pub selection: Selection,
    /// The foreign keys that every row has to satisfy.
    pub foreign_keys: Vec<ForeignKey>,
}

/// How one row of the source becomes one of the result.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    /// A `WITH` clause, or nothing.
    pub with: String,
    /// How `values` and `condition` name the source.
    pub alias: String,
    /// Columns of the result, and the result column of a `SELECT` for each.
    pub columns: Vec<String>,
    pub values: Vec<String>,
    /// Joins that neither drop nor repeat a row of the source, or nothing.
    pub joins: String,
    pub condition: Option<String>,
    /// The positions of the values that are random or depend on other tables, and so cannot be compared later.
    pub uncompared: Vec<usize>,
    pub conflicts: Conflicts,
    /// Whether the rows are only moved: no constraint of the table is new, so none is checked.
    pub is_unchanged: bool,
}

/// What becomes of a row that the new definition refuses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Conflicts {
    /// It stops the run.
    #[default]
    Fail,
    /// `OR IGNORE`: it is left out.
    Ignore,
    /// `ON CONFLICT DO NOTHING`: it is left out if it is a duplicate, and stops the run otherwise.
    DoNothing,
}

impl Selection {
    pub(super) fn is_compared(&self, at: usize) -> bool {
        !self.uncompared.contains(&at)
    }

    /// The column of the source that value number `at` is, if it is nothing else.
    pub(super) fn source_column(&self, at: usize) -> Option<String> {
        let tokens = Tokens::new(self.values.get(at).filter(|_| self.is_compared(at))?).ok()?;
        let (name, next) = tokens.qualified_name(0);
        let has_only_alias =
            next == tokens.all().end || tokens.is(next, "as") && next + 2 == tokens.all().end;
        (has_only_alias && !tokens.word(next - 1).starts_with('\'')).then_some(name)
    }

    /// Copies every row as it is.
    pub fn unchanged(table: &Table) -> Self {
        let stored = table.stored_columns();
        let columns: Vec<String> = stored.map(|column| column.name.clone()).collect();
        let values = columns.iter().map(|name| ident(name)).collect();
        Self { alias: table.name.clone(), columns, values, is_unchanged: true, ..Self::default() }
    }
}

impl Rebuild {
    /// The rebuild of `source` into the table of that name as `finished` has it.
    pub fn new(
        source: Table,
        finished: &Connection,
        selection: Selection,
        checks_foreign_keys: bool,
    ) -> Result<Self, DbError> {
        let mut foreign_keys =
            if checks_foreign_keys { ForeignKey::all(finished)? } else { Vec::new() };
        foreign_keys.retain(|key| key.child.eq_ignore_ascii_case(&source.name));
        Ok(Self {
            result: Table::read_to_index(finished, &source.name)?,
            definition: db::definition(finished, "table", &source.name)?.unwrap_or_default(),
            indexes: indexes_of(finished, &source.name)?,
            source,
            selection,
            foreign_keys,
        })
    }

    /// A hash of both definitions and of the copy.
    pub(super) fn digest(&self, conn: &Connection) -> Result<String, DbError> {
        let Self { source, definition, indexes, selection, .. } = self;
        let old = db::definition(conn, "table", &source.name)?.unwrap_or_default();
        let has_clauses = !selection.joins.is_empty() || selection.conflicts != Conflicts::Fail;
        let clauses = has_clauses.then(|| format!("{} {:?}", selection.joins, selection.conflicts));
        let mut texts = vec![&old, definition, &selection.with, &selection.alias];
        texts.extend(
            indexes.iter().map(|(_, sql)| sql).chain(&selection.columns).chain(&selection.values),
        );
        texts.extend(selection.condition.iter().chain(&clauses));
        let text: String = texts.into_iter().flat_map(|text| [text.as_str(), "\0"]).collect();
        Ok(blake3::hash(text.as_bytes()).to_hex().to_string())
    }
}

/// Whether a table declares a BLOB column that the application could write through a BLOB handle.
pub(crate) fn has_blobs(table: &Table) -> bool {
    table.key_kind != KeyKind::WithoutRowid
        && table.columns.iter().any(|column| column.type_name.to_ascii_uppercase().contains("BLOB"))
}

/// The names and texts of the indexes that were created for a table.
pub(super) fn indexes_of(conn: &Connection, table: &str) -> Result<Vec<(String, String)>, DbError> {
    let sql = "SELECT name, sql FROM sqlite_schema WHERE type = 'index' AND tbl_name = ?1 COLLATE NOCASE \
               AND sql IS NOT NULL ORDER BY rowid";
    conn.all("list the indexes", sql, [table], |row| row.try_into())
}

/// Why `table` cannot be rebuilt by the migration `id` now, with the remedy. `own` matches the names of that migration's
/// triggers.
pub(crate) fn check(
    conn: &Connection,
    db: &Path,
    (id, own): (&str, &str),
    table: &str,
) -> Result<Option<String>, DbError> {
    let name = ident(table);
    if CrTable::exists(conn, table)? {
        return Ok(Some(format!(
            "table {name} is replicated, and cannot be rebuilt on one replica; change it through your replication's schema tool"
        )));
    }
    let sql = "SELECT name FROM sqlite_schema WHERE type = 'trigger' AND tbl_name = ?1 COLLATE NOCASE AND name GLOB '_dotfill_*' \
               AND name NOT GLOB '_dotfill_kept_*' AND name NOT GLOB '_dotfill_rebuild_*' AND name NOT GLOB ?2";
    let changes = crate::job::state::ChangeRow::of(conn, id)?;
    let is_own = |name: &String| {
        changes.iter().any(|change| name.starts_with(&format!("_dotfill_{}_", change.n)))
    };
    if !conn.all("list triggers", sql, [table, own], |row| row.get(0))?.iter().all(is_own)
        || super::rebuilt_by_other(conn, id, table)?.is_some()
    {
        return Ok(Some(format!(
            "another migration is open on table {name}; `dotfill status --db FILE` lists it: close it or roll it back first"
        )));
    }
    if super::state::Progress::read(conn, id)?.is_some() {
        return Ok(None);
    }
    let Ok(disk) = rustix::fs::statvfs(db) else { return Ok(None) };
    let page_bytes: u64 = conn.setting("page_size")?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize)
        + page_bytes * conn.setting::<u64>("freelist_count")?;
    if free > 2 * page_bytes * conn.setting::<u64>("page_count")? {
        return Ok(None);
    }
    let trees =
        "SELECT name FROM sqlite_schema WHERE tbl_name = ?1 COLLATE NOCASE AND rootpage > 0";
    let trees = list(
        conn.all("list the indexes", trees, [table], |row| row.get::<_, String>(0))?
            .iter()
            .map(|name| db::quote::text(name)),
    );
    let sql = format!(
        "SELECT coalesce(sum(pgsize), 0) FROM dbstat WHERE aggregate AND name IN ({trees})"
    );
    let bytes: u64 = conn.value("weigh the table", &sql, [])?;
    // The copy, and room for the WAL.
    let need = bytes + bytes.min(64 << 20);
    Ok((free < need).then(|| format!("the copy of table {name} needs about {need} bytes of disk, and {free} are free; free some space")))
}
