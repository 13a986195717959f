//! What operators want of a migration, and what the nodes say to it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Report};
use crate::db::{self, Access};
use crate::epoch::{Ack, Readiness};
use crate::error::{Result, RunError};
use crate::migration::Migration;
use crate::pipeline::settings::asker;
use crate::state::{Mode, Phase};
use crate::throttle::Limits;

/// How long two operators may need to hear of each other: what one writes is seen elsewhere after
/// 15 to 28 ms.
const SETTLES: Duration = Duration::from_millis(300);

words! {
    /// How a migration ends on every node.
    pub enum End {
        /// Its values stay.
        Close = "close",
        /// What it has written goes.
        Remove = "remove",
    }
}

/// What is wanted of one migration, on every node of a fleet.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Wanted {
    pub file: String,
    /// The nodes that carry it out, and have to agree.
    pub nodes: Vec<String>,
    /// Nodes that nobody waits for any more. One that returns is waited for again.
    pub dropped: Vec<String>,
    pub end: Option<End>,
    /// The mode that the sets are to reach, step by step.
    pub mode: Option<Mode>,
    /// The share of the objects, in percent, of which old writes are refused first.
    pub percent: Option<u8>,
    /// Where each node keeps what compaction removes.
    pub export: Option<PathBuf>,
    /// The limits that every node keeps to; a pause is one of them.
    pub limits: Limits,
    /// The oldest client that is in use anywhere.
    pub oldest_client: Option<String>,
    /// What is said of the time after the old form.
    pub readiness: Readiness,
    /// Who wants it, and since when.
    pub by: String,
}

impl Wanted {
    fn read(conn: &Connection, id: &str) -> Result<Option<Self>> {
        let text = Cluster::orders(conn)?.into_iter().find(|(one, _)| one == id);
        text.map(|(_, text)| Self::parse(id, &text)).transpose()
    }

    /// Reads an order that has arrived.
    pub(super) fn parse(id: &str, text: &str) -> Result<Self> {
        let refused =
            |error| unreadable(id, format!("what is wanted of it cannot be read: {error}"));
        serde_json::from_str(text).map_err(refused)
    }

    pub fn migration(&self, id: &str) -> Result<Migration> {
        Migration::parse(&self.file, Path::new(id)).map_err(|e| unreadable(id, e.to_string()))
    }

    /// The share of the objects at which the nodes stay, one step before the mode that is wanted.
    pub(super) fn share(&self) -> Option<u8> {
        self.percent.filter(|n| self.mode == Some(Mode::ReadNewWriteNew) && (1..100).contains(n))
    }

    /// Whether a node has done what is wanted.
    pub fn is_done(&self, report: &Report) -> bool {
        let phase = Phase::named(&report.phase);
        match self.end {
            Some(End::Remove) => report.phase == REMOVED,
            Some(End::Close) => phase == Some(Phase::Closed),
            None => {
                let ack: Option<Ack> = serde_json::from_str(&report.ack).ok();
                let in_mode = |mode| ack.is_some_and(|ack| ack.mode == mode && !ack.is_closing);
                let in_share = self.share().is_some_and(|share| report.says == refusing(share));
                matches!(phase, Some(Phase::Following | Phase::Closed))
                    && (in_share || self.mode.is_none_or(in_mode))
            }
        }
    }
}

/// Says that the cluster has no order for a migration.
pub fn not_started(id: &str) -> RunError {
    let remedy = "`dotfill fleet start MIGRATION --nodes NAMES --db FILE` starts it on the nodes that it names";
    RunError::refused(id, "nobody has started it in this cluster", remedy)
}

/// What a node says that has reached a share; the others know it by these words.
pub(super) fn refusing(share: u8) -> String {
    format!("{share} % refuse old writes")
}

fn unreadable(id: &str, problem: String) -> RunError {
    RunError::refused(id, problem, "use the same release on every node")
}

/// The phase of a migration of which nothing is left.
pub(super) const REMOVED: &str = "removed";

/// What is wanted of a migration, and how far the nodes are.
#[derive(Clone, Debug)]
pub struct Fleet {
    pub wanted: Wanted,
    /// The last report of each node; one that has never reported has no phase.
    pub reports: Vec<Report>,
}

impl Fleet {
    /// Whether every node has done what is wanted.
    pub fn is_done(&self) -> bool {
        self.reports.iter().all(|report| self.wanted.is_done(report))
    }
}

/// Looks at a fleet, as far as the node with `db` has heard of it.
pub fn look(db: &Path, id: &str) -> Result<Fleet> {
    let conn = db::open(db, Access::Read)?;
    let known =
        if db::has_table(&conn, "dotfill_migrations")? { Wanted::read(&conn, id)? } else { None };
    let wanted = known.ok_or_else(|| not_started(id))?;
    let known = Cluster::reports(&conn, id)?;
    let report = |node: &String| {
        let silent = || Report {
            node: node.clone(),
            says: "has not reported".to_owned(),
            ..Report::default()
        };
        known.iter().find(|report| report.node == *node).cloned().unwrap_or_else(silent)
    };
    let reports = wanted.nodes.iter().map(report).collect();
    Ok(Fleet { wanted, reports })
}

/// Changes what is wanted of a migration on every node. It is an error if
/// another operator has ordered something else at the same moment.
pub fn order(
    cluster: &Cluster,
    id: &str,
    change: impl FnOnce(&mut Wanted) -> Result<()>,
) -> Result<()> {
    let conn = cluster.reader()?;
    let mut wanted = Wanted::read(&conn, id)?.unwrap_or_default();
    change(&mut wanted)?;
    let (by, at) = asker(&conn)?;
    wanted.by = format!("{by} at {at}");
    let text = serde_json::to_string(&wanted).map_err(|error| {
        RunError::refused(id, error.to_string(), "name another file with --export")
    })?;
    cluster.order(id, &text)?;
    std::thread::sleep(SETTLES);
    let now = Wanted::read(&cluster.reader()?, id)?.unwrap_or_default();
    if now != wanted {
        let problem =
            format!("{} has ordered something else at the same moment, and that stands", now.by);
        let remedy = "look at it with `dotfill fleet status`, then repeat the command";
        return Err(RunError::refused(id, problem, remedy));
    }
    Ok(())
}
