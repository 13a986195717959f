//! What is noted between two modes, decided and compared on behalf of whoever has the lease; and closing an
//! epoch in a fleet, so that what one replica has accepted no other refuses.
//!
//! # Closing an epoch
//! 1. A replica that takes the step refuses local old writes at once. Those that arrive wait: another replica
//!    may have accepted them.
//! 2. It reports the digest of its old form. What it holds then is marked, since it counts if all agree.
//! 3. Once every replica has reported the same old form, or one has found that they did, nothing is under way
//!    any more: what is marked counts, and `old_writes` decides the rest.
//!
//! In a cluster the old forms may never be equal at one moment, because objects are deleted all the time. Its nodes
//! report replication positions instead of step 2. A node that has reached the position of every other node has
//! every old write that was accepted: all that it has noted counts, and `old_writes` decides what arrives later.
//!
//! Whoever goes back reports that before it accepts old writes again, in a new round: the others then let
//! wait what arrives, until they have gone back too, or all have agreed anew.
//!
//! # Invariants
//! Two replicas never close a round with different old forms: each reports before it reads the reports of the
//! others, and takes none back after it has read them. What came later is decided by `old_writes` on one replica
//! and may have counted on another that was told late: refusals are published as removes, which win.

use std::slice::from_ref;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::cluster::AcceptedWrites;
use super::cohort::{delete_retired, grow, join_named, touch_all};
use super::counted;
use super::fleet::Meeting;
use super::forms::Forms;
use super::gate::Facts;
use super::old_writes::{Settled, Take};
use super::removed_dots::Schedule;
use super::wording::object_count;
use super::{Ack, TRIES, disagreements, old_writes_of, sets_in};
use crate::db::cluster::{Cluster, agent_of};
use crate::db::{has_table, rows_of};
use crate::derived::kind::set::mode::EpochSet;
use crate::derived::kind::set::sql::SetStore;
use crate::job::Job;
use crate::job::error::Result;
use crate::job::pace::Batch;
use crate::job::state::{self, ClosedObjects, CohortRule, FleetRow, Mode, ModeRow};
use crate::migration::OldWrites;

/// Notes of touched objects that one transaction takes.
const COMPARED_MAX: u64 = 500;
/// Objects that are read at once, to join a cohort or to be noted.
pub(super) const OBJECTS_MAX: usize = 2000;
/// How often new objects are looked for that belong to the cohort, and how often an agent is told
/// what it has to write.
const PATIENCE: Duration = Duration::from_secs(30);
/// How often others are asked whether they refuse old writes too.
const ASKS: Duration = Duration::from_secs(1);

pub(super) fn event(job: &mut Job<'_>, kind: &str, detail: &str) -> Result<()> {
    let id = job.id();
    job.session.transact_again(|conn| Ok(state::event(conn, id, kind, detail)?))?;
    Ok(())
}

/// Makes what belongs to a mode stand, and writes the mode down, in one transaction; does nothing and
/// returns false unless that `may` be.
pub(super) fn enter(
    job: &mut Job<'_>,
    sets: &mut [EpochSet],
    row: ModeRow,
    is_compared: bool,
    why: &str,
    may: impl Fn(&Connection) -> Result<bool>,
) -> Result<bool> {
    let id = job.id();
    let entered = job.session.transact_again(|conn| {
        if !may(conn)? {
            return Ok(None);
        }
        let is_in_fleet = FleetRow::read(conn, id)?.is_some();
        for set in sets.iter() {
            EpochSet { is_in_fleet, ..set.clone() }.enter(conn, row, is_compared)?;
        }
        row.save(conn, id)?;
        let named = CohortRule::read(conn, id)?.named;
        sets.iter().try_for_each(|set| join_named(conn, set, &named))?;
        if !why.is_empty() {
            state::event(conn, id, "mode", why)?;
        }
        Ok(Some((is_in_fleet, row.closed_in(conn, id)?)))
    })?;
    job.session.accept_schema()?;
    let Some((is_in_fleet, closed)) = entered.value else { return Ok(false) };
    for set in sets {
        (set.mode, set.target.closed, set.is_in_fleet) = (row, closed, is_in_fleet);
        set.target.mode = row.mode;
    }
    Ok(true)
}

/// Decides the old writes and compares the objects that are noted now; what others note meanwhile
/// is left. `again` also compares what is listed: it may have been corrected by us, which notes
/// nothing. If this replica goes back, what waits for others counts.
pub(super) fn settle(
    job: &mut Job<'_>,
    sets: &mut [EpochSet],
    again: bool,
    is_back: bool,
) -> Result<Settled> {
    settle_on_schedule(job, sets, again, is_back, &mut Schedule::default())
}

