//! The statements that share one transaction on a connection with cr-sqlite's extension, and the
//! rollback of schema changes to replicated tables.

use std::collections::BTreeSet;
use std::time::Duration;

use rusqlite::Connection;

use super::check::unknown_layout;
use super::{ReplicatedTables, sources};
use crate::analyse::rehearse::Step;
use crate::db::crdt::corrosion::schema::why_index_stays;
use crate::db::crdt::crsqlite::column::{create_triggers, drop_triggers};
use crate::db::crdt::crsqlite::{CrTable, check_triggers, follow, former, misfit};
use crate::db::crdt::environment;
use crate::db::quote::ident;
use crate::db::{DbError, Doing, Table};
use crate::job::{Job, track};
use crate::migration::Migration;
use crate::migration::script::crsql::{Control, ControlCall};
use crate::migration::script::{Action, Ddl, Rename};
use crate::runner::log::schema_undo::{Applied, Inverse};
use crate::statement::ledger::Ledger;
use crate::text::name::SqlName;

/// A rough upper bound on what the extension needs for each cell of a table that it goes through.
const MICROSECONDS_PER_CELL: u64 = 5;

/// Whether `step` calls the extension, or changes the schema of a replicated table.
pub(crate) fn begins_unit(conn: &Connection, step: &Step) -> Result<bool, DbError> {
    match step.ddl().and_then(Ddl::changed_table) {
        Some(table) => CrTable::exists(conn, table),
        None => Ok(step.statement.needs_crsqlite()),
    }
}

/// One statement for which [`begins_unit`] holds, or all from `crsql_begin_alter` to its commit.
#[derive(Clone)]
pub(crate) struct Unit<'s> {
    pub steps: &'s [Step],
    /// The tables that its calls and its schema changes name.
    pub tables: Vec<String>,
    /// Whether new definitions and triggers are all that it takes, as for a new column.
    reads_no_rows: bool,
    /// Whether dotfill updates cr-sqlite's triggers and tables itself, so that no change record is
    /// made. It does that for statements that neither write rows nor replace a table.
    pub keeps_clock_rows: bool,
}

impl<'s> Unit<'s> {
    /// The unit with which `steps` begin.
    pub fn first(conn: &Connection, steps: &'s [Step]) -> Self {
        Self::first_after(conn, steps, &[])
    }

    /// Statements that share a transaction, and change no replicated table.
    pub fn of_plain_tables(steps: &'s [Step]) -> Self {
        Self { steps, tables: Vec::new(), reads_no_rows: false, keeps_clock_rows: false }
    }

    /// As [`Self::first`], once earlier statements have made the tables `fresh` replicated.
    pub fn first_after(conn: &Connection, steps: &'s [Step], fresh: &[SqlName]) -> Self {
        let mut replicated = ReplicatedTables::default();
        let last = steps.iter().position(|step| {
            replicated.follow(&step.statement);
            replicated.open_alter().is_none()
        });
        let steps = last.map_or(steps, |last| &steps[..=last]);

        let calls = steps.iter().flat_map(|step| step.statement.control_calls());
        let changed = steps.iter().filter_map(|step| step.ddl()?.changed_table());
        let mut tables: Vec<String> =
            calls.map(|call| call.table).chain(changed.cloned()).map(String::from).collect();
        tables.sort();
        tables.dedup();

        let has_known_triggers = |name: &String| {
            let is_fresh = fresh.iter().any(|other| other == name);
            Table::read(conn, name)
                .is_ok_and(|table| is_fresh || check_triggers(conn, &table).is_ok())
        };
        let consists_of = |is_kind: fn(&Step) -> bool| {
            steps.iter().any(is_kind) && steps.iter().all(|one| is_kind(one) || only_brackets(one))
        };
        let keeps_clock_rows = consists_of(keeps_rows) && tables.iter().all(has_known_triggers);
        let reads_no_rows = steps.iter().all(|step| {
            let calls = step.statement.control_calls();
            keeps_clock_rows && (only_brackets(step) || only_defines(conn, step))
                || !calls.is_empty() && calls.iter().all(|call| Self::is_void(conn, call))
        });
        Self { steps, tables, reads_no_rows, keeps_clock_rows }
    }

    /// Whether `call` asks for the state that its table has.
    pub fn is_void(conn: &Connection, call: &ControlCall) -> bool {
        match call.control {
            Control::AsCrr => Table::read(conn, &call.table).is_ok_and(|table| {
                table.name.as_str() == call.table.as_str() && check_triggers(conn, &table).is_ok()
            }),
            Control::AsTable => CrTable::exists(conn, &call.table).is_ok_and(|exists| !exists),
            control => control == Control::Finalize,
        }
    }

