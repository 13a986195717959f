//! Deciding whether a node's next action is due. An action interrupts following, so it is due only when the reports
//! of the other nodes allow it.

use std::sync::atomic::Ordering;
use std::time::Instant;

use rusqlite::Connection;

use super::Node;
use super::job::{Job, Local, State};
use crate::api::engine;
use crate::api::fleet::orders::End;
use crate::api::fleet::says;
use crate::db::cluster::{Refusing, Report};
use crate::db::crdt::positions::Position;
use crate::job::error::{Result, RunError};
use crate::job::state::{ClosedObjects, CohortRule, FleetRow, Mode, ModeRow, Phase};
use crate::replica::epoch::{Ack, waits_for_others};

/// A change of mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Forward(Mode),
    Back(Mode),
    /// Returns the objects whose forms agree to the old epoch.
    KeepGuards,
}

/// The next step towards the wanted mode, if one is left.
pub(super) fn next_step(state: &State, local: &Local) -> Option<Step> {
    let (wanted, now, named) = (&state.order.wanted, local.mode, &local.cohort.named);
    let has_cohort = now.closed() == ClosedObjects::Cohort || local.cohort != CohortRule::default();
    let to = wanted.mode?;
    if wanted.keep_guards && now.mode == to {
        // A kill may have interrupted the step.
        return (!state.attempt.has_released).then_some(Step::KeepGuards);
    }
    if now.mode.is_after(to) || (now.mode == to && has_cohort) {
        return Some(Step::Back(to));
    }
    if now.mode == to {
        // A kill may have interrupted the compaction.
        return (to == Mode::CompactOld && !state.attempt.has_compacted)
            .then_some(Step::Forward(to));
    }
    if has_cohort && wanted.is_partial() {
        let share = wanted.share().unwrap_or(0);
        let has_missed_rollback = !wanted.objects.starts_with(named)
            || (!wanted.objects.is_empty() && now.cohort_percent > share);
        if has_missed_rollback {
            return Some(Step::KeepGuards);
        }
        if share == now.cohort_percent && *named == wanted.objects {
            return None;
        }
    }
    now.mode.next().map(Step::Forward)
}

/// What a node does next.
pub(super) enum Next {
    Nothing,
    Act,
    WaitFor(String),
}

