//! `--follow`: applies the `UPDATE`s of a finished file again to rows that the application inserts or changes, for old
//! clients that keep writing the old form. A statement's `WHERE` must no longer match a row that it has written.

use std::collections::HashSet;
use std::time::Duration;

use rusqlite::Connection;

use super::propose::Evaluation;
use super::recheck::matching;
use super::stragglers::store_picked;
use super::verify::verifying;
use super::write::{Source, Writer};
use crate::analyse::constants::with_one_instant;
use crate::analyse::creation::Creation;
use crate::analyse::rehearse::{How, Step, copy_schema, place, prepared, refused, statements};
use crate::analyse::{Batched, Refusal, analyse};
use crate::connection::enforce_foreign_keys;
use crate::db::application::quoted_text::with_strict_names;
use crate::db::{self, DbError, Pick, Sql};
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::migration::script::{Action, Statement};
use crate::migration::{Migration, MigrationError};
use crate::runner::Runner;
use crate::runner::conflicts::left::shown;
use crate::runner::conflicts::rules::RowStates;
use crate::runner::reading::Reading;
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;
use crate::text::clauses::{Body, Clauses};
use crate::text::name::SqlName;

/// The time between two looks for new writes.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Rounds that one statement gets before the next has its turn.
const ROUNDS: usize = 64;

/// The `UPDATE`s of a file, with their positions.
fn updates(migration: &Migration) -> Vec<(usize, &Statement, &Clauses)> {
    let all =
        statements(migration).iter().enumerate().filter(|(_, one)| one.action == Action::Rows);
    let all = all.map(|(position, one)| (position, one, one.text.clauses()));
    all.filter(|(.., clauses)| {
        matches!(clauses.body, Body::Update { .. }) && !clauses.table.starts_with("sqlite_")
    })
    .collect()
}

/// The tables that following a file tracks.
pub(crate) fn tables(migration: &Migration) -> Vec<SqlName> {
    updates(migration).into_iter().map(|(.., clauses)| clauses.table.clone()).collect()
}

/// Refuses a file that cannot be followed.
pub(crate) fn check(migration: &Migration) -> Result<()> {
    let updates = updates(migration);
    let Some((first, ..)) = updates.first() else {
        let problem =
            "--follow applies UPDATE statements again, and the file has none; leave the flag out"
                .to_owned();
        return Err(MigrationError { at: migration.path.display().to_string(), problem }.into());
    };
    let refuse =
        |statement, problem: &str| Err(refused(migration, statement, Refusal(problem.to_owned())));
    for (_, statement, clauses) in &updates {
        if matches!(&clauses.body, Body::Update { filter, .. } if filter.condition.is_none() || !filter.order.is_empty())
        {
            return refuse(
                statement,
                "--follow needs a WHERE that a row no longer matches once it is written, and no LIMIT; add one, such as WHERE new_column IS NULL",
            );
        }
    }
    for statement in &statements(migration)[*first..] {
        let changed =
            if let Action::Schema(ddl) = &statement.action { ddl.removes_from() } else { None };
        if changed.is_some_and(|table| updates.iter().any(|(.., clauses)| clauses.table == table)) {
            return refuse(
                statement,
                "--follow cannot apply an UPDATE again after this has dropped or renamed what it uses; move this statement into a later file",
            );
        }
    }
    Ok(())
}

/// Stops a followed file if its statement still matches a row that it has just written. `keys` has the values too.
pub(crate) fn check_settled(
    runner: &mut Runner<'_, '_>,
    writer: &Writer<'_>,
    keys: &[(Key, Vec<u8>)],
) -> Result<()> {
    let batched = writer.batched;
    let driver = batched
        .driver()
        .filter(|_| runner.ledger.settings.follows && batched.verb == crate::analyse::Verb::Update);
    let Some(marks) = driver.and_then(|driver| RowStates::of(&runner.marks, &driver.name)) else {
        return Ok(());
    };
    let (query, position) = (batched.query.keys_only(), writer.step.position);
    let is_settled = |conn: &Connection, key: &Key| -> Result<bool> {
        if matching(conn, &query, Pick::One(&key.position().0))?
            .is_none_or(|found| found.is_empty())
        {
            return Ok(true);
        }
        // The application may have written the old form again.
        let is_ours = |mark: crate::runner::conflicts::rules::RowState| {
            !mark.is_held && mark.follow_from > position
        };
        Ok(marks.has_note(conn, key)? || !marks.get(conn, key)?.is_none_or(is_ours))
    };
    // The condition of a statement that is evaluated whole is too costly to ask of every row.
    let keys = if writer.source == Source::Staged { &keys[..keys.len().min(1)] } else { keys };
    // One that calls functions is asked only of the first row that this process writes.
    let is_first = runner.rows_written <= keys.len() as u64;
    let keys =
        if query.condition_has_calls() { &keys[..keys.len().min(is_first.into())] } else { keys };
    let settled = Reading::new(runner).resolve(&query.calls, |conn| {
        for (key, values) in keys {
            if !is_settled(conn, key)? && !has_lookup_changed(conn, batched, key, values)? {
                let key = db::quote::shown(&shown(conn, Some(&marks.table), key)?);
                return Err(RunError::Statement {
                    at: place(runner.job.migration, &writer.step.statement),
                    problem: format!(
                        "table {}, row ({key}) still matches the WHERE after it was written, so --follow would change it again and \
                         again; run the file without --follow, or roll it back and write a WHERE that excludes finished rows",
                        marks.table.sql()
                    ),
                });
            }
        }
        Ok(())
    });
    if settled.as_ref().is_err_and(RunError::is_of_statement) {
        runner.transact(|_, ledger| {
            ledger.settings.follows = false;
            Ok(())
        })?;
    }
    settled.map(drop)
}

