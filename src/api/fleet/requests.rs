//! Turning an operator's request into an order. A request that cannot be carried out is refused here, before any
//! node sees it.

mod ending;
mod modes;
mod retiring;
mod rolling;

use std::path::Path;
use std::sync::atomic::AtomicBool;

pub use self::modes::ModeRequest;
use super::hints::Hints;
use super::orders::{End, Order, REMOVED, Wanted, new_id, not_started};
use super::outside;
use super::view::{Fleet, Standing};
use crate::db::cluster::{Cluster, Report};
use crate::job::error::{Result, RunError};
use crate::job::publication;
use crate::job::state::Phase;
use crate::job::throttle::Limits;
use crate::migration::Migration;

/// A request that every node has to answer.
#[derive(Clone, Debug)]
pub enum Request {
    /// A SQL file that is not translated retires the columns that it drops.
    Start {
        file: Box<Migration>,
        nodes: Vec<String>,
        rolling: bool,
    },
    Mode(ModeRequest),
    Close {
        anyway: bool,
    },
    Publish {
        limits: Limits,
        anyway: bool,
    },
    Remove,
}

/// Gives the order that a request asks for, and returns it. Repeating the current order changes nothing, unless a
/// node has failed: then every node tries again.
pub fn give(
    cluster: &Cluster,
    id: &str,
    request: Request,
    hints: &Hints,
    cancel: &AtomicBool,
) -> Result<Order> {
    let conn = cluster.reader()?;
    let before = Order::read(&conn, id)?.filter(|order| !order.wanted.file.is_empty());
    let is_start = matches!(request, Request::Start { .. });
    if before.is_none() && !is_start {
        return Err(not_started(id));
    }
    let fleet = Fleet::read(&conn, id, before.unwrap_or_default())?;
    let judge = Judge { id, fleet: &fleet, cluster, hints, cancel };
    let before = &fleet.order;
    let has_more = matches!(request, Request::Publish { .. })
        && before.wanted.publisher.is_some()
        && fleet.is_done()
        && publication::survey(&conn, id)?.is_some_and(|survey| survey.pending.count > 0);
    let wanted = match request {
        Request::Start { file, nodes, rolling } => {
            judge.check_uses_no_retired_column(&file)?;
            let wanted = judge.start(&file, nodes)?;
            match file.script() {
                Some(script) => judge.retire(script, wanted)?,
                None if rolling => judge.roll(&file, wanted)?,
                None => wanted,
            }
        }
        Request::Remove if before.wanted.retire.is_some() && !judge.has_begun_to_retire()? => {
            Wanted { end: Some(End::Remove), ..before.wanted.clone() }
        }
        _ if before.wanted.retire.is_some() => judge.refuse(
            "it retires a column, which is permanent once a node has begun",
            "leave the order as it is: new and restored nodes need it",
        )?,
        Request::Mode(request) => judge.mode(request)?,
        Request::Close { anyway } => judge.close(anyway)?,
        Request::Publish { limits, anyway } => judge.publish(limits, anyway, has_more)?,
        Request::Remove => judge.remove()?,
    };
    judge.check_releases(&wanted.nodes)?;
    let is_repeat = wanted.has_goal_of(&before.wanted);
    let has_failed = |report: &Report| matches!(fleet.standing(report), Standing::Failed(_));
    let is_retry = is_repeat && fleet.reports.iter().any(has_failed);
    if wanted == before.wanted && !is_retry && !has_more {
        return Ok(before.clone());
    }
    let mut order = Order { wanted, stamp: before.stamp.clone() };
    order.sign(&conn)?;
    if !is_repeat || is_retry || has_more {
        order.stamp.order = new_id(&format!("{order:?}"));
        order.stamp.is_retry = is_retry;
    }
    if is_start && (before.wanted.file.is_empty() || before.wanted.end == Some(End::Remove)) {
        order.stamp.run = order.stamp.order.clone();
        order.stamp.sqlite = Some(crate::db::SqliteVersion::own());
    }
    order.publish(cluster, id)?;
    Ok(order)
}

/// Stops waiting for a node.
pub fn drop_node(
    cluster: &Cluster,
    wanted: &mut Wanted,
    id: &str,
    node: String,
    hints: &Hints,
) -> Result<()> {
    if wanted.nodes == [node.as_str()] {
        let remedy = format!("`{}` adds others", hints.command("start", &["--nodes", "NAMES"]));
        return Err(RunError::refused(id, format!("{node} is its last node"), remedy));
    }
    let outside = outside::filter_reports(&Report::all(&cluster.reader()?, id)?, wanted);
    let known = outside.iter().map(|report| &report.node);
    if !known.chain(&wanted.nodes).chain(&wanted.dropped).any(|one| *one == node) {
        let remedy = format!("its nodes are {}", wanted.nodes.join(", "));
        return Err(RunError::refused(id, format!("it has no node {node}"), remedy));
    }
    wanted.nodes.retain(|one| *one != node);
    wanted.dropped.retain(|one| *one != node);
    wanted.dropped.push(node);
    Ok(())
}

