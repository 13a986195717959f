//! Backfills live `SQLite` databases without blocking the application. A migration runs in small transactions,
//! resumes after a crash, and succeeds only when every row is verified.
//!
//! Most people use the `dotfill` program, which the [`guide`] describes. A service can also migrate at startup, from
//! any number of processes at once: one does the work, and the others wait for its result.
//!
//! ```
//! use std::path::Path;
//!
//! use dotfill::{Migration, Options};
//!
//! const BACKFILL: &str = "UPDATE users SET email = lower(email);";
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let db = &folder.path().join("app.db");
//! # let app = rusqlite::Connection::open(db)?;
//! # app.execute_batch(
//! #     "CREATE TABLE users(id INTEGER PRIMARY KEY, email TEXT);
//! #      INSERT INTO users(email) VALUES ('Ann@example.com')",
//! # )?;
//! let migration = Migration::parse(BACKFILL, Path::new("lower-emails.sql"))?;
//! dotfill::run(db, &migration, &Options::new().rows_per_second(50_000))?;
//!
//! let email: String = app.query_row("SELECT email FROM users", [], |row| row.get(0))?;
//! assert_eq!(email, "ann@example.com");
//! # Ok(())
//! # }
//! ```
//!
//! # Cargo features
//!
//! | feature | adds | default |
//! |---|---|---|
//! | `cli` | the `dotfill` program, with its argument parser and HTTP server; implies `postgres` | yes |
//! | `postgres` | the module `ensure`, with tokio and rustls | yes |
//!
//! A service that only migrates `SQLite` files sets `default-features = false`.
//!
//! Modules that are hidden from this documentation serve the command line, tests and programs written against
//! earlier releases. Their paths keep working.
#![cfg_attr(
    not(feature = "cli"),
    allow(dead_code, unused_imports, reason = "parts of the engine are only called by commands")
)]

#[macro_use]
mod words;

pub mod admit;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;
mod cluster;
mod compare;
mod compat;
mod crdt;
#[doc(hidden)]
pub mod db;
#[doc(hidden)]
pub mod demo;
#[doc(hidden)]
pub mod digest;
#[doc(hidden)]
pub mod engine;
#[cfg(feature = "postgres")]
pub mod ensure;
mod epoch;
mod error;
mod facade;
mod files;
mod fleet;
pub mod function;
pub mod guide;
#[doc(hidden)]
pub mod input;
mod kind;
pub mod migration;
#[doc(hidden)]
pub mod monitor;
mod pipeline;
#[doc(hidden)]
pub mod plan;
mod rebuild;
mod replicas;
#[doc(hidden)]
pub mod segment;
#[doc(hidden)]
pub mod state;
mod statement;
mod threads;
#[doc(hidden)]
pub mod throttle;
mod watch;

#[doc(hidden)]
#[allow(deprecated, reason = "former names")]
pub use compat::library::{delta, phase, split, transform, verify};
#[doc(inline)]
pub use db::Datum as Value;
#[doc(inline)]
pub use engine::{CloseReport, ForgetReport, RollbackReport, RunReport, VerifyReport};
pub use error::{Result, RunError as Error, Stop};
pub use facade::{Options, close, forget, plan, rollback, run, status, verify};
#[doc(inline)]
pub use function::Functions;
#[doc(inline)]
pub use migration::{Migration, MigrationError};
#[doc(inline)]
pub use monitor::{Monitor, Progress};
#[doc(inline)]
pub use plan::Plan;
/// The version of `rusqlite` whose errors [`Error`] carries.
pub use rusqlite;
#[doc(inline)]
pub use state::Phase;
pub use watch::status::MigrationStatus;
#[doc(hidden)]
pub use watch::{doctor, status};

/// Types that appear inside options, reports and errors.
pub mod types {
    #[doc(inline)]
    pub use crate::db::DbError;
    #[doc(inline)]
    pub use crate::engine::{
        ChangeReport, ChangeVerdict, Comparison, IndexReport, IndexVerdict, LookOptions, Outcome,
        RunOptions, SetReport, Verdict,
    };
    #[doc(inline)]
    pub use crate::monitor::{IndexProgress, Quiet, Stage};
    #[doc(inline)]
    pub use crate::plan::{ChangePlan, Cost, IndexPlan, SetPlan};
    #[doc(inline)]
    pub use crate::segment::DeltaError;
    #[doc(inline)]
    pub use crate::throttle::{Tuning, TuningError, Window};
}

/// The rollout stages of a set migration; see the guide's page on [modes](crate::guide::modes).
pub mod sets {
    #[doc(inline)]
    pub use crate::engine::{
        Ack, AckOptions, AckReport, AdvanceOptions, AdvanceReport, BackReport, Compaction,
        Condition, Readiness, SnapshotReport, SnapshotTo, acknowledge, advance, roll_back_to,
        snapshot,
    };
    #[doc(inline)]
    pub use crate::state::Mode;
}

/// Comparing replicas, and copying derived values between them; see the guide's page on
/// [deltas](crate::guide::deltas).
pub mod deltas {
    #[doc(inline)]
    pub use crate::digest::DigestReport;
    #[doc(inline)]
    pub use crate::engine::{
        Against, ApplyReport, CompareOptions, Deltas, Destination, ExportOptions, ExportReport,
        apply, digest, export, run_with_deltas, verify_against,
    };
    #[doc(inline)]
    pub use crate::segment::SegmentSize;
}

/// The stages of the pipeline one by one, for benches, tests and fuzzers. Not for applications.
#[doc(hidden)]
pub mod stages {
    pub use crate::crdt::Layout;
    pub use crate::crdt::crsqlite::record::{Records, record_bytes};
    pub use crate::crdt::crsqlite::{Publisher, add_column, register};
    pub use crate::kind::Subject;
    pub use crate::kind::column::resolve::{Resolved, resolve_column};
    pub use crate::kind::column::{Target, notes::note_schema, owner::Filter, sql::FillSql};
    pub use crate::kind::resolve::{At, Origin};
    pub use crate::kind::set::elements::Elements;
    pub use crate::pipeline::verify::range::Verifier;
    pub use crate::state::Strategy;
}
