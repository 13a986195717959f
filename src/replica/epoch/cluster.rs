//! The questions about gates that only a cluster can answer, or only a fleet's service and orders ask.

use std::path::Path;
use std::sync::atomic::AtomicBool;

use super::fleet::Meeting;
use super::gate::{Facts, Gate, Others, back, forward};
use super::{Ack, Condition, sets_in};
use crate::db::DbError;
use crate::db::cluster::{Cluster, Report};
use crate::db::crdt::positions::Position;
use crate::db::crdt::reader;
use crate::job::error::Result;
use crate::job::state::{Mode, ModeRow};
use crate::migration::Migration;

/// Whether this replica has the old writes that other replicas accepted before they began to refuse them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AcceptedWrites {
    Received,
    /// Some are missing, or a replica still accepts more.
    InFlight,
    /// Some replica reports no position: digests of the old form have to tell.
    Unknown,
}

impl Meeting {
    /// Compares the position of replica `own` with those at which the others began to refuse old writes in `round`.
    pub(super) fn accepted_writes(
        &self,
        migration: &str,
        own: &str,
        round: u32,
    ) -> Result<AcceptedWrites, DbError> {
        self.compare_positions(migration, &|report| (report.node != own).then_some(round))
    }

    /// Whether this replica has reached the position of every replica that has closed the epoch.
    pub(super) fn has_writes_of_closed(
        &self,
        migration: &str,
        others: &Others,
    ) -> Result<bool, DbError> {
        let round_of = |report: &Report| {
            let ack = others.acks().find(|ack| ack.replica == report.node && ack.has_closed());
            ack.map(|ack| ack.round)
        };
        Ok(self.compare_positions(migration, &round_of)? == AcceptedWrites::Received)
    }

    /// `round_of` selects the replicas, and the round that each must report.
    fn compare_positions(
        &self,
        migration: &str,
        round_of: &dyn Fn(&Report) -> Option<u32>,
    ) -> Result<AcceptedWrites, DbError> {
        let Self::Cluster(cluster) = self else { return Ok(AcceptedWrites::Unknown) };
        let conn = cluster.reader()?;
        let members = Cluster::reports(&conn, migration)?;
        if members.iter().any(|report| report.answer.is_none() && !report.ack.is_empty()) {
            return Ok(AcceptedWrites::Unknown);
        }
        let received = Position::received(&conn)?;
        let is_received = |report: &Report| {
            let refusing = report.answer.as_ref().and_then(|answer| answer.refusing.as_ref());
            round_of(report).is_none_or(|round| {
                refusing.is_some_and(|theirs| {
                    theirs.round == round && received.covers(&theirs.position)
                })
            })
        };
        Ok(if members.iter().all(is_received) {
            AcceptedWrites::Received
        } else {
            AcceptedWrites::InFlight
        })
    }
}

/// The first condition of the step to `to` that the acknowledgements do not meet. Reads no rows, so a service can
/// keep following until the step has a chance.
pub(crate) fn waits_for_others(
    cluster: &Cluster,
    migration: &Migration,
    own: Ack,
    to: Mode,
) -> Result<Option<Condition>> {
    let others = Others::Fleet(Meeting::Cluster(cluster.clone()).reports(migration.id.as_str())?);
    Ok(first_failed(forward(to, &Facts::acknowledged(own, migration), &others)))
}

/// The first condition that keeps this replica from going back to an earlier mode. Writes nothing.
pub(crate) fn blocks_going_back(
    db: &Path,
    migration: &Migration,
    cancel: &AtomicBool,
) -> Result<Option<Condition>> {
    let conn = reader(db)?;
    let sets = sets_in(&conn, migration)?;
    let facts = Facts { pending: 0, ..Facts::read(&conn, db, migration, &sets, true, cancel)? };
    let row = ModeRow::read(&conn, migration.id.as_str())?;
    Ok(first_failed(back(row, &facts, &Vec::new())))
}

fn first_failed(gate: Gate) -> Option<Condition> {
    gate.0.into_iter().find(|condition| !condition.holds)
}
