//! The record of a loop, which exists until the framework's history has its migration.
//!
//! # Format (version 1)
//! A row of `_dotfill_migrations` whose text is [`HEADING`] and a [`Stored`] as JSON, and one row of
//! `_dotfill_changes` with the counters. `cursor.rs` defines the tables of that change.

use std::path::Path;

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use super::prefix::Prefix;
use crate::api::inspect::doctor::shell::dotfill;
use crate::cli::Failure;
use crate::cli::adapter::Session;
use crate::cli::adapter::direct::blocked;
use crate::cli::adapter::file::id_for;
use crate::db::{self, Access, Sql};
use crate::job::state::MigrationRow;
use crate::migration::Migration;
use crate::migration::script::MARKER;

const HEADING: &str = "-- dotfill each ";
const VERSION: &str = "1: ";

#[derive(Deserialize, Serialize)]
pub(in crate::cli::adapter) struct Stored {
    pub migration: String,
    pub table: String,
    /// How many loops over that table precede it in the migration.
    pub number: usize,
    pub recorded_if: String,
    pub prefix: Option<Prefix>,
}

impl Stored {
    fn all(conn: &Connection) -> Result<Vec<Self>, Failure> {
        let parse = |row: MigrationRow| {
            let json = row.text.strip_prefix(MARKER)?.strip_prefix(HEADING)?.strip_prefix(VERSION);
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
        id_for(&format!("{migration} each"), &format!("{migration}\n{table}\n{number}"))
    }

    /// The file of the loop's job. It has no statement.
    pub fn to_migration(&self, conn: &Connection) -> Result<Migration, Failure> {
        let new = || format!("{MARKER}{HEADING}{VERSION}{}\n", serde_json::json!(self));
        let text = MigrationRow::read(conn, &self.id())?.map_or_else(new, |row| row.text);
        Ok(Migration::parse(&text, Path::new(&format!("{}.sql", self.id())))?)
    }

    pub fn describe(&self, db: &Path) -> String {
        let prefix = if self.prefix.is_some() { " and the changes before it" } else { "" };
        format!(
            "the loop of {} over {} is unfinished, and its committed batches{prefix} stay. Apply that \
             migration with its framework to continue after them; `{}` discards the cursor instead",
            self.migration,
            self.table,
            dotfill("forget", &self.id(), db)
        )
    }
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

    pub(in crate::cli::adapter) fn warn_of_loops(&self) {
        for stored in &self.stored_loops {
            log::warn!("{}", stored.describe(&self.context.db));
        }
    }

    /// Refuses a command that does not begin with the migration of an unfinished loop. Another
    /// migration could undo what the loop has done, and the cursor would then skip those rows.
    pub(in crate::cli::adapter) fn check_no_other_loop(
        &self,
        migration: &str,
        position: usize,
    ) -> Result<(), Failure> {
        match self.stored_loops.iter().find(|stored| position == 0 && stored.migration != migration)
        {
            None => Ok(()),
            Some(stored) => Err(blocked(format!(
                "{migration} is not applied, because {}",
                stored.describe(&self.context.db)
            ))),
        }
    }
}
