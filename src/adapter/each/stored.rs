//! What a framework's command records of a migration that is not in the framework's history yet: a
//! loop, the statements before a forgotten loop, the sources of earlier migrations, or a stop.
//!
//! # Format (version 3)
//! A row of `_dotfill_migrations` whose text is [`HEADING`] and a [`Stored`] as JSON. A loop also has
//! one row of `_dotfill_changes` with the counters; `cursor.rs` defines the tables of that change.
//! So has a stop, with only the tables of `notes.rs`.
//! Version 2 has other tables for a loop, none for a stop, and no `sources`.
//! Version 1 has only loops, and no `query`.

use std::path::Path;

use rusqlite::{Connection, Transaction, TransactionBehavior};
use serde::{Deserialize, Serialize};

use super::notes::Notes;
use crate::adapter::file::id_for;
use crate::adapter::queries::observe;
use crate::api::inspect::doctor::shell::dotfill;
use crate::db::{self, Access, DbError, Doing, Sql};
use crate::ending::Failure;
use crate::job::state::{self, ChangeRow, MigrationRow, Part, Phase};
use crate::migration::Migration;
use crate::migration::script::MARKER;
use crate::script::group::SavedSource;

const WHAT: &str = "record the state of a migration";
const HEADING: &str = "-- dotfill each ";
const VERSIONS: [&str; 3] = ["3: ", "2: ", "1: "];

#[derive(Clone, Default, Deserialize, Serialize)]
pub(in crate::adapter) struct Stored {
    pub migration: String,
    /// Empty unless it is a loop.
    pub table: String,
    /// How many loops over that table precede it in the migration.
    pub number: usize,
    pub recorded_if: String,
    pub prefix: Option<Prefix>,
    /// A digest of the loop's query and its parameters, if the adapter reports them.
    #[serde(default)]
    pub(super) query: Option<String>,
    /// Why the migration must not run.
    #[serde(default)]
    pub(super) stop: Option<String>,
    /// What the earlier migrations of a command have read, before it ended at this one.
    #[serde(default)]
    pub(super) sources: Vec<SavedSource>,
    /// Whether that command had later migrations, which need the sources too.
    #[serde(default)]
    pub is_followed: bool,
}

#[derive(Clone, Deserialize, Serialize)]
pub(in crate::adapter) struct Prefix {
    /// The schema before the statements.
    pub definitions: Vec<String>,
    /// Of the statements without their values, which may include the current time.
    pub(super) digest: String,
}

impl Stored {
    pub fn of(migration: &str, recorded_if: &str, is_followed: bool) -> Self {
        let (migration, recorded_if) = (migration.to_owned(), recorded_if.to_owned());
        Self { migration, recorded_if, is_followed, ..Self::default() }
    }

    pub(super) fn all(conn: &Connection) -> Result<Vec<Self>, Failure> {
        let parse = |row: MigrationRow| {
            let rest = row.text.strip_prefix(MARKER)?.strip_prefix(HEADING)?;
            let json = VERSIONS.iter().find_map(|version| rest.strip_prefix(version));
            Some(json.and_then(|json| serde_json::from_str(json).ok()).ok_or_else(|| {
                Failure::refused(format!(
                    "a later release has begun the loop {}; upgrade dotfill",
                    row.id
                ))
            }))
        };
        MigrationRow::all(conn)?.into_iter().filter_map(parse).collect()
    }

    /// The loops that have begun, with their counters, in that order.
    pub(super) fn loops(conn: &Connection) -> Result<Vec<(Self, ChangeRow)>, Failure> {
        let mut loops = Vec::new();
        for stored in Self::all(conn)?.into_iter().filter(Self::is_loop) {
            loops.extend(ChangeRow::at(conn, &stored.id(), 0)?.map(|change| (stored, change)));
        }
        loops.sort_by_key(|(_, change)| change.n);
        Ok(loops)
    }

    pub fn id(&self) -> String {
        let Self { migration, table, number, .. } = self;
        let kind = match &self.stop {
            Some(_) => "stop",
            None if !self.sources.is_empty() => "stage",
            None if table.is_empty() => "before each",
            None => "each",
        };
        let number = if self.stop.is_some() { kind.to_owned() } else { number.to_string() };
        id_for(&format!("{migration} {kind}"), &format!("{migration}\n{table}\n{number}"))
    }

    pub(super) fn is_loop(&self) -> bool {
        !self.table.is_empty()
    }

    pub(super) fn has_only_sources(&self) -> bool {
        self.stop.is_none() && !self.sources.is_empty()
    }

    pub(super) fn is_recorded(&self, conn: &Connection) -> Result<bool, DbError> {
        conn.has("read the framework's history", &self.recorded_if, [])
    }

    /// Stores it unless it exists, in the caller's write transaction.
    pub(super) fn add(&self, conn: &Connection) -> Result<(), Failure> {
        state::create_parts(conn, &[Part::Job])?;
        if Phase::of(conn, &self.id())?.is_none() {
            let record = self.to_migration(conn)?;
            MigrationRow::insert(conn, &self.id(), &record.digest, &record.text, Phase::Filling)?;
        }
        Ok(())
    }

    /// Records the statements before a loop by themselves, so that they outlast the loop's record.
    pub(super) fn keep_prefix(&self, conn: &Connection) -> Result<(), Failure> {
        let before = Self { table: String::new(), number: 0, query: None, ..self.clone() };
        if self.prefix.is_some() {
            let transaction = begin(conn)?;
            before.add(conn)?;
            transaction.commit().doing(WHAT)?;
        }
        Ok(())
    }

