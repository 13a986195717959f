//! `rollback`: undoes a migration. Its engine does the work; the report is the same for all.

use std::path::Path;

use rusqlite::Connection;
use serde::Serialize;

use super::choice::{Call, engine_of};
use super::switched::CommandError;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::quote::{ident, text};
use crate::db::spelled_column;
use crate::job::Job;
use crate::job::error::{Result, RunError, Stop, split_stop};
use crate::job::monitor::Monitor;
use crate::job::options::RunOptions;
use crate::job::panics::caught;
use crate::job::report::{Cleared, Outcome};
use crate::job::state::ChangeRow;
use crate::migration::Migration;

/// What rolling back did.
#[derive(Clone, Debug, Serialize)]
pub struct RollbackReport {
    /// The migration.
    #[serde(skip)]
    pub migration: String,
    /// How it ended.
    #[serde(skip)]
    pub outcome: Outcome,
    /// Why it ended early, if it did.
    #[serde(skip)]
    pub reason: Option<String>,
    /// Cells that are empty again (NULL, or the default), and adds of ours that were deleted.
    pub rows_cleared: u64,
    /// Tables of ours that were kept, and why; and what became of indexes.
    pub kept: Vec<String>,
    /// The columns that the migration added. A rollback never drops them.
    pub columns_kept: Vec<KeptColumn>,
    /// Seconds in all.
    pub seconds: f64,
}

/// A column that a migration added, and that is still there after its rollback.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct KeptColumn {
    /// The table.
    pub table: String,
    /// The column.
    pub column: String,
    /// The SQL that drops it.
    pub drop_sql: String,
}

fn kept_columns(conn: &Connection, id: &str) -> Result<Vec<KeptColumn>> {
    let mut kept = Vec::new();
    for ChangeRow { table, column, column_added, .. } in ChangeRow::of(conn, id)? {
        if !column_added || spelled_column(conn, &table, &column)?.is_none() {
            continue;
        }
        let mut drop_sql = format!("ALTER TABLE {} DROP COLUMN {}", ident(&table), ident(&column));
        if CrTable::exists(conn, &table)? {
            let name = text(&table);
            drop_sql = format!(
                "SELECT crsql_begin_alter({name}); {drop_sql}; SELECT crsql_commit_alter({name})"
            );
        }
        kept.push(KeptColumn { table, column, drop_sql });
    }
    Ok(kept)
}

/// Rolls a migration back. A derived one must not be closed: our cells are emptied, users' cells and the columns stay.
/// For a SQL file, see the guide's page on [rollbacks](crate::guide::rollback).
///
/// # Errors
/// [`RunError`]; the same call continues.
pub fn rollback(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<RollbackReport> {
    rollback_diagnosed(db, migration, options, monitor, &mut Cleared::default())
        .map_err(|failed| failed.error.released())
}

/// As [`rollback`], with an error that keeps its [diagnosis](crate::job::diagnosis). `cleared` gets
/// the details that the report has only as text.
pub(crate) fn rollback_diagnosed(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
    cleared: &mut Cleared,
) -> Result<RollbackReport, CommandError> {
    if migration.script().is_none() && (options.sql.down.is_some() || options.sql.prepare) {
        let problem = "--down and --prepare are for SQL files, and this is a TOML file";
        return Err(RunError::refused(migration.id.as_str(), problem, "leave the flag out").into());
    }
    let call = Call { db, migration, options, monitor };
    let reverted = caught("rolling a migration back", || super::revert::revert(&call, cleared))
        .map_err(|error| super::member_names::in_error(migration, error))
        .map_err(|error| super::switched::after_rollback(db, migration, monitor, error))?;
    if let Some(report) = reverted {
        return Ok(report);
    }
    caught("rolling a migration back", || {
        engine_of(migration).roll_back(Call { db, migration, options, monitor }, cleared)
    })
    .map_err(|error| super::member_names::in_error(migration, error))
    .map_err(|error| super::switched::after_rollback(db, migration, monitor, error))
}

/// Rolls a SQL file back in one transaction, on a small database among many; `None` if that needs a job, with nothing written.
#[cfg(feature = "cli")]
pub(crate) fn roll_back_at_once(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    among: crate::script::at_once::Among<'_>,
    monitor: &dyn Monitor,
    cleared: &mut Cleared,
) -> Result<Option<RollbackReport>> {
    use crate::job::state::Phase;

    let began = std::time::Instant::now();
    let phase = |conn| Phase::of(conn, migration.id.as_str()).ok().flatten();
    if migration.script().is_some() && among.conn.as_ref().and_then(phase) == Some(Phase::Closed) {
        return super::revert::revert_at_once(
            &Call { db, migration, options, monitor },
            among,
            cleared,
        );
    }
    let Some(conn) = among.conn.take() else { return Ok(None) };
    let cleared = crate::script::at_once::roll_back((conn, db), migration, options, monitor)?;
    Ok(cleared.map(|cleared| RollbackReport {
        migration: migration.id.to_string(),
        outcome: Outcome::Complete,
        reason: None,
        rows_cleared: cleared.removed,
        kept: cleared.kept,
        columns_kept: Vec::new(),
        seconds: began.elapsed().as_secs_f64(),
    }))
}

/// Ends `job`, which has rolled back what `cleared` says, with this `result`.
pub(super) fn end(
    job: &mut Job<'_>,
    result: Result<()>,
    cleared: &Cleared,
) -> Result<RollbackReport> {
    let result = split_stop(result);
    let columns_kept = kept_columns(job.conn(), job.id());
    let stop = job.end(result)?.err();
    Ok(RollbackReport {
        migration: job.id().to_owned(),
        outcome: if stop.is_some() { Outcome::Interrupted } else { Outcome::Complete },
        reason: stop.as_ref().map(Stop::reason),
        rows_cleared: cleared.removed,
        kept: cleared.kept.clone(),
        columns_kept: columns_kept?,
        seconds: job.started.elapsed().as_secs_f64(),
    })
}
