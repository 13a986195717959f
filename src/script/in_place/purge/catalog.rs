//! What the names in a statement of a purge stand for. A name that cannot be resolved gives no answer, and its part of the
//! statement then stays as it is written.

use rusqlite::Connection;

use crate::analyse::query::is_aggregate;
use crate::db::explain::query_plan;
use crate::db::quote::ident;
use crate::db::replace::unique_keys;
use crate::db::{self, Affinity, Table};
use crate::migration::script::ParsedSql;
use crate::text::clauses::{Clauses, aggregates};
use crate::text::name::SqlName;
use crate::text::select::{ColumnName, Select, Source, inline_windows, normalize, unqualify};
use crate::text::tokens::Tokens;

/// The most levels of subqueries and views that are followed.
pub(super) const DEPTH_MAX: usize = 8;

#[derive(Clone, Copy)]
pub(super) struct Catalog<'c> {
    pub conn: &'c Connection,
    pub clauses: &'c Clauses,
}

/// How the values of a column compare.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Comparison {
    /// All numeric affinities count as `Numeric`.
    pub affinity: Affinity,
    pub collation: String,
}

impl Catalog<'_> {
    /// The ordinary table that `source` is.
    pub fn table(self, source: &Source) -> Option<Table> {
        let is_hidden = self.is_defined(&source.name);
        let [kind, name, _] = db::relation(self.conn, &source.name).ok()??;
        (kind == "table" && !is_hidden).then(|| Table::read_to_index(self.conn, &name).ok())?
    }

    /// Whether the statement's `WITH` clause defines `name`.
    pub fn is_defined(self, name: &str) -> bool {
        self.clauses.with_names.iter().any(|one| one == name)
    }

    /// The query of a subquery, a view or a common table expression, unless that renames its columns or is recursive.
    pub fn query(self, source: &Source) -> Option<String> {
        if source.subquery.is_some() {
            return source.subquery.clone();
        }
        if self.is_defined(&source.name) {
            let tokens = Tokens::new(&self.clauses.with).ok()?;
            let mut items = tokens.items(tokens.skip(1, "recursive")..tokens.all().end).into_iter();
            let item = items.find(|item| tokens.name(item.start) == source.name)?;
            let open = tokens.find(item, "(").filter(|open| tokens.is_subquery(*open))?;
            let query = ParsedSql::new(tokens.text(tokens.inside(open)));
            return (!query.mentions(&[&source.name])).then(|| inline_windows(&query));
        }
        let [kind, _, sql] = db::relation(self.conn, &source.name).ok()??;
        let tokens = Tokens::new(&sql).ok().filter(|_| kind == "view")?;
        let start = tokens.find(tokens.all(), "as (").filter(|at| tokens.is(*at, "as"))?;
        let is_captured = tokens.all().any(|at| self.is_defined(&tokens.name(at)));
        (!is_captured).then(|| inline_windows(tokens.text(start + 1..tokens.all().end)))
    }

    /// `query` without the levels that only pass the one column of another query on.
    pub fn unwrap_select(self, query: &str) -> Option<Select> {
        let unwrap = |outer: &Select| {
            let [source] = &outer.sources[..] else { return None };
            let is_bare =
                outer.conditions.is_empty() && outer.group.is_empty() && outer.limit.is_empty();
            let inner = Select::parse(&self.query(source).filter(|_| is_bare)?)?;
            let is_same =
                ColumnName::parse(&outer.columns)?.name == ColumnName::parse(&inner.columns)?.name;
            is_same.then_some(inner)
        };
        std::iter::successors(Select::parse(query), unwrap).take(DEPTH_MAX).last()
    }

    /// The source of `select` that has `column`, if that is an ordinary table.
    pub fn locate(self, select: &Select, column: &ColumnName) -> Option<(Source, Table)> {
        select.sources.iter().filter(|source| column.fits(&source.alias)).find_map(|source| {
            let table = self.table(source)?;
            self.comparison(&table, &column.name).map(|_| (source.clone(), table))
        })
    }

    /// `None` if `table` has no such column.
    pub fn comparison(self, table: &Table, column: &str) -> Option<Comparison> {
        let described = self.conn.column_metadata(Some("main"), &*table.name, column).ok()?;
        let collation = described.1.as_deref().unwrap_or(c"BINARY");
        let collation = collation.to_string_lossy().to_ascii_uppercase();
        let affinity = match table.affinity_of(column) {
            Affinity::Integer | Affinity::Real => Affinity::Numeric,
            other => other,
        };
        Some(Comparison { affinity, collation })
    }

    pub fn is_unique(self, table: &Table, column: &SqlName) -> bool {
        let is_column = |key: &Vec<String>| key.len() == 1 && key[0] == column;
        unique_keys(self.conn, table).is_ok_and(|keys| keys.iter().any(is_column))
    }

    pub fn is_indexed(self, table: &Table, column: &str) -> bool {
        self.is_search(&format!("SELECT 1 FROM main.{} WHERE {} = 0", table.sql(), ident(column)))
    }

    /// Whether an index finds the rows of `query`.
    pub fn is_search(self, query: &str) -> bool {
        let plan = query_plan(self.conn, query, []).unwrap_or_default();
        plan.first().is_some_and(|step| step.is_search() || step.text.starts_with("MULTI-INDEX"))
    }

    /// Whether `query` compiles by itself, and so refers to no outer row.
    pub fn is_uncorrelated(self, query: &str) -> bool {
        // A name in double quotes that is no column could pass for a text.
        let Ok(tokens) = Tokens::new(query) else { return false };
        let quoted = tokens.all().filter(|at| tokens.word(*at).starts_with('"'));
        let strict = |at: usize| {
            (tokens.bytes(&(at..at + 1)), format!("`{}`", tokens.name(at).replace('`', "``")))
        };
        let query = tokens.replaced(quoted.map(strict).collect());
        self.conn.prepare(&format!("{} SELECT 1 FROM ({query})", self.clauses.with)).is_ok()
    }

    /// Whether `sql` calls an aggregate or a window function other than the `excepted`, outside of its subqueries.
    pub fn has_aggregate(self, sql: &str, excepted: &[&str]) -> bool {
        let counts = |name: &str, arguments| {
            !excepted.contains(&name) && is_aggregate(self.conn, name, arguments)
        };
        Tokens::new(sql).map_or(true, |tokens| aggregates(&tokens, tokens.all(), &counts))
    }

    /// Whether a row of the result may depend on several rows of a source.
    pub fn combines_rows(self, select: &Select) -> bool {
        let rows =
            || format!("{} SELECT {} FROM {}", self.clauses.with, select.columns, select.from);
        !select.group.is_empty()
            || self.has_aggregate(&select.sql(), &[])
            || crate::db::explain::combines_rows(self.conn, &rows()) == Some(true)
    }

    /// The terms by which `select` groups or partitions rows, without qualifiers, if they only read `source`.
    pub fn group_terms(self, select: &Select, source: &Source) -> Option<Vec<String>> {
        let (outputs, mut partitions) = (select.outputs(), select.partitions());
        let resolve = |term: &String| {
            let alias = ColumnName::parse(term).filter(|name| self.locate(select, name).is_none());
            let output = match (term.parse::<usize>(), alias) {
                (Ok(number), _) => outputs.get(number.wrapping_sub(1)),
                (_, Some(alias)) => outputs.iter().find(|output| output.name == alias.name),
                _ => return Some(term.clone()),
            };
            (!has_star(select)).then_some(output?.expression.clone())
        };
        partitions.dedup();
        let terms = match &partitions[..] {
            [] => select.group.iter().map(resolve).collect::<Option<_>>()?,
            [terms] if select.group.is_empty() => terms.clone(),
            _ => return None,
        };
        let terms: Vec<String> = terms.iter().map(|term| unqualify(term, &source.alias)).collect();
        let query = format!("SELECT {} FROM main.{}", terms.join(", "), ident(&source.name));
        let query = ParsedSql::new(query);
        (!query.has_subquery() && !query.is_random() && self.is_uncorrelated(&query))
            .then_some(terms)
    }
}

pub(super) fn has_star(select: &Select) -> bool {
    select.outputs().iter().any(|output| output.expression.ends_with('*'))
}

/// Whether one of `terms` is `term`. Neither has qualifiers.
pub(super) fn has_term(terms: &[String], term: &str) -> bool {
    terms.iter().any(|one| normalize(one, "") == normalize(term, ""))
}
