//! Processes items on several threads, and returns the results in the order of the items.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::Scope;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};

use crate::db::threads;
use crate::job::error::Result;
use crate::job::panics::caught;

type Numbered<T> = (usize, Result<T>);

/// Calls `work` for each item that `cut` produces, and returns the results in order. `cut` must end when its callback
/// returns false.
///
/// Up to `threads` workers start as the items arrive. If `threads` is 0, or no thread can be spawned, the thread that
/// runs `cut` does the work too. At most `ahead` items are in progress or waiting for an earlier item, however slow
/// that item is.
pub fn ordered<'scope, I: Send + 'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    (threads, ahead): (usize, usize),
    cut: Cut<'scope, I>,
    work: &'scope (dyn Fn(I) -> Result<T> + Sync),
) -> Result<Ordered<T>> {
    let (give, tickets) = bounded(ahead);
    let (send_item, items) = bounded::<(usize, I)>(ahead);
    let (send, results) = bounded::<Numbered<T>>(ahead);
    for _ in 0..ahead {
        let _ = give.try_send(());
    }
    let threads_max = Arc::new(AtomicUsize::new(threads));
    let allowed = Arc::clone(&threads_max);
    threads::spawn(scope, move || {
        let worker = || {
            let send = send.clone();
            move |(number, item)| send.send((number, caught("reading rows", || work(item)))).is_ok()
        };
        let (mut number, mut has_workers, alone) = (0, false, worker());
        let mut started = 0;
        let mut hand_out = |item| {
            if started < allowed.load(Relaxed) {
                started += 1;
                let (items, work) = (items.clone(), worker());
                has_workers |= threads::spawn(scope, move || _ = items.iter().all(work)).is_ok();
            }
            let item = (number, item);
            number += 1;
            tickets.recv().is_ok()
                && if has_workers { send_item.send(item).is_ok() } else { alone(item) }
        };
        if let Err(error) = caught("reading rows", || cut(&mut hand_out)) {
            let _ = send.send((number, Err(error)));
        }
    })?;
    Ok(Ordered { results, tickets: give, threads_max, next: 0, early: HashMap::new() })
}

/// The callback that receives each item. It returns false if no more items are wanted.
pub type HandOut<'h, I> = &'h mut dyn FnMut(I) -> bool;
/// The producer, which passes each item to the callback in order.
pub type Cut<'c, I> = &'c (dyn Fn(HandOut<'_, I>) -> Result<()> + Sync);

/// An iterator over the results, in the order of their items. Dropping it ends every thread.
pub struct Ordered<T> {
    results: Receiver<Numbered<T>>,
    tickets: Sender<()>,
    threads_max: Arc<AtomicUsize>,
    next: usize,
    early: HashMap<usize, Result<T>>,
}

impl<T> Ordered<T> {
    /// Raises the number of workers to `threads`. The new ones start with the next items.
    pub fn allow_threads(&self, threads: usize) {
        self.threads_max.store(threads, Relaxed);
    }

    /// Waits up to `time` for the next result. Returns true if [`Iterator::next`] will not block.
    pub fn is_ready_within(&mut self, time: Duration) -> bool {
        let deadline = Instant::now() + time;
        while !self.early.contains_key(&self.next) {
            match self.results.recv_deadline(deadline) {
                Ok((number, result)) => drop(self.early.insert(number, result)),
                Err(error) => return error == RecvTimeoutError::Disconnected,
            }
        }
        true
    }
}

impl<T> Iterator for Ordered<T> {
    type Item = Result<T>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(result) = self.early.remove(&self.next) {
                self.next += 1;
                // The send can fail, because the producer may have ended already.
                let _ = self.tickets.try_send(());
                return Some(result);
            }
            let (number, result) = self.results.recv().ok()?;
            self.early.insert(number, result);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{AtomicUsize, Duration, HandOut, Relaxed, ordered};
    use crate::job::error::RunError;

    proptest! {
        #[test]
        fn results_keep_their_order_up_to_an_error_or_an_early_end(
            delays in prop::collection::vec(0..200_u64, 0..24),
            (threads, ahead, wanted) in (0..4_usize, 1..5_usize, 0..40_usize),
            fails: bool,
        ) {
            let cut = |hand_out: HandOut<'_, usize>| {
                _ = (0..delays.len()).all(hand_out);
                if fails { Err(RunError::SchemaChanged) } else { Ok(()) }
            };
            let begun = AtomicUsize::new(0);
            let work = |item: usize| {
                begun.fetch_add(1, Relaxed);
                std::thread::sleep(Duration::from_micros(delays[item]));
                Ok(item)
            };
            let found: Vec<_> = std::thread::scope(|scope| {
                let results = ordered(scope, (threads, ahead), &cut, &work).expect("a thread");
                results.take(wanted).map(Result::ok).collect()
            });

            let all = (0..delays.len()).map(Some).chain(fails.then_some(None));
            prop_assert_eq!(found, all.take(wanted).collect::<Vec<_>>());
            prop_assert!(begun.into_inner() <= wanted + ahead);
        }
    }
}
