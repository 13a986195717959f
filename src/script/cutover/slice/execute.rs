//! Runs those operations of the file that a loaded slice needs.

use std::collections::BTreeSet;

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::failure::name_statement;
use super::{Slice, SliceRunner, WHAT};
use crate::analyse::lookups::LookupIndexes;
use crate::analyse::rehearse::run_to_end;
use crate::analyse::settings;
use crate::cutover::analyse::checks::Check;
use crate::cutover::special::{assigned_ids, autoincrement};
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Sql};
use crate::function::FunctionError;
use crate::job::error::{Result, RunError};
use crate::lineage::index_types::{ObjectId, StepId};
use crate::lineage::{Operation, Probe, Role, Use};
use crate::migration::script::{Ddl, ParsedSql};
use crate::proof::BulkWrite;
use crate::text::name::SqlName;

/// A statement's failure.
struct Failed(RunError);

impl From<FunctionError> for Failed {
    fn from(error: FunctionError) -> Self {
        Self(error.into())
    }
}

/// Runs the file up to its commit. Returns the last step that has written rows; `None` if it has ended early, for its ids
/// or after a check.
pub(super) fn run_file(
    slices: &SliceRunner<'_>,
    slice: &mut Slice,
    uses: &BTreeSet<&Use>,
    checks: &[&Check],
) -> Result<Option<StepId>> {
    let (conn, operations) = (&slice.conn, &slices.plan.operations);
    let is_used = |at: usize| uses.contains(&Use::Operation(at));
    let last = (0..operations.len())
        .rfind(|at| is_used(*at) && matches!(operations[*at].role, Role::Rows(_)))
        .unwrap_or(0);
    for (at, operation) in operations.iter().enumerate() {
        let numbered = slice.ids.before_operation(slices, conn, uses, at);
        if !numbered.map_err(|error| name_statement(slices.file(), operation.step, error))? {
            return Ok(None);
        }
        let runs = match &operation.role {
            _ if !slice.groups.contains(&slices.plan.groups.of_operation(at)) => false,
            Role::Rows(rows) if slices.plan.is_internal(rows) => {
                at < last && autoincrement::runs_in_slice(slices.plan, rows, conn)?
            }
            _ if slice.checked.contains(&at) => true,
            Role::Rows(_) => is_used(at),
            Role::CreateIndex { object, is_unique, .. } => {
                let is_lookup = assigned_ids::are_kept(slices.plan, *object);
                at < last
                    && slices.plan.objects[*object].shape.is_some()
                    && if *is_unique { is_used(at) } else { slice.searches || is_lookup }
            }
            Role::Create(used) => uses.contains(used),
            Role::Define { object, .. } if at >= last && only_hides(slices, at, *object) => false,
            Role::Define { object, visits_rows } => {
                if *visits_rows && !is_used(at) {
                    clear(conn, &operation.sql)?;
                }
                has_table(slices, at, *object)
            }
            Role::StandIn { .. } | Role::DropTable { .. } | Role::DropIndex { .. } | Role::Drop => {
                true
            }
        };
        for check in checks {
            for probe in check.probes.iter().filter(|probe| probe.operation == at) {
                slice
                    .with_probed_rows
                    .extend(has_row(slices, conn, probe)?.then_some(check.operation));
            }
        }
        if runs {
            let written = slice
                .ids
                .watch(conn, operation, || execute(slices, conn, operation, slice.is_whole));
            let written =
                written.map_err(|error| name_statement(slices.file(), operation.step, error))?;
            slice.written[operation.step] += if operation.is_refill() { 0 } else { written };
        }
        if slice.checked.last() == Some(&at) {
            return Ok(None);
        }
    }
    Ok(Some(operations.get(last).map_or(StepId::FIRST, |operation| operation.step)))
}

