//! Other migration tools: their folders, their order and their history tables.
//!
//! A *history table* is the table in which a tool, such as Flyway or goose, records the migrations that it has applied.
//! A migration is *pending* until it has a row there. An *entry* is one migration of a tool's folder, and a *stop* is a
//! reason to refuse the run.
//!
//! Each tool has one file, which defines one [`Tool`]. The other modules are shared, and none writes to a database:
//!
//! - `folder` lists the files of a folder, and `order` sorts files that belong to no known tool.
//! - `down` decides what counts as a down migration, and `undo` says how a tool runs one.
//! - `history` reads a tool's history table.
//!
//! dotfill never runs a file that the folder's own tool would not run. If it meets something that it does not
//! understand, it stops at one of three levels:
//!
//! - [`Tool::check_settings`] refuses the whole folder.
//! - A [`Stop`] refuses the run while its migration is pending.
//! - An [`Entry::obstacle`] ends the run after the earlier migrations have run.
//!
//! A file with a tool's marker, such as `-- migrate:up`, is a migration whatever its name, unless a
//! migration beside it has the same version.

mod dbmate;
mod diesel;
pub mod down;
mod drizzle;
mod flyway;
mod flyway_settings;
pub mod folder;
mod golang_migrate;
mod goose;
mod history;
pub mod order;
mod prisma;
mod settings;
mod sqlx;
mod transaction;
mod undo;

use std::path::{Path, PathBuf};

use rusqlite::Connection;

use self::folder::Folder;
pub use self::history::History;
pub use self::undo::DownRules;
use super::{MigrationError, place};
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Sql};

/// All supported tools. If a folder matches two tools equally well, the earlier one in this list is chosen.
pub const TOOLS: [&Tool; 8] = [
    &drizzle::TOOL,
    &prisma::TOOL,
    &dbmate::TOOL,
    &goose::TOOL,
    &flyway::TOOL,
    &diesel::TOOL,
    &sqlx::TOOL,
    &golang_migrate::TOOL,
];

/// The SQL that records a file in the history table of the application's own migration tool.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryRow {
    /// Statements that run once, in the transaction that completes the file.
    pub insert: String,
    /// Statements that run in the transaction that completes a rollback of the file.
    pub delete: Option<String>,
    /// A query that returns a row while the file is recorded. If dotfill has written the row and this query finds
    /// none, the tool has reverted the file, and the file runs again.
    pub exists: Option<String>,
}

impl HistoryRow {
    /// Creates a history row that the SQL `insert` writes, with no `delete` or `exists` statement.
    pub fn new(insert: impl Into<String>) -> Self {
        Self { insert: insert.into(), ..Self::default() }
    }

    /// Whether the tool's history table has this row. Returns `None` if the row has no `exists` query.
    #[doc(hidden, alias = "internal")]
    pub fn is_present(&self, conn: &Connection) -> Result<Option<bool>, DbError> {
        let Some(query) = &self.exists else { return Ok(None) };
        match conn.prepare(query).and_then(|mut query| query.exists([])) {
            Err(error) if db::expr::plain(&error).starts_with("no such table") => Ok(Some(false)),
            found => db::Doing::doing(found.map(Some), "look for the history row"),
        }
    }
}

/// What dotfill knows of one migration tool.
#[derive(Debug)]
pub struct Tool {
    /// The tool's name, as `--tool` takes it.
    pub name: &'static str,
    /// The name of the tool's history table. `columns` tells it apart from another tool's table of the same name.
    pub table: &'static str,
    columns: &'static [&'static str],
    /// Statements that create the history table as the tool does, unless it exists.
    pub create: &'static str,
    pub foreign_keys: fn(&Folder) -> ForeignKeys,
    /// Whether the tool's build of `SQLite` reads an unknown name in double quotes as a string.
    pub double_quoted_text: bool,
    /// Whether the tool's history table stores a checksum of each migration.
    pub has_checksums: bool,
    claim: fn(&Folder) -> Claim,
    /// Fails if the project configures the tool with a setting that dotfill does not support.
    settings: fn(&Folder) -> Result<(), String>,
    /// Lists the migrations of a folder, in the tool's order.
    list: fn(&Folder) -> Result<Vec<Entry>, MigrationError>,
    /// Reads the versions that the history table records as applied. They are in the order in which they were applied,
    /// if the tool stores that order.
    recorded: fn(&Connection) -> Result<Vec<String>, DbError>,
    /// Adjusts the state of each migration (pending, applied and so on) by the tool's own rules, such as on checksums
    /// or order. The initial states only say whether the history table has a row.
    review: Review,
    /// A query that finds a migration which the tool has begun and not finished, and the remedy to show for it.
    failed: Option<(&'static str, &'static str)>,
}

