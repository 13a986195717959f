//! Shares a list of tasks among threads, for results that do not depend on their order.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::error::RunError;
use super::panics::caught_or;
use crate::db::threads;

/// Calls `work` for each task, on one thread for each of `states`, of which one is the caller's.
/// No task begins after an error. Where the system allows no more threads, fewer do the work.
pub fn share<State: Send, Task: Sync, E: From<RunError> + Send>(
    mut states: Vec<State>,
    tasks: &[Task],
    work: &(dyn Fn(&State, &Task) -> Result<(), E> + Sync),
) -> Result<(), E> {
    assert!(!states.is_empty() || tasks.is_empty(), "tasks need a thread");
    states.truncate(tasks.len());

    let next = AtomicUsize::new(0);
    let panicked = || E::from(RunError::Panicked { doing: "verifying" });
    let work_on_all = &|state: State| {
        let mut own = std::iter::from_fn(|| tasks.get(next.fetch_add(1, Relaxed)));
        caught_or(|| own.try_for_each(|task| work(&state, task)), panicked)
            .inspect_err(|_| next.store(tasks.len(), Relaxed))
    };

    std::thread::scope(|scope| {
        let own = states.pop();
        let start = |state| threads::spawn(scope, move || work_on_all(state));
        let others: Vec<_> = states.into_iter().flat_map(start).collect();
        own.map_or(Ok(()), work_on_all)?;
        others.into_iter().try_for_each(|thread| thread.join().map_err(|_| panicked())?)
    })
}
