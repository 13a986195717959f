//! Index entries that two versions or builds of `SQLite` compute differently.
//!
//! `SQLite` finds the entry of a row by evaluating the index's expressions again. If we have stored
//! another value than the application computes, it misses rows, and its next write of that row fails
//! with "database disk image is malformed". An expression passes if it only uses what is known to give
//! the same result in every version. For some operations that depends on the values, and all rows
//! decide: see [`super::rows`], [`super::dates`], [`super::later`] and [`super::values`].

use super::definition::{Column, built_in_functions, is_in, word};
use super::origins::{take_after, take_before};
use super::readings::Reading;
use super::rows::UNKNOWN;
use super::values::{OPERAND_ENDS, Values, is_real_literal, is_short, list_evaluated};
use super::{Definition, SqliteVersion, VersionRange, dates, later};
use crate::db::effects::TableWrites;
use crate::db::quote::ident;
use crate::db::sql_tokens::{Token, items, spelling, tokens};
use crate::db::{Affinity, DbError};
use crate::text::name::SqlName;

/// Functions that never turn a number into text.
const EXACT: &str = "coalesce if ifnull iif likelihood likely max min nullif typeof unlikely zeroblob \
    char json_array_length json_type json_valid json_extract -> ->>";
/// The same among the functions and operators that read a text as a number. The math functions are those of
/// the C library.
pub(super) const OF_NUMBERS: &str = "+ - * / % abs sign acos acosh asin asinh atan atan2 atanh ceil ceiling cos cosh \
    degrees exp floor ln log log10 log2 mod pi pow power radians round sin sinh sqrt tan tanh trunc";
/// Functions whose result is the same unless an argument is a REAL.
const OF_TEXT: &str = "concat concat_ws glob hex instr json json_array json_object json_quote length \
    like lower ltrim octet_length quote replace rtrim soundex substr substring trim unhex unicode upper";

