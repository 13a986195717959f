//! The gate before a file updates or inserts replicated rows as it is written.
//!
//! Such a statement sends a change record for each value, and a replica that repeats it converts the
//! rows twice. It therefore needs `--replicate`. Deletes need no flag, and neither do the writes
//! inside an alter, unless they fill a column that the file has added.

use rusqlite::Connection;

use super::{ReplicatedTables, derive};
use crate::analyse::Refusal;
use crate::analyse::rehearse::{Step, statements};
use crate::db::DbError;
use crate::db::quote::ident;
use crate::job::options::RunOptions;
use crate::job::state::{MigrationRow, Phase};
use crate::migration::Migration;
use crate::migration::script::directive::DERIVE;
use crate::migration::script::{Action, Ddl};
use crate::text::clauses::Body;

/// Whether the user has passed the flag, now or when these statements began on this replica.
pub(super) fn is_given(
    conn: &Connection,
    file: &Migration,
    options: &RunOptions,
) -> Result<bool, DbError> {
    let has_begun = |row: MigrationRow| row.phase != Phase::RolledBack && row.digest == file.digest;
    Ok(options.sql.replicate || MigrationRow::read(conn, file.id.as_str())?.is_some_and(has_begun))
}

/// The replicated table for whose rows `step` needs the flag.
pub(super) fn needed_for<'s>(
    tables: &ReplicatedTables,
    file: &Migration,
    step: &'s Step,
) -> Option<&'s str> {
    if step.statement.action != Action::Rows {
        return None;
    }
    let body = &step.sql.clauses().body;
    let fills_new_column = |name: &str| {
        let Body::Update { sets, .. } = body else { return false };
        let mut filled = sets.iter().flat_map(|set| &set.columns);
        filled.any(|column| adds(file, name, column))
    };
    step.written_tables().filter(|_| !matches!(body, Body::Delete(_))).find(|name| {
        tables.is_recording(name) || tables.is_altering(name) && fills_new_column(name)
    })
}

fn adds(file: &Migration, name: &str, filled: &str) -> bool {
    statements(file).iter().any(|statement| {
        matches!(&statement.action, Action::Schema(Ddl::AddColumn { table, column, .. })
            if table == name && column == filled)
    })
}

/// States the cost of a statement that sends these `records`, and the ways to continue.
pub(super) fn refusal(
    conn: &Connection,
    (file, options): (&Migration, &RunOptions),
    table: &str,
    records: &str,
) -> Refusal {
    let is_in_folder = options.sql.engine.folder.is_some();
    let derived = match derive::why_not_derivable(conn, file) {
        Some((statement, why)) => {
            let (line, is_write) = (statement.line, statement.action == Action::Rows);
            let remedy = if is_write { "" } else { ", so move that statement into another file" };
            format!("--derive would send none, but cannot take line {line}: {why}{remedy}")
        }
        None if is_in_folder => format!("with `{DERIVE}`, each replica computes the values itself"),
        None => "with --derive, each replica computes the values itself, and sends none".to_owned(),
    };
    let changes_schema = statements(file).iter().any(|one| matches!(one.action, Action::Schema(_)));
    let others = match (changes_schema, is_in_folder) {
        (true, _) => ", after the others have run its schema statements from a file of their own",
        (false, true) => "; the others pass over it with --baseline",
        (false, false) => "",
    };
    Refusal(format!(
        "table {} is replicated: this sends {records} to each other replica, can overwrite writes \
         that are on their way from there, and is applied again by each replica that runs the \
         file; {derived}; add --replicate if this replica alone runs it{others}",
        ident(table)
    ))
}
