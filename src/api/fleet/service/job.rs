//! The state of one migration on this node, shared by the service's threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rusqlite::Connection;

use crate::api::fleet::orders::{End, Order, REMOVED};
use crate::api::fleet::outside::{has_only_owned_indexes, owned_indexes};
use crate::api::fleet::view::DIGEST_DIGITS;
use crate::db::cluster::{Cadence, Milestone, Refusing, Report, Retiring, Rolling, RowDigests};
use crate::db::crdt::positions::Position;
use crate::db::{DbError, hex};
use crate::job::agent_indexes::owned;
use crate::job::publication::needed_milestone;
use crate::job::state::{CohortRule, MigrationRow, ModeRow, Phase};
use crate::migration::Migration;

/// One migration on this node.
#[derive(Debug)]
pub(super) struct Job {
    pub id: String,
    pub state: Mutex<State>,
    /// Interrupts the worker. Set and cleared only while `state` is locked.
    pub wake: Arc<AtomicBool>,
    pub is_over: Arc<AtomicBool>,
    /// Held for a step or an acknowledgement, so that an acknowledgement never overwrites that of a later step.
    pub stepping: Mutex<()>,
    /// Held while a report is composed and sent, so that reports are sent in order.
    pub reporting: Mutex<()>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct State {
    pub order: Order,
    /// The order's file, if this release can parse it.
    pub migration: Option<Arc<Migration>>,
    /// The run and the file whose state the database holds. They differ from the order's if this node has missed
    /// a removal.
    pub held: Held,
    /// Whether the order's limits have yet to be stored in the database.
    pub has_new_limits: bool,
    /// Whether this run was closed here. It then stays closed, also after `dotfill forget`.
    pub was_closed: bool,
    pub refusing: Option<Refusing>,
    pub rows: Option<RowDigests>,
    /// The whole digest behind `rows`.
    pub digest: String,
    pub inspector_error: Option<String>,
    pub reported_at: Option<Instant>,
    pub attempt: Attempt,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Held {
    pub run: String,
    pub file: String,
}

/// The progress on one order. A new order begins with a new one.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Attempt {
    pub began: Option<Instant>,
    /// Whether a migration that has failed was tried again for this order.
    pub has_retried: bool,
    /// Whether the worker is to take the next action, or is taking it.
    pub is_due: bool,
    /// No action is due before then.
    pub rests_until: Option<Instant>,
    /// Whether another node is known to refuse all old writes.
    pub has_peer_ahead: bool,
    /// What the next action waits for.
    pub waits_for: String,
    pub action_trouble: Option<Trouble>,
    pub follow_trouble: Option<Trouble>,
    /// Since when the worker has been following without an error.
    pub follows_since: Option<Instant>,
    /// Whether a gate has failed since the last acknowledgement.
    pub wants_ack: bool,
    pub has_compacted: bool,
    /// Whether the objects whose forms agree have returned to the old epoch.
    pub has_released: bool,
    /// The position at which this node agreed to close, or closed; and which of the two.
    pub closing: Option<(Phase, Position)>,
    /// Whether this node has reached the positions at which the others agreed to close, and derived
    /// those rows.
    pub has_derived: bool,
    /// Whether this node has made the order's publication, or received all of it.
    pub is_published: bool,
    /// Whether the worker has yet to decide if late rows are to be derived.
    pub may_reopen: bool,
    /// The last check of the closed migration for late rows.
    pub checked: Option<Checked>,
    /// When the reports of the other nodes were last read for a decision.
    pub planned_at: Option<Instant>,
    /// Whether the last service reported this order as done.
    pub was_done: bool,
    /// Whether this service has reported it as done, with current digests.
    pub is_resting: bool,
    /// The versions of outsiders to which the reported positions were raised, and how often.
    pub raised_to: Position,
    pub raises: u32,
    /// How far this node is with a rolling add, and whether the worker may begin that migration.
    pub rolling: Option<Rolling>,
    pub may_derive: bool,
    /// How far this node is with a retirement.
    pub retiring: Option<Retiring>,
    /// Why this node cannot mute or unmute the order's columns.
    pub refusal: Option<String>,
    /// Whether a removal may have left triggers or indexes that no migration here accounts for.
    pub has_leftovers: bool,
    /// Whether the order's columns were found muted and empty.
    pub is_retired: bool,
}

/// The result of a check for late rows.
#[derive(Clone, Debug)]
pub(super) struct Checked {
    /// Whether this node had everything that the others wrote until they closed.
    pub is_complete: bool,
    pub failure: Option<String>,
}

impl Attempt {
    /// Whether a check for late rows has covered all that the others wrote until they closed.
    pub fn has_checked_all(&self) -> bool {
        self.checked.as_ref().map_or(self.was_done, |checked| checked.is_complete)
    }

