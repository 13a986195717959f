//! Rolls back the open cut-overs of releases 2026-12.3 to 2027-01.5.
//!
//! Their switch has left the former rows of each table in a twin, and fingerprints of the rows that it has stored. This module
//! turns the difference into ordinary undo records, which the rollback replays as it does for any file. No trigger has
//! recorded the application's writes since, so the rollback is refused wherever those leave [`doubts`].

mod cells;
mod doubts;
mod inserted;
mod passes;

use rusqlite::Connection;

use self::cells::Updates;
pub(crate) use self::cells::is_unwritten;
pub(crate) use self::doubts::check_rows_are_known;
pub(crate) use self::inserted::list_inserted;
use super::state::{Pass, Undo};
use crate::analyse::rehearse::Step;
use crate::db::quote::ident;
use crate::db::{self, DbError, KeyKind, Position, Table};
use crate::job::btree::schema::Object;
use crate::job::diagnosis::Class;
use crate::job::error::Result;
use crate::job::state::Phase;
use crate::job::state::proof::Proof;
use crate::runner::Runner;
use crate::statement::ledger::way::Cause;
use crate::statement::ledger::{Ledger, Stage};

const WHAT: &str = "read the former rows of a cut-over";

fn passes_of(ledger: &Ledger) -> &[Pass] {
    ledger.cutover().and_then(|state| state.undo.as_ref()).map_or(&[], |undo| &undo.passes)
}

/// Makes a cut-over reversible if an earlier release has begun it for a file that stays open, and so has promised a
/// rollback after the switch. Returns whether it has.
pub(crate) fn keep_way_back(runner: &mut Runner<'_, '_>, steps: &[Step]) -> Result<bool> {
    let (ledger, sql) = (&runner.ledger, &runner.job.options.sql);
    // Batches take over from the copy of a purge. They spare the rows that it has promised to spare, and have an undo log.
    let continues_in_place =
        ledger.cause() == Some(Cause::Writes) && !sql.is_atomic() && !sql.prepare;
    let is_promised = matches!(ledger.stage(), Stage::CuttingOver(state) if state.has_fingerprints)
        && !continues_in_place
        && ledger.can_roll_back()
        && !ledger.will_close(runner.job.options)
        && !ledger.settings.is_reversible;
    if !is_promised {
        return Ok(false);
    }
    let mut reversible = ledger.clone();
    reversible.settings.is_reversible = true;
    let (conn, migration) = (runner.job.conn(), runner.job.migration);
    match crate::reversible::check_reversible(conn, migration, &reversible, steps) {
        Err(error) if error.class() == Some(Class::Migration) => return Ok(false),
        checked => checked?,
    }
    runner.transact(|_, ledger| {
        ledger.settings.is_reversible = true;
        Ok(())
    })?;
    Ok(true)
}

/// Moves the former rows into the undo log before more statements run. A doubt then prevents the rollback permanently.
pub(crate) fn preserve_former_rows(runner: &mut Runner<'_, '_>) -> Result<()> {
    if passes_of(&runner.ledger).is_empty() {
        return Ok(());
    }
    check_usable(runner.job.conn(), runner.job.id(), &runner.ledger)?;
    if let Some(doubt) = doubts::find(runner.job.conn(), &runner.ledger)? {
        runner.transact(|_, ledger| {
            ledger.undo.doubtful_table.get_or_insert(doubt.table);
            Ok(())
        })?;
    }
    complete_log(runner)
}

/// Appends the undo records of the former rows to the log, one in each transaction.
pub(crate) fn complete_log(runner: &mut Runner<'_, '_>) -> Result<()> {
    let id = runner.job.id();
    while let Some(mut undo) = runner.ledger.cutover().and_then(|state| state.undo.clone()) {
        runner.job.turn()?;
        let record = read_next_record(runner.job.conn(), id, &runner.ledger, &mut undo)?;
        let done = runner.transact(|conn, ledger| {
            if let Some((position, data)) = &record {
                ledger.append(conn, (*position, false), "rows", data)?;
            }
            save_progress(conn, id, ledger, undo)
        })?;
        runner.job.pace.after_commit(done, None);
    }
    Ok(())
}

