//! Index entries that two versions or builds of `SQLite` compute differently.
//!
//! `SQLite` finds the entry of a row by evaluating the index's expressions again. If we have stored
//! another value than the application computes, it misses rows, and its next write of that row fails
//! with "database disk image is malformed". An expression passes if it only uses what is known to give
//! the same result in every version. For some operations that depends on the values, and the table's
//! first [`PROBED_ROWS`] rows decide. What [`super::values`] finds depends on all rows.

use super::definition::{Column, built_in_functions, is_in, word};
use super::readings::Reading;
use super::values::Values;
use super::{Definition, SqliteVersion};
use crate::db::effects::TableWrites;
use crate::db::quote::ident;
use crate::db::sql_tokens::{Token, items, spelling, tokens};
use crate::db::{Affinity, DbError};

pub(super) const PROBED_ROWS: u32 = 50_000;

/// Functions that never turn a number into text. The math functions are those of the C library.
const EXACT: &str = "abs coalesce if ifnull iif likelihood likely max min nullif sign typeof \
    unlikely zeroblob char acos acosh asin asinh atan atan2 atanh ceil ceiling cos cosh degrees exp \
    floor ln mod pi pow power radians sin sinh sqrt tan tanh trunc json_array_length json_type \
    json_valid json_extract -> ->>";
/// Functions whose result is the same unless an argument is a REAL.
const OF_TEXT: &str = "concat concat_ws glob hex instr json json_array json_object json_quote length \
    like lower ltrim octet_length quote replace rtrim soundex substr substring trim unhex unicode upper";
const DATES: &str = "date time datetime strftime unixepoch julianday";

/// What a migration does to the indexes of one table.
#[derive(Clone, Debug, Default)]
pub struct Written {
    pub table: String,
    pub rows: TableWrites,
    /// The index that it builds.
    pub index: Option<String>,
}

/// What a result depends on that is not the same in every `SQLite`, with its description.
pub enum Cause {
    Computation(String),
    Default(String),
    MatchedBlob(String),
    /// A function that gets a value which older versions read differently.
    Reading(String, Reading),
    /// A function that gets letters beyond ASCII.
    Letters(String),
    /// A function that an extension replaces in the application only.
    Replaced(String),
}

/// The indexes of `schema` for which `written` stores entries that the application may compute
/// differently, each with the cause.
pub fn differing(
    values: &Values<'_>,
    schema: &[Definition],
    written: &Written,
) -> Result<Vec<(String, Cause)>, DbError> {
    let table = schema.iter().find(|one| one.is("table", &written.table));
    let Some(table) = table else {
        return Ok(Vec::new());
    };
    let (create, application) = (tokens(&table.sql), values.application);
    let table = Table { values, name: &table.name, columns: Column::all(&create), application };
    let indexes = schema
        .iter()
        .filter(|one| one.kind == "index" && one.table.eq_ignore_ascii_case(table.name));
    let mut found = Vec::new();
    for index in indexes {
        let create = tokens(&index.sql);
        let (mut terms, filter) = items(&create);
        terms.extend(filter.split(|(word, _)| is_in("where and or", word)));
        let is_built =
            written.index.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(&index.name));
        let cause = table.find_cause(&terms, filter, &written.rows, is_built)?;
        found.extend(cause.map(|cause| (index.title(), cause)));
    }
    for unique in table.columns.iter().filter(|column| column.has("unique")) {
        let at = unique.0.iter().position(|(word, _)| word == "unique").unwrap_or_default();
        let terms =
            unique.name().map_or_else(|| items(&unique.0[at..]).0, |_| vec![&unique.0[..1]]);
        let title = format!("a UNIQUE constraint of table {}", ident(table.name));
        found.extend(
            table.find_cause(&terms, &[], &written.rows, false)?.map(|cause| (title, cause)),
        );
    }
    Ok(found)
}

struct Table<'t> {
    values: &'t Values<'t>,
    name: &'t str,
    columns: Vec<Column<'t>>,
    application: SqliteVersion,
}

impl<'t> Table<'t> {
    /// The columns that `expression` reads, also through generated ones; through stored ones only
    /// if `follows_stored`.
    fn reads(&self, expression: &[Token], follows_stored: bool) -> Vec<&Column<'t>> {
        let (mut found, mut pending) = (Vec::<&Column<'t>>::new(), vec![expression]);
        while let Some(expression) = pending.pop() {
            for column in &self.columns {
                let is_read = expression.iter().any(|(word, _)| column.name() == Some(word));
                if is_read && found.iter().all(|one| one.name() != column.name()) {
                    found.push(column);
                    let generated = column.generated().filter(|(_, is)| follows_stored || !is);
                    pending.extend(generated.map(|(expression, _)| expression));
                }
            }
        }
        found
    }

