//! Finds the indexes of a source that have the entries which its copy needs.
//!
//! An index passes only if all of this holds:
//!
//! - The copy has exactly one row for each row of the source, under the same key, and the switch gives the source up.
//! - Both indexes have the same fields, directions, collations and condition. The new one is unique only if the old one is.
//! - Each column that it reads is stored, unchanged, and has an affinity under which its entries mean the same.
//! - No earlier run has built that index for the copy.

use std::collections::BTreeSet;

use rusqlite::Connection;

use crate::cutover::analyse::plan::{CopyLayout, CopyPlan, Plan};
use crate::cutover::tables::storage::Storage;
use crate::db::quote::{ident, list};
use crate::db::{Affinity, DbError, Sql};
use crate::job::btree::twin::Index;
use crate::lineage::index_types::SourceId;
use crate::lineage::{Kind, Role, TableShape};
use crate::proof::KeptColumns;
use crate::text::tokens::Tokens;

const WHAT: &str = "compare the indexes of a table with those of its copy";

/// What one copy takes over.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inheritance {
    pub(super) indexes: Vec<Inherited>,
    /// The queries for the key and the indexed columns of the rows of a slice: in the application's table, and after the file.
    pub(super) source_query: String,
    pub(super) result_query: String,
    /// The same columns for the proof.
    pub(super) kept: Option<KeptColumns>,
}

#[derive(Clone, Debug)]
pub(super) struct Inherited {
    /// Its number among the indexes of the copy.
    pub at: usize,
    /// The index of the source.
    pub from: Index,
    /// Whether the file would build it from the rows, which repairs a damaged one.
    pub is_new: bool,
}

/// A copy that keeps all rows of its source, and for each of its columns the one of the source whose values it has.
struct Pair<'p> {
    shapes: [&'p TableShape; 2],
    origins: Vec<Option<usize>>,
}

impl Inheritance {
    /// What `copy` can take. The databases have the schema before and after the file.
    pub fn of(plan: &Plan, copy: &CopyPlan, schemas: [&Connection; 2]) -> Result<Self, DbError> {
        let (CopyLayout::Table(storage), [part]) =
            (&copy.layout, &plan.objects[copy.object].parts[..])
        else {
            return Ok(Self::default());
        };
        let keeps_rows = copy.flow.keeps_keys && part.is_exact && part.filter.is_empty();
        let Some(root) = part.root().filter(|root| keeps_rows && is_given_up(plan, *root)) else {
            return Ok(Self::default());
        };
        let source = &plan.sources[root];
        let shape = TableShape::read(schemas[0], &source.table.name)?;
        let former = Storage::read(schemas[0], &shape)?;
        let origin = |at: usize| {
            let lineage = part.values[at].rooted().filter(|one| one.node.is_some())?;
            let from =
                (0..source.columns.len()).find(|it| source.column_sql(*it) == lineage.sql)?;
            let is_stored =
                !source.columns[from].is_generated && !copy.shape.columns[at].is_generated;
            is_stored.then_some(from)
        };
        let origins = (0..copy.shape.columns.len()).map(origin).collect();
        let pair = Pair { shapes: [&shape, &copy.shape], origins };
        let is_taken = |name: &str| {
            let mut earlier = plan.copies.iter().flat_map(|other| &other.inheritance.indexes);
            name.starts_with("_dotfill") || earlier.any(|one| one.from.name == name)
        };
        let mut free: Vec<&Index> =
            former.indexes.iter().filter(|one| !is_taken(&one.name)).collect();
        free.retain(|_| former.has_twin(&shape));
        let (mut indexes, mut columns) = (Vec::new(), BTreeSet::from_iter(copy.shape.key()));
        for (at, index) in storage.indexes.iter().enumerate() {
            for candidate in 0..free.len() {
                if let Some(read) = pair.same_entries(schemas, [free[candidate], index])? {
                    let is_new = plan.objects[copy.object].source != Some(root)
                        || plan.creator_of(&index.name).is_some();
                    indexes.push(Inherited { at, from: free.remove(candidate).clone(), is_new });
                    columns.extend(read);
                    break;
                }
            }
        }
        let Some(before) = columns.iter().map(|at| pair.origins[*at]).collect::<Option<Vec<_>>>()
        else {
            return Ok(Self::default());
        };
        let names = |(from, to): (&usize, &usize)| {
            (shape.columns[*from].name.clone(), copy.shape.columns[*to].name.clone())
        };
        let kept = (!indexes.is_empty()).then(|| KeptColumns {
            source: source.table.name.to_string(),
            columns: before.iter().zip(&columns).map(names).collect(),
        });
        let query = |shape: &TableShape, columns: String, rows: String| {
            format!("SELECT {columns} FROM {rows} ORDER BY {}", shape.table.scan.order())
        };
        // Loading a slice can already convert a value, if the column's type was edited.
        let (table, key) = (source.table.sql(), source.table.scan.columns());
        let is_loaded = format!("({key}) IN (SELECT {key} FROM main.{table}");
        let as_loaded =
            |at: &usize| match (shape.column_sql(*at), copy.flow.cut_references.get(&root)) {
                (column, Some(cut)) if cut.contains(at) => {
                    format!(
                        "CASE WHEN {is_loaded} WHERE {column} IS NULL) THEN NULL ELSE {column} END"
                    )
                }
                (column, _) => column,
            };
        let loaded = format!("live.{table} WHERE {is_loaded})");
        let result = format!("main.{} NOT INDEXED", ident(&copy.name));
        let source_query = query(&shape, list(before.iter().map(as_loaded)), loaded);
        let stored = list(columns.iter().map(|at| copy.shape.column_sql(*at)));
        let result_query = query(&copy.shape, stored, result);
        Ok(Self { indexes, source_query, result_query, kept })
    }
}

