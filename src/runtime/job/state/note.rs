//! The kinds of notes in the table of a derived column's dirty rows.

/// Why a key was noted. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoteKind {
    /// The row must be derived again, and its cell keeps its owner.
    Source,
    /// The target column was written.
    Target {
        /// It was empty, and holds the same still: an application has saved the whole row.
        same: bool,
    },
    /// The row was inserted, or replaced.
    Insert {
        /// Its cell holds what it does if nobody names the column.
        unwritten: bool,
    },
    /// The row's key was written; the note has the old key too.
    Key,
    /// An insert is about to replace this row, and brings the value that its cell already holds.
    SameValue,
}

impl NoteKind {
    /// Its number in the database.
    pub const fn code(self) -> i64 {
        match self {
            Self::Source => 0,
            Self::Target { same: false } => 1,
            Self::Insert { unwritten: false } => 2,
            Self::Key => 3,
            Self::Target { same: true } => 4,
            Self::Insert { unwritten: true } => 5,
            Self::SameValue => 6,
        }
    }

    /// The kind with that number.
    pub fn from_code(code: i64) -> Option<Self> {
        [
            Self::Source,
            Self::Target { same: false },
            Self::Target { same: true },
            Self::Insert { unwritten: false },
            Self::Insert { unwritten: true },
            Self::Key,
            Self::SameValue,
        ]
        .into_iter()
        .find(|kind| kind.code() == code)
    }
}
