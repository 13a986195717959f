//! The workers of one source of functions. Each has a thread, which takes batches from one queue;
//! workers start as the queue needs them. What goes into a batch is decided in `ask.rs`.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, Sender, unbounded};
use parking_lot::Mutex;

use super::FunctionError;
use super::ask::{Meter, Span};
use super::process::Broken;
use super::protocol::Answer;
use super::worker::{Provider, Worker};
use crate::db::threads;

/// How long a worker waits at most for each one that starts before it, and for all that exit before it.
const START_TURN: Duration = Duration::from_millis(100);
const EXIT_TURN: Duration = Duration::from_millis(300);

/// Calls of one function, for one worker.
pub(super) struct Batch {
    pub meter: Arc<Meter>,
    pub span: Span,
    /// A JSON array of the calls' arguments.
    pub calls: Vec<u8>,
    /// Set when the results are no longer wanted.
    pub abandoned: Arc<AtomicBool>,
    pub reply: Sender<(Span, Reply)>,
}

pub(super) enum Reply {
    /// For the first calls of the batch, at least one.
    Answers(Vec<Answer>),
    /// The worker was killed; the next batch gets a new one.
    Broken(Broken),
    /// No worker can be started.
    Failed(FunctionError),
}

pub(super) struct Pool {
    pub workers: usize,
    shared: Arc<Shared>,
    /// Holds at most one batch more than there are workers for each thread that asks.
    queue: Option<Sender<Batch>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

struct Shared {
    source: Provider,
    timeout: Duration,
    queue: Receiver<Batch>,
    /// Batches that are queued or running.
    unfinished: AtomicUsize,
    is_closing: AtomicBool,
    /// Held while a worker starts or exits. Dozens of interpreters that do so at once take every
    /// core from the application.
    turn: Mutex<()>,
    /// The worker that listed the functions, until a thread takes it.
    first: Mutex<Option<Worker>>,
}

impl Pool {
    pub fn new(source: Provider, first: Worker, workers: usize, timeout: Duration) -> Self {
        let (send, queue) = unbounded();
        let first = Mutex::new(Some(first));
        let (unfinished, is_closing, turn) = Default::default();
        let shared = Shared { source, timeout, queue, unfinished, is_closing, turn, first };
        Self { workers, shared: Arc::new(shared), queue: Some(send), threads: Mutex::default() }
    }

    pub fn source(&self) -> &Provider {
        &self.shared.source
    }

    /// Queues a batch, whose reply follows unless it is abandoned.
    pub fn submit(&self, batch: Batch) -> Result<(), FunctionError> {
        let mut threads = self.threads.lock();
        let busy = self.shared.unfinished.load(Ordering::Relaxed);
        if threads.len() < self.workers && threads.len() <= busy {
            let (shared, earlier) =
                (self.shared.clone(), u32::try_from(threads.len()).unwrap_or(0));
            match threads::detached(move || shared.serve(earlier)) {
                Ok(thread) => threads.push(thread),
                Err(error) if threads.is_empty() => return Err(FunctionError::Db(error)),
                // The workers that exist take the batch.
                Err(_) => {}
            }
        }
        self.shared.unfinished.fetch_add(1, Ordering::Relaxed);
        let sent = self.queue.as_ref().and_then(|queue| queue.send(batch).ok());
        sent.ok_or(FunctionError::Interrupted)
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.queue = None;
        self.shared.is_closing.store(true, Ordering::Relaxed);
        let first = self.shared.first.lock().take();
        first.into_iter().for_each(Worker::finish);
        // A closure cannot be interrupted, and has no process that could be left behind.
        if !matches!(self.shared.source, Provider::Closure { .. }) {
            self.threads.get_mut().drain(..).for_each(|thread| _ = thread.join());
        }
    }
}

impl Shared {
    fn serve(&self, earlier_workers: u32) {
        // No batch waits while this worker starts: the others take it. If it cannot start, its
        // first batch tries again and reports why.
        let is_closing = || self.is_closing.load(Ordering::Relaxed);
        let start = || {
            let _turn = self.turn.try_lock_for(START_TURN * earlier_workers);
            let started =
                (!is_closing()).then(|| self.source.start(false, self.timeout, &is_closing));
            Some(started?.ok()?.0)
        };
        let first = self.first.lock().take();
        let mut worker = first.or_else(start);
        for batch in &self.queue {
            // Whoever waits for this batch would otherwise wait forever.
            let reply = catch_unwind(AssertUnwindSafe(|| self.run(&mut worker, &batch)));
            let reply = reply.unwrap_or_else(|_| {
                worker = None;
                Reply::Broken(Broken::Exited("dotfill panicked".to_owned()))
            });
            self.unfinished.fetch_sub(1, Ordering::Relaxed);
            let _ = batch.reply.send((batch.span, reply));
        }
        let _turn = self.turn.try_lock_for(EXIT_TURN);
        worker.into_iter().for_each(Worker::finish);
    }

    fn run(&self, slot: &mut Option<Worker>, batch: &Batch) -> Reply {
        let stop = || batch.abandoned.load(Ordering::Relaxed);
        if stop() {
            return Reply::Broken(Broken::Stopped);
        }
        let worker = match slot {
            Some(worker) => worker,
            None => match self.source.start(false, self.timeout, &stop) {
                Ok((worker, _)) => slot.insert(worker),
                Err(error) => return Reply::Failed(error),
            },
        };
        let count = batch.span.calls.len();
        threads::rest(batch.meter.reserve(count), &batch.abandoned);
        if stop() {
            return Reply::Broken(Broken::Stopped);
        }
        let began = Instant::now();
        match worker.call(&batch.meter.name, (&batch.calls, count), self.timeout, &stop) {
            Ok(answers) => {
                batch.meter.record(&answers, began.elapsed());
                Reply::Answers(answers)
            }
            Err(broken) => {
                *slot = None;
                Reply::Broken(broken)
            }
        }
    }
}
