//! Evaluates the parts of an index on every row that its table has, or gets from a migration.
//!
//! A column stands for its stored values, and in turn for each expression that the migration assigns to it. Such a variant is
//! evaluated on every related table that has its columns. One that cannot be evaluated counts as a finding.

use std::collections::HashSet;

use rusqlite::Row;

use super::definition::{is_in, word};
use super::origins::{Names, list_names, take_after};
use super::values::Values;
use crate::db::expr::plain;
use crate::db::sql_tokens::{Token, as_token, items, spelling, tokens};
use crate::db::{self, DbError};

const WHAT: &str = "look for values that the application's SQLite indexes differently";
/// The most variants of one search, and the most passes over a table for those.
const VARIANTS_MAX: usize = 4096;
const PASSES_MAX: usize = 64;
/// Stands between the selected terms and the condition.
const SOURCE: &str = "_dotfill_source";

/// What a search finds in place of values that it cannot compute.
pub(super) const UNKNOWN: &str = "values that are unknown before the run";

/// Describes a row, if it is what a search looks for.
type Describe<'d> = &'d dyn Fn(&Row<'_>) -> rusqlite::Result<Option<String>>;

impl Values<'_> {
    /// Describes the first row of `table` that meets `condition`, and whose `terms` are accepted by `describe`. `key` tells one
    /// such function from another.
    pub(super) fn search_rows(
        &self,
        table: &str,
        (terms, condition): (&str, &str),
        key: &str,
        describe: Describe<'_>,
    ) -> Result<Option<String>, DbError> {
        let query = format!("{terms} {SOURCE} {condition}");
        let key = format!("{key}\0{table}\0{query}");
        if let Some(known) = self.described.borrow().get(&key) {
            return Ok(known.clone());
        }
        let found = self.search_variants(table, &query, describe)?;
        self.described.borrow_mut().insert(key, found.clone());
        Ok(found)
    }

    fn search_variants(
        &self,
        table: &str,
        query: &str,
        describe: Describe<'_>,
    ) -> Result<Option<String>, DbError> {
        let table = as_token(table);
        let related = self.origins().find_related(Names::from([table.as_str()]));
        let tables = self.find_tables(&related)?;
        let mut pending = vec![(tokens(query), Vec::new())];
        let (mut seen, mut passes) = (HashSet::new(), 0);
        while let Some((variant, replaced)) = pending.pop() {
            let sources = self.find_sources(&variant, &tables);
            let mut has_variants = false;
            for name in list_columns(&variant).filter(|name| !replaced.contains(name)) {
                let assigned = self.origins().find_assigned(&name, &related).into_iter();
                for value in assigned.filter(|value| !matches!(word(value, 0), "" | "*")) {
                    has_variants = true;
                    let text = replace_column(&variant, &name, value);
                    if seen.len() <= VARIANTS_MAX && seen.insert(text.clone()) {
                        pending.push((
                            tokens(&text),
                            [&replaced[..], std::slice::from_ref(&name)].concat(),
                        ));
                    }
                }
            }
            passes += sources.iter().flatten().filter(|source| !source.is_empty()).count();
            // A new column that nothing assigns is NULL.
            let is_unknown = sources
                .as_ref()
                .is_none_or(|all| all.is_empty() && !has_variants && !replaced.is_empty());
            if is_unknown || seen.len() > VARIANTS_MAX || passes > PASSES_MAX {
                return Ok(Some(UNKNOWN.to_owned()));
            }
            for source in sources.iter().flatten() {
                if let Some(found) = self.search_source(&variant, source, describe)? {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }

    /// The `FROM` clauses with which `variant` compiles: an empty one for a constant. `None` if it lacks more than a column.
    fn find_sources(&self, variant: &[Token], tables: &[String]) -> Option<Vec<String>> {
        // A subquery could take as long as the migration.
        if variant.iter().any(|(token, _)| token == "select") {
            return None;
        }
        let clauses = tables.iter().map(|table| format!("FROM {}", self.unindexed_rows_sql(table)));
        let mut found = Vec::new();
        for source in std::iter::once(String::new()).chain(clauses) {
            match self.live.prepare(&select_sql(variant, &source)) {
                Ok(_) if source.is_empty() => return Some(vec![source]),
                Ok(_) => found.push(source),
                Err(error) if plain(&error).starts_with("no such column") => {}
                Err(_) => return None,
            }
        }
        Some(found)
    }

    fn search_source(
        &self,
        variant: &[Token],
        source: &str,
        describe: Describe<'_>,
    ) -> Result<Option<String>, DbError> {
        for variant in [variant, &with_valid_json(variant)] {
            let mut found = None;
            let read =
                db::each_row(self.live, (WHAT, &select_sql(variant, source)), [], &mut |row| {
                    found = describe(row)?;
                    Ok(found.is_none())
                });
            match read {
                Err(error) if error.is_statement_error() => {}
                read => return read.map(|()| found),
            }
        }
        Ok(Some(UNKNOWN.to_owned()))
    }
}

fn select_sql(variant: &[Token], source: &str) -> String {
    let at = variant.iter().position(|(token, _)| token == SOURCE).unwrap_or_default();
    format!("SELECT {} {source} WHERE {}", spelling(&variant[..at]), spelling(&variant[at + 1..]))
}

/// Whether the token at this position may name a column.
fn is_column(sql: &[Token], at: usize) -> bool {
    list_names(&sql[at..=at]).next().is_some()
        && word(sql, at + 1) != "("
        && !is_in("as collate", word(sql, at.wrapping_sub(1)))
}

fn list_columns(sql: &[Token]) -> impl Iterator<Item = String> {
    let names: Names<'_> =
        (0..sql.len()).filter(|at| is_column(sql, *at)).map(|at| word(sql, at)).collect();
    names.into_iter().map(str::to_owned)
}

/// `sql` with `value` in place of the column `name`. A subquery stands for what it selects, and tables are left out.
fn replace_column(sql: &[Token], name: &str, value: &[Token]) -> String {
    let is_subquery =
        word(value, 1) == "select" && take_after(value, 0, "").len() + 2 == value.len();
    let value = if is_subquery { take_after(value, 1, "from as") } else { value };
    let value = chosen_from(value);
    let is_kept = |at: &usize| word(value, *at) != "." && word(value, at + 1) != ".";
    let value: Vec<_> = (0..value.len()).filter(is_kept).map(|at| word(value, at)).collect();
    let value = format!("({})", value.join(" "));
    let token =
        |at| if word(sql, at) == name && is_column(sql, at) { &value } else { word(sql, at) };
    (0..sql.len()).map(token).collect::<Vec<_>>().join(" ")
}

/// The argument of `value`, if that is an aggregate or a window which returns the argument of one row; else `value`.
fn chosen_from(value: &[Token]) -> &[Token] {
    let (arguments, rest) = items(value);
    // What follows a window's name or definition would be an operator.
    let is_whole = match word(rest, 0) {
        "over" | "filter" => rest.len() == 2 || items(rest).1.is_empty(),
        _ => rest.is_empty(),
    };
    let chooses = is_in("min max first_value last_value lag lead", word(value, 0));
    match arguments[..] {
        [argument] if chooses && word(value, 1) == "(" && is_whole => {
            &argument[usize::from(word(argument, 0) == "distinct")..]
        }
        _ => value,
    }
}

/// `sql` with NULL for malformed JSON, also in a literal such as a default. A statement that does not fail keeps such a
/// value away from the index.
fn with_valid_json(sql: &[Token]) -> Vec<Token> {
    let token = |at: usize| {
        let name = word(sql, at);
        // An assigned value is in parentheses.
        let is_enclosed =
            |by: &usize| word(sql, at.wrapping_sub(*by)) == "(" && word(sql, at + by) == ")";
        let depth = (1..=at).take_while(is_enclosed).count();
        let opened = sql[..at].iter().rev().take_while(|(token, _)| token == "(").count();
        let is_argument = (1..=depth + 1).contains(&opened)
            && word(sql, at.wrapping_sub(opened + 1)).starts_with("json");
        let is_value = is_column(sql, at) || depth > 0 && name.starts_with('\'');
        if is_value && (is_argument || is_in("-> ->>", word(sql, at + depth + 1))) {
            format!("iif(json_valid({name}, 6), {name}, NULL)")
        } else {
            name.to_owned()
        }
    };
    tokens(&(0..sql.len()).map(token).collect::<Vec<_>>().join(" "))
}
