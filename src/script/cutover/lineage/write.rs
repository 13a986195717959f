//! What `INSERT`, `UPDATE` and `DELETE` make of the parts of their table.

use sqlite3_parser::ast::{
    DistinctNames, Expr, FromClause, InsertBody, Operator, ResolveType, Select, Set, Stmt, Upsert,
};

use super::Tracer;
use super::catalog::{Kind, Shape};
use super::join::{Item, Join};
use super::part::{Opaque, Part};
use super::reactions::Event;
use super::schema::default_of;
use super::scope::{Scope, either, unquoted};
use super::select::Relation;
use super::value::Value;
use crate::db::KeyKind;
use crate::db::quote::{ident, list};
use crate::migration::script::clauses::{Body, Clauses, RowByRow};
use crate::migration::script::tokens::Tokens;
use crate::script::analyse::rehearse::cut;

/// The table that a statement writes.
pub(super) struct Target<'t> {
    pub object: usize,
    pub shape: Shape,
    pub alias: String,
    /// The rows for which a trigger runs the statement.
    pub fired: Option<&'t Relation>,
    pub conflict: Option<ResolveType>,
}

impl Target<'_> {
    /// Whether a row that violates a constraint is left out or replaces others.
    pub fn resolves_conflicts(&self) -> bool {
        self.conflict.map_or(self.shape.table.resolves_conflicts, resolves)
    }
}

/// Whether a conflict clause lets its statement continue.
pub(super) fn resolves(clause: ResolveType) -> bool {
    matches!(clause, ResolveType::Ignore | ResolveType::Replace)
}

