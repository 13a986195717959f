//! What happens in the transaction in which a way back takes effect, besides its own statements.

use std::collections::BTreeMap;

use rusqlite::Connection;

use super::follow::Stop;
use super::keep::counters;
use super::{Gate, Names, Rollback, blocked, is_way_back, kept_of, patch, schema};
use crate::db::quote::{ident, shown};
use crate::db::{self, DbError, Doing, Sql};
use crate::job::diagnosis::{OR_LOSE_WRITES, Remedy};
use crate::job::error::{Result, RunError};
use crate::job::state::{self, ChangeRow, MigrationRow, Phase};
use crate::job::track;
use crate::migration::Migration;
use crate::migration::script::MARKER;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::way_back::Kept;
use crate::text::message::table_row;

const WHAT: &str = "switch back";

/// The rows that an error names.
const EXAMPLES: usize = 3;

/// Fails if the application has made a write that has no old form, unless that may be lost.
pub(super) fn check_stops(
    conn: &Connection,
    id: &str,
    names: Names,
    rollback: &Rollback,
) -> Result<()> {
    let Some(rows) = stopping_rows(conn, names, Stop::Cell)?.filter(|_| !rollback.accepts_loss)
    else {
        return Ok(());
    };
    let remedy = if rollback.down.is_some() {
        Remedy::Text(format!("have the down file carry such writes over, {OR_LOSE_WRITES}"))
    } else {
        Remedy::DownFile { offer: None }
    };
    Err(blocked(id, rows, remedy))
}

/// Names the first of the noted rows from `least` on, for an error.
pub(super) fn stopping_rows(
    conn: &Connection,
    names: Names,
    least: Stop,
) -> Result<Option<String>, DbError> {
    let stops = names.work("stops");
    let sql =
        format!("SELECT table_name, key, reason FROM {stops} WHERE kind >= ?1 LIMIT {EXAMPLES}");
    let rows = conn.all(WHAT, &sql, [least as u8], |row| {
        let (table, key, why) = <(String, String, String)>::try_from(row)?;
        Ok(format!("{}: {why}", table_row(&ident(&table), &key)))
    })?;
    Ok((!rows.is_empty())
        .then(|| format!("{}; --left FILE lists all rows", shown(&rows.join("; ")))))
}

/// The id and the ledger of the file that `migration` takes back, and that rollback. `None` unless
/// it is a way back.
pub(super) fn find_rollback(
    conn: &Connection,
    migration: &Migration,
) -> Result<Option<(String, Ledger, Rollback)>> {
    if !is_way_back(&migration.text) {
        return Ok(None);
    }
    let is_own = |one: &&Rollback| {
        !one.has_switched
            && migration.text.strip_prefix(MARKER) == Some(one.sql.replace("\r\n", "\n").as_str())
    };
    for (id, ledger) in Ledger::unpacked(conn)? {
        let rollback =
            ledger.undo.way_back.iter().flat_map(|kept| &kept.rollback).find(is_own).cloned();
        if let Some(rollback) = rollback {
            return Ok(Some((id, ledger, rollback)));
        }
    }
    let id = migration.id.as_str();
    Err(RunError::refused(
        id,
        "it belongs to a rollback that was given up",
        format!("`dotfill rollback {id} --db FILE` removes it"),
    ))
}

/// Fails unless the schema is the one for which `rollback` was prepared.
pub(super) fn check_schema(
    conn: &Connection,
    id: &str,
    names: Names,
    rollback: &Rollback,
) -> Result<()> {
    if schema::digest(conn, names)? == rollback.schema {
        return Ok(());
    }
    Err(blocked(id, "the schema has changed meanwhile", "repeat the command"))
}

/// The file that a migration takes back, during that migration's switch.
pub(crate) struct SwitchBack {
    id: String,
    ledger: Ledger,
    /// `sqlite_sequence` as the switch has found it.
    counters: BTreeMap<String, i64>,
}

