//! Stored values that builds or versions of `SQLite` treat differently, whatever else an expression does.
//!
//! - With `SQLITE_LIKE_DOESNT_MATCH_BLOBS`, `LIKE` and `GLOB` are false for a BLOB. Ours reads it as text.
//! - A row that is older than a column shows its default, and versions convert some defaults differently.
//!
//! A database does not tell how the application's `SQLite` was built, so this module searches all rows for such values.

use std::cell::{OnceCell, RefCell};
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use rusqlite::Connection;

use super::definition::{Column, is_in, word};
use super::origins::{Names, Origins, list_names, take_after, take_before};
use super::{Definition, SqliteVersion, VersionRange, later};
use crate::db::imposter::has_short_record;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::sql_tokens::{Token, as_token, items, spelling, tokens};
use crate::db::{Affinity, DbError, Sql, Table};
use crate::text::name::SqlName;

const WHAT: &str = "look for values that the application's SQLite treats differently";

/// Tokens that end an operand of `LIKE`.
pub(super) const OPERAND_ENDS: &str = ", ; = != and or not is in between like glob escape when then else as select distinct \
    from where on having by set returning order group limit union except intersect join asc desc begin";
/// Functions that never return a BLOB.
const NEVER_BLOB: &str = "char concat concat_ws count date datetime format group_concat hex instr json json_extract \
    json_quote json_type length lower ltrim printf quote rtrim strftime time trim typeof upper";

/// The tokens of a migration and of the schema that it finds, once a search has needed them.
#[derive(Clone, Default)]
pub struct Parsed(Arc<OnceLock<Origins>>);

/// The rows that a migration finds.
pub struct Values<'v> {
    pub(super) live: &'v Connection,
    pub(super) versions: VersionRange,
    /// If set, only the rows that meet this condition are searched: see [`Self::of_late_rows`].
    late_rows: Option<&'v str>,
    pub(super) skips_letters: bool,
    /// The version whose `length()` and `substr()` the migration has.
    pub(super) imitated: SqliteVersion,
    /// The built-in functions that the user's extensions replace, and whether the migration runs without those.
    pub(super) replaced: &'v [String],
    pub(super) lacks_extensions: bool,
    statements: Vec<&'v str>,
    schema: Vec<&'v Definition>,
    origins: Parsed,
    /// What each search has found, so that it reads its table once.
    searched: RefCell<HashMap<String, bool>>,
    pub(super) described: RefCell<HashMap<String, Option<String>>>,
}

impl<'v> Values<'v> {
    /// `schema` has the definitions before and after the `statements`.
    pub fn new(
        live: &'v Connection,
        versions: VersionRange,
        statements: Vec<&'v str>,
        schema: Vec<&'v Definition>,
    ) -> Self {
        Self {
            live,
            versions,
            late_rows: None,
            skips_letters: false,
            imitated: SqliteVersion::own(),
            replaced: &[],
            lacks_extensions: false,
            statements,
            schema,
            origins: Parsed::default(),
            searched: RefCell::default(),
            described: RefCell::default(),
        }
    }

    /// The same for a SQL file, which computes like the version `imitated`, and runs with extensions that replace these functions.
    pub fn for_sql_file(self, imitated: SqliteVersion, replaced: &'v [String]) -> Self {
        Self { imitated, replaced, ..self }
    }

    /// Shares `parsed` with other searches for the same statements and the same schema.
    pub fn sharing(self, parsed: &Parsed) -> Self {
        Self { origins: parsed.clone(), ..self }
    }

    /// The same if only the application has those extensions.
    pub fn lacking_replaced(self, replaced: &'v [String]) -> Self {
        Self { replaced, lacks_extensions: true, ..self }
    }

    /// Searches only the rows that meet `condition`, which were written after the first search. They have a value for every column,
    /// and [`super::matching`] looks for their BLOBs. Letters matter only if the application `folds_letters`.
    pub fn of_late_rows(self, condition: &'v str, folds_letters: bool) -> Self {
        Self { late_rows: Some(condition), skips_letters: !folds_letters, ..self }
    }

    /// The rows of `table` that a search reads, for its `FROM` clause.
    pub(super) fn rows_sql(&self, table: &str) -> String {
        match self.late_rows {
            Some(condition) => format!("(SELECT * FROM main.{} WHERE {condition})", ident(table)),
            None => format!("main.{}", ident(table)),
        }
    }

