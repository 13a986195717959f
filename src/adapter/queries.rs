//! What a migration has read from the application's rows, and which later statements that rules out.
//!
//! The framework's transaction keeps the result of a query true until the migration ends. Online, the application
//! keeps writing. A migration that moves values through its own code would lose the ones that it has not seen.
//! Any other statement that follows a query runs online only if the switch finds the same result.

use std::collections::{BTreeSet, HashSet};
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};

use rusqlite::Connection;

use super::cause::{Cause, Remedy};
use super::connection::Needs;
use super::parameters::is_parameter;
use super::scratch::{Compiled, Scratch};
use crate::db::locks::LockWatch;
use crate::db::{self, Access, DbError};
use crate::job::precondition::Precondition;
use crate::script::group::ColumnName;
use crate::text::tokens::Tokens;

/// The switch repeats at most so many queries of a migration.
const RESULTS_MAX: usize = 100;

/// A reader, unless the framework locks readers out while it waits for an answer.
pub(super) fn observe(path: &Path) -> Option<Connection> {
    if !db::is_in_wal_mode(path)
        && LockWatch::new(path).exclusive_holder() == i32::try_from(parent_id()).ok()
    {
        return None;
    }
    db::open(path, Access::Read).ok()
}

/// Exists from the migration's first query of rows.
pub(super) struct Queries {
    /// The columns at the time of that query.
    existing: BTreeSet<ColumnName>,
    read: BTreeSet<ColumnName>,
    /// The writes since then, without their values.
    shapes: HashSet<String>,
    db: PathBuf,
    /// The result of each query; `None` if dotfill cannot compute it.
    pub results: Vec<Option<Precondition>>,
    /// How many of them precede a held statement.
    pub results_used: usize,
    pub needs: Needs,
}

impl Queries {
    pub fn new(scratch: &Scratch, db: &Path) -> Result<Self, DbError> {
        Ok(Self {
            existing: scratch.columns()?,
            read: BTreeSet::new(),
            shapes: HashSet::new(),
            db: db.to_owned(),
            results: Vec::new(),
            results_used: 0,
            needs: Needs::default(),
        })
    }

    /// Both are `None` for a query that only the framework's connection can compile.
    pub fn add_query(&mut self, columns: Option<&BTreeSet<ColumnName>>, sql: Option<String>) {
        self.read.extend(columns.unwrap_or(&self.existing).intersection(&self.existing).cloned());
        if self.results.len() < RESULTS_MAX {
            self.results
                .push(sql.and_then(|sql| Precondition::read(&observe(&self.db)?, sql).ok()));
        } else {
            self.results.resize(RESULTS_MAX + 1, None);
        }
    }

    /// Whether the queries from number `first` on still have their results.
    pub fn are_unchanged(&self, first: usize) -> bool {
        let holds =
            |result: &Precondition| observe(&self.db).is_some_and(|conn| result.holds(&conn));
        self.results[first..].iter().all(|result| result.as_ref().is_some_and(holds))
    }

    /// Notes a statement that may act on all results so far, and returns why it cannot be held.
    /// dotfill has read each result before the framework, so it reads it once more after it.
    pub fn add_statement(&mut self) -> Option<Cause> {
        if self.results.iter().any(Option::is_none) {
            return Some(Remedy::Subquery.because("follows queries that dotfill cannot repeat"));
        }
        let first = std::mem::replace(&mut self.results_used, self.results.len());
        (!self.are_unchanged(first))
            .then(|| Remedy::OutdatedRead.because("follows a query whose result keeps changing"))
    }

    /// Notes a write, and returns why it cannot be held: a clause that follows the operation.
    pub fn add_write(&mut self, tokens: &Tokens<'_>, compiled: &Compiled) -> Option<Cause> {
        // The values of such a loop would be out of date at the switch, and overwrite the application's.
        if !self.shapes.insert(shape(tokens)) {
            return Some(Remedy::Loop.because("writes in a loop over rows"));
        }
        let deletes_read = self.read.iter().any(|read| compiled.deleted.contains(&read.table));
        (deletes_read && self.shapes.len() > 1).then(|| {
            Remedy::Subquery.because("deletes rows that the migration has read and may have copied")
        })
    }

    /// A column or table that a query has read, and that no longer exists in `scratch`.
    pub fn find_removed(&self, scratch: &Scratch) -> Result<Option<String>, DbError> {
        Ok(self.read.difference(&scratch.columns()?).next().map(ToString::to_string))
    }
}

/// A statement without its values, which is the same in each round of a loop.
pub(super) fn shape(tokens: &Tokens<'_>) -> String {
    let is_value = |word: &&str| {
        word.starts_with(|c: char| c.is_ascii_digit() || "-,.".contains(c))
            || word.ends_with('\'')
            || is_parameter(word)
            || ["null", "true", "false"].iter().any(|value| word.eq_ignore_ascii_case(value))
    };
    tokens.all().map(|at| tokens.word(at)).filter(|word| !is_value(word)).collect()
}
