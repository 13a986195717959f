//! `commit`: makes the held statements and the history row take effect at one moment, or not at all.

use rusqlite::Connection;

use super::attempts::{Attempts, check_ended};
use super::connection::Profile;
use super::file::{File, ForeignKeys};
use super::protocol::Commit;
use super::rehearsal::{Held, Kind, Rehearsal};
use crate::api::engine::{RunError, RunOptions, RunReport};
use crate::cli::outcome::Outcome;
use crate::cli::{Context, Failure};
use crate::db::{DbError, Sql};
use crate::migration::HistoryRow;
use crate::migration::script::tokens::Tokens;

/// How a commit has ended, unless it has failed.
pub(super) enum Committed {
    Done,
    /// Nothing has changed, and the framework has to run the migration: a clause that follows "because".
    Direct(String),
}

pub(super) fn commit(
    context: &Context,
    rehearsal: &Rehearsal,
    mut request: Commit,
) -> Result<Committed, Failure> {
    let attempts = Attempts(context);
    let profile = Profile::read(request.connection.take(), &context.functions)?;
    if let Some(why) = obstacle(&attempts.reader()?, rehearsal, &profile, &request)? {
        return Ok(Committed::Direct(why));
    }
    let is_checked = request.checks_foreign_keys && rehearsal.held.iter().any(may_violate_keys);
    let file =
        File::new(rehearsal, if is_checked { ForeignKeys::Checked } else { ForeignKeys::AsSet });
    let migration = match file.parse() {
        Ok(migration) => migration,
        Err(error) => return Ok(Committed::Direct(file.translate_clause(&error.to_string()))),
    };
    attempts.abandon(|attempt| attempt.id == file.id())?;
    check_not_recorded(&attempts, rehearsal, &request)?;
    let options = options(context, &profile, &request)?;
    let ran = attempts.run(&file, &migration, &options)?;
    let is_this = |attempt: &super::attempts::Attempt| attempt.id == file.id();
    if attempts.list()?.iter().any(|attempt| is_this(attempt) && attempt.has_taken_effect) {
        clean_up(&attempts, &file, rehearsal, ran);
        return Ok(Committed::Done);
    }
    let error = match ran {
        Ok(report) => {
            let ended = check_ended(report.outcome, report.reason);
            return ended
                .map(|()| Committed::Done)
                .map_err(|failure| named(failure, &file, rehearsal));
        }
        Err(error) => error,
    };
    let needs_framework = needs_framework(&error, rehearsal, &options);
    let failure = match error {
        RunError::Unproven { problem, .. } => Failure::new(Outcome::Diverged, unproven(&problem)),
        other => Failure::from(other),
    };
    if matches!(failure.outcome, Outcome::Stopped | Outcome::InProgress) {
        return Err(named(failure, &file, rehearsal));
    }
    let undone = attempts.roll_back(file.id());
    check_not_recorded(&attempts, rehearsal, &request)?;
    let mut failure = match (undone, needs_framework) {
        (Ok(()), true) => {
            let cause = failure.message.split("; ").next().unwrap_or_default();
            return Ok(Committed::Direct(file.translate_clause(cause)));
        }
        (Ok(()), false) => failure,
        (Err(other), _) => {
            log::warn!(
                "the next command will remove the attempt: {}",
                file.translate(&other.message)
            );
            failure
        }
    };
    failure.message = failure
        .message
        .replace(FOREIGN_KEY_HINT, "")
        .replace("and the same command continues", "and repeat the command");
    Err(named(failure, &file, rehearsal))
}

/// A remedy of the engine that does not apply: the framework's connection decides about foreign keys.
const FOREIGN_KEY_HINT: &str = " (foreign keys are on, unless --foreign-keys=off is given or the file begins with \
    PRAGMA foreign_keys = OFF)";

fn unproven(problem: &str) -> String {
    format!(
        "the proof has failed, because {problem}. The application's tables are unchanged. If a connection writes \
         without firing triggers, stop it and repeat the command. Otherwise this is a defect of dotfill: please \
         report it, and let the framework run this migration itself"
    )
}

fn named(failure: Failure, file: &File, rehearsal: &Rehearsal) -> Failure {
    let message = file.translate(&failure.message);
    let name = &rehearsal.migration;
    let message = if message.starts_with(name) { message } else { format!("{name}: {message}") };
    Failure { message, ..failure }
}

