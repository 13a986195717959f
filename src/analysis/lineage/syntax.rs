//! Small questions about a syntax tree. They need neither the schema nor any lineage.

use sqlite3_parser::ast::fmt::ToTokens;
use sqlite3_parser::ast::{
    As, CompoundOperator, Expr, FromClause, JoinConstraint, JoinOperator, JoinType, Literal,
    OneSelect, Operator, QualifiedName, ResolveType, ResultColumn, Select, SelectTable, Set,
    Upsert, UpsertDo,
};

use crate::text::name::SqlName;

pub(crate) use crate::text::lexer::unquoted;

/// The text of a syntax tree.
pub(crate) fn sql_of(tree: &impl ToTokens) -> String {
    std::fmt::from_fn(|formatter| tree.to_fmt(formatter)).to_string()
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

/// For each column of an assignment, whether its value [names NULL](names_null).
pub(crate) fn empties_columns<'a>(set: &'a Set<'a>) -> impl Iterator<Item = bool> {
    let values = row_value(&set.expr);
    (0..set.col_names.len()).map(move |at| values.get(at).is_some_and(|one| names_null(one)))
}

/// Whether NULL is one of the results that `expr` chooses from. A value that is merely computed from a NULL does not count.
fn names_null(expr: &Expr<'_>) -> bool {
    let is = |name: &str, other: &str| unquoted(name) == other;
    match expr {
        Expr::Literal(Literal::Null) => true,
        Expr::Case { when_then_pairs, else_expr, .. } => {
            else_expr.is_none_or(names_null)
                || when_then_pairs.iter().any(|(_, then)| names_null(then))
        }
        Expr::FunctionCall { name, .. } if is(name.0, "iif") || is(name.0, "if") => {
            let arguments = operands(expr);
            let (pairs, otherwise) = arguments.as_chunks::<2>();
            otherwise.iter().all(|one| names_null(one))
                || pairs.iter().any(|[_, then]| names_null(then))
        }
        Expr::FunctionCall { name, .. } => is(name.0, "nullif"),
        Expr::Cast { .. } | Expr::Collate(..) | Expr::Parenthesized(_) => {
            operands(expr).into_iter().any(names_null)
        }
        _ => false,
    }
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
pub(crate) fn column_name(expr: &Expr<'_>) -> SqlName {
    match expr {
        Expr::Id(id) => unquoted(id.0),
        Expr::Name(name) | Expr::Qualified(_, name) | Expr::DoublyQualified(.., name) => {
            unquoted(name.0)
        }
        Expr::Parenthesized(inner) if inner.len() == 1 => column_name(&inner[0]),
        Expr::Collate(inner, _) => column_name(inner),
        _ => SqlName::default(),
    }
}

/// The aliases of the result columns of an arm.
pub(crate) fn aliases(columns: &[ResultColumn<'_>]) -> Vec<SqlName> {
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

/// A table, a view or a common table expression in a `FROM` clause.
pub(crate) struct NamedTable<'a> {
    pub name: &'a QualifiedName<'a>,
    pub alias: SqlName,
}

impl<'a> NamedTable<'a> {
    /// The tables of a clause that has no subquery, function or `INDEXED BY`.
    pub fn all_of(from: &'a FromClause<'a>) -> Option<Vec<Self>> {
        let joined = from.joins.iter().flatten().map(|one| &one.table);
        let named = |table: &'a SelectTable<'a>| {
            let SelectTable::Table(name, alias, None) = table else { return None };
            let alias = alias.as_ref().map_or(&name.name, |(As::As(one) | As::Elided(one))| one);
            Some(Self { name, alias: unquoted(alias.0) })
        };
        from.select.into_iter().chain(joined).map(named).collect()
    }

    /// Whether it is `name`, without a schema.
    pub fn is(&self, name: &str) -> bool {
        self.name.db_name.is_none() && unquoted(self.name.name.0) == name
    }

    /// Whether `expr` is `column`, alone or after this table's alias.
    pub fn has_column(&self, expr: &Expr<'_>, column: &str) -> bool {
        let is_own = match expr {
            Expr::Qualified(table, _) => unquoted(table.0) == self.alias,
            _ => matches!(expr, Expr::Id(_) | Expr::Name(_)),
        };
        is_own && column_name(expr) == column
    }
}

/// The tables of an arm that has only inner joins without `USING`, and the terms of its `ON` and `WHERE`.
pub(crate) struct InnerJoin<'a> {
    pub tables: Vec<NamedTable<'a>>,
    pub conditions: Vec<&'a Expr<'a>>,
}

impl<'a> InnerJoin<'a> {
    pub fn of(arm: &'a OneSelect<'a>) -> Option<Self> {
        let OneSelect::Select { from, where_clause, .. } = arm else { return None };
        let mut conditions = conjuncts(*where_clause);
        for joined in from.iter().flat_map(|from| from.joins.iter().flatten()) {
            if let JoinOperator::TypedJoin(Some(kind)) = joined.operator
                && !(JoinType::INNER | JoinType::CROSS).contains(kind)
            {
                return None;
            }
            match &joined.constraint {
                Some(JoinConstraint::On(on)) => conditions.extend(conjuncts(Some(on))),
                Some(JoinConstraint::Using(_)) => return None,
                None => {}
            }
        }
        let tables = from.as_ref().map_or(Some(Vec::new()), NamedTable::all_of)?;
        Some(Self { tables, conditions })
    }
}

/// The arms of `seed UNION ALL step`, if the query has no other clause.
pub(crate) fn seed_and_step<'a>(select: &'a Select<'a>) -> Option<[&'a OneSelect<'a>; 2]> {
    let [step] = &select.body.compounds.as_ref()?[..] else { return None };
    let is_bare = select.with.is_none() && select.order_by.is_none() && select.limit.is_none();
    let keeps_duplicates = step.operator == CompoundOperator::UnionAll
        && matches!(step.select, OneSelect::Select { distinctness: None, .. });
    (is_bare && keeps_duplicates).then_some([&select.body.select, &step.select])
}
