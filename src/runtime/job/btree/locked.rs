//! Limits the lock of an index that `SQLite`'s plain statement builds.

use std::time::Duration;

use rusqlite::Connection;

use super::NewIndex;
use crate::connection::Equipment;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing};
use crate::job::Job;
use crate::job::deadline::{Limit, Timer};
use crate::job::error::{Result, RunError};
use crate::job::trial::{self, Trial};

const WHAT: &str = "time an index";

/// What `CREATE INDEX` takes for each row and for each byte of its table, about.
const NANOSECONDS_PER_ROW: u64 = 2000;
const NANOSECONDS_PER_BYTE: u64 = 2;

/// How long the statement of `index` would hold the lock, if its expressions are cheap.
pub fn estimate_statement(conn: &Connection, index: &NewIndex) -> Result<Duration, DbError> {
    let table = super::schema::Object::existing(conn, &index.table)?.name;
    let rows = db::count_rows(conn, &format!("main.{}", ident(&table)))?;
    let bytes = db::size::guessed(conn, &table)?;
    Ok(Duration::from_nanos(rows * NANOSECONDS_PER_ROW + bytes * NANOSECONDS_PER_BYTE))
}

/// Has `transact` build `index` by its statement, under the timer that it gets. The lock was announced by its `estimate`.
///
/// # Errors
/// [`RunError::Blocked`] with a `--max-lock` that suffices, if the time has run out.
pub fn limit_statement<'a, T>(
    job: &mut Job<'a>,
    index: &NewIndex,
    estimate: Duration,
    transact: impl FnOnce(&mut Job<'a>, &Timer) -> Result<T>,
) -> Result<T> {
    let timer = Timer::new(Limit::given_or_announced(job, estimate), &job.db);
    match transact(job, &timer) {
        Err(_) if timer.has_run_out() => Err(refuse_overrun(job, index, timer.limit())),
        done => done,
    }
}

fn refuse_overrun(job: &mut Job<'_>, index: &NewIndex, limit: Limit) -> RunError {
    let equipment = Equipment { functions: job.options.functions.clone(), ..Equipment::default() };
    let define = &|live: &Connection, empty: &Connection| {
        equipment.equip(empty)?;
        let table = db::definition(live, "table", &index.table)?.unwrap_or_default();
        db::absent::imitate(empty, &table).doing(WHAT)
    };
    let run = &|conn: &Connection| conn.execute_batch(&index.sql).doing(WHAT);
    let max_lock = trial::sufficient(job, Some(Trial { define, run }), limit.time());
    // A cut-over builds an index under a name that the user does not know.
    let is_internal = index.name.starts_with("_dotfill");
    let named =
        if is_internal { "an index".to_owned() } else { format!("index {}", ident(&index.name)) };
    RunError::Blocked {
        at: format!("migration {}", job.id()),
        problem: format!(
            "building {named} in one transaction blocks other writers for over {} ms, and was rolled back; allow the pause with \
             --max-lock {max_lock}",
            limit.time().as_millis()
        ),
    }
}
