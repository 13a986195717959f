//! Ends a loop that has passed its last row: under the framework's lock, with its own history row, or
//! in the switch of the migrations that depend on it.

use std::sync::atomic::{AtomicBool, Ordering};

use super::chain::Chain;
use super::cursor::{Pass, Report};
use super::recovery;
use super::stored::Stored;
use super::undo::holds;
use super::visits::{Kind, Loop};
use crate::adapter::cause::Remedy;
use crate::adapter::commit::{self, Committed};
use crate::adapter::member::Member;
use crate::adapter::protocol::{Answer, Batch};
use crate::adapter::session::{Flow, Interruption, Session, not_begun};
use crate::db::quote::text;
use crate::ending::Failure;
use crate::script::group::{ColumnName, Keys};

impl Session<'_> {
    /// Has the last batch of each loop run in a transaction that stays open for the rest of the migration.
    pub(in crate::adapter) fn end_loop_locked(&mut self, mut open: Chain, kind: Kind) -> Flow<()> {
        let reports = loop {
            if let Some(reports) = self.run_last_batches(&mut open, kind)? {
                break reports;
            }
            self.recover(&mut open, kind)?;
            self.check_reads_are_current()?;
        };
        for (one, report) in open.loops.iter().zip(&reports) {
            self.note_ended(one, report);
        }
        self.current()?.after_loop =
            Some(Remedy::EachLast.because("it changes the database after `each`"));
        Ok(())
    }

    /// Returns `None` if the loops have to be undone.
    fn run_last_batches(&mut self, open: &mut Chain, kind: Kind) -> Flow<Option<Vec<Report>>> {
        let Loop { stored, is_followed, .. } = open.first();
        let (has_successor, needs_lock) = (open.last().has_successor, open.needs_lock());
        let can_end_all = !has_successor && self.find_hindrance_to_repeat().is_some();
        if open.has_several() && !can_end_all && !self.ending_locked.contains_key(&stored.migration)
        {
            return Ok(None);
        }
        let is_strict = needs_lock
            || open.loops.len() > 1
            || *is_followed && !has_successor && !self.locked_loops.contains_key(&stored.migration);
        let position = self.current()?.position;
        self.summary.lock(position);
        if needs_lock {
            self.summary.explain(position, &recovery::cause().why);
        }
        self.summary.explain_by_default(
            position,
            "it shares its transaction with the last batch of a loop",
        );

        let mut reports = Vec::new();
        for at in 0..open.loops.len() {
            let count = if needs_lock { at + 1 } else { open.loops.len() };
            let (_, report) = open.with_first(count, |begun| {
                let batch = begun.last_batch(at, is_strict);
                begun.exchange(at, kind, batch, &mut |_| Ok(()))
            })?;
            if is_strict && report.has_missed {
                return Ok(None);
            }
            reports.push(report);
        }
        Ok(Some(reports))
    }

    /// Ends the open loop, if there is one, in the transaction that will run the held migrations.
    pub(in crate::adapter) fn end_loop_before_replay(&mut self) -> Flow<()> {
        let Some(mut open) = self.open.take() else { return Ok(()) };
        let own = &self.current.as_ref().ok_or_else(not_begun)?.rehearsal.footprint.usage;
        let first = &mut open.loops[0];
        first.is_followed = first.is_followed
            || first.is_at_risk_from(own)
            || self.held.iter().any(|member| first.is_at_risk_from(member.usage()));
        let only_loops = |member: &&Member| !member.has_work && open.has_migration(&member.name);
        self.brief.extend(self.held.iter().filter(only_loops).map(|member| member.name.clone()));

        self.end_loop_locked(open, Answer::Revisit)?;
        self.current()?.after_loop = None;
        Ok(())
    }

    /// Has the framework repeat the held migrations, the first of which ends its loop under the lock.
    pub(in crate::adapter) fn repeat_loop(&mut self) -> Interruption {
        let separated = self.open.take().map_or(Ok(()), |open| self.separate(&open));
        separated.map_or_else(Interruption::from, |()| Interruption::Again)
    }

    /// Applies the first `size` held migrations, which begin with that of the loop.
    pub(in crate::adapter) fn commit_with_loop(
        &mut self,
        open: &mut Chain,
        size: usize,
        is_followed: bool,
    ) -> Flow<Committed> {
        while !open.needs_lock() {
            if let Some(committed) = self.try_commit_with_loop(open, size, is_followed)? {
                return Ok(committed);
            }
            self.recover(open, Answer::Revisit)?;
        }
        Ok(Committed::Direct(recovery::cause()))
    }

    /// Returns `None` if the loops have to be undone.
    fn try_commit_with_loop(
        &mut self,
        open: &mut Chain,
        size: usize,
        is_followed: bool,
    ) -> Flow<Option<Committed>> {
        let members = &self.held[..size];
        let is_needed = members.iter().any(|member| open.is_needed_by(member.usage()));
        let has_work = members.iter().any(|member| member.has_work);
        for one in &mut open.loops {
            one.is_followed = members.iter().any(|member| one.is_at_risk_from(member.usage()));
        }
        let is_strict = open.has_several() || open.first().is_followed;
        if open.last().has_successor
            || is_strict && holds(&self.attempts().reader()?, &open.missed_sql())?
        {
            return Ok(None);
        }
        if has_work && (is_strict || open.first().is_repeatable() && is_needed) {
            return self.commit_beside_loop(open, size, is_followed, is_strict);
        }

        commit::check_not_recorded(&self.attempts(), members)?;
        let history: Vec<_> =
            members.iter().filter(|_| !has_work).flat_map(Member::history).collect();
        for at in 0..open.loops.len() {
            let mut batch = Batch { is_last: false, ..open.batch(at, Pass::Last, 0, false) };
            if at + 1 == open.loops.len() {
                batch.after.extend_from_slice(&history);
            }
            let (_, report) = open.exchange(at, Answer::Revisit, batch, &mut |_| Ok(()))?;
            self.note_ended(&open.loops[at], &report);
        }
        if is_followed || is_needed {
            self.sources.watch(&self.attempts().reader()?);
        }
        if !has_work {
            return Ok(Some(Committed::Done(None)));
        }
        let members = &self.held[..size];
        Ok(Some(commit::commit(self.context, members, &mut self.sources, is_followed, None)?))
    }

    /// Runs the cut-over while another thread has the rows visited that the application writes.
    fn commit_beside_loop(
        &mut self,
        open: &mut Chain,
        size: usize,
        is_followed: bool,
        is_strict: bool,
    ) -> Flow<Option<Committed>> {
        let context = self.context;
        let has_missed = |session: &Self, open: &Chain| -> Result<bool, Failure> {
            let conn = session.attempts().reader()?;
            Ok(is_strict
                && !open.first().cursor.is_filled(&conn)?
                && holds(&conn, &open.missed_sql())?)
        };
        let (members, awaited) = (&self.held[..size], open.awaited(is_strict));
        let is_over = AtomicBool::new(false);
        let cancel = &context.cancel;

        let (committed, visited) = std::thread::scope(|scope| {
            let visitor = scope.spawn(|| {
                let visited = open.keep_visiting(&context.db, &awaited, is_strict, &is_over);
                let gives_up = !matches!(visited, Ok(false));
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
        // A statement may also have failed because of the missed write.
        if visited? || has_missed(self, open)? {
            return Ok(None);
        }
        Ok(Some(match committed?? {
            // The cause may be a row that the loop had not visited yet.
            Committed::Failed { .. } if open.loops.iter().any(|one| one.has_revisited) => {
                Committed::Direct(
                    Remedy::Plan
                        .because("a statement has failed online, beside the rows of `each`"),
                )
            }
            other => other,
        }))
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

        if report.rows_reordered > 0 {
            log::warn!(
                "{migration}: the application has changed or deleted {} rows of {table} after `each` had \
                 visited them (among their keys: {}). The function uses other rows too, and a second \
                 visit comes after the later rows, without undoing the first. If the order of the visits \
                 matters, as for a first or a latest value, check what it has stored for these rows",
                report.rows_reordered,
                report.reordered_examples
            );
        }

        for (looked_up, _) in report.tables.iter().filter(|(_, is_looked_up)| *is_looked_up) {
            log::warn!(
                "{migration}: the application may have written {looked_up} while `each` was looking up \
                 rows there; check the values that the function has computed from them"
            );
        }

        // No trigger has noted the writes since an earlier command ended this loop.
        if open.cursor.change.filled && !self.sources.has(migration) {
            self.sources.add_written(migration, open.usage().values_read(table), Keys::Unknown);
        }
        self.sources.add(migration, open.usage());
        let missed = report.tables.iter().map(|(table, _)| {
            let notes = &open.cursor.notes.missed;
            (table, format!("SELECT row_key FROM {notes} WHERE table_name = {}", text(table)))
        });
        let has_dirty = report.rows_left > 0 && !open.is_repeatable();
        for (table, keys) in missed.chain(has_dirty.then(|| (table, open.cursor.dirty_keys_sql())))
        {
            let mut columns = open.usage().values_read(table);
            columns.insert(ColumnName::rows_of(table));
            self.sources.add_written(migration, columns, Keys::Noted(keys));
        }
    }
}
