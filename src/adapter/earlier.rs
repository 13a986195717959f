//! What the Django and Alembic adapters of release 2026-12.3 stored of an unfinished migration.
//!
//! They ran a migration in parts, and kept these rows in the table `dotfill_progress`:
//!
//! | `is_done` | written | `file` | `state` |
//! |---|---|---|---|
//! | 0 | before a part began | its id | the schema from which its statements were made |
//! | 1 | by the part, after its statements | that id, until it was forgotten | how far the migration is; NULL at its end |
//!
//! Django's state lists the descriptions of the finished operations. Alembic's is a [`FirstPart`].

use std::fmt::Write;
use std::path::Path;

use rusqlite::{Connection, TransactionBehavior};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::db::{self, Access, DbError, Doing, Sql};
use crate::job::state::{MigrationRow, Phase};
use crate::text::tokens::Tokens;

const TABLE: &str = "dotfill_progress";
const WHAT: &str = "read the table dotfill_progress";

/// A part that has begun.
pub(crate) struct File {
    pub id: String,
    pub migration: String,
    pub is_done: bool,
}

/// What an adapter needs to finish such a migration.
#[derive(Debug, Serialize)]
pub(crate) struct Earlier {
    /// Django's operations that have taken effect.
    pub operations: Vec<String>,
    /// Whether all of it has taken effect, with its history row.
    pub is_recorded: bool,
    /// Deletes the progress; belongs in the transaction that records the migration.
    pub forget_sql: String,
}

/// The statements before a revision's first query, which have taken effect.
#[derive(Deserialize)]
pub(crate) struct FirstPart {
    statements: usize,
    digest: String,
    /// Each definition from before them, with its table.
    schema: Vec<(String, String)>,
    #[serde(skip)]
    seen: Vec<String>,
}

impl FirstPart {
    pub fn definitions(&self) -> Vec<String> {
        self.schema.iter().map(|(_, sql)| sql.clone()).collect()
    }

    /// Notes the next statement of the revision.
    pub fn add(&mut self, sql: &str) {
        let start = Tokens::new(sql).map_or(0, |tokens| tokens.bytes(&(0..1)).start);
        // A write that ends in a parameter kept the space after its value.
        let is_write =
            Tokens::new(sql).is_ok_and(|tokens| !tokens.is_any(0, "create alter drop pragma"));
        let text = if is_write {
            sql
        } else {
            sql[start..].trim_end_matches([';', ' ', '\t', '\r', '\n'])
        };
        self.seen.push(python_json(text));
    }

    /// Whether the statements so far are this part; `None` while they are fewer.
    pub fn is_passed(&self) -> Option<bool> {
        let digest = || db::hex(&Sha256::digest(format!("[{}]", self.seen.join(", "))));
        (self.seen.len() >= self.statements).then(|| digest().starts_with(&self.digest))
    }
}

/// A text as Python's `json.dumps` writes it.
fn python_json(text: &str) -> String {
    let mut json = String::new();
    for unit in serde_json::Value::from(text).to_string().encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ ..0x7f) => json.push(char::from(byte)),
            _ => _ = write!(json, "\\u{unit:04x}"),
        }
    }
    json
}

/// The message for a migration that no longer begins with the part that has taken effect.
pub(crate) fn edited(migration: &str) -> String {
    format!(
        "an earlier command has applied the first statements of {migration}, and it now begins with others; restore \
         them, or remove what was applied from the migration and drop the table {TABLE}"
    )
}

pub(crate) fn files(conn: &Connection) -> Result<Vec<File>, DbError> {
    if !db::has_table(conn, TABLE)? {
        return Ok(Vec::new());
    }
    let sql = "SELECT file, migration, max(is_done) FROM dotfill_progress WHERE file IS NOT NULL GROUP BY file";
    conn.all(WHAT, sql, [], |row| {
        Ok(File { id: row.get(0)?, migration: row.get(1)?, is_done: row.get(2)? })
    })
}

/// The part of `migration` that was interrupted while it changed rows in place. A rollback would keep the rows that the
/// application has written since, and the next attempt would change those twice.
pub(crate) fn file_to_continue(
    conn: &Connection,
    migration: &str,
) -> Result<Option<String>, DbError> {
    for file in files(conn)?.into_iter().filter(|file| file.migration == migration) {
        let is_open = Phase::of(conn, &file.id)? == Some(Phase::Filling);
        if is_open && crate::script::has_begun_in_place(conn, &file.id)? {
            return Ok(Some(file.id));
        }
    }
    Ok(None)
}

/// What has taken effect of `migration`, if anything has.
pub(crate) fn progress(
    conn: &Connection,
    migration: &str,
) -> Result<Option<(Earlier, Option<FirstPart>)>, DbError> {
    if !db::has_table(conn, TABLE)? {
        return Ok(None);
    }
    let sql =
        "SELECT state FROM dotfill_progress WHERE migration = ?1 AND is_done ORDER BY rowid DESC";
    let state = conn.first(WHAT, sql, [migration], |row| row.get::<_, Option<String>>(0))?;
    Ok(state.map(|state| {
        let json = state.as_deref().unwrap_or_default();
        let earlier = Earlier {
            operations: serde_json::from_str(json).unwrap_or_default(),
            is_recorded: state.is_none(),
            forget_sql: format!(
                "DELETE FROM {TABLE} WHERE migration = {}",
                db::quote::text(migration)
            ),
        };
        (earlier, serde_json::from_str(json).ok())
    }))
}

/// Deletes the rows that say nothing any more, and the table once it is empty. Returns the migrations that have partly
/// taken effect.
pub(crate) fn tidy(path: &Path) -> Result<Vec<String>, DbError> {
    if !db::has_table(&db::open(path, Access::Read)?, TABLE)? {
        return Ok(Vec::new());
    }
    let mut conn = db::open(path, Access::Write)?;
    let tx = db::begin(&mut conn, TransactionBehavior::Immediate, WHAT)?;
    for file in files(&tx)? {
        if MigrationRow::read(&tx, &file.id)?.is_none() {
            tx.run(
                WHAT,
                "DELETE FROM dotfill_progress WHERE file = ?1 AND NOT is_done",
                [&file.id],
            )?;
        }
    }
    let recorded = "DELETE FROM dotfill_progress WHERE migration IN \
                    (SELECT migration FROM dotfill_progress WHERE is_done AND state IS NULL)";
    tx.run(WHAT, recorded, [])?;
    let left: Vec<String> =
        tx.all(WHAT, "SELECT DISTINCT migration FROM dotfill_progress", [], |row| row.get(0))?;
    if left.is_empty() {
        tx.execute_batch("DROP TABLE dotfill_progress").doing(WHAT)?;
    }
    tx.commit().doing(WHAT)?;
    Ok(left)
}
