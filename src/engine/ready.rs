//! A change that is ready to be worked on, of any kind: what every job does with one, whatever it changes.

use rusqlite::Connection;

use super::drain::{drain_all, drain_batch};
use super::index::{self, IndexProof};
use super::job::Job;
use super::proof::{Findings, complete, prove_table};
use super::{marks, seed};
use crate::db::{DbError, Doing};
use crate::epoch::{EpochSet, end_epoch};
use crate::error::{Result, RunError};
use crate::layout::or_set::ViewStage;
use crate::layout::{Subject, note_schema_drop, side_drop};
use crate::migration::Migration;
use crate::plan::{Found, ResolvedChange};
use crate::state::{ChangeRow, Phase};
use crate::verify::RangeDigest;
use crate::write::{
    Drained, Drainer, Prepared, PreparedIndex, Session, Then, any_dirty, prepare, prepare_set,
    replace_view, rows_dirty,
};

/// A change that is ready.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a job has a few of them")]
pub(crate) enum Ready {
    /// Rows get values: a column or a set.
    Values(Prepared),
    Index(PreparedIndex),
}

/// What proving a change found.
pub(super) enum Proven {
    Values(Findings),
    Index(IndexProof),
}

impl Proven {
    /// The digest of the rows' values; none of an index, which has no values of its own.
    pub(super) fn digest(&self) -> Option<RangeDigest> {
        match self {
            Self::Values(found) => Some(found.proof.digest),
            Self::Index(_) => None,
        }
    }

    /// Rows that were counted.
    pub(super) fn rows(&self) -> u64 {
        match self {
            Self::Values(found) => found.proof.digest.rows,
            Self::Index(proof) => proof.rows,
        }
    }
}

/// Prepares, looking again if the schema was changed meanwhile.
pub(super) fn prepare_again<'a>(
    session: &mut Session<'a>,
    mut prepare: impl FnMut(&mut Session<'a>) -> Result<Prepared>,
) -> Result<Prepared> {
    const TRIES: u32 = 10;
    for _ in 0..TRIES {
        match prepare(session) {
            Err(RunError::SchemaChanged) => session.accept_schema()?,
            other => return other,
        }
    }
    Err(RunError::SchemaChanged)
}

impl Ready {
    /// Makes change number `index` ready.
    pub(crate) fn prepare(job: &mut Job<'_>, index: usize) -> Result<Self> {
        let id = job.id().to_owned();
        let mut ready = match job.resolved[index].clone() {
            ResolvedChange::Column(resolved) => prepare_again(&mut job.session, |session| {
                prepare(session, (*resolved).clone(), &id, index)
            }),
            ResolvedChange::OrSet(resolved) => prepare_again(&mut job.session, |session| {
                prepare_set(session, &resolved, &id, index, true)
            }),
            ResolvedChange::Index(resolved) => {
                return index::prepare(job, &resolved, index).map(Self::Index);
            }
            ResolvedChange::Gone => {
                return Err(RunError::altered(&id, &format!("of change {}", index + 1)));
            }
        }?;
        if marks::is_followed(job.session.conn(), &ready.change)? {
            marks::put_back(job, &mut ready)?;
        }
        Ok(Self::Values(ready))
    }

    /// Its state.
    pub(super) fn change(&self) -> &ChangeRow {
        match self {
            Self::Values(ready) => &ready.change,
            Self::Index(ready) => &ready.change,
        }
    }

    /// Its state, to be changed.
    pub(super) fn change_mut(&mut self) -> &mut ChangeRow {
        match self {
            Self::Values(ready) => &mut ready.change,
            Self::Index(ready) => &mut ready.change,
        }
    }

    /// Whether the index stands, or everything that notes what others write.
    pub(super) fn has_marks(
        &self,
        conn: &Connection,
        migration: &Migration,
    ) -> Result<bool, DbError> {
        Ok(match self {
            Self::Values(Prepared { subject, change }) => {
                marks::lost(conn, migration, change, subject)?.is_empty()
            }
            Self::Index(ready) => Found::look(conn, &ready.target)? == Found::Same,
        })
    }

