//! `fleet`: gives an order for a migration to every node of a cluster, and shows how far the nodes are.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::args::{Command, replicas};
use super::outcome::{Ending, Outcome};
use super::progress::{STEPS, Show, Told};
use super::{Context, Failure, output, settings, units};
use crate::api::fleet::{self, End, Fleet, Hints, ModeRequest, Order, Request, Rows, Standing};
use crate::api::inspect::doctor::shell::word;
use crate::db::cluster::{Answer, Cluster, Milestone, Report};
use crate::db::crdt::{environment, reader};
use crate::db::quote::shown;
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

/// Runs `fleet status`.
pub fn status(context: &Context) -> Result<Outcome, Failure> {
    let Some(id) = context.id_if_any()? else { return list(context) };
    let fleet = fleet::look(&context.db, &id)?;
    let verdict = judge(&fleet, true);
    tell(&id, &fleet, verdict, &Hints::new(&id, &context.db, &fleet.flags), context)
}

/// Runs `fleet status` without a migration. A listing succeeds, whatever the nodes say.
fn list(context: &Context) -> Result<Outcome, Failure> {
    let (mut all, mut lines) = (Vec::new(), Vec::new());
    for id in fleet::list_ids(&context.db)? {
        let (outcome, reason) = match fleet::look(&context.db, &id) {
            Ok(fleet) => {
                let Conclusion { outcome, reason, .. } = judge(&fleet, true);
                (outcome, reason)
            }
            Err(error) => (Outcome::Failed, Some(error.to_string())),
        };
        let state = reason.as_deref().unwrap_or("every node has carried out its order");
        lines.push(shown(&format!("{id}: {state}")) + "\n");
        all.push(json!({ "migration": id, "exit_code": outcome.code(), "reason": reason }));
    }
    let ending = Ending { id: None, outcome: Outcome::Done, reason: None };
    context.tell(&ending, &json!({ "migrations": all }), || {
        if lines.is_empty() { "no migration has an order\n".to_owned() } else { lines.concat() }
    })
}

/// Runs a command that gives or amends an order.
pub fn order(args: &replicas::Order, context: &Context) -> Result<Outcome, Failure> {
    let db = &context.db;
    let id = context.id()?;
    let request = request(&id, context)?;
    let library = context.crsqlite(args.crsqlite.as_deref());
    let cluster = Cluster::of(db, args.agent.as_deref(), library.as_deref())?;
    let hints = Hints::new(&id, db, &Hints::flags(args.agent.as_deref(), args.crsqlite.as_deref()));
    if let Some(request) = request {
        if matches!(request, Request::Publish { .. }) {
            super::publish::warn_of_rows(context, &id)?;
        }
        let order = fleet::give(&cluster, &id, request, &hints, &context.cancel)?;
        if !args.no_wait {
            let (fleet, verdict) = wait(&id, &order, &hints, context)?;
            return tell(&id, &fleet, verdict, &hints, context);
        }
    } else {
        fleet::amend(&cluster, &id, |wanted| match &context.args.command {
            Command::FleetDrop(args) => {
                fleet::drop_node(&cluster, wanted, &id, args.node.clone(), &hints)
            }
            _ => change_limits(&mut wanted.limits, &cluster, context),
        })?;
    }
    tell(&id, &fleet::look(db, &id)?, Conclusion::DONE, &hints, context)
}

/// The request of a command that the nodes have to answer.
fn request(id: &str, context: &Context) -> Result<Option<Request>, Failure> {
    Ok(Some(match &context.args.command {
        Command::FleetStart(args) => Request::Start {
            file: Box::new(file_to_start(id, context)?),
            nodes: args.nodes.clone(),
            rolling: args.rolling,
        },
        Command::FleetMode(args) => {
            let readiness = context.readiness();
            let missing = readiness.missing();
            if args.to == Mode::CompactOld && !missing.is_empty() {
                return Err(Failure::refused(format!(
                    "{id}: compact-old removes the old form on every node, and there is no way back; once all of this \
                     is true, repeat the command with {}",
                    missing.join(" ")
                )));
            }
            Request::Mode(ModeRequest {
                to: args.to,
                percent: args.cohort.percent,
                objects: args.cohort.object.clone(),
                keep_guards: args.keep_guards,
                export: args.export.clone(),
                oldest_client: args.oldest_client.clone(),
                readiness,
            })
        }
        Command::FleetClose(args) => Request::Close { anyway: args.anyway },
        Command::FleetPublish(args) => {
            Request::Publish { limits: Limits(settings::asked(context)), anyway: args.anyway }
        }
        Command::FleetRemove(_) => Request::Remove,
        _ => return Ok(None),
    }))
}

