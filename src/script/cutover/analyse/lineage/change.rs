//! What `UPDATE` and `DELETE` make of the parts of their table.

use sqlite3_parser::ast::{Expr, FromClause, Operator, Set};

use super::Tracer;
use super::catalog::TableShape;
use super::join::{Item, Join};
use super::part::{Opaque, Part};
use super::reactions::Event;
use super::scope::{Scope, either, unquoted};
use super::value::Value;
use super::write::Target;
use crate::script::cutover::index_types::ObjectId;

/// Which rows of a part an `UPDATE` sets.
pub(super) enum Chosen {
    All,
    Where(Value),
}

impl<'a> Tracer<'a> {
    /// The target's rows, joined with the other tables of an `UPDATE` or a `DELETE`.
    fn target_join(
        &mut self,
        target: &Target<'_>,
        from: Option<&'a FromClause<'a>>,
        condition: Option<&'a Expr<'a>>,
    ) -> Result<Join<'a>, Opaque> {
        let mut items =
            vec![Item::new(target.alias.clone(), self.read(target.object, &target.shape))];
        items.extend(self.items(from)?);
        items.extend(target.fired.map(|fired| Item::new(String::new(), fired.clone())));
        Ok(Join { first: 1, ..Join::new(items, condition) })
    }

    /// Notes whether a condition names one row by a unique key.
    fn note_pinpoint(&mut self, target: &Target<'_>, join: &Join<'a>, scope: &Scope<'_>) {
        let is_key = |expr: &Expr<'_>| match scope.resolve(expr) {
            Some(Some(super::scope::Found::Column(_, at))) => {
                target.shape.plain_unique_keys().any(|key| key == [at])
            }
            _ => false,
        };
        let is_named = |condition: &&Expr<'_>| matches!(condition, Expr::Binary(key, Operator::Equals, Expr::Literal(_)) if is_key(key));
        self.statement.is_pinpoint |=
            target.fired.is_none() && join.conditions.iter().any(is_named);
    }

    pub(super) fn delete(
        &mut self,
        target: &Target<'_>,
        condition: Option<&'a Expr<'a>>,
    ) -> Result<(), Opaque> {
        let join = self.target_join(target, None, condition)?;
        let before = &join.items[0].relation.parts;
        let mut deleted = before.clone();
        for part in &mut deleted {
            let scope = self.choose((target, false), &join, part)?;
            self.note_pinpoint(target, &join, &scope);
        }
        // Rows that the file has inserted must still be computed: they may violate a constraint, or raise a counter.
        let mut deletes_all =
            condition.is_none() && target.fired.is_none() && !self.objects[target.object].is_filled;
        if deletes_all {
            // Later ids depend on the counter, and so on what the application inserts.
            let has_counter = self.has_counter(target.object);
            deletes_all = !self.checked(has_counter)?;
        }
        self.remove_rows(target.object, &target.shape, before, deleted, deletes_all)
    }

    /// Removes rows from an object whose parts are `before`. `deleted` has, for each of these, what the choice depends on.
    pub(super) fn remove_rows(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        before: &[Part],
        mut deleted: Vec<Part>,
        deletes_all: bool,
    ) -> Result<(), Opaque> {
        for part in &mut deleted {
            part.values.truncate(shape.columns.len());
            part.values.extend_from_within(..);
        }
        self.guard(object, shape, &Event::Delete, &mut deleted)?;
        let kept = before.iter().zip(&deleted).map(|(before, deleted)| Part {
            filter: before.filter.clone(),
            is_exact: false,
            ..deleted.clone()
        });
        let is_guarded =
            before.iter().zip(&deleted).any(|(before, deleted)| before.nodes != deleted.nodes);
        self.store(
            object,
            shape,
            if deletes_all && !is_guarded { Vec::new() } else { kept.collect() },
        );
        self.objects[object].changes_rows |= self.is_direct();
        self.hide_duplicates(object);
        self.react(object, shape, &Event::Delete, &deleted)
    }

    pub(super) fn update(
        &mut self,
        target: &Target<'_>,
        sets: &'a [Set<'a>],
        from: Option<&'a FromClause<'a>>,
        condition: Option<&'a Expr<'a>>,
    ) -> Result<(), Opaque> {
        let shape = &target.shape;
        let mut assigned: Vec<(usize, Option<&'a Expr<'a>>)> = Vec::new();
        for set in sets {
            for name in set.col_names.iter() {
                let column =
                    shape.position(&unquoted(name.0)).ok_or(Opaque("it sets an unknown column"))?;
                assigned.push((column, (set.col_names.len() == 1).then_some(&set.expr)));
            }
        }
        let columns: Vec<usize> = assigned.iter().map(|(column, _)| *column).collect();
        let join = self.target_join(target, from, condition)?;
        let (mut updated, mut conditions) = (Vec::new(), Vec::new());
        for before in &join.items[0].relation.parts {
            let mut part = before.clone();
            let scope = self.choose((target, true), &join, &mut part)?;
            self.note_pinpoint(target, &join, &scope);
            let mut new = before.values[..shape.columns.len()].to_vec();
            let mut compute = |this: &mut Self, part: &mut Part| {
                for (column, expr) in &assigned {
                    new[*column] = Value::default();
                    let Some(expr) = expr else { continue };
                    new[*column] = this.evaluate(expr, &scope, part)?;
                    if matches!(expr, Expr::FunctionCall { .. } | Expr::Case { .. }) {
                        let branches = this.branches(expr, &scope, part)?;
                        new[*column] = new[*column].clone().one_of(branches.into_iter());
                    }
                }
                let mut rows = sets.iter().filter(|set| set.col_names.len() > 1);
                rows.try_for_each(|set| this.visit(&set.expr, &scope, part, false))
            };
            if from.is_some() {
                compute(self, &mut part)?;
            } else if self.setting((target, &columns), (before, &mut part), compute)? {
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
            self.resolve_updates(target, &assigned, &mut before, &mut updated)?;
        }
        self.change_rows(target.object, shape, &before, (columns, &conditions), updated)
    }

    /// Sets `columns` in an object whose parts are `before`. Each of `updated` has the old values and then the new ones.
    pub(super) fn change_rows(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        before: &[Part],
        (mut columns, chosen): (Vec<usize>, &[Chosen]),
        mut updated: Vec<Part>,
    ) -> Result<(), Opaque> {
        let width = shape.columns.len();
        self.check_update(object, shape, &columns)?;
        if before.iter().any(|part| columns.iter().any(|at| part.values[*at].is_assigned)) {
            return Err(Opaque("it sets ids that SQLite assigns in this file"));
        }
        self.objects[object].sets_key |= shape.key().iter().any(|at| columns.contains(at));
        if self.is_direct() {
            self.objects[object]
                .updated
                .extend(columns.iter().map(|at| shape.columns[*at].name.to_ascii_lowercase()));
        }
        for generated in (0..width).filter(|at| shape.columns[*at].is_generated) {
            for part in &mut updated {
                part.values[width + generated] = Value::default();
            }
            columns.push(generated);
        }
        let event = Event::Update(columns.clone());
        self.guard(object, shape, &event, &mut updated)?;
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
                        either(condition.rooted(), &new, old).one_of(both)
                    }
                };
                updated.values[width + at] = new;
            }
            parts.push(part);
        }
        self.note_updated_keys((object, shape), &columns, &updated, &parts)?;
        self.store(object, shape, parts);
        self.react(object, shape, &event, &updated)
    }
}
