//! What follows the success of `run` or `close` on one database: `--shrink`, and then `--forget`.
//!
//! Forgetting comes last, so that the same command continues after any failure, and applies no
//! file a second time. A repeating purge has nothing to continue, so it gets both after a spent
//! budget or `--stage` too. After a stop it is only forgotten, and only if that loses nothing.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Map, Value, json};

use super::args::Verb;
use super::files::control::{Announced, Control};
use super::outcome::{Ending, Outcome};
use super::{Context, Failure, output, shrink};
use crate::api::engine::{self, RunError, Stop};
use crate::db::{self, Access};
use crate::job::journal;
use crate::job::state::{MigrationRow, Phase};
use crate::script::{is_unfinished_purge, may_forget_unfinished};

type Command = fn(&Context) -> Result<Outcome, Failure>;

/// How long `--forget` waits for commands that overlap it, and how often it looks.
const OVERLAP_WAIT_MAX: Duration = Duration::from_mins(1);
const POLL: Duration = Duration::from_millis(20);

/// The commands that run the same migrations on one database with `--forget`. Each must read the
/// result before any removes it, or it would run the migrations again.
struct Overlap {
    control: Control,
    own: Announced,
}

impl Overlap {
    /// Announces this command. `None` without `--forget`; the command itself reports a missing file.
    fn join(context: &Context) -> Option<Self> {
        let db = context.flags().forget.then(|| context.db.canonicalize())?.ok()?;
        let inode = db.metadata().ok()?.ino();
        let ids = context.ids().ok()?.iter().map(|id| format!("forget:{inode}:{id}")).collect();
        let control = Control::above(ids, std::iter::once(db.as_path()));
        let warn = |error: &_| log::warn!("an overlapping command may run the file again: {error}");
        let own = control.announce().inspect_err(warn).ok()?;
        Some(Self { control, own })
    }

    /// Withdraws this command, and waits until the others have their result too.
    fn leave(self, context: &Context) {
        drop(self.own);
        let began = Instant::now();
        while self.control.has_run()
            && began.elapsed() < OVERLAP_WAIT_MAX
            && !context.is_cancelled()
        {
            std::thread::sleep(POLL);
        }
    }
}

/// Runs any `command` on one database, and then cleans up as its flags ask.
pub(super) fn run_with(context: &Context, command: Command) -> Result<Outcome, Failure> {
    let verb = context.args.verb;
    let result = match verb {
        Verb::Run | Verb::Close => run_and_clean_up(context, command),
        _ => command(context),
    };
    let writes = [Verb::Run, Verb::Close, Verb::Rollback, Verb::Forget, Verb::Shrink];
    if writes.contains(&verb) && journal::note_path(&context.db).exists() {
        if let Err(error) = journal::restore_if_noted(&context.db) {
            log::warn!("{error}");
        }
        // `--quiet` hides the job's own warning, but backups depend on it.
        if !log::log_enabled!(log::Level::Warn) && db::is_in_wal_mode(&context.db) {
            let warning = journal::describe_wal_mode(&context.db);
            output::explain_text(&format!("{}: {warning}\n", context.db.display()))?;
        }
    }
    result
}

fn run_and_clean_up(context: &Context, command: Command) -> Result<Outcome, Failure> {
    if context.flags().shrink {
        crate::shrink::check_available(&context.db)?;
    } else if !context.flags().forget {
        let outcome = command(context)?;
        if outcome == Outcome::Done {
            shrink::suggest(context)?;
        }
        return Ok(outcome);
    }

    let overlap = Overlap::join(context);
    let answer = context.capture(command).expect("these commands report a result");
    let Value::Object(mut about) = answer.value() else { unreachable!("a result is an object") };
    answer.failure.map_or(Ok(()), Err)?;
    let [id, reason, _] =
        ["id", "reason", "outcome"].map(|key| about.remove(key).unwrap_or_default());
    let is_early = matches!(answer.outcome, Outcome::Stopped | Outcome::OverBudget);
    let text = if answer.outcome == Outcome::Done || is_early && has_only_ended_runs(context)? {
        // Like a budget, `--stage` limits the purge alone, and nobody has asked the command to stop.
        let is_staged = matches!(answer.stop, Some(Stop::Stage(_)));
        let outcome = if is_staged { Outcome::OverBudget } else { answer.outcome };
        clean_up(context, overlap, &mut about, outcome)?
    } else {
        String::new()
    };
    let ending = Ending { id: id.as_str(), outcome: answer.outcome, reason: reason.as_str() };
    context.tell(&ending, &about, || text)
}

