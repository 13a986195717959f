//! Writes the batches whose leaves the readers have drafted.

use std::time::Duration;

use super::{Writer, advance};
use crate::derived::kind::column::Target;
use crate::derived::kind::rows::{ChangeBatch, Input};
use crate::derived::pipeline::DerivedJob;
use crate::job::edits::PlanEdits;
use crate::job::error::{Result, RunError};
use crate::job::session::Committed;
use crate::pages::Edited;

/// A transaction takes no further batch for less than one part in so many of its rows.
const ROOM_SHARE: u64 = 8;

impl Writer<'_> {
    /// Writes rows from `first` on as pages. If that cannot be done, they wait for a
    /// statement instead.
    pub(super) fn write_pages(
        &mut self,
        job: &mut DerivedJob<'_>,
        column: &Target,
        first: ChangeBatch,
    ) -> Result<()> {
        let rows = first.edits.as_ref().map_or(1, |(cells, _)| job.pace.edit_rows(&cells.edits));
        let (mut batches, rest) = self.gather_drafted(first, rows, job.pace.budget().rows)?;
        let Some(done) = self.commit_pages(job, column, &batches)? else {
            if let Some((last, rest)) = batches.last_mut().zip(rest) {
                last.join(rest);
            }
            batches[0].needs_statement = true;
            self.waiting.extend(batches.into_iter().rev().map(Input::Derived));
            return Ok(());
        };

        let passed = batches.iter().map(|batch| batch.range.rows).sum();
        let writes = batches.iter().map(ChangeBatch::writes).sum();
        self.report_batch(job, done, passed, writes);
        batches.truncate(batches.len() - usize::from(rest.is_some()));
        self.waiting.extend(rest.map(Input::Derived));
        batches.into_iter().try_for_each(|batch| self.verify_as_read(job, batch))
    }

    /// Takes drafted batches from `first` on, with about `rows` rows and at most `rows_max`. Also
    /// returns the rest of the last one.
    fn gather_drafted(
        &mut self,
        first: ChangeBatch,
        rows: u64,
        rows_max: u64,
    ) -> Result<(Vec<ChangeBatch>, Option<ChangeBatch>)> {
        let (mut batches, mut next, mut taken) = (Vec::new(), first, 0);
        loop {
            let count = next.count_between_drafts(taken, rows, rows_max.max(rows));
            if count == 0 && taken > 0 {
                self.waiting.push(Input::Derived(next));
                return Ok((batches, None));
            }
            let (batch, rest) = next.split_at(count);
            taken += batch.writes();
            batches.push(batch);
            let has_room = rest.is_none() && taken < rows - rows / ROOM_SHARE;
            if !has_room || self.waiting.is_empty() && !self.inputs.is_ready_within(Duration::ZERO)
            {
                return Ok((batches, rest));
            }
            match self.next()? {
                Some(Input::Derived(batch)) if batch.is_drafted() => next = batch,
                other => {
                    self.waiting.extend(other);
                    return Ok((batches, None));
                }
            }
        }
    }

    /// Returns the number of written cells, and the edits among them; `None` if nothing was written.
    fn commit_pages(
        &mut self,
        job: &mut DerivedJob<'_>,
        column: &Target,
        batches: &[ChangeBatch],
    ) -> Result<Option<Committed<(u64, Edited)>>> {
        let plan: PlanEdits<'_> =
            &|conn, planner| column.plan_cells(conn, batches, &self.drained, planner);
        let Some(planned) = job.plan_edits(plan)? else { return Ok(None) };
        let schema = job.session.schema_version();
        let done = job.session.transact_change(&mut self.changes[0], |conn, change| {
            let splice = planned.confirm(conn, plan)?.ok_or(RunError::TooMuch)?;
            let counts = column.write_cells(conn, change, batches, &splice)?;
            let advanced = batches.iter().zip(counts);
            let written =
                advanced.map(|(it, count)| advance(change, &it.range, count, schema).rows_written);
            Ok((written.sum(), splice.edited()))
        });
        match done {
            Err(RunError::TooMuch | RunError::TakenBack { .. }) => Ok(None),
            done => done.map(Some),
        }
    }
}
