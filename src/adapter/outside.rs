//! What dotfill's other commands need to know of the records that a framework's command leaves.

use std::path::Path;

use super::each::stored::describe_loop;
use super::file::{HAS_QUERIES, migration_names};
use crate::db::{self, Access};
use crate::job::state::{MigrationRow, Phase};

fn read(path: &Path, id: &str) -> Option<MigrationRow> {
    MigrationRow::read(&db::open(path, Access::Read).ok()?, id).ok()?
}

/// The framework's names of the migrations that run under `id`, if they are several.
pub(crate) fn group_members(path: &Path, id: &str) -> Option<Vec<String>> {
    let names = migration_names(&read(path, id)?.text, id);
    (names.len() > 1).then_some(names)
}

/// How to continue `id` instead, if the command `verb` must not act on it.
pub(crate) fn why_only_framework(path: &Path, id: &str, verb: &str) -> Option<String> {
    if !["run", "plan", "rollback", "close"].contains(&verb) {
        return None;
    }
    let row = read(path, id)?;
    let names = migration_names(&row.text, id).join(", ");
    let has_queries = !names.is_empty() && row.text.contains(HAS_QUERIES.trim_end());
    if verb == "run" && row.phase == Phase::Filling && has_queries {
        return Some(format!(
            "the code of {names} has read rows that may have changed; repeat the framework's \
             command to continue"
        ));
    }
    describe_loop(path, id)
}
