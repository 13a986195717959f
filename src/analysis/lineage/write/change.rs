//! What `UPDATE` and `DELETE` make of the parts of their table.

use sqlite3_parser::ast::{Expr, FromClause, Operator, Set};

use super::super::context::StatementState;
use super::super::error::{Opaque, TraceError};
use super::super::ids::{check_id_update, has_counter};
use super::super::model::{
    Event, Found, Part, Scope, TableShape, Target, Value, conditional_value,
};
use super::super::query::{Item, Join, Usage};
use super::super::risks::note_updated_keys;
use super::super::syntax::{empties_columns, unquoted};
use super::{WriteTracer, store_parts};
use crate::db::effects::is_filled_by_triggers;
use crate::lineage::index_types::ObjectId;

/// Which rows of a part a statement updates or deletes.
pub(super) enum Chosen {
    All,
    /// Those that meet this condition, which may be unknown.
    Where(Value),
}

/// One column of a `SET` clause.
pub(super) struct Assignment<'a> {
    pub column: usize,
    /// `None` if a row value sets it together with other columns.
    pub expr: Option<&'a Expr<'a>>,
}

impl<'a> WriteTracer<'_, 'a> {
    pub(super) fn trace_delete(
        &mut self,
        target: &Target<'_>,
        condition: Option<&'a Expr<'a>>,
    ) -> Result<(), TraceError> {
        let join = self.join_target(target, None, condition)?;
        let before = &join.items[0].relation.parts;
        let mut deleted = before.clone();
        for part in &mut deleted {
            let scope = self.trace_where(target, &Event::Delete, &join, part)?;
            note_single_row(self.statement, target, &join, &scope);
        }
        // Rows that the file has inserted must still be computed: they may violate a constraint, or raise a counter.
        // With a counter, later ids also depend on the rows that the application inserts.
        let deletes_all = condition.is_none()
            && target.fired.is_none()
            && !self.catalog.objects[target.object].is_filled
            && !has_counter(self.catalog, target.object)?;
        let chosen = if deletes_all { Chosen::All } else { Chosen::Where(Value::default()) };
        self.remove_rows(target.object, &target.shape, before, deleted, &chosen)
    }

    /// Removes rows from an object whose parts are `before`. `deleted` has, for each of these, what the choice depends on.
    pub(super) fn remove_rows(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        before: &[Part],
        mut deleted: Vec<Part>,
        chosen: &Chosen,
    ) -> Result<(), TraceError> {
        for part in &mut deleted {
            part.values.truncate(shape.columns.len());
            part.values.extend_from_within(..);
        }
        self.link_checks(object, shape, &Event::Delete, &mut deleted)?;
        let kept = before.iter().zip(&deleted).map(|(before, deleted)| Part {
            filter: before.filter.clone(),
            is_exact: false,
            ..deleted.clone()
        });
        let is_guarded =
            before.iter().zip(&deleted).any(|(before, deleted)| before.nodes != deleted.nodes);
        store_parts(
            self.catalog,
            self.statement,
            object,
            shape,
            if matches!(chosen, Chosen::All) && !is_guarded { Vec::new() } else { kept.collect() },
        );
        if self.statement.is_direct() {
            self.catalog.objects[object].changes_rows = true;
        } else if !is_filled_by_triggers(&self.catalog.scratch, &shape.table.name)? {
            self.catalog.objects[object].loses_rows = true;
        }
        self.risks.hide_duplicates(object);
        self.trace_reactions(object, shape, &Event::Delete, &deleted)
    }

    pub(super) fn trace_update(
        &mut self,
        target: &Target<'_>,
        sets: &'a [Set<'a>],
        from: Option<&'a FromClause<'a>>,
        condition: Option<&'a Expr<'a>>,
    ) -> Result<(), TraceError> {
        let shape = &target.shape;
        let mut assigned: Vec<Assignment<'a>> = Vec::new();
        for set in sets {
            if self.functions.combines_rows(&set.expr) {
                return Err(Opaque("it sets a column to an aggregate or a window"));
            }
            for name in set.col_names.iter() {
                let column =
                    shape.position(&unquoted(name.0)).ok_or(Opaque("it sets an unknown column"))?;
                let expr = (set.col_names.len() == 1).then_some(&set.expr);
                assigned.push(Assignment { column, expr });
            }
        }
        let columns: Vec<usize> = assigned.iter().map(|one| one.column).collect();
        self.note_tables_computed_first(target, sets, &columns);
        let join = self.join_target(target, from, condition)?;
        let (mut updated, mut conditions) = (Vec::new(), Vec::new());
        for before in &join.items[0].relation.parts {
            let mut part = before.clone();
            let scope =
                self.trace_where(target, &Event::Update(columns.clone()), &join, &mut part)?;
            note_single_row(self.statement, target, &join, &scope);
            let mut new = before.values[..shape.columns.len()].to_vec();
            let mut compute = |this: &mut Self, part: &mut Part| {
                for Assignment { column, expr } in &assigned {
                    new[*column] = Value::default();
                    let Some(expr) = expr else { continue };
                    new[*column] = this.query().trace_value(expr, &scope, part)?;
                    if matches!(expr, Expr::FunctionCall { .. } | Expr::Case { .. }) {
                        let branches = this.query().trace_branches(expr, &scope, part)?;
                        new[*column] = new[*column].clone().one_of(branches.into_iter());
                    }
                }
                let mut rows = sets.iter().filter(|set| set.col_names.len() > 1);
                rows.try_for_each(|set| {
                    this.query().link_expression(&set.expr, &scope, part, Usage::Value)
                })
            };
            if from.is_some() {
                compute(self, &mut part)?;
            } else if self.trace_set(target, &columns, before, &mut part, compute)? {
                for at in &columns {
                    new[*at] = Value::default();
                }
            }
            for &at in columns.iter().filter(|_| target.resolves_conflicts()) {
                if shape.columns[at].takes_default() {
                    new[at] = Value::default();
                }
            }
            let is_sure = join.items.len() == 1 && !target.resolves_conflicts();
            conditions.push(match condition.map(|condition| scope.value(condition)) {
                None if is_sure => Chosen::All,
                Some(value) if is_sure => Chosen::Where(value),
                _ => Chosen::Where(Value::default()),
            });
            part.values = [&before.values[..shape.columns.len()], &new].concat();
            updated.push(part);
        }
        let mut before = join.items[0].relation.parts.clone();
        if target.resolves_conflicts() {
            self.link_update_conflicts(target, &assigned, &mut before, &mut updated)?;
        }
        let (object, is_direct) =
            (&mut self.catalog.objects[target.object], self.statement.is_direct());
        for (column, may_empty) in columns.iter().zip(sets.iter().flat_map(empties_columns)) {
            object.note_update(&shape.columns[*column], is_direct, may_empty);
        }
        self.change_rows(target.object, shape, &before, columns, &conditions, updated)
    }

    /// Sets `columns` in an object whose parts are `before`. Each of `updated` has the old values and then the new ones.
    pub(super) fn change_rows(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        before: &[Part],
        mut columns: Vec<usize>,
        chosen: &[Chosen],
        mut updated: Vec<Part>,
    ) -> Result<(), TraceError> {
        let width = shape.columns.len();
        self.statement.check_update(object, shape, &columns)?;
        check_id_update(before, &columns)?;
        self.catalog.objects[object].sets_key |= shape.key().iter().any(|at| columns.contains(at));
        for generated in (0..width).filter(|at| shape.columns[*at].is_generated) {
            for part in &mut updated {
                part.values[width + generated] = Value::default();
            }
            columns.push(generated);
        }
        let event = Event::Update(columns.clone());
        self.link_checks(object, shape, &event, &mut updated)?;
        let mut parts = Vec::new();
        for ((before, updated), chosen) in before.iter().zip(&mut updated).zip(chosen) {
            let mut part = Part {
                nodes: updated.nodes.clone(),
                volatile: updated.volatile.clone(),
                ..before.clone()
            };
            for &at in &columns {
                let (given, old) = (&updated.values[width + at], &before.values[at]);
                let stored = |value: Value| value.stored_in(&shape.columns[at]);
                let new =
                    stored(given.clone()).one_of(given.alternatives().into_iter().map(stored));
                part.values[at] = match chosen {
                    Chosen::All => new.clone(),
                    Chosen::Where(condition) => {
                        let both = new.alternatives().into_iter().chain(old.alternatives());
                        conditional_value(condition.rooted(), &new, old).one_of(both)
                    }
                };
                updated.values[width + at] = new;
            }
            parts.push(part);
        }
        note_updated_keys(
            self.catalog,
            self.statement,
            self.risks,
            object,
            &columns,
            &updated,
            &parts,
        )?;
        store_parts(self.catalog, self.statement, object, shape, parts);
        self.trace_reactions(object, shape, &event, &updated)
    }

    /// The target's rows, joined with the other tables of an `UPDATE` or a `DELETE`.
    fn join_target(
        &mut self,
        target: &Target<'_>,
        from: Option<&'a FromClause<'a>>,
        condition: Option<&'a Expr<'a>>,
    ) -> Result<Join<'a>, TraceError> {
        let mut items = vec![Item::new(
            target.alias.clone(),
            self.statement.read_object(self.catalog, target.object, &target.shape),
        )];
        items.extend(self.query().trace_from(from)?);
        items.extend(target.fired.map(|fired| Item::of_trigger_rows(fired.clone())));
        Ok(Join { first: 1, ..Join::new(items, condition) })
    }
}

/// Notes whether a condition names one row by a unique key.
fn note_single_row(
    statement: &mut StatementState<'_>,
    target: &Target<'_>,
    join: &Join<'_>,
    scope: &Scope<'_>,
) {
    let is_key = |expr: &Expr<'_>| match scope.resolve(expr) {
        Some(Some(Found::Column(_, at))) => target.shape.plain_unique_keys().any(|key| key == [at]),
        _ => false,
    };
    let is_named = |condition: &&Expr<'_>| matches!(condition, Expr::Binary(key, Operator::Equals, Expr::Literal(_)) if is_key(key));
    statement.writes_few_rows |= target.fired.is_none() && join.conditions.iter().any(is_named);
}
