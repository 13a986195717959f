//! Opens the connections on which indexes are checked.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use rusqlite::Connection;

use crate::db::Doing;
use crate::db::crdt::reader;
use crate::function::Functions;
use crate::job::Job;
use crate::job::error::Result;
use crate::job::pool::share;
use crate::job::progress::listen;

/// Opens a connection with the user's extensions, whose statements end when `leave` is set.
pub(super) fn open_reader(job: &Job<'_>, leave: &Arc<AtomicBool>) -> Result<Connection> {
    connect(&job.db, &job.options.functions, leave)
}

/// Opens `count` of those. Each parses the schema, so threads share that.
pub(super) fn open_readers(
    job: &Job<'_>,
    count: usize,
    leave: &Arc<AtomicBool>,
) -> Result<Vec<Connection>> {
    let (db, functions, opened) = (&job.db, &job.options.functions, Mutex::new(Vec::new()));
    share(vec![(); count.div_ceil(2)], &vec![(); count], &|(), ()| {
        connect(db, functions, leave).map(|conn| opened.lock().push(conn))
    })?;
    Ok(opened.into_inner())
}

fn connect(db: &Path, functions: &Functions, leave: &Arc<AtomicBool>) -> Result<Connection> {
    let mut conn = reader(db)?;
    functions.load_extensions(&conn)?;
    conn.execute_batch("PRAGMA cell_size_check = ON").doing("configure the connection")?;
    listen(&mut conn, Some(leave))?;
    Ok(conn)
}
