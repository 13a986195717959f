//! A *twin* is a table of dotfill's that stores rows exactly as a table of the application does, but has no constraints or
//! foreign keys. This module creates twins, and exchanges b-trees between a table and its twin.

use rusqlite::Connection;

use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, KeyKind, Sql};
use crate::job::btree::NewIndex;
use crate::job::btree::schema::{self, Hidden, Object};
use crate::job::btree::twin::{Index, swapped, unsound};
use crate::lineage::{Column, TableShape};
use crate::text::table::{ConstraintKind, CreateTable};
use crate::text::tokens::Tokens;

pub(crate) const WHAT: &str = "exchange a table with its copy";

/// What a new twin consists of.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Twin {
    TableOnly,
    WithIndexes,
}

/// How a table and its indexes store their rows.
#[derive(Clone, Debug)]
pub(crate) struct Storage {
    /// What follows the name in the `CREATE TABLE` of a twin.
    body: String,
    has_rowid: bool,
    pub indexes: Vec<Index>,
}

impl Storage {
    pub fn read(conn: &Connection, shape: &TableShape) -> Result<Self, DbError> {
        Self::read_with(conn, shape, |column| column.is_generated)
    }

    /// The same for a twin in which a `STORED` column is an ordinary one. It keeps a value that another version of `SQLite`
    /// has computed.
    pub fn read_verbatim(conn: &Connection, shape: &TableShape) -> Result<Self, DbError> {
        Self::read_with(conn, shape, |column| column.is_generated && !column.is_stored)
    }

    fn read_with(
        conn: &Connection,
        shape: &TableShape,
        is_computed: fn(&Column) -> bool,
    ) -> Result<Self, DbError> {
        let table = &shape.table;
        let sql = db::definition(conn, "table", &table.name)?.unwrap_or_default();
        let definition = CreateTable::parse(&sql)
            .ok_or_else(|| unsound(conn, &table.name, "its definition is not understood"))?;
        let mut items = Vec::new();
        for (at, column) in shape.columns.iter().take(table.columns.len()).enumerate() {
            let is_rowid = shape.rowid() == Some(at);
            let declared =
                if is_rowid { "INTEGER PRIMARY KEY" } else { column.affinity.declaration() };
            let generated = definition.constraints_of(at).find_map(|one| match one.kind {
                ConstraintKind::Generated { is_stored } if is_computed(column) => {
                    let stored = if is_stored { " STORED" } else { "" };
                    Some(format!("{}{stored}", &sql[one.bytes.clone()]))
                }
                _ => None,
            });
            // A row that is older than its column has no value for it, and shows the default.
            let default = column.default.as_ref().map(|sql| match Tokens::new(sql) {
                Ok(tokens) if tokens.all().len() == 1 => format!("DEFAULT {}", tokens.word(0)),
                _ => format!("DEFAULT ({sql}\n)"),
            });
            let (name, collation) = (ident(&column.name), ident(&column.collation));
            items.push(format!(
                "{name} {declared} COLLATE {collation} {}",
                generated.or(default).unwrap_or_default()
            ));
        }
        let has_rowid = table.key_kind != KeyKind::WithoutRowid;
        items.extend((!has_rowid).then(|| format!("PRIMARY KEY ({})", table.scan.order())));
        let body =
            format!("({}){}", items.join(", "), if has_rowid { "" } else { " WITHOUT ROWID" });
        Ok(Self { body, has_rowid, indexes: Index::of_table(conn, &table.name)? })
    }

    /// Whether a twin can store what it stores. The automatic indexes of a `WITHOUT ROWID` table ignore a `DESC` in its
    /// key, and no `CREATE INDEX` does.
    pub fn has_twin(&self, shape: &TableShape) -> bool {
        let is_automatic = |index: &Index| index.name.starts_with("sqlite_autoindex_");
        self.has_rowid
            || !shape.table.scan.terms.iter().any(|term| term.descending)
            || !self.indexes.iter().any(is_automatic)
    }

    /// Creates an empty twin, with or without its indexes. `SQLite` would refuse functions and collations that only the
    /// application has, so the b-trees are made by other statements, whose text is then replaced.
    pub fn create(&self, conn: &Connection, name: &str, twin: Twin) -> Result<(), DbError> {
        conn.execute_batch(&self.placeholder(name, twin)).doing(WHAT)?;
        schema::write(conn, &self.described(conn, name)?)
    }

    /// The statements that make the b-trees of a twin.
    pub fn placeholder(&self, name: &str, twin: Twin) -> String {
        let table = format!(
            "CREATE TABLE {name} (x{};",
            if self.has_rowid { ")" } else { " PRIMARY KEY) WITHOUT ROWID" }
        );
        let indexes = (0..self.indexes.len()).filter(|_| twin == Twin::WithIndexes);
        indexes.fold(table, |sql, at| format!("{sql} CREATE INDEX {name}_{at} ON {name} (x);"))
    }

