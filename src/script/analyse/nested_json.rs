//! JSON that a scalar subquery passes to a JSON function. Before 3.54, `SQLite` nests it; since then the value loses its
//! subtype at the end of the subquery, and is stored as a quoted string.

use std::ops::Range;

use crate::db::SqliteVersion;
use crate::migration::script::tokens::{Span, Tokens};

/// Functions whose result is JSON or NULL.
const RETURN_JSON: &str = "json json_array json_array_insert json_group_array json_group_object json_insert \
    json_object json_patch json_quote json_remove json_replace json_set";
/// Functions that return one of their arguments, with its subtype.
const PASS_ON: &str = "coalesce ifnull if iif nullif";
/// Words before a parenthesis that only groups.
const BEFORE_GROUP: &str = "( , then else distinct";

type Edits = Vec<(Range<usize>, String)>;

/// Whether `version` nests such JSON, and ours does not.
pub(crate) fn differs_in(version: SqliteVersion) -> bool {
    let first = SqliteVersion::minor(54);
    version < first && SqliteVersion::own() >= first
}

/// `sql` with `json()` around each such subquery, so that every version nests its value. `None` if it has none.
pub(crate) fn with_json_calls(sql: &str) -> Option<String> {
    let (tokens, mut edits) = (Tokens::new(sql).ok()?, Edits::new());
    for value in tokens.all().flat_map(|at| values_of(&tokens, at)) {
        for open in subqueries(&tokens, value.clone()) {
            let Some(result) = result_of(&tokens, open) else { continue };
            let subquery = open..tokens.close(open) + 1;
            if is_json(&tokens, &result) {
                wrap(&tokens, &subquery, "json", &mut edits);
            } else if subquery == value && may_be_json(&tokens, &result) {
                // This does inside of the subquery what the function would do to its value.
                wrap(&tokens, &result, "json_quote", &mut edits);
                wrap(&tokens, &subquery, "json", &mut edits);
            }
        }
    }
    (!edits.is_empty()).then(|| tokens.replaced(edits))
}

fn wrap(tokens: &Tokens<'_>, span: &Span, function: &str, edits: &mut Edits) {
    let Range { start, end } = tokens.bytes(span);
    edits.extend([(start..start, format!(" {function}(")), (end..end, ")".to_owned())]);
}

/// The arguments that the JSON function at `at` stores as values, and not as labels, paths or documents.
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

/// The opening parentheses of the subqueries whose value may become that of the expression `value`.
fn subqueries(tokens: &Tokens<'_>, value: Span) -> Vec<usize> {
    let (mut found, mut waiting) = (Vec::new(), vec![value]);
    while let Some(span) = waiting.pop() {
        for at in tokens.outer(span).filter(|at| tokens.is(*at, "(")) {
            let is_group = tokens.is_any(at - 1, BEFORE_GROUP);
            if tokens.is_subquery(at) {
                found.extend(is_group.then_some(at));
            } else if is_group || tokens.is_any(at - 1, PASS_ON) {
                waiting.push(tokens.inside(at));
            }
        }
    }
    found
}

/// The result column of the subquery at `open`, unless it is compound or refers to that column by its number.
fn result_of(tokens: &Tokens<'_>, open: usize) -> Option<Span> {
    let inside = tokens.inside(open);
    let select = tokens.find(inside.clone(), "select")?;
    let start = tokens.skip(tokens.skip(select + 1, "distinct"), "all");
    let end = tokens.find(start..inside.end, "from where group having window order limit");
    let is_numbered = |at| tokens.is(at, "by") && tokens.is(at + 1, "1");
    let is_simple = tokens.find(inside.clone(), "union except intersect").is_none()
        && !tokens.outer(inside.clone()).any(is_numbered);
    Some(start..end.unwrap_or(inside.end)).filter(|result| is_simple && !result.is_empty())
}

/// Whether `result` is one call that returns JSON, with or without an alias.
fn is_json(tokens: &Tokens<'_>, result: &Span) -> bool {
    let mut end = tokens.close(result.start + 1) + 1;
    for clause in ["filter", "over"] {
        if tokens.is(end, clause) {
            end = tokens.close(end + 1) + 1;
        }
    }
    tokens.is_any(result.start, RETURN_JSON)
        && tokens.is(result.start + 1, "(")
        && tokens.skip(end, "as") + 1 >= result.end
}

/// Whether `result` has no alias, and may be JSON for some rows.
fn may_be_json(tokens: &Tokens<'_>, result: &Span) -> bool {
    let is_call = |at| tokens.is_any(at, RETURN_JSON) || tokens.is(at, "json_extract");
    let last = result.end - 1;
    (tokens.is_any(last, ") end") || tokens.is(last - 1, "->"))
        && result.clone().any(|at| tokens.is(at, "->") || is_call(at) && tokens.is(at + 1, "("))
}
