//! One runner per migration and database, told apart by a fencing token.
//!
//! # Definitions
//! - The *lease* is a row of `_dotfill_lease`: owner, *token*, *heartbeat*. It is free where it has
//!   no owner. `_dotfill_runner` says more of the same owner; it counts only if its token is the
//!   same.
//! - The *token* is the number of an acquisition. It only ever grows. The first one of a row is
//!   drawn at random from 2^40, so that a runner of a migration that was forgotten and begun anew
//!   holds none of the new row's tokens. If the row has gone with its table ([`state::tidy`]), the
//!   next token lies at random above that of the recorded proof.
//! - The *heartbeat* counts the holder's write transactions, and a beat four times a period where
//!   it has none. After [`BEATS`] of these in a row the holder is *silent*: it says so by a period
//!   of [`SILENT`], and beats again when somebody asks. So who pauses or waits writes nothing.
//!
//! # The rule
//! *Every write transaction of a runner reads its token from the lease's row inside that
//! transaction, and commits only if it finds it.* `pipeline::session` is the one place that begins
//! them. Four writes are none of it: the acquisition itself (which compares the row with what was
//! seen), the release (one statement with the token in its condition), the question to a silent
//! holder (the same) and the copying of the WAL (which changes no content). `forget` takes the
//! lease like everybody else.
//!
//! Who is no runner takes no lease, and may work beside one: `admit`, which decides operations, and
//! `quarantine`, which settles what was refused. Each of their transactions reads all that it
//! depends on inside itself, and writes rows of its own (of operations and quarantine), or
//! publishes adds and removes as an application would. No checkpoint, mode or definition is theirs.
//!
//! # Why a replaced runner writes nothing
//! `SQLite` lets write transactions happen one after the other. Let runner A hold token k and let T
//! be the transaction of another one that sets the token to k + 1. A write transaction W of A
//! either commits before T begins, or begins after T has committed: the lock of the file decides,
//! not a clock. In the first case A still was the holder. In the second W reads a token above k,
//! because no transaction lowers it, and is rolled back. So whatever A wrote was committed before
//! T, and is what the next runner begins with; however long A was stopped, by SIGSTOP, a stalled
//! disk or a suspended machine, it cannot add to that. No clock is part of this argument. Clocks
//! only decide *when* a waiter tries T; to try too early costs a change of runners and nothing
//! else, because rows and checkpoint are committed together.
//!
//! A holder that has the write lock for long (an index, a large batch) cannot be replaced
//! meanwhile: T needs that lock. Its transaction has counted a heartbeat, so T finds a counter that
//! has moved. Where a third party holds the lock, nobody can beat: an acquisition that had to wait
//! for the lock does not take the lease, and its period starts again, but only once.
//!
//! Wall clocks are never read, let alone compared.

mod acquire;
mod expiry;
pub mod heartbeat;
mod owner;

use std::time::{Duration, Instant};

use rusqlite::{Connection, Transaction, TransactionBehavior};
use serde_json::json;

use super::ChangeRow;
use crate::db::{DbError, Doing, Sql};
use crate::job::state;

pub use acquire::{Attempt, Claim, acquire};
pub(crate) use acquire::{take, take_over};
pub use expiry::{Seen, SilenceTimer};
pub(crate) use owner::Owner;
pub use owner::this_host;

/// How long [`Lease::release`] waits for a lock: longer than an agent takes to apply a version of
/// the size that it can apply at all, shorter than an operator who has pressed Ctrl-C.
const RELEASE_PATIENCE: Duration = Duration::from_secs(3);

/// Beats in a row after which a holder that writes nothing is silent.
pub(crate) const BEATS: u32 = 8;
/// The period of a silent holder: longer than any that can be asked for.
pub const SILENT: Duration = Duration::from_hours(24);
/// How long a silent holder that is asked has to beat; it looks every two seconds.
const ANSWER: Duration = Duration::from_secs(10);

/// The kind of the event that says what was written under a token. There is one at most for a
/// token; their sum is what was written in all.
pub const ROWS_EVENT: &str = "lease";

/// Who holds a lease, as its row says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// `None` when the lease is free.
    pub process: Option<Owner>,
    /// The fencing token of the last acquisition.
    pub token: i64,
    /// Counts the holder's write transactions, and its beats between them.
    pub heartbeat: i64,
    /// Whether somebody asked the holder to stop; of a free lease: whether its last holder stopped
    /// for that reason.
    pub stop: bool,
    /// Why the holder pauses.
    pub throttle: Option<String>,
    /// The lease period that the holder keeps, if it said it.
    pub lease: Option<Duration>,
}

