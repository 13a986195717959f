//! Recognises the conditions that keep the first rows in some order, such as the newest thousand.
//!
//! They are costly to evaluate, and their table usually gets a steady stream of inserts. An insert only pushes other rows
//! further back, so it is no reason to evaluate them again, unless it may have replaced a row: that fires no trigger.
//!
//! The rows next to the kept ones go last, as far as groups and assigned ids allow. If the
//! application deletes kept rows after those are gone, older ones take their places.

use super::catalog::Catalog;
use super::selection::Selection;
use crate::db::Sql;
use crate::db::quote::list;
use crate::migration::script::ParsedSql;
use crate::text::select::{
    ColumnName, Membership, Select, final_subquery, normalize, parse_call, unqualify,
};
use crate::text::tokens::Tokens;

/// A condition that keeps the first rows.
struct Cap {
    /// `ORDER BY` with its terms, without qualifiers; empty if it has no order.
    order: String,
    /// Whether no new row can save an old one.
    ignores_inserts: bool,
}

/// Whether a row that meets the conditions still does after an insert beyond the last rowid of its table.
pub(super) fn ignores_inserts(catalog: Catalog<'_>, selection: &Selection) -> bool {
    let unique = "SELECT 1 FROM pragma_index_list(?1) WHERE \"unique\"";
    if catalog.conn.has("list indexes", unique, [&selection.table.name]).unwrap_or(true) {
        return false;
    }
    let ranking = Ranking { catalog, selection };
    let mut terms = selection.conditions.iter().filter(|term| reads_rows(term));
    terms.all(|term| ranking.parse_cap(term).is_some_and(|cap| cap.ignores_inserts))
}

fn reads_rows(term: &str) -> bool {
    let sql = ParsedSql::new(term);
    let tokens = sql.tokens();
    sql.has_subquery() || tokens.all().any(|at| tokens.is(at, "in") && !tokens.is(at + 1, "("))
}

/// Whether one of the conditions keeps the first rows in some order.
pub(super) fn has_cap(catalog: Catalog<'_>, selection: &Selection) -> bool {
    let ranking = Ranking { catalog, selection };
    selection.conditions.iter().any(|term| ranking.parse_cap(term).is_some())
}

/// Whether that one is also the only condition that reads other rows.
pub(super) fn is_one_cap(catalog: Catalog<'_>, selection: &Selection) -> bool {
    selection.conditions.iter().filter(|term| reads_rows(term)).count() == 1
        && has_cap(catalog, selection)
}

/// Whether one of the conditions keeps a list of first rows. That list is the same after any other row has gone.
pub(super) fn keeps_one_list(catalog: Catalog<'_>, selection: &Selection) -> bool {
    let ranking = Ranking { catalog, selection };
    selection.conditions.iter().any(|term| ranking.parse_list(term).is_some())
}

/// The terms of `ORDER BY` by which the rows next to the kept ones go last. If the application deletes a kept row
/// meanwhile, the next in rank then takes its place, and not whichever is left.
pub(super) fn furthest_first(catalog: Catalog<'_>, selection: &Selection) -> Option<String> {
    let ranking = Ranking { catalog, selection };
    let cap = selection.conditions.iter().find_map(|term| ranking.parse_cap(term))?;
    let tokens = Tokens::new(&cap.order).ok()?;
    let reversed = list(tokens.items(2..tokens.all().end).into_iter().map(|term| {
        let end = tokens.find(term.clone(), "asc desc nulls").unwrap_or(term.end);
        let direction = if tokens.is(end, "desc") { "ASC" } else { "DESC" };
        let nulls = match tokens.find(end..term.end, "first last") {
            Some(at) if tokens.is(at, "first") => "NULLS LAST",
            Some(_) => "NULLS FIRST",
            None => "",
        };
        format!("+({}) {direction} {nulls}", tokens.text(term.start..end))
    }));
    let query = format!("SELECT 1 FROM main.{} ORDER BY {reversed}", selection.table.sql());
    catalog.is_uncorrelated(&query).then_some(reversed)
}

struct Ranking<'r> {
    catalog: Catalog<'r>,
    selection: &'r Selection,
}

