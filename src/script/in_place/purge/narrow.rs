//! Pushes the keys of a batch into the subqueries of a condition, so that evaluating it costs what those rows cost.
//!
//! `x IN (query)` only depends on the rows of the query that equal `x`, and `NOT IN` also on its NULLs. A narrowed query has
//! all those rows, and none that the whole query lacks. Any other subquery stays as it is written.

use super::catalog::{Catalog, Comparison, DEPTH_MAX, has_star, has_term};
use super::selection::{Selection, in_batch};
use crate::db::quote::{chain, ident, list};
use crate::db::{Affinity, Table};
use crate::migration::script::ParsedSql;
use crate::text::select::{
    ColumnName, Membership, Select, Source, join_terms, parse_call, split_terms,
};
use crate::text::tokens::Tokens;

/// The query for those keys of the batch that meet the conditions of `selection`, without a `WITH` clause.
pub(super) fn check_sql(catalog: Catalog<'_>, selection: &Selection) -> String {
    let Selection { table, alias, conditions, .. } = selection;
    let rows = &in_batch(table, alias);
    let query = |terms: &[String]| {
        let conditions = vec![rows.clone(), hide_from_planner(terms)];
        Selection { conditions, limit: String::new(), ..selection.clone() }.keys_sql()
    };
    let narrowed = query(&Scope { catalog, table, alias, rows, depth: 0 }.narrow_all(conditions));
    if catalog.is_uncorrelated(&narrowed) { narrowed } else { query(conditions) }
}

/// The condition that all `terms` hold, for which `SQLite` uses no index of the outer table.
fn hide_from_planner(terms: &[String]) -> String {
    format!("CASE WHEN {} THEN 1 END", join_terms(terms))
}

/// The `rows` of a table for which a condition is evaluated.
#[derive(Clone, Copy)]
struct Scope<'s> {
    catalog: Catalog<'s>,
    table: &'s Table,
    alias: &'s str,
    rows: &'s str,
    depth: usize,
}

impl Scope<'_> {
    fn narrow_all(self, terms: &[String]) -> Vec<String> {
        terms.iter().map(|term| self.narrow_term(term).unwrap_or_else(|| term.clone())).collect()
    }

    /// A term that is true exactly if `term` is.
    fn narrow_term(self, term: &str) -> Option<String> {
        let Self { catalog, table, alias, rows, depth } = self;
        let alternatives = split_terms(term, "or");
        if alternatives.len() > 1 && depth < DEPTH_MAX {
            let inner = Self { depth: depth + 1, ..self };
            let narrow = |one: &String| join_terms(&inner.narrow_all(&split_terms(one, "and")));
            return Some(chain(alternatives.iter().map(narrow), " OR "));
        }
        let Membership { left, column, is_negated, query } = Membership::parse(term)
            .filter(|one| one.column.fits(alias) && catalog.is_uncorrelated(&one.query))?;
        let comparison = &catalog.comparison(table, &column.name)?;
        let value = format!("{}.{}", ident(alias), ident(&column.name));
        let test = &format!(
            "IN (SELECT {value} FROM main.{} AS {} WHERE {rows})",
            table.sql(),
            ident(alias)
        );
        let wanted = Wanted { catalog, comparison, test, is_in_compound: false, depth };
        let equal = wanted.narrow_query(&query, None)?;
        if !is_negated {
            return Some(format!("{left} IN ({equal})"));
        }
        let nulls = Wanted { test: "IS NULL", ..wanted }.narrow_query(&query, None)?;
        Some(format!(
            "CASE WHEN {value} IS NULL THEN {term} ELSE {left} NOT IN ({equal}) AND {left} NOT IN ({nulls}) END"
        ))
    }
}

/// The rows of a query that matter: those of which one column passes `test`.
#[derive(Clone, Copy)]
struct Wanted<'w> {
    catalog: Catalog<'w>,
    /// That of the outer column.
    comparison: &'w Comparison,
    test: &'w str,
    /// The parts of a compound query must all keep exactly the same values.
    is_in_compound: bool,
    depth: usize,
}

