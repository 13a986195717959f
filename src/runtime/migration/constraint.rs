//! `kind = "constraint"`: its types, and the keys that are read for it.

use super::OnFailure;
use super::section::Section;
use super::text::is_free_name;

/// `kind = "constraint"`: a CHECK constraint or a foreign key, which `dotfill ensure` adds and validates on
/// `PostgreSQL` or `CockroachDB`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConstraintChange {
    /// The constraint, unquoted.
    pub name: String,
    /// The table, unquoted: `table` or `schema.table`.
    pub table: String,
    /// What every row must satisfy.
    pub rule: Rule,
    /// What happens to the constraint when rows violate it.
    pub on_failure: OnFailure,
}

/// What a constraint requires.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rule {
    /// An SQL condition over one row (key `check`), which only the server judges.
    Check(String),
    /// A reference to a row of another table.
    ForeignKey(ForeignKey),
}

/// A foreign key. Names are unquoted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ForeignKey {
    /// The referring columns.
    pub columns: Vec<String>,
    /// The referenced table: `table` or `schema.table`.
    pub references: String,
    /// The referenced columns; empty for the primary key.
    pub referenced_columns: Vec<String>,
    /// What happens when a referenced row is deleted.
    pub on_delete: Action,
    /// What happens when a referenced key changes.
    pub on_update: Action,
    /// When it is checked.
    pub deferrable: Deferrable,
    /// How a key with a NULL is treated (key `match`).
    pub matching: Match,
}

words! {
    /// A referential action of SQL.
    #[derive(Default)]
    pub enum Action {
        /// The statement fails if referring rows remain when the key is checked.
        #[default]
        NoAction = "no action",
        /// The statement fails at once.
        Restrict = "restrict",
        /// Referring rows are deleted or updated too.
        Cascade = "cascade",
        /// Referring columns become NULL.
        SetNull = "set null",
        /// Referring columns get their defaults.
        SetDefault = "set default",
    }
}

words! {
    /// When a foreign key is checked.
    #[derive(Default)]
    pub enum Deferrable {
        /// After each statement.
        #[default]
        No = "no",
        /// After each statement, unless a transaction defers it.
        Immediate = "immediate",
        /// At commit.
        Deferred = "deferred",
    }
}

words! {
    /// How a foreign key of several columns treats NULL.
    #[derive(Default)]
    pub enum Match {
        /// A key with any NULL is not checked.
        #[default]
        Simple = "simple",
        /// Either all columns are NULL or none is.
        Full = "full",
    }
}

const FOREIGN_KEY_KEYS: [&str; 7] = [
    "columns",
    "references",
    "referenced_columns",
    "on_delete",
    "on_update",
    "deferrable",
    "match",
];

pub(super) fn read(s: &mut Section<'_>) -> ConstraintChange {
    ConstraintChange {
        name: s.name("name", "a name for the constraint"),
        table: s.name("table", "the table to constrain"),
        rule: rule(s),
        on_failure: s.word("on_failure", &OnFailure::ALL),
    }
}

fn rule(s: &mut Section<'_>) -> Rule {
    let of_foreign_key = FOREIGN_KEY_KEYS.map(|key| s.get(key).map(|_| key));
    match (s.sql("check"), of_foreign_key.into_iter().flatten().next()) {
        (None, Some(_)) => Rule::ForeignKey(foreign_key(s)),
        (check, of_foreign_key) => {
            if let Some(key) = of_foreign_key {
                s.refuse(key, "belongs to a foreign key; put it and \"check\" in separate changes");
            }
            let example =
                "check = \"an SQL condition\", or columns and references for a foreign key";
            Rule::Check(s.required("check", example, check))
        }
    }
}

fn foreign_key(s: &mut Section<'_>) -> ForeignKey {
    let want = "a list of column names in quotes, such as [\"user_id\"]";
    let columns = s.list("columns", want, column_name);
    let key = ForeignKey {
        columns: s.required("columns", "columns = [\"the referring column\"]", columns),
        references: s.name("references", "the referenced table"),
        referenced_columns: s.list("referenced_columns", want, column_name).unwrap_or_default(),
        on_delete: s.word("on_delete", &Action::ALL),
        on_update: s.word("on_update", &Action::ALL),
        deferrable: s.word("deferrable", &Deferrable::ALL),
        matching: s.word("match", &Match::ALL),
    };
    if ![0, key.columns.len()].contains(&key.referenced_columns.len()) {
        s.refuse("referenced_columns", "must have as many names as \"columns\"");
    }
    key
}

fn column_name(name: &str) -> Option<&str> {
    Some(name).filter(|name| is_free_name(name))
}
