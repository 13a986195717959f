//! Runs the statements that check or maintain the database and change no row. They need not be part of the file's
//! transaction, so each runs after it, with as short a lock as it allows.

use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::statement::failure;
use super::{Locked, long};
use crate::analyse::rehearse::{Step, place, run_to_end};
use crate::analyse::settings;
use crate::db::free_space::{NEGLIGIBLE_BYTES, in_mib};
use crate::db::locks::LockWatch;
use crate::db::quote::{ident, shown};
use crate::db::{self, DbError, Doing, Sql};
use crate::job::deadline::{self, Timer};
use crate::job::diagnosis::{Class, Diagnosis, Effect, Kind};
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::session::without_waiting;
use crate::job::trial::with_margin;
use crate::locked;
use crate::migration::Migration;
use crate::migration::script::Upkeep;
use crate::reversible::keeping_statistics;
use crate::runner::Runner;
use crate::runner::log::kept::KEPT;
use crate::runner::reading::Reading;
use crate::statement::history;

/// The pages that one transaction of `incremental_vacuum` frees.
const PAGES_PER_STEP: u64 = 128;

/// How long `VACUUM` waits for the write lock.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(30);

const WHAT: &str = "run a statement";

/// Runs those of `steps` that are [`Step::upkeep`], in order. One that is the ledger's next statement is recorded as
/// done; the caller has recorded those that stand before other statements.
pub(crate) fn run(runner: &mut Runner<'_, '_>, steps: &[Step]) -> Result<()> {
    for step in steps {
        let Some(upkeep) = step.upkeep() else { continue };
        runner.route(false)?;
        runner.job.turn()?;
        give_up_undo_data(runner)?;
        let is_postponed = step.position < runner.ledger.done.len();
        let warning = match run_one(runner, step, upkeep) {
            // A later statement of the file has renamed or dropped what it names.
            Err(RunError::Db(error)) if is_postponed && is_missing(&error) => match upkeep {
                Upkeep::CheckForeignKeys => check_foreign_keys(runner, "PRAGMA foreign_key_check"),
                Upkeep::CheckIntegrity => check_integrity(runner, "PRAGMA quick_check"),
                _ => Ok(None),
            },
            done => done,
        };
        if let Some(warning) =
            warning.map_err(|error| failure(runner.job.migration, step, error))?
        {
            let at = place(runner.job.migration, &step.statement);
            runner.job.monitor.warn(&format!("{at}: {warning}"));
        }
        if step.position == runner.ledger.done.len() {
            runner.transact(|_, ledger| {
                ledger.done.push(step.statement.digest.clone());
                Ok(())
            })?;
        }
    }
    Ok(())
}

/// Frees the undo data of a file that closes, once only its maintenance is left. A `VACUUM` would copy that data.
fn give_up_undo_data(runner: &mut Runner<'_, '_>) -> Result<()> {
    let (migration, options, ledger) = (runner.job.migration, runner.job.options, &runner.ledger);
    if !ledger.settings.closes || ledger.done.is_empty() || !ledger.has_only_maintenance(migration)
    {
        return Ok(());
    }
    if ledger.settings.keeps_undo {
        runner.transact(|conn, ledger| {
            (ledger.settings.keeps_undo, ledger.verified) = (false, 0);
            history::complete(conn, migration, options)
        })?;
    }
    runner.delete_in_batches(&runner.ledger.table("undo"), &format!("position <> {KEPT}"))
}

fn is_missing(error: &DbError) -> bool {
    let DbError::Sql { source, .. } = error else { return false };
    let message = db::expr::plain(source);
    message.starts_with("no such table") || message.starts_with("unable to identify")
}

/// Returns what the user should know about the result.
fn run_one(runner: &mut Runner<'_, '_>, step: &Step, upkeep: &Upkeep) -> Result<Option<String>> {
    match upkeep {
        Upkeep::CheckForeignKeys => check_foreign_keys(runner, &step.sql),
        Upkeep::CheckIntegrity => check_integrity(runner, &step.sql),
        Upkeep::Optimize | Upkeep::Analyze | Upkeep::Reindex => {
            run_locked(runner, step).map(|()| None)
        }
        Upkeep::MergeSearchIndex(table) => {
            super::search_merge::run(runner, step, table).map(|()| None)
        }
        Upkeep::FreePages(pages) => {
            free_pages(runner, *pages).and_then(|()| why_file_stays_large(runner))
        }
        Upkeep::Vacuum => vacuum(runner, step).and_then(|()| why_file_stays_large(runner)),
        Upkeep::Checkpoint => {
            runner.job.pace.wal.checkpointer().stop()?;
            // The other modes block writers, so they get only what a passive checkpoint leaves.
            let conn = runner.job.conn();
            run_to_end(conn, "PRAGMA wal_checkpoint(PASSIVE)").doing(WHAT)?;
            without_waiting(|| run_to_end(conn, &step.sql)).doing(WHAT)?;
            Ok(None)
        }
        Upkeep::AutoVacuum(mode) => {
            let now: u8 = runner.job.conn().setting("auto_vacuum")?;
            if now != *mode && now != 0 && *mode != 0 {
                runner.transact(|conn, _| Ok(run_to_end(conn, &step.sql).doing(WHAT)?))?;
            }
            Ok(None)
        }
        Upkeep::Keeps(..) | Upkeep::Unknown(_) => Ok(why_ignored(runner.job.conn(), upkeep)?),
    }
}