fn settle_on_schedule(
    job: &mut Job<'_>,
    sets: &mut [EpochSet],
    again: bool,
    is_back: bool,
    searches: &mut Schedule,
) -> Result<Settled> {
    let mut all = take(job, sets, Take::Shipped)?;
    if again {
        all += take(job, sets, Take::Marks)?;
    }
    agree(job, sets, if again { Look::First } else { Look::Further })?;
    if is_back && sets.iter().any(|set| set.mode.is_closing) {
        counted::mark_all(job, sets)?;
        all += take(job, sets, Take::Counted)?;
    }
    for set in sets.iter() {
        if !set.mode.is_closing {
            if set.target.closed == ClosedObjects::All {
                all += take(job, from_ref(set), Take::Dropped)?;
            }
            let decided = take(job, from_ref(set), Take::Rest)?;
            let Settled { elements, records, .. } = decided;
            if elements > 0 {
                let outcome = match set.old_writes {
                    OldWrites::Translate => "elements translated",
                    OldWrites::Reject => "elements rejected",
                    OldWrites::Quarantine => "in quarantine",
                };
                let detail = format!("{elements} {outcome}; {records} records published");
                event(job, "old-writes", &detail)?;
            }
            all += decided;
        }
        let before = disagreements(job.conn(), set.target.n)?;
        if again && before > 0 {
            touch_all(job, set, "disagree")?;
        }
        if again && CohortRule::read(job.conn(), job.id())?.keeps_guards {
            touch_all(job, set, "cohort")?;
        }
        all.notes += compare_noted(job, set, searches)?;
        let open = disagreements(job.conn(), set.target.n)?;
        if open != before {
            let table = set.target.table.sql();
            let detail =
                format!("{table}: {} whose forms differ, {before} before", object_count(open));
            event(job, "compared", &detail)?;
        }
    }
    if again {
        delete_retired(job, sets)?;
    }
    if !all.owed.is_empty() {
        job.monitor.warn(&format!(
            "an old write stays undecided until these statements are sent through the agent's API: {}",
            all.owed.join("; ")
        ));
    }
    Ok(all)
}

/// Takes the old writes that are noted now.
pub(super) fn take(job: &mut Job<'_>, sets: &[EpochSet], which: Take) -> Result<Settled> {
    // Each may publish a few records.
    let limit = (job.pace.tuning().records_per_transaction / 4).max(1);
    let mut all = Settled::default();
    for set in sets {
        let mut asked = Vec::new();
        let mut after = Vec::new();
        let mut left = which.left(job.conn(), set)?;
        while left > 0 {
            let rows = job.turn()?.clamp(1, limit);
            let mut found = which.find(job.conn(), set, &after, rows)?;
            if found.is_empty() {
                break;
            }
            let done = job.session.transact_again(|conn| which.decide(conn, set, &found))?;
            let notes = done.value.notes;
            let mut some = job.pace.after_commit(done, Batch::rows(notes));
            left = left.saturating_sub(notes);
            let owed = std::mem::take(&mut some.owed);
            all += some;
            if owed.is_empty() {
                after = found.pop().unwrap_or_default();
                continue;
            }
            // If an agent was asked for the same before, that did not help.
            let is_new = owed != asked;
            let agent =
                if is_new { agent_of(&job.db, job.options.agent.as_deref())? } else { None };
            let Some(agent) = agent else {
                all.owed.extend(owed);
                break;
            };
            agent.execute(&owed)?;
            asked = owed;
        }
    }
    Ok(all)
}

/// Remembers the translated elements that are in their lists, because old clients will be able to remove them.
pub(super) fn note_translated(job: &mut Job<'_>, sets: &[EpochSet]) -> Result<()> {
    for set in sets.iter().filter(|set| set.old_writes == OldWrites::Translate) {
        let (store, mut after) = (SetStore::new(&set.target), 0);
        while let Some(adds) = store.find_translated(job.conn(), &mut after, OBJECTS_MAX)? {
            if !adds.is_empty() {
                job.turn()?;
                job.session.transact_again(|conn| Ok(store.store_listed(conn, &adds)?))?;
                job.session.accept_schema()?;
            }
        }
    }
    Ok(())
}