impl Holder {
    /// The row of a migration; `None` if nobody ever needed a lease.
    pub fn read(conn: &Connection, migration: &str) -> Result<Option<Self>, DbError> {
        let _snapshot = crate::db::ensure_snapshot(conn)?;
        if !state::knows_jobs(conn)? {
            return Ok(None);
        }
        let sql = "SELECT l.host, l.pid, l.token, l.heartbeat, l.stop, l.throttle, r.place, \
                   r.started, r.lease_ms FROM _dotfill_lease AS l LEFT JOIN _dotfill_runner AS r \
                   ON r.migration = l.migration AND r.token = l.token WHERE l.migration = ?1";
        conn.first("read the lease", sql, [migration], |row| {
            let (place, started) = (row.get(6)?, row.get(7)?);
            let process = match (row.get(0)?, row.get(1)?) {
                (Some(host), Some(pid)) => Some(Owner { host, pid, place, started }),
                _ => None,
            };
            Ok(Self {
                process,
                token: row.get(2)?,
                heartbeat: row.get(3)?,
                stop: row.get(4)?,
                throttle: row.get(5)?,
                lease: row.get::<_, Option<u64>>(8)?.map(Duration::from_millis),
            })
        })
    }

    /// `host:pid`, for people; `None` when the lease is free.
    pub fn owner(&self) -> Option<String> {
        self.process.as_ref().map(ToString::to_string)
    }

    /// Whether nobody has the lease, or nobody who lives.
    pub fn is_free(&self) -> bool {
        self.process.as_ref().is_none_or(Owner::is_dead)
    }

    /// Asks a holder that is silent to beat, so that it can be told from one that is gone. True if
    /// it was; the row has another period then.
    pub fn ask(&self, conn: &Connection, migration: &str) -> Result<bool, DbError> {
        let is_silent = self.lease == Some(SILENT);
        if is_silent {
            set_period(conn, migration, self.token, ANSWER)?;
        }
        Ok(is_silent)
    }
}

/// The state of a migration at one moment. Every transaction of a runner changes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sighting {
    migration: String,
    phase: Option<state::Phase>,
    token_and_heartbeat: Option<(i64, i64)>,
}

impl Sighting {
    pub fn read(conn: &Connection, migration: &str) -> Result<Self, DbError> {
        let holder = Holder::read(conn, migration)?;
        Ok(Self {
            migration: migration.to_owned(),
            phase: state::Phase::of(conn, migration)?,
            token_and_heartbeat: holder.map(|holder| (holder.token, holder.heartbeat)),
        })
    }

    /// Whether it is about `migration`, and that has changed since.
    pub fn is_outdated(&self, conn: &Connection, migration: &str) -> Result<bool, DbError> {
        Ok(self.migration == migration && *self != Self::read(conn, migration)?)
    }
}

/// A lease that we hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    migration: String,
    token: i64,
}

impl Fence {
    /// `stop` is that column of the lease's row, if the row has our token.
    pub(crate) fn of(stop: Option<bool>) -> Self {
        match stop {
            None => Self::Replaced,
            Some(true) => Self::StopRequested,
            Some(false) => Self::Ours,
        }
    }
}

impl Lease {
    pub(crate) fn token(&self) -> i64 {
        self.token
    }

    pub(crate) fn migration(&self) -> &str {
        &self.migration
    }

    /// Checks the token and counts a heartbeat. The caller is inside a write transaction, which must
    /// be rolled back if we were replaced.
    pub fn check(&self, conn: &Connection, throttle: Option<&str>) -> Result<Fence, DbError> {
        let sql = "UPDATE _dotfill_lease SET heartbeat = heartbeat + 1, throttle = ?3 \
                   WHERE migration = ?1 AND token = ?2 RETURNING stop";
        let row = (&self.migration, self.token, throttle);
        let stop = conn.first("check the fencing token", sql, row, |row| row.get(0))?;
        Ok(Fence::of(stop))
    }

    /// As [`Self::check`], without a write.
    pub(crate) fn fence(&self, conn: &Connection) -> Result<Fence, DbError> {
        let sql = "SELECT stop FROM _dotfill_lease WHERE migration = ?1 AND token = ?2";
        let row = (&self.migration, self.token);
        conn.first("check the fencing token", sql, row, |row| row.get(0)).map(Fence::of)
    }

    /// Counts a heartbeat while the runner reads, measures or verifies: outside of any transaction,
    /// and without waiting for a lock for longer than the connection does. False if the lease is no
    /// longer ours.
    pub(crate) fn beat(&self, conn: &Connection) -> Result<bool, DbError> {
        let sql = "UPDATE _dotfill_lease SET heartbeat = heartbeat + 1 \
                   WHERE migration = ?1 AND token = ?2";
        Ok(conn.run("count a heartbeat", sql, (&self.migration, self.token))? > 0)
    }