    /// Ends the rest after a failed gate, once: the writes of a node that refuses old writes may have overtaken its
    /// acknowledgement, and failed that gate.
    pub fn notice_peer_ahead(&mut self) {
        if !std::mem::replace(&mut self.has_peer_ahead, true) {
            self.rests_until = None;
        }
    }
}

/// An error, or a gate that does not hold. It is a failure once it occurs again after `patience`.
#[derive(Clone, Debug)]
pub(super) struct Trouble {
    pub message: String,
    /// When it first occurred, and when it last did.
    pub since: Instant,
    pub last: Instant,
    pub patience: Duration,
}

impl Trouble {
    pub fn is_failure(&self) -> bool {
        self.last.saturating_duration_since(self.since) >= self.patience
    }
}

/// The migration in this node's database.
#[derive(Clone, Debug)]
pub(super) struct Local {
    pub row: MigrationRow,
    pub mode: ModeRow,
    pub cohort: CohortRule,
}

/// The start of a migration file's digest.
fn file_id(digest: &[u8]) -> String {
    hex(digest).chars().take(DIGEST_DIGITS).collect()
}

impl State {
    /// The migration in the database. One that was run from another file, outside the fleet, does not count.
    pub fn local(&self, conn: &Connection, id: &str) -> Result<Option<Local>, DbError> {
        let row =
            MigrationRow::read(conn, id)?.filter(|row| file_id(&row.digest) == self.held.file);
        row.map(|row| {
            Ok(Local { row, mode: ModeRow::read(conn, id)?, cohort: CohortRule::read(conn, id)? })
        })
        .transpose()
    }

    /// The run and the file that the order is about.
    pub fn ordered(&self) -> Held {
        let run =
            Some(&self.order.stamp.run).filter(|run| !run.is_empty()).unwrap_or(&self.held.run);
        let file = self
            .migration
            .as_ref()
            .map_or_else(|| self.held.file.clone(), |file| file_id(&file.digest));
        Held { run: run.clone(), file }
    }

    /// Whether the database may still hold an earlier migration with this id, which has to be removed first.
    pub fn is_outdated(&self) -> bool {
        let ordered = self.ordered();
        let differs = |held: &String, ordered: &String| !held.is_empty() && held != ordered;
        differs(&self.held.run, &ordered.run) || differs(&self.held.file, &ordered.file)
    }

    /// Whether the migration in the database is to be removed.
    pub fn removes(&self) -> bool {
        self.order.wanted.end == Some(End::Remove) || self.is_outdated()
    }

    /// Whether the database has no migration because it was closed and then forgotten.
    pub fn stays_closed(&self) -> bool {
        self.was_closed && self.order.wanted.end == Some(End::Close) && !self.is_outdated()
    }

    /// Whether this node may still mute columns of a rolling add, or have something else to remove.
    pub fn may_have_leftovers(&self) -> bool {
        let is_unmuted = self.attempt.rolling.as_ref().is_some_and(|own| !own.muted);
        !self.order.wanted.rolling.is_empty() && !is_unmuted || self.attempt.has_leftovers
    }