/// Compares the objects that are noted now, as far as that is possible. Returns the notes taken.
fn compare_noted(job: &mut Job<'_>, set: &EpochSet, searches: &mut Schedule) -> Result<u64> {
    let forms = Forms::new(set, false);
    let noted = rows_of(job.conn(), &set.side("touched"))?;
    let last = searches.find_objects(job, set)?;
    let mut taken = 0;
    while taken < noted {
        job.turn()?;
        let done =
            job.session.transact_again(|conn| forms.compare_touched(conn, COMPARED_MAX, last))?;
        let notes = done.value;
        taken += job.pace.after_commit(done, Batch::rows(notes));
        if notes == 0 {
            break;
        }
    }
    Ok(taken)
}

/// Why the other replicas' reports are read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Look {
    /// A command begins. It reports anew, because the last one may have been killed between marking and reporting.
    First,
    Further,
    Poll,
}

/// Checks whether the epoch that this replica is closing is closed everywhere, or was reopened. A replica that has
/// closed it checks only when a command begins, when an old write arrives, or if it polls its cluster.
fn agree(job: &mut Job<'_>, sets: &mut [EpochSet], look: Look) -> Result<()> {
    let (conn, id) = (job.conn(), job.id());
    let mut row = ModeRow::read(conn, id)?;
    let fleet = FleetRow::read(conn, id)?.filter(|_| row.mode == Mode::ReadNewWriteNew);
    let Some(fleet) = fleet else { return Ok(()) };
    let polls = look == Look::Poll && Cluster::is_place(&fleet.place);
    let is_waiting = row.is_closing || polls || old_writes_of(conn, id)? > 0;
    if !is_waiting && look != Look::First {
        return Ok(());
    }
    // On the way back what is touched is noted, and has to be further on.
    let touched = sets.first().map(|set| set.side("touched"));
    let is_compared = touched.map_or(Ok(false), |table| has_table(conn, &table))?;
    let meeting = Meeting::at(&job.db, &fleet.place);
    let (mut others, meeting) =
        match meeting.and_then(|meeting| Ok((meeting.reports(id)?, meeting))) {
            Ok(read) => read,
            Err(_) if !is_waiting => return Ok(()),
            Err(error) => {
                job.monitor.warn(&format!("the epoch stays as it is: {error}"));
                return Ok(());
            }
        };
    others.retain(|(one, _)| !one.is(&fleet.replica));
    let acks = || others.iter().filter_map(|(_, ack)| ack.as_ref());
    if look == Look::First
        && sets.iter().any(|set| set.target.lives().are_counted)
        && let Some(Ack { replica, dotfill_version, .. }) = acks().find(|ack| ack.predates_lives())
    {
        job.monitor.warn(&format!(
            "replica {replica} last acknowledged with dotfill {dotfill_version}: its adds to recreated \
             objects stay hidden here until it runs release 2026-12.7 or later"
        ));
    }
    let newest = acks().map(|ack| ack.round).max().unwrap_or(0);
    if newest > row.round {
        row = ModeRow { round: newest, is_closing: true, ..row };
        let why = "another replica accepts old writes again: those that arrive wait";
        enter(job, sets, row, is_compared, why, |_| Ok(true))?;
    }
    if !row.is_closing {
        return Ok(());
    }
    let has_closed = acks().any(|ack| ack.has_closed() && ack.round == row.round);
    let accepted = meeting.accepted_writes(id, &fleet.replica, row.round)?;
    if row.is_late && has_closed {
        // Its gate has made sure that it has what the others accepted.
    } else if accepted == AcceptedWrites::InFlight {
        return Ok(());
    } else if accepted == AcceptedWrites::Received {
        counted::mark_all(job, sets)?;
    } else if !has_closed {
        let Some(old_form) = report(job, sets, &fleet, row, look)? else { return Ok(()) };
        let agrees =
            |ack: &Ack| ack.is_closing && ack.round == row.round && ack.sources_digest == old_form;
        if !others.iter().all(|(_, ack)| ack.as_ref().is_some_and(agrees)) {
            return Ok(());
        }
    }
    take(job, sets, Take::Counted)?;
    row.is_closing = false;
    let why = "every replica refuses old writes: those that arrive are decided";
    enter(job, sets, row, is_compared, why, |_| Ok(true))?;
    tell(job, &fleet, row, None)
}

