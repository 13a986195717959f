//! Finds the calls of a query that combine rows: aggregates and window functions.

use sqlite3_parser::ast::{Expr, FunctionTail, OneSelect, Over, ResultColumn, Window, WindowDef};

use super::super::syntax::{operands, unquoted};
use super::functions::Functions;

/// The expressions of a call's `FILTER` and `OVER`.
pub(crate) fn window_terms<'a>(tail: &'a FunctionTail<'a>) -> Vec<&'a Expr<'a>> {
    let window = match tail.over_clause {
        Some(Over::Window(window)) => terms_of_window(window),
        _ => Vec::new(),
    };
    tail.filter_clause.into_iter().chain(window).collect()
}

pub(crate) fn terms_of_window<'a>(window: &'a Window<'a>) -> Vec<&'a Expr<'a>> {
    let order = window.order_by.unwrap_or_default().iter().map(|term| &term.expr);
    window.partition_by.unwrap_or_default().iter().chain(order).collect()
}

/// The `PARTITION BY` of a window.
pub(crate) fn partition_terms<'a>(
    over: &'a Over<'a>,
    defined: &'a [WindowDef<'a>],
) -> &'a [Expr<'a>] {
    let name = match over {
        Over::Window(Window { base: Some(name), .. }) | Over::Name(name) => unquoted(name.0),
        Over::Window(window) => return window.partition_by.unwrap_or_default(),
    };
    let found = defined.iter().rfind(|one| unquoted(one.name.0) == name);
    found.and_then(|one| one.window.partition_by).unwrap_or_default()
}

/// The name of a call, its number of arguments, and its `FILTER` and `OVER`.
fn as_call<'e, 'a>(expr: &'e Expr<'a>) -> Option<(&'a str, usize, Option<&'e FunctionTail<'a>>)> {
    match expr {
        Expr::FunctionCall { name, args, filter_over, .. } => {
            Some((name.0, args.map_or(0, <[_]>::len), filter_over.as_ref()))
        }
        Expr::FunctionCallStar { name, filter_over } => Some((name.0, 0, filter_over.as_ref())),
        _ => None,
    }
}

/// The argument of `min(x)` or `max(x)`.
pub(crate) fn min_max_argument<'a>(expr: &'a Expr<'a>) -> Option<&'a Expr<'a>> {
    let Expr::FunctionCall { name, args: Some([argument]), filter_over: None, .. } = expr else {
        return None;
    };
    is_min_or_max(name.0).then_some(argument)
}

fn is_min_or_max(name: &str) -> bool {
    let name = unquoted(name);
    name == "min" || name == "max"
}

/// The calls of a query that combine rows.
#[derive(Default)]
pub(crate) struct Combining<'a> {
    pub has_aggregate: bool,
    pub extremes: usize,
    pub windows: Vec<&'a Over<'a>>,
}

impl Functions {
    /// Whether `expr` calls an aggregate function, and not over a window.
    pub fn is_aggregate_call(&self, expr: &Expr<'_>) -> bool {
        as_call(expr).is_some_and(|(name, count, tail)| {
            tail.is_none_or(|tail| tail.over_clause.is_none())
                && self.is_aggregate(&unquoted(name), count)
        })
    }

    /// The aggregates and windows in the result columns, the `HAVING` and the `order` of one arm.
    pub fn combining_calls<'a>(
        &self,
        arm: &'a OneSelect<'a>,
        order: &[&'a Expr<'a>],
    ) -> Combining<'a> {
        let mut found = Combining::default();
        if let OneSelect::Select { columns, having, .. } = arm {
            let columns = columns.iter().filter_map(|column| match column {
                ResultColumn::Expr(expr, _) => Some(expr),
                _ => None,
            });
            columns
                .chain(*having)
                .chain(order.iter().copied())
                .for_each(|one| self.collect_combining(one, &mut found));
        }
        found
    }

    /// Whether `expr` calls an aggregate or a window function, outside of its subqueries.
    pub fn combines_rows<'a>(&self, expr: &'a Expr<'a>) -> bool {
        let mut found = Combining::default();
        self.collect_combining(expr, &mut found);
        found.has_aggregate || !found.windows.is_empty()
    }

    fn collect_combining<'a>(&self, expr: &'a Expr<'a>, found: &mut Combining<'a>) {
        if let Some((.., Some(tail @ FunctionTail { over_clause: Some(over), .. }))) = as_call(expr)
        {
            found.windows.push(over);
            for one in window_terms(tail) {
                self.collect_combining(one, found);
            }
        }
        if self.is_aggregate_call(expr) {
            found.has_aggregate = true;
            found.extremes +=
                usize::from(as_call(expr).is_some_and(|(name, ..)| is_min_or_max(name)));
        }
        for one in operands(expr) {
            self.collect_combining(one, found);
        }
    }
}
