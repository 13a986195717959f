//! The threads that verify each batch after the writer has committed it. The engine defines the tasks, and how to
//! verify one.

use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam::channel::{Receiver, Sender, bounded, unbounded};

use super::error::{Result, RunError};
use super::panics::caught;
use crate::db::threads;

/// A pool of verifiers.
pub struct Verifiers<'v> {
    pub threads: usize,
    /// How many tasks may queue before the writer has to wait; `None` for no limit.
    pub queue: Option<usize>,
    /// A flag that is set when the writer has failed. The verifiers then skip the remaining tasks.
    pub leave: &'v AtomicBool,
}

impl Verifiers<'_> {
    /// Runs `write`, which must send a task for everything that it commits, and drop the sender before it returns or
    /// panics. Meanwhile other threads call `verify` for the tasks, in any order. When `write` has returned, the
    /// caller's thread helps with the remaining tasks.
    ///
    /// Each thread has a `State` of its own, for caches and findings. All of them are returned.
    pub fn run<Task: Send, State: Default + Send, T>(
        &self,
        verify: &(dyn Fn(Task, &mut State) -> Result<()> + Sync),
        write: impl FnOnce(Sender<Task>) -> Result<T>,
    ) -> Result<(T, Vec<State>)> {
        let (send, tasks) = self.queue.map_or_else(unbounded, bounded);
        let verify_all = |tasks: &Receiver<Task>| {
            let (mut state, mut result) = (State::default(), Ok(()));
            // A thread that has failed still empties the queue, so that the writer never waits for it.
            for task in tasks {
                if result.is_ok() && !self.leave.load(Ordering::Relaxed) {
                    result = caught("verifying", || verify(task, &mut state));
                }
            }
            result.map(|()| state)
        };
        std::thread::scope(|scope| {
            let start = |_| threads::spawn(scope, || verify_all(&tasks)).ok();
            let running: Vec<_> = (0..self.threads.max(1)).map_while(start).collect();
            // If no verifier thread could be spawned, use an unbounded queue, because nothing would drain a full one.
            let (send, rest) = if running.is_empty() { unbounded() } else { (send, tasks.clone()) };
            let done = caught("writing rows", || write(send))
                .and_then(|value| Ok((value, vec![verify_all(&rest)?])));
            self.leave.store(done.is_err(), Ordering::Relaxed);
            let panicked = |_| Err(RunError::Panicked { doing: "verifying" });
            let ended: Vec<_> =
                running.into_iter().map(|thread| thread.join().unwrap_or_else(panicked)).collect();
            let (value, mut states) = done?;
            for state in ended {
                states.push(state?);
            }
            Ok((value, states))
        })
    }
}
