//! The SQL of a statement that runs in batches: the `SELECT` that proposes its changes, and the statement that
//! stores one proposal.
//!
//! A proposal's columns are the old values, the guards, the new values and the key of the row that it comes from.

use rusqlite::Connection;

use crate::connection::pack_sql;
use crate::db::explain::combines_rows;
use crate::db::quote::{all, ident, list};
use crate::db::{Affinity, KeyKind, Pick, ScanKey, Table};
use crate::function::Calls;
use crate::text::clauses::{Assignment, Body, Clauses, Filter, RowByRow, selects};
use crate::text::tokens::Tokens;

/// The table whose rows a statement goes through, one by one.
#[derive(Clone, Debug)]
pub struct Driver {
    pub table: Table,
    /// The table as the query names it.
    source: String,
    alias: String,
    /// The table's order, with columns named as the query names them.
    scan: ScanKey,
}

/// The `SELECT` that proposes the changes of a statement.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Query {
    pub driver: Option<Driver>,
    with: String,
    /// The result columns before the key; the whole `SELECT` if there is no driver.
    columns: String,
    /// What follows the driver in the `FROM` clause.
    joins: String,
    filter: Filter,
    /// The columns that an `UPDATE` sets.
    pub sets: Vec<String>,
    /// For each of them its expression, which is empty if it is set together with others.
    values: Vec<String>,
    /// Their affinities.
    pub affinities: Vec<Affinity>,
    /// Key columns that tell a row from another that has got its rowid.
    pub guards: Vec<String>,
    /// For each result column with new values, how many it has. More than one are packed into a blob.
    pub widths: Vec<usize>,
    /// Whether a row may be proposed several times, of which the last counts.
    pub keeps_last: bool,
    /// Whether all rows come in the order of `SQLite`'s own plan, which is not that of the driver.
    pub follows_plan: bool,
    /// Whether a plan that `SQLite` chooses sorts its rows at the end, and need not find them in the driver's order.
    pub(crate) sorts_afterwards: bool,
    /// Whether `SQLite` also chooses the plan for a range, as is best for a very large one.
    plans_ranges: bool,
    /// A query for the keys of further rows that every range has.
    added_keys: Option<String>,
    /// For an `INSERT` into a table of sqlite-vec, the function that gives each value its subtype, if it needs one.
    pub(crate) subtypes: Vec<Option<&'static str>>,
    /// Where it calls the user's functions.
    pub calls: Calls,
}

/// Which rows a [`Query`] is about.
#[derive(Clone, Copy, Debug)]
pub enum Rows<'r> {
    /// All, as `SQLite` finds them best.
    All,
    /// Those of a range, or the one at a position.
    Some(Pick<'r>),
}

impl Driver {
    fn new(table: Table, alias: &str) -> Self {
        let alias = ident(alias);
        let scan = table.scan.qualified(&alias);
        Self { source: table.sql(), table, alias, scan }
    }

    /// Whether the query calls it `name`.
    pub(crate) fn is_called(&self, name: &str) -> bool {
        self.alias.eq_ignore_ascii_case(&ident(name))
    }
}

/// The key columns of a table that is walked by a hidden rowid, without those that are `set`.
pub fn guards(table: &Table, set: &[String]) -> Vec<String> {
    let keys = table.key.iter().map(|key| key.name.to_string());
    let is_guard = |name: &String| table.column(name).is_some() && !set.contains(name);
    keys.filter(|_| table.key_kind == KeyKind::Rowid).filter(is_guard).collect()
}

/// The name under which a table declares a column, or the name of its rowid.
pub fn declared(table: &Table, name: &str) -> String {
    match table.column(name) {
        Some(column) => column.name.to_string(),
        None if table.key_kind == KeyKind::Integer => table.key[0].name.to_string(),
        None => table.scan.terms[0].sql.clone(),
    }
}

