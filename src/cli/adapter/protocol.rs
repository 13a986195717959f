//! The messages of the adapter protocol, version 1. The page `adapters` of the guide specifies them.
//!
//! Unknown members of a request are ignored, so a later release may add optional ones within a version.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cli::Failure;
use crate::cli::outcome::Outcome;
use crate::db::Datum;

pub(super) const VERSION: u64 = 1;

/// The longest line of a request.
pub(super) const LINE_BYTES_MAX: u64 = 16 << 20;

/// The rows that the framework's connection returns for [`super::connection::DESCRIBE`]; `None` if that query fails.
pub(super) type Description = Option<Vec<(String, String)>>;

#[derive(Deserialize)]
#[serde(tag = "request", rename_all = "snake_case")]
pub(super) enum Request {
    Hello {
        protocol: u64,
        /// The framework's own tables.
        #[serde(default)]
        history_tables: Vec<String>,
        /// All migrations of the project, from an adapter that cannot act at the end of a command.
        known_migrations: Option<Vec<String>>,
    },
    Begin {
        migration: String,
        connection: Description,
        /// Whether the framework runs this migration itself in any case.
        #[serde(default)]
        offline: bool,
    },
    Offer(Offer),
    Commit(Commit),
    /// The adapter has a reason of its own to run the migration on the framework's connection.
    Leave {
        reason: String,
    },
    Abandon,
}

#[derive(Deserialize)]
pub(super) struct Offer {
    pub sql: String,
    #[serde(default)]
    pub parameters: Value,
    /// What messages call the part of the migration that the statement comes from.
    pub operation: Option<String>,
    /// Whether the statement would run inside a transaction without dotfill.
    pub in_transaction: bool,
    /// Whether the migration may use the count of rows or a new id, or may catch the statement's error.
    pub needs_result: bool,
}

#[derive(Deserialize)]
pub(super) struct Commit {
    /// The statements that record the migration in the framework's history.
    pub history: Vec<String>,
    /// A query that returns a row if another process has changed that history first.
    pub recorded_if: String,
    pub connection: Description,
    /// Whether the framework checks all foreign keys before it commits.
    #[serde(default)]
    pub checks_foreign_keys: bool,
}

#[derive(Debug, Serialize)]
#[serde(tag = "answer", rename_all = "snake_case")]
pub(super) enum Answer {
    Ready {
        protocol: u64,
        describe: &'static str,
        /// Whether the database has only the framework's tables, so that no application can be using it.
        is_new: bool,
    },
    /// The migration has begun.
    Begun {
        /// Whether statements are to be offered. If not, the framework runs the migration itself.
        online: bool,
        warning: Option<String>,
        earlier: Option<crate::cli::earlier::adapters::Earlier>,
    },
    /// dotfill keeps the statement for `commit`.
    Held,
    /// An earlier command has applied the statement.
    Skipped,
    /// The result of a query of the schema; `sql` is a query of constants that returns the same.
    Rows {
        columns: Vec<String>,
        rows: Vec<Vec<Datum>>,
        sql: String,
    },
    /// The statement is to run on the framework's connection now, and the migration stays online.
    Run {
        reads_rows: bool,
    },
    /// The framework is to run the held statements, and the rest of the migration, on its own connection.
    Direct {
        warning: Option<String>,
    },
    /// `SQLite` rejects the statement. The migration may continue.
    Error {
        message: String,
    },
    /// `settings` are the pragmas that the migration leaves on the framework's connection.
    Done {
        settings: Vec<String>,
    },
    Failed {
        outcome: Outcome,
        exit_code: u8,
        reason: String,
    },
}

impl From<Failure> for Answer {
    fn from(Failure { outcome, message, .. }: Failure) -> Self {
        Self::Failed { outcome, exit_code: outcome.code(), reason: message }
    }
}