impl SwitchBack {
    /// Called before the first statement. `None` unless `migration` is a way back.
    pub fn begin(conn: &Connection, migration: &Migration) -> Result<Option<Self>> {
        let Some((id, ledger, rollback)) = find_rollback(conn, migration)? else { return Ok(None) };
        let names = Names(ledger.n);
        check_schema(conn, &id, names, &rollback)?;
        super::down::intact_logs(conn, &id, &ledger)?;
        check_stops(conn, &id, names, &rollback)?;
        if patch::has_mismatch(conn, names, kept_of(&ledger))? {
            let problem = "a row that was written meanwhile does not fit its former table";
            return Err(blocked(&id, problem, "repeat the command"));
        }
        track::drop_all(conn, &names.trigger(""))?;
        ledger.drop_anchors(conn)?;
        super::statistics::undo_analysis(conn, names)?;
        rollback.patched.iter().try_for_each(|one| patch::set_indexes_aside(conn, one))?;
        Ok(Some(Self { id, ledger, counters: counters(conn)? }))
    }

    /// Called after the last statement: restores what SQL cannot, and records that the file is rolled back.
    pub fn finish(mut self, conn: &Connection, gate: &mut Gate<'_>) -> Result<()> {
        let (id, kept) = (self.id.as_str(), kept_of(&self.ledger));
        kept.rollback.iter().try_for_each(|one| super::redefine::apply(conn, &one.redefined))?;
        let mut patched = kept.rollback.iter().flat_map(|one| &one.patched);
        patched.try_for_each(|one| patch::hand_over(conn, one))?;
        gate.check_result(conn)?;
        if let Some(rollback) = &kept.rollback {
            super::rowids::tell_earlier_files(conn, &self.ledger, &rollback.returned)?;
        }
        self.restore_counters(conn, kept)?;
        restore_statistics(conn, kept)?;
        kept.header
            .iter()
            .try_for_each(|(field, value)| conn.pragma_update(None, field, value))
            .doing(WHAT)?;
        ChangeRow::of(conn, id)?.iter().try_for_each(|change| change.remove(conn))?;
        MigrationRow::set_phase(conn, id, Phase::RolledBack, None)?;
        crate::statement::history::roll_back(conn, id)?;
        state::event(
            conn,
            id,
            "rolled-back",
            "the former tables are back, with the writes since the switch",
        )?;
        self.ledger
            .undo
            .way_back
            .iter_mut()
            .flat_map(|kept| &mut kept.rollback)
            .for_each(|one| one.has_switched = true);
        Ok(self.ledger.save(conn)?)
    }

    /// Gives each `AUTOINCREMENT` counter its former value, or the one to which the application has raised it since.
    fn restore_counters(&self, conn: &Connection, kept: &Kept) -> Result<(), DbError> {
        let (before, after, now) = (&kept.counters_before, &kept.counters_after, counters(conn)?);
        let rebuilt = kept.rollback.as_ref().map(|one| &one.rebuilt);
        for name in now.keys().chain(before.keys().filter(|name| !now.contains_key(*name))) {
            let heir = rebuilt.and_then(|all| all.get(name));
            if heir.is_none()
                && before.get(name) == after.get(name)
                && now.get(name) == self.counters.get(name)
            {
                continue;
            }
            let heir = heir.map_or(Some(name), Option::as_ref);
            let raised = heir.and_then(|heir| {
                self.counters.get(heir).filter(|value| after.get(heir) != Some(*value))
            });
            // A heir without a counter has given out the ids that the table has now.
            let highest = now
                .get(name)
                .filter(|value| **value > 0 && heir.is_none_or(|heir| !after.contains_key(heir)));
            conn.run(WHAT, "DELETE FROM main.sqlite_sequence WHERE name = ?1", [name])?;
            if let Some(value) = [before.get(name), raised, highest].into_iter().flatten().max() {
                conn.run(WHAT, "INSERT INTO main.sqlite_sequence VALUES (?1, ?2)", (name, value))?;
            }
        }
        Ok(())
    }
}

/// Restores the rows of `sqlite_stat1` that went with a table or an index.
fn restore_statistics(conn: &Connection, kept: &Kept) -> Result<(), DbError> {
    if db::has_table(conn, "sqlite_stat1")? {
        let sql = "INSERT INTO main.sqlite_stat1 SELECT ?1, ?2, ?3 WHERE NOT EXISTS (SELECT 1 FROM main.sqlite_stat1 WHERE tbl = ?1 AND idx IS ?2)";
        kept.statistics.iter().try_for_each(|(table, index, stat)| {
            conn.run(WHAT, sql, (table, index, stat)).map(drop)
        })?;
    }
    Ok(())
}
