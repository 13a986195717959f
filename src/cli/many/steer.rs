//! What a command does for all databases together before it visits each: it sends its request to
//! a run, and decides how to count the databases where it has nothing to do.

use std::time::{Duration, Instant};

use super::gate::PAUSE_DELAY;
use crate::api::inspect::standing::{self, Standing};
use crate::cli::args::Verb;
use crate::cli::files::File;
use crate::cli::files::control::Control;
use crate::cli::outcome::Outcome;
use crate::cli::{Context, Failure, settings};
use crate::db::crdt::reader;
use crate::db::{self, threads};
use crate::job::ask;
use crate::job::error::RunError;
use crate::job::throttle::{Limits, Tuning};

/// How long `stop` waits for the run to end.
const PATIENCE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(20);

/// Which databases count as a success without being touched.
#[derive(Clone, Debug, Default)]
pub(super) enum Idle {
    /// None of them.
    #[default]
    Never,
    /// Those that never ran the migration.
    Unknown,
    /// Those on which it is not running.
    NotRunning,
    /// None, and those that never ran it fail: a run is about to reach them.
    Blocked(Failure),
}

/// Sends the command's request, if it has one.
pub(super) fn send(
    control: &Control,
    ids: &[String],
    files: &[File],
    context: &Context,
) -> Result<Idle, Failure> {
    let any = |is_wanted: fn(&Standing) -> bool| {
        files.iter().any(|file| {
            let standings = standing::read(&file.path, ids).unwrap_or_default();
            db::let_go(&file.path);
            standings.iter().flatten().any(is_wanted)
        })
    };
    // An id that nothing knows is more likely a typo than a migration that is yet to start.
    let is_real =
        || !context.is_named_by_id() || control.has_run() || control.is_paused() || any(|_| true);
    match context.args.verb {
        Verb::Stop if control.has_run() => {
            control.request_stop()?;
            let began = Instant::now();
            while control.has_run() && began.elapsed() < PATIENCE && !context.is_cancelled() {
                std::thread::sleep(POLL);
            }
            return Ok(Idle::NotRunning);
        }
        Verb::Stop if any(|one| one.is_running) => return Ok(Idle::NotRunning),
        Verb::Rollback | Verb::Forget if control.has_run() => {
            return Ok(Idle::Blocked(in_progress(context)));
        }
        Verb::Pause if is_real() => {
            control.pause()?;
        }
        Verb::Resume if is_real() => control.resume()?,
        Verb::Tune if control.has_run() => {
            let (limits, reset) = (settings::asked(context), context.args.resets_limits());
            check_limits(&Limits(limits.clone()), files)?;
            control.request_limits(limits, reset)?;
            if reset {
                control.resume()?;
            }
        }
        Verb::Tune if context.args.resets_limits() && is_real() => control.resume()?,
        Verb::Rollback if is_real() => {}
        Verb::Forget => control.resume()?,
        _ => return Ok(Idle::Never),
    }
    Ok(Idle::Unknown)
}

/// After `pause` has visited the databases, waits until a run has halted its remaining jobs.
pub(super) fn await_pause(control: &Control, sent: Instant, context: &Context) {
    if control.has_run() {
        threads::rest((2 * PAUSE_DELAY).saturating_sub(sent.elapsed()), &context.cancel);
    }
}

/// Refuses limits with which every remaining database would fail.
fn check_limits(limits: &Limits, files: &[File]) -> Result<(), RunError> {
    let query = limits.over(&Tuning::default())?.pause_when;
    match query.zip(files.first()) {
        Some((sql, file)) => Ok(ask::check(&reader(&file.path)?, &sql)?),
        None => Ok(()),
    }
}

fn in_progress(context: &Context) -> Failure {
    let stop = context.command("stop");
    let message =
        format!("a run in progress has not reached this database yet; first run `{stop}`");
    Failure::new(Outcome::InProgress, message)
}