impl Node<'_> {
    /// Applies new limits, records this node's positions, and wakes the worker if an action is due.
    pub(super) fn plan(&self, job: &Job, conn: &Connection) -> Result<()> {
        let state = job.snapshot();
        let local = state.local(conn, &job.id)?;
        if let Some(local) = &local {
            self.apply_limits(job, &state)?;
            Self::record_refusing(job, conn, local.mode)?;
        }
        let for_columns = match &state.order.wanted.retire {
            Some(retirement) => self.plan_retirement(job, conn, &state, retirement).map(Some),
            None => self.roll(job, conn, &state, local.as_ref()).map(|it| it.map(Next::WaitFor)),
        };
        job.update(&state, |attempt| {
            attempt.refusal = None;
            match &for_columns {
                Err(error @ RunError::Refused { .. }) => attempt.refusal = Some(error.to_string()),
                Err(error) => attempt.waits_for = error.to_string(),
                Ok(_) => {}
            }
        });
        let for_columns = for_columns?;
        if state.attempt.has_leftovers && state.order.wanted.retire.is_none() {
            let has_index = local.is_some() || state.has_orphaned_index(conn)?;
            job.update(&state, |attempt| attempt.has_leftovers = has_index);
        }
        let next = match &local {
            Some(_) if state.removes() => Next::Act,
            _ if for_columns.is_some() => for_columns.unwrap_or(Next::Nothing),
            Some(local) if local.row.phase == Phase::Following => {
                self.next(job, conn, &state, local)?
            }
            Some(local) if local.row.phase == Phase::Closed => {
                self.after_closing(job, conn, &state)?
            }
            None if state.stays_closed() => {
                Self::record_position(job, conn, &state, Phase::Closed)?;
                Next::Nothing
            }
            _ => Next::Nothing,
        };
        let is_ahead = |peer: &Report| Mode::named(&peer.mode) == Some(Mode::ReadNewWriteNew);
        let has_peer_ahead = state.attempt.action_trouble.is_some()
            && self.peers(conn, &job.id)?.iter().any(is_ahead);
        job.update(&state, |attempt| {
            if has_peer_ahead {
                attempt.notice_peer_ahead();
            }
            // The worker has finished an action since the snapshot: look again.
            if attempt.is_due || state.attempt.is_due {
                return;
            }
            attempt.waits_for.clear();
            match next {
                Next::Act if attempt.rests_until.is_some_and(|until| Instant::now() < until) => {}
                Next::Act => {
                    attempt.is_due = true;
                    job.wake.store(true, Ordering::Relaxed);
                }
                Next::WaitFor(what) => (attempt.waits_for, attempt.action_trouble) = (what, None),
                Next::Nothing => attempt.action_trouble = None,
            }
        });
        Ok(())
    }

    fn apply_limits(&self, job: &Job, state: &State) -> Result<()> {
        if state.has_new_limits {
            engine::ask(self.db, &job.id, |settings, _| {
                settings.asked = state.order.wanted.limits.clone();
            })?;
            job.state.lock().has_new_limits = false;
        }
        Ok(())
    }

    /// Takes this node's position once per round, after it has begun to refuse old writes.
    fn record_refusing(job: &Job, conn: &Connection, mode: ModeRow) -> Result<()> {
        let round = (mode.mode == Mode::ReadNewWriteNew).then_some(mode.round);
        if job.state.lock().refusing.as_ref().map(|known| known.round) != round {
            let position = Position::received(conn)?;
            job.state.lock().refusing = round.map(|round| Refusing { round, position });
        }
        Ok(())
    }

    fn next(&self, job: &Job, conn: &Connection, state: &State, local: &Local) -> Result<Next> {
        let Some(migration) = &state.migration else { return Ok(Next::Nothing) };
        let Some(step) = next_step(state, local) else {
            if local.mode.is_closing {
                return Ok(Next::WaitFor(says::waiting(says::UNTIL_ARRIVED)));
            }
            let closes = state.order.wanted.end == Some(End::Close);
            return if closes { self.before_closing(job, conn, state) } else { Ok(Next::Nothing) };
        };
        let Some(own) = self.current_ack(conn, &job.id, state, local.mode)? else {
            return Ok(Next::WaitFor("comparing the old and the new form".to_owned()));
        };
        Ok(match step {
            // If the obstacle is on this node, the step finds out what it is.
            Step::Forward(to)
                if to != local.mode.mode && own.disagreements + own.undecided == 0 =>
            {
                match waits_for_others(&self.cluster, migration, own, to)? {
                    Some(condition) => Next::WaitFor(format!("{to} waits: {}", condition.evidence)),
                    None => Next::Act,
                }
            }
            Step::Forward(_) | Step::Back(_) | Step::KeepGuards => Next::Act,
        })
    }

    /// This node's acknowledgement, if it states the present mode and the order's statements.
    pub(super) fn current_ack(
        &self,
        conn: &Connection,
        id: &str,
        state: &State,
        mode: ModeRow,
    ) -> Result<Option<Ack>> {
        let wanted = &state.order.wanted;
        // A copy of another node's database has that node's name.
        let has_name = FleetRow::read(conn, id)?.is_some_and(|fleet| fleet.replica == self.name);
        let ack = Ack::of_report(id, &self.own_report(conn, id)?).ok().flatten();
        Ok(ack.filter(|ack| {
            has_name
                && (ack.mode, ack.round, ack.is_closing) == (mode.mode, mode.round, mode.is_closing)
                && (&ack.oldest_client, ack.readiness) == (&wanted.oldest_client, wanted.readiness)
        }))
    }
}
