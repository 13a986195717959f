//! Undoes renamed and added columns, dropped indexes and the creation of large replicated tables
//! by an online alter.

use std::path::Path;
use std::time::Duration;

use rusqlite::Connection;

use super::whole::is_large;
use super::{Replay, last_record};
use crate::alter::{self, Altered, Assumption, Change, ChangeKind, LockedStep};
use crate::analyse::rehearse::statements;
use crate::cutover::Prepared;
use crate::db::crdt::crsqlite::{CrTable, follow, misfit};
use crate::db::crdt::environment;
use crate::db::quote::ident;
use crate::db::{self, DbError, Table};
use crate::job::Job;
use crate::job::diagnosis::{Class, Kind};
use crate::job::error::Result;
use crate::job::trial::with_margin;
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl, ParsedSql};
use crate::rollback::long_drop::{drop_within_limit, estimate_drop};
use crate::runner::log::schema_undo::Inverse;
use crate::runner::{Runner, replicated};
use crate::statement::ledger::Ledger;
use crate::text::name::SqlName;

/// How often the copies begin again because the application has written a column and reset it.
const ATTEMPTS_MAX: usize = 3;

/// A rough upper bound on what `CREATE INDEX` needs for each row.
const MICROSECONDS_PER_ENTRY: u64 = 2;

/// An inverse with the id of its record.
pub(super) type Undo = (i64, Inverse);

/// How long `undos` would hold the write lock because of replicated tables, roughly.
fn estimate(conn: &Connection, undos: &[Undo]) -> Result<Duration, DbError> {
    let mut needed = Duration::ZERO;
    for ddl in undos.iter().filter_map(|(_, inverse)| replicated::removal(inverse)) {
        let table = ddl.changed_table().map_or("", SqlName::as_str);
        let is_key =
            matches!(&ddl, Ddl::RenameColumn { from, .. } if follow::is_key(conn, table, from)?);
        if !is_key && CrTable::exists(conn, table)? {
            needed += replicated::time_to_visit(conn, table)?;
        }
    }
    for table in undos.iter().filter_map(|(_, inverse)| dropped_replica(conn, inverse)) {
        needed += replicated::time_to_visit(conn, table)?;
    }
    for (ddl, sql) in undos.iter().filter_map(|(_, one)| list_statements(conn, one)).flatten() {
        if matches!(ddl, Ddl::Create { kind, .. } if kind == "index")
            && let Some(table) = ParsedSql::new(sql).owning_table()
            && CrTable::exists(conn, &table)?
            && let Ok(table) = Table::read_to_index(conn, &table)
        {
            needed += Duration::from_micros(table.count_rows(conn)? * MICROSECONDS_PER_ENTRY);
        }
    }
    Ok(needed)
}

/// The replicated table that `inverse` drops, which it does only if that is empty. Its deleted rows
/// still have keys and clock rows.
fn dropped_replica<'i>(conn: &Connection, inverse: &'i Inverse) -> Option<&'i str> {
    let Inverse::Drop { kind, name } = inverse else { return None };
    let is_replicated = kind == "table" && CrTable::exists(conn, name).ok()?;
    (is_replicated && Table::read(conn, name).ok()?.count_rows_up_to(conn, 1).ok()? == 0)
        .then_some(name)
}

