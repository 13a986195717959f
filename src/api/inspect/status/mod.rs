//! The state of the migrations of a database, as `status` shows it. Only reads, in one
//! snapshot, whatever else continues; takes no lease.

mod members;
mod rollout;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::path::Path;

use rusqlite::Connection;
use serde::Serialize;
use serde_json::Value;

use crate::api::engine;
use crate::db::{self, Access, DbError, Doing};
use crate::job::publication::{self, Unfinished};
use crate::job::settings::Settings;
use crate::job::state::lease::Holder;
use crate::job::state::{
    self, ChangeRow, MigrationRow, Mode, ModeRow, Phase, QuarantineFilter, QuarantineRow, Sample,
    orphans, rows_dirty,
};
use crate::migration::Migration;
use crate::replica::epoch::{OutcomeCount, disagreements, old_write_count, outcomes};
use crate::script::statement::history::members::StoredGroup;

pub(crate) use self::rollout::{Chosen, Refusals, Rollout};
pub use crate::script::WayStatus;
pub use crate::script::reversible::WayBackStatus;

/// The newest events that are shown.
const EVENTS: u32 = 10;

/// One migration, also the JSON of `status --json`.
#[derive(Clone, Debug, Serialize)]
pub struct MigrationStatus {
    /// Its id.
    pub id: String,
    /// The mode of a migration of sets; absent for columns.
    pub mode: Option<Mode>,
    /// The share of the objects of which clients are refused old writes before those of the others, in percent.
    pub cohort_percent: u8,
    /// Whether old writes that arrive wait until all replicas refuse them.
    pub is_closing: bool,
    /// Writes of the old form that arrived in a closed epoch and are not decided yet.
    pub old_writes_undecided: u64,
    /// Legacy writes and operations in quarantine, which wait for a person's decision.
    pub quarantined: u64,
    /// Writes of the old form that were decided, by what became of them and why. What a trigger
    /// refused is not counted: a refusal rolls its own trace back.
    pub old_writes: Vec<OutcomeCount>,
    /// Objects whose old and new form differ.
    pub disagreements: u64,
    /// What operators ask of its jobs: limits, or a pause.
    pub settings: Settings,
    /// The phase: `filling`, `following`, `closed` and so on.
    pub phase: Phase,
    /// How many of its rows are done, from 0 to 100; 100 only when they are verified, which the copies of a prepared file are.
    pub percent: f64,
    /// Cells that were written, over all runs.
    pub rows_written: u64,
    /// Rows of the tables.
    pub rows_total: u64,
    /// Rows that the fill has passed.
    pub rows_passed: u64,
    /// Dirty rows: changed by others since, to be derived again.
    pub rows_dirty: u64,
    /// Orphans: values of deltas whose row has not arrived.
    pub orphans: u64,
    /// Rows that it has passed per second during the last few seconds, while it works.
    pub rows_per_second: Option<f64>,
    /// Seconds until the rest is filled at this rate; they are verified afterwards.
    pub seconds_left: Option<f64>,
    /// Whether a process runs it now.
    pub running: bool,
    /// `host:pid` of that process.
    pub owner: Option<String>,
    /// Its host.
    pub host: Option<String>,
    /// Its process id there.
    pub pid: Option<i64>,
    /// The fencing token of the last process that ran it, if there was one.
    pub token: Option<i64>,
    /// Why the migration has failed, and what was rolled back, if it has.
    pub failure: Option<String>,
    /// Whether it is a SQL file, which continues after a failure without `--retry`.
    #[serde(skip)]
    pub is_sql: bool,
    /// Why a migration that should be followed is not: its triggers are gone, or its table no
    /// longer fits.
    pub problem: Option<String>,
    /// Why that process pauses now, if it does.
    pub pause_reason: Option<String>,
    /// What limits the pace, while a statement that calls the user's functions is running.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bottleneck: Option<crate::job::monitor::Bottleneck>,
    /// The newest events, oldest first.
    pub events: Vec<Event>,
    /// What the last verification found: rows, digest, versions.
    pub verified: Option<Value>,
}

/// Something that happened to a migration.
#[derive(Clone, Debug, Serialize)]
pub struct Event {
    /// When, by the wall clock, in UTC.
    pub at: String,
    /// What happened.
    pub kind: String,
    /// More about it.
    pub detail: String,
}

