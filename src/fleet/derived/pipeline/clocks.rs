//! Writes the clock rows of derived columns in a pass of their own, in the order of the clock table.
//!
//! That order is the arrival of the keys. If each batch of rows wrote its own clock rows, a table
//! with another order would cost a page of the clock table for nearly every row. Even in the
//! same order, the pass spares the writer a search for each row's key number.
//!
//! With `--rows-per-second` or `--stage`, a table that has about the order of its clock table gets
//! its clock rows together with its values.
//!
//! # Invariants
//! - A cell never holds a derived value without its clock row, which `crsql_commit_alter` would
//!   stamp. So the pass precedes a fill, and follows a rollback.
//! - A row that is written during or after the pass is noted, and the drain writes its clock row.
//! - The pass stores no checkpoint. When it is repeated, it writes only what is missing.

use std::collections::VecDeque;

use rusqlite::Connection;

use super::clock_pages::{ClockTree, DraftedKeys, DraftedQueue};
use super::key_numbers::{DeletedKeys, number_keys};
use super::slices::for_each_slice;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::crdt::crsqlite::numbers::{KeySlice, json_array};
use crate::db::{self, Sql};
use crate::derived::kind::Subject;
use crate::derived::kind::column::Target;
use crate::derived::kind::column::clock_step::{ClockStep, Needed};
use crate::job::Job;
use crate::job::error::Result;
use crate::job::monitor::Stage;
use crate::job::pace::{Batch, BatchKind};
use crate::job::session::Committed;
use crate::job::state::ChangeRow;
use crate::pages::{Edited, Edits};

/// So many clock rows count as one row for `--rows-per-second`.
const CELLS_PER_ROW: u64 = 8;

/// A key number, and the place of the step that it needs.
type Cell = (i64, usize);

/// Cells in the order of their key numbers.
pub(crate) enum Cells {
    Listed(Vec<Cell>),
    Drafted(DraftedKeys),
}

/// Whether a job does without the pass if both tables have the same order. The pass then saves no
/// writes, and would precede the first value for long, or write far beyond the job's stage.
pub(crate) fn may_skip_pass(job: &Job<'_>) -> bool {
    job.pace.is_staged() || job.pace.tuning().rows_per_second.is_some()
}

/// Writes the clock rows that the fill of these changes of one table needs; their ownership must be
/// seeded. Returns the subjects to fill and drain with, which know what the pass has written.
pub(crate) fn write_before_fill(
    job: &mut Job<'_>,
    subjects: &[Subject],
    changes: &[ChangeRow],
) -> Result<Vec<Subject>> {
    let columns = subjects.iter().zip(changes).filter_map(|(it, at)| Some((it.as_column()?, at)));
    let steps: Vec<_> = columns.flat_map(|(column, at)| column.steps_before_fill(at)).collect();
    let (table, cr) =
        (subjects[0].table(), subjects.iter().find_map(|it| it.as_column()?.derived_in()));
    // An earlier call may have sampled.
    let mut is_sampled = changes[0].checkpoint.is_some();
    if let Some(cr) = cr.filter(|_| !steps.is_empty()) {
        // Limits from a file or from `tune` are known only after a turn.
        job.turn()?;
        if may_skip_pass(job) && cr.has_order_of(job.conn(), table)? {
            return Ok(subjects.to_vec());
        }
        let end = cr.last_number(job.conn())?;
        let tree = ClockTree::find(job, table, &steps)?;
        let means = (&steps[..], tree.as_ref());
        let mut deleted =
            cr.alter_stamps.then(|| DeletedKeys::before_pass(job.conn(), cr)).transpose()?;
        is_sampled |= pass(job, cr, means, (0, end), deleted.as_mut())?;
        if let Some(deleted) = &deleted
            && number_keys(job, cr, table, deleted)?
        {
            let added = (end, cr.last_number(job.conn())?);
            is_sampled |= pass(job, cr, means, added, None)?;
        }
    }
    Ok(subjects.iter().map(|subject| with_clock_pass(subject, is_sampled)).collect())
}

