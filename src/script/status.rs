//! What `status` shows of a SQL file besides its rows: its way, and how far its cut-over is.

use rusqlite::Connection;
use serde::Serialize;

use super::cutover;
use crate::analyse::Verb;
use crate::analyse::rehearse::statements;
use crate::db::DbError;
use crate::job::monitor::Progress;
use crate::job::report::{CopyProof, FillMethod};
use crate::job::state::Phase;
use crate::migration::Migration;
use crate::reversible::WayBackStatus;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::Stage;
use crate::statement::ledger::proof::{Outcome, Record};
use crate::way::Way;

/// How a SQL file runs.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct WayStatus {
    /// `in place`, `cut-over` or `locked`.
    pub way: String,
    /// Why: a clause that follows "because".
    pub way_reason: String,
    /// The id of the group of files with which it takes effect, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// Of a cut-over: `copying`, `loading`, `verifying`, `proving`, `catching up`, `prepared`,
    /// `switched` or `discarding`; `publishing` while `crsql_as_crr` makes its change records.
    pub stage: Option<&'static str>,
    /// The rows that this stage has passed, and all that it has to pass, once it has run for a second.
    pub stage_rows: Option<(u64, u64)>,
    /// The time that this stage still needs, about.
    pub stage_seconds_left: Option<f64>,
    /// What the proof of its copies has shown.
    #[serde(flatten)]
    pub proof: CopyProof,
    /// How the statement that has begun stores its rows.
    #[serde(flatten)]
    pub fill: FillMethod,
    /// Whether only the switch is left.
    pub prepared: bool,
    /// The recorded writes of the application that the copies do not have yet.
    pub writes_behind: u64,
    /// Whether the application has lately written faster than the copies catch up.
    pub is_falling_behind: bool,
    /// The disk that the copies need, about.
    pub disk_bytes: Option<u64>,
    /// For how long the switch has held the write lock; while it is prepared, its rehearsal.
    pub switch_seconds: Option<f64>,
    /// When it has switched, in UTC.
    pub switched_at: Option<String>,
    /// For a file that repeats, when its last run began, in UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_run_at: Option<String>,
    /// Whether a `DELETE` is running in place.
    #[doc(hidden, alias = "internal")]
    #[serde(skip)]
    pub is_deleting: bool,
    /// What a reversible file keeps since then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub way_back: Option<WayBackStatus>,
}

impl WayStatus {
    /// `None` for a TOML migration, and for a file that an earlier release has run.
    #[doc(hidden, alias = "internal")]
    pub fn read(conn: &Connection, id: &str) -> Result<Option<Self>, DbError> {
        let Some(ledger) = Ledger::read(conn, id)? else { return Ok(None) };
        let proof = copy_proof(conn, &ledger)?;
        let way_back = WayBackStatus::read(conn, &ledger)?;
        let last = ledger.fill_methods.last().filter(|_| ledger.has_reserved_columns());
        let fill = ledger.fill_method(last.map_or(ledger.done.len(), |(position, _)| *position));
        let Some(recorded) = ledger.way.clone() else { return Ok(None) };
        let last_run_at =
            ledger.settings.repeats.then(|| format!("{}Z", ledger.settings.now.replace(' ', "T")));
        let status = Self {
            way: recorded.way.to_string(),
            way_reason: recorded.reason,
            proof,
            fill,
            last_run_at,
            is_deleting: ledger.current().is_some_and(|one| one.verb == Verb::Delete),
            ..Self::default()
        };
        let Some(state) = ledger.cutover() else { return Ok(Some(status)) };
        let stored = cutover::Activity::of(ledger.n).progress(conn)?;
        let progress = Progress {
            rows_done: stored.rows_done,
            rows_total: stored.rows_total,
            rows_per_second: stored.rows_per_second,
            ..Progress::default()
        };
        let progress = Some(progress).filter(|progress| state.is_open() && progress.rows_total > 0);
        Ok(Some(Self {
            stage: Some(if state.is_open() && stored.is_proving {
                "proving"
            } else if !ledger.owed.unpublished.is_empty() {
                "publishing"
            } else {
                state.stage.as_str()
            }),
            stage_rows: progress.as_ref().map(|progress| (progress.rows_done, progress.rows_total)),
            stage_seconds_left: progress
                .and_then(|progress| progress.eta())
                .map(|time| time.as_secs_f64()),
            prepared: state.stage == cutover::Stage::Prepared,
            writes_behind: if state.is_open() { cutover::backlog(conn, ledger.n)? } else { 0 },
            is_falling_behind: state.is_falling_behind,
            disk_bytes: state.disk_bytes,
            switch_seconds: state.switch_seconds,
            switched_at: state.switched_at.clone(),
            way_back,
            ..status
        }))
    }
}

