//! The rows that a rollback has not restored, although no write of the application has replaced their values.
//!
//! The undo log may hold their only copy, so only `--anyway` accepts or discards them. The reason in the list of left
//! rows tells them from the overwritten ones, also in the lists of earlier releases.

use rusqlite::Connection;

use crate::db::quote::{ident, list, shown, text};
use crate::db::{DbError, Sql};
use crate::job::diagnosis::{Class, Effect};
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::state::{self, Phase};
use crate::runner::Runner;
use crate::runner::conflicts::left::LeftRow;
use crate::runner::log::schema_undo::Inverse;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::note::Note;
use crate::text::message::table_row;

pub(super) const CHANGED: &str = "it has changed since";
pub(super) const DELETED: &str = "it has been deleted since, or has another key";
pub(super) const DROPPED: &str = "its table, or a column of it, no longer exists";
pub(super) const OVERRULED: &str =
    "the row that replaced it has been deleted or changed since, or must stay";

/// The reasons that say that a later write has replaced what the file has written.
const OVERWRITTEN: [&str; 4] = [CHANGED, DELETED, DROPPED, OVERRULED];

/// How the note of a statement begins whose writes are not in the undo log.
const UNRECORDED: &str = "what line ";

const WHAT: &str = "look for rows that were not restored";

/// The `FROM` clause of a query for these rows.
fn source_sql(conn: &Connection, ledger: &Ledger) -> Result<String, DbError> {
    Ok(format!(
        "FROM {} WHERE table_name <> '' AND value NOT IN ({})",
        ledger.notes_sql(conn, Note::Stays)?,
        list(OVERWRITTEN.map(text))
    ))
}

/// Whether `row` is listed as one of them.
fn includes(conn: &Connection, ledger: &Ledger, row: &LeftRow) -> Result<bool, DbError> {
    let sql = format!("SELECT 1 {} AND table_name = ?1 AND key = ?2", source_sql(conn, ledger)?);
    conn.has(WHAT, &sql, [&row.table, &row.key])
}

/// Lists a row that stays. An overwritten cell does not hide that another one of the row is not restored.
pub(super) fn leave(conn: &Connection, ledger: &Ledger, row: &LeftRow) -> Result<(), DbError> {
    if OVERWRITTEN.contains(&row.reason.as_str()) && includes(conn, ledger, row)? {
        return Ok(());
    }
    ledger.note_row(conn, Note::Stays, row)
}

fn count(conn: &Connection, ledger: &Ledger) -> Result<u64, DbError> {
    if !ledger.has_kept(conn)? {
        return Ok(ledger.undo.inherited_rows);
    }
    let listed: u64 =
        conn.value(WHAT, &format!("SELECT count(*) {}", source_sql(conn, ledger)?), [])?;
    Ok(listed.max(ledger.undo.inherited_rows))
}

/// Counts them, and names the first. `None` if there are none.
fn describe(conn: &Connection, ledger: &Ledger) -> Result<Option<String>, DbError> {
    let rows = match count(conn, ledger)? {
        0 => return Ok(None),
        1 => "1 row is not restored".to_owned(),
        rows => format!("{rows} rows are not restored"),
    };
    let sql = format!("SELECT table_name, key, value {} LIMIT 1", source_sql(conn, ledger)?);
    let first = conn.first(WHAT, &sql, [], |row| <(String, String, String)>::try_from(row))?;
    Ok(Some(match first {
        Some((table, key, why)) => {
            shown(&format!("{rows}, such as {}: {why}", table_row(&ident(&table), &key)))
        }
        None => format!("{rows} since an earlier rollback"),
    }))
}

/// Describes what would be lost with the undo log of the file `id`, if a rollback has failed to restore it.
pub fn describe_unrestored(conn: &Connection, id: &str) -> Result<Option<String>, DbError> {
    let _snapshot = crate::db::ensure_snapshot(conn)?;
    let Some(ledger) = Ledger::read(conn, id)? else { return Ok(None) };
    if ledger.missing_table(conn)?.is_some() {
        return Ok(None);
    }
    let is_cut_short = ledger.undo.is_blocked && !ledger.logged_shapes(conn)?.is_empty();
    let rest = || is_cut_short.then(|| "some rows are not restored".to_owned());
    Ok(describe(conn, &ledger)?.or_else(rest))
}

/// Refuses the command `verb`, which would delete the undo log of `id` with such rows, unless it has `--anyway`.
pub fn check_discardable(
    conn: &Connection,
    id: &str,
    verb: &str,
    options: &RunOptions,
) -> Result<()> {
    let Some(rows) = describe_unrestored(conn, id)?.filter(|_| !options.sql.anyway) else {
        return Ok(());
    };
    let remedy = format!(
        "the undo log may hold their only copy: `dotfill rollback {id} --db FILE` tries them again, \
         and `dotfill {verb} {id} --db FILE --anyway` discards them"
    );
    Err(RunError::refused(id, rows, remedy))
}

/// Has the `ledger` of a new run protect the rows that it inherits from the rollback of the `earlier` one.
pub(crate) fn inherit(
    conn: &Connection,
    id: &str,
    (ledger, earlier): (&mut Ledger, &Ledger),
    options: &RunOptions,
) -> Result<()> {
    if options.close || options.sql.no_undo {
        check_discardable(conn, id, "forget", options)?;
    }
    ledger.undo.inherited_rows = count(conn, earlier)?;
    ledger.settings.closes &= ledger.undo.inherited_rows == 0;
    if ledger.undo.inherited_rows > 0 {
        ledger.inherit_notes(conn, Note::NewRow, earlier)?;
    }
    Ok(ledger.inherit_kept(conn, earlier)?)
}

/// Stops a rollback before its first write if the file has written rows that the undo log does not have.
pub(super) fn check_recorded(conn: &Connection, id: &str, ledger: &Ledger) -> Result<()> {
    let notes = Inverse::impossible(conn, ledger)?;
    let Some(note) = notes.iter().find(|note| note.starts_with(UNRECORDED)) else { return Ok(()) };
    let cause = format!("it is not rolled back, because {}", shown(note));
    let remedy = format!("`dotfill rollback {id} --db FILE --anyway` undoes everything else");
    let blocked = Class::Blocked.diagnose(format!("migration {id}"), cause, remedy);
    Err(blocked.with_effect(Effect::Unchanged).into())
}

/// Leaves a rollback unfinished if its replay has ended with such rows.
pub(super) fn check_none(runner: &mut Runner<'_, '_>) -> Result<()> {
    let id = runner.job.id();
    let Some(rows) = describe(runner.job.conn(), &runner.ledger)? else { return Ok(()) };
    let error = RunError::Blocked {
        at: format!("migration {id}"),
        problem: format!(
            "{rows}; the rest is undone, the undo log keeps those rows, and --left FILE lists them; \
             remove the cause and repeat the command, or leave them as they are with \
             `dotfill rollback {id} --db FILE --anyway`"
        ),
    };
    Err(record_blocked(runner, error))
}

/// Records that the rollback has ended with `error`, and returns that, or why it could not be recorded.
pub(super) fn record_blocked(runner: &mut Runner<'_, '_>, error: RunError) -> RunError {
    let id = runner.job.id();
    let recorded = runner.transact(|conn, ledger| {
        ledger.undo.is_blocked = Phase::of(conn, id)? == Some(Phase::RollingBack);
        Ok(state::event(conn, id, "blocked", &error.to_string())?)
    });
    recorded.err().unwrap_or(error)
}
