//! The SQL that undoes the entries of one shape, which is formatted once for all of them.

use std::sync::Arc;

use rusqlite::Connection;

use crate::db::foreign_keys::ForeignKey;
use crate::db::keys::{given, parameters};
use crate::db::quote::{ident, list};
use crate::db::{DbError, Table};
use crate::runner::log::block::{Shape, Tables};
use crate::runner::log::row_query::RowQuery;

/// The shapes whose statements are kept. A block has few.
const SHAPES_MAX: usize = 64;

/// A shape with its present table, and their statements. Each takes the key first, if it has one.
#[derive(Debug)]
pub(super) struct Statements {
    pub shape: Shape,
    pub table: Arc<Table>,
    /// Reads the guards and the columns.
    pub query: RowQuery,
    pub insert_sql: String,
    pub insert_with_rowid_sql: String,
    pub update_sql: String,
    pub delete_sql: String,
    /// For an insert, the columns that its table has got since.
    pub added: Vec<String>,
    pub added_query: RowQuery,
    /// Each foreign key that refers to this table, with the query for another row that does.
    pub children: Vec<(ForeignKey, String)>,
}

impl Statements {
    pub fn new(shape: &Shape, table: Arc<Table>, foreign_keys: &[ForeignKey]) -> Self {
        let names: Vec<String> = shape.columns.iter().map(|name| ident(name)).collect();
        let rowid = std::slice::from_ref(&table.scan.terms[0].sql);
        let numbered = names.iter().zip(table.scan.terms.len() + 1..);
        let sets = list(numbered.map(|(name, number)| format!("{name} = ?{number}")));
        let is_at = table.scan.is_at();
        let added =
            table.stored_columns().filter(|one| !shape.guards.iter().any(|it| it == one.name));
        let added: Vec<String> = added.map(|one| one.name.to_string()).collect();
        let referring = foreign_keys.iter().filter(|key| key.parent == table.name);
        Self {
            shape: shape.clone(),
            query: RowQuery::new(&table, &[&shape.guards[..], &shape.columns].concat()),
            insert_sql: insert_sql(&table, &names),
            insert_with_rowid_sql: insert_sql(&table, &[rowid, &names].concat()),
            update_sql: format!("{} SET {sets} WHERE {is_at}", table.update()),
            delete_sql: format!("DELETE FROM main.{} WHERE {is_at}", table.sql()),
            added_query: RowQuery::new(&table, &added),
            added,
            children: referring.map(|key| (key.clone(), child_sql(&table, key))).collect(),
            table,
        }
    }
}

/// The statements of the latest shapes. They are valid until the schema changes.
#[derive(Debug, Default)]
pub(super) struct StatementCache(Vec<Arc<Statements>>);

impl StatementCache {
    /// `None` if the table of `shape`, or one of its columns, no longer exists.
    pub fn get(
        &mut self,
        conn: &Connection,
        tables: &mut Tables,
        foreign_keys: &[ForeignKey],
        shape: &Shape,
    ) -> Result<Option<Arc<Statements>>, DbError> {
        if let Some(known) = self.0.iter().find(|known| known.shape == *shape) {
            return Ok(Some(Arc::clone(known)));
        }
        let Some(table) = tables.fitting(conn, shape)? else { return Ok(None) };
        self.0.insert(0, Arc::new(Statements::new(shape, table, foreign_keys)));
        self.0.truncate(SHAPES_MAX);
        Ok(self.0.first().cloned())
    }
}

fn insert_sql(table: &Table, names: &[String]) -> String {
    let clause = if table.resolves_conflicts { "OR ABORT " } else { "" };
    let values = parameters(names.len());
    format!("INSERT {clause}INTO main.{} ({}) VALUES ({values})", table.sql(), names.join(", "))
}

fn child_sql(table: &Table, key: &ForeignKey) -> String {
    let is_at = |row: &str| {
        given(table.scan.terms.iter().map(|term| format!("{row}.{}{}", term.sql, term.collate)))
    };
    let other =
        if key.child == table.name { format!(" AND NOT ({})", is_at("c")) } else { String::new() };
    format!(
        "SELECT 1 FROM {} AS p CROSS JOIN {} AS c WHERE {} AND {}{other}",
        table.sql(),
        ident(&key.child),
        is_at("p"),
        key.refers("c", "p")
    )
}
