//! `ensure`, and `status --url`: the indexes of a migration on a server.

use std::path::Path;
use std::time::Instant;

use serde_json::{Value, json};

use super::outcome::{Ending, Outcome, list};
use super::{Context, Failure, units};
use crate::ensure::{self, Call, Fault, How, Nature, Report, State, Target};
use crate::migration::Migration;
use crate::monitor::Monitor;

pub(super) const HELP: &str = "\
The password: in the URL, or in PGPASSWORD. Parameters of the URL, as libpq has them:
sslmode=disable, prefer (the default), require (encrypted, for whoever answers) or verify-full (the
certificate is checked), sslrootcert, sslcert, sslkey, connect_timeout, target_session_attrs. A
pooler that shares sessions among clients is gone around, or refused.

Exit codes: 0 each index is valid and as the file says, read from the catalog; 1 a build has failed
for good, or no connection; 2 refused: another definition has the name, or the server does not take
it; 4 interrupted, and what was begun is taken back (Ctrl-C) or left to the server (SIGTERM), or the
time is over and nobody builds; 5 somebody builds, or the server still does after
--timeout.";

/// Runs `ensure`.
pub fn run(context: &Context) -> Result<Outcome, Failure> {
    let migration = Migration::load(Path::new(context.name()))?;
    let target = Target::parse(&context.get::<String>("url").unwrap_or_default())?;
    let began = Instant::now();
    let report = context.watch(|show| {
        let (timeout, no_wait, retry) =
            (context.get("timeout"), context.flag("no-wait"), context.flag("retry"));
        let call = Call { timeout, no_wait, retry, ..call(context, show) };
        ensure::ensure(&migration, &target, &call, false)
    })?;
    let id = migration.id.as_str();
    let mut about = json!(report);
    about["attached"] = json!(report.indexes.iter().any(|one| one.how == Some(How::Attached)));
    about["seconds"] = json!(began.elapsed().as_secs_f64());
    context.tell(&Ending::done(id), &about, || {
        format!("{id}: done and verified on {}", described(&report))
    })
}

/// Runs `status --url`: 0 when all is verified, 5 if somebody builds, else 4.
pub fn status(url: &str, context: &Context) -> Result<Outcome, Failure> {
    let migration = Migration::load(Path::new(context.name()))?;
    let target = Target::parse(url)?;
    let report =
        context.watch(|show| ensure::ensure(&migration, &target, &call(context, show), true))?;
    // What all indexes together are: the first state that one of them is in.
    let is = |state: &State| report.indexes.iter().any(|one| one.state == *state);
    let phase = State::ALL.into_iter().find(is).unwrap_or(State::Verified);
    let (outcome, reason) = match phase {
        State::Verified => (Outcome::Done, None),
        State::Building => (Outcome::InProgress, Some("an index is being built")),
        _ => (Outcome::Stopped, Some("an index is not there, or not as the file says")),
    };
    let id = migration.id.as_str();
    let mut about = json!(report);
    (about["id"], about["phase"]) = (json!(id), json!(phase));
    context.tell(&Ending::new(id, outcome, reason), &list("migrations", &[about]), || {
        format!("{id} on {}", described(&report))
    })
}

fn call<'a>(context: &'a Context, monitor: &'a dyn Monitor) -> Call<'a> {
    let (cancel, terminate, began) = (&context.cancel, &context.terminate, Instant::now());
    Call { timeout: None, no_wait: false, retry: false, cancel, terminate, monitor, began }
}

/// The server, and a line for each index.
fn described(report: &Report) -> String {
    let lines = report.indexes.iter().map(|one| {
        let what = match one.state {
            State::Verified => "valid, as the file says",
            State::Building => "being built",
            State::Invalid => {
                "INVALID, left by a build that failed; `dotfill ensure` builds it anew"
            }
            State::Missing => "not there; `dotfill ensure` builds it",
            State::Different => "not as the file says",
            State::Refused => "cannot be made here",
            State::Failed => "failed for good",
        };
        let took = units::seconds(one.seconds);
        let more = match (one.how, &one.reason) {
            (Some(How::Found), _) => "; was there".to_owned(),
            (Some(How::Built), _) => format!("; built in {took}"),
            (Some(How::Attached), _) => format!("; built by another caller, waited {took}"),
            (None, Some(reason)) => format!(": {reason}"),
            (None, None) => String::new(),
        };
        format!("  {} on {}: {what}{more}\n", one.index, one.table)
    });
    format!("{} ({})\n{}", report.url, report.server, lines.collect::<String>())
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
