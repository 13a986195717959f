//! The proof of an index: it is there with its definition, and has as many entries as the table has
//! rows for it, counted in one snapshot; on request every row is looked up in it.
//!
//! # Why that verifies it
//! An entry belongs to one row. Where every row has an entry, and there are as many entries as rows,
//! every entry belongs to a row. The counts alone do not tell which row has an entry; `SQLite` keeps
//! an index true from the moment in which it was built, so they find an index that somebody has cut
//! off from its table, and `verify --integrity` finds the rest.

use rusqlite::Connection;

use crate::db::quote::ident;
use crate::db::{DbError, Doing, Position};
use crate::derived::kind::index::IndexTarget;
use crate::derived::kind::index::resolve::Found;
use crate::derived::pipeline::index::PreparedIndex;
use crate::derived::pipeline::index::look::problem;
use crate::job::Job;
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor::Stage;
use crate::job::progress::{ReadProgress, interruptible};
use crate::job::readers::Readers;

/// Rows without an entry that are named.
const EXAMPLES: usize = 5;

/// What a proof found.
#[derive(Clone, Debug, Default)]
pub(crate) struct IndexProof {
    /// Rows that are to have an entry.
    pub rows: u64,
    /// Entries.
    pub entries: u64,
    /// Rows without an entry, if they were looked for.
    pub missing: u64,
    /// The keys of some of them.
    pub examples: Vec<Position>,
    /// Why there is no such index, if there is none.
    pub lost: Option<String>,
}

impl IndexProof {
    /// Rows for which the index is not what it must be.
    pub(crate) fn unverified(&self) -> u64 {
        match self.lost {
            Some(_) => self.rows.max(1),
            None => self.missing.max(self.rows.abs_diff(self.entries)),
        }
    }

    /// What is wrong, in words; `None` if nothing is.
    pub fn problem(&self, target: &IndexTarget) -> Option<String> {
        let name = ident(&target.name);
        if let Some(lost) = &self.lost {
            return Some(format!("index {name} does not match the migration: {lost}"));
        }
        if self.unverified() == 0 {
            return None;
        }
        let missing = match (self.missing, self.examples.first()) {
            (missing, Some(example)) => {
                format!("; {missing} rows have no entry, for example ({example})")
            }
            _ => String::new(),
        };
        Some(format!(
            "index {name} has {} entries for {} rows of table {}{missing}; `REINDEX {name}` \
             builds it again",
            self.entries,
            self.rows,
            target.table.sql()
        ))
    }
}

/// Verifies an index that a run has built or found.
pub(crate) fn verify(job: &mut Job<'_>, ready: &PreparedIndex) -> Result<IndexProof> {
    job.pace.stage(Stage::Verifying, 0, ready.change.rows_total);
    job.turn()?;
    let read_progress =
        ReadProgress::new(Stage::Verifying, "counting entries", &job.options.cancel, job.monitor);
    // The index is copied out of the WAL while its entries are counted.
    job.pace.wal.copy_now();
    let count = || verify_on(&job.pace.readers, &ready.target, false, &read_progress);
    match job.pace.wal.checkpointer().beside(count) {
        Err(RunError::Interrupted { .. }) => Err(RunError::Stopped(Stop::Interrupted)),
        Err(error) => Err(error),
        Ok(proof) => {
            job.pace.passed(proof.rows);
            if proof.lost.is_some() {
                // It went with a table that was built anew: whoever begins again builds it.
                return Err(RunError::altered(job.id(), &ready.target.table.sql()));
            }
            match proof.problem(&ready.target) {
                Some(says) => {
                    let says = format!("{says}; then repeat the command (`run` with --retry)");
                    Err(problem(&ready.target, &says))
                }
                None => Ok(proof),
            }
        }
    }
}

/// Verifies an index, in one snapshot; `integrity` looks every row up in it.
pub(crate) fn verify_on(
    readers: &Readers,
    target: &IndexTarget,
    integrity: bool,
    read_progress: &ReadProgress<'_>,
) -> Result<IndexProof> {
    let look = |conn: &Connection| {
        let snapshot = conn.unchecked_transaction().doing("begin a snapshot")?;
        Ok(look(&snapshot, target, integrity, read_progress)?)
    };
    let found = readers.read_long(|conn| interruptible(conn, &read_progress.cancel, look));
    found.or_else(|error| read_progress.unless_cancelled(Err(error)))
}

fn look(
    conn: &Connection,
    target: &IndexTarget,
    integrity: bool,
    read_progress: &ReadProgress<'_>,
) -> Result<IndexProof, DbError> {
    let what = "count the entries of an index";
    let count = |sql: &str| conn.query_row(sql, [], |row| row.get::<_, u64>(0)).doing(what);
    let mut proof = IndexProof { rows: count(&target.count_rows())?, ..IndexProof::default() };
    read_progress.passed(proof.rows);
    proof.lost = match Found::look(conn, target)? {
        Found::Same => None,
        Found::Absent => Some("it is gone".to_owned()),
        Found::Other(differences) => Some(differences),
    };
    if proof.lost.is_some() {
        return Ok(proof);
    }
    proof.entries = count(&target.count_entries())?;
    if integrity {
        let mut statement = conn.prepare(&target.missing()).doing(what)?;
        let mut rows = statement.query([]).doing(what)?;
        while let Some(row) = rows.next().doing(what)? {
            if proof.examples.len() < EXAMPLES {
                proof.examples.push(Position::from_row(row, target.table.key.len()).doing(what)?);
            }
            proof.missing += 1;
        }
    }
    Ok(proof)
}
