//! Small questions about a syntax tree. They need neither the schema nor any lineage.

use sqlite3_parser::ast::{
    As, Expr, OneSelect, Operator, ResolveType, ResultColumn, Select, Upsert, UpsertDo,
};

/// A name without its quotes.
pub(crate) fn unquoted(name: &str) -> String {
    let inner = name.get(1..name.len().saturating_sub(1)).unwrap_or_default();
    match name.chars().next() {
        Some('[') => inner.to_owned(),
        Some(quote @ ('"' | '`' | '\'')) => {
            inner.replace(&format!("{quote}{quote}"), &quote.to_string())
        }
        _ => name.to_owned(),
    }
}

/// The expressions that `expr` is made of, outside of subqueries and windows.
pub(crate) fn operands<'e, 'a>(expr: &'e Expr<'a>) -> Vec<&'e Expr<'a>> {
    match expr {
        Expr::Between { lhs, start, end, .. } => vec![*lhs, *start, *end],
        Expr::Binary(left, _, right) => vec![*left, *right],
        Expr::Case { base, when_then_pairs, else_expr } => {
            let pairs = when_then_pairs.iter().flat_map(|(when, then)| [when, then]);
            base.iter().copied().chain(pairs).chain(*else_expr).collect()
        }
        Expr::Cast { expr: one, .. }
        | Expr::Collate(one, _)
        | Expr::InSelect { lhs: one, .. }
        | Expr::InTable { lhs: one, .. }
        | Expr::IsNull(one)
        | Expr::NotNull(one)
        | Expr::Unary(_, one) => vec![*one],
        Expr::FunctionCall { args, .. } => args.iter().flat_map(|args| args.iter()).collect(),
        Expr::InList { lhs, rhs, .. } => {
            std::iter::once(*lhs).chain(rhs.iter().flat_map(|list| list.iter())).collect()
        }
        Expr::Like { lhs, rhs, escape, .. } => [*lhs, *rhs].into_iter().chain(*escape).collect(),
        Expr::Parenthesized(all) => all.iter().collect(),
        Expr::Raise(_, message) => message.iter().copied().collect(),
        _ => Vec::new(),
    }
}

/// The terms that `AND` joins.
pub(crate) fn conjuncts<'a>(expr: Option<&'a Expr<'a>>) -> Vec<&'a Expr<'a>> {
    match expr {
        None => Vec::new(),
        Some(Expr::Binary(left, Operator::And, right)) => {
            [conjuncts(Some(left)), conjuncts(Some(right))].concat()
        }
        Some(Expr::Parenthesized(inner)) if inner.len() == 1 => conjuncts(Some(&inner[0])),
        Some(expr) => vec![expr],
    }
}

/// The values of a row value, or the one of another expression.
pub(crate) fn row_value<'a>(expr: &'a Expr<'a>) -> Vec<&'a Expr<'a>> {
    if let Expr::Parenthesized(all) = expr { all.iter().collect() } else { vec![expr] }
}

pub(crate) fn arms<'a>(select: &'a Select<'a>) -> impl Iterator<Item = &'a OneSelect<'a>> {
    let later = select.body.compounds.iter().flat_map(|all| all.iter()).map(|one| &one.select);
    std::iter::once(&select.body.select).chain(later)
}

pub(crate) fn order_terms<'a>(select: &'a Select<'a>) -> Vec<&'a Expr<'a>> {
    let terms = select.order_by.filter(|_| select.body.compounds.is_none());
    terms.unwrap_or_default().iter().map(|term| &term.expr).collect()
}

/// The name of a result column without an alias; empty if it has only its text.
pub(crate) fn column_name(expr: &Expr<'_>) -> String {
    match expr {
        Expr::Id(id) => unquoted(id.0),
        Expr::Name(name) | Expr::Qualified(_, name) | Expr::DoublyQualified(.., name) => {
            unquoted(name.0)
        }
        Expr::Parenthesized(inner) if inner.len() == 1 => column_name(&inner[0]),
        Expr::Collate(inner, _) => column_name(inner),
        _ => String::new(),
    }
}

/// The aliases of the result columns of an arm.
pub(crate) fn aliases(columns: &[ResultColumn<'_>]) -> Vec<String> {
    let alias = |column: &ResultColumn<'_>| match column {
        ResultColumn::Expr(_, Some(As::As(name) | As::Elided(name))) => Some(unquoted(name.0)),
        _ => None,
    };
    columns.iter().filter_map(alias).collect()
}

/// Whether a conflict clause lets its statement continue.
pub(crate) fn resolves(clause: ResolveType) -> bool {
    matches!(clause, ResolveType::Ignore | ResolveType::Replace)
}

/// Whether an upsert only leaves rows out.
pub(crate) fn ignores(upsert: &Upsert<'_>) -> bool {
    upsert.next.is_none() && matches!(upsert.do_clause, UpsertDo::Nothing)
}