    /// The same for a search that must evaluate its expression on the rows, and not take it from an index.
    pub(super) fn unindexed_rows_sql(&self, table: &str) -> String {
        let rows = self.rows_sql(table);
        if self.late_rows.is_some() { rows } else { rows + " NOT INDEXED" }
    }

    /// Whether the migration, or a trigger, may write a column with this name.
    pub(super) fn may_change(&self, column: &str) -> bool {
        let triggers = self.schema.iter().filter(|one| one.kind == "trigger");
        let mut texts = self.statements.iter().copied().chain(triggers.map(|one| &*one.sql));
        texts.any(|sql| {
            let sql = tokens(sql);
            let has = |name: &str| sql.iter().any(|(token, _)| token == name);
            has("into") && !has("trigger") || has(column) && (has("set") || has("alter"))
        })
    }

    /// Whether a statement that `updates` these columns seems to store a REAL as text.
    pub fn may_store_real_as_text(&self, sql: &[Token], updates: &[&String]) -> bool {
        let is_named = |one: &&&Definition| {
            one.kind == "table" && list_names(sql).any(|name| name == as_token(&one.name))
        };
        let tables: Vec<_> =
            self.schema.iter().filter(is_named).map(|it| tokens(&it.sql)).collect();
        let columns: Vec<_> = tables.iter().flat_map(|create| Column::all(create)).collect();
        let has = |name: &str, affinity| {
            columns.iter().any(|it| it.name() == Some(name) && it.affinity() == affinity)
        };
        let has_real =
            sql.iter().any(is_real_literal) || list_names(sql).any(|it| has(it, Affinity::Real));
        let converts = |at: usize| {
            is_in("|| concat concat_ws group_concat", word(sql, at))
                || word(sql, at) == "as" && word(sql, at + 1) == "text"
        };
        has_real
            && ((0..sql.len()).any(converts)
                || updates.iter().any(|name| has(&as_token(name), Affinity::Text)))
    }

    pub(super) fn origins(&self) -> &Origins {
        self.origins.0.get_or_init(|| Origins::new(self.statements.iter().copied(), &self.schema))
    }

    /// Describes a `LIKE` or `GLOB` in `sql` that may get a BLOB from `table`, or from a table that `sql` names.
    pub fn find_matched_blob(&self, sql: &[Token], table: &str) -> Result<Option<String>, DbError> {
        if self.late_rows.is_some() {
            return Ok(None);
        }
        let (table, names) = (as_token(table), OnceCell::new());
        for Matching { operator, operands, test, .. } in list_matchings(sql) {
            let names: &Names<'_> =
                names.get_or_init(|| list_names(sql).chain([table.as_str()]).collect());
            // Statements that differ only in their literals share this first search.
            let key = format!("{names:?} {:?}", operands.map(find_passed_names));
            let search = |test: &str| {
                self.find_blob(operands, test, &self.origins().find_related(names.clone()))
            };
            if !self.search_once(&key, || Ok(search("NOT NULL")?.is_some()))? {
                continue;
            }
            if let Some(blob) = search(&test)? {
                return Ok(Some(format!("{operator} with {blob}")));
            }
        }
        Ok(None)
    }

