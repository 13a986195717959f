//! What happens when a loop has missed a write that a later step needs.
//!
//! All loops of its migration are undone, and the migration's code runs again from its first line:
//! the first time in batches, and the second time under the write lock. The command stops instead if
//! the undo would not be exact, or if the options forbid that lock.
//! Of several open loops, the later ones are undone first, and do not join the first again.
//!
//! If the code must not run again, [`super::rewind`] repeats only the loops. Where those are not declared
//! repeatable either, the command stops after the undo.
//!
//! An undo is not exact if the function has written a virtual table, changed a key or replaced
//! rows, or if the application has changed a row that the function inserted, or a cell that a loop
//! converted which is not repeatable. The undo fires triggers like any update.

use rusqlite::Connection;

use super::chain::Chain;
use super::notes::Notes;
use super::stored::{Stored, begin};
use super::undo::Undo;
use super::visits::{Kind, Loop};
use crate::adapter::cause::{Cause, Remedy};
use crate::adapter::direct::blocked;
use crate::adapter::queries::observe;
use crate::adapter::session::{Flow, Interruption, Session, not_begun};
use crate::db::{self, Access, Doing};
use crate::ending::Failure;
use crate::job::state::ChangeRow;

/// A plain loop is taken to fit `max_lock` up to so many rows for each millisecond.
pub(super) const ROWS_PER_MS: u64 = 2;

const KEEP_NOTES: &str = "keep the notes of a loop";
pub(super) const MISSED: &str =
    "the application has changed rows from which `each` has computed values";

pub(super) fn cause() -> Cause {
    Remedy::Restart
        .because("the application keeps changing rows from which its loop has computed values")
}

/// Stored loops in the order in which they began, and why the undo of one would not be exact.
#[derive(Default)]
pub(super) struct Undos {
    pub loops: Vec<(Stored, Undo)>,
    pub obstacle: Option<&'static str>,
}

impl Undos {
    pub fn read(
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

    /// Returns only if `open` is rewound, so that the caller can try again to end it.
    pub(super) fn recover(&mut self, open: &mut Chain, kind: Kind) -> Flow<()> {
        if self.find_hindrance_to_repeat().is_some() {
            self.release()?;
            if let Some(successors) = self.find_successors(open)? {
                return self.rewind(open, successors, kind);
            }
        }
        if open.has_several() { self.separate(open) } else { self.undo_loops(open) }?;
        Err(Interruption::Again)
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
        let why = "the code has not called its unfinished `each` again";
        self.undo(undos, why)?;
        if self.runs_once(&name) {
            return Err(blocked(format!(
                "{name} is not applied: its code would have to run again, because {why}. The loop is \
                 undone. If the code may run a second time, repeat the command"
            ))
            .into());
        }
        self.read_stored()?;
        Err(Interruption::Again)
    }

    fn undo_loops(&mut self, open: &Chain) -> Result<(), Failure> {
        let name = &open.first().stored.migration;
        let (undos, is_first) = self.prepare_undo(open, |stored, _| stored.migration == *name)?;
        let runs_once = self.runs_once(name) && undos.loops.iter().any(|(_, undo)| undo.is_once);
        self.undo(undos, MISSED)?;
        if runs_once {
            return Err(blocked(format!(
                "{name} is not applied: its code would have to run again, because {MISSED}, and the loop \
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

    /// Returns the chosen loops, and whether this command undoes `open` for the first time. Fails if they cannot be
    /// undone and repeated.
    pub(super) fn prepare_undo(
        &mut self,
        open: &Chain,
        is_chosen: impl Fn(&Stored, &ChangeRow) -> bool,
    ) -> Result<(Undos, bool), Failure> {
        let name = &open.first().stored.migration;
        self.release()?;
        self.sources.note_written(&self.attempts().reader()?);
        let conn = db::open(&self.context.db, Access::Write)?;
        let transaction = begin(&conn)?;
        open.loops.iter().try_for_each(|one| one.keep_noting(&transaction))?;
        transaction.commit().doing(KEEP_NOTES)?;
        self.is_tidy = false;
        self.attempts().abandon(|_| false)?;

        let undos = Undos::read(&conn, is_chosen)?;
        let is_first = self.undone.insert(name.clone());
        let (why, remedy) = match undos.obstacle {
            Some(why) => (
                format!("dotfill cannot undo the loop, because {why}"),
                "Stop the version that writes there, correct those values, empty that table, and repeat \
                 the command",
            ),
            None if is_first || open.loops.iter().all(|one| self.can_lock_loop(one)) => {
                return Ok((undos, is_first));
            }
            None => (
                "the option max_lock or stage rules out a loop that holds the lock".to_owned(),
                "Repeat the command while the application does not write them, or without that option: it \
                 undoes the loop, and runs it again",
            ),
        };
        gather_missed(&conn, open, undos.obstacle.is_some())?;
        Err(blocked(format!(
            "{name} is not applied, because a later step would lose writes: the application has changed \
             rows from which its loop has computed values, and {why}. Nothing is lost, and table {} has \
             their keys. {remedy}",
            open.first().cursor.notes.missed
        )))
    }

    pub(super) fn undo(&mut self, undos: Undos, why: &str) -> Result<(), Failure> {
        self.is_tidy = false;
        self.attempts().abandon(|_| false)?;
        for (stored, undo) in undos.loops.into_iter().rev() {
            log::warn!("{}: the loop is undone, and begins again, because {why}", stored.migration);
            self.run_undo(&stored, &undo)?;
            self.remove_undone(&stored)?;
        }
        Ok(())
    }

    pub(super) fn run_undo(&mut self, stored: &Stored, undo: &Undo) -> Result<(), Failure> {
        if self.in_job(stored, |_, job| undo.run(job))?? {
            return Ok(());
        }
        Err(blocked(format!(
            "{} is not applied. Its loop is undone, except where the application has changed what the loop \
             had written: the rows of table {} with the cause 'not undone' have their keys and former \
             values. Give those rows the values from which the loop should start, empty that table, and \
             repeat the command",
            stored.migration, undo.notes.missed
        )))
    }

    pub(super) fn remove_undone(&self, stored: &Stored) -> Result<(), Failure> {
        stored.keep_prefix(&db::open(&self.context.db, Access::Write)?)?;
        self.attempts().forget(&stored.id())
    }
}

/// Moves the missed rows of all loops to the first one's table. If the user `corrects` those rows, they include the ones
/// that an earlier loop has yet to visit, because such a visit might need the later loops undone.
fn gather_missed(conn: &Connection, open: &Chain, corrects: bool) -> Result<(), Failure> {
    let first = &open.first().cursor.notes.missed;
    let earlier = open.loops.iter().rev().skip(1).filter(|_| corrects);
    let skips = earlier.map(|one| one.cursor.skip_pending_sql());
    let moves = open.loops[1..].iter().map(|one| {
        let own = &one.cursor.notes.missed;
        format!("INSERT INTO {first} SELECT * FROM {own}; DELETE FROM {own}")
    });
    let transaction = begin(conn)?;
    skips.chain(moves).try_for_each(|sql| conn.execute_batch(&sql).doing(KEEP_NOTES))?;
    Ok(transaction.commit().doing(KEEP_NOTES)?)
}
