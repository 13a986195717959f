//! Catching up with the application inside the transaction of a step.
//!
//! A gate compares every object, which takes time. The objects that are written meanwhile are noted. The step derives
//! and compares the last of them under its own write lock, so it never needs a moment without writes.
//!
//! Finding the object of a remove may need all adds, so it never happens under the lock. A step
//! back searches again. A step forward searches once: a later remove that the old form lacks has
//! the same effect as one just after the step, where it is allowed.

use rusqlite::Connection;

use super::TRIES;
use super::forms::Forms;
use super::removed_dots::{self, Search};
use crate::db::{Sql, has_table, rows_of};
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
    /// The object of a remove has to be found first.
    Remove,
    /// Old writes have arrived. They are decided outside the transaction, because that may need the agent.
    OldWrites,
    /// The forms of an object differ.
    Disagreement,
}

/// The sets of a step.
pub(super) struct CatchUp<'s> {
    pub sets: &'s [EpochSet],
    /// Whether it goes back, and so compares the objects of a cohort too.
    pub is_back: bool,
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
    pub fn find_removed(&self, job: &mut Job<'_>, search: Search) -> Result<()> {
        if self.is_back || search == Search::AllAdds {
            for set in self.sets {
                removed_dots::find_objects(job, set, search)?;
            }
        }
        Ok(())
    }

    /// Derives and compares one batch of noted objects. The caller holds a write transaction.
    pub fn take_batch(&self, conn: &Connection) -> Result<Caught> {
        let mut caught = Caught::Nothing;
        for set in self.sets {
            if has_rows(conn, set, "oldwrite")? {
                return Ok(Caught::OldWrites);
            }
            if has_notes(conn, set)? {
                caught = Caught::All;
                removed_dots::skip_noted(conn, set, NOTES_MAX)?;
                if set.target.is_followed() {
                    SetStore::new(&set.target).drain(conn, NOTES_MAX)?;
                }
                if has_rows(conn, set, "touched")? {
                    if !self.is_back {
                        removed_dots::skip_unknown(conn, set, NOTES_MAX)?;
                    }
                    Forms::new(set, self.is_back).compare_touched(conn, NOTES_MAX, i64::MAX)?;
                    if self.is_back && removed_dots::first_unknown(conn, set, 1)?.is_some() {
                        let differs = has_rows(conn, set, "disagree")?;
                        return Ok(if differs { Caught::Disagreement } else { Caught::Remove });
                    }
                }
                if has_notes(conn, set)? {
                    return Ok(Caught::Some);
                }
            }
            if self.must_agree && has_rows(conn, set, "disagree")? {
                return Ok(Caught::Disagreement);
            }
        }
        Ok(caught)
    }
}

fn count_notes(conn: &Connection, set: &EpochSet) -> Result<u64> {
    Ok(rows_of(conn, &set.side("dirty"))? + rows_of(conn, &set.side("touched"))?)
}

fn has_notes(conn: &Connection, set: &EpochSet) -> Result<bool> {
    Ok(has_rows(conn, set, "dirty")? || has_rows(conn, set, "touched")?)
}

fn has_rows(conn: &Connection, set: &EpochSet, side: &str) -> Result<bool> {
    let table = set.side(side);
    let any = format!("SELECT 1 FROM {table}");
    Ok(has_table(conn, &table)? && conn.has("look for notes", &any, [])?)
}
