//! Catching up with the application inside the transaction of a step.
//!
//! A gate compares every object, which takes time. The objects that are written meanwhile are noted. The step derives
//! and compares the last of them under its own write lock, so it never needs a moment without writes.

use rusqlite::Connection;

use super::forms::Forms;
use super::removed_dots::{self, Search};
use super::{TRIES, disagreements, old_write_count};
use crate::db::rows_of;
use crate::derived::kind::set::mode::EpochSet;
use crate::derived::kind::set::sql::SetStore;
use crate::derived::kind::{Drain, Kind};
use crate::job::Job;
use crate::job::error::Result;

/// The notes of each kind that one transaction takes at most.
const NOTES_MAX: u64 = 500;

/// The result of one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Caught {
    /// Nothing was noted.
    Nothing,
    /// Every note is handled, and the forms agree.
    All,
    /// More notes are left.
    Some,
    /// Old writes have arrived. They are decided outside the transaction, because that may need the agent.
    OldWrites,
    /// The forms of an object differ.
    Disagreement,
}

/// The sets of a step.
pub(super) struct CatchUp<'s> {
    pub sets: &'s [EpochSet],
    /// Whether the objects of a cohort are compared too.
    pub compares_all: bool,
    /// Whether a disagreement prevents the step.
    pub must_agree: bool,
}

impl CatchUp<'_> {
    /// The number of batches after which the application is taken to write faster than we catch up.
    pub fn transactions_max(&self, conn: &Connection) -> Result<u64> {
        let notes: u64 = self.sets.iter().map(|set| count_notes(conn, set)).sum::<Result<_>>()?;
        Ok(u64::from(TRIES) + 2 * notes / NOTES_MAX)
    }

    /// Finds the objects of the noted removes, before the next batch needs them under the lock.
    pub fn prepare_batch(&self, job: &mut Job<'_>, is_first: bool) -> Result<()> {
        for set in self.sets {
            if is_first {
                removed_dots::find_objects(job, set, Search::AllAdds)?;
            }
            removed_dots::find_objects(job, set, Search::NotedObjects)?;
        }
        Ok(())
    }

    /// Derives and compares one batch of noted objects. The caller holds a write transaction.
    pub fn take_batch(&self, conn: &Connection) -> Result<Caught> {
        let mut caught = Caught::Nothing;
        for set in self.sets {
            if old_write_count(conn, set.target.n)? > 0 {
                return Ok(Caught::OldWrites);
            }
            if count_notes(conn, set)? > 0 {
                caught = Caught::All;
                removed_dots::skip_noted(conn, set, NOTES_MAX)?;
                if set.target.is_followed() {
                    SetStore::new(&set.target).drain(conn, NOTES_MAX)?;
                }
                if rows_of(conn, &set.side("touched"))? > 0 {
                    Forms::new(set, self.compares_all).compare_touched(
                        conn,
                        NOTES_MAX,
                        i64::MAX,
                    )?;
                }
                if count_notes(conn, set)? > 0 {
                    return Ok(Caught::Some);
                }
            }
            if self.must_agree && disagreements(conn, set.target.n)? > 0 {
                return Ok(Caught::Disagreement);
            }
        }
        Ok(caught)
    }
}

fn count_notes(conn: &Connection, set: &EpochSet) -> Result<u64> {
    Ok(rows_of(conn, &set.side("dirty"))? + rows_of(conn, &set.side("touched"))?)
}
