//! Decides which statements are known to be safe *in place*: run one after another on the application's own tables,
//! while the application uses them.

use super::{Pending, Reason};
use crate::analyse::doubts::Doubt;
use crate::analyse::references::has_affected_children;
use crate::analyse::rehearse::Step;
use crate::db::quote::ident;
use crate::migration::script::{Action, Ddl, Temporary};

impl Pending<'_> {
    /// Names the first statement that is not known to be safe in place, judging by its text and the schema.
    pub(super) fn first_not_in_place(&self) -> Option<Reason> {
        self.steps.iter().enumerate().find_map(|(position, step)| {
            Some(Reason::of_step(step, &why_not_in_place(step, &self.steps[..position])?))
        })
    }

    /// Returns a reason that names the first statement whose foreign keys may be satisfied only once all of its rows
    /// are written. Finding it may read whole tables.
    pub(crate) fn first_with_related_rows(&self) -> Option<Reason> {
        // With `--skip-errors`, the user has asked dotfill to accept or skip each row by itself, so related rows need
        // no cut-over.
        if self.options.sql.skip_errors {
            return None;
        }
        self.steps.iter().enumerate().find_map(|(position, step)| {
            let key = step.doubts.iter().find_map(|doubt| match doubt {
                Doubt::Refills(_) => None,
                Doubt::AddsParents(key) => Some(key),
                Doubt::RemovesParents(key) => {
                    let has_children = has_affected_children(self.conn, self.steps, position, key);
                    (has_children != Some(false)).then_some(key)
                }
            })?;
            let predicate = format!(
                "writes rows that depend on each other by a foreign key of table {}",
                ident(&key.child)
            );
            Some(Reason::of_step(step, &predicate))
        })
    }
}

/// Returns the reason why `step` is not known to be safe in place while an application runs, or `None` if it is safe.
/// `earlier` are the statements before it.
pub(crate) fn why_not_in_place(step: &Step, earlier: &[Step]) -> Option<String> {
    let has = |words: &str| step.sql.has_any(words);
    let is_new = |table: &str| {
        let creates =
            |ddl| matches!(ddl, Ddl::Create { kind, name } if kind == "table" && name == table);
        earlier.iter().any(|step| step.is_effective && step.schema_change().is_some_and(creates))
    };
    let why = match (&step.statement.action, step.ddl()) {
        _ if step.statement.temporary != Temporary::No => "uses a temporary object",
        (Action::Attach(_) | Action::Detach(_), _) => "uses another database file",
        (Action::RolledBack(_), _) => "is rolled back by the file",
        _ if step.not_in_place.is_some() || step.prefers_one_transaction => {
            "needs the file to be one transaction"
        }
        (Action::Rows, _) if has("'rebuild'") && step.sql.is_search_command() => {
            "builds a search index anew"
        }
        _ if let Some(table) = step.refilled_table() => {
            return Some(format!("fills table {} again", ident(table)));
        }
        (Action::Rows | Action::Header(_) | Action::Afterwards(_) | Action::Other, _) => {
            return None;
        }
        _ if !step.is_effective => return None,
        (_, Some(Ddl::Create { kind, .. })) if kind == "table" || kind == "view" => return None,
        (_, Some(Ddl::Create { kind, .. })) if kind == "index" => {
            let is_on_new_table = step.indexed_table().is_some_and(|table| is_new(&table));
            return (has("unique") && !is_on_new_table).then(|| "adds a unique index".to_owned());
        }
        (_, Some(Ddl::AddColumn { table, .. })) if !has("check") || is_new(table) => return None,
        (_, Some(Ddl::AddColumn { .. } | Ddl::Alter { .. })) => "changes a constraint",
        (_, Some(Ddl::Create { kind, .. })) => return Some(format!("creates a {kind}")),
        (_, Some(Ddl::Drop { kind, .. })) => {
            return Some(format!("drops {} {kind}", if kind == "index" { "an" } else { "a" }));
        }
        (_, Some(Ddl::DropColumn { .. })) => "drops a column",
        (_, Some(Ddl::RenameTable { .. })) => "renames a table",
        (_, Some(Ddl::RenameColumn { .. })) => "renames a column",
        (Action::Schema(_), None) => "changes the schema",
    };
    Some(why.to_owned())
}
