//! How the job follows, pauses and ends a proof that runs on other threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, MutexGuard};
use rusqlite::Connection;

use crate::db::{DbError, interrupt, threads};

/// Instructions of `SQLite` between two looks at the flags.
const INSTRUCTIONS: u16 = 5000;

#[derive(Default)]
pub(crate) struct Watch {
    /// Ends the proof early.
    pub leave: Arc<AtomicBool>,
    gate: Mutex<()>,
    /// The connections that hold the snapshot.
    snapshots: AtomicU64,
    must_release: AtomicBool,
    task: Mutex<Task>,
    instructions: AtomicU64,
}

/// One statement. `SQLite` does not say how many rows it has passed, so its instructions are counted.
#[derive(Default)]
struct Task {
    rows_before: u64,
    rows: u64,
    instructions_per_row: u64,
}

/// Counts a connection as holding the snapshot, until it is dropped.
pub(super) struct SnapshotGuard(Arc<Watch>);

impl Drop for SnapshotGuard {
    fn drop(&mut self) {
        self.0.snapshots.fetch_sub(1, Relaxed);
    }
}

impl Watch {
    /// Stops the proof's threads until the result is dropped. Returns `None` while the proof holds its snapshot: a pause
    /// would then let the WAL grow.
    pub fn hold(&self) -> Option<MutexGuard<'_, ()>> {
        (!self.holds_snapshot()).then(|| self.gate.lock())
    }

    pub fn holds_snapshot(&self) -> bool {
        self.snapshots.load(Relaxed) > 0
    }

    /// Has the proof copy what it needs of its snapshot, and end it.
    pub fn ask_to_release(&self) {
        self.must_release.store(true, Relaxed);
    }

    pub fn must_release(&self) -> bool {
        self.must_release.load(Relaxed)
    }

    /// About how many rows the proof has passed.
    pub fn rows_done(&self) -> u64 {
        let task = self.task.lock();
        let passed = self.instructions.load(Relaxed) / task.instructions_per_row.max(1);
        task.rows_before + passed.min(task.rows)
    }

    pub(super) fn note_snapshot(self: &Arc<Self>) -> SnapshotGuard {
        self.snapshots.fetch_add(1, Relaxed);
        SnapshotGuard(Arc::clone(self))
    }

    /// Counts the previous statement as done, and begins one that passes `rows`.
    pub(super) fn begin(&self, rows: u64, instructions_per_row: u64) {
        let mut task = self.task.lock();
        *task = Task { rows_before: task.rows_before + task.rows, rows, instructions_per_row };
        self.instructions.store(0, Relaxed);
    }

    /// Counts `rows` as done, between two tasks of one of several threads.
    pub(super) fn pass(&self, rows: u64) {
        self.task.lock().rows_before += rows;
        threads::leave_headroom();
    }

    /// Waits while the job pauses. Returns whether the proof must end.
    pub(super) fn wait(&self) -> bool {
        drop(self.gate.lock());
        self.leave.load(Relaxed)
    }

    /// Has the statements of another connection end with the proof.
    pub(super) fn end_with(&self, conn: &mut Connection) -> Result<(), DbError> {
        let leave = Arc::clone(&self.leave);
        interrupt::when(conn, INSTRUCTIONS.into(), move || leave.load(Relaxed))
    }

    /// Has the statements of the scratch database count, pause and end.
    pub(super) fn follow(self: &Arc<Self>, conn: &mut Connection) -> Result<(), DbError> {
        let watch = Arc::clone(self);
        let look = move || {
            watch.instructions.fetch_add(INSTRUCTIONS.into(), Relaxed);
            watch.wait()
        };
        interrupt::when(conn, INSTRUCTIONS.into(), look)
    }
}
