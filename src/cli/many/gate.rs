//! Makes a whole run obey `stop`, `pause` and `tune`: every job on a database passes this gate.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::{Map, Value};

use crate::api::inspect::standing;
use crate::cli::args::Verb;
use crate::cli::files::control::{Announced, Control, Requests};
use crate::cli::{Context, Failure};
use crate::db::threads;
use crate::job::error::Stop;

/// How often requests are read.
const POLL: Duration = Duration::from_millis(50);
/// How long `pause` has to pause a running job through its database. After that the job is
/// interrupted, and started again after `resume`.
pub(super) const PAUSE_DELAY: Duration = Duration::from_millis(400);

pub(super) struct Gate<'g> {
    pub control: &'g Control,
    ids: &'g [String],
    context: &'g Context,
    /// Whether the command runs jobs that write rows; others ignore requests.
    is_steered: bool,
    requests: Mutex<Requests>,
    /// The cancel flag of each running job.
    jobs: Mutex<HashMap<PathBuf, Arc<AtomicBool>>>,
}

impl<'g> Gate<'g> {
    pub fn new(control: &'g Control, ids: &'g [String], context: &'g Context) -> Self {
        let is_steered = matches!(context.args.verb, Verb::Run | Verb::Close | Verb::Rollback);
        Self {
            control,
            ids,
            context,
            is_steered,
            requests: Mutex::default(),
            jobs: Mutex::default(),
        }
    }

    /// Announces the run, and relays requests and signals to its jobs while `work` runs.
    pub fn obey_during(&self, work: impl FnOnce() -> Result<(), Failure>) -> Result<(), Failure> {
        if !self.is_steered {
            return work();
        }
        let announced = self.control.announce().inspect_err(|error| {
            log::warn!("`dotfill stop` and `tune` cannot reach the whole run: {error}");
        });
        let announced = announced.as_ref().ok();
        self.read_requests(announced);
        let mut unpaused = Instant::now();
        let poll = || {
            if !self.read_requests(announced).paused {
                unpaused = Instant::now();
            }
            self.interrupt_jobs(unpaused.elapsed() >= PAUSE_DELAY);
        };
        threads::poll_during(POLL, poll, work)?
    }

    /// Waits while the run is paused, then runs `job` with the flag that interrupts it. Returns
    /// `None` if the run has ended first. Also returns whether a pause interrupted the job.
    pub fn pass<T>(&self, db: &Path, job: impl FnOnce(Arc<AtomicBool>) -> T) -> Option<(T, bool)> {
        while self.requests.lock().paused && !self.context.is_cancelled() {
            std::thread::sleep(POLL);
        }
        if self.context.is_cancelled() {
            return None;
        }
        if !self.is_steered {
            return Some((job(Arc::clone(&self.context.cancel)), false));
        }
        let cancel = Arc::<AtomicBool>::default();
        self.jobs.lock().insert(db.to_owned(), Arc::clone(&cancel));
        let done = job(Arc::clone(&cancel));
        self.jobs.lock().remove(db);
        Some((done, cancel.load(Ordering::Relaxed) && !self.context.is_cancelled()))
    }

    /// The limits that `tune` has set for the run.
    pub fn limits(&self) -> Map<String, Value> {
        self.requests.lock().limits.clone()
    }

    /// Why the run ended early, if it did.
    pub fn stop_reason(&self) -> Option<String> {
        self.requests.lock().stop.then(|| Stop::Requested.reason())
    }

    fn read_requests(&self, announced: Option<&Announced>) -> Requests {
        let requests = self.control.requests(announced);
        let before = std::mem::replace(&mut *self.requests.lock(), requests.clone());
        if requests.stop {
            self.context.cancel.store(true, Ordering::Relaxed);
        } else if requests.paused && !before.paused {
            log::warn!("paused until `{}`", self.context.command("resume"));
        }
        requests
    }

    fn interrupt_jobs(&self, is_paused: bool) {
        // The lock stays held: a job's worker must not close descriptors of a file that is open here.
        for (db, cancel) in self.jobs.lock().iter() {
            let pauses_itself = || {
                let standings = standing::read(db, self.ids).unwrap_or_default();
                standings.iter().flatten().any(|one| one.is_running && one.is_paused)
            };
            if self.context.is_cancelled()
                || is_paused && !cancel.load(Ordering::Relaxed) && !pauses_itself()
            {
                cancel.store(true, Ordering::Relaxed);
            }
        }
    }
}