    /// Whether others' writes are noted and drained. `SQLite` itself follows with an index.
    pub(super) fn is_followed(&self) -> bool {
        matches!(self, Self::Values(ready) if ready.subject.is_followed())
    }

    /// Drains what is noted; returns what is left.
    pub(crate) fn drain_all(&mut self, job: &mut Job<'_>) -> Result<u64> {
        match self {
            Self::Values(ready) if ready.subject.is_followed() => {
                // Triggers that were put back do not tell whose the cells are.
                seed::seed(job, ready)?;
                drain_all(job, ready)
            }
            Self::Values(_) | Self::Index(_) => Ok(0),
        }
    }

    /// Drains one batch.
    pub(super) fn drain_batch(&mut self, job: &mut Job<'_>) -> Result<Drained> {
        match self {
            Self::Values(ready) => drain_batch(job, ready, u64::MAX),
            Self::Index(_) => Ok(Drained::default()),
        }
    }

    /// Drains what is noted, proves the whole change and derives what is missing; `known` is what was proven before.
    pub(super) fn prove(&mut self, job: &mut Job<'_>, known: Option<Findings>) -> Result<Proven> {
        if known.is_none() {
            self.drain_all(job)?;
        }
        match self {
            Self::Values(ready) => {
                let findings = known.map_or_else(|| prove_table(job, ready), Ok)?;
                complete(job, ready, findings).map(Proven::Values)
            }
            Self::Index(ready) => index::prove(job, ready).map(Proven::Index),
        }
    }

    /// Whether rows wait to be derived, or have come behind those that were proven.
    pub(super) fn has_more(&self, conn: &Connection, proven: &Proven) -> Result<bool, DbError> {
        match (self, proven) {
            (Self::Values(Prepared { subject, change }), Proven::Values(found)) => {
                Ok((subject.is_followed() && any_dirty(conn, change.n)?)
                    || found.has_more(conn, subject)?)
            }
            _ => Ok(false),
        }
    }

    /// Ends the following, inside the closing transaction; `None` if more than `limit` keys are
    /// noted still.
    pub(super) fn finish_in(
        &self,
        conn: &Connection,
        closing: &Closing<'_>,
        limit: u64,
    ) -> Result<Option<ChangeRow>> {
        let mut change = self.change().clone();
        match self {
            Self::Values(Prepared { subject, .. }) if subject.is_followed() => {
                if rows_dirty(conn, change.n)? > limit {
                    return Ok(None);
                }
                let drainer = Drainer::new(subject, closing.migration, Then::Derive);
                change.counters += drainer.drain_in(conn, limit)?.counters;
                if let Subject::OrSet(target) = subject {
                    replace_view(conn, target, ViewStage::Alone)?;
                }
                let drop = note_schema_drop(change.n) + &side_drop("pending", change.n);
                conn.execute_batch(&drop).doing("drop dotfill's triggers")?;
            }
            Self::Values(_) | Self::Index(_) => {
                for set in closing.sets.iter().filter(|set| set.target.n == change.n) {
                    if !end_epoch(conn, set)? {
                        return Ok(None);
                    }
                }
            }
        }
        change.phase = Phase::Closed;
        change.save(conn)?;
        Ok(Some(change))
    }

    /// Keys that are noted.
    pub(super) fn notes(&self, conn: &Connection) -> Result<u64, DbError> {
        if self.is_followed() { rows_dirty(conn, self.change().n) } else { Ok(0) }
    }
}

/// What the closing transaction needs to know of its job.
pub(super) struct Closing<'j> {
    /// The migration's id.
    pub migration: &'j str,
    /// Its sets.
    pub sets: Vec<EpochSet>,
}

impl Closing<'_> {
    /// The tables whose closed epoch ends.
    pub(super) fn ended(&self) -> impl Iterator<Item = String> {
        self.sets.iter().filter(|set| !set.target.is_followed()).map(|set| set.target.table.sql())
    }
}
