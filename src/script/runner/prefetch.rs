//! Reads the pages that a write will need, so that no transaction waits for the disk under the lock.
//!
//! Queries look up the row, its index entries, the places of its new entries, and the rows that
//! refer to it. They only fill the system's cache. A query that fails or would scan is therefore
//! left out, and the write itself reports any error.
//!
//! The queries do not cover what triggers write, a purge's archive table, cr-sqlite's clock rows,
//! full-text indexes or rollbacks.

#[cfg(test)]
mod tests;

use rusqlite::types::{Null, ToSqlOutput, ValueRef};
use rusqlite::{Connection, params_from_iter};

use crate::db::explain::query_plan;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{all, ident, list};
use crate::db::{self, DbError, KeyKind, Table};
use crate::job::btree::twin::Index;
use crate::migration::script::ParsedSql;

/// The most queries for one write. They must fit into a connection's cache of statements.
const QUERIES_MAX: usize = 32;
/// How many foreign keys in a row are followed, and how many children of one row.
const DEPTH_MAX: u32 = 3;
const CHILDREN_MAX: u32 = 256;
/// The largest value whose overflow pages are read, which loads it into memory.
const VALUE_BYTES_MAX: u32 = 1 << 20;
/// The alias of the subqueries, which alone may be scanned.
const PICKED: &str = "_dotfill_picked";

/// The queries for one kind of write. Their parameters are the key of the row, unless it is
/// inserted, and then its new values.
#[derive(Debug, Default)]
pub(crate) struct Prefetch {
    queries: Vec<String>,
}

impl Prefetch {
    /// For deleting a row of `table`, with the rows that refer to it by `foreign_keys`.
    pub fn deleting(
        conn: &Connection,
        table: &Table,
        foreign_keys: &[ForeignKey],
    ) -> Result<Self, DbError> {
        let mut prefetch = Self::default();
        prefetch.add_deleted(conn, table, &row_at_key_sql(table), foreign_keys, DEPTH_MAX)?;
        Ok(prefetch)
    }

    /// For the index entries that move if `columns` of a row are set.
    pub fn updating(conn: &Connection, table: &Table, columns: &[String]) -> Result<Self, DbError> {
        let old = row_at_key_sql(table);
        let kept =
            table.columns.iter().filter(|column| !columns.iter().any(|name| name == column.name));
        let rowid = (table.key_kind == KeyKind::Rowid).then(|| table.scan.columns());
        let kept = kept.map(|column| ident(&column.name)).chain(rowid);
        let cells = parameters_sql(columns, table.scan.terms.len() + 1)
            .chain(kept.map(|name| format!("{name} AS {name}")));
        let new = format!("(SELECT {} FROM {old}) AS {PICKED} WHERE 1", list(cells));

        let names = table.columns.iter().map(|column| column.name.as_str());
        let changes = |name: &&str| {
            let bases = table.with_bases(&[(*name).to_owned()]);
            columns.iter().any(|column| column == *name || bases.contains(column))
        };
        let changed: Vec<&str> = names.filter(changes).collect();
        let mut prefetch = Self::default();
        for index in Index::of_table(conn, &table.name)? {
            let terms = index.terms.iter().map(|(sql, _)| sql).chain(&index.condition);
            if ParsedSql::new(list(terms.cloned())).mentions(&changed) {
                prefetch.add(conn, entries_sql(table, &index, &old, true));
                prefetch.add(conn, entries_sql(table, &index, &new, true));
            }
        }
        Ok(prefetch)
    }

    /// For inserting a row with values for `columns`.
    pub fn inserting(
        conn: &Connection,
        table: &Table,
        columns: &[String],
    ) -> Result<Self, DbError> {
        let new = format!("(SELECT {}) AS {PICKED} WHERE 1", list(parameters_sql(columns, 1)));
        let mut prefetch = Self::default();
        for index in Index::of_table(conn, &table.name)? {
            prefetch.add(conn, entries_sql(table, &index, &new, false));
        }
        // New rowids usually ascend, but another key may lead to any page.
        let place = |name: &str| columns.iter().position(|column| column == name);
        let key = table.key.iter().map(|key| Some(format!("?{}", place(&key.name)? + 1)));
        if table.key_kind == KeyKind::WithoutRowid
            && let Some(key) = key.collect::<Option<Vec<_>>>()
        {
            let has_key = table.has_key_of("stored", &key);
            prefetch
                .add(conn, format!("SELECT 1 FROM main.{} AS stored WHERE {has_key}", table.sql()));
        }
        Ok(prefetch)
    }

    /// Also reads the row of `table` at the key.
    pub fn with_row(mut self, conn: &Connection, table: &Table) -> Self {
        self.add(conn, cells_sql(table, &row_at_key_sql(table)));
        self
    }

