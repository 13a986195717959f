//! Flyway: `V1_2__name.sql` in the order of the versions, then `R__name.sql` by name, again after each edit. The
//! checksum is the CRC-32 of the lines without their ends.

use std::path::{Path, PathBuf};

use rusqlite::Connection;

use super::flyway_settings::{self, Settings};
use super::folder::{self, Folder, file_name, has_extension};
use super::{
    Claim, Entry, ForeignKeys, READ, State, Tool, refuse_missing, refuse_out_of_order, refused,
};
use crate::db::quote::text;
use crate::db::schema::other_table_condition;
use crate::db::{DbError, Sql};
use crate::migration::MigrationError;
use crate::text::input;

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
    foreign_keys: |folder| {
        ForeignKeys::unless_named(Settings::read(folder).unwrap_or_default().connection)
    },
    double_quoted_text: true,
    has_checksums: true,
    claim,
    settings: |folder| Settings::read(folder).map(drop),
    list,
    recorded,
    review,
    failed: Some((
        "SELECT script FROM flyway_schema_history WHERE NOT success",
        "run `flyway repair`",
    )),
};

/// Flyway searches subfolders; this bounds a cycle of links.
const DEPTH_MAX: usize = 8;

/// Words in the names of callbacks that a successful `flyway migrate` never runs.
const OTHER_EVENTS: [&str; 6] = ["Undo", "Clean", "Info", "Repair", "Baseline", "Error"];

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

/// The one spelling of all versions that Flyway takes for equal.
pub(super) fn canonical(version: &str) -> String {
    numbers(version).map_or_else(|| version.to_owned(), |parts| spell(&parts))
}

fn spell(version: &[u128]) -> String {
    let parts: Vec<_> = version.iter().map(u128::to_string).collect();
    if parts.is_empty() { "0".to_owned() } else { parts.join(".") }
}

fn is_migration(path: &Path) -> bool {
    Name::read(&file_name(path)).is_some() || is_baseline(path)
}

/// The migrations in a folder and its subfolders.
pub(super) fn migrations(folder: &Path) -> Vec<PathBuf> {
    files(folder, 0).into_iter().filter(|path| is_migration(path)).collect()
}

fn claim(folder: &Folder) -> Claim {
    let is_own = |path: &Path| is_migration(path) || event(path).is_some();
    let files = migrations(&folder.path);
    let others: Vec<_> = folder.scripts().filter(|path| !is_own(path)).collect();
    if files.is_empty() {
        Claim::No
    } else if !files.iter().any(|path| file_name(path).contains("__")) {
        Claim::Possible
    } else if others.is_empty() {
        Claim::Likely
    } else if files.len() >= others.iter().filter(|path| folder::is_numbered(path)).count() {
        Claim::Partial
    } else {
        Claim::Possible
    }
}

/// Whether it is a baseline migration, `B5__name.sql`: on a new database it replaces the versions up to its own.
fn is_baseline(path: &Path) -> bool {
    let name = file_name(path);
    name.strip_prefix('B').is_some_and(|rest| Name::read(&format!("V{rest}")).is_some())
}

/// The event of a callback, such as `afterMigrate` of `afterMigrate__views.sql`.
fn event(path: &Path) -> Option<String> {
    let title = folder::title(path);
    let event = title.split("__").next()?;
    let rest = event.strip_prefix("before").or_else(|| event.strip_prefix("after"));
    let is_event = rest.is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_uppercase()));
    (is_event || event == "createSchema").then(|| event.to_owned())
}

/// The scripts and the code in a folder and its subfolders.
fn files(folder: &Path, depth: usize) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let paths = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    for path in paths.filter(|path| !file_name(path).starts_with('.')) {
        if path.is_dir() && depth < DEPTH_MAX {
            found.extend(files(&path, depth + 1));
        } else if ["sql", "java", "kt", "class", "py", "sh", "ps1"]
            .iter()
            .any(|e| has_extension(&path, e))
        {
            found.push(path);
        }
    }
    found
}

fn list(folder: &Folder) -> Result<Vec<Entry>, MigrationError> {
    let mut all = files(&folder.path, 0);
    all.sort();
    let named = all.iter().filter_map(|path| Some((path.clone(), Name::read(&file_name(path))?)));
    let mut files: Vec<_> = named.collect();
    let key = |name: &Name| match numbers(&name.version) {
        Some(version) => (false, version, String::new()),
        None => (true, Vec::new(), name.description.clone()),
    };
    files.sort_by_cached_key(|(_, name)| key(name));
    if let Some(pair) = files.windows(2).find(|pair| key(&pair[0].1) == key(&pair[1].1)) {
        let other = pair[0].0.display();
        let problem =
            format!("{other} has the same flyway version or description; give each its own");
        return Err(refused(&pair[1].0, problem));
    }
    let settings = Settings::read(folder).unwrap_or_default();
    let entry = |(path, name): (PathBuf, Name)| {
        Ok(with_stops(entry(&folder.path, path, &name)?, &all, &settings))
    };
    files.into_iter().map(entry).collect()
}

