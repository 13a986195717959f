//! Ending a migration whose table or column was renamed, dropped or replaced: nothing can be derived,
//! proven or taken back any more, and our triggers must not go on noting keys for nobody.

use std::path::Path;

use rusqlite::{Connection, OptionalExtension};

use super::job::Job;
use super::proof::reader;
use super::{attest, marks};
use crate::db::quote::ident;
use crate::db::{DbError, Doing, Table};
use crate::error::{Result, RunError};
use crate::layout::or_set::{SetTarget, ViewStage, view_schema};
use crate::layout::{Strategy, Subject, Target, all_sides_drop, standing};
use crate::migration::Migration;
use crate::plan::{ResolvedChange, resolve_change, resolve_shipped_change, resolve_shipped_set};
use crate::state::{self, ChangeRow, IndexRow, MigrationRow, Phase, SetRow};

/// Drops triggers of ours whose table somebody has dropped: no write that fires them can be prepared.
pub(super) fn drop_broken(conn: &Connection) -> Result<(), DbError> {
    for name in standing::broken(conn)? {
        let drop = format!("DROP TRIGGER IF EXISTS {}", ident(&name));
        conn.execute_batch(&drop).doing("drop a trigger of dotfill's whose table is gone")?;
    }
    Ok(())
}

/// Names the way out where a migration that was begun here fits its database no longer.
pub(super) fn or_forget(conn: &Connection, migration: &Migration, error: RunError) -> RunError {
    let id = migration.id.as_str();
    let known = state::exists(conn).and_then(|any| {
        Ok(any && MigrationRow::read(conn, id)?.is_some_and(|row| row.phase != Phase::Closed))
    });
    match error {
        RunError::Unfit { at, problem, remedy } if known.as_ref().is_ok_and(|known| *known) => {
            RunError::Unfit {
                at,
                problem,
                remedy: format!(
                    "{remedy}; if the table is to stay as it is, `dotfill rollback {id} --db \
                     FILE` takes back what it can, and `dotfill forget {id} --db FILE` ends the \
                     migration and leaves what was written"
                ),
            }
        }
        error => error,
    }
}

/// Why a change that was begun here has nothing left to work on.
pub(super) fn gone(conn: &Connection, change: &ChangeRow) -> Result<Option<String>, DbError> {
    let is_index = IndexRow::read(conn, change.n)?.is_some();
    // The rows of an index need no key.
    let read = if is_index { Table::read_to_index } else { Table::read };
    let missing = |name: &str| match read(conn, name) {
        Ok(table) => Ok((Some(table), None)),
        Err(DbError::Unusable { problem, .. }) => Ok((None, Some(problem))),
        Err(error) => Err(error),
    };
    let (table, problem) = missing(&change.table)?;
    let Some(table) = table else { return Ok(problem) };
    if let Some(set) = SetRow::read(conn, change.n)? {
        return Ok(missing(&set.adds)?.1.or(missing(&set.removes)?.1));
    }
    if is_index {
        return Ok(None);
    }
    let (sql, name) = (table.sql(), ident(&change.column));
    let was_generated = change.column_added && change.strategy == Strategy::Generated.as_str();
    Ok(match table.column(&change.column) {
        None => Some(format!("table {sql} has no column {name}")),
        Some(column) if was_generated && !column.generated => {
            Some(format!("column {name} of table {sql} is not the generated one that was added"))
        }
        Some(_) => None,
    })
}

/// Refuses a migration whose column was filled here and is gone: what users wrote went with it.
pub(super) fn check(conn: &Connection, migration: &Migration) -> Result<()> {
    if !state::exists(conn)? {
        return Ok(());
    }
    for change in ChangeRow::of(conn, migration.id.as_str())? {
        let followed = matches!(change.phase, Phase::Filling | Phase::Following);
        if !followed || SetRow::read(conn, change.n)?.is_some() {
            continue;
        }
        if let Some(problem) = gone(conn, &change)? {
            let at = usize::try_from(change.position).unwrap_or(usize::MAX);
            return Err(RunError::unfit(
                migration.at(at, "column"),
                format!("{problem} any more"),
                "restore it from a backup or a replica",
            ));
        }
    }
    Ok(())
}

/// Why an open migration is not followed: its table no longer fits, or triggers are gone. Looks only
/// where the tables are defined otherwise than when it was proven.
///
/// # Errors
/// When the database cannot be read.
pub fn problem(conn: &Connection, row: &MigrationRow) -> Result<Option<String>, DbError> {
    let proven = attest::recorded(row).filter(|_| row.phase == Phase::Following);
    let Some(path) = conn.path().filter(|_| proven.is_some()) else { return Ok(None) };
    if proven
        .is_some_and(|proof| attest::schema(conn, &row.id).is_ok_and(|now| now == proof.schema))
    {
        return Ok(None);
    }
    let found = reader(Path::new(path)).map_err(RunError::from).and_then(|mut other| {
        let fit = fit(&mut other, &row.id)?;
        let lost = (!fit.lost.is_empty()).then(|| marks::why(&fit.lost));
        Ok(fit.unfit.or(lost))
    });
    Ok(found.unwrap_or_else(|error| Some(error.to_string())))
}

/// Why `run` and `close` can do nothing more for a migration that was begun here; `None` if they
/// can, and where another release wrote its file.
pub(super) fn unfit(conn: &mut Connection, id: &str) -> Result<Option<String>> {
    Ok(fit(conn, id)?.unfit)
}

