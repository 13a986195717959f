//! Finds out why a job is slow, and says so in one line with a remedy: to its monitor, and through
//! an event to `status`.

use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};
use std::path::Path;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::Pace;
use super::usage::Waited;
use crate::db::free_space::in_mib;
use crate::db::locks::{self, LockWatch};
use crate::db::threads::look_for_saturation;
use crate::db::{DbError, Sql, WalMark};
use crate::job::error::Result;
use crate::job::session::Session;
use crate::job::state;

/// The time over which the job's waits are judged.
const PERIOD: Duration = Duration::from_secs(3);
/// How often the monitor is told of a cause that lasts.
pub(crate) const REPEAT_EVERY: Duration = Duration::from_mins(1);
/// The kind of the event. A migration has at most one, which a running job renews in each period.
const EVENT: &str = "slow";
/// How long `status` watches a write lock before it names its holder.
const LOCK_WATCH: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Cause {
    /// See [`Pace::known_cause`].
    Known(String),
    Backlog,
    Cores,
    Writers {
        percent: u128,
    },
    Checkpoints {
        percent: u128,
    },
    Reader {
        pid: Option<i32>,
        wal_bytes: u64,
    },
}

impl Cause {
    /// `hold` is what the job's transactions aim at.
    fn describe(&self, hold: Duration) -> String {
        let longer = (hold.as_millis() * 3).next_multiple_of(10).clamp(10, 1000);
        let remedy = format!("--hold-ms {longer} is faster, but its writes may wait much longer");
        match self {
            Self::Known(line) => line.clone(),
            Self::Backlog => {
                format!("the application writes about as fast as the job catches up; {remedy}")
            }
            Self::Cores => {
                "other processes use every core; the job is faster if they run under nice"
                    .to_owned()
            }
            Self::Writers { percent } => format!(
                "the job leaves the write lock to the application {percent} % of the time; {remedy}"
            ),
            Self::Checkpoints { percent } => format!(
                "the job waits for checkpoints {percent} % of the time; with a larger \
                 --wal-bytes-max it needs fewer"
            ),
            Self::Reader { pid, wal_bytes } => describe_reader(*pid, *wal_bytes),
        }
    }
}

pub(super) fn name(pid: Option<i32>) -> String {
    pid.map_or_else(|| "another connection".to_owned(), locks::name)
}

pub(crate) fn describe_lock(holder: Option<i32>) -> String {
    format!("{} holds the write lock; the job continues when that transaction ends", name(holder))
}

fn describe_reader(pid: Option<i32>, wal_bytes: u64) -> String {
    format!(
        "a long read by {} keeps {} in the WAL; the job checkpoints them if that read ends",
        name(pid),
        in_mib(wal_bytes)
    )
}

/// The period over which the writer's waits are judged.
#[derive(Debug, Default)]
pub(super) struct Waits {
    since: Duration,
    /// The waits before this period.
    before: Waited,
    /// The time of all pauses before this period.
    paused: Duration,
    /// When the monitor was last told of each cause. Causes may take turns.
    told: HashMap<Discriminant<Cause>, Duration>,
    is_stored: bool,
}

impl Waits {
    /// Begins the period anew, because the job has had nothing to do.
    pub fn restart(&mut self, now: Duration, waited: Waited) {
        (self.since, self.before) = (now, waited);
    }

    /// Ends the period, and returns what has taken most of it. Beside any writer, gaps take over
    /// half of the time.
    fn judge(&mut self, now: Duration, waited: Waited) -> Option<Cause> {
        let period = now.saturating_sub(std::mem::replace(&mut self.since, now));
        let percent = |time: Duration| (time.as_micros() * 100 / period.as_micros().max(1)).min(99);
        let before = std::mem::replace(&mut self.before, waited);
        let writers = percent(waited.writers.saturating_sub(before.writers));
        match percent(waited.checkpoints.saturating_sub(before.checkpoints)) {
            percent @ 40.. => Some(Cause::Checkpoints { percent }),
            _ => (writers >= 66).then_some(Cause::Writers { percent: writers }),
        }
    }
}

