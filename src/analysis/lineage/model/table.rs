//! The tables that a file touches: as they are before it, and while it runs.

use std::collections::BTreeSet;

use rusqlite::Connection;
use typed_index_collections::TiVec;

use super::super::ids::Assigning;
use super::super::search::Search;
use super::operation::Use;
use super::part::{Key, Part};
use super::value::Column;
use crate::db::quote::ident;
use crate::db::{self, Affinity, DbError, Doing, KeyKind, ROWID, Sql, Table};
use crate::job::thresholds::thresholds;
use crate::lineage::index_types::SourceId;
use crate::text::name::SqlName;

/// The columns of a unique key, each with its collation. `None` for an index with an expression or a condition.
pub(crate) type UniqueKey = Option<Vec<(usize, String)>>;

pub type Sources = TiVec<SourceId, Source>;

/// A table before the file.
#[derive(Clone, Debug)]
pub struct Source {
    pub table: Table,
    /// Its columns; then its hidden rowid, if it has one.
    pub columns: Vec<Column>,
    pub unique_keys: Vec<UniqueKey>,
    pub has_expression_index: bool,
    /// Its number of rows. Counting stops at a limit that is far above all thresholds.
    pub rows: u64,
}

impl Source {
    /// Whether it has more rows than every slice may load or scan.
    pub fn is_large(&self) -> bool {
        self.rows > thresholds().shared_rows
    }

    /// Whether `keys` lead from a row to no other row.
    pub(crate) fn is_same_row(&self, keys: &[Key]) -> bool {
        let is_fixed = |(at, collation): &(usize, String)| {
            let column = self.column_sql(*at);
            keys.iter().any(|key| {
                (&key.from, &key.to) == (&column, &column)
                    && (key.collation == *collation || key.collation == "BINARY")
                    && !key.is_null_equal
            })
        };
        self.unique_keys.iter().flatten().any(|columns| columns.iter().all(is_fixed))
    }

    /// The keys that lead from a row to itself.
    pub fn own_key(&self) -> Vec<Key> {
        let key = |term: &db::ScanTerm| Key {
            from: term.sql.clone(),
            to: term.sql.clone(),
            collation: "BINARY".to_owned(),
            is_null_equal: false,
            is_safe: true,
            needs_affinity: false,
        };
        self.table.scan.terms.iter().map(key).collect()
    }

    /// Whether no two rows have the same values of these expressions, apart from NULL.
    pub fn is_named_by(&self, expressions: &[String]) -> bool {
        let is_named = |(at, _): &(usize, String)| expressions.contains(&self.column_sql(*at));
        self.unique_keys.iter().flatten().any(|columns| columns.iter().all(is_named))
    }

    /// How an expression names column number `at`.
    pub fn column_sql(&self, at: usize) -> String {
        let name = &self.columns[at].name;
        if at == self.table.columns.len() { name.clone() } else { ident(name) }
    }
}

#[derive(Clone, Debug)]
pub enum Kind {
    Table,
    /// An FTS5 table that the file creates, rebuilds or refills. A private database has an ordinary table in its place.
    Search(Search),
    /// A table of `SQLite`'s own.
    Internal,
    /// Any other virtual table, or a table that cannot be walked.
    Foreign,
}

/// A table while the file runs.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Object {
    /// Its latest name.
    pub name: SqlName,
    pub kind: Kind,
    /// Its name before the file, if it existed.
    pub former_name: Option<SqlName>,
    pub source: Option<SourceId>,
    pub shape: Option<TableShape>,
    pub parts: Vec<Part>,
    pub uses: BTreeSet<Use>,
    /// The columns that statements and foreign key actions set; not those that triggers set.
    pub updated: BTreeSet<String>,
    /// The columns that a trigger may set to NULL.
    pub emptied_by_triggers: BTreeSet<String>,
    /// Whether a trigger deletes its rows, and none inserts any.
    pub loses_rows: bool,
    /// Whether an update sets its key.
    pub sets_key: bool,
    /// Whether statements or foreign key actions insert or delete its rows.
    pub changes_rows: bool,
    /// Whether the file may have inserted rows into it, if it is an ordinary table.
    pub is_filled: bool,
    /// For each column, its number in the source.
    pub origins: Vec<Option<usize>>,
    pub assigning: Option<Assigning>,
    pub is_altered: bool,
    pub is_temporary: bool,
    pub is_dropped: bool,
}

/// The present definition of an ordinary table.
#[derive(Clone, Debug)]
pub struct TableShape {
    pub table: Table,
    /// Its columns; then its hidden rowid, if it has one.
    pub columns: Vec<Column>,
    pub(crate) unique_keys: Vec<UniqueKey>,
}