    /// How long it holds the write lock, roughly.
    pub fn estimate(&self, conn: &Connection) -> Result<Duration, DbError> {
        if self.reads_no_rows {
            return Ok(Duration::ZERO);
        }

        let mut names = self.tables.clone();
        for step in self.steps {
            names.extend(step.reads().into_keys().chain(step.indexed_table().map(String::from)));
            names.extend(step.batched().map(|batched| batched.clauses.table.to_string()));
            if step.statement.uses_crsql_changes() {
                names.extend(crate::db::crdt::crsqlite::damage::clocked_tables(conn)?);
            }
        }
        names.sort();
        names.dedup();

        names.iter().map(|name| time_to_visit(conn, name)).sum()
    }
}

/// How long it takes to go through a table and its clock rows, roughly. Deleted rows keep one.
pub(crate) fn time_to_visit(conn: &Connection, name: &str) -> Result<Duration, DbError> {
    let Ok(table) = Table::read_to_index(conn, name) else { return Ok(Duration::ZERO) };
    let keys = Table::read_to_index(conn, &format!("{name}__crsql_pks"))
        .map_or(Ok(0), |keys| keys.count_rows(conn))?;
    let cells = table.count_rows(conn)? * table.columns.len() as u64;
    Ok(Duration::from_micros(cells.max(keys) * MICROSECONDS_PER_CELL))
}

/// Whether `step` changes the schema without reading a row or a clock row.
fn only_defines(conn: &Connection, step: &Step) -> bool {
    match step.ddl() {
        Some(Ddl::AddColumn { .. }) => !step.sql.checks_rows(),
        Some(Ddl::RenameColumn { table, from, .. }) => {
            follow::is_key(conn, table, from).unwrap_or(false)
        }
        Some(Ddl::Create { kind, .. } | Ddl::Drop { kind, .. }) => {
            kind == "view" || kind == "trigger" || !step.is_effective
        }
        _ => false,
    }
}

/// Whether `step` changes the schema, and leaves the rows and keys of all tables as they are.
fn keeps_rows(step: &Step) -> bool {
    match step.ddl() {
        Some(Ddl::Create { kind, .. } | Ddl::Drop { kind, .. }) => kind != "table",
        Some(Ddl::RenameTable { .. }) | None => false,
        Some(_) => true,
    }
}

/// Whether `step` does nothing but begin or commit alters.
fn only_brackets(step: &Step) -> bool {
    let calls = step.statement.control_calls();
    !calls.is_empty()
        && calls.iter().all(|one| matches!(one.control, Control::BeginAlter | Control::CommitAlter))
}

/// Goes through the statements of a file, and finds where the extension *stamps* a table: it makes
/// a change record for each value that has no clock row.
pub(crate) struct Stamping {
    pub tables: ReplicatedTables,
    /// That of the unit which has begun last.
    keeps_clock_rows: bool,
}

impl Stamping {
    pub fn new(conn: &Connection) -> Result<Self, DbError> {
        Ok(Self { tables: ReplicatedTables::read(conn)?, keeps_clock_rows: false })
    }

    /// Moves past the first of `steps`, and returns the tables that it stamps.
    pub fn pass(&mut self, conn: &Connection, steps: &[Step]) -> Vec<String> {
        let step = &steps[0];
        let calls = step.statement.control_calls();
        let implied = self.tables.altered_without_call(step);
        if self.tables.open_alter().is_none() && (implied.is_some() || !calls.is_empty()) {
            self.keeps_clock_rows = Unit::first(conn, steps).keeps_clock_rows;
        }

        let stamps = |call: &ControlCall| match call.control {
            Control::AsCrr => !self.tables.contains(&call.table),
            control => control == Control::CommitAlter,
        };
        let named = calls.into_iter().filter(stamps).map(|call| call.table);
        let all = named.chain(implied.cloned()).map(String::from);
        let stamped = all.filter(|_| !self.keeps_clock_rows).collect();
        self.tables.follow(&step.statement);
        stamped
    }
}

/// Has cr-sqlite's tables follow `step`, which has just run inside an alter. Until the file is
/// closed or rolled back, a trigger does the same for the clock rows that arrive under the
/// [`former`] name.
pub(crate) fn follow_columns(
    conn: &Connection,
    ledger: &Ledger,
    step: &Step,
) -> Result<(), DbError> {
    let redirect = format!("{}{}", redirect_prefix(ledger), step.position);
    match step.ddl() {
        Some(Ddl::RenameColumn { table, from, to }) if CrTable::exists(conn, table)? => {
            if !follow::is_key(conn, table, from)? {
                former::create_redirect(conn, &redirect, table, (from, Some(to)))?;
            }
            follow::renamed_column(conn, table, from, to)
        }
        Some(Ddl::DropColumn { table, column }) if CrTable::exists(conn, table)? => {
            former::create_redirect(conn, &redirect, table, (column, None))?;
            follow::dropped_column(conn, table, column)
        }
        _ => Ok(()),
    }
}

