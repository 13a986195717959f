//! A cheap look at how far migrations are in one database: enough to decide whether a command over
//! many databases or many migrations has anything to do there. Reads no rows of the application.

use std::path::Path;

use rusqlite::Connection;

use super::status::StatusReader;
use crate::api::engine::{self, Verdict, VerifyReport};
use crate::db::{self, Access, DbError, Doing};
use crate::job::settings::Settings;
use crate::job::state::lease::Holder;
use crate::job::state::proof::{is_unchanged, recorded};
use crate::job::state::{ChangeRow, MigrationRow, Phase};
use crate::migration::script::is_stored_sql;
use crate::migration::script::sealed::is_sealed;
use crate::migration::{Migration, translated};
use crate::replica::epoch::rows_waiting;
use crate::script;
use crate::script::statement::history::members::StoredGroup;

/// A migration that the database knows.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Standing {
    pub phase: Phase,
    /// The digest of the file that was run.
    pub digest: Vec<u8>,
    /// Whether it is verified, and no write or schema change since then calls for another run.
    pub is_current: bool,
    /// Whether a process holds its lease.
    pub is_running: bool,
    pub is_paused: bool,
    /// Whether dotfill has written its row into the history of the application's own tool.
    pub has_written_history: bool,
    /// Whether it is unfinished, and cannot be rolled back.
    pub lacks_rollback: bool,
    /// The group whose phase and lease these are.
    pub group: Option<String>,
}

/// Reads the standing of each migration in one snapshot; `None` for those that never ran here.
pub(crate) fn read(db: &Path, ids: &[String]) -> Result<Vec<Option<Standing>>, DbError> {
    let conn = db::open(db, Access::Read)?;
    let snapshot = conn.unchecked_transaction().doing("begin a snapshot")?;
    read_in(&snapshot, ids)
}

/// As [`read`], in the caller's snapshot.
pub(crate) fn read_in(conn: &Connection, ids: &[String]) -> Result<Vec<Option<Standing>>, DbError> {
    let (groups, known) = (StoredGroup::all(conn)?, MigrationRow::ids(conn)?);
    let read = |id: &String| {
        let own = if known.binary_search(id).is_ok() { read_one(conn, id)? } else { None };
        let Some(group) = StoredGroup::among(&groups, conn, id)? else { return Ok(own) };
        Ok(read_one(conn, &group.id)?.map(|whole| Standing {
            has_written_history: own.as_ref().is_some_and(|own| own.has_written_history),
            digest: own.map_or_default(|own| own.digest),
            group: Some(group.id.clone()),
            ..whole
        }))
    };
    ids.iter().map(read).collect()
}

/// Whether a verification has passed over rows that wait to be derived again, while no process is
/// deriving them.
pub(crate) fn has_abandoned_rows(
    db: &Path,
    migration: &Migration,
    report: &VerifyReport,
) -> Result<bool, DbError> {
    Ok(migration.script().is_none()
        && report.verdict == Verdict::Equal
        && report.rows_dirty > 0
        && StatusReader::open(db)?.one(&report.migration)?.is_none_or(|seen| !seen.running))
}

/// Whether a migration is a SQL file without derived values, so that it has neither dirty rows nor modes.
pub(crate) fn is_plain_sql(conn: &Connection, row: &MigrationRow) -> Result<bool, DbError> {
    Ok(is_stored_sql(&row.text) && ChangeRow::derived(conn, &row.id)?.is_empty())
}

fn read_one(conn: &Connection, id: &str) -> Result<Option<Standing>, DbError> {
    let Some(row) = MigrationRow::read(conn, id)? else { return Ok(None) };
    let is_current = match (row.phase, recorded(&row)) {
        // A command that was closing the file may have been killed.
        (Phase::Closed, _) if is_sealed(&row.text) => !engine::is_lease_abandoned(conn, id)?,
        (Phase::Closed, _) => !script::awaits_packing(conn, id)?,
        (Phase::Following, Some(_)) if is_plain_sql(conn, &row)? => {
            !script::closes(conn, id)? && !script::has_pending_rows(conn, id).unwrap_or(true)
        }
        (Phase::Following, Some(proof)) => {
            // A later migration may have altered the table. That is harmless while the triggers work.
            rows_waiting(conn, id)? == 0
                // If its table is gone, a run reports that.
                && !script::has_pending_rows(conn, id).unwrap_or(true)
                && (is_unchanged(conn, id, &proof)? || engine::problem(conn, &row)?.is_none())
        }
        _ => false,
    };
    Ok(Some(Standing {
        phase: row.phase,
        digest: translated::source_digest(&row.text).map_or_else(|| row.digest.clone(), Vec::from),
        is_current,
        is_running: Holder::read(conn, id)?.is_some_and(|holder| !holder.is_free()),
        is_paused: Settings::read(conn, id)?.asked.0.contains_key("paused"),
        has_written_history: script::statement::history::is_written(conn, id)?,
        lacks_rollback: matches!(row.phase, Phase::Filling | Phase::Failed)
            && !script::accepts_rollback(conn, id)?,
        group: None,
    }))
}
