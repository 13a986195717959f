//! Drizzle: the files that `meta/_journal.json` lists, in its order. A row has the entry's time and the file's SHA-256.
//! Drizzle runs only entries that are newer than the newest row.

use rusqlite::Connection;
use serde::Deserialize;

use super::folder::{self, Folder};
use super::{Claim, Entry, READ, State, Tool, checksums, refused};
use crate::db::{DbError, Sql};
use crate::migration::{MigrationError, input};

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
    list,
    review,
    failed: None,
};

const JOURNAL: &str = "meta/_journal.json";

#[derive(Deserialize)]
struct Journal {
    entries: Vec<JournalEntry>,
}

#[derive(Deserialize)]
struct JournalEntry {
    tag: String,
    when: i64,
}

/// drizzle-kit prefers libSQL, which turns foreign keys off to migrate. better-sqlite3 enforces them.
fn foreign_keys(folder: &Folder) -> bool {
    let package = folder.project_file("package.json");
    package.contains("\"better-sqlite3\"") && !package.contains("\"@libsql/client\"")
}

fn claim(folder: &Folder) -> Claim {
    let has_snapshot = |path: &std::path::PathBuf| path.with_file_name("snapshot.json").exists();
    let is_own = folder.path.join(JOURNAL).exists() || folder.scripts().any(has_snapshot);
    if is_own { Claim::Likely } else { Claim::No }
}

fn list(folder: &Folder) -> Result<Vec<Entry>, MigrationError> {
    let path = folder.path.join(JOURNAL);
    if !path.exists() {
        let problem = "it is missing; dotfill does not know the history of Drizzle 1.0, whose folders \
                       have no journal: use `drizzle-kit migrate`, or pass --tool none";
        return Err(refused(&path, problem.to_owned()));
    }
    let journal: Journal = serde_json::from_slice(input::without_bom(&folder::read(&path)?))
        .map_err(|error| refused(&path, format!("{error}; repair Drizzle's journal")))?;
    let entry = |JournalEntry { tag, when }| {
        let path = folder.path.join(format!("{tag}.sql"));
        let checksums = checksums::<sha2::Sha256>(&folder::read(&path)?);
        let hash = &checksums[0];
        let entry = Entry::new(
            path,
            &when.to_string(),
            format!(
                "INSERT INTO __drizzle_migrations (hash, created_at) VALUES ('{hash}', {when})"
            ),
            format!("DELETE FROM __drizzle_migrations WHERE created_at = {when}"),
            format!("SELECT 1 FROM __drizzle_migrations WHERE created_at = {when}"),
        );
        Ok(Entry { checksums, ..entry })
    };
    journal.entries.into_iter().map(entry).collect()
}

fn review(conn: &Connection, entries: &[Entry], states: &mut [State]) -> Result<(), DbError> {
    let hash = "SELECT hash FROM __drizzle_migrations WHERE created_at = ?1 AND hash <> ''";
    let newer = "SELECT 1 FROM __drizzle_migrations WHERE created_at > ?1";
    for (entry, state) in entries.iter().zip(states) {
        let when = &entry.version;
        if let Some(hash) = conn.first(READ, hash, [when], |row| row.get::<_, String>(0))? {
            let accept = format!(
                ", or accept the edit with: UPDATE __drizzle_migrations SET hash = '{}' \
                 WHERE created_at = {when}",
                entry.checksums[0]
            );
            *state = entry.state_with(&hash, &accept);
        } else if *state == State::Pending && conn.has(READ, newer, [when])? {
            *state = State::Passed;
        }
    }
    Ok(())
}
