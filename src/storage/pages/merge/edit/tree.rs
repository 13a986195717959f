//! Describes the records of a table that may be edited without `SQLite`.

use std::sync::{Arc, OnceLock};

use rusqlite::Connection;
use rusqlite::types::{Type, ValueRef};

use super::obstacle::{Editable, Obstacle};
use super::plain::{
    DOES_MORE, WHAT, find_obstacle_in_statement, find_obstacle_in_table, find_obstacle_to_update,
};
use super::read_back::Queries;
use crate::db::keys::parameters;
use crate::db::quote::{ident, list};
use crate::db::record::stored_columns;
use crate::db::sabotage::Sabotage;
use crate::db::schema::Object;
use crate::db::{self, Affinity, Datum, DbError, KeyKind, Sql, Table};
use crate::pages::access::{Pages, Purpose};

/// One field of a record.
pub(super) struct Field {
    /// The place of its value among those of an edit.
    pub given: Option<usize>,
    /// What `SQLite` shows in a record that is older than its column, or stores in an added one; `None` if that is
    /// not known.
    pub default: Option<Datum>,
    /// A `REAL` column stores a whole number as an integer.
    pub is_real: bool,
    not_null: bool,
    /// The only type that a `STRICT` table allows.
    only: Option<Type>,
}

impl Field {
    /// Whether storing `value` violates no constraint.
    #[inline]
    pub fn admits(&self, value: ValueRef<'_>) -> bool {
        match value.data_type() {
            Type::Null => !self.not_null,
            other => self.only.is_none_or(|only| only == other),
        }
    }

    /// What it holds after an insert of `values`.
    #[inline]
    pub fn inserted<'v>(&'v self, values: &[ValueRef<'v>]) -> ValueRef<'v> {
        let default = || self.default.as_ref().map_or(ValueRef::Null, Datum::as_ref);
        self.given.map_or_else(default, |at| values[at])
    }
}

pub(super) struct Index {
    pub tree: Arc<Tree>,
    /// The fields of the table's record that make an entry.
    pub fields: Vec<usize>,
}

/// A b-tree whose records may be edited, for as long as the schema stays as it is.
pub struct Tree {
    pub(super) root: u32,
    schema_version: u32,
    /// The fields that order the records, ascending and by their bytes; 0 in a tree with rowids.
    pub(super) key_fields: usize,
    /// Whether edits add records. Otherwise they set fields.
    pub(super) adds: bool,
    /// All fields of an added record, or those up to the last one that is set.
    pub(super) fields: Vec<Field>,
    pub(super) indexes: Vec<Index>,
    /// Empty for an index.
    pub(super) queries: Queries,
    /// See [`Self::refutation`].
    pub(super) refutation: OnceLock<String>,
}

impl Tree {
    /// For edits that set these `columns`. The values of `compared` columns follow theirs, and are
    /// the same before and after. Triggers count if they fire on `conn`.
    pub fn try_for_update(
        conn: &Connection,
        table: &str,
        columns: &[String],
        compared: &[String],
    ) -> Result<Editable<Arc<Self>>, DbError> {
        let _snapshot = db::ensure_snapshot(conn)?;
        let table = Table::read_to_index(conn, table)?;
        if let Some(obstacle) = find_obstacle_to_update(conn, &table, columns)? {
            return Ok(Err(obstacle));
        }
        Self::describe_for_update(conn, &table, &[columns, compared].concat())
    }

    pub(super) fn describe_for_update(
        conn: &Connection,
        table: &Table,
        columns: &[String],
    ) -> Result<Editable<Arc<Self>>, DbError> {
        Ok(Self::describe(conn, table, columns)?.map(|mut tree| {
            let last = tree.fields.iter().rposition(|field| field.given.is_some());
            tree.fields.truncate(last.map_or(0, |last| last + 1));
            tree.set_defaults(table, db::value_in_older_rows);
            if Sabotage::WrongDefaults.is_enabled() {
                let others = tree.fields.iter_mut().filter(|field| field.given.is_none());
                others.for_each(|field| field.default = Some(Datum::Blob("wrong".into())));
            }
            Arc::new(tree)
        }))
    }

    /// For edits that add rows with these `columns` to a table without rowids, and to its indexes.
    pub fn try_for_insert(
        conn: &Connection,
        table: &str,
        columns: &[String],
    ) -> Result<Editable<Arc<Self>>, DbError> {
        let _snapshot = db::ensure_snapshot(conn)?;
        let table = Table::read_to_index(conn, table)?;
        if let Some(obstacle) = find_obstacle_in_table(conn, &table)? {
            return Ok(Err(obstacle));
        }
        let mut tree = match Self::describe(conn, &table, columns)? {
            Ok(tree) => Self { adds: true, ..tree },
            Err(obstacle) => return Ok(Err(obstacle)),
        };
        tree.set_defaults(&table, db::default_value);
        let is_known = |field: &Field| field.given.is_some() || field.default.is_some();
        let computes = table.columns.iter().any(|column| column.generated);
        if tree.key_fields == 0 || computes || !tree.fields.iter().all(is_known) {
            return Ok(Err(DOES_MORE));
        }

        let sql = "SELECT name, \"unique\" OR partial FROM pragma_index_list(?1, 'main') \
                   WHERE origin <> 'pk'";
        let indexes: Vec<(String, bool)> =
            conn.all(WHAT, sql, [&table.name], |row| row.try_into())?;
        for (name, is_special) in indexes {
            match tree.describe_index(conn, &name)? {
                Some(index) if !is_special => tree.indexes.push(index),
                _ => return Ok(Err(Obstacle::Index(name))),
            }
        }

        let names = list(columns.iter().map(|name| ident(name)));
        let values = parameters(columns.len());
        let sql = format!("INSERT INTO main.{} ({names}) VALUES ({values})", table.sql());
        let roots: Vec<u32> =
            tree.indexes.iter().map(|index| index.tree.root).chain([tree.root]).collect();
        let obstacle = find_obstacle_in_statement(conn, &table, &sql, &roots)?;
        Ok(obstacle.map_or_else(|| Ok(Arc::new(tree)), Err))
    }

