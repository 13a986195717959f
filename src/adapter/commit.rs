//! Makes a group of migrations and their history rows take effect at one moment, or not at all.

use std::time::Duration;

use rusqlite::Connection;

use super::attempts::{Attempts, check_ended};
use super::cause::{Cause, Remedy};
use super::context::Context;
use super::group::Group;
use super::member::Member;
use super::summary::EngineLock;
use crate::api::engine::{RunError, RunOptions, RunReport};
use crate::db::violation::Violation;
use crate::db::{self, Access, DbError, Doing, Sql};
use crate::ending::Failure;
use crate::ending::outcome::Outcome;
use crate::job::awaited::Awaited;
use crate::job::diagnosis::{self, Class};
use crate::job::error::describe_panic;
use crate::job::precondition::Precondition;
use crate::migration::HistoryRow;
use crate::script::group::Sources;
use crate::text::message::first_clause;

/// The closing table calls a migration online if none of its locks is longer.
const BRIEF_LOCK: Duration = Duration::from_millis(100);

/// How a commit has ended. Nothing has changed unless it is done.
pub(super) enum Committed {
    Done(Option<EngineLock>),
    /// The framework has to run the migrations.
    Direct(Cause),
    /// `member` is the index of the migration that has failed, or 0 if that is not known.
    Failed {
        failure: Failure,
        member: usize,
    },
}

/// With `is_followed`, later migrations need `sources` to include these.
pub(super) fn commit(
    context: &Context<'_>,
    members: &[Member],
    sources: &mut Sources,
    is_followed: bool,
    awaited: Option<Awaited>,
) -> Result<Committed, Failure> {
    let attempts = Attempts(context);
    check_not_recorded(&attempts, members)?;
    let Some(group) = Group::new(members)? else {
        let sql = format!("BEGIN IMMEDIATE; {}; COMMIT", history_sql(members));
        db::open(&context.db, Access::Write)?.execute_batch(&sql).doing("write the history row")?;
        return Ok(Committed::Done(None));
    };

    let mut options = options(context, members)?;
    options.sql.engine.awaited = awaited;
    if let Some(cause) = add_preconditions(&attempts.reader()?, members, sources, &mut options)? {
        return Ok(Committed::Direct(cause));
    }
    options.sql.engine.preconditions.retain(|condition| condition.is_binding || is_followed);
    attempts.abandon(|attempt| attempt.id == group.id())?;
    check_not_recorded(&attempts, members)?;

    let ran = group.run(context, &options, is_followed.then_some(&mut *sources))?;
    if attempts.list()?.iter().any(|attempt| attempt.id == group.id() && attempt.has_taken_effect) {
        let lock = ran.as_ref().ok().and_then(|report| engine_lock(&group, report));
        clean_up(&attempts, &group, ran);
        return Ok(Committed::Done(lock));
    }
    match ran {
        Ok(report)
            if options.sql.prepare
                && crate::script::is_prepared(&attempts.reader()?, group.id())? =>
        {
            let message = "prepared, and not applied; repeat the command without the option prepare to switch";
            Err(group.named(Failure::new(report.outcome.into(), message)))
        }
        Ok(report) => {
            let ended = check_ended(report.outcome, report.reason);
            ended.map(|()| Committed::Done(None)).map_err(|failure| group.named(failure))
        }
        Err(error) => recover(&attempts, &group, sources, &options, error),
    }
}

/// The lock that the engine has held for a step without an online way, unless a switch may take as long.
fn engine_lock(group: &Group<'_>, report: &RunReport) -> Option<EngineLock> {
    let script = report.script.as_ref()?;
    let took =
        Duration::try_from_secs_f64(script.lock_seconds?).ok().filter(|took| *took > BRIEF_LOCK)?;
    let why = script.way_reason.as_deref().filter(|_| script.way.as_deref() == Some("locked"));
    Some(EngineLock {
        took,
        why: group
            .translate(why.unwrap_or("dotfill has run one of its steps in a single transaction")),
    })
}

/// Adds what the switch has to compare, or returns why the framework has to run the migrations.
fn add_preconditions(
    conn: &Connection,
    members: &[Member],
    sources: &Sources,
    options: &mut RunOptions,
) -> Result<Option<Cause>, Failure> {
    for (at, member) in members.iter().enumerate() {
        let watched = sources.preconditions(member.usage());
        options
            .sql
            .engine
            .preconditions
            .extend(watched.into_iter().filter(|digest| digest.holds(conn)));
        sources.check(&member.name, member.usage())?;

        for result in member.relies_on(&members[at + 1..]) {
            let Some(result) = result.clone().filter(|_| options.sql.is_atomic()) else {
                let why = format!("no switch can repeat the queries of {}", member.name);
                return Ok(Some(Remedy::Subquery.because(why)));
            };
            options.sql.engine.preconditions.push(result);
        }
    }
    let checks_keys = members.iter().any(|member| member.request.checks_foreign_keys);
    Ok(if checks_keys { key_obstacle(conn)? } else { None })
}

/// Enforcing the foreign keys equals checking them at the end only if they hold at the start.
fn key_obstacle(conn: &Connection) -> Result<Option<Cause>, DbError> {
    let why = match conn.has("check foreign keys", "PRAGMA foreign_key_check", []) {
        Ok(false) => return Ok(None),
        Ok(true) => "rows already violate a foreign key",
        Err(error) if error.is_row_error() => "the foreign keys cannot be checked elsewhere",
        Err(error) => return Err(error),
    };
    Ok(Some(Remedy::ForeignKeys.because(why)))
}

