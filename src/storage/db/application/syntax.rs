//! The version of `SQLite` that a stored definition needs.
//!
//! `SQLite` parses the whole schema when it opens a database, so one definition with newer syntax locks
//! an older one out of every table. A newer function only fails the statements that reach it. What
//! `SQLite` 3.23 had is taken for granted.

use rusqlite::Connection;

use super::definition::{Column, built_in_functions, is_in, word};
use super::{Definition, SqliteVersion};
use crate::db::DbError;
use crate::db::sql_tokens::{Token, items, tokens};

/// Built-in functions by the minor version that added them. Any other one needs our own version.
const FUNCTIONS: [(u32, &str); 13] = [
    (
        0,
        "abs avg changes char coalesce count current_date current_time current_timestamp date \
         datetime glob group_concat hex ifnull instr json json_array json_array_length json_extract \
         json_group_array json_group_object json_insert json_object json_patch json_quote \
         json_remove json_replace json_set json_type json_valid julianday last_insert_rowid length \
         like likelihood likely load_extension lower ltrim max min nullif printf quote random \
         randomblob replace round rtrim soundex sqlite_compileoption_get sqlite_compileoption_used \
         sqlite_log sqlite_source_id sqlite_version strftime substr sum time total total_changes \
         trim typeof unicode unlikely upper zeroblob -> ->>",
    ),
    (
        25,
        "cume_dist dense_rank first_value lag last_value lead nth_value ntile percent_rank rank \
         row_number",
    ),
    (32, "iif"),
    (34, "substring"),
    (
        35,
        "acos acosh asin asinh atan atan2 atanh ceil ceiling cos cosh degrees exp floor ln log log10 \
         log2 mod pi pow power radians sign sin sinh sqrt tan tanh trunc",
    ),
    (38, "format subtype unixepoch"),
    (41, "unhex"),
    (43, "json_error_position octet_length timediff"),
    (44, "concat concat_ws string_agg"),
    (
        45,
        "jsonb jsonb_array jsonb_extract jsonb_group_array jsonb_group_object jsonb_insert \
         jsonb_object jsonb_patch jsonb_remove jsonb_replace jsonb_set",
    ),
    (46, "json_pretty"),
    (48, "if"),
    (50, "unistr unistr_quote"),
];

/// Consecutive words, how messages name them, and the minor version that added them.
const PHRASES: [(&str, &str, u32); 15] = [
    ("do nothing", "an upsert", 24),
    ("do update", "an upsert", 24),
    (") over", "a window function", 25),
    (") filter ( where", "FILTER", 30),
    ("nulls first", "NULLS FIRST", 30),
    ("nulls last", "NULLS LAST", 30),
    ("conflict do update", "an upsert without a conflict target", 35),
    ("materialized (", "MATERIALIZED", 35),
    ("->", "the operator ->", 38),
    ("->>", "the operator ->>", 38),
    ("right join", "RIGHT JOIN", 39),
    ("right outer join", "RIGHT JOIN", 39),
    ("full join", "FULL JOIN", 39),
    ("full outer join", "FULL JOIN", 39),
    ("distinct from", "IS DISTINCT FROM", 39),
];

/// Functions that count wherever a parenthesis follows their name.
const CALLS: [(&str, u32); 4] =
    [("jsonb_each", 51), ("jsonb_tree", 51), ("json_array_insert", 53), ("jsonb_array_insert", 53)];

/// Options of FTS5 tables.
const SEARCH_OPTIONS: [(&str, u32); 5] = [
    ("trigram", 34),
    ("contentless_delete", 43),
    ("tokendata", 45),
    ("contentless_unindexed", 47),
    ("locale", 47),
];

/// Something in a definition that an old `SQLite` lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Need {
    pub feature: String,
    pub version: SqliteVersion,
    /// Whether an older version cannot parse the schema. Otherwise only some statements fail.
    pub is_syntax: bool,
}

impl Need {
    fn new(feature: impl Into<String>, minor: u32) -> Self {
        Self { feature: feature.into(), version: SqliteVersion::minor(minor), is_syntax: true }
    }

    /// A function or an option, which `SQLite` looks up only when a statement uses it.
    fn on_use(feature: impl Into<String>, minor: u32) -> Self {
        Self { is_syntax: false, ..Self::new(feature, minor) }
    }
}

/// The definitions in `after` that need more than `application` has, with the newest need of each.
/// What a definition of the same name had `before` does not count.
pub fn unreadable<'d>(
    conn: &Connection,
    (before, after): (&[Definition], &'d [Definition]),
    application: SqliteVersion,
) -> Result<Vec<(&'d Definition, Need)>, DbError> {
    let changed: Vec<_> =
        Definition::find_changed(before, after).into_iter().map(|at| &after[at]).collect();
    if changed.is_empty() {
        return Ok(Vec::new());
    }
    let built_in = built_in_functions(conn)?;
    let newest = |definition: &'d Definition| {
        let earlier = || before.iter().find(|one| one.is(&definition.kind, &definition.name));
        let is_old = |need: &Need| earlier().is_some_and(|one| needs(one, built_in).contains(need));
        let mut needs = needs(definition, built_in);
        needs.retain(|need| need.version > application && !is_old(need));
        Some((definition, needs.into_iter().max_by_key(|need| need.version)?))
    };
    Ok(changed.into_iter().filter_map(newest).collect())
}

