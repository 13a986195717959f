//! `forget`: every trace of a migration that is over removed.

use std::path::Path;
use std::sync::atomic::Ordering;

use rusqlite::{Connection, TransactionBehavior};
use serde::Serialize;

use super::choice::{Call, engine_of};
use crate::db::cluster::wake_agent;
use crate::db::{self, Doing};
use crate::derived::kind::set::epoch::standing;
use crate::derived::pipeline::gone;
use crate::job::claim::{check_expected, held, held_by};
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::panics::caught;
use crate::job::session::connect;
use crate::job::state::lease::{Attempt, Claim, Fence, Lease, acquire};
use crate::job::state::{
    self, AppliedRow, ChangeRow, MigrationRow, Part, Phase, QuarantineFilter, QuarantineRow,
    ShippedRow,
};
use crate::job::throttle::SystemClock;
use crate::job::track;
use crate::migration::Migration;
use crate::replica::epoch;

/// As [`forget_with`], with the usual options.
///
/// # Errors
/// As [`forget_with`].
pub fn forget(db: &Path, id: &str) -> Result<ForgetReport> {
    forget_with(db, id, &RunOptions::default())
}

/// What forgetting left behind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ForgetReport {
    /// The migration.
    #[serde(skip)]
    pub migration: String,
    /// Triggers that stay, and refuse local writes of an old form that is no more.
    pub triggers_kept: Vec<String>,
    /// Tables of ours that stay because those triggers look at them.
    pub tables_kept: Vec<String>,
    /// Why the migration could not be closed or rolled back, if it was not over: what it has written
    /// stays, and was not verified.
    pub unverified: Option<String>,
}

/// Removes every trace of a migration that is closed, rolled back, fed by deltas, or has failed and
/// left nothing, or that can neither be run nor closed because its table or a column is gone; where
/// nothing of it waits in quarantine; and with the last one our tables themselves. Only `lease`,
/// `no_wait`, `cancel`, `crsqlite`, `agent` and `sql.anyway` of the options count.
///
/// # Errors
/// [`RunError::Held`] while another process is running, [`RunError::Refused`] while the migration is
/// open or unfinished, or has values that are not published; nothing was changed then.
pub fn forget_with(db: &Path, id: &str, options: &RunOptions) -> Result<ForgetReport> {
    forget_for(Purpose::End, db, id, options)
}

/// Why a migration is forgotten.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    End,
    /// It was rolled back, and several processes may be starting it again. None may forget the new run of another,
    /// or drop the shared tables that the others are reading.
    Restart,
    /// Its files are about to run in another grouping. The shared tables stay, as for a restart.
    Regroup,
}

pub(super) fn forget_for(
    purpose: Purpose,
    db: &Path,
    id: &str,
    options: &RunOptions,
) -> Result<ForgetReport> {
    caught("forgetting a migration", || {
        let mut conn = connect(db)?;
        if !state::exists(&conn)? {
            return Err(RunError::never_run(id, db));
        }
        let should_continue = || !options.cancel.load(Ordering::Relaxed);
        wake_agent(&conn, db, options.agent.as_deref(), &should_continue)?;
        db::marker::check_triggers(&conn)?;
        track::drop_broken(&conn)?;
        crate::job::earlier::sets::upgrade(&conn)?;
        let mut unfit = None;
        if matches!(check_forgettable(&conn, db, id, None), Err(RunError::Refused { .. })) {
            let text = MigrationRow::read_text(&conn, id)?;
            unfit = match Migration::parse(&text, Path::new(id)) {
                Ok(file) => engine_of(&file).why_only_forget(&mut conn, &file)?,
                // Another release has stored it.
                Err(_) => None,
            };
        }
        let unfit = unfit.as_deref();
        let forgettable = check_forgettable(&conn, db, id, unfit)
            .and_then(|()| super::publish::check_may_forget(&conn, id, options))
            .and_then(|()| crate::script::check_discardable(&conn, id, "forget", options));
        match (held_by(&conn, id)?, &forgettable) {
            (Some(holder), Err(RunError::Refused { .. })) => return Err(held(&conn, id, &holder)?),
            (Some(holder), _) if options.no_wait => return Err(held(&conn, id, &holder)?),
            _ => forgettable?,
        }
        let claim = Claim::new(id, options.lease);
        let clock = SystemClock::new();
        let begin = |conn: &Connection| {
            check_expected(conn, id, options)?;
            if purpose == Purpose::Restart && Phase::of(conn, id)? != Some(Phase::RolledBack) {
                return Err(RunError::Replaced);
            }
            crate::script::check_discardable(conn, id, "forget", options)?;
            check_forgettable(conn, db, id, unfit)
                .and_then(|()| Ok(state::create_parts(conn, &[Part::Job])?))
        };
        let lease = match acquire(&mut conn, claim, &clock, &options.cancel, &begin)? {
            Attempt::Taken(lease) => lease,
            Attempt::Held(holder) => return Err(held(&conn, id, &holder)?),
        };
        let done = release_claims(&conn, db, id, options)
            .and_then(|()| remove(&mut conn, (id, unfit), purpose, &lease, options));
        if done.is_err() {
            lease.release(&conn)?;
        }
        db::make_durable(db)?;
        done
    })
}