/// Whether the connection on which a tool runs its migrations enforces foreign keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForeignKeys {
    On,
    Off,
    /// Foreign keys may be on, for the given reason. dotfill runs a file only if they make no difference to it.
    Unknown(&'static str),
    /// Nothing in the project is known to turn foreign keys on. If they matter to a file, a warning gives this reason.
    AssumedOff(&'static str),
}

impl ForeignKeys {
    /// Returns `Off`, the tool's default, unless one of its connection `settings` mentions foreign keys. Then the
    /// result is `Unknown`, because each driver accepts different spellings and ignores the others.
    fn unless_named(settings: impl IntoIterator<Item = String>) -> Self {
        let names_them = |text: String| {
            let text = text.to_ascii_lowercase();
            text.contains("foreign_keys") || text.contains("_fk=")
        };
        if settings.into_iter().any(names_them) {
            Self::Unknown("the tool's settings for the connection name foreign keys")
        } else {
            Self::Off
        }
    }

    /// Returns the reason why the setting is uncertain, or `None` if foreign keys are known to be on or off.
    pub fn doubt(self) -> Option<&'static str> {
        if let Self::Unknown(why) | Self::AssumedOff(why) = self { Some(why) } else { None }
    }
}

type Review = fn(&Connection, &[Entry], &mut [State]) -> Result<(), DbError>;

/// How strongly a folder's files suggest that it belongs to a given tool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    No,
    /// The folder counts as the tool's only if the database also has the tool's history table.
    Possible,
    /// Most of the folder's numbered files are the tool's, but the tool would ignore or refuse the others.
    Partial,
    Likely,
}

impl Claim {
    /// Rates `folder` by how many of its files pass `is_own`, which recognises the files of one tool.
    fn by_files(folder: &Folder, is_own: impl Fn(&Path) -> bool) -> Self {
        let (own, others): (Vec<_>, Vec<_>) = folder.scripts().partition(|path| is_own(path));
        let numbered = others.iter().filter(|path| folder::is_numbered(path)).count();
        match own.len() {
            0 => Self::No,
            _ if others.is_empty() => Self::Likely,
            own if own >= numbered => Self::Partial,
            _ => Self::Possible,
        }
    }
}

/// One migration of a tool's folder.
#[derive(Clone, Debug)]
pub struct Entry {
    pub path: PathBuf,
    /// The version by which the tool identifies the migration; empty for a repeatable migration.
    pub version: String,
    pub row: HistoryRow,
    /// If dotfill cannot run this migration, and only the tool itself can: the reason.
    pub obstacle: Option<String>,
    /// The checksums under which the history table may record this file. There can be several, because line ends may
    /// have been converted.
    checksums: Vec<String>,
    stops: Vec<Stop>,
}

/// Why a pending migration stops the whole run.
#[derive(Clone, Debug)]
struct Stop {
    /// If set, the stop applies only while this query returns a row. A missing history table counts as empty.
    query: Option<String>,
    /// The problem and its remedy.
    problem: String,
}

/// What a tool's history says of a migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    Pending,
    Applied,
    /// The migration is applied, but its checksum has changed since. The text gives the problem and its remedy.
    Edited(String),
    /// The migration has no history row, but the tool will never run it.
    Passed,
    /// The migration is pending, and the tool would refuse to run it. The text gives the problem and its remedy.
    Conflict(String),
}

impl State {
    /// Whether the history has the migration, with any checksum.
    pub fn is_recorded(&self) -> bool {
        matches!(self, Self::Applied | Self::Edited(_))
    }
}

impl Entry {
    fn new(path: PathBuf, version: &str, insert: String, delete: String, exists: String) -> Self {
        let row = HistoryRow { insert, delete: Some(delete), exists: Some(exists) };
        let (checksums, stops) = (Vec::new(), Vec::new());
        Self { path, version: version.to_owned(), row, obstacle: None, checksums, stops }
    }

    /// Adds a stop for `problem`, if there is one. The run then fails while this migration is pending.
    fn stopped_by(mut self, problem: Option<String>) -> Self {
        self.stops.extend(problem.map(|problem| Stop { query: None, problem }));
        self
    }

    /// Adds a stop that makes the run fail while this migration is pending and `query` returns a row.
    fn stopped_if(mut self, query: String, problem: String) -> Self {
        self.stops.push(Stop { query: Some(query), problem });
        self
    }

