//! What a statement of a SQL file does, told from its first words; and which statements are refused.

use super::attach::{self, Attachment};
use super::pragma::Pragmas;
use super::transactions::{Control, RolledBack};
use crate::text::name::SqlName;
use crate::text::tokens::{Span, Tokens};

/// What a statement does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// `UPDATE`, `DELETE`, `INSERT`, `REPLACE` or `CREATE TABLE .. AS`.
    Rows,
    /// Changes the schema.
    Schema(Ddl),
    /// A pragma that sets this field of the database's header, inside the file's transaction.
    Header(&'static str),
    /// Checks or maintains the database, and can wait until the file has taken effect.
    Afterwards(Upkeep),
    /// `SELECT`, or an `ANALYZE` whose tables a later statement uses. These leave nothing to roll back.
    Other,
    /// Any of the above, which a later `ROLLBACK` of the file undoes.
    RolledBack(Box<RolledBack>),
    Attach(Attachment),
    /// With the name of the database, in lower case.
    Detach(String),
}

/// A statement that changes neither the schema nor a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Upkeep {
    CheckForeignKeys,
    /// `PRAGMA integrity_check` or `quick_check`.
    CheckIntegrity,
    Optimize,
    /// The `'optimize'` of this FTS5 table. The rehearsal recognises it, because that needs the schema.
    MergeSearchIndex(String),
    Analyze,
    Reindex,
    /// `PRAGMA incremental_vacuum`, of so many pages or of all.
    FreePages(Option<u64>),
    Checkpoint,
    AutoVacuum(u8),
    Vacuum,
    /// A pragma and its value, which cannot change while other connections are open.
    Keeps(&'static str, String),
    /// A pragma that `SQLite` does not have, and ignores.
    Unknown(String),
}

/// A change of the schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ddl {
    /// `kind` is `table`, `index`, `view` or `trigger`.
    Create {
        kind: String,
        name: SqlName,
    },
    Drop {
        kind: String,
        name: SqlName,
    },
    AddColumn {
        table: SqlName,
        column: SqlName,
    },
    DropColumn {
        table: SqlName,
        column: SqlName,
    },
    RenameTable {
        from: SqlName,
        to: SqlName,
    },
    RenameColumn {
        table: SqlName,
        from: SqlName,
        to: SqlName,
    },
    /// Any other `ALTER TABLE`.
    Alter {
        table: SqlName,
    },
}

impl Ddl {
    /// The existing table that it alters or drops.
    pub fn changed_table(&self) -> Option<&SqlName> {
        match self {
            Self::AddColumn { table, .. } | Self::Alter { table } => Some(table),
            _ => self.removes_from(),
        }
    }

    /// The table that loses a name by it: its own, or a column's.
    pub fn removes_from(&self) -> Option<&SqlName> {
        match self {
            Self::Drop { kind, name } if kind == "table" => Some(name),
            Self::DropColumn { table, .. }
            | Self::RenameColumn { table, .. }
            | Self::RenameTable { from: table, .. } => Some(table),
            _ => None,
        }
    }

    /// The renaming that undoes it, if it is one.
    pub fn reverse_rename(&self) -> Option<Rename> {
        let (table, from, to) = match self.clone() {
            Self::RenameTable { from, to } => (None, from, to),
            Self::RenameColumn { table, from, to } => (Some(table), from, to),
            _ => return None,
        };
        Some(Rename { table, from: to, to: from })
    }
}

/// The renaming of a table, or of a column of `table`.
#[derive(Debug)]
pub struct Rename {
    pub table: Option<SqlName>,
    pub from: SqlName,
    pub to: SqlName,
}

impl Rename {
    pub fn apply_to_table(&self, name: &mut SqlName) {
        if self.table.is_none() && *name == self.from {
            name.clone_from(&self.to);
        }
    }

    pub fn apply_to_column(&self, table: &str, name: &mut String) {
        if self.table.as_ref().is_some_and(|own| own == table) && *name == self.from {
            *name = self.to.to_string();
        }
    }
}

/// What becomes of a statement.
pub(super) enum Meaning {
    Does(Action),
    /// It only changes how later statements run.
    Setting,
    Controls(Control),
    /// The problem and its remedy.
    Refused(String),
}

/// Reads the statement `span`.
pub(super) fn read(tokens: &Tokens<'_>, span: Span, pragmas: &mut Pragmas) -> Meaning {
    if let Some(problem) = span.clone().find_map(|at| unsupported(tokens, at)) {
        return Meaning::Refused(problem);
    }
    classify(tokens, span, pragmas)
}

impl Action {
    /// What a single statement does, which may have parameters. `None` if it only sets or controls.
    pub fn of(tokens: &Tokens<'_>) -> Option<Self> {
        let is_pragma = tokens.is_any(0, "pragma attach detach");
        let meaning = (!is_pragma).then(|| classify(tokens, tokens.all(), &mut Pragmas::default()));
        if let Some(Meaning::Does(action)) = meaning { Some(action) } else { None }
    }
}

fn classify(tokens: &Tokens<'_>, span: Span, pragmas: &mut Pragmas) -> Meaning {
    let mut at = span.start;
    if tokens.is(at, "with") {
        at = crate::text::clauses::after_with(tokens, span.clone());
    }
    let verb = tokens.word(at).to_ascii_lowercase();
    match verb.as_str() {
        "update" | "delete" | "insert" | "replace" => Meaning::Does(Action::Rows),

        "select" | "values" | "explain" => Meaning::Does(Action::Other),
        "analyze" => Meaning::Does(Action::Afterwards(Upkeep::Analyze)),
        "reindex" => Meaning::Does(Action::Afterwards(Upkeep::Reindex)),
        "vacuum" if tokens.find(span.clone(), "into").is_none() => {
            Meaning::Does(Action::Afterwards(Upkeep::Vacuum))
        }
        "create" => create(tokens, at + 1),
        "drop" => {
            let kind = tokens.word(at + 1).to_ascii_lowercase();
            let (name, _) = tokens.qualified_name(tokens.skip(at + 2, "if exists"));
            Meaning::Does(Action::Schema(Ddl::Drop { kind, name }))
        }
        "alter" => Meaning::Does(Action::Schema(alter(tokens, at + 2))),
        "begin" | "commit" | "end" if span.len() <= 4 && !has_verb(tokens, span.clone()) => {
            Meaning::Controls(if verb == "begin" { Control::Begin } else { Control::Commit })
        }
        "savepoint" | "release" if span.len() <= 3 => {
            let name = tokens.name(span.end - 1).to_ascii_lowercase();
            let control = if verb == "release" { Control::Release } else { Control::Savepoint };
            Meaning::Controls(control(name))
        }
        "rollback" if let Some(control) = Control::rollback(tokens, &span) => {
            Meaning::Controls(control)
        }
        "pragma" => pragmas.read(tokens, at + 1..span.end),
        "attach" => attach::attach(tokens, &span),
        "detach" => attach::detach(tokens, &span),
        "vacuum" => Meaning::Refused(
            "VACUUM INTO cannot run online, because it uses another database file; remove it, and run it separately if you need it"
                .to_owned(),
        ),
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
    word.starts_with(['?', ':', '@', '$'])
        .then(|| format!("nothing gives the parameter {word} a value; write the value itself"))
}

fn create(tokens: &Tokens<'_>, at: usize) -> Meaning {
    let at = tokens.skip(tokens.skip(at, "temp"), "temporary");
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