    pub fn forget_command(&self, db: &Path) -> String {
        dotfill("forget", &self.id(), db)
    }

    fn text(&self) -> String {
        format!("{MARKER}{HEADING}{}{}\n", VERSIONS[0], serde_json::json!(self))
    }

    /// Gives the stored record its present contents and version.
    pub(super) fn update(&self, conn: &Connection) -> Result<(), DbError> {
        let sql = "UPDATE _dotfill_migrations SET text = ?2 WHERE id = ?1";
        conn.run("record a loop", sql, (self.id(), self.text())).map(drop)
    }

    /// Whether no batch of the loop is committed, so that another query may take its place.
    pub(super) fn is_at_start(&self, path: &Path) -> Result<bool, DbError> {
        let conn = db::open(path, Access::Read)?;
        let change = ChangeRow::at(&conn, &self.id(), 0)?;
        Ok(change.is_none_or(|change| change.counters.rows_passed == 0 && !change.filled))
    }

    /// The file of the loop's job. It has no statement.
    pub fn to_migration(&self, conn: &Connection) -> Result<Migration, Failure> {
        let text =
            MigrationRow::read(conn, &self.id())?.map_or_else(|| self.text(), |row| row.text);
        Ok(Migration::parse(&text, Path::new(&format!("{}.sql", self.id())))?)
    }

    fn table_with_notes(&self, db: &Path) -> Option<String> {
        let conn = observe(db)?;
        let change = ChangeRow::at(&conn, &self.id(), 0).ok()??;
        let has_rows =
            |table: &String| conn.has("read a loop", &format!("SELECT 1 FROM {table}"), []);
        let tables = ["missed", "dirty"].map(|kind| state::side_table(kind, change.n));
        tables.into_iter().find(|table| has_rows(table).unwrap_or(false))
    }

    pub fn describe(&self, db: &Path) -> String {
        let Self { migration, table, .. } = self;
        let forget = self.forget_command(db);
        match &self.stop {
            Some(why) if self.sources.is_empty() => {
                format!("{why}. Then run `{forget}`, and repeat the command")
            }
            Some(why) => format!(
                "{why}; table {} has their keys, where NULL stands for any row. Then empty that table, \
                 and repeat the command",
                table_of_keys(db, &self.id())
            ),
            None if self.has_only_sources() => {
                format!(
                    "a command has reached {migration}, and has not finished. If it has ended, repeat it with its \
                     framework; only if that migration is withdrawn, forget {}",
                    self.id()
                )
            }
            None if !self.is_loop() => format!(
                "{migration} is unfinished, and its changes before `each` have taken effect. Apply it with \
                 its framework to continue after them; if you have undone them, run `{forget}` first"
            ),
            None => {
                let prefix = if self.prefix.is_some() { " and the changes before it" } else { "" };
                // Those notes are the only record of these writes.
                let more = self.table_with_notes(db).map_or_else(
                    || format!("`{forget}` discards the cursor instead"),
                    |notes| {
                        format!("table {notes} has the keys of rows that were written meanwhile")
                    },
                );
                format!(
                    "the loop of {migration} over {table} is unfinished, and its committed \
                     batches{prefix} stay. Apply that migration with its framework to continue after \
                     them; {more}"
                )
            }
        }
    }
}

pub(super) fn begin(conn: &Connection) -> Result<Transaction<'_>, DbError> {
    Transaction::new_unchecked(conn, TransactionBehavior::Immediate).doing(WHAT)
}

/// Precedes `forget`. If `id` is that of a loop, keeps the record of the statements before it.
pub(crate) fn before_forget(path: &Path, id: &str) -> Result<(), Failure> {
    // The command itself reports a database that cannot be read.
    let all = db::open(path, Access::Read).ok().and_then(|conn| Stored::all(&conn).ok());
    let found =
        all.into_iter().flatten().find(|stored| stored.id() == id && stored.prefix.is_some());
    let Some(stored) = found else { return Ok(()) };
    let conn = db::open(path, Access::Write)?;
    let migration = &stored.migration;
    if stored.is_recorded(&conn)? {
        return Ok(());
    }
    if !stored.is_loop() {
        log::warn!("the statements of {migration} before `each` will run again");
        return Ok(());
    }
    log::warn!("the statements of {migration} before `each` stay applied, and will be skipped");
    stored.keep_prefix(&conn)
}

/// How to continue, if `id` is that of a loop. No command of dotfill's own can run one.
pub(crate) fn describe_loop(path: &Path, id: &str) -> Option<String> {
    let all = Stored::all(&db::open(path, Access::Read).ok()?).ok()?;
    all.iter().find(|stored| stored.id() == id).map(|stored| stored.describe(path))
}

/// Whether `id` is that of a loop whose migration the framework has recorded since.
pub(in crate::adapter) fn is_obsolete_loop(conn: &Connection, id: &str) -> bool {
    let mut all = Stored::all(conn).into_iter().flatten();
    all.any(|stored| {
        stored.id() == id && stored.is_loop() && stored.is_recorded(conn).unwrap_or(false)
    })
}

/// The table with the keys of a stop, which may not be stored yet.
fn table_of_keys(db: &Path, id: &str) -> String {
    let number = |conn: Connection| match ChangeRow::at(&conn, id, 0)? {
        Some(change) => Ok(change.n),
        None if db::has_table(&conn, "_dotfill_changes")? => state::next_change_number(&conn),
        None => Ok(1),
    };
    let number = observe(db).and_then(|conn| number(conn).ok());
    number.map_or_else(|| "_dotfill_missed_N".to_owned(), |n| Notes::of(n).missed)
}
