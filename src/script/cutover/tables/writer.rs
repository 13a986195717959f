//! Writes rows into the copies, for the first copy, for catching up and for repairs.

use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::CutoverTables;
use super::copy_table::{Applied, CopyTable};
use super::rows::{self, RowBuffer, RowChange};
use super::skipped::Skipped;
use super::unreached::Unreached;
use crate::cutover::pace;
use crate::cutover::special::counters::Counters;
use crate::cutover::special::search_index;
use crate::db::quote::list;
use crate::db::{DbError, Position, Range, decode_all};
use crate::job::Job;
use crate::job::btree::ValueGuard;
use crate::job::budget::rows_within;
use crate::job::error::{Result, RunError};
use crate::job::pace::Batch;
use crate::lineage::index_types::CopyId;
use crate::runner::Runner;
use crate::runner::replicated::literal;

/// Why rows are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Only these rows count as progress, and against a limit on rows.
    FirstCopy,
    CatchUp,
}

/// Changes the copies, together with their counters and the suspected duplicates.
pub(crate) struct CopyWriter<'c> {
    pub tables: &'c CutoverTables<'c>,
    pub counters: Counters<'c>,
    pub unreached: Unreached,
    has_indexes: bool,
    guards: Vec<ValueGuard>,
}

impl<'c> CopyWriter<'c> {
    pub fn new(tables: &'c CutoverTables<'c>, counters: Counters<'c>) -> Self {
        Self {
            tables,
            counters,
            unreached: Unreached::new(),
            has_indexes: false,
            guards: Vec::new(),
        }
    }

    /// The writer for copies whose indexes are built. It looks for a duplicate of each row that it stores.
    pub fn with_indexes(self, job: &Job<'_>) -> Result<Self> {
        let mut guards = Vec::new();
        for index in &self.tables.copy_indexes {
            guards.extend(ValueGuard::read(job, index)?);
        }
        Ok(Self { has_indexes: true, guards, ..self })
    }

    /// Commits what must be stored before any row of the slices that were computed so far.
    pub fn prepare(&self, job: &mut Job<'_>) -> Result<()> {
        self.tables.kept_ids.commit(job)
    }

    /// Applies `changes` to a copy inside the caller's transaction.
    pub fn apply(&self, conn: &Connection, at: CopyId, changes: &[RowChange]) -> Result<()> {
        let mut stored = Vec::new();
        self.apply_unguarded(conn, at, changes, &mut stored)?;
        self.check_values(conn, at, stored)
    }

    /// Adds the positions of the stored rows to `stored`, as SQL, for [`Self::check_values`].
    fn apply_unguarded(
        &self,
        conn: &Connection,
        at: CopyId,
        changes: &[RowChange],
        stored: &mut Vec<String>,
    ) -> Result<()> {
        let (copy_table, unique) = (&self.tables.copies[at], &self.tables.unique);
        for change in changes {
            let applied =
                copy_table.apply(conn, change).map_err(|error| copy_table.blame(change, error))?;
            self.counters.count_change(conn, at, change, &applied)?;
            match applied {
                Applied::Stored(key) if self.has_indexes => {
                    unique.probe(conn, &copy_table.name, &key)?;
                    if !self.guards.is_empty() {
                        stored.push(format!("({})", list(decode_all(&key).map(literal))));
                    }
                }
                Applied::Collides(row) => {
                    unique.suspects.add_collision(conn, at, &copy_table.partition_of(row))?;
                }
                Applied::Stored(_) | Applied::Deleted => {}
            }
        }
        Ok(())
    }

    fn check_values(&self, conn: &Connection, at: CopyId, stored: Vec<String>) -> Result<()> {
        if stored.is_empty() {
            return Ok(());
        }
        let name = &self.tables.copies[at].name;
        let rows = format!("SELECT * FROM (VALUES {})", list(stored));
        self.guards
            .iter()
            .filter(|guard| guard.table.name.as_str() == *name)
            .try_for_each(|guard| guard.check(conn, Some(&rows)))
    }

