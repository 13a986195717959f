//! Tells which kind of constraint a row has violated.

use rusqlite::ffi;

use super::DbError;
use super::expr::row_error;

/// The violations that dotfill treats differently from other failures of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// A unique index, a primary key or a rowid.
    Unique,
    ForeignKey,
}

const UNIQUE: &str = "UNIQUE constraint failed";
const FOREIGN_KEY: &str = "FOREIGN KEY constraint failed";

impl Violation {
    /// By `SQLite`'s extended code.
    fn of(error: &DbError) -> Option<Self> {
        let DbError::Sql { source: rusqlite::Error::SqliteFailure(code, message), .. } = error
        else {
            return None;
        };
        match code.extended_code {
            ffi::SQLITE_CONSTRAINT_UNIQUE
            | ffi::SQLITE_CONSTRAINT_PRIMARYKEY
            | ffi::SQLITE_CONSTRAINT_ROWID => Some(Self::Unique),
            ffi::SQLITE_CONSTRAINT_FOREIGNKEY => Some(Self::ForeignKey),
            // SQLite runs the action `RESTRICT` as a trigger.
            ffi::SQLITE_CONSTRAINT_TRIGGER if message.as_deref() == Some(FOREIGN_KEY) => {
                Some(Self::ForeignKey)
            }
            _ => None,
        }
    }

    /// For an error that has passed through a released type, which keeps only its text.
    pub fn named_in(message: &str) -> Option<Self> {
        if message.contains(UNIQUE) {
            return Some(Self::Unique);
        }
        message.contains(FOREIGN_KEY).then_some(Self::ForeignKey)
    }
}

/// Why one row has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowError {
    /// In `SQLite`'s words.
    pub message: String,
    violation: Option<Violation>,
}

impl RowError {
    /// Returns any `error` that is not a row's as it is.
    pub fn of(error: DbError) -> Result<Self, DbError> {
        Ok(Self { violation: Violation::of(&error), message: row_error(error)? })
    }

    /// See [`Violation::named_in`].
    pub fn from_message(message: String) -> Self {
        Self { violation: Violation::named_in(&message), message }
    }

    pub fn is_duplicate(&self) -> bool {
        self.violation == Some(Violation::Unique)
    }

    /// Whether the duplicate may be in `table`, and not in one that a trigger writes.
    pub fn is_duplicate_in(&self, table: &str) -> bool {
        let (_, key) = self.message.split_once(": ").unwrap_or_default();
        self.is_duplicate() && (key.starts_with("index '") || key.starts_with(&format!("{table}.")))
    }

    pub fn breaks_foreign_key(&self) -> bool {
        self.violation == Some(Violation::ForeignKey)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::Doing;

    #[test]
    fn the_code_decides_and_not_the_words_of_a_trigger() {
        let conn = rusqlite::Connection::open_in_memory().expect("memory");
        let schema = "PRAGMA foreign_keys = ON; CREATE TABLE p (id INTEGER PRIMARY KEY, u UNIQUE);
            CREATE TABLE c (p REFERENCES p ON DELETE RESTRICT);
            INSERT INTO p VALUES (1, 1); INSERT INTO c VALUES (1);
            CREATE TRIGGER t BEFORE UPDATE ON c BEGIN
              SELECT raise(ABORT, 'UNIQUE constraint failed: c.p'); END";
        conn.execute_batch(schema).expect("a schema");
        for (sql, expected) in [
            ("INSERT INTO p VALUES (1, 2)", Some(Violation::Unique)),
            ("INSERT INTO p VALUES (2, 1)", Some(Violation::Unique)),
            ("INSERT INTO c (rowid) VALUES (1)", Some(Violation::Unique)),
            ("INSERT INTO c VALUES (2)", Some(Violation::ForeignKey)),
            ("DELETE FROM p", Some(Violation::ForeignKey)),
            ("UPDATE c SET p = 1", None),
        ] {
            let error = conn.execute_batch(sql).doing("write").expect_err(sql);
            assert_eq!(Violation::of(&error), expected, "{sql}");
        }
    }
}
