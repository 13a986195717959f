//! Marks the ids that `SQLite` assigns, and refuses each use whose result would differ in a slice.

use sqlite3_parser::ast::{Expr, Upsert, UpsertDo};

use super::super::context::{Catalog, StatementState};
use super::super::error::{Opaque, TraceError};
use super::super::model::{
    Binding, Found, InsertedTable, Kind, Part, Scope, TableShape, Target, Value,
};
use super::super::syntax::{column_name, operands};
use super::counter::has_counter;
use super::numbering::note_assigning;
use crate::db::KeyKind;
use crate::lineage::index_types::ObjectId;
use crate::migration::script::ParsedSql;
use crate::text::name::SqlName;
use crate::text::select::unwrap_parentheses;
use crate::text::table::CreateTable;

/// Marks the rowids that `SQLite` assigns to the written rows `added`, for which an `INSERT` names `columns`.
pub(crate) fn mark_assigned(
    catalog: &mut Catalog<'_>,
    statement: &StatementState<'_>,
    target: &Target<'_>,
    columns: &[usize],
    added: &mut [Part],
) {
    let (shape, older) = (&target.shape, &catalog.objects[target.object].parts);
    // Every slice has all rows of a table of constants, and so finds the same ids.
    let is_constant = older.iter().chain(&*added).all(|part| part.nodes.is_empty());
    let is_assigned = !is_constant || shape.table.key_kind == KeyKind::Rowid;
    if let Some(rowid) = shape.rowid() {
        for id in added.iter_mut().map(|part| &mut part.values[shape.columns.len() + rowid]) {
            if !columns.contains(&rowid) || id.is_null() {
                *id = Value { is_assigned, ..Value::default() };
            }
        }
    }
    if added.iter().any(|part| part.values.iter().any(|value| value.is_assigned)) {
        note_assigning(catalog, statement, target);
    }
}

/// Notes who chooses the ids of `added`, whose values are those of `columns`. Returns whether `SQLite` may.
pub(crate) fn note_inserted_ids(
    catalog: &Catalog<'_>,
    statement: &mut StatementState<'_>,
    object: ObjectId,
    shape: &TableShape,
    columns: &[usize],
    added: &[Part],
) -> Result<bool, TraceError> {
    let Some(rowid) = shape.rowid() else { return Ok(false) };
    let (place, mut assigns) = (columns.iter().position(|at| *at == rowid), false);
    let is_table = matches!(catalog.objects[object].kind, Kind::Table);
    let name = catalog.objects[object].name.clone();
    statement.rows.inserted.insert(InsertedTable {
        object,
        name: name.into(),
        rowid: shape.column_sql(rowid),
    });
    for part in added {
        let Some(id) = place.map(|at| &part.values[at]).filter(|id| !id.is_null()) else {
            statement.rows.ids_vary |=
                shape.table.key_kind == KeyKind::Integer && !part.nodes.is_empty();
            assigns = true;
            continue;
        };
        // A node finds the NULLs of the root row: see `Part::veto_of_id`.
        let is_vetoed = id.stored_in(&shape.columns[rowid]).rooted().is_some_and(|id| id.is_safe);
        let table = (catalog.objects[object].name.to_string(), shape.column_sql(rowid));
        let nullable = &mut statement.rows.nullable_ids;
        let may_be_null = !is_vetoed && !part.is_not_null(id) && !part.nodes.is_empty();
        if is_table && may_be_null && !nullable.contains(&table) {
            nullable.push(table);
        }
    }
    // No trigger tells when the application raises a counter.
    if assigns && catalog.objects[object].source.is_some() {
        statement.rows.ids_vary |= has_counter(catalog, object)?;
    }
    Ok(assigns)
}

/// Refuses to read an assigned id, and notes its table for [`super::Numberings::stabilise_ids`].
pub(crate) fn check_id_read(
    catalog: &Catalog<'_>,
    statement: &mut StatementState<'_>,
    binding: &Binding,
    column: usize,
) -> Result<(), TraceError> {
    let shape = binding.object.and_then(|at| catalog.objects[at].shape.as_ref());
    if is_from_assigned(shape, &binding.values, column) {
        statement.ids_of = binding.object;
        return Err(Opaque("it reads ids that SQLite assigns in this file"));
    }
    Ok(())
}

