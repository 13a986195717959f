//! The ids that `SQLite` assigns. Each depends on all rows before it, so the one that a slice finds must not be used.

use sqlite3_parser::ast::{Expr, Upsert, UpsertDo};

use super::catalog::{Kind, TableShape};
use super::columns::column_name;
use super::part::{Opaque, Part};
use super::scope::{Binding, Found, Scope, operands};
use super::statement::mentions;
use super::value::Value;
use super::write::Target;
use super::{Counter, Tracer};
use crate::db::{self, DbError, KeyKind};
use crate::migration::script::tokens::Tokens;
use crate::script::cutover::index_types::{ObjectId, SourceId};

/// Whether value number `at` of a row is an assigned id, or may be generated from one.
pub(super) fn is_from_assigned(shape: Option<&TableShape>, row: &[Value], at: usize) -> bool {
    let is_generated =
        shape.and_then(|one| one.columns.get(at)).is_some_and(|one| one.is_generated);
    row[at].is_assigned || is_generated && row.iter().any(|one| one.is_assigned)
}

/// The names in the expressions of an upsert.
fn names_in(upsert: Option<&Upsert<'_>>) -> Vec<String> {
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
fn checked_names(definition: &str) -> Vec<String> {
    let Ok(tokens) = Tokens::new(definition) else { return Vec::new() };
    let checks = tokens.all().filter(|at| tokens.is(*at, "check") && tokens.is(at + 1, "("));
    let is_sign = |check: &std::ops::Range<usize>| {
        let rest: String = check.clone().skip(1).map(|at| tokens.word(at)).collect();
        [">0", ">=0", ">=1"].contains(&rest.as_str())
    };
    let checks = checks.map(|at| tokens.inside(at + 1)).filter(|check| !is_sign(check));
    checks.flatten().map(|at| tokens.name(at)).collect()
}

impl Tracer<'_> {
    /// Whether `term` of an `ORDER BY` is the rowid of the table `driver`, and `SQLite` has assigned all of those. A slice
    /// has other ids, but in the same order.
    pub(super) fn is_insertion_order(
        &self,
        term: &Expr<'_>,
        scope: &Scope<'_>,
        driver: &Binding,
    ) -> bool {
        let Some(Some(Found::Column(binding, at))) = scope.resolve(term) else { return false };
        let Some(object) = binding.object.map(|at| &self.objects[at]) else { return false };
        let Some(rowid) = object.shape.as_ref().and_then(TableShape::rowid) else { return false };
        std::ptr::eq(binding, driver)
            && (at == rowid || at == binding.names.len())
            && object.parts.iter().all(|part| part.values[rowid].is_assigned)
    }

    /// Whether a table has `AUTOINCREMENT`.
    pub(super) fn has_counter(&self, object: ObjectId) -> Result<bool, DbError> {
        let sql = db::definition(&self.scratch, "table", &self.objects[object].name)?;
        Ok(sql.is_some_and(|sql| mentions(&sql, &["autoincrement"])))
    }

    pub(super) fn note_counter(
        &mut self,
        object: ObjectId,
        source: Option<SourceId>,
        assigns: bool,
    ) -> Result<(), DbError> {
        if self.has_counter(object)? {
            let name = self.objects[object].name.clone();
            self.statement.rows.counters.push(Counter { object, name, source, assigns });
        }
        Ok(())
    }

    /// Notes who chooses the ids of `added`, whose values are those of `columns`. Returns whether `SQLite` may.
    pub(super) fn note_ids(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        columns: &[usize],
        added: &[Part],
    ) -> Result<bool, Opaque> {
        let Some(rowid) = shape.rowid() else { return Ok(false) };
        let (place, mut assigns) = (columns.iter().position(|at| *at == rowid), false);
        let is_table = matches!(self.objects[object].kind, Kind::Table);
        let name = self.objects[object].name.clone();
        self.statement.rows.inserted.insert((object, name, shape.column_sql(rowid)));
        for part in added {
            let Some(id) = place.map(|at| &part.values[at]).filter(|id| !id.is_null()) else {
                self.statement.rows.ids_vary |=
                    shape.table.key_kind == KeyKind::Integer && !part.nodes.is_empty();
                assigns = true;
                continue;
            };
            // A node finds the NULLs of the root row: see `Part::veto_of_id`.
            let is_vetoed = id.stored_in(&shape.columns[rowid]).rooted().is_some();
            let table = (self.objects[object].name.clone(), shape.column_sql(rowid));
            let nullable = &mut self.statement.rows.nullable_ids;
            let may_be_null = !is_vetoed && !part.is_not_null(id) && !part.nodes.is_empty();
            if is_table && may_be_null && !nullable.contains(&table) {
                nullable.push(table);
            }
        }
        // No trigger tells when the application raises a counter.
        if assigns && self.objects[object].source.is_some() {
            let has_counter = self.has_counter(object);
            self.statement.rows.ids_vary |= self.checked(has_counter)?;
        }
        Ok(assigns)
    }

    /// Refuses a conflict clause whose outcome depends on assigned ids. The first `older` parts were in the table before.
    pub(super) fn check_assigned(
        &mut self,
        target: &Target<'_>,
        (parts, older): (&[Part], usize),
        upsert: Option<&Upsert<'_>>,
    ) -> Result<(), Opaque> {
        let shape = &target.shape;
        let Some(rowid) = shape.rowid() else { return Ok(()) };
        let is_assigned = |part: &Part| part.values[rowid].is_assigned;
        let Some(first) = parts.iter().position(is_assigned) else { return Ok(()) };
        let table = self.objects[target.object].name.clone();
        let checked = checked_names(&self.definition("table", &table)?.unwrap_or_default());
        let mut read = names_in(upsert).into_iter().chain(checked);
        let is_id = |at: usize| is_from_assigned(Some(shape), &parts[first].values, at);
        if read.any(|name| shape.position(&name).is_some_and(is_id))
            || !parts[first.max(older)..].iter().all(is_assigned)
        {
            return Err(Opaque(
                "its conflict clause concerns ids that SQLite assigns in this file",
            ));
        }
        Ok(())
    }
}
