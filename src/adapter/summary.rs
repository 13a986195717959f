//! What a command tells its operator at its end: which migrations have held the write lock, for how long, and why.
//!
//! dotfill cannot see the framework's transaction. It counts from the answer that has the framework take the lock until the
//! request that follows the migration, so the time is an upper bound.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// One migration of the command.
#[derive(Default)]
pub(crate) struct Row {
    pub name: String,
    pub is_applied: bool,
    /// A clause that follows "because"; `None` if the migration has run online.
    pub why_locked: Option<String>,
    /// `None` if the time of a later migration includes this one's.
    pub locked: Option<Duration>,
}

pub(crate) struct Table {
    pub rows: Vec<Row>,
    /// How many further migrations were pending.
    pub unreached: usize,
    pub took: Duration,
}

/// The engine has run a group in one transaction.
pub(super) struct EngineLock {
    pub took: Duration,
    pub why: String,
}

#[derive(Default)]
pub(super) struct Summary {
    rows: BTreeMap<usize, Row>,
    /// The migrations before this position have taken effect, even if the command fails.
    applied: usize,
    began: Option<Instant>,
    /// The position of the migration that has the lock, and since when.
    lock: Option<(usize, Instant)>,
}

impl Summary {
    pub fn begin(&mut self, position: usize, name: &str) {
        self.unlock();
        self.began.get_or_insert_with(Instant::now);
        name.clone_into(&mut self.rows.entry(position).or_default().name);
    }

    pub fn note_applied(&mut self, count: usize) {
        self.applied = count;
    }

    pub fn lock(&mut self, position: usize) {
        self.lock.get_or_insert_with(|| (position, Instant::now()));
    }

    pub fn unlock(&mut self) {
        if let Some((position, since)) = self.lock.take() {
            self.add_time(position, since.elapsed());
        }
    }

    pub fn add_time(&mut self, position: usize, time: Duration) {
        *self.rows.entry(position).or_default().locked.get_or_insert_default() += time;
    }

    pub fn explain(&mut self, position: usize, why: &str) {
        self.rows.entry(position).or_default().why_locked = Some(why.to_owned());
    }

    /// As [`Self::explain`], unless the migration has a reason already.
    pub fn explain_by_default(&mut self, position: usize, why: &str) {
        self.rows.entry(position).or_default().why_locked.get_or_insert_with(|| why.to_owned());
    }

    /// Notes that the statements of a migration run in the transaction of the `later` one, which also gets its time so far.
    pub fn share_lock(&mut self, position: usize, later: usize, why: &str) {
        self.explain(position, why);
        let time = self.rows.entry(position).or_default().locked.take();
        self.add_time(later, time.unwrap_or_default());
    }

    /// `None` if the command has begun none of its `count` migrations.
    pub fn finish(mut self, count: usize, has_failed: bool) -> Option<Table> {
        self.unlock();
        // The framework may also have recorded migrations that it has not run.
        let rows: Vec<_> = self
            .rows
            .into_iter()
            .filter(|(position, _)| *position < count)
            .map(|(position, row)| Row {
                is_applied: !has_failed || position < self.applied,
                ..row
            })
            .collect();
        let took = self.began.filter(|_| !rows.is_empty())?.elapsed();
        Some(Table { unreached: count - rows.len(), rows, took })
    }
}
