//! Groups of SQL files among the other migrations of a database: what must end before one begins,
//! and what a command means that names a member.

use std::borrow::Cow;
use std::path::Path;

use rusqlite::Connection;

use super::choice::Call;
use super::{ForgetReport, RollbackReport};
use crate::db::{self, Access, Doing};
use crate::job::diagnosis::{Class, Kind};
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor::{Monitor, Quiet};
use crate::job::options::RunOptions;
use crate::job::report::{Cleared, Outcome};
use crate::job::state::{self, MigrationRow, Part, Phase};
use crate::migration::Migration;
use crate::migration::script::group::Joining;
use crate::script::statement::history::members::{self, StoredGroup, has_taken_effect};
use crate::script::{self, Share};

/// The event of a group whose rollback is only meant for the member that the event names.
const SPLIT: &str = "split";

/// The event of a file that has left its group because an earlier member was closed.
const SPARED: &str = "spared";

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
            let cleared = &mut Cleared::default();
            super::rollback_diagnosed(call.db, &stored, &options, call.monitor, cleared)?.outcome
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
    remove(&conn, id, &Call { db, migration: group, options, monitor }).map(|()| true)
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
    if is_being_split(&conn, &group, id)? {
        return Ok(None);
    }
    let is_newest = group.phase == Phase::Following
        && group.roster.joining == Joining::Dependent
        && group.roster.members.last().is_some_and(|member| member.id == id);
    if is_newest && Share::find(&conn, &group.migration(&conn)?)?.is_some() {
        return Ok(None);
    }
    match if is_newest { script::has_later_writes(&conn, &group.migration(&conn)?)? } else { None }
    {
        Some(false) => Ok(None),
        Some(true) => Err(not_alone(&group, id, ", and their tables have been written since")),
        None => check_is_whole(db, id).and_then(|()| group.migration(&conn).map(Some)),
    }
}

/// Refuses the rollback of the migration `id` if that would undo the rest of its group too.
pub(crate) fn check_is_whole(db: &Path, id: &str) -> Result<()> {
    let conn = db::open(db, Access::Read)?;
    match StoredGroup::of_member(&conn, id)? {
        Some(group) if group.phase != Phase::Closed && has_taken_effect(&conn, &group.id)? => {
            Err(not_alone(&group, id, ""))
        }
        _ => Ok(()),
    }
}

fn not_alone(group: &StoredGroup, id: &str, detail: &str) -> RunError {
    let names = group.roster.names();
    let cause = format!("it cannot be rolled back alone: {names} took effect together{detail}");
    let remedy = format!("`dotfill rollback {} --db FILE` takes all of them", group.id);
    Class::Refused.diagnose(id, cause, remedy).of_kind(Kind::NoRollback).into()
}

/// Whether an interrupted command has begun to roll `group` back for the sake of its member `id`.
fn is_being_split(conn: &Connection, group: &StoredGroup, id: &str) -> Result<bool> {
    let started = state::last_event(conn, &group.id, "started")?.unwrap_or_default().0;
    let split = state::last_event(conn, &group.id, SPLIT)?;
    Ok(matches!(group.phase, Phase::RollingBack | Phase::RolledBack)
        && split.is_some_and(|(number, member)| number > started && member == id))
}

/// Rolls back the newest member of a group by undoing the group, and running the other members again.
/// `None` if the migration has an undo log of its own, which it gets here if that is possible.
pub(super) fn roll_back_newest(
    call: &Call<'_>,
    cleared: &mut Cleared,
) -> Result<Option<RollbackReport>> {
    let Call { db, options, monitor, .. } = *call;
    let id = call.migration.id.as_str();
    let conn = db::open(db, Access::Read)?;
    let Some(stored) = StoredGroup::of_member(&conn, id)? else { return Ok(None) };
    if to_roll_back(db, id)?.is_some() {
        return Ok(None);
    }
    let group = stored.migration(&conn)?;
    let mut whole = options.clone();
    whole.sql.history = None;
    if stored.phase == Phase::Following
        && let Some(share) = Share::find(&conn, &group)?
    {
        let report =
            separate_newest(&Call { migration: &group, options: &whole, ..*call }, &share)?;
        let is_unfinished = report.outcome != Outcome::Complete;
        return Ok(is_unfinished.then(|| RollbackReport { migration: id.to_owned(), ..report }));
    }

    let (files, earlier) = without_newest(&group)?;
    let again = members::options_to_repeat(&conn, &stored, &files, options)?;
    super::history::write(db, options, |conn| Ok(state::event(conn, &stored.id, SPLIT, id)?))?;
    let report = super::rollback_diagnosed(db, &group, &whole, monitor, cleared)?;
    let report = RollbackReport { migration: id.to_owned(), ..report };
    if report.outcome != Outcome::Complete {
        return Ok(Some(report));
    }

    if !report.kept.is_empty() {
        monitor.warn(&format!(
            "the files before {id} now run again, also on the rows that the rollback has kept; \
             check those rows"
        ));
    }

    let name = earlier.id.as_str();
    monitor.note(&format!("{id} took effect in a group, so the files before it run again"));
    let unfinished = || {
        monitor
            .warn(&format!("the files before {id} are rolled back too; run them to finish {name}"));
    };
    let ran = super::run_diagnosed(db, &earlier, &again, monitor).inspect_err(|_| unfinished())?;
    if ran.outcome != Outcome::Complete {
        unfinished();
        return Ok(Some(RollbackReport { outcome: ran.outcome, reason: ran.reason, ..report }));
    }
    Ok(Some(report))
}

