//! What a framework's command records of a migration that is not in the framework's history yet: a
//! loop, the statements before a forgotten loop, or a stop.
//!
//! # Format (version 2)
//! A row of `_dotfill_migrations` whose text is [`HEADING`] and a [`Stored`] as JSON. A loop also has
//! one row of `_dotfill_changes` with the counters; `cursor.rs` defines the tables of that change.
//! Version 1 has only loops, and no `query`.

use std::path::Path;
use std::time::Duration;

use rusqlite::{Connection, Transaction, TransactionBehavior};
use serde::{Deserialize, Serialize};

use super::prefix::Prefix;
use crate::api::inspect::doctor::shell::dotfill;
use crate::cli::Failure;
use crate::cli::adapter::direct::blocked;
use crate::cli::adapter::file::id_for;
use crate::cli::adapter::protocol::Each;
use crate::cli::adapter::{Session, not_begun};
use crate::db::{self, Access, DbError, Doing, Sql};
use crate::job::state::{self, ChangeRow, MigrationRow, Part, Phase};
use crate::migration::Migration;
use crate::migration::script::MARKER;
use crate::script::group::Loss;

const STOP_WAIT: Duration = Duration::from_millis(200);
const HEADING: &str = "-- dotfill each ";
const VERSIONS: [&str; 2] = ["2: ", "1: "];

#[derive(Clone, Default, Deserialize, Serialize)]
pub(in crate::cli::adapter) struct Stored {
    pub migration: String,
    /// Empty unless it is a loop.
    pub table: String,
    /// How many loops over that table precede it in the migration.
    pub number: usize,
    pub recorded_if: String,
    pub prefix: Option<Prefix>,
    /// A digest of the loop's query and its parameters, if the adapter reports them.
    #[serde(default)]
    query: Option<String>,
    /// Why the migration must not run.
    #[serde(default)]
    stop: Option<String>,
}