/// Whether `probe` has a row, or fails.
fn has_row(slices: &SliceRunner<'_>, conn: &Connection, probe: &Probe) -> Result<bool> {
    let statement = &slices.steps[slices.plan.operations[probe.operation].step].statement;
    settings::set_up(conn, statement)?;
    let indexes = LookupIndexes::create(conn, &probe.sql)?;
    let has_row = match conn.has(WHAT, &format!("SELECT 1 FROM ({})", probe.sql), []) {
        Err(error) if error.is_statement_error() => true,
        has_row => has_row?,
    };
    indexes.remove(conn)?;
    settings::restore(conn, statement)?;
    Ok(has_row)
}

/// Whether a slice has a table for `object` at operation number `at`. A search index that exists has none before its stand-in.
fn has_table(slices: &SliceRunner<'_>, at: usize, object: ObjectId) -> bool {
    let creates =
        |one: &Operation| matches!(one.role, Role::StandIn { object: other } if other == object);
    slices.plan.objects[object].shape.is_some() && !slices.plan.operations[at..].iter().any(creates)
}

/// Whether operation number `at` drops a column whose name `object` does not use again. Once no statement needs rows
/// any more, not reading that column has the same effect, and rewrites no row.
fn only_hides(slices: &SliceRunner<'_>, at: usize, object: ObjectId) -> bool {
    let ddl = |operation: &Operation| slices.steps[operation.step].ddl();
    let is_rowid = |name: &SqlName| db::ROWID.iter().any(|one| one == name);
    let drops = |operation: &Operation| matches!(ddl(operation), Some(Ddl::DropColumn { column, .. }) if !is_rowid(column));
    let mut later = slices.plan.operations[at..]
        .iter()
        .filter(|one| matches!(one.role, Role::Define { object: other, .. } if other == object));
    drops(&slices.plan.operations[at])
        && later.all(|one| drops(one) || matches!(ddl(one), Some(Ddl::RenameTable { .. })))
}

/// Runs one operation. Returns how many rows it has written.
fn execute(
    slices: &SliceRunner<'_>,
    conn: &Connection,
    operation: &Operation,
    is_whole: bool,
) -> Result<u64> {
    let statement = &slices.steps[operation.step].statement;
    settings::set_up(conn, statement)?;
    let run = |sql: &str| db::absent::naming_functions(conn, || run_to_end(conn, sql)).doing(WHAT);
    let Role::Rows(rows) = &operation.role else {
        return Ok(run(&operation.sql).map(|()| 0)?);
    };
    let indexes = LookupIndexes::create(conn, &operation.sql)?;
    let is_bulk = is_whole
        && rows.size >= BulkWrite::rows_min()
        && rows.writes.len() == 1
        && indexes.is_empty()
        && !slices.steps[operation.step].calls_functions;
    let bulk =
        is_bulk.then(|| BulkWrite::of_statement(conn, &operation.sql)).transpose()?.flatten();
    let written = slices.functions.run(conn, &operation.sql, |sql| {
        let write = || run(sql).map(|()| conn.changes());
        let written = bulk.as_ref().map_or_else(write, |bulk| bulk.run_by(conn, sql, &write));
        written.map_err(|error| Failed(error.into()))
    });
    if db::absent::has_compared() {
        return Err(RunError::TakenBack { message: db::absent::NEEDS_COLLATION.to_owned() });
    }
    settings::restore(conn, statement)?;
    let written = written.map_err(|Failed(error)| error)?;
    indexes.remove(conn)?;
    Ok(written)
}

/// Empties the table of an `ALTER TABLE` whose rows nothing needs any more, so that they cannot fail it.
fn clear(conn: &Connection, alter: &ParsedSql) -> Result<(), DbError> {
    let (table, _) = alter.tokens().qualified_name(2);
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false).doing(WHAT)?;
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).doing(WHAT)?;
    conn.execute_batch(&format!("DELETE FROM {}", ident(&table))).doing(WHAT)?;
    db::fire_triggers(conn, true)
}
