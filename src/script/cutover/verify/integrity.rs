//! Runs `SQLite`'s whole `integrity_check` on the tables and indexes that a switch will publish.

use rusqlite::Connection;

use crate::cutover::pace;
use crate::cutover::slice::SliceRunner;
use crate::cutover::tables::CutoverTables;
use crate::cutover::tables::storage::Storage;
use crate::db::crdt::reader;
use crate::db::imposter::create_imposter;
use crate::db::quote::ident;
use crate::db::schema::Object;
use crate::db::{self, DbError, Sql};
use crate::job::Job;
use crate::job::btree::twin::Index;
use crate::job::error::{Result, RunError};
use crate::job::progress::listen;
use crate::lineage::TableShape;
use crate::lineage::index_types::StepId;

const IMPOSTER: &str = "_dotfill_checked";
/// What helps if `SQLite` does not find a row through an index.
pub(crate) const REMEDY: &str = "pass the application's own collations and functions with --load-extension PATH, or \
    run REINDEX in the application if it has none";

/// Checks each copy with its own indexes, and each index that is inherited or prebuilt with the table that has it now.
///
/// # Errors
/// [`RunError::Blocked`] with the first fault.
pub(crate) fn check_all(
    job: &mut Job<'_>,
    slices: &SliceRunner<'_>,
    tables: &CutoverTables<'_>,
) -> Result<()> {
    let refuse = |table: &str, fault: String| RunError::Blocked {
        at: slices.file().place(StepId::FIRST),
        problem: format!(
            "--prove asks for SQLite's integrity check, which fails for table {}: {fault}; the application's tables are \
             unchanged, and the copies are kept: {REMEDY}, then repeat the command",
            ident(table)
        ),
    };
    for copy_table in tables.copies.iter().filter(|one| one.copy.storage().is_some()) {
        let name = &copy_table.name;
        if let Some(fault) = read_snapshot(job, slices, |conn| check_table(conn, name))? {
            return Err(refuse(&copy_table.copy.name, fault));
        }
    }
    let prebuilt = tables.prebuilt.iter().map(|index| (index.table.as_str(), index.name.as_str()));
    for (table, index) in tables.inherited.sources().chain(prebuilt) {
        if let Some(fault) = check_index(job, slices, index)? {
            return Err(refuse(table, fault));
        }
    }
    Ok(())
}

/// Returns the first fault of the index `name` and its table. Imposters leave out the table's constraints and other
/// indexes, which the file may be about to repair.
pub(crate) fn check_index(
    job: &mut Job<'_>,
    slices: &SliceRunner<'_>,
    name: &str,
) -> Result<Option<String>> {
    read_snapshot(job, slices, |conn| {
        let index = Object::existing(conn, name)?;
        let table = Object::existing(conn, &index.table)?;
        let storage = Storage::read(conn, &TableShape::read(conn, &table.name)?)?;
        let twin =
            Index::read(conn, &table.name, &index)?.twin(&format!("{IMPOSTER}_index"), IMPOSTER);
        create_imposter(conn, IMPOSTER, &storage.definition(IMPOSTER), table.root_page)?;
        create_imposter(conn, &twin.name, &twin.sql, index.root_page)?;
        let fault = check_table(conn, IMPOSTER)?;
        Ok(fault
            .map(|fault| fault.replace(twin.name.as_str(), name).replace(IMPOSTER, &table.name)))
    })
}

fn check_table(conn: &Connection, name: &str) -> Result<Option<String>, DbError> {
    let first: String = conn.setting(&format!("integrity_check({})", ident(name)))?;
    Ok((first != "ok").then(|| first.replace('\n', " ")))
}

/// Runs `check` on a connection of its own, with the user's extensions. A check that `SQLite` cannot evaluate is a fault.
fn read_snapshot(
    job: &mut Job<'_>,
    slices: &SliceRunner<'_>,
    check: impl FnOnce(&Connection) -> Result<Option<String>, DbError> + Send,
) -> Result<Option<String>> {
    let mut conn = reader(&job.db)?;
    slices.equipment.equip(&conn)?;
    pace::read_long(job, move |limit| {
        listen(&mut conn, Some(&limit.leave))?;
        db::begin_snapshot(&conn)?;
        match check(&conn) {
            Err(DbError::Sql { source, .. }) if db::is_row_error(&source) => {
                Ok(Some(db::expr::plain(&source)))
            }
            fault => Ok(fault?),
        }
    })
}
