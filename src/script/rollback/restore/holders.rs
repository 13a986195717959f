//! Finds the rows that hold a unique value which an entry would restore.

use rusqlite::{Connection, params_from_iter};

use super::WHAT;
use crate::analyse::Verb;
use crate::db::quote::{all, ident, list};
use crate::db::{Datum, DbError, Sql, Table};
use crate::job::btree::twin::Index;
use crate::runner::log::block::Shape;
use crate::statement::key::{Key, values};
use crate::text::tokens::Tokens;

/// A row that is in the way.
pub(super) struct Holder {
    pub key: Key,
    /// The columns of the entry that the unique index has.
    pub columns: Vec<String>,
}

/// The search in one unique index. Its parameters are the entry's key and old values.
#[derive(Debug)]
struct Search {
    sql: String,
    columns: Vec<String>,
}

/// The searches of each shape.
#[derive(Debug, Default)]
pub(super) struct Holders(Vec<(Shape, Vec<Search>)>);

impl Holders {
    /// The holders of the `old` values of the updated or deleted row at `key`. Finds none in an index on a generated
    /// column, or in one that needs a function of the application.
    pub fn find(
        &mut self,
        conn: &Connection,
        (table, shape): (&Table, &Shape),
        (key, old): (&Key, &[u8]),
    ) -> Result<Vec<Holder>, DbError> {
        let at = self.0.iter().position(|(known, _)| known == shape).unwrap_or(self.0.len());
        if at == self.0.len() {
            self.0.push((shape.clone(), searches(conn, table, shape)?));
        }
        let mut holders = Vec::new();
        for Search { sql, columns } in &self.0[at].1 {
            let given = key.position().0.into_iter().chain(values(old).map(Datum::from));
            let read = |row: &rusqlite::Row<'_>| Ok(Key::in_row(row, 0..table.scan.terms.len()));
            let found = match conn.first(WHAT, sql, params_from_iter(given), read) {
                Err(error) if error.is_row_error() => None,
                found => found?.filter(|found| shape.verb == Verb::Delete || found != key),
            };
            holders.extend(found.map(|key| Holder { key, columns: columns.clone() }));
        }
        Ok(holders)
    }
}

fn searches(conn: &Connection, table: &Table, shape: &Shape) -> Result<Vec<Search>, DbError> {
    let (name, is_deleted) = (table.sql(), shape.verb == Verb::Delete);
    let numbered = shape.columns.iter().zip(table.scan.terms.len() + 1..);
    let given = numbered.map(|(column, at)| format!("?{at} AS {}", ident(column)));
    let others = table.columns.iter().filter(|column| !shape.has_column(&column.name));
    let others = others.map(|column| {
        format!("{}{}", if is_deleted { "NULL AS " } else { "" }, ident(&column.name))
    });
    let from = if is_deleted {
        String::new()
    } else {
        format!(" FROM main.{name} WHERE {}", table.scan.is_at())
    };
    let wanted = format!("SELECT {}{from}", list(given.chain(others)));
    let mut searches = Vec::new();
    for Index { is_unique, terms, condition, .. } in Index::of_table(conn, &table.name)? {
        let condition = condition.unwrap_or_else(|| "1".to_owned());
        let same = all(terms.iter().map(|(term, _)| {
            format!("{term} = (SELECT {term} FROM _dotfill_wanted WHERE {condition})")
        }));
        let sql = format!(
            "WITH _dotfill_wanted AS ({wanted}) SELECT {} FROM main.{name} WHERE ({condition}) AND {same}",
            table.scan.columns()
        );
        let is_indexed = |column: &&String| terms.iter().any(|(term, _)| names(term, column));
        let columns = shape.columns.iter().filter(is_indexed).cloned().collect();
        searches.extend(is_unique.then_some(Search { sql, columns }));
    }
    Ok(searches)
}

fn names(sql: &str, column: &str) -> bool {
    Tokens::new(sql).is_ok_and(|tokens| tokens.all().any(|at| tokens.name(at) == column))
}