impl Query {
    /// The query of an `UPDATE` or a `DELETE` of `table`.
    pub(crate) fn changing(clauses: &Clauses, table: &Table) -> Self {
        let mut driver =
            Driver::new(table.clone(), clauses.alias.as_deref().unwrap_or(&table.name));
        // A common table expression hides a table from a query, but never the target of a write.
        if !clauses.with.is_empty() {
            driver.source = format!("main.{}", driver.source);
        }
        let mut query = Self { with: clauses.with.clone(), ..Self::default() };
        match &clauses.body {
            Body::Update { sets, from, filter } => {
                query.assign(&driver, sets);
                query.joins = from.as_deref().map_or_default(joined);
                query.keeps_last = from.is_some();
                query.filter = filter.clone();
            }
            Body::Delete(filter) => query.filter = filter.clone(),
            Body::Insert { .. } | Body::Values => {}
        }
        Self { driver: Some(driver), ..query }
    }

    fn assign(&mut self, driver: &Driver, sets: &[Assignment]) {
        let table = &driver.table;
        let mut values = Vec::new();
        let declare =
            |set: &Assignment| set.columns.iter().map(|name| declared(table, name)).collect();
        let targets: Vec<Vec<String>> = sets.iter().map(declare).collect();
        for (at, (Assignment { value, .. }, columns)) in sets.iter().zip(&targets).enumerate() {
            // Of several assignments to a column, SQLite evaluates the last.
            let mut later = targets[at + 1..].iter().flatten();
            if columns.len() == 1 && later.any(|name| *name == columns[0]) {
                continue;
            }
            let names: Vec<String> = (0..columns.len()).map(|i| format!("v{i}")).collect();
            values.push(match columns.len() {
                1 => format!("({value})"),
                _ => format!(
                    "(WITH _dotfill_row({}) AS {value} SELECT {} FROM _dotfill_row)",
                    names.join(", "),
                    pack_sql(&names)
                ),
            });
            self.widths.push(columns.len());
            let own = if columns.len() == 1 { value.as_str() } else { "" };
            self.values.extend(columns.iter().map(|_| own.to_owned()));
            self.sets.extend_from_slice(columns);
        }
        let affinity = |name: &String| {
            let column = table.column(name);
            column.map_or(Affinity::Integer, |column| Affinity::of(&column.type_name, table.strict))
        };
        self.affinities = self.sets.iter().map(affinity).collect();
        self.guards = guards(table, &self.sets);
        let stored = self.sets.iter().chain(&self.guards);
        let stored = stored.map(|name| format!("{}.{}", driver.alias, ident(name)));
        self.columns = list(stored.chain(values));
    }

    /// The query of an `INSERT` whose `select` has `width` columns.
    pub(crate) fn inserting(
        scratch: &Connection,
        clauses: &Clauses,
        select: &str,
        width: usize,
    ) -> Self {
        let is_aggregate = |name: &str, arguments| is_aggregate(scratch, name, arguments);
        let tokens = Tokens::new(select).ok();
        let cut =
            tokens.and_then(|tokens| RowByRow::cut(&tokens, &clauses.with_names, &is_aggregate));
        let cut = cut.filter(|cut| cut.with.is_empty() || clauses.with.is_empty());
        let table = cut.as_ref().and_then(|cut| Table::read_to_index(scratch, &cut.table).ok());
        let query = Self { with: clauses.with.clone(), widths: vec![1; width], ..Self::default() };
        let driven = cut.zip(table).map(|(cut, table)| Self {
            driver: Some(Driver::new(table, &cut.alias)),
            with: format!("{}{}", clauses.with, cut.with),
            columns: cut.columns,
            joins: cut.joins,
            filter: cut.filter,
            ..query.clone()
        });
        match driven.filter(|driven| driven.goes_row_by_row(scratch)) {
            Some(driven) => driven,
            None if clauses.with.is_empty() => Self { columns: select.to_owned(), ..query },
            None => Self { columns: format!("SELECT * FROM ({select})"), ..query },
        }
    }

    /// Whether `SQLite` confirms that no result column is an aggregate or a window over the rows of the driver.
    pub(crate) fn goes_row_by_row(&self, scratch: &Connection) -> bool {
        let Some(Driver { source, alias, .. }) = &self.driver else { return false };
        let Self { with, columns, joins, .. } = self;
        let condition = self.filter.condition.as_deref().unwrap_or("1");
        let select =
            format!("{with} SELECT {columns} FROM {source} AS {alias} {joins} WHERE ({condition})");
        combines_rows(scratch, &select) == Some(false)
    }

