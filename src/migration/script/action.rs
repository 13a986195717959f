//! What a statement of a SQL file does, told from its first words; and which statements are refused.

use super::tokens::{Span, Tokens};

/// What a statement does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// `UPDATE`, `DELETE`, `INSERT`, `REPLACE` or `CREATE TABLE .. AS`.
    Rows,
    /// Changes the schema.
    Schema(Ddl),
    /// `PRAGMA foreign_key_check`.
    CheckForeignKeys,
    /// `SELECT`, `ANALYZE` or `REINDEX`, which leave nothing to roll back.
    Other,
}

/// A change of the schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ddl {
    /// `kind` is `table`, `index`, `view` or `trigger`.
    Create {
        kind: String,
        name: String,
    },
    Drop {
        kind: String,
        name: String,
    },
    AddColumn {
        table: String,
        column: String,
    },
    DropColumn {
        table: String,
        column: String,
    },
    RenameTable {
        from: String,
        to: String,
    },
    RenameColumn {
        table: String,
        from: String,
        to: String,
    },
    /// Any other `ALTER TABLE`.
    Alter {
        table: String,
    },
}

impl Ddl {
    /// The existing table that it alters or drops.
    pub fn changed_table(&self) -> Option<&str> {
        match self {
            Self::AddColumn { table, .. } | Self::Alter { table } => Some(table),
            _ => self.removes_from(),
        }
    }

    /// The table that loses a name by it: its own, or a column's.
    pub fn removes_from(&self) -> Option<&str> {
        match self {
            Self::Drop { kind, name } if kind == "table" => Some(name),
            Self::DropColumn { table, .. }
            | Self::RenameColumn { table, .. }
            | Self::RenameTable { from: table, .. } => Some(table),
            _ => None,
        }
    }
}

/// What earlier statements of the file have set.
#[derive(Debug)]
pub(super) struct Pragmas {
    pub foreign_keys: bool,
    pub legacy_alter_table: bool,
    in_transaction: bool,
}

impl Default for Pragmas {
    fn default() -> Self {
        Self { foreign_keys: true, legacy_alter_table: false, in_transaction: false }
    }
}

/// What becomes of a statement.
pub(super) enum Meaning {
    Does(Action),
    /// It only changes how later statements run.
    Setting,
    /// The problem and its remedy.
    Refused(String),
}

const TEMPORARY: &str = "a temporary table, view or trigger would not survive a restart; use a \
                         WITH clause, or an ordinary table that the file drops at its end";

/// Reads the statement `span`.
pub(super) fn read(tokens: &Tokens<'_>, span: Span, pragmas: &mut Pragmas) -> Meaning {
    if let Some(problem) = span.clone().find_map(|at| unsupported(tokens, at)) {
        return Meaning::Refused(problem);
    }
    let mut at = span.start;
    if tokens.is(at, "with") {
        at = super::clauses::after_with(tokens, span.clone());
    }
    let verb = tokens.word(at).to_ascii_lowercase();
    match verb.as_str() {
        "update" | "delete" | "insert" | "replace" => Meaning::Does(Action::Rows),
        "select" | "values" | "analyze" | "reindex" => Meaning::Does(Action::Other),
        "create" => create(tokens, at + 1),
        "drop" => {
            let kind = tokens.word(at + 1).to_ascii_lowercase();
            let (name, _) = tokens.qualified_name(tokens.skip(at + 2, "if exists"));
            Meaning::Does(Action::Schema(Ddl::Drop { kind, name }))
        }
        "alter" => Meaning::Does(Action::Schema(alter(tokens, at + 2))),
        "begin" | "commit" | "end" if span.len() <= 4 && !has_verb(tokens, span.clone()) => {
            pragmas.in_transaction = verb == "begin";
            Meaning::Setting
        }
        "savepoint" | "release" if span.len() <= 3 => Meaning::Setting,
        "pragma" => pragma(tokens, at + 1..span.end, pragmas),
        "rollback" => Meaning::Refused(
            "ROLLBACK cannot undo batches that are committed; remove it, and preview the file \
             with `dotfill plan`"
                .to_owned(),
        ),
        "attach" | "detach" | "vacuum" | "explain" => Meaning::Refused(format!(
            "{} cannot run online; remove it from the file, and run it separately if you need it",
            verb.to_ascii_uppercase()
        )),
        "." => {
            Meaning::Refused("commands of the sqlite3 shell are not SQL; remove the line".into())
        }
        _ => Meaning::Refused(format!(
            "near {:?}: syntax error; correct the statement, and end each with a semicolon",
            tokens.word(at).chars().take(40).collect::<String>()
        )),
    }
}

