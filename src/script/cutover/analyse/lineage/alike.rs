//! Rows that any one of many source rows gives, as those of `SELECT DISTINCT city` do.
//!
//! A slice needs only one witness of such a row, and a write matters only if it adds the first or removes the last. So a
//! city with a million people costs no more than a city with one.

use sqlite3_parser::ast::Expr;

use super::join::Join;
use super::part::{Anchor, Key, Node, Part, Reach};
use super::scope::{ROWID, SAFE_TEXT, Scope, operands};
use super::value::{Class, Lineage, Value};
use super::{Sources, Tracer};
use crate::migration::script::tokens::Tokens;

impl Part {
    /// Notes that the rows with the same `values` become one row, which has nothing else from their witnesses.
    pub fn merge_equal(&mut self, sources: &Sources, values: &[Value]) {
        if let Some(alike) = self.merged_by(sources, values).filter(|_| self.is_plain()) {
            self.alike = alike;
        }
    }

    /// Whether each row that meets its filter gives a row, whatever the other rows are.
    fn is_plain(&self) -> bool {
        self.is_exact && self.nodes.len() == 1
    }

    /// The expressions that decide whether the `values` of two rows are equal, if several witnesses can agree in them.
    fn merged_by(&self, sources: &Sources, values: &[Value]) -> Option<Vec<String>> {
        // Values that are equal must also be identical, unlike 1 and 1.0.
        let exact = |value: &Value| {
            let lineage = value.rooted()?;
            let is_exact = matches!(lineage.class, Class::Text | Class::Number)
                && value.collation.name() == "BINARY";
            (lineage.node.is_none() || is_exact).then(|| lineage.clone())
        };
        let all: Vec<_> = values.iter().map(exact).collect::<Option<_>>()?;
        let varying = all.into_iter().filter(|one| one.node.is_some());
        let alike: Vec<String> = varying.map(|one| one.sql).collect();
        (!sources[self.root()?].is_named_by(&alike)).then_some(alike)
    }

    /// Whether all witnesses that `keys` find give the same rows, and an index can find one of them.
    pub fn needs_one_witness(&self, keys: &[Key]) -> bool {
        let is_fixed = |sql: &String| {
            keys.iter().any(|key| key.to == *sql && key.collation == "BINARY" && key.is_safe)
        };
        !self.alike.is_empty() && self.alike.iter().all(is_fixed)
    }

    /// The anchor of `node`, if its own row is the one witness that the node needs, or else there is none.
    pub(super) fn own_witness(&self, node: &Node) -> Option<usize> {
        let (Anchor::Node(at), Reach::One) = (node.anchor, node.reach) else { return None };
        let anchor = &self.nodes[at];
        let met = if anchor.anchor == Anchor::Root { &self.filter } else { &anchor.filter };
        let is_decided = |sql: &String| met.contains(sql) || is_decided_by(sql, &node.keys);
        (anchor.source == node.source
            && node.keys.iter().all(|key| key.from == key.to)
            && node.filter.iter().all(is_decided))
        .then_some(at)
    }
}

impl<'a> Tracer<'a> {
    /// As [`Part::merge_equal`], for the `part` that a query of one table makes of the rows `before`. Its conditions may
    /// leave out any rows, as long as they treat those with the same `values` alike.
    pub(super) fn merge_selected(
        &mut self,
        (join, scope): (&Join<'a>, &Scope<'_>),
        (before, part): (&Part, &mut Part),
        values: &[Value],
    ) {
        let is_plain = join.items.len() == 1 && before.is_plain() && !self.statement.is_volatile;
        let Some(alike) = part.merged_by(&self.sources, values).filter(|_| is_plain) else {
            return;
        };
        let is_filter = |one: &Lineage| part.filter.contains(&one.sql);
        if join.conditions.iter().all(|condition| {
            scope.value(condition).rooted().is_some_and(is_filter)
                || self.only_reads(condition, (scope, before), &alike)
        }) {
            part.alike = alike;
        }
    }

    /// Whether `expr` reads the row of `part`, which `scope` has bound, only through the expressions `alike`.
    fn only_reads(
        &mut self,
        expr: &'a Expr<'a>,
        (scope, part): (&Scope<'_>, &Part),
        alike: &[String],
    ) -> bool {
        let is_known = |value: &Value| {
            value.rooted().is_some_and(|one| is_function_of(&one.sql, alike.iter()))
        };
        if is_known(&scope.value(expr)) {
            return true;
        }
        let is_inner_known = match expr {
            Expr::Exists(select) | Expr::Subquery(select) | Expr::InSelect { rhs: select, .. } => {
                // Tracing refuses to read an assigned id, so the other columns pass for such ids.
                let mut masked = Scope { aliases: Vec::new(), ..scope.clone() };
                for value in &mut masked.bindings[0].values {
                    value.is_assigned = !is_known(value);
                }
                let (ids_of, unresolved) = (self.statement.ids_of, self.unresolved.len());
                let is_traced = self.look_up(select, &masked, &mut part.clone()).is_ok();
                let is_resolved = self.unresolved.split_off(unresolved).is_empty();
                self.statement.ids_of = ids_of;
                is_traced && is_resolved
            }
            _ => scope.resolve(expr).is_none(),
        };
        is_inner_known
            && operands(expr).into_iter().all(|one| self.only_reads(one, (scope, part), alike))
    }
}

/// The values by which a query without aggregates merges rows, if it selects nothing else from them. `terms` are those of its
/// `GROUP BY`.
pub(super) fn merged_values<'v>(
    (columns, terms): (&'v [Value], &'v [Value]),
    is_distinct: bool,
) -> Option<&'v [Value]> {
    let is_term = |value: &Value| {
        value.rooted().is_some_and(|one| {
            one.node.is_none() || terms.iter().any(|term| term.rooted() == Some(one))
        })
    };
    if terms.is_empty() {
        is_distinct.then_some(columns)
    } else {
        columns.iter().all(is_term).then_some(terms)
    }
}

/// Whether `condition` is the same for all rows that `keys` match with one another.
fn is_decided_by(condition: &str, keys: &[Key]) -> bool {
    let mut arguments = keys
        .iter()
        .filter(|key| !key.is_null_equal)
        .flat_map(|key| std::iter::successors(Some(key.to.as_str()), |sql| text_argument(sql)));
    if arguments.any(|sql| condition == format!("({sql} IS NOT NULL)")) {
        return true;
    }
    is_function_of(
        condition,
        keys.iter().filter(|key| key.collation == "BINARY").map(|key| &key.to),
    )
}

/// Whether the lineage `sql` reads its row only through `expressions`.
fn is_function_of<'e>(sql: &str, expressions: impl Iterator<Item = &'e String>) -> bool {
    let rest = expressions.fold(sql.to_owned(), |rest, one| rest.replace(one, " 0 "));
    Tokens::new(&rest).is_ok_and(|tokens| {
        let is_column = |at: usize| {
            let word = tokens.word(at);
            word.starts_with('"') && !tokens.is(at + 1, "(") || ROWID.contains(&word)
        };
        !tokens.all().any(is_column)
    })
}

/// The arguments of a lineage that trims a text or changes its case. It is NULL if one of them is.
pub(super) fn text_argument(sql: &str) -> Option<&str> {
    let (name, rest) = sql.strip_prefix('"')?.split_once("\"(")?;
    rest.strip_suffix(')').filter(|_| SAFE_TEXT.split(' ').any(|one| one == name))
}
