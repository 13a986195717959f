//! Decides before a run whether its file is acceptable: the refusals that `plan` reports too, and
//! the edits that `run --retry` accepts after a failure.

use std::path::Path;

use rusqlite::{Connection, TransactionBehavior};

use crate::db::crdt::reader;
use crate::db::{self, DbError, Doing, Sql};
use crate::derived::pipeline::check::{Purpose, check, check_may_run};
use crate::job::claim::held_by;
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::session::connect;
use crate::job::state::{self, ChangeRow, MigrationRow, Phase};
use crate::migration::Migration;

/// Returns the refusal that `run` would give with these options. Writes nothing.
pub(crate) fn check_runnable(db: &Path, migration: &Migration, options: &RunOptions) -> Result<()> {
    if migration.script().is_some() {
        return crate::script::check(db, migration, options);
    }
    let (mut conn, id) = (reader(db)?, migration.id.as_str());
    let phase = Phase::of(&conn, id)?;
    // In these two cases a run replaces the stored file.
    if phase == Some(Phase::RolledBack) || is_correction(&conn, migration)? {
        return Ok(());
    }
    match check(&mut conn, db, migration, Purpose::Derive, options) {
        // A run first repairs what is left of a dropped table, which a reader cannot do.
        Ok(_) | Err(RunError::Db(DbError::Sql { .. })) => {}
        Err(error) => return Err(error),
    }
    check_may_run(id, phase, options.close)
}

/// With `retry`, replaces the stored file of a failed migration by its corrected version.
pub(super) fn accept_correction(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
) -> Result<()> {
    if !options.retry || !is_correction(&reader(db)?, migration)? {
        return Ok(());
    }
    let (mut conn, id, what) = (connect(db)?, migration.id.as_str(), "store the corrected file");
    let tx = db::begin_unless(&mut conn, TransactionBehavior::Immediate, what, &options.cancel)?;
    if is_correction(&tx, migration)? {
        state::create_parts(&tx, &[state::Part::Job])?;
        let sql = "UPDATE _dotfill_migrations SET digest = ?2, text = ?3 WHERE id = ?1";
        tx.run(what, sql, (id, &migration.digest[..], &migration.text))?;
        state::event(&tx, id, "corrected", "the migration file was edited after the failure")?;
    }
    Ok(tx.commit().doing(what)?)
}

/// Whether `migration` is an edit of a failed one that leaves alone every change of which the
/// database still has values.
fn is_correction(conn: &Connection, migration: &Migration) -> Result<bool, DbError> {
    let id = migration.id.as_str();
    let Some(row) = MigrationRow::read(conn, id)? else { return Ok(false) };
    if migration.script().is_some()
        || row.phase != Phase::Failed
        || row.proof.is_some()
        || row.digest == migration.digest
    {
        return Ok(false);
    }
    let Ok(before) = Migration::parse(&row.text, &migration.path) else { return Ok(false) };
    let is_unedited = |change: &ChangeRow| {
        before.epoch == migration.epoch
            && before.minimum_client == migration.minimum_client
            && before.changes.get(change.position) == migration.changes.get(change.position)
    };
    Ok(ChangeRow::of(conn, id)?.iter().all(is_unedited) && held_by(conn, id)?.is_none())
}
