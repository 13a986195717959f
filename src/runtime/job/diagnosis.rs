//! Errors that other code must recognise, or whose remedy it may change. Such an error keeps its cause, effect and
//! remedy as separate fields until it is shown.
//!
//! The *effect* says what the failed command has left in the database, and the *remedy* what the user can do. An error
//! that carries these fields is called *diagnosed*.
//!
//! The public variants of [`RunError`] cannot gain a field, so a hidden variant carries the [`Diagnosis`]. Two rules
//! follow:
//!
//! - Code that handles the errors of a SQL file must call [`RunError::class`], instead of matching on the variant.
//! - A public function that can receive a diagnosed error returns it through [`RunError::released`].

use std::fmt;

use super::error::RunError;
use crate::db::violation::Violation;
use crate::migration::MigrationError;

/// The public variant of [`RunError`] that a diagnosed error becomes when it is returned to an application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    Statement,
    Blocked,
    Refused,
    Migration,
}

/// The causes of an error that other code must be able to tell apart, without parsing its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A statement has failed on a slice, which is a subset of the rows that a cut-over converts together.
    Slice,
    /// The SQL file would hold the write lock for longer than is allowed.
    Lock,
    /// The SQL file cannot be rolled back from its undo log, which holds the former values of the rows.
    NoRollback,
    Other,
}

/// What the failed command has left in the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Unstated,
    Unchanged,
    /// A rollback has changed nothing. The message says that first, before the cause.
    NotRolledBack,
    Other(&'static str),
}

/// What the user can do.
#[derive(Clone, Debug)]
pub enum Remedy {
    /// A remedy in words; empty if the cause already makes it obvious.
    Text(String),
    /// Correct the row for which a cut-over has failed. With `keeps_copies`, the same command then continues where it
    /// stopped. If a user's function has failed, its `traceback` follows on separate lines.
    CorrectRow { may_be_random: bool, keeps_copies: bool, traceback: Option<String> },
    /// The user should pass a down migration (SQL that reverses the file), because the application has written values
    /// that a rollback cannot convert back by itself. If dotfill has found a suitable down migration, `offer` is the
    /// text that recommends it.
    DownFile { offer: Option<String> },
}

impl<Text: Into<String>> From<Text> for Remedy {
    fn from(text: Text) -> Self {
        Self::Text(text.into())
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => f.write_str(text),
            Self::CorrectRow { may_be_random, keeps_copies, traceback } => {
                if *may_be_random {
                    f.write_str(
                        "if a random value is the cause, make that unlikely, such as with a longer \
                         randomblob(), or run `dotfill rollback` so that the next run draws new \
                         values; otherwise ",
                    )?;
                }
                let then =
                    if *keeps_copies { "the same command continues" } else { "repeat the command" };
                match traceback {
                    Some(lines) => write!(f, "correct the function or the row, and {then}{lines}"),
                    None => write!(f, "correct the row or the statement, and {then}"),
                }
            }
            Self::DownFile { offer: Some(offer) } => write!(f, "{offer}; {OR_LOSE_WRITES}"),
            Self::DownFile { offer: None } => write!(
                f,
                "pass --down FILE with the reverse migration, including its schema changes, \
                 {OR_LOSE_WRITES}"
            ),
        }
    }
}

pub const OR_LOSE_WRITES: &str = "or add --drop-anyway to roll back and lose those writes";

/// The parts of an error.
#[derive(Clone, Debug)]
pub struct Diagnosis {
    pub class: Class,
    /// Where the error is, such as `FILE:LINE`. For [`Class::Refused`], it is the migration's id.
    pub at: String,
    pub kind: Kind,
    pub cause: String,
    /// Whether the message adds a hint that dotfill enforces foreign keys, and how to turn them off.
    pub explains_foreign_keys: bool,
    pub effect: Effect,
    pub remedy: Remedy,
    /// Further clauses that the message prints after the remedy.
    pub facts: Vec<&'static str>,
}

impl Class {
    pub fn diagnose(
        self,
        at: impl Into<String>,
        cause: impl Into<String>,
        remedy: impl Into<Remedy>,
    ) -> Diagnosis {
        Diagnosis {
            class: self,
            at: at.into(),
            kind: Kind::Other,
            cause: cause.into(),
            explains_foreign_keys: false,
            effect: Effect::Unstated,
            remedy: remedy.into(),
            facts: Vec::new(),
        }
    }

    /// Builds the error that says why migration `id` cannot be rolled back.
    pub fn no_rollback(self, id: &str, why: &str, remedy: String) -> RunError {
        let at = if self == Self::Refused { id.to_owned() } else { format!("migration {id}") };
        let cause = format!("it cannot be rolled back: {why}");
        self.diagnose(at, cause, remedy).of_kind(Kind::NoRollback).into()
    }
}

impl Diagnosis {
    pub fn of_kind(self, kind: Kind) -> Self {
        Self { kind, ..self }
    }

    pub fn with_effect(self, effect: Effect) -> Self {
        Self { effect, ..self }
    }