    /// Adds a stop unless the file's name ends in `end`, in the same case, as the tool requires.
    fn ending_in(self, end: &str) -> Self {
        let is_spelled = folder::file_name(&self.path).ends_with(end);
        self.stopped_by((!is_spelled).then(|| {
            format!("its tool only runs a file whose name ends in {end}; rename or remove it")
        }))
    }

    /// The state of an applied migration whose row has this checksum.
    fn state_with(&self, checksum: &str, remedy: &str) -> State {
        if self.checksums.iter().any(|own| own == checksum) {
            return State::Applied;
        }
        State::Edited(format!(
            "it was edited after it was applied: its checksum is not the one in the history; \
             restore its text and put the change into a new migration{remedy}"
        ))
    }
}

impl Tool {
    /// Whether the tool applies all pending migrations in one transaction.
    pub fn has_one_transaction(&self) -> bool {
        self.name == drizzle::TOOL.name
    }

    /// Whether the tool keeps the up and the down migration in one file, divided by marker comments.
    fn has_markers(&self) -> bool {
        [dbmate::TOOL.name, goose::TOOL.name].contains(&self.name)
    }

    /// Detects the tool that `folder` belongs to. `conn` is one of the databases that the folder migrates, if
    /// available.
    pub fn of(folder: &Folder, conn: Option<&Connection>) -> Option<&'static Self> {
        let claims = TOOLS.map(|tool| (tool, (tool.claim)(folder)));
        let is_marked =
            claims.iter().any(|(tool, claim)| *claim >= Claim::Partial && tool.has_markers());
        let rank = |(tool, claim): (&'static Self, Claim)| {
            let conn =
                conn.filter(|conn| claim > Claim::No && tool.has_table(conn).unwrap_or(false));
            // If the files contain another tool's marker comments, this tool's history table may belong to some other
            // folder. So if the files say little for this tool, its table counts only if it records a migration of this
            // folder.
            let has_history = conn.is_some_and(|conn| {
                !is_marked || claim > Claim::Possible || tool.records_any(conn, folder)
            });
            (has_history || claim == Claim::Likely).then_some(((has_history, claim), tool))
        };
        let ranked = claims.into_iter().rev().filter_map(rank);
        // If Drizzle's journal file is missing, only the checksums in its history table identify the folder as
        // Drizzle's.
        let by_checksum = || conn.filter(|conn| drizzle::has_applied_any(conn, folder));
        let best = ranked.max_by_key(|(rank, _)| *rank).map(|(_, tool)| tool);
        best.or_else(|| by_checksum().map(|_| &drizzle::TOOL))
    }

    /// Whether the tool's history table records a migration of `folder`. Returns true if that cannot be decided.
    fn records_any(&self, conn: &Connection, folder: &Folder) -> bool {
        let is_recorded = |entry: &Entry| !matches!(entry.row.is_present(conn), Ok(Some(false)));
        self.entries(folder).map_or(true, |entries| entries.iter().any(is_recorded))
    }

    /// Finds a tool that most of the folder's numbered files belong to, although the folder has other files too.
    pub fn of_most_files(folder: &Folder) -> Option<&'static Self> {
        TOOLS.into_iter().find(|tool| (tool.claim)(folder) == Claim::Partial)
    }

    /// Fails, with the problem and its remedy, if the project gives the tool a setting that dotfill does not follow.
    pub fn check_settings(&self, folder: &Folder) -> Result<(), String> {
        (self.settings)(folder).map_err(|problem| {
            let name = self.name;
            format!("{problem}; apply these migrations with {name}, or name single files")
        })
    }

    /// Whether the tool's history table can tell apart two migrations with the same version.
    fn allows_equal_versions(&self) -> bool {
        self.name == drizzle::TOOL.name
    }

    /// The migrations of a folder, in this tool's order.
    pub fn entries(&self, folder: &Folder) -> Result<Vec<Entry>, MigrationError> {
        let mut entries = (self.list)(folder)?;
        let mut owners = std::collections::HashMap::new();
        for Entry { path, version, .. } in entries.iter().filter(|one| !one.version.is_empty()) {
            if let Some(other) = owners.insert(version, path)
                && !self.allows_equal_versions()
            {
                let (other, name) = (other.display(), self.name);
                let problem =
                    format!("{other} has the same {name} version, {version}; give each its own");
                return Err(refused(path, problem));
            }
        }
        for entry in &mut entries {
            entry.row.insert = format!("{};\n{}", self.create, entry.row.insert);
            if !self.has_markers() && folder::has_extension(&entry.path, "sql") {
                let problem = down::unmarked_problem(&folder::text(&entry.path));
                entry.stops.extend(problem.map(|problem| Stop { query: None, problem }));
            }
            if entry.obstacle.is_none() && down::is_down(&entry.path) {
                entry.obstacle = Some(format!(
                    "dotfill takes its name for that of a down migration, but {0} runs it like any other; \
                     rename it, or apply it with {0}",
                    self.name
                ));
            }
        }
        Ok(entries)
    }

    /// Whether the database has this tool's history table.
    pub fn has_table(&self, conn: &Connection) -> Result<bool, DbError> {
        let sql = "SELECT name FROM pragma_table_info(?1)";
        let names: Vec<String> = conn.all(READ, sql, [self.table], |row| row.get(0))?;
        Ok(self.columns.iter().all(|column| names.iter().any(|name| name == column))
            && (self.columns.contains(&"dirty") || !names.iter().any(|name| name == "dirty")))
    }

    /// Finds this tool's history table under another name: a table that has its columns, and records one of `entries`.
    pub fn renamed_table(
        &self,
        conn: &Connection,
        entries: &[Entry],
    ) -> Result<Option<String>, DbError> {
        let tables = Objects::tables(conn).stored().subquery();
        // A single matching column is weak evidence, so in that case the table must have no other column.
        let sql = format!(
            "SELECT t.name FROM {tables} AS t WHERE t.name <> ?1 \
             AND (SELECT sum(c.name IN (SELECT value FROM json_each(?2))) = ?3 \
             AND (?3 > 1 OR count(*) = 1) FROM pragma_table_info(t.name) AS c)"
        );
        let wanted = (self.table, serde_json::json!(self.columns).to_string(), self.columns.len());
        let records = |table: &String| {
            let head = format!("WITH {} AS (SELECT rowid, * FROM {}) ", self.table, ident(table));
            let mut queries = entries.iter().filter_map(|entry| entry.row.exists.as_ref());
            queries.any(|query| conn.has(READ, &format!("{head}{query}"), []).unwrap_or(false))
        };
        Ok(conn.all(READ, &sql, wanted, |row| row.get(0))?.into_iter().find(records))
    }
}

