//! The step that the Corrosion agent needs next for the indexes of a migration.

use std::path::Path;

use rusqlite::Connection;

use super::{Context, output};
use crate::api::inspect::doctor::describe_action;
use crate::api::inspect::doctor::shell::word;
use crate::db::DbError;
use crate::db::crdt::corrosion::schema::{CreateIndex, created_table, is_agents_table};
use crate::db::crdt::{environment, reader};
use crate::db::quote::{ident, shown};
use crate::derived::plan::SchemaStatement;
use crate::job::agent_indexes::{Pending, list_pending, next_steps, schema_files};

fn config(context: &Context) -> Option<&Path> {
    context.flags().job.agent.as_deref()
}

fn describe(pending: &Pending, context: &Context) -> [String; 2] {
    let problem = format!("index {}: {}", ident(&pending.index.name), pending.problem);
    [describe_action(pending, &context.db), problem].map(|text| shown(&text))
}

/// The lines of that step for migration `id`, if one is left. Advice must not fail, so an
/// unreadable database gives none.
pub(super) fn next_lines(context: &Context, id: &str) -> Option<Vec<(&'static str, String)>> {
    if context.part.lacks_agent {
        return None;
    }
    let pending = next_steps(&reader(&context.db).ok()?, config(context), id).ok()?;
    let described = pending.iter().map(|one| describe(one, context));
    let mut lines: Vec<_> =
        described.flat_map(|[action, why]| output::next(action, &why)).collect();
    if lines.is_empty() {
        return None;
    }
    lines
        .push(("then", format!("dotfill doctor --db {}", word(&context.db.display().to_string()))));
    lines.push(("", "prints the next step, if one is left".to_owned()));
    Some(lines)
}

/// The same as warnings, for output that has no room for those lines.
pub(super) fn warnings(context: &Context, id: &str) -> Vec<String> {
    let pending = context.read(|conn| next_steps(conn, config(context), id));
    let described = pending.iter().flatten().map(|one| describe(one, context));
    described.map(|[action, why]| format!("{why}; next: {action}")).collect()
}

/// Gives those warnings if the result is JSON, or one line among many.
pub(super) fn warn_beside_json(context: &Context, id: &str) {
    if !context.part.lacks_agent && (context.args.output.json || context.part.is_one_of_many) {
        for warning in warnings(context, id) {
            log::warn!("{id}: {warning}");
        }
    }
}

/// The index of `statement`, if the agent would have to build it on an existing table.
fn find_unbuilt(
    conn: &Connection,
    statement: &SchemaStatement,
) -> Result<Option<CreateIndex>, DbError> {
    let is_unbuilt = !statement.exists && is_agents_table(conn, &statement.table)?;
    Ok(CreateIndex::parse(&statement.sql).filter(|_| is_unbuilt))
}

/// The `statements` as a schema file, with which a reload builds no index while all writers wait.
pub(super) fn schema_text(
    conn: &Connection,
    statements: &[SchemaStatement],
) -> Result<String, DbError> {
    let print = |statement: &SchemaStatement| {
        Ok(match find_unbuilt(conn, statement)? {
            Some(index) => index.as_comment(),
            None if statement.exists => format!("-- already exists\n{}", statement.sql),
            None => statement.sql.clone(),
        })
    };
    statements.iter().map(print).collect()
}

/// The next steps for the indexes among the `statements` that `schema` prints.
pub(super) fn schema_notes(
    (conn, context): (&Connection, &Context),
    statements: &[SchemaStatement],
) -> Result<Vec<String>, DbError> {
    if !environment(conn)?.corrosion {
        return Ok(Vec::new());
    }
    let (pending, mut notes) = (list_pending(conn, None)?, Vec::new());
    for statement in statements {
        let own = CreateIndex::parse(statement.sql.trim_start_matches("-- "));
        let is_printed = |one: &&Pending| match &own {
            Some(index) => one.index.name == index.name,
            None => one.index.table == statement.table,
        };
        let steps = pending.iter().filter(is_printed).map(|one| describe(one, context));
        let mut steps: Vec<_> =
            steps.map(|[action, why]| format!("{why}; next: {action}")).collect();
        if steps.is_empty()
            && let Some(index) = find_unbuilt(conn, statement)?
        {
            steps.push(shown(&format!(
                "index {}: the agent would build it while all writers wait; to build it online, \
                 leave it out of the schema files for now; next: {}",
                ident(&index.name),
                context.command("run")
            )));
        }
        steps.retain(|step| !notes.contains(step));
        notes.extend(steps);
    }
    Ok(notes)
}

/// Says where the `statements` belong whose tables the agent's schema files have already.
pub(super) fn schema_places(
    conn: &Connection,
    statements: &[SchemaStatement],
) -> Result<Vec<String>, DbError> {
    let Some(files) = schema_files(conn)? else { return Ok(Vec::new()) };
    let mut places = Vec::new();
    for statement in statements.iter().filter(|one| !one.exists) {
        if let Some(table) = created_table(&statement.sql)
            && let Some(file) = files.file_of_table(&table)
        {
            places.push(shown(&format!(
                "the agent takes the last definition of {table}: replace the one in {}, or save \
                 this under a later name",
                file.display()
            )));
        }
    }
    Ok(places)
}
