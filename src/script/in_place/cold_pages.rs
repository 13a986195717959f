//! [Prefetches](crate::runner::prefetch) the pages of proposals, and of the keys of a purge.
//!
//! That is done only beside an application. Alone, it would only read each page twice.

use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use rusqlite::Connection;

use super::proposal::Proposals;
use super::staged::read_frame;
use super::write::Source;
use crate::analyse::{Batched, Verb};
use crate::db::foreign_keys::ForeignKey;
use crate::db::{DbError, Table};
use crate::job::error::Result;
use crate::job::ordered::{Cut, ordered};
use crate::runner::Runner;
use crate::runner::prefetch::Prefetch;
use crate::runner::reading::Reading;
use crate::statement::key::{Key, values};

/// The rows of one snapshot, which must be short even if each page comes from the disk.
const SNAPSHOT_ROWS: usize = 64;
/// The most threads that read ahead of a purge, and the snapshots by which they may be ahead.
const THREADS_MAX: usize = 8;
const SNAPSHOTS_AHEAD: usize = 8;

/// The pages that the proposals of one statement need.
#[derive(Default)]
pub(crate) struct ColdPages {
    prefetch: Prefetch,
    has_keys: bool,
    has_company: AtomicBool,
}

impl ColdPages {
    pub fn new(
        runner: &Runner<'_, '_>,
        batched: &Batched,
        source: Source,
    ) -> Result<Self, DbError> {
        let Some(table) = &batched.target else { return Ok(Self::default()) };
        let conn = runner.job.conn();
        let columns = batched.written_columns();
        let prefetch = match batched.verb {
            Verb::Insert => Prefetch::inserting(conn, table, &columns)?,
            Verb::Delete => plan_deletion(conn, table, &[batched])?,
            // The readers have just read these rows.
            Verb::Update if source != Source::Staged => Prefetch::updating(conn, table, &columns)?,
            Verb::Update => Prefetch::updating(conn, table, &columns)?.with_row(conn, table),
        };
        let has_company = runner.job.pace.has_company().into();
        Ok(Self { prefetch, has_keys: batched.verb != Verb::Insert, has_company })
    }

    /// Notices an application that has come since the statement began.
    pub fn look_for_company(&self, runner: &Runner<'_, '_>) {
        if !self.prefetch.is_empty() {
            self.has_company.store(runner.job.pace.has_company(), Relaxed);
        }
    }

    pub fn read(&self, reading: &Reading, proposals: &Proposals) -> Result<()> {
        if self.prefetch.is_empty() || !self.has_company.load(Relaxed) {
            return Ok(());
        }
        proposals.rows.chunks(SNAPSHOT_ROWS).try_for_each(|rows| {
            let writes = rows.iter().map(|row| {
                row.key.values().filter(|_| self.has_keys).chain(values(proposals.new_values(row)))
            });
            reading.snapshot(|conn| {
                self.prefetch.read(conn, &writes);
                Ok(())
            })
        })
    }
}

/// The queries for deleting a row of `table`, with those of its children that `statements` write.
pub(super) fn plan_deletion(
    conn: &Connection,
    table: &Table,
    statements: &[&Batched],
) -> Result<Prefetch, DbError> {
    let mut foreign_keys = ForeignKey::all(conn)?;
    foreign_keys.retain(|key| {
        statements.iter().flat_map(|one| one.writes()).any(|(table, _)| *table == key.child)
    });
    Prefetch::deleting(conn, table, &foreign_keys)
}

/// Does `work` while other threads read the pages of the stored keys with these `numbers`. The
/// function that `work` gets waits until the keys before a number are read.
pub(super) fn read_ahead(
    runner: &mut Runner<'_, '_>,
    prefetch: &Prefetch,
    numbers: Range<u64>,
    work: impl FnOnce(&mut Runner<'_, '_>, &mut dyn FnMut(u64)) -> Result<()>,
) -> Result<()> {
    let reading = Reading::new(runner);
    let id = runner.job.id();
    let table = runner.ledger.table("staged");
    let cut: Cut<'_, Vec<Key>> = &|hand_out| {
        let mut next = numbers.start;
        while next < numbers.end {
            let (skipped, frame) = reading.snapshot(|conn| read_frame(conn, id, &table, next))?;
            for rows in frame.rows[skipped..].chunks(SNAPSHOT_ROWS) {
                if !hand_out(rows.iter().map(|row| row.key.clone()).collect()) {
                    return Ok(());
                }
                next += rows.len() as u64;
            }
        }
        Ok(())
    };
    let read = |keys: Vec<Key>| {
        reading.snapshot(|conn| {
            prefetch.read(conn, &keys.iter().map(Key::values));
            Ok(keys.len() as u64)
        })
    };
    let threads = runner.job.threads().min(THREADS_MAX);
    std::thread::scope(|scope| {
        // After a failure, the transactions read their pages themselves, and report the cause.
        let counts = ordered(scope, (threads, SNAPSHOTS_AHEAD), cut, &read)?;
        let mut counts = counts.map_while(Result::ok).fuse();
        let mut ready = numbers.start;
        work(runner, &mut |needed| {
            while ready < needed
                && let Some(count) = counts.next()
            {
                ready += count;
            }
        })
    })
}
