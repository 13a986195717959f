//! What the condition of a purge reads in other rows, and whether those rows belong to one of its own.

use rusqlite::Connection;

use super::catalog::Catalog;
use super::groups::collect_selects;
use super::selection::Selection;
use crate::analyse::{Batched, Reads};
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{ident, list};
use crate::db::replace::unique_keys;
use crate::migration::script::ParsedSql;

/// Whether a row that the condition looks up may decide for several rows of `selection`. It does not if each subquery
/// reads one other table, and is linked to the row by a unique key alone.
pub(super) fn are_shared(catalog: Catalog<'_>, statement: &Batched, selection: &Selection) -> bool {
    let table = &selection.table;
    let keys = unique_keys(catalog.conn, table).unwrap_or_default();
    let is_of_one_row = |term: &String| {
        let mut selects = Vec::new();
        collect_selects(catalog, term, 0, &mut selects);
        let source = match &selects[..] {
            [] => {
                let term = ParsedSql::new(term);
                return !term.has_subquery()
                    && !statement
                        .other_reads
                        .keys()
                        .any(|name| term.has_phrase("in") && term.mentions(&[name]));
            }
            [select] if select.sources.len() == 1 => catalog.table(&select.sources[0]),
            _ => None,
        };
        let is_linked_by = |key: &Vec<String>| {
            let (columns, alias) =
                (list(key.iter().map(|name| ident(name))), ident(&selection.alias));
            let rows = format!("(SELECT {columns} FROM main.{}) AS {alias}", table.sql());
            catalog.is_uncorrelated(&format!("SELECT 1 FROM {rows} WHERE {term}"))
        };
        source.is_some_and(|other| other.name != table.name)
            && !catalog.is_uncorrelated(&format!("SELECT 1 WHERE {term}"))
            && keys.iter().any(is_linked_by)
    };
    !statement.other_reads.is_empty() && !selection.conditions.iter().all(is_of_one_row)
}

/// Whether the cascades and triggers of `delete` change what its condition reads in another table for other rows. The
/// children of a deleted row do not count, if the condition reads the only foreign key by which they belong to it.
pub(super) fn are_changed_by_deletes(conn: &Connection, delete: &Batched) -> bool {
    let is_own = |table: &str| delete.clauses.table.eq_ignore_ascii_case(table);
    let mut others = delete.other_reads.clone();
    others.retain(|table, _| !is_own(table));
    let mut changed = Reads::new();
    while let Some(table) = delete.reached(&others).cloned() {
        changed.extend(others.remove_entry(&table));
    }
    if changed.is_empty() {
        return false;
    }
    let Ok(mut keys) = ForeignKey::all(conn) else { return true };
    keys.retain(|key| {
        is_own(&key.parent) || changed.keys().any(|table| table.eq_ignore_ascii_case(&key.parent))
    });
    !changed.iter().all(|(table, read)| {
        let is_read =
            |(name, _): &(String, String)| read.iter().any(|it| it.eq_ignore_ascii_case(name));
        let mut own = keys.iter().filter(|key| key.child.eq_ignore_ascii_case(table));
        own.next().is_some_and(|key| key.columns.iter().all(is_read)) && own.next().is_none()
    })
}
