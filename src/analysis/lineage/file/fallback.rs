//! The lineage of a statement that is not understood. It relies only on `SQLite`'s authorizer, and is always right.

use super::super::context::{Catalog, StatementState};
use super::super::ids::counter_of;
use super::super::model::{Kind, Part, RowAccess, Use, Value};
use super::super::risks::Risks;
use super::super::volatile::Volatility;
use crate::analyse::accesses::Accesses;
use crate::db::DbError;
use crate::db::quote::ident;
use crate::lineage::index_types::ObjectId;
use crate::text::clauses::{Body, Clauses};

/// Makes every row that the statement can write depend on every row that it can read.
pub(super) fn depend_on_all(
    catalog: &mut Catalog<'_>,
    statement: &mut StatementState<'_>,
    volatility: &mut Volatility,
    risks: &mut Risks,
    accesses: &Accesses,
) -> Result<(), DbError> {
    for name in &accesses.through {
        statement
            .used
            .extend([Use::Trigger, Use::View].map(|used| used(name.to_ascii_lowercase())));
    }
    let target = &statement.sql.clauses().table;
    if catalog.definition("view", target)?.is_some() {
        statement.rows.obstacle = Some(format!("it writes through view {}", ident(target)));
    }
    // Whatever it writes may come from a column's default or from a trigger.
    statement.is_volatile = true;
    volatility.unread.clear();
    statement.rows.writes.clone_from(&statement.will_write);
    let all = read_all(catalog, statement, volatility);
    for object in statement.will_write.clone() {
        overwrite(catalog, statement, risks, object, &all);
    }
    for object in catalog.find_objects(&accesses.inserts)? {
        statement.rows.counters.extend(counter_of(catalog, object)?);
    }
    if statement.sql.mentions(&["recursive", "generate_series"]) {
        statement.rows.size = u64::MAX;
    }
    Ok(())
}

/// A part without values that depends on all rows of all tables that the statement uses.
fn read_all(
    catalog: &Catalog<'_>,
    statement: &mut StatementState<'_>,
    volatility: &mut Volatility,
) -> Part {
    let (mut all, RowAccess { reads, writes, size, obstacle, .. }) =
        (Part::default(), &mut statement.rows);
    for &at in reads.union(writes) {
        let object = &catalog.objects[at];
        statement.used.extend(object.uses.iter().cloned());
        if !matches!(object.kind, Kind::Table) {
            *obstacle =
                Some(format!("it uses table {}, which cannot be copied", ident(&object.name)));
        }
        let is_target = object.name == statement.sql.clauses().table;
        let is_scanned = matches!(object.kind, Kind::Foreign)
            && object.former_name.is_some()
            && (reads.contains(&at) && is_target || !writes.contains(&at));
        *size =
            if is_scanned { u64::MAX } else { catalog.largest_source(&object.parts).max(*size) };
        let differs_by_slice = |part: &Part| {
            !part.volatile.is_empty() || part.values.iter().any(|value| value.is_assigned)
        };
        if object.parts.iter().any(differs_by_slice) {
            let operation =
                |used: &Use| if let Use::Operation(at) = used { Some(*at) } else { None };
            volatility.shared.extend(object.uses.iter().filter_map(operation));
        }
        for node in Part::of_whole_sources(&object.parts).nodes {
            all.nodes.extend((!all.nodes.contains(&node)).then_some(node));
        }
    }
    all
}

/// Gives an object the one part `all`, and assumes that the statement may have done anything to its rows.
fn overwrite(
    catalog: &mut Catalog<'_>,
    statement: &StatementState<'_>,
    risks: &mut Risks,
    at: ObjectId,
    all: &Part,
) {
    let object = &mut catalog.objects[at];
    let Some(shape) = &object.shape else { return };
    risks.hide_duplicates(at);
    let values = shape.columns.iter().map(|column| Value::default().stored_in(column)).collect();
    object.parts = vec![Part { values, ..all.clone() }];
    object.uses.clone_from(&statement.used);
    object.changes_rows = true;
    object.is_filled = matches!(object.kind, Kind::Table);
    object.updated.extend(shape.table.columns.iter().map(|one| one.name.to_ascii_lowercase()));
    let Clauses { table, body, .. } = statement.sql.clauses();
    if let Body::Update { sets, .. } = body
        && object.name == table
    {
        // A name that no column has is one of the rowid's.
        let is_key =
            |name: &String| shape.position(name).is_none_or(|at| shape.key().contains(&at));
        object.sets_key |= sets.iter().flat_map(|set| &set.columns).any(is_key);
    }
}
