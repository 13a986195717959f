//! `rollback`: what dotfill derived is taken back, and its traces with it.

use std::path::Path;

use rusqlite::Connection;
use serde::Serialize;

use crate::db::Sql;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::quote::{ident, text};
use crate::derived::kind::resolve::ResolvedChange;
use crate::derived::pipeline::check::Purpose;
use crate::derived::pipeline::gone;
use crate::derived::pipeline::rollback::{Cleared, take_back};
use crate::job::error::{Result, RunError, Stop, apart};
use crate::job::monitor::Monitor;
use crate::job::options::RunOptions;
use crate::job::report::Outcome;
use crate::job::state::{self, AppliedRow, ChangeRow, MigrationRow, Phase, ShippedRow};
use crate::job::{Job, Planned};
use crate::migration::Migration;
use crate::replica::epoch;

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
        let exists = "SELECT 1 FROM pragma_table_xinfo(?1) WHERE name = ?2 COLLATE NOCASE";
        if !column_added || !conn.has("look for the column", exists, [&table, &column])? {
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

/// Rolls a migration back that is not closed yet: our cells emptied, users' cells kept, the
/// columns kept, our triggers dropped.
///
/// # Errors
/// [`RunError`]; the same call continues.
pub fn rollback(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<RollbackReport> {
    let mut job = Planned::new(Purpose::TakeBack, db, migration, options)?.begin(monitor)?;
    let mut cleared = Cleared::default();
    let result = apart(roll_back(&mut job, &mut cleared));
    let columns_kept = kept_columns(job.conn(), job.id());
    let stop = job.end(result)?.err();
    Ok(RollbackReport {
        migration: migration.id.to_string(),
        outcome: if stop.is_some() { Outcome::Interrupted } else { Outcome::Complete },
        reason: stop.as_ref().map(Stop::reason),
        rows_cleared: cleared.removed,
        kept: cleared.kept,
        columns_kept: columns_kept?,
        seconds: job.started.elapsed().as_secs_f64(),
    })
}

fn roll_back(job: &mut Job<'_>, cleared: &mut Cleared) -> Result<()> {
    if job.migration.script().is_some() {
        return crate::script::rollback(job, cleared);
    }
    let id = job.id();
    match job.phase()? {
        Some(Phase::RolledBack) => return Ok(()),
        Some(Phase::Closed)
            if job.resolved.iter().all(|change| matches!(change, ResolvedChange::Index(_))) =>
        {
            return Err(RunError::refused(
                id,
                "it is closed, and its indexes stay",
                "remove unneeded ones with `DROP INDEX`",
            ));
        }
        Some(Phase::Closed) => {
            return Err(RunError::refused(
                id,
                "it is closed, and a closed migration cannot be rolled back",
                "restore the old values with UPDATE, or restore a backup",
            ));
        }
        _ => {}
    }
    epoch::check_may_end(job, epoch::Ending::RollBack)?;
    let known = ChangeRow::of(job.conn(), id)?;
    if let Some(change) = known.iter().find(|c| c.counters.change_records_written > 0) {
        return Err(RunError::refused(
            id,
            format!(
                "{} change records were published, and the replicas that have merged them keep \
                 them",
                change.counters.change_records_written
            ),
            "restore the old values with UPDATE",
        ));
    }
    job.session
        .transact_again(|conn| Ok(MigrationRow::set_phase(conn, id, Phase::RollingBack, None)?))?;
    crate::script::copy::clean_up(job, true)?;
    for change in known.iter().rev().filter(|change| change.phase != Phase::RolledBack) {
        match job.resolved[change.position] {
            ResolvedChange::Gone => cleared.kept.push(gone::give_up(job, change)?),
            _ => take_back(job, change.position, cleared)?,
        }
    }
    finish_rollback(job, cleared)
}

/// Records that a migration was rolled back, and what became of it.
fn finish_rollback(job: &mut Job<'_>, cleared: &Cleared) -> Result<()> {
    let id = job.id();
    let sets = job.migration.has_sets();
    let what = if sets { "cells emptied, or adds deleted" } else { "cells emptied" };
    let what = [format!("{} {what}", cleared.removed)].into_iter().chain(cleared.kept.clone());
    let what = what.collect::<Vec<_>>().join("; ");
    job.session.transact_again(|conn| {
        MigrationRow::set_phase(conn, id, Phase::RolledBack, None)?;
        AppliedRow::remove(conn, id)?;
        ShippedRow::remove(conn, id)?;
        Ok(state::event(conn, id, "rolled-back", &what)?)
    })?;
    Ok(())
}
