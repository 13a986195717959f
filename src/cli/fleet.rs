//! `fleet`: what operators want of a migration on every node of a cluster, and how far the nodes are.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::outcome::{Ending, Outcome};
use super::progress::{STEPS, Show, Told};
use super::{Context, Failure, output, settings, units};
use crate::cluster::{Cluster, Report};
use crate::db::{self, Access};
use crate::error::{Result, RunError};
use crate::fleet::{self, End, Fleet, Wanted};
use crate::migration::Migration;
use crate::state::Mode;
use crate::throttle::Tuning;
use crate::watch::doctor::shell::dotfill;

/// Time between two looks at the reports.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// How long a failure that was reported before the order may stand.
const STALE: Duration = Duration::from_secs(5);

/// Runs the command.
pub fn run(context: &Context) -> Result<Outcome, Failure> {
    let (db, id) = (&context.db, context.id()?);
    let order = context.cli.verb.strip_prefix("fleet ").unwrap_or_default();
    if order == "status" {
        return tell(&id, &fleet::look(db, &id)?, false, context);
    }
    let file = if order == "start" { Some(context.migration()?) } else { None };
    if order == "mode" && context.get("to") == Some(Mode::CompactOld) {
        let missing = context.readiness().missing();
        if !missing.is_empty() {
            return Err(Failure::refused(format!(
                "{id}: compact-old removes the old form on every node, and there is no way back; once all of this \
                 is true, repeat the command with {}",
                missing.join(" ")
            )));
        }
    }
    let (agent, library) = (context.get::<PathBuf>("agent"), context.get::<PathBuf>("crsqlite"));
    let cluster = Cluster::of(db, agent.as_deref(), library.as_deref())?;
    fleet::order(&cluster, &id, |wanted| match &file {
        Some(file) => start(wanted, file, context),
        None if wanted.file.is_empty() => Err(fleet::not_started(&id)),
        None => change(&id, wanted, order, context),
    })?;
    // The others are done once they are given.
    let waits = ["start", "mode", "close", "remove"].contains(&order) && !context.flag("no-wait");
    let fleet = if waits { wait(&id, context)? } else { fleet::look(db, &id)? };
    tell(&id, &fleet, !waits, context)
}

fn start(wanted: &mut Wanted, file: &Migration, context: &Context) -> Result<()> {
    let id = file.id.as_str();
    let known = Migration::parse(&wanted.file, Path::new(id)).ok();
    let is_other = known.is_some_and(|known| known.digest != file.digest);
    if is_other && wanted.end != Some(End::Remove) {
        let problem = "the cluster has started another file under that id";
        let remedy =
            "give the changed migration a new id, or end the old one with `dotfill fleet remove`";
        return Err(RunError::refused(id, problem, remedy));
    }
    let nodes = context.cli.args.get_many::<String>("nodes").unwrap_or_default();
    wanted.nodes.extend(nodes.cloned());
    wanted.nodes.sort_unstable();
    wanted.nodes.dedup();
    wanted.dropped.retain(|node| !wanted.nodes.contains(node));
    wanted.file.clone_from(&file.text);
    wanted.end = None;
    Ok(())
}

/// Changes what is wanted of a migration that was started.
fn change(id: &str, wanted: &mut Wanted, order: &str, context: &Context) -> Result<()> {
    if order == "mode" && !wanted.migration(id)?.has_sets() {
        let remedy = "`dotfill fleet close MIGRATION --db FILE` ends it";
        return Err(RunError::refused(id, "it has no set, and only sets have modes", remedy));
    }
    let limits = &mut wanted.limits.0;
    match order {
        "mode" => {
            (wanted.mode, wanted.percent, wanted.end) =
                (context.get("to"), context.get("percent"), None);
            (wanted.export, wanted.readiness) = (context.get("export"), context.readiness());
            wanted.oldest_client = context.get("oldest-client").or(wanted.oldest_client.take());
        }
        "pause" => drop(limits.insert("paused".to_owned(), Value::from("fleet pause"))),
        "resume" => drop(limits.remove("paused")),
        "tune" => {
            if context.flag("reset") {
                limits.clear();
            }
            limits.extend(settings::asked(context));
            if let Some(sql) = wanted.limits.over(&Tuning::default())?.pause_when {
                crate::pipeline::ask::check(&db::open(&context.db, Access::Read)?, &sql)?;
            }
        }
        "close" => wanted.end = Some(End::Close),
        "remove" => wanted.end = Some(End::Remove),
        _ => {
            let node: String = context.get("node").unwrap_or_default();
            if wanted.nodes == [node.as_str()] {
                let remedy = "`dotfill fleet start MIGRATION --nodes NAMES --db FILE` names others";
                return Err(RunError::refused(id, format!("{node} is its last node"), remedy));
            }
            if !wanted.nodes.contains(&node) && !wanted.dropped.contains(&node) {
                let remedy = format!("there are {}", wanted.nodes.join(", "));
                return Err(RunError::refused(id, format!("it has no node {node}"), remedy));
            }
            wanted.nodes.retain(|one| *one != node);
            wanted.dropped.retain(|one| *one != node);
            wanted.dropped.push(node);
        }
    }
    Ok(())
}

