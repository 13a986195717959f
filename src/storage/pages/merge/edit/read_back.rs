//! Checks edits by letting `SQLite` read a sample of the edited rows, before and after their pages are replaced. An
//! *edit* sets values in one row, or adds a row, directly in a leaf of the table's b-tree, without SQL.
//!
//! The other check of edits, the audit, takes defaults, affinities and the order of fields from the same description of
//! the table ([`Tree`]) as the code that builds the leaves. So it cannot notice a mistake in that description. This
//! check takes the former row, the new row and the columns' affinities from `SQLite` instead.

use rusqlite::types::{ToSqlOutput, Type};
use rusqlite::{Connection, params_from_iter};

use super::tree::Tree;
use crate::db::quote::{all, ident, list};
use crate::db::{self, DbError, Table};
use crate::pages::is_damage;
use crate::text::name::SqlName;

const WHAT: &str = "read edited rows back";

/// What edited rows are grouped by for sampling. In each transaction, `SQLite` reads back one row for each distinct
/// value of this type.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct RowKind {
    /// The number of fields in the row's former record, or 0 if the row is new.
    pub fields: usize,
    /// The type of the row's first new value.
    pub value: Option<Type>,
}

/// An edit that was chosen for reading back: the group of its row, the row's encoded key, and its encoded new values.
pub(super) struct Sample {
    pub kind: RowKind,
    pub key: Vec<u8>,
    pub new: Vec<u8>,
}

/// The queries that read rows of one table back. They select the columns in the order of the record's fields.
#[derive(Default)]
pub(super) struct Queries {
    pub columns: Vec<String>,
    former_row: String,
    /// Selects an edited row. It finds nothing if a stored value has a type that the column's affinity would have
    /// converted.
    new_row: String,
    /// The name of each generated column, with a query that computes it for the rows between two keys.
    generated: Vec<(SqlName, String)>,
}

impl Queries {
    pub fn new(table: &Table, stored: Vec<String>, given: &[String]) -> Self {
        let from = format!("FROM main.{} NOT INDEXED WHERE", table.sql());
        let names = list(stored.iter().map(|name| ident(name)));
        let former_row = format!("SELECT {names} {from} {}", table.scan.is_at());
        // Detect a value that the column's affinity would convert, by comparing it with `''` twice: once with the
        // affinity applied, and once with a unary `+`, which suppresses it. Numbers sort before all texts, so the
        // results differ for such a value.
        let fit = given.iter().map(|name| {
            format!("({0} < '' COLLATE BINARY) IS (+{0} < '' COLLATE BINARY)", ident(name))
        });
        let between = table.scan.between().unwrap_or_default();
        let generated = table.columns.iter().filter(|column| column.generated).map(|column| {
            (column.name.clone(), format!("SELECT count({}) {from} {between}", ident(&column.name)))
        });
        Self {
            columns: stored,
            new_row: format!("{former_row} AND {}", all(fit)),
            former_row,
            generated: generated.collect(),
        }
    }

    /// Finds a generated column that `SQLite` cannot compute for some row between the two encoded keys in `bounds`. An
    /// `UPDATE` of that row would fail.
    pub fn find_failing_column(
        &self,
        conn: &Connection,
        bounds: [&[u8]; 2],
    ) -> Result<Option<&str>, DbError> {
        for (name, sql) in &self.generated {
            match read_row(conn, sql, &bounds.concat()) {
                Err(error) if error.is_statement_error() => return Ok(Some(name)),
                computed => computed?,
            };
        }
        Ok(None)
    }
}

impl Sample {
    /// Reads the encoded values of the row before its edit. Returns `None` if the row does not exist yet.
    pub fn read_former(&self, conn: &Connection, tree: &Tree) -> Result<Option<Vec<u8>>, DbError> {
        read_row(conn, &tree.queries.former_row, &self.key)
    }

    /// Reads the written row, and describes how it differs from the `former` row with this edit applied. Returns `None`
    /// if they are equal.
    pub fn find_difference(
        &self,
        conn: &Connection,
        tree: &Tree,
        former: Option<&[u8]>,
    ) -> Result<Option<String>, DbError> {
        let found = match read_row(conn, &tree.queries.new_row, &self.key) {
            Err(error) if is_damage(&error) => None,
            found => found?,
        };
        let Some(found) = found.filter(|_| former.is_none() == tree.adds) else {
            return Ok(Some(
                "SQLite does not find an edited row, or would convert its value".to_owned(),
            ));
        };
        let added = [&self.key[..], &self.new].concat();
        let (mut expected, mut found) =
            (db::decode_all(former.unwrap_or(&added)), db::decode_all(&found));
        let differs = |(position, _): &(usize, &String)| {
            let given =
                tree.fields.get(*position).and_then(|field| field.given).filter(|_| !tree.adds);
            let kept = expected.next();
            found.next() != given.map_or(kept, |given| db::decode_all(&self.new).nth(given))
        };
        Ok(tree.queries.columns.iter().enumerate().find(differs).map(|(_, name)| {
            format!("SQLite reads an unexpected value in column {} of an edited row", ident(name))
        }))
    }
}

/// Runs `sql`, and returns the encoded values of its first row. The query stops there, so it reads no further page.
fn read_row(conn: &Connection, sql: &str, parameters: &[u8]) -> Result<Option<Vec<u8>>, DbError> {
    let parameters = params_from_iter(db::decode_all(parameters).map(ToSqlOutput::Borrowed));
    let mut values = None;
    db::scan(conn, (WHAT, sql), parameters, &mut |row| {
        values = Some(row.bytes().to_vec());
        Ok(false)
    })?;
    Ok(values)
}
