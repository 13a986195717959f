//! Undoes a file that has no way back by running its way down as an ordinary migration. What the file has dropped stays lost.

use std::path::Path;

use rusqlite::Connection;

use super::RollbackReport;
use crate::db::quote::text;
use crate::db::{self, Access, DbError};
use crate::job::error::{Result, RunError};
use crate::job::monitor::Monitor;
use crate::job::options::{RunOptions, SqlOptions};
use crate::job::report::Outcome;
use crate::job::state::Phase;
use crate::migration::{HistoryRow, Migration, MigrationId, script};
use crate::script::reversible;
use crate::script::statement::history::members::StoredGroup;

/// The id under which the way down of the file `id` runs.
fn own_id(id: &str) -> Option<MigrationId> {
    script::id(Path::new(&format!("{id}-reverted.sql"))).ok()
}

/// Whether the file `id` is undone, and the command that did that has not cleaned up.
pub(crate) fn is_being_undone(conn: &Connection, id: &str) -> Result<bool, DbError> {
    let own = own_id(id).map(|own| Phase::of(conn, own.as_str())).transpose()?.flatten();
    Ok(own.is_some_and(|phase| phase != Phase::RolledBack)
        || Phase::of(conn, id)? == Some(Phase::RolledBack) && reversible::is_kept(conn, id)?)
}

/// Runs `down` at one moment. The same transaction records the file `id` as rolled back, and deletes the history row that
/// `options` has.
pub(crate) fn revert(
    db: &Path,
    id: &str,
    mut down: Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<RollbackReport> {
    down.id = own_id(id).ok_or_else(|| RunError::never_run(id, db))?;
    let group = StoredGroup::read(&db::open(db, Access::Read)?, id)?;
    let members = group.iter().flat_map(|group| group.roster.members.iter().rev());
    let rows =
        members.map(|member| (member.id.as_str(), options.sql.member_history.get(&member.id)));
    let undo = |(id, row): (&str, Option<&HistoryRow>)| {
        format!(
            "UPDATE _dotfill_migrations SET phase = {}, proof = NULL WHERE id = {};\n{}",
            text(Phase::RolledBack.as_str()),
            text(id),
            row.and_then(|row| row.delete.as_deref()).unwrap_or_default()
        )
    };
    let record = rows.chain([(id, options.sql.history.as_ref())]).map(undo);
    let record = record.collect::<Vec<_>>().join(";\n");
    let sql = literal!(SqlOptions {
        history: Some(HistoryRow::new(record)),
        atomic: true,
        folder: None,
        ..options.sql.clone()
    });
    let options = RunOptions { sql, close: true, ..options.clone() };
    let full = super::run_diagnosed(db, &down, &options, monitor).inspect_err(|_| {
        // A way down that has failed leaves no record. Its own error matters more than that of the removal.
        let phase = db::open(db, Access::Read).and_then(|conn| Phase::of(&conn, down.id.as_str()));
        if phase.is_ok_and(|phase| phase == Some(Phase::Failed)) {
            let plain = RunOptions { sql: options.sql.for_toml_files(), ..options.clone() };
            let _ = super::rollback(db, &down, &plain, monitor)
                .and_then(|_| super::forget_with(db, down.id.as_str(), &plain));
        }
    })?;
    let report = full.report;
    if report.outcome == Outcome::Complete {
        super::forget_with(db, down.id.as_str(), &options)?;
    }
    Ok(RollbackReport {
        migration: id.to_owned(),
        outcome: report.outcome,
        reason: report.reason,
        rows_cleared: report.rows_written,
        kept: Vec::new(),
        columns_kept: Vec::new(),
        seconds: report.seconds,
    })
}