/// Waits until every node has done what is wanted, one has failed, or a signal comes.
fn wait(id: &str, context: &Context) -> Result<Fleet, Failure> {
    let began = Instant::now();
    context.watch(|show| {
        loop {
            let fleet = fleet::look(&context.db, id)?;
            let has_failed = |report: &Report| report.phase == "failed" && began.elapsed() > STALE;
            if fleet.is_done() || fleet.reports.iter().any(has_failed) || context.is_cancelled() {
                return Ok::<_, Failure>(fleet);
            }
            progress(show, &fleet);
            std::thread::sleep(LOOK_EVERY);
        }
    })
}

/// `2 of 3 nodes done; edge-3: filling 61 %`.
fn progress(show: &Show, fleet: &Fleet) {
    let (done, open): (Vec<_>, Vec<_>) =
        fleet.reports.iter().partition(|report| fleet.wanted.is_done(report));
    let open = open.iter().map(|report| match (report.phase.as_str(), report.says.as_str()) {
        ("", "") => format!("{}: has heard of it", report.node),
        ("", says) => format!("{}: {says}", report.node),
        ("following", "") if fleet.wanted.mode.is_some() => {
            format!("{}: in {}", report.node, report.mode)
        }
        (phase, "") => format!("{}: {phase} {} %", report.node, report.percent),
        (phase, says) => format!("{}: {phase}, {says}", report.node),
    });
    let open = open.collect::<Vec<_>>().join("; ");
    let (some, all) = (done.len(), fleet.reports.len());
    show.show(Told {
        steps: STEPS * some as u64 / all.max(1) as u64,
        line: format!("{some} of {all} nodes done; {open}"),
        topic: open,
        waits: true,
        ..Told::default()
    });
}

/// Says how far each node is; an order that nobody waits for is done once it is given.
fn tell(id: &str, fleet: &Fleet, at_once: bool, context: &Context) -> Result<Outcome, Failure> {
    let open = || fleet.reports.iter().filter(|report| !fleet.wanted.is_done(report));
    let failed = open().find(|report| report.phase == "failed");
    let (outcome, reason) = match (failed, open().next()) {
        _ if at_once => (Outcome::Done, None),
        (Some(report), _) => (Outcome::Failed, Some(format!("{}: {}", report.node, report.says))),
        (None, Some(Report { node, phase, says, .. })) => {
            let (some, all) = (open().count(), fleet.reports.len());
            let why = if says.is_empty() { phase } else { says };
            let reason = format!("{some} of {all} nodes are not done; {node}: {why}");
            (Outcome::InProgress, Some(reason))
        }
        (None, None) => (Outcome::Done, None),
    };
    let ending = Ending::new(id, outcome, reason.as_deref());
    let about = json!({ "wanted": fleet.wanted, "nodes": fleet.reports });
    context.tell(&ending, &about, || table(id, fleet, &context.db))
}

fn table(id: &str, fleet: &Fleet, db: &Path) -> String {
    let wanted = &fleet.wanted;
    let what = match (wanted.end, wanted.mode) {
        (Some(End::Close), _) => "closed".to_owned(),
        (Some(End::Remove), _) => "removed".to_owned(),
        (None, Some(mode)) => format!("verified, in {mode}"),
        (None, None) => "verified".to_owned(),
    };
    let limits = wanted.limits.to_string();
    let limits = if limits.is_empty() { limits } else { format!("; {limits}") };
    let digest =
        fleet.reports.iter().map(|report| &report.digest).find(|digest| !digest.is_empty());
    let mut rows =
        vec![["node", "phase", "done", "mode", "digest", "heard", ""].map(str::to_owned)];
    rows.extend(fleet.reports.iter().map(|report| {
        let percent =
            if report.updated_at == 0 { String::new() } else { format!("{} %", report.percent) };
        let equal = match &report.digest {
            none if none.is_empty() => "",
            one if Some(one) == digest => "equal",
            _ => "differs",
        };
        let Report { node, phase, mode, says, .. } = report.clone();
        [node, phase, percent, mode, equal.to_owned(), heard(report), says]
    }));
    let rows = output::table("  ", &rows, 0..0);
    let text = format!("{id}: wanted {what}{limits} (by {})\n{rows}", wanted.by);
    if !fleet.is_done() || wanted.end.is_some() {
        return text;
    }
    let mode = fleet.reports.iter().find_map(|report| Mode::named(&report.mode));
    let (next, what) = match mode.and_then(Mode::next) {
        Some(next) => (
            format!("{} {next}", dotfill("fleet mode", id, db)),
            "takes every node there, as soon as the gates open",
        ),
        None => (
            dotfill("fleet close", id, db),
            "ends it on every node, when no old client writes any more",
        ),
    };
    text + &output::aligned(&output::next(next, what))
}

/// How long ago a node has reported.
pub(super) fn heard(report: &Report) -> String {
    let seconds = jiff::Timestamp::now().as_second().saturating_sub(report.updated_at).max(0);
    match report.updated_at {
        0 => "never".to_owned(),
        _ => format!("{} ago", units::duration(Duration::from_secs(seconds.unsigned_abs()))),
    }
}