/// Whether the row at `key` would now get other values than those `written`, and only a change of another row explains that.
fn has_lookup_changed(
    conn: &Connection,
    batched: &Batched,
    key: &Key,
    written: &[u8],
) -> Result<bool, DbError> {
    let Batched { query, is_repeatable, other_reads, .. } = batched;
    let is_own_effect = batched.converts_own_values() || batched.reached(other_reads).is_some();
    if other_reads.is_empty() || !is_repeatable || !query.calls.is_empty() || is_own_effect {
        return Ok(false);
    }
    let evaluation = Evaluation { query, skipped: &HashSet::new() };
    let proposals = evaluation.keys(conn, std::slice::from_ref(key))?.0.proposals;
    Ok(proposals.rows.last().is_some_and(|row| proposals.new_values(row) != written))
}

/// The `UPDATE`s, analysed for the schema as it is now.
fn steps(runner: &Runner<'_, '_>) -> Result<Vec<Step>> {
    let mut scratch = copy_schema(runner.job.conn(), &runner.ledger.equipment(runner.job.options))?;
    let mut steps = Vec::new();
    for (position, ..) in updates(runner.job.migration) {
        steps.extend(analyse_again(runner, &mut scratch, position)?);
    }
    Ok(steps)
}

/// A finished statement that writes rows, analysed for the schema in `scratch`. `None` unless it
/// runs in batches.
pub(super) fn analyse_again(
    runner: &Runner<'_, '_>,
    scratch: &mut Connection,
    position: usize,
) -> Result<Option<Step>> {
    let (migration, options) = (runner.job.migration, runner.job.options);
    let statement =
        prepared(scratch, (statements(migration), position), runner.ledger.start(), options)?;
    let text = Creation::of(&statement.text)
        .map_or_else(|| statement.text.clone(), |creation| creation.fill);
    let sql = with_one_instant(&with_strict_names(scratch, &text));

    let batched = analyse(scratch, &options.functions, &sql)
        .map_err(|refusal| refused(migration, &statement, refusal))?;
    let how = batched.map(|batched| How::Batched { batched: Box::new(batched), create: None });
    Ok(how.map(|how| Step::new(position, statement, sql, how)))
}

/// Whether the application has written rows that a followed file has yet to see. False for any
/// other migration.
pub fn has_pending_rows(conn: &Connection, id: &str) -> Result<bool, DbError> {
    let Some(ledger) = Ledger::read(conn, id)?.filter(|ledger| ledger.settings.follows) else {
        return Ok(false);
    };
    is_any_pending(conn, &RowStates::all(conn, &ledger)?)
}

pub(super) fn is_any_pending(conn: &Connection, all: &[RowStates]) -> Result<bool, DbError> {
    for marks in all {
        let (last, read) = marks.write_log.last_notes(conn)?;
        if last > read || marks.any(conn, "1")? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Applies a followed file to the rows that were written since; if `waits`, also to later ones, until the job is stopped.
pub(crate) fn catch_up(runner: &mut Runner<'_, '_>, waits: bool) -> Result<()> {
    if !runner.ledger.settings.follows {
        return Ok(());
    }
    let (steps, reading) = (steps(runner)?, Reading::new(runner));
    runner.job.pace.stage(Stage::Following, 0, 0);
    let mut may_warn = waits;
    loop {
        let is_pending = is_any_pending(runner.job.conn(), &runner.marks)?;
        let is_behind = is_pending && apply_again(runner, &steps, &reading)?;
        may_warn = may_warn && !(is_pending && super::stale::followed::warn(runner)?);
        if runner.job.session.schema_changed()? {
            return Err(RunError::SchemaChanged);
        } else if waits && !is_behind {
            runner.job.pace.idle(&mut runner.job.session, LOOK_EVERY)?;
        } else if !is_behind {
            return Ok(());
        }
    }
}

/// Gives each statement its turn. Returns whether rows are waiting that were written before this call.
fn apply_again(runner: &mut Runner<'_, '_>, steps: &[Step], reading: &Reading) -> Result<bool> {
    runner.job.turn()?;
    runner.transact_drained(None, |_, _| Ok(()))?;
    let mut is_behind = false;
    for (number, step) in steps.iter().enumerate() {
        let Some(batched) = step.batched() else { continue };
        let Some(marks) = RowStates::of(&runner.marks, &batched.clauses.table).cloned() else {
            continue;
        };
        let is_same_table = |other: &&Step| {
            other.batched().is_some_and(|other| other.clauses.table == marks.table.name)
        };
        // A row takes the statements of its table in their order.
        let from =
            steps[..number].iter().rfind(is_same_table).map_or(0, |earlier| earlier.position + 1);
        enforce_foreign_keys(runner.job.conn(), step.statement.foreign_keys)?;
        runner.route(crate::runner::replicated::written(runner.job.conn(), step)?.is_some())?;
        let mut writer = Writer::new(runner, step, batched, Source::Followed)?;
        let condition = format!("follow BETWEEN {from} AND {}", step.position);
        is_behind |= verifying(runner, &mut writer, |runner, writer| {
            store_picked(runner, writer, reading, &condition, ROUNDS)
        })?
        .0;
        crate::runner::log::capture::uninstall(runner.job.conn())?;
        if !steps[number + 1..].iter().any(|later| is_same_table(&later)) {
            let sql = format!("DELETE FROM {} WHERE follow > ?1", marks.write_log.marks());
            runner.transact(|conn, ledger| {
                ledger.verified = ledger.last_record(conn)?;
                Ok(conn.run("forget rows that are done", &sql, [step.position])?)
            })?;
        }
    }
    if !runner.ledger.settings.keeps_undo {
        crate::rollback::purge_log(runner)?;
    }
    Ok(is_behind)
}
