//! `fleet`: gives an order for a migration to every node of a cluster, and shows how far the nodes are.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::outcome::{Ending, Outcome};
use super::progress::{STEPS, Show, Told};
use super::{Context, Failure, output, settings, units};
use crate::api::fleet::{self, End, Fleet, Hints, ModeRequest, Order, Request, Rows, Standing};
use crate::db::cluster::{Cluster, Milestone, Report};
use crate::job::error::Result;
use crate::job::state::Mode;
use crate::job::throttle::{Limits, Tuning};
use crate::migration::Migration;

/// The interval at which a waiting command reads the reports.
const POLL_EVERY: Duration = Duration::from_millis(250);
/// A report of format 1 names no order, so its failure may be about an earlier one for this long.
const STALE: Duration = Duration::from_secs(5);
/// This long after an answer was due, a waiting command says what to do about the silent node.
const SILENT: Duration = Duration::from_secs(7);
/// The nodes that the line of progress describes.
const DESCRIBED_MAX: usize = 5;

/// Runs the command.
pub fn run(context: &Context) -> Result<Outcome, Failure> {
    let (db, id) = (&context.db, context.id()?);
    let verb = context.cli.verb.strip_prefix("fleet ").unwrap_or_default();
    if verb == "status" {
        let fleet = fleet::look(db, &id)?;
        return tell(&id, &fleet, judge(&fleet), &Hints::new(&id, db, &fleet.flags), context);
    }
    let request = request(verb, &id, context)?;
    let (agent, library) = (context.get::<PathBuf>("agent"), context.get::<PathBuf>("crsqlite"));
    let cluster = Cluster::of(db, agent.as_deref(), library.as_deref())?;
    let hints = Hints::new(&id, db, &Hints::flags(agent.as_deref(), library.as_deref()));
    if let Some(request) = request {
        let order = fleet::give(&cluster, &id, request, &hints, &context.cancel)?;
        if !context.flag("no-wait") {
            let (fleet, verdict) = wait(&id, &order, &hints, context)?;
            return tell(&id, &fleet, verdict, &hints, context);
        }
    } else {
        fleet::amend(&cluster, &id, |wanted| match verb {
            "drop" => {
                fleet::drop_node(wanted, &id, context.get("node").unwrap_or_default(), &hints)
            }
            _ => change_limits(&mut wanted.limits, verb, &cluster, context),
        })?;
    }
    tell(&id, &fleet::look(db, &id)?, (Outcome::Done, None), &hints, context)
}

/// The request of a command that the nodes have to answer.
fn request(verb: &str, id: &str, context: &Context) -> Result<Option<Request>, Failure> {
    Ok(Some(match verb {
        "start" => {
            let nodes = context.cli.args.get_many::<String>("nodes").unwrap_or_default();
            Request::Start {
                file: Box::new(file_to_start(id, context)?),
                nodes: nodes.cloned().collect(),
            }
        }
        "mode" => {
            let (to, readiness) = (context.get("to").unwrap_or_default(), context.readiness());
            let missing = readiness.missing();
            if to == Mode::CompactOld && !missing.is_empty() {
                return Err(Failure::refused(format!(
                    "{id}: compact-old removes the old form on every node, and there is no way back; once all of this \
                     is true, repeat the command with {}",
                    missing.join(" ")
                )));
            }
            let (percent, export) = (context.get("percent"), context.get("export"));
            Request::Mode(ModeRequest {
                to,
                percent,
                objects: context.cli.all("object"),
                keep_guards: context.flag("keep-guards"),
                export,
                oldest_client: context.get("oldest-client"),
                readiness,
            })
        }
        "close" => Request::Close { anyway: context.flag("anyway") },
        "publish" => Request::Publish(Limits(settings::asked(context))),
        "remove" => Request::Remove,
        _ => return Ok(None),
    }))
}