fn needs(definition: &Definition, built_in: &[String]) -> Vec<Need> {
    let tokens = tokens(&definition.sql);
    if word(&tokens, 1) == "virtual" {
        let options = items(&tokens).0;
        let is_set = |name: &str| {
            options.iter().any(|option| match (word(option, 0), word(option, 1)) {
                ("tokenize", "=") => word(option, 2).contains(name),
                (key, sign) => key == name && sign == "=",
            })
        };
        let set = SEARCH_OPTIONS.into_iter().filter(|(name, _)| is_set(name));
        return set.map(|(name, minor)| Need::on_use(format!("FTS5's {name}"), minor)).collect();
    }
    let mut needs = clauses(&tokens);
    if definition.kind == "table" {
        let is_generated = Column::all(&tokens).iter().any(|column| column.generated().is_some());
        needs.extend(is_generated.then(|| Need::new("a generated column", 31)));
        let is_strict = items(&tokens).1.iter().any(|(word, _)| word == "strict");
        needs.extend(is_strict.then(|| Need::new("STRICT", 37)));
    }
    for at in 0..tokens.len() {
        let begins = |phrase: &str| {
            phrase.starts_with(word(&tokens, at))
                && phrase.split(' ').zip(at..).all(|(w, at)| word(&tokens, at) == w)
        };
        let phrases = PHRASES.iter().filter(|(phrase, ..)| begins(phrase));
        needs.extend(phrases.map(|(_, feature, minor)| Need::new(*feature, *minor)));
        let token = word(&tokens, at);
        let called = CALLS.iter().find(|(name, _)| *name == token && word(&tokens, at + 1) == "(");
        needs.extend(called.map(|(name, minor)| Need::on_use(format!("{name}()"), *minor)));
        if token.starts_with(|c: char| c.is_ascii_digit() || c == '.') && token.contains('_') {
            needs.push(Need::new("a number with underscores", 46));
        }
        let before = at.checked_sub(1).map_or("", |at| word(&tokens, at));
        let is_name = is_in("table view exists references into with recursive", before)
            || before == "on" && definition.kind == "index";
        if word(&tokens, at + 1) == "(" && !is_name {
            needs.extend(call(token, &items(&tokens[at..]).0, built_in));
        }
    }
    needs
}

/// What a call with these arguments needs.
fn call(name: &str, arguments: &[&[Token]], built_in: &[String]) -> Option<Need> {
    Some(match (name, arguments) {
        ("raise", [_, message]) if message.len() > 1 || !word(message, 0).starts_with('\'') => {
            // A name in place of the literal is old syntax.
            let is_name = message.len() == 1 && !word(message, 0).starts_with(char::is_numeric);
            (!is_name).then(|| Need::new("RAISE with an expression", 47))?
        }
        ("iif", [_, _]) => Need::on_use("iif() with two arguments", 48),
        ("iif" | "if", [_, _, _, _, ..]) => {
            Need::on_use(format!("{name}() with several cases"), 49)
        }
        ("json_valid", [_, _]) => Need::on_use("json_valid() with two arguments", 45),
        _ if !built_in.iter().any(|one| one == name) || name.ends_with("_array_insert") => None?,
        _ => {
            let added = FUNCTIONS.iter().find(|(_, names)| is_in(names, name));
            let version =
                added.map_or_else(SqliteVersion::own, |(at, _)| SqliteVersion::minor(*at));
            Need { feature: format!("{name}()"), version, is_syntax: false }
        }
    })
}

/// What has been read of one statement, or within one pair of parentheses.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent observations")]
struct Level {
    is_call: bool,
    is_grouped: bool,
    has_set: bool,
    has_upsert: bool,
}

/// Clauses that are only new in a certain place.
fn clauses(tokens: &[Token]) -> Vec<Need> {
    let (mut needs, mut outer, mut level) = (Vec::new(), Vec::new(), Level::default());
    for at in 1..tokens.len() {
        let (before, next) = (word(tokens, at - 1), word(tokens, at + 1));
        match word(tokens, at) {
            "(" => {
                let is_call = !is_in("over as", before) && !is_in("select with values", next);
                outer.push(std::mem::replace(&mut level, Level { is_call, ..Level::default() }));
            }
            ")" => level = outer.pop().unwrap_or_default(),
            ";" => level = Level::default(),
            "select" => (level.is_grouped, level.has_set) = (false, false),
            "group" => level.is_grouped = true,
            "set" => level.has_set = true,
            "order" if level.is_call && next == "by" => {
                needs.push(Need::new("ORDER BY in an aggregate", 44));
            }
            "having" if !level.is_grouped => needs.push(Need::new("HAVING without GROUP BY", 39)),
            "from" if level.has_set && before != "distinct" => {
                needs.push(Need::new("UPDATE .. FROM", 33));
            }
            "do" if is_in("nothing update", next) => {
                needs.extend(level.has_upsert.then(|| Need::new("several upsert clauses", 35)));
                level.has_upsert = true;
            }
            _ => {}
        }
    }
    needs
}
