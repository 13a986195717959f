//! Decides whether a unit runs as an online alter, and runs it so.

use std::time::Duration;

use rusqlite::Connection;

use super::changes::{self, UnitWay};
use crate::alter::{self, Change, Cost, LockedStep};
use crate::analyse::Refusal;
use crate::analyse::rehearse::refused;
use crate::cutover::Prepared;
use crate::db::DbError;
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::locked::statement::check_no_write_is_lost;
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl};
use crate::runner::conflicts::virtual_tables;
use crate::runner::conflicts::write_log::Role;
use crate::runner::replicated::{Unit, why_needed};
use crate::statement::ledger::Ledger;

/// Under the lock, `unit` would take the time `needed`.
pub(super) fn choose(
    conn: &Connection,
    unit: &Unit<'_>,
    needed: Duration,
    options: &RunOptions,
) -> Result<UnitWay, DbError> {
    let is_allowed = needed <= options.sql.effective_max_lock();
    let changes = match changes::list(conn, unit, options)? {
        UnitWay::Online(changes) => changes,
        UnitWay::Locked(why) => return Ok(UnitWay::Locked(why.filter(|_| !is_allowed))),
    };
    // Only its copies show whether a commit needs the lock, so `--max-lock` must avoid a second try.
    let is_preferred = if changes.iter().any(|change| change.committed_table().is_some()) {
        !is_allowed
    } else {
        alter::is_long(needed, options)
            || Cost::of(conn, &changes)?.records > options.tuning.records_per_transaction
    };
    Ok(if is_preferred { UnitWay::Online(changes) } else { UnitWay::Locked(None) })
}

/// A unit in the switch of its online alter.
pub(super) struct UnitInSwitch<'u> {
    pub unit: &'u Unit<'u>,
    pub changes: &'u [Change],
    /// The tables that are tracked after it.
    pub wanted: &'u [(String, Role)],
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
    fn writes_rows(&self) -> bool {
        self.unit.steps.iter().any(|step| step.statement.action == Action::Rows)
    }

    fn check(&self, conn: &Connection, ledger: &Ledger) -> Result<()> {
        for step in self.unit.steps.iter().filter(|_| !self.options.sql.drop_anyway) {
            if let Some(Ddl::DropColumn { table, column }) = step.ddl() {
                let at = self.changes.partition_point(|change| change.position < step.position);
                let column = alter::original_name(&self.changes[..at], table, column);
                check_no_write_is_lost(conn, self.migration, ledger, step, (table, Some(&column)))?;
            } else if let Some(table) = step.dropped_table() {
                virtual_tables::check_unwritten(conn, self.migration, ledger, step)?;
                let table = step.rebuild.as_ref().map_or(table, |part| &part.table);
                check_no_write_is_lost(conn, self.migration, ledger, step, (table, None))?;
            }
        }
        Ok(())
    }

    fn apply(
        &self,
        conn: &Connection,
        ledger: &mut Ledger,
        prepared: &mut dyn Prepared,
    ) -> Result<()> {
        // The copies have the clock rows already, so the extension must not go through the table.
        let mut unit = self.unit.clone();
        unit.keeps_clock_rows = true;
        super::apply(conn, ledger, &unit, Some(prepared), &mut |_, _| Ok(()))?;
        super::check_recording(conn, self.migration.id.as_str(), self.unit)?;
        Ok(ledger.track_writes(conn, self.wanted)?)
    }
}