/// The file that the argument names. An id stands for the file of the present order, if there is one.
fn file_to_start(id: &str, context: &Context) -> Result<Migration, Failure> {
    let path = Path::new(context.name());
    if context.name() != id || path.is_file() {
        let migration = super::derive::translate_if_asked(context, Migration::load(path)?)?;
        fleet::check_is_derived(&migration)?;
        return Ok(migration);
    }
    match fleet::look(&context.db, id) {
        Ok(fleet) => Ok(fleet.order.wanted.migration(id)?),
        Err(_) => context.migration(),
    }
}

fn change_limits(
    limits: &mut Limits,
    verb: &str,
    cluster: &Cluster,
    context: &Context,
) -> Result<()> {
    match verb {
        "pause" => drop(limits.0.insert("paused".to_owned(), Value::from("fleet pause"))),
        "resume" => drop(limits.0.remove("paused")),
        _ => {
            if context.flag("reset") {
                limits.0.clear();
            }
            limits.0.extend(settings::asked(context));
            if let Some(sql) = limits.over(&Tuning::default())?.pause_when {
                crate::job::ask::check(&cluster.reader()?, &sql)?;
            }
        }
    }
    Ok(())
}

/// The outcome of a command, and its reason.
type Conclusion = (Outcome, Option<String>);

/// Waits until every node has carried out the order, a node fails, the order is replaced, or a signal arrives.
fn wait(
    id: &str,
    order: &Order,
    hints: &Hints,
    context: &Context,
) -> Result<(Fleet, Conclusion), Failure> {
    let began = Instant::now();
    context.with_progress(|show| {
        loop {
            let fleet = fleet::look(&context.db, id)?;
            if !fleet.order.wanted.has_goal_of(&order.wanted) {
                let reason =
                    format!("{} replaced this order with another one", fleet.order.wanted.by);
                return Ok((fleet, (Outcome::Failed, Some(reason))));
            }
            let has_failed = |report: &Report| {
                matches!(fleet.standing(report), Standing::Failed(_))
                    && (report.answer.is_some() || began.elapsed() > STALE)
            };
            if fleet.is_done() || fleet.reports.iter().any(has_failed) || context.is_cancelled() {
                let verdict = judge(&fleet);
                return Ok::<_, Failure>((fleet, verdict));
            }
            let cadence = fleet.order.wanted.cadence();
            let is_overdue = began.elapsed() > cadence.grace() + cadence.reading_delay() + SILENT;
            show_progress(show, &fleet, is_overdue.then_some(hints));
            std::thread::sleep(POLL_EVERY);
        }
    })
}

fn judge(fleet: &Fleet) -> Conclusion {
    let failed = fleet.reports.iter().find_map(|report| match fleet.standing(report) {
        Standing::Failed(reason) => Some(format!("{}: {reason}", report.node)),
        _ => None,
    });
    let differing = fleet.reports.iter().find(|report| fleet.rows(report) == Some(Rows::Differs));
    let open = fleet.open_nodes();
    if failed.is_some() {
        (Outcome::Failed, failed)
    } else if let Some(first) = open.first() {
        let (some, all) = (open.len(), fleet.reports.len());
        (
            Outcome::InProgress,
            Some(format!("{some} of {all} nodes are not done; {}", activity(first))),
        )
    } else if let Some(Report { node, .. }) = differing {
        (
            Outcome::Diverged,
            Some(format!(
                "{node} holds other values than the other nodes, and no write is in flight"
            )),
        )
    } else {
        (Outcome::Done, None)
    }
}

/// `edge-3: filling, 610412 of 1000000 rows`.
fn activity(report: &Report) -> String {
    let Report { node, phase, mode, says, percent, .. } = report;
    match (phase.as_str(), says.as_str()) {
        ("", "") => format!("{node}: starting"),
        ("following", "") if !mode.is_empty() => format!("{node}: working, in {mode}"),
        ("following", "") => format!("{node}: working"),
        (_, "") => format!("{node}: {phase} {percent} %"),
        ("filling", _) => format!("{node}: {phase}, {says}"),
        _ => format!("{node}: {says}"),
    }
}

