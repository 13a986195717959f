//! Lists what a unit changes, or says why it has no online way. A reason follows "because".

use rusqlite::Connection;

use crate::alter::{Change, ChangeKind, NEEDS_STAMPS};
use crate::analyse::rehearse::Step;
use crate::analyse::{Verb, queries};
use crate::db::crdt::crsqlite::{CrTable, check_triggers, damage};
use crate::db::quote::ident;
use crate::db::{DbError, Table};
use crate::job::options::RunOptions;
use crate::migration::script::crsql::Control;
use crate::migration::script::{Action, Ddl};
use crate::runner::replicated::{ReplicatedTables, Unit};

/// How a unit runs.
pub(super) enum UnitWay {
    Online(Vec<Change>),
    /// Without a reason, the lock is short enough.
    Locked(Option<String>),
}

fn locked(why: impl Into<String>) -> UnitWay {
    UnitWay::Locked(Some(why.into()))
}

fn change(step: &Step, kind: ChangeKind) -> Change {
    Change { kind, position: step.position, line: step.statement.line }
}

pub(super) fn list(
    conn: &Connection,
    unit: &Unit<'_>,
    options: &RunOptions,
) -> Result<UnitWay, DbError> {
    let may_fail_for_row = |step: &Step| {
        step.sql.checks_rows()
            || step.statement.action == Action::Rows
            || matches!(step.ddl(), Some(Ddl::Alter { .. }))
    };
    match unit.steps {
        _ if options.sql.in_place => Ok(locked("--in-place allows no copy")),
        steps if options.sql.skip_errors && steps.iter().any(may_fail_for_row) => {
            Ok(locked("with --skip-errors a copy would leave out the rows that fail"))
        }
        [step] if step.ddl().is_none() => list_calls(conn, unit, step),
        _ => list_alter(conn, unit),
    }
}

/// The changes of a `step` that calls the extension outside of an alter.
fn list_calls(conn: &Connection, unit: &Unit<'_>, step: &Step) -> Result<UnitWay, DbError> {
    let calls = step.statement.control_calls();
    if calls.is_empty() {
        return Ok(locked("a statement that uses the extension runs as it is written"));
    }
    if calls.iter().any(|call| call.control == Control::BeginAlter) {
        return list_alter(conn, unit);
    }
    if calls.len() != unit.tables.len() {
        return Ok(locked("one statement has several calls for the same table"));
    }
    let mut changes = Vec::new();
    for call in calls {
        let exists = Table::read(conn, &call.table).is_ok();
        let kind = match (call.control, CrTable::exists(conn, &call.table)?) {
            (Control::AsCrr, false) if exists => ChangeKind::AsCrr(call.table.into()),
            (Control::AsTable, true) => ChangeKind::AsTable(call.table.into()),
            _ if Unit::is_void(conn, &call) => continue,
            (Control::AsCrr, true) => return Ok(locked("the table has clock rows already")),
            (control, _) => return Ok(locked(format!("{control} has no online way here"))),
        };
        changes.push(change(step, kind));
    }
    Ok(UnitWay::Online(changes))
}

fn list_alter(conn: &Connection, unit: &Unit<'_>) -> Result<UnitWay, DbError> {
    let mut tables = ReplicatedTables::read(conn)?;
    let mut changes = Vec::new();
    for (at, step) in unit.steps.iter().enumerate() {
        if !unit.keeps_clock_rows
            && let Some(why) = find_obstacle(&tables, &unit.steps[..at], step)
        {
            return Ok(locked(why));
        }
        let sql = step.sql.to_string();
        if let Some(ddl) = step.ddl().cloned() {
            changes.push(change(step, ChangeKind::Schema { ddl, sql }));
        } else if step.statement.action == Action::Rows {
            let written = step.written_tables().map(str::to_owned);
            let tables = written.chain(step.reads().into_keys()).collect();
            changes.push(change(step, ChangeKind::Rows { tables, sql }));
        }

        let calls = step.statement.control_calls().into_iter();
        let named =
            calls.filter(|call| call.control == Control::CommitAlter).map(|call| call.table);
        let implied = tables.altered_without_call(step).cloned();
        for table in named.chain(implied).filter(|_| !unit.keeps_clock_rows) {
            if has_unknown_triggers(conn, &table)? {
                let table = ident(&table);
                return Ok(locked(format!(
                    "dotfill does not know cr-sqlite's triggers on {table}"
                )));
            }
            changes.push(change(step, ChangeKind::Commit(table)));
        }
        tables.follow(&step.statement);
    }
    Ok(UnitWay::Online(changes))
}

/// Whether triggers record all writes to the table `name`, but dotfill could not create them again.
fn has_unknown_triggers(conn: &Connection, name: &str) -> Result<bool, DbError> {
    Ok(damage::unrecorded_writes(conn, name)?.is_none()
        && Table::read(conn, name).is_ok_and(|table| check_triggers(conn, &table).is_err()))
}

/// Why no copy can stand in for `step`, which follows the `earlier` ones of its alter.
fn find_obstacle(tables: &ReplicatedTables, earlier: &[Step], step: &Step) -> Option<String> {
    let calls = step.statement.control_calls();
    let is_bracket = |control| matches!(control, Control::BeginAlter | Control::CommitAlter);
    let what = match &step.statement.action {
        _ if !calls.is_empty() && calls.iter().all(|call| is_bracket(call.control)) => return None,
        _ if step.statement.needs_crsqlite() => "uses the extension",
        _ if tables.records(step) => "writes another replicated table",
        _ if step.written_tables().any(|name| name.starts_with("sqlite_")) => {
            "writes a table of SQLite's own"
        }
        _ if step.compares_now => "compares with the present time",
        _ if writes_new_cells(tables, earlier, step) => return Some(NEEDS_STAMPS.to_owned()),
        Action::Schema(_) | Action::Rows | Action::Header(_) => return None,
        _ if queries::is_only_output(step) => return None,
        _ => "may need the table's rows",
    };
    Some(format!("line {} {what} inside the alter", step.statement.line))
}

/// Whether `step` adds rows to an altered table, or sets a column that `earlier` steps added.
/// A model would find the values without clock rows too, but only after it has copied the table.
fn writes_new_cells(tables: &ReplicatedTables, earlier: &[Step], step: &Step) -> bool {
    let Some(batched) = step.batched() else {
        return step.statement.action == Action::Rows
            && step.sql.inserts_values()
            && tables.is_altering(&step.sql.clauses().table);
    };
    let target = &batched.clauses.table;
    let adds_its_column = |other: &Step| {
        matches!(other.ddl(), Some(Ddl::AddColumn { table, column })
            if table == target
                && batched.query.sets.iter().any(|set| set == column))
    };
    batched.verb == Verb::Update
        && tables.is_altering(target)
        && earlier.iter().any(adds_its_column)
}