/// Why a pragma has no effect, if it would have one in `sqlite3` or looks like a mistake.
pub(crate) fn why_ignored(conn: &Connection, upkeep: &Upkeep) -> Result<Option<String>, DbError> {
    Ok(match upkeep {
        Upkeep::Unknown(name) => {
            Some(format!("SQLite has no PRAGMA {}, and ignores it", shown(name)))
        }
        Upkeep::Keeps(name, value) => {
            let now = match *name {
                "journal_mode" => "wal".to_owned(),
                _ => conn.setting::<u64>(name)?.to_string(),
            };
            (now != *value).then(|| {
                format!("{name} stays {now}: changing it needs the only connection to the database")
            })
        }
        _ => None,
    })
}

/// As in `SQLite`, a violation is reported and stops nothing.
fn check_foreign_keys(runner: &mut Runner<'_, '_>, sql: &str) -> Result<Option<String>> {
    Reading::new(runner).long_snapshot(runner, |conn| {
        Ok(conn.first("check foreign keys", sql, [], |row| {
            let (child, parent): (String, String) = (row.get(0)?, row.get(2)?);
            let (child, parent) = (ident(&child), ident(&parent));
            Ok(format!("rows of {child} refer to rows of {parent} that do not exist"))
        })?)
    })
}

fn check_integrity(runner: &mut Runner<'_, '_>, sql: &str) -> Result<Option<String>> {
    let first: String = Reading::new(runner)
        .long_snapshot(runner, |conn| Ok(conn.value("check the database", sql, [])?))?;
    Ok((first != "ok").then(|| format!("the check reports: {}", shown(&first))))
}

/// Runs a statement that has no online way in a transaction of its own.
fn run_locked(runner: &mut Runner<'_, '_>, step: &Step) -> Result<()> {
    let state = if step.position < runner.ledger.done.len() {
        "the file's changes have taken effect, and this statement now needs a file of its own"
    } else {
        "the statements before it are done"
    };
    long::run(runner, std::slice::from_ref(step), Effect::Other(state), &mut |runner, limit| {
        let (timer, cancel) = (Timer::new(limit, &runner.job.db), &runner.job.options.cancel);
        let done = runner.transact(|conn, ledger| {
            timer.run(conn, cancel, || {
                Ok(keeping_statistics(conn, ledger, || maintain(conn, step))?)
            })
        });
        if done.is_err() && timer.has_run_out() {
            settings::restore(runner.job.conn(), &step.statement)?;
            return Ok(Locked::TooLong);
        }
        let done = done?;
        runner.job.pace.note_lock(done.hold);
        if limit.is_lenient() {
            locked::warn_of_overrun(runner, step, done.hold);
        }
        runner.job.pace.after_commit(done, None);
        Ok(Locked::Done)
    })
}

fn maintain(conn: &Connection, step: &Step) -> Result<(), DbError> {
    settings::with(conn, &step.statement, || run_to_end(conn, &step.sql).doing(WHAT))?;
    // dotfill's tables change in size too much for statistics to help.
    db::statistics::delete(conn, "tbl GLOB ?1", "_dotfill*")
}

/// The name of a statement of maintenance that blocks writers for a time that grows with the database.
pub(crate) fn blocking_name(step: &Step) -> Option<&'static str> {
    match step.upkeep()? {
        Upkeep::Vacuum => Some("VACUUM"),
        Upkeep::Reindex => Some("REINDEX"),
        Upkeep::Analyze if !step.statement.settings.is_on("analysis_limit") => Some("ANALYZE"),
        _ => None,
    }
}

