//! Which statements are known to be safe in place.

use crate::migration::script::{Action, Ddl, Temporary};
use crate::script::analyse::rehearse::Step;

/// Why a statement is not known to be safe in place, beside an application. `earlier` are the statements before it.
pub(crate) fn why_not_in_place(step: &Step, earlier: &[Step]) -> Option<String> {
    let has = |words: &str| step.sql.has_any(words);
    let is_new = |table: &str| {
        let creates = |ddl| matches!(ddl, Ddl::Create { kind, name } if kind == "table" && name.eq_ignore_ascii_case(table));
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