    /// Whether the author has said in which order, or how many, rows are taken.
    pub fn is_ordered(&self) -> bool {
        !self.filter.order.is_empty()
    }

    /// Whether each row of the driver gives at least one proposal.
    pub fn takes_every_row(&self) -> bool {
        self.filter.takes_every_row(&self.joins)
    }

    /// Whether its result columns name `column`, or all columns.
    pub fn selects(&self, column: &str) -> bool {
        selects(&self.columns, column)
    }

    /// The number of columns of the key.
    pub fn key_width(&self) -> usize {
        self.driver.as_ref().map_or(0, |driver| driver.scan.terms.len())
    }

    /// The `SELECT`. With `skips`, it evaluates nothing for rows of which `_dotfill_skips` says so.
    pub fn sql(&self, rows: Rows<'_>, skips: bool) -> String {
        self.driver.as_ref().map_or_else(
            || format!("{} {}", self.with, self.columns),
            |driver| self.sql_from(driver, &driver.source, rows, skips),
        )
    }

    /// The `SELECT` of all rows with the table `twin` in place of the driver.
    pub(crate) fn sql_over(&self, twin: &str) -> Option<String> {
        self.driver.as_ref().map(|driver| self.sql_from(driver, twin, Rows::All, false))
    }

    /// A `SELECT` of `expression` alone, over the same rows as [`Self::sql_over`].
    pub(crate) fn expression_over(&self, twin: &str, expression: &str) -> Option<String> {
        Self { columns: expression.to_owned(), filter: Filter::default(), ..self.clone() }
            .sql_over(twin)
    }

    /// The same query for one range that has most of the driver, and for the rows whose keys `added_keys` selects.
    pub fn for_large_range(&self, added_keys: Option<String>) -> Self {
        Self { plans_ranges: true, added_keys, ..self.clone() }
    }

    /// The same query over the driver alone.
    pub(crate) fn without_joins(&self) -> Self {
        Self { joins: String::new(), sorts_afterwards: false, ..self.clone() }
    }

    /// The same query without values: it tells which rows match.
    pub fn keys_only(&self) -> Self {
        let (with, joins, filter) = (self.with.clone(), self.joins.clone(), self.filter.clone());
        let (driver, calls) = (self.driver.clone(), self.calls.clone());
        Self { driver, with, joins, filter, calls, ..Self::default() }
    }

    /// The number of the new value that is the statement's only call of a function, made once for each proposal.
    pub fn called_value(&self) -> Option<usize> {
        let position = self.values.iter().position(|value| self.calls.is_only_call(value));
        position.filter(|_| self.joins.is_empty())
    }

    /// Whether it takes one of the user's functions to tell which rows match.
    pub fn condition_has_calls(&self) -> bool {
        !self.calls.is_empty() && self.calls.occur_in(&self.keys_only().sql(Rows::All, false))
    }

    /// The same query with these definitions at the beginning of its `WITH` clause.
    pub fn defining(&self, definitions: &str) -> Self {
        Self { with: with_definitions(&self.with, definitions), ..self.clone() }
    }

