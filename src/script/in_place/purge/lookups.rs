//! What the condition of a purge reads in other rows, and whether those rows belong to one of its own.

use rusqlite::Connection;

use super::catalog::{Catalog, DEPTH_MAX};
use super::groups::collect_selects;
use super::selection::Selection;
use super::ties::Link;
use crate::analyse::{Batched, Reads};
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{ident, list};
use crate::db::replace::unique_keys;
use crate::migration::script::ParsedSql;
use crate::text::name::SqlName;
use crate::text::select::{ColumnName, Membership, Select, Source, split_terms};
use crate::text::tokens::Tokens;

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
    let is_own = |table: &str| delete.clauses.table == table;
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
    keys.retain(|key| is_own(&key.parent) || changed.keys().any(|table| table == key.parent));
    !changed.iter().all(|(table, read)| {
        let is_read = |(name, _): &(SqlName, SqlName)| read.iter().any(|it| it == name);
        let mut own = keys.iter().filter(|key| key.child == table);
        own.next().is_some_and(|key| key.columns.iter().all(is_read)) && own.next().is_none()
    })
}

/// Whether the condition of `root` reads the child table of `link` only for the children of its own row. Deleting the
/// children of some rows then changes it for no other row.
pub(super) fn read_only_own_children(catalog: Catalog<'_>, root: &Selection, link: &Link) -> bool {
    let children = Children { catalog, root, link };
    link.parent[0] == root.table.name
        && catalog.is_unique(&root.table, &link.parent[1])
        && root.limit.is_empty()
        && root.conditions.iter().all(|term| children.are_own_in(term, 0))
}

struct Children<'c> {
    catalog: Catalog<'c>,
    root: &'c Selection,
    link: &'c Link,
}

impl Children<'_> {
    fn are_own_in(&self, term: &str, depth: usize) -> bool {
        for operator in ["or", "and"] {
            let parts = split_terms(term, operator);
            if parts.len() > 1 {
                return depth < DEPTH_MAX
                    && parts.iter().all(|part| self.are_own_in(part, depth + 1));
            }
        }
        let Some(selects) = self.list_selects(term) else { return false };
        let is_member = Membership::parse(term).is_some_and(|member| {
            !member.left.starts_with('(')
                && self.is_key(&member.column)
                && Select::parse(&member.query).is_some_and(|select| self.lists_parents(&select))
        });
        let reads_children =
            |select: &&Select| select.sources.iter().any(|one| one.name == self.link.child[0]);
        let mut others = selects.iter().skip(usize::from(is_member)).filter(reads_children);
        others.all(|select| self.is_correlated(select, selects.len() == 1))
    }

    /// The queries in `term`, from the outermost on. `None` unless they show all that it reads, and none hides the root.
    fn list_selects(&self, term: &str) -> Option<Vec<Select>> {
        let (tokens, mut selects) = (Tokens::new(term).ok()?, Vec::new());
        collect_selects(self.catalog, term, 0, &mut selects);
        let is_plain = |source: &Source| {
            self.catalog.table(source).is_some_and(|table| table.name != self.root.table.name)
                && source.alias != self.root.alias
        };
        let is_known = tokens.all().filter(|at| tokens.is(*at, "select")).count() == selects.len()
            && !tokens.all().any(|at| tokens.is(at, "in") && !tokens.is(at + 1, "("))
            && selects.iter().flat_map(|select| &select.sources).all(is_plain);
        is_known.then_some(selects)
    }

    fn is_key(&self, column: &ColumnName) -> bool {
        column.fits(&self.root.alias) && column.name == self.link.parent[1]
    }

    /// Whether `sql` is the column by which the only source of `select` refers to the root.
    fn is_reference(&self, select: &Select, sql: &str) -> bool {
        let source = select.only_source(&self.link.child[0]);
        source.zip(ColumnName::parse(sql)).is_some_and(|(source, column)| {
            column.fits(&source.alias) && column.name == self.link.child[1]
        })
    }

    /// Whether `select` gives the parents of some children, and judges the children of each parent by themselves.
    fn lists_parents(&self, select: &Select) -> bool {
        let keeps_apart = match &select.group[..] {
            [] => !self.catalog.combines_rows(select),
            terms => terms.iter().any(|term| self.is_reference(select, term)),
        };
        keeps_apart && select.limit.is_empty() && self.is_reference(select, &select.columns)
    }

    /// Whether `select` takes only the children of the root's row. With other queries around it, the key needs a qualifier.
    fn is_correlated(&self, select: &Select, is_alone: bool) -> bool {
        let Some(source) = select.only_source(&self.link.child[0]) else { return false };
        let is_link = |column: &ColumnName, key: &ColumnName| {
            column.fits(&source.alias)
                && column.name == self.link.child[1]
                && self.is_key(key)
                && (key.qualifier.is_some()
                    || is_alone && self.catalog.locate(select, key).is_none())
        };
        let mut pairs =
            select.conditions.iter().filter_map(|it| ColumnName::parse_pair(it, "= =="));
        pairs.any(|[a, b]| is_link(&a, &b) || is_link(&b, &a))
    }
}
