//! A rolling add: the order comes before the column, and no node sends it until every node has it.
//!
//! # Operations
//! 1. A node that lacks the column mutes it ([`mute`]), and reports that.
//! 2. The operator ships the schema files, and reloads the agents in any order.
//! 3. A node that has the column derives it, still muted.
//! 4. It unmutes once every node has verified its rows. Every node then has the column, and the
//!    triggers that protect a user's first write.
//!
//! A node that meets the order with the column already there mutes it only if another node does.
//! A new or restored node therefore refuses no write after the rollout.

use std::sync::atomic::Ordering;

use rusqlite::{Connection, TransactionBehavior};

use super::Node;
use super::closing::names;
use super::job::{Job, Local, State};
use crate::api::fleet::orders::End;
use crate::api::fleet::retirement::has_begun_here;
use crate::api::fleet::{mute, outside, says};
use crate::db::cluster::{AgentStart, Report, Rolling};
use crate::db::{self, Access, Doing};
use crate::job::error::Result;
use crate::job::state::Phase;
use crate::job::track::Triggers;

/// What a node does with the order's columns.
enum Verdict {
    Send,
    /// It mutes them; the text says what it waits for, unless that is its own work.
    Mute(Option<String>),
    /// It has them, and does not know yet whether the rollout is under way.
    Undecided(String),
}

fn rolling_of(report: &Report) -> Option<&Rolling> {
    report.answer.as_ref()?.rolling.as_ref()
}

/// `own` describes this node as it is now.
fn decide(state: &State, own: &Rolling, has_begun: bool, peers: &[Report]) -> Verdict {
    let any = |holds: fn(&Rolling) -> bool| peers.iter().filter_map(rolling_of).any(holds);
    let waiting = |names: String, what: &str| says::waiting(&format!("for {names} to {what}"));

    if state.order.wanted.end == Some(End::Remove) {
        // An agent cannot give a column back, so a partial rollout has to be completed.
        let differs = |peer: &Report| {
            let theirs = peer.answer_to(&state.order.stamp.order).and(rolling_of(peer));
            theirs.is_none_or(|theirs| theirs.lacks != own.lacks)
        };
        return names(peers, differs).filter(|_| own.muted).map_or(Verdict::Send, |names| {
            Verdict::Mute(Some(waiting(names, "report the same columns as this node")))
        });
    }
    if has_begun && !own.muted {
        return Verdict::Send;
    }
    if !own.lacks.is_empty() {
        let columns = own.lacks.join(", ");
        return Verdict::Mute(Some(says::waiting(&format!("for a reload that adds {columns}"))));
    }
    if any(|peer| peer.verified && !peer.muted) {
        return Verdict::Send;
    }
    if !own.muted && !any(|peer| peer.muted) {
        return names(peers, |peer| rolling_of(peer).is_none())
            .map_or(Verdict::Send, |names| Verdict::Undecided(waiting(names, "answer")));
    }
    if !own.verified {
        return Verdict::Mute(None);
    }
    names(peers, |peer| !rolling_of(peer).is_some_and(|it| it.verified))
        .map_or(Verdict::Send, |names| {
            Verdict::Mute(Some(waiting(names, "add and derive the column")))
        })
}

impl Node<'_> {
    /// Mutes or unmutes the order's columns, and lets the worker begin once they exist. Returns what
    /// this node waits for.
    pub(super) fn roll(
        &self,
        job: &Job,
        conn: &Connection,
        state: &State,
        local: Option<&Local>,
    ) -> Result<Option<String>> {
        let (id, columns) = (&job.id, &state.order.wanted.rolling);
        if columns.is_empty() {
            // This node may have missed the removal of an earlier order with that id.
            return self.unmute(conn, id).map(|()| None);
        }

        let local = local.filter(|_| !state.is_outdated());
        let mut own = Rolling {
            muted: mute::is_muting(conn, id)?,
            verified: state.stays_closed()
                || local.is_some_and(|it| matches!(it.row.phase, Phase::Following | Phase::Closed)),
            lacks: Vec::new(),
        };
        for column in columns {
            if !column.exists(conn)? {
                own.lacks.push(column.to_string());
            }
        }
        let has_begun = local.is_some() || own.verified;
        let mut peers = self.peers(conn, id)?;
        if own.muted {
            // A node that has joined meanwhile may still lack the column.
            peers.extend(outside::filter_reports(&Report::all(conn, id)?, &state.order.wanted));
        }
        let verdict = decide(state, &own, has_begun, &peers);
        if matches!(verdict, Verdict::Mute(_)) && state.order.wanted.end != Some(End::Remove) {
            mute::check_layout(conn, id)
                .inspect_err(|_| job.update(state, |it| it.rolling = None))?;
        }
        let may_derive = own.lacks.is_empty() && !matches!(verdict, Verdict::Undecided(_));
        own.muted = matches!(verdict, Verdict::Mute(_));

        let muted = if own.muted { &columns[..] } else { &[] };
        let triggers = mute::for_new_columns(conn, id, muted, state.migration.as_deref())?;
        self.set_triggers(conn, id, &triggers)?;
        job.update(state, |attempt| {
            attempt.rolling = Some(own);
            let was_held = !std::mem::replace(&mut attempt.may_derive, may_derive);
            if was_held && may_derive && !has_begun {
                job.wake.store(true, Ordering::Relaxed);
            }
        });
        Ok(match verdict {
            Verdict::Send => None,
            Verdict::Mute(what) => what,
            Verdict::Undecided(what) => Some(what),
        })
    }

    pub(super) fn unmute(&self, conn: &Connection, id: &str) -> Result<()> {
        self.set_triggers(conn, id, &Triggers::new(String::new()))
    }

    /// Gives the order `id` exactly the `wanted` triggers.
    pub(super) fn set_triggers(
        &self,
        conn: &Connection,
        id: &str,
        wanted: &Triggers,
    ) -> Result<()> {
        if mute::is_current(conn, id, wanted)? {
            return Ok(());
        }
        self.change_schema(conn, |tx| {
            // The triggers of a retirement that has begun are permanent.
            if has_begun_here(tx, id)? {
                return Ok(());
            }
            Ok(mute::replace(tx, id, wanted)?)
        })
    }

    /// Makes a brief `change` of the schema beside the agent, without a lease.
    pub(super) fn change_schema(
        &self,
        conn: &Connection,
        change: impl FnOnce(&Connection) -> Result<()>,
    ) -> Result<()> {
        // An agent that has not committed since its reload would refuse merges after our change.
        self.cluster.write(&["UPDATE dotfill_replicas SET says = says WHERE 0".to_owned()])?;
        AgentStart::new(self.db, conn)?.wait();

        let (mut writer, what) = (db::open(self.db, Access::Write)?, "mute or unmute a column");
        let cancel = &self.options.cancel;
        let tx = db::begin_unless(&mut writer, TransactionBehavior::Immediate, what, cancel)?;
        change(&tx)?;
        Ok(tx.commit().doing(what)?)
    }
}
