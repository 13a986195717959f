//! Why a job failed. What it has committed stays, and the same call continues from there.

use std::path::Path;

use crate::db::DbError;
use crate::db::quote::shown;
use crate::exchange::segment::DeltaError;
use crate::function::FunctionError;
use crate::job::diagnosis::Diagnosis;
use crate::job::state::Phase;
use crate::job::throttle::TuningError;
use crate::migration::MigrationError;
use crate::text::message::{stored_failure, table_row};

/// Why a job failed. The variant tells the caller whether to correct something, to wait or to
/// repeat.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    /// The options are wrong; nothing was written.
    #[error(transparent)]
    Tuning(#[from] TuningError),
    /// The database failed.
    #[error(transparent)]
    Db(#[from] DbError),
    /// Delta segments are damaged, foreign, or cannot be written or read.
    #[error(transparent)]
    Delta(#[from] DeltaError),
    /// The migration file is wrong.
    #[error(transparent)]
    Migration(#[from] MigrationError),
    /// The caller's functions cannot be used. The failure of a single call is its row's error.
    #[error(transparent)]
    Function(FunctionError),
    /// The migration does not fit the database.
    #[error("{at}: {problem}; {remedy}")]
    Unfit {
        /// File and line of what is refused.
        at: String,
        /// What does not fit.
        problem: String,
        /// What the operator can do.
        remedy: String,
    },
    /// Another process has taken the lease, so this one must not write any more.
    #[error("another dotfill process has taken over this migration; this process stopped writing")]
    Replaced,
    /// Internal: the batch is too large for one transaction, and is retried with fewer rows.
    #[doc(hidden)]
    #[error("the rows exceed the size limit of one transaction")]
    TooMuch,
    /// Internal: the schema has changed, and must be read again before the job continues.
    #[doc(hidden)]
    #[error("the schema of the database changed while the job was running")]
    SchemaChanged,
    /// A trigger with RAISE(ROLLBACK) ended our transaction, or a constraint failed as it was
    /// committed: one of its rows is the cause, and it does not say which.
    #[doc(hidden)]
    #[error("the database rolled back dotfill's transaction: {message}; none of it was written")]
    TakenBack {
        /// `SQLite`'s message.
        message: String,
    },
    /// The database refuses a value that another replica has.
    #[error(
        "{} rejects its value from the deltas: {message}; fix the cause on \
         this replica, then repeat the command to continue",
        table_row(table, &shown(key))
    )]
    Value {
        /// The table.
        table: String,
        /// The key, as SQL literals.
        key: String,
        /// `SQLite`'s message.
        message: String,
    },
    /// An index cannot be built, or is not what its table holds.
    #[error("index {index} of table {table}: {problem}")]
    Index {
        /// The index.
        index: String,
        /// The table.
        table: String,
        /// What stands in its way, with the remedy.
        problem: String,
    },
    /// The expression or a constraint failed for one row.
    #[error(
        "{}: {message}; correct the row or the expression, or set \
         on_error = \"skip\" (for a SQL file, --skip-errors), then repeat the command (`run` with --retry)",
        table_row(table, &shown(key))
    )]
    Row {
        /// The table.
        table: String,
        /// The key, as SQL literals.
        key: String,
        /// `SQLite`'s message.
        message: String,
    },
    /// A row's expression failed, so nothing is verified of it.
    #[error("verification of table {table} stopped at row ({}): {message}", shown(key))]
    Unverifiable {
        /// The table.
        table: String,
        /// The key, as SQL literals.
        key: String,
        /// `SQLite`'s message.
        message: String,
    },
    /// The old form holds something that is not an element.
    #[error(
        "{}, {source_name}: {reason}; correct the row, or set \
         malformed = \"skip\", then repeat the command (`run` with --retry)",
        table_row(table, &shown(key))
    )]
    Malformed {
        /// The table.
        table: String,
        /// The key, as SQL literals.
        key: String,
        /// The column, or the child table.
        source_name: String,
        /// What is wrong.
        reason: &'static str,
    },
    /// Another process runs this migration; nothing was written.
    #[error(
        "migration {migration} is in progress: {owner} runs it ({percent:.1} % done); `dotfill \
         status {migration} --db FILE` shows it, `dotfill wait {migration} --db FILE` waits for \
         it, `dotfill stop {migration} --db FILE` stops it"
    )]
    Held {
        /// The migration.
        migration: String,
        /// `host:pid` of that process.
        owner: String,
        /// Its host.
        host: String,
        /// Its process id.
        pid: i64,
        /// How far it is, from 0 to 100.
        percent: f64,
    },
    /// The migration has failed permanently, in this process or in the one that ran it.
    #[error("{}", stored_failure(migration, message))]
    Failed {
        /// The migration.
        migration: String,
        /// The row, the reason, and what was rolled back; the same for every process.
        message: String,
    },
    /// The rows were verified before, and no longer hold the expected values.
    #[error(
        "migration {migration}: {rows} {} not hold the expected value{}; {remedy}",
        if *rows == 1 { "row does" } else { "rows do" },
        such_as(example.as_deref())
    )]
    Unverified {
        /// The migration.
        migration: String,
        /// How many rows.
        rows: u64,
        /// One of them, if one is known.
        example: Option<String>,
        /// Whether each of them is a managed cell: the replica has diverged.
        diverged: bool,
        /// What to do.
        remedy: String,
    },
    /// Another connection altered or rebuilt a table while the job was running. Committed batches stay;
    /// the same command reads the table's definition again and continues.
    #[error(
        "migration {migration}: table {table} was altered while the job was running; repeat the \
         command"
    )]
    Altered {
        /// The migration.
        migration: String,
        /// The table.
        table: String,
    },
    /// The command does not fit the state of the migration; nothing was written.
    #[error("migration {migration}: {problem}; {remedy}")]
    Refused {
        /// The migration.
        migration: String,
        /// What does not fit.
        problem: String,
        /// What to do instead.
        remedy: String,
    },
    /// The job ended before its work was done; the same call continues.
    #[error("{}; the same command continues", .0.reason())]
    Stopped(Stop),
    /// A signal came before anything was written, or where nothing ever is.
    #[error("interrupted while {doing}; nothing was written; repeat the command to start again")]
    Interrupted {
        /// What it was doing.
        doing: &'static str,
    },
    /// Managed cells differed from the derived value again and again.
    #[error(
        "{rows} rows of {table} still differ from the derived value after {rounds} rounds, for \
         example ({example}); find the program that writes the column without firing triggers, \
         stop it, then repeat the command"
    )]
    StillDiffers {
        /// The table.
        table: String,
        /// How many rows.
        rows: u64,
        /// One of them.
        example: String,
        /// Rounds of deriving and verifying.
        rounds: u32,
    },
    /// A trigger of the application keeps the rows from getting their values.
    #[error("{message}")]
    Trigger {
        /// The trigger, the cause and the remedy.
        message: String,
        /// Whether rows hold other values than the derived ones because of it.
        diverged: bool,
    },
    /// A statement of a SQL file has failed. After a correction, the same call continues.
    #[error("{at}: {problem}")]
    Statement {
        /// File and line of the statement.
        at: String,
        /// The row, the cause and the remedy.
        problem: String,
    },
    /// The copies of a cut-over differ from the result of the file in one go, so it has not switched. `rows_left` lists
    /// the rows.
    #[error(
        "migration {migration}: the proof has failed, because {problem}. The application's tables are unchanged, and \
         --left FILE lists every such row. If a connection writes without firing triggers, stop it and repeat the command. \
         Otherwise this is a defect of dotfill: please report it with the file, the schema and that list. Meanwhile, \
         `dotfill rollback {migration} --db FILE` discards the copies; then run the file with --in-place, or with your \
         usual tool while the application is stopped"
    )]
    #[non_exhaustive]
    Unproven {
        /// The migration.
        migration: String,
        /// How many rows differ, and the first of them with both values.
        problem: String,
    },
    /// A statement of a SQL file has not run, because it would lose writes of the application.
    #[error("{at}: {problem}")]
    Blocked {
        /// File and line of the statement.
        at: String,
        /// What would be lost, and what helps.
        problem: String,
    },
    /// dotfill panicked: a bug. The open transaction was rolled back, and committed batches are intact.
    #[error("{}", describe_panic(doing, "the same command continues"))]
    Panicked {
        /// What it was doing.
        doing: &'static str,
    },
    /// Internal: unwinds the transactions and threads of an attempt that its engine then begins
    /// differently. The reason has a private type, and never leaves the library.
    #[doc(hidden)]
    #[error("{0}")]
    #[non_exhaustive]
    Unwinding(Box<dyn std::error::Error + Send + Sync>),
    /// Internal: an error whose text is not rendered yet. It never leaves the library.
    #[doc(hidden)]
    #[error("{}", .0.released())]
    #[non_exhaustive]
    Diagnosed(Box<Diagnosis>),
}

