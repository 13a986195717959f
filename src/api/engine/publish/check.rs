//! What `publish` refuses before it writes a record.

use rusqlite::Connection;

use crate::db::crdt::crsqlite::CANNOT_PUBLISH;
use crate::db::crdt::{environment, reader};
use crate::db::quote::ident;
use crate::derived::kind::column::late::Late;
use crate::derived::kind::resolve::{Origin, known_environment};
use crate::derived::pipeline::rule::{DerivedColumn, derived_columns, resolve_begun};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::known::check_same;
use crate::job::state::{MigrationRow, Phase};
use crate::migration::Migration;

/// Returns the columns to publish. Refuses a migration that has none, or is not closed.
pub(super) fn columns(conn: &Connection, migration: &Migration) -> Result<Vec<DerivedColumn>> {
    let id = migration.id.as_str();
    let row = MigrationRow::read(conn, id)?;
    row.as_ref().map_or(Ok(()), |row| check_same(row, migration))?;
    known_environment(conn)?;

    let columns = DerivedColumn::all(conn, id)?;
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

/// Refuses to publish an empty cell over the value that other replicas may have derived, and warns
/// of values whose sources have changed. A replica that lacks the sources cannot tell either.
pub(super) fn values(job: &Job<'_>) -> Result<()> {
    let id = job.id();
    let mut conn = reader(&job.db)?;
    for change in derived_columns(&conn, id)? {
        let Some(column) = resolve_begun(&mut conn, job.migration, &change, Origin::Rows)? else {
            continue;
        };
        let count = |late| column.count_late(&conn, late, &job.options.cancel);
        let stale = count(Late::Stale)?;
        if stale == 0 {
            continue;
        }

        let name = format!("{}.{}", ident(&change.table), ident(&change.column));
        let empty = if job.options.sql.anyway { 0 } else { count(Late::Empty)? };
        if empty > 0 {
            return Err(RunError::refused(
                id,
                format!(
                    "{name} is empty in {empty} of the rows that were written or arrived after it \
                     was closed here, and publishing would empty those cells on every replica"
                ),
                format!(
                    "publish on a replica that has the values, or derive them here: `dotfill \
                     forget {id} --db FILE`, then run the file with --close; if they are meant to \
                     be empty, add --anyway"
                ),
            ));
        }
        job.monitor.warn(&format!(
            "the sources of {name} have changed in {stale} of the rows since the migration was \
             closed here; their values are published as they are"
        ));
    }
    Ok(())
}