/// Forgets a SQL file whose first run was refused under its lease, unless that run has had an effect.
pub(super) fn forget_refused(&Call { db, migration, options, monitor }: &Call<'_>) {
    let id = migration.id.as_str();
    let is_unused = |conn: &Connection| -> Result<bool> {
        Ok(matches!(Phase::of(conn, id)?, Some(Phase::Filling | Phase::Failed))
            && held_by(conn, id)?.is_none()
            && crate::script::has_no_effect(conn, id)?)
    };
    let forget = || -> Result<()> {
        let sqlite_version = || db::application::version(&db::open(db, db::Access::Read)?);
        let (known, mut is_discarded) = (sqlite_version()?, false);
        super::history::write(db, options, |conn| {
            is_discarded = is_unused(conn)?;
            if is_discarded {
                super::history::discard(conn, id)?;
                MigrationRow::set_phase(conn, id, Phase::RolledBack, None)?;
            }
            Ok(())
        })?;
        if is_discarded {
            forget_with(db, id, options)?;
        }
        if let (Some(version), None) = (known, sqlite_version()?.or(options.sql.sqlite_version)) {
            monitor.warn(&format!(
                "the database's header no longer names the application's SQLite; pass \
                 --sqlite-version {version} to the next run"
            ));
        }
        Ok(())
    };
    if let Err(error) = forget() {
        monitor.warn(&format!("dotfill's tables stay until `rollback` and `forget`: {error}"));
    }
}

fn check_forgettable(conn: &Connection, db: &Path, id: &str, unfit: Option<&str>) -> Result<()> {
    let row = MigrationRow::read(conn, id)?.ok_or_else(|| RunError::never_run(id, db))?;
    let is_over = match row.phase {
        Phase::Closed | Phase::RolledBack | Phase::Applied => true,
        Phase::Failed => ChangeRow::of(conn, id)?.is_empty(),
        Phase::Filling | Phase::Following | Phase::Applying | Phase::RollingBack => false,
    };
    if unfit.is_some() {
        return refuse_waiting(conn, id);
    }
    if is_over {
        epoch::refuse_undecided(conn, id)?;
        return refuse_waiting(conn, id);
    }
    let is_sql = crate::migration::script::is_stored_sql(&row.text);
    let problem = match row.phase {
        Phase::Following if is_sql => "it is done, but not closed".to_owned(),
        phase if is_sql => return Err(crate::script::not_finished(conn, id, phase)?),
        Phase::Failed => "it has failed".to_owned(),
        phase => format!("it is {phase}"),
    };
    let remedy = format!(
        "`dotfill close {id} --db FILE` or `dotfill rollback {id} --db FILE` ends it first"
    );
    Err(RunError::refused(id, problem, remedy))
}

