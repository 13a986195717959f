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
pub mod db;
pub mod delta;
pub mod demo;
pub mod doctor;
pub mod engine;
pub mod ensure;
mod epoch;
mod error;
mod files;
mod fleet;
pub mod guide;
pub mod input;
pub mod layout;
mod lease;
pub mod migration;
pub mod monitor;
pub mod plan;
pub mod scan;
pub mod split;
pub mod state;
pub mod status;
mod threads;
pub mod throttle;
pub mod transform;
pub mod verify;
pub mod write;
