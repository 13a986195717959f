//! The step that the Corrosion agent needs next for the indexes of a migration.

use std::path::Path;

use super::{Context, output};
use crate::api::inspect::doctor::describe_action;
use crate::api::inspect::doctor::shell::word;
use crate::db::DbError;
use crate::db::crdt::corrosion::schema::CreateIndex;
use crate::db::crdt::{environment, reader};
use crate::db::quote::{ident, shown};
use crate::derived::plan::SchemaStatement;
use crate::job::agent_indexes::{Pending, list_pending, next_steps};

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
    let pending = reader(&context.db).and_then(|conn| next_steps(&conn, config(context), id));
    let described = pending.iter().flatten().map(|one| describe(one, context));
    described.map(|[action, why]| format!("{why}; next: {action}")).collect()
}

/// Gives those warnings if the result is JSON, or one line among many.
pub(super) fn warn_beside_json(context: &Context, id: &str) {
    if context.args.output.json || context.part.is_one_of_many {
        for warning in warnings(context, id) {
            log::warn!("{id}: {warning}");
        }
    }
}

/// The next steps for the indexes among the `statements` that `schema` prints.
pub(super) fn schema_notes(
    context: &Context,
    statements: &[SchemaStatement],
) -> Result<Vec<String>, DbError> {
    let conn = reader(&context.db)?;
    if !environment(&conn)?.corrosion {
        return Ok(Vec::new());
    }
    let (pending, mut notes) = (list_pending(&conn, None)?, Vec::new());
    for statement in statements {
        let Some(index) = CreateIndex::parse(statement.sql.trim_start_matches("-- ")) else {
            continue;
        };
        if let Some(one) =
            pending.iter().find(|one| one.index.name.eq_ignore_ascii_case(&index.name))
        {
            let [action, why] = describe(one, context);
            notes.push(format!("{why}; next: {action}"));
        } else if !statement.exists {
            notes.push(shown(&format!(
                "index {}: the agent would build it while all writers wait; to build it online, \
                 leave it out of the schema files for now; next: {}",
                ident(&index.name),
                context.command("run")
            )));
        }
    }
    Ok(notes)
}
