//! The rows that a statement selects from one table, and the temporary table that holds the keys of a batch.

use rusqlite::Connection;

use super::catalog::Catalog;
use crate::analyse::Batched;
use crate::db::keys::parameters;
use crate::db::quote::{ident, list};
use crate::db::{DbError, Doing, Sql, Table};
use crate::migration::script::ParsedSql;
use crate::statement::key::Key;
use crate::text::clauses::Body;
use crate::text::name::SqlName;
use crate::text::parsed::Call;
use crate::text::select::{
    ColumnName, Membership, Select, inline_windows, join_terms, split_terms,
};
use crate::text::tokens::Tokens;

pub(super) const BATCH: &str = "_dotfill_batch";
const WHAT: &str = "list the keys of a batch";

#[derive(Clone)]
pub(super) struct Selection {
    pub table: Table,
    pub alias: SqlName,
    /// The terms of the condition that `AND` joins.
    pub conditions: Vec<String>,
    /// `ORDER BY` and `LIMIT`, or nothing.
    pub limit: String,
}

impl Selection {
    pub fn of_delete(batched: &Batched) -> Option<Self> {
        let Body::Delete(filter) = &batched.clauses.body else { return None };
        let table = batched.target.clone()?;
        Some(Self {
            alias: batched.clauses.alias.as_deref().unwrap_or(&table.name).into(),
            conditions: split_terms(filter.condition.as_deref().unwrap_or_default(), "and"),
            limit: filter.order.clone(),
            table,
        })
    }

    /// The rows that `select` reads, if they all come from `table` and are not combined.
    pub fn of_select(catalog: Catalog<'_>, select: &Select, table: &Table) -> Option<Self> {
        let source = select.only_source(&table.name).filter(|_| !catalog.combines_rows(select))?;
        let selection = Self {
            table: catalog.table(source)?,
            alias: source.alias.as_str().into(),
            conditions: select.conditions.clone(),
            limit: select.limiting_clauses(),
        };
        // A number or an alias in ORDER BY means a result column.
        let order = ParsedSql::new(&select.order);
        let tokens = order.tokens();
        let mut firsts = tokens
            .items(2..tokens.all().end)
            .into_iter()
            .filter_map(|mut term| term.find(|at| !tokens.is_any(*at, "( +")));
        let has_ordinal = firsts.any(|at| tokens.is_literal(at)) && !select.limit.is_empty();
        let has_alias =
            select.outputs().iter().any(|one| one.has_alias) && !select.limit.is_empty();
        (!has_ordinal && !has_alias && catalog.is_uncorrelated(&selection.keys_sql()))
            .then_some(selection)
    }

    /// The inner selection of `WHERE id IN (SELECT id FROM the same table ..)`.
    pub fn inner(&self, catalog: Catalog<'_>) -> Option<Self> {
        let ([term], "") = (&self.conditions[..], self.limit.as_str()) else { return None };
        let Membership { column, query, .. } = Membership::parse(term)
            .filter(|one| one.is_plain() && catalog.is_unique(&self.table, &one.column.name))?;
        let select = catalog.unwrap_select(&query)?;
        ColumnName::parse(&select.columns).filter(|output| output.name == column.name)?;
        Self::of_select(catalog, &select, &self.table)
    }

    pub fn with_inline_windows(self) -> Self {
        Self {
            conditions: self.conditions.iter().map(|term| inline_windows(term)).collect(),
            ..self
        }
    }

