//! Finds by which equalities the tables of a `FROM` clause are reached from one row.

use sqlite3_parser::ast::{
    As, Expr, FromClause, Indexed, JoinConstraint, JoinOperator, JoinType, Operator, Select,
    SelectTable,
};

use super::super::error::{Opaque, TraceError};
use super::super::model::{Binding, Found, Link, Part, Relation, Relative, Scope, Value};
use super::super::syntax::{InnerJoin, conjuncts, unquoted};
use super::QueryTracer;
use super::leading::Wanted;
use super::subquery::Usage;
use crate::text::name::SqlName;

/// One table of a `FROM` clause.
#[derive(Clone)]
pub(crate) struct Item<'a> {
    pub alias: SqlName,
    pub relation: Relation,
    pub is_outer: bool,
    pub on: Vec<&'a Expr<'a>>,
    pub using: Vec<SqlName>,
    arguments: &'a [Expr<'a>],
    /// The columns that `*` leaves out.
    hidden: &'static [&'static str],
    /// Its query, if that refers to an outer one.
    correlated: Option<&'a Select<'a>>,
    /// The columns of outer queries that it reads, if it is a common table expression.
    outer_names: Vec<&'a Expr<'a>>,
}

impl Item<'_> {
    pub fn new(alias: SqlName, relation: Relation) -> Self {
        Self {
            alias,
            relation,
            is_outer: false,
            on: Vec::new(),
            using: Vec::new(),
            arguments: &[],
            hidden: &[],
            correlated: None,
            outer_names: Vec::new(),
        }
    }

    /// The rows for which a trigger fires. They have no alias, because their names begin with `old.` or `new.`.
    pub fn of_trigger_rows(rows: Relation) -> Self {
        Self::new(SqlName::default(), rows)
    }

    /// Whether each row of the join has a row of this table, which can then be its root.
    pub fn can_drive(&self) -> bool {
        !self.is_outer && self.arguments.is_empty()
    }

    /// Binds its column names to the values of `part`, whose nodes `node` renumbers. Without a part the values are unknown.
    pub fn bound(&self, part: Option<&Part>, node: impl Fn(usize) -> Option<usize>) -> Binding {
        let Relation { names, parts, object, has_rowid } = &self.relation;
        let unknown = |at: usize| Value {
            is_assigned: parts.iter().any(|part| part.values[at].is_assigned),
            is_random: parts.iter().any(|part| part.values[at].is_random),
            id_of: parts
                .iter()
                .map(|part| part.values[at].id_of)
                .reduce(|a, b| a.filter(|_| a == b))
                .flatten(),
            ..parts.first().map_or_else(Value::without_rows, |one| one.values[at].without_lineage())
        };
        let value = |at| {
            let value = part.map_or_else(|| unknown(at), |part| part.values[at].moved(&node));
            Value { collation: value.collation.outside(), ..value }
        };
        Binding {
            alias: self.alias.clone(),
            names: names.clone(),
            values: (0..names.len() + usize::from(*has_rowid)).map(value).collect(),
            merged: self.using.clone(),
            object: *object,
            relative: Relative::Other,
            hidden: self.hidden,
        }
    }
}

/// The tables of a query, and its `WHERE`.
pub(crate) struct Join<'a> {
    pub items: Vec<Item<'a>>,
    pub conditions: Vec<&'a Expr<'a>>,
    /// The aliases of its result columns, which hide the columns of outer queries from the conditions.
    pub aliases: Vec<SqlName>,
    /// The number of the first item of its `FROM`. The table of an `UPDATE` comes before that.
    pub first: usize,
    /// Set if it has one table, and needs only a few of the rows that meet its conditions.
    pub wanted: Option<Wanted<'a>>,
}

impl<'a> Join<'a> {
    pub fn new(items: Vec<Item<'a>>, condition: Option<&'a Expr<'a>>) -> Self {
        Self {
            items,
            conditions: conjuncts(condition),
            aliases: Vec::new(),
            first: 0,
            wanted: None,
        }
    }

    /// The join of two tables, whose rows are `relations`.
    pub fn of_inner(inner: &InnerJoin<'a>, relations: [Relation; 2]) -> Self {
        let tables = inner.tables.iter().zip(relations);
        let items = tables.map(|(table, rows)| Item::new(table.alias.clone(), rows)).collect();
        Self { conditions: inner.conditions.clone(), ..Self::new(items, None) }
    }
}