    /// Whether these writes make `SQLite` compute the entries of an index.
    fn is_affected(&self, terms: &[&[Token]], rows: &TableWrites) -> bool {
        let is_updated = |column: &&Column<'_>| {
            rows.updates.iter().any(|name| column.has(word(&tokens(&ident(name)), 0)))
        };
        let mut keys = self.columns.iter().filter(|column| column.has("primary"));
        rows.inserts
            || rows.deletes
            || rows.updates.contains("ROWID")
            || keys.any(|column| is_updated(&column))
            || terms.iter().any(|term| self.reads(term, true).iter().any(is_updated))
    }

    /// Why an index may not fit its rows after these writes. Its `terms` include the parts of its `filter`.
    fn find_cause(
        &self,
        terms: &[&[Token]],
        filter: &[Token],
        rows: &TableWrites,
        is_built: bool,
    ) -> Result<Option<Cause>, DbError> {
        let is_affected = is_built || self.is_affected(terms, rows);
        let has_other_version = !self.application.computes_like_own();
        let columns = self.reads(&terms.concat(), false);
        // Any update stores the defaults that its row has only shown so far.
        if (is_affected || !rows.updates.is_empty())
            && let Some(default) =
                self.values.find_default_among(self.name, columns.iter().copied())?
        {
            return Ok(Some(Cause::Default(default)));
        }
        if !is_affected {
            return Ok(None);
        }
        let computed = columns
            .iter()
            .filter_map(|column| column.generated().filter(|(_, is_stored)| !is_stored));
        // A part of the filter means something else outside it.
        let is_outside = |term: &&[Token]| term.first().is_some_and(|it| !filter.contains(it));
        let evaluated = terms
            .iter()
            .copied()
            .filter(is_outside)
            .chain([filter])
            .chain(computed.map(|(sql, _)| sql));
        let mut letters = None;
        for expression in evaluated {
            if let Some(blob) = self.values.find_matched_blob(expression, self.name)? {
                return Ok(Some(Cause::MatchedBlob(blob)));
            }
            let entry = tokens(&entry_sql(expression, filter, terms.contains(&expression)));
            if let Some((function, what)) = self.values.find_reading(&entry, self.name, true)? {
                return Ok(Some(Cause::Reading(function, what)));
            }
            if let Some(name) = self.find_lacking_function(expression) {
                return Ok(Some(Cause::Replaced(format!("{name}()"))));
            }
            if letters.is_none() {
                letters = self.values.find_folded_letter(expression, self.name)?;
            }
        }
        let computation = if has_other_version { self.find_computation(terms)? } else { None };
        Ok(computation.map(Cause::Computation).or(letters.map(Cause::Letters)))
    }

    fn find_lacking_function(&self, expression: &[Token]) -> Option<&String> {
        let is_called = |name: &&String| {
            calls(expression).any(|(called, _)| called == *name)
                || is_in("like glob", name) && expression.iter().any(|(word, _)| word == *name)
        };
        self.values.replaced.iter().filter(|_| self.values.lacks_extensions).find(is_called)
    }

    /// What versions may compute differently in these terms.
    fn find_computation(&self, terms: &[&[Token]]) -> Result<Option<String>, DbError> {
        let mut expressions = Vec::new();
        for term in terms {
            expressions.push((bare(term), false));
            for column in self.reads(term, false) {
                let computed = column.generated().filter(|(_, is_stored)| !is_stored);
                let is_text = column.affinity() == Affinity::Text;
                expressions.extend(computed.map(|(expression, _)| (expression, is_text)));
            }
        }
        expressions.retain(|(expression, is_text)| expression.len() > 1 || *is_text);
        if expressions.is_empty() {
            return Ok(None);
        }
        let built_in = built_in_functions(self.values.live)?;
        Ok(expressions.into_iter().find_map(|(expression, is_text)| {
            self.unstable_call(expression, built_in)
                .or_else(|| self.text_as_real(expression))
                .or_else(|| self.real_as_text(expression, is_text))
        }))
    }

    fn unstable_call(&self, expression: &[Token], built_in: &[String]) -> Option<String> {
        calls(expression).find_map(|(name, arguments)| {
            let is_stable = match name {
                _ if !built_in.iter().any(|one| one == name) => true,
                "round" => arguments.len() == 1,
                "log" | "log10" | "log2" => self.application >= SqliteVersion::minor(40),
                "printf" | "format" => arguments.first().is_some_and(|it| formats_no_real(it)),
                _ if is_in(DATES, name) => self.is_stable_date(name, &arguments),
                _ => is_in(EXACT, name) || is_in(OF_TEXT, name),
            };
            (!is_stable).then(|| format!("{name}()"))
        })
    }

    /// Versions round the digits beyond a millisecond differently, which shows in calculations.
    fn is_stable_date(&self, name: &str, arguments: &[&[Token]]) -> bool {
        let Some(time) = arguments.get(usize::from(name == "strftime")) else { return true };
        let only_formats = match (name, arguments) {
            ("date" | "time" | "datetime", [_]) => true,
            ("strftime", [[(format, _)], _]) => {
                format.starts_with('\'') && !["%s", "%f", "%J"].iter().any(|it| format.contains(it))
            }
            _ => false,
        };
        let microseconds = "'*:[0-9][0-9].[0-9][0-9][0-9][0-9]*'";
        only_formats || !self.has_row(&format!("({}) GLOB {microseconds}", spelling(time)))
    }

    fn real_as_text(&self, expression: &[Token], is_text: bool) -> Option<String> {
        let converts = is_text || expression.iter().any(|(word, _)| is_in("|| like glob", word));
        let mut converted = Vec::from_iter(converts.then_some(expression));
        for (name, arguments) in calls(expression) {
            match (name, &arguments[..]) {
                ("cast", [whole]) => {
                    let at = whole.iter().rposition(|(word, _)| word == "as").unwrap_or_default();
                    let to = Affinity::of(&spelling(&whole[at..]).to_ascii_uppercase(), false);
                    let is_to_text = matches!(to, Affinity::Text | Affinity::Blob);
                    converted.extend(is_to_text.then(|| &whole[..at]));
                }
                ("printf" | "format", _) => converted.extend(arguments),
                _ if is_in(OF_TEXT, name) => converted.extend(arguments),
                _ => {}
            }
        }
        let is_real = |part: &&[Token]| self.may_be_real(part);
        converted.iter().any(is_real).then(|| "a REAL as text".to_owned())
    }

    fn may_be_real(&self, expression: &[Token]) -> bool {
        let is_literal = |(word, _): &Token| {
            word.starts_with(|c: char| c.is_ascii_digit()) && word.parse::<i64>().is_err()
                || word.starts_with('.') && word.len() > 1
        };
        let is_real = |column: &&Column<'_>| {
            let (name, declared) = (column.name().unwrap_or_default(), column.type_name());
            match column.affinity() {
                Affinity::Text => false,
                Affinity::Real => true,
                _ if declared.starts_with("dec") || declared.starts_with("num") => true,
                _ => self.has_row(&format!("typeof({}) = 'real'", quoted(name))),
            }
        };
        expression.iter().any(is_literal)
            || self.reads(expression, false).iter().any(is_real)
            || expression.len() > 1
                && self.has_row(&format!("typeof({}) = 'real'", spelling(expression)))
    }

    /// Text with more than four decimals is now and then read as the neighbouring REAL.
    fn text_as_real(&self, expression: &[Token]) -> Option<String> {
        let parses = expression.iter().any(|(word, _)| is_in("cast json_extract ->>", word));
        let value = format!("({})", spelling(expression));
        let is_long = format!("typeof{value} = 'real' AND round({value}, 4) <> {value}");
        (parses && self.has_row(&is_long)).then(|| "a REAL that is read from text".to_owned())
    }

    /// Whether an existing row meets `condition`. A table or column that the migration adds has none.
    fn has_row(&self, condition: &str) -> bool {
        let rows = format!("SELECT * FROM {} LIMIT {PROBED_ROWS}", ident(self.name));
        let sql = format!("SELECT 1 FROM ({rows}) WHERE {condition}");
        self.values.live.prepare(&sql).and_then(|mut query| query.exists([])).unwrap_or(false)
    }
}