    /// The same with a hash of the row's key and the file's instant for each random value, so that a batch confirms the draw
    /// of the snapshot. Where no key names the row of a call, the batch draws again, which can only spare rows.
    pub fn seeded(self, catalog: Catalog<'_>, position: usize) -> Self {
        let key_at = |tokens: &Tokens<'_>, at: usize| {
            let encloses = |open: &usize| tokens.is_subquery(*open) && tokens.close(*open) > at;
            let Some(open) = (0..at).rfind(encloses) else { return Some(self.key()) };
            let query = tokens.text(tokens.inside(open));
            let select = Select::parse(query).filter(|_| catalog.is_uncorrelated(query))?;
            let keys = select.sources.iter().map(|source| {
                Some(catalog.table(source)?.scan.qualified(&ident(&source.alias)).columns())
            });
            keys.collect::<Option<Vec<_>>>().map(list)
        };
        let seed = |(term, sql): (usize, &String)| {
            let sql = ParsedSql::new(sql);
            let tokens = sql.tokens();
            let mut edits = Vec::new();
            for &Call { at, ref name, .. } in sql.calls() {
                let (head, after_length) = match name.as_str() {
                    "random" => (" _dotfill_random(", ""),
                    "randomblob" => (" _dotfill_randomblob(CAST((", ") AS INTEGER), "),
                    _ => continue,
                };
                let Some(key) = key_at(&tokens, at) else { continue };
                let end = tokens.close(at + 1);
                let tail =
                    format!("{after_length}_dotfill_now('now'), {position}, {term}, {at}, {key})");
                edits.push((tokens.bytes(&(at..at + 2)), head.to_owned()));
                edits.push((tokens.bytes(&(end..end + 1)), tail));
            }
            tokens.replaced(edits)
        };
        let mut seeded = self.clone();
        seeded.conditions = self.conditions.iter().enumerate().map(seed).collect();
        let is_changed = seeded.conditions != self.conditions;
        if is_changed && catalog.is_uncorrelated(&seeded.keys_sql()) { seeded } else { self }
    }

    /// What a row must meet when it is deleted. The snapshot has applied a `LIMIT`, but an `OFFSET` protects rows.
    pub fn without_limit(&self, catalog: Catalog<'_>) -> Self {
        let mut own = self.inner(catalog).unwrap_or_else(|| self.clone());
        let sql = ParsedSql::new(&own.limit);
        let tokens = sql.tokens();
        let limit = tokens.find(tokens.all(), "limit");
        if limit.is_some_and(|at| tokens.find(at..tokens.all().end, "offset ,").is_some()) {
            let key = own.key();
            let left = if own.table.scan.terms.len() == 1 { key } else { format!("({key})") };
            own.conditions = vec![format!("{left} IN ({})", own.keys_sql())];
        }
        Self { limit: String::new(), ..own }
    }

    pub fn key(&self) -> String {
        self.table.scan.qualified(&ident(&self.alias)).columns()
    }

    /// The table with its alias.
    pub fn source(&self) -> String {
        format!("main.{} AS {}", self.table.sql(), ident(&self.alias))
    }

    /// The query for the keys of all its rows, without a `WITH` clause.
    pub fn keys_sql(&self) -> String {
        let (key, condition) = (self.key(), join_terms(&self.conditions));
        format!("SELECT {key} FROM {} WHERE {condition} {}", self.source(), self.limit)
    }
}

/// Counts the rows that `delete` matches now, up to `most`. Any other statement has none.
pub(crate) fn count_matches(
    conn: &Connection,
    delete: &Batched,
    most: u64,
) -> Result<u64, DbError> {
    let Some(selection) = Selection::of_delete(delete) else { return Ok(0) };
    let sql = format!(
        "{} SELECT count(*) FROM (SELECT 1 FROM ({}\n) LIMIT {})",
        delete.clauses.with,
        selection.keys_sql(),
        i64::try_from(most).unwrap_or(i64::MAX)
    );
    conn.value("count the matching rows", &sql, [])
}

/// The condition that the row of `table` that is called `alias` belongs to the batch.
pub(super) fn in_batch(table: &Table, alias: &str) -> String {
    in_keys(table, alias, &format!("temp.{BATCH}"))
}

/// The same for the keys in one of dotfill's tables, whose name is `keys`.
pub(super) fn in_keys(table: &Table, alias: &str, keys: &str) -> String {
    let terms = table.scan.qualified(&ident(alias)).terms;
    let key = list(terms.iter().map(|term| format!("{}{}", term.sql, term.collate)));
    format!("({key}) IN (SELECT {} FROM {keys})", table.scan.over('k').columns())
}

pub(super) fn create_batch(conn: &Connection, table: &Table) -> Result<(), DbError> {
    let (columns, key) = (table.scan_declarations('k'), table.scan.over('k').order());
    drop_batch(conn)?;
    conn.execute_batch(&format!(
        "CREATE TEMP TABLE {BATCH} ({columns}, PRIMARY KEY ({key})) WITHOUT ROWID"
    ))
    .doing(WHAT)
}

pub(super) fn drop_batch(conn: &Connection) -> Result<(), DbError> {
    conn.execute_batch(&format!("DROP TABLE IF EXISTS temp.{BATCH}")).doing(WHAT)
}

/// Makes `keys` the batch.
pub(super) fn fill_batch(conn: &Connection, table: &Table, keys: &[&Key]) -> Result<(), DbError> {
    conn.run(WHAT, &format!("DELETE FROM temp.{BATCH}"), [])?;
    let values = parameters(table.scan.terms.len());
    let sql = format!("INSERT OR IGNORE INTO temp.{BATCH} VALUES ({values})");
    let mut insert = conn.prepare_cached(&sql).doing(WHAT)?;
    for key in keys {
        key.bind(&mut insert).and_then(|_| insert.raw_execute()).doing(WHAT)?;
    }
    Ok(())
}
