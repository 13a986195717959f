//! Limits the lock of an index that `SQLite`'s plain statement builds.

use std::time::Duration;

use rusqlite::Connection;

use super::NewIndex;
use crate::connection::Equipment;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing};
use crate::job::Job;
use crate::job::deadline::{Timer, limit_lock};
use crate::job::error::Result;
use crate::job::trial::{self, Trial};

const WHAT: &str = "time an index";

/// About how many seconds `CREATE INDEX` holds the lock for a table of this size, if its expressions are cheap.
pub fn statement_seconds(rows: f64, bytes: f64) -> f64 {
    rows * 2.2e-6 + bytes * 1e-9
}

/// The same for the table of `index`.
#[expect(clippy::cast_precision_loss, reason = "an estimate")]
pub fn estimate_statement(conn: &Connection, index: &NewIndex) -> Result<Duration, DbError> {
    let table = super::schema::Object::existing(conn, &index.table)?.name;
    let rows = db::count_rows(conn, &format!("main.{}", ident(&table)))?;
    let bytes = db::size::guessed(conn, &table)?;
    Ok(Duration::from_secs_f64(statement_seconds(rows as f64, bytes as f64)))
}

/// Has `transact` build `index` by its statement, within the [limit](limit_lock) of its `estimate`.
pub fn limit_statement<'a, T>(
    job: &mut Job<'a>,
    index: &NewIndex,
    estimate: Duration,
    transact: impl FnOnce(&mut Job<'a>, &Timer) -> Result<T>,
) -> Result<T> {
    // A cut-over builds an index under a name that the user does not know.
    let doing = if index.name.starts_with("_dotfill") {
        "building an index".to_owned()
    } else {
        format!("building index {}", ident(&index.name))
    };
    limit_lock(job, (&doing, estimate), transact, |job, known| find_max_lock(job, index, known))
}

fn find_max_lock(job: &mut Job<'_>, index: &NewIndex, known: Duration) -> String {
    let equipment = Equipment { functions: job.options.functions.clone(), ..Equipment::default() };
    let define = &|live: &Connection, empty: &Connection| {
        equipment.equip(empty)?;
        let table = db::definition(live, "table", &index.table)?.unwrap_or_default();
        db::absent::imitate(empty, &table).doing(WHAT)
    };
    let run = &|conn: &Connection| conn.execute_batch(&index.sql).doing(WHAT);
    trial::sufficient(job, Some(Trial { define, run }), known)
}
