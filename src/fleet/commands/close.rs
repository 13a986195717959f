//! Closes the changes of a TOML file: drains, verifies, drops our triggers and records that the migration is done here.

use std::path::Path;

use rusqlite::Connection;

use super::others;
use crate::db::Doing;
use crate::db::cluster::Milestone;
use crate::db::quote::list;
use crate::derived::kind::Kind;
use crate::derived::kind::resolve::ResolvedChange;
use crate::derived::kind::rows::Then;
use crate::derived::kind::set::view::ViewStage;
use crate::derived::pipeline::change::Ready;
use crate::derived::pipeline::check::Purpose;
use crate::derived::pipeline::{DerivedJob, Planned, gone, sources};
use crate::exchange::digest::RangeDigest;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Monitor;
use crate::job::options::RunOptions;
use crate::job::state::proof::Proof;
use crate::job::state::{self, ChangeRow, MigrationRow, Phase, note_schema_drop, side_drop};
use crate::migration::Migration;
use crate::replica::epoch::{self, old_write_count, rows_waiting};
use crate::replica::replicas::fed;
use crate::replica::replicas::ship::drop_chain;

/// Notes that the closing transaction itself may take: it holds the lock while it does.
const LAST_NOTES: u64 = 500;
/// Tries to get below that many notes.
const TRIES: u32 = 50;

/// Counts the rows that were verified until it ended.
pub fn close(job: &mut DerivedJob<'_>, rows: &mut u64) -> Result<()> {
    let id = job.id();
    let phase = job.phase()?;
    match phase {
        Some(Phase::Following) => {}
        Some(Phase::Closed) => return epoch::refuse_again(job),
        Some(Phase::Applied) => {
            others::check(job, Milestone::Verified)?;
            *rows = fed::close(job)?;
            return Ok(());
        }
        Some(phase) => return Err(RunError::not_verified(id, phase)),
        None => return Err(RunError::never_run(id, &job.db)),
    }
    epoch::check_may_end(job, epoch::Ending::Close)?;
    let mut prepared = Vec::new();
    for index in job.order.changes.clone() {
        let ready = Ready::prepare(job, index)?;
        if !ready.is_tracking_intact(job.conn(), job.migration)? {
            let change = ready.change();
            return Err(RunError::refused(
                id,
                format!("index {} of table {} is gone", change.column, change.table),
                format!("`dotfill run {id} --db FILE` builds it again"),
            ));
        }
        prepared.push(ready);
    }
    let mut digest = RangeDigest::default();
    for ready in &mut prepared {
        let verified = ready.verify(job, None)?;
        *rows += verified.rows();
        digest += verified.digest().unwrap_or_default();
    }
    let (token, rows) = (job.session.token(), *rows);
    job.session.transact_again(|conn| {
        let (rows_dirty, digest) = (rows_waiting(conn, id)?, digest.to_hex());
        let mut proof = Proof { rows, rows_dirty, digest, token, ..Proof::read(conn, id)? };
        Ok(proof.save(conn, id, Phase::Following)?)
    })?;
    close_open(job, &mut prepared)
}