/// Lets other replicas run a SQL file again that this one has claimed.
fn release_claims(conn: &Connection, db: &Path, id: &str, options: &RunOptions) -> Result<()> {
    let text = MigrationRow::read_text(conn, id)?;
    // Another release may have stored it.
    let Ok(file) = Migration::parse(&text, Path::new(id)) else { return Ok(()) };
    Ok(crate::script::release_forgotten(conn, db, &file, options)?)
}

/// The forgetting transaction.
fn remove(
    conn: &mut Connection,
    (id, unfit): (&str, Option<&str>),
    purpose: Purpose,
    lease: &Lease,
    options: &RunOptions,
) -> Result<ForgetReport> {
    let what = "forget a migration";
    let tx = db::begin_unless(conn, TransactionBehavior::Immediate, what, &options.cancel)?;
    if lease.check(&tx, None)? == Fence::Replaced {
        return Err(RunError::Replaced);
    }
    if matches!(Phase::of(&tx, id)?, Some(Phase::Closed | Phase::RolledBack)) {
        // Little is left of it, and that may be its text.
        tx.pragma_update(None, "secure_delete", true).doing(what)?;
    }
    // Something may have been refused since the lease was taken.
    refuse_waiting(&tx, id)?;
    let changes = ChangeRow::of(&tx, id)?;
    let triggers_kept = standing(&tx, id)?;
    let text = MigrationRow::read_text(&tx, id)?;
    let migration = Migration::parse(&text, Path::new(id)).ok();
    for change in changes {
        // A framework's loop has these on the tables that it looks up.
        track::drop_all(&tx, &format!("_dotfill_{}_mark_", change.n))?;
        gone::remove(&tx, migration.as_ref(), &change)?;
    }
    crate::script::forget(&tx, id)?;
    AppliedRow::remove(&tx, id)?;
    state::forget_refusals(&tx, id)?;
    ShippedRow::remove(&tx, id)?;
    for (table, column) in [
        ("_dotfill_changes", "migration"),
        ("_dotfill_lease", "migration"),
        ("_dotfill_runner", "migration"),
        ("_dotfill_settings", "migration"),
        ("_dotfill_events", "migration"),
        ("_dotfill_samples", "migration"),
        ("_dotfill_migrations", "id"),
    ] {
        tx.execute(&format!("DELETE FROM {table} WHERE {column} = ?1"), [id]).doing(what)?;
    }
    if purpose == Purpose::End {
        drop_unused_tables(&tx)?;
    }
    let tables_kept = state::tables_in_use(&tx)?;
    tx.commit().doing(what)?;
    let unverified = unfit.map(str::to_owned);
    Ok(ForgetReport { migration: id.to_owned(), triggers_kept, tables_kept, unverified })
}

/// Drops the shared tables if no migration is left. The caller holds a write transaction.
pub(super) fn drop_unused_tables(conn: &Connection) -> Result<()> {
    if state::exists(conn)? && MigrationRow::all(conn)?.is_empty() {
        state::drop_all(conn)?;
    }
    Ok(state::tidy::drop_unneeded(conn)?)
}

/// Refuses to forget what was never decided: rows that wait in quarantine, buffered operations.
/// With the last migration, those of none go too.
fn refuse_waiting(conn: &Connection, id: &str) -> Result<()> {
    let migration = (MigrationRow::all(conn)?.len() > 1).then(|| id.to_owned());
    let buffered = state::buffered_operations(conn, migration.as_deref())?;
    let waiting = QuarantineRow::count(conn, &QuarantineFilter { migration, waiting_only: true })?;
    if waiting > 0 {
        return Err(RunError::refused(
            id,
            format!("{waiting} refused operations or writes are in quarantine"),
            "`dotfill quarantine export --db FILE` keeps a copy, `dotfill quarantine drop --all \
             --db FILE` discards them",
        ));
    }
    if buffered > 0 {
        return Err(RunError::refused(
            id,
            format!("{buffered} buffered operations are still waiting"),
            "`dotfill quarantine drop --buffered --db FILE` discards them",
        ));
    }
    Ok(())
}
