//! Recognises the conditions that keep the first rows in some order, such as the newest thousand.
//!
//! They are costly to evaluate, and their table usually gets a steady stream of inserts. An insert only pushes other rows
//! further back, so it is no reason to evaluate them again, unless it may have replaced a row: that fires no trigger.

use super::catalog::Catalog;
use super::selection::Selection;
use crate::db::Sql;
use crate::db::quote::ident;
use crate::migration::script::ParsedSql;
use crate::text::select::{ColumnName, Membership, Select, final_subquery, normalize, parse_call};
use crate::text::tokens::Tokens;

/// Whether a row that meets the conditions still does after an insert beyond the last rowid of its table.
pub(super) fn ignores_inserts(catalog: Catalog<'_>, selection: &Selection) -> bool {
    let unique = "SELECT 1 FROM pragma_index_list(?1) WHERE \"unique\"";
    if catalog.conn.has("list indexes", unique, [&selection.table.name]).unwrap_or(true) {
        return false;
    }
    let ranking = Ranking { catalog, selection };
    let reads_rows = |term: &&String| {
        let sql = ParsedSql::new(*term);
        let tokens = sql.tokens();
        sql.has_subquery() || tokens.all().any(|at| tokens.is(at, "in") && !tokens.is(at + 1, "("))
    };
    let mut terms = selection.conditions.iter().filter(reads_rows);
    terms.all(|term| ranking.is_by_list(term).or_else(|| ranking.is_by_bound(term)) == Some(true))
}

/// A term of `ORDER BY`, with its comma, by which the rows next to the kept ones go last. If the application deletes a
/// kept row meanwhile, the next in rank then takes its place, and not whichever is left.
pub(super) fn furthest_first(selection: &Selection, with: &str) -> Option<String> {
    let sql = ParsedSql::new(format!("{with} {}", selection.keys_sql()));
    let tokens = sql.tokens();
    tokens.all().filter(|at| tokens.is_subquery(*at)).find_map(|open| {
        let select = Select::parse(tokens.text(tokens.inside(open)))?;
        select.only_source(&selection.table.name)?;
        let keeps_first = tokens.is(open.wrapping_sub(2), "not")
            || ParsedSql::new(&select.limit).has_any("offset ,");
        let order = Tokens::new(&select.order).ok().filter(|_| keeps_first)?;
        let (name, next) = order.qualified_name(2);
        let column = ident(&selection.table.column(&name)?.name);
        Some(format!("+{column} {}, ", if order.is(next, "desc") { "ASC" } else { "DESC" }))
    })
}

struct Ranking<'r> {
    catalog: Catalog<'r>,
    selection: &'r Selection,
}

impl Ranking<'_> {
    /// A query of the table itself that has no subquery.
    fn parse_own(&self, query: &str) -> Option<Select> {
        let select = Select::parse(query).filter(|_| !ParsedSql::new(query).has_subquery())?;
        self.catalog.table(select.only_source(&self.selection.table.name)?)?;
        select.having.is_empty().then_some(select)
    }

    /// `id NOT IN (.. LIMIT n)`, `id NOT IN (SELECT max(id) ..)`, `id IN (.. LIMIT -1 OFFSET n)`, or a window.
    fn is_by_list(&self, term: &str) -> Option<bool> {
        let Membership { left, column, is_negated, query } = Membership::parse(term)?;
        ColumnName::parse(&left)
            .filter(|one| self.catalog.is_unique(&self.selection.table, &one.name))?;
        let is_key = |sql: &str| ColumnName::parse(sql).is_some_and(|one| one.name == column.name);
        let Some(select) = self.parse_own(&query) else {
            let outer = Select::parse(&query).filter(|outer| is_key(&outer.columns))?;
            return self.is_by_window(&outer, if is_negated { "< <=" } else { "> >=" });
        };
        let limit = ParsedSql::new(&select.limit);
        if let Some((name, argument)) = parse_call(&select.columns) {
            let is_extreme = (name == "min" || name == "max") && is_key(argument);
            return Some(is_negated && is_extreme && limit.is_empty());
        }
        let keeps_first = if is_negated {
            !limit.has_any("offset ,")
        } else {
            limit.has_phrase("limit - 1 offset")
        };
        Some(keeps_first && is_key(&select.columns) && !self.catalog.combines_rows(&select))
    }

    /// Whether `outer` compares a rank with a number by one of `signs`.
    fn is_by_window(&self, outer: &Select, signs: &str) -> Option<bool> {
        let ([source], [term]) = (&outer.sources[..], &outer.conditions[..]) else { return None };
        let inner = self.parse_own(&self.catalog.query(source)?)?;
        let term = normalize(term, &source.alias);
        let [name, sign, number] = &term[..] else { return None };
        let rank = inner.outputs().into_iter().find(|output| output.name == *name)?;
        let rank = Tokens::new(&rank.expression).ok()?;
        Some(
            rank.is_any(0, "row_number rank dense_rank")
                && rank.close(4) + 1 == rank.all().end
                && signs.split(' ').any(|one| one == sign)
                && number.parse::<u64>().is_ok()
                && [outer, &inner].iter().all(|one| one.group.is_empty() && one.limit.is_empty()),
        )
    }

    /// `at < (SELECT at .. ORDER BY at DESC LIMIT 1 OFFSET n)`, or `at < (SELECT max(at) ..)`.
    fn is_by_bound(&self, term: &str) -> Option<bool> {
        let tokens = Tokens::new(term).ok()?;
        let sign = tokens.find(tokens.all(), "< <=")?;
        ColumnName::parse(tokens.text(0..sign))?;
        let select = self.parse_own(final_subquery(&tokens, sign + 1)?)?;
        let descending = format!("ORDER BY {} DESC", select.columns);
        let is_nth = ColumnName::parse(&select.columns).is_some()
            && normalize(&select.order, "") == normalize(&descending, "");
        let is_greatest = parse_call(&select.columns)
            .is_some_and(|(name, argument)| name == "max" && ColumnName::parse(argument).is_some());
        Some(select.group.is_empty() && (is_nth || is_greatest))
    }
}