impl MigrationStatus {
    /// Whether the rows are verified, so that at most `close` is left to do.
    pub fn is_verified(&self) -> bool {
        matches!(self.phase, Phase::Following | Phase::Closed | Phase::Applied)
    }

    /// Whether work was begun, is not done, and no process is at it.
    pub fn is_resumable(&self) -> bool {
        let begun = match self.phase {
            Phase::Filling | Phase::RollingBack | Phase::Failed | Phase::Applying => true,
            Phase::Following | Phase::Closed | Phase::Applied | Phase::RolledBack => false,
        };
        begun && !self.running
    }
}

/// The first and the last key that is noted, of each change that has any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notes(Vec<(i64, i64, i64)>);

impl Notes {
    /// Whether everything that was noted `before` has been taken since. Numbers begin anew once all
    /// are taken.
    pub fn are_newer_than(&self, before: &Self) -> bool {
        self.0.iter().all(|(n, first, last)| {
            let then = before.0.iter().find(|(other, ..)| other == n);
            then.is_none_or(|(_, _, then)| first > then || last < then)
        })
    }
}

/// Reads the state of one database, as often as wanted.
#[derive(Debug)]
pub struct StatusReader {
    conn: Connection,
}

impl StatusReader {
    /// Opens the database for reading.
    pub fn open(path: &Path) -> Result<Self, DbError> {
        Ok(Self { conn: db::open(path, Access::Read)? })
    }

    /// The migration `id`, or all of them by id; none that the database does not know.
    pub fn read(&self, id: Option<&str>) -> Result<Vec<MigrationStatus>, DbError> {
        let conn = &self.conn.unchecked_transaction().doing("begin a snapshot")?;
        let rows = match id {
            _ if !state::exists(conn)? => Vec::new(),
            Some(id) => MigrationRow::read(conn, id)?.into_iter().collect(),
            None => MigrationRow::all(conn)?,
        };
        members::statuses(conn, rows, id)
    }

    /// All migrations, by id; none if dotfill was never here.
    pub fn all(&self) -> Result<Vec<MigrationStatus>, DbError> {
        self.read(None)
    }

    #[cfg(feature = "cli")]
    pub(crate) fn conn(&self) -> &Connection {
        &self.conn
    }

    /// One migration; `None` if the database does not know it.
    pub fn one(&self, id: &str) -> Result<Option<MigrationStatus>, DbError> {
        Ok(self.read(Some(id))?.pop())
    }

    /// Why the running job of a migration is slow, and what helps; `None` if it is not, or pauses.
    pub fn slow_reason(&self, status: &MigrationStatus) -> Result<Option<String>, DbError> {
        let Some(pid) = status.pid.filter(|_| status.pause_reason.is_none()) else {
            return Ok(None);
        };
        crate::job::pace::slow::read(&self.conn, &members::running_id(&self.conn, &status.id)?, pid)
    }

    /// How the SQL file `id` runs; `None` for other migrations.
    pub fn way(&self, id: &str) -> Result<Option<WayStatus>, DbError> {
        let conn = &self.conn.unchecked_transaction().doing("begin a snapshot")?;
        let id = members::running_id(conn, id)?;
        let mut way = WayStatus::read(conn, &id)?;
        if let (Some(way), Some(group)) = (&mut way, StoredGroup::read(conn, &id)?) {
            way.way_reason = group.roster.with_member_lines(&way.way_reason);
            way.proof.reason =
                way.proof.reason.take().map(|why| group.roster.with_member_lines(&why));
            way.group = Some(id);
        } else if let Some(way) =
            way.as_mut().filter(|way| way.switched_at.is_none() && way.stage.is_some())
            && let Some(row) = MigrationRow::read(conn, &id)?
            && let Ok(file) = Migration::parse(&row.text, Path::new(&id))
        {
            // The group of a framework's migrations has no record of its members.
            way.way_reason = file.with_member_lines(&way.way_reason);
        }
        Ok(way)
    }

    /// What the publication of a migration lacks here, if one has begun and is not running. This may
    /// read every row.
    pub(crate) fn unfinished_publication(
        &self,
        status: &MigrationStatus,
    ) -> Result<Option<Unfinished>, DbError> {
        if status.is_sql || status.running || status.phase != Phase::Closed {
            return Ok(None);
        }
        Unfinished::find(&self.conn, &status.id)
    }