/// Adds what Flyway would do differently because of the folder's other files, `all`, or of its settings.
fn with_stops(mut entry: Entry, all: &[PathBuf], settings: &Settings) -> Entry {
    const IS_NEW: &str = "SELECT 1 WHERE NOT EXISTS (SELECT 1 FROM flyway_schema_history)";
    let is_lower_case = file_name(&entry.path).starts_with(['v', 'r']);
    entry = entry.stopped_by(is_lower_case.then(|| {
        "Flyway only runs a file whose name begins with a capital V or R; rename or remove it"
            .to_owned()
    }));
    let runs = |event: String| !OTHER_EVENTS.iter().any(|word| event.contains(word));
    let callback = all.iter().find(|path| event(path).is_some_and(runs));
    entry = entry.stopped_by(callback.map(|path| {
        format!(
            "Flyway would also run the callback {}, which dotfill does not; apply it with `flyway \
             migrate`, or move the callback out of the folder",
            path.display()
        )
    }));
    if let Some(baseline) = all.iter().rfind(|path| is_baseline(path)) {
        let problem = format!(
            "on a database without a history, Flyway begins with {} instead; begin this database \
             with `flyway migrate`, or record what it already has with --baseline",
            baseline.display()
        );
        entry = entry.stopped_if(IS_NEW.to_owned(), problem);
    }
    match (settings.baseline.as_ref(), numbers(&entry.version)) {
        (Some(last), own @ Some(_)) if own <= numbers(&last.replace('_', ".")) => {
            let has_tables =
                format!("{IS_NEW} AND {}", other_table_condition("flyway_schema_history"));
            let problem = format!(
                "with baselineOnMigrate, Flyway skips the versions up to {last} on a database that \
                 has tables; record them with --baseline"
            );
            entry.stopped_if(has_tables, problem)
        }
        _ => entry,
    }
}

fn entry(folder: &Path, path: PathBuf, name: &Name) -> Result<Entry, MigrationError> {
    let mut bytes = input::without_bom(&folder::read(&path)?).to_vec();
    let obstacle = if has_extension(&path, "sql") {
        obstacle(&path, &String::from_utf8_lossy(&bytes), name.version.is_empty())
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

/// Why only Flyway can run the script at `path`, whose text is `sql`.
fn obstacle(path: &Path, sql: &str, is_repeatable: bool) -> Option<String> {
    let placeholder =
        placeholder(sql, is_repeatable).map(|name| format!("it has the placeholder {name}"));
    placeholder.or_else(|| flyway_settings::obstacle(path))
}

/// Why only Flyway can run the undo script at `path`.
pub(super) fn undo_obstacle(folder: &Folder, path: &Path) -> Option<String> {
    let runs = |event: String| {
        (event.contains("Undo") || event.ends_with("Connect")) && !event.contains("Error")
    };
    let callback = files(&folder.path, 0).into_iter().find(|path| event(path).is_some_and(runs));
    obstacle(path, &folder::text(path), false).or_else(|| {
        callback.map(|path| format!("Flyway would also run the callback {}", path.display()))
    })
}

/// The version of an undo script, such as `U1_2__name.sql`, from its name in lower case.
pub(super) fn undone_version(name: &str) -> Option<String> {
    Some(canonical(&Name::read(&format!("v{}", name.strip_prefix('u')?))?.version))
}

/// The first `${name}` that has an effect. In a comment line it has one only on the checksum of a repeatable script.
fn placeholder(sql: &str, is_repeatable: bool) -> Option<&str> {
    let counts = |line: &&str| is_repeatable || !line.trim_start().starts_with("--");
    sql.lines().filter(counts).find_map(|line| {
        let rest = &line[line.find("${")?..];
        Some(&rest[..=rest.find('}')?])
    })
}

/// A versioned migration that the history has as applied.
struct Applied {
    /// In its [`canonical`] spelling.
    version: String,
    /// `None` for code, which lies outside of the folder.
    checksum: Option<String>,
}

/// The applied migrations in the order of their application, and the version of the baseline.
fn read_applied(conn: &Connection) -> Result<(Vec<Applied>, Option<Vec<u128>>), DbError> {
    let sql = "SELECT version, type, CAST(checksum AS TEXT) FROM flyway_schema_history \
               WHERE version IS NOT NULL ORDER BY installed_rank";
    let (mut applied, mut baseline) = (Vec::<Applied>::new(), None);
    for (version, kind, checksum) in
        conn.all(READ, sql, [], |row| <(String, String, Option<String>)>::try_from(row))?
    {
        if kind.ends_with("BASELINE") {
            baseline = numbers(&version);
            continue;
        }
        let version = canonical(&version);
        applied.retain(|row| row.version != version);
        if !kind.starts_with("UNDO") && kind != "DELETE" {
            applied.push(Applied { version, checksum: checksum.filter(|_| kind == "SQL") });
        }
    }
    Ok((applied, baseline))
}

fn recorded(conn: &Connection) -> Result<Vec<String>, DbError> {
    Ok(read_applied(conn)?.0.into_iter().map(|row| row.version).collect())
}

fn review(conn: &Connection, entries: &[Entry], states: &mut [State]) -> Result<(), DbError> {
    let (mut applied, baseline) = read_applied(conn)?;
    for (entry, state) in entries.iter().zip(states.iter_mut()) {
        let (version, spelled) = (numbers(&entry.version), canonical(&entry.version));
        match applied.iter().find(|row| row.version == spelled).map(|row| &row.checksum) {
            _ if version.is_none() => {}
            Some(Some(checksum)) => {
                *state = entry.state_with(checksum, ", or accept the edit with `flyway repair`");
            }
            found if found.is_some() || version <= baseline => *state = State::Applied,
            _ => {}
        }
    }
    refuse_out_of_order(entries, states, "flyway -outOfOrder=true migrate");
    applied.retain(|row| row.checksum.is_some() && numbers(&row.version) > baseline);
    let missing = TOOL.find_missing(applied.into_iter().map(|row| row.version).collect(), entries);
    refuse_missing(states, missing.as_ref(), "run `flyway repair` if it was deleted on purpose");
    Ok(())
}