    /// Describes a BLOB that one of the `operands` may be. A column that they name themselves must also pass `test`.
    fn find_blob(
        &self,
        operands: [&[Token]; 2],
        test: &str,
        related: &Names<'_>,
    ) -> Result<Option<String>, DbError> {
        let tables = self.find_tables(related)?;
        let mut pending = operands.map(|operand| (operand, test)).to_vec();
        let mut seen = Vec::new();
        while let Some((expression, test)) = pending.pop() {
            let Some(names) = find_passed_names(expression) else {
                return Ok(Some("a BLOB that an expression computes".to_owned()));
            };
            for name in names {
                if seen.contains(&(name, test)) {
                    continue;
                }
                seen.push((name, test));
                let assigned = self.origins().find_assigned(name, related).into_iter();
                pending.extend(
                    assigned.map(|value| (value, if value.len() == 1 { test } else { "NOT NULL" })),
                );
                for table in &tables {
                    let Some(column) = self.find_column(table, name)? else { continue };
                    let (table, column) = (ident(table), ident(&column));
                    let sql =
                        format!("SELECT 1 FROM main.{table} WHERE {}", is_blob_sql(&column, test));
                    if self.search_once(&sql, || self.live.has(WHAT, &sql, []))? {
                        return Ok(Some(format!("a BLOB in column {column} of table {table}")));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Describes a default of `table` that some rows show, and that versions convert differently. `create` has its tokens.
    pub fn find_unstable_default(
        &self,
        table: &str,
        create: &[Token],
    ) -> Result<Option<String>, DbError> {
        self.find_default_among(table, Column::all(create).iter())
    }

    /// The same for a default that 3.55 reads differently, among the columns for which `is_used` holds.
    pub fn find_later_default(
        &self,
        table: &str,
        create: &[Token],
        is_used: &dyn Fn(&str) -> bool,
    ) -> Result<Option<String>, DbError> {
        let mut columns = Column::all(create);
        columns.retain(|column| {
            let differs = |default| !later::is_stable_default(default, column.affinity());
            self.versions.has_later_corrections()
                && column.default().is_some_and(differs)
                && column.name().is_some_and(is_used)
        });
        self.find_default_among(table, columns.iter())
    }

    /// The same among some of its `columns`.
    pub(super) fn find_default_among<'c>(
        &self,
        table: &str,
        columns: impl Iterator<Item = &'c Column<'c>>,
    ) -> Result<Option<String>, DbError> {
        for column in columns.filter(|_| self.late_rows.is_none()) {
            let (Some(name), Some(default)) = (column.name(), column.default()) else { continue };
            if self.reads_alike(default, column.affinity()) {
                continue;
            }
            let token = as_token(table);
            for source in
                self.find_tables(&self.origins().find_related(Names::from([token.as_str()])))?
            {
                if self
                    .search_once(&format!("{source}\0{name}"), || self.lacks_value(&source, name))?
                {
                    let default = spelling(default);
                    return Ok(Some(format!(
                        "DEFAULT {default} in rows that are older than column {name}"
                    )));
                }
            }
        }
        Ok(None)
    }

    fn reads_alike(&self, default: &[Token], affinity: Affinity) -> bool {
        // Our version rounds such an integer for an index, and 3.40 does not.
        let is_rounded = |(token, _): &Token| {
            let whole = token.trim_matches(['\'', ' ', '-', '+']).parse::<u64>();
            whole.is_ok_and(|whole| {
                whole.leading_zeros() + whole.trailing_zeros() < u64::BITS - f64::MANTISSA_DIGITS
            })
        };
        if affinity == Affinity::Real && default.iter().any(is_rounded) {
            return self.versions.oldest == SqliteVersion::own();
        }
        (self.versions.oldest.computes_like_own() || is_stable_default(default, affinity))
            && (!self.versions.has_later_corrections()
                || later::is_stable_default(default, affinity))
    }

    /// Whether a row of `table` has no stored value for the column `name`, or will have none once the migration adds it.
    fn lacks_value(&self, table: &str, name: &str) -> Result<bool, DbError> {
        let has_rows =
            || self.live.has(WHAT, &format!("SELECT 1 FROM main.{} NOT INDEXED", ident(table)), []);
        match (self.find_column(table, name)?, Table::read_to_index(self.live, table)) {
            (Some(column), Ok(table)) => has_short_record(self.live, &table, &column),
            (Some(_), Err(_)) => has_rows(),
            (None, _) => Ok(self.origins().alters_column(name) && has_rows()?),
        }
    }

    /// Whether `search` succeeds for a stored column from which `expression` may take a value. It gets the table, the column, and
    /// the expressions that the value passes. `names` has the tables in reach, and `key` tells one kind of search from another.
    pub(super) fn search_sources(
        &self,
        key: &str,
        expression: &[Token],
        names: &Names<'_>,
        search: impl Fn((&str, &str), &[&[Token]]) -> Result<bool, DbError>,
    ) -> Result<bool, DbError> {
        // Statements that differ only in their literals share the search.
        let key = format!("{key} {:?} {names:?}", list_names(expression).collect::<Vec<_>>());
        self.search_once(&key, || {
            let related = self.origins().find_related(names.clone());
            let tables = self.find_tables(&related)?;
            let (mut pending, mut seen) = (vec![vec![expression]], Names::new());
            while let Some(passed) = pending.pop() {
                for name in list_names(passed[passed.len() - 1]).filter(|name| seen.insert(*name)) {
                    let assigned = self.origins().find_assigned(name, &related).into_iter();
                    pending.extend(assigned.map(|value| [&passed[..], &[value]].concat()));
                    for table in &tables {
                        if let Some(column) = self.find_column(table, name)?
                            && search((table, &column), &passed)?
                        {
                            return Ok(true);
                        }
                    }
                }
            }
            Ok(false)
        })
    }

    /// The stored tables among these tokens.
    pub(super) fn find_tables(&self, names: &Names<'_>) -> Result<Vec<String>, DbError> {
        let mut tables = Objects::tables(self.live).stored().names()?;
        tables.retain(|table| names.contains(as_token(table).as_str()));
        Ok(tables)
    }

    /// The stored column of `table` that `token` names.
    fn find_column(&self, table: &str, token: &str) -> Result<Option<SqlName>, DbError> {
        let sql = "SELECT name FROM pragma_table_xinfo(?1, 'main') WHERE hidden <> 2";
        let columns: Vec<SqlName> = self.live.all(WHAT, sql, [table], |row| row.get(0))?;
        Ok(columns.into_iter().find(|column| as_token(column) == token))
    }

    pub(super) fn search_once(
        &self,
        key: &str,
        search: impl FnOnce() -> Result<bool, DbError>,
    ) -> Result<bool, DbError> {
        let known = self.searched.borrow().get(key).copied();
        let found = match known.map_or_else(search, Ok) {
            // A table that only the application can read may have any value.
            Err(error) if error.is_statement_error() => true,
            found => found?,
        };
        self.searched.borrow_mut().insert(key.to_owned(), found);
        Ok(found)
    }
}

pub(super) fn is_real_literal((word, _): &Token) -> bool {
    word.starts_with(|c: char| c.is_ascii_digit()) && word.parse::<i64>().is_err()
        || word.starts_with('.') && word.len() > 1
}

/// Whether every version reads the digits of this number alike. More are now and then read as the neighbouring REAL.
pub(super) fn is_short(real: f64) -> bool {
    real.is_infinite()
        || real.abs() < 1e15
            && real.to_string().split_once('.').is_none_or(|(_, rest)| rest.len() <= 4)
}

/// One `LIKE` or `GLOB`.
pub(super) struct Matching<'s> {
    pub operator: String,
    /// In a call of the function, the second has both arguments.
    pub operands: [&'s [Token]; 2],
    /// The text of its pattern, if that is a literal.
    pub pattern: Option<String>,
    /// What the text of a BLOB must pass to matter. All builds agree about one that does not match.
    test: String,
}

pub(super) fn list_matchings(sql: &[Token]) -> impl Iterator<Item = Matching<'_>> {
    let places = (0..sql.len()).filter(move |at| matches!(word(sql, *at), "like" | "glob"));
    places.map(move |at| {
        let start = at - usize::from(word(sql, at.wrapping_sub(1)) == "not");
        let operands = [take_before(sql, start, OPERAND_ENDS), take_after(sql, at, OPERAND_ENDS)];
        let operator = word(sql, at).to_ascii_uppercase();
        let test = match operands {
            [[_], [(literal, _)]] if literal.starts_with('\'') && word(sql, at + 2) != "escape" => {
                format!("{operator} {literal}")
            }
            _ => "NOT NULL".to_owned(),
        };
        let pattern = match operands[1] {
            [(literal, _)] => Some(literal),
            [(open, _), (literal, _), (comma, _), ..] if open == "(" && comma == "," => {
                Some(literal)
            }
            _ => None,
        };
        let pattern = pattern.and_then(|literal| literal.strip_prefix('\'')?.strip_suffix('\''));
        Matching { operator, operands, pattern: pattern.map(|text| text.replace("''", "'")), test }
    })
}

/// BLOBs sort last, so an index on the column can answer this condition.
pub fn is_blob_sql(column: &str, test: &str) -> String {
    format!("{column} COLLATE BINARY >= x'' AND CAST({column} AS TEXT) {test}")
}

/// `sql`, and the expressions of the virtual columns that it reads. `create` has the definition of their table.
pub fn list_evaluated<'s>(create: &'s [Token], sql: &'s [Token]) -> Vec<&'s [Token]> {
    let (mut unread, mut evaluated) = (Column::all(create), vec![sql]);
    let mut next = 0;
    while let Some(&sql) = evaluated.get(next) {
        let is_read =
            |column: &mut Column<'_>| list_names(sql).any(|name| column.name() == Some(name));
        for column in unread.extract_if(.., is_read) {
            if let Some((expression, false)) = column.generated() {
                evaluated.push(expression);
            }
        }
        next += 1;
    }
    evaluated
}

/// The names of columns that may give a BLOB to a `LIKE` or `GLOB`, each with the test that its text must pass to matter.
type BlobTests = Vec<(String, String)>;

/// Reads the table `name`, with its columns that `sql` matches. `None` if it has none.
pub fn read_blob_tests(
    conn: &Connection,
    name: &str,
    sql: &str,
) -> Result<Option<(Table, BlobTests)>, DbError> {
    let table = match Table::read_to_index(conn, name) {
        Err(DbError::Unusable { .. }) => return Ok(None),
        table => table?,
    };
    let create = crate::db::definition(conn, "table", &table.name)?.unwrap_or_default();
    let (create, sql) = (tokens(&create), tokens(sql));
    let mut tests = Vec::new();
    for Matching { operands, test, .. } in
        list_evaluated(&create, &sql).into_iter().flat_map(list_matchings)
    {
        for name in operands.into_iter().filter_map(find_passed_names).flatten() {
            let column = table.columns.iter().find(|column| as_token(&column.name) == name);
            tests.extend(column.map(|column| (column.name.to_string(), test.clone())));
        }
    }
    Ok((!tests.is_empty()).then_some((table, tests)))
}

/// The function and the literal pattern of each `LIKE` or `GLOB` of an `index` that may get a BLOB.
pub(super) fn list_matched_patterns(
    create: &str,
    index: &str,
) -> Vec<(&'static str, Option<String>)> {
    let (create, index) = (tokens(create), tokens(index));
    let may_be_blob =
        |operand: &&[Token]| find_passed_names(operand).is_none_or(|names| !names.is_empty());
    let matchings = list_evaluated(&create, &index).into_iter().flat_map(list_matchings);
    matchings
        .filter(|one| one.operands.iter().any(may_be_blob))
        .map(|one| (if one.operator == "LIKE" { "like" } else { "glob" }, one.pattern))
        .collect()
}

/// The names whose BLOB may be the value of `expression`; `None` if it may make a BLOB itself.
fn find_passed_names(expression: &[Token]) -> Option<Vec<&str>> {
    let mut names = Vec::new();
    let mut at = 0;
    while let Some((token, _)) = expression.get(at) {
        let is_call = word(expression, at + 1) == "(";
        let inside = if is_call { take_after(expression, at + 1, "") } else { &[] };
        let end = if is_call { at + inside.len() + 3 } else { at + 1 };
        let is_operand = [at.wrapping_sub(1), end]
            .iter()
            .any(|at| is_in("|| -> ->> + - * / %", word(expression, *at)));
        let makes_blob = match token.as_str() {
            "cast" => word(inside, inside.len().wrapping_sub(1)) == "blob",
            _ if is_call => is_in("unhex zeroblob randomblob", token) || token.starts_with("jsonb"),
            _ => token.starts_with("x'"),
        };
        if makes_blob && !is_operand {
            return None;
        }
        if is_operand || is_call && (token == "cast" || is_in(NEVER_BLOB, token)) {
            at = end;
        } else if is_in("when where", token) {
            at += 1 + take_after(expression, at, "then union").len();
        } else {
            names.extend(list_names(&expression[at..=at]).filter(|_| !is_call));
            at += 1;
        }
    }
    Some(names)
}

/// Whether older versions are known to read this default alike for a row that is older than its column.
fn is_stable_default(default: &[Token], affinity: Affinity) -> bool {
    let (is_signed, literal) = match default {
        [(literal, _)] => (false, literal.as_str()),
        [(sign, _), (literal, _)] if is_in("+ -", sign) => (true, literal.as_str()),
        _ if word(default, 0) == "(" && items(default).1.is_empty() => {
            return is_stable_default(take_after(default, 0, ""), affinity);
        }
        // ADD COLUMN refuses any other expression for a table with rows.
        _ => return !is_in("cast + -", word(default, 0)),
    };
    if !literal.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
        let text = literal.trim_matches(['\'', ' ']);
        return !is_signed
            && match affinity {
                Affinity::Text => !is_in("true false", literal),
                Affinity::Blob => true,
                _ => text.parse::<i64>().is_ok() || text.parse().ok().is_none_or(is_short),
            };
    }
    // Older versions convert an integer beyond 32 bits from its spelling.
    match (literal.strip_prefix("0x"), literal.parse::<u64>()) {
        (Some(digits), _) => i32::from_str_radix(digits, 16).is_ok(),
        (None, Ok(whole)) => whole < 1 << 31 || whole <= 1 << 63 && !literal.starts_with('0'),
        _ => literal.parse::<f64>().is_ok_and(|real| match affinity {
            Affinity::Text => true,
            // Older versions turn a whole number into an integer.
            Affinity::Blob => is_short(real) && real.fract() != 0.0,
            _ => is_short(real),
        }),
    }
}
