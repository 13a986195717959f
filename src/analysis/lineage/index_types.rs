//! The indexes of steps, tables and copies. Each has its own type, so that one cannot be used for another.

use std::fmt;

use crate::analyse::rehearse::Step;

macro_rules! index_type {
    ($(#[$attribute:meta])* $name:ident) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(usize);

        impl From<usize> for $name {
            fn from(index: usize) -> Self {
                Self(index)
            }
        }

        impl From<$name> for usize {
            fn from(id: $name) -> Self {
                id.0
            }
        }

        // Both formats print the bare number, which is part of stored table names and of the plan's digest.
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

index_type! {
    /// A statement among those of the cut-over. It differs from [`Step::position`] if earlier statements have already run.
    StepId
}

index_type! {
    /// A table as it is before the file.
    SourceId
}

index_type! {
    /// A table while the file runs. It keeps its id when the file renames it.
    ObjectId
}

index_type! {
    /// The copy of a table that the file leaves.
    CopyId
}

impl StepId {
    pub const FIRST: Self = Self(0);

    pub fn index(self) -> usize {
        self.0
    }

    pub fn enumerate(steps: &[Step]) -> impl Iterator<Item = (Self, &Step)> {
        (0..).map(Self).zip(steps)
    }
}

impl std::ops::Index<StepId> for [Step] {
    type Output = Step;

    fn index(&self, id: StepId) -> &Step {
        &self[id.0]
    }
}

impl rusqlite::ToSql for CopyId {
    fn to_sql(&self) -> rusqlite::Result<rusqlite::types::ToSqlOutput<'_>> {
        self.0.to_sql()
    }
}