/// Returns SQL for what `expression` adds to an index: a term counts only in the rows that pass the
/// `filter`, and the filter only as a condition.
fn entry_sql(expression: &[Token], filter: &[Token], is_term: bool) -> String {
    let value = spelling(bare(expression));
    match filter {
        [_, condition @ ..] if is_term || expression == filter => {
            let value = if is_term { &value } else { "1" };
            format!("CASE WHEN {} THEN {value} END", spelling(condition))
        }
        _ => value,
    }
}

/// A token that is a name, in quotes.
fn quoted(name: &str) -> String {
    if name.starts_with('"') { name.to_owned() } else { ident(name) }
}

/// Each word that a list in parentheses follows, with the items of the list.
fn calls(expression: &[Token]) -> impl Iterator<Item = (&str, Vec<&[Token]>)> {
    let places = (0..expression.len()).filter(|at| word(expression, at + 1) == "(");
    places.map(|at| (word(expression, at).trim_matches('"'), items(&expression[at..]).0))
}

/// Whether the format of `printf()` is a literal with conversions of integers and text only.
fn formats_no_real(format: &[Token]) -> bool {
    let [(format, _)] = format else { return false };
    let is_exact = |rest: &str| {
        let conversion = rest.trim_start_matches(|c: char| "0123456789+-.#,! l".contains(c));
        conversion.starts_with(|c| "diuxXoscqQ".contains(c))
    };
    format.starts_with('\'') && format.replace("%%", "").split('%').skip(1).all(is_exact)
}

/// A term without its direction, its collation and its outer parentheses.
fn bare(mut term: &[Token]) -> &[Token] {
    if let [rest @ .., (last, _)] = term
        && matches!(last.as_str(), "asc" | "desc")
    {
        term = rest;
    }
    loop {
        term = match term {
            [(open, _), inner @ .., _] if open == "(" && items(term).1.is_empty() => inner,
            [rest @ .., (collate, _), _] if collate == "collate" => rest,
            bare => return bare,
        };
    }
}
