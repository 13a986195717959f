//! Publishing a closed migration from the node that the order names.
//!
//! # Operations
//! 1. Each node makes sure that it has the triggers which raise users' writes above version 1, and
//!    then reports its position. No write that a publication could overwrite lies beyond it.
//! 2. The publisher reaches those positions, and checks its rows, as after closing (`closing`).
//! 3. It publishes, and reports its position again.
//! 4. Every other node is done once it has reached that position.

use rusqlite::Connection;

use super::Node;
use super::closing::missing_writes;
use super::job::{Job, State};
use super::plan::Next;
use crate::api::engine::{self, Outcome};
use crate::db::cluster::{Milestone, Report};
use crate::db::crdt::positions::Position;
use crate::job::error::{Result, RunError, Stop};
use crate::job::state::Phase;
use crate::migration::Migration;

impl Node<'_> {
    /// Decides what follows the check for late rows.
    pub(super) fn plan_publication(
        &self,
        job: &Job,
        conn: &Connection,
        state: &State,
    ) -> Result<Next> {
        let publisher = state.order.wanted.publisher.as_deref();
        let Some(publisher) = publisher.filter(|_| !state.attempt.is_published) else {
            return Ok(Next::Nothing);
        };
        let peers = self.peers(conn, &job.id)?;
        if publisher == self.name {
            return Ok(before_publishing(state, &peers));
        }

        let Some(report) = peers.iter().find(|peer| peer.node == publisher) else {
            let remedy = "repeat `fleet publish` on another node";
            return Ok(Next::WaitFor(format!("the publisher {publisher} was dropped; {remedy}")));
        };
        if !report.answer_to(&state.order.stamp.order).is_some_and(|answer| answer.published) {
            return Ok(Next::WaitFor(format!("waiting for {publisher} to publish")));
        }
        if let Some(writes) = missing_writes(conn, &job.id, state, &peers)? {
            return Ok(Next::WaitFor(writes));
        }
        job.update(state, |attempt| attempt.is_published = true);
        Ok(Next::Nothing)
    }

    /// Operation 3.
    pub(super) fn publish(&self, job: &Job, state: &State, migration: &Migration) -> Result<()> {
        let report = engine::publish(self.db, migration, &self.agreed_options(job), self.monitor)?;
        if report.outcome != Outcome::Complete {
            let stop = match report.reason {
                Some(reason) if reason != Stop::Interrupted.reason() => Stop::Window(reason),
                _ => Stop::Interrupted,
            };
            return Err(RunError::Stopped(stop));
        }

        let position = Position::received(&self.cluster.reader()?)?;
        job.update(state, |attempt| {
            attempt.closing = Some((Phase::Closed, position));
            attempt.is_published = true;
        });
        Ok(())
    }
}

fn before_publishing(state: &State, peers: &[Report]) -> Next {
    // The report already says that rows are late.
    if state.attempt.checked.as_ref().is_some_and(|checked| checked.failure.is_some()) {
        return Next::Nothing;
    }
    match peers.iter().find(|peer| !Milestone::Closed.is_reached_by(peer)) {
        Some(peer) => Next::WaitFor(format!(
            "{} has forgotten the migration, so its users' writes are not protected",
            peer.node
        )),
        None => Next::Act,
    }
}
