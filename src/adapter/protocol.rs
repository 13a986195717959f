//! The messages of the adapter protocol. The page `protocol` of the manual specifies them.
//!
//! Unknown members of a request are ignored, so a later release may add optional ones within a version.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::cause::Remedy;
use super::removal::Removal;
use crate::db::Datum;
use crate::ending::Failure;
use crate::ending::outcome::Outcome;
use crate::text::name::SqlName;

pub(super) const VERSION: u64 = 2;

/// The longest line of a request.
pub(super) const LINE_BYTES_MAX: u64 = 16 << 20;

/// The rows that the framework's connection returns for [`super::connection::describe`]; `None` if that query fails.
pub(super) type Description = Option<Vec<(String, String)>>;

#[derive(Deserialize)]
#[serde(tag = "request", rename_all = "snake_case")]
pub(super) enum Request {
    /// The framework is about to read its history.
    Turn {
        waits: bool,
    },
    Hello(Hello),
    Begin(Begin),
    Offer(Offer),
    Commit(Commit),
    Leave(Leave),
    Abandon,
    /// As `Commit`, but the migration may wait for the next.
    Hold(Commit),
    /// Code is about to use the database without the framework's connection.
    Apply,
    /// The framework is about to run a statement itself.
    Watch {
        sql: String,
        in_transaction: bool,
    },
    Released,
    Each(Each),
    Next(Visited),
    /// The rebuild that follows leaves out an index or a key on purpose.
    Remove(Removal),
    /// The command is over. This request has no answer.
    Finish {
        #[serde(default)]
        has_failed: bool,
    },
}

#[derive(Default, Deserialize)]
pub(super) struct Hello {
    pub protocol: u64,
    /// The framework's own tables.
    #[serde(default)]
    pub history_tables: Vec<SqlName>,
    /// All migrations of the project, from an adapter that cannot act at the end of a command.
    pub known_migrations: Option<Vec<String>>,
    /// The code of each migration of this command, as far as the adapter knows it.
    #[serde(default)]
    pub migrations: Vec<String>,
    /// Whether a failure would roll back the earlier migrations of the command without dotfill.
    #[serde(default)]
    pub one_transaction: bool,
    /// How the adapter's users call `each`.
    pub each_example: Option<String>,
}

#[derive(Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent members of a request")]
pub(super) struct Begin {
    pub migration: String,
    /// Its index in [`Hello::migrations`].
    #[serde(default)]
    pub position: usize,
    pub connection: Description,
    /// Whether the framework runs this migration itself in any case.
    #[serde(default)]
    pub offline: bool,
    /// Whether the framework has a transaction open, which may have uncommitted changes.
    #[serde(default)]
    pub locked: bool,
    /// As in [`Commit`].
    pub recorded_if: Option<String>,
    /// Whether it has code that must not run twice. The adapter then follows [`Fallback::replay`].
    #[serde(default)]
    pub runs_once: bool,
    /// Whether the framework would commit each of its statements by itself.
    #[serde(default)]
    pub autocommits: bool,
}

/// The adapter has a reason of its own to run the migration on the framework's connection.
#[derive(Deserialize)]
pub(super) struct Leave {
    pub reason: String,
    #[serde(default)]
    pub remedy: Remedy,
    /// Whether the code bypasses the adapter. It has been stopped and has to start again, unless it `is_waiting`.
    #[serde(default)]
    pub bypasses: bool,
    #[serde(default)]
    pub is_waiting: bool,
}

#[derive(Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent members of a request")]
pub(super) struct Each {
    pub table: String,
    /// What the query calls the table, if not by its name.
    pub alias: Option<String>,
    /// The query. An adapter that leaves it out has to refuse what batches would change.
    pub sql: Option<String>,
    /// Whether its order is only the default of a model.
    #[serde(default)]
    pub has_default_order: bool,
    /// Whether the driver keeps compiled statements, so that a trigger is not compiled for each row.
    #[serde(default)]
    pub caches_statements: bool,
    #[serde(default)]
    pub repeatable: bool,
    /// The values of the query's parameters, in any form that is the same in each command.
    pub parameters: Option<Value>,
    /// The code of the migration's steps after this one, if the adapter can tell them apart.
    pub rest: Option<String>,
    /// Whether the adapter keeps the function, and follows the answer `revisit`.
    #[serde(default)]
    pub revisits: bool,
    /// The adapter's number for this loop, if it keeps the functions of earlier loops too.
    pub key: Option<u64>,
    /// These three are as in [`Commit`].
    pub recorded_if: String,
    pub connection: Description,
    #[serde(default)]
    pub checks_foreign_keys: bool,
}

