//! The tables that a file touches: as they are before it, and while it runs.

use std::collections::BTreeSet;

use rusqlite::Connection;
use typed_index_collections::TiVec;

use super::assigned::is_from_assigned;
use super::numbering::Assigning;
use super::part::{Anchor, Key, Opaque, Part};
use super::scope::Binding;
use super::select::Relation;
use super::value::{Column, Value};
use super::{Search, Tracer, Use};
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::ident;
use crate::db::{self, Affinity, DbError, Doing, KeyKind, Sql, Table};
use crate::script::cutover::index_types::{ObjectId, SourceId};

/// Rows are counted up to this number.
const COUNTED_MAX: u64 = 100_000;

/// The columns of a unique key, each with its collation. `None` for an index with an expression or a condition.
pub(super) type UniqueKey = Option<Vec<(usize, String)>>;

pub(crate) type Sources = TiVec<SourceId, Source>;

/// A table before the file.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub table: Table,
    /// Its columns; then its hidden rowid, if it has one.
    pub columns: Vec<Column>,
    unique_keys: Vec<UniqueKey>,
    /// Its number of rows, or [`COUNTED_MAX`].
    pub rows: u64,
}

impl Source {
    /// Whether `keys` lead from a row to no other row.
    pub fn is_same_row(&self, keys: &[Key]) -> bool {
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
pub(crate) enum Kind {
    Table,
    /// An FTS5 table that the file creates. A private database has an ordinary table in its place.
    Search(Search),
    /// A table of `SQLite`'s own.
    Internal,
    /// Any other virtual table, or a table that cannot be walked.
    Foreign,
}

/// A table while the file runs.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Object {
    /// Its latest name.
    pub name: String,
    pub kind: Kind,
    /// Its name before the file, if it existed.
    pub former_name: Option<String>,
    pub source: Option<SourceId>,
    pub shape: Option<TableShape>,
    pub parts: Vec<Part>,
    pub uses: BTreeSet<Use>,
    /// The columns that statements and foreign key actions set; not those that triggers set.
    pub updated: BTreeSet<String>,
    /// Whether an update sets its key.
    pub sets_key: bool,
    /// Whether statements or foreign key actions insert or delete its rows.
    pub changes_rows: bool,
    /// Whether the file may have inserted rows into it, if it is an ordinary table.
    pub is_filled: bool,
    /// For each column, its number in the source.
    pub origins: Vec<Option<usize>>,
    pub(super) assigning: Option<Assigning>,
    pub is_altered: bool,
    pub is_temporary: bool,
    pub is_dropped: bool,
}

/// The present definition of an ordinary table.
#[derive(Clone, Debug)]
pub(crate) struct TableShape {
    pub table: Table,
    /// Its columns; then its hidden rowid, if it has one.
    pub columns: Vec<Column>,
    pub(super) unique_keys: Vec<UniqueKey>,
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
            let collation = described.doing(what)?.1.unwrap_or(c"BINARY").to_string_lossy();
            let is_key = table.key_kind != KeyKind::Rowid && table.columns[at].key_position > 0;
            columns.push(Column {
                name: column.name.clone(),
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
        let declared =
            self.table.columns.iter().position(|one| one.name.eq_ignore_ascii_case(name));
        let is_rowid = || super::scope::ROWID.iter().any(|one| one.eq_ignore_ascii_case(name));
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
    pub(super) fn new(name: &str, kind: Kind, shape: Option<TableShape>) -> Self {
        Self {
            name: name.to_owned(),
            kind,
            former_name: None,
            source: None,
            origins: vec![None; shape.as_ref().map_or(0, |shape| shape.columns.len())],
            shape,
            parts: Vec::new(),
            uses: BTreeSet::new(),
            updated: BTreeSet::new(),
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

impl Tracer<'_> {
    /// The object that has this name now. A table that no statement has named so far becomes a source.
    pub(super) fn object(&mut self, name: &str) -> Result<Option<ObjectId>, DbError> {
        let is_named = |one: &Object| !one.is_dropped && one.name.eq_ignore_ascii_case(name);
        if let Some(at) = self.objects.position(is_named) {
            return Ok(Some(at));
        }
        let is_internal = name.get(..7).is_some_and(|head| head.eq_ignore_ascii_case("sqlite_"));
        let mut object = match db::relation(&self.scratch, name)? {
            _ if is_internal => Object::new(name, Kind::Internal, None),
            None => return Ok(None),
            Some([kind, ..]) if kind == "view" => return Ok(None),
            Some([_, name, _]) => match TableShape::read(&self.scratch, &name) {
                Err(DbError::Unusable { .. }) => Object::new(&name, Kind::Foreign, None),
                shape => self.source(shape?)?,
            },
        };
        object.former_name = Some(object.name.clone());
        let at = self.objects.push_and_get_key(object);
        self.name_parents(at)?;
        Ok(Some(at))
    }

    /// Makes objects of the tables that `object` refers to: a statement on it does not compile without them.
    pub(super) fn name_parents(&mut self, object: ObjectId) -> Result<(), DbError> {
        let sql = "SELECT DISTINCT \"table\" FROM pragma_foreign_key_list(?1)";
        if self.objects[object].shape.is_none() || !self.statement.any_checks_keys {
            return Ok(());
        }
        let name = &self.objects[object].name;
        let parents: Vec<String> =
            self.scratch.all("list foreign keys", sql, [name], |row| row.get(0))?;
        parents.iter().try_for_each(|parent| self.object(parent).map(drop))
    }

    fn source(&mut self, shape: TableShape) -> Result<Object, DbError> {
        let TableShape { table, columns, unique_keys } = shape.clone();
        let count = format!(
            "SELECT count(*) FROM (SELECT 1 FROM {} NOT INDEXED LIMIT {COUNTED_MAX})",
            table.sql()
        );
        let rows = match self.sizes.get(&table.name) {
            Some(rows) => *rows,
            // An earlier file of the same plan would create it.
            None if db::relation(self.live, &table.name)?.is_none() => 0,
            None => self.live.value("count rows", &count, [])?,
        };
        self.sizes.insert(table.name.clone(), rows);
        let source = Source { table, columns, unique_keys, rows };
        let value = |(at, column)| Value::of_source(column, source.column_sql(at));
        let part = Part::of_source(
            self.sources.next_key(),
            source.columns.iter().enumerate().map(value).collect(),
        );
        let object = Object {
            source: Some(self.sources.next_key()),
            origins: (0..source.columns.len()).map(Some).collect(),
            parts: vec![part],
            ..Object::new(&source.table.name, Kind::Table, Some(shape))
        };
        self.sources.push(source);
        Ok(object)
    }

    /// The object of that name and its definition, if its rows can be traced.
    pub(super) fn table(&mut self, name: &str) -> Result<(ObjectId, TableShape), Opaque> {
        let found = self.object(name);
        let found = self.checked(found)?.and_then(|at| Some((at, self.objects[at].shape.clone()?)));
        found.ok_or(Opaque("it uses a view or a virtual table"))
    }

    /// The rows of a table that a query names.
    pub(super) fn read_named(&mut self, name: &str) -> Result<Relation, Opaque> {
        let (object, shape) = self.table(name)?;
        self.check_query(object)?;
        if matches!(self.objects[object].kind, Kind::Search(_)) {
            return Err(Opaque("it reads a search index"));
        }
        self.statement.has_query = true;
        let mut relation = self.read(object, &shape);
        for part in &mut relation.parts {
            let veto = shape.rowid().and_then(|at| part.veto_of_id(&part.values[at]));
            veto.map(|node| part.add(&self.sources, node)).transpose()?;
        }
        Ok(relation)
    }

    /// The rows of an object, which the statement needs from now on.
    pub(super) fn read(&mut self, object: ObjectId, shape: &TableShape) -> Relation {
        let Object { uses, parts, .. } = &self.objects[object];
        self.used.extend(uses.iter().cloned());
        self.statement.rows.reads.insert(object);
        // A value from a seek makes no table large. Any other way to read all of that source has made this object a copy.
        let nodes = parts.iter().flat_map(|part| &part.nodes);
        let nodes = nodes.filter(|node| {
            node.anchor != Anchor::Everywhere || !self.sought.contains(&node.source)
        });
        self.statement.rows.size = nodes
            .map(|node| self.sources[node.source].rows)
            .fold(self.statement.rows.size, u64::max);
        let mut parts = parts.clone();
        if let Some(alias) = shape.rowid().filter(|_| shape.table.key_kind == KeyKind::Integer) {
            for part in &mut parts {
                part.values.push(part.values[alias].clone());
            }
        }
        let names = shape.table.columns.iter().map(|column| column.name.clone()).collect();
        Relation { names, parts, object: Some(object), has_rowid: shape.rowid().is_some() }
    }

    /// Refuses to trace the use of a value that depends on the order of all rows.
    pub(super) fn note_read(&mut self, binding: &Binding, column: usize) -> Result<(), Opaque> {
        let shape = binding.object.and_then(|at| self.objects[at].shape.as_ref());
        if is_from_assigned(shape, &binding.values, column) {
            self.statement.ids_of = binding.object;
            return Err(Opaque("it reads ids that SQLite assigns in this file"));
        }
        // The authorizer reports no column of a table that `SQLite` copies record by record.
        let name = binding.names.get(column).map(|name| name.to_ascii_lowercase());
        self.statement.rows.columns.extend(binding.object.zip(name));
        if binding.values[column].is_random {
            self.unread.clear();
        }
        self.statement.order.note_read(binding, column)
    }

    pub(super) fn foreign_keys(&mut self) -> Result<Vec<ForeignKey>, Opaque> {
        if !self.statement.checks_keys {
            return Ok(Vec::new());
        }
        if self.statement.foreign_keys.is_none() {
            let all = ForeignKey::all(&self.scratch);
            self.statement.foreign_keys = Some(self.checked(all)?);
        }
        Ok(self.statement.foreign_keys.clone().unwrap_or_default())
    }
}