/// What a migration does to the indexes of one table.
#[derive(Clone, Debug, Default)]
pub struct Written {
    pub table: SqlName,
    pub rows: TableWrites,
    /// The index that it builds.
    pub index: Option<SqlName>,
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
    let table = schema.iter().rfind(|one| one.is("table", &written.table));
    let Some(table) = table else {
        return Ok(Vec::new());
    };
    let (create, application) = (tokens(&table.sql), values.versions.oldest);
    let table = Table { values, name: &table.name, columns: Column::all(&create), application };
    let indexes = schema.iter().filter(|one| one.kind == "index" && one.table == table.name);
    let mut found = Vec::new();
    for index in indexes {
        let create = tokens(&index.sql);
        let (mut terms, filter) = items(&create);
        terms.extend(filter.split(|(word, _)| is_in("where and or", word)));
        let is_built = written.index.as_ref().is_some_and(|name| name == index.name);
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

/// Whether `SQLite` computes the entries of `index`, or which rows have one, so that [`differing`] may depend on the rows.
pub fn is_computed(table: &Definition, index: &Definition) -> bool {
    let (create, index) = (tokens(&table.sql), tokens(&index.sql));
    let (terms, filter) = items(&index);
    !filter.is_empty()
        || terms.iter().any(|term| bare(term).len() > 1 || list_evaluated(&create, term).len() > 1)
}

struct Table<'t> {
    values: &'t Values<'t>,
    name: &'t str,
    columns: Vec<Column<'t>>,
    /// The oldest version that the application may have.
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
        let has_other_version = !self.application.is_own_release();
        let columns = self.reads(&terms.concat(), false);
        // Any update stores the defaults that its row has only shown so far.
        if (is_affected || !rows.updates.is_empty())
            && let Some(default) =
                self.values.find_default_among(self.name, columns.iter().copied())?
        {
            return Ok(Some(Cause::Default(default)));
        }
        // It also converts the other numbers of its row again.
        if (is_affected || !rows.updates.is_empty())
            && let Some(what) = self.find_later_real(terms)?
        {
            return Ok(Some(Cause::Computation(what)));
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
            if let Some(what) = self.find_later_text(bare(expression))? {
                return Ok(Some(Cause::Computation(what)));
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

    /// Describes a REAL that only 3.55 keeps as it is, in a column that these terms compute with.
    fn find_later_real(&self, terms: &[&[Token]]) -> Result<Option<String>, DbError> {
        if !self.values.versions.has_later_corrections() {
            return Ok(None);
        }
        let columns = self.reads(&terms.concat(), false);
        let computed = columns.iter().filter_map(|column| column.generated());
        let computed = computed.filter(|(_, is_stored)| !is_stored).map(|(sql, _)| sql);
        let expressions = terms.iter().map(|term| bare(term)).filter(|term| term.len() > 1);
        let mut conditions = Vec::new();
        for expression in expressions.chain(computed) {
            let columns = self.reads(expression, false).into_iter();
            conditions
                .extend(columns.filter_map(|column| later::kept_real_sql(expression, column)));
        }
        self.find_row(later::KEPT_REAL, &conditions)
    }

    /// Describes a text that `expression` may get, and that 3.55 reads as another number or as other JSON.
    fn find_later_text(&self, expression: &[Token]) -> Result<Option<String>, DbError> {
        if !self.values.versions.has_later_corrections() {
            return Ok(None);
        }
        let columns = self.reads(expression, false).into_iter().filter_map(Column::name);
        match self.find_row(later::INFINITY, &later::infinity_sql(expression, columns))? {
            None => self.find_row(later::JSON5, &later::json5_sql(expression)),
            found => Ok(found),
        }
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
            expressions.push((bare(term), Affinity::Blob));
            for column in self.reads(term, false) {
                let computed = column.generated().filter(|(_, is_stored)| !is_stored);
                expressions.extend(computed.map(|(expression, _)| (expression, column.affinity())));
            }
        }
        expressions
            .retain(|(expression, affinity)| expression.len() > 1 || *affinity != Affinity::Blob);
        for (expression, affinity) in expressions {
            let mut found = self.find_unstable_call(expression)?;
            if found.is_none() && !self.application.computes_like_own() {
                found = self.find_text_as_real(expression, affinity)?;
                if found.is_none() {
                    found = self.find_real_as_text(expression, affinity)?;
                }
            }
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    fn find_unstable_call(&self, expression: &[Token]) -> Result<Option<String>, DbError> {
        let built_in = built_in_functions(self.values.live)?;
        let has_our_reals = self.application.computes_like_own();
        let is_later = self.values.versions.has_later_corrections();
        for (name, arguments) in calls(expression) {
            let is_stable = match name {
                _ if !built_in.iter().any(|one| one == name) => true,
                _ if is_in(dates::FUNCTIONS, name) => {
                    match self.values.find_unknown_date(self.name, name, &arguments)? {
                        Some(what) => return Ok(Some(format!("{name}() with {what}"))),
                        None => true,
                    }
                }
                "printf" | "format" => {
                    arguments.first().is_some_and(|it| is_known_format(it, self.values.versions))
                }
                "timediff" => false,
                _ if has_our_reals => true,
                "round" => arguments.len() == 1 && !is_later,
                "log" if is_later => arguments.len() == 1,
                "substr" | "substring" if is_later && let Some(value) = arguments.first() => {
                    let is_empty = [format!("({}) = x''", spelling(value))];
                    match self.find_row("an empty BLOB in substr()", &is_empty)? {
                        None => true,
                        found => return Ok(found),
                    }
                }
                "log" | "log10" | "log2" => self.application >= SqliteVersion::minor(40),
                // Earlier versions leave out an empty text.
                "concat_ws" => self.application.number() >= 3_050_002,
                _ => [EXACT, OF_NUMBERS, OF_TEXT].iter().any(|known| is_in(known, name)),
            };
            if !is_stable {
                return Ok(Some(format!("{name}()")));
            }
        }
        Ok(None)
    }

    fn find_real_as_text(
        &self,
        expression: &[Token],
        affinity: Affinity,
    ) -> Result<Option<String>, DbError> {
        let is_matched = expression.iter().any(|(word, _)| is_in("like glob", word));
        let mut converted =
            Vec::from_iter((affinity == Affinity::Text || is_matched).then_some(expression));
        let ends = format!("{OPERAND_ENDS} ||");
        for at in (0..expression.len()).filter(|at| word(expression, *at) == "||") {
            converted
                .extend([take_before(expression, at, &ends), take_after(expression, at, &ends)]);
        }
        for (name, arguments) in calls(expression) {
            match (name, &arguments[..]) {
                ("cast", [whole]) => {
                    let (value, to) = split_cast(whole);
                    converted
                        .extend(matches!(to, Affinity::Text | Affinity::Blob).then_some(value));
                }
                ("printf" | "format", _) => converted.extend(arguments),
                _ if is_in(OF_TEXT, name) => converted.extend(arguments),
                _ => {}
            }
        }
        let what = "a REAL as text";
        let mut conditions = Vec::new();
        for part in converted {
            if part.iter().any(is_real_literal) {
                return Ok(Some(what.to_owned()));
            }
            for column in self.reads(part, false) {
                let declared = column.type_name();
                let is_decimal = declared.starts_with("dec") || declared.starts_with("num");
                match column.affinity() {
                    Affinity::Text => {}
                    affinity if affinity == Affinity::Real || is_decimal => {
                        return Ok(Some(what.to_owned()));
                    }
                    _ => conditions
                        .extend(column.name().map(|it| format!("typeof({}) = 'real'", quoted(it)))),
                }
            }
            conditions
                .extend((part.len() > 1).then(|| format!("typeof({}) = 'real'", spelling(part))));
        }
        self.find_row(what, &conditions)
    }

    /// Text with more than four decimals is now and then read as the neighbouring REAL.
    fn find_text_as_real(
        &self,
        expression: &[Token],
        affinity: Affinity,
    ) -> Result<Option<String>, DbError> {
        let what = "a REAL that is read from text";
        let mut literals = expression.iter().filter(|token| is_real_literal(token));
        if let Some((long, _)) = literals.find(|(it, _)| it.parse().is_ok_and(|it| !is_short(it))) {
            return Ok(Some(format!("{what}, such as {long}")));
        }
        let is_long = |value: &str| {
            format!(
                "typeof({value}) = 'real' AND (round({value}, 4) <> {value} OR abs({value}) >= 1e15)"
            )
        };
        let is_long_text = |value: &str| {
            let differs = is_long(&format!("({value}) + 0"));
            format!("typeof({value}) IN ('text', 'blob') AND ({differs})")
        };
        let mut conditions = Vec::new();
        for (name, arguments) in calls(expression) {
            match (name, &arguments[..]) {
                ("cast", [whole])
                    if let (value, Affinity::Real | Affinity::Numeric) = split_cast(whole) =>
                {
                    conditions.push(is_long_text(&spelling(value)));
                }
                ("json_extract", [json, path]) => {
                    conditions.push(is_long(&format!(
                        "json_extract({}, {})",
                        spelling(json),
                        spelling(path)
                    )));
                }
                _ => {}
            }
        }
        for at in (0..expression.len()).filter(|at| word(expression, *at) == "->>") {
            conditions.push(is_long(&format!("({})", spelling(split_arrow(expression, at).1))));
        }
        if expression.iter().any(|(word, _)| is_in(OF_NUMBERS, word)) {
            let may_be_text =
                |it: &&Column<'_>| matches!(it.affinity(), Affinity::Text | Affinity::Blob);
            let columns = self.reads(expression, false).into_iter().filter(may_be_text);
            conditions.extend(columns.filter_map(Column::name).map(|it| is_long_text(&quoted(it))));
        }
        if !matches!(affinity, Affinity::Text | Affinity::Blob) {
            conditions.push(is_long_text(&spelling(expression)));
        }
        self.find_row(what, &conditions)
    }

    /// Returns `what` if a row meets one of the `conditions`, or may do so.
    fn find_row(&self, what: &str, conditions: &[String]) -> Result<Option<String>, DbError> {
        for condition in conditions {
            match self
                .values
                .search_rows(self.name, ("1", condition), "", &|_| Ok(Some(String::new())))?
            {
                Some(found) if found == UNKNOWN => {
                    return Ok(Some(format!("{UNKNOWN}, and so perhaps on {what}")));
                }
                Some(_) => return Ok(Some(what.to_owned())),
                None => {}
            }
        }
        Ok(None)
    }
}

/// The left operand of the `->` or `->>` at this position, and the whole operation.
pub(super) fn split_arrow(expression: &[Token], at: usize) -> (&[Token], &[Token]) {
    let ends = format!("{OPERAND_ENDS} + - * / % < <= > >= & | << >>");
    let sign = usize::from(word(expression, at + 1) == "-");
    let last =
        at + sign + take_after(expression, at + sign, &format!("{ends} || -> ->> collate")).len();
    let first = at - take_before(expression, at, &ends).len();
    (&expression[first..at], &expression[first..=last])
}

/// The value and the affinity in the parentheses of a `CAST`.
fn split_cast(whole: &[Token]) -> (&[Token], Affinity) {
    let at = whole.iter().rposition(|(word, _)| word == "as").unwrap_or_default();
    (&whole[..at], Affinity::of(&spelling(&whole[at..]).to_ascii_uppercase(), false))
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
pub(super) fn quoted(name: &str) -> String {
    if name.starts_with('"') { name.to_owned() } else { ident(name) }
}

/// Each word that a list in parentheses follows, with the items of the list.
pub(super) fn calls(expression: &[Token]) -> impl Iterator<Item = (&str, Vec<&[Token]>)> {
    let places = (0..expression.len()).filter(|at| word(expression, at + 1) == "(");
    places.map(|at| (word(expression, at).trim_matches('"'), items(&expression[at..]).0))
}

/// Whether the format of `printf()` is a literal with conversions of integers and text only, or of REALs if all `versions`
/// convert those as ours does.
fn is_known_format(format: &[Token], versions: VersionRange) -> bool {
    let [(format, _)] = format else { return false };
    let is_known = |rest: &str| {
        let conversion = rest.trim_start_matches(|c: char| "0123456789+-.#,! l".contains(c));
        // Since 3.50, `%#q` escapes control characters. Since 3.55, the prefix of `%#06x` counts in its width.
        let is_alternate = rest[..rest.len() - conversion.len()].contains('#');
        conversion.starts_with(|c| {
            "diusc".contains(c)
                || "xXo".contains(c) && !(is_alternate && versions.has_later_corrections())
                || "qQ".contains(c) && !is_alternate
                || versions.oldest.computes_like_own() && "feEgGqQwz".contains(c)
        })
    };
    format.starts_with('\'') && format.replace("%%", "").split('%').skip(1).all(is_known)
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