    /// Its fields have no defaults yet.
    fn describe(
        conn: &Connection,
        table: &Table,
        columns: &[String],
    ) -> Result<Editable<Self>, DbError> {
        if let Some(clause) = crate::pages::obstacle(conn)? {
            return Ok(Err(Obstacle::Other(clause)));
        }

        let field = |name: &String| {
            let column = table.column(name)?;
            let affinity = Affinity::of(&column.type_name, table.strict);
            let only = match affinity {
                _ if !table.strict || column.type_name.eq_ignore_ascii_case("ANY") => None,
                Affinity::Integer | Affinity::Numeric => Some(Type::Integer),
                Affinity::Real => Some(Type::Real),
                Affinity::Text => Some(Type::Text),
                Affinity::Blob => Some(Type::Blob),
            };
            Some(Field {
                given: columns.iter().position(|given| given.eq_ignore_ascii_case(name)),
                default: None,
                is_real: affinity == Affinity::Real,
                not_null: column.not_null,
                only,
            })
        };
        let stored = stored_columns(conn, table)?;
        let fields: Option<Vec<Field>> = stored.iter().map(field).collect();
        // A key may name a column twice, and a statement may set one twice.
        let is_one_to_one = |fields: &Vec<Field>| {
            fields.len() == table.stored_columns().count()
                && fields.iter().filter(|field| field.given.is_some()).count() == columns.len()
        };
        let Some(fields) = fields.filter(is_one_to_one) else {
            return Ok(Err(Obstacle::Other("it or the table's key names a column twice")));
        };
        Ok(Ok(Self {
            root: Object::existing(conn, &table.name)?.root(),
            schema_version: Pages::open(conn, Purpose::Migrating)?.header.schema_version,
            key_fields: if table.key_kind == KeyKind::WithoutRowid { table.key.len() } else { 0 },
            adds: false,
            fields,
            indexes: Vec::new(),
            queries: Queries::new(table, stored, columns),
            refutation: OnceLock::new(),
        }))
    }

    fn set_defaults(&mut self, table: &Table, find: fn(Affinity, Option<&str>) -> Option<Datum>) {
        for (field, name) in self.fields.iter_mut().zip(&self.queries.columns) {
            let column = table.column(name);
            field.default =
                column.and_then(|it| find(table.affinity_of(name), it.default.as_deref()));
        }
    }

    /// Returns `None` unless each term of the index is a stored column, in plain order.
    fn describe_index(&self, conn: &Connection, name: &str) -> Result<Option<Index>, DbError> {
        let sql = "SELECT iif(NOT \"desc\" AND upper(coll) = 'BINARY', name, NULL) \
                   FROM pragma_index_xinfo(?1, 'main') ORDER BY seqno";
        let terms: Vec<Option<String>> = conn.all(WHAT, sql, [name], |row| row.get(0))?;
        let stored = &self.queries.columns;
        let field = |term: &Option<String>| stored.iter().position(|it| Some(it) == term.as_ref());
        let Some(fields) = terms.iter().map(field).collect::<Option<Vec<_>>>() else {
            return Ok(None);
        };
        let any =
            |_| Field { given: None, default: None, is_real: false, not_null: false, only: None };
        let tree = Self {
            root: Object::existing(conn, name)?.root(),
            key_fields: fields.len(),
            fields: (0..fields.len()).map(any).collect(),
            indexes: Vec::new(),
            queries: Queries::default(),
            refutation: OnceLock::new(),
            ..*self
        };
        Ok(Some(Index { tree: Arc::new(tree), fields }))
    }

    /// How `SQLite` has contradicted an edit of this tree, if it has. That transaction has failed.
    pub fn refutation(&self) -> Option<&str> {
        self.refutation.get().map(String::as_str)
    }

    pub(super) fn has_rowids(&self) -> bool {
        self.key_fields == 0
    }

    /// The pages of the open transaction of `conn`, unless this description is outdated.
    pub(super) fn open<'c>(&self, conn: &'c Connection) -> Result<Option<Pages<'c>>, DbError> {
        let pages = Pages::open(conn, Purpose::Migrating)?;
        Ok(self.is_current(&pages).then_some(pages))
    }

    pub(super) fn is_current(&self, pages: &Pages<'_>) -> bool {
        pages.header.schema_version == self.schema_version && pages.header.is_in_wal_mode
    }
}