/// Rolls the attempt back after `error`, unless the same command continues it.
fn recover(
    attempts: &Attempts<'_>,
    group: &Group<'_>,
    sources: &Sources,
    options: &RunOptions,
    error: RunError,
) -> Result<Committed, Failure> {
    let (members, member) = (group.members, group.failed_member(&error));
    let remedy = fallback_remedy(&error, members, options);
    let failure = for_framework(error);
    if matches!(failure.outcome, Outcome::Stopped | Outcome::InProgress) {
        return Err(group.named(failure));
    }

    let undone = attempts.roll_back(group.id());
    check_not_recorded(attempts, members)?;
    members.iter().try_for_each(|member| sources.check(&member.name, member.usage()))?;
    let is_outdated =
        |member: &&Member| member.results.iter().flatten().any(Precondition::has_failed);
    if let Err(other) = undone {
        log::warn!("the next command will remove the attempt: {}", group.translate(&other.message));
    } else if let Some(Member { name, .. }) = members.iter().find(is_outdated) {
        let why = format!("the application has changed rows since the code of {name} read them");
        return Ok(Committed::Direct(Remedy::OutdatedRead.because(why)));
    } else if let Some(remedy) = remedy {
        let why = group.translate_clause(first_clause(&failure.message));
        return Ok(Committed::Direct(remedy.because(why)));
    }

    Ok(Committed::Failed { failure: group.named(failure), member })
}

/// Gives `error` the remedy that applies here: the attempt is rolled back, and the framework's
/// connection decides about foreign keys.
fn for_framework(error: RunError) -> Failure {
    match error {
        RunError::Unproven { problem, .. } => Failure::new(Outcome::Diverged, unproven(&problem)),
        RunError::Panicked { doing } => {
            Failure::failed(describe_panic(doing, "repeat the command"))
        }
        RunError::Diagnosed { 0: mut parts, .. } => {
            parts.explains_foreign_keys = false;
            if let diagnosis::Remedy::CorrectRow { keeps_copies, .. } = &mut parts.remedy {
                *keeps_copies = false;
            }
            RunError::from(*parts).into()
        }
        other => other.into(),
    }
}

fn unproven(problem: &str) -> String {
    format!(
        "the proof has failed, because {problem}. The application's tables are unchanged. If a connection writes \
         without firing triggers, stop it and repeat the command. Otherwise this is a defect of dotfill: please \
         report it, and let the framework run this migration itself"
    )
}

fn history_sql(members: &[Member]) -> String {
    members.iter().flat_map(Member::history).collect::<Vec<_>>().join(";\n")
}

/// Whether the migrations take effect in one switch. Some options ask for batches in place.
pub(super) fn has_switch(options: &RunOptions) -> bool {
    let is_replicated = options.crsqlite.is_some() || options.agent.is_some();
    !(options.sql.in_place || options.sql.drop_anyway || is_replicated)
}

fn options(context: &Context<'_>, members: &[Member]) -> Result<RunOptions, RunError> {
    let mut options = context.host.options()?;
    options.sql.atomic |= has_switch(&options);
    let sql = &mut options.sql;
    // Only a file that keeps its undo log can be abandoned. A cut-over frees it when it is closed.
    sql.no_undo &= !sql.atomic;
    sql.engine.is_sqlite_version_found = sql.sqlite_version.is_none();
    sql.sqlite_version = sql.sqlite_version.or(members[0].sqlite);
    sql.history =
        Some(literal!(HistoryRow { insert: history_sql(members), delete: None, exists: None }));
    (options.close, options.sql.engine.is_transient) = (true, true);
    Ok(options)
}

pub(super) fn check_not_recorded(
    attempts: &Attempts<'_>,
    members: &[Member],
) -> Result<(), Failure> {
    let Member { name, request, .. } = &members[0];
    if !attempts.reader()?.has("read the framework's history", &request.recorded_if, [])? {
        return Ok(());
    }
    let problem =
        "another process has changed the history of migrations meanwhile; repeat the command";
    Err(Failure::new(Outcome::InProgress, format!("{name}: {problem}")))
}

/// The remedy, if `error` only says that dotfill cannot run the statements, while the framework may.
fn fallback_remedy(error: &RunError, members: &[Member], options: &RunOptions) -> Option<Remedy> {
    let forgives = members.iter().any(|member| member.forgives_violations);
    match error.class() {
        _ if options.sql.prepare => None,
        Some(Class::Migration) => Some(Remedy::Plan),
        Some(Class::Blocked) if options.sql.max_lock.is_none() => Some(Remedy::Plan),
        Some(Class::Statement) if forgives && error.violation() == Some(Violation::ForeignKey) => {
            Some(Remedy::ForeignKeys)
        }
        _ => matches!(error, RunError::Unfit { .. }).then_some(Remedy::Plan),
    }
}

/// After the switch, the migration has succeeded whatever follows. The next command removes what is left.
fn clean_up(attempts: &Attempts<'_>, group: &Group<'_>, ran: Result<RunReport, RunError>) {
    let name = &group.name;
    let cleaned = ran.map_err(Failure::from).and_then(|report| {
        if report.rows_skipped > 0 {
            log::warn!("{name} failed for {} rows, which were skipped", report.rows_skipped);
        }
        if let Some(left) = report.script.map(|script| script.rows_left_matching).filter(|left| *left > 0) {
            log::warn!("{name} left {left} matching rows alone, because the application wrote them meanwhile");
        }
        check_ended(report.outcome, report.reason)?;
        attempts.forget(group.id())
    });
    if let Err(failure) = cleaned {
        log::warn!(
            "{name} has taken effect, but its copies are not removed yet: {}",
            group.translate(&failure.message)
        );
    }
}