/// Why the held statements would not give the result that they give on the framework's connection.
fn obstacle(
    conn: &Connection,
    rehearsal: &Rehearsal,
    profile: &Profile,
    request: &Commit,
) -> Result<Option<String>, DbError> {
    for held in &rehearsal.held {
        let has_actions = request.checks_foreign_keys && held.has_dormant_actions;
        let actions =
            has_actions.then(|| "would trigger foreign key actions that are off there".to_owned());
        if let Some(why) = profile.conflict(&held.needs).or(actions) {
            return Ok(Some(format!("{} {why}", held.operation)));
        }
    }
    if let Some(queries) = &rehearsal.queries
        && let Some(name) = queries.find_removed(&rehearsal.scratch)?
    {
        return Ok(Some(format!("its code reads {name}, which it then drops or renames")));
    }
    if rehearsal.scratch.has_temporary_objects()? {
        return Ok(Some("it leaves a temporary object on that connection".to_owned()));
    }
    // Enforcing the keys equals checking them at the end only if they hold at the start.
    let check = || conn.has("check foreign keys", "PRAGMA foreign_key_check", []);
    let keys = match request.checks_foreign_keys.then(check) {
        None | Some(Ok(false)) => None,
        Some(Ok(true)) => Some("rows already violate a foreign key".to_owned()),
        Some(Err(error)) if error.is_row_error() => {
            Some("the foreign keys cannot be checked elsewhere".to_owned())
        }
        Some(Err(error)) => return Err(error),
    };
    Ok(profile.obstacle.clone().or(keys))
}

/// Whether a statement can violate a foreign key.
fn may_violate_keys(held: &Held) -> bool {
    let is_such_definition = |tokens: Tokens<'_>| {
        let adds_key = tokens.is(0, "alter") && tokens.all().any(|at| tokens.is(at, "default"));
        adds_key || tokens.skip(0, "drop table") > 0
    };
    held.kind == Kind::Write || Tokens::new(&held.sql).is_ok_and(is_such_definition)
}

fn options(context: &Context, profile: &Profile, request: &Commit) -> Result<RunOptions, RunError> {
    let mut options = context.options()?;
    let is_replicated = options.crsqlite.is_some() || options.agent.is_some();
    let sql = &mut options.sql;
    sql.atomic |= !(sql.in_place || sql.drop_anyway || is_replicated);
    // Only a file that keeps its undo log can be abandoned. A cut-over frees it when it is closed.
    sql.no_undo &= !sql.atomic;
    sql.sqlite_version = sql.sqlite_version.or(profile.sqlite);
    // The first statement fails the switch if another process has recorded the migration meanwhile.
    let guard = format!(
        "SELECT json(found) FROM (SELECT 'rows ' || count(*) AS found FROM ({})) WHERE found <> 'rows 0'",
        request.recorded_if
    );
    let insert = [&[guard], &request.history[..]].concat().join(";\n");
    sql.history = Some(HistoryRow { insert, delete: None, exists: None });
    options.close = true;
    Ok(options)
}

fn check_not_recorded(
    attempts: &Attempts<'_>,
    rehearsal: &Rehearsal,
    request: &Commit,
) -> Result<(), Failure> {
    if !attempts.reader()?.has("read the framework's history", &request.recorded_if, [])? {
        return Ok(());
    }
    let problem =
        "another process has changed the history of migrations meanwhile; repeat the command";
    Err(Failure::new(Outcome::InProgress, format!("{}: {problem}", rehearsal.migration)))
}

/// Whether `error` only says that dotfill cannot run the statements, while the framework may.
fn needs_framework(error: &RunError, rehearsal: &Rehearsal, options: &RunOptions) -> bool {
    // Turning this setting off makes SQLite forget the violations so far.
    let forgives = || {
        rehearsal.held.iter().any(|held| held.kind == Kind::Setting("defer_foreign_keys", false))
    };
    match error {
        _ if options.sql.prepare => false,
        RunError::Migration(_) | RunError::Unfit { .. } => true,
        RunError::Blocked { .. } => options.sql.max_lock.is_none(),
        RunError::Statement { problem, .. } => problem.contains("FOREIGN KEY") && forgives(),
        _ => false,
    }
}

/// After the switch, the migration has succeeded whatever follows. The next command removes what is left.
fn clean_up(
    attempts: &Attempts<'_>,
    file: &File,
    rehearsal: &Rehearsal,
    ran: Result<RunReport, RunError>,
) {
    let name = &rehearsal.migration;
    let cleaned = ran.map_err(Failure::from).and_then(|report| {
        if report.rows_skipped > 0 {
            log::warn!("{name} failed for {} rows, which were skipped", report.rows_skipped);
        }
        if let Some(left) = report.script.map(|script| script.rows_left_matching).filter(|left| *left > 0) {
            log::warn!("{name} left {left} matching rows alone, because the application wrote them meanwhile");
        }
        check_ended(report.outcome, report.reason)?;
        attempts.forget(file.id())
    });
    if let Err(failure) = cleaned {
        log::warn!(
            "{name} has taken effect, but its copies are not removed yet: {}",
            file.translate(&failure.message)
        );
    }
}
