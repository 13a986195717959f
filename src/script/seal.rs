//! Reduces the record of a closed or rolled-back file to digests, names and counts: no statement, no argument and no value stays.

use std::path::{Path, PathBuf};

use rusqlite::Connection;

use crate::analyse::rehearse::statements;
use crate::db::{self, DbError, Sql};
use crate::job::options::RunOptions;
use crate::job::request::Request;
use crate::job::state::{MigrationRow, Phase, tidy};
use crate::migration::Migration;
use crate::migration::script::sealed::{Seal, is_sealed};
use crate::runner::replicated::is_claimed_and_safe_to_repeat;
use crate::statement::history;
use crate::statement::ledger::Ledger;

const WHAT: &str = "remove the text of a closed file";

/// Seals a file that has no undo data, and its members. The caller holds a write transaction, and saves the `ledger`.
pub(crate) fn seal(
    conn: &Connection,
    (migration, options): (&Migration, &RunOptions),
    ledger: &mut Ledger,
) -> Result<(), DbError> {
    tidy::clearing(conn, || {
        ledger.make_bare(conn)?;
        if options.sql.engine.is_transient {
            return Ok(());
        }
        let id = migration.id.as_str();
        let origin = find_origin(conn, id, options)?;
        let has_open_files = has_open_files(conn)?;
        for member in migration.recorded_members() {
            let own = Ledger::read(conn, member.file.id.as_str())?;
            if let Some(mut own) = own.filter(|own| own.settings.group.as_deref() == Some(id)) {
                let member = (&member.file, options);
                seal_one(conn, member, &mut own, origin.as_deref(), has_open_files)?;
                own.save(conn)?;
            }
        }
        seal_one(conn, (migration, options), ledger, origin.as_deref(), has_open_files)
    })
}

/// Seals the closed file `migration`, whose record the caller has added to. The caller holds a write transaction.
pub fn seal_closed(
    conn: &Connection,
    migration: &Migration,
    options: &RunOptions,
) -> Result<(), DbError> {
    let id = migration.id.as_str();
    let is_closed = Phase::of(conn, id)? == Some(Phase::Closed);
    let is_over =
        |ledger: &Ledger| is_closed && ledger.is_bare() && ledger.settings.group.is_none();
    let Some(mut ledger) = Ledger::read(conn, id)?.filter(is_over) else { return Ok(()) };
    seal(conn, (migration, options), &mut ledger)?;
    ledger.save(conn)?;
    tidy::after_job(conn, id)
}

/// Seals a file that has just been rolled back, and its members. Its job then deletes its errors and command lines. A file
/// whose undo log keeps rows stays as it is, because a later rollback tries those again. The caller holds a write
/// transaction.
pub(crate) fn seal_rolled_back(
    conn: &Connection,
    (migration, options): (&Migration, &RunOptions),
) -> Result<(), DbError> {
    let (id, ledger) = (migration.id.as_str(), Ledger::read(conn, migration.id.as_str())?);
    if options.sql.engine.is_transient
        || ledger.as_ref().map_or(Ok(false), |ledger| ledger.has_kept(conn))?
    {
        return Ok(());
    }
    tidy::clearing(conn, || {
        let (origin, has_open_files) = (find_origin(conn, id, options)?, has_open_files(conn)?);
        let repeats = ledger.as_ref().is_some_and(|ledger| ledger.settings.repeats);
        if let Some(mut ledger) = ledger {
            forget_values(conn, &mut ledger)?;
            ledger.save(conn)?;
        }
        let members = migration.recorded_members().iter().map(|member| &member.file);
        for file in members.chain([migration]) {
            let row = MigrationRow::read(conn, file.id.as_str())?;
            if let Some(row) =
                row.filter(|row| row.phase == Phase::RolledBack && !is_sealed(&row.text))
            {
                replace_text(conn, (file, &row), repeats, origin.as_deref(), has_open_files)?;
            }
        }
        Ok(())
    })
}

