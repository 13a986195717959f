//! Tells each call of the user's functions for which row it is made.
//!
//! A row must get a call of its own, and the same answer in every slice and in the proof. So the call gets the keys of the
//! tables of its query as a last argument, or the terms of its group. A call for which none are known is traced like
//! `random()`.

use super::context::{Catalog, Functions};
use super::seed::identifying_key;
use crate::db::absent::naming_functions;
use crate::db::quote::{ident, list};
use crate::function::{FunctionError, ROW_FUNCTION, Remembered};
use crate::migration::script::ParsedSql;
use crate::text::clauses::Body;
use crate::text::select::{Select, Source};
use crate::text::tokens::{Span, Tokens};

/// Finds the rows of the calls in one statement.
pub(super) struct CallRows<'s, 'a> {
    pub catalog: &'s mut Catalog<'a>,
    pub functions: &'s Functions,
    pub remembered: &'s Remembered,
    pub sql: &'s ParsedSql,
}

impl CallRows<'_, '_> {
    /// The statement, which is operation number `operation`, and the text of its `step`, each with the rows in its calls.
    /// `None` if no call needs or has one.
    pub fn name_rows(
        &mut self,
        step: &ParsedSql,
        operation: usize,
    ) -> Result<Option<[ParsedSql; 2]>, FunctionError> {
        let (own, of_step) = (self.find_calls(self.sql)?, self.find_calls(step)?);
        if own.len() != of_step.len() {
            return Ok(None);
        }
        let mut rows: Vec<Option<String>> = vec![None; own.len()];
        for (number, call) in own.iter().enumerate() {
            let Some(keys) = self.keys_of_call(*call, &own) else { continue };
            rows[number] = Some(list([operation.to_string()].into_iter().chain(keys)));
            if !self.compiles(&with_rows(self.sql, &own, &rows)) {
                rows[number] = None;
            }
        }
        let named = || [with_rows(self.sql, &own, &rows), with_rows(step, &of_step, &rows)];
        Ok(rows.iter().any(Option::is_some).then(named))
    }

    /// The numbers of the tokens that begin the calls which need a row.
    fn find_calls(&self, sql: &ParsedSql) -> Result<Vec<usize>, FunctionError> {
        let (offsets, tokens) = (self.remembered.calls_without_row(sql)?, sql.tokens());
        Ok(tokens
            .all()
            .filter(|at| offsets.contains(&tokens.bytes(&(*at..at + 1)).start))
            .collect())
    }

    fn compiles(&self, sql: &str) -> bool {
        let scratch = &self.catalog.scratch;
        naming_functions(scratch, || scratch.prepare(sql).map(drop)).is_ok()
    }

    /// A correlated subquery runs for each outer row, so that row's keys count too.
    fn keys_of_call(&mut self, call: usize, calls: &[usize]) -> Option<Vec<String>> {
        let (sql, mut keys, mut at) = (self.sql, Vec::new(), call);
        let (tokens, clauses) = (sql.tokens(), sql.clauses());
        while let Some(open) =
            (0..at).rfind(|open| tokens.is_subquery(*open) && tokens.close(*open) > at)
        {
            keys.extend(self.keys_in_query(tokens.inside(open), at, calls)?);
            let query = tokens.text(tokens.inside(open));
            if self.compiles(&format!("{} SELECT 1 FROM ({query})", clauses.with)) {
                return Some(keys);
            }
            at = open;
        }
        keys.extend(match clauses.body {
            Body::Update { .. } | Body::Delete(_) => self
                .key_of_table(&clauses.table, clauses.alias.as_deref().unwrap_or(&clauses.table)),
            Body::Insert { .. } | Body::Values => self.keys_in_query(tokens.all(), at, calls),
        }?);
        Some(keys)
    }

