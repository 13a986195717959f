//! What a job refuses before anything is written.

use std::path::Path;

use rusqlite::Connection;

use super::order::Order;
use super::{gone, space, user_triggers};
use crate::derived::kind::May;
use crate::derived::kind::column::resolve::check_agent_has_columns;
use crate::derived::kind::resolve::{At, Origin, ResolvedChange};
use crate::job::error::{Result, RunError};
use crate::job::known::{another_file, check_same, rolled_back};
use crate::job::options::RunOptions;
use crate::job::sharing::{self, Need, Needs};
use crate::job::state::{AppliedRow, MigrationRow, Phase};
use crate::job::triggers;
use crate::migration::{Change, Migration};

/// What a job is for, which decides what has to fit before it begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose<'p> {
    /// Deriving: every expression is judged.
    Derive,
    /// Looking after a migration that this database knows: where it was fed by deltas, expressions
    /// need not fit.
    Tend,
    /// Rolling a migration back, whatever became of its tables.
    RollBack,
    /// Writing shipped values of the changes that are true here.
    Apply(Applying<'p>),
}

/// What a job applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applying<'p> {
    /// By change: true if its values are shipped.
    pub(crate) shipped: &'p [bool],
    /// Whether only some rows are.
    pub(crate) partial: bool,
}

/// Refuses what can be known not to fit before anything is written; the changes as they fit, and how they
/// depend on one another.
pub(crate) fn check(
    conn: &mut Connection,
    db: &Path,
    migration: &Migration,
    purpose: Purpose<'_>,
    options: &RunOptions,
) -> Result<(Vec<ResolvedChange>, Order)> {
    let mut resolved = resolve_all(conn, migration, purpose)
        .map_err(|error| gone::or_forget(conn, migration, error))?;
    if let Some(known) = MigrationRow::read(conn, migration.id.as_str())? {
        check_same(&known, migration)?;
    }
    if purpose != Purpose::RollBack {
        gone::check(conn, migration).map_err(|error| gone::or_forget(conn, migration, error))?;
    }
    if triggers::are_skipped(conn, migration.id.as_str(), options)? {
        user_triggers::skip(&mut resolved);
    }
    user_triggers::check(migration, &resolved)?;
    let begins = !matches!(purpose, Purpose::Tend | Purpose::RollBack);
    for (index, change) in resolved.iter().enumerate() {
        match change {
            ResolvedChange::Values(subject) => {
                subject.check(conn, migration, index, May::of(options))?;
            }
            ResolvedChange::Index(change) if begins => change.check(At(migration, index))?,
            ResolvedChange::Index(_) | ResolvedChange::Gone => {}
        }
    }
    if begins {
        let id = migration.id.as_str();
        let needs = list_needs(conn, migration, &resolved, options)?;
        sharing::refuse_first(conn, id, &sharing::find_conflicts(conn, id, &needs)?)?;
    }
    if let Purpose::Apply(applying) = purpose {
        check_may_apply(conn, migration, applying.partial)?;
        // Without its expression nothing tells whose the cells are.
        gone::require_tracking(conn, migration)?;
    }
    let order = match Order::find(conn, migration, &resolved) {
        Err(RunError::Unfit { .. }) if purpose != Purpose::Derive => Order::of_file(resolved.len()),
        other => other?,
    };
    if purpose == Purpose::Derive {
        space::check(db, migration, &resolved, &options.tuning)?;
    }
    Ok((resolved, order))
}

/// Refuses a column that the schema files of a Corrosion agent lack, and an index that the agent
/// could not take over.
pub(crate) fn check_agent_has_schema(
    conn: &Connection,
    migration: &Migration,
    resolved: &[ResolvedChange],
    options: &RunOptions,
) -> Result<()> {
    check_agent_has_columns(conn, migration)?;
    for (position, change) in resolved.iter().enumerate() {
        if let ResolvedChange::Index(index) = change {
            index.check_agent_accepts(conn, At(migration, position), options.agent.as_deref())?;
        }
    }
    Ok(())
}

fn list_needs(
    conn: &Connection,
    migration: &Migration,
    resolved: &[ResolvedChange],
    options: &RunOptions,
) -> Result<Needs> {
    let made = resolved.iter().flat_map(|change| match change {
        ResolvedChange::Values(subject) => subject.made_objects(),
        ResolvedChange::Index(index) => vec![index.target.name.clone()],
        ResolvedChange::Gone => Vec::new(),
    });
    let mut needs: Needs = made.map(|object| (Need::Make, object)).collect();
    // The run of a folder asks for these itself, because it may close a file to get them.
    if options.sql.engine.folder.is_none() {
        needs.extend(sharing::needs_of_new_columns(conn, migration)?);
    }
    Ok(needs)
}

