//! Ending a migration whose table or column was renamed, dropped or replaced: nothing can be derived,
//! verified or rolled back any more, and our triggers must not go on noting keys for nobody.

use std::path::Path;

use rusqlite::Connection;

use super::tracking;
use crate::db::crdt::crsqlite::empty;
use crate::db::crdt::reader;
use crate::db::quote::ident;
use crate::db::{DbError, Doing, Table};
use crate::derived::kind::resolve::{At, Origin, ResolvedChange};
use crate::derived::kind::set::view::leave_view;
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::state::{
    ChangeKind, ChangeRow, IndexRow, MigrationRow, Phase, SetRow, Strategy, all_sides_drop, proof,
};
use crate::migration::Migration;

/// Names the way out where a migration that was begun here fits its database no longer.
pub(crate) fn or_forget(conn: &Connection, migration: &Migration, error: RunError) -> RunError {
    let id = migration.id.as_str();
    let is_open = Phase::of(conn, id).is_ok_and(|phase| phase.is_some_and(|p| p != Phase::Closed));
    let lost = super::sources::lost(conn, id).unwrap_or_default();
    match error {
        RunError::Unfit { at, problem, remedy } if is_open && !lost.is_empty() => {
            let verb = if super::sources::closes_unverified(conn, id).unwrap_or(false) {
                "close"
            } else {
                "forget"
            };
            let remedy = format!(
                "{remedy}; if the table is to stay as it is, `dotfill {verb} {id} --db FILE` ends \
                 the migration and keeps the written values"
            );
            RunError::Unfit { at, problem, remedy }
        }
        RunError::Unfit { at, problem, remedy } if is_open => RunError::Unfit {
            at,
            problem,
            remedy: format!(
                "{remedy}; if the table is to stay as it is, `dotfill rollback {id} --db FILE` \
                     undoes what it can, and `dotfill forget {id} --db FILE` ends the migration \
                     and keeps the written values"
            ),
        },
        error => error,
    }
}

/// Why a change that was begun here has nothing left to work on.
pub(crate) fn gone(conn: &Connection, change: &ChangeRow) -> Result<Option<String>, DbError> {
    let read = match change.kind {
        // A statement may drop or rename its own table, and checks its tables itself.
        ChangeKind::Statement => return Ok(None),
        // The rows of an index need no key.
        ChangeKind::Index => Table::read_to_index,
        _ => Table::read,
    };
    let missing = |name: &str| match read(conn, name) {
        Ok(table) => Ok((Some(table), None)),
        Err(DbError::Unusable { problem, .. }) => Ok((None, Some(problem))),
        Err(error) => Err(error),
    };
    let (table, problem) = missing(&change.table)?;
    let Some(table) = table else { return Ok(problem) };
    if change.kind == ChangeKind::Set
        && let Some(set) = SetRow::read(conn, change.n)?
    {
        return Ok(missing(&set.adds)?.1.or(missing(&set.removes)?.1));
    }
    if change.kind != ChangeKind::Column {
        return Ok(None);
    }
    let (sql, name) = (table.sql(), ident(&change.column));
    let was_generated = change.column_added && change.strategy == Strategy::Generated;
    Ok(match table.column(&change.column) {
        None => Some(format!("table {sql} has no column {name}")),
        Some(column) if was_generated && !column.generated => {
            Some(format!("column {name} of table {sql} is not the generated one that was added"))
        }
        Some(_) => None,
    })
}

