//! sqlx: `VERSION_name.sql` or `VERSION_name.up.sql`, in the order of the versions. The checksum is SHA-384.

use std::path::Path;

use rusqlite::Connection;

use super::folder::{self, Folder, file_name};
use super::{Claim, Entry, READ, State, Tool, checksums, numbered};
use crate::db::quote::text;
use crate::db::{DbError, Sql};
use crate::migration::MigrationError;

pub(super) const TOOL: Tool = Tool {
    name: "sqlx",
    table: "_sqlx_migrations",
    columns: &["version", "success", "checksum"],
    create: "CREATE TABLE IF NOT EXISTS _sqlx_migrations (
    version BIGINT PRIMARY KEY,
    description TEXT NOT NULL,
    installed_on TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP,
    success BOOLEAN NOT NULL,
    checksum BLOB NOT NULL,
    execution_time BIGINT NOT NULL
)",
    foreign_keys: |_| true,
    double_quoted_text: true,
    has_checksums: true,
    claim,
    list,
    review,
    failed: Some((
        "SELECT CAST(version AS TEXT) FROM _sqlx_migrations WHERE NOT success",
        "delete that row",
    )),
};

/// The names alone could be anybody's, so the project has to depend on sqlx.
fn claim(folder: &Folder) -> Claim {
    let is_numbered = |path: &Path| numbered(&file_name(path)).is_some();
    if folder.all(is_numbered) && folder.project_file("Cargo.toml").contains("sqlx") {
        Claim::Likely
    } else if folder.scripts().any(|path| is_numbered(path)) {
        Claim::Possible
    } else {
        Claim::No
    }
}

fn list(folder: &Folder) -> Result<Vec<Entry>, MigrationError> {
    let mut entries = Vec::new();
    for path in folder.scripts() {
        let name = file_name(path);
        let Some((version, rest)) = numbered(&name) else { continue };
        let description =
            rest.strip_suffix(".up.sql").or(rest.strip_suffix(".sql")).unwrap_or(rest);
        let checksums = checksums::<sha2::Sha384>(&folder::read(path)?);
        let entry = Entry::new(
            path.clone(),
            &version.to_string(),
            format!(
                "INSERT INTO _sqlx_migrations (version, description, success, checksum, execution_time) \
                 VALUES ({version}, {}, 1, x'{}', -1)",
                text(&description.replace('_', " ")),
                checksums[0]
            ),
            format!("DELETE FROM _sqlx_migrations WHERE version = {version}"),
            format!("SELECT 1 FROM _sqlx_migrations WHERE version = {version}"),
        );
        entries.push((version, Entry { checksums, ..entry }));
    }
    entries.sort_by_key(|(version, _)| *version);
    Ok(entries.into_iter().map(|(_, entry)| entry).collect())
}

fn review(conn: &Connection, entries: &[Entry], states: &mut [State]) -> Result<(), DbError> {
    let sql = "SELECT lower(hex(checksum)) FROM _sqlx_migrations WHERE version = ?1";
    for (entry, state) in entries.iter().zip(states).filter(|(_, state)| **state == State::Applied)
    {
        *state = entry.state_with(&conn.value::<String>(READ, sql, [&entry.version])?, "");
    }
    Ok(())
}
