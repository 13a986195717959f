//! Reads one index or constraint, and words the refusal of anything else.

use crate::constraint::{Check, Key, Rule};
use crate::cursor::{Cursor, Problem};
use crate::index::IndexText;
use crate::table::TableName;
use crate::tokens::Placed;
use crate::wanted::Kind;

/// What to do about other statements and actions, by their first words.
const REMEDIES: [(&[&str], &str); 5] = [
    (
        &["begin", "start", "commit", "end"],
        "remove it: a concurrent build cannot be part of a transaction",
    ),
    (&["set", "reset"], "remove it: ensure sets its own timeouts, and --url the search path"),
    (&["validate"], "remove it: ensure validates every constraint that the file adds"),
    (&["alter index"], "remove it: ensure builds and attaches the indexes of partitions itself"),
    (&["do"], "write CREATE INDEX or ADD CONSTRAINT without the block: ensure skips what exists"),
];

/// What to do about the rest.
const USE_MIXED: &str = "if your migration tool runs this file, pass --mixed";

/// An index or constraint as a statement has it.
pub(super) struct Object {
    pub byte: usize,
    pub name: String,
    pub table: TableName,
    pub kind: Kind,
    /// Whether it says `NOT VALID`, or is an index `ON ONLY` its table.
    pub is_unfinished: bool,
}

/// What a `CREATE INDEX` or an action of `ALTER TABLE` is to `ensure`.
pub(super) enum Meaning {
    Object(Object),
    /// Only a mixed file may have it; any other gets this refusal.
    Other(Problem),
}

/// Reads what follows `CREATE INDEX`.
pub(super) fn index(mut rest: Cursor<'_>, unique: bool) -> Result<Meaning, Problem> {
    rest.skip("concurrently");
    rest.skip("if not exists");
    if rest.starts_with("on") {
        return Ok(Meaning::Other(refuse_unnamed(rest, "CREATE INDEX name ON")));
    }
    let name = rest.name()?;
    rest.require("on")?;
    let (table, is_only) = rest.relation()?;
    let text = IndexText { unique, is_only, tail: rest.rest().to_owned(), keys: None };
    let kind = Kind::Index(text);
    Ok(Meaning::Object(Object { byte: rest.start, name, table, kind, is_unfinished: is_only }))
}

/// Reads an action of `ALTER TABLE`.
pub(super) fn constraint(
    action: Cursor<'_>,
    table: &TableName,
    is_only: bool,
) -> Result<Meaning, Problem> {
    let mut rest = action;
    let unnamed =
        ["add check", "add foreign key", "add constraint check", "add constraint foreign"];
    if rest.starts_with_any(&unnamed) {
        return Ok(Meaning::Other(refuse_unnamed(rest, "ADD CONSTRAINT name")));
    } else if !rest.skip("add constraint") {
        return Ok(Meaning::Other(refuse(action, true)));
    }
    let name = rest.name()?;
    if let Some(words) = rest.suffixes().find(|words| is_option(words, "not enforced")) {
        let problem = "a constraint that is NOT ENFORCED is never valid; remove these words";
        return Ok(Meaning::Other((words.start, problem.to_owned())));
    }
    let rule = if rest.skip("check") {
        let condition = rest.parenthesised()?.rest().to_owned();
        Rule::Check(Check { condition, options: options(rest), is_only })
    } else if rest.skip("foreign key") {
        let columns = rest.parenthesised()?.names()?;
        rest.require("references")?;
        let (references, _) = rest.relation()?;
        let has_list = rest.starts_with_mark('(');
        let referenced_columns = if has_list { rest.parenthesised()?.names()? } else { vec![] };
        Rule::Key(Key { columns, references, referenced_columns, options: options(rest), is_only })
    } else if rest.starts_with("unique") {
        let problem = "ensure adds no UNIQUE constraint; write CREATE UNIQUE INDEX instead";
        return Ok(Meaning::Other((action.start, format!("{problem}, or {USE_MIXED}"))));
    } else {
        return Ok(Meaning::Other(refuse(action, true)));
    };
    Ok(Meaning::Object(Object {
        byte: action.start,
        name,
        table: table.clone(),
        kind: Kind::Constraint(rule),
        is_unfinished: action.suffixes().any(|words| is_option(&words, "not valid")),
    }))
}

/// Inside parentheses, `enforced` and `valid` are columns.
fn is_option(words: &Cursor<'_>, option: &str) -> bool {
    words.tokens[0].depth == 0 && words.starts_with(option)
}

/// The rest of a constraint, without `NOT VALID`, which is no part of its definition.
fn options(mut rest: Cursor<'_>) -> String {
    let mut options = Vec::new();
    while let Some((Placed { bytes, .. }, after)) = rest.tokens.split_first() {
        if !rest.skip("not valid") {
            options.push(&rest.text[bytes.clone()]);
            rest.tokens = after;
        }
    }
    options.join(" ")
}

/// Refuses a statement, or an action of `ALTER TABLE`.
pub(super) fn refuse(part: Cursor<'_>, is_action: bool) -> Problem {
    let remedy = REMEDIES.iter().find(|(starts, _)| part.starts_with_any(starts));
    // `SET` as an action changes the table.
    let remedy = remedy.filter(|_| !is_action || part.starts_with("validate"));
    let remedy = remedy.map_or_default(|(_, remedy)| format!("{remedy}; or, "));
    let problem = format!(
        "ensure does not run {}`{}`; from a SQL or TOML file it only builds indexes (CREATE INDEX), \
         checks and foreign keys (ALTER TABLE .. ADD CONSTRAINT); {remedy}{USE_MIXED}",
        if is_action { "ALTER TABLE with " } else { "" },
        part.summary()
    );
    (part.start, problem)
}

fn refuse_unnamed(part: Cursor<'_>, example: &str) -> Problem {
    let problem = "callers find an index or constraint by its name, and this one has none";
    (part.start, format!("{problem}; write {example}"))
}