impl<'a> Tracer<'a> {
    pub(super) fn target<'t>(
        &mut self,
        name: &sqlite3_parser::ast::QualifiedName<'_>,
        fired: Option<&'t Relation>,
        conflict: Option<ResolveType>,
    ) -> Result<Target<'t>, Opaque> {
        let (object, shape) = self.table(&unquoted(name.name.0))?;
        let alias = unquoted(name.alias.as_ref().unwrap_or(&name.name).0);
        Ok(Target { object, shape, alias, fired, conflict })
    }

    pub(super) fn write_statement(&mut self) -> Result<(), Opaque> {
        let statement = self.parse(&self.statement.sql)?;
        if self.write_view(statement)? {
            return Ok(());
        }
        if let Stmt::Insert { or_conflict, .. } | Stmt::Update { or_conflict, .. } = statement {
            self.statement.order.conflict = *or_conflict;
        }
        match statement {
            Stmt::Insert { with, or_conflict, tbl_name, columns, body, .. } => {
                let target = self.target(tbl_name, None, *or_conflict)?;
                let InsertBody::Select(select, upsert) = body else {
                    self.statement.is_pinpoint = true;
                    return self.add_rows(&target, &[], vec![Part::default()], None);
                };
                self.nested(with.as_ref(), |this| {
                    this.insert(&target, columns.as_ref(), select, *upsert)
                })
            }
            Stmt::Update {
                with,
                or_conflict,
                tbl_name,
                indexed: None,
                sets,
                from,
                where_clause,
                limit: None,
                ..
            } => {
                let target = self.target(tbl_name, None, *or_conflict)?;
                self.nested(with.as_ref(), |this| {
                    this.update(&target, sets, from.as_ref(), where_clause.as_ref())
                })
            }
            Stmt::Delete { with, tbl_name, indexed: None, where_clause, limit: None, .. } => {
                let target = self.target(tbl_name, None, None)?;
                self.nested(with.as_ref(), |this| this.delete(&target, where_clause.as_ref()))
            }
            _ => Err(Opaque("it has LIMIT or INDEXED BY")),
        }
    }

    /// Replaces the parts of an object, which then needs all that the statement has used.
    pub(super) fn store(&mut self, object: usize, shape: &Shape, mut parts: Vec<Part>) {
        for part in &mut parts {
            part.values.truncate(shape.columns.len());
            part.volatile.extend(self.statement.is_volatile.then_some(self.operations.len()));
        }
        self.statement.rows.writes.insert(object);
        self.objects[object].parts = parts;
        self.objects[object].uses.extend(self.used.iter().cloned());
    }

    /// Whether a statement of the file or a foreign key action is writing, and not a trigger of a table.
    pub(super) fn is_direct(&self) -> bool {
        self.statement
            .firing
            .iter()
            .all(|name| name.is_empty() || self.statement.instead.contains(name))
    }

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
        object: usize,
        shape: &Shape,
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
        object: usize,
        shape: &Shape,
        before: &[Part],
        (mut columns, chosen): (Vec<usize>, &[Chosen]),
        mut updated: Vec<Part>,
    ) -> Result<(), Opaque> {
        let width = shape.columns.len();
        self.check_update(object, shape, &columns)?;
        if before.iter().any(|part| columns.iter().any(|at| part.values[*at].is_assigned)) {
            return Err(Opaque("it sets ids that SQLite assigns in this file"));
        }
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
        self.store(object, shape, parts);
        self.react(object, shape, &event, &updated)
    }

    pub(super) fn insert(
        &mut self,
        target: &Target<'_>,
        names: Option<&DistinctNames<'_>>,
        select: &'a Select<'a>,
        upsert: Option<&'a Upsert<'a>>,
    ) -> Result<(), Opaque> {
        let shape = &target.shape;
        let mut columns: Vec<usize> = match names {
            Some(names) => {
                names.iter().map(|name| shape.position(&unquoted(name.0))).collect::<Option<_>>()
            }
            None => Some(
                (0..shape.table.columns.len())
                    .filter(|at| !shape.columns[*at].is_generated)
                    .collect(),
            ),
        }
        .ok_or(Opaque("it sends a command to a search index"))?;
        let mut parts = Vec::new();
        if let Some(fired) = target.fired {
            let join = Join::new(vec![Item::new(String::new(), fired.clone())], None);
            for mut part in fired.parts.iter().cloned() {
                let scope = self.join(&join, Some(0), &mut part, None)?;
                let values = self.look_up(select, &scope, &mut part)?;
                parts.push(Part { values, is_exact: false, ..part });
            }
        } else {
            parts = self.relation(select)?.parts;
            self.statement.is_pinpoint = true;
        }
        if parts.iter().any(|part| part.values.len() != columns.len()) {
            return Err(Opaque("its columns are not understood"));
        }
        if target.fired.is_none() {
            self.keep_rowids(target, &mut columns, &mut parts)?;
        }
        self.add_rows(target, &columns, parts, upsert)
    }

    /// Makes a plain copy into an empty table keep the hidden rowids of its source, by which its rows can then be found.
    fn keep_rowids(
        &mut self,
        target: &Target<'_>,
        columns: &mut Vec<usize>,
        parts: &mut [Part],
    ) -> Result<(), Opaque> {
        let (object, rowid) = (&self.objects[target.object], target.shape.table.columns.len());
        let is_fresh = matches!(object.kind, Kind::Table)
            && object.parts.is_empty()
            && self.statement.may_keep_rowids
            && target.shape.table.key_kind == KeyKind::Rowid
            && !columns.contains(&rowid);
        let Clauses {
            with,
            with_names,
            conflict,
            table,
            alias: None,
            body: Body::Insert { select, upsert, .. },
        } = cut(&self.statement.sql)
        else {
            return Ok(());
        };
        let is_aggregate = |name: &str, count| self.is_aggregate(name, count);
        let plain = Tokens::new(&select)
            .ok()
            .and_then(|tokens| RowByRow::cut(&tokens, &with_names, &is_aggregate));
        let plain = plain
            .filter(|plain| is_fresh && plain.joins.is_empty() && plain.filter.order.is_empty());
        let (Some(plain), [part]) = (plain, parts) else { return Ok(()) };
        let found = self.object(&plain.table);
        let Some(from) = self.checked(found)?.map(|at| &self.objects[at]) else { return Ok(()) };
        let (Some(shape), [origin]) = (&from.shape, &from.parts[..]) else { return Ok(()) };
        let Some(value) =
            shape.rowid().map(|at| &origin.values[at]).filter(|value| value.rooted().is_some())
        else {
            return Ok(());
        };
        part.values.push(value.clone());
        columns.push(rowid);
        let names = list(columns.iter().map(|at| ident(&target.shape.columns[*at].name)));
        let (conflict, alias) =
            (conflict.map_or(String::new(), |word| format!("OR {word}")), ident(&plain.alias));
        self.statement.sql = format!(
            "{with} INSERT {conflict} INTO {} ({names}) {} SELECT {}, {alias}.{} FROM {} AS {alias} WHERE {}\n{upsert}",
            ident(&table),
            plain.with,
            plain.columns,
            shape.table.scan.terms[0].sql,
            ident(&plain.table),
            plain.filter.condition.as_deref().unwrap_or("1"),
        );
        Ok(())
    }

    /// Inserts rows whose values are those of `columns`.
    fn add_rows(
        &mut self,
        target: &Target<'_>,
        columns: &[usize],
        mut added: Vec<Part>,
        upsert: Option<&'a Upsert<'a>>,
    ) -> Result<(), Opaque> {
        let (object, shape, width) = (target.object, &target.shape, target.shape.columns.len());
        let resolves = target.resolves_conflicts() || upsert.is_some();
        self.check_insert(object, resolves)?;
        let omitted = (0..width).filter(|at| !columns.contains(at));
        let is_random = |at: &usize| {
            shape.columns[*at].default.as_ref().is_some_and(|sql| self.is_volatile(sql, true))
        };
        let random: Vec<usize> = omitted.filter(is_random).collect();
        self.note_random_defaults(target, &random, upsert)?;
        self.used.extend(self.objects[object].uses.iter().cloned());
        let mut parts = self.objects[object].parts.clone();
        let is_constant = parts.iter().chain(&added).all(|part| part.nodes.is_empty());
        let assigns = self.note_ids(object, shape, columns, &added)?;
        for part in &mut added {
            let given = |at: usize| {
                columns.iter().position(|column| *column == at).map(|n| part.values[n].clone())
            };
            let mut new: Vec<Value> = (0..width)
                .map(|at| given(at).unwrap_or_else(|| default_of(&shape.columns[at])))
                .collect();
            if let Some(at) =
                shape.rowid().filter(|at| given(*at).is_none_or(|value| value.is_null()))
            {
                let is_assigned = !is_constant || shape.table.key_kind == KeyKind::Rowid;
                new[at] = Value { is_assigned, ..Value::default() };
            }
            part.values = [vec![Value::default(); width], new].concat();
        }
        if added.iter().any(|part| part.values.iter().any(|value| value.is_assigned)) {
            self.note_assigning(object, shape, target.fired.is_none());
        }
        self.guard(object, shape, &Event::Insert, &mut added)?;
        for part in &mut added {
            for (at, column) in shape.columns.iter().enumerate() {
                let value = &part.values[width + at];
                let is_replaced = resolves && column.takes_default() && !part.is_not_null(value);
                let stored =
                    if is_replaced { Value::default() } else { value.clone() }.stored_in(column);
                let is_random = random.contains(&at);
                part.values[width + at] =
                    Value { is_assigned: value.is_assigned, is_random, ..stored };
            }
            parts.push(Part { values: part.values[width..].to_vec(), ..part.clone() });
        }
        let older = parts.len() - added.len();
        if resolves {
            self.check_assigned(target, (&parts, older), upsert)?;
            self.resolve_conflicts(target, (&mut parts, older), columns, upsert)?;
            for (added, part) in added.iter_mut().rev().zip(parts.iter().rev()) {
                added.nodes.clone_from(&part.nodes);
            }
        } else if added.iter().any(|part| !part.nodes.is_empty()) {
            self.statement.rows.may_collide |= self.may_collide(shape, &parts);
        }
        let copied = self.copied_source(shape, &added);
        let noted = self.note_counter(object, copied, assigns);
        self.checked(noted)?;
        self.store(object, shape, parts);
        self.objects[object].is_filled = matches!(self.objects[object].kind, Kind::Table);
        self.objects[object].changes_rows |= self.is_direct();
        self.link_own_parents(object, shape)?;
        self.react(object, shape, &Event::Insert, &added)
    }

    /// The source whose every rowid these rows have, if there is one.
    fn copied_source(&self, shape: &Shape, added: &[Part]) -> Option<usize> {
        let [part] = added else { return None };
        let (root, id) =
            (part.root()?, part.values[shape.columns.len() + shape.rowid()?].rooted()?);
        let table = &self.sources[root].table;
        let is_rowid = table.key_kind != KeyKind::WithoutRowid && table.scan.terms[0].sql == id.sql;
        (is_rowid && part.is_exact && part.filter.is_empty()).then_some(root)
    }
}

/// Which rows of a part an `UPDATE` sets.
pub(super) enum Chosen {
    All,
    Where(Value),
}