    /// If `SQLite`'s `message` is about a foreign key, adds the hint that dotfill enforces foreign keys. Users may not
    /// expect that, because the `sqlite3` shell does not enforce them.
    pub fn with_hint_for(self, message: &str) -> Self {
        let is_of_key = Violation::named_in(message) == Some(Violation::ForeignKey)
            || message.contains("REFERENCES column");
        Self { explains_foreign_keys: is_of_key, ..self }
    }

    pub fn explained_cause(&self) -> String {
        if !self.explains_foreign_keys {
            return self.cause.clone();
        }
        format!(
            "{} (foreign keys are on, unless --foreign-keys=off is given or the file begins with \
             PRAGMA foreign_keys = OFF)",
            self.cause
        )
    }

    /// Returns how many bytes of the message follow its clause "nothing has changed"; `None` without that clause.
    pub fn bytes_after_unchanged(&self) -> Option<usize> {
        matches!(self.effect, Effect::Unchanged | Effect::NotRolledBack)
            .then(|| self.render().1.len())
    }

    /// Renders the message without its `FILE:LINE` prefix. The result is split in two, just after the effect.
    fn render(&self) -> (String, String) {
        let (cause, remedy) = (self.explained_cause(), self.remedy_and_facts());
        let then = if remedy.is_empty() { String::new() } else { format!("; {remedy}") };
        match self.effect {
            Effect::Unstated => (cause, then),
            Effect::Unchanged => (format!("{cause}; nothing has changed"), format!(": {remedy}")),
            Effect::Other(effect) => (format!("{cause}; {effect}"), format!(": {remedy}")),
            Effect::NotRolledBack => (
                "it is not rolled back, and nothing has changed".to_owned(),
                format!(": {cause}{then}"),
            ),
        }
    }

    fn remedy_and_facts(&self) -> String {
        self.facts.iter().fold(self.remedy.to_string(), |text, fact| text + "; " + fact)
    }

    fn problem(&self) -> String {
        let (first, rest) = self.render();
        first + &rest
    }

    pub(super) fn released(&self) -> RunError {
        let (at, problem) = (self.at.clone(), self.problem());
        match self.class {
            Class::Statement => RunError::Statement { at, problem },
            Class::Blocked => RunError::Blocked { at, problem },
            Class::Migration => MigrationError { at, problem }.into(),
            // `RunError::Refused` already means that nothing was written, so its message omits the effect.
            Class::Refused => {
                RunError::refused(&at, self.explained_cause(), self.remedy_and_facts())
            }
        }
    }
}

impl From<Diagnosis> for RunError {
    fn from(diagnosis: Diagnosis) -> Self {
        Self::Diagnosed(Box::new(diagnosis))
    }
}

impl RunError {
    /// Converts a diagnosed error into the public variant that applications see.
    #[doc(hidden, alias = "internal")]
    pub fn released(self) -> Self {
        if let Self::Diagnosed(diagnosis) = self { diagnosis.released() } else { self }
    }

    #[doc(hidden, alias = "internal")]
    pub fn diagnosis(&self) -> Option<&Diagnosis> {
        if let Self::Diagnosed(diagnosis) = self { Some(diagnosis) } else { None }
    }

    #[doc(hidden, alias = "internal")]
    pub fn kind(&self) -> Kind {
        self.diagnosis().map_or(Kind::Other, |diagnosis| diagnosis.kind)
    }

    #[doc(hidden, alias = "internal")]
    pub fn class(&self) -> Option<Class> {
        match self {
            Self::Diagnosed(diagnosis) => Some(diagnosis.class),
            Self::Statement { .. } => Some(Class::Statement),
            Self::Blocked { .. } => Some(Class::Blocked),
            Self::Refused { .. } => Some(Class::Refused),
            Self::Migration(_) => Some(Class::Migration),
            _ => None,
        }
    }

    #[doc(hidden, alias = "internal")]
    pub fn is_of_statement(&self) -> bool {
        self.class() == Some(Class::Statement)
    }

    #[doc(hidden, alias = "internal")]
    pub fn is_blocked(&self) -> bool {
        self.class() == Some(Class::Blocked)
    }

    /// The place with which the message begins, such as `FILE:LINE`.
    #[doc(hidden, alias = "internal")]
    pub fn place(&self) -> Option<&str> {
        match self {
            Self::Diagnosed(diagnosis) if diagnosis.class != Class::Refused => Some(&diagnosis.at),
            Self::Statement { at, .. }
            | Self::Blocked { at, .. }
            | Self::Unfit { at, .. }
            | Self::Migration(MigrationError { at, .. }) => Some(at),
            _ => None,
        }
    }

    /// The constraint that a statement of a SQL file has violated.
    #[doc(hidden, alias = "internal")]
    pub fn violation(&self) -> Option<Violation> {
        Violation::named_in(&self.problem()?)
    }

    /// The cause and the remedy of an error of a SQL file.
    #[doc(hidden, alias = "internal")]
    pub fn problem(&self) -> Option<String> {
        match self {
            Self::Diagnosed(diagnosis) => Some(diagnosis.problem()),
            Self::Statement { problem, .. }
            | Self::Blocked { problem, .. }
            | Self::Migration(MigrationError { problem, .. }) => Some(problem.clone()),
            _ => None,
        }
    }
}
