//! Runs a list of tasks on a rayon pool whose threads are started like the job's others.

use std::io;

use parking_lot::Mutex;
use rayon::prelude::*;
use rayon::{ThreadBuilder, ThreadPoolBuilder};

use super::error::RunError;
use super::panics::caught_or;
use crate::db::threads;

/// Calls `work` for each task, using one thread for each of the `states`. Tasks begin in their order, and no task
/// begins after an error. If no thread can be spawned, the caller's thread does the work.
pub fn share<State: Send, Task: Sync, E: From<RunError> + Send>(
    states: Vec<State>,
    tasks: &[Task],
    work: &(dyn Fn(&State, &Task) -> Result<(), E> + Sync),
) -> Result<(), E> {
    let states: Vec<_> = states.into_iter().take(tasks.len()).map(Mutex::new).collect();
    let run = |thread: usize, task: &Task| {
        let panicked = || E::from(RunError::Panicked { doing: "verifying" });
        caught_or(|| work(&states[thread].lock(), task), panicked)
    };
    let in_pool = |task| run(rayon::current_thread_index().unwrap_or(0), task);

    std::thread::scope(|scope| {
        let spawn = |thread: ThreadBuilder| {
            threads::spawn(scope, || thread.run()).map(drop).map_err(io::Error::other)
        };
        let builder = ThreadPoolBuilder::new().num_threads(states.len()).spawn_handler(spawn);
        match (states.len() > 1).then(|| builder.build()) {
            Some(Ok(pool)) => pool.install(|| tasks.iter().par_bridge().try_for_each(in_pool)),
            _ => tasks.iter().try_for_each(|task| run(0, task)),
        }
    })
}