/// The adapter has finished a batch.
#[derive(Deserialize)]
pub(super) struct Visited {
    /// How often it has called the function.
    pub rows: u32,
    /// How long it has held the write lock.
    pub microseconds: u64,
    /// How much of that the query has taken.
    #[serde(default)]
    pub query_microseconds: u64,
    /// The value of [`Batch::report`].
    pub report: String,
}

/// One transaction of a loop, which the adapter runs on the framework's connection.
#[derive(Debug, Serialize)]
pub(super) struct Batch {
    pub before: Vec<String>,
    /// Restricts the user's query to this batch.
    pub condition: String,
    /// Its parameter is the number of rows that the query has returned.
    pub count: String,
    pub report: String,
    pub after: Vec<String>,
    /// The last transaction stays open, and becomes that of the migration.
    pub is_last: bool,
    /// That of its loop.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<u64>,
    /// Whether it removes the loop's triggers.
    #[serde(skip)]
    pub ends_loop: bool,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Fallback {
    pub warning: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<LockLimit>,
    /// Whether dotfill may stop the migration halfway, so that it needs a transaction.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_stop: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replay: Option<Replay>,
}

/// The held migrations from `position` on, which the adapter runs before the statements of the current one.
#[derive(Debug, Serialize)]
pub(super) struct Replay {
    pub position: usize,
    pub statements: Vec<String>,
}

/// How long the framework may hold the write lock, and the error if it needs longer.
#[derive(Clone, Debug, Serialize)]
pub(super) struct LockLimit {
    pub ms: u64,
    pub reason: String,
}

/// What every answer has.
#[derive(Serialize)]
pub(super) struct Envelope {
    #[serde(flatten)]
    pub answer: Answer,
    /// The position of the first migration that is rehearsed and has not taken effect.
    pub first_held: Option<usize>,
    pub keeps_lock: bool,
    /// Whether the command must end with `abandon`: to remove a record, or so that the journal mode can be restored.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_abandon: bool,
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
    Turn {
        is_taken: bool,
    },
    Ready {
        protocol: u64,
        describe: String,
        /// Whether the database has only the framework's tables, so that no application can be using it.
        is_new: bool,
        /// The path of the file that exists while the database must get its rollback journal back.
        journal_note: String,
    },
    /// The migration has begun.
    Begun {
        /// Whether statements are to be offered. If not, the framework runs the migration itself.
        online: bool,
        #[serde(flatten)]
        fallback: Fallback,
        earlier: Option<super::earlier::Earlier>,
        /// What its code has offered earlier in this command. The adapter runs these in place of that code.
        #[serde(skip_serializing_if = "Option::is_none")]
        statements: Option<Vec<String>>,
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
    Direct(Fallback),
    /// As `Done`, but the migration takes effect with a later one.
    Waiting {
        settings: Vec<String>,
    },
    /// The adapter is to commit its transaction, if it has one, and to send `released`.
    Release,
    /// The framework is to run `settings`, and to repeat the migrations from `position`.
    Again {
        position: usize,
        settings: Vec<String>,
    },
    Batch(Batch),
    /// A batch of a loop whose `each` has returned. The real answer follows.
    Revisit(Batch),
    /// As `Run`, in a batch. The adapter is to run the statements `first` before it.
    #[serde(rename = "run")]
    RunInBatch {
        reads_rows: bool,
        first: Vec<String>,
    },
    /// The loop has passed its last row. The rest of its migration runs directly, unless `online`.
    #[serde(rename = "done")]
    Looped {
        limit: Option<LockLimit>,
        online: bool,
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
