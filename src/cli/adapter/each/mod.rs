//! `each`: a loop over rows, which the framework runs on its own connection in batches.
//!
//! dotfill chooses each batch and its moment, and gives the adapter the statements that store the
//! cursor in the batch's transaction. A loop is a job, so `status`, `pause`, `tune` and `stop` work.
//! Its last batch runs after the job has ended, and commits with the migration's history row.

mod cursor;
mod handover;
mod pacing;
mod prefix;
mod query;
mod stored;

use std::collections::BTreeSet;

use self::cursor::{Cursor, Pass, Report};
pub(super) use self::handover::Handover;
use self::pacing::Pacing;
pub(super) use self::stored::Stored;
pub(in crate::cli) use self::stored::describe_loop;
use super::cause::{Cause, Remedy};
use super::channel::{self, Line};
use super::direct::blocked;
use super::group::named_context;
use super::protocol::{Answer, Batch, Each, Fallback, Request, Visited};
use super::sources::Since;
use super::{Current, Flow, Reads, Session, State};
use crate::cli::outcome::Outcome;
use crate::cli::{Failure, watch};
use crate::db::{Doing, Table};
use crate::job::claim::Claiming;
use crate::job::{Job, Start, Unclaimed, session};
use crate::migration::script::tokens::Tokens;

/// A loop stops after so many visits for each row at its start, and for each of [`ROWS_SPARE`].
const VISITS_PER_ROW_MAX: u64 = 10;
const ROWS_SPARE: u64 = 1000;

