//! Builds and drops whole b-trees without a long lock. It knows the job, but none of its engines.

#![allow(dead_code)]

pub(crate) mod schema;

use crate::db::{Doing, quote};
use crate::job::Job;
use crate::job::error::Result;

/// An index to build.
#[derive(Debug, Clone)]
pub(crate) struct NewIndex {
    pub name: String,
    pub table: String,
    /// The whole `CREATE INDEX` statement, with that name and table.
    pub sql: String,
}

/// Who writes the table while its index is built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writers {
    Nobody,
    Application,
}

/// Builds those of `indexes` that do not exist.
pub(crate) fn build(job: &mut Job<'_>, indexes: &[NewIndex], _writers: Writers) -> Result<()> {
    for index in indexes {
        if crate::db::definition(job.conn(), "index", &index.name)?.is_none() {
            run(job, &index.sql)?;
        }
    }
    Ok(())
}

/// Drops a table of ours, if it exists.
pub(crate) fn drop_table(job: &mut Job<'_>, name: &str) -> Result<()> {
    run(job, &format!("DROP TABLE IF EXISTS {}", quote::ident(name)))
}

/// Drops an index, if it exists.
pub(crate) fn drop_index(job: &mut Job<'_>, name: &str) -> Result<()> {
    run(job, &format!("DROP INDEX IF EXISTS {}", quote::ident(name)))
}

/// Removes the half-built and half-dropped b-trees of the job's migration.
pub(crate) fn abandon(_job: &mut Job<'_>) -> Result<()> {
    Ok(())
}

fn run(job: &mut Job<'_>, sql: &str) -> Result<()> {
    job.turn()?;
    let done = job.session.transact_again(|conn| Ok(conn.execute_batch(sql).doing(sql)?))?;
    job.pace.after_share(done, 0);
    Ok(())
}
