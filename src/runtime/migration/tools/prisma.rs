//! Prisma: `NAME/migration.sql`, in the order of the names as text. The checksum is SHA-256, and times are milliseconds.

use std::path::Path;

use rusqlite::Connection;

use super::folder::{self, Folder, file_name, title};
use super::settings::SettingsFile;
use super::{Claim, Entry, ForeignKeys, READ, State, Tool, checksums, versions};
use crate::db::quote::text;
use crate::db::{DbError, Sql};
use crate::migration::MigrationError;

pub(super) const TOOL: Tool = Tool {
    name: "prisma",
    table: "_prisma_migrations",
    columns: &["migration_name", "checksum", "finished_at", "rolled_back_at"],
    create: r#"CREATE TABLE IF NOT EXISTS "_prisma_migrations" (
    "id"                    TEXT PRIMARY KEY NOT NULL,
    "checksum"              TEXT NOT NULL,
    "finished_at"           DATETIME,
    "migration_name"        TEXT NOT NULL,
    "logs"                  TEXT,
    "rolled_back_at"        DATETIME,
    "started_at"            DATETIME NOT NULL DEFAULT current_timestamp,
    "applied_steps_count"   INTEGER UNSIGNED NOT NULL DEFAULT 0
)"#,
    foreign_keys: |_| ForeignKeys::On,
    double_quoted_text: true,
    has_checksums: true,
    claim,
    settings,
    list,
    recorded: |conn| {
        versions(conn, "SELECT migration_name FROM _prisma_migrations WHERE rolled_back_at IS NULL")
    },
    review,
    failed: Some((
        "SELECT migration_name FROM _prisma_migrations \
         WHERE finished_at IS NULL AND rolled_back_at IS NULL",
        "run `prisma migrate resolve` with --applied or --rolled-back",
    )),
};

/// A random UUID of version 4.
const UUID: &str = "lower(printf('%s-%s-4%.3s-a%.3s-%s', hex(randomblob(4)), hex(randomblob(2)), \
                    hex(randomblob(2)), hex(randomblob(2)), hex(randomblob(6))))";
const NOW: &str = "CAST(unixepoch('subsec') * 1000 AS INTEGER)";

fn claim(folder: &Folder) -> Claim {
    if !folder.scripts().any(|path| is_migration(path)) {
        Claim::No
    } else if folder.names.iter().any(|name| name == "migration_lock.toml") {
        Claim::Likely
    } else {
        Claim::Possible
    }
}

fn settings(folder: &Folder) -> Result<(), String> {
    if let Some(path) = folder.subfolder_without("migration.sql") {
        return Err(format!("{} has no migration.sql", path.display()));
    }
    let Some(lock) = SettingsFile::find(folder, "migration_lock.toml")? else { return Ok(()) };
    match lock.toml()?.get("provider").and_then(toml::Value::as_str) {
        None | Some("sqlite") => Ok(()),
        Some(other) => Err(format!("{} says that they are for {other}", lock.path.display())),
    }
}

fn is_migration(path: &Path) -> bool {
    file_name(path).eq_ignore_ascii_case("migration.sql")
}

fn list(folder: &Folder) -> Result<Vec<Entry>, MigrationError> {
    let mut paths: Vec<_> = folder.scripts().filter(|path| is_migration(path)).collect();
    paths.sort_by_cached_key(|path| title(path));
    let entries = paths.into_iter().map(|path| {
        let mut checksums = checksums::<sha2::Sha256>(&folder::read(path)?);
        let (name, checksum) = (text(&title(path)), &checksums[0]);
        let rows =
            format!("_prisma_migrations WHERE migration_name = {name} AND rolled_back_at IS NULL");
        let entry = Entry::new(
            path.clone(),
            &title(path),
            format!(
                "INSERT INTO _prisma_migrations \
                 (id, checksum, migration_name, started_at, finished_at, applied_steps_count) \
                 VALUES ({UUID}, '{checksum}', {name}, {NOW}, {NOW}, 1)"
            ),
            format!("DELETE FROM {rows}"),
            format!("SELECT 1 FROM {rows}"),
        );
        checksums.extend(checksums.iter().map(|one| unpadded(one)).collect::<Vec<_>>());
        Ok(Entry { checksums, ..entry }.ending_in("migration.sql"))
    });
    entries.collect()
}

/// A checksum as early releases of Prisma wrote it, without the leading zero of a byte.
fn unpadded(checksum: &str) -> String {
    let bytes = (0..checksum.len()).step_by(2).map(|at| &checksum[at..at + 2]);
    bytes.map(|byte| byte.strip_prefix('0').unwrap_or(byte)).collect()
}

fn review(conn: &Connection, entries: &[Entry], states: &mut [State]) -> Result<(), DbError> {
    let sql = "SELECT checksum FROM _prisma_migrations \
               WHERE migration_name = ?1 AND rolled_back_at IS NULL";
    for (entry, state) in entries.iter().zip(states).filter(|(_, state)| **state == State::Applied)
    {
        let accept = format!(
            ", or accept the edit with: UPDATE _prisma_migrations SET checksum = '{}' \
             WHERE migration_name = {}",
            entry.checksums[0],
            text(&entry.version)
        );
        *state = entry.state_with(&conn.value::<String>(READ, sql, [&entry.version])?, &accept);
    }
    Ok(())
}