/// `2 of 3 nodes done; edge-3: filling 61 %`.
fn show_progress(show: &Show, fleet: &Fleet, hints: Option<&Hints>) {
    let open = fleet.open_nodes();
    let (all, done) = (fleet.reports.len(), fleet.reports.len() - open.len());
    let mut topic = open
        .iter()
        .take(DESCRIBED_MAX)
        .map(|report| activity(report))
        .collect::<Vec<_>>()
        .join("; ");
    if let Some((silent, hints)) = first_silent(fleet).zip(hints) {
        topic = format!(
            "{topic}; start the service on {silent}, or if that node is gone: {}",
            hints.drop_node(silent)
        );
    }
    let waits_for_gate = hints.is_some() && fleet.order.wanted.mode.is_some();
    if let Some(earlier) = open.iter().find(|report| waits_for_gate && report.format() == 1) {
        topic = format!(
            "{topic}; {} runs an earlier release, whose gates may stay closed under writes: upgrade dotfill there",
            earlier.node
        );
    }
    show.show(Told {
        steps: STEPS * done as u64 / all.max(1) as u64,
        line: format!("{done} of {all} nodes done; {topic}"),
        topic,
        waits: true,
        ..Told::default()
    });
}

/// A node that has not answered, if there is another one that could go on without it.
fn first_silent(fleet: &Fleet) -> Option<&str> {
    let is_silent = |report: &&Report| fleet.standing(report) == Standing::Silent;
    let has_answers = fleet.reports.iter().any(|report| !is_silent(&report));
    fleet.reports.iter().find(is_silent).filter(|_| has_answers).map(|report| report.node.as_str())
}

fn tell(
    id: &str,
    fleet: &Fleet,
    (outcome, reason): Conclusion,
    hints: &Hints,
    context: &Context,
) -> Result<Outcome, Failure> {
    let node = |report: &Report| {
        let mut node = json!(report);
        let answer = report.answer.as_ref();
        node["format"] = json!(report.format());
        node["order"] = json!(answer.map(|answer| &answer.order));
        node["file"] = json!(answer.map(|answer| &answer.file));
        node["done"] = json!(fleet.standing(report) == Standing::Done);
        node["rows"] = json!(fleet.rows(report));
        node
    };
    let Order { wanted, stamp } = &fleet.order;
    let nodes: Vec<Value> = fleet.reports.iter().map(node).collect();
    let about =
        json!({ "wanted": wanted, "order": stamp.order, "format": stamp.format, "nodes": nodes });
    context.tell(&Ending::new(id, outcome, reason.as_deref()), &about, || {
        // A node's own reason is in its row.
        let is_told = |reason: &&String| {
            fleet
                .reports
                .iter()
                .any(|report| reason.ends_with(&report.says) && !report.says.is_empty())
        };
        let reason =
            reason.as_ref().filter(|reason| outcome != Outcome::InProgress && !is_told(reason));
        let mut lines: Vec<_> =
            reason.map(|reason| ("problem", reason.clone())).into_iter().collect();
        lines.extend(
            next(id, fleet, outcome, hints)
                .into_iter()
                .flat_map(|(command, what)| output::next(command, &what)),
        );
        table(id, fleet) + &output::aligned(&lines)
    })
}