/// Judges requests against the state of the fleet, as far as this node knows it.
struct Judge<'j> {
    id: &'j str,
    fleet: &'j Fleet,
    cluster: &'j Cluster,
    hints: &'j Hints,
    cancel: &'j AtomicBool,
}

impl Judge<'_> {
    fn wanted(&self) -> &Wanted {
        &self.fleet.order.wanted
    }

    fn refuse<T>(&self, problem: impl Into<String>, remedy: impl Into<String>) -> Result<T> {
        Err(RunError::refused(self.id, problem, remedy))
    }

    /// The name of the first node whose report matches.
    fn find(&self, matches: impl Fn(&Report) -> bool) -> Option<&str> {
        self.fleet.reports.iter().find(|report| matches(report)).map(|report| report.node.as_str())
    }

    /// A node that has closed the migration, or has agreed to and may do so at any moment.
    fn closed_node(&self) -> Option<&str> {
        let order = &self.fleet.order.stamp.order;
        let has_agreed = |report: &Report| {
            report.answer_to(order).is_some_and(|answer| answer.closing.is_some())
        };
        self.find(|report| report.phase == Phase::Closed.as_str()).or_else(|| self.find(has_agreed))
    }

    fn start(&self, file: &Migration, mut nodes: Vec<String>) -> Result<Wanted> {
        if nodes.iter().any(|node| node.trim().is_empty()) {
            return self
                .refuse("--nodes has an empty name", "separate the names with single commas");
        }
        let before = self.wanted();
        let mut wanted = if before.end == Some(End::Remove) && !self.has_begun_to_retire()? {
            self.check_is_removed()?;
            Wanted { dropped: before.dropped.clone(), ..Wanted::default() }
        } else {
            before.clone()
        };
        let known = Migration::parse(&wanted.file, Path::new(self.id)).ok();
        if known.is_some_and(|known| known.digest != file.digest) {
            let mut remedy = "give the changed migration a new id".to_owned();
            if self.closed_node().is_none() {
                remedy = format!(
                    "{remedy}, or first remove the old one: `{}`",
                    self.hints.command("remove", &[])
                );
            }
            return self.refuse("the cluster has started another file under that id", remedy);
        }
        wanted.nodes.append(&mut nodes);
        wanted.nodes.sort_unstable();
        wanted.nodes.dedup();
        wanted.dropped.retain(|node| !wanted.nodes.contains(node));
        wanted.file.clone_from(&file.text);
        // Closing can be withdrawn until a node has agreed. After that, new nodes close too.
        wanted.end = wanted.end.filter(|_| self.closed_node().is_some());
        Ok(wanted)
    }

    /// Refuses a new start while a node still has the migration that is being removed.
    fn check_is_removed(&self) -> Result<()> {
        let is_left = |report: &Report| report.format() > 0 && report.phase != REMOVED;
        if let Some(node) = self.find(is_left) {
            let (remove, drop) = (self.hints.command("remove", &[]), self.hints.drop_node(node));
            return self.refuse(
                format!("node {node} has not removed the earlier migration with that id yet"),
                format!("wait for it with `{remove}`; if the node is gone, `{drop}` stops waiting for it"),
            );
        }
        Ok(())
    }

    /// Refuses an order for a node whose release would misread the reports of the others.
    fn check_releases(&self, nodes: &[String]) -> Result<()> {
        let conn = self.cluster.reader()?;
        let all = Report::all(&conn, self.id)?;
        // This node is upgraded, although its service may not have reported since.
        let own_site = crate::replica::epoch::site(&conn, self.id)?.0;
        let is_too_old = |report: &&Report| {
            report.is_too_old()
                && Some(&report.site) != own_site.as_ref()
                && report.phase != REMOVED
                && nodes.contains(&report.node)
        };
        all.iter().find(is_too_old).map_or(Ok(()), |Report { node, .. }| {
            let drop = self.hints.drop_node(node);
            self.refuse(
                format!("node {node} has last reported with a release of dotfill before 2026-12.5"),
                format!("upgrade dotfill there and start its service; if the node is gone, `{drop}` stops waiting for it"),
            )
        })
    }
}
