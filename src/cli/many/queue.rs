//! The queue of a command's databases, and the threads that process them. One command can migrate many databases, such
//! as one for each tenant.
//!
//! Workers take the databases in the given order, which is largest first. A database that another program has locked
//! goes to the end of the queue, so no worker waits while there is other work.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::cli::files::File;
use crate::db::{DbError, threads};

/// How long the workers keep polling locked databases to find a free one. After that, each worker waits for the lock of
/// a single database.
const LOCKED_PATIENCE: Duration = Duration::from_secs(10);
const LOCKED_POLL: Duration = Duration::from_millis(20);

/// How a worker processes a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// The worker postpones the database if another program has locked it.
    Impatient,
    /// The worker waits for the database's locks.
    Patient,
    /// The worker stays with the database until the command ends, and keeps applying the migration to new writes
    /// (`--follow`).
    Following,
}

/// The instructions that a worker gets with a database.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket {
    pub turn: Turn,
    /// The most threads that the job on this database may use. It is the number of workers, times the database's share
    /// of the bytes in all unfinished databases.
    pub share: usize,
}

impl Ticket {
    /// Returns the instructions for a database that is processed on its own, without a queue. Its `share` is 1.
    pub fn single(turn: Turn) -> Self {
        Self { turn, share: 1 }
    }
}

pub(super) struct Queue<'f> {
    workers: usize,
    patience: Duration,
    state: Mutex<State<'f>>,
    changed: Condvar,
}

struct State<'f> {
    /// The waiting databases, each with the time at which it was last postponed.
    waiting: VecDeque<(&'f File, Option<Instant>)>,
    /// The number and the total size of the databases that are waiting or in progress.
    unfinished: usize,
    unfinished_bytes: u64,
    /// When a worker first took a postponed database from the queue again. The time limit for polling locks counts from
    /// then.
    retrying_since: Option<Instant>,
}

/// A database in progress. Dropping this guard counts the database as finished unless it was postponed, so that a panic
/// leaves no other worker waiting.
struct Taken<'q, 'f> {
    queue: &'q Queue<'f>,
    file: &'f File,
    is_postponed: bool,
}

impl<'f> Queue<'f> {
    pub fn new(files: &'f [File], workers: usize) -> Self {
        let state = State {
            waiting: files.iter().map(|file| (file, None)).collect(),
            unfinished: files.len(),
            unfinished_bytes: files.iter().map(|file| file.size).sum(),
            retrying_since: None,
        };
        Self {
            workers,
            patience: Duration::ZERO,
            state: Mutex::new(state),
            changed: Condvar::new(),
        }
    }

    /// Makes the workers poll locked databases, for up to `LOCKED_PATIENCE`, while there are more unfinished databases
    /// than workers. Otherwise every worker could block on a database that stays locked, while another database has
    /// become free.
    pub fn watching_locks(self) -> Self {
        Self { patience: LOCKED_PATIENCE, ..self }
    }

    /// Gives each database to `work`, which returns false to postpone it.
    pub fn work_off(&self, work: &(dyn Fn(&File, Ticket) -> bool + Sync)) -> Result<(), DbError> {
        let serve = || {
            while let Some((mut taken, ticket)) = self.take() {
                taken.is_postponed = !work(taken.file, ticket);
            }
        };
        let count = self.workers.min(self.state.lock().unfinished);
        std::thread::scope(|scope| {
            for started in 0..count {
                match threads::spawn(scope, serve) {
                    Ok(_) => {}
                    Err(error) if started == 0 => return Err(error),
                    Err(error) => {
                        log::info!("only {started} databases are processed at once: {error}");
                        break;
                    }
                }
            }
            Ok(())
        })
    }

    /// Waits for the next database. Returns `None` once all are finished.
    fn take(&self) -> Option<(Taken<'_, 'f>, Ticket)> {
        let mut state = self.state.lock();
        while state.waiting.is_empty() && state.unfinished > 0 {
            self.changed.wait(&mut state);
        }
        let (file, postponed) = state.waiting.pop_front()?;
        let is_patient = postponed.is_some()
            && (state.retrying_since.get_or_insert_with(Instant::now).elapsed() >= self.patience
                || state.unfinished <= self.workers);
        let weight = u128::from(file.size) * self.workers as u128;
        let share = weight.div_ceil(state.unfinished_bytes.max(1).into());
        drop(state);

        if let Some(at) = postponed.filter(|_| !is_patient) {
            std::thread::sleep(LOCKED_POLL.saturating_sub(at.elapsed()));
        }
        let turn = if is_patient { Turn::Patient } else { Turn::Impatient };
        let ticket = Ticket { turn, share: usize::try_from(share).unwrap_or(1).max(1) };
        Some((Taken { queue: self, file, is_postponed: false }, ticket))
    }
}

impl Drop for Taken<'_, '_> {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        if self.is_postponed {
            state.waiting.push_back((self.file, Some(Instant::now())));
        } else {
            state.unfinished -= 1;
            state.unfinished_bytes -= self.file.size;
        }
        self.queue.changed.notify_all();
    }
}
