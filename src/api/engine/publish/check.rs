//! What `publish` refuses.

use rusqlite::Connection;

use crate::db::crdt::crsqlite::CANNOT_PUBLISH;
use crate::db::crdt::crsqlite::publication::{Publication, Survey};
use crate::db::crdt::environment;
use crate::derived::kind::resolve::known_environment;
use crate::job::error::{Result, RunError};
use crate::job::known::check_same;
use crate::job::state::{MigrationRow, Phase};
use crate::job::{Job, publication};
use crate::migration::Migration;

/// Returns the columns to publish. Refuses a migration that has none, or is not closed.
pub(super) fn columns(conn: &Connection, migration: &Migration) -> Result<Vec<Publication>> {
    let id = migration.id.as_str();
    let row = MigrationRow::read(conn, id)?;
    row.as_ref().map_or(Ok(()), |row| check_same(row, migration))?;
    known_environment(conn)?;

    let columns = publication::columns(conn, id)?;
    if columns.is_empty() {
        return Err(RunError::refused(
            id,
            "it has derived no column of a replicated table here, so there is nothing to publish",
            "`publish` is for the values of `run --derive` on cr-sqlite and Corrosion",
        ));
    }
    if let Some(row) = row.filter(|row| row.phase != Phase::Closed) {
        return Err(RunError::refused(
            id,
            format!("it is {}, and only a closed migration can be published", row.phase),
            format!("first run `dotfill close {id} --db FILE` on every replica"),
        ));
    }
    if !environment(conn)?.site_versions {
        let remedy = "`dotfill export` and `dotfill apply` bring the values to a new replica";
        return Err(RunError::refused(id, format!("`publish` {CANNOT_PUBLISH}"), remedy));
    }
    Ok(columns)
}

/// Refuses a publication that would lack the values of late rows.
pub(super) fn late_rows(job: &Job<'_>, survey: &Survey) -> Result<()> {
    let id = job.id();
    let Some(problem) = survey.describe_missing().filter(|_| !job.options.sql.anyway) else {
        return Ok(());
    };
    let remedy = format!(
        "publish on a replica that has the values, or derive them here: `dotfill forget {id} --db \
         FILE --anyway`, then run the file with --close; or add --anyway to publish without them"
    );
    Err(RunError::refused(id, problem, remedy))
}
