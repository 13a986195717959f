//! What follows the success of `run` or `close` on one database: `--shrink`, and then `--forget`.
//!
//! Forgetting comes last, so that the same command continues after any failure, and applies no
//! file a second time.

use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use serde_json::{Map, Value, json};

use super::args::Verb;
use super::files::control::{Announced, Control};
use super::outcome::{Ending, Outcome};
use super::{Context, Failure, output, shrink};
use crate::api::engine::{self, RunError};
use crate::db::{self, Access};
use crate::job::journal::STAYS_IN_WAL_MODE;
use crate::job::state::{MigrationRow, Phase};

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
    // `--quiet` hides the job's own warning, but this change is permanent.
    let watches_mode = matches!(verb, Verb::Run | Verb::Close | Verb::Rollback | Verb::Shrink)
        && !log::log_enabled!(log::Level::Warn)
        && context.db.is_file()
        && !db::is_in_wal_mode(&context.db);
    let result = match verb {
        Verb::Run | Verb::Close => run_and_clean_up(context, command),
        _ => command(context),
    };
    if watches_mode && db::is_in_wal_mode(&context.db) {
        output::explain(&format!("{}: {STAYS_IN_WAL_MODE}\n", context.db.display()))?;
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
    let text = if answer.outcome == Outcome::Done {
        clean_up(context, overlap, &mut about)?
    } else {
        String::new()
    };
    let ending = Ending { id: id.as_str(), outcome: answer.outcome, reason: reason.as_str() };
    context.tell(&ending, &about, || text)
}

/// Adds its results to the JSON `about`, and returns them as text.
fn clean_up(
    context: &Context,
    overlap: Option<Overlap>,
    about: &mut Map<String, Value>,
) -> Result<String, Failure> {
    let details = about.clone();
    let unfinished = |doing: &str, failure: Failure| Failure {
        message: format!("the migration is done, but {doing} is not: {}", failure.message),
        details: details.clone(),
        ..failure.after_writes()
    };
    let mut text = String::new();
    if context.flags().shrink {
        let is_routine =
            about.contains_key("repeats") && about.get("rows_written") == Some(&json!(0));
        let report = shrink::shrink(context, is_routine)
            .map_err(|failure| unfinished("shrinking", failure))?;
        text = shrink::render(&report, &context.db);
        about.insert("shrink".to_owned(), json!(report));
    }
    if context.flags().forget {
        if let Some(overlap) = overlap {
            overlap.leave(context);
        }
        let others = forget_all(context).map_err(|failure| unfinished("forgetting it", failure))?;
        let tables = match others.as_slice() {
            [] => "are removed".to_owned(),
            [only] => format!("stay for migration {only}"),
            [first, rest @ ..] => format!("stay for migration {first} and {} more", rest.len()),
        };
        text = format!("{text}{}: dotfill's tables {tables}\n", context.db.display());
        about.insert("migrations_kept".to_owned(), json!(others));
    }
    Ok(text)
}

/// Forgets the migrations of the command, and returns the ids of those that stay.
fn forget_all(context: &Context) -> Result<Vec<String>, Failure> {
    let options = context.options()?;
    // Another process may drop the tables between two queries.
    let reader = || {
        let conn = db::open(&context.db, Access::Read)?;
        db::begin_snapshot(&conn).map(|()| conn)
    };
    for id in context.ids()?.iter().rev() {
        let is_closed = || Ok::<_, Failure>(Phase::of(&reader()?, id)? == Some(Phase::Closed));
        if is_closed()?
            && let Err(error) = engine::group::forget(&context.db, id, &options)
            // Another process may have forgotten it, or have begun to repeat it.
            && !matches!(error, RunError::Held { .. })
            && is_closed()?
        {
            return Err(error.into());
        }
    }
    Ok(MigrationRow::all(&reader()?)?.into_iter().map(|row| row.id).collect())
}
