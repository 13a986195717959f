//! Refuses a file whose tables another migration holds, or whose record of the application's writes has a gap.

use rusqlite::Connection;

use super::rules::RowStates;
use super::write_log::WriteLog;
use crate::db::quote::ident;
use crate::job::error::{Result, RunError};
use crate::job::state::Phase;
use crate::migration::Migration;
use crate::statement::analyse::rehearse::Step;
use crate::statement::ledger::Ledger;

/// Refuses a file while another unfinished one writes its tables, or works on a table that this one writes. Two files may
/// start together, so this is repeated in the transaction that claims the tables.
pub(crate) fn check_is_free(
    conn: &Connection,
    migration: &Migration,
    steps: &[Step],
) -> Result<()> {
    let mut used: Vec<String> =
        super::write_log::wanted(steps).into_iter().map(|(table, _)| table).collect();
    let effects = steps.iter().filter_map(Step::effects);
    let written: Vec<String> = effects.flat_map(|effects| effects.direct.keys().cloned()).collect();
    used.extend(written.iter().cloned());
    for step in steps {
        used.extend(
            step.batched().into_iter().flat_map(|batched| batched.other_reads.keys().cloned()),
        );
        used.extend(step.ddl().and_then(|ddl| ddl.changed_table()).map(str::to_owned));
    }
    let others =
        Ledger::unpacked(conn)?.into_iter().filter(|(other, _)| other != migration.id.as_str());
    let others: Vec<(String, Ledger)> = others.collect();
    for table in &used {
        let copies = |(_, ledger): &&(String, Ledger)| {
            let open = ledger.cutover.iter().filter(|state| state.is_open());
            open.flat_map(|state| &state.tables).any(|other| other.eq_ignore_ascii_case(table))
        };
        let earlier =
            crate::job::earlier::rebuilds::rebuilt_by_other(conn, migration.id.as_str(), table)?;
        if let Some(other) =
            earlier.or_else(|| others.iter().find(copies).map(|(id, _)| id.clone()))
        {
            return Err(RunError::refused(
                migration.id.as_str(),
                format!("migration {other} is rebuilding table {}", ident(table)),
                format!(
                    "finish it with `dotfill run {other} --db FILE`, or undo it with `dotfill rollback {other} --db FILE`"
                ),
            ));
        }
    }
    for (other, ledger) in others {
        let is_shared = |write_log: &&WriteLog| {
            let is_same = |table: &String| table.eq_ignore_ascii_case(&write_log.table);
            write_log.is_written && used.iter().any(is_same) || written.iter().any(is_same)
        };
        if let Some(write_log) = ledger.write_logs.iter().find(is_shared) {
            let verb = if write_log.is_written { "writes" } else { "reads" };
            let end =
                if Phase::of(conn, &other)? == Some(Phase::Following) { "close" } else { "run" };
            return Err(RunError::refused(
                migration.id.as_str(),
                format!(
                    "migration {other} {verb} table {}, and is not finished",
                    ident(&write_log.table)
                ),
                format!(
                    "finish it with `dotfill {end} {other} --db FILE`, or undo it with `dotfill rollback {other} --db FILE`"
                ),
            ));
        }
    }
    Ok(())
}

/// Refuses to continue if writes of the application may have gone unnoticed, or rows have got other numbers.
pub(crate) fn check_intact(
    conn: &Connection,
    migration: &Migration,
    ledger: &Ledger,
) -> Result<()> {
    let id = migration.id.as_str();
    for write_log in &ledger.write_logs {
        if !write_log.is_intact(conn)? {
            return Err(RunError::refused(
                id,
                format!(
                    "table {} was dropped, renamed or rebuilt, or dotfill's triggers on it were removed, so the \
                     application's writes since then are unknown",
                    ident(&write_log.table)
                ),
                format!(
                    "`dotfill rollback {id} --db FILE` restores what it can, then run the file again; `dotfill forget {id} --db FILE` keeps the rows as they are"
                ),
            ));
        }
    }
    let driver = ledger.current.as_ref().and_then(|current| current.driver.as_deref());
    for marks in RowStates::all(conn, ledger)? {
        let is_used = driver == Some(&marks.table.name)
            || marks.write_log.last_notes(conn)?.0 > 0
            || marks.any(conn, "1")?;
        if is_used && ledger.was_renumbered(conn, &marks.table)? {
            let table = marks.table.sql();
            return Err(lost(
                id,
                &format!(
                    "a VACUUM or a restored dump may have renumbered the rows of {table}, which it walks by rowid"
                ),
            ));
        }
    }
    Ok(())
}

/// The error for a file whose records are damaged.
pub fn lost(id: &str, what: &str) -> RunError {
    let remedy = format!(
        "restore a backup, or end it with `dotfill forget {id} --db FILE`, which keeps the rows as they are"
    );
    RunError::refused(id, format!("it can neither continue nor be rolled back: {what}"), remedy)
}