/// Separates a requested stop (the inner error) from a failure (the outer one).
pub fn split_stop<T>(result: Result<T>) -> Result<Result<T, Stop>> {
    match result {
        Err(RunError::Stopped(stop)) => Ok(Err(stop)),
        other => other.map(Ok),
    }
}

impl From<FunctionError> for RunError {
    fn from(error: FunctionError) -> Self {
        match error {
            FunctionError::Interrupted => Self::Stopped(Stop::Interrupted),
            FunctionError::Db(error) => Self::Db(error),
            other => Self::Function(other),
        }
    }
}

impl RunError {
    #[doc(hidden, alias = "internal")]
    pub fn unproven(migration: &str, problem: String) -> Self {
        Self::Unproven { migration: migration.to_owned(), problem }
    }

    #[doc(hidden, alias = "internal")]
    pub fn unwinding(reason: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Unwinding(Box::new(reason))
    }

    #[doc(hidden, alias = "internal")]
    pub fn altered(migration: &str, table: &str) -> Self {
        Self::Altered { migration: migration.to_owned(), table: table.to_owned() }
    }

    /// The database has never run it.
    #[doc(hidden, alias = "internal")]
    pub fn never_run(migration: &str, db: &Path) -> Self {
        let db = db.display();
        Self::refused(
            migration,
            format!("{db} has never run it"),
            format!(
                "`dotfill status --db {db}` lists its migrations, `dotfill run PATH \
                 --db {db}` runs a .sql or .toml file"
            ),
        )
    }

