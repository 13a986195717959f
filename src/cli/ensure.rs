//! `ensure`, and `status --url`: the indexes and constraints of a migration on a server.

use std::path::Path;
use std::time::Instant;

use serde_json::{Value, json};

use super::args::Command;
use super::args::other::Ensure;
use super::outcome::{Ending, Outcome, list};
use super::{Context, Failure, units};
use crate::ensure::report::{Item, Name, Report, State};
use crate::ensure::{self, Call, Changes, Fault, How, Limits, Nature, Target};
use crate::job::monitor::Monitor;
use crate::migration::{Migration, script};
use crate::text::input::has_extension;

/// Runs `ensure`.
pub fn run(context: &Context) -> Result<Outcome, Failure> {
    let Command::Ensure(args) = &context.args.command else {
        return Err(Failure::refused("the arguments are not those of `dotfill ensure`"));
    };
    with_changes(context, args.file.mixed, &|changes| apply(changes, args, context))
}

fn apply(changes: &Changes, args: &Ensure, context: &Context) -> Result<Outcome, Failure> {
    let target = Target::parse(&args.url)?;
    let began = Instant::now();
    let report = context.with_progress(|show| {
        let Ensure { timeout, no_wait, retry, keep_partitions, .. } = *args;
        let call = Call { timeout, no_wait, retry, keep_partitions, ..call(context, show) };
        ensure::apply(changes, &target, &call)
    })?;
    let id = changes.id();
    let mut about = to_json(changes, &report);
    about["attached"] = json!(report.has_attached());
    about["seconds"] = json!(began.elapsed().as_secs_f64());
    context.tell(&Ending::done(id), &about, || {
        format!("{id}: done and verified on {}", described(changes, &report))
    })
}

/// Runs `status --url`: 0 when all is verified, 5 if a build is running, else 4.
pub fn status(url: &str, context: &Context) -> Result<Outcome, Failure> {
    let is_mixed = matches!(&context.args.command, Command::Status(args) if args.file.mixed);
    with_changes(context, is_mixed, &|changes| inspect(changes, url, context))
}

fn inspect(changes: &Changes, url: &str, context: &Context) -> Result<Outcome, Failure> {
    let target = Target::parse(url)?;
    let report =
        context.with_progress(|show| ensure::inspect(changes, &target, &call(context, show)))?;
    let phase = report.state();
    let (outcome, reason) = match phase {
        State::Verified => (Outcome::Done, None),
        State::Building => (Outcome::InProgress, Some("a build is running")),
        State::Locked => (Outcome::Stopped, Some("another session has a lock on a table")),
        _ => (Outcome::Stopped, Some("an index or constraint is missing, invalid or different")),
    };
    let id = changes.id();
    let mut about = to_json(changes, &report);
    (about["id"], about["phase"]) = (json!(id), json!(phase));
    context.tell(&Ending::new(id, outcome, reason), &list("migrations", &[about]), || {
        format!("{id} on {}", described(changes, &report))
    })
}

/// Reads the command's file, and calls `work`. A SQL file is in `PostgreSQL`'s syntax, which
/// [`Migration::load`] would refuse.
fn with_changes(
    context: &Context,
    is_mixed: bool,
    work: &dyn Fn(&Changes) -> Result<Outcome, Failure>,
) -> Result<Outcome, Failure> {
    let path = Path::new(context.name());
    if !has_extension(path, "sql") {
        return work(&Changes::of(&Migration::load(path)?)?);
    }
    let text = Migration::read(path)?;
    let id = script::id(path)
        .map_err(|problem| Failure::refused(format!("{}: {problem}", path.display())))?;
    let changes = Changes::of_sql(id.as_str(), path, &text, is_mixed).map_err(Failure::from);
    changes.and_then(|changes| work(&changes)).map_err(|failure| failure.of(id.as_str()))
}

fn call<'a>(context: &'a Context, monitor: &'a dyn Monitor) -> Call<'a> {
    let (cancel, terminate, began) = (&context.cancel, &context.terminate, Instant::now());
    let limits = Limits::default();
    Call {
        timeout: None,
        no_wait: false,
        retry: false,
        keep_partitions: false,
        limits,
        cancel,
        terminate,
        monitor,
        began,
    }
}

fn to_json(changes: &Changes, report: &Report) -> Value {
    let (indexes, constraints): (Vec<&Item>, Vec<&Item>) =
        report.items.iter().partition(|item| matches!(item.name, Name::Index(_)));
    let Report { url, server, .. } = report;
    let left = changes.left();
    json!({ "url": url, "server": server, "indexes": indexes, "constraints": constraints, "left": left })
}

/// The server, and a line for each index and constraint, and for each other statement.
fn described(changes: &Changes, report: &Report) -> String {
    let lines = report.items.iter().map(|one| {
        let what = match (one.state, &one.name) {
            (State::Verified, _) => "valid, as the file says",
            (State::Building, _) => "being built",
            (State::Locked, _) => "not verified, and its table is locked",
            (State::Invalid, Name::Index(_)) => {
                "INVALID after a failed build; `dotfill ensure` rebuilds it"
            }
            (State::Invalid, Name::Constraint(_)) => "NOT VALID; `dotfill ensure` validates it",
            (State::Missing, _) => "missing; `dotfill ensure` builds it",
            (State::Different, _) => "differs from the file",
            (State::Refused, _) => "cannot be created here",
            (State::Failed, _) => "failed permanently",
        };
        let took = units::seconds(one.seconds);
        let more = match (one.how, &one.reason) {
            (Some(How::Found), _) => "; already existed".to_owned(),
            (Some(How::Built), _) => format!("; built in {took}"),
            (Some(How::Attached), _) => format!("; built by another caller, waited {took}"),
            (None, Some(reason)) => format!(": {reason}"),
            (None, None) => String::new(),
        };
        format!("  {} on {}: {what}{more}\n", one.name.as_str(), one.table)
    });
    let left = changes.left().iter().map(|one| {
        format!("  line {}: left to your migration tool: {}\n", one.line, one.statement)
    });
    format!("{} ({})\n{}", report.url, report.server, lines.chain(left).collect::<String>())
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        let outcome = match fault.nature {
            Nature::Refused | Nature::Definition => Outcome::Refused,
            Nature::Stopped => Outcome::Stopped,
            Nature::Building => Outcome::InProgress,
            _ => Outcome::Failed,
        };
        let mut failure = Self::new(outcome, fault.text);
        if let Value::Object(details) = fault.details {
            failure.details = details;
        }
        failure
    }
}