/// The files of `group` but its newest, and the migration that stands for them.
fn without_newest(group: &Migration) -> Result<(Vec<&Migration>, Migration)> {
    let mut files: Vec<_> = group.members().iter().map(|member| &member.file).collect();
    files.pop();
    let rest = match files[..] {
        [only] => only.clone(),
        _ => Migration::recorded_group(&files, Joining::Dependent)?,
    };
    Ok((files, rest))
}

/// Gives the newest file of the call's group its `share` of the undo log, and the others the rest.
fn separate_newest(call: &Call<'_>, share: &Share) -> Result<RollbackReport> {
    let mut job = super::script::claim_known(call)?;
    let separated = share.separate(&mut job, &without_newest(call.migration)?.1);
    let report = super::rollback::end(&mut job, separated, &Cleared::default())?;
    drop(job);
    if report.outcome == Outcome::Complete {
        super::forget_with(call.db, call.migration.id.as_str(), call.options)?;
    }
    Ok(report)
}

/// As [`of_member`], for `close`. The later files leave the group first if they can, so that they
/// keep their undo logs, as they would have if each had run by itself.
pub(crate) fn to_close(
    db: &Path,
    id: &str,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<Option<Migration>> {
    let conn = db::open(db, Access::Read)?;
    let mut options = options.clone();
    options.sql.history = None;
    while let Some(stored) = StoredGroup::of_member(&conn, id)? {
        let group = stored.migration(&conn)?;
        let newest = stored.roster.members.last().map_or(id, |member| &member.id);
        let may_leave = stored.phase == Phase::Following
            && stored.roster.joining == Joining::Dependent
            && newest != id;
        let share = if may_leave { Share::find(&conn, &group)? } else { None };
        let Some(share) = share else { return Ok(Some(group)) };

        super::history::write(db, &options, |conn| Ok(state::event(conn, newest, SPARED, id)?))?;
        let call = Call { db, migration: &group, options: &options, monitor };
        if separate_newest(&call, &share)?.outcome != Outcome::Complete {
            return Err(RunError::Stopped(Stop::Interrupted));
        }
        monitor.note(&format!("{newest} has left its group, and can still be rolled back"));
    }
    Ok(None)
}

/// Closes a file that [`to_close`] has left open, because 2026-12.6 let a script forget it next.
fn close_spared(conn: &Connection, db: &Path, id: &str, options: &RunOptions) -> Result<()> {
    let started = state::last_event(conn, id, "started")?.unwrap_or_default().0;
    let is_spared =
        state::last_event(conn, id, SPARED)?.is_some_and(|(number, _)| number > started);
    match MigrationRow::read(conn, id)? {
        Some(row) if is_spared && row.phase == Phase::Following => {
            let file = Migration::parse(&row.text, Path::new(id))?;
            super::close(db, &file, options, &Quiet).map(drop)
        }
        _ => Ok(()),
    }
}

/// Forgets the migration `id`, and its group if it has one. The other members keep their records.
pub(crate) fn forget(db: &Path, id: &str, options: &RunOptions) -> Result<ForgetReport> {
    let conn = db::open(db, Access::Read)?;
    close_spared(&conn, db, id, options)?;
    if let Some(group) = StoredGroup::of_member(&conn, id)? {
        let report = super::forget_with(db, &group.id, options)?;
        if Phase::of(&conn, id)?.is_none() {
            return Ok(ForgetReport { migration: id.to_owned(), ..report });
        }
    }
    drop(conn);
    super::forget_with(db, id, options)
}
