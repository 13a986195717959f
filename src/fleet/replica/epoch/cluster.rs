//! The questions about gates that only a cluster can answer, or only a fleet's service and orders ask.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::AtomicBool;

use rusqlite::Connection;

use super::fleet::Meeting;
use super::gate::{Facts, Gate, Others, back, forward};
use super::{Ack, Condition, sets_in};
use crate::db::DbError;
use crate::db::cluster::{Cluster, Report};
use crate::db::crdt::positions::Present;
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
        let Some((conn, reports)) = self.reports_with_positions(migration)? else {
            return Ok(AcceptedWrites::Unknown);
        };
        let sites = reports.iter().map(|report| report.site.clone());
        let present = Present::read(&conn, sites.collect())?;

        let mut peers = reports.iter().filter(|report| report.node != own);
        Ok(if peers.all(|peer| has_reached(&present, peer, round)) {
            AcceptedWrites::Received
        } else {
            AcceptedWrites::InFlight
        })
    }

    /// Whether this replica has reached the position of every replica that has closed the epoch.
    pub(super) fn has_writes_of_closed(
        &self,
        migration: &str,
        others: &Others,
    ) -> Result<bool, DbError> {
        let Some((conn, reports)) = self.reports_with_positions(migration)? else {
            return Ok(false);
        };
        let closed = others.acks().filter(|ack| ack.has_closed());
        let closed: BTreeMap<_, _> = closed.map(|ack| (&ack.replica, ack.round)).collect();

        for round in closed.values().copied().collect::<BTreeSet<_>>() {
            let members = reports.iter().filter(|report| report.refusing_in(round).is_some());
            let present = Present::read(&conn, members.map(|it| it.site.clone()).collect())?;
            let is_reached = |report: &Report| {
                if closed.get(&report.node) == Some(&round) {
                    return has_reached(&present, report, round);
                }
                // An abridged position omits the writes of the other members.
                report.refusing_in(round).is_none_or(|it| present.has_own_writes(it, &report.site))
            };
            if !reports.iter().all(is_reached) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The reports of a cluster, unless one of its nodes cannot report positions.
    fn reports_with_positions(
        &self,
        migration: &str,
    ) -> Result<Option<(Connection, Vec<Report>)>, DbError> {
        let Self::Cluster(cluster) = self else { return Ok(None) };
        let conn = cluster.reader()?;
        let reports = Cluster::reports(&conn, migration)?;
        let has_positions = reports.iter().all(|it| it.answer.is_some() || it.ack.is_empty());
        Ok(has_positions.then_some((conn, reports)))
    }
}

fn has_reached(present: &Present, peer: &Report, round: u32) -> bool {
    peer.refusing_in(round).is_some_and(|theirs| present.lacks(theirs, &peer.site).is_none())
}

/// The first condition of the step to `to` that the acknowledgements do not meet. Reads no rows, so a service can
/// keep following until the step has a chance.
pub fn waits_for_others(
    cluster: &Cluster,
    migration: &Migration,
    own: Ack,
    to: Mode,
) -> Result<Option<Condition>> {
    let others = Others::Fleet(Meeting::Cluster(cluster.clone()).reports(migration.id.as_str())?);
    Ok(first_failed(forward(to, &Facts::acknowledged(own, migration), &others)))
}

/// The first condition that keeps this replica from going back to an earlier mode. Writes nothing.
pub fn blocks_going_back(
    db: &Path,
    migration: &Migration,
    cancel: &AtomicBool,
) -> Result<Option<Condition>> {
    let conn = reader(db)?;
    let sets = sets_in(&conn, migration)?;
    let facts = Facts { pending: 0, ..Facts::read(&conn, db, migration, &sets, true, cancel)? };
    let row = ModeRow::read(&conn, migration.id.as_str())?;
    Ok(first_failed(back(row.closed_in(&conn, migration.id.as_str())?, &facts, &Vec::new())))
}

fn first_failed(gate: Gate) -> Option<Condition> {
    gate.0.into_iter().find(|condition| !condition.holds)
}