impl Wanted<'_> {
    /// Narrows by the result column `name`, or else by the first.
    fn narrow_query(self, query: &str, name: Option<&str>) -> Option<String> {
        let tokens = Tokens::new(query).ok().filter(|_| self.depth < DEPTH_MAX)?;
        let inner = Self { depth: self.depth + 1, ..self };
        let Some(operator) = tokens.find(tokens.all(), "union except intersect") else {
            return inner.narrow_select(Select::parse(query)?, name);
        };
        let (first, next) =
            (Select::parse(tokens.text(0..operator))?, tokens.skip(operator + 1, "all"));
        first.outputs().first().filter(|output| name.is_none_or(|name| output.name == name))?;
        let part = Self { is_in_compound: true, ..inner };
        Some(format!(
            "{} {} {}",
            part.narrow_select(first, None)?,
            tokens.text(operator..next),
            part.narrow_query(tokens.text(next..tokens.all().end), None)?
        ))
    }

    fn narrow_select(self, mut select: Select, name: Option<&str>) -> Option<String> {
        if !select.limit.is_empty() || ParsedSql::new(&select.columns).has_clause("collate") {
            return None;
        }
        let mut outputs = select.outputs().into_iter();
        let expression = match outputs.find(|output| name.is_none_or(|name| output.name == name)) {
            Some(output) if !has_star(&select) => output.expression,
            None if has_star(&select) && select.sources.len() == 1 => ident(name?),
            _ => return None,
        };
        // The least and the greatest value of a group are those of one of its rows.
        let extreme = parse_call(&expression).filter(|(call, _)| call == "min" || call == "max");
        let column = ColumnName::parse(extreme.map_or(expression.as_str(), |(_, inner)| inner))?;
        if let Some((source, table)) = self.catalog.locate(&select, &column) {
            select.conditions = self.narrow_table(&select, (&source, &table), &column.name)?;
            return Some(select.sql());
        }
        let [source] = &select.sources[..] else { return None };
        let query = self.catalog.query(source).filter(|_| !self.catalog.combines_rows(&select))?;
        let narrowed = self.narrow_query(&query, Some(&column.name))?;
        let alias = if source.alias.is_empty() { String::new() } else { ident(&source.alias) };
        select.from = format!("({narrowed}) {alias}");
        Some(select.sql())
    }

    /// The conditions of `select`, narrowed by a `column` of one of its tables.
    fn narrow_table(
        self,
        select: &Select,
        (source, table): (&Source, &Table),
        column: &str,
    ) -> Option<Vec<String>> {
        let Self { catalog, depth, .. } = self;
        let (own, combines) = (catalog.comparison(table, column)?, catalog.combines_rows(select));
        let converts_outer = own.affinity == Affinity::Numeric && !self.is_in_compound && !combines;
        if source.is_left_joined
            || own.collation != self.comparison.collation
            || own.affinity != self.comparison.affinity && !converts_outer
        {
            return None;
        }
        let mut rows = format!("{}.{} {}", ident(&source.alias), ident(column), self.test);
        if combines {
            let terms = catalog.group_terms(select, source)?;
            if !has_term(&terms, &ident(column)) {
                rows =
                    (!self.is_in_compound).then(|| whole_groups(table, source, &terms, &rows))?;
            }
        }
        let scope = Scope { catalog, table, alias: &source.alias, rows: &rows, depth };
        let mut conditions = scope.narrow_all(&select.conditions);
        if select.sources.len() == 1 && catalog.is_indexed(table, column) {
            conditions = vec![hide_from_planner(&conditions)];
        }
        conditions.insert(0, rows);
        Some(conditions)
    }
}

/// A condition for whole groups by `terms`, including all that have one of `rows`.
fn whole_groups(table: &Table, source: &Source, terms: &[String], rows: &str) -> String {
    let alias = ident(&source.alias);
    let (from, key) =
        (format!("main.{} AS {alias}", table.sql()), table.scan.qualified(&alias).columns());
    let values = list(terms.iter().cloned());
    // IN never finds NULL, so groups with one are searched separately, and only if they are needed.
    let has_null = chain(terms.iter().map(|term| format!("({term}) IS NULL")), " OR ");
    format!(
        "({key}) IN (SELECT {key} FROM {from} WHERE ({values}) IN (SELECT {values} FROM {from} WHERE {rows}) \
         UNION ALL SELECT {key} FROM (SELECT 1 FROM {from} WHERE {rows} AND +({has_null}) LIMIT 1) \
         CROSS JOIN {from} WHERE {has_null})"
    )
}
