//! `pause`, `resume`, `tune` and `stop`: what operators ask of a job while it runs, from any shell.

use std::time::{Duration, Instant};

use serde_json::{Map, Value, json};

use super::outcome::{Ending, Outcome};
use super::{Context, Failure, output};
use crate::api::engine;
use crate::api::inspect::status::StatusReader;
use crate::api::inspect::suggestion::resuming_verb;
use crate::db::{self, Access};
use crate::job::settings::Settings;
use crate::job::state::Phase;
use crate::job::state::lease::request_stop;

/// How long the lock, and then the runner, is waited for.
const PATIENCE: Duration = Duration::from_secs(10);
/// Time between two looks.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Runs `pause`.
pub fn pause(context: &Context) -> Result<Outcome, Failure> {
    let id = context.id()?;
    let settings = engine::ask(&context.db, &id, |settings, by| {
        settings.asked.0.insert("paused".to_owned(), Value::from(by));
    })?;
    let next = output::next(context.command("resume"), "resumes it");
    let text = || {
        format!(
            "{id}: paused until `dotfill resume`, even across restarts\n{}",
            output::aligned(&next)
        )
    };
    context.tell(&Ending::done(&id), &settings, text)
}

/// Runs `resume`.
pub fn resume(context: &Context) -> Result<Outcome, Failure> {
    let id = context.id()?;
    let settings = engine::ask(&context.db, &id, |settings, _| {
        settings.asked.0.remove("paused");
    })?;
    context.tell(&Ending::done(&id), &settings, || format!("{id}: resumed\n"))
}

/// Runs `tune`; without a limit it only looks.
pub fn tune(context: &Context) -> Result<Outcome, Failure> {
    let (id, asked, reset) = (context.id()?, asked(context), context.args.resets_limits());
    let settings = if asked.is_empty() && !reset {
        engine::asked(&context.db, &id)
    } else {
        engine::ask(&context.db, &id, |settings, _| {
            if reset {
                settings.lift();
            }
            settings.asked.0.extend(asked);
        })
    }?;
    let mut of_run = settings.in_force();
    of_run.0.retain(|flag, _| !settings.asked.0.contains_key(flag));
    let is_running = StatusReader::open(&context.db)?.one(&id)?.is_some_and(|seen| seen.running);
    context.tell(&Ending::done(&id), &settings, || {
        let flags = format!("{id}: {of_run} (flags of the running job)\n");
        match (settings.asked.0.is_empty(), is_running && !of_run.0.is_empty()) {
            (true, true) => flags,
            (false, true) => shown(&id, &settings) + &flags,
            (_, false) => shown(&id, &settings),
        }
    })
}

/// The limits that flags ask for; a rate of 0 lifts one.
pub fn asked(context: &Context) -> Map<String, Value> {
    let mut asked = context.limits();
    for (name, value) in &mut asked {
        if name.ends_with("per-second") && *value == 0 {
            *value = Value::Null;
        }
    }
    asked
}

/// What was asked for, by whom, and when.
pub fn shown(id: &str, settings: &Settings) -> String {
    match (&settings.asked, &settings.by, &settings.at) {
        (asked, Some(by), Some(at)) if !asked.0.is_empty() => {
            format!("{id}: {asked} (set by {by} at {at})\n")
        }
        _ => format!("{id}: no limits are set; the flags of `dotfill run` apply\n"),
    }
}

/// Runs `stop`: asks the process that runs the migration, on whatever host it is.
pub fn stop(context: &Context) -> Result<Outcome, Failure> {
    let id = context.id()?;
    let reader = StatusReader::open(&context.db)?;
    let seen = reader.one(&id)?.ok_or_else(|| context.unknown(&id))?;
    let continuing = || {
        let verb = match seen.phase {
            Phase::Closed if !super::publish::can_publish(context, &id) => "run",
            phase => resuming_verb(phase),
        };
        context.advice().continuing(verb, context.name(), &id).to_string()
    };
    let asked = match &seen.owner {
        Some(_) => ask(context, &id)?,
        None => false,
    };
    let Some(owner) = seen.owner.as_ref().filter(|_| asked) else {
        let (outcome, then) = if seen.is_resumable() {
            (Outcome::Stopped, format!("`{}` continues", continuing()))
        } else {
            (Outcome::Refused, "there is nothing to stop".to_owned())
        };
        let phase = reader.shown_phase(&seen)?;
        let message = format!("migration {id}: no process is running it ({phase}); {then}");
        return Err(Failure::new(outcome, message));
    };
    let about = json!({ "owner": owner });
    let began = Instant::now();
    while began.elapsed() < PATIENCE && !context.is_cancelled() {
        if reader.one(&id)?.is_none_or(|seen| !seen.running) {
            let next = output::aligned(&output::next(continuing(), "continues"));
            let text = || format!("{id}: {owner} has stopped\n{next}");
            return context.tell(&Ending::done(&id), &about, text);
        }
        std::thread::sleep(LOOK_EVERY);
    }
    let seconds = PATIENCE.as_secs();
    let reason = format!("{owner} was asked to stop, and is still running after {seconds} s");
    let text = || format!("{id}: {reason}; it will stop after its current batch\n");
    context.tell(&Ending::new(&id, Outcome::InProgress, Some(&reason)), &about, text)
}

/// Leaves the request, waiting for the lock that the runner takes again and again; false if nobody runs it.
fn ask(context: &Context, id: &str) -> Result<bool, Failure> {
    let (conn, began) = (db::open(&context.db, Access::Write)?, Instant::now());
    loop {
        match request_stop(&conn, id) {
            Err(error) if error.is_busy() && began.elapsed() < PATIENCE => {}
            other => return Ok(other?),
        }
    }
}
