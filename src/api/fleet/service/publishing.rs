//! Publishing a closed migration from the node that the order names.
//!
//! # Operations
//! 1. Each node makes sure that it has the triggers which raise users' writes above published
//!    values, and then reports its position. No write that a publication could overwrite
//!    lies beyond it.
//! 2. The publisher reaches those positions, and checks its rows, as after closing (`closing`).
//! 3. It publishes, and reports its position again.
//! 4. Every other node is done once it has reached that position. Each node then removes its
//!    triggers, unless a late row needs them.

use rusqlite::Connection;

use super::Node;
use super::closing::missing_writes;
use super::job::{Job, State};
use super::plan::Next;
use crate::api::engine;
use crate::api::fleet::says;
use crate::db::cluster::Report;
use crate::db::crdt::positions::Position;
use crate::derived::pipeline::rule;
use crate::job::error::{Result, RunError};
use crate::job::publication;
use crate::job::state::Phase;
use crate::migration::Migration;

impl Node<'_> {
    /// Operation 1, before the position.
    pub(super) fn begin_publication(&self, conn: &Connection, id: &str) -> Result<()> {
        rule::write_without_lease(self.db, self.options, |conn| {
            publication::record_start(conn, id, "by order of the fleet")
        })?;
        rule::restore(conn, self.db, self.options).map(drop)
    }

    /// On the publisher, names a node whose users' writes the publication could overwrite.
    pub(super) fn unprotected_peer(
        &self,
        conn: &Connection,
        id: &str,
        state: &State,
        peers: &[Report],
    ) -> Result<Option<String>> {
        let wanted = &state.order.wanted;
        let is_publisher = wanted.publisher.as_deref() == Some(self.name);
        if !is_publisher || wanted.publish_anyway || state.attempt.is_published {
            return Ok(None);
        }
        let milestone = publication::needed_milestone(conn, id)?;
        Ok(peers.iter().find(|peer| !milestone.is_reached_by(peer)).map(|peer| {
            format!(
                "{} has forgotten the migration or runs an earlier release, so its users' writes \
                 are not protected",
                peer.node
            )
        }))
    }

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
        if publisher == self.name {
            // The report already says that rows are late.
            let has_failed = state.attempt.checked.as_ref().is_some_and(|it| it.failure.is_some());
            return Ok(if has_failed { Next::Nothing } else { Next::Act });
        }

        let peers = self.peers(conn, &job.id)?;
        let Some(report) = peers.iter().find(|peer| peer.node == publisher) else {
            let remedy = "repeat `fleet publish` on another node";
            return Ok(Next::WaitFor(format!("the publisher {publisher} was dropped; {remedy}")));
        };
        if !report.answer_to(&state.order.stamp.order).is_some_and(|answer| answer.published) {
            return Ok(Next::WaitFor(says::waiting(&format!("for {publisher} to publish"))));
        }
        Ok(missing_writes(conn, &job.id, state, &peers)?.map_or(Next::Act, Next::WaitFor))
    }

    /// Operation 3.
    pub(super) fn publish(&self, job: &Job, state: &State, migration: &Migration) -> Result<()> {
        let mut options = self.run_options(job);
        options.sql.anyway = state.order.wanted.publish_anyway;
        let report = engine::publish_as_agreed(self.db, migration, &options, self.monitor)?;
        if let Some(stop) = report.stop {
            return Err(RunError::Stopped(stop));
        }

        let position = Position::received(&self.cluster.reader()?)?;
        job.update(state, |attempt| {
            attempt.closing = Some((Phase::Closed, position));
            attempt.is_published = true;
        });
        Ok(())
    }

    /// Operation 4, on a node that has reached the publisher's position.
    pub(super) fn end_publication(&self, job: &Job, state: &State) -> Result<()> {
        let survey = publication::survey(&self.cluster.reader()?, &job.id)?.unwrap_or_default();
        // After `--anyway`, this node may have values that the publisher lacked.
        if survey.pending.count == 0 {
            rule::write_without_lease(self.db, &self.run_options(job), |conn| {
                publication::record_end(conn, &job.id, &survey)
            })?;
        }
        job.update(state, |attempt| attempt.is_published = true);
        Ok(())
    }
}
