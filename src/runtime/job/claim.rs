//! The lease as a job claims it: what comes into being with it, and what is said where somebody else
//! has it. The rules are in [`crate::job::state::lease`].

use rusqlite::Connection;

use super::options::RunOptions;
use crate::db::{DbError, SqliteVersion, application};
use crate::job::error::{Result, RunError};
use crate::job::known::check_same;
use crate::job::state::lease::{Attempt, Claim, Holder, Lease, acquire, take, take_over};
use crate::job::state::{self, ChangeRow, MigrationRow, Part, Phase, percent};
use crate::job::throttle::Clock;
use crate::migration::Migration;

/// How a job comes by its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claiming {
    /// It finds out within a lease period whether the holder works.
    SilenceTimer,
    /// It takes a lease that is free, or whose holder was seen to stand still: with this token, at
    /// this heartbeat.
    Now(Option<(i64, i64)>),
}

impl Claiming {
    /// Waits to see whether the holder is running, unless the options forbid waiting.
    pub fn of(options: &RunOptions) -> Self {
        if options.no_wait { Self::Now(None) } else { Self::SilenceTimer }
    }
}

/// Takes the lease for a job that begins a new migration in phase `begins`, or finds out who has it.
/// Records `sqlite` as the application's version.
pub(crate) fn lease(
    conn: &mut Connection,
    migration: &Migration,
    (begins, claiming, sqlite): (Phase, Claiming, Option<SqliteVersion>),
    options: &RunOptions,
    clock: &dyn Clock,
) -> Result<Lease> {
    let id = migration.id.as_str();
    // Whoever holds the lease has the newest tables, and its migration recorded.
    let begin = |conn: &Connection| {
        check_expected(conn, id, options)?;
        let sets = migration.has_sets().then_some(Part::Sets);
        state::create_parts(conn, &[&[Part::Job, Part::Deltas], sets.as_slice()].concat())?;
        application::record(conn, sqlite)?;
        options.sql.engine.request.iter().try_for_each(|request| request.save(conn, id))?;
        match MigrationRow::read(conn, id)? {
            Some(known) => check_same(&known, migration),
            None => Ok(MigrationRow::insert(conn, id, &migration.digest, &migration.text, begins)?),
        }
    };
    let mut claim = Claim::new(id, options.lease);
    let attempt = match claiming {
        Claiming::SilenceTimer => acquire(conn, claim, clock, &options.cancel, &begin)?,
        Claiming::Now(expired) => {
            claim.expired = expired;
            match held_by(conn, id)? {
                // Without waiting for the lock that the holder takes again and again.
                Some(holder) if expired != Some((holder.token, holder.heartbeat)) => {
                    Attempt::Held(holder)
                }
                // A holder that was stopped inside a transaction keeps the lock that taking over needs.
                Some(holder) => match take_over(conn, claim, clock, &options.cancel, &begin) {
                    Err(RunError::Db(DbError::Busy { .. })) => Attempt::Held(holder),
                    other => other?,
                },
                None => take(conn, claim, &options.cancel, &begin)?,
            }
        }
    };
    match attempt {
        Attempt::Taken(lease) => Ok(lease),
        Attempt::Held(holder) => Err(held(conn, id, &holder)?),
    }
}

/// Fails if another process has changed the migration since the caller decided what to do with it.
pub fn check_expected(conn: &Connection, id: &str, options: &RunOptions) -> Result<()> {
    match &options.sql.engine.expected {
        Some(seen) if seen.is_outdated(conn, id)? => Err(RunError::Replaced),
        _ => Ok(()),
    }
}

/// Who has the lease and may live.
pub fn held_by(conn: &Connection, id: &str) -> Result<Option<Holder>, DbError> {
    let holder = if state::exists(conn)? { Holder::read(conn, id)? } else { None };
    Ok(holder.filter(|holder| !holder.is_free()))
}

/// Says that somebody else has the lease.
pub fn held(conn: &Connection, id: &str, holder: &Holder) -> Result<RunError, DbError> {
    let process = holder.process.as_ref();
    Ok(RunError::Held {
        migration: id.to_owned(),
        owner: holder.owner().unwrap_or_default(),
        host: process.map_or_default(|process| process.host.clone()),
        pid: process.map_or(0, |process| process.pid),
        percent: percent(&ChangeRow::of(conn, id)?),
    })
}
