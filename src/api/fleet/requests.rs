//! Turning an operator's request into an order. A request that cannot be carried out is refused here, before any
//! node sees it.

mod ending;

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

use super::hints::Hints;
use super::orders::{End, Order, REMOVED, Wanted, new_id, not_started};
use super::view::{Fleet, Standing};
use crate::compat::Release;
use crate::db::cluster::{Cluster, Report};
use crate::job::error::{Result, RunError};
use crate::job::state::{ClosedObjects, MigrationRow, Mode, ModeRow, Phase};
use crate::job::throttle::Limits;
use crate::migration::Migration;
use crate::replica::epoch::{
    Readiness, add_names, blocks_going_back, check_may_keep_guards, check_may_name, find_objects,
    version,
};

/// A request that every node has to answer.
#[derive(Clone, Debug)]
pub enum Request {
    Start { file: Box<Migration>, nodes: Vec<String> },
    Mode(ModeRequest),
    Close { anyway: bool },
    Publish(Limits),
    Remove,
}

/// The arguments of `fleet mode`.
#[derive(Clone, Debug)]
pub struct ModeRequest {
    pub to: Mode,
    pub percent: Option<u8>,
    /// The keys of objects, as the operator typed them.
    pub objects: Vec<String>,
    pub keep_guards: bool,
    pub export: Option<PathBuf>,
    pub oldest_client: Option<String>,
    pub readiness: Readiness,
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
    let wanted = match request {
        Request::Start { file, nodes } => judge.start(&file, nodes)?,
        Request::Mode(request) => judge.mode(request)?,
        Request::Close { anyway } => judge.close(anyway)?,
        Request::Publish(limits) => judge.publish(limits)?,
        Request::Remove => judge.remove()?,
    };
    let is_repeat = wanted.has_goal_of(&before.wanted);
    let has_failed = |report: &Report| matches!(fleet.standing(report), Standing::Failed(_));
    let is_retry = is_repeat && fleet.reports.iter().any(has_failed);
    if wanted == before.wanted && !is_retry {
        return Ok(before.clone());
    }
    let mut order = Order { wanted, stamp: before.stamp.clone() };
    order.sign(&conn)?;
    if !is_repeat || is_retry {
        order.stamp.order = new_id(&format!("{order:?}"));
        order.stamp.is_retry = is_retry;
    }
    if is_start && (before.wanted.file.is_empty() || before.wanted.end == Some(End::Remove)) {
        order.stamp.run = order.stamp.order.clone();
    }
    order.publish(cluster, id)?;
    Ok(order)
}