/// Warns of a lock for the time `needed`, or refuses it if it far exceeds the user's `--max-lock`.
fn allow_lock(job: &Job<'_>, needed: Duration, why: &str) -> Result<()> {
    let limit = job.options.sql.effective_max_lock();
    let cause =
        format!("the rollback alters a replicated table while other writers wait, because {why}");
    if job.options.sql.binds_every_lock() && needed > limit.saturating_mul(4) {
        let remedy = format!("allow the pause with --max-lock {}", with_margin(needed));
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
        _ if dropped_replica(conn, inverse).is_some() => return Some(Vec::new()),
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

/// Some statements, and how long they hold the lock.
type Drops = (Vec<(Ddl, String)>, Duration);

/// The statements of `undos` that drop a column of a large table which is not replicated; `None` if there is none.
fn list_plain_drops(conn: &Connection, undos: &[Undo]) -> Result<Option<Drops>, DbError> {
    let (mut drops, mut needed) = (Vec::new(), estimate(conn, undos)?);
    for (_, inverse) in undos {
        if let Inverse::DropColumn { table, column } = inverse
            && is_large(conn, table)?
            && !CrTable::exists(conn, table)?
        {
            needed += estimate_drop(conn, table, 1)?;
            let sql = format!("ALTER TABLE {} DROP COLUMN {}", ident(table), ident(column));
            drops.push((
                Ddl::DropColumn { table: table.clone(), column: column.clone().into() },
                sql,
            ));
        }
    }
    Ok((!drops.is_empty()).then_some((drops, needed)))
}

/// The changes of the schema at the end of the log, the latest first.
pub(super) fn list_last_undos(conn: &Connection, ledger: &Ledger) -> Result<Vec<Undo>, DbError> {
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
        let is_one_alter =
            list_last_undos(conn, &runner.ledger)?.last().is_some_and(|(id, _)| *id == 1)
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
        let undo =
            |conn: &Connection, ledger: &Ledger| self.undo_schema(conn, ledger, first_id, None);
        if let Some((drops, needed)) = list_plain_drops(runner.job.conn(), &undos)? {
            drop_within_limit(runner, drops, needed, &mut |runner, timer| {
                runner
                    .commit(None, |conn, ledger| timer.run_uncancelled(conn, || undo(conn, ledger)))
            })?;
        } else {
            runner.commit(None, |conn, ledger| undo(conn, ledger))?;
        }
        Ok(self.restorer.read_schema_again(runner.job.conn())?)
    }

    /// Returns false if `undos` are to run under the lock.
    fn undo_online(
        &mut self,
        runner: &mut Runner<'_, '_>,
        undos: &[Undo],
        first_id: i64,
    ) -> Result<bool> {
        let mut why = "the application keeps writing a column or a table that it drops".to_owned();
        let mut needed = Duration::ZERO;
        for _ in 0..ATTEMPTS_MAX {
            let planned = self.plan_alter(runner, undos)?;
            let mut effective = undos.to_vec();
            effective.retain(|(id, _)| !self.written.contains(id));
            needed = estimate(runner.job.conn(), &effective)?;
            if planned.is_blocked || !alter::is_long(needed, runner.job.options) {
                return Ok(false);
            }
            let locked = UndoInSwitch { replay: self, changes: &planned.changes, first_id };
            match alter::run(runner, &planned.changes, &planned.assumptions, &locked) {
                Ok(Altered::Done) => return Ok(true),
                Ok(Altered::NeedsNoCopy) => return Ok(false),
                Ok(Altered::Contradicted) => {}
                Ok(Altered::NeedsLock(reason)) => {
                    why = reason;
                    break;
                }
                // A row no longer fits an index.
                Err(error) if error.is_of_statement() => {
                    return alter::clean_up(runner).and(Err(self.blocked(&error.to_string())));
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
        let is_blocked = undos.iter().any(|(_, inverse)| {
            replicated::removal(inverse).is_some()
                || dropped_replica(runner.job.conn(), inverse).is_some()
        }) && (environment.corrosion
            || misfit(runner.job.conn(), &environment)?.is_some());
        let mut planned = Planned { is_blocked, ..Planned::default() };
        for (id, inverse) in undos {
            let record = runner.ledger.record(runner.job.conn(), *id)?;
            let statement = record.and_then(|one| file.get(usize::try_from(one.position).ok()?));
            let line = statement.map_or(1, |one| one.line);
            if let Some(table) = dropped_replica(runner.job.conn(), inverse) {
                let kind = ChangeKind::AsTable(table.to_owned());
                planned.changes.push(Change { kind, position: file.len(), line });
                planned.assumptions.push(Assumption::empty(Table::read(runner.job.conn(), table)?));
            }
            for (ddl, sql) in list_statements(runner.job.conn(), inverse).unwrap_or_default() {
                if self.takes_effect(runner.job, &mut planned, *id, &ddl)? {
                    let kind = ChangeKind::Schema { ddl, sql };
                    planned.changes.push(Change { kind, position: file.len(), line });
                }
            }
        }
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
        // The locked step skips what the application has created again, or fails at once.
        if let Ddl::Create { kind, name } = ddl
            && kind == "index"
        {
            let is_dropped =
                planned.changes.iter().filter_map(Change::ddl).any(
                    |earlier| matches!(earlier, Ddl::Drop { name: other, .. } if other == name),
                );
            return Ok(is_dropped || db::definition(job.conn(), kind, name)?.is_none());
        }
        let mut present = ddl.clone();
        if let Ddl::DropColumn { table, column } | Ddl::RenameColumn { table, from: column, .. } =
            &mut present
        {
            *column = alter::original_name(&planned.changes, table, column).into();
            planned.is_blocked |= replicated::why_needed(job.conn(), &present, false)?.is_some();
        }
        let Ddl::DropColumn { table, column } = present else { return Ok(true) };
        let table = Table::read(job.conn(), &table)?;
        if table.column(&column).is_none() {
            return Ok(false);
        }
        let assumption = Assumption::unwritten(table, column.into());
        if self.written.contains(&id) || !assumption.holds(job)? {
            self.written.insert(id);
            planned.is_blocked |= self.replacements.contains(&id);
            return Ok(false);
        }
        planned.assumptions.push(assumption);
        Ok(true)
    }
}

struct UndoInSwitch<'u> {
    replay: &'u Replay<'u>,
    changes: &'u [Change],
    first_id: i64,
}

impl LockedStep for UndoInSwitch<'_> {
    fn apply(
        &self,
        conn: &Connection,
        ledger: &mut Ledger,
        prepared: &mut dyn Prepared,
    ) -> Result<()> {
        self.replay.undo_schema(conn, ledger, self.first_id, Some(prepared))?;
        // The switch has taken the clock rows of these tables, so none of them may stay.
        for change in self.changes {
            if let ChangeKind::AsTable(table) = &change.kind
                && CrTable::exists(conn, table)?
            {
                return Err(self
                    .replay
                    .blocked(&format!("table {} cannot be dropped", ident(table))));
            }
        }
        Ok(())
    }
}
