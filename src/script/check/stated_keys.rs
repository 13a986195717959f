//! Refuses a file whose result depends on a setting of foreign keys that its author may not have meant.

use rusqlite::Connection;

use crate::analyse::references::find_key_that_matters;
use crate::analyse::rehearse::{Step, refused};
use crate::analyse::{Refusal, stored_again};
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::ident;
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::job::state::Phase;
use crate::migration::Migration;

/// Whether [`check`] may refuse one of `steps`.
pub(super) fn is_due(steps: &[Step], options: &RunOptions) -> bool {
    let sql = &options.sql;
    !sql.engine.ignored_key_pragmas.is_empty()
        || sql.foreign_keys.is_none()
            && sql.engine.rollback.is_none()
            && stored_again::may_occur(steps)
}

/// `keys` are those of the tables that may have rows.
pub(super) fn check(
    conn: &Connection,
    keys: &[ForeignKey],
    (migration, steps): (&Migration, &[Step]),
    options: &RunOptions,
) -> Result<()> {
    // A file that has begun keeps its setting.
    if keys.is_empty()
        || !is_due(steps, options)
        || matches!(Phase::of(conn, migration.id.as_str())?, Some(Phase::Filling | Phase::Failed))
    {
        return Ok(());
    }
    for (at, step) in steps.iter().enumerate() {
        let problem = match options.sql.foreign_keys {
            None => describe_stored_again(conn, keys, steps, at),
            Some(of_tool) if is_ignored(migration, step, of_tool, options) => {
                find_key_that_matters(conn, steps, at, keys).map(|key| describe_ignored(step, key))
            }
            Some(_) => None,
        };
        if let Some(problem) = problem {
            return Err(refused(migration, &step.statement, Refusal(problem)));
        }
    }
    Ok(())
}

fn describe_stored_again(
    conn: &Connection,
    keys: &[ForeignKey],
    steps: &[Step],
    at: usize,
) -> Option<String> {
    let key = keys.iter().find(|key| stored_again::occurs(conn, steps, at, key))?;
    Some(format!(
        "the file removes rows of {} and stores their keys again, so foreign keys would delete or change the rows of {} \
         that refer to them, which the sqlite3 shell keeps; pass --foreign-keys off to keep them or --foreign-keys on, \
         or begin the file with PRAGMA foreign_keys",
        ident(&key.parent),
        ident(&key.child)
    ))
}

/// Whether `step` has its setting from a pragma that the tool ignores, and may have another one there.
fn is_ignored(migration: &Migration, step: &Step, of_tool: bool, options: &RunOptions) -> bool {
    let (sql, statement) = (&options.sql, &step.statement);
    let id = migration.locate(statement.line).0.id.as_str();
    statement.settings.sets_foreign_keys
        && (statement.foreign_keys != of_tool || sql.engine.foreign_keys_doubt.is_some())
        && sql.engine.ignored_key_pragmas.iter().any(|other| other == id)
}

fn describe_ignored(step: &Step, key: &ForeignKey) -> String {
    let setting = if step.statement.foreign_keys { "on" } else { "off" };
    format!(
        "rows of table {} refer to rows that this changes, and your tool runs the file in a transaction, where SQLite \
         ignores its PRAGMA foreign_keys; remove the pragma to get the tool's result, or pass --foreign-keys {setting} \
         to follow it",
        ident(&key.child)
    )
}
