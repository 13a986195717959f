//! Chooses the column of an anchor. `SQLite` lets no BLOB handle write an indexed column, and counts an index on an expression
//! as one on all columns. So the anchor of a table that may hold blobs names a column that holds none.

use rusqlite::Connection;

use super::WHAT;
use crate::db::quote::{ident, list};
use crate::db::{Affinity, Column, DbError, Sql, Table};
use crate::text::name::SqlName;

/// The rows that are read at each end of the table, under the write lock.
const SAMPLE_ROWS: u32 = 50;

/// What a column holds, from the least to the most likely target of a handle.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Content {
    Numbers,
    Texts,
    /// It has no type, and no sampled row has a value.
    Unknown,
    Blobs,
}

/// The columns to keep an anchor away from.
#[derive(Clone, Copy, Default)]
pub(super) struct Avoided<'a> {
    /// An index would make their `UPDATE` slower.
    pub updated: &'a [&'a String],
    /// An index would make `DROP COLUMN` fail.
    pub dropped: Option<&'a str>,
}

impl Avoided<'_> {
    pub fn has(&self, column: &SqlName) -> bool {
        self.drops(column) || self.updated.iter().any(|name| *name == column)
    }

    fn drops(&self, column: &SqlName) -> bool {
        self.dropped.is_some_and(|name| name == column)
    }
}

/// Returns `None` if the anchor needs no column, or every column holds blobs.
pub(super) fn choose(
    conn: &Connection,
    table: &Table,
    avoided: Avoided<'_>,
) -> Result<Option<String>, DbError> {
    let is_open = |column: &Column| Affinity::of(&column.type_name, table.strict) == Affinity::Blob;
    let columns: Vec<_> = table.stored_columns().zip(sample(conn, table)?).collect();
    let has_blobs = columns.iter().any(|(_, content)| *content == Content::Blobs);
    if !has_blobs && !table.stored_columns().any(is_open) {
        return Ok(None);
    }
    let fits = |(column, content): &&(&Column, Content)| {
        *content != Content::Blobs
            && !avoided.drops(&column.name)
            && (has_blobs || !avoided.has(&column.name))
    };
    let best = columns.iter().filter(fits).min_by_key(|(column, content)| {
        (*content == Content::Unknown, avoided.has(&column.name), *content)
    });
    Ok(best.map(|(column, _)| column.name.to_string()))
}

/// The content of each stored column.
fn sample(conn: &Connection, table: &Table) -> Result<Vec<Content>, DbError> {
    let types = list(table.stored_columns().map(|one| format!("typeof({})", ident(&one.name))));
    let (name, rowid, mut rows) = (table.sql(), table.scan.columns(), Vec::new());
    for order in ["ASC", "DESC"] {
        let sql = format!("SELECT {types} FROM main.{name} ORDER BY {rowid} {order} LIMIT ?1");
        rows.extend(conn.all(WHAT, &sql, [SAMPLE_ROWS], |row| {
            (0..row.as_ref().column_count())
                .map(|at| row.get(at))
                .collect::<Result<Vec<String>, _>>()
        })?);
    }
    let content = |(at, column): (usize, &Column)| {
        let holds = |kind: &str| rows.iter().any(|row| row[at] == kind);
        match Affinity::of(&column.type_name, table.strict) {
            _ if column.is_declared_blob() || holds("blob") => Content::Blobs,
            affinity if affinity == Affinity::Text || holds("text") => Content::Texts,
            Affinity::Blob if !holds("integer") && !holds("real") => Content::Unknown,
            _ => Content::Numbers,
        }
    };
    Ok(table.stored_columns().enumerate().map(content).collect())
}