/// The file that the argument names. An id stands for the file of the present order, if there is one.
fn file_to_start(id: &str, context: &Context) -> Result<Migration, Failure> {
    let path = Path::new(context.name());
    let retires = matches!(&context.args.command, Command::FleetStart(args) if args.retire);
    if context.name() != id || path.is_file() {
        if retires {
            let file = Migration::load(path)?;
            let refusal =
                || Failure::refused(format!("{id}: --retire takes a SQL file that drops columns"));
            return file.script().is_some().then_some(file).ok_or_else(refusal);
        }
        let migration = super::derive::translate_if_asked(context, Migration::load(path)?)?;
        fleet::check_is_derived(&migration)?;
        return Ok(migration);
    }
    match fleet::look(&context.db, id) {
        Ok(fleet) if fleet.order.wanted.retire.is_some() => {
            if fleet.order.wanted.end == Some(End::Remove) && !retires {
                return Err(Failure::refused(format!(
                    "{id}: its retirement was removed; add --retire to empty the column permanently"
                )));
            }
            Ok(Migration::parse(&fleet.order.wanted.file, Path::new(id))?)
        }
        Ok(fleet) => Ok(fleet.order.wanted.migration(id)?),
        Err(_) => {
            let migration = context.migration()?;
            fleet::check_is_derived(&migration)?;
            Ok(migration)
        }
    }
}