    /// Applies `changes` to a copy in as many transactions as the job's pace asks for.
    pub fn store(
        &self,
        runner: &mut Runner<'_, '_>,
        at: CopyId,
        mut changes: &[RowChange],
        purpose: Purpose,
    ) -> Result<()> {
        let (copy_table, mut transactions) = (&self.tables.copies[at], 0);
        self.tables.unlogged.store_found(runner.job)?;
        self.prepare(runner.job)?;
        while !changes.is_empty() {
            let granted = changes.iter().take(pace::next_batch_rows(runner)?);
            let rows = rows_within(
                runner.job.pace.next_batch_bytes(),
                granted.map(|change| change.row().len()),
            );
            let time = runner.job.pace.budget().time / 2;
            let done = runner.job.session.transact(|conn| match purpose {
                Purpose::FirstCopy => self.append_or_apply(conn, at, &changes[..rows], time),
                Purpose::CatchUp => self.apply_within(conn, at, changes, time),
            })?;
            let count = done.value;
            let batch = matches!(purpose, Purpose::FirstCopy).then(|| Batch::rows(count as u64));
            runner.job.pace.after_commit(done, batch);
            (changes, transactions) = (&changes[count..], transactions + 1);
            if self.has_indexes
                && (changes.is_empty() || transactions % search_index::SEGMENTS_BEFORE_MERGE == 0)
            {
                search_index::merge_segments(runner.job, copy_table)?;
            }
        }
        Ok(())
    }

    /// As [`Self::apply_within`], but faster if all `changes` are new rows.
    fn append_or_apply(
        &self,
        conn: &Connection,
        at: CopyId,
        changes: &[RowChange],
        time: Duration,
    ) -> Result<usize> {
        let new_rows = changes.iter().filter_map(|change| match change {
            RowChange::Insert(row) => Some(row.as_slice()),
            _ => None,
        });
        if self.has_indexes || new_rows.clone().count() < changes.len() {
            return self.apply_within(conn, at, changes, time);
        }
        self.tables.copies[at].append(conn, new_rows)?;
        Ok(changes.len())
    }

    /// Applies the first of `changes`, and more until `time` has passed. Returns how many.
    fn apply_within(
        &self,
        conn: &Connection,
        at: CopyId,
        changes: &[RowChange],
        time: Duration,
    ) -> Result<usize> {
        let (began, mut count, mut stored) = (Instant::now(), 0, Vec::new());
        while count < changes.len() && (count == 0 || began.elapsed() < time) {
            self.apply_unguarded(conn, at, &changes[count..=count], &mut stored)?;
            count += 1;
        }
        self.check_values(conn, at, stored)?;
        Ok(count)
    }

    /// Takes the rows of a copy with `keys`, or else all of its rows, off the list of skipped rows.
    pub fn unskip(
        &self,
        conn: &Connection,
        at: CopyId,
        keys: Option<&RowBuffer>,
    ) -> Result<(), DbError> {
        let rows = self.tables.skipped.remove(conn, at, keys)?;
        self.counters.count_skipped(conn, at, -rows)
    }

    /// Records that, of the rows with `keys`, exactly those in `skipped` are skipped now.
    pub fn replace_skipped(
        &mut self,
        runner: &mut Runner<'_, '_>,
        at: CopyId,
        keys: &RowBuffer,
        skipped: &[Skipped],
    ) -> Result<()> {
        let list = &self.tables.skipped;
        if skipped.is_empty() && !list.has(runner.job.conn(), at, keys)? {
            return Ok(());
        }
        let counters = self.counters.clone();
        self.counters.commit(runner, (at, None), |conn, ledger, tally| {
            counters.count_skipped(conn, at, -list.remove(conn, at, Some(keys))?)?;
            counters.count_skipped(conn, at, skipped.len().try_into().unwrap_or(0))?;
            Ok(list.add(conn, ledger, at, tally.heading, skipped)?)
        })
    }
}

/// Fails unless a range of a copy has exactly `rows`.
pub(crate) fn read_back(
    conn: &Connection,
    id: &str,
    copy_table: &CopyTable<'_>,
    range: &Range,
    rows: &RowBuffer,
) -> Result<()> {
    let stored = copy_table.read_range(conn, &copy_table.name, range)?;
    check_same(id, copy_table, &rows::difference(&stored, rows, copy_table.key))
}

/// Fails if a copy needs any of `changes` although it has just been written.
pub(crate) fn check_same(
    id: &str,
    copy_table: &CopyTable<'_>,
    changes: &[RowChange],
) -> Result<()> {
    let Some(first) = changes.first() else { return Ok(()) };
    Err(RunError::Unverified {
        migration: id.to_owned(),
        rows: changes.len() as u64,
        example: Some(format!(
            "row ({}) of the copy of table {}",
            Position::of_encoded(first.key(copy_table.key)),
            copy_table.in_slice()
        )),
        diverged: false,
        remedy: format!(
            "the application's tables are unchanged; pause writes through BLOB handles and repeat the command, or discard the copy with `dotfill rollback {id} --db FILE`"
        ),
    })
}
