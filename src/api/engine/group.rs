//! Groups of SQL files among the other migrations of a database: what must end before one begins,
//! and what a command means that names a member.

use std::borrow::Cow;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rusqlite::Connection;

use super::ForgetReport;
use super::choice::Call;
use super::forget::{Purpose, forget_for};
use crate::db::{self, Access, Doing};
use crate::job::diagnosis::{Class, Kind};
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor::Monitor;
use crate::job::options::RunOptions;
use crate::job::report::{Cleared, Outcome};
use crate::job::state::lease::Sighting;
use crate::job::state::{self, MigrationRow, Part, Phase};
use crate::migration::Migration;
use crate::migration::script::group::Joining;
use crate::script;
use crate::script::statement::history::members::{self, StoredGroup, has_taken_effect};

/// How often a run looks whether another process has finished removing a record.
const REMOVAL_POLL: Duration = Duration::from_millis(20);

/// Before a run: removes the records under which its files have begun, or have run and were undone.
pub(super) fn make_room(call: &Call<'_>) -> Result<()> {
    let conn = db::open(call.db, Access::Read)?;
    let joined = call.migration.recorded_members();

    for member in joined {
        let mut options = call.options.clone();
        options.sql.history =
            options.sql.engine.member_history.get(member.file.id.as_str()).cloned();
        super::history::reconcile(call.db, &member.file, &options)?;
    }

    let mut ids: Vec<&str> = joined.iter().map(|member| member.file.id.as_str()).collect();
    ids.push(call.migration.id.as_str());
    for group in StoredGroup::all(&conn)? {
        for shared in ids.iter().filter(|id| group.roster.member(id).is_some()) {
            remove_if(&conn, &group.id, call, |phase| {
                is_outdated(&conn, (&group.id, phase), shared, call)
            })?;
        }
    }

    for member in joined.iter().map(|member| member.file.id.as_str()) {
        remove_if(&conn, member, call, |phase| {
            Ok(matches!(
                phase,
                Phase::Filling | Phase::Failed | Phase::RollingBack | Phase::RolledBack
            ) && !has_taken_effect(&conn, member)?)
        })?;
    }
    let snapshot = conn.unchecked_transaction().doing("begin a snapshot")?;
    members::check_runs_once(&snapshot, call.migration)
}

/// Whether a stored group must go before the call runs its member `shared`.
fn is_outdated(
    conn: &Connection,
    (group, phase): (&str, Phase),
    shared: &str,
    call: &Call<'_>,
) -> Result<bool> {
    let is_other = group != call.migration.id.as_str();
    let is_deploy =
        call.options.sql.engine.folder.is_some() || !call.migration.recorded_members().is_empty();
    Ok(match phase {
        Phase::Following | Phase::Closed => Phase::of(conn, shared)? != Some(Phase::Closed),
        Phase::RolledBack => is_other,
        // A deploy was killed while it gave this group up.
        Phase::RollingBack => is_deploy && !has_taken_effect(conn, group)?,
        _ => is_other && is_deploy && !has_taken_effect(conn, group)?,
    })
}

/// Ends the migration `id` if that `is_due`, and then forgets it, unless it has the only copy of some values.
///
/// Other processes may do the same, and then run its files. So each step is decided in one snapshot, and gets the lease
/// only if the migration is still as it was there. A step is repeated only while another process works on it.
fn remove_if(
    conn: &Connection,
    id: &str,
    call: &Call<'_>,
    is_due: impl Fn(Phase) -> Result<bool>,
) -> Result<()> {
    let find = || -> Result<Option<(MigrationRow, Sighting)>> {
        let _snapshot = db::ensure_snapshot(conn)?;
        Ok(match MigrationRow::read(conn, id)? {
            Some(row) if is_due(row.phase)? => Some((row, Sighting::read(conn, id)?)),
            _ => None,
        })
    };
    let mut has_ended = false;
    while let Some((row, seen)) = find()? {
        let sql = call.options.sql.for_toml_files();
        let mut options = RunOptions { sql, close: false, ..call.options.clone() };
        options.tuning.stage_percent = None;
        options.sql.engine.expected = Some(seen.clone());
        let done = if has_ended {
            forget_unless_kept(conn, id, &Call { options: &options, ..*call })
        } else {
            close_or_roll_back(&row, &Call { options: &options, ..*call })
        };
        let may_wait = !options.no_wait && !options.cancel.load(Ordering::Relaxed);
        match done {
            Ok(()) if has_ended => break,
            Ok(()) => has_ended = true,
            Err(error) => match (error, find()?.map(|(row, _)| row.phase)) {
                (_, None) => {}
                (RunError::Replaced, _) if seen.is_outdated(conn, id)? => {}
                (
                    RunError::Held { .. },
                    Some(Phase::RollingBack | Phase::RolledBack | Phase::Closed),
                ) if may_wait => std::thread::sleep(REMOVAL_POLL),
                (error, _) => return Err(error),
            },
        }
    }
    Ok(())
}