/// Whether `file` alters a replicated table, and so stays open when it finishes. Until `close`,
/// [`follow_columns`] protects the sync from connections that still know the former columns.
pub fn stays_open(conn: &Connection, file: &Migration) -> Result<bool, DbError> {
    for statement in file.script().iter().flat_map(|script| &script.statements) {
        let altered = match &statement.action {
            Action::Schema(ddl) => ddl.changed_table(),
            _ => None,
        };
        if statement.control_calls().iter().any(|call| call.control != Control::Finalize)
            || altered.map_or(Ok(false), |table| CrTable::exists(conn, table))?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Warns once for each replicated table whose columns `changes` have changed beside an application.
pub(crate) fn warn_of_stale_connections<'d>(
    job: &Job<'_>,
    changes: impl Iterator<Item = &'d Ddl>,
) -> Result<(), DbError> {
    let tables: BTreeSet<&str> =
        changes.filter_map(Ddl::changed_table).map(SqlName::as_str).collect();
    for table in tables {
        if CrTable::exists(job.conn(), table)? && job.pace.has_company() {
            job.monitor.warn(&former::describe_stale_connections(table));
        }
    }
    Ok(())
}

fn redirect_prefix(ledger: &Ledger) -> String {
    format!("_dotfill_redirect_{}_", ledger.n)
}

/// Drops the triggers of [`follow_columns`].
pub(crate) fn drop_redirects(conn: &Connection, ledger: &Ledger) -> Result<(), DbError> {
    track::drop_all(conn, &redirect_prefix(ledger))
}

/// As [`Inverse::apply`], and has cr-sqlite's triggers and tables follow. Needs no extension.
pub(crate) fn undo_schema(conn: &Connection, inverse: &Inverse) -> Result<Applied, DbError> {
    if let Some(name) = inverse.dropped_index()
        && let Some(why) = why_index_stays(conn, name)?
    {
        return Ok(Applied::Failed(why));
    }
    let rename = inverse.rename();
    let table = match (inverse, &rename) {
        (Inverse::Drop { kind, name }, _) if kind == "table" => name,
        (Inverse::DropColumn { table, .. }, _) => table,
        (_, Some(Rename { table, from, .. })) => table.as_ref().unwrap_or(from),
        _ => return inverse.apply(conn),
    };
    if !CrTable::exists(conn, table)? || crate::db::relation(conn, table)?.is_none() {
        return inverse.apply(conn);
    }
    if environment(conn)?.corrosion || matches!(rename, Some(Rename { table: None, .. })) {
        return Ok(Applied::Failed(format!("table {} is replicated now", ident(table))));
    }
    if let Some(problem) = misfit(conn, &environment(conn)?)? {
        return Ok(Applied::Failed(unknown_layout(&problem).0));
    }
    if let Some(ddl) = removal(inverse) {
        if let Some(why) = super::why_needed(conn, &ddl, false)? {
            return Ok(Applied::Failed(why));
        }
        sources::release_target(conn, &ddl)?;
    }

    let before = Table::read(conn, table)?;
    drop_triggers(conn, &before.name)?;
    let applied = inverse.apply(conn)?;
    if matches!(applied, Applied::Done) {
        follow_inverse(conn, &before.name, inverse)?;
    }
    if CrTable::exists(conn, table)? {
        create_triggers(conn, table)?;
    }
    Ok(applied)
}

/// The change of a column that `inverse` makes, if it removes a name.
pub(crate) fn removal(inverse: &Inverse) -> Option<Ddl> {
    if let Inverse::DropColumn { table, column } = inverse {
        return Some(Ddl::DropColumn { table: table.clone(), column: column.clone().into() });
    }
    let Rename { table, from, to } = inverse.rename()?;
    Some(Ddl::RenameColumn { table: table?, from, to })
}

/// Does to cr-sqlite's tables what `inverse` has done to `table`.
fn follow_inverse(conn: &Connection, table: &str, inverse: &Inverse) -> Result<(), DbError> {
    match (inverse, inverse.rename()) {
        (_, Some(Rename { from, to, .. })) => follow::renamed_column(conn, table, &from, &to),
        (Inverse::DropColumn { column, .. }, None) => follow::dropped_column(conn, table, column),
        _ => conn
            .execute_batch(&CrTable::named(table).drop_sql().join("; "))
            .doing("drop cr-sqlite's tables"),
    }
}
