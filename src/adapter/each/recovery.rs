//! What happens when a loop has missed a write that a later step needs.
//!
//! All loops of its migration are undone, and the migration's code runs again from its first line:
//! the first time in batches, and the second time under the write lock. The command stops instead if
//! the undo would not be exact, or if the options forbid that lock. It stops after the undo if neither
//! the migration nor all of its loops are declared repeatable.
//! Of several open loops, the later ones are undone first, and do not join the first again.
//!
//! An undo is not exact if the function has written a virtual table, changed a key or replaced
//! rows, or if the application has changed a row that the function inserted, or a cell that a loop
//! converted which is not repeatable. The undo fires triggers like any update.

use rusqlite::Connection;

use super::chain::Chain;
use super::notes::Notes;
use super::stored::{Stored, begin};
use super::undo::Undo;
use super::visits::Loop;
use crate::adapter::cause::{Cause, Remedy};
use crate::adapter::direct::blocked;
use crate::adapter::queries::observe;
use crate::adapter::session::{Flow, Interruption, Session, not_begun};
use crate::db::{self, Access, Doing};
use crate::ending::Failure;
use crate::job::state::ChangeRow;

/// A plain loop is taken to fit `max_lock` up to so many rows for each millisecond.
pub(super) const ROWS_PER_MS: u64 = 2;

fn cause() -> Cause {
    Remedy::Restart
        .because("the application keeps changing rows from which its loop has computed values")
}

/// Stored loops in the order in which they began, and why the undo of one would not be exact.
#[derive(Default)]
struct Undos {
    loops: Vec<(Stored, Undo)>,
    obstacle: Option<&'static str>,
}

impl Undos {
    fn read(
        conn: &Connection,
        is_chosen: impl Fn(&Stored, &ChangeRow) -> bool,
    ) -> Result<Self, Failure> {
        let mut undos = Self::default();
        for (stored, change) in Stored::loops(conn)? {
            if !is_chosen(&stored, &change) {
                continue;
            }
            if db::has_table(conn, &Notes::of(change.n).former)? {
                let undo = Undo::read(conn, change.n)?;
                undos.obstacle = undos.obstacle.or(undo.obstacle(conn)?);
                undos.loops.push((stored, undo));
            } else {
                undos.obstacle = Some("an earlier release began it");
            }
        }
        Ok(undos)
    }
}

impl Session<'_> {
    pub(super) fn can_lock_loop(&self, open: &Loop) -> bool {
        self.can_lock(&open.stored.migration, &cause(), &open.footprint, ROWS_PER_MS)
    }

    pub(super) fn recover(&mut self, open: &Chain) -> Interruption {
        let undone =
            if open.has_several() { self.separate(open) } else { self.undo_loops(open.first()) };
        undone.map_or_else(Interruption::from, |()| Interruption::Again)
    }

    /// Prepares a repetition in which the first loop ends under the lock. If the later ones cannot be
    /// undone, they continue after it, and `Sources` stops a migration that would lose a write.
    pub(super) fn separate(&mut self, open: &Chain) -> Result<(), Failure> {
        let first = open.first();
        self.ending_locked.insert(first.stored.migration.clone(), first.is_followed);
        if open.has_several() {
            self.release()?;
            let is_later =
                |_: &Stored, change: &ChangeRow| !change.filled && change.n > first.cursor.change.n;
            let later = Undos::read(&self.attempts().reader()?, is_later)?;
            if later.obstacle.is_none() {
                self.undo(later, "it cannot stay open beside an earlier loop")?;
            }
        }
        self.read_stored()
    }

    /// Undoes the repeatable loops of the current migration if its code has left out one that is open,
    /// as code does that first asks for unconverted rows. Nothing would visit the noted rows.
    pub(in crate::adapter) fn undo_omitted_loops(&mut self) -> Flow<()> {
        let current = self.current.as_ref().ok_or_else(not_begun)?;
        let name = current.rehearsal.migration.clone();
        let has_each =
            self.hello.migrations.get(current.position).is_some_and(|code| code.contains("each"));
        let has_loops = has_each && self.stored_loops.iter().any(|one| one.migration == name);
        let Some(conn) = has_loops.then(|| observe(&self.context.db)).flatten() else {
            return Ok(());
        };
        let is_omitted = |(stored, change): &(Stored, ChangeRow)| {
            let mut open = self.open.iter().flat_map(|open| &open.loops);
            stored.migration == name
                && !change.filled
                && open.all(|one| one.cursor.change.n != change.n)
        };
        let Some((_, first)) = Stored::loops(&conn)?.into_iter().find(is_omitted) else {
            return Ok(());
        };
        let undos = Undos::read(&conn, |_, change| change.n >= first.n)?;
        if undos.obstacle.is_some() || undos.loops.iter().any(|(_, undo)| undo.is_once) {
            return Ok(());
        }
        self.release()?;
        self.undo(undos, "the code has not called its unfinished `each` again")?;
        self.read_stored()?;
        Err(Interruption::Again)
    }

    fn undo_loops(&mut self, open: &Loop) -> Result<(), Failure> {
        let name = &open.stored.migration;
        self.release()?;
        self.sources.note_written(&self.attempts().reader()?);
        let conn = db::open(&self.context.db, Access::Write)?;
        let what = "keep the notes of a loop";
        let transaction = begin(&conn)?;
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
        let undos = Undos::read(&conn, |stored, _| stored.migration == *name)?;
        if let Some(why) = undos.obstacle {
            return Err(stop(&format!("dotfill cannot undo the loop, because {why}"), by_hand));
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

        let runs_once = self.runs_once(name) && undos.loops.iter().any(|(_, undo)| undo.is_once);
        let why = "the application has changed rows from which `each` has computed values";
        self.undo(undos, why)?;
        if runs_once {
            return Err(blocked(format!(
                "{name} is not applied: its code would have to run again, because {why}, and the loop \
                 is not declared repeatable. The loop is undone. If the code may run a second time, \
                 also for the rows that it has visited, repeat the command"
            )));
        }
        if !is_first {
            self.locked_loops.insert(name.clone(), cause());
        }
        self.sources.remove(name);
        self.read_stored()
    }

    fn undo(&mut self, undos: Undos, why: &str) -> Result<(), Failure> {
        self.is_tidy = false;
        self.attempts().abandon(|_| false)?;
        for (stored, undo) in undos.loops.into_iter().rev() {
            let name = &stored.migration;
            log::warn!("{name}: the loop is undone, and begins again, because {why}");
            if !self.in_job(&stored, |_, job| undo.run(job))?? {
                return Err(blocked(format!(
                    "{name} is not applied. Its loop is undone, except where the application has changed \
                     what the loop had written: the rows of table {} with the cause 'not undone' have \
                     their keys and former values. Give those rows the values from which the loop should \
                     start, empty that table, and repeat the command",
                    undo.notes.missed
                )));
            }
            stored.keep_prefix(&db::open(&self.context.db, Access::Write)?)?;
            self.attempts().forget(&stored.id())?;
        }
        Ok(())
    }
}
