//! Runs the locked step in the switch of a cut-over, in place of the statements of its model.

use rusqlite::Connection;

use super::assumption::Assumption;
use super::{Change, ChangeKind, numbering};
use crate::cutover::{self, Prepared, Substitute, Survey};
use crate::db::crdt::crsqlite::{CrTable, follow};
use crate::job::error::Result;
use crate::migration::script::Ddl;
use crate::runner::Runner;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::cutover::prefix;

/// What would run under a long lock. A rehearsal of the switch runs it too, and rolls that back.
pub(crate) trait LockedStep {
    /// Whether it writes rows. The file then gives up its undo log in the switch.
    fn writes_rows(&self) -> bool {
        false
    }

    /// Prepares for [`Self::check`], before the rows are copied.
    fn begin(&self, _: &mut Runner<'_, '_>) -> Result<()> {
        Ok(())
    }

    /// Makes the checks that need the tables' rows.
    fn check(&self, _: &Connection, _: &Ledger) -> Result<()> {
        Ok(())
    }

    /// Runs it. The large tables are empty meanwhile.
    fn apply(
        &self,
        conn: &Connection,
        ledger: &mut Ledger,
        prepared: &mut dyn Prepared,
    ) -> Result<()>;
}

/// Whether the clock table of `table` has a copy.
pub(super) fn copies_clock(survey: &Survey, table: &str) -> bool {
    survey.copied().any(|(name, ..)| name == CrTable::clock_name(table))
}

pub(super) struct Switch<'s> {
    pub changes: &'s [Change],
    pub assumptions: Vec<&'s Assumption>,
    pub locked: &'s dyn LockedStep,
    pub survey: &'s Survey,
}

impl Switch<'_> {
    /// Each assumption with the name of its log, which the cut-over removes with its own.
    fn logs(&self, file: i64) -> impl Iterator<Item = (&Assumption, String)> {
        let all = self.assumptions.iter().enumerate();
        all.map(move |(at, one)| (*one, format!("{}exceptions{at}", prefix(file))))
    }

    /// The tables that become replicated, and whose clock rows come from a copy.
    fn stamped_tables(&self) -> Vec<String> {
        let stamped = self.changes.iter().filter_map(|change| match &change.kind {
            ChangeKind::AsCrr(table) if copies_clock(self.survey, table) => Some(table.clone()),
            _ => None,
        });
        stamped.collect()
    }
}

impl Substitute for Switch<'_> {
    fn writes_rows(&self) -> bool {
        self.locked.writes_rows()
    }

    fn begin(&self, runner: &mut Runner<'_, '_>) -> Result<()> {
        self.locked.begin(runner)?;
        self.logs(runner.ledger.n).try_for_each(|(one, log)| one.establish(runner.job, &log))
    }

    fn before_emptying(&self, conn: &Connection, ledger: &Ledger) -> Result<()> {
        self.logs(ledger.n).try_for_each(|(_, log)| Assumption::confirm(conn, &log))?;
        self.locked.check(conn, ledger)?;
        for change in self.changes {
            if let ChangeKind::Schema { ddl: Ddl::DropColumn { table, .. }, .. }
            | ChangeKind::Commit(table) = &change.kind
                && CrTable::exists(conn, table)?
            {
                follow::keep_db_version(conn, table)?;
            }
        }
        Ok(numbering::drop_triggers(conn, ledger)?)
    }

    fn apply(
        &self,
        conn: &Connection,
        ledger: &mut Ledger,
        prepared: &mut dyn Prepared,
    ) -> Result<()> {
        let stamped = self.stamped_tables();
        let twins = format!("{}aside", prefix(ledger.n));
        cutover::while_empty(conn, &stamped, &twins, || self.locked.apply(conn, ledger, prepared))?;
        ledger.owed.unpublished.extend(stamped);
        Ok(())
    }
}
