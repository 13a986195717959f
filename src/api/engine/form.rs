//! Decides whether a command works on a SQL file as it is written, or on its translation into
//! derived columns.

use std::path::Path;

use rusqlite::Connection;

use crate::db::DbError;
use crate::db::crdt::reader;
use crate::job::error::Result;
use crate::job::options::SqlOptions;
use crate::job::state::{MigrationRow, Phase};
use crate::migration::{Migration, translated};
use crate::script::{check_copies_nothing, derive, is_derived_by_default};

/// What a command does with a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Use {
    /// It runs or plans this file alone.
    Start,
    /// It runs or plans several. `--replicate` is then only for those that cannot be derived,
    /// because the other replicas run the same files without the flag.
    StartAmongOthers,
    /// It works on what a run has left.
    Continue,
}

/// The translation of `file`, if the file asks for it, if that is its default, or if the database
/// has run it that way. Writes nothing.
pub(crate) fn translation(
    db: &Path,
    file: &Migration,
    options: &SqlOptions,
    usage: Use,
) -> Result<Option<Migration>> {
    if file.script().is_none() || !db.is_file() {
        return Ok(None);
    }
    let read = reader(db).and_then(|conn| Ok((MigrationRow::read(&conn, file.id.as_str())?, conn)));
    let (row, conn) = match read {
        Ok(read) => read,
        Err(error) if error.is_busy() => return Err(error.into()),
        // The command itself reports a database that it cannot read.
        Err(_) => return Ok(None),
    };

    let translate = || derive(&conn, file, options.skip_errors);
    let was_derived =
        row.as_ref().is_some_and(|row| translated::source_digest(&row.text).is_some());
    match row {
        // A file keeps its form until it is rolled back, and begins again.
        Some(row) if row.phase != Phase::RolledBack => was_derived.then(translate).transpose(),
        Some(row) if usage == Use::Continue => {
            Ok(was_derived.then(|| translated::parse(&row.text, &file.path)).transpose()?)
        }
        _ if file.is_marked_derived() => translate().map(Some),
        _ if derives_by_default(&conn, file, options, usage)? => {
            if !was_derived {
                check_copies_nothing(&conn, file)?;
            }
            translate().map(Some)
        }
        // The file may have been rewritten.
        _ if was_derived && !options.replicate => Ok(translate().ok()),
        _ => Ok(None),
    }
}

/// Whether `file` is derived although nothing says so.
pub(crate) fn derives_by_default(
    conn: &Connection,
    file: &Migration,
    options: &SqlOptions,
    usage: Use,
) -> Result<bool, DbError> {
    if options.replicate && usage != Use::StartAmongOthers || options.repeats(file) {
        return Ok(false);
    }
    is_derived_by_default(conn, file)
}
