//! Recognises the expressions and queries that only copy columns.

use std::collections::BTreeSet;

use super::{Column, Flow, Relation, Rows, Value};
use crate::migration::script::ParsedSql;
use crate::text::clauses::Body;
use crate::text::select::{ColumnName, Select, parse_call, split_list, unwrap_parentheses};
use crate::text::tokens::Tokens;

const AGGREGATES: &str = "avg count group_concat json_group_array json_group_object \
    jsonb_group_array jsonb_group_object max median min string_agg sum total";

/// Every token of `sql` as a name in lower case.
pub(super) fn names(sql: &ParsedSql) -> BTreeSet<String> {
    sql.names().map(|name| name.to_ascii_lowercase()).collect()
}

/// Whether a statement that writes rows may read more than one row for each of them.
pub(super) fn combines_rows(sql: &ParsedSql) -> bool {
    let joins = match &sql.clauses().body {
        Body::Update { from, .. } => from.is_some(),
        Body::Insert { select, .. } => Select::parse_first(select).is_none_or(|first| {
            // A join in parentheses is one source.
            first.sources.len() > 1 || first.from.starts_with('(')
        }),
        Body::Delete(_) | Body::Values => false,
    };
    let tokens = sql.tokens();
    let reads_others = |at: usize| {
        tokens.calls_any(at, AGGREGATES) || tokens.is(at, "in") && !tokens.is(at + 1, "(")
    };

    joins
        || sql.has_subquery()
        || sql.clauses().conflict.is_some()
        || sql.has_any("join distinct group over limit union except intersect conflict indexed")
        || tokens.all().any(reads_others)
}

/// The value of `SET column = value WHERE condition`, if that copies or fills a column.
pub(super) fn assigned_value(
    table: &Relation,
    column: &str,
    value: &str,
    condition: Option<&str>,
) -> Option<Value> {
    match condition {
        None => plain_value(value, &|name| table.value(&name.name)),
        Some(_) => filled(table.value(column)?, value),
    }
}

/// The value of a literal, of `column`, of `lower(column)` and the like, or of `coalesce(column, literal)`.
fn plain_value<'v>(
    expression: &str,
    value_of: &dyn Fn(&ColumnName) -> Option<&'v Value>,
) -> Option<Value> {
    let column = |sql: &str| value_of(&ColumnName::parse(sql)?);
    let Some((function, arguments)) = parse_call(expression) else {
        return column(expression).cloned().or_else(|| literal(expression).map(Value::Constant));
    };
    match (function.as_str(), &split_list(arguments)[..]) {
        ("coalesce" | "ifnull", [first, second]) => filled(column(first)?, second),
        ("lower" | "upper" | "trim" | "ltrim" | "rtrim", [only]) => match column(only)? {
            Value::Copy(source) => Some(Value::Normalised(source.clone(), function)),
            _ => None,
        },
        _ => None,
    }
}

fn literal(expression: &str) -> Option<String> {
    let tokens = Tokens::new(unwrap_parentheses(expression)).ok()?;
    let is_literal = tokens.is_literal(0) || tokens.is_any(0, "true false null");
    (tokens.all().len() == 1 && is_literal).then(|| tokens.word(0).to_owned())
}

fn filled(value: &Value, expression: &str) -> Option<Value> {
    match (value, literal(expression)?) {
        (Value::Copy(source), literal) => Some(Value::Filled(source.clone(), literal)),
        (Value::Filled(_, earlier), literal) if *earlier == literal => Some(value.clone()),
        _ => None,
    }
}

impl Flow {
    /// The result of a query. It lacks the columns from the first `*` that is not understood.
    pub(super) fn select(&self, sql: &ParsedSql) -> Relation {
        self.compound(sql, sql)
    }

    /// The result of a `query` in the statement `sql`.
    fn compound(&self, sql: &ParsedSql, query: &str) -> Relation {
        let Ok(tokens) = Tokens::new(query) else { return Relation::default() };
        let span = tokens.all();
        let Some(first) = tokens.find(span.clone(), "select") else { return Relation::default() };
        if tokens.is(span.start, "with") {
            let mut scope = self.clone();
            for item in tokens.items(tokens.skip(span.start + 1, "recursive")..first) {
                let open = tokens.find(item.clone(), "(").filter(|at| tokens.is_subquery(*at));
                let result = open.map(|open| scope.compound(sql, tokens.text(tokens.inside(open))));
                let name = tokens.name(item.start).to_ascii_lowercase();
                scope.tables.insert(name, result.unwrap_or_default());
            }
            return scope.compound(sql, tokens.text(first..span.end));
        }

        let end_of = |at| tokens.find(at..span.end, "union except intersect").unwrap_or(span.end);
        let mut result = self.simple(sql, tokens.text(first..end_of(first)));
        for at in tokens.outer(end_of(first)..span.end) {
            result.rows = if result.rows == Rows::Distinct { Rows::Distinct } else { Rows::Other };
            if tokens.is(at, "select") {
                let other = self.simple(sql, tokens.text(at..end_of(at)));
                result.columns.truncate(other.columns.len());
                for (own, other) in result.columns.iter_mut().zip(&other.columns) {
                    own.value.merge(&other.value);
                }
            }
        }
        result
    }

    fn simple(&self, sql: &ParsedSql, query: &str) -> Relation {
        let Some(select) = Select::parse_first(query) else { return Relation::default() };
        let (first, is_joined) = (select.sources.first(), select.sources.len() > 1);
        let source = first.and_then(|first| match &first.subquery {
            Some(query) => Some(self.compound(sql, query)),
            None => self.table(&first.name).cloned(),
        });
        let source = source.unwrap_or_default();
        let is_own = |name: &ColumnName| name.fits(first.map_or("", |first| &first.alias));

        let mut columns = Vec::new();
        for output in select.outputs() {
            if let Some(star) = output.star() {
                let known = source.columns.iter().filter(|_| is_own(&star));
                columns.extend(known.map(|column| Column::new(&column.name, column.value.clone())));
                let has_more = !is_own(&star) || star.qualifier.is_none() && is_joined;
                if has_more || source.columns.is_empty() {
                    break;
                }
                continue;
            }
            let value_of = |name: &ColumnName| source.value(&name.name).filter(|_| is_own(name));
            let value = plain_value(&output.expression, &value_of)
                .unwrap_or_else(|| self.computed(sql, &output.expression));
            columns.push(Column::new(&output.name, value));
        }

        let rows = match () {
            () if select.is_distinct || !select.group.is_empty() => Rows::Distinct,
            () if is_joined || !select.conditions.is_empty() || !select.limit.is_empty() => {
                Rows::Other
            }
            () => source.rows,
        };
        Relation { columns, rows, id: None }
    }
}
