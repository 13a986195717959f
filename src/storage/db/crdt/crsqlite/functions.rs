//! What cr-sqlite's triggers need to find in our connection.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;

use crate::db::{DbError, Doing};

/// Registers stand-ins for the functions that cr-sqlite's triggers name: the sync bit is 2, so the
/// triggers do nothing (they test for 0, and merging sets 1), and what they would call fails. Also
/// registers our own function that numbers change records.
pub fn register(conn: &Connection) -> Result<(), DbError> {
    register_seq(conn)?;
    let what = "register cr-sqlite's functions";
    conn.create_scalar_function("crsql_internal_sync_bit", -1, FunctionFlags::SQLITE_UTF8, |_| {
        Ok(2_i64)
    })
    .doing(what)?;
    // Triggers on `crsql_site_id` keep a cache of the extension's own connection up to date with it.
    conn.create_scalar_function("crsql_update_site_id", 2, FunctionFlags::SQLITE_UTF8, |_| Ok(0))
        .doing(what)?;
    // The triggers of a closed column recognise a local write by it. This connection makes none.
    conn.create_scalar_function("crsql_get_seq", 0, FunctionFlags::SQLITE_UTF8, |_| Ok(0))
        .doing(what)?;
    for name in
        ["crsql_after_insert", "crsql_after_update", "crsql_after_delete", "crsql_db_version"]
    {
        conn.create_scalar_function(
            name,
            -1,
            FunctionFlags::SQLITE_UTF8,
            move |_| -> rusqlite::Result<i64> {
                Err(rusqlite::Error::UserFunctionError(
                    format!("{name} must not run in dotfill's connection").into(),
                ))
            },
        )
        .doing(what)?;
    }
    Ok(())
}

/// Registers `dotfill_seq(version)`: 0 for the first call with a version, then one more each time;
/// a call with a negative version starts over.
fn register_seq(conn: &Connection) -> Result<(), DbError> {
    let state = Mutex::new((-1_i64, 0_i64));
    conn.create_scalar_function("dotfill_seq", 1, FunctionFlags::SQLITE_UTF8, move |context| {
        let version: i64 = context.get(0)?;
        let mut state = state.lock();
        if state.0 != version {
            *state = (version, 0);
        }
        state.1 += 1;
        Ok(state.1 - 1)
    })
    .doing("register dotfill's functions")
}

/// Loads the real extension, and sets the sync bit to 2 on this connection. A name without a slash is
/// one of the working directory, as everywhere: the system's loader would look elsewhere.
pub fn load_extension(conn: &Connection, library: &Path) -> Result<(), DbError> {
    register_seq(conn)?;
    let what = format!("load the cr-sqlite extension {}", library.display());
    let found = library.canonicalize();
    let entry = Some("sqlite3_crsqlite_init");
    crate::db::load_extension(conn, found.as_deref().unwrap_or(library), entry).doing(&what)?;
    conn.query_row("SELECT crsql_internal_sync_bit(2)", [], |_| Ok(())).doing(what)
}

const SET_TIMESTAMP: &str = "SELECT crsql_set_ts(?1)";

/// Whether [`set_timestamp`] has an effect on this connection.
pub fn has_timestamps(conn: &Connection) -> bool {
    conn.prepare_cached(SET_TIMESTAMP).is_ok()
}

/// Gives the open transaction its timestamp, if the connection has an extension with
/// `crsql_set_ts`. cr-sqlite 0.18 refuses to write without one, and forgets it at each commit.
pub fn set_timestamp(conn: &Connection) -> Result<(), DbError> {
    // Compiling fails where the function does not exist.
    let Ok(mut call) = conn.prepare_cached(SET_TIMESTAMP) else { return Ok(()) };
    // As Corrosion writes it: seconds since 1970 in the upper 32 bits, and their fraction below.
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let fraction = (u64::from(now.subsec_nanos()) << 32) / 1_000_000_000;
    let timestamp = ((now.as_secs() << 32) | fraction).max(1);
    call.query_row([timestamp.to_string()], |_| Ok(())).doing("set cr-sqlite's timestamp")
}

/// Has the extension let go of its statements, as it asks for before its connection is closed.
pub fn finalize(conn: &Connection) -> Result<(), DbError> {
    conn.query_row("SELECT crsql_finalize()", [], |_| Ok(())).doing("close the cr-sqlite extension")
}