impl Stored {
    fn all(conn: &Connection) -> Result<Vec<Self>, Failure> {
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

    pub fn id(&self) -> String {
        let Self { migration, table, number, .. } = self;
        let kind = match &self.stop {
            Some(_) => "stop",
            None if table.is_empty() => "before each",
            None => "each",
        };
        let number = if self.stop.is_some() { kind.to_owned() } else { number.to_string() };
        id_for(&format!("{migration} {kind}"), &format!("{migration}\n{table}\n{number}"))
    }

    fn is_loop(&self) -> bool {
        !self.table.is_empty()
    }

    /// Stores it, unless it exists.
    fn insert(&self, conn: &Connection) -> Result<(), Failure> {
        let what = "record the state of a migration";
        let transaction =
            Transaction::new_unchecked(conn, TransactionBehavior::Immediate).doing(what)?;
        state::create_parts(conn, &[Part::Job])?;
        if Phase::of(conn, &self.id())?.is_none() {
            let record = self.to_migration(conn)?;
            MigrationRow::insert(conn, &self.id(), &record.digest, &record.text, Phase::Filling)?;
        }
        Ok(transaction.commit().doing(what)?)
    }

    pub fn forget_command(&self, db: &Path) -> String {
        dotfill("forget", &self.id(), db)
    }

    fn text(&self) -> String {
        format!("{MARKER}{HEADING}{}{}\n", VERSIONS[0], serde_json::json!(self))
    }

    /// Gives the record of a loop its present query. The caller holds a write transaction.
    pub(super) fn update(&self, conn: &Connection) -> Result<(), DbError> {
        let sql = "UPDATE _dotfill_migrations SET text = ?2 WHERE id = ?1";
        conn.run("record a loop", sql, (self.id(), self.text())).map(drop)
    }

    /// Whether no batch of the loop is committed, so that another query may take its place.
    fn is_at_start(&self, path: &Path) -> Result<bool, DbError> {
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

    pub fn describe(&self, db: &Path) -> String {
        let Self { migration, table, .. } = self;
        let forget = self.forget_command(db);
        match &self.stop {
            Some(why) => format!("{why}. Then run `{forget}`, and repeat the command"),
            None if !self.is_loop() => format!(
                "{migration} is unfinished, and its changes before `each` have taken effect. Apply it with \
                 its framework to continue after them; if you have undone them, run `{forget}` first"
            ),
            None => {
                let prefix = if self.prefix.is_some() { " and the changes before it" } else { "" };
                format!(
                    "the loop of {migration} over {table} is unfinished, and its committed \
                     batches{prefix} stay. Apply that migration with its framework to continue after \
                     them; `{forget}` discards the cursor instead"
                )
            }
        }
    }
}

/// Precedes `forget`. If `id` is that of a loop, keeps the record of the statements before it.
pub(in crate::cli) fn before_forget(path: &Path, id: &str) -> Result<(), Failure> {
    // The command itself reports a database that cannot be read.
    let all = db::open(path, Access::Read).ok().and_then(|conn| Stored::all(&conn).ok());
    let found =
        all.into_iter().flatten().find(|stored| stored.id() == id && stored.prefix.is_some());
    let Some(stored) = found else { return Ok(()) };
    let conn = db::open(path, Access::Write)?;
    let migration = &stored.migration;
    if conn.has("read the framework's history", &stored.recorded_if, [])? {
        return Ok(());
    }
    if !stored.is_loop() {
        log::warn!("the statements of {migration} before `each` will run again");
        return Ok(());
    }
    log::warn!("the statements of {migration} before `each` stay applied, and will be skipped");
    Stored { table: String::new(), number: 0, query: None, ..stored }.insert(&conn)
}

/// The same for two runs of one query. A point in time is left out, because it is usually the present.
fn digest_query(request: &Each) -> Option<String> {
    let text =
        format!("{}\n{}", request.sql.as_deref().unwrap_or_default(), request.parameters.as_ref()?);
    let is_time = |piece: &str| {
        let mut pattern = "0000-00-00 00:00".bytes().zip(piece.bytes());
        piece.len() >= 16 && pattern.all(|(wanted, byte)| (wanted == b'0') == byte.is_ascii_digit())
    };
    let pieces: Vec<_> = text.split(['\'', '"']).filter(|piece| !is_time(piece)).collect();
    Some(blake3::hash(pieces.join("'").as_bytes()).to_hex()[..32].to_owned())
}

/// How to continue, if `id` is that of a loop. No command of dotfill's own can run one.
pub(in crate::cli) fn describe_loop(path: &Path, id: &str) -> Option<String> {
    let all = Stored::all(&db::open(path, Access::Read).ok()?).ok()?;
    all.iter().find(|stored| stored.id() == id).map(|stored| stored.describe(path))
}

impl Session<'_> {
    /// Waits for loops that other processes run, and removes those of recorded migrations.
    pub(in crate::cli::adapter) fn tidy_loops(&mut self) -> Result<(), Failure> {
        let attempts = self.attempts();
        let conn = attempts.reader()?;
        self.stored_loops.clear();
        for stored in Stored::all(&conn)? {
            attempts.wait_for(&stored.id())?;
            if conn.has("read the framework's history", &stored.recorded_if, [])? {
                attempts.forget(&stored.id())?;
            } else {
                self.stored_loops.push(stored);
            }
        }
        Ok(())
    }

    /// Reads the records again, because this command repeats a loop that it has begun.
    pub(super) fn read_stored(&mut self) -> Result<(), Failure> {
        let conn = self.attempts().reader()?;
        self.stored_loops.clear();
        for stored in Stored::all(&conn)? {
            if !conn.has("read the framework's history", &stored.recorded_if, [])? {
                self.stored_loops.push(stored);
            }
        }
        Ok(())
    }

    /// The record of the loop that `request` begins or continues. The code may leave out loops that an
    /// earlier command has finished, so the query decides which one it is.
    pub(super) fn identify_loop(&mut self, request: &Each) -> Result<Stored, Failure> {
        let current = self.current.as_mut().ok_or_else(not_begun)?;
        let mut stored = Stored {
            migration: current.rehearsal.migration.clone(),
            table: request.table.to_ascii_lowercase(),
            recorded_if: request.recorded_if.clone(),
            query: digest_query(request),
            ..Stored::default()
        };
        let next = current.next_loops.entry(stored.table.clone()).or_default();
        let mut begun: Vec<_> = self
            .stored_loops
            .iter()
            .filter(|begun| {
                begun.migration == stored.migration
                    && begun.table == stored.table
                    && begun.number >= *next
            })
            .collect();
        begun.sort_by_key(|begun| begun.number);

        let is_repeated = self.ending_locked.contains_key(&stored.migration);
        let is_unknown = |begun: &&&Stored| {
            begun.number == *next
                && (is_repeated || begun.query.is_none() || stored.query.is_none())
        };
        let same = begun.iter().find(|begun| begun.query.is_some() && begun.query == stored.query);
        stored.number = match (same.or_else(|| begun.iter().find(is_unknown)), begun.last()) {
            (Some(same), _) => same.number,
            (None, Some(other))
                if other.number == *next && other.is_at_start(&self.context.db)? =>
            {
                *next
            }
            (None, Some(other)) if other.query.is_some() => {
                let state = other.describe(&self.context.db);
                return Err(blocked(format!(
                    "the query of `each` has changed; restore it, because {state}"
                )));
            }
            (None, _) => *next,
        };
        *next = stored.number + 1;
        Ok(stored)
    }

    /// Makes a stop before a loss last until the user ends it. Returns the message, which says how.
    pub(in crate::cli::adapter) fn keep_stop(&mut self) -> Option<String> {
        let Loss { migration, message } = self.sources.take_loss()?;
        let recorded_if = "SELECT 1 WHERE 0".to_owned();
        let stop = Stored { migration, recorded_if, stop: Some(message), ..Stored::default() };
        let message = stop.describe(&self.context.db);
        self.unsaved_stop = Some(stop);
        // The framework may have the lock until its command ends.
        let _ = self.save_stop(Some(STOP_WAIT));
        Some(message)
    }

    pub(in crate::cli::adapter) fn save_stop(
        &mut self,
        wait: Option<Duration>,
    ) -> Result<(), Failure> {
        let Some(stop) = &self.unsaved_stop else { return Ok(()) };
        let conn = db::open(&self.context.db, Access::Write)?;
        wait.map_or(Ok(()), |wait| conn.busy_timeout(wait)).doing("configure the connection")?;
        stop.insert(&conn)?;
        self.unsaved_stop = None;
        Ok(())
    }

    pub(in crate::cli::adapter) fn warn_of_loops(&self) {
        for stored in &self.stored_loops {
            log::warn!("{}", stored.describe(&self.context.db));
        }
    }

    /// Refuses a migration that has been stopped, and a command that does not begin with the migration
    /// of an unfinished loop. Another migration could undo what the loop has done, and the cursor
    /// would then skip those rows.
    pub(in crate::cli::adapter) fn check_no_other_loop(
        &self,
        migration: &str,
        position: usize,
    ) -> Result<(), Failure> {
        let all = || self.stored_loops.iter();
        if let Some(stop) =
            all().find(|stored| stored.stop.is_some() && stored.migration == migration)
        {
            return Err(blocked(stop.describe(&self.context.db)));
        }
        match all().find(|one| one.is_loop() && position == 0 && one.migration != migration) {
            None => Ok(()),
            Some(stored) => Err(blocked(format!(
                "{migration} is not applied, because {}",
                stored.describe(&self.context.db)
            ))),
        }
    }
}
