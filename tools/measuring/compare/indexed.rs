//! The parts that use a table with a random text key and three more indexes.

pub mod application;
pub mod back;
pub mod beside;
mod cache;
pub mod jobs;
mod process;
pub mod shrink;

use std::path::PathBuf;

use crate::failed::Outcome;
use crate::options::{Options, Plain};
use crate::{fixture, sqlite};

/// The database with the table, which is created once.
fn events(options: &Options) -> Outcome<PathBuf> {
    let name = format!("events-{}-{}.db", options.rows, options.page_size);
    fixture::kept(options.work.join(name), |path| {
        let conn = sqlite::connect(path, None)?;
        conn.pragma_update(None, "page_size", options.page_size)?;
        Ok(jobs::create(&conn, options.rows)?)
    })
}

/// Runs a file as a migration tool would: in one transaction, here with a cache of 64 MiB.
pub fn run_plainly(plain: &Plain) -> Outcome<()> {
    let (conn, sql) = (sqlite::connect(&plain.db, None)?, std::fs::read_to_string(&plain.file)?);
    conn.execute_batch(&format!("PRAGMA cache_size = -65536; BEGIN IMMEDIATE; {sql} COMMIT"))?;
    sqlite::close(conn, None)
}
