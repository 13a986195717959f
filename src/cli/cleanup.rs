//! What follows the success of `run` or `close` on one database: `--shrink`, and then `--forget`.
//!
//! Forgetting comes last, so that the same command continues after any failure, and applies no
//! file a second time.

use serde_json::{Map, Value, json};

use super::args::Verb;
use super::outcome::{Ending, Outcome};
use super::{Context, Failure, output, shrink};
use crate::api::engine::{self, RunError};
use crate::db::{self, Access};
use crate::job::journal::STAYS_IN_WAL_MODE;
use crate::job::state::{MigrationRow, Phase};

type Command = fn(&Context) -> Result<Outcome, Failure>;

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

    let answer = context.capture(command).expect("these commands report a result");
    let Value::Object(mut about) = answer.value() else { unreachable!("a result is an object") };
    answer.failure.map_or(Ok(()), Err)?;
    let [id, reason, _] =
        ["id", "reason", "outcome"].map(|key| about.remove(key).unwrap_or_default());
    let text = if answer.outcome == Outcome::Done {
        clean_up(context, &mut about)?
    } else {
        String::new()
    };
    let ending = Ending { id: id.as_str(), outcome: answer.outcome, reason: reason.as_str() };
    context.tell(&ending, &about, || text)
}

/// Adds its results to the JSON `about`, and returns them as text.
fn clean_up(context: &Context, about: &mut Map<String, Value>) -> Result<String, Failure> {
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
    let (options, reader) = (context.options()?, || db::open(&context.db, Access::Read));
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