/// Refuses a migration that is followed here and whose triggers are gone.
pub(super) fn must_be_noted(conn: &mut Connection, migration: &Migration) -> Result<()> {
    let id = migration.id.as_str();
    if !state::exists(conn)? {
        return Ok(());
    }
    marks::must_stand(id, &fit(conn, id)?.lost)
}

/// How a migration fits its database now.
#[derive(Default)]
struct Fit {
    /// What no longer fits.
    unfit: Option<String>,
    /// Triggers and side tables that are gone.
    lost: Vec<String>,
}

fn fit(conn: &mut Connection, id: &str) -> Result<Fit> {
    let mut fit = Fit::default();
    let Some(row) = MigrationRow::read(conn, id)? else { return Ok(fit) };
    let Ok(migration) = Migration::parse(&row.text, Path::new(id)) else { return Ok(fit) };
    for change in ChangeRow::of(conn, id)? {
        if change.phase == Phase::RolledBack {
            continue;
        }
        fit.unfit = gone(conn, &change)?;
        if fit.unfit.is_some() {
            break;
        }
        let index = usize::try_from(change.position).unwrap_or(usize::MAX);
        let subject = match resolve_change(conn, &migration, index) {
            Err(RunError::Unfit { problem, .. }) => {
                fit.unfit = Some(problem);
                break;
            }
            Err(error) => return Err(error),
            Ok(ResolvedChange::Column(column)) => {
                Subject::Column(Box::new(Target { n: change.n, ..column.target }))
            }
            Ok(ResolvedChange::OrSet(set)) => {
                Subject::OrSet(Box::new(SetTarget { n: change.n, ..set.target }))
            }
            Ok(ResolvedChange::Index(_) | ResolvedChange::Gone) => continue,
        };
        fit.lost.extend(marks::lost(conn, &migration, &change, &subject)?);
    }
    Ok(fit)
}

/// What is left of a change for whoever takes it back: its expression need not fit any more.
pub(super) fn resolve_rest(
    conn: &mut Connection,
    migration: &Migration,
    index: usize,
) -> Result<ResolvedChange> {
    let position = i64::try_from(index).unwrap_or(i64::MAX);
    let known = ChangeRow::of(conn, migration.id.as_str())?;
    // One that was never begun has nothing to take back.
    let begun = known.iter().find(|c| c.position == position && c.phase != Phase::RolledBack);
    let Some(change) = begun else { return Ok(ResolvedChange::Gone) };
    if gone(conn, change)?.is_some() {
        return Ok(ResolvedChange::Gone);
    }
    match resolve_change(conn, migration, index) {
        Err(RunError::Unfit { .. }) => resolve_shipped_change(conn, migration, index),
        other => other,
    }
}

/// Ends a change that has nothing left to work on; says what became of it.
pub(super) fn give_up(job: &mut Job<'_>, change: &ChangeRow) -> Result<String> {
    let why = gone(job.session.conn(), change)?.unwrap_or_else(|| "it was altered".to_owned());
    job.pace.before_batch(&mut job.session)?;
    let migration = job.migration;
    job.session.transact_again(|conn| {
        remove(conn, Some(migration), change)?;
        let after = ChangeRow { phase: Phase::RolledBack, ..change.clone() };
        Ok(after.save(conn)?)
    })?;
    Ok(format!(
        "{}.{}: {why}; dotfill's triggers were dropped, and what was written stays where it is now",
        change.table, change.column
    ))
}

/// Removes the triggers and side tables of a change, whatever became of its table, inside the caller's
/// transaction. A view of ours that reads them shows the new form alone from then on, and goes where
/// that is gone too.
pub(super) fn remove(
    conn: &Connection,
    migration: Option<&Migration>,
    change: &ChangeRow,
) -> Result<()> {
    if let Some(set) = SetRow::read(conn, change.n)? {
        leave_view(conn, migration, change, &set.view)?;
    }
    let what = "drop dotfill's triggers and tables";
    conn.execute_batch(&all_sides_drop(change.n)).doing(what)?;
    SetRow::remove(conn, change.n)?;
    IndexRow::remove(conn, change.n)?;
    Ok(crate::epoch::forget(conn, change.n)?)
}

fn leave_view(
    conn: &Connection,
    migration: Option<&Migration>,
    change: &ChangeRow,
    view: &str,
) -> Result<()> {
    let what = "look at the view of a set";
    let sql = "SELECT sql FROM sqlite_schema WHERE type = 'view' AND name = ?1 COLLATE NOCASE";
    let text: Option<String> =
        conn.query_row(sql, [view], |row| row.get(0)).optional().doing(what)?;
    if !text.is_some_and(|text| text.contains("_dotfill_")) {
        return Ok(());
    }
    let index = usize::try_from(change.position).unwrap_or(usize::MAX);
    let alone = match migration.map(|migration| resolve_shipped_set(conn, migration, index)) {
        Some(Ok(set)) if set.tables.adds && set.tables.removes => {
            view_schema(&SetTarget { n: change.n, ..set.target }, ViewStage::Alone)
        }
        Some(Err(RunError::Db(error))) => return Err(error.into()),
        Some(Ok(_) | Err(_)) | None => String::new(),
    };
    let sql = format!("DROP VIEW {};\n{alone}", ident(view));
    Ok(conn.execute_batch(&sql).doing("leave the view of a set")?)
}
