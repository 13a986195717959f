//! Groups of SQL files among the other migrations of a database: what must end before one begins,
//! and what a command means that names a member.

use std::path::Path;

use rusqlite::Connection;

use super::ForgetReport;
use super::choice::Call;
use crate::db::{self, Access, Doing};
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor::Monitor;
use crate::job::options::RunOptions;
use crate::job::report::Outcome;
use crate::job::state::{self, MigrationRow, Part, Phase};
use crate::migration::Migration;
use crate::migration::script::group::Joining;
use crate::script;
use crate::script::history::members::{self, StoredGroup, has_taken_effect};

/// Before a run: removes the records under which its files have begun, or have run and were undone.
pub(super) fn make_room(call: &Call<'_>) -> Result<()> {
    let (conn, id) = (db::open(call.db, Access::Read)?, call.migration.id.as_str());
    let joined = call.migration.recorded_members();
    let is_deploy = call.options.sql.folder.is_some() || !joined.is_empty();

    for member in joined {
        let mut options = call.options.clone();
        options.sql.history = options.sql.member_history.get(member.file.id.as_str()).cloned();
        super::history::reconcile(call.db, &member.file, &options)?;
    }

    for group in StoredGroup::all(&conn)? {
        let ids = joined.iter().map(|member| member.file.id.as_str()).chain([id]);
        let mut is_outdated = false;
        for shared in ids.filter(|id| group.roster.member(id).is_some()) {
            is_outdated |= match group.phase {
                Phase::Following | Phase::Closed => {
                    Phase::of(&conn, shared)? != Some(Phase::Closed)
                }
                Phase::RolledBack => group.id != id,
                // A deploy was killed while it gave this group up.
                Phase::RollingBack => is_deploy && !has_taken_effect(&conn, &group.id)?,
                _ => group.id != id && is_deploy && !has_taken_effect(&conn, &group.id)?,
            };
        }
        if is_outdated {
            remove(&conn, &group.id, call)?;
        }
    }

    for member in joined.iter().map(|member| member.file.id.as_str()) {
        let phase = Phase::of(&conn, member)?;
        if matches!(
            phase,
            Some(Phase::Filling | Phase::Failed | Phase::RollingBack | Phase::RolledBack)
        ) && !has_taken_effect(&conn, member)?
        {
            remove(&conn, member, call)?;
        }
    }
    let snapshot = conn.unchecked_transaction().doing("begin a snapshot")?;
    members::check_runs_once(&snapshot, call.migration)
}

/// Closes the migration `id` if it is finished, or else rolls it back. Then forgets it, unless it
/// has the only copy of some values.
fn remove(conn: &Connection, id: &str, call: &Call<'_>) -> Result<()> {
    let Some(row) = MigrationRow::read(conn, id)? else { return Ok(()) };
    let stored = Migration::parse(&row.text, Path::new(id))?;
    let sql = call.options.sql.for_toml_files();
    let mut options = RunOptions { sql, close: false, ..call.options.clone() };
    options.tuning.stage_percent = None;

    let outcome = match row.phase {
        Phase::Following | Phase::Closed => {
            super::close(call.db, &stored, &options, call.monitor)?.outcome
        }
        Phase::RolledBack => Outcome::Complete,
        _ => {
            script::take_over(call.db, &stored, &options)?;
            super::history::write(call.db, &options, |conn| {
                Ok(members::allow_rollback(conn, id)?)
            })?;
            super::rollback(call.db, &stored, &options, call.monitor)?.outcome
        }
    };
    if outcome != Outcome::Complete {
        return Err(RunError::Stopped(Stop::Interrupted));
    }

    if script::has_kept_records(conn, id)? {
        return Ok(());
    }
    match super::forget_with(call.db, id, &options) {
        Err(error) if Phase::of(conn, id)?.is_some() => Err(error),
        // Another process may have been first.
        _ => Ok(()),
    }
}

/// After the member `failed` has failed with `message`: gives the group up, if the members before
/// that one are to be applied without it. Returns whether they are.
pub(crate) fn give_up(
    db: &Path,
    group: &Migration,
    (failed, message): (usize, &str),
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<bool> {
    let (conn, id) = (db::open(db, Access::Read)?, group.id.as_str());
    let stops_early =
        options.sql.prepare || options.tuning.stage_percent.is_some_and(|at| at < 100.0);
    if failed == 0
        || stops_early
        || !group.is_joined(Joining::Dependent)
        || has_taken_effect(&conn, id)?
    {
        return Ok(false);
    }

    let file = &group.members()[failed].file;
    super::history::write(db, options, |conn| {
        let id = file.id.as_str();
        state::create_parts(conn, &[Part::Job])?;
        if Phase::of(conn, id)?.is_none() {
            MigrationRow::insert(conn, id, &file.digest, &file.text, Phase::Failed)?;
        }
        Ok(state::event(conn, id, "failed", message)?)
    })?;
    remove(&conn, id, &Call { db, migration: group, options, monitor }).map(|()| true)
}

/// The group that has the lease and the undo log of the migration `id`.
pub(crate) fn of_member(db: &Path, id: &str) -> Result<Option<Migration>> {
    let conn = db::open(db, Access::Read)?;
    StoredGroup::of_member(&conn, id)?.map(|group| group.migration(&conn)).transpose()
}

/// As [`of_member`], for a rollback. Refuses to undo other migrations than the one that was named.
pub(crate) fn to_roll_back(db: &Path, id: &str) -> Result<Option<Migration>> {
    let conn = db::open(db, Access::Read)?;
    let Some(group) = StoredGroup::of_member(&conn, id)? else { return Ok(None) };
    if group.phase == Phase::Closed || !has_taken_effect(&conn, &group.id)? {
        return group.migration(&conn).map(Some);
    }
    Err(RunError::refused(
        id,
        format!("it cannot be rolled back alone: {} took effect together", group.roster.names()),
        format!("`dotfill rollback {} --db FILE` takes all of them", group.id),
    ))
}

/// Forgets the migration `id`, and its group if it has one. The other members keep their records.
pub(crate) fn forget(db: &Path, id: &str, options: &RunOptions) -> Result<ForgetReport> {
    let conn = db::open(db, Access::Read)?;
    if let Some(group) = StoredGroup::of_member(&conn, id)? {
        let report = super::forget_with(db, &group.id, options)?;
        if Phase::of(&conn, id)?.is_none() {
            return Ok(ForgetReport { migration: id.to_owned(), ..report });
        }
    }
    drop(conn);
    super::forget_with(db, id, options)
}