/// Whether `term` of an `ORDER BY` is the rowid of the table `driver`, and `SQLite` has assigned all of those. A slice
/// has other ids, but in the same order.
pub(crate) fn is_insertion_order(
    catalog: &Catalog<'_>,
    term: &Expr<'_>,
    scope: &Scope<'_>,
    driver: &Binding,
) -> bool {
    let Some(Some(Found::Column(binding, at))) = scope.resolve(term) else { return false };
    let Some(object) = binding.object.map(|at| &catalog.objects[at]) else { return false };
    let Some(rowid) = object.shape.as_ref().and_then(TableShape::rowid) else { return false };
    std::ptr::eq(binding, driver)
        && (at == rowid || at == binding.names.len())
        && object.parts.iter().all(|part| part.values[rowid].is_assigned)
}

/// Refuses an `UPDATE` of `columns` that sets an assigned id of `parts`.
pub(crate) fn check_id_update(parts: &[Part], columns: &[usize]) -> Result<(), TraceError> {
    if parts.iter().any(|part| columns.iter().any(|at| part.values[*at].is_assigned)) {
        return Err(Opaque("it sets ids that SQLite assigns in this file"));
    }
    Ok(())
}

/// Refuses a conflict clause whose outcome depends on assigned ids. The first `older` parts were in the table before.
pub(crate) fn check_id_conflicts(
    catalog: &Catalog<'_>,
    target: &Target<'_>,
    parts: &[Part],
    older: usize,
    upsert: Option<&Upsert<'_>>,
) -> Result<(), TraceError> {
    let shape = &target.shape;
    let Some(rowid) = shape.rowid() else { return Ok(()) };
    let is_assigned = |part: &Part| part.values[rowid].is_assigned;
    let Some(first) = parts.iter().position(is_assigned) else { return Ok(()) };
    let table = catalog.objects[target.object].name.clone();
    let checked = checked_names(&catalog.definition("table", &table)?.unwrap_or_default());
    let mut read = names_in(upsert).into_iter().chain(checked);
    let is_id = |at: usize| is_from_assigned(Some(shape), &parts[first].values, at);
    if read.any(|name| shape.position(&name).is_some_and(is_id))
        || !parts[first.max(older)..].iter().all(is_assigned)
    {
        return Err(Opaque("its conflict clause concerns ids that SQLite assigns in this file"));
    }
    Ok(())
}

/// Whether value number `at` of a row is an assigned id, or may be generated from one.
pub(crate) fn is_from_assigned(shape: Option<&TableShape>, row: &[Value], at: usize) -> bool {
    let is_generated =
        shape.and_then(|one| one.columns.get(at)).is_some_and(|one| one.is_generated);
    row[at].is_assigned || is_generated && row.iter().any(|one| one.is_assigned)
}

/// The names in the expressions of an upsert.
fn names_in(upsert: Option<&Upsert<'_>>) -> Vec<SqlName> {
    let (mut names, mut waiting) = (Vec::new(), Vec::new());
    for clause in std::iter::successors(upsert, |clause| clause.next) {
        if let UpsertDo::Set { sets, where_clause } = &clause.do_clause {
            waiting.extend(sets.iter().map(|set| &set.expr).chain(where_clause));
        }
    }
    while let Some(expr) = waiting.pop() {
        names.extend(Some(column_name(expr)).filter(|name| !name.is_empty()));
        waiting.extend(operands(expr));
    }
    names
}

/// The words in the `CHECK` constraints of a table, apart from those that every assigned id meets.
fn checked_names(definition: &ParsedSql) -> Vec<SqlName> {
    let Some(table) = CreateTable::parse(definition) else { return definition.names().collect() };
    let checks = table.checks().map(|check| ParsedSql::new(unwrap_parentheses(check)));
    let is_sign = |check: &ParsedSql| {
        let tokens = check.tokens();
        let rest: String = tokens.all().skip(1).map(|at| tokens.word(at)).collect();
        [">0", ">=0", ">=1"].contains(&rest.as_str())
    };
    checks
        .filter(|check| !is_sign(check))
        .flat_map(|check| check.names().collect::<Vec<_>>())
        .collect()
}
