//! Handles JSON that a scalar subquery passes to a JSON function. Before 3.54, `SQLite` nests that JSON in the result.
//! Since 3.54, the value loses its subtype at the end of the subquery, and is stored as a quoted string. The *subtype*
//! is the flag by which `SQLite` tells JSON from ordinary text. To *nest* JSON means to embed it as a value, as in
//! `[[1]]`, and not as a string, as in `["[1]"]`.
//!
//! For an application with an earlier version, this module nests a subquery's JSON in two cases. In the first, the
//! subquery's column is one call such as `json_group_array(..)`. In the second, the subquery is the whole argument, and
//! its column has no alias and ends with a call, a `CASE` or `->`. The JSON is nested even with an `ORDER BY` that no
//! index serves, where the earlier `SQLite` would quote the value. It is also nested for each arm of a `UNION ALL`
//! without `ORDER BY`, whose other arms may be a column or a constant without an alias. Any other compound subquery,
//! `VALUES` with several rows, and a subquery with `BY 1` are left as written, because their result before 3.54 depends
//! on the version and the query plan. They give a string, and a warning if a column is one such call. `json((SELECT
//! ..))` means the same in every version.

use std::ops::Range;

use crate::db::SqliteVersion;
use crate::migration::script::ParsedSql;
use crate::text::tokens::{Span, Tokens};

/// Functions whose result is JSON or NULL.
const RETURN_JSON: &str = "json json_array json_array_insert json_group_array json_group_object json_insert \
    json_object json_patch json_quote json_remove json_replace json_set";
/// Functions that return one of their arguments, with its subtype.
const PASS_ON: &str = "coalesce ifnull if iif nullif";
/// The tokens after which an opening parenthesis groups an expression, rather than beginning a function's arguments.
const BEFORE_GROUP: &str = "( , then else distinct";
/// Words that end the result columns of a `SELECT`, or the rows of `VALUES`.
const AFTER_RESULTS: &str = "from where group having window order limit union except intersect";

type Edits = Vec<(Range<usize>, String)>;

/// Whether `SQLite` `version` nests the JSON of a scalar subquery, while dotfill's own `SQLite` quotes it as a string.
pub fn differs_in(version: SqliteVersion) -> bool {
    let first = SqliteVersion::minor(54);
    version < first && SqliteVersion::own() >= first
}

/// Returns `sql` with `json()` around each subquery that passes JSON to a JSON function, so that every version nests
/// its value. Returns `None` if there is no such subquery.
pub fn with_json_calls(sql: &ParsedSql) -> Option<ParsedSql> {
    let (edits, _) = nest(&sql.tokens());
    (!edits.is_empty()).then(|| sql.edited(edits))
}

/// Whether `sql` has a subquery with JSON that [`with_json_calls`] must leave as it is written.
pub fn has_unnested(sql: &ParsedSql) -> bool {
    nest(&sql.tokens()).1
}

/// Returns the text replacements that put `json()` around subqueries, and whether any subquery with JSON had to be left
/// as it is.
fn nest(tokens: &Tokens<'_>) -> (Edits, bool) {
    let (mut edits, mut leaves_out) = (Edits::new(), false);
    for value in tokens.all().flat_map(|position| values_of(tokens, position)) {
        for open in subqueries(tokens, value.clone()) {
            let (subquery, results) = (open..tokens.close(open) + 1, results_of(tokens, open));
            let others: Vec<&Span> =
                results.iter().filter(|result| !is_json(tokens, result)).collect();
            let can_quote = subquery == tokens.unwrapped(value.clone())
                && others.iter().all(|result| is_unnamed(tokens, result))
                && results.iter().any(|result| may_be_json(tokens, result));
            let has_json = others.len() < results.len();
            if (has_json && others.is_empty() || can_quote) && !depends_on_plan(tokens, open) {
                for result in others {
                    // This result may not be JSON. `json_quote` converts it inside the subquery, as the outer function
                    // would.
                    wrap(tokens, result, "json_quote", &mut edits);
                }
                wrap(tokens, &subquery, "json", &mut edits);
            } else {
                leaves_out |= has_json;
            }
        }
    }
    (edits, leaves_out)
}

fn wrap(tokens: &Tokens<'_>, span: &Span, function: &str, edits: &mut Edits) {
    let Range { start, end } = tokens.bytes(span);
    edits.extend([(start..start, format!(" {function}(")), (end..end, ")".to_owned())]);
}