    /// The phase as people read it. JSON has the stored one.
    pub(crate) fn shown_phase(&self, status: &MigrationStatus) -> Result<&'static str, DbError> {
        if status.is_sql {
            crate::script::shown_phase(
                &self.conn,
                &members::running_id(&self.conn, &status.id)?,
                status.phase,
            )
        } else if status.running && publication::is_under_way(&self.conn, &status.id)? {
            Ok("publishing")
        } else {
            Ok(status.phase.as_str())
        }
    }

    /// The rows that are done and all rows, with each table counted once: by its first unfinished change, or else
    /// by its largest. The sums in [`MigrationStatus`] count a row once for each change.
    pub(crate) fn table_rows(&self, id: &str) -> Result<(u64, u64), DbError> {
        let id = members::running_id(&self.conn, id)?;
        let counted = table_rows(&ChangeRow::of(&self.conn, &id)?);
        Ok(crate::script::alter_rows(&self.conn, &id)?.unwrap_or(counted))
    }

    /// How many rows were done at which time, with each row of a table counted once.
    pub(crate) fn samples(&self, id: &str) -> Result<Vec<Sample>, DbError> {
        let id = members::running_id(&self.conn, id)?;
        let counts = counts_per_row(&self.conn, &id, &ChangeRow::of(&self.conn, &id)?)?;
        let mut samples = Sample::all(&self.conn, &id)?;
        for sample in &mut samples {
            sample.rows = divided(sample.rows, counts);
        }
        Ok(samples)
    }

    /// What others have noted of a migration and nobody has derived again.
    pub fn notes(&self, id: &str) -> Result<Notes, DbError> {
        let conn = &self.conn.unchecked_transaction().doing("begin a snapshot")?;
        let mut notes = Vec::new();
        for change in ChangeRow::of(conn, id)? {
            if rows_dirty(conn, change.n)? > 0 {
                let dirty = format!("FROM _dotfill_dirty_{}", change.n);
                let sql =
                    format!("SELECT (SELECT min(rowid) {dirty}), (SELECT max(rowid) {dirty})");
                let ids = conn.query_row(&sql, [], |row| Ok((row.get(0)?, row.get(1)?)));
                if let (Some(first), Some(last)) = ids.doing("read the dirty rows")? {
                    notes.push((change.n, first, last));
                }
            }
        }
        Ok(Notes(notes))
    }
}

fn table_rows(changes: &[ChangeRow]) -> (u64, u64) {
    let mut tables: HashMap<&str, (bool, u64, u64)> = HashMap::new();
    for change in changes.iter().filter(|change| change.kind != state::ChangeKind::Index) {
        let done = change.counters.rows_passed;
        let this = (change.filled, done, change.rows_total.max(done));
        let known = tables.entry(&change.table).or_insert(this);
        if known.0 && (!this.0 || this.2 > known.2) {
            *known = this;
        }
    }
    tables.values().fold((0, 0), |sum, one| (sum.0 + one.1, sum.1 + one.2))
}

/// By how much the counters of all `changes` grow together while the job passes one row. A cut-over
/// takes each row through all its statements at once; in place they follow each other.
#[expect(clippy::cast_precision_loss, reason = "a rate for people")]
fn counts_per_row(conn: &Connection, id: &str, changes: &[ChangeRow]) -> Result<f64, DbError> {
    let is_sql = changes.iter().any(|change| change.verb().is_some());
    if !is_sql || WayStatus::read(conn, id)?.is_none_or(|way| way.stage.is_none()) {
        return Ok(1.0);
    }
    let counted: u64 = changes.iter().map(|change| change.rows_total).sum();
    Ok((counted as f64 / table_rows(changes).1.max(1) as f64).max(1.0))
}

#[expect(clippy::cast_precision_loss, clippy::cast_possible_truncation, reason = "for people")]
#[expect(clippy::cast_sign_loss, reason = "neither is negative")]
fn divided(rows: u64, by: f64) -> u64 {
    (rows as f64 / by).round() as u64
}