/// Derives the rows of an open migration that are dirty now, and verifies nothing. Every replica
/// does this before the first one closes.
pub fn derive_dirty_rows(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<()> {
    let mut job = Planned::new(Purpose::Tend, db, migration, options)?.begin(monitor)?;
    let order = job.order.changes.clone();
    let mut derive = |index| Ready::prepare(&mut job, index)?.drain_all(&mut job).map(drop);
    let result = order.into_iter().try_for_each(&mut derive);
    job.end(result)
}

/// Closes a migration that has lost a source. Its values stay as they are, and nothing is verified.
pub fn close_unverified(job: &mut DerivedJob<'_>) -> Result<()> {
    let id = job.id();
    epoch::check_may_end(job, epoch::Ending::Close)?;
    let lost = sources::lost(job.conn(), id)?;
    let mut prepared = Vec::new();
    let mut vanished = Vec::new();
    for change in ChangeRow::of(job.conn(), id)? {
        if matches!(job.resolved[change.position], ResolvedChange::Gone) {
            vanished.push(ChangeRow { phase: Phase::Closed, ..change });
            continue;
        }
        let mut ready = Ready::prepare(job, change.position)?;
        if lost.iter().all(|one| one.change.n != change.n) {
            ready.drain_all(job)?;
        }
        prepared.push(ready);
    }

    let problems: Vec<&str> = lost.iter().map(|one| one.problem.as_str()).collect();
    let detail = format!(
        "{}; the values stay unverified, and {} changed rows were not derived again",
        problems.join("; "),
        rows_waiting(job.conn(), id)?
    );
    job.session.transact_again(|conn| {
        for ready in &prepared {
            close_change(conn, ready)?;
        }
        for change in &vanished {
            gone::remove(conn, None, change)?;
            change.save(conn)?;
        }
        drop_chain(conn, id)?;
        MigrationRow::set_phase(conn, id, Phase::Closed, None)?;
        Ok(state::event(conn, id, "closed", &detail)?)
    })?;
    job.monitor.warn(&detail);
    Ok(())
}

/// Closes changes that were verified while they are followed: what was noted since is drained, the
/// last of it in the transaction that drops the triggers.
pub(crate) fn close_open(job: &mut DerivedJob<'_>, prepared: &mut [Ready]) -> Result<()> {
    epoch::check_may_end(job, epoch::Ending::Close)?;
    others::check(job, Milestone::Verified)?;
    sources::check_are_final(job.conn(), job.id())?;
    for _ in 0..TRIES {
        epoch::end_epochs(job)?;
        let mut left = 0;
        for ready in prepared.iter_mut() {
            left += ready.drain_all(job)?;
        }
        if left > LAST_NOTES {
            continue;
        }
        match drop_triggers(job, prepared) {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(RunError::SchemaChanged) => job.session.accept_schema()?,
            Err(error) => return Err(error),
        }
    }
    Err(RunError::refused(
        job.id(),
        "the application changes rows faster than they can be derived again",
        "repeat the command when the database is less busy; until then the migration stays open",
    ))
}

/// The closing transaction. False if more was noted meanwhile than it may take.
fn drop_triggers(job: &mut DerivedJob<'_>, prepared: &mut [Ready]) -> Result<bool> {
    let (id, migration, ships) = (job.id(), job.migration, job.ships);
    let mut ended = epoch::sets_in(job.conn(), migration)?;
    ended.retain(|set| !set.target.is_followed());
    let done = job.session.transact(|conn| {
        for ready in prepared.iter() {
            if !ready.is_tracking_intact(conn, migration)? {
                return Err(RunError::altered(id, &ready.change().table));
            }
            if ready.notes(conn)? > LAST_NOTES || old_write_count(conn, ready.change().n)? > 0 {
                return Ok(false);
            }
        }
        if !drain_last(conn, prepared)? {
            return Ok(false);
        }
        // What the last notes derive has to reach a chain that is being written.
        if !ships {
            drop_chain(conn, id)?;
        }
        for ready in prepared.iter_mut() {
            *ready.change_mut() = close_change(conn, ready)?;
        }
        ended.iter().try_for_each(|set| set.leave(conn))?;
        Proof { rows_dirty: 0, ..Proof::read(conn, id)? }.save(conn, id, Phase::Closed)?;
        let detail = if ended.is_empty() {
            "dirty rows derived, all rows verified, triggers dropped".to_owned()
        } else {
            let tables = list(ended.iter().map(|set| set.target.table.sql()));
            format!("all rows verified; old writes are still refused on {tables}")
        };
        state::event(conn, id, "closed", &detail)?;
        Ok(true)
    })?;
    Ok(done.value)
}

/// Derives the last dirty rows of all changes. Writing one change can make rows of another dirty, directly or
/// through the application's triggers. Returns false if that does not end.
fn drain_last(conn: &Connection, prepared: &mut [Ready]) -> Result<bool> {
    for _ in 0..=prepared.len() + 1 {
        let mut notes = 0;
        for ready in prepared.iter_mut() {
            let (subject, id) = (ready.subject(), &ready.change().migration);
            let Some(drainer) = subject.and_then(|one| one.drainer(id, Then::Derive)) else {
                continue;
            };
            let done = drainer.drain(conn, ready.notes(conn)?)?;
            drop(drainer);
            if done.postponed > 0 {
                let problem = format!(
                    "{} rows of table {} cannot be derived, and their sources have not arrived",
                    done.postponed,
                    ready.change().table
                );
                let remedy =
                    "repeat the command once replication has caught up, or write those sources";
                return Err(RunError::refused(id, problem, remedy));
            }
            notes += done.notes;
            ready.change_mut().counters += done.counters;
        }
        if notes == 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Stops following a change that has no dirty rows.
fn close_change(conn: &Connection, ready: &Ready) -> Result<ChangeRow> {
    let change = ChangeRow { phase: Phase::Closed, ..ready.change().clone() };
    change.save(conn)?;
    if let Some(subject) = ready.subject()
        && subject.drainer(&change.migration, Then::Derive).is_some()
    {
        subject.as_set().map_or(Ok(()), |set| set.update_view(conn, ViewStage::Alone))?;
        let drop = note_schema_drop(change.n) + &side_drop("pending", change.n);
        conn.execute_batch(&drop).doing("drop dotfill's triggers")?;
        subject.as_column().map_or(Ok(()), |column| column.install_rule(conn))?;
    }
    Ok(change)
}
