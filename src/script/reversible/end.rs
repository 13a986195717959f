//! Ends a rollback or a way back, and says what a file keeps.

use rusqlite::Connection;
use serde::Serialize;

use super::Names;
use super::follow::Stop;
use super::prepare::{in_batches, runner};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::error::Result;
use crate::job::report::Cleared;
use crate::job::{Job, btree, track};
use crate::runner::Runner;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::note::Note;

const WHAT: &str = "remove the tables of a rollback";

/// What a reversible file keeps for its rollback.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct WayBackStatus {
    /// The tables whose former rows it keeps.
    pub former_tables: Vec<String>,
    /// The tables whose writes it records.
    pub logged_tables: Vec<String>,
    /// The rows that the application has inserted, updated or deleted there since the switch.
    pub writes_logged: u64,
    /// Whether a rollback has begun, and has not switched yet.
    pub is_rolling_back: bool,
}

impl std::fmt::Display for WayBackStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let names = |tables: &[String]| db::quote::shown(&tables.join(", "));
        if !self.former_tables.is_empty() {
            write!(f, "the former rows of {}, and ", names(&self.former_tables))?;
        }
        let writes = if self.writes_logged == 1 { "write" } else { "writes" };
        write!(f, "a log of {} {writes} since the switch", self.writes_logged)?;
        f.write_str(if self.is_rolling_back { "; its rollback has begun" } else { "" })
    }
}

impl WayBackStatus {
    pub(crate) fn read(conn: &Connection, ledger: &Ledger) -> Result<Option<Self>, DbError> {
        let is_over =
            |kept: &&super::Kept| kept.rollback.as_ref().is_some_and(|one| one.has_switched);
        let Some(kept) = ledger.undo.way_back.as_ref().filter(|kept| !is_over(kept)) else {
            return Ok(None);
        };
        Ok(Some(Self {
            former_tables: kept
                .tables
                .iter()
                .filter(|one| one.rows.is_some())
                .map(|one| one.name.to_string())
                .collect(),
            logged_tables: kept.logged.iter().map(ToString::to_string).collect(),
            writes_logged: count_writes(conn, ledger)?,
            is_rolling_back: kept.rollback.is_some(),
        }))
    }
}

/// The entries of all logs of a file.
pub(super) fn count_writes(conn: &Connection, ledger: &Ledger) -> Result<u64, DbError> {
    let (logs, mut writes) = (ledger.undo.way_back.as_ref().map_or(0, |kept| kept.logged.len()), 0);
    for log in (0..logs).map(|at| Names(ledger.n).kept(&format!("log{at}"))) {
        if db::has_table(conn, &log)? {
            let sql = format!("SELECT coalesce(max(rowid), 0) FROM {log}");
            writes += conn.value::<u64>("count writes", &sql, [])?;
        }
    }
    Ok(writes)
}

fn work_tables(conn: &Connection, names: Names) -> Result<Vec<String>, DbError> {
    Objects::tables(conn).prefixed(&names.work("")).names()
}

/// Removes the triggers and tables of a rollback, and its record unless it has switched.
pub(super) fn drop_work(runner: &mut Runner<'_, '_>) -> Result<()> {
    let names = Names(runner.ledger.n);
    runner.transact(|conn, ledger| {
        ledger
            .undo
            .way_back
            .iter_mut()
            .for_each(|kept| _ = kept.rollback.take_if(|one| !one.has_switched));
        Ok(track::drop_all(conn, &names.trigger("follow_"))?)
    })?;
    if let Some(kept) = runner.ledger.undo.way_back.clone().filter(|kept| kept.rollback.is_none()) {
        super::patch::revert(runner, &kept)?;
    }
    work_tables(runner.job.conn(), names)?
        .iter()
        .try_for_each(|name| btree::drop_table(runner.job, name))
}

/// Puts the noted rows from `least` on into the list of left rows, in place of those of an earlier rollback.
fn list_stops(runner: &mut Runner<'_, '_>, least: Stop) -> Result<()> {
    let stops = Names(runner.ledger.n).work("stops");
    if !db::has_table(runner.job.conn(), &stops)? {
        return Ok(());
    }
    let ledger = runner.ledger.clone();
    in_batches(runner, &mut |conn, rows| {
        Ok(ledger.forget_some_notes(conn, &[Note::Stays], rows)?)
    })?;
    let last: u64 = runner.job.conn().value(
        WHAT,
        &format!("SELECT coalesce(max(rowid), 0) FROM {stops}"),
        [],
    )?;
    let select = format!(
        "SELECT {}, table_name, key, reason, 1 FROM {stops} \
         WHERE rowid > ?1 AND rowid <= ?1 + ?2 AND +kind >= {}",
        Note::Stays,
        least as u8
    );
    let mut done = 0;
    in_batches(runner, &mut |conn, rows| {
        let rows = rows.min(last - done);
        if conn.has(WHAT, &select, (done, rows))? {
            let notes = ledger.create_notes_table(conn)?;
            conn.run(WHAT, &format!("INSERT OR IGNORE INTO {notes} {select}"), (done, rows))?;
        }
        done += rows;
        Ok(rows)
    })
}

/// Gives up a rollback that has not switched, and lists the rows that have stopped it. The way back stays.
pub fn abandon(job: &mut Job<'_>) -> Result<()> {
    runner(job)?.retry_on_schema_change(|runner| {
        list_stops(runner, Stop::Cell)?;
        drop_work(runner)
    })
}

/// After the switch back: lists the writes that were lost, says the rest in `cleared`, and gives the way back up.
pub(crate) fn finish(runner: &mut Runner<'_, '_>, cleared: &mut Cleared) -> Result<()> {
    if let Some(rollback) =
        runner.ledger.undo.way_back.as_ref().and_then(|kept| kept.rollback.as_ref())
    {
        (cleared.removed, cleared.kept) = (rollback.rows, rollback.notes.clone());
    }
    list_stops(runner, Stop::Dropped)?;
    release(runner)
}

/// Stops recording writes and gives the way back up. The cut-over then removes the former rows and the logs.
pub(crate) fn release(runner: &mut Runner<'_, '_>) -> Result<()> {
    if runner.ledger.undo.way_back.is_some() {
        drop_work(runner)?;
        runner.transact(|conn, ledger| {
            ledger.undo.way_back = None;
            Ok(track::drop_all(conn, &Names(ledger.n).trigger(""))?)
        })?;
    }
    Ok(())
}

/// Drops the triggers and the tables of a rollback at once, inside the caller's transaction.
pub(crate) fn forget(conn: &Connection, ledger: &Ledger) -> Result<(), DbError> {
    let names = Names(ledger.n);
    track::drop_all(conn, &names.trigger(""))?;
    work_tables(conn, names)?
        .iter()
        .try_for_each(|name| conn.execute_batch(&format!("DROP TABLE {name}")))
        .doing(WHAT)
}
