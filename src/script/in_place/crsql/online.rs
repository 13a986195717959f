//! Decides whether a unit runs as an online alter, and runs it so.

use std::time::Duration;

use rusqlite::Connection;

use crate::alter::{self, Change, ChangeKind, LockedStep};
use crate::cutover::IndexSteps;
use crate::db::crdt::crsqlite::{CrTable, stamp};
use crate::db::{DbError, Table};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::locked::statement::check_no_write_is_lost;
use crate::migration::Migration;
use crate::migration::script::Ddl;
use crate::migration::script::crsql::Control;
use crate::runner::replicated::{Unit, why_needed};
use crate::statement::analyse::Refusal;
use crate::statement::analyse::rehearse::{Step, refused};
use crate::statement::ledger::Ledger;

/// What `unit` changes, if it is to run online. Under the lock it would take the time `needed`.
pub(super) fn choose(
    conn: &Connection,
    unit: &Unit<'_>,
    needed: Duration,
    options: &RunOptions,
) -> Result<Option<Vec<Change>>, DbError> {
    let Some(changes) = list_changes(conn, unit, options)? else { return Ok(None) };
    Ok(is_preferred(conn, &changes, needed, options)?.then_some(changes))
}

/// What `unit` changes; `None` if it has no online way.
fn list_changes(
    conn: &Connection,
    unit: &Unit<'_>,
    options: &RunOptions,
) -> Result<Option<Vec<Change>>, DbError> {
    let change =
        |step: &Step, kind| Change { kind, position: step.position, line: step.statement.line };
    // A copy would leave out the rows for which the locked step fails.
    let may_skip_rows = |step: &Step| {
        options.sql.skip_errors
            && (step.sql.checks_rows() || matches!(step.ddl(), Some(Ddl::Alter { .. })))
    };
    if options.sql.in_place || unit.steps.iter().any(may_skip_rows) {
        return Ok(None);
    }
    if unit.keeps_clock_rows {
        let changes = unit.steps.iter().filter_map(|step| {
            let ddl = step.ddl()?.clone();
            Some(change(step, ChangeKind::Schema { ddl, sql: step.sql.to_string() }))
        });
        return Ok(Some(changes.collect()));
    }

    let [step] = unit.steps else { return Ok(None) };
    let calls = step.statement.control_calls();
    if calls.is_empty() || calls.len() != unit.tables.len() {
        return Ok(None);
    }
    let mut changes = Vec::new();
    for call in calls {
        let exists = Table::read(conn, &call.table).is_ok();
        let kind = match (call.control, CrTable::exists(conn, &call.table)?) {
            (Control::AsCrr, false) if exists => ChangeKind::AsCrr(call.table),
            (Control::AsTable, true) => ChangeKind::AsTable(call.table),
            _ if Unit::is_void(conn, &call) => continue,
            _ => return Ok(None),
        };
        changes.push(change(step, kind));
    }
    Ok(Some(changes))
}

/// Whether one transaction would lock for too long, or make too many change records.
fn is_preferred(
    conn: &Connection,
    changes: &[Change],
    needed: Duration,
    options: &RunOptions,
) -> Result<bool, DbError> {
    if alter::is_long(needed, options) {
        return Ok(true);
    }
    let mut records = 0;
    for change in changes {
        if let ChangeKind::AsCrr(name) = &change.kind {
            let table = Table::read(conn, name)?;
            records += table.count_rows(conn)? * stamp::column_names(&table).len() as u64;
        }
    }
    Ok(records > options.tuning.records_per_transaction)
}

/// A unit in the switch of its online alter.
pub(super) struct UnitInSwitch<'u> {
    pub unit: &'u Unit<'u>,
    pub changes: &'u [Change],
    /// The tables that are tracked after it.
    pub wanted: &'u [(String, bool)],
    pub migration: &'u Migration,
    pub options: &'u RunOptions,
}

impl UnitInSwitch<'_> {
    /// Refuses to remove a column that a derived one still needs.
    pub fn check_sources(&self, conn: &Connection) -> Result<()> {
        for step in self.unit.steps {
            if let Some(ddl) = step.ddl()
                && let Some(why) = why_needed(conn, ddl, self.options.sql.drop_anyway)?
            {
                return Err(refused(self.migration, &step.statement, Refusal(why)));
            }
        }
        Ok(())
    }
}

impl LockedStep for UnitInSwitch<'_> {
    fn check(&self, conn: &Connection, ledger: &Ledger) -> Result<()> {
        for step in self.unit.steps.iter().filter(|_| !self.options.sql.drop_anyway) {
            if let Some(Ddl::DropColumn { table, column }) = step.ddl() {
                let at = self.changes.partition_point(|change| change.position < step.position);
                let column = alter::original_name(&self.changes[..at], table, column);
                check_no_write_is_lost(conn, self.migration, ledger, step, (table, Some(&column)))?;
            }
        }
        Ok(())
    }

    fn apply(&self, conn: &Connection, ledger: &mut Ledger, indexes: IndexSteps<'_>) -> Result<()> {
        super::apply(conn, ledger, self.unit, indexes, &mut |_, _| Ok(()))?;
        super::check_recording(conn, self.migration.id.as_str(), self.unit)?;
        Ok(ledger.track_writes(conn, self.wanted)?)
    }
}
