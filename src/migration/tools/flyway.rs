//! Flyway: `V1_2__name.sql` in the order of the versions, then `R__name.sql` by name, again after each edit. The
//! checksum is the CRC-32 of the lines without their ends.

use std::path::{Path, PathBuf};

use rusqlite::Connection;

use super::folder::{self, Folder, file_name, has_extension};
use super::{Claim, Entry, READ, State, Tool, refuse_out_of_order};
use crate::db::quote::text;
use crate::db::{DbError, Sql};
use crate::migration::{MigrationError, input};

pub(super) const TOOL: Tool = Tool {
    name: "flyway",
    table: "flyway_schema_history",
    columns: &["installed_rank", "version", "checksum", "success"],
    create: r#"CREATE TABLE IF NOT EXISTS "flyway_schema_history" (
    "installed_rank" INT NOT NULL PRIMARY KEY,
    "version" VARCHAR(50),
    "description" VARCHAR(200) NOT NULL,
    "type" VARCHAR(20) NOT NULL,
    "script" VARCHAR(1000) NOT NULL,
    "checksum" INT,
    "installed_by" VARCHAR(100) NOT NULL,
    "installed_on" TEXT NOT NULL DEFAULT (strftime('%Y-%m-%d %H:%M:%f','now')),
    "execution_time" INT NOT NULL,
    "success" BOOLEAN NOT NULL
);
CREATE INDEX IF NOT EXISTS "flyway_schema_history_s_idx" ON "flyway_schema_history" ("success")"#,
    foreign_keys: |_| false,
    double_quoted_text: true,
    has_checksums: true,
    claim,
    list,
    review,
    failed: Some((
        "SELECT script FROM flyway_schema_history WHERE NOT success",
        "run `flyway repair`",
    )),
};

/// Flyway searches subfolders; this bounds a cycle of links.
const DEPTH_MAX: usize = 8;

/// The parts of a file's name.
pub(super) struct Name {
    /// With dots; empty for a repeatable migration.
    pub version: String,
    pub description: String,
}

impl Name {
    pub fn read(name: &str) -> Option<Self> {
        let stem = name.rsplit_once('.')?.0;
        let (head, description) = stem.split_once("__").unwrap_or((stem, ""));
        let version = match head.strip_prefix(['V', 'v']) {
            Some(version) => {
                Some(version.replace('_', ".")).filter(|one| numbers(one).is_some())?
            }
            None if head.eq_ignore_ascii_case("r") && !description.is_empty() => String::new(),
            None => return None,
        };
        Some(Self { version, description: description.replace('_', " ") })
    }
}

/// A version as it is compared: 1.02.0 is 1.2.
fn numbers(version: &str) -> Option<Vec<u128>> {
    let mut parts = version.split('.').map(|part| part.parse().ok()).collect::<Option<Vec<_>>>()?;
    while parts.pop_if(|last| *last == 0).is_some() {}
    Some(parts)
}

fn claim(folder: &Folder) -> Claim {
    let is_own = |path: &Path| Name::read(&file_name(path)).is_some();
    let is_callback =
        |path: &Path| ["before", "after"].iter().any(|w| file_name(path).starts_with(w));
    let files = files(&folder.path, 0);
    if files.is_empty() {
        Claim::No
    } else if folder.scripts().all(|path| is_own(path) || is_callback(path))
        && files.iter().any(|(path, _)| file_name(path).contains("__"))
    {
        Claim::Likely
    } else {
        Claim::Possible
    }
}

/// The migrations in a folder and its subfolders, also those that are code.
fn files(folder: &Path, depth: usize) -> Vec<(PathBuf, Name)> {
    let mut found = Vec::new();
    let paths = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    for path in paths.filter(|path| !file_name(path).starts_with('.')) {
        if path.is_dir() && depth < DEPTH_MAX {
            found.extend(files(&path, depth + 1));
        } else if ["sql", "java", "kt", "class", "py", "sh", "ps1"]
            .iter()
            .any(|e| has_extension(&path, e))
        {
            found.extend(Name::read(&file_name(&path)).map(|name| (path, name)));
        }
    }
    found
}

