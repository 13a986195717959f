//! Taking the lease, which is the one write that needs no token.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rusqlite::{Connection, TransactionBehavior};

use super::{Holder, Lease, Owner, Seen, SilenceTimer, milliseconds, record_rows};
use crate::db::{self, DbError, Doing, Sql};
use crate::job::state::{self, ChangeRow};
use crate::job::throttle::Clock;

/// An acquisition that had to wait this long for the write lock may have come after somebody who kept
/// others from beating. It may also have waited for readers, or for a processor.
const LOCKED: Duration = Duration::from_millis(50);

/// Who asks for which lease.
#[derive(Clone, Copy, Debug)]
pub struct Claim<'a> {
    pub migration: &'a str,
    /// How long a heartbeat may stand still; our own, for as long as we hold the lease.
    pub lease: Duration,
    /// Token and heartbeat that the caller has decided by: those of a holder that stood still for a
    /// period, or of a lease that was free. If the row has others by now, it is not taken.
    pub expired: Option<(i64, i64)>,
    /// Whether the holder has had its second period, after a wait for the write lock.
    pub has_spared: bool,
}

impl<'a> Claim<'a> {
    pub const fn new(migration: &'a str, lease: Duration) -> Self {
        Self { migration, lease, expired: None, has_spared: false }
    }
}

/// What an attempt to take the lease came to.
#[derive(Debug)]
pub enum Attempt {
    /// We hold it.
    Taken(Lease),
    /// Somebody else holds it and works; or, if the caller had decided by another state of the row,
    /// did so meanwhile.
    Held(Holder),
}

/// Takes the lease if it is free or its holder stands still for a lease period by our own monotonic
/// clock (the longer one of our period and the holder's), or finds out that the holder works. `begin`
/// runs inside the taking transaction before anything else, and creates what is absent.
pub fn acquire<E: From<DbError>>(
    conn: &mut Connection,
    claim: Claim<'_>,
    clock: &dyn Clock,
    cancel: &AtomicBool,
    begin: &dyn Fn(&Connection) -> Result<(), E>,
) -> Result<Attempt, E> {
    let mut timer: Option<SilenceTimer> = None;
    loop {
        let holder = if state::exists(conn)? { Holder::read(conn, claim.migration)? } else { None };
        let Some(holder) = holder.filter(|holder| !holder.is_free()) else {
            return take(conn, claim, cancel, begin);
        };
        match holder.ask(conn, claim.migration) {
            // Asked again when the lock is free.
            Err(error) if error.is_busy() => {}
            asked => {
                if asked? {
                    timer = None;
                    continue;
                }
            }
        }
        let period = holder.lease.unwrap_or_default().max(claim.lease);
        let timer = timer.get_or_insert_with(|| SilenceTimer::new(period));
        match timer.look(clock.now().monotonic, holder.token, holder.heartbeat) {
            Seen::Moved => return Ok(Attempt::Held(holder)),
            Seen::Expired => {
                let expired = Some((holder.token, holder.heartbeat));
                match take_over(conn, Claim { expired, ..claim }, clock, cancel, begin)? {
                    // Given back at the last moment.
                    Attempt::Held(holder) if holder.is_free() => continue,
                    attempt => return Ok(attempt),
                }
            }
            Seen::Still => {}
        }
        if cancel.load(Ordering::Relaxed) {
            return Err(DbError::Interrupted { doing: "take the lease".to_owned() }.into());
        }
        clock.sleep(timer.poll());
    }
}

/// As [`take`]. If that spares a holder which has stood still, watches it for a second period, and
/// spares it no more: every attempt may have to wait, as beside a stopped process that still reads.
pub(crate) fn take_over<E: From<DbError>>(
    conn: &mut Connection,
    claim: Claim<'_>,
    clock: &dyn Clock,
    cancel: &AtomicBool,
    begin: &dyn Fn(&Connection) -> Result<(), E>,
) -> Result<Attempt, E> {
    match take(conn, claim, cancel, begin)? {
        Attempt::Held(holder) if claim.expired == Some((holder.token, holder.heartbeat)) => {
            acquire(conn, Claim { has_spared: true, ..claim }, clock, cancel, begin)
        }
        attempt => Ok(attempt),
    }
}

/// Takes the lease if it is free, its holder is gone, or has stood still as `claim` says. It is one
/// transaction, which looks at the row again: whoever has beaten meanwhile keeps the lease.
pub(crate) fn take<E: From<DbError>>(
    conn: &mut Connection,
    claim: Claim<'_>,
    cancel: &AtomicBool,
    begin: &dyn Fn(&Connection) -> Result<(), E>,
) -> Result<Attempt, E> {
    let what = "take the lease";
    let asked = Instant::now();
    let tx = db::begin_unless(conn, TransactionBehavior::Immediate, what, cancel)?;
    let locked = asked.elapsed() >= LOCKED && !claim.has_spared;
    begin(&tx)?;
    let holder = Holder::read(&tx, claim.migration)?;
    if let Some(holder) = &holder {
        let seen = claim.expired.map(|expired| expired == (holder.token, holder.heartbeat));
        let keeps = match (holder.is_free(), seen) {
            (true, seen) => seen == Some(false),
            (false, seen) => seen != Some(true) || locked,
        };
        if keeps {
            return Ok(Attempt::Held(holder.clone()));
        }
    }
    let lease = write(&tx, claim, holder.as_ref())?;
    tx.commit().doing(what)?;
    Ok(Attempt::Taken(lease))
}

fn write(conn: &Connection, claim: Claim<'_>, before: Option<&Holder>) -> Result<Lease, DbError> {
    let what = "take the lease";
    if let Some((holder, owner)) = before.and_then(|holder| Some((holder, holder.owner()?))) {
        record_rows(conn, claim.migration, holder.token, &owner)?;
    }
    let Owner { host, pid, place, started } = Owner::this();
    // From 1 to 2^40, from the numbers that the system seeds hash maps with.
    let random = RandomState::new().build_hasher().finish();
    let first =
        match u64::try_from(crate::job::state::proof::Proof::read(conn, claim.migration)?.token) {
            Ok(proven @ 1..) => proven + (random >> 40) + 1,
            _ => (random >> 24) + 1,
        };
    let sql = "INSERT INTO _dotfill_lease (migration, host, pid, token) VALUES (?1, ?2, ?3, ?4) \
               ON CONFLICT (migration) DO UPDATE SET host = excluded.host, pid = excluded.pid, \
               token = token + 1, heartbeat = heartbeat + 1, stop = 0, throttle = NULL \
               RETURNING token";
    let token: i64 = conn.value(what, sql, (claim.migration, host, pid, first))?;
    let rows = ChangeRow::rows_written(conn, claim.migration)?;
    let sql = "INSERT OR REPLACE INTO _dotfill_runner (migration, token, place, started, lease_ms, \
               rows_before) VALUES (?1, ?2, ?3, ?4, ?5, ?6)";
    let row = (claim.migration, token, place, started, milliseconds(claim.lease), rows);
    conn.run(what, sql, row)?;
    Ok(Lease { migration: claim.migration.to_owned(), token })
}