impl TableShape {
    pub fn read(conn: &Connection, name: &str) -> Result<Self, DbError> {
        let (what, table) = ("read the definition of a table", Table::read_to_index(conn, name)?);
        let (mut columns, mut stored) = (Vec::new(), Vec::<usize>::new());
        if table.columns.iter().any(|column| column.generated) {
            let sql = "SELECT cid FROM pragma_table_xinfo(?1, 'main') WHERE hidden = 3";
            stored = conn.all(what, sql, [&table.name], |row| row.get(0))?;
        }
        for (at, column) in table.columns.iter().enumerate() {
            let described = conn.column_metadata(Some("main"), &*table.name, &*column.name);
            let (_, collation, ..) = described.doing(what)?;
            let collation = collation.as_deref().unwrap_or(c"BINARY").to_string_lossy();
            let is_key = table.key_kind != KeyKind::Rowid && table.columns[at].key_position > 0;
            columns.push(Column {
                name: column.name.to_string(),
                affinity: Affinity::of(&column.type_name, table.strict),
                collation: collation.to_ascii_uppercase(),
                is_generated: column.generated,
                is_stored: stored.contains(&at),
                is_not_null: column.not_null || is_key,
                default: column.default.clone(),
            });
        }
        if table.key_kind == KeyKind::Rowid {
            columns.push(Column::rowid(&table.scan.terms[0].sql));
        }
        let mut shape = Self { table, columns, unique_keys: Vec::new() };
        shape.unique_keys.extend(shape.rowid().map(|at| Some(vec![(at, "BINARY".to_owned())])));
        let sql = "SELECT name, partial FROM pragma_index_list(?1) WHERE \"unique\"";
        for (index, is_partial) in
            conn.all(what, sql, [name], |row| <(String, bool)>::try_from(row))?
        {
            let sql = "SELECT cid, upper(coll) FROM pragma_index_xinfo(?1) WHERE key";
            let terms = conn.all(what, sql, [index], |row| <(i64, String)>::try_from(row))?;
            let column = |(at, collation)| {
                Some((usize::try_from(at).ok().filter(|_| !is_partial)?, collation))
            };
            shape.unique_keys.push(terms.into_iter().map(column).collect());
        }
        Ok(shape)
    }

    /// The number of the column that is the rowid, hidden or not.
    pub fn rowid(&self) -> Option<usize> {
        match self.table.key_kind {
            KeyKind::Integer => self.position(&self.table.key[0].name),
            KeyKind::Rowid => Some(self.table.columns.len()),
            KeyKind::WithoutRowid => None,
        }
    }

    /// The number of a column, also by a name of the rowid.
    pub fn position(&self, name: &str) -> Option<usize> {
        let declared = self.table.columns.iter().position(|one| one.name == name);
        let is_rowid = || ROWID.iter().any(|one| one.eq_ignore_ascii_case(name));
        declared.or_else(|| is_rowid().then(|| self.rowid())?)
    }

    /// How an expression names column number `at`.
    pub fn column_sql(&self, at: usize) -> String {
        let name = &self.columns[at].name;
        if at == self.table.columns.len() { name.clone() } else { ident(name) }
    }

    /// The collation by which column number `at` tells rows apart.
    pub fn key_collation(&self, at: usize) -> &str {
        let column = &self.columns[at];
        let key = self.table.key.iter().find(|key| key.name == column.name);
        key.filter(|_| self.table.key_kind != KeyKind::Rowid)
            .map_or(&column.collation, |key| &key.collation)
    }

    /// The numbers of the columns by which its rows are stored.
    pub fn key(&self) -> Vec<usize> {
        let declared =
            || self.table.key.iter().filter_map(|key| self.position(&key.name)).collect();
        self.rowid().map_or_else(declared, |at| vec![at])
    }

    /// The columns of its unique keys that have neither an expression nor a condition.
    pub fn plain_unique_keys(&self) -> impl Iterator<Item = Vec<usize>> {
        self.unique_keys.iter().flatten().map(|key| key.iter().map(|(at, _)| *at).collect())
    }
}

impl Object {
    /// Records that a write sets `column`. `is_direct` is false for a trigger's write.
    pub(crate) fn note_update(&mut self, column: &Column, is_direct: bool, may_empty: bool) {
        let name = column.name.to_ascii_lowercase();
        if is_direct {
            self.updated.insert(name);
        } else if may_empty {
            self.emptied_by_triggers.insert(name);
        }
    }

    /// Whether the file creates it, or its statements or their foreign key actions write its rows.
    pub fn is_written_directly(&self) -> bool {
        self.source.is_none() || self.changes_rows || !self.updated.is_empty()
    }

    /// Whether triggers delete rows or values that no trigger of a rollback would bring back.
    pub fn has_losses(&self) -> bool {
        self.loses_rows || !self.emptied_by_triggers.is_empty()
    }

    pub(crate) fn new(name: &str, kind: Kind, shape: Option<TableShape>) -> Self {
        Self {
            name: name.into(),
            kind,
            former_name: None,
            source: None,
            origins: vec![None; shape.as_ref().map_or(0, |shape| shape.columns.len())],
            shape,
            parts: Vec::new(),
            uses: BTreeSet::new(),
            updated: BTreeSet::new(),
            emptied_by_triggers: BTreeSet::new(),
            loses_rows: false,
            sets_key: false,
            changes_rows: false,
            is_filled: false,
            assigning: None,
            is_altered: false,
            is_temporary: false,
            is_dropped: false,
        }
    }

    /// Whether it exists after the file.
    pub fn lasts(&self) -> bool {
        !self.is_dropped && !self.is_temporary
    }
}