fn list(folder: &Folder) -> Result<Vec<Entry>, MigrationError> {
    let mut files = files(&folder.path, 0);
    files.sort_by_cached_key(|(_, name)| {
        (name.version.is_empty(), numbers(&name.version), name.description.clone())
    });
    files.into_iter().map(|(path, name)| entry(&folder.path, path, &name)).collect()
}

fn entry(folder: &Path, path: PathBuf, name: &Name) -> Result<Entry, MigrationError> {
    let mut bytes = input::without_bom(&folder::read(&path)?).to_vec();
    let obstacle = if has_extension(&path, "sql") {
        placeholder(&String::from_utf8_lossy(&bytes))
            .map(|name| format!("it has the placeholder {name}"))
    } else {
        Some("it is code, not SQL".to_owned())
    };
    bytes.retain(|byte| !b"\r\n".contains(byte));
    let checksum = crc32fast::hash(&bytes).cast_signed();
    let script = text(&path.strip_prefix(folder).unwrap_or(&path).to_string_lossy());
    let description = text(&name.description);
    let (version, own, is_current) = if name.version.is_empty() {
        let own = format!("version IS NULL AND description = {description}");
        ("NULL".to_owned(), own, format!(" AND checksum = {checksum}"))
    } else {
        (text(&name.version), format!("version = {}", text(&name.version)), String::new())
    };
    let newest = format!(
        "flyway_schema_history WHERE installed_rank = \
         (SELECT max(installed_rank) FROM flyway_schema_history WHERE {own})"
    );
    let entry = Entry::new(
        path,
        &name.version,
        format!(
            "INSERT INTO flyway_schema_history (installed_rank, version, description, type, script, \
             checksum, installed_by, execution_time, success) \
             SELECT coalesce(max(installed_rank), 0) + 1, {version}, {description}, 'SQL', {script}, \
             {checksum}, '', 0, 1 FROM flyway_schema_history"
        ),
        format!("DELETE FROM {newest}"),
        format!(
            "SELECT 1 FROM {newest} AND type NOT LIKE 'UNDO%' AND type <> 'DELETE'{is_current}"
        ),
    );
    let obstacle = obstacle.map(|why| format!("{why}; apply it with `flyway migrate`"));
    Ok(Entry { obstacle, checksums: vec![checksum.to_string()], ..entry })
}

/// The first `${name}` outside of comment lines.
fn placeholder(sql: &str) -> Option<&str> {
    sql.lines().filter(|line| !line.trim_start().starts_with("--")).find_map(|line| {
        let rest = &line[line.find("${")?..];
        Some(&rest[..=rest.find('}')?])
    })
}

fn review(conn: &Connection, entries: &[Entry], states: &mut [State]) -> Result<(), DbError> {
    let sql = "SELECT version, type, CAST(checksum AS TEXT) FROM flyway_schema_history \
               WHERE version IS NOT NULL ORDER BY installed_rank";
    let (mut rows, mut baseline) = (std::collections::HashMap::new(), None);
    for (version, kind, checksum) in
        conn.all(READ, sql, [], |row| <(String, String, Option<String>)>::try_from(row))?
    {
        if kind.ends_with("BASELINE") {
            baseline = numbers(&version);
        } else if kind.starts_with("UNDO") || kind == "DELETE" {
            rows.remove(&numbers(&version));
        } else {
            rows.insert(numbers(&version), checksum.filter(|_| kind == "SQL"));
        }
    }
    for (entry, state) in entries.iter().zip(states.iter_mut()) {
        let version = numbers(&entry.version);
        match rows.get(&version) {
            _ if version.is_none() => {}
            Some(Some(checksum)) => {
                *state = entry.state_with(checksum, ", or accept the edit with `flyway repair`");
            }
            found if found.is_some() || version <= baseline => *state = State::Applied,
            _ => {}
        }
    }
    refuse_out_of_order(entries, states, "flyway -outOfOrder=true migrate");
    Ok(())
}