fn change_limits(limits: &mut Limits, cluster: &Cluster, context: &Context) -> Result<()> {
    match &context.args.command {
        Command::FleetPause(_) => {
            limits.0.insert("paused".to_owned(), Value::from("fleet pause"));
        }
        Command::FleetResume(_) => drop(limits.0.remove("paused")),
        command => {
            if matches!(command, Command::FleetTune(args) if args.reset) {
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
struct Conclusion {
    outcome: Outcome,
    reason: Option<String>,
    /// Whether the row of a node already shows that reason.
    is_in_table: bool,
}

impl Conclusion {
    const DONE: Self = Self { outcome: Outcome::Done, reason: None, is_in_table: false };
}

/// Waits until every node has carried out the order, a node fails, the order is replaced, or a signal arrives.
/// `--rolling` waits only until the operator may ship the schema files.
fn wait(
    id: &str,
    order: &Order,
    hints: &Hints,
    context: &Context,
) -> Result<(Fleet, Conclusion), Failure> {
    let began = Instant::now();
    let ends_muted = matches!(&context.args.command, Command::FleetStart(args) if args.rolling);
    context.with_progress(|show| {
        loop {
            let fleet = fleet::look(&context.db, id)?;
            if !fleet.order.wanted.has_goal_of(&order.wanted) {
                let reason =
                    format!("{} replaced this order with another one", fleet.order.wanted.by);
                let reason = Some(reason);
                return Ok((
                    fleet,
                    Conclusion { outcome: Outcome::Failed, reason, is_in_table: false },
                ));
            }
            let has_failed = |report: &Report| {
                matches!(fleet.standing(report), Standing::Failed(_))
                    && (report.answer.is_some() || began.elapsed() > STALE)
            };
            let lacks_node = needs_all_at_once(&fleet) && fleet.describe_outsider().is_some();
            let has_ended = fleet.is_done() || lacks_node || fleet.reports.iter().any(has_failed);
            if has_ended || context.is_cancelled() {
                let verdict = judge(&fleet, lacks_node);
                return Ok::<_, Failure>((fleet, verdict));
            }
            if ends_muted && fleet.list_awaited_columns().is_some() {
                return Ok((fleet, Conclusion::DONE));
            }
            let cadence = fleet.order.wanted.cadence();
            let is_overdue = began.elapsed() > cadence.grace() + cadence.reading_delay() + SILENT;
            let restart = is_overdue.then(|| advise_restart(&fleet, context)).flatten();
            show_progress(show, &fleet, is_overdue.then_some(hints), restart);
            std::thread::sleep(POLL_EVERY);
        }
    })
}

/// Whether the order allows no canary.
fn needs_all_at_once(fleet: &Fleet) -> bool {
    let wanted = &fleet.order.wanted;
    wanted.retire.is_some() || !wanted.rolling.is_empty() && !fleet.is_done()
}

fn judge(fleet: &Fleet, counts_outsiders: bool) -> Conclusion {
    if let Some(reason) = fleet.describe_outsider().filter(|_| counts_outsiders) {
        return Conclusion { outcome: Outcome::Failed, reason: Some(reason), is_in_table: false };
    }
    let failed = fleet.reports.iter().find_map(|report| match fleet.standing(report) {
        Standing::Failed(reason) => Some((report, reason)),
        _ => None,
    });
    let differing = fleet.reports.iter().find(|report| fleet.rows(report) == Some(Rows::Differs));
    let open = fleet.open_nodes();
    let is_in_table = failed.is_some() || !open.is_empty();
    let (outcome, reason) = if let Some((report, why)) = failed {
        (Outcome::Failed, Some(format!("{}: {why}", report.node)))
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
    };
    Conclusion { outcome, reason, is_in_table }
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
fn show_progress(
    show: &Show,
    fleet: &Fleet,
    hints: Option<&Hints>,
    restart: Option<(String, &str)>,
) {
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
    if let Some((action, why)) = restart {
        topic = format!("{topic}; {action}, {why}");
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
    Conclusion { outcome, reason, is_in_table }: Conclusion,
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
        if let Some(rolling) = answer.and_then(|answer| answer.rolling.as_ref()) {
            (node["muted"], node["lacks"]) = (json!(rolling.muted), json!(rolling.lacks));
        }
        node
    };
    let Order { wanted, stamp } = &fleet.order;
    let nodes: Vec<Value> = fleet.reports.iter().map(node).collect();
    let mut about =
        json!({ "wanted": wanted, "order": stamp.order, "format": stamp.format, "nodes": nodes });
    if !fleet.outside.is_empty() {
        about["outside"] = json!(fleet.outside);
    }
    context.tell(&Ending::new(id, outcome, reason.as_deref()), &about, || {
        let reason = reason.as_ref().filter(|_| !is_in_table);
        let mut lines: Vec<_> =
            reason.map(|reason| ("problem", reason.clone())).into_iter().collect();
        let of_agents = next_for_agents(id, fleet, outcome, context);
        lines.extend(of_agents.unwrap_or_else(|| {
            let next = next(id, fleet, outcome, hints).into_iter();
            next.flat_map(|(command, what)| output::next(command, &what)).collect()
        }));
        table(id, fleet) + &output::aligned(&lines)
    })
}

fn table(id: &str, fleet: &Fleet) -> String {
    let wanted = &fleet.order.wanted;
    let share = wanted.percent.filter(|n| *n < 100).map(|n| format!(" for {n} % of the objects"));
    let what = match (wanted.end, wanted.mode) {
        (Some(End::Close), _) => match &wanted.publisher {
            Some(node) if fleet.is_done() => format!("published from {node}"),
            Some(node) => format!("published from {node}, which is unfinished"),
            None => "closed".to_owned(),
        },
        (Some(End::Remove), _) => "removed".to_owned(),
        (None, Some(mode)) if wanted.keep_guards => {
            format!("verified, in {mode}, with guards (`dotfill object {id}` lists them)")
        }
        (None, Some(mode)) if !wanted.objects.is_empty() => {
            let share = share.map_or_default(|share| share + " and");
            format!("verified, in {mode}{share} for named objects ({})", wanted.objects.len())
        }
        (None, Some(mode)) => format!("verified, in {mode}{}", share.unwrap_or_default()),
        (None, None) if wanted.retire.is_some() => "retired".to_owned(),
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
        let digest = fleet.rows(report).map_or_default(|rows| rows.to_string());
        let Report { node, phase, mode, says, .. } = report.clone();
        let is_muted = report.answer.as_ref().is_some_and(Answer::is_muted);
        let phase = match (is_muted, phase.is_empty()) {
            (true, true) => "muted".to_owned(),
            (true, false) => phase + ", muted",
            (false, _) => phase,
        };
        [node, phase, percent, mode, digest, units::heard(report.updated_at), says]
    }));

    let indent = |lines: &[String]| lines.iter().map(|it| format!("  {it}\n")).collect::<String>();
    let (counts, omitted) = (indent(&summary.counts), indent(summary.omitted.as_slice()));
    let listed = if rows.len() > 1 { output::table("  ", &rows, 0..0) } else { String::new() };
    format!("{id}: wanted {what}{limits} (by {})\n{counts}{listed}{omitted}", wanted.by)
}

/// The nodes whose Corrosion agent may have given up writes that they wait for, and the remedy.
fn advise_restart(fleet: &Fleet, context: &Context) -> Option<(String, &'static str)> {
    let waiting = fleet.open_nodes().into_iter().filter(|report| fleet::lacks_writes(report));
    let names: Vec<&str> = waiting.map(|report| report.node.as_str()).collect();
    if names.is_empty() || !environment(&reader(&context.db).ok()?).ok()?.corrosion {
        return None;
    }
    let names = fleet::name_some(&names);
    // Every node has the column by then, so its agent is only catching up with the publication.
    if fleet.order.wanted.publisher.is_some() {
        let why = "only if those writes stop arriving: it shows what the agent still lacks";
        return Some((format!("`dotfill doctor` on {names}"), why));
    }
    let why = "only if those writes do not arrive: an agent retries writes that have failed, as \
               before its reload, only when it starts; the order then continues";
    Some((format!("restart the Corrosion agent on {names}"), why))
}

/// The lines of the next step, if the Corrosion agents need it.
fn next_for_agents(
    id: &str,
    fleet: &Fleet,
    outcome: Outcome,
    context: &Context,
) -> Option<Vec<(&'static str, String)>> {
    if let Some(columns) = fleet.list_awaited_columns().filter(|_| outcome != Outcome::Failed) {
        let action = format!("add {} to the schema files, and reload", columns.join(", "));
        let why = "in any order of nodes; clients may write it once `fleet status` exits with 0";
        return Some(output::next(action, why).to_vec());
    }
    match outcome {
        Outcome::InProgress if first_silent(fleet).is_none() => {
            advise_restart(fleet, context).map(|(action, why)| output::next(action, why).to_vec())
        }
        Outcome::Done if fleet.is_done() => {
            // This node's own step is more recent than its report.
            if let Some(mut lines) = super::agent::next_lines(context, id) {
                lines.push(("", "every node takes these steps".to_owned()));
                return Some(lines);
            }
            let (report, action) =
                fleet.reports.iter().find_map(|one| Some((one, fleet::read_index_step(one)?)))?;
            let why = "`dotfill doctor` there says why, and prints each further step";
            Some(output::next(format!("on {}: {action}", report.node), why).to_vec())
        }
        _ => None,
    }
}

/// The command that helps now, and what it does.
fn next(id: &str, fleet: &Fleet, outcome: Outcome, hints: &Hints) -> Option<(String, String)> {
    let wanted = &fleet.order.wanted;
    if fleet.describe_outsider().is_some() && outcome != Outcome::InProgress {
        let outside: Vec<&str> = fleet.outside.iter().map(|it| it.node.as_str()).collect();
        let names = if outside.is_empty() { "NAMES".to_owned() } else { word(&outside.join(",")) };
        let what =
            "adds nodes whose service runs; `fleet drop` takes out a name that is wrong or gone";
        return Some((hints.command("start", &["--nodes", &names]), what.to_owned()));
    }
    let failure = |report: &Report| match fleet.standing(report) {
        Standing::Failed(why) => Some(why),
        _ => None,
    };
    if let Some(why) = fleet.reports.iter().find_map(failure) {
        if why.contains("--rolling") && wanted.rolling.is_empty() && wanted.end.is_none() {
            let nodes = word(&wanted.nodes.join(","));
            let what = "mutes the new column; only then add it to the schema files".to_owned();
            return Some((hints.command("start", &["--nodes", &nodes, "--rolling"]), what));
        }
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
    if wanted.retire.is_some() {
        return None;
    }
    let can_publish = fleet.reports.iter().all(|report| Milestone::Closed.is_reached_by(report));
    if outcome == Outcome::Done && can_publish && wanted.publisher.is_none() {
        let what =
            "needed before `dotfill forget` or a drop: sends one change record for each value";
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