/// Returns a copy of `subject` whose ranges leave the clock rows to a pass.
pub(super) fn with_clock_pass(subject: &Subject, is_sampled: bool) -> Subject {
    let column = subject.as_column();
    column.map_or_else(|| subject.clone(), |it| Box::new(it.with_clock_pass(is_sampled)))
}

/// Gives back the clock rows of a column whose managed cells were all emptied, and those that were
/// written for a fill which never reached them.
pub(super) fn give_back(job: &mut Job<'_>, column: &Target) -> Result<()> {
    let Some((cr, step)) = column.derived_in().zip(column.step_after_clearing()) else {
        return Ok(());
    };
    let end = cr.last_number(job.conn())?;
    pass(job, cr, (&[step], None), (0, end), None).map(drop)
}

/// What a reader has found in a slice, beside its cells.
#[derive(Default)]
struct Passed {
    /// The key numbers of deleted rows, if the pass collects those.
    deleted: Vec<i64>,
    /// Whether a sample has stood for some cells.
    is_sampled: bool,
}

/// Takes `steps` for these key numbers; with a `tree`, as edits of pages where that works. Returns whether a sample has
/// stood for some cells.
fn pass(
    job: &mut Job<'_>,
    cr: &CrTable,
    (steps, tree): (&[ClockStep], Option<&ClockTree<'_>>),
    keys: KeySlice,
    mut deleted: Option<&mut DeletedKeys>,
) -> Result<bool> {
    job.pace.stage(Stage::Scanning, 0, keys.1.abs_diff(keys.0));
    let select_deleted = deleted.is_some().then(|| cr.select_deleted_in_slice());
    let read = |conn: &Connection, slice: KeySlice| {
        let read_at = db::WalMark::before_snapshot(conn);
        let _snapshot = db::ensure_snapshot(conn)?;
        let (mut cells, mut passed) = (Vec::<Cell>::new(), Passed::default());
        let mut take = |place: usize, needed: Needed| {
            passed.is_sampled |= needed.is_sampled;
            cells.extend(needed.keys.into_iter().map(|key| (key, place)));
        };
        if let Some(scanned) = tree.map(|tree| tree.scan(conn, slice)).transpose()?.flatten() {
            take(0, steps[0].narrow(conn, scanned.missing)?);
            passed.deleted = scanned.deleted;
        } else {
            let mut are_all_alive = false;
            for (place, step) in steps.iter().enumerate() {
                let needed = step.find(conn, slice)?;
                are_all_alive |= needed.keys.len() as u64 == slice.1.abs_diff(slice.0);
                take(place, needed);
            }
            if let Some(sql) = select_deleted.as_ref().filter(|_| !are_all_alive) {
                passed.deleted = conn.all("read the clock table", sql, slice, |row| row.get(0))?;
            }
        }
        cells.sort_unstable();
        let keys = || cells.iter().map(|cell| cell.0).collect();
        let drafted = tree.map(|tree| tree.draft((conn, read_at), keys())).transpose()?.flatten();
        Ok((drafted.map_or(Cells::Listed(cells), Cells::Drafted), passed))
    };

    let mut writer = ClockWriter::new(steps, job.session.data_version()?);
    let mut is_sampled = false;
    job.pace.forget_speed();
    let written = job.pace.wal.checkpointer().beside(|| {
        for_each_slice(job, keys, read, |job, slice, (cells, passed)| {
            if let Some(all) = &mut deleted {
                all.extend(&passed.deleted);
            }
            is_sampled |= passed.is_sampled;
            writer.write(job, cells, slice.1 == keys.1)?;
            job.pace.passed(slice.1.abs_diff(slice.0));
            Ok(())
        })
    });
    job.pace.forget_speed();
    written.map(|()| is_sampled)
}

/// The writer's side of a pass.
pub(crate) struct ClockWriter<'s> {
    steps: &'s [ClockStep],
    /// The connection's data version from before the first key number was read.
    data_version: i64,
    /// Only one of the two has cells at a time.
    waiting: VecDeque<Cell>,
    drafted: DraftedQueue,
    written: u64,
}