/// Tells the others where this replica stands, with what it holds if that was just compared; without that
/// nothing unless they have heard something else.
pub(super) fn tell(job: &Job<'_>, fleet: &FleetRow, row: ModeRow, own: Option<Ack>) -> Result<()> {
    let meeting = Meeting::at(&job.db, &fleet.place)?;
    let before = meeting.read(job.id(), &fleet.replica)?;
    let own = own.map(|own| Ack { replica: fleet.replica.clone(), ..own });
    let own = own.map(|own| own.with_words_of(before.as_ref())).or_else(|| before.clone());
    let now = own.map(|own| own.in_mode(row));
    if let Some(now) = now.filter(|now| before.as_ref() != Some(now)) {
        meeting.write(&now)?;
    }
    Ok(())
}

/// Reports what this replica holds, and marks it; returns the digest of its old form, or nothing if others write
/// it too fast.
fn report(
    job: &mut Job<'_>,
    sets: &[EpochSet],
    fleet: &FleetRow,
    row: ModeRow,
    look: Look,
) -> Result<Option<String>> {
    let before = Meeting::at(&job.db, &fleet.place)?.read(job.id(), &fleet.replica)?;
    let is_marked = counted::are_all_marked(job.conn(), sets)?;
    let is_known = |ack: &Ack| {
        is_marked && ack.is_closing && ack.round == row.round && !ack.sources_digest.is_empty()
    };
    if let Some(ack) = before.filter(is_known).filter(|_| look != Look::First) {
        return Ok(Some(ack.sources_digest));
    }
    for _ in 0..TRIES {
        let Job { db, migration, options, session, .. } = &*job;
        let before = counted::last_notes(session.conn(), sets)?;
        let own = Facts::read(session.conn(), db, migration, sets, false, &options.cancel)?.own;
        if let Some(last) = counted::last_notes_if_unchanged(session.conn(), sets, &before)? {
            counted::mark_through(job, sets, &last)?;
            let old_form = own.sources_digest.clone();
            tell(job, fleet, row, Some(own))?;
            return Ok(Some(old_form));
        }
    }
    Ok(None)
}

/// Settles on behalf of `run`.
pub(crate) struct Follower {
    sets: Vec<EpochSet>,
    /// When new objects were last looked for.
    grown: Option<Instant>,
    /// Whether what is listed was compared again.
    looked: bool,
    /// Until when nothing is settled: the agent was told what it has to write, or others do not refuse old writes yet.
    rests: Option<Instant>,
    /// When the cluster was last checked for a replica that has reopened the epoch.
    polled: Instant,
    /// The data version at that time. Reports arrive only by the commits of other connections.
    polled_version: Option<i64>,
    /// The interval at which the reports of the other replicas are read.
    asks: Duration,
    searches: Schedule,
}

impl Follower {
    /// For the sets of a job, all of which have begun.
    pub fn new(job: &Job<'_>) -> Result<Self> {
        let sets = sets_in(job.conn(), job.migration)?;
        let asks = Self::asking_interval(job)?;
        Ok(Self {
            sets,
            asks,
            searches: Schedule::default(),
            grown: None,
            looked: false,
            rests: None,
            polled: Instant::now(),
            polled_version: None,
        })
    }

    fn asking_interval(job: &Job<'_>) -> Result<Duration> {
        Ok(ASKS + Cluster::cadence(job.conn(), job.id())?.reading_delay())
    }

    /// Settles what is noted, and lets new objects join the cohort, at most so often.
    pub fn settle(&mut self, job: &mut Job<'_>) -> Result<Settled> {
        let row = ModeRow::read(job.conn(), job.id())?;
        if row.closed() == ClosedObjects::Cohort
            && self.grown.is_none_or(|at| at.elapsed() >= PATIENCE)
        {
            grow(job, &self.sets, row.cohort_percent)?;
            self.grown = Some(Instant::now());
        }
        if self.rests.is_some_and(|until| Instant::now() < until) {
            return Ok(Settled::default());
        }
        if row.mode == Mode::ReadNewWriteNew
            && !row.is_closing
            && self.polled.elapsed() >= self.asks
        {
            // A replica that went back and forward again waits until this one has joined its round.
            let version = Some(job.session.data_version()?);
            if version != self.polled_version {
                agree(job, &mut self.sets, Look::Poll)?;
                self.asks = Self::asking_interval(job)?;
            }
            (self.polled, self.polled_version) = (Instant::now(), version);
        }
        let settled =
            settle_on_schedule(job, &mut self.sets, !self.looked, false, &mut self.searches)?;
        self.looked = true;
        let is_closing = self.sets.iter().any(|set| set.mode.is_closing);
        let rests =
            if settled.owed.is_empty() { is_closing.then_some(self.asks) } else { Some(PATIENCE) };
        self.rests = rests.map(|time| Instant::now() + time);
        Ok(settled)
    }
}
