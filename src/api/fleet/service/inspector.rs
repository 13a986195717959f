//! The thread that reads a migration's rows without the lease: it acknowledges the mode of sets, renews the digests,
//! and checks a closed migration for late rows.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::Node;
use super::closing::LateRows;
use super::digests::{ChangeStamp, Digests};
use super::idle::IdleWatch;
use super::job::{Checked, Job, Local, State};
use crate::api::engine::{self, AckOptions, LookOptions};
use crate::db::crdt::corrosion::Backlog;
use crate::db::threads;
use crate::job::error::Result;
use crate::job::panics::caught;
use crate::job::state::{Mode, Phase};
use crate::migration::Migration;

const POLL_EVERY: Duration = Duration::from_millis(300);
/// The shortest steady interval of an acknowledgement that blocks a gate.
const ACK_EVERY: Duration = Duration::from_secs(5);
/// The time before the inspector tries again after an error.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// How long late rows must last before they are reported: a row is incomplete if its update overtakes its insert.
const LATE_PATIENCE: Duration = Duration::from_secs(5);
/// The same while the node knows of versions that it has not applied.
const LATE_PATIENCE_BEHIND: Duration = Duration::from_mins(1);

/// Limits how often a scan is repeated: a few times in quick succession, then at a steady rate.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pacer {
    /// The steady interval.
    every: Duration,
    /// A scan rests at least this many times as long as it took.
    rest_factor: u32,
    /// When the scans so far would have been spread at the steady interval.
    paid_at: Instant,
    rests_until: Instant,
}

impl Pacer {
    const BURST: u32 = 5;

    pub fn new(every: Duration, rest_factor: u32) -> Self {
        Self { every, rest_factor, paid_at: Instant::now(), rests_until: Instant::now() }
    }

    pub fn is_ready(&self) -> bool {
        let now = Instant::now();
        now >= self.rests_until && self.paid_at <= now + self.every * Self::BURST
    }

    pub fn run<T>(&mut self, scan: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let found = scan();
        self.paid_at = self.paid_at.max(began) + self.every;
        self.rests_until =
            Instant::now() + (began.elapsed() * self.rest_factor).max(Duration::from_secs(1));
        found
    }
}

/// What the inspector remembers between polls.
struct Memory {
    acks: Pacer,
    checks: Pacer,
    last_check: Option<Check>,
    digests: Digests,
}

/// A check for late rows.
struct Check {
    /// The tables as it found them.
    mark: ChangeStamp,
    /// Since when every check has failed.
    failing_since: Option<Instant>,
}

impl Check {
    /// Whether the rows that it found may still be completed by writes in flight.
    fn is_too_early(&self, conn: &Connection) -> Result<bool> {
        let Some(since) = self.failing_since else { return Ok(false) };
        let is_behind = !Backlog::read(conn)?.is_empty();
        Ok(since.elapsed() < if is_behind { LATE_PATIENCE_BEHIND } else { LATE_PATIENCE })
    }
}

