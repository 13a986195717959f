//! `shrink`, and the flag `--shrink` of `run` and `close`.

mod report;
pub(super) mod steer;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde_json::{Value, json};

use self::report::render;
use self::steer::{Steered, pages};
use super::args::Verb;
use super::outcome::{Ending, Outcome};
use super::progress::{STEPS, Show, Told};
use super::{Context, Failure, output, units};
use crate::api::inspect::doctor::shell;
use crate::db::{self, Access};
use crate::job::error::{RunError, Stop};
use crate::job::monitor::{Monitor, Progress};
use crate::job::options::RunOptions;
use crate::shrink::survey::{Gain, SUGGESTED_BYTES_MIN};
use crate::shrink::{self, ShrinkReport};

/// Runs the command.
pub(super) fn run(context: &Context) -> Result<Outcome, Failure> {
    let ending = Ending::none(Outcome::Done, None);
    if context.flags().dry_run {
        let report = shrink::preview(&context.db)?;
        return context.tell(&ending, &report, || report::render_preview(&report, &context.db));
    }
    let report = shrink(context)?;
    context.tell(&ending, &report, || render(&report, &context.db))
}

/// Runs any `command` on one database. If that succeeds, shrinks the database or suggests that.
pub(super) fn after(
    context: &Context,
    command: fn(&Context) -> Result<Outcome, Failure>,
) -> Result<Outcome, Failure> {
    if !matches!(context.args.verb, Verb::Run | Verb::Close) {
        return command(context);
    }
    if !context.flags().shrink {
        let outcome = command(context)?;
        return if outcome == Outcome::Done {
            suggest(context).map(|()| outcome)
        } else {
            Ok(outcome)
        };
    }

    shrink::check_available(&context.db)?;
    let answer = context.capture(command).expect("these commands report a result");
    let Value::Object(mut about) = answer.value() else { unreachable!("a result is an object") };
    answer.failure.map_or(Ok(()), Err)?;
    let [id, reason, _] =
        ["id", "reason", "outcome"].map(|key| about.remove(key).unwrap_or_default());

    let mut text = String::new();
    if answer.outcome == Outcome::Done {
        let report = shrink(context).map_err(|failure| Failure {
            message: format!("the migration is done, but shrinking is not: {}", failure.message),
            // A refusal would mean that nothing was written.
            outcome: if failure.outcome == Outcome::Refused {
                Outcome::Failed
            } else {
                failure.outcome
            },
            details: about.clone(),
            ..failure
        })?;
        text = render(&report, &context.db);
        about.insert("shrink".to_owned(), json!(report));
    }
    let ending = Ending { id: id.as_str(), outcome: answer.outcome, reason: reason.as_str() };
    context.tell(&ending, &about, || text)
}

fn suggest(context: &Context) -> Result<(), Failure> {
    let is_large = context.db.metadata().is_ok_and(|meta| meta.len() > SUGGESTED_BYTES_MIN);
    if !is_large
        || context.args.output.json
        || context.part.is_one_of_many
        || context.args.streams()
    {
        return Ok(());
    }

    // The command has succeeded, whether or not the file can be measured now.
    let gain = db::open(&context.db, Access::Read).and_then(|conn| Gain::worthwhile(&conn));
    let Ok(Some(Gain { free_bytes, packable_bytes })) = gain else { return Ok(()) };
    let command = shell::shrink(&context.db, packable_bytes.is_some());
    let space = match packable_bytes {
        Some(bytes) => format!("about {} of the file are unused", units::bytes(free_bytes + bytes)),
        None => format!("{} of the file are free", units::bytes(free_bytes)),
    };
    output::print(&format!("  {space}; `{command}` releases them\n"))
}

fn shrink(context: &Context) -> Result<ShrinkReport, Failure> {
    let steered = Steered::default();
    let options = RunOptions { cancel: Arc::clone(&steered.cancel), ..context.options()? };
    let explain = |error: RunError| match error {
        RunError::Stopped(Stop::Budget(_)) => Failure::new(Outcome::OverBudget, error.to_string()),
        RunError::Stopped(Stop::Interrupted)
            if steered.is_asked_to_stop.load(Ordering::Relaxed) =>
        {
            RunError::Stopped(Stop::Requested).into()
        }
        other => other.into(),
    };
    steered.during(context, || {
        context.with_progress(|show| {
            shrink::run(
                &context.db,
                context.flags().pack,
                &options,
                &steered.limits,
                &InPages(show, &steered),
            )
            .map_err(explain)
        })
    })
}

/// Shows progress that counts pages.
struct InPages<'s>(&'s Show, &'s Steered);

impl Monitor for InPages<'_> {
    fn progress(&self, progress: &Progress) {
        let (done, total) = (progress.rows_done, progress.rows_total);
        if total == 0 && progress.paused.is_none() {
            return;
        }
        let verb = match progress.phase {
            shrink::CHECKING => "checking",
            shrink::PACKING => "packing",
            _ => "moving",
        };
        let outlook = match (&progress.paused, progress.eta()) {
            (Some(reason), _) => format!(", paused: {reason}"),
            (None, Some(rest)) => format!(", {} left", units::duration(rest)),
            (None, None) => String::new(),
        };

        let mut standing = self.1.standing.lock();
        (standing.stage, standing.pause_reason) = (verb.to_owned(), progress.paused.clone());
        (standing.pages_done, standing.pages_total) = (done, total);
        let line = pages(&standing) + &outlook;
        drop(standing);

        let pauses = progress.paused.is_some();
        self.0.show(Told {
            steps: (STEPS * done).checked_div(total).unwrap_or(0),
            line,
            topic: format!("{verb} {pauses}"),
            waits: false,
            pauses,
        });
    }

    fn note(&self, message: &str) {
        self.0.note(message);
    }

    fn warn(&self, message: &str) {
        self.0.warn(message);
    }
}
