//! Runs open loops again without the code around them, because that code is not declared repeatable.
//!
//! The adapter keeps the query and the function of each open loop. So dotfill undoes the loops, puts their cursors
//! before the first row, and has all rows visited again: the first time in batches, and after that under the write
//! lock. The triggers stay, because an adapter reports each statement of a function only once.
//!
//! The function may use what the code has read before the loop. If one of those queries has another result after the
//! undo, only a second run of the code would help, and the command stops.

use super::chain::Chain;
use super::notes::Fact;
use super::pacing::Pacing;
use super::recovery::{MISSED, Undos};
use super::stored::{Stored, begin};
use super::undo::holds;
use super::visits::{Kind, Loop};
use crate::adapter::cause::FOR_AUTHOR;
use crate::adapter::direct::blocked;
use crate::adapter::protocol::Answer;
use crate::adapter::session::{Flow, Session};
use crate::db::{self, Access, Doing};
use crate::ending::Failure;
use crate::job::state::{ChangeRow, Counters};

/// How often a loop may find, once it has the lock, that the application has written a table which the code has read.
const LOCKS_MAX: u32 = 10;

impl Session<'_> {
    /// The stored loops that have to be undone and removed before `open` is rewound. `None` if it cannot be rewound.
    pub(super) fn find_successors(&self, open: &Chain) -> Result<Option<Undos>, Failure> {
        let conn = self.attempts().reader()?;
        for one in &open.loops {
            if !one.is_repeatable() || holds(&conn, &one.cursor.notes.has(Fact::Once))? {
                return Ok(None);
            }
        }
        let is_later = |_: &Stored, change: &ChangeRow| change.n > open.last().cursor.change.n;
        let later = Undos::read(&conn, is_later)?;
        let can_begin_anew = later.obstacle.is_none()
            && later.loops.iter().all(|(stored, undo)| stored.prefix.is_none() && !undo.is_once);
        Ok(can_begin_anew.then_some(later))
    }

    /// Returns when all rows are visited again, or when `open` needs the lock for that. `kind` makes the batches of its
    /// last loop.
    pub(super) fn rewind(&mut self, open: &mut Chain, successors: Undos, kind: Kind) -> Flow<()> {
        let mut successors = Some(successors);
        loop {
            let is_open = |_: &Stored, change: &ChangeRow| {
                open.loops.iter().any(|one| one.cursor.change.n == change.n)
            };
            let (undos, is_first) = self.prepare_undo(open, is_open)?;
            if let Some(later) = successors.take() {
                let ids: Vec<_> = later.loops.iter().map(|(stored, _)| stored.id()).collect();
                self.stored_loops.retain(|stored| !ids.contains(&stored.id()));
                self.undo(later, "an earlier loop has to begin again")?;
            }
            let way = if is_first { "" } else { " under the write lock" };
            for (stored, undo) in undos.loops.iter().rev() {
                if !open.needs_lock() {
                    let name = &stored.migration;
                    log::warn!(
                        "{name}: the loop is undone, and begins again{way}, because {MISSED}"
                    );
                }
                self.run_undo(stored, undo)?;
            }
            self.reset(open)?;
            open.loops[0].locks += u32::from(!is_first);
            self.check_code_is_current(open)?;
            if open.needs_lock() || !self.visit_again(open, kind)? {
                return Ok(());
            }
        }
    }

    /// Gives the undone loops the state in which they began.
    fn reset(&self, open: &mut Chain) -> Result<(), Failure> {
        let what = "begin a loop again";
        let conn = db::open(&self.context.db, Access::Write)?;
        let transaction = begin(&conn)?;
        for one in &mut open.loops {
            conn.execute_batch(&one.cursor.reset_sql()).doing(what)?;
            (one.cursor.change.filled, one.cursor.change.counters) = (false, Counters::default());
            (one.has_revisited, one.has_successor) = (false, false);
            // No write before the first batch can make a visit outdated.
            one.watcher.unconfirmed.push(one.cursor.notes.forget_missed_sql(&one.code_tables));
        }
        Ok(transaction.commit().doing(what)?)
    }

    /// Removes the undone loops and fails, unless the queries of the code before them still have their results.
    fn check_code_is_current(&self, open: &Chain) -> Result<(), Failure> {
        let Loop { stored, code_tables, locks, .. } = open.first();
        if *locks <= LOCKS_MAX && open.first().is_code_current() {
            return Ok(());
        }
        open.loops.iter().rev().try_for_each(|one| self.remove_undone(&one.stored))?;
        let tables = code_tables.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        Err(blocked(format!(
            "{} is not applied: the code of {} would have to run again, because what was read from {tables} \
             before `each` may have changed. The loop is undone. If that code may run a second time, repeat \
             the command while the application does not write there; {FOR_AUTHOR}: read those rows in the \
             function of `each`, or declare the migration repeatable",
            stored.migration,
            self.find_hindrance_to_repeat().unwrap_or(&stored.migration),
        )))
    }

    /// Runs all batches but the last of each loop in turn. Returns whether one has missed a write again.
    fn visit_again(&mut self, open: &mut Chain, last_kind: Kind) -> Flow<bool> {
        let count = open.loops.len();
        for at in 0..count {
            let kind = if at + 1 == count { last_kind } else { Answer::Revisit };
            let stored = open.loops[at].stored.clone();
            let has_missed = open.with_first(at + 1, |begun| {
                self.in_job(&stored, |session, job| {
                    let pacing = Pacing::new(job, &begun.last().cursor.change);
                    session.run_batches(job, begun, pacing, kind)
                })
            })??;
            if has_missed {
                return Ok(true);
            }
        }
        self.sources.watch(&self.attempts().reader()?);
        Ok(false)
    }
}
