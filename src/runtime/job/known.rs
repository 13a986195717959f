//! Compares a migration with what the database has recorded under its id.

use std::path::Path;

use rusqlite::Connection;

use super::error::{Result, RunError};
use super::state::{MigrationRow, Phase};
use crate::migration::Migration;

/// Refuses a file that is not the one that `known` was begun with, naming what differs.
pub fn check_same(known: &MigrationRow, migration: &Migration) -> Result<()> {
    // Some statements of a SQL file may be edited; their engine knows which.
    let both_are_sql =
        migration.script().is_some() && crate::migration::script::is_stored_sql(&known.text);
    if known.digest == migration.digest || both_are_sql {
        return Ok(());
    }

    let id = &known.id;
    let forget = format!("`dotfill forget {id} --db FILE`, then run this one");
    Err(RunError::refused(
        id,
        format!("this database {}", another_file(known, migration)),
        match known.phase {
            Phase::Failed => format!(
                "that one has failed. If you edited only the change that failed, repeat the \
                 command with --retry; otherwise, or if that is refused too, run `dotfill rollback \
                 {id} --db FILE`, {forget}"
            ),
            Phase::RolledBack => format!("that one was rolled back: {forget}"),
            Phase::Closed => format!(
                "use the file that was run, and a new id for other columns; or {forget}, with \
                 overwrite = true if a plain table is to get other values"
            ),
            _ => format!(
                "use the file that was run, and a new id for other columns; or roll it back: \
                 `dotfill rollback {id} --db FILE`, {forget}"
            ),
        },
    ))
}

/// Refuses a migration that this database has never run; writes nothing.
pub fn check_known(conn: &Connection, db: &Path, migration: &Migration) -> Result<()> {
    let id = migration.id.as_str();
    Phase::of(conn, id)?.map(drop).ok_or_else(|| RunError::never_run(id, db))
}

/// Says that a migration was rolled back.
pub fn rolled_back(id: &str) -> RunError {
    RunError::refused(
        id,
        "it was rolled back here",
        format!("`dotfill forget {id} --db FILE` removes its record, then run it again"),
    )
}

/// Says how the file that was run differs from `migration`.
pub fn another_file(known: &MigrationRow, migration: &Migration) -> String {
    // A text that does not parse was written by another release.
    let before = Migration::parse(&known.text, Path::new("the file that was run")).ok();
    let differs =
        before.and_then(|before| before.difference(migration)).map(|it| format!(": {it}"));
    format!("has run another file under that id{}", differs.unwrap_or_default())
}

/// Refuses a file whose statements are not those that the database has run.
pub fn check_unedited(known: &MigrationRow, migration: &Migration) -> Result<()> {
    if known.digest == migration.digest {
        return Ok(());
    }
    let remedy = format!(
        "`dotfill run MIGRATION --db FILE` runs statements that were added; the id {} names the file as it was run",
        known.id
    );
    Err(RunError::refused(
        &known.id,
        format!("{} has changed since it was run", migration.path.display()),
        remedy,
    ))
}
