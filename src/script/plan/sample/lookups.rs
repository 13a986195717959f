//! Decides whether the sample can leave out a table in which rows are only looked up, and read the real one.
//!
//! Only a bare name in a statement finds the real table. A view or a trigger looks in its own database.

use rusqlite::Connection;

use crate::analyse::rehearse::Step;
use crate::db::DbError;
use crate::db::schema::Objects;
use crate::migration::script::{Action, Ddl, ParsedSql};

/// Whether `steps` reach `table` only by its bare name. `source` is the real database.
pub(super) fn needs_no_copy(
    source: &Connection,
    table: &str,
    steps: &[&Step],
) -> Result<bool, DbError> {
    let mut others = Objects::of(source).kinds(&["view", "trigger"]).all()?;
    others.retain(|object| object.table != table);
    let definitions: Vec<ParsedSql> = others
        .iter()
        .map(|object| ParsedSql::new(object.sql.clone().unwrap_or_default()))
        .collect();
    // The table, and then the views and the triggers that read it, also through views.
    let mut names = vec![table];
    while let Some((object, _)) = others
        .iter()
        .zip(&definitions)
        .find(|(object, sql)| !names.contains(&object.name.as_str()) && sql.mentions(&names))
    {
        names.push(&object.name);
    }
    let readers = &names[1..];
    let own = Objects::of(source).on_table(table).names()?;

    let needs_copy = |step: &&Step| {
        let mut fired = step.effects().into_iter().flat_map(|effects| effects.triggers.keys());
        let by_schema = match &step.statement.action {
            Action::Schema(Ddl::Create { kind, .. }) if kind == "view" || kind == "trigger" => {
                step.sql.mentions(&names)
            }
            Action::Schema(Ddl::Drop { name, .. }) => own.iter().any(|own| own == name),
            Action::Schema(Ddl::Create { .. } | Ddl::AddColumn { .. }) => false,
            // `SQLite` then compiles every view and trigger.
            Action::Schema(_) => !readers.is_empty(),
            _ => false,
        };
        by_schema
            || step.sql.mentions(readers)
            || fired.any(|trigger| readers.contains(&trigger.as_str()))
            || is_qualified(&step.sql, table)
    };
    Ok(!steps.iter().any(needs_copy))
}

/// Whether `sql` has `main.table`.
fn is_qualified(sql: &ParsedSql, table: &str) -> bool {
    let tokens = sql.tokens();
    let is_name = |at: usize, name: &str| tokens.name(at) == name;
    let mut ends = tokens.all().skip(2);
    ends.any(|at| tokens.is(at - 1, ".") && is_name(at - 2, "main") && is_name(at, table))
}
