//! `run --follow` over many databases, after the first pass.
//!
//! An open database costs descriptors and threads, so idle ones stay closed, and the loop watches
//! the size and times of their files. A small database that has pending rows gets an ordinary run.
//! A large one, whose verification is too expensive to repeat, keeps a follower of its own while
//! the descriptor limit allows that. New databases are migrated as they appear.

use std::collections::{HashMap, HashSet};
use std::thread::{Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use super::queue::{Ticket, Turn};
use super::work::{Work, has_rate};
use crate::api::engine;
use crate::api::inspect::standing::Standing;
use crate::cli::Failure;
use crate::cli::failure::caught;
use crate::cli::files::{self, File, Files, Identity};
use crate::db::threads;
use crate::job::state::Phase;

/// The shortest time between two listings.
const POLL: Duration = Duration::from_millis(250);
/// After a listing the loop sleeps this many times as long as the listing took.
const REST_FACTOR: u32 = 4;
/// How long a database that has failed is left alone.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// The most databases that have a follower of their own, whatever the descriptor limit.
const FOLLOWERS_MAX: usize = 256;

/// Follows the databases until the run is stopped.
pub(super) fn run(work: &Work<'_>, files: &Files) {
    let open_max = files::workers_max();
    let runs_max = work.workers.min(open_max.div_ceil(2));
    let followers_max =
        if has_rate(&work.tuning) { 0 } else { FOLLOWERS_MAX.min(open_max - runs_max) };
    std::thread::scope(|scope| {
        let (jobs, checked, failed) = Default::default();
        let mut follower = Follower { work, scope, runs_max, followers_max, jobs, checked, failed };
        let mut last_error = None;
        while !work.is_over() {
            let began = Instant::now();
            let error = caught(|| follower.poll(files)).err().map(|failure| failure.message);
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                log::error!("{error}; retrying");
            }
            last_error = error;
            let rest = (began.elapsed() * REST_FACTOR).clamp(POLL, 8 * POLL);
            threads::rest(rest, &work.context.cancel);
        }
        // `--max-failures` must end the running followers too.
        work.context.cancel.store(true, std::sync::atomic::Ordering::Relaxed);
    });
}

struct Follower<'scope, 'env> {
    work: &'env Work<'env>,
    scope: &'scope Scope<'scope, 'env>,
    runs_max: usize,
    followers_max: usize,
    jobs: HashMap<Identity, (Turn, File, ScopedJoinHandle<'scope, bool>)>,
    /// The look of each database when it was last found to need no work.
    checked: HashMap<Identity, String>,
    /// When the last job on a database failed.
    failed: HashMap<Identity, Instant>,
}

impl Follower<'_, '_> {
    /// Lists the databases, and starts a job on each one that needs it.
    fn poll(&mut self, files: &Files) -> Result<(), Failure> {
        let listed = self.work.list(files)?;
        let all = listed.files.clone();
        let new: HashSet<Identity> =
            self.work.take_new(listed).into_iter().map(|file| file.identity).collect();
        self.reap();
        self.failed.retain(|_, since| since.elapsed() < RETRY_AFTER);
        for file in all {
            if self.jobs.contains_key(&file.identity) || self.failed.contains_key(&file.identity) {
                continue;
            }
            if new.contains(&file.identity) || self.needs_work(&file) {
                self.start(file)?;
            }
        }
        Ok(())
    }

    fn needs_work(&mut self, file: &File) -> bool {
        let look = file.stable_look();
        if look.is_some() && self.checked.get(&file.identity) == look.as_ref() {
            return false;
        }
        // A migration that an operator has rolled back must not start again.
        let is_at_rest = |one: &Option<Standing>| {
            one.as_ref().is_some_and(|one| {
                one.is_current || matches!(one.phase, Phase::RollingBack | Phase::RolledBack)
            })
        };
        let is_at_rest =
            self.work.standings(&file.path).is_some_and(|all| all.iter().all(is_at_rest));
        if let Some(look) = look.filter(|_| is_at_rest) {
            self.checked.insert(file.identity.clone(), look);
        }
        !is_at_rest
    }

    /// Starts a job, after waiting for a free worker.
    fn start(&mut self, file: File) -> Result<(), Failure> {
        let stays =
            !engine::may_run_at_once(file.size) && self.count(Turn::Following) < self.followers_max;
        let turn = if stays { Turn::Following } else { Turn::Patient };
        while !stays && self.count(turn) >= self.runs_max && !self.work.is_over() {
            std::thread::sleep(Duration::from_millis(5));
            self.reap();
        }
        let (work, own) = (self.work, file.clone());
        let job = threads::spawn(self.scope, move || work.process(&own, Ticket::single(turn)))?;
        self.jobs.insert(file.identity.clone(), (turn, file, job));
        Ok(())
    }

    fn count(&self, turn: Turn) -> usize {
        self.jobs.values().filter(|(other, ..)| *other == turn).count()
    }

    /// Removes the jobs that have ended.
    fn reap(&mut self) {
        for (identity, (_, file, _)) in self.jobs.extract_if(|_, (.., job)| job.is_finished()) {
            if !self.work.tally.lock().is_done(&file.path) {
                self.failed.insert(identity, Instant::now());
            }
        }
    }
}
