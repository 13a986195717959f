//! Drizzle: the files that `meta/_journal.json` lists, in its order. A row has the entry's time and the file's SHA-256.
//! Drizzle runs only entries that are newer than the newest row. Entries of one time are told apart by their order.

use std::collections::HashMap;
use std::path::PathBuf;

use rusqlite::Connection;
use serde::Deserialize;

use super::folder::{self, Folder};
use super::settings::SettingsFile;
use super::{Claim, Entry, ForeignKeys, READ, State, Tool, checksums, down, refused, versions};
use crate::db::{DbError, Sql};
use crate::migration::MigrationError;
use crate::text::input;

pub(super) const TOOL: Tool = Tool {
    name: "drizzle",
    table: "__drizzle_migrations",
    columns: &["hash", "created_at"],
    create: "CREATE TABLE IF NOT EXISTS \"__drizzle_migrations\" (\n\
             \t\t\tid SERIAL PRIMARY KEY,\n\
             \t\t\thash text NOT NULL,\n\
             \t\t\tcreated_at numeric\n\
             \t\t)",
    foreign_keys,
    // Its rebuilds can select a column that the old table lacks, which must fail and not become text.
    double_quoted_text: false,
    has_checksums: true,
    claim,
    settings,
    list,
    recorded: |conn| {
        versions(
            conn,
            "SELECT CAST(created_at AS TEXT) FROM __drizzle_migrations WHERE created_at NOT NULL",
        )
    },
    review,
    failed: None,
};

const JOURNAL: &str = "meta/_journal.json";

#[derive(Deserialize)]
struct Journal {
    dialect: Option<String>,
    entries: Vec<JournalEntry>,
}

#[derive(Deserialize)]
struct JournalEntry {
    tag: String,
    when: i64,
}

/// drizzle-kit prefers libSQL, which turns foreign keys off to migrate. better-sqlite3 enforces them.
fn foreign_keys(folder: &Folder) -> ForeignKeys {
    let package = folder.project_file("package.json");
    if package.contains("\"@libsql/client\"") {
        ForeignKeys::Off
    } else if package.contains("\"better-sqlite3\"") {
        ForeignKeys::On
    } else {
        ForeignKeys::Unknown(
            "that depends on Drizzle's driver, and no package.json names better-sqlite3 or libSQL",
        )
    }
}

/// Drizzle 1.0 has no journal. It only needs `NAME/migration.sql`, as Prisma does.
fn claim(folder: &Folder) -> Claim {
    let has_snapshot = |path: &PathBuf| path.with_file_name("snapshot.json").exists();
    if folder.path.join(JOURNAL).exists() || folder.scripts().any(has_snapshot) {
        return Claim::Likely;
    }
    let is_own = |path: &&PathBuf| folder::file_name(path) == "migration.sql";
    let mut own = folder.scripts().filter(is_own).peekable();
    if own.peek().is_none() || folder.names.iter().any(|name| name == "migration_lock.toml") {
        Claim::No
    } else if own.any(|path| folder::text(path).contains("--> statement-breakpoint"))
        || folder.project_file("package.json").contains("\"drizzle-orm\"")
    {
        Claim::Likely
    } else {
        Claim::Possible
    }
}

/// Whether Drizzle's history has the checksum of a file of the folder.
pub(super) fn has_applied_any(conn: &Connection, folder: &Folder) -> bool {
    let sql = "SELECT hash FROM __drizzle_migrations";
    let Ok(applied) = conn.all(READ, sql, [], |row| row.get::<_, String>(0)) else { return false };
    let files = folder.scripts().filter_map(|path| folder::read(path).ok());
    // An empty file is anybody's.
    let files = files.filter(|bytes| down::has_statement(&String::from_utf8_lossy(bytes)));
    files.flat_map(|bytes| checksums::<sha2::Sha256>(&bytes)).any(|own| applied.contains(&own))
}

