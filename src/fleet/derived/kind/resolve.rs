//! From a change of the file to one that fits its database: the one place that makes a kind. Every refusal
//! that can be known before anything is written is found on the way.

use rusqlite::Connection;

use super::Subject;
use super::column::resolve::resolve_column;
use super::index::resolve::{ResolvedIndex, resolve_index};
use super::set::resolve::resolve_set;
use crate::db::crdt::{Environment, crsqlite, environment};
use crate::db::{DbError, Table};
use crate::job::error::{Result, RunError};
use crate::migration::{Change, Migration};

/// A change that fits its database.
#[derive(Clone, Debug)]
pub enum ResolvedChange {
    /// Rows get values.
    Values(Subject),
    /// An index is built.
    Index(Box<ResolvedIndex>),
    /// It was begun here and has nothing left to work on: only a rollback meets that.
    Gone,
}

impl ResolvedChange {
    pub fn values(&self) -> Option<&Subject> {
        if let Self::Values(subject) = self { Some(subject) } else { None }
    }
}

/// Where the values of a change come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// From the rows of this replica.
    Rows,
    /// From deltas: this replica may lack what they were derived from.
    Deltas,
}

/// One change of a migration file, by its position.
#[derive(Clone, Copy)]
pub struct At<'m>(pub &'m Migration, pub usize);

impl At<'_> {
    /// Resolves it.
    pub fn resolve(self, conn: &mut Connection, origin: Origin) -> Result<ResolvedChange> {
        Ok(ResolvedChange::Values(match &self.0.changes[self.1] {
            Change::Column(change) => Box::new(resolve_column(conn, self, change, origin)?.target),
            Change::OrSet(change) => Box::new(resolve_set(conn, self, change, origin)?),
            Change::Index(change) => {
                return Ok(ResolvedChange::Index(Box::new(resolve_index(conn, self, change)?)));
            }
            _ => return Err(self.needs_server()),
        }))
    }

    /// Resolves it to be derived. If that is refused and the replica `may_lack` the sources, resolves it for
    /// values from deltas, and returns the refusal beside it.
    pub fn resolve_any(
        self,
        conn: &mut Connection,
        may_lack: bool,
    ) -> Result<(ResolvedChange, Option<RunError>)> {
        match self.resolve(conn, Origin::Rows) {
            Err(why @ RunError::Unfit { .. }) if may_lack => {
                Ok((self.resolve(conn, Origin::Deltas)?, Some(why)))
            }
            resolved => Ok((resolved?, None)),
        }
    }

    /// What has values of it; refuses an index.
    pub fn values(self, resolved: &ResolvedChange) -> Result<Subject> {
        resolved.values().cloned().ok_or_else(|| {
            let remedy = "each replica builds its own: run the migration on every one";
            self.refused("kind", "kind = \"index\" has no column values", remedy)
        })
    }

    /// Refuses a constraint, which only `ensure` adds.
    pub fn needs_server(self) -> RunError {
        let remedy = "run `dotfill ensure MIGRATION --url URL`";
        self.refused("kind", "kind = \"constraint\" is for PostgreSQL and CockroachDB", remedy)
    }

    /// Refuses what its `key` says.
    pub fn refused(
        self,
        key: &str,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) -> RunError {
        RunError::unfit(self.0.at(self.1, key), problem, remedy)
    }

    /// The table that its `key` names, as it was read; refuses one that cannot be used.
    pub fn table(self, key: &str, read: Result<Table, DbError>) -> Result<Table> {
        read.map_err(|error| match error {
            DbError::Unusable { problem, remedy, path } => {
                self.refused(key, format!("{}: {problem}", path.display()), remedy)
            }
            other => other.into(),
        })
    }
}
/// What the database belongs to; refuses tables of cr-sqlite that are not known here.
pub fn known_environment(conn: &Connection) -> Result<Environment> {
    let environment = environment(conn)?;
    let Some(problem) = crsqlite::misfit(conn, &environment)? else { return Ok(environment) };
    Err(RunError::unfit(
        conn.path().unwrap_or_default(),
        format!("its tables of cr-sqlite are neither those of 0.16 nor of 0.17: {problem}"),
        "use a replica with one of these versions",
    ))
}
