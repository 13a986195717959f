//! The replicas of `dotfill demo fleet`, and what the application does with them.

use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use serde::Serialize;

use super::{Replica, refuse_existing, write_new};
use crate::db::crdt::crsqlite::record::{Records, record_bytes};
use crate::db::{DbError, Doing, Sql, Table};
use crate::job::error::Result;

pub(crate) const ADD: &str = "ALTER TABLE machines ADD COLUMN owner TEXT;";
pub(crate) const FILL: &str = "UPDATE machines SET owner = 'o-' || app;";

const TAGS: &str = r#"id = "tags"
epoch = "tags-v2"

[[change]]
kind = "or_set"
table = "projects"
source = "tags"
format = "json"
adds = "tag_adds"
removes = "tag_removes"
view = "project_tags"
old_writes = "reject"
"#;

const PROJECTS: &str = "CREATE TABLE projects (id INTEGER NOT NULL PRIMARY KEY, tags TEXT);
    SELECT crsql_as_crr('projects');";

const FILES: [&str; 10] = [
    "a.db",
    "b.db",
    "c.db",
    "new.db",
    "plain-a.db",
    "plain-b.db",
    "owner.sql",
    "tags.toml",
    "deltas",
    "acks",
];

/// What the migration costs without dotfill.
#[derive(Debug, Serialize)]
pub(crate) struct PlainCost {
    pub records: Records,
    /// On the replica that runs it.
    pub seconds: f64,
    /// On each other replica.
    pub merge_seconds: f64,
}

/// Creates the migration files and the replicas `a.db`, `b.db` and `c.db`. The steps of the set wait
/// for the first two.
pub(crate) fn make(
    folder: &Path,
    rows: u64,
    extension: &Path,
    cancel: &AtomicBool,
) -> Result<[Replica; 3]> {
    refuse_existing(folder, &FILES)?;
    write_new(&folder.join("owner.sql"), &format!("{ADD}\n{FILL}\n"))?;
    write_new(&folder.join("tags.toml"), TAGS)?;

    let a = Replica { path: folder.join("a.db"), extension: Some(extension.to_owned()) };
    a.create(rows, cancel)?;
    a.execute(PROJECTS)?;
    let (b, c) = (a.copy_as("b.db")?, a.copy_as("c.db")?);

    let mut members = Vec::new();
    for replica in [&a, &b] {
        let site = replica.text("SELECT lower(hex(crsql_site_id()))")?;
        members.push(format!("[[replica]]\nid = \"{site}\"\n"));
    }
    let acks = folder.join("acks");
    std::fs::create_dir(&acks).map_err(DbError::io(&acks, "create it"))?;
    write_new(&acks.join("fleet.toml"), &members.join("\n"))?;
    Ok([a, b, c])
}

/// Adds the column with cr-sqlite alone.
fn alter() -> String {
    format!("SELECT crsql_begin_alter('machines'); {ADD} SELECT crsql_commit_alter('machines');")
}

impl Replica {
    /// Copies this replica before its migration, and adds the empty column, as on a replica that
    /// never runs dotfill.
    pub(crate) fn copy_as_newcomer(&self) -> Result<Self, DbError> {
        let newcomer = self.copy_as("new.db")?;
        newcomer.execute(&alter())?;
        Ok(newcomer)
    }

    /// Runs statements as the application.
    pub(crate) fn execute(&self, sql: &str) -> Result<(), DbError> {
        let what = "write as a user of the demo";
        self.with(|conn| {
            for statement in sql.split_terminator(';') {
                crate::db::crdt::crsqlite::set_timestamp(conn)?;
                conn.prepare(statement).and_then(|mut one| one.exists([])).doing(what)?;
            }
            Ok(())
        })
    }

    /// The one text that a query returns.
    pub(crate) fn text(&self, sql: &str) -> Result<String, DbError> {
        self.with(|conn| conn.value("read a replica of the demo", sql, []))
    }

    /// The change records of the column `owner` that this replica would send.
    pub(crate) fn owner_records(&self) -> Result<Records, DbError> {
        self.with(|conn| record_bytes(conn, (&Table::read(conn, "machines")?, "owner"), 0, 0))
    }

    /// Runs the migration with cr-sqlite alone, on two copies of this replica.
    pub(crate) fn migrate_plainly(&self) -> Result<PlainCost, DbError> {
        let (first, other) = (self.copy_as("plain-a.db")?, self.copy_as("plain-b.db")?);
        let alter = alter();

        let began = Instant::now();
        first.execute(&format!("{alter}{FILL}"))?;
        let seconds = began.elapsed().as_secs_f64();

        other.execute(&alter)?;
        let began = Instant::now();
        first.send(&other)?;
        let merge_seconds = began.elapsed().as_secs_f64();
        Ok(PlainCost { records: first.owner_records()?, seconds, merge_seconds })
    }
}
