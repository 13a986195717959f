//! Why rows are stored by statements and not as edits, in the words that `plan`, `run` and `status` print.

use std::fmt;

use crate::db::quote::ident;

/// A thing that edits need, or why there are none.
pub type Editable<T> = Result<T, Obstacle>;

/// It is displayed as a clause that follows "because".
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The user has turned pages off.
    Flag,
    SmallTable,
    /// One that needs no name and has no remedy, as its clause.
    Other(&'static str),
    Index(String),
    Check,
    ForeignKey,
    Trigger,
    /// A generated column that only `SQLite` can compute or check.
    Generated(String),
    /// The edits are spread over leaves that are no neighbours.
    Sparse,
    /// Many edits were declined.
    LargeRows,
    /// The edits do not ascend, or their place among the stored keys is not known.
    Unordered,
    /// `SQLite` has read an edited row differently than expected.
    Refuted,
}

impl Obstacle {
    /// What lets the statement edit pages, if anything does.
    pub fn remedy(&self) -> Option<&'static str> {
        match self {
            Self::Index(_) => {
                Some("if the application can do without it, create that index after the fill")
            }
            Self::Trigger => Some("if it need not fire for these rows, pass --user-triggers skip"),
            Self::ForeignKey => Some("if the new values need no check, pass --foreign-keys off"),
            _ => None,
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Index(name) => return write!(f, "it must update the index {}", ident(name)),
            Self::Generated(name) => {
                return write!(f, "SQLite must compute the generated column {}", ident(name));
            }
            Self::Other(clause) => clause,
            Self::Flag => "--no-pages was given",
            Self::SmallTable => "the table is small",
            Self::Check => "a CHECK reads a column that it sets",
            Self::ForeignKey => "a foreign key has a column that it sets",
            Self::Trigger => "it fires a trigger",
            Self::Sparse => "the rows that it changes are far apart",
            Self::LargeRows => "many of its rows do not fit into one page",
            Self::Unordered => "its keys are long, are REAL, or do not come in the table's order",
            Self::Refuted => "SQLite has not confirmed an edited page",
        })
    }
}