const READ: &str = "read the history of migrations";

/// Runs `sql`, and returns its first column as a list of versions.
fn versions(conn: &Connection, sql: &str) -> Result<Vec<String>, DbError> {
    conn.all(READ, sql, [], |row| row.get(0))
}

fn refused(path: &Path, problem: String) -> MigrationError {
    MigrationError { at: place(path, None), problem }
}

/// Marks as a `Conflict` each pending migration that comes before an applied one. This is for tools that run migrations
/// out of order only with `flag`.
fn refuse_out_of_order(entries: &[Entry], states: &mut [State], flag: &str) {
    let is_applied = |at: &usize| states[*at].is_recorded() && !entries[*at].version.is_empty();
    let Some(last) = (0..states.len()).rfind(is_applied) else { return };
    for state in states[..last].iter_mut().filter(|state| **state == State::Pending) {
        *state = State::Conflict(format!(
            "it is pending, but the later version {} is applied; give it a newer version, or apply \
             it with `{flag}`",
            entries[last].version
        ));
    }
}

/// Marks the first pending migration as a `Conflict` if `version` is set. That is a version which the history records
/// and no file has, and which makes the tool refuse to run.
fn refuse_missing(states: &mut [State], version: Option<&String>, remedy: &str) {
    if let Some(version) = version
        && let Some(next) = states.iter_mut().find(|state| **state == State::Pending)
    {
        *next = State::Conflict(format!(
            "the history has version {version}, which no file of the folder has, so this may be that \
             migration under another number; restore the old file, or {remedy}"
        ));
    }
}

/// Returns three digests of a file: unchanged, with LF, and with CRLF. Git may have converted its line ends.
fn checksums<D: sha2::Digest>(bytes: &[u8]) -> Vec<String> {
    let unix = String::from_utf8_lossy(bytes).replace("\r\n", "\n");
    let windows = unix.replace('\n', "\r\n");
    [bytes, unix.as_bytes(), windows.as_bytes()].map(|text| db::hex(&D::digest(text))).into()
}

/// Splits a name such as `12_add_users` at its first underscore, into the number and the rest.
fn numbered(name: &str) -> Option<(i64, &str)> {
    let (digits, rest) = name.split_once('_')?;
    Some((digits.parse().ok().filter(|_| digits.bytes().all(|c| c.is_ascii_digit()))?, rest))
}