impl<'s> ClockWriter<'s> {
    pub fn new(steps: &'s [ClockStep], data_version: i64) -> Self {
        let (waiting, drafted) = Default::default();
        Self { steps, data_version, waiting, drafted, written: 0 }
    }

    /// Takes further cells, and writes them as far as they fill whole batches or `is_last`.
    pub fn write(&mut self, job: &mut Job<'_>, cells: Cells, is_last: bool) -> Result<()> {
        match cells {
            Cells::Listed(cells) => {
                self.write_drafted(job, true)?;
                self.waiting.extend(cells);
                self.write_listed(job, is_last)
            }
            Cells::Drafted(drafted) => {
                self.write_listed(job, true)?;
                self.drafted.push(drafted);
                self.write_drafted(job, is_last)
            }
        }
    }

    fn write_listed(&mut self, job: &mut Job<'_>, is_last: bool) -> Result<()> {
        while let Some(count) = wait_for_batch(job, self.waiting.len(), None, is_last)? {
            let batch: Vec<Cell> = self.waiting.drain(..count).collect();
            self.write_batch(job, &batch)?;
        }
        Ok(())
    }

    fn write_drafted(&mut self, job: &mut Job<'_>, is_last: bool) -> Result<()> {
        while let Some(count) =
            wait_for_batch(job, self.drafted.len(), self.drafted.front(), is_last)?
        {
            let most = usize::try_from(job.pace.budget().rows).unwrap_or(usize::MAX);
            let batch = self.drafted.take(count, most);
            if let Some(done) = batch.commit(job, &self.steps[0])? {
                self.report_batch(job, done, batch.keys().count());
            } else {
                self.waiting.extend(batch.keys().map(|key| (key, 0)));
                self.write_listed(job, true)?;
            }
            job.pace.readers.drop_later(batch);
        }
        Ok(())
    }

    fn write_batch(&mut self, job: &mut Job<'_>, batch: &[Cell]) -> Result<()> {
        let keys = |place| {
            let keys: Vec<i64> = batch.iter().filter(|it| it.1 == place).map(|it| it.0).collect();
            json_array(&keys)
        };
        let steps: Vec<_> = self.steps.iter().zip((0..).map(keys)).collect();
        // The transaction reports any error.
        let alive = job.read_in_gap(|conn| {
            job.session.data_version().is_ok_and(|now| now == self.data_version)
                || steps.iter().all(|(step, keys)| step.are_alive(conn, keys).unwrap_or(false))
        })?;
        let done = job.session.transact(|conn| {
            let are_alive = alive.found && alive.is_current(conn)?;
            let written = steps.iter().map(|(step, keys)| step.write(conn, keys, are_alive));
            Ok(written.sum::<Result<u64, _>>()?)
        })?;
        self.report_batch(job, done.map(|written| (written, Edited::default())), batch.len());
        Ok(())
    }

    fn report_batch(&mut self, job: &mut Job<'_>, done: Committed<(u64, Edited)>, cells: usize) {
        let (cells, charged) = (cells as u64, self.written / CELLS_PER_ROW);
        let (written, edited) = done.value;
        self.written += written;
        let rows_written = cells.min(self.written / CELLS_PER_ROW - charged);
        let batch = Batch::new(BatchKind::Edits(edited), cells);
        job.pace.after_commit(done, Batch { rows_written, ..batch });
    }
}

/// Waits for the job's turn, and returns how many of the `waiting` cells to write, which may begin with `edits`.
/// Returns `None` if there are none, or if they do not fill a batch that is not the last.
fn wait_for_batch(
    job: &mut Job<'_>,
    waiting: usize,
    edits: Option<&Edits>,
    is_last: bool,
) -> Result<Option<usize>> {
    if waiting == 0 && is_last {
        return Ok(None);
    }
    let rows = job.turn_without_gap()?;
    let allowed = edits.map_or(rows, |edits| job.pace.edit_rows(edits));
    let allowed = usize::try_from(allowed).unwrap_or(usize::MAX);
    Ok((waiting >= allowed || is_last).then(|| allowed.min(waiting)))
}