impl<'a> QueryTracer<'_, 'a> {
    /// The tables of a `FROM` clause.
    pub fn trace_from(
        &mut self,
        from: Option<&'a FromClause<'a>>,
    ) -> Result<Vec<Item<'a>>, TraceError> {
        let Some(FromClause { select: Some(first), joins, .. }) = from else {
            return Ok(Vec::new());
        };
        let mut items = vec![self.trace_item(first)?];
        for joined in joins.iter().flat_map(|joins| joins.iter()) {
            let mut item = self.trace_item(&joined.table)?;
            let kind = match joined.operator {
                JoinOperator::TypedJoin(Some(kind)) => kind,
                JoinOperator::TypedJoin(None) | JoinOperator::Comma => JoinType::INNER,
            };
            if kind.contains(JoinType::RIGHT) {
                let (false, [left], Some(JoinConstraint::On(on)), []) = (
                    kind.contains(JoinType::LEFT),
                    &mut items[..],
                    &joined.constraint,
                    item.arguments,
                ) else {
                    return Err(Opaque(
                        "it has a FULL JOIN, or a RIGHT JOIN that is not one of two tables with ON",
                    ));
                };
                (left.is_outer, left.on) = (true, conjuncts(Some(on)));
                items.push(item);
                continue;
            }
            item.is_outer = kind.contains(JoinType::LEFT);
            match &joined.constraint {
                Some(JoinConstraint::On(on)) => item.on = conjuncts(Some(on)),
                Some(JoinConstraint::Using(names)) => {
                    item.using = names.iter().map(|name| unquoted(name.0)).collect();
                }
                None if kind.contains(JoinType::NATURAL) => {
                    let earlier: Vec<&SqlName> =
                        items.iter().flat_map(|one| &one.relation.names).collect();
                    item.using.clone_from(&item.relation.names);
                    item.using.retain(|name| !name.is_empty() && earlier.contains(&name));
                }
                None => {}
            }
            items.push(item);
        }
        Ok(items)
    }

    fn trace_item(&mut self, table: &'a SelectTable<'a>) -> Result<Item<'a>, TraceError> {
        let alias = |alias: &Option<As<'_>>, name: &str| match alias {
            Some(As::As(alias) | As::Elided(alias)) => unquoted(alias.0),
            None => unquoted(name),
        };
        match table {
            SelectTable::Table(_, _, Some(Indexed::IndexedBy(_))) => {
                Err(Opaque("it has INDEXED BY"))
            }
            SelectTable::Table(name, named, _) => {
                let unresolved = self.statement.unresolved.len();
                let item = Item::new(alias(named, name.name.0), self.trace_name(name)?);
                Ok(Item { outer_names: self.statement.unresolved[unresolved..].to_vec(), ..item })
            }
            SelectTable::Select(select, named) => {
                let unresolved = self.statement.unresolved.len();
                let item = Item::new(alias(named, "(subquery)"), self.trace_select(select)?);
                Ok(Item {
                    correlated: (self.statement.unresolved.len() != unresolved).then_some(*select),
                    ..item
                })
            }
            SelectTable::TableCall(name, arguments, named) => {
                let function = unquoted(name.name.0).to_ascii_lowercase();
                if !["json_each", "json_tree", "jsonb_each", "jsonb_tree"]
                    .contains(&function.as_str())
                {
                    return Err(Opaque("it calls a table-valued function"));
                }
                let names = ["key", "value", "type", "atom", "id", "parent", "fullkey", "path"];
                let part =
                    Part { values: vec![Value::default(); names.len() + 1], ..Part::default() };
                let relation = Relation::new(names.map(SqlName::from).to_vec(), vec![part]);
                let item =
                    Item::new(alias(named, name.name.0), Relation { has_rowid: true, ..relation });
                Ok(Item {
                    arguments: arguments.unwrap_or_default(),
                    hidden: &["json", "root"],
                    ..item
                })
            }
            SelectTable::Sub(..) => Err(Opaque("it has a join in parentheses")),
        }
    }

    /// Makes `part` depend on the rows that join its own, and returns the names that the join brings into scope.
    ///
    /// `part` has the rows of item number `driver`, whose conditions then narrow it. Without a driver it has the rows of the
    /// `outer` query.
    pub fn link_join<'s>(
        &mut self,
        join: &Join<'a>,
        driver: Option<usize>,
        part: &mut Part,
        outer: Option<&'s Scope<'s>>,
    ) -> Result<Scope<'s>, TraceError> {
        let bindings = join.items.iter().map(|item| item.bound(None, Some)).collect();
        let aliases = join.aliases.iter().map(|name| (name.clone(), Value::default())).collect();
        let has_usual_like = self.statement.has_usual_like;
        let (mut scope, mut groups) =
            (Scope { aliases, outer, has_usual_like, ..self.catalog.scope(bindings) }, Vec::new());
        if let Some(at) = driver {
            let is_inner = self.statement.order.is_setting();
            let relative = if is_inner { Relative::Other } else { Relative::Own };
            scope.bindings[at] = Binding { relative, ..join.items[at].bound(Some(part), Some) };
            scope.conditions = narrow_driver(join, at, &scope, part);
        }
        let mut unbound = Vec::new();
        for (at, item) in join.items.iter().enumerate().filter(|(at, _)| Some(*at) != driver) {
            for name in &item.outer_names {
                if let Some(Found::Column(binding, at)) =
                    outer.and_then(|outer| outer.resolve(name)?)
                {
                    self.note_read(binding, at)?;
                }
            }
            match item.correlated.zip(outer) {
                Some((select, outer)) => drop(self.link_subquery(select, outer, part)?),
                None => unbound.push(at),
            }
        }
        while !unbound.is_empty() {
            let links = |at: usize| -> Vec<(&Part, Link)> {
                let linked =
                    |one| join.links(at, one, &scope).into_iter().map(move |link| (one, link));
                join.items[at].relation.parts.iter().flat_map(linked).collect()
            };
            let next =
                unbound.iter().position(|at| links(*at).iter().any(|(_, link)| link.has_keys()));
            let is_reached = |at: &usize| self.is_reached_by_id(join, *at, &scope, &unbound);
            if let Some(place) = unbound.iter().position(is_reached).filter(|_| next.is_none()) {
                let parts = &join.items[unbound.remove(place)].relation.parts;
                self.volatility.share_values_of(parts);
                continue;
            }
            let at = unbound.remove(next.unwrap_or(0));
            let (item, links) = (&join.items[at], links(at));
            let places = self.link_parts(part, &links)?;
            if let ([only], [places]) = (&item.relation.parts[..], &places[..]) {
                let mut binding = item.bound(Some(only), |node| Some(places[node]));
                if item.is_outer {
                    binding.values = binding.values.into_iter().map(Value::or_missing).collect();
                }
                if links[0].1.is_group() && outer.is_some_and(Scope::has_own_row) {
                    if places[0] == 0 {
                        binding.relative = Relative::Own;
                    } else {
                        groups.push(at);
                    }
                }
                scope.bindings[at] = binding;
            }
        }
        self.trace_conditions(join, &scope, part)?;
        // Not earlier: the conditions that find a group must not read what is being set.
        for at in groups {
            scope.bindings[at].relative = Relative::Group;
        }
        scope.aliases.clear();
        Ok(scope)
    }

    /// Whether item number `at` is joined by a unique id that was read from the same table. The part that has this id reaches
    /// that row already. The `unbound` items are not reached yet, so their ids do not count.
    fn is_reached_by_id(
        &self,
        join: &Join<'_>,
        at: usize,
        scope: &Scope<'_>,
        unbound: &[usize],
    ) -> bool {
        let leads_back = |own: &Expr<'_>, other: &Expr<'_>| {
            let object = join.items[at].relation.object?;
            let id = self.catalog.unique_id(object, scope.column_of(at, own)?)?;
            let Found::Column(binding, column) = scope.resolve(other)?? else { return None };
            let Value { id_of, collation, .. } = &binding.values[column];
            let is_bound = unbound.iter().all(|item| scope.column_of(*item, other).is_none());
            Some(is_bound && *id_of == Some(id) && collation.name() == "BINARY")
        };
        join.conditions_of(at).into_iter().any(|condition| {
            let Expr::Binary(left, Operator::Equals, right) = condition else { return false };
            leads_back(left, right) == Some(true) || leads_back(right, left) == Some(true)
        })
    }

    /// Notes the columns that the conditions of a join read, and makes `part` depend on their subqueries.
    fn trace_conditions(
        &mut self,
        join: &Join<'a>,
        scope: &Scope<'_>,
        part: &mut Part,
    ) -> Result<(), TraceError> {
        for (at, item) in join.items.iter().enumerate() {
            let joined = &scope.bindings[join.first.min(at)..=at];
            for (name, binding) in
                item.using.iter().flat_map(|name| joined.iter().map(move |one| (name, one)))
            {
                binding.position(name).map(|at| self.note_read(binding, at)).transpose()?;
            }
            item.arguments
                .iter()
                .try_for_each(|one| self.link_expression(one, scope, part, Usage::Value))?;
            item.on
                .iter()
                .try_for_each(|one| self.link_expression(one, scope, part, Usage::Condition))?;
        }
        join.conditions
            .iter()
            .try_for_each(|one| self.link_expression(one, scope, part, Usage::Condition))
    }

    /// Makes `part` depend on other parts, each by its link. Returns, for each of those, the new numbers of its nodes.
    pub(super) fn link_parts(
        &mut self,
        part: &mut Part,
        links: &[(&Part, Link)],
    ) -> Result<Vec<Vec<usize>>, TraceError> {
        let mut all = Vec::new();
        for (other, link) in links {
            let places = part.depend_on(&self.catalog.sources, other, link)?;
            if part.root().is_none() || places.first() != Some(&0) || !other.alike.is_empty() {
                self.volatility.shared.extend(&other.volatile);
            }
            all.push(places);
        }
        Ok(all)
    }
}

/// Adds the safe conditions on the driving item number `at` to the filter of its `part`. Returns all known conditions on
/// its root.
fn narrow_driver(join: &Join<'_>, at: usize, scope: &Scope<'_>, part: &mut Part) -> Vec<String> {
    let mut others = Vec::new();
    part.is_exact &= join.items.len() == 1;
    for condition in join.conditions_of(at) {
        match scope.value(condition).rooted().filter(|_| part.root().is_some()) {
            Some(lineage) if lineage.is_safe => {
                // The row of a group may have the values of another witness, which fails the condition.
                part.is_exact &= part.nodes.len() == 1;
                part.filter.push(lineage.sql.clone());
            }
            lineage => {
                part.is_exact = false;
                others.extend(lineage.map(|lineage| lineage.sql.clone()));
            }
        }
    }
    [part.filter.clone(), others].concat()
}
