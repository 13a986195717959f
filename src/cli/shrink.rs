//! `shrink`, and the flag `--shrink` of `run` and `close`.

mod report;
pub(super) mod steer;

use std::sync::Arc;
use std::sync::atomic::Ordering;

pub(super) use self::report::render;
use self::steer::{Steered, pages};
use super::outcome::{Ending, Outcome};
use super::progress::{STEPS, Show, Told};
use super::{Context, Failure, output, units};
use crate::api::inspect::doctor::shell;
use crate::db::written::WriteMeter;
use crate::db::{self, Access};
use crate::job::error::{RunError, Stop};
use crate::job::monitor::{Monitor, Progress};
use crate::shrink::survey::{Gain, SUGGESTED_BYTES_MIN};
use crate::shrink::{self, ShrinkReport, Tasks};

/// Runs the command.
pub(super) fn run(context: &Context) -> Result<Outcome, Failure> {
    let ending = Ending::none(Outcome::Done, None);
    if context.flags().dry_run {
        let report = shrink::preview(&context.db)?;
        return context.tell(&ending, &report, || report::render_preview(&report, &context.db));
    }
    let report = shrink(context, false)?;
    context.tell(&ending, &report, || render(&report, &context.db))
}

/// Suggests a shrink after another command, if that would return much.
pub(super) fn suggest(context: &Context) -> Result<(), Failure> {
    let is_large = context.db.metadata().is_ok_and(|meta| meta.len() > SUGGESTED_BYTES_MIN);
    if !is_large
        || context.args.output.json
        || context.part.is_one_of_many
        || context.args.streams()
        // The application reuses what a nightly purge frees, and the estimate reads many pages.
        || context.migrations().is_ok_and(|all| all.iter().any(|file| context.repeats(file)))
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
    output::print_text(&format!("  {space}; `{command}` releases them\n"))
}

/// Shrinks the database, as the flags ask. For `is_routine`, see [`Tasks`].
pub(super) fn shrink(context: &Context, is_routine: bool) -> Result<ShrinkReport, Failure> {
    let (steered, flags) = (Steered::default(), context.flags());
    let mut options = context.options()?;
    options.cancel = Arc::clone(&steered.cancel);
    let tasks = Tasks { packs: flags.pack, optimizes_fts: flags.optimize_fts, is_routine };
    let meter = WriteMeter::start();
    let explain = |error: RunError| match error {
        RunError::Stopped(Stop::Budget(_)) => Failure::new(Outcome::OverBudget, error.to_string()),
        RunError::Stopped(Stop::Interrupted)
            if steered.is_asked_to_stop.load(Ordering::Relaxed) =>
        {
            RunError::Stopped(Stop::Requested).into()
        }
        other if meter.bytes() > 0 => Failure::from(other).after_writes(),
        other => other.into(),
    };
    steered.during(context, || {
        context.with_progress(|show| {
            shrink::run(&context.db, tasks, &options, &steered.limits, &InPages(show, &steered))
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
            shrink::MERGING => "merging",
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

    fn slow(&self, reason: &str) {
        self.0.slow(reason);
    }

    fn note(&self, message: &str) {
        self.0.note(message);
    }

    fn warn(&self, message: &str) {
        self.0.warn(message);
    }
}
