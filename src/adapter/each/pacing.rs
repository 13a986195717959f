//! Applies the job's pace to batches that another process commits.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::parent_id;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::cursor::Report;
use crate::adapter::protocol::Visited;
use crate::db::Sql;
use crate::job::Job;
use crate::job::checkpointer::count_pages;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::pace::Batch;
use crate::job::session::Committed;
use crate::job::state::ChangeRow;
use crate::job::state::lease::Fence;

/// What a batch should take at most if the query returns all of its rows.
const HOLD_MAX: Duration = Duration::from_millis(25);
/// The largest batch while the query has returned too few rows to measure the function.
const ROWS_UNMEASURED_MAX: u64 = 256;
const ROWS_TO_MEASURE: u32 = 8;
const SLOW_QUERY_US: u64 = 5000;
/// How often the job commits a transaction of its own, from which `status` computes the rate.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// A read of the kernel's list skips entries if locks are released meanwhile.
const LOOKS_MAX: u32 = 5;
const LOCKS_BYTES: usize = 64 << 10;

pub(super) struct Pacing {
    pub has_seen_writer: bool,
    /// The job's smallest batch is too large for a slow function, so a loop begins with one row.
    rows_next: u64,
    rows_max: u64,
    floor: Floor,
    rows_passed: u64,
    rows_total: u64,
    /// That of the last batch, unless the job has committed since.
    data_version: Option<u64>,
    wal_pages: u64,
    sampled: Instant,
}

impl Pacing {
    pub fn new(job: &mut Job<'_>, change: &ChangeRow) -> Self {
        job.pace.locks.set_partner(parent_id(), watch_for_others(&job.db));
        job.pace.stage(Stage::Filling, change.counters.rows_passed, change.rows_total);
        Self {
            has_seen_writer: false,
            rows_next: 1,
            rows_max: ROWS_UNMEASURED_MAX,
            floor: Floor::default(),
            rows_passed: change.counters.rows_passed,
            rows_total: change.rows_total,
            data_version: None,
            wal_pages: count_pages(job.conn()).0,
            sampled: Instant::now(),
        }
    }

    /// Waits until the next batch may begin, and returns how many rows it may have.
    pub fn turn(&mut self, job: &mut Job<'_>) -> Result<u64> {
        let before: i64 = job.conn().setting("data_version")?;
        let own_changes = job.conn().total_changes();
        if self.sampled.elapsed() >= SAMPLE_EVERY {
            job.session.transact_again(|_| Ok(()))?;
            self.sampled = Instant::now();
        }
        let paced = job.turn()?.min(self.rows_max);
        let rows = paced.max(self.floor.rows.min(job.pace.budget().rows)).min(self.rows_next);
        self.rows_next = rows * 2;
        // After a commit of the job, the framework's connection cannot tell whether others wrote too.
        self.data_version.take_if(|_| job.conn().total_changes() != own_changes);
        self.has_seen_writer |= before != job.conn().setting::<i64>("data_version")?;
        Ok(rows)
    }

    /// Learns from a committed batch, and leaves other writers their turn.
    pub fn learn(&mut self, job: &mut Job<'_>, visited: &Visited, report: &Report) -> Result<()> {
        let hold = Duration::from_micros(visited.microseconds);
        let hold_max = HOLD_MAX.max(Duration::from_millis(job.pace.tuning().hold_ms));
        let fitting = (hold_max * visited.rows).as_micros() / hold.as_micros().max(1);
        let fitting = u64::try_from(fitting).unwrap_or(u64::MAX).max(1);
        if visited.rows >= ROWS_TO_MEASURE || visited.rows > 0 && hold > hold_max {
            self.rows_max = fitting;
        } else {
            self.rows_max = self.rows_max.max(fitting);
        }
        self.floor.learn(visited);

        let fence = job.session.fence()?;
        if fence == Fence::Replaced {
            return Err(RunError::Replaced);
        }
        let before = self.data_version.replace(report.data_version);
        let foreign = before.is_some_and(|before| before != report.data_version);
        self.has_seen_writer |= foreign || report.has_dirty;
        let before = std::mem::replace(&mut self.wal_pages, count_pages(job.conn()).0);
        let pages = self.wal_pages.checked_sub(before).unwrap_or(self.wal_pages);

        let stop = fence == Fence::StopRequested;
        let done = Committed {
            value: (),
            hold,
            waited: Duration::ZERO,
            foreign_commits: foreign.into(),
            pages,
            stop,
        };
        job.pace.after_commit(done, Batch::rows(report.rows));
        job.pace.passed(report.rows_passed.saturating_sub(self.rows_passed));
        self.rows_passed = report.rows_passed;
        if job.pace.is_staged() {
            job.pace.end_after_stage(self.rows_passed, self.rows_total);
        }
        Ok(())
    }
}

/// The smallest batch for a query that is slow even for one row, as one that scans another table is.
/// Smaller batches would only repeat it more often, so the function gets as much time as the query.
#[derive(Default)]
struct Floor {
    rows: u64,
    shortest_query_us: Option<u64>,
}

impl Floor {
    fn learn(&mut self, visited: &Visited) {
        if visited.rows > 0 {
            let query_us = visited.query_microseconds;
            let shortest_us = self.shortest_query_us.map_or(query_us, |us| us.min(query_us));
            self.shortest_query_us = Some(shortest_us);
            // Up to twice the shortest time counts as noise, and the rest as fetching rows.
            let rest_us = visited
                .microseconds
                .saturating_sub(query_us.min(shortest_us.saturating_mul(2)))
                .max(1);
            let rows = shortest_us.saturating_mul(visited.rows.into()) / rest_us;
            self.rows = if shortest_us < SLOW_QUERY_US { 0 } else { rows };
        }
    }
}

/// A flag that says whether a process other than the framework has the database open. A thread
/// keeps it current for as long as it exists, because reading the kernel's list takes milliseconds.
fn watch_for_others(db: &Path) -> Arc<AtomicBool> {
    let Ok(file) = std::fs::metadata(db) else { return Arc::new(AtomicBool::new(true)) };
    let inode = format!(":{}", file.ino());
    let flag = Arc::new(AtomicBool::new(has_others(&inode)));
    let shared = Arc::downgrade(&flag);

    let watching = std::thread::Builder::new().spawn(move || {
        while let Some(flag) = shared.upgrade() {
            flag.store(has_others(&inode), Ordering::Relaxed);
            std::thread::sleep(LOOK_EVERY);
        }
    });
    flag.fetch_or(watching.is_err(), Ordering::Relaxed);
    flag
}

/// In WAL mode, every connection holds a lock on the database. The answer is yes if the list of
/// locks is missing, or lacks those of this process.
fn has_others(inode: &str) -> bool {
    let ours = [Some(std::process::id()), Some(parent_id())];
    let holders = (0..LOOKS_MAX).filter_map(|_| list_holders(inode)).find(|all| !all.is_empty());
    holders.is_none_or(|holders| holders.iter().any(|pid| !ours.contains(pid)))
}

fn list_holders(inode: &str) -> Option<Vec<Option<u32>>> {
    // The kernel holds the list still only during one call, so few calls should read all of it.
    let mut locks = String::with_capacity(LOCKS_BYTES);
    File::open("/proc/locks").ok()?.read_to_string(&mut locks).ok()?;
    let words: Vec<_> = locks.split_whitespace().collect();
    let entries = words.windows(2).filter(|pair| pair[1].ends_with(inode));
    Some(entries.map(|pair| pair[0].parse().ok()).collect())
}