    /// Whether the order's file has only owned indexes, of which one has outlived `forget`. After a
    /// complete removal, an index of that name belongs to another order.
    pub fn has_orphaned_index(&self, conn: &Connection) -> Result<bool, DbError> {
        if !self.attempt.has_leftovers {
            return Ok(false);
        }
        let file = self.migration.as_deref().filter(|file| has_only_owned_indexes(file));
        for index in file.into_iter().flat_map(owned_indexes) {
            if owned::is_orphan(conn, &index.name)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The shortest time between two readings of all reports.
    pub fn reading_delay(&self) -> Duration {
        let cadence = self.order.wanted.cadence();
        if self.attempt.is_resting { cadence.resting_delay() } else { cadence.reading_delay() }
    }

    /// Repeats the digests of this node's last report.
    pub fn keep_digests_of(&mut self, last: &Report) {
        self.rows = last.answer.as_ref().and_then(|answer| answer.rows.clone());
        self.digest.clone_from(&last.digest);
    }

    fn begin(&mut self, id: &str, order: Order) {
        self.migration = order.wanted.migration(id).ok().map(Arc::new);
        let may_reopen = order.stamp.is_retry && order.wanted.end == Some(End::Close);
        let (began, has_leftovers) = (Some(Instant::now()), order.wanted.end == Some(End::Remove));
        self.attempt = Attempt { began, may_reopen, has_leftovers, ..Attempt::default() };
        self.order = order;
        if !self.is_outdated() {
            self.held = self.ordered();
        }
    }
}

impl Job {
    /// Creates the job from the order and this node's `last` report.
    pub fn resume(
        conn: &Connection,
        id: &str,
        order: Order,
        last: &Report,
        is_same_site: bool,
    ) -> Result<Self, DbError> {
        let held = match &last.answer {
            Some(answer) => Held { run: answer.run.clone(), file: answer.file.clone() },
            None if last.phase.is_empty() || last.phase == REMOVED => Held::default(),
            None => {
                let file = MigrationRow::read(conn, id)?.map(|row| file_id(&row.digest));
                Held { run: String::new(), file: file.unwrap_or_default() }
            }
        };
        let was_closed = is_same_site && last.phase == Phase::Closed.as_str();
        let mut state = State { held, was_closed, ..State::default() };
        state.begin(id, order);
        if let Some(answer) = last.answer_to(&state.order.stamp.order).filter(|_| is_same_site) {
            state.attempt.may_reopen = false;
            state.attempt.was_done = answer.done;
            state.attempt.is_published = answer.published;
            state.attempt.has_leftovers &= answer.phase != REMOVED;
            state.attempt.retiring.clone_from(&answer.retiring);
            // The sites that an abridged position omits are lost. A later position is as safe.
            let closing = match &answer.closing {
                Some(position) if position.is_abridged() => Some(Position::received(conn)?),
                whole => whole.clone(),
            };
            state.attempt.closing = Phase::named(&answer.phase).zip(closing);
            // A position counts for a publication only if the present triggers existed by then.
            let is_publishing = state.order.wanted.publisher.is_some() && !answer.published;
            if is_publishing
                && !answer.version_3
                && needed_milestone(conn, id)? == Milestone::Protected
            {
                state.attempt.closing = None;
            }
            if was_closed {
                state.keep_digests_of(last);
            }
        }
        let (wake, is_over) = (Arc::default(), Arc::default());
        Ok(Self {
            id: id.to_owned(),
            state: Mutex::new(state),
            wake,
            is_over,
            stepping: Mutex::new(()),
            reporting: Mutex::new(()),
        })
    }

    /// Adopts the current order, and wakes the worker if it is a new one.
    pub fn receive(&self, order: Order) {
        let mut state = self.state.lock();
        state.has_new_limits |= state.order.wanted.limits != order.wanted.limits;
        if state.order.stamp.order == order.stamp.order {
            state.order = order;
        } else {
            state.begin(&self.id, order);
            self.wake.store(true, Ordering::Relaxed);
        }
    }

    /// Whether it is time to read all reports again. A new order or new limits do not wait.
    pub fn take_turn_to_plan(&self) -> bool {
        let mut state = self.state.lock();
        let delay = state.reading_delay();
        let is_due = state.attempt.planned_at.is_none_or(|at| at.elapsed() >= delay);
        if is_due {
            state.attempt.planned_at = Some(Instant::now());
        }
        is_due || state.has_new_limits
    }

    /// The fleet's intervals, if this node has nothing left to do or to report.
    pub fn resting(&self) -> Option<Cadence> {
        let state = self.state.lock();
        state.attempt.is_resting.then(|| state.order.wanted.cadence())
    }

    pub fn snapshot(&self) -> State {
        self.state.lock().clone()
    }

    /// Changes the progress on the order of `seen`. Does nothing if another order has replaced it.
    pub fn update(&self, seen: &State, change: impl FnOnce(&mut Attempt)) {
        let mut state = self.state.lock();
        if state.order.stamp.order == seen.order.stamp.order {
            change(&mut state.attempt);
        }
    }

    /// Ends the worker and the inspector.
    pub fn end(&self) {
        let _state = self.state.lock();
        self.is_over.store(true, Ordering::Relaxed);
        self.wake.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gate_is_no_failure_until_it_has_been_tried_again() {
        let patience = Duration::from_millis(1);
        let since = Instant::now().checked_sub(patience * 2).expect("the set-up");
        let tried_once = Trouble { message: String::new(), since, last: since, patience };
        assert!(!tried_once.is_failure());
        assert!(Trouble { last: since + patience, ..tried_once }.is_failure());
    }

    #[test]
    fn a_gate_is_tried_again_once_when_another_node_has_passed_it() {
        let rests_until = Some(Instant::now() + Duration::from_mins(1));
        let mut attempt = Attempt { rests_until, ..Attempt::default() };
        attempt.notice_peer_ahead();
        assert_eq!(attempt.rests_until, None);
        attempt.rests_until = rests_until;
        attempt.notice_peer_ahead();
        assert_eq!(attempt.rests_until, rests_until);
    }
}