/// Closes a stored migration if it is finished, or else rolls it back.
fn close_or_roll_back(row: &MigrationRow, call: &Call<'_>) -> Result<()> {
    let Call { db, options, monitor, .. } = *call;
    let stored = Migration::parse(&row.text, Path::new(&row.id))?;
    let outcome = match row.phase {
        Phase::Following | Phase::Closed => super::close(db, &stored, options, monitor)?.outcome,
        Phase::RolledBack => Outcome::Complete,
        _ => {
            script::take_over(db, &stored, options)?;
            super::history::write(db, options, |conn| Ok(members::allow_rollback(conn, &row.id)?))?;
            let cleared = &mut Cleared::default();
            super::rollback_diagnosed(db, &stored, options, monitor, cleared)?.outcome
        }
    };
    if outcome == Outcome::Complete { Ok(()) } else { Err(RunError::Stopped(Stop::Interrupted)) }
}

fn forget_unless_kept(conn: &Connection, id: &str, call: &Call<'_>) -> Result<()> {
    if script::has_kept_records(conn, id)? {
        return Ok(());
    }
    forget_for(Purpose::Regroup, call.db, id, call.options).map(drop)
}

/// A cut-over can only skip a row for all of its files. The user has not asked for that if dotfill
/// has joined them, so such a group skips none.
pub(super) fn without_skipping<'o>(
    migration: &Migration,
    options: &'o RunOptions,
) -> Cow<'o, RunOptions> {
    let mut options = Cow::Borrowed(options);
    if options.sql.skip_errors && !options.sql.in_place && migration.is_joined(Joining::Dependent) {
        options.to_mut().sql.skip_errors = false;
    }
    options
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
    if failed == 0
        || options.stops_early()
        || options.sql.skip_errors && !options.sql.in_place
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
    let has_no_effect = |_| Ok(!has_taken_effect(&conn, id)?);
    remove_if(&conn, id, &Call { db, migration: group, options, monitor }, has_no_effect)?;
    Ok(true)
}

/// The group that has the lease and the undo log of the migration `id`.
pub(crate) fn of_member(db: &Path, id: &str) -> Result<Option<Migration>> {
    let conn = db::open(db, Access::Read)?;
    StoredGroup::of_member(&conn, id)?.map(|group| group.migration(&conn)).transpose()
}

/// As [`of_member`], for a rollback. `None` also for the newest member of a group, if it can be
/// rolled back alone. Refuses to undo other migrations than the one that was named.
pub(crate) fn to_roll_back(db: &Path, id: &str) -> Result<Option<Migration>> {
    let conn = db::open(db, Access::Read)?;
    let Some(group) = StoredGroup::of_member(&conn, id)? else { return Ok(None) };
    let is_finished = matches!(group.phase, Phase::Following | Phase::Closed);
    if is_finished && !script::has_undo_data(&conn, &group.id)? {
        return check_is_last_applied(&conn, &group, id).map(|()| None);
    }
    if script::added::can_leave_open_group(&conn, id)? {
        return Ok(None);
    }
    check_is_whole(db, id).and_then(|()| group.migration(&conn).map(Some))
}

/// Whether `group` has applied all of its files, even if its run has ended before the close.
pub(crate) fn has_applied_all(conn: &Connection, group: &StoredGroup) -> Result<bool, db::DbError> {
    Ok(match group.phase {
        Phase::Following | Phase::Closed => true,
        Phase::RollingBack | Phase::RolledBack => false,
        _ => script::closes(conn, &group.id)? && script::has_switched(conn, &group.id)?,
    })
}

/// Without undo data, the members of a group can go back one at a time, unless the user has asked for the group.
fn check_is_last_applied(conn: &Connection, group: &StoredGroup, id: &str) -> Result<()> {
    let later = group.roster.members.iter().rev().take_while(|member| member.id != id);
    let mut is_alone = group.roster.joining == Joining::Dependent;
    for member in later {
        is_alone &= Phase::of(conn, &member.id)? != Some(Phase::Closed)
            || script::statement::history::is_reverted(conn, &member.id)?;
    }
    if is_alone { Ok(()) } else { Err(not_alone(group, id)) }
}

/// Refuses the rollback of the migration `id` if that would undo the rest of its group too.
pub(crate) fn check_is_whole(db: &Path, id: &str) -> Result<()> {
    let conn = db::open(db, Access::Read)?;
    match StoredGroup::of_member(&conn, id)? {
        Some(group) if has_taken_effect(&conn, &group.id)? => Err(not_alone(&group, id)),
        _ => Ok(()),
    }
}

fn not_alone(group: &StoredGroup, id: &str) -> RunError {
    let names = group.roster.names();
    let cause = format!("it cannot be rolled back alone: {names} took effect together");
    let remedy = format!("`dotfill rollback {} --db FILE` takes all of them", group.id);
    Class::Refused.diagnose(id, cause, remedy).of_kind(Kind::NoRollback).into()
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