    /// The row as it is now; `None` if the lease is no longer ours.
    pub(crate) fn read(&self, conn: &Connection) -> Result<Option<Holder>, DbError> {
        let holder = Holder::read(conn, &self.migration)?;
        Ok(holder.filter(|holder| holder.token == self.token))
    }

    /// Says that no beat follows until somebody asks.
    pub(crate) fn fall_silent(&self, conn: &Connection) -> Result<(), DbError> {
        set_period(conn, &self.migration, self.token, SILENT)
    }

    /// Gives the lease back, if it is still ours, and records what was written under it. The token
    /// stays, so that it only ever grows; so does a request to stop, until the next acquisition: who
    /// waits learns from it that nobody is to take over.
    ///
    /// If somebody holds the write lock for longer than a few seconds the lease is left as it
    /// is: what the job did is done all the same. The next one sees that its process is gone, or,
    /// from another host, that its counter stands still.
    pub fn release(&self, conn: &Connection) -> Result<(), DbError> {
        let began = Instant::now();
        loop {
            match self.release_once(conn) {
                Err(error) if error.is_busy() && began.elapsed() < RELEASE_PATIENCE => {}
                Err(error) if error.is_busy() => return Ok(()),
                other => return other,
            }
        }
    }

    fn release_once(&self, conn: &Connection) -> Result<(), DbError> {
        let what = "release the lease";
        let tx = Transaction::new_unchecked(conn, TransactionBehavior::Immediate).doing(what)?;
        let Some(owner) = self.read(&tx)?.and_then(|holder| holder.owner()) else { return Ok(()) };
        record_rows(&tx, &self.migration, self.token, &owner)?;
        let sql = "UPDATE _dotfill_lease SET host = NULL, pid = NULL, throttle = NULL \
                   WHERE migration = ?1 AND token = ?2";
        tx.run(what, sql, (&self.migration, self.token))?;
        // Who takes over after a crash keeps to the limits; who starts again does not.
        let sql = "UPDATE _dotfill_settings SET flags = '{}' WHERE migration = ?1";
        tx.run(what, sql, [&self.migration])?;
        state::tidy::after_job(&tx, &self.migration)?;
        tx.commit().doing(what)
    }
}

fn set_period(
    conn: &Connection,
    migration: &str,
    token: i64,
    period: Duration,
) -> Result<(), DbError> {
    let sql = "UPDATE _dotfill_runner SET lease_ms = ?3 WHERE migration = ?1 AND token = ?2";
    let row = (migration, token, milliseconds(period));
    conn.run("say how long the heartbeat may stand still", sql, row).map(drop)
}

fn milliseconds(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

/// Records what was written under a token that ends here, inside the caller's transaction; nothing
/// if that is nothing.
fn record_rows(conn: &Connection, migration: &str, token: i64, owner: &str) -> Result<(), DbError> {
    let what = "record the end of the run";
    crate::job::pace::slow::clear(conn, migration)?;
    let sql = "DELETE FROM _dotfill_runner WHERE migration = ?1 RETURNING rows_before, token = ?2";
    let before = conn.first(what, sql, (migration, token), |row| {
        Ok(row.get::<_, bool>(1)?.then_some(row.get::<_, u64>(0)?))
    })?;
    let Some(before) = before.flatten() else { return Ok(()) };
    let rows = ChangeRow::rows_written(conn, migration)?.saturating_sub(before);
    if rows > 0 {
        let detail = json!({"token": token, "owner": owner, "rows_written": rows});
        state::event(conn, migration, ROWS_EVENT, &detail.to_string())?;
    }
    Ok(())
}

/// What the lease's row says of our token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fence {
    /// We hold the lease.
    Ours,
    /// We hold it, and somebody asked us to stop.
    StopRequested,
    /// Somebody else has taken it: nothing more may be written.
    Replaced,
}

/// Asks the runner of a migration to stop after its batch; false if nobody runs it.
pub fn request_stop(conn: &Connection, migration: &str) -> Result<bool, DbError> {
    let sql = "UPDATE _dotfill_lease SET stop = 1 WHERE migration = ?1 AND host IS NOT NULL";
    match conn.run("ask the process that runs it to stop", sql, [migration]) {
        Err(_) if !state::knows_jobs(conn)? => Ok(false),
        asked => Ok(asked? > 0),
    }
}

/// Frees the lease of a runner that does not stop. The new token keeps that from writing any more.
#[doc(hidden, alias = "internal")]
pub fn revoke(conn: &Connection, migration: &str) -> Result<(), DbError> {
    let sql = "UPDATE _dotfill_lease SET host = NULL, pid = NULL, throttle = NULL, stop = 1, \
               token = token + 1 WHERE migration = ?1";
    conn.run("revoke a lease", sql, [migration]).map(drop)
}

#[cfg(test)]
mod tests;