impl Node<'_> {
    pub(super) fn inspect(&self, job: &Job) {
        let mut memory = Memory {
            acks: Pacer::new(ACK_EVERY, 5),
            checks: Pacer::new(Duration::from_secs(30), 20),
            last_check: None,
            digests: Digests::new(),
        };
        let mut logged = None;
        let (mut watch, mut inspected_at) = (IdleWatch::new(), None::<Instant>);
        while !job.is_over.load(Ordering::Relaxed) {
            let delay = job.state.lock().reading_delay();
            if inspected_at.is_some_and(|at| at.elapsed() < delay)
                || !watch.take_turn(self.db, job.resting(), Instant::now())
            {
                threads::rest(POLL_EVERY, &job.is_over);
                continue;
            }
            let trouble = caught("inspecting a node", || self.inspect_once(job, &mut memory))
                .err()
                .and_then(|error| self.trouble_of(&error));
            let message = trouble.map(|trouble| trouble.message);
            if let Some(message) = message.as_ref().filter(|_| message != logged) {
                self.monitor.warn(message);
            }
            job.state.lock().inspector_error.clone_from(&message);
            let cadence = job.state.lock().order.wanted.cadence();
            memory.acks.every = ACK_EVERY.max(cadence.grace());
            let rest = if message.is_some() { RETRY_AFTER } else { POLL_EVERY };
            inspected_at = Some(Instant::now());
            threads::rest(rest, &job.is_over);
            logged = message;
        }
    }

    pub(super) fn look_options(job: &Job) -> LookOptions {
        LookOptions { threads: 1, cancel: Arc::clone(&job.is_over), ..LookOptions::default() }
    }

    fn inspect_once(&self, job: &Job, memory: &mut Memory) -> Result<()> {
        let (state, conn) = (job.snapshot(), self.cluster.reader()?);
        let is_verified =
            |local: &Local| matches!(local.row.phase, Phase::Following | Phase::Closed);
        let local =
            state.local(&conn, &job.id)?.filter(|local| is_verified(local) && !state.removes());
        let (Some(local), Some(migration)) = (local, &state.migration) else {
            (memory.digests, memory.last_check) = (Digests::new(), None);
            job.state.lock().rows = None;
            return Ok(());
        };
        if local.row.phase == Phase::Closed {
            self.check_late_rows(job, &conn, &state, migration, memory)?;
        } else if migration.has_sets() {
            self.acknowledge(job, &conn, &state, &local, &mut memory.acks)?;
        }
        self.renew_digests(job, &conn, migration, &local, &mut memory.digests)
    }

    /// Acknowledges a new mode at once. Repeats an acknowledgement, at a limited rate, while it blocks a gate.
    fn acknowledge(
        &self,
        job: &Job,
        conn: &Connection,
        state: &State,
        local: &Local,
        pacer: &mut Pacer,
    ) -> Result<()> {
        let wanted = &state.order.wanted;
        let is_due = match self.current_ack(conn, &job.id, state, local.mode)? {
            None => true,
            Some(ack) => {
                let blocks = !ack.verified
                    || ack.undecided > 0
                    || ack.predates_lives()
                    || (ack.disagreements > 0 && !ack.mode.is_after(Mode::ReadNewWriteBoth));
                (blocks || state.attempt.wants_ack) && pacer.is_ready()
            }
        };
        let (Some(migration), Some(_stepping)) =
            (&state.migration, is_due.then(|| job.stepping.try_lock()).flatten())
        else {
            return Ok(());
        };
        let asked = AckOptions {
            fleet: PathBuf::from(self.cluster.place()),
            replica: Some(self.name.to_owned()),
            oldest_client: wanted.oldest_client.clone(),
            readiness: wanted.readiness,
        };
        job.update(state, |attempt| attempt.wants_ack = false);
        pacer.run(|| engine::acknowledge(self.db, migration, &asked, &job.is_over)).map(drop)
    }

    /// Checks at once if closing waits for the result, and otherwise at a limited rate while rows are written or late.
    fn check_late_rows(
        &self,
        job: &Job,
        conn: &Connection,
        state: &State,
        migration: &Migration,
        memory: &mut Memory,
    ) -> Result<()> {
        if state.attempt.may_reopen {
            return Ok(());
        }
        // The position is read first, so that the check covers at least that much.
        let is_complete = self.awaited_after_closing(conn, &job.id, state)?.is_none();
        let mark = ChangeStamp::read(conn, &job.id)?;
        let known = state.attempt.checked.as_ref();
        let reported = known.and_then(|checked| checked.failure.as_ref());
        let last = memory.last_check.as_ref();
        let suspicion = last.filter(|last| last.failing_since.is_some() && reported.is_none());
        let is_awaited = known.is_none_or(|checked| is_complete && !checked.is_complete);
        let is_due = match suspicion {
            Some(suspicion) if suspicion.is_too_early(conn)? => return Ok(()),
            Some(_) => true,
            None => is_awaited || memory.checks.is_ready(),
        };
        // A finding is not reused: a version that arrives after a later one need not change the mark.
        let failure = if last.is_some_and(|last| last.mark == mark && last.failing_since.is_none())
        {
            None
        } else if is_due {
            let since = last.and_then(|last| last.failing_since).unwrap_or_else(Instant::now);
            let late = memory.checks.run(|| {
                LateRows::find(self.db, migration, &state.order.wanted, &Self::look_options(job))
            })?;
            let failure = late.describe(&job.id, self.db, &state.order.wanted);
            let check = Check { mark, failing_since: failure.is_some().then_some(since) };
            if memory.last_check.insert(check).is_too_early(conn)? && reported.is_none() {
                return Ok(());
            }
            failure
        } else {
            return Ok(());
        };
        if let Some(failure) = failure.as_ref().filter(|failure| reported != Some(failure)) {
            self.monitor.warn(&format!("{}: {failure}", job.id));
        }
        job.update(state, |attempt| attempt.checked = Some(Checked { is_complete, failure }));
        Ok(())
    }
}
