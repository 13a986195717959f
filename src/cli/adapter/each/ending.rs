//! Ends a loop that has passed its last row: under the framework's lock, with its own history row, or
//! in the switch of the migrations that depend on it.

use std::sync::atomic::{AtomicBool, Ordering};

use super::cursor::{Pass, Report};
use super::stored::Stored;
use super::visits::Loop;
use crate::cli::Failure;
use crate::cli::adapter::cause::Remedy;
use crate::cli::adapter::commit::{self, Committed};
use crate::cli::adapter::direct::blocked;
use crate::cli::adapter::member::Member;
use crate::cli::adapter::protocol::{Answer, Batch};
use crate::cli::adapter::session::{Flow, Interruption, Session};
use crate::script::group::Sources;

impl Session<'_> {
    /// Has the last batch run in a transaction that stays open for the rest of the migration.
    pub(in crate::cli::adapter) fn end_loop_locked(
        &mut self,
        mut open: Loop,
        kind: fn(Batch) -> Answer,
    ) -> Flow<()> {
        let emptied = self.restart_of(&open)?;
        let mut batch = open.cursor.batch(Pass::Last, 0);
        if let Some(tables) = &emptied {
            batch.before.splice(..0, open.cursor.restart_sql(tables));
        }
        let (_, report) = open.exchange(kind, batch, &mut |_| Ok(()))?;
        if emptied.is_some() && report.rows > 0 && report.rows == report.rows_passed {
            log::warn!(
                "{}: `each` has visited all rows again under the write lock, {}",
                open.stored.migration,
                open.restart_cause().explain(None)
            );
        }
        self.note_ended(&open, &report);
        self.current()?.after_loop =
            Some(Remedy::EachLast.because("it changes the database after `each`"));
        Ok(())
    }

    /// Has the framework repeat the held migrations, the first of which ends its loop under the lock.
    pub(in crate::cli::adapter) fn repeat_loop(&mut self) -> Interruption {
        if let Some(open) = self.open.take() {
            match self.restart_of(&open) {
                Ok(tables) => self.ending_locked.insert(open.stored.migration, tables),
                Err(error) => return error.into(),
            };
        }
        self.read_stored().map_or_else(Interruption::from, |()| Interruption::Again)
    }

    /// Applies the first `size` held migrations, which begin with that of the loop.
    pub(in crate::cli::adapter) fn commit_with_loop(
        &mut self,
        open: &mut Loop,
        size: usize,
        is_followed: bool,
    ) -> Result<Committed, Failure> {
        let members = &self.held[..size];
        let is_needed = members.iter().any(|member| member.usage().depends_on(open.usage()));
        let has_work = members.iter().any(|member| member.has_work);
        if open.is_repeatable() && is_needed && has_work {
            return self.commit_beside_loop(open, size, is_followed);
        }

        commit::check_not_recorded(&self.attempts(), members)?;
        let mut batch = Batch { is_last: false, ..open.cursor.batch(Pass::Last, 0) };
        batch.after.extend(members.iter().filter(|_| !has_work).flat_map(Member::history));
        let (_, report) = open.exchange(Answer::Revisit, batch, &mut |_| Ok(()))?;
        self.note_ended(open, &report);
        if is_followed || is_needed {
            self.sources.watch(&self.attempts().reader()?);
        }
        if !has_work {
            return Ok(Committed::Done);
        }
        commit::commit(self.context, &self.held[..size], &mut self.sources, is_followed, None)
    }

    /// Runs the cut-over while another thread has the rows visited that the application writes.
    fn commit_beside_loop(
        &mut self,
        open: &mut Loop,
        size: usize,
        is_followed: bool,
    ) -> Result<Committed, Failure> {
        let context = self.context;
        let members = &self.held[..size];
        let usages: Vec<_> = members.iter().map(Member::usage).collect();
        let (awaited, missed) = open.awaited(&usages);
        let is_over = AtomicBool::new(false);
        let cancel = &context.cancel;

        let (committed, visited) = std::thread::scope(|scope| {
            let visitor = scope.spawn(|| {
                let visited = open.keep_visiting(&context.db, &awaited, &missed, &is_over);
                let gives_up = !matches!(visited, Ok(None));
                (visited, gives_up && !cancel.swap(true, Ordering::Relaxed))
            });
            let awaited = Some(awaited.clone());
            let committed = crate::job::panics::caught("running a migration", || {
                Ok(commit::commit(context, members, &mut self.sources, is_followed, awaited))
            });
            is_over.store(true, Ordering::Relaxed);
            (committed, visitor.join())
        });
        let (visited, has_cancelled) =
            visited.map_err(|_| Failure::failed("the loop has ended before its last row"))?;
        cancel.fetch_and(!has_cancelled, Ordering::Relaxed);

        if has_cancelled {
            self.attempts().abandon(|_| false)?;
        }
        if let Some(report) = visited? {
            open.is_followed = true;
            if self.restart_of(open)?.is_none() {
                return Err(self.stop_before_loss(open, &report, size));
            }
            return Ok(Committed::Direct(open.restart_cause()));
        }
        match committed?? {
            // The cause may be a row that the loop had not visited yet.
            Committed::Failed { .. } if open.has_revisited => Ok(Committed::Direct(
                Remedy::Plan.because("a statement has failed online, beside the rows of `each`"),
            )),
            other => Ok(other),
        }
    }

    /// The stop for a write that the loop has missed. Its marks keep stopping the same command.
    fn stop_before_loss(&self, open: &Loop, report: &Report, size: usize) -> Failure {
        let mut missed = Sources::default();
        open.add_missed(report, &mut missed);
        let mut members = self.held[..size].iter();
        let loss = members.find_map(|member| missed.check(&member.name, member.usage()).err());
        blocked(format!(
            "{}. Then discard the notes of the loop with `{}`, and repeat the command: it visits all \
             rows again",
            loss.map_or("the loop has missed writes".to_owned(), |loss| loss.message),
            open.stored.forget_command(&self.context.db)
        ))
    }

    /// Reports the rows that the function has not seen, and protects what they still need.
    fn note_ended(&mut self, open: &Loop, report: &Report) {
        let Stored { migration, table, .. } = &open.stored;
        if report.rows_left > 0 {
            log::warn!(
                "{migration}: the application has written {} rows of {table} behind `each`, and the \
                 function has not visited them since (among their keys: {}). Check these rows. A loop \
                 visits such rows again if it is declared repeatable, and its query still returns them",
                report.rows_left,
                report.examples
            );
        }

        open.warn_of_lookups(report);

        // No trigger has noted the writes since an earlier command ended this loop.
        if open.cursor.change.filled && !self.sources.has(migration) {
            self.sources.add_written(migration, open.usage().values_read(table), String::new());
        }
        self.sources.add(migration, open.usage());
        open.add_missed(report, &mut self.sources);
    }
}