/// Whether another statement follows without a semicolon between them.
fn has_verb(tokens: &Tokens<'_>, span: Span) -> bool {
    tokens.find(span, "update delete insert drop create alter").is_some()
}

/// Why the token at `at` has no place in a migration.
fn unsupported(tokens: &Tokens<'_>, at: usize) -> Option<String> {
    let word = tokens.word(at);
    if word.starts_with(['?', ':', '@', '$']) {
        return Some(format!("nothing gives the parameter {word} a value; write the value itself"));
    }
    (tokens.is(at, "temp")
        && tokens.is(at + 1, ".")
        && tokens.is_any(at.wrapping_sub(1), "table exists view"))
    .then(|| TEMPORARY.to_owned())
}

fn create(tokens: &Tokens<'_>, at: usize) -> Meaning {
    if tokens.is_any(at, "temp temporary") {
        return Meaning::Refused(TEMPORARY.to_owned());
    }
    let at = tokens.skip(tokens.skip(at, "unique"), "virtual");
    let kind = tokens.word(at).to_ascii_lowercase();
    let (name, next) = tokens.qualified_name(tokens.skip(at + 1, "if not exists"));
    let has_rows = kind == "table" && tokens.is(next, "as");
    Meaning::Does(if has_rows { Action::Rows } else { Action::Schema(Ddl::Create { kind, name }) })
}

fn alter(tokens: &Tokens<'_>, at: usize) -> Ddl {
    let (table, at) = tokens.qualified_name(at);
    let named = tokens.skip(at + 1, "column");
    let column = tokens.name(named);
    match tokens.word(at).to_ascii_lowercase().as_str() {
        _ if tokens.is_any(at + 1, "constraint check") => Ddl::Alter { table },
        "add" => Ddl::AddColumn { table, column },
        "drop" => Ddl::DropColumn { table, column },
        "rename" if tokens.is(at + 1, "to") => {
            Ddl::RenameTable { from: table, to: tokens.name(at + 2) }
        }
        "rename" => Ddl::RenameColumn { table, from: column, to: tokens.name(named + 2) },
        _ => Ddl::Alter { table },
    }
}

fn pragma(tokens: &Tokens<'_>, span: Span, pragmas: &mut Pragmas) -> Meaning {
    let (name, next) = tokens.qualified_name(span.start);
    if span.end > next + 3 {
        return Meaning::Refused("syntax error in a PRAGMA; end it with a semicolon".to_owned());
    }
    let value = (next < span.end).then(|| tokens.name(next + 1).to_ascii_lowercase());
    let is_on = value.map(|value| {
        ["on", "yes", "true"].contains(&value.as_str()) || value.parse().is_ok_and(|n: u64| n > 0)
    });
    match name.to_ascii_lowercase().as_str() {
        "foreign_key_check" => return Meaning::Does(Action::CheckForeignKeys),
        // SQLite ignores this pragma inside a transaction.
        "foreign_keys" if !pragmas.in_transaction => {
            pragmas.foreign_keys = is_on.unwrap_or(pragmas.foreign_keys);
        }
        "legacy_alter_table" => {
            pragmas.legacy_alter_table = is_on.unwrap_or(pragmas.legacy_alter_table);
        }
        "foreign_keys" | "defer_foreign_keys" => {}
        _ => {
            return Meaning::Refused(format!(
                "PRAGMA {} is not supported; remove it, and run it separately if you need it \
                 (foreign_keys, defer_foreign_keys, legacy_alter_table and foreign_key_check are \
                 understood)",
                name.escape_debug()
            ));
        }
    }
    Meaning::Setting
}