/// Refuses a migration whose column was filled here and is gone: what users wrote went with it.
pub(crate) fn check(conn: &Connection, migration: &Migration) -> Result<()> {
    for change in ChangeRow::of(conn, migration.id.as_str())? {
        let followed = matches!(change.phase, Phase::Filling | Phase::Following);
        if !followed || change.kind == ChangeKind::Set {
            continue;
        }
        if let Some(problem) = gone(conn, &change)? {
            let at = change.position;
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
/// where the tables are defined otherwise than when it was verified.
///
/// # Errors
/// When the database cannot be read.
pub fn problem(conn: &Connection, row: &MigrationRow) -> Result<Option<String>, DbError> {
    let verified = proof::recorded(row).filter(|_| row.phase == Phase::Following);
    let Some(path) = conn.path().filter(|_| verified.is_some()) else { return Ok(None) };
    if verified
        .is_some_and(|proof| proof::schema(conn, &row.id).is_ok_and(|now| now == proof.schema))
    {
        return Ok(None);
    }
    let found = reader(Path::new(path)).map_err(RunError::from).and_then(|mut other| {
        let fit = fit(&mut other, &row.id)?;
        let lost = (!fit.lost.is_empty()).then(|| tracking::why(&fit.lost));
        Ok(fit.unfit.or(lost))
    });
    Ok(found.unwrap_or_else(|error| Some(error.to_string())))
}

/// Why `run` and `close` can do nothing more for a migration that was begun here; `None` if they
/// can, and where another release wrote its file.
pub fn unfit(conn: &mut Connection, id: &str) -> Result<Option<String>> {
    Ok(fit(conn, id)?.unfit)
}

/// Refuses a migration that is followed here and whose triggers are gone.
pub(crate) fn require_tracking(conn: &mut Connection, migration: &Migration) -> Result<()> {
    let id = migration.id.as_str();

    tracking::require_intact(id, &fit(conn, id)?.lost)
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
    for change in ChangeRow::derived(conn, id)? {
        if change.phase == Phase::RolledBack {
            continue;
        }
        fit.unfit = gone(conn, &change)?;
        if fit.unfit.is_some() {
            break;
        }
        match At(&migration, change.position).resolve(conn, Origin::Rows) {
            Err(RunError::Unfit { problem, .. }) => return Ok(Fit { unfit: Some(problem), ..fit }),
            Ok(ResolvedChange::Values(mut subject)) => {
                subject.load_state(&change);
                fit.lost.extend(tracking::lost(conn, &migration, &change, &subject)?);
            }
            other => drop(other?),
        }
    }
    Ok(fit)
}

/// Whether a change was begun here, and something is left of it to be rolled back.
pub(crate) fn is_left(conn: &Connection, At(migration, index): At<'_>) -> Result<bool> {
    let known = ChangeRow::of(conn, migration.id.as_str())?;
    let begun = known.iter().find(|c| c.position == index && c.phase != Phase::RolledBack);
    begun.map_or(Ok(false), |change| Ok(gone(conn, change)?.is_none()))
}

/// Ends a change that has nothing left to work on; says what became of it.
pub(crate) fn give_up(job: &mut Job<'_>, change: &ChangeRow) -> Result<String> {
    let why = gone(job.conn(), change)?.unwrap_or_else(|| "it was altered".to_owned());
    job.turn()?;
    let migration = job.migration;
    job.session.transact_again(|conn| {
        remove(conn, Some(migration), change)?;
        let after = ChangeRow { phase: Phase::RolledBack, ..change.clone() };
        Ok(after.save(conn)?)
    })?;
    Ok(format!(
        "{}.{}: {why}; dotfill's triggers were dropped, and the written values stay",
        change.table, change.column
    ))
}

/// Removes the triggers and side tables of a change, whatever became of its table, inside the caller's
/// transaction. A view of ours that reads them shows the new form alone from then on, and goes where
/// that is gone too.
pub fn remove(conn: &Connection, migration: Option<&Migration>, change: &ChangeRow) -> Result<()> {
    if let Some(set) = SetRow::read(conn, change.n)? {
        leave_view(conn, migration, change, &set.view)?;
    }
    let what = "drop dotfill's triggers and tables";
    conn.execute_batch(&all_sides_drop(change.n)).doing(what)?;
    empty::refresh(conn)?;
    crate::derived::kind::column::rule::clear_outdated(conn, change)?;
    SetRow::remove(conn, change.n)?;
    IndexRow::remove(conn, change.n)?;
    Ok(crate::derived::kind::set::epoch::forget(conn, change.n)?)
}