impl Pace<'_> {
    /// Reports why the job is slow, at the end of each period.
    pub(super) fn explain_slowness(&mut self, session: &mut Session<'_>) -> Result<()> {
        let now = self.clock.elapsed();
        if now < self.waits.since + PERIOD {
            return Ok(());
        }
        let reader = self
            .wal
            .held_bytes()
            .map(|wal_bytes| Cause::Reader { pid: self.locks.naming().long_reader(), wal_bytes });
        let of_waits = self.waits.judge(now, self.spent.waited);
        let paused = self.paused();
        let is_limited = paused > std::mem::replace(&mut self.waits.paused, paused);
        let of_cores = || {
            (self.has_neighbour() && self.controller.expects_writes() && look_for_saturation())
                .then_some(Cause::Cores)
        };
        let known = self.known_cause.clone().map(Cause::Known);
        // No remedy makes a job faster than the user's own limits.
        let of_speed = if is_limited { None } else { known.or(of_waits).or_else(of_cores) };
        let cause = self.controller.is_behind().then_some(Cause::Backlog).or(reader).or(of_speed);
        let line = cause.as_ref().map(|cause| cause.describe(self.hold()));

        if let Some((kind, line)) = cause.as_ref().map(discriminant).zip(line.as_ref())
            && self.waits.told.get(&kind).is_none_or(|at| now >= *at + REPEAT_EVERY)
        {
            self.waits.told.insert(kind, now);
            self.monitor.slow(line);
        }
        self.store_slowness(session, self.lag.clone().or(line).as_deref())
    }

    fn store_slowness(&mut self, session: &mut Session<'_>, line: Option<&str>) -> Result<()> {
        if !session.has_lease() || line.is_none() && !self.waits.is_stored {
            return Ok(());
        }
        let id = self.migration.as_str();
        let store = |conn: &Connection| {
            clear(conn, id)?;
            line.map_or(Ok(()), |line| state::event(conn, id, EVENT, line))
        };
        if self.record(session, store)? {
            self.waits.is_stored = line.is_some();
        }
        Ok(())
    }
}

/// Deletes the stored reason, inside the caller's transaction.
pub(crate) fn clear(conn: &Connection, id: &str) -> Result<(), DbError> {
    let sql = "DELETE FROM _dotfill_events WHERE migration = ?1 AND kind = ?2";
    conn.run("record why the job is slow", sql, [id, EVENT]).map(drop)
}

/// Why the job that process `runner` runs for migration `id` is slow, if it is.
pub fn read(conn: &Connection, id: &str, runner: i64) -> Result<Option<String>, DbError> {
    let sql = "SELECT detail FROM _dotfill_events WHERE migration = ?1 AND kind = ?2 \
               AND unixepoch(at) >= unixepoch() - ?3";
    let values = (id, EVENT, PERIOD.as_secs() * 5);
    let snapshot = crate::db::ensure_snapshot(conn)?;
    if !crate::job::state::knows_jobs(conn)? {
        return Ok(None);
    }
    let stored = conn.first("read why the job is slow", sql, values, |row| row.get(0))?;
    drop(snapshot);
    // A job that waits for the lock cannot store that.
    let holder = lasting_lock_holder(conn, runner);
    Ok(holder.map(|pid| describe_lock(Some(pid))).or(stored))
}

/// A process other than `runner` that stays in one write transaction.
fn lasting_lock_holder(conn: &Connection, runner: i64) -> Option<i32> {
    let locks = LockWatch::new(Path::new(conn.path()?));
    let holder = locks.writer().filter(|pid| i64::from(*pid) != runner)?;
    let commits = WalMark::take(conn).commits();
    let began = Instant::now();
    while locks.writer() == Some(holder) && WalMark::take(conn).commits() == commits {
        if began.elapsed() >= LOCK_WATCH {
            return locks.naming().writer().filter(|pid| *pid != 0);
        }
        std::thread::sleep(LOCK_WATCH / 50);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wait_that_dominates_its_period_is_a_cause() {
        let (mut waits, mut waited) = (Waits::default(), Waited::default());
        for (now, writers, checkpoints, expected) in [
            (10, 6, 1, None),
            (20, 8, 1, Some(Cause::Writers { percent: 80 })),
            (30, 3, 5, Some(Cause::Checkpoints { percent: 50 })),
            (40, 0, 0, None),
        ] {
            waited.writers += Duration::from_secs(writers);
            waited.checkpoints += Duration::from_secs(checkpoints);
            assert_eq!(waits.judge(Duration::from_secs(now), waited), expected);
        }
    }
}