fn resolve_all(
    conn: &mut Connection,
    migration: &Migration,
    purpose: Purpose<'_>,
) -> Result<Vec<ResolvedChange>> {
    let is_fed =
        purpose == Purpose::Tend && AppliedRow::read(conn, migration.id.as_str())?.is_some();
    let may_lack_sources = is_fed || matches!(purpose, Purpose::Apply(_) | Purpose::RollBack);
    let resolve = |index: usize| {
        let at = At(migration, index);
        match purpose {
            Purpose::Apply(apply) if apply.shipped[index] => at.resolve(conn, Origin::Deltas),
            Purpose::RollBack if !gone::is_left(conn, at)? => Ok(ResolvedChange::Gone),
            // The index has gone with a source that was dropped.
            _ if may_lack_sources && matches!(migration.changes[index], Change::Index(_)) => {
                match at.resolve(conn, Origin::Rows) {
                    Err(RunError::Unfit { .. }) => Ok(ResolvedChange::Gone),
                    resolved => resolved,
                }
            }
            _ => Ok(at.resolve_any(conn, is_fed || purpose == Purpose::RollBack)?.0),
        }
    };
    (0..migration.changes.len()).map(resolve).collect()
}

/// Refuses deltas for a replica whose own work on the migration they could spoil, and some rows for
/// one that would take them for all.
fn check_may_apply(conn: &Connection, migration: &Migration, partial: bool) -> Result<()> {
    let id = migration.id.as_str();
    let known = MigrationRow::read(conn, id)?;
    let (problem, remedy) = match known.map(|row| row.phase) {
        None | Some(Phase::Applying) if partial => (
            "these deltas hold only some of its rows, and this replica lacks the others",
            "apply a complete export first".to_owned(),
        ),
        None | Some(Phase::Applying | Phase::Applied | Phase::Following | Phase::Closed) => {
            return Ok(());
        }
        Some(Phase::Filling) => (
            "this replica has begun to derive the values itself",
            format!(
                "`dotfill run {id} --db FILE` continues that; or `dotfill rollback {id} --db \
                 FILE`, `dotfill forget {id} --db FILE`, then apply again"
            ),
        ),
        Some(Phase::Failed) => (
            "this replica has tried to derive the values itself, and failed",
            format!(
                "`dotfill rollback {id} --db FILE`, `dotfill forget {id} --db FILE`, then \
                     apply again"
            ),
        ),
        Some(Phase::RollingBack | Phase::RolledBack) => (
            "it was rolled back here",
            format!(
                "`dotfill rollback {id} --db FILE` completes that, `dotfill forget {id} --db \
                 FILE` removes its record; then apply again"
            ),
        ),
    };
    Err(RunError::refused(id, problem, remedy))
}

/// Refuses what cannot be run from this phase. One that is closed can where a chain of deltas is
/// still to be completed (`feeds`).
pub(crate) fn check_may_run(id: &str, phase: Option<Phase>, feeds: bool) -> Result<()> {
    match phase {
        Some(Phase::RollingBack | Phase::RolledBack) => Err(rolled_back(id)),
        Some(Phase::Closed) if !feeds => Err(RunError::refused(
            id,
            "it is closed: its rows were verified, and are no longer followed",
            format!(
                "`dotfill status {id} --db FILE` shows the result; to begin again, `dotfill \
                 forget {id} --db FILE`, then run it, on a plain table with overwrite = true in \
                 the file: dotfill no longer knows which of its values were derived"
            ),
        )),
        // A replica that was fed by deltas may derive for itself from now on.
        Some(
            Phase::Filling
            | Phase::Following
            | Phase::Closed
            | Phase::Failed
            | Phase::Applying
            | Phase::Applied,
        )
        | None => Ok(()),
    }
}

/// Refuses a SQL file, for the commands that work only on derived values.
pub fn check_has_changes(migration: &Migration) -> Result<()> {
    migration.script().map_or(Ok(()), |_| Err(RunError::not_for_sql(migration.id.as_str())))
}

/// The row of a migration whose rows were verified here; refuses any other.
pub(crate) fn check_verified(
    conn: &Connection,
    db: &Path,
    migration: &Migration,
) -> Result<MigrationRow> {
    let id = migration.id.as_str();
    check_has_changes(migration)?;
    let row = MigrationRow::read(conn, id)?.ok_or_else(|| RunError::never_run(id, db))?;
    if row.digest != migration.digest {
        let problem = format!("{} {}", db.display(), another_file(&row, migration));
        let remedy = format!(
            "`dotfill verify {id} --db FILE` verifies the one that was run; every command takes its id"
        );
        return Err(RunError::refused(id, problem, remedy));
    }
    match row.phase {
        Phase::Following | Phase::Closed | Phase::Applied => Ok(row),
        phase => Err(RunError::not_verified(id, phase)),
    }
}