impl Ranking<'_> {
    fn parse_cap(&self, term: &str) -> Option<Cap> {
        self.parse_list(term).or_else(|| self.parse_bound(term))
    }

    /// A query of the table itself that has no subquery, with no qualifiers in its columns and its order.
    fn parse_own(&self, query: &str) -> Option<Select> {
        let mut select = Select::parse(query).filter(|_| !ParsedSql::new(query).has_subquery())?;
        let source = select.only_source(&self.selection.table.name)?;
        self.catalog.table(source)?;
        [select.columns, select.order] =
            [&select.columns, &select.order].map(|sql| unqualify(sql, &source.alias));
        select.having.is_empty().then_some(select)
    }

    /// `id NOT IN (.. LIMIT n)`, `id NOT IN (SELECT max(id) ..)`, `id IN (.. LIMIT -1 OFFSET n)`, or a window.
    fn parse_list(&self, term: &str) -> Option<Cap> {
        let Membership { left, column, is_negated, query } = Membership::parse(term)?;
        let ignores_inserts = ColumnName::parse(&left)
            .is_some_and(|one| self.catalog.is_unique(&self.selection.table, &one.name));
        let is_key = |sql: &str| ColumnName::parse(sql).is_some_and(|one| one.name == column.name);
        let outer = self.catalog.unwrap_select(&query)?;
        let Some(select) = self.parse_own(&outer.sql()) else {
            let mut cap = self.parse_window(&outer, if is_negated { "< <=" } else { "> >=" })?;
            cap.ignores_inserts &= ignores_inserts;
            return is_key(&outer.columns).then_some(cap);
        };
        let limit = ParsedSql::new(&select.limit);
        if let Some((name, argument)) = parse_call(&select.columns) {
            let is_extreme = (name == "min" || name == "max") && is_key(argument);
            let order = format!("ORDER BY {argument} {}", if name == "max" { "DESC" } else { "" });
            return (is_negated && is_extreme && limit.is_empty())
                .then_some(Cap { order, ignores_inserts });
        }
        let keeps_first = if is_negated {
            !limit.has_any("offset ,")
        } else {
            limit.has_phrase("limit - 1 offset")
        };
        (keeps_first && is_key(&select.columns) && !self.catalog.combines_rows(&select))
            .then_some(Cap { order: select.order, ignores_inserts })
    }

    /// `outer` compares a rank or a running sum with a number, by one of `signs`.
    fn parse_window(&self, outer: &Select, signs: &str) -> Option<Cap> {
        let ([source], [term]) = (&outer.sources[..], &outer.conditions[..]) else { return None };
        let inner = self.parse_own(&self.catalog.query(source)?)?;
        let term = normalize(term, &source.alias);
        let [name, sign, number] = &term[..] else { return None };
        let rank = inner.outputs().into_iter().find(|output| output.name == *name)?;
        let rank = Tokens::new(&rank.expression).ok()?;
        let open = rank.find(rank.all(), "over").filter(|at| *at == rank.close(1) + 1)? + 1;
        let window = rank.inside(open);
        let end = rank.find(window.clone(), "rows range groups").unwrap_or(window.end);
        let order = rank.find(window.start..end, "order").unwrap_or(end);
        // A new row may lower a sum.
        let ignores_inserts = rank.is_any(0, "row_number rank dense_rank");
        ((ignores_inserts || rank.is_any(0, "sum total count"))
            && rank.close(open) + 1 == rank.all().end
            && signs.split(' ').any(|one| one == sign)
            && number.parse::<u64>().is_ok()
            && [outer, &inner].iter().all(|one| one.group.is_empty() && one.limit.is_empty()))
        .then(|| Cap { order: rank.text(order..end).to_owned(), ignores_inserts })
    }

    /// `at < (SELECT at .. ORDER BY at DESC LIMIT 1 OFFSET n)`, `at < (SELECT max(at) ..)`,
    /// `at < (SELECT min(at) FROM (.. ORDER BY at DESC LIMIT n))`, or the reverse.
    fn parse_bound(&self, term: &str) -> Option<Cap> {
        let tokens = Tokens::new(term).ok()?;
        let sign = tokens.find(tokens.all(), "< <= > >=")?;
        let (own, query, less) = if tokens.is_subquery(0) && tokens.close(0) + 1 == sign {
            (sign + 1..tokens.all().end, tokens.text(tokens.inside(0)), "> >=")
        } else {
            (0..sign, final_subquery(&tokens, sign + 1)?, "< <=")
        };
        ColumnName::parse(tokens.text(own))?;
        let keeps_greatest = tokens.is_any(sign, less);
        let (direction, extreme, last) =
            if keeps_greatest { ("DESC", "max", "min") } else { ("", "min", "max") };
        let outer = Select::parse(query)?;
        let takes_last = parse_call(&outer.columns).is_some_and(|(name, _)| name == last);
        let kept = outer.sources[0].subquery.as_deref().filter(|_| takes_last);
        let select = self.parse_own(kept.unwrap_or(query))?;
        // An inserted NULL comes first in ascending order, and can become the bound. So can any row of a short list.
        let ignores_inserts = keeps_greatest && kept.is_none();
        let call = parse_call(&select.columns).filter(|(name, _)| name == extreme);
        let column = call.as_ref().map_or(select.columns.as_str(), |(_, argument)| argument);
        let order = format!("ORDER BY {column} {direction}");
        let mut written = normalize(&select.order, "");
        written.pop_if(|word| word == "asc");
        let is_first = call.is_some() || written == normalize(&order, "");
        (select.group.is_empty() && ColumnName::parse(column).is_some() && is_first)
            .then_some(Cap { order, ignores_inserts })
    }
}