fn table(id: &str, fleet: &Fleet) -> String {
    let wanted = &fleet.order.wanted;
    let share = wanted.percent.filter(|n| *n < 100).map(|n| format!(" for {n} % of the objects"));
    let what = match (wanted.end, wanted.mode) {
        (Some(End::Close), _) => match &wanted.publisher {
            Some(node) => format!("published from {node}"),
            None => "closed".to_owned(),
        },
        (Some(End::Remove), _) => "removed".to_owned(),
        (None, Some(mode)) if wanted.keep_guards => {
            format!("verified, in {mode}, with guards (`dotfill object {id}` lists them)")
        }
        (None, Some(mode)) if !wanted.objects.is_empty() => {
            let share = share.map(|share| share + " and").unwrap_or_default();
            format!("verified, in {mode}{share} for named objects ({})", wanted.objects.len())
        }
        (None, Some(mode)) => format!("verified, in {mode}{}", share.unwrap_or_default()),
        (None, None) => "verified".to_owned(),
    };
    let limits = wanted.limits.to_string();
    let limits = if limits.is_empty() { limits } else { format!("; {limits}") };
    let mut rows =
        vec![["node", "phase", "done", "mode", "digest", "heard", ""].map(str::to_owned)];
    let summary = fleet.summary();
    rows.extend(summary.listed.iter().map(|&report| {
        let percent =
            if report.updated_at == 0 { String::new() } else { format!("{} %", report.percent) };
        let digest = fleet.rows(report).map(|rows| rows.to_string()).unwrap_or_default();
        let Report { node, phase, mode, mut says, .. } = report.clone();
        if report.format() == 1 {
            says = format!("(earlier release) {says}");
        }
        [node, phase, percent, mode, digest, heard(report), says]
    }));

    let indent = |lines: &[String]| lines.iter().map(|it| format!("  {it}\n")).collect::<String>();
    let (counts, omitted) = (indent(&summary.counts), indent(summary.omitted.as_slice()));
    let listed = if rows.len() > 1 { output::table("  ", &rows, 0..0) } else { String::new() };
    format!("{id}: wanted {what}{limits} (by {})\n{counts}{listed}{omitted}", wanted.by)
}

/// The command that helps now, and what it does.
fn next(id: &str, fleet: &Fleet, outcome: Outcome, hints: &Hints) -> Option<(String, String)> {
    let wanted = &fleet.order.wanted;
    if fleet.reports.iter().any(|report| matches!(fleet.standing(report), Standing::Failed(_))) {
        return Some((hints.repeat(wanted), "tries again, once the cause is corrected".to_owned()));
    }
    if wanted.limits.0.contains_key("paused") {
        return Some((hints.command("resume", &[]), "ends the pause on every node".to_owned()));
    }
    if let Some(node) = first_silent(fleet).filter(|_| outcome == Outcome::InProgress) {
        return Some((
            hints.drop_node(node),
            format!("only if {node} is gone permanently; otherwise start its service"),
        ));
    }
    let can_publish = fleet.reports.iter().all(|report| Milestone::Closed.is_reached_by(report));
    if outcome == Outcome::Done && can_publish && wanted.publisher.is_none() {
        let what = "optional, before `dotfill forget`: sends one change record for each row";
        return Some((hints.command("publish", &[]), what.to_owned()));
    }
    if outcome != Outcome::Done || !fleet.is_done() || wanted.end.is_some() || wanted.keep_guards {
        return None;
    }
    let mode = fleet.reports.iter().find_map(Fleet::mode_of);
    let has_minimum = wanted.migration(id).is_ok_and(|file| file.minimum_client.is_some());
    Some(match mode.and_then(Mode::next) {
        Some(to @ Mode::CompactOld) => (
            hints.mode(wanted, to),
            "removes the old form permanently; run it once its five statements are true".to_owned(),
        ),
        Some(to @ Mode::ReadNewWriteNew) if has_minimum => (
            hints.mode(wanted, to),
            "refuses old writes on every node; run it once no older client is in use".to_owned(),
        ),
        Some(to) => {
            (hints.mode(wanted, to), "takes every node there as soon as the gates open".to_owned())
        }
        None => (
            hints.command("close", &[]),
            "ends it on every node; run it once no old client writes any more".to_owned(),
        ),
    })
}

/// The time since a node's last report.
pub(super) fn heard(report: &Report) -> String {
    let seconds = jiff::Timestamp::now().as_second().saturating_sub(report.updated_at).max(0);
    match report.updated_at {
        0 => "never".to_owned(),
        _ => format!("{} ago", units::duration(Duration::from_secs(seconds.unsigned_abs()))),
    }
}