/// Returns the next record with the position of its statement, unless those rows are unchanged, and advances `undo`.
fn read_next_record(
    conn: &Connection,
    id: &str,
    ledger: &Ledger,
    undo: &mut Undo,
) -> Result<Option<(usize, Vec<u8>)>> {
    let Some(pass) = undo.passes.first() else { return Ok(None) };
    check_usable(conn, id, ledger)?;
    let after = undo.checkpoint.take().as_deref().and_then(Position::from_text);
    let Some((rows, through)) = pass.next_rows(conn, after)? else {
        undo.passes.remove(0);
        return Ok(None);
    };
    let updates = Updates::to_undo(conn, id, ledger, &pass.shape.table)?;
    let block = pass.to_block(conn, rows, &updates)?;
    // A `VACUUM` may have run since the first check.
    check_usable(conn, id, ledger)?;
    undo.checkpoint = Some(through.to_text());
    Ok(if block.entries.is_empty() { None } else { Some((pass.position, block.encode(true)?)) })
}

fn save_progress(conn: &Connection, id: &str, ledger: &mut Ledger, undo: Undo) -> Result<()> {
    let is_complete = undo.passes.is_empty();
    if is_complete {
        for (position, inverse) in &undo.created {
            let data = serde_json::to_vec(inverse).unwrap_or_default();
            ledger.append(conn, (*position, false), "schema", &data)?;
        }
        if Phase::of(conn, id)? == Some(Phase::Following) {
            let digest = ledger.summarise_log(conn)?.0;
            Proof { digest, ..Proof::read(conn, id)? }.save(conn, id, Phase::Following)?;
        }
    }
    ledger.verified = ledger.last_record(conn)?;
    if let Some(state) = ledger.cutover_mut() {
        state.undo = (!is_complete).then_some(undo);
    }
    Ok(())
}

/// Why the former rows can no longer be restored, whatever the application has written.
pub(crate) fn rollback_obstacle(
    conn: &Connection,
    ledger: &Ledger,
) -> Result<Option<String>, DbError> {
    if let Some(table) = &ledger.undo.doubtful_table {
        return Ok(Some(format!(
            "it has run more statements since its switch, and the rows of {} can no longer be matched with the former ones",
            ident(table)
        )));
    }
    passes_of(ledger).iter().find_map(|pass| why_lost(conn, ledger, pass).transpose()).transpose()
}

fn check_usable(conn: &Connection, id: &str, ledger: &Ledger) -> Result<()> {
    for pass in passes_of(ledger) {
        if let Some(why) = why_lost(conn, ledger, pass)? {
            let remedy = format!(
                "restore a backup, or end it with `dotfill forget {id} --db FILE`, which keeps the rows as they are"
            );
            return Err(Class::Refused.no_rollback(id, &why, remedy));
        }
    }
    Ok(())
}

/// Why the former rows of a pass cannot be matched with those of its table.
fn why_lost(conn: &Connection, ledger: &Ledger, pass: &Pass) -> Result<Option<String>, DbError> {
    for table in pass.former.iter().chain([&pass.fingerprints]) {
        if !db::has_table(conn, table)? {
            return Ok(Some(format!("table {table} was dropped")));
        }
    }
    let (shape, name) = (&pass.shape, ident(&pass.shape.table));
    let has_columns = |table: &Table| {
        shape.guards.iter().chain(&shape.columns).all(|column| table.column(column).is_some())
    };
    let Some(table) = Table::read_to_index(conn, &shape.table).ok().filter(has_columns) else {
        return Ok(Some(format!("table {name}, or a column of it, was dropped or renamed")));
    };
    Ok(is_renumbered(conn, ledger, pass, &table)?.then(|| {
        format!("a rebuild, a VACUUM or a restored dump may have renumbered the rows of {name}")
    }))
}

/// Whether the `table` of a pass, or its former rows, may have got other rowids.
fn is_renumbered(
    conn: &Connection,
    ledger: &Ledger,
    pass: &Pass,
    table: &Table,
) -> Result<bool, DbError> {
    if table.key_kind != KeyKind::Rowid {
        return Ok(false);
    }
    // The shape names the key that the table had at the switch. Another key may have been added after a `VACUUM`.
    let has_index = ledger.keeps_rowids(conn, &table.name)? || pass.shape.has_key_of(table);
    let is_rebuilt = pass.renumbering.is_none() && ledger.was_rebuilt(conn, &table.name)?;
    if is_rebuilt || ledger.were_rowids_renumbered(conn, has_index)? {
        return Ok(true);
    }
    let Some(former) = &pass.former else { return Ok(false) };
    ledger.were_rowids_renumbered(conn, Object::of_table(conn, former)?.len() > 1)
}
