//! golang-migrate: `VERSION_name.up.sql`, in the order of the versions. The history is one row with the newest version.

use std::collections::HashSet;
use std::path::Path;

use rusqlite::Connection;

use super::folder::{Folder, file_name, has_extension};
use super::settings::variable;
use super::{Claim, Entry, ForeignKeys, State, Tool, numbered, versions};
use crate::db::DbError;

pub(super) const TOOL: Tool = Tool {
    name: "golang-migrate",
    table: "schema_migrations",
    columns: &["version", "dirty"],
    create: "CREATE TABLE IF NOT EXISTS schema_migrations (version uint64,dirty bool);
             CREATE UNIQUE INDEX IF NOT EXISTS version_unique ON schema_migrations (version)",
    // The tool takes its URL as a flag, which projects fill from this variable.
    foreign_keys: |folder| ForeignKeys::unless_named(variable(folder, "DATABASE_URL")),
    double_quoted_text: true,
    has_checksums: false,
    claim: |folder| Claim::by_files(folder, |path| version(path).is_some()),
    settings: |_| Ok(()),
    list: |folder| Ok(list(folder)),
    recorded: |conn| {
        versions(conn, "SELECT CAST(version AS TEXT) FROM schema_migrations WHERE version >= 0")
    },
    review,
    failed: Some((
        "SELECT CAST(version AS TEXT) FROM schema_migrations WHERE dirty",
        "name the last complete version with `migrate force VERSION`",
    )),
};

/// The tool takes any extension after `.up.`.
fn version(path: &Path) -> Option<i64> {
    let name = file_name(path).to_ascii_lowercase();
    numbered(name.rsplit_once(".up.")?.0).map(|(version, _)| version)
}

fn list(folder: &Folder) -> Vec<Entry> {
    let mut files: Vec<_> =
        folder.paths().filter_map(|path| Some((version(&path)?, path))).collect();
    // A copy such as `1_a.up.sql.bak` is no further migration.
    let scripts: HashSet<_> = folder.scripts().filter_map(|path| version(path)).collect();
    files.retain(|(version, path)| has_extension(path, "sql") || !scripts.contains(version));
    files.sort();
    let mut previous = None;
    let entries = files.into_iter().map(|(version, path)| {
        let change = match previous.replace(version) {
            Some(previous) => format!("UPDATE schema_migrations SET version = {previous}"),
            None => "DELETE FROM schema_migrations".to_owned(),
        };
        let obstacle = (!has_extension(&path, "sql")).then(|| {
            "its name does not end in .sql; rename it, or apply it with `migrate up 1`".to_owned()
        });
        let problem = (!file_name(&path).contains(".up.")).then(|| {
            "its tool only runs a file whose name has .up. in lower case; rename or remove it"
                .to_owned()
        });
        let entry = Entry::new(
            path,
            &version.to_string(),
            format!(
                "DELETE FROM schema_migrations;
                 INSERT INTO schema_migrations (version, dirty) VALUES ({version}, 0)"
            ),
            format!("{change} WHERE version = {version}"),
            format!("SELECT 1 FROM schema_migrations WHERE version >= {version}"),
        );
        Entry { obstacle, ..entry }.stopped_by(problem)
    });
    entries.collect()
}

/// Like the tool, refuses to continue from a version that the folder lacks.
fn review(conn: &Connection, entries: &[Entry], states: &mut [State]) -> Result<(), DbError> {
    if let Some(version) = TOOL.find_missing((TOOL.recorded)(conn)?, entries)
        && let Some(next) = states.iter_mut().find(|state| **state == State::Pending)
    {
        *next = State::Conflict(format!(
            "the database is at version {version}, which no file of the folder has; add that file, \
             or correct the version with `migrate force VERSION`"
        ));
    }
    Ok(())
}