    /// The rows of `sqlite_schema` that a placeholder must get.
    pub fn described(&self, conn: &Connection, name: &str) -> Result<Vec<Object>, DbError> {
        let indexes = self.twins(name).into_iter().map(|index| index.sql);
        let texts = std::iter::once(self.definition(name)).chain(indexes);
        Ok(Object::of_table(conn, name)?
            .into_iter()
            .zip(texts)
            .map(|(object, sql)| Object { sql: Some(sql), ..object })
            .collect())
    }

    /// The `CREATE TABLE` of the twin `name`.
    pub fn definition(&self, name: &str) -> String {
        format!("CREATE TABLE {name} {}", self.body)
    }

    /// The indexes of the twin `name`.
    pub fn twins(&self, name: &str) -> Vec<NewIndex> {
        self.indexes
            .iter()
            .enumerate()
            .map(|(at, index)| index.twin(&format!("{name}_{at}"), name))
            .collect()
    }

    /// The rows of `sqlite_schema` in which `table` and its indexes have the b-trees of `twin`, and the other way round.
    pub fn exchanged(
        &self,
        conn: &Connection,
        table: &str,
        twin: &str,
    ) -> Result<Vec<Object>, DbError> {
        let indexes = self
            .indexes
            .iter()
            .enumerate()
            .map(|(at, index)| (index.name.clone(), format!("{twin}_{at}")));
        let mut rows = Vec::new();
        for (own, other) in std::iter::once((table.to_owned(), twin.to_owned())).chain(indexes) {
            if layout(conn, &own)? != layout(conn, &other)? {
                return Err(unsound(conn, table, "they store their rows differently"));
            }
            rows.extend(swapped(conn, &own, &other)?);
        }
        if Object::of_table(conn, table)?.len() * 2 != rows.len() {
            return Err(unsound(conn, table, "their indexes differ"));
        }
        Ok(rows)
    }
}

/// An index that moves to another table when its own is retired.
pub(crate) struct Heir {
    /// Its row of `sqlite_schema`, which stays the same if the file renames its table.
    pub rowid: i64,
    pub becomes: NewIndex,
}

/// Moves all rows of `table` to a new twin, at once; an index that has one of `heirs` goes to that instead. Returns false
/// if the table can have no twin. If there are `hidden` tables, the twin joins them.
pub(crate) fn retire(
    conn: &Connection,
    table: &str,
    twin: &str,
    heirs: &[Heir],
    hidden: Option<&mut Hidden>,
) -> Result<bool, DbError> {
    let shape = TableShape::read(conn, table)?;
    let mut storage = Storage::read(conn, &shape)?;
    if !storage.has_twin(&shape) {
        return Ok(false);
    }
    // A rollback finds the former rows by their rowids, and `VACUUM` renumbers those of a table without an index. All
    // others may pass to the copy, so the twin gets an empty one.
    let column = shape.table.stored_columns().next();
    storage.indexes.extend(column.filter(|_| shape.table.key_kind == KeyKind::Rowid).map(
        |column| Index {
            name: String::new(),
            is_unique: false,
            terms: vec![(format!("{} COLLATE BINARY", ident(&column.name)), false)],
            condition: Some("0".to_owned()),
        },
    ));
    conn.execute_batch(&storage.placeholder(twin, Twin::WithIndexes)).doing(WHAT)?;
    let (mut own, mut others) = (Object::of_table(conn, table)?, storage.described(conn, twin)?);
    assert!(own.len() <= others.len(), "the twin takes every b-tree of the table");
    for (one, other) in own.iter_mut().zip(&mut others) {
        assert_eq!(one.kind, other.kind, "rows go to a table, and entries to an index");
        std::mem::swap(&mut one.root_page, &mut other.root_page);
        if let Some(heir) = heirs.iter().find(|heir| heir.rowid == one.rowid) {
            let NewIndex { name, table, sql } = heir.becomes.clone();
            (other.name, other.table, other.sql) = (name, table, Some(sql));
        }
    }
    match hidden {
        Some(hidden) => hidden.write(conn, &own, others)?,
        None => schema::write(conn, &[own, others].concat())?,
    }
    Ok(true)
}

/// How a table or an index lays its records out. Only a `VIRTUAL` column has no place there.
fn layout(conn: &Connection, name: &str) -> Result<Vec<Vec<db::Datum>>, DbError> {
    let sql = "SELECT name, cid, hidden = 2, NULL FROM pragma_table_xinfo(?1, 'main') \
               UNION ALL SELECT name, cid, \"desc\", upper(coll) FROM pragma_index_xinfo(?1, 'main')";
    conn.all(WHAT, sql, [name], db::cells)
}