    /// The command needs verified rows, and in this phase there are none.
    #[doc(hidden, alias = "internal")]
    pub fn not_verified(migration: &str, phase: Phase) -> Self {
        let run = format!("dotfill run {migration} --db FILE");
        let unverified = format!("it is {phase}, and its rows are not verified");
        let (problem, remedy) = match phase {
            Phase::RollingBack => (
                "its rollback is unfinished",
                format!("`dotfill rollback {migration} --db FILE` completes that"),
            ),
            Phase::RolledBack => ("it was rolled back", format!("`{run}` runs it again")),
            Phase::Applying => {
                (&*unverified, "`dotfill apply` of the same deltas completes it first".to_owned())
            }
            Phase::Failed => ("it has failed", format!("`{run} --retry` tries it again")),
            Phase::Filling | Phase::Following | Phase::Closed | Phase::Applied => {
                (&*unverified, format!("`{run}` fills and verifies them first"))
            }
        };
        Self::refused(migration, problem, remedy)
    }

    #[doc(hidden, alias = "internal")]
    pub fn refused(migration: &str, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::Refused {
            migration: migration.to_owned(),
            problem: problem.into(),
            remedy: remedy.into(),
        }
    }

    /// The command is for changes that replicas derive, and the migration is a SQL file.
    #[doc(hidden, alias = "internal")]
    pub fn not_for_sql(migration: &str) -> Self {
        Self::refused(
            migration,
            "it is a SQL file, which runs once on one database, and this works only for the changes of a TOML file",
            "use `dotfill plan`, `run` and `verify` with --db FILE",
        )
    }

    /// The migration does not fit the database.
    #[doc(hidden, alias = "internal")]
    pub fn unfit(
        at: impl Into<String>,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self::Unfit { at: at.into(), problem: problem.into(), remedy: remedy.into() }
    }

    /// Whether repeating the call, with no correction, can continue the work: it was stopped, the database was
    /// busy, or another process was running it. An exceeded budget must be raised first, so it is not resumable.
    pub fn is_resumable(&self) -> bool {
        match self {
            Self::Stopped(stop) => !matches!(stop, Stop::Budget(_)),
            Self::Db(error) => error.is_busy() || matches!(error, DbError::Interrupted { .. }),
            Self::Interrupted { .. }
            | Self::Held { .. }
            | Self::Replaced
            | Self::Altered { .. }
            | Self::SchemaChanged => true,
            _ => false,
        }
    }
}

/// `then` says how the work goes on.
pub fn describe_panic(doing: &str, then: &str) -> String {
    format!(
        "internal error: dotfill panicked while {doing}; the database is consistent: the open \
         transaction was rolled back, and what was committed stays; `dotfill status --db FILE` \
         shows how far the work is, and {then} from there; please report this with the log"
    )
}

fn such_as(example: Option<&str>) -> String {
    example.map_or_else(String::new, |example| format!(", for example ({example})"))
}

/// Why a job ended before its work was done. The same call continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// A signal.
    Interrupted,
    /// `dotfill stop`.
    Requested,
    /// Outside the time window.
    Window(String),
    /// The requested part of the rows is done.
    Stage(String),
    /// A budget was exceeded.
    Budget(String),
}

impl Stop {
    /// The inverse of [`Self::reason`], for a released report of a job without a stage or a budget.
    #[doc(hidden, alias = "internal")]
    pub fn from_reason(reason: String) -> Self {
        let mut fixed = [Self::Interrupted, Self::Requested].into_iter();
        fixed.find(|stop| stop.reason() == reason).unwrap_or(Self::Window(reason))
    }

    /// The reason in words.
    pub fn reason(&self) -> String {
        match self {
            Self::Interrupted => "interrupted by a signal".to_owned(),
            Self::Requested => "stopped by `dotfill stop`".to_owned(),
            Self::Window(why) | Self::Budget(why) | Self::Stage(why) => why.clone(),
        }
    }
}

/// The result of an operation on a migration.
pub type Result<T, E = RunError> = std::result::Result<T, E>;