    fn sql_from(&self, driver: &Driver, table: &str, rows: Rows<'_>, skips: bool) -> String {
        let Driver { alias, scan, .. } = driver;
        let key = scan.columns();
        let (mut joins, mut hint) = (self.joins.clone(), "");
        let mut conditions = Vec::new();
        let mut order = self.filter.order.clone();
        if let Rows::Some(pick) = rows {
            conditions.push(match (pick, &self.added_keys) {
                (Pick::Range(range), Some(keys)) => {
                    format!("({} OR ({key}) IN ({keys}))", scan.within(range))
                }
                (Pick::Range(range), None) => scan.within(range),
                (Pick::One(_), _) => scan.is_at(),
            });
            order.clear();
        }
        if matches!(rows, Rows::Some(_)) && !self.plans_ranges {
            // Another index would be searched from its beginning for every range.
            hint = " NOT INDEXED";
            if let Some(others) = self.joins.strip_prefix(',') {
                joins = format!("CROSS JOIN {others}");
            }
        }
        let is_unordered = self.follows_plan && matches!(rows, Rows::All);
        if !is_unordered && !order.get(..5).is_some_and(|word| word.eq_ignore_ascii_case("order")) {
            // The plus sign keeps the order from deciding the plan.
            let sign = if self.sorts_afterwards && hint.is_empty() { "+" } else { "" };
            order = format!("ORDER BY {} {order}", scan.sorted(sign, false));
        }
        conditions.extend(skips.then(|| format!("NOT _dotfill_skips({key})")));
        conditions.extend(self.filter.condition.iter().map(|condition| format!("({condition})")));
        let filter = if conditions.is_empty() {
            String::new()
        } else {
            format!("WHERE {}", all(conditions))
        };
        let comma = if self.columns.is_empty() { "" } else { "," };
        let (with, columns) = (&self.with, &self.columns);
        format!(
            "{with} SELECT {columns}{comma} {key} FROM {table} AS {alias}{hint} {joins} {filter} {order}"
        )
    }

    /// The statement that stores one proposal. Its parameters are the key, unless it inserts, and the new values.
    pub fn store_sql(&self, clauses: &Clauses) -> String {
        let conflict = clauses.conflict.as_ref().map_or_default(|word| format!("OR {word} "));
        let table = format!("main.{}", ident(&clauses.table));
        let at = self.driver.as_ref().map_or_default(|driver| driver.table.scan.is_at());
        match &clauses.body {
            Body::Update { .. } => {
                let numbered = self.sets.iter().zip(self.key_width() + 1..);
                let sets = list(numbered.map(|(name, i)| format!("{} = ?{i}", ident(name))));
                format!("UPDATE {conflict}{table} SET {sets} WHERE {at}")
            }
            Body::Insert { columns, upsert, .. } => {
                let alias = clauses.alias.as_ref().map(|name| format!("AS {}", ident(name)));
                let with = if upsert.is_empty() { "" } else { &clauses.with };
                let value = |i: usize| match self.subtypes.get(i - 1) {
                    Some(Some(function)) => {
                        format!("iif(typeof(?{i}) = 'blob', {function}(?{i}), ?{i})")
                    }
                    _ => format!("?{i}"),
                };
                let (alias, values) =
                    (alias.unwrap_or_default(), list((1..=self.widths.len()).map(value)));
                format!(
                    "{with} INSERT {conflict}INTO {table} {alias} {columns} VALUES ({values}) {upsert}"
                )
            }
            Body::Delete(_) | Body::Values => format!("DELETE FROM {table} WHERE {at}"),
        }
    }
}

/// The `FROM` clause of an `UPDATE` as it follows the table. Some joins would take that table for their left side.
fn joined(from: &str) -> String {
    let tokens = Tokens::new(from).ok();
    let reaches_left =
        tokens.and_then(|tokens| tokens.find(tokens.all(), "right full natural using"));
    if reaches_left.is_some() { format!(", ({from})") } else { format!(", {from}") }
}

/// Whether `name` is an aggregate or a window function with so many arguments.
pub fn is_aggregate(conn: &Connection, name: &str, arguments: usize) -> bool {
    let sql = "SELECT 1 FROM pragma_function_list WHERE name = ?1 AND type <> 's' \
                       AND (narg IN (?2, -1) OR ?2 < 2)";
    let found = conn.prepare_cached(sql).and_then(|mut s| s.exists((name, arguments)));
    found.unwrap_or(true)
}

/// The clause `with`, which may be empty, with these definitions at its beginning.
pub fn with_definitions(with: &str, definitions: &str) -> String {
    let own = Tokens::new(with).ok().filter(|own| !own.all().is_empty());
    let own = own.map(|own| format!(", {}", own.text(own.skip(1, "recursive")..own.all().end)));
    format!("WITH {definitions}{}", own.unwrap_or_default())
}