/// The configuration is code, so only the text of its `migrations: { .. }` can be read.
fn settings(folder: &Folder) -> Result<(), String> {
    for extension in ["ts", "js", "json", "mts", "mjs", "cts", "cjs"] {
        let Some(file) = SettingsFile::find(folder, &format!("drizzle.config.{extension}"))? else {
            continue;
        };
        let code = file.text.lines().filter(|line| !line.trim_start().starts_with("//"));
        let code: String = code.flat_map(str::chars).filter(|c| !" \t\"'`".contains(*c)).collect();
        let sections = code.split("migrations:{").skip(1).filter_map(|rest| rest.split('}').next());
        let names_other = |member: &str| {
            member.starts_with("table") && !member.starts_with("table:__drizzle_migrations")
        };
        if sections.flat_map(|section| section.split(',')).any(names_other) {
            return Err(file.unsupported("migrations.table"));
        }
    }
    Ok(())
}

fn list(folder: &Folder) -> Result<Vec<Entry>, MigrationError> {
    let path = folder.path.join(JOURNAL);
    if !path.exists() {
        let problem = "it is missing; restore it. dotfill does not know the history of Drizzle 1.0, \
                       whose folders have no journal: use `drizzle-kit migrate`, or pass --tool none \
                       to run every file that dotfill has not run";
        return Err(refused(&path, problem.to_owned()));
    }
    let journal: Journal = serde_json::from_slice(input::without_bom(&folder::read(&path)?))
        .map_err(|error| refused(&path, format!("{error}; repair Drizzle's journal")))?;
    if let Some(dialect) = journal.dialect.filter(|one| !["sqlite", "turso"].contains(&&**one)) {
        let problem =
            format!("these migrations are for {dialect}; name the folder of those for SQLite");
        return Err(refused(&path, problem));
    }
    let mut earlier = HashMap::new();
    let entry = |JournalEntry { tag, when }| {
        let count = earlier.entry(when).or_insert(0);
        let own = own_row(when, std::mem::replace(count, *count + 1));
        let path = folder.path.join(format!("{tag}.sql"));
        let checksums = checksums::<sha2::Sha256>(&folder::read(&path)?);
        let hash = &checksums[0];
        let entry = Entry::new(
            path,
            &when.to_string(),
            format!(
                "INSERT INTO __drizzle_migrations (hash, created_at) VALUES ('{hash}', {when})"
            ),
            format!("DELETE FROM __drizzle_migrations WHERE {own}"),
            format!("SELECT 1 FROM __drizzle_migrations WHERE {own}"),
        );
        Ok(Entry { checksums, ..entry })
    };
    journal.entries.into_iter().map(entry).collect()
}

/// The condition for the row of an entry that follows `earlier` others of its time.
fn own_row(when: impl std::fmt::Display, earlier: usize) -> String {
    format!(
        "rowid = (SELECT rowid FROM __drizzle_migrations WHERE created_at = {when} \
         ORDER BY rowid LIMIT 1 OFFSET {earlier})"
    )
}

fn review(conn: &Connection, entries: &[Entry], states: &mut [State]) -> Result<(), DbError> {
    let newer = "SELECT 1 FROM __drizzle_migrations WHERE created_at >= ?1";
    let mut earlier = HashMap::new();
    for (entry, state) in entries.iter().zip(states) {
        let when = &entry.version;
        let count = earlier.entry(when).or_insert(0);
        let own = own_row(when, std::mem::replace(count, *count + 1));
        let hash = format!("SELECT hash FROM __drizzle_migrations WHERE {own} AND hash <> ''");
        if let Some(hash) = conn.first(READ, &hash, [], |row| row.get::<_, String>(0))? {
            let accept = format!(
                ", or accept the edit with: UPDATE __drizzle_migrations SET hash = '{}' \
                 WHERE created_at = {when} AND hash = {}",
                entry.checksums[0],
                crate::db::quote::text(&hash)
            );
            *state = entry.state_with(&hash, &accept);
        } else if *state == State::Pending && conn.has(READ, newer, [when])? {
            *state = State::Passed;
        }
    }
    Ok(())
}