/// Removes the statement, the keys and the answers of functions that an unfinished run has stored.
fn forget_values(conn: &Connection, ledger: &mut Ledger) -> Result<(), DbError> {
    if let Some(current) = ledger.current_mut() {
        (current.sql, current.failed_row) = (String::new(), None);
    }
    let copies = ledger.cutover_mut().into_iter().flat_map(|state| &mut state.copies);
    copies.for_each(|copy| copy.checkpoint = None);
    for table in ["left", "answers"].map(|name| ledger.table(name)) {
        if !ledger.is_packed() && !ledger.is_bare() && db::has_table(conn, &table)? {
            conn.run(WHAT, &format!("DELETE FROM {table}"), [])?;
        }
    }
    Ok(())
}

fn seal_one(
    conn: &Connection,
    (migration, options): (&Migration, &RunOptions),
    ledger: &mut Ledger,
    origin: Option<&Path>,
    keeps_outline: bool,
) -> Result<(), DbError> {
    let id = migration.id.as_str();
    history::move_into(conn, id, ledger)?;
    let Some(row) = MigrationRow::read(conn, id)?.filter(|row| !is_sealed(&row.text)) else {
        return Ok(());
    };
    let stored = parse_if_edited(migration, &row);
    ledger.remains.is_safe_to_repeat =
        is_claimed_and_safe_to_repeat(conn, stored.as_ref().unwrap_or(migration), options)?;
    // A checkpoint is the key of a row.
    let copies = ledger.cutover_mut().into_iter().flat_map(|state| &mut state.copies);
    copies.for_each(|copy| copy.checkpoint = None);
    conn.run(WHAT, "UPDATE _dotfill_changes SET checkpoint = NULL WHERE migration = ?1", [id])?;
    replace_text(conn, (migration, &row), ledger.settings.repeats, origin, keeps_outline)
}

/// The file as it has run, if `migration` has another text. A file may be closed or rolled back by the name of that.
fn parse_if_edited(migration: &Migration, row: &MigrationRow) -> Option<Migration> {
    let is_edited = row.digest != migration.digest;
    is_edited.then(|| Migration::parse(&row.text, row.id.as_ref()).ok()).flatten()
}

fn replace_text(
    conn: &Connection,
    (migration, row): (&Migration, &MigrationRow),
    repeats: bool,
    origin: Option<&Path>,
    keeps_outline: bool,
) -> Result<(), DbError> {
    let stored = parse_if_edited(migration, row);
    let migration = stored.as_ref().unwrap_or(migration);
    let outlined = if keeps_outline { statements(migration) } else { &[] };
    let text = Seal::new(migration, repeats, origin).to_text(outlined);
    conn.run(WHAT, "UPDATE _dotfill_migrations SET text = ?2 WHERE id = ?1", (&row.id, text))
        .map(drop)
}

/// The file or the folder that the last `run` of migration `id` has named.
fn find_origin(
    conn: &Connection,
    id: &str,
    options: &RunOptions,
) -> Result<Option<PathBuf>, DbError> {
    let own = options.sql.engine.request.as_deref().cloned();
    Ok(Request::read(conn, id, "run")?.or(own).and_then(|request| {
        let [operand] = &request.operands[..] else { return None };
        Some(Path::new(&request.directory).join(operand)).filter(|path| path.exists())
    }))
}

/// Whether the rollback of another SQL file may have to know what this one has used.
fn has_open_files(conn: &Connection) -> Result<bool, DbError> {
    // The plus sign has SQLite test the phase first, instead of looking up the record of every file.
    let sql = "SELECT 1 FROM _dotfill_migrations WHERE phase NOT IN (?1, ?2) \
               AND +id IN (SELECT migration FROM _dotfill_scripts)";
    conn.has(WHAT, sql, [Phase::Closed, Phase::RolledBack])
}
