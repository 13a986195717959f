//! A file that needs cr-sqlite runs in place, so no cut-over takes its drops of plain tables and of
//! their columns. They run as online alters too, for example after `crsql_as_table`.

use rusqlite::Connection;

use super::changes::{self, UnitWay};
use super::online::UnitInSwitch;
use crate::alter::{self, Altered, Change, ChangeKind, Cost};
use crate::analyse::rehearse::{AlterCost, Step};
use crate::db::foreign_keys::ForeignKey;
use crate::db::{self, DbError};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::locked;
use crate::migration::script::Ddl;
use crate::runner::Runner;
use crate::runner::conflicts::write_log::Role;
use crate::runner::replicated::Unit;
use crate::statement::ledger::Ledger;

/// Whether `group`, which shares a transaction, has a drop that would exceed `--max-lock`.
pub(super) fn is_long(
    conn: &Connection,
    group: &[Step],
    options: &RunOptions,
) -> Result<bool, DbError> {
    let drops = |step: &Step| {
        step.is_effective
            && step.rebuild.is_none()
            && (step.dropped_table().is_some()
                || matches!(step.ddl(), Some(Ddl::DropColumn { .. })))
    };
    if options.crsqlite.is_none() || options.sql.in_place || !group.iter().any(drops) {
        return Ok(false);
    }
    // The checks before the drop of a virtual table, or of a parent, need its rows.
    for table in group.iter().filter_map(Step::dropped_table) {
        if db::relation(conn, table)?.is_some_and(|[kind, ..]| kind != "table")
            || ForeignKey::all(conn)?.iter().any(|key| key.parent == table)
        {
            return Ok(false);
        }
    }
    Ok(locked::estimate(conn, group)? > options.sql.statement_lock())
}

/// The cost of `step`, if it is expected to run online.
pub(super) fn plan(
    conn: &Connection,
    ledger: &Ledger,
    step: &Step,
    options: &RunOptions,
) -> Result<Option<AlterCost>, DbError> {
    let Some(ddl) = step.ddl().cloned() else { return Ok(None) };
    if !is_long(conn, std::slice::from_ref(step), options)? {
        return Ok(None);
    }
    let kind = ChangeKind::Schema { ddl, sql: step.sql.to_string() };
    let cost =
        Cost::of(conn, &[Change { kind, position: step.position, line: step.statement.line }])?;
    let is_affordable = ledger.is_altering() || cost.why_unaffordable(conn)?.is_none();
    is_affordable.then(|| cost.describe(conn)).transpose()
}

/// Runs `group` online, after which the tables `wanted` are tracked. Returns false if it is left to
/// the lock.
pub(crate) fn run(
    runner: &mut Runner<'_, '_>,
    group: &[Step],
    wanted: &[(String, Role)],
) -> Result<bool> {
    let conn = runner.job.conn();
    let options = runner.job.options;
    let unit = &Unit::of_plain_tables(group);
    if is_long(conn, group, options)?
        && let UnitWay::Online(changes) = &changes::list(conn, unit, options)?
    {
        let migration = runner.job.migration;
        let locked = UnitInSwitch { unit, changes, wanted, migration, options };
        return Ok(matches!(alter::run(runner, changes, &[], &locked)?, Altered::Done));
    }
    alter::clean_up(runner).map(|()| false)
}
