//! sqlx: `VERSION_name.sql` or `VERSION_name.up.sql`, in the order of the versions. The checksum is SHA-384.

use std::path::PathBuf;

use rusqlite::Connection;

use super::folder::{self, Folder, file_name, has_extension};
use super::settings::SettingsFile;
use super::{
    Claim, Entry, ForeignKeys, READ, State, Tool, checksums, down, numbered, refuse_missing,
    versions,
};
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
    foreign_keys: |_| ForeignKeys::On,
    double_quoted_text: true,
    has_checksums: true,
    claim,
    settings: |folder| ignored_characters(folder).map(drop),
    list,
    recorded: |conn| {
        versions(conn, "SELECT CAST(version AS TEXT) FROM _sqlx_migrations ORDER BY version")
    },
    review,
    failed: Some((
        "SELECT CAST(version AS TEXT) FROM _sqlx_migrations WHERE NOT success",
        "delete that row",
    )),
};

/// The names alone could be anybody's, so the project has to depend on sqlx.
fn claim(folder: &Folder) -> Claim {
    let claim = Claim::by_files(folder, |path| numbered(&file_name(path)).is_some());
    let is_used = folder.project_file("Cargo.toml").contains("sqlx")
        || !folder.project_file("sqlx.toml").is_empty();
    if is_used { claim } else { claim.min(Claim::Possible) }
}

/// The characters that `sqlx.toml` leaves out of checksums. Fails for a setting that dotfill does not follow.
fn ignored_characters(folder: &Folder) -> Result<String, String> {
    let mut ignored = String::new();
    let Some(file) = SettingsFile::find(folder, "sqlx.toml")? else { return Ok(ignored) };
    let all = file.toml()?;
    for (key, value) in all.get("migrate").and_then(toml::Value::as_table).into_iter().flatten() {
        match key.as_str() {
            "ignored-chars" if let Ok(all) = value.clone().try_into::<Vec<char>>() => {
                ignored.extend(all);
            }
            "table-name" if value.as_str() == Some(TOOL.table) => {}
            "create-schemas" if value.as_array().is_some_and(Vec::is_empty) => {}
            "migrations-dir" | "defaults" | "unrecognized-sql-files" => {}
            _ => return Err(file.unsupported(&format!("migrate.{key}"))),
        }
    }
    Ok(ignored)
}

fn list(folder: &Folder) -> Result<Vec<Entry>, MigrationError> {
    let (mut entries, ignored) = (Vec::new(), ignored_characters(folder).unwrap_or_default());
    // Only this ending makes a way down for sqlx, but it cannot apply two files of one version.
    let is_down = |path: &PathBuf| {
        file_name(path).ends_with(".down.sql")
            || down::is_down(path) && !down::has_own_version(path)
    };
    let is_up = |path: &PathBuf| has_extension(path, "sql") && !path.is_dir() && !is_down(path);
    for path in &folder.paths().filter(is_up).collect::<Vec<_>>() {
        let name = file_name(path);
        let Some((version, rest)) = numbered(&name) else { continue };
        let description =
            rest.strip_suffix(".up.sql").or(rest.strip_suffix(".sql")).unwrap_or(rest);
        let mut bytes = folder::read(path)?;
        if !ignored.is_empty() {
            bytes =
                String::from_utf8_lossy(&bytes).replace(|c| ignored.contains(c), "").into_bytes();
        }
        let checksums = checksums::<sha2::Sha384>(&bytes);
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
        entries.push((version, Entry { checksums, ..entry }.ending_in(".sql")));
    }
    entries.sort_by_key(|(version, _)| *version);
    Ok(entries.into_iter().map(|(_, entry)| entry).collect())
}

fn review(conn: &Connection, entries: &[Entry], states: &mut [State]) -> Result<(), DbError> {
    let missing = TOOL.find_missing((TOOL.recorded)(conn)?, entries);
    refuse_missing(states, missing.as_ref(), "correct its row in _sqlx_migrations");
    let sql = "SELECT lower(hex(checksum)) FROM _sqlx_migrations WHERE version = ?1";
    for (entry, state) in entries.iter().zip(states).filter(|(_, state)| **state == State::Applied)
    {
        *state = entry.state_with(&conn.value::<String>(READ, sql, [&entry.version])?, "");
    }
    Ok(())
}