/// Whether the command runs only files that repeat, and none of them has a run to finish.
fn has_only_ended_runs(context: &Context) -> Result<bool, Failure> {
    let repeats = context.migrations().is_ok_and(|all| all.iter().all(|it| context.repeats(it)));
    if !repeats || context.args.verb != Verb::Run {
        return Ok(false);
    }
    let conn = db::open(&context.db, Access::Read)?;
    db::begin_snapshot(&conn)?;
    for id in context.ids()? {
        if Phase::of(&conn, &id)? == Some(Phase::Filling) && !is_unfinished_purge(&conn, &id)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Adds its results to the JSON `about`, and returns them as text.
fn clean_up(
    context: &Context,
    overlap: Option<Overlap>,
    about: &mut Map<String, Value>,
    outcome: Outcome,
) -> Result<String, Failure> {
    let has_stopped = outcome != Outcome::Done;
    let details = about.clone();
    let done = if has_stopped { "the purge is over" } else { "the migration is done" };
    let unfinished = |doing: &str, failure: Failure| Failure {
        message: format!("{done}, but {doing} is not: {}", failure.message),
        details: details.clone(),
        ..failure.after_writes()
    };
    let mut text = String::new();
    let mut shrunk = Ok(());
    let has_written = about.get("rows_written") != Some(&json!(0));
    if context.flags().shrink && outcome != Outcome::Stopped {
        match shrink::shrink(context, about.contains_key("repeats") && !has_written) {
            Ok(report) => {
                text = shrink::render(&report, &context.db);
                about.insert("shrink".to_owned(), json!(report));
            }
            Err(Failure { outcome: Outcome::Stopped | Outcome::OverBudget, .. }) if has_stopped => {
                text = format!("{}: the shrink has stopped too\n", context.db.display());
            }
            Err(failure) => shrunk = Err(unfinished("shrinking", failure)),
        }
    }
    if shrunk.is_err() && !has_only_ended_runs(context)? {
        return shrunk.map(|()| text);
    }
    if context.flags().forget {
        if let Some(overlap) = overlap {
            overlap.leave(context);
        }
        // A second signal still ends the process at once.
        let cancel = if has_stopped { Arc::default() } else { Arc::clone(&context.cancel) };
        let is_stopped = outcome == Outcome::Stopped || context.is_cancelled();
        let others = forget_all(&Context { cancel, ..context.clone() }, is_stopped)
            .map_err(|failure| unfinished("forgetting it", failure))?;
        let tables = match others.as_slice() {
            [] => "are removed".to_owned(),
            [only] => format!("stay for migration {only}"),
            [first, rest @ ..] => format!("stay for migration {first} and {} more", rest.len()),
        };
        text = format!("{text}{}: dotfill's tables {tables}\n", context.db.display());
        about.insert("migrations_kept".to_owned(), json!(others));
    }
    shrunk.map(|()| text)
}

/// Forgets the migrations of the command, and returns the ids of those that stay.
fn forget_all(context: &Context, is_stopped: bool) -> Result<Vec<String>, Failure> {
    let options = context.options()?;
    // Another process may drop the tables between two queries.
    let reader = || {
        let conn = db::open(&context.db, Access::Read)?;
        db::begin_snapshot(&conn).map(|()| conn)
    };
    for id in context.ids()?.iter().rev() {
        let is_over = || {
            let conn = reader()?;
            let is_closed = Phase::of(&conn, id)? == Some(Phase::Closed);
            Ok::<_, Failure>(is_closed || may_forget_unfinished(&conn, id, is_stopped)?)
        };
        if is_over()?
            && let Err(error) = engine::group::forget(&context.db, id, &options)
            // Another process may have forgotten it, or have begun to repeat it.
            && !matches!(error, RunError::Held { .. })
            && is_over()?
        {
            return Err(error.into());
        }
    }
    Ok(MigrationRow::all(&reader()?)?.into_iter().map(|row| row.id).collect())
}
