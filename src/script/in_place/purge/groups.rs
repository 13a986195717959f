//! Finds the rows that must share a batch: those that a condition compares with each other, and the groups of a roll-up.
//!
//! A large group is divided if the condition only keeps its newest rows, or if an upsert only adds
//! counts and sums, or takes `min` and `max`.

use super::catalog::{Catalog, DEPTH_MAX, has_term};
use super::newest::has_cap;
use super::selection::Selection;
use crate::analyse::Batched;
use crate::db::quote::{chain, ident};
use crate::migration::script::ParsedSql;
use crate::text::clauses::Body;
use crate::text::select::{
    ColumnName, Membership, Select, Source, join_terms, normalize, parse_call, split_list,
    unqualify,
};
use crate::text::tokens::Tokens;

/// Functions by which a condition keeps the first rows of a group. Deleting some of the others saves none.
const RANKING: [&str; 5] = ["min", "max", "row_number", "rank", "dense_rank"];

/// Rows with equal `terms` belong together.
#[derive(Clone)]
pub(super) struct Groups {
    pub terms: Vec<String>,
    /// If a large group may be divided: the conditions that one row of each part must meet.
    pub divisible_at: Option<Vec<String>>,
}

impl Groups {
    /// The expression for a text that names the group of a row.
    pub fn name_sql(&self) -> String {
        chain(self.terms.iter().map(|term| format!("quote({term})")), " || ',' || ")
    }

    /// The finest groups that keep those of both together. They have no terms if there are none.
    pub fn merge(self, other: Self) -> Self {
        let most = self.terms.len().max(other.terms.len());
        let terms: Vec<String> =
            self.terms.into_iter().filter(|term| has_term(&other.terms, term)).collect();
        let both = self.divisible_at.zip(other.divisible_at).map(|(a, b)| [a, b].concat());
        Self { divisible_at: both.filter(|all| all.is_empty() || terms.len() == most), terms }
    }

    /// The groups within which the condition of `selection` reads other rows of its table; `None` if it needs none. They
    /// have no terms if its own deletes could stop it, and no column separates the rows.
    pub fn of_condition(catalog: Catalog<'_>, selection: &Selection) -> Option<Self> {
        let mut selects = Vec::new();
        let condition = join_terms(&selection.conditions);
        collect_selects(catalog, &condition, 0, &mut selects);
        if hides_comparison(catalog, &condition, &selection.table.name, 0) {
            return Some(Self { terms: Vec::new(), divisible_at: None });
        }
        let mut all: Vec<Self> = selects
            .iter()
            .filter_map(|select| Self::of_subquery(catalog, select, selection))
            .collect();
        all.extend(
            selection
                .conditions
                .iter()
                .filter_map(|term| groups_of_lookup(catalog, term, selection)),
        );
        if all.iter().any(|groups| groups.divisible_at.is_none()) {
            all.retain(|groups| groups.divisible_at.is_none());
        }
        let merged = all.into_iter().reduce(Self::merge);
        merged.filter(|groups| !groups.terms.is_empty() || groups.divisible_at.is_none())
    }

    fn of_subquery(catalog: Catalog<'_>, select: &Select, outer: &Selection) -> Option<Self> {
        let table = &outer.table;
        let own: Vec<&Source> =
            select.sources.iter().filter(|one| one.name == table.name).collect();
        let source = own.first()?;
        let is_own = |column: &ColumnName| {
            column.fits(&outer.alias) || own.iter().any(|source| column.fits(&source.alias))
        };
        let compared = |signs: &str| -> Vec<String> {
            let terms = select.conditions.iter().chain(own.iter().flat_map(|source| &source.on));
            let pairs = terms.filter_map(|term| ColumnName::parse_pair(term, signs));
            let same = pairs.filter(|[a, b]| a.name == b.name && is_own(a) && is_own(b));
            same.filter_map(|[a, _]| Some(ident(&table.column(&a.name)?.name))).collect()
        };
        let terms = catalog.group_terms(select, source).unwrap_or_else(|| compared("= == is"));
        let mut columns = terms.iter().filter_map(|term| ColumnName::parse(term));
        if columns.any(|column| catalog.is_unique(table, &column.name)) {
            return None;
        }
        let having = ParsedSql::new(&select.having);
        // Deleting a row gives those behind it other numbers. Only a cap is known not to depend on that.
        let renumbers = !select.partitions().is_empty() && !has_cap(catalog, outer);
        let only_ranks = !renumbers
            && !catalog.has_aggregate(&select.sql(), &RANKING)
            && (having.is_empty() || !having.has_any("min > >= = == <> != between"));
        let is_ranked = catalog.combines_rows(select) || !select.limit.is_empty();
        let is_divisible = only_ranks && (is_ranked || terms.is_empty())
            || !compared("< <= > >=").is_empty()
            // Deleting rows on one side of a mean moves it further away from them.
            || parse_call(&select.columns).is_some_and(|(name, _)| name == "avg");
        (!terms.is_empty() || !is_divisible)
            .then(|| Self { terms, divisible_at: is_divisible.then(Vec::new) })
    }

