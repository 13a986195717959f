//! Changes data under live `SQLite` applications: fills a column, builds an index, or turns a list into a set that
//! can remove, in one file or on every replica of a fleet. It lets others work meanwhile, survives any kill, and says
//! "done" only after it has compared every row with what it should hold.
//!
//! The `dotfill` program is the usual way to use it; [`guide`] is its documentation. A service may also call the
//! library and migrate when it starts, in any number of processes at once: one works, the others wait for its result.
//!
//! ```
//! use std::error::Error;
//! use std::path::Path;
//!
//! use dotfill::engine::{self, Outcome, RunOptions};
//! use dotfill::migration::Migration;
//! use dotfill::monitor::Quiet;
//!
//! const EMAIL_LOWER: &str = r#"
//!     id = "users-email-lower"
//!
//!     [[change]]
//!     kind = "column"
//!     table = "users"
//!     column = "email_lower"
//!     type = "TEXT"
//!     value = "lower(email)"
//! "#;
//!
//! /// Returns when every user has an `email_lower`. Call it again after a crash: it continues.
//! fn migrate(db: &Path) -> Result<(), Box<dyn Error>> {
//!     let migration = Migration::parse(EMAIL_LOWER, Path::new("users-email-lower.toml"))?;
//!     let report = engine::run(db, &migration, &RunOptions::default(), &Quiet)?;
//!     match report.outcome {
//!         Outcome::Complete => Ok(()),
//!         // A signal, `dotfill stop`, or a limit that the options set.
//!         _ => Err(report.reason.unwrap_or_default().into()),
//!     }
//! }
//!
//! # fn main() -> Result<(), Box<dyn Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let db = &folder.path().join("app.db");
//! # rusqlite::Connection::open(db)?.execute_batch(
//! #     "CREATE TABLE users(id INTEGER PRIMARY KEY, email TEXT);
//! #      INSERT INTO users(email) VALUES ('Ann@example.com')",
//! # )?;
//! migrate(db)?;
//!
//! let app = rusqlite::Connection::open(db)?;
//! let email: String = app.query_row("SELECT email_lower FROM users", [], |row| row.get(0))?;
//! assert_eq!(email, "ann@example.com");
//! # Ok(())
//! # }
//! ```

#[macro_use]
mod words;

pub mod admit;
pub mod cli;
mod cluster;
mod compare;
mod compat;
mod crdt;
pub mod db;
pub mod demo;
pub mod digest;
pub mod engine;
pub mod ensure;
mod epoch;
mod error;
mod files;
mod fleet;
pub mod guide;
pub mod input;
mod kind;
pub mod migration;
pub mod monitor;
mod pipeline;
pub mod plan;
mod replicas;
pub mod segment;
pub mod state;
mod threads;
pub mod throttle;
mod watch;

pub use watch::{doctor, status};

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
