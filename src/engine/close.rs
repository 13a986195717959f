//! `close`: drains, proves, drops our triggers and records that the migration is done here.

use std::path::Path;

use rusqlite::Connection;
use serde::Serialize;

use super::job::{Job, Purpose};
use super::ready::{Closing, Ready};
use super::run::pending;
use super::ship::drop_chain;
use super::{Outcome, RunOptions, attest, fed};
use crate::db::DbError;
use crate::epoch;
use crate::error::{Result, RunError, Stop, apart};
use crate::migration::Migration;
use crate::monitor::Monitor;
use crate::state::{self, MigrationRow, Phase};
use crate::throttle::SystemClock;
use crate::verify::{Proof, RangeDigest};

/// Notes that the closing transaction itself may take: it holds the lock while it does.
const LAST_NOTES: u64 = 500;
/// Tries to get below that many notes.
const TRIES: u32 = 50;

/// What closing did.
#[derive(Clone, Debug, Serialize)]
pub struct CloseReport {
    /// The migration.
    #[serde(skip)]
    pub migration: String,
    /// How it ended.
    #[serde(skip)]
    pub outcome: Outcome,
    /// Why it ended early, if it did.
    #[serde(skip)]
    pub reason: Option<String>,
    /// Rows that were verified.
    pub rows_verified: u64,
    /// Triggers that stay: they refuse local writes of an old form that no longer exists.
    pub triggers_kept: Vec<String>,
    /// Seconds in all.
    pub seconds: f64,
}

/// Closes a migration for good: derives its dirty rows, verifies all rows, and stops following.
///
/// # Errors
/// [`RunError`]. The migration then goes on following, and the same call can be repeated.
pub fn close(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<CloseReport> {
    super::clear::check_known(db, migration)?;
    let clock = SystemClock::new();
    let mut job = Job::begin_for(Purpose::Tend, db, migration, options, &clock, monitor)?;
    let mut rows_verified = 0;
    let result = apart(close_known(&mut job, &mut rows_verified));
    let triggers_kept = epoch::standing(job.session.conn(), migration.id.as_str());
    job.end()?;
    let stop = result?.err();
    Ok(CloseReport {
        migration: migration.id.to_string(),
        outcome: if stop.is_some() { Outcome::Interrupted } else { Outcome::Complete },
        reason: stop.as_ref().map(Stop::reason),
        rows_verified,
        triggers_kept: triggers_kept?,
        seconds: job.started.elapsed().as_secs_f64(),
    })
}

/// Counts the rows that were verified until it ended.
fn close_known(job: &mut Job<'_>, rows: &mut u64) -> Result<()> {
    let id = job.id().to_owned();
    let phase = MigrationRow::read(job.session.conn(), &id)?.map(|row| row.phase);
    match phase {
        Some(Phase::Following) => {}
        Some(Phase::Closed) => return epoch::refuse_again(job),
        Some(Phase::Applied) => {
            *rows = fed::close(job)?;
            return Ok(());
        }
        Some(phase) => return Err(RunError::not_verified(&id, phase)),
        None => return Err(RunError::never_run(&id, &job.db)),
    }
    epoch::check_may_end(job, epoch::Ending::Close)?;
    let mut prepared = Vec::new();
    for index in job.order.changes.clone() {
        let ready = Ready::prepare(job, index)?;
        if !ready.has_marks(job.session.conn(), job.migration)? {
            let change = ready.change();
            return Err(RunError::refused(
                &id,
                format!("index {} of table {} is gone", change.column, change.table),
                format!("`dotfill run {id} --db FILE` builds it again"),
            ));
        }
        prepared.push(ready);
    }
    let mut digest = RangeDigest::default();
    for ready in &mut prepared {
        let proven = ready.prove(job, None)?;
        *rows += proven.rows();
        digest += proven.digest().unwrap_or_default();
    }
    record_proof(job, digest, *rows)?;
    close_open(job, &mut prepared)
}

/// Keeps what was counted now instead of what an earlier runner has counted.
fn record_proof(job: &mut Job<'_>, digest: RangeDigest, rows: u64) -> Result<()> {
    let id = job.id().to_owned();
    let token = job.session.token();
    job.session.transact_again(|conn| {
        let row = MigrationRow::read(conn, &id)?;
        let before = row.as_ref().and_then(attest::recorded).unwrap_or_default();
        let rows_dirty = pending(conn, &id)?;
        let found = Proof { rows, rows_dirty, digest: digest.to_hex(), ..before };
        let proof = attest::signed(found, conn, &id, token)?;
        let text = serde_json::to_string(&proof).unwrap_or_default();
        Ok(MigrationRow::set_phase(conn, &id, Phase::Following, Some(&text))?)
    })?;
    Ok(())
}

/// The proof of a migration as it is once our triggers are gone, inside the closing transaction.
pub(super) fn closed_proof(conn: &Connection, id: &str) -> Result<Option<String>, DbError> {
    let row = MigrationRow::read(conn, id)?;
    let Some(proof) = row.as_ref().and_then(attest::recorded) else { return Ok(None) };
    let proof = Proof { rows_dirty: 0, schema: attest::schema(conn, id)?, ..proof };
    Ok(serde_json::to_string(&proof).ok())
}

/// Closes changes that were proven while they are followed: what was noted since is drained, the
/// last of it in the transaction that drops the triggers.
pub(super) fn close_open(job: &mut Job<'_>, prepared: &mut [Ready]) -> Result<()> {
    epoch::check_may_end(job, epoch::Ending::Close)?;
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
        "others change rows faster than they can be derived again",
        "repeat the command when the database is less busy; until then the migration goes on \
         following",
    ))
}

/// The closing transaction. False where more was noted meanwhile than it may take.
fn drop_triggers(job: &mut Job<'_>, prepared: &mut [Ready]) -> Result<bool> {
    let id = job.id().to_owned();
    let closing =
        Closing { migration: &id, sets: epoch::sets_in(job.session.conn(), job.migration)? };
    // What the last notes derive has to reach the chain that is written.
    let feeds = job.ships;
    let migration = job.migration;
    let mut unmarked = None;
    let done = job.session.transact(|conn| {
        let mut closed = Vec::new();
        for ready in prepared.iter() {
            if !ready.has_marks(conn, migration)? {
                unmarked = Some(ready.change().table.clone());
                return Ok(None);
            }
        }
        if !feeds {
            let numbers: Vec<i64> = prepared.iter().map(|ready| ready.change().n).collect();
            drop_chain(conn, &id, &numbers)?;
        }
        for ready in prepared.iter() {
            if ready.notes(conn)? > LAST_NOTES {
                return Ok(None);
            }
        }
        for ready in prepared.iter() {
            let Some(change) = ready.finish_in(conn, &closing, LAST_NOTES)? else {
                return Ok(None);
            };
            closed.push(change);
        }
        let proof = closed_proof(conn, &id)?;
        MigrationRow::set_phase(conn, &id, Phase::Closed, proof.as_deref())?;
        let stay: Vec<String> = closing.ended().collect();
        let detail = match stay.as_slice() {
            [] => "dirty rows derived, all rows verified, triggers dropped".to_owned(),
            stay => {
                format!("all rows verified; old writes are still refused on {}", stay.join(", "))
            }
        };
        state::event(conn, &id, "closed", &detail)?;
        Ok(Some(closed))
    })?;
    if let Some(table) = unmarked {
        return Err(RunError::altered(&id, &table));
    }
    let Some(closed) = done.value else {
        return Ok(false);
    };
    for (ready, change) in prepared.iter_mut().zip(closed) {
        *ready.change_mut() = change;
    }
    Ok(true)
}