/// If the token at `at` calls a JSON function, returns the arguments that the function stores as values in its result.
/// Object keys, paths and the document that it edits are left out.
fn values_of(tokens: &Tokens<'_>, at: usize) -> Vec<Span> {
    let name = tokens.call(at).unwrap_or_default();
    let (first, step) = match name.strip_prefix("json_").or_else(|| name.strip_prefix("jsonb_")) {
        Some("array" | "group_array" | "quote") => (0, 1),
        Some("object" | "group_object") => (1, 2),
        Some("array_insert" | "insert" | "replace" | "set") => (2, 2),
        _ => return Vec::new(),
    };
    let Range { start, end } = tokens.inside(at + 1);
    let arguments = tokens.skip(start, "distinct")..tokens.find(start..end, "order").unwrap_or(end);
    tokens.items(arguments).into_iter().skip(first).step_by(step).collect()
}

/// Returns the positions of the opening parentheses of those subqueries whose result the expression `value` may return.
fn subqueries(tokens: &Tokens<'_>, value: Span) -> Vec<usize> {
    let (mut found, mut waiting) = (Vec::new(), vec![value]);
    while let Some(span) = waiting.pop() {
        for at in tokens.outer(span).filter(|position| tokens.is(*position, "(")) {
            let is_group = tokens.is_any(at - 1, BEFORE_GROUP);
            if tokens.is_subquery(at) {
                found.extend(is_group.then_some(at));
            } else if is_group || tokens.calls_any(at - 1, PASS_ON) {
                waiting.push(tokens.inside(at));
            }
        }
    }
    found
}

/// Returns the expressions that the subquery can return: the result column of each `SELECT`, and each row of `VALUES`.
/// `open` is the index of the subquery's opening parenthesis.
fn results_of(tokens: &Tokens<'_>, open: usize) -> Vec<Span> {
    let (inside, mut results) = (tokens.inside(open), Vec::new());
    for at in tokens.outer(inside.clone()) {
        let end = |start| tokens.find(start..inside.end, AFTER_RESULTS).unwrap_or(inside.end);
        if tokens.is(at, "select") {
            let start = tokens.skip(tokens.skip(at + 1, "distinct"), "all");
            results.push(start..end(start));
        } else if tokens.is(at, "values") {
            results
                .extend(tokens.items(at + 1..end(at)).iter().map(|row| tokens.inside(row.start)));
        }
    }
    results.retain(|result| !result.is_empty());
    results
}

/// Whether the subquery at `open` sorts, deduplicates or buffers its results. The results then keep their JSON subtype
/// only with some versions and query plans.
fn depends_on_plan(tokens: &Tokens<'_>, open: usize) -> bool {
    let inside = tokens.inside(open);
    let has = |word| tokens.find(inside.clone(), word).is_some();
    let collects = |position| {
        tokens.is_any(position, "union except intersect") && !tokens.is(position + 1, "all")
            || tokens.is(position, "by") && tokens.is(position + 1, "1")
            || tokens.is(position, "values") && tokens.is(tokens.close(position + 1) + 1, ",")
    };
    tokens.outer(inside.clone()).any(collects) || has("union") && has("order")
}

/// Whether `result` is one call that returns JSON, with or without an alias.
fn is_json(tokens: &Tokens<'_>, result: &Span) -> bool {
    let start = result.clone().find(|position| !tokens.is(*position, "(")).unwrap_or(result.start);
    let mut end = tokens.close(start + 1) + 1;
    for clause in ["filter", "over"] {
        if tokens.is(end, clause) {
            end = tokens.close(end + 1) + 1;
        }
    }
    let after = end + start - result.start;
    tokens.calls_any(start, RETURN_JSON)
        && (end..after).all(|position| tokens.is(position, ")"))
        && tokens.skip(after, "as") + 1 >= result.end
}

/// Whether `result` is sure to be an expression without an alias.
fn is_unnamed(tokens: &Tokens<'_>, result: &Span) -> bool {
    let last = result.end - 1;
    let is_operand = result.len() == 1 || tokens.is_any(last - 1, "-> ->> . || + - /");
    tokens.is_any(last, ") end") || is_operand && !tokens.is(last, "*")
}

/// Whether `result` may be JSON for some rows.
fn may_be_json(tokens: &Tokens<'_>, result: &Span) -> bool {
    let is_call = |position| {
        tokens.calls_any(position, RETURN_JSON) || tokens.calls_any(position, "json_extract")
    };
    let last = result.end - 1;
    is_json(tokens, result)
        || (tokens.is_any(last, ") end") || tokens.is(last - 1, "->"))
            && result.clone().any(|position| tokens.is(position, "->") || is_call(position))
}