/// Stops waiting for a node.
pub fn drop_node(wanted: &mut Wanted, id: &str, node: String, hints: &Hints) -> Result<()> {
    if wanted.nodes == [node.as_str()] {
        let remedy = format!("`{}` adds others", hints.command("start", &["--nodes", "NAMES"]));
        return Err(RunError::refused(id, format!("{node} is its last node"), remedy));
    }
    if !wanted.nodes.contains(&node) && !wanted.dropped.contains(&node) {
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
        let mut wanted = if before.end == Some(End::Remove) {
            self.check_is_removed(&nodes)?;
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
    fn check_is_removed(&self, new_nodes: &[String]) -> Result<()> {
        let is_left = |report: &Report| report.format() > 0 && report.phase != REMOVED;
        if let Some(node) = self.find(is_left) {
            let (remove, drop) = (self.hints.command("remove", &[]), self.hints.drop_node(node));
            return self.refuse(
                format!("node {node} has not removed the earlier migration with that id yet"),
                format!("wait for it with `{remove}`; if the node is gone, `{drop}` stops waiting for it"),
            );
        }
        // A dropped node rolls the earlier migration back when it returns, but only if it can tell runs apart.
        let all = Report::all(&self.cluster.reader()?, self.id)?;
        let is_unsafe = |report: &&Report| {
            report.format() == 1 && is_left(report) && new_nodes.contains(&report.node)
        };
        all.iter().find(is_unsafe).map_or(Ok(()), |Report { node, .. }| {
            self.refuse(
                format!("node {node} runs an earlier release and has not removed the earlier migration with that id"),
                "start its service and wait until it has, or leave it out of --nodes",
            )
        })
    }

    fn mode(&self, request: ModeRequest) -> Result<Wanted> {
        let ModeRequest { to, percent, objects, keep_guards, export, oldest_client, readiness } =
            request;
        let before = self.wanted();
        let migration = before.migration(self.id)?;
        if !migration.has_sets() {
            let remedy = format!("`{}` ends it", self.hints.command("close", &[]));
            return self.refuse("it has no set, and only sets have modes", remedy);
        }
        if let Some(node) = self.closed_node() {
            return self.refuse(
                format!("node {node} has closed it, or is about to"),
                "a closed migration keeps its mode; start a new one with another id",
            );
        }
        let is_going = |report: &Report| {
            [REMOVED, Phase::RollingBack.as_str(), Phase::RolledBack.as_str()]
                .contains(&&*report.phase)
        };
        if let Some(node) = self.find(is_going).filter(|_| before.end == Some(End::Remove)) {
            let remedy = format!(
                "`{}` completes that; then start it again",
                self.hints.command("remove", &[])
            );
            return self.refuse(format!("node {node} has begun to remove it"), remedy);
        }
        if percent.is_some() && to != Mode::ReadNewWriteNew {
            return self.refuse(
                "only read-new-write-new can be entered for a share of the objects",
                "leave out --percent",
            );
        }
        if export.is_some() && to != Mode::CompactOld {
            return self.refuse(
                "only compact-old removes something that can be exported",
                "leave out --export",
            );
        }
        let oldest_client = oldest_client.or_else(|| before.oldest_client.clone());
        let mut wanted = Wanted {
            mode: Some(to),
            objects: find_objects(self.cluster.db(), &migration, &objects)?,
            keep_guards,
            percent,
            export,
            oldest_client,
            readiness,
            end: None,
            ..before.clone()
        };
        self.complete_cohort(&mut wanted, to)?;
        self.check_clients(&wanted, to, migration.minimum_client.as_deref())?;
        self.check_may_go_back(&migration, to)?;
        let reached = self.local_mode()?.filter(|row| row.closed() == ClosedObjects::Cohort);
        if let Some((share, row)) =
            wanted.share().zip(reached).filter(|(share, row)| *share < row.cohort_percent)
        {
            let back = self.hints.mode(&wanted, Mode::ReadNewWriteBoth);
            return self.refuse(
                format!(
                    "{} % of the objects refuse old writes already, which is more than {share} %",
                    row.cohort_percent
                ),
                format!("a share only grows; `{back}` accepts old writes again"),
            );
        }
        Ok(wanted)
    }

    /// Carries the share and the named objects of the present order over to a partial one, so that
    /// a node that has missed an order ends with the same cohort.
    fn complete_cohort(&self, wanted: &mut Wanted, to: Mode) -> Result<()> {
        check_may_name(self.id, &wanted.objects, to, wanted.percent)?;
        if wanted.is_partial() {
            wanted.objects = add_names(self.id, &self.wanted().objects, &wanted.objects)?;
            wanted.percent = wanted.percent.or_else(|| self.wanted().share());
        }
        if wanted.objects.is_empty() && !wanted.keep_guards {
            return Ok(());
        }

        let modes = self.fleet.reports.iter().filter_map(Fleet::mode_of);
        let furthest = modes.reduce(|a, b| if b.is_after(a) { b } else { a }).unwrap_or_default();
        if wanted.keep_guards {
            check_may_keep_guards(self.id, furthest, to)?;
        } else if furthest.is_after(Mode::ReadNewWriteBoth) {
            return self
                .refuse(format!("a node has all objects in {furthest}"), "leave out --object");
        }
        self.find(Report::needs_whole_reports).map_or(Ok(()), |node| {
            self.refuse(
                format!("node {node} runs an earlier release, without --object and --keep-guards"),
                "upgrade dotfill there first",
            )
        })
    }

    /// Refuses an order whose statement about clients could never open the gate.
    fn check_clients(&self, wanted: &Wanted, to: Mode, minimum: Option<&str>) -> Result<()> {
        let oldest = wanted.oldest_client.as_deref();
        let parsed = oldest.map(version).transpose();
        let parsed = parsed.or_else(|problem| self.refuse(problem, "correct --oldest-client"))?;
        let Some(minimum) = minimum.filter(|_| to.is_after(Mode::ReadNewWriteBoth)) else {
            return Ok(());
        };
        let problem = match oldest {
            Some(_) if parsed >= version(minimum).ok() => return Ok(()),
            Some(oldest) => {
                format!("{to} needs clients of {minimum} or later, and the oldest one is {oldest}")
            }
            None => {
                format!("{to} needs clients of {minimum} or later, and --oldest-client is missing")
            }
        };
        self.refuse(
            problem,
            format!("once no older client is in use: `{}`", self.hints.repeat(wanted)),
        )
    }

    /// The mode of the migration in this node's database, if it is followed here.
    fn local_mode(&self) -> Result<Option<ModeRow>> {
        let conn = self.cluster.reader()?;
        let digest = self.wanted().migration(self.id)?.digest;
        let is_followed = |row: MigrationRow| row.phase == Phase::Following && row.digest == digest;
        let row = ModeRow::read(&conn, self.id)?;
        Ok(MigrationRow::read(&conn, self.id)?.is_some_and(is_followed).then_some(row))
    }

    /// Refuses to go back to `to` if data would be lost.
    fn check_may_go_back(&self, migration: &Migration, to: Mode) -> Result<()> {
        let compacted = self.find(|report| Fleet::mode_of(report) == Some(Mode::CompactOld));
        if let Some(node) = compacted.filter(|_| to != Mode::CompactOld) {
            let onward = self.hints.mode(self.wanted(), Mode::CompactOld);
            let problem = format!("node {node} has removed the old form, so there is no way back");
            return self.refuse(
                problem,
                format!(
                    "`{onward}` completes that, and `{}` ends it",
                    self.hints.command("close", &[])
                ),
            );
        }
        // Before old writes are refused, a difference may be in flight and can be corrected in either form.
        let is_back = |row: &ModeRow| row.closed() == ClosedObjects::All && row.mode.is_after(to);
        if !self.local_mode()?.as_ref().is_some_and(is_back) {
            return Ok(());
        }
        blocks_going_back(self.cluster.db(), migration, self.cancel)?.map_or(Ok(()), |blocker| {
            self.refuse(
                format!("going back to {to} would lose data: {}", blocker.evidence),
                blocker.remedy.unwrap_or_default(),
            )
        })
    }

    fn close(&self, anyway: bool) -> Result<Wanted> {
        let before = self.wanted();
        if before.end == Some(End::Remove) {
            let remedy = format!(
                "`{}` completes that; then start it again",
                self.hints.command("remove", &[])
            );
            return self.refuse("it is being removed, or was removed", remedy);
        }
        let modes = || self.fleet.reports.iter().filter_map(Fleet::mode_of).chain(before.mode);
        let is_early = modes().all(|mode| !mode.is_after(Mode::ReadNewWriteOld));
        let is_midway = |mode: &Mode| *mode != Mode::CompactOld;
        if let Some(mode) = modes()
            .filter(|mode| !is_early && is_midway(mode))
            .reduce(|a, b| if b.is_after(a) { b } else { a })
        {
            let (onward, back) = (
                self.hints.mode(before, Mode::CompactOld),
                self.hints.mode(before, Mode::ReadNewWriteOld),
            );
            return self.refuse(
                format!(
                    "its sets cannot be closed midway, in {mode}: the two forms would no \
                 longer be compared, and late writes not decided"
                ),
                format!("first continue with `{onward}`, or go back with `{back}`"),
            );
        }
        if !anyway && before.end.is_none() {
            self.check_covers_cluster()?;
        }
        Ok(Wanted { end: Some(End::Close), ..before.clone() })
    }

    fn remove(&self) -> Result<Wanted> {
        let before = self.wanted();
        // Release 2026-12 accepted the order, and its nodes forgot a closed migration.
        let is_accepted = before.end == Some(End::Remove) || Release::Second.is_selected();
        if let Some(node) = self.closed_node().filter(|_| !is_accepted) {
            return self.refuse(
                format!("node {node} has closed it, or is about to, and closed values cannot be rolled back"),
                format!("`{}` closes it on every node; then change the values with a new migration", self.hints.command("close", &[])),
            );
        }
        let migration = before.migration(self.id)?;
        self.check_may_go_back(&migration, Mode::ReadNewWriteOld)?;
        let is_midway = |report: &Report| {
            Fleet::mode_of(report).is_some_and(|mode| mode.is_after(Mode::ReadNewWriteOld))
        };
        if let Some(node) = self.find(|report| report.format() == 1 && is_midway(report)) {
            return self.refuse(
                format!("node {node} runs an earlier release, which cannot remove a set midway"),
                format!("first go back with `{}`", self.hints.mode(before, Mode::ReadNewWriteOld)),
            );
        }
        Ok(Wanted { end: Some(End::Remove), ..before.clone() })
    }
}
