//! The columns that slices need not load. Counting the children of a row then reads an index, and not each child.
//!
//! A column is left out only if all of this is known:
//! - the file writes no row of its table, checks none against a new definition, and traces every statement that reads it;
//! - neither `SQLite`'s authorizer nor the tracing has seen a statement read the column, and no change of that table names it;
//! - no `CREATE UNIQUE INDEX` or generated column of the table has it;
//! - no key has it, unless nothing reads that key, refers to it or can scan it. The rowid then keeps the rows apart;
//! - no other index has it by which a statement may go, since an index decides the order of `group_concat`, of `LIMIT 1`
//!   and of new ids.

use std::collections::BTreeSet;

use typed_index_collections::TiVec;

use super::plan::{Plan, SchemaEntry};
use crate::db::{Affinity, COLLATIONS, KeyKind};
use crate::lineage::index_types::{ObjectId, SourceId};
use crate::lineage::{Anchor, Node, Role, Source};
use crate::migration::script::ParsedSql;
use crate::text::index::CreateIndex;

/// For each source, the numbers of its unused columns.
pub(crate) fn columns(plan: &Plan) -> TiVec<SourceId, BTreeSet<usize>> {
    plan.sources.keys().map(|number| of_source(plan, number).unwrap_or_default()).collect()
}

/// What a slice stores in an unused column: a value of its type, which in a key differs for each row.
pub(crate) fn filler(source: &Source, at: usize) -> String {
    let (column, rowid) = (&source.columns[at], &source.table.scan.terms[0].sql);
    let is_key = source.unique_keys.iter().flatten().flatten().any(|(other, _)| *other == at);
    match column.affinity {
        _ if !column.is_not_null => "NULL".to_owned(),
        Affinity::Blob if is_key => format!("CAST({rowid} AS BLOB)"),
        _ if is_key => rowid.clone(),
        Affinity::Blob => "x''".to_owned(),
        _ => "0".to_owned(),
    }
}

/// The number of the column with which an index of `source` begins, if it begins with a plain one.
pub(crate) fn first_column(source: &Source, index: &SchemaEntry) -> Option<usize> {
    let index = CreateIndex::parse(&index.sql)?;
    let name = index.first_column()?;
    source.columns.iter().position(|column| column.name == name)
}

fn of_source(plan: &Plan, number: SourceId) -> Option<BTreeSet<usize>> {
    let source = &plan.sources[number];
    let object = plan.objects.position(|one| one.source == Some(number))?;
    let has_generated = source.columns.iter().any(|column| column.is_generated);
    if !source.is_large() || has_generated || plan.computed.contains(&object) {
        return None;
    }
    let read = read_columns(plan, object, source)?;
    let is_read = |at: usize| read.contains(&source.columns[at].name.to_ascii_lowercase());
    // A table whose rows are only found by equality is searched, so no index is scanned for its order.
    let others = plan.computed.iter().flat_map(|at| &plan.objects[*at].parts);
    let checked =
        plan.all_checks.iter().flat_map(|check| &check.flows).flat_map(|flow| &flow.nodes);
    let nodes: Vec<&Node> = others
        .flat_map(|part| &part.nodes)
        .chain(checked)
        .filter(|node| node.source == number)
        .collect();
    let is_searched = nodes.iter().all(|node| matches!(node.anchor, Anchor::Node(_)));
    let may_be_used = |index: &&SchemaEntry| {
        index.is_unique_index() || !is_searched || first_column(source, index).is_none_or(is_read)
    };
    let is_own = |one: &&SchemaEntry| one.kind == "index" && one.table == source.table.name;
    let indexes: Vec<&SchemaEntry> =
        plan.definitions.iter().filter(is_own).filter(may_be_used).collect();
    plan.objects[object].shape.as_ref()?;
    let rowid = (0..source.columns.len())
        .find(|at| source.column_sql(*at) == source.table.scan.terms[0].sql)
        .filter(|_| source.table.key_kind != KeyKind::WithoutRowid);
    // An index of unread columns does not cover a search by another column, so SQLite does not scan it instead of the table.
    let is_by_column = |node: &&Node| {
        let mut read = (0..source.columns.len()).filter(|at| Some(*at) != rowid && is_read(*at));
        read.any(|at| node.keys.iter().any(|key| key.to == source.column_sql(at)))
    };
    let may_fill_keys = is_searched && nodes.iter().all(is_by_column) && !is_parent(plan, source);
    let may_hold_rowid = |(at, collation): &(usize, String)| {
        rowid.is_some_and(|rowid| rowid != *at)
            && !is_read(*at)
            && source.columns[*at].affinity != Affinity::Real
            && COLLATIONS.contains(&collation.as_str())
    };
    let keys = source.unique_keys.iter().flatten();
    let keys = keys.filter(|key| !(may_fill_keys && key.iter().all(may_hold_rowid)));
    let keys: Vec<usize> = keys.flatten().map(|(at, _)| *at).collect();
    let is_unused = |at: &usize| {
        let is_indexed = |index: &&SchemaEntry| index.sql.mentions(&[&source.columns[*at].name]);
        !is_read(*at) && !keys.contains(at) && !indexes.iter().any(is_indexed)
    };
    Some((0..source.table.columns.len()).filter(is_unused).collect())
}

/// Whether a table of a slice may have a foreign key to `source`.
fn is_parent(plan: &Plan, source: &Source) -> bool {
    let refers = |sql: &ParsedSql| sql.refers_to(&source.table.name);
    plan.definitions.iter().any(|one| refers(&one.sql))
        || plan.operations.iter().any(|one| refers(&one.sql))
}

/// The names in lower case of the columns of `object` that the file reads, or names in a change of its definition. `None` if
/// it may use any of them.
fn read_columns(plan: &Plan, object: ObjectId, source: &Source) -> Option<BTreeSet<String>> {
    let mut read = BTreeSet::new();
    for operation in &plan.operations {
        match &operation.role {
            Role::Rows(rows) => {
                if rows.writes.contains(&object)
                    || rows.opaque.is_some() && rows.reads.contains(&object)
                {
                    return None;
                }
                let own = rows.columns.iter().filter(|(at, _)| *at == object);
                read.extend(own.map(|(_, name)| name.clone()));
            }
            Role::Define { object: other, visits_rows: true } if *other == object => return None,
            Role::Define { object: other, .. } | Role::CreateIndex { object: other, .. }
                if *other == object =>
            {
                let named =
                    source.columns.iter().filter(|one| operation.sql.mentions(&[&one.name]));
                read.extend(named.map(|one| one.name.to_ascii_lowercase()));
            }
            _ => {}
        }
    }
    Some(read)
}
