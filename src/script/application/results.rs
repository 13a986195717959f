//! Warns of statements whose result depends on how the application's `SQLite` was built, or on how it reads a stored value.

use std::collections::HashSet;

use crate::analyse::rehearse::Step;
use crate::db::DbError;
use crate::db::application::Definition;
use crate::db::application::entries::Cause;
use crate::db::application::values::Values;
use crate::db::sql_tokens::{Token, tokens};
use crate::job::application::{Application, Mismatch};
use crate::migration::script::{Action, Ddl, ParsedSql};

/// Returns each warning with the position of its step. A definition is warned of only once.
/// `schema` has the definitions before and after them.
pub(super) fn find_differing(
    application: &Application<'_>,
    values: &Values<'_>,
    schema: &[&Definition],
    steps: &[Step],
) -> Result<Vec<(usize, Mismatch)>, DbError> {
    let mut found: Vec<(usize, Mismatch)> = Vec::new();
    for (at, step) in steps.iter().enumerate().filter(|(_, step)| reads_rows(step)) {
        let used = find_used(step, schema);
        let own = ("this statement".to_owned(), "", tokens(&step.statement.text));
        let texts = used.iter().map(|one| (one.title(), one.table.as_str(), tokens(&one.sql)));
        let texts: Vec<_> = std::iter::once(own).chain(texts).collect();
        let mut warnings = Vec::new();
        for (title, table, sql) in &texts {
            let blob = values.find_matched_blob(sql, table)?.map(Cause::MatchedBlob);
            let letters = values.find_folded_letter(sql, table)?.map(Cause::Letters);
            let reading = values.find_reading(sql, table, false)?;
            let reading = reading.map(|(function, what)| Cause::Reading(function, what));
            for cause in blob.iter().chain(&letters).chain(&reading) {
                match application.warn_of(title, cause)? {
                    Some(own) if table.is_empty() => found.push((at, own)),
                    of_definition => warnings.extend(of_definition),
                }
            }
            if is_table(sql) {
                let is_used = |column: &str| {
                    let mut reading = texts.iter().filter(|(.., sql)| !is_table(sql));
                    step.changes(table) || reading.any(|(.., sql)| may_read(sql, column))
                };
                if let Some(what) = values.find_later_default(table, sql, &is_used)? {
                    let Mismatch { problem, remedy, .. } =
                        Mismatch::warn_of(title, &Cause::Default(what));
                    warnings.push(application.mismatch(
                        &problem,
                        "those rows would get other values",
                        &remedy,
                    ));
                    continue;
                }
                let default = values.find_unstable_default(table, sql)?;
                warnings
                    .extend(default.map(|what| Mismatch::warn_of(title, &Cause::Default(what))));
            }
        }
        if texts.iter().any(|(.., sql)| is_fts4(sql))
            && texts.iter().any(|(.., sql)| has_query_operator(sql))
        {
            let problem = "this statement may search an FTS3 or FTS4 table with operators, which mean something else in \
                           builds without ENABLE_FTS3_PARENTHESIS";
            let remedy = "check that the application's `PRAGMA compile_options` lists it, or search for plain words";
            warnings.push(Mismatch::warning(problem.to_owned(), remedy));
        }
        for warning in warnings {
            if found.iter().all(|(_, known)| *known != warning) {
                found.push((at, warning));
            }
        }
    }
    Ok(found)
}

pub(super) fn may_store_real_as_text(values: &Values<'_>, step: &Step) -> bool {
    let writes = step.effects().into_iter().flat_map(|effects| effects.direct.values());
    let updates: Vec<_> = writes.flat_map(|rows| &rows.updates).collect();
    reads_rows(step) && values.may_store_real_as_text(&tokens(&step.statement.text), &updates)
}

fn reads_rows(step: &Step) -> bool {
    match step.ddl() {
        Some(Ddl::Create { kind, .. }) => kind == "table" && step.sql.has_phrase("select"),
        Some(Ddl::DropColumn { .. }) => true,
        _ => step.statement.action == Action::Rows || step.sql.has_phrase("select"),
    }
}

/// The triggers that `step` fires, and the tables and views that it names, also through those triggers and views.
fn find_used<'d>(step: &Step, schema: &[&'d Definition]) -> Vec<&'d Definition> {
    let fired = || step.effects().into_iter().flat_map(|effects| effects.triggers.keys());
    let (mut used, mut unused) = (Vec::new(), schema.to_vec());
    let mut unread = vec![step.sql.clone()];
    while let Some(sql) = unread.pop() {
        let words = sql.tokens();
        let names: HashSet<String> =
            words.all().map(|at| words.name(at).to_ascii_lowercase()).collect();
        let is_used = |one: &mut &Definition| match one.kind.as_str() {
            "index" => false,
            "trigger" => fired().any(|name| one.is("trigger", name)),
            _ => names.contains(&one.name.to_ascii_lowercase()),
        };
        for one in unused.extract_if(.., is_used) {
            unread.extend((one.kind != "table").then(|| ParsedSql::new(&one.sql)));
            used.push(one);
        }
    }
    used
}

fn is_table(sql: &[Token]) -> bool {
    sql.get(1).is_some_and(|(kind, _)| kind == "table")
        && sql.iter().all(|(word, _)| word != "select")
}

/// Whether `sql` names `column`, or selects all columns.
fn may_read(sql: &[Token], column: &str) -> bool {
    sql.windows(2).any(|pair| match (pair[0].0.as_str(), pair[1].0.as_str()) {
        ("select" | "distinct" | "all" | "," | ".", "*") => true,
        (_, word) => word == column,
    })
}

fn is_fts4(sql: &[Token]) -> bool {
    sql.windows(2).any(|pair| pair[0].0 == "using" && matches!(&*pair[1].0, "fts3" | "fts4"))
}

/// Whether a `MATCH` has anything but a literal of plain words, phrases and prefixes.
fn has_query_operator(sql: &[Token]) -> bool {
    let is_plain = |query: &str| {
        query.starts_with('\'')
            && query.chars().all(|c| c.is_alphanumeric() || " '\"*:".contains(c))
            && !query.split([' ', '\'']).any(|word| matches!(word, "AND" | "OR" | "NOT"))
    };
    sql.windows(2).any(|pair| pair[0].0 == "match" && !is_plain(&pair[1].0))
}