/// During an online alter, the rows that are copied and all of them, including clock rows. After the
/// switch of a `crsql_as_crr`, the same for its change records.
pub fn alter_rows(conn: &Connection, id: &str) -> Result<Option<(u64, u64)>, DbError> {
    // `status` also lists a file whose ledger it cannot read, and reports that separately.
    let ledger = match Ledger::read(conn, id) {
        Err(DbError::Unusable { .. }) => None,
        ledger => ledger?,
    };
    let Some(ledger) = ledger else { return Ok(None) };
    let copied = ledger.cutover().filter(|_| ledger.is_altering()).map(cutover::State::rows);
    Ok(ledger.owed.records_made.or(copied))
}

/// What the proof of the file's last cut-over has shown.
pub(super) fn copy_proof(conn: &Connection, ledger: &Ledger) -> Result<CopyProof, DbError> {
    let state = ledger.cutover().filter(|state| !state.copies.is_empty() || state.takes_shortcut);
    let mut predates_proofs = false;
    let record = match state.map(|state| (&state.proof, state.stage)) {
        None => Record::new(Outcome::NotNeeded, "no table is computed from slices"),
        Some((Some(record), _)) if !record.reason.is_empty() => record.clone(),
        Some((_, cutover::Stage::Switched)) => {
            predates_proofs = true;
            Record::new(Outcome::Skipped, "an earlier release has switched")
        }
        Some(_) => return Ok(CopyProof::default()),
    };
    let rows_after = match record.rows_after {
        _ if record.outcome != Outcome::Passed => None,
        None => Some(
            cutover::Activity::of(ledger.n).caught_up(conn)?.saturating_sub(record.rows_before),
        ),
        rows => rows,
    };
    let has_run = record.scratch_bytes > 0 || record.is_in_parts;
    let (method, scope) = match (record.is_in_parts, record.rows_repeated) {
        (false, _) => ("whole", "whole file"),
        (true, None) => ("parts", "all parts"),
        (true, Some(_)) => ("parts", "changed parts"),
    };
    let has_method = has_run && record.outcome != Outcome::Skipped;
    Ok(literal!(CopyProof {
        predates_proofs,
        outcome: Some(record.outcome.as_str()),
        reason: Some(record.reason),
        method: has_method.then_some(method),
        scope: has_method.then_some(scope),
        rows_repeated: record.rows_repeated,
        why_whole: record.why_whole,
        left_out: record.left_out,
        seconds: has_run.then_some(record.seconds),
        scratch_bytes: has_run.then_some(record.scratch_bytes),
        rows_after,
    }))
}

/// Why `verify` cannot confirm a file of which it compares no row: its copies were not proven, although they could have been.
pub fn why_unproven(conn: &Connection, id: &str) -> Result<Option<String>, DbError> {
    let proof = Ledger::read(conn, id)?.and_then(|ledger| ledger.cutover()?.proof.clone());
    let unproven =
        proof.filter(|record| !matches!(record.outcome, Outcome::Passed | Outcome::NotNeeded));
    Ok(unproven.map(|Record { outcome, reason, .. }| {
        format!(
            "its proof is {outcome}, because {reason}, and the former rows are not compared again"
        )
    }))
}

/// Whether a file that takes effect at one moment has done so, and is not being rolled back.
pub fn has_switched(conn: &Connection, id: &str) -> Result<bool, DbError> {
    let Some(ledger) = Ledger::read(conn, id)? else { return Ok(false) };
    Ok(!ledger.done.is_empty()
        && !matches!(ledger.stage(), Stage::CuttingOver(_))
        && matches!(ledger.way(), Some(Way::CutOver | Way::Locked))
        && !matches!(Phase::of(conn, id)?, Some(Phase::RollingBack | Phase::RolledBack)))
}

/// How far a file is, and what the application sees of it: a clause that follows "while".
pub fn stage_in_words(conn: &Connection, migration: &Migration) -> Result<&'static str, DbError> {
    let all = statements(migration).len();
    Ok(match Ledger::read(conn, migration.id.as_str())? {
        Some(ledger) if ledger.has_done_all(all) => {
            "finishing a file whose statements have all taken effect"
        }
        Some(ledger) if ledger.has_only_reserved_columns() => {
            "filling new columns, so the application's own columns are unchanged"
        }
        Some(ledger) if ledger.current().is_some() || !ledger.done.is_empty() => {
            "running a file of which a part has taken effect"
        }
        _ => "preparing a file, so the application's tables are unchanged",
    })
}
