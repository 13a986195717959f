//! Has the real extension judge the tables that a file makes replicated or alters, on an empty copy
//! of the schema and before the first write.

use rusqlite::Connection;

use super::{ReplicatedTables, begins_unit};
use crate::analyse::Refusal;
use crate::analyse::creation::Creation;
use crate::analyse::rehearse::{Step, refused, run_to_end};
use crate::db::crdt::crsqlite::{finalize, load_extension, set_timestamp};
use crate::db::quote::{ident, text};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::migration::Migration;
use crate::migration::script::crsql::Control;
use crate::text::name::SqlName;

const WHAT: &str = "try the file with cr-sqlite";

/// Whether `--crsqlite` or `--load-extension` names cr-sqlite.
pub(crate) fn has_extension(options: &RunOptions) -> Result<bool, DbError> {
    if options.crsqlite.is_some() {
        return Ok(true);
    }

    let conn = db::open_private(":memory:").doing(WHAT)?;
    options.functions.load_extensions(&conn)?;
    Ok(finalize(&conn).is_ok())
}

/// Refuses the first of `steps` that leaves a table which cr-sqlite cannot replicate.
pub(super) fn rehearse(
    (conn, schema): (&Connection, Option<&Connection>),
    migration: &Migration,
    steps: &[Step],
    options: &RunOptions,
) -> Result<()> {
    // `plan` without the flag has an empty path.
    let library = options.crsqlite.as_deref();
    let has_unit = steps.iter().any(|step| begins_unit(conn, step).unwrap_or(true));
    if !has_unit || library.is_some_and(|path| path.as_os_str().is_empty()) {
        return Ok(());
    }

    let mut tables = ReplicatedTables::read(conn)?;
    let scratch = open_copy(schema.unwrap_or(conn), options)?;
    let judged = steps.iter().try_for_each(|step| {
        let judged = try_step(&scratch, &tables, step);
        tables.follow(&step.statement);
        judged.map_err(|refusal| refused(migration, &step.statement, refusal))
    });
    finalize(&scratch)?;
    judged
}

/// The statements by which the extension creates its tables and indexes for `table`.
pub(crate) fn clock_definitions(
    conn: &Connection,
    options: &RunOptions,
    table: &str,
) -> Result<Vec<String>, DbError> {
    let scratch = open_copy(conn, options)?;
    let called = run_to_end(&scratch, &format!("SELECT {}({})", Control::AsCrr, text(table)));
    finalize(&scratch)?;
    called.doing(WHAT)?;
    Objects::of(&scratch).stored().matching("*__crsql_*").definitions()
}

/// A database with the extension and the empty tables of `conn`, none of which is replicated.
fn open_copy(conn: &Connection, options: &RunOptions) -> Result<Connection, DbError> {
    let scratch = db::open_private(":memory:").doing(WHAT)?;
    match options.crsqlite.as_deref() {
        Some(library) => load_extension(&scratch, library)?,
        None => options.functions.load_extensions(&scratch)?,
    }
    copy_tables(conn, &scratch)?;

    // The timestamp lasts for one transaction, which ends with the connection.
    scratch.execute_batch("BEGIN").doing(WHAT)?;
    set_timestamp(&scratch)?;
    Ok(scratch)
}

/// Copies the application's ordinary tables and indexes.
fn copy_tables(conn: &Connection, scratch: &Connection) -> Result<(), DbError> {
    let objects = Objects::of(conn).of_application().stored().named_definitions()?;
    db::absent::imitate_collations(scratch).doing(WHAT)?;
    for (_, create) in objects.iter().filter(|(name, _)| !name.contains("__crsql_")) {
        // The extension's own tables exist already.
        let _ = db::absent::imitate(scratch, create);
    }
    Ok(())
}

fn try_step(scratch: &Connection, tables: &ReplicatedTables, step: &Step) -> Result<(), Refusal> {
    if step.schema_change().is_some() {
        // The rehearsal has accepted it; here it may lack a view, a trigger or a module.
        let creation = Creation::of(&step.sql).filter(|_| step.ddl().is_none());
        let sql = creation.map_or_else(|| step.sql.to_string(), |creation| creation.create);
        let _ = run_to_end(scratch, &sql);
    }

    let mut calls = step.statement.control_calls();
    calls.retain(|call| matches!(call.control, Control::AsCrr | Control::CommitAlter));
    let named = calls.iter().map(|call| call.table.as_str());
    for table in named.chain(tables.altered_without_call(step).map(SqlName::as_str)) {
        let Some([_, name, _]) = db::relation(scratch, table)? else {
            return Err(Refusal(format!("no such table: {table}; correct the statement")));
        };

        let call = |control| run_to_end(scratch, &format!("SELECT {control}({})", text(&name)));
        call(Control::AsCrr).and_then(|()| call(Control::AsTable)).map_err(|error| {
            let words = db::expr::plain(&error).split_whitespace().collect::<Vec<_>>().join(" ");
            Refusal(format!("cr-sqlite cannot replicate table {}: {words}", ident(table)))
        })?;
    }
    Ok(())
}