/// `PRAGMA incremental_vacuum`, in short transactions.
fn free_pages(runner: &mut Runner<'_, '_>, pages: Option<u64>) -> Result<()> {
    let conn = runner.job.conn();
    if conn.setting::<u8>("auto_vacuum")? == 0 {
        return Ok(());
    }
    let mut left = conn.setting::<u64>("freelist_count")?.min(pages.unwrap_or(u64::MAX));
    while left > 0 {
        let sql = format!("PRAGMA incremental_vacuum({})", left.min(PAGES_PER_STEP));
        runner.commit(None, |conn, _| Ok(run_to_end(conn, &sql).doing(WHAT)?))?;
        left = left.saturating_sub(PAGES_PER_STEP);
    }
    Ok(())
}

/// Warns that old values, which are deleted only later, keep a file from shrinking.
fn why_file_stays_large(runner: &Runner<'_, '_>) -> Result<Option<String>> {
    let (conn, ledger) = (runner.job.conn(), &runner.ledger);
    let kept = ledger.summarise_log(conn)?.1;
    let matters =
        ledger.settings.keeps_undo && kept >= (db::used_bytes(conn)? / 10).max(NEGLIGIBLE_BYTES);
    Ok(matters.then(|| format!(
        "{} of old values for a rollback still occupy the file; pass --no-undo to keep none, or \
         --shrink when you close the migration", in_mib(kept))))
}

/// Refuses a `VACUUM` that is expected to block writers for longer than they may be blocked.
pub(crate) fn check(
    conn: &Connection,
    migration: &Migration,
    steps: &[Step],
    options: &RunOptions,
) -> Result<()> {
    let Some(at) = steps.iter().position(|step| step.upkeep() == Some(&Upkeep::Vacuum)) else {
        return Ok(());
    };
    let needed = locked::estimate::vacuum(conn)?;
    let is_alone = || !LockWatch::new(conn.path().unwrap_or_default().as_ref()).is_in_use();
    if needed <= options.sql.effective_max_lock() || options.sql.max_lock.is_none() && is_alone() {
        return Ok(());
    }
    Err(vacuum_needs(Class::Migration, migration, &steps[at], needed).into())
}

/// What can replace the `VACUUM` of `step`: a clause that follows the advice to allow its lock.
pub(crate) fn vacuum_alternative(step: &Step) -> &'static str {
    if step.statement.settings.auto_vacuum.is_some() {
        "since only VACUUM can turn auto_vacuum on or off"
    } else {
        "or remove the statement and pass --shrink --pack, which returns the space online"
    }
}

fn vacuum_needs(class: Class, migration: &Migration, step: &Step, time: Duration) -> Diagnosis {
    let cause = "VACUUM has no online way, and blocks writers for longer than is allowed";
    let remedy = format!(
        "pass --max-lock={} if they can wait that long, {}",
        with_margin(time),
        vacuum_alternative(step)
    );
    class.diagnose(place(migration, &step.statement), cause, remedy).of_kind(Kind::Lock)
}

/// Also returns whether the time has run out.
fn try_vacuum(runner: &Runner<'_, '_>, sql: &str) -> (Result<(), DbError>, bool) {
    let (conn, options) = (runner.job.conn(), runner.job.options);
    let limit = long::limit_of_file(runner);
    let (timer, mut done) = (Timer::new(limit, &runner.job.db), Ok(()));
    // VACUUM commits by itself, so one that ends late has still succeeded.
    let _ = timer.run(conn, &options.cancel, || {
        done = without_waiting(|| conn.execute_batch(sql).doing(WHAT));
        Ok(())
    });
    (done, timer.has_run_out())
}

fn vacuum(runner: &mut Runner<'_, '_>, step: &Step) -> Result<()> {
    let (conn, limit) = (runner.job.conn(), runner.job.options.sql.effective_max_lock());
    if let Some(mode) = step.statement.settings.auto_vacuum {
        conn.pragma_update(None, "auto_vacuum", mode).doing(WHAT)?;
    }
    let (cancel, began) = (&runner.job.options.cancel, Instant::now());
    let (done, is_late, held) = loop {
        let tried = Instant::now();
        let (done, is_late) = try_vacuum(runner, &step.sql);
        let gives_up = deadline::is_cancelled(cancel) || began.elapsed() > LOCK_WAIT_MAX;
        if gives_up || !done.as_ref().is_err_and(DbError::is_busy) {
            break (done, is_late, tried.elapsed());
        }
        std::thread::sleep(Duration::from_millis(1));
    };
    if done.is_err() && is_late {
        let needed = locked::estimate::vacuum(conn)?.max(limit * 2);
        let mut blocked = vacuum_needs(Class::Blocked, runner.job.migration, step, needed);
        blocked.facts.push("the statements before it are done");
        return Err(blocked.into());
    }
    done?;
    runner.job.pace.note_lock(held);
    Ok(runner.job.session.accept_schema()?)
}
