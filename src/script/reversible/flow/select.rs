//! Recognises the expressions and queries that only copy columns.

use std::collections::BTreeSet;

use super::{Column, Flow, Relation, Rows, Value};
use crate::migration::script::ParsedSql;
use crate::text::tokens::{Span, Tokens};

const AGGREGATES: &str = "avg count group_concat json_group_array json_group_object \
    jsonb_group_array jsonb_group_object max median min string_agg sum total";

/// The keywords that end a `FROM` clause.
const AFTER_FROM: &str = "where group having window order limit";

/// Every token of `sql` as a name in lower case.
pub(super) fn names(sql: &ParsedSql) -> BTreeSet<String> {
    let tokens = sql.tokens();
    tokens.all().map(|at| tokens.name(at).to_ascii_lowercase()).collect()
}

/// Whether a statement that writes rows may read more than one row for each of them.
pub(super) fn combines_rows(sql: &ParsedSql) -> bool {
    let tokens = sql.tokens();
    let end = tokens.all().end;
    let joins = tokens.find(tokens.all(), "from").is_some_and(|from| {
        let tables = from..tokens.find(from..end, AFTER_FROM).unwrap_or(end);
        tokens.is(0, "update") || tokens.items(tables).len() > 1
    });
    let reads_others = |at: usize| {
        tokens.is_any(at, AGGREGATES) && tokens.is(at + 1, "(")
            || tokens.is(at, "in") && !tokens.is(at + 1, "(")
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
    let value = Tokens::new(value).ok()?;
    match condition {
        None => plain_value(table, &value, &value.all()),
        Some(_) => filled(table.value(column)?, &value, &value.all()),
    }
}

/// The value of a literal, of `column`, of `lower(column)` and the like, or of `coalesce(column, literal)`.
fn plain_value(table: &Relation, tokens: &Tokens<'_>, span: &Span) -> Option<Value> {
    let column = |span: &Span| table.value(&tokens.column_name(span)?);
    let open = span.start + 1;
    if tokens.is_any(span.start, "coalesce ifnull")
        && tokens.close(open) + 1 == span.end
        && let [first, second] = &tokens.items(tokens.inside(open))[..]
    {
        return filled(column(first)?, tokens, second);
    }
    if tokens.is_any(span.start, "lower upper trim ltrim rtrim")
        && tokens.is(open, "(")
        && tokens.close(open) + 1 == span.end
        && let Value::Copy(source) = column(&tokens.inside(open))?
    {
        return Some(Value::Normalised(source.clone(), tokens.name(span.start)));
    }
    column(span).cloned().or_else(|| literal(tokens, span).map(Value::Constant))
}

fn literal(tokens: &Tokens<'_>, span: &Span) -> Option<String> {
    let is_literal = tokens.is_literal(span.start) || tokens.is_any(span.start, "true false null");
    (span.len() == 1 && is_literal).then(|| tokens.word(span.start).to_owned())
}

fn filled(value: &Value, tokens: &Tokens<'_>, span: &Span) -> Option<Value> {
    match (value, literal(tokens, span)?) {
        (Value::Copy(source), literal) => Some(Value::Filled(source.clone(), literal)),
        (Value::Filled(_, earlier), literal) if *earlier == literal => Some(value.clone()),
        _ => None,
    }
}

/// The first table or subquery of a `FROM` clause.
#[derive(Default)]
struct Source {
    relation: Relation,
    alias: String,
    is_joined: bool,
}

impl Flow {
    /// The result of a query. It lacks the columns from the first `*` that is not understood.
    pub(super) fn select(&self, sql: &ParsedSql) -> Relation {
        self.compound(sql, sql.tokens().all())
    }

    fn compound(&self, sql: &ParsedSql, span: Span) -> Relation {
        let tokens = sql.tokens();
        let Some(first) = tokens.find(span.clone(), "select") else { return Relation::default() };
        if tokens.is(span.start, "with") {
            let mut scope = self.clone();
            for item in tokens.items(tokens.skip(span.start + 1, "recursive")..first) {
                let open = tokens.find(item.clone(), "(").filter(|at| tokens.is_subquery(*at));
                let result = open.map(|open| scope.compound(sql, tokens.inside(open)));
                let name = tokens.name(item.start).to_ascii_lowercase();
                scope.tables.insert(name, result.unwrap_or_default());
            }
            return scope.compound(sql, first..span.end);
        }

        let end_of = |at| tokens.find(at..span.end, "union except intersect").unwrap_or(span.end);
        let mut result = self.simple(sql, first..end_of(first));
        for at in tokens.outer(end_of(first)..span.end) {
            result.rows = if result.rows == Rows::Distinct { Rows::Distinct } else { Rows::Other };
            if tokens.is(at, "select") {
                let other = self.simple(sql, at..end_of(at));
                result.columns.truncate(other.columns.len());
                for (own, other) in result.columns.iter_mut().zip(&other.columns) {
                    own.value.merge(&other.value);
                }
            }
        }
        result
    }

    fn simple(&self, sql: &ParsedSql, span: Span) -> Relation {
        let tokens = sql.tokens();
        let from = tokens.find(span.clone(), "from");
        let source = from.map(|from| self.source(sql, from + 1..span.end)).unwrap_or_default();
        let is_own = |item: &Span| {
            !tokens.is(item.start + 1, ".")
                || tokens.name(item.start).eq_ignore_ascii_case(&source.alias)
        };

        let first = tokens.skip(tokens.skip(span.start + 1, "distinct"), "all");
        let mut columns = Vec::new();
        for item in tokens.items(first..from.unwrap_or(span.end)) {
            if tokens.is(item.end - 1, "*") {
                let known = source.relation.columns.iter().filter(|_| is_own(&item));
                columns.extend(known.map(|column| Column::new(&column.name, column.value.clone())));
                let has_more = !is_own(&item) || item.len() == 1 && source.is_joined;
                if has_more || source.relation.columns.is_empty() {
                    break;
                }
                continue;
            }
            let expression = item.start..tokens.find(item.clone(), "as").unwrap_or(item.end);
            let value = plain_value(&source.relation, &tokens, &expression)
                .filter(|_| is_own(&item))
                .unwrap_or_else(|| self.computed(sql, tokens.text(expression)));
            columns.push(Column::new(&tokens.name(item.end - 1), value));
        }

        let has = |words| tokens.find(span.clone(), words).is_some();
        let rows = match () {
            () if has("distinct group") => Rows::Distinct,
            () if has("where limit") || source.is_joined => Rows::Other,
            () => source.relation.rows,
        };
        Relation { columns, rows, id: None }
    }

    fn source(&self, sql: &ParsedSql, span: Span) -> Source {
        let tokens = sql.tokens();
        let end = tokens.find(span.clone(), AFTER_FROM).unwrap_or(span.end);
        let (relation, mut alias, next) = if tokens.is_subquery(span.start) {
            let result = self.compound(sql, tokens.inside(span.start));
            (result, String::new(), tokens.close(span.start) + 1)
        } else {
            let (name, next) = tokens.qualified_name(span.start);
            (self.table(&name).cloned().unwrap_or_default(), name, next)
        };

        let next = tokens.skip(next, "as");
        let keywords = ", join left right full inner cross natural indexed not";
        if next < end && !tokens.is_any(next, keywords) {
            alias = tokens.name(next);
        }
        Source { relation, alias, is_joined: tokens.find(next..end, ", join").is_some() }
    }
}
