//! Undoes renamed and added columns of large replicated tables by an online alter.

use std::path::Path;
use std::time::Duration;

use rusqlite::Connection;

use super::{Replay, last_record};
use crate::alter::{self, Altered, Assumption, Change, ChangeKind, LockedStep};
use crate::cutover::IndexSteps;
use crate::db::crdt::crsqlite::{CrTable, follow, misfit};
use crate::db::crdt::environment;
use crate::db::quote::ident;
use crate::db::{DbError, Table};
use crate::job::Job;
use crate::job::diagnosis::{Class, Kind};
use crate::job::error::Result;
use crate::locked;
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl, ParsedSql};
use crate::runner::log::schema_undo::Inverse;
use crate::runner::{Runner, replicated};
use crate::statement::analyse::rehearse::statements;
use crate::statement::ledger::Ledger;

/// How often the copies begin again because the application has written a column and reset it.
const ATTEMPTS_MAX: usize = 3;

/// An inverse with the id of its record.
type Undo = (i64, Inverse);

/// How long `undos` would hold the write lock because of replicated tables, roughly.
fn estimate(conn: &Connection, undos: &[Undo]) -> Result<Duration, DbError> {
    let mut needed = Duration::ZERO;
    for ddl in undos.iter().filter_map(|(_, inverse)| replicated::removal(inverse)) {
        let table = ddl.changed_table().unwrap_or_default();
        let is_key =
            matches!(&ddl, Ddl::RenameColumn { from, .. } if follow::is_key(conn, table, from)?);
        if !is_key && CrTable::exists(conn, table)? {
            needed += replicated::time_to_visit(conn, table)?;
        }
    }
    Ok(needed)
}

/// Warns of a lock for the time `needed`, or refuses it if it far exceeds the user's `--max-lock`.
fn allow_lock(job: &Job<'_>, needed: Duration, why: &str) -> Result<()> {
    let limit = job.options.sql.effective_max_lock();
    let cause =
        format!("the rollback alters a replicated table while other writers wait, because {why}");
    if job.options.sql.binds_every_lock() && needed > limit.saturating_mul(4) {
        let remedy = format!("allow the pause with --max-lock {}", locked::sufficient(needed));
        let blocked = Class::Blocked.diagnose(format!("migration {}", job.id()), cause, remedy);
        return Err(blocked.of_kind(Kind::Lock).into());
    }
    if needed > limit {
        job.monitor.warn(&format!("{cause}; that takes up to about {} ms", needed.as_millis()));
    }
    Ok(())
}

/// The statements of `inverse` that shape tables; `None` if it cannot be part of an online alter.
fn list_statements(conn: &Connection, inverse: &Inverse) -> Option<Vec<(Ddl, String)>> {
    let sql = match inverse {
        Inverse::Impossible(_) => String::new(),
        Inverse::Execute(statements) => statements.join("\n;\n"),
        Inverse::Drop { kind, name } => format!("DROP {kind} IF EXISTS {}", ident(name)),
        Inverse::DropColumn { table, column } => {
            format!("ALTER TABLE {} DROP COLUMN {}", ident(table), ident(column))
        }
    };
    let mut all = Vec::new();
    for statement in statements(&Migration::parse(&sql, Path::new("undo.sql")).ok()?) {
        let Action::Schema(ddl) = &statement.action else { continue };
        let is_possible = match ddl {
            Ddl::Create { kind, .. } | Ddl::Drop { kind, .. } => kind != "table",
            Ddl::DropColumn { table, .. } | Ddl::RenameColumn { table, .. } => {
                CrTable::exists(conn, table).ok()? && Table::read(conn, table).is_ok()
            }
            _ => false,
        };
        is_possible.then(|| all.push((ddl.clone(), statement.text.to_string())))?;
    }
    Some(all)
}

/// The changes of the schema at the end of the log, the latest first.
fn list_last_undos(conn: &Connection, ledger: &Ledger) -> Result<Vec<Undo>, DbError> {
    let last = last_record(conn, ledger)?.map_or(0, |record| record.id);
    let all = Inverse::all(conn, ledger)?.into_iter().zip((1..=last).rev());
    Ok(all.map_while(|(undo, id)| (undo.0 == id).then_some(undo)).collect())
}

/// One online alter.
#[derive(Default)]
struct Planned {
    changes: Vec<Change>,
    assumptions: Vec<Assumption>,
    /// Whether the locked step fails, before it goes through any table.
    is_blocked: bool,
}

