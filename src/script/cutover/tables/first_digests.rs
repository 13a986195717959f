//! Keeps the digests of some sources as they were before the first row was copied.
//!
//! No second computation can confirm a value that differs each time, such as a random one. So the sources of such a copy
//! are [watched](super::unlogged) from the beginning, and the baseline of that watch must outlast the process.
//!
//! # Format
//! The rows of the table `digests` are the pieces of a file of [`write_digests`], in the order of their rowids. An empty
//! piece ends the file. Without it, the table counts as missing.

use std::fs::File;
use std::io::{Read, Write};

use rusqlite::Connection;

use crate::cutover::pace;
use crate::cutover::slice::SliceRunner;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::error::Result;
use crate::job::{Job, btree};
use crate::runner::unlogged::{LoggedTable, Start, write_digests};

const WHAT: &str = "keep the digests of the rows";
const PIECE_BYTES: u64 = 16 << 10;

/// The start of a watch of `sources` whose baseline is in the table `name`. If that is missing, this first stores it.
pub(super) fn load_or_store(
    job: &mut Job<'_>,
    slices: &SliceRunner<'_>,
    name: &str,
    sources: &[LoggedTable],
) -> Result<Start> {
    let is_complete = format!(
        "SELECT 1 FROM (SELECT piece FROM {name} ORDER BY rowid DESC LIMIT 1) WHERE piece = x''"
    );
    let start = Start::new(job, slices.equipment, 0)?;
    if db::has_table(job.conn(), name)? && job.conn().has(WHAT, &is_complete, [])? {
        let load = |conn: &Connection| Ok(load(conn, name)?);
        return Ok(
            start.since(pace::read_long(job, |limit| slices.read_within(limit, load))?, false)
        );
    }
    let file = pace::read_long(job, |limit| {
        slices.read_within(limit, |conn| write_digests(conn, sources, &limit.leave))
    })?;
    store(job, name, &file)?;
    Ok(start.since(file, true))
}

fn failed(error: std::io::Error) -> DbError {
    DbError::io(&db::scratch::folder(), "use a temporary file there")(error)
}

fn load(conn: &Connection, name: &str) -> Result<File, DbError> {
    let mut file = tempfile::tempfile_in(db::scratch::folder()).map_err(failed)?;
    let (sql, mut written) = (format!("SELECT piece FROM {name} ORDER BY rowid"), Ok(()));
    db::each_row(conn, (WHAT, &sql), [], &mut |row| {
        written = file.write_all(row.get_ref(0)?.as_blob()?);
        Ok(written.is_ok())
    })?;
    written.map(|()| file).map_err(failed)
}

fn store(job: &mut Job<'_>, name: &str, file: &File) -> Result<()> {
    btree::drop_table(job, name)?;
    let (create, insert) = (
        format!("CREATE TABLE IF NOT EXISTS {name} (piece)"),
        format!("INSERT INTO {name} VALUES (?1)"),
    );
    let mut has_more = true;
    while has_more {
        has_more = btree::transact(job, |conn, budget| {
            conn.execute_batch(&create).doing(WHAT)?;
            loop {
                let mut piece = Vec::new();
                file.take(PIECE_BYTES).read_to_end(&mut piece).map_err(failed)?;
                conn.run(WHAT, &insert, [&piece])?;
                if piece.is_empty() || !budget.spend(0, PIECE_BYTES) {
                    return Ok(!piece.is_empty());
                }
            }
        })?;
    }
    Ok(())
}