fn status(conn: &Connection, row: MigrationRow) -> Result<MigrationStatus, DbError> {
    let id = &row.id;
    let changes = ChangeRow::of(conn, id)?;
    let is_plain_sql = super::standing::is_plain_sql(conn, &row)?;
    let total = |count: fn(&Connection, i64) -> Result<u64, DbError>| {
        changes
            .iter()
            .filter(|_| !is_plain_sql)
            .map(|change| count(conn, change.n))
            .sum::<Result<u64, DbError>>()
    };
    let mut filled = Vec::new();
    for change in &changes {
        // An index has no rows of its own to fill.
        if change.kind != state::ChangeKind::Index {
            filled.push(change);
        }
    }
    let sum = |count: fn(&ChangeRow) -> u64| filled.iter().map(|change| count(change)).sum();
    let is_sql = crate::migration::script::is_stored_sql(&row.text);
    let of_alter = if is_sql { crate::script::alter_rows(conn, id)? } else { None };
    let counted = (sum(|change| change.counters.rows_passed), sum(|change| change.rows_total));
    let (rows_passed, rows_total): (u64, u64) = of_alter.unwrap_or(counted);
    let mode = ModeRow::read(conn, id)?;
    let waiting = QuarantineFilter { migration: Some(id.clone()), waiting_only: true };
    let last = Holder::read(conn, id)?;
    let token = last.as_ref().map(|holder| holder.token);
    let holder = last.filter(|holder| !holder.is_free());
    let owner = holder.as_ref().and_then(Holder::owner);
    let pause_reason = holder.as_ref().and_then(|holder| holder.throttle.clone());
    let rest = rows_total.saturating_sub(rows_passed);
    let works = owner.is_some() && pause_reason.is_none() && rest > 0 && of_alter.is_none();
    let rate = if works { Sample::rate(&Sample::all(conn, id)?) } else { None };
    let counts = if rate.is_some() { counts_per_row(conn, id, &changes)? } else { 1.0 };
    let events = state::events(conn, id, EVENTS)?;
    let is_prepared =
        is_sql && row.phase == Phase::Filling && crate::script::is_prepared(conn, id)?;
    Ok(MigrationStatus {
        mode: (!is_plain_sql && has_sets(&row)).then_some(mode.mode),
        cohort_percent: mode.cohort_percent,
        is_closing: mode.is_closing,
        old_writes_undecided: total(old_write_count)?,
        quarantined: QuarantineRow::count(conn, &waiting)?,
        old_writes: outcomes(conn, id)?,
        disagreements: total(disagreements)?,
        settings: Settings::read(conn, id)?,
        phase: row.phase,
        percent: if is_prepared { 100.0 } else { percent(row.phase, &changes, of_alter) },
        rows_written: sum(|change| change.counters.rows_written),
        rows_total,
        rows_passed,
        rows_dirty: total(rows_dirty)?,
        orphans: total(orphans)?,
        rows_per_second: rate.map(|rate| rate / counts),
        seconds_left: rate.map(|rate| seconds(rest, rate)),
        running: owner.is_some(),
        host: holder.as_ref().and_then(|holder| Some(holder.process.as_ref()?.host.clone())),
        pid: holder.as_ref().and_then(|holder| Some(holder.process.as_ref()?.pid)),
        token,
        failure: if row.phase == Phase::Failed { engine::failure(conn, id)? } else { None },
        is_sql,
        problem: if is_plain_sql { None } else { engine::problem(conn, &row)? },
        bottleneck: match (&owner, &pause_reason) {
            (Some(_), None) => crate::script::bottleneck(conn, id)?,
            _ => None,
        },
        pause_reason,
        owner,
        events: events.into_iter().map(|(at, kind, detail)| Event { at, kind, detail }).collect(),
        verified: row.proof.as_deref().and_then(|text| serde_json::from_str(text).ok()),
        id: row.id,
    })
}

#[expect(clippy::cast_precision_loss, reason = "a time for people")]
fn seconds(rows: u64, rate: f64) -> f64 {
    rows as f64 / rate
}

/// Whether the migration's file has a change of a set.
fn has_sets(row: &MigrationRow) -> bool {
    Migration::parse(&row.text, Path::new(&row.id)).is_ok_and(|m| m.has_sets())
}

/// A hundred only if the rows are verified.
#[expect(clippy::cast_precision_loss, reason = "a share for people")]
fn percent(phase: Phase, changes: &[ChangeRow], of_alter: Option<(u64, u64)>) -> f64 {
    match phase {
        Phase::Following | Phase::Closed | Phase::Applied => 100.0,
        Phase::RolledBack => 0.0,
        Phase::Applying | Phase::Filling | Phase::Failed | Phase::RollingBack => {
            let share = of_alter.map(|(done, total)| 100.0 * done as f64 / total.max(1) as f64);
            share.unwrap_or_else(|| state::percent(changes)).min(99.9)
        }
    }
}