/// Whether the switch takes the rows of a source away, and writes none of them before that.
fn is_given_up(plan: &Plan, source: SourceId) -> bool {
    let Some(at) = plan.objects.position(|one| one.source == Some(source)) else {
        return false;
    };
    let writes = |role: &Role| matches!(role, Role::Rows(rows) if rows.writes.contains(&at));
    matches!(plan.objects[at].kind, Kind::Table)
        && plan.sources[source].rows > plan.small
        && (plan.computed.contains(&at)
            || plan.objects[at].is_dropped && !plan.operations.iter().any(|one| writes(&one.role)))
}

impl Pair<'_> {
    /// The columns of the copy on which its index depends, if that has the entries of the source's.
    fn same_entries(
        &self,
        schemas: [&Connection; 2],
        [old, new]: [&Index; 2],
    ) -> Result<Option<Vec<usize>>, DbError> {
        /// The column (-1 for the rowid, -2 for an expression), the direction, the collation, and whether it is a term.
        type Field = (i64, bool, String, bool);
        let fields = |conn: &Connection, index: &Index| {
            let sql =
                "SELECT cid, \"desc\", upper(coll), key FROM pragma_index_xinfo(?1) ORDER BY seqno";
            conn.all(WHAT, sql, [&index.name], |row| Field::try_from(row))
        };
        let (before, after) = (fields(schemas[0], old)?, fields(schemas[1], new)?);
        if before.len() != after.len()
            || old.condition != new.condition
            || new.is_unique && !old.is_unique
        {
            return Ok(None);
        }
        let (mut read, mut texts) = (Vec::new(), Vec::from_iter(&new.condition));
        for (at, (before, after)) in before.iter().zip(&after).enumerate() {
            let is_same =
                if let (Ok(from), Ok(to)) = (usize::try_from(before.0), usize::try_from(after.0)) {
                    read.push(to);
                    self.origins[to] == Some(from) && self.reads_entries_alike(from, to)
                } else {
                    texts.extend(new.terms.get(at).map(|(sql, _)| sql));
                    before.0 == after.0 && old.terms.get(at) == new.terms.get(at)
                };
            if !is_same || (before.1, &before.2, before.3) != (after.1, &after.2, after.3) {
                return Ok(None);
            }
        }
        let named: Option<Vec<_>> = texts.into_iter().map(|sql| self.same_meaning(sql)).collect();
        Ok(named.map(|named| [read, named.concat()].concat()))
    }

    /// Whether an index entry for column `from` of the source gives the same value as column `to` of the copy. An index
    /// stores a whole REAL as an integer, and only the affinity of its column turns that back.
    fn reads_entries_alike(&self, from: usize, to: usize) -> bool {
        use Affinity::{Blob, Integer, Numeric, Text};
        let (old, new) =
            (self.shapes[0].columns[from].affinity, self.shapes[1].columns[to].affinity);
        old == new
            || matches!((old, new), (Integer | Numeric, Integer | Numeric | Blob) | (Text, Blob))
    }

    /// The columns of the copy that an expression names, if it gives the same values in both tables.
    fn same_meaning(&self, sql: &str) -> Option<Vec<usize>> {
        let (tokens, mut read) = (Tokens::new(sql).ok()?, Vec::new());
        for name in tokens.all().map(|at| tokens.name(at)) {
            match self.shapes.map(|shape| shape.position(&name)) {
                [None, None] => {}
                [Some(from), Some(to)] if self.origins[to] == Some(from) => {
                    let (old, new) = (&self.shapes[0].columns[from], &self.shapes[1].columns[to]);
                    ((old.affinity, &old.collation) == (new.affinity, &new.collation))
                        .then(|| read.push(to))?;
                }
                _ => return None,
            }
        }
        Some(read)
    }
}