impl Replay<'_> {
    /// Whether a log that must be undone at one moment needs the lock for that. One online alter can
    /// undo a log that has only `undos`.
    pub(super) fn needs_one_lock(
        &mut self,
        runner: &mut Runner<'_, '_>,
        undos: &[Undo],
    ) -> Result<bool> {
        let conn = runner.job.conn();
        let needed = estimate(conn, undos)?;
        if !alter::is_long(needed, runner.job.options) {
            return Ok(true);
        }
        let is_one_alter = self.moved.is_empty()
            && list_last_undos(conn, &runner.ledger)?.last().is_some_and(|(id, _)| *id == 1)
            && undos.iter().all(|(_, inverse)| list_statements(conn, inverse).is_some());
        if is_one_alter {
            return Ok(self.plan_alter(runner, undos)?.is_blocked);
        }
        allow_lock(runner.job, needed, "the file has replaced a table or a column").map(|()| true)
    }

    /// Undoes changes of the schema at the end of the log; all together, unless only some of them
    /// can be part of an online alter.
    pub(super) fn undo_last_changes(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        // Kept records get the ids of those that are undone.
        self.written.clear();
        let conn = runner.job.conn();
        let mut undos = list_last_undos(conn, &runner.ledger)?;
        let mut first_id = 0;
        if alter::is_long(estimate(conn, &undos)?, runner.job.options) {
            let fits = |(_, inverse): &Undo| list_statements(conn, inverse).is_some();
            let count = undos.iter().take_while(|undo| fits(undo) == fits(&undos[0])).count();
            let can_be_online = fits(&undos[0]);
            undos.truncate(count);
            first_id = undos[count - 1].0;
            if can_be_online && self.undo_online(runner, &undos, first_id)? {
                return Ok(self.restorer.read_schema_again(runner.job.conn())?);
            }
        }
        alter::clean_up(runner)?;
        runner.job.turn()?;
        let done = runner.transact(|conn, ledger| self.undo_schema(conn, ledger, first_id))?;
        runner.job.pace.after_transaction(done, 0);
        Ok(self.restorer.read_schema_again(runner.job.conn())?)
    }

    /// Returns false if `undos` are to run under the lock.
    fn undo_online(
        &mut self,
        runner: &mut Runner<'_, '_>,
        undos: &[Undo],
        first_id: i64,
    ) -> Result<bool> {
        let mut why = "the application keeps writing a column that it drops".to_owned();
        let mut needed = Duration::ZERO;
        for _ in 0..ATTEMPTS_MAX {
            let planned = self.plan_alter(runner, undos)?;
            let mut effective = undos.to_vec();
            effective.retain(|(id, _)| !self.written.contains(id));
            needed = estimate(runner.job.conn(), &effective)?;
            if planned.is_blocked || !alter::is_long(needed, runner.job.options) {
                return Ok(false);
            }
            let locked = UndoInSwitch { replay: self, first_id };
            match alter::run(runner, &planned.changes, &planned.assumptions, &locked) {
                Ok(Altered::Done) => return Ok(true),
                Ok(Altered::NeedsNoCopy) => return Ok(false),
                Ok(Altered::Contradicted) => {}
                Ok(Altered::NeedsLock(reason)) => {
                    why = reason;
                    break;
                }
                Err(error) if error.is_blocked() => return alter::clean_up(runner).and(Err(error)),
                Err(error) => return Err(error),
            }
        }
        allow_lock(runner.job, needed, &why).map(|()| false)
    }

    /// Also notes the columns that stay because the application has written them.
    fn plan_alter(&mut self, runner: &mut Runner<'_, '_>, undos: &[Undo]) -> Result<Planned> {
        let file = statements(runner.job.migration);
        let environment = environment(runner.job.conn())?;
        let is_blocked =
            environment.corrosion || misfit(runner.job.conn(), &environment)?.is_some();
        let mut planned = Planned { is_blocked, ..Planned::default() };
        for (id, inverse) in undos {
            let record = runner.ledger.record(runner.job.conn(), *id)?;
            let statement = record.and_then(|one| file.get(usize::try_from(one.position).ok()?));
            let line = statement.map_or(1, |one| one.line);
            for (ddl, sql) in list_statements(runner.job.conn(), inverse).unwrap_or_default() {
                if self.takes_effect(runner.job, &mut planned, *id, &ddl)? {
                    let kind = ChangeKind::Schema { ddl, sql };
                    planned.changes.push(Change { kind, position: file.len(), line });
                }
            }
        }
        leave_out_other_indexes(&mut planned.changes);
        Ok(planned)
    }

    /// Whether `ddl` of record `id` changes anything. Makes the checks that need the table's rows.
    fn takes_effect(
        &mut self,
        job: &mut Job<'_>,
        planned: &mut Planned,
        id: i64,
        ddl: &Ddl,
    ) -> Result<bool> {
        let mut present = ddl.clone();
        if let Ddl::DropColumn { table, column } | Ddl::RenameColumn { table, from: column, .. } =
            &mut present
        {
            *column = alter::original_name(&planned.changes, table, column);
            planned.is_blocked |= replicated::why_needed(job.conn(), &present, false)?.is_some();
        }
        let Ddl::DropColumn { table, column } = present else { return Ok(true) };
        let table = Table::read(job.conn(), &table)?;
        if table.column(&column).is_none() {
            return Ok(false);
        }
        let assumption = Assumption::unwritten(table, column);
        if self.written.contains(&id) || !assumption.holds(job)? {
            self.written.insert(id);
            planned.is_blocked |= self.replacements.contains(&id);
            return Ok(false);
        }
        planned.assumptions.push(assumption);
        Ok(true)
    }
}

/// An inverse creates its index itself, so only a table that is copied can get that beforehand.
fn leave_out_other_indexes(changes: &mut Vec<Change>) {
    let drops = changes.iter().filter_map(|change| match change.ddl()? {
        Ddl::DropColumn { table, .. } => Some(table.to_ascii_lowercase()),
        _ => None,
    });
    let copied: Vec<String> = drops.collect();
    changes.retain(|change| match &change.kind {
        ChangeKind::Schema { ddl: Ddl::Create { kind, .. }, sql } if kind == "index" => {
            let table = ParsedSql::new(sql.clone()).owning_table().unwrap_or_default();
            copied.contains(&table.to_ascii_lowercase())
        }
        _ => true,
    });
}

struct UndoInSwitch<'u> {
    replay: &'u Replay<'u>,
    first_id: i64,
}

impl LockedStep for UndoInSwitch<'_> {
    fn apply(&self, conn: &Connection, ledger: &mut Ledger, _: IndexSteps<'_>) -> Result<()> {
        self.replay.undo_schema(conn, ledger, self.first_id)
    }
}
