//! A change that is ready to be worked on, of any kind: what every job does with one, whatever it changes.

use rusqlite::Connection;

use super::drain::{drain, drain_all};
use super::index::{self, IndexProof, PreparedIndex};
use super::prepare::{Prepared, prepare};
use super::verify::{Findings, complete, verify_table};
use super::{seed, tracking};
use crate::db::DbError;
use crate::derived::kind::Subject;
use crate::derived::kind::index::resolve::Found;
use crate::derived::kind::resolve::ResolvedChange;
use crate::derived::kind::rows::{Drained, Then};
use crate::derived::pipeline::DerivedJob;
use crate::exchange::digest::RangeDigest;
use crate::job::error::Result;
use crate::job::state::{ChangeRow, any_dirty, is_followed, rows_dirty};
use crate::migration::Migration;

/// A change that is ready.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a job has a few of them")]
pub(crate) enum Ready {
    /// Rows get values: a column or a set.
    Values(Prepared),
    Index(PreparedIndex),
}

/// What verifying a change found.
pub(crate) enum Verified {
    Values(Findings),
    Index(IndexProof),
}

impl Verified {
    /// The digest of the rows' values; none of an index, which has no values of its own.
    pub fn digest(&self) -> Option<RangeDigest> {
        match self {
            Self::Values(found) => Some(found.proof.digest),
            Self::Index(_) => None,
        }
    }

    /// Rows that were counted.
    pub fn rows(&self) -> u64 {
        match self {
            Self::Values(found) => found.proof.digest.rows,
            Self::Index(proof) => proof.rows,
        }
    }
}

impl Ready {
    /// Makes change number `index` ready.
    pub fn prepare(job: &mut DerivedJob<'_>, index: usize) -> Result<Self> {
        if let ResolvedChange::Index(resolved) = &job.resolved[index] {
            let target = resolved.target.clone();
            return index::prepare(job, target, index).map(Self::Index);
        }
        let mut ready = prepare(job, index, true)?;
        if is_followed(job.conn(), &ready.change)? {
            tracking::converted::resolve(job, &mut ready)?;
            tracking::put_back(job, &mut ready)?;
        }
        Ok(Self::Values(ready))
    }

    /// What gets values, unless it is an index.
    pub fn subject(&self) -> Option<&Subject> {
        if let Self::Values(ready) = self { Some(&ready.subject) } else { None }
    }

    /// Its state.
    pub fn change(&self) -> &ChangeRow {
        match self {
            Self::Values(ready) => &ready.change,
            Self::Index(ready) => &ready.change,
        }
    }

    /// Its state, to be changed.
    pub(crate) fn change_mut(&mut self) -> &mut ChangeRow {
        match self {
            Self::Values(ready) => &mut ready.change,
            Self::Index(ready) => &mut ready.change,
        }
    }

    /// Whether the index stands, or everything that notes what others write.
    pub(crate) fn is_tracking_intact(
        &self,
        conn: &Connection,
        migration: &Migration,
    ) -> Result<bool, DbError> {
        Ok(match self {
            Self::Values(Prepared { subject, change }) => {
                tracking::lost(conn, migration, change, subject)?.is_empty()
            }
            Self::Index(ready) => Found::look(conn, &ready.target)? == Found::Same,
        })
    }

    /// Whether others' writes are noted and drained. `SQLite` itself follows with an index.
    pub fn is_followed(&self) -> bool {
        matches!(self, Self::Values(ready) if ready.subject.is_followed())
    }

    /// Drains what is noted; returns what is left.
    pub(crate) fn drain_all(&mut self, job: &mut DerivedJob<'_>) -> Result<u64> {
        match self {
            Self::Values(ready) if ready.subject.is_followed() => {
                // Triggers that were put back do not tell whose the cells are.
                seed::seed(job, ready)?;
                drain_all(job, &ready.subject, &mut ready.change)
            }
            Self::Values(_) | Self::Index(_) => Ok(0),
        }
    }

    /// Drains one batch.
    pub(crate) fn drain_batch(&mut self, job: &mut DerivedJob<'_>) -> Result<Drained> {
        match self {
            Self::Values(Prepared { subject, change }) => job.with_schema_retry(subject, |job| {
                drain(job, subject, change, Then::Derive, u64::MAX)
            }),
            Self::Index(_) => Ok(Drained::default()),
        }
    }

    /// Drains what is noted, verifies the whole change and derives what is missing; `known` is what was verified before.
    pub fn verify(
        &mut self,
        job: &mut DerivedJob<'_>,
        known: Option<Findings>,
    ) -> Result<Verified> {
        if known.is_none() {
            self.drain_all(job)?;
        }
        match self {
            Self::Values(ready) => {
                let findings = known.map_or_else(|| verify_table(job, ready), Ok)?;
                complete(job, ready, findings).map(Verified::Values)
            }
            Self::Index(ready) => index::verify(job, ready).map(Verified::Index),
        }
    }

    /// Whether rows wait to be derived, or have come behind those that were verified.
    pub(crate) fn has_more(&self, conn: &Connection, verified: &Verified) -> Result<bool, DbError> {
        match (self, verified) {
            (Self::Values(Prepared { subject, change }), Verified::Values(found)) => {
                Ok((subject.is_followed() && any_dirty(conn, change.n)?)
                    || found.has_more(conn, subject)?)
            }
            _ => Ok(false),
        }
    }

    /// Keys that are noted.
    pub fn notes(&self, conn: &Connection) -> Result<u64, DbError> {
        if self.is_followed() { rows_dirty(conn, self.change().n) } else { Ok(0) }
    }
}