    /// What tells the rows or groups apart for which the `query` evaluates token number `at`.
    fn keys_in_query(&mut self, query: Span, at: usize, calls: &[usize]) -> Option<Vec<String>> {
        let tokens = self.sql.tokens();
        let start = tokens
            .outer(query.start..at)
            .filter(|one| tokens.is_any(*one, "select values"))
            .last()?;
        if tokens.is(start, "values") {
            return Some(Vec::new());
        }
        let ends = |one: &usize| {
            tokens.is_any(*one, "union except intersect returning")
                || tokens.is(*one, "on") && tokens.is(one + 1, "conflict")
        };
        let arm = start..tokens.outer(start..query.end).find(ends).unwrap_or(query.end);
        let select = Select::parse_first(tokens.text(arm.clone()))?;
        if self.is_per_group(&tokens, &arm, at) {
            let terms = group_terms(&select);
            let has_call = |term: &String| {
                calls.iter().any(|call| ParsedSql::new(term).mentions(&[&tokens.name(*call)]))
            };
            // The call in a term is made for each row, and the result column must get one of those answers.
            if !terms.iter().any(has_call) {
                return Some(terms);
            }
        }
        let keys = select.sources.iter().map(|source| self.key_of_source(source, &select));
        Some(keys.collect::<Option<Vec<_>>>()?.concat())
    }

    /// Whether the `SELECT` in `arm` combines rows, and evaluates token number `at` only after that.
    fn is_per_group(&self, tokens: &Tokens<'_>, arm: &Span, at: usize) -> bool {
        let from = tokens.find(arm.clone(), "from").unwrap_or(arm.end);
        let having = tokens.find(arm.clone(), "having order").unwrap_or(arm.end);
        // The end of a call of an aggregate that begins at this token.
        let end_of_aggregate = |call: usize| {
            let (name, mut end) = (tokens.call(call)?, tokens.close(call + 1));
            if tokens.is(end + 1, "filter") {
                end = tokens.close(end + 2);
            }
            let arguments = tokens.items(tokens.inside(call + 1)).len();
            let is_aggregate = name == "count" || self.functions.is_aggregate(&name, arguments);
            (is_aggregate && !tokens.is(end + 1, "over")).then_some(end)
        };
        let is_own = |call: &usize| {
            !(arm.start..*call).any(|open| tokens.is_subquery(open) && tokens.close(open) > *call)
        };
        let combines = tokens.find(arm.clone(), "group").is_some()
            || (arm.start..from).filter(is_own).any(|call| end_of_aggregate(call).is_some());
        combines
            && !(from..having).contains(&at)
            && !(arm.start..at).any(|call| end_of_aggregate(call) > Some(at))
    }

    fn key_of_source(&mut self, source: &Source, select: &Select) -> Option<Vec<String>> {
        if !source.name.is_empty() {
            return self.key_of_table(&source.name, &source.alias);
        }
        let is_json = ParsedSql::new(&select.from).mentions(&["json_each", "json_tree"]);
        let key = vec![format!("{}.fullkey", ident(&source.alias))];
        (is_json && source.subquery.is_none()).then_some(key)
    }

    fn key_of_table(&mut self, table: &str, alias: &str) -> Option<Vec<String>> {
        if may_be_common_table(&self.sql.tokens(), table) {
            return None;
        }
        let (object, _) = self.catalog.find_table(table).ok()?;
        let key = identifying_key(&self.catalog.objects[object])?;
        Some(key.iter().map(|column| format!("{}.{column}", ident(alias))).collect())
    }
}

/// The terms of `GROUP BY`, with its expression in place of a result column's number or alias.
fn group_terms(select: &Select) -> Vec<String> {
    let outputs = select.outputs();
    let resolve = |term: &String| {
        let by_number = term.parse::<usize>().ok().and_then(|n| outputs.get(n.checked_sub(1)?));
        let by_alias = outputs.iter().find(|one| one.has_alias && one.name == term);
        by_number.or(by_alias).map_or(term, |output| &output.expression).clone()
    };
    select.group.iter().map(resolve).collect()
}

/// Whether a `WITH` clause may define `name`.
fn may_be_common_table(tokens: &Tokens<'_>, name: &str) -> bool {
    tokens.all().any(|at| {
        tokens.is_any(at.wrapping_sub(1), "with recursive ,")
            && tokens.name(at) == name
            && (tokens.is(at + 1, "(")
                || tokens.is(at + 1, "as") && tokens.is_any(at + 2, "( not materialized"))
    })
}

/// `sql` with one of `rows` as the last argument of each of its `calls`.
fn with_rows(sql: &ParsedSql, calls: &[usize], rows: &[Option<String>]) -> ParsedSql {
    let tokens = sql.tokens();
    let edit = |(call, row): (&usize, &Option<String>)| {
        let close = tokens.close(call + 1);
        Some((tokens.bytes(&(close..close + 1)), format!(", {ROW_FUNCTION}({}))", row.as_ref()?)))
    };
    sql.edited(calls.iter().zip(rows).filter_map(edit).collect())
}
