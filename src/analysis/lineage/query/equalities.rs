//! Finds the equalities among the conditions of a join, by which one of its tables is reached from the others.

use sqlite3_parser::ast::{Expr, Operator};

use super::super::model::{Binding, Collation, Link, Nulls, Part, Scope, Value};
use super::super::syntax::{conjuncts, row_value};
use super::join::{Item, Join};

/// The node of a row while it is being looked for.
pub(super) const CANDIDATE: usize = usize::MAX;

/// One of the ways in which a condition can be true.
enum Alternative<'a> {
    Conditions(Vec<&'a Expr<'a>>),
    /// The left side of an `IN` equals this member of its list.
    Member(&'a Expr<'a>, &'a Expr<'a>),
}

/// The most alternatives of a condition that are followed.
const ALTERNATIVES_MAX: usize = 4;

fn alternatives<'a>(condition: &'a Expr<'a>) -> Vec<Alternative<'a>> {
    match condition {
        Expr::Binary(left, Operator::Or, right) => {
            alternatives(left).into_iter().chain(alternatives(right)).collect()
        }
        Expr::Parenthesized(inner) if inner.len() == 1 => alternatives(&inner[0]),
        Expr::InList { lhs, not: false, rhs: Some(members) } if members.len() > 1 => {
            members.iter().map(|member| Alternative::Member(lhs, member)).collect()
        }
        _ => vec![Alternative::Conditions(conjuncts(Some(condition)))],
    }
}

impl<'a> Join<'a> {
    /// The conditions that hold for every row that item number `at` contributes.
    pub fn conditions_of(&self, at: usize) -> Vec<&'a Expr<'a>> {
        if self.items[at].is_outer {
            return self.items[at].on.clone();
        }
        let inner = self.items.iter().filter(|item| !item.is_outer).flat_map(|item| &item.on);
        inner.chain(&self.conditions).copied().collect()
    }

    /// How the rows of `part`, of item number `at`, are reached from what `scope` has bound: by one link, or by one for each
    /// side of an `OR`.
    pub fn links(&self, at: usize, part: &Part, scope: &Scope<'_>) -> Vec<Link> {
        let link = self.link(at, part, scope, None);
        let split = |condition: &'a Expr<'a>| {
            let all = Some(alternatives(condition))
                .filter(|all| (2..=ALTERNATIVES_MAX).contains(&all.len()))?;
            all.iter()
                .map(|one| Some(self.link(at, part, scope, Some(one))).filter(Link::has_keys))
                .collect()
        };
        let conditions = if link.has_keys() { Vec::new() } else { self.conditions_of(at) };
        conditions.into_iter().find_map(split).unwrap_or_else(|| vec![link])
    }

    fn link(
        &self,
        at: usize,
        part: &Part,
        scope: &Scope<'_>,
        chosen: Option<&Alternative<'a>>,
    ) -> Link {
        let mut scope = scope.clone();
        scope.bindings[at] = self.items[at]
            .bound(Some(part), |node| (node == 0 && part.root().is_some()).then_some(CANDIDATE));
        let (mut link, mut pairs) = (Link::default(), Vec::new());
        let mut conditions = self.conditions_of(at);
        match chosen {
            Some(Alternative::Conditions(more)) => conditions.extend(more),
            Some(Alternative::Member(left, member)) => {
                // A member has neither an affinity nor a collation.
                let mut member = Value { collation: Collation::None, ..scope.value(member) };
                member.lineage.iter_mut().for_each(|one| one.is_pure = false);
                pairs.push((scope.value(left), member, Nulls::Distinct));
            }
            None => {}
        }
        for condition in conditions {
            let lineage = scope.value(condition).lineage;
            if let Some(lineage) = lineage.filter(|one| one.node == Some(CANDIDATE) && one.is_safe)
            {
                link.filter.push(lineage.sql);
            } else if let Expr::Binary(left, sign @ (Operator::Equals | Operator::Is), right) =
                condition
            {
                let (left, right) = (row_value(left), row_value(right));
                let nulls = if *sign == Operator::Is { Nulls::Equal } else { Nulls::Distinct };
                let pair = |(left, right)| (scope.value(left), scope.value(right), nulls);
                if left.len() == right.len() {
                    pairs.extend(left.into_iter().zip(right).map(pair));
                }
            }
        }
        let holds = |(other, item): &(usize, &Item<'_>)| {
            *other == at || !item.is_outer && !self.items[at].is_outer
        };
        for (right, item) in self.items.iter().enumerate().filter(holds) {
            for name in &item.using {
                let value = |one: &Binding| Some(one.values[one.position(name)?].clone());
                let left = scope.bindings[self.first..right].iter().find_map(value);
                pairs.extend(
                    left.zip(value(&scope.bindings[right])).map(|(l, r)| (l, r, Nulls::Distinct)),
                );
            }
        }
        let is_sought =
            |value: &Value| value.lineage.as_ref().is_some_and(|one| one.node == Some(CANDIDATE));
        for (left, right, nulls) in &pairs {
            let (from, to) = if is_sought(left) { (right, left) } else { (left, right) };
            if is_sought(to) && !is_sought(from) {
                let collation = Collation::between(&left.collation, &right.collation);
                link.require(from, &to.moved(|_| Some(0)), collation, *nulls);
            }
        }
        if let Some(wanted) =
            self.wanted.as_ref().filter(|_| chosen.is_none() && link.is_indexable())
        {
            link.leading = wanted.trace(&self.conditions, &scope);
        }
        link
    }
}
