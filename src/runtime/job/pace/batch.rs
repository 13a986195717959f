//! What a committed transaction tells the pace, and what the pace learns from it.

use std::time::Duration;

use super::Pace;
use super::sizing::without_excess;
use crate::job::error::Stop;
use crate::job::gap::Margin;
use crate::job::session::Committed;
use crate::job::throttle::Work;
use crate::pages::Edited;

/// Pages that a small transaction writes whatever its rows are: of our own tables, and inner ones.
const PAGES_OF_OURS: u64 = 16;
/// What a row is estimated to weigh in a batch that is too small to be measured in pages.
const ROW_BYTES_OF_SMALL_BATCH: u64 = 100;

/// Decides what a transaction's time teaches, and who waits for the gap after it.
///
/// [`Pace::after_commit`] waits after `Rows` and `Unsized`. After the others it returns at once, so that the caller
/// can work during the gap. The next transaction waits for the rest.
#[derive(Clone, Copy, Debug)]
pub enum BatchKind {
    /// Rows whose number the job's turn has granted. Their time sizes the next batch.
    Rows,
    /// The same, of an even cost, while the job's other threads work.
    Even,
    /// The same, of a b-tree in its order, while those threads yield.
    Ordered,
    /// Rows that were stored as edits of pages. Without a leaf, they count as `Ordered`.
    Edits(Edited),
    /// So many bytes of finished pages.
    Placed { bytes: u64 },
    /// A transaction of a fixed size, or one that [`Pace::budget`] has ended. Its time teaches nothing.
    Unsized,
    /// The same without rows, if work outside the lock follows.
    Bookkeeping,
}

/// One committed transaction.
#[derive(Clone, Copy, Debug)]
pub struct Batch {
    pub kind: BatchKind,
    /// Its size, in the unit in which the job's turn grants rows.
    pub rows: u64,
    /// The rows that count for `--rows-per-second`: fewer if some were only read, more if each has led to others.
    pub rows_written: u64,
    /// The rows by which it advances the stage.
    pub passed: u64,
    /// The bytes of its values, if they are known. They count if its pages are fewer.
    pub bytes: u64,
    /// The part of its hold that was not spent on its rows.
    pub overhead: Duration,
}

impl Batch {
    pub const BOOKKEEPING: Self = Self::new(BatchKind::Bookkeeping, 0);

    /// A batch that has written all of its `rows`, and has done nothing else.
    pub const fn new(kind: BatchKind, rows: u64) -> Self {
        Self { kind, rows, rows_written: rows, passed: 0, bytes: 0, overhead: Duration::ZERO }
    }

    pub const fn rows(rows: u64) -> Self {
        Self::new(BatchKind::Rows, rows)
    }

    pub const fn passing(self, passed: u64) -> Self {
        Self { passed, ..self }
    }
}

/// The margin of ordered batches. The job's readers work during their gaps.
const ORDERED: Margin = if crate::db::threads::CAN_YIELD { Margin::Tight } else { Margin::Wide };

impl Pace<'_> {
    /// Learns from a commit, and begins the gap for other writers. Returns the transaction's value.
    /// A transaction without a `batch` counts as an unsized one without rows.
    pub fn after_commit<T>(&mut self, done: Committed<T>, batch: impl Into<Option<Batch>>) -> T {
        let batch = batch.into().unwrap_or(Batch::new(BatchKind::Unsized, 0));
        self.margin = match batch.kind {
            BatchKind::Rows | BatchKind::Unsized | BatchKind::Bookkeeping => Margin::Wide,
            BatchKind::Even => Margin::TightBesideWorkers,
            BatchKind::Ordered | BatchKind::Edits(_) | BatchKind::Placed { .. } => ORDERED,
        };
        self.learn_size(batch, done.hold, done.pages);
        self.count_work(batch, done.hold, done.pages);
        self.passed(batch.passed);
        self.has_progressed |= batch.rows > 0 || batch.passed > 0;
        if done.stop {
            self.stop(Stop::Requested);
        }

        self.controller.observe(self.clock.elapsed(), self.has_neighbour());
        self.controller.observe_lock(done.waited, done.foreign_commits);
        let gap = self.controller.gap(done.hold, self.margin);
        self.spent.waited.writers += done.waited + gap;
        self.gap.begin(gap);
        if matches!(batch.kind, BatchKind::Rows | BatchKind::Unsized) {
            self.gap.finish();
        }
        done.value
    }

    /// Sizes the next batch as an ordered one, although another kind of transaction has come before it.
    pub fn resume_ordered_batches(&mut self) {
        self.margin = ORDERED;
    }

    fn learn_size(&mut self, batch: Batch, hold: Duration, pages: u64) {
        match batch.kind {
            BatchKind::Unsized | BatchKind::Bookkeeping => {}
            BatchKind::Placed { bytes } => self.learn_from_pages(bytes, hold),
            BatchKind::Edits(edited) if edited.leaves > 0 => {
                self.spent.rows_edited += edited.rows;
                self.pages.edited(edited.leaves, pages);
                self.learn_from_pages(self.wal.bytes(pages), hold);
            }
            BatchKind::Rows | BatchKind::Even | BatchKind::Ordered | BatchKind::Edits(_) => {
                let aim = self.hold();
                self.sizer.held(batch.rows, without_excess(hold, batch.overhead, aim), aim);
                self.sizer.weighed(batch.rows, self.wal.bytes(pages));
            }
        }
    }

    /// Adds a batch to what the rates, the budget and the WAL count.
    fn count_work(&mut self, batch: Batch, hold: Duration, pages: u64) {
        self.batches += 1;
        self.reporter.progress.locked += hold;
        self.contact.listened = self.clock.elapsed();
        let pages_of_rows = pages.saturating_sub(PAGES_OF_OURS);
        if batch.rows > 0 {
            // The pages of our own tables may be large, and must not shrink batches to single rows.
            let bytes = 2 * self.wal.bytes(pages_of_rows.max(pages / 8));
            self.last_batch = Work { rows: batch.rows, bytes };
        }
        self.work.rows += batch.rows_written;
        self.work.bytes += match batch.bytes.max(self.wal.bytes(pages_of_rows)) {
            0 => (batch.rows * ROW_BYTES_OF_SMALL_BATCH).min(self.wal.bytes(pages)),
            bytes => bytes,
        };
        self.wal.after_commit(pages);
    }
}