    /// The groups of `insert`, whose `select` combines rows of `source`.
    pub fn of_roll_up(
        catalog: Catalog<'_>,
        insert: &Batched,
        select: &Select,
        source: &Source,
    ) -> Option<Self> {
        let terms = catalog.group_terms(select, source)?;
        // A sum of NULLs would erase the total, and a group with a NULL meets no conflict.
        let divisible_at = added_values(insert, select, &terms).map(|values| {
            values.iter().chain(&terms).map(|value| format!("({value}) IS NOT NULL")).collect()
        });
        Some(Self { terms, divisible_at })
    }
}

/// Adds the simple queries in `sql` to `found`, with those of the views and common table expressions that they read.
pub(super) fn collect_selects(
    catalog: Catalog<'_>,
    sql: &str,
    depth: usize,
    found: &mut Vec<Select>,
) {
    let Some(tokens) = Tokens::new(sql).ok().filter(|_| depth < DEPTH_MAX) else { return };
    for start in tokens.all().filter(|at| tokens.is(*at, "select")) {
        let last = tokens.all().end;
        let end = tokens.find(start..last, ") union except intersect").unwrap_or(last);
        let Some(select) = Select::parse(tokens.text(start..end)) else { continue };
        let named = select.sources.iter().filter(|source| source.subquery.is_none());
        for query in named.filter_map(|source| catalog.query(source)) {
            collect_selects(catalog, &query, depth + 1, found);
        }
        found.push(select);
    }
}

/// Whether a query in `sql` that [`collect_selects`] cannot read may combine rows of `table`.
fn hides_comparison(catalog: Catalog<'_>, sql: &str, table: &str, depth: usize) -> bool {
    let Some(tokens) = Tokens::new(sql).ok().filter(|_| depth < DEPTH_MAX) else { return true };
    let last = tokens.all().end;
    tokens.all().filter(|at| tokens.is(*at, "select")).any(|start| {
        let end = tokens.find(start..last, ") union except intersect").unwrap_or(last);
        let text = tokens.text(start..end);
        let Some(select) = Select::parse(text) else {
            let is_source = |at: usize| tokens.name(at) == table && !tokens.is(at + 1, ".");
            return tokens.outer(start..end).any(is_source);
        };
        let named = select.sources.iter().filter(|source| source.subquery.is_none());
        named
            .filter_map(|source| catalog.query(source))
            .any(|query| hides_comparison(catalog, &query, table, depth + 1))
    })
}

/// The groups for `column IN (SELECT other FROM the same table)`, which a row meets only while another row exists.
fn groups_of_lookup(catalog: Catalog<'_>, term: &str, outer: &Selection) -> Option<Groups> {
    let member = Membership::parse(term).filter(Membership::is_plain)?;
    let (select, column) = (Select::parse(&member.query)?, member.column.name);
    select.only_source(&outer.table.name).filter(|_| !catalog.combines_rows(&select))?;
    let is_same = ColumnName::parse(&select.columns).is_some_and(|other| other.name == column);
    let terms = Vec::from_iter(is_same.then(|| ident(&column)));
    (!is_same || !catalog.is_unique(&outer.table, &column))
        .then_some(Groups { terms, divisible_at: None })
}

/// The arguments of the sums and extremes of a roll-up, if its upsert merges the parts of a group into the whole.
fn added_values(insert: &Batched, select: &Select, terms: &[String]) -> Option<Vec<String>> {
    let (Body::Insert { upsert, .. }, [source]) = (&insert.clauses.body, &select.sources[..])
    else {
        return None;
    };
    let tokens = Tokens::new(upsert).ok()?;
    let set = tokens.find(tokens.all(), "set")?;
    let has_clauses = tokens.find(1..tokens.all().end, "on where").is_some();
    if has_clauses || !select.having.is_empty() || !insert.effects.triggers.is_empty() {
        return None;
    }
    let target = insert.clauses.alias.as_deref().unwrap_or(&insert.clauses.table);
    let mut sets = split_list(&unqualify(tokens.text(set + 1..tokens.all().end), target));
    let mut conflict = match tokens.word(2) {
        "(" => split_list(tokens.text(tokens.inside(2))),
        _ => insert.target.as_ref()?.keys(),
    };
    let mut values = Vec::new();
    for (output, column) in select.outputs().iter().zip(insert.written_columns()) {
        let (value, old) = (unqualify(&output.expression, &source.alias), ident(&column));
        if has_term(terms, &value) {
            conflict.retain(|key| normalize(key, "") != normalize(&old, ""));
            continue;
        }
        let (name, argument) = parse_call(&value)
            .filter(|(_, argument)| !ParsedSql::new(*argument).has_any("distinct select"))?;
        let new = format!("excluded.{old}");
        let merges = [(&old, &new), (&new, &old)].map(|(a, b)| match name.as_str() {
            "count" | "sum" | "total" => format!("{old} = {a} + {b}"),
            "min" | "max" if split_list(argument).len() == 1 => format!("{old} = {name}({a}, {b})"),
            _ => String::new(),
        });
        sets.remove(sets.iter().position(|set| has_term(&merges, set))?);
        values.extend((name != "count" && name != "total").then(|| argument.to_owned()));
    }
    (sets.is_empty() && conflict.is_empty()).then_some(values)
}
