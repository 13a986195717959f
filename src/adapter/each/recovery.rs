//! What happens when a loop has missed a write that a later step needs.
//!
//! All loops of its migration are undone, and the migration's code runs again from its first line:
//! the first time in batches, and the second time under the write lock. The command stops instead if
//! the undo would not be exact, or if the options forbid that lock.

use rusqlite::{Transaction, TransactionBehavior};

use super::notes::Fact;
use super::stored::Stored;
use super::undo::{Undo, holds};
use super::visits::Loop;
use crate::adapter::cause::{Cause, Remedy};
use crate::adapter::direct::blocked;
use crate::adapter::session::{Interruption, Session};
use crate::db::{self, Access, Doing};
use crate::ending::Failure;
use crate::job::state::ChangeRow;

/// A plain loop is taken to fit `max_lock` up to so many rows for each millisecond.
pub(super) const ROWS_PER_MS: u64 = 2;

fn cause() -> Cause {
    Remedy::Restart
        .because("the application keeps changing rows from which its loop has computed values")
}

impl Session<'_> {
    pub(super) fn can_lock_loop(&self, open: &Loop) -> bool {
        self.can_lock(&open.stored.migration, &cause(), &open.footprint, ROWS_PER_MS)
    }

    pub(super) fn recover(&mut self, open: &Loop) -> Interruption {
        self.undo_loops(open).map_or_else(Interruption::from, |()| Interruption::Again)
    }

    fn undo_loops(&mut self, open: &Loop) -> Result<(), Failure> {
        let name = &open.stored.migration;
        self.release()?;
        self.sources.note_written(&self.attempts().reader()?);
        let conn = db::open(&self.context.db, Access::Write)?;
        let what = "keep the notes of a loop";
        let transaction =
            Transaction::new_unchecked(&conn, TransactionBehavior::Immediate).doing(what)?;
        open.keep_noting(&transaction)?;
        transaction.commit().doing(what)?;
        self.is_tidy = false;
        self.attempts().abandon(|_| false)?;

        let missed = &open.cursor.notes.missed;
        let stop = |why: &str, remedy: &str| {
            blocked(format!(
                "{name} is not applied, because a later step would lose writes: the application has \
                 changed rows from which its loop has computed values, and {why}. Nothing is lost, \
                 and table {missed} has their keys. {remedy}"
            ))
        };
        let by_hand = "Stop the version that writes there, correct those values, empty that table, and \
                       repeat the command";
        let mut loops = Vec::new();
        for stored in Stored::all(&conn)?.into_iter().filter(|one| one.migration == *name) {
            let Some(change) = ChangeRow::at(&conn, &stored.id(), 0)? else { continue };
            let undo = Undo::read(&conn, change.n)?;
            let has_begun = holds(&conn, &undo.notes.has(Fact::Undoing))?;
            if let Some(why) = undo.obstacle(&conn)?.filter(|_| !has_begun) {
                return Err(stop(&format!("dotfill cannot undo the loop, because {why}"), by_hand));
            }
            loops.push((stored, undo));
        }
        let is_first = self.undone.insert(name.clone());
        if !is_first && !self.can_lock_loop(open) {
            let remedy = "Repeat the command while the application does not write them, or without that \
                          option: it undoes the loop, and runs it again";
            return Err(stop(
                "the option max_lock or stage rules out a loop that holds the lock",
                remedy,
            ));
        }

        log::warn!(
            "{name}: the application has changed rows from which `each` has computed values, so the \
             loop is undone, and begins again"
        );
        loops.sort_by_key(|(_, undo)| -undo.notes.n);
        for (stored, undo) in loops {
            if !self.in_job(&stored, |_, job| undo.run(job))?? {
                return Err(blocked(format!(
                    "{name} is not applied. Its loop is undone, except where the application has changed \
                     what the loop had written: the rows of table {} with the cause 'not undone' have \
                     their keys and former values. Give those rows the values from which the loop should \
                     start, empty that table, and repeat the command",
                    undo.notes.missed
                )));
            }
            stored.keep_prefix(&conn)?;
            self.attempts().forget(&stored.id())?;
        }
        if !is_first {
            self.locked_loops.insert(name.clone(), cause());
        }
        self.sources.remove(name);
        self.read_stored()
    }
}