impl Session<'_> {
    pub(super) fn each(&mut self, request: &Each) -> Flow<Answer> {
        let current = self.current()?;
        let (name, table) =
            (current.rehearsal.migration.clone(), request.table.to_ascii_lowercase());
        let number = current.loops.iter().filter(|earlier| **earlier == table).count();
        current.loops.push(table.clone());
        let mut stored = Stored {
            prefix: None,
            migration: name.clone(),
            table,
            number,
            recorded_if: request.recorded_if.clone(),
        };

        self.check_may_run_apart(&name, "because `each` commits every batch")?;
        if let Some(cause) = self.query_obstacle(request, &stored)? {
            return self.loop_plainly(&stored, cause);
        }
        if !self.settle_prefix(request, &mut stored)? {
            let why = "what precedes `each` cannot take effect by itself";
            return self.loop_plainly(&stored, Remedy::EachFirst.because(why));
        }
        // What the code has read so far may be outdated: a loop is not one transaction.
        self.current()?.reads = Reads::None;
        self.apply_earlier()?;
        self.check_may_run_apart(&name, "because `each` commits every batch")?;
        self.fall_back(None)?;

        let (report, has_seen_writer) = self.run_loop(request, &stored)?;
        self.end_loop(&stored, &report, has_seen_writer)?;

        let cause = Remedy::EachLast.because("it changes the database after `each`");
        let limit = self.lock_limit(&name, &cause).filter(|limit| limit.ms > 0);
        let current = self.current()?;
        (current.after_loop, current.limit) = (Some(cause), limit.clone());
        Ok(Answer::Looped { limit })
    }

    pub(super) fn warn_of_changes_after_loop(&mut self) -> Flow<()> {
        let Current { rehearsal, after_loop, .. } = self.current()?;
        if let Some(cause) = after_loop.take_if(|_| !rehearsal.has_only_read()) {
            let (name, footprint) = (rehearsal.migration.clone(), rehearsal.footprint.clone());
            self.check_fallback(&name, &cause, &footprint)?;
            log::warn!("the rest of {}", self.warning(&name, &cause));
        }
        Ok(())
    }

    fn has_begun(&self, stored: &Stored) -> bool {
        self.stored_loops.iter().any(|begun| begun.id() == stored.id())
    }

    /// Why the query needs a plain loop. A model's default order is no reason, and a loop that has
    /// begun can only continue by its key.
    fn query_obstacle(&mut self, request: &Each, stored: &Stored) -> Flow<Option<Cause>> {
        let mut cause = query::obstacle(&self.current()?.rehearsal.scratch.conn, request)?;
        let ignores_order = request.has_default_order || self.has_begun(stored);
        if cause.take_if(|cause| ignores_order && cause.remedy == Remedy::EachOrder).is_some() {
            log::warn!(
                "{}: the batches of `each` follow the primary key of {}, not the order of its model or \
                 query; order the query by that key to confirm this",
                stored.migration,
                stored.table
            );
        }
        Ok(cause)
    }

    fn loop_plainly(&mut self, stored: &Stored, cause: Cause) -> Flow<Answer> {
        if self.has_begun(stored) {
            let part = if cause.remedy == Remedy::EachFirst {
                "the changes before"
            } else {
                "the query of"
            };
            let problem = stored.describe(&self.context.db);
            return Err(blocked(format!(
                "restore {part} `each`, so that it can continue: {problem}"
            ))
            .into());
        }
        if self.current()?.state == State::Rehearsing {
            return self.direct(Some(cause));
        }
        log::warn!("{} runs its loop without batches, {}", stored.migration, cause.explain(None));
        Ok(Answer::Direct(Fallback::default()))
    }

    /// Returns the report of the last batch, and whether others have written during the loop.
    fn run_loop(&mut self, request: &Each, stored: &Stored) -> Flow<(Report, bool)> {
        let (context, id) = (self.context, stored.id());
        let table = Cursor::check_table(&self.attempts().reader()?, &request.table)?;
        let (migration, options) =
            (stored.to_migration(&self.attempts().reader()?)?, context.options()?);

        let ran = watch::beside(Some(&id), &named_context(context, &stored.migration), |monitor| {
            let conn = session::open(&context.db)?;
            let unclaimed = Unclaimed::with_connection(conn, &context.db, &migration, &options)?;
            let mut job = unclaimed.claim(Claiming::of(&options), Start::default(), monitor)?;
            let ran = self.run_batches(&mut job, table, request);
            job.end(Ok(ran))
        });
        let (cursor, has_seen_writer) =
            ran?.inspect_err(|_| log::warn!("{}", stored.describe(&context.db)))?;

        let (_, report) = self.exchange(cursor.batch(Pass::Last, 0))?;
        let scratch = &self.current()?.rehearsal.scratch;
        scratch
            .conn
            .execute_batch(&format!("DROP TABLE {}", cursor.batch_table()))
            .doing("rehearse a loop")?;
        Ok((report, has_seen_writer))
    }

    fn run_batches(
        &mut self,
        job: &mut Job<'_>,
        table: Table,
        request: &Each,
    ) -> Flow<(Cursor, bool)> {
        let cursor = Cursor::open(job, table, request)?;
        let rehearsal = &mut self.current()?.rehearsal;
        rehearsal
            .scratch
            .conn
            .execute_batch(&cursor.create_sql(&cursor.batch_table()))
            .doing("rehearse a loop")?;
        let is_resumed = cursor.change.counters.rows_passed > 0;
        if is_resumed {
            let table = request.table.to_ascii_lowercase();
            rehearsal.footprint.note_unseen(&rehearsal.scratch, &BTreeSet::from([table]));
        }
        log::info!(
            "{}: `each` commits every batch; after a failure, the same command continues",
            rehearsal.migration
        );

        let mut pacing = Pacing::new(job, &cursor.change);
        let mut visits_left = (cursor.change.rows_total + ROWS_SPARE) * VISITS_PER_ROW_MAX;
        let mut pass = if cursor.change.filled { Pass::Last } else { Pass::First };
        while pass != Pass::Last {
            let rows = pacing.turn(job)?;
            let mut batch = cursor.batch(pass, rows);
            if !request.caches_statements && !job.pace.has_company() {
                cursor.spare_trigger(&mut batch);
            }
            let (visited, report) = self.exchange(batch)?;
            job.session.accept_schema()?;
            pacing.learn(job, &visited, &report)?;

            pass = match pass {
                _ if report.rows == rows => pass,
                Pass::First if request.repeatable && report.has_dirty => Pass::Repeat,
                // New rows may have arrived meanwhile.
                Pass::Repeat if cursor.has_rows_ahead(job.conn(), rows)? => Pass::First,
                _ => Pass::Last,
            };
            visits_left = visits_left.checked_sub(report.rows).ok_or_else(|| {
                let problem = "the application writes rows faster than `each` visits them; raise the \
                               limits, or repeat the command when the database is less busy";
                Failure::new(Outcome::Stopped, problem)
            })?;
        }
        Ok((cursor, is_resumed || pacing.has_seen_writer))
    }

    /// Has the adapter run a batch.
    fn exchange(&mut self, batch: Batch) -> Flow<(Visited, Report)> {
        self.send(Answer::Batch(batch))?;
        loop {
            match channel::receive()? {
                Line::Request(Request::Next(visited)) => {
                    let report = Report::parse(&visited.report).ok_or_else(|| {
                        Failure::refused("`next` needs the value of the query `report`")
                    })?;
                    return Ok((visited, report));
                }
                Line::Request(Request::Watch { sql, .. }) => {
                    // A failure would have to end the job, which needs the lock that the adapter holds.
                    match check_stays_in_batch(&sql).and_then(|()| self.watch(&sql, true)) {
                        Ok(answer) => self.send(answer)?,
                        Err(super::Interruption::Failed(failure)) => self.send(failure.into())?,
                        Err(again) => return Err(again),
                    }
                }
                Line::Invalid(failure) => self.send(failure.into())?,
                _ => return Err(Failure::failed("the loop has ended before its last row").into()),
            }
        }
    }

    /// Reports the rows that the function has not seen, and protects what they still need.
    fn end_loop(&mut self, stored: &Stored, report: &Report, has_seen_writer: bool) -> Flow<()> {
        let Stored { migration, table, .. } = stored;
        if report.rows_left > 0 {
            log::warn!(
                "{migration}: the application has written {} rows of {table} behind `each`, and the \
                 function has not visited them since (among their keys: {}). Check these rows. A loop \
                 visits such rows again if it is declared repeatable, and its query still returns them",
                report.rows_left,
                report.examples
            );
        }

        let mut footprint = std::mem::take(&mut self.current()?.rehearsal.footprint);
        footprint.assume_writes();
        if has_seen_writer {
            self.sources.note_written(|_| true);
        }
        self.sources.add(migration, &footprint, |read| match read == table {
            true if report.rows_left > 0 => Since::Written(format!(
                " (table {} has their keys until the next command)",
                report.left_table
            )),
            false if has_seen_writer => Since::Written(String::new()),
            _ => Since::Locked,
        });
        self.handover = Some(Handover::begin(&self.context.db, report.data_version)?);
        Ok(())
    }
}

/// Refuses a statement that would separate the rows of a batch from its cursor.
fn check_stays_in_batch(sql: &str) -> Flow<()> {
    let ends_transaction = |tokens: Tokens<'_>| {
        tokens.is_any(0, "commit end rollback") && tokens.find(tokens.all(), "to").is_none()
    };
    if Tokens::new(sql).is_ok_and(ends_transaction) {
        let problem = "the function of `each` must not commit or roll back, because `each` commits \
                       every batch with its cursor; remove that call, or use a savepoint";
        return Err(Failure::refused(problem).into());
    }
    Ok(())
}
