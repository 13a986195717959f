//! A switch in which other work takes the place of the statements that have computed the copies.

use rusqlite::Connection;

use crate::analyse::rehearse::Step;
use crate::cutover::tables::storage::retire;
use crate::job::btree::schema::{self, Object};
use crate::job::btree::twin::unsound;
use crate::job::error::Result;
use crate::runner::Runner;
use crate::statement::ledger::Ledger;

/// What the cut-over has done beforehand, so that its substitute need not go through any rows.
pub(crate) trait Prepared {
    /// Takes the place of a step of the file, and records how that is undone. Returns false if the
    /// step must still run as it is written.
    fn replace(&mut self, ledger: &mut Ledger, step: &Step) -> Result<bool>;

    /// Makes the index appear that the stored statement `sql` creates, if it was built.
    fn adopt_index(&self, sql: &str) -> Result<()>;
}

/// Work that leaves the same tables and indexes as the statements of a cut-over.
pub(crate) trait Substitute {
    /// Whether the copies change values. The undo log cannot restore those.
    fn writes_rows(&self) -> bool;

    /// Called in each run once the cut-over's tables exist, before any row is copied.
    fn begin(&self, runner: &mut Runner<'_, '_>) -> Result<()>;

    /// Called in the switch while all tables have their rows.
    fn before_emptying(&self, conn: &Connection, ledger: &Ledger) -> Result<()>;

    /// Does the work. The tables that have copies are empty.
    fn apply(
        &self,
        conn: &Connection,
        ledger: &mut Ledger,
        prepared: &mut dyn Prepared,
    ) -> Result<()>;
}

/// Does `work` while the rows of `tables` are in twins whose names begin with `prefix`. It must not
/// change their columns or indexes. The caller holds a write transaction, and drops the empty twins.
pub(crate) fn while_empty(
    conn: &Connection,
    tables: &[String],
    prefix: &str,
    work: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let twins = || tables.iter().enumerate().map(|(at, table)| (table, format!("{prefix}{at}")));
    for (table, twin) in twins() {
        if !retire(conn, table, &twin, &[], None)? {
            return Err(unsound(conn, table, "it can have no twin").into());
        }
    }
    work()?;
    for (table, twin) in twins() {
        let mut own = Object::of_table(conn, table)?;
        let mut others = Object::of_table(conn, &twin)?;
        for (one, other) in own.iter_mut().zip(&mut others) {
            std::mem::swap(&mut one.root_page, &mut other.root_page);
        }
        schema::write(conn, &[own, others].concat())?;
    }
    Ok(())
}
