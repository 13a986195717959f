//! Finds the equalities among the conditions of a join, by which one of its tables is reached from the others.

use sqlite3_parser::ast::{Expr, Operator};

use super::super::model::{Binding, Collation, Link, Nulls, Part, Scope, Value};
use super::super::syntax::{conjuncts, row_value};
use super::join::{Item, Join};

/// The node of a row while it is being looked for. The other nodes of its part count down from here.
pub(super) const CANDIDATE: usize = usize::MAX;

/// Whether `value` belongs to the part that is being looked for.
pub(super) fn is_sought(value: &Value) -> bool {
    value.lineage.as_ref().and_then(|lineage| lineage.node).is_some_and(|node| node > CANDIDATE / 2)
}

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
        scope.bindings[at] =
            self.items[at].bound(Some(part), |node| part.root().map(|_| CANDIDATE - node));
        let (mut link, mut pairs) = (Link::default(), Vec::new());
        let mut conditions = self.conditions_of(at);
        match chosen {
            Some(Alternative::Conditions(more)) => conditions.extend(more),
            Some(Alternative::Member(left, member)) => {
                // A member has neither an affinity nor a collation.
                let mut member = Value { collation: Collation::None, ..scope.value(member) };
                if let Some(lineage) = &mut member.lineage {
                    (lineage.is_pure, lineage.has_numeric_affinity) = (false, Some(false));
                }
                pairs.push((scope.value(left), member, Nulls::Distinct));
            }
            None => {}
        }
        let mut guards = part.filter.clone();
        for condition in conditions {
            let lineage = scope.value(condition).lineage.filter(|one| one.node == Some(CANDIDATE));
            guards.extend(lineage.as_ref().map(|lineage| lineage.sql.clone()));
            if let Some(lineage) = lineage.filter(|lineage| lineage.is_safe) {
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
        for (left, right, nulls) in &pairs {
            let (from, to) = if is_sought(left) { (right, left) } else { (left, right) };
            if is_sought(to) && !is_sought(from) {
                let collation = Collation::between(&left.collation, &right.collation);
                let (mut from, mut to) = (from.clone(), to.moved(|node| Some(CANDIDATE - node)));
                let [own, sought] =
                    [&from, &to].map(|side| side.lineage.as_ref().map(|lineage| &lineage.sql));
                // The two sides of a group must stay the same expression.
                if *nulls == Nulls::Distinct && own != sought {
                    from = scope.guard(&from);
                    to = Scope { conditions: guards.clone(), ..Scope::default() }.guard(&to);
                }
                link.narrow(&from, &to, collation, *nulls);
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
