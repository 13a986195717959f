//! What dotfill's other commands need to know of the records that a framework's command leaves.

use std::path::Path;

use super::each::stored::{describe_loop, is_obsolete_loop};
use super::file::{HAS_QUERIES, migration_names};
use super::member::guarded_query;
use crate::api::inspect::doctor::shell::dotfill;
use crate::db::{self, Access, Sql};
use crate::job::state::{MigrationRow, Phase};
use crate::script::statement::history;

fn read(path: &Path, id: &str) -> Option<MigrationRow> {
    MigrationRow::read(&db::open(path, Access::Read).ok()?, id).ok()?
}

/// The framework's names of the migrations that run under `id`, if they are several.
pub(crate) fn group_members(path: &Path, id: &str) -> Option<Vec<String>> {
    let names = migration_names(&read(path, id)?.text, id);
    (names.len() > 1).then_some(names)
}

/// The command that removes `id`, if the framework's history has moved on without it.
fn removing_command(path: &Path, id: &str) -> Option<String> {
    let conn = db::open(path, Access::Read).ok()?;
    if is_obsolete_loop(&conn, id) {
        return Some(dotfill("forget", id, path));
    }
    let row = MigrationRow::read(&conn, id).ok()??;
    let is_open = matches!(row.phase, Phase::Filling | Phase::Failed);
    let unwritten = history::unwritten_row(&conn, id).ok()?.filter(|_| is_open)?;
    let is_recorded =
        conn.has("read the framework's history", guarded_query(&unwritten.insert)?, []);
    is_recorded.ok()?.then(|| dotfill("rollback", id, path))
}

/// What `doctor` advises for the unfinished `id`, if that is not to run it.
pub(crate) fn next_step(path: &Path, id: &str) -> Option<String> {
    removing_command(path, id).or_else(|| why_only_framework(path, id, "run"))
}

/// How to continue `id` instead, if the command `verb` must not act on it.
pub(crate) fn why_only_framework(path: &Path, id: &str, verb: &str) -> Option<String> {
    if !["run", "plan", "rollback", "close"].contains(&verb) {
        return None;
    }
    let row = read(path, id)?;
    let names = migration_names(&row.text, id).join(", ");
    if (verb != "rollback" || names.is_empty())
        && let Some(command) = removing_command(path, id)
    {
        return Some(format!(
            "the framework has changed its history since {id} was interrupted, so that work is obsolete; \
             `{command}` removes it"
        ));
    }
    let has_queries = !names.is_empty() && row.text.contains(HAS_QUERIES.trim_end());
    if verb == "run" && row.phase == Phase::Filling && has_queries {
        return Some(format!(
            "the code of {names} has read rows that may have changed; repeat the framework's \
             command to continue"
        ));
    }
    describe_loop(path, id)
}