    pub fn is_empty(&self) -> bool {
        self.queries.is_empty()
    }

    /// Reads the pages for `writes`, each of which is its parameters.
    pub fn read<'v>(
        &self,
        conn: &Connection,
        writes: &(impl Iterator<Item = impl Iterator<Item = ValueRef<'v>>> + Clone),
    ) {
        for sql in &self.queries {
            let Ok(mut query) = conn.prepare_cached(sql) else { continue };
            for values in writes.clone() {
                let values = values.take(query.parameter_count()).map(ToSqlOutput::Borrowed);
                let Ok(mut rows) = query.query(params_from_iter(values)) else { continue };
                while let Ok(Some(_)) = rows.next() {}
            }
        }
        // No result depends on these comparisons.
        let _ = db::absent::has_compared();
    }

    /// Adds the queries for deleting `rows`, which is a table with a `WHERE` clause.
    fn add_deleted(
        &mut self,
        conn: &Connection,
        table: &Table,
        rows: &str,
        foreign_keys: &[ForeignKey],
        depth: u32,
    ) -> Result<(), DbError> {
        if !self.add(conn, cells_sql(table, rows)) {
            return Ok(());
        }
        for index in Index::of_table(conn, &table.name)? {
            self.add(conn, entries_sql(table, &index, rows, true));
        }
        let refers = |key: &&ForeignKey| depth > 0 && key.parent == table.name;
        for key in foreign_keys.iter().filter(refers) {
            let Ok(child) = Table::read_to_index(conn, &key.child) else { continue };
            let children = format!(
                "main.{} WHERE ({}) IN (SELECT {} FROM {rows} LIMIT {CHILDREN_MAX})",
                child.sql(),
                list(key.columns.iter().map(|(from, _)| ident(from))),
                list(key.columns.iter().map(|(_, to)| ident(to)))
            );
            self.add_deleted(conn, &child, &children, foreign_keys, depth - 1)?;
        }
        Ok(())
    }

    /// Returns false if the query is left out.
    fn add(&mut self, conn: &Connection, sql: String) -> bool {
        let is_usable = self.queries.len() < QUERIES_MAX && only_seeks(conn, &sql).unwrap_or(false);
        self.queries.extend(is_usable.then_some(sql));
        is_usable
    }
}

fn only_seeks(conn: &Connection, sql: &str) -> rusqlite::Result<bool> {
    let nulls = std::iter::repeat_n(Null, conn.prepare(sql)?.parameter_count());
    Ok(query_plan(conn, sql, params_from_iter(nulls))?.iter().all(|line| {
        match line.text.strip_prefix("SCAN ") {
            Some(scanned) => [PICKED, "CONSTANT ROW"].contains(&scanned),
            None => !line.text.contains("AUTOMATIC") && !line.text.contains("ANY("),
        }
    }))
}

fn row_at_key_sql(table: &Table) -> String {
    format!("main.{} WHERE {}", table.sql(), table.scan.is_at())
}

/// The parameters from number `first` on, under the names of `columns`.
fn parameters_sql(columns: &[String], first: usize) -> impl Iterator<Item = String> {
    columns.iter().zip(first..).map(|(name, number)| format!("?{number} AS {}", ident(name)))
}

fn cells_sql(table: &Table, rows: &str) -> String {
    let names = table.stored_columns().map(|column| ident(&column.name));
    let cells =
        names.map(|name| format!("iif(octet_length({name}) <= {VALUE_BYTES_MAX}, {name}, 0)"));
    format!("SELECT {} FROM {rows} LIMIT {CHILDREN_MAX}", list(cells))
}

/// The query that seeks the entries of `rows` in `index`. A key tells equal entries apart.
fn entries_sql(table: &Table, index: &Index, rows: &str, has_key: bool) -> String {
    let key = table.scan.terms.iter().map(|term| format!("{}{}", term.sql, term.collate));
    let terms = index.terms.iter().map(|(sql, _)| sql.clone()).chain(key.filter(|_| has_key));
    let terms = terms.enumerate();
    let values = list(terms.clone().map(|(at, sql)| format!("{sql} AS _dotfill_{at}")));
    let is_entry = all(terms.map(|(at, sql)| format!("{sql} IS +_dotfill_{at}")));
    let is_indexed = format!("({}\n)", index.condition.as_deref().unwrap_or("1"));
    format!(
        "SELECT (SELECT 1 FROM main.{} INDEXED BY {} WHERE {is_entry} AND {is_indexed}) \
         FROM (SELECT {values} FROM {rows} AND {is_indexed} LIMIT {CHILDREN_MAX}) AS {PICKED}",
        table.sql(),
        ident(&index.name)
    )
}
