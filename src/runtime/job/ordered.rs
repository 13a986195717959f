//! Work in parallel, results in order.
//!
//! The channels carry only numbers, and the items and results wait in [`Slots`]. The channels and the threads are
//! therefore compiled once, and not for each type.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::Scope;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use parking_lot::Mutex;

use crate::db::threads;
use crate::job::error::Result;
use crate::job::panics::caught;

/// Calls `work` for each item that `cut` hands out, which ends when it is told that nobody wants more.
///
/// Up to `threads` workers are started as items come; if that is 0, or the
/// system allows none, the thread that cuts also works. At most `ahead` items are worked on or wait for
/// earlier ones, however slow one of them is.
pub fn ordered<'scope, I: Send + 'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    (threads, ahead): (usize, usize),
    cut: Cut<'scope, I>,
    work: &'scope (dyn Fn(I) -> Result<T> + Sync),
) -> Result<Ordered<T>> {
    // The additional slot is for the item that waits for a ticket, or for the error of `cut`.
    let (items, results) = (Slots::new(ahead + 1), Slots::new(ahead + 1));
    // Weak, so that dropping `Ordered` frees the results, and whatever they hold.
    let wanted = Arc::downgrade(&results);
    let deliver = move |number, result| {
        if let Some(results) = wanted.upgrade() {
            results.put(number, result);
        }
    };

    let work = {
        let (items, deliver) = (Arc::clone(&items), deliver.clone());
        move |number| deliver(number, caught("reading rows", || work(items.take(number))))
    };
    let cut = move |hand_out: HandOut<'_, usize>| {
        let (mut number, mut is_wanted) = (0, true);
        let mut store = |item| {
            if is_wanted {
                items.put(number, item);
                is_wanted = hand_out(number);
                number += 1;
            }
            is_wanted
        };
        let error = caught("reading rows", || cut(&mut store)).err()?;
        deliver(number, Err(error));
        Some(number)
    };
    let numbers = Numbers::start(scope, (threads, ahead), Box::new(cut), Arc::new(work))?;
    Ok(Ordered { numbers, results })
}

/// Takes items; false if nobody wants more.
pub type HandOut<'h, I> = &'h mut dyn FnMut(I) -> bool;
/// Hands out items, in order.
pub type Cut<'c, I> = &'c (dyn Fn(HandOut<'_, I>) -> Result<()> + Sync);

/// The results. Dropping it ends every thread.
pub struct Ordered<T> {
    numbers: Numbers,
    results: Arc<Slots<Result<T>>>,
}

impl<T> Ordered<T> {
    /// Has further workers start with the next items, until there are so many `threads`.
    pub fn allow_threads(&self, threads: usize) {
        self.numbers.threads_max.store(threads, Relaxed);
    }

    /// Waits at most `time`; true if [`Iterator::next`] will return at once.
    pub fn is_ready_within(&mut self, time: Duration) -> bool {
        self.numbers.is_ready_within(time)
    }
}

impl<T> Iterator for Ordered<T> {
    type Item = Result<T>;

    fn next(&mut self) -> Option<Self::Item> {
        let result = self.results.take(self.numbers.wait_for_next()?);
        // The ticket lets a later item use the slot, so it is returned last.
        self.numbers.return_ticket();
        Some(result)
    }
}

/// A ring of values by their numbers.
struct Slots<T>(Vec<Mutex<Option<T>>>);

impl<T> Slots<T> {
    fn new(count: usize) -> Arc<Self> {
        Arc::new(Self((0..count).map(|_| Mutex::new(None)).collect()))
    }

    fn put(&self, number: usize, value: T) {
        *self.0[number % self.0.len()].lock() = Some(value);
    }

    fn take(&self, number: usize) -> T {
        self.0[number % self.0.len()].lock().take().expect("a number is sent after its value")
    }
}

/// Hands out the numbers from 0. If it fails, it returns the number under which it has stored its error.
type CutNumbers<'c> = Box<dyn FnOnce(HandOut<'_, usize>) -> Option<usize> + Send + 'c>;

/// The numbers of the finished items, in order.
struct Numbers {
    finished: Receiver<usize>,
    tickets: Sender<()>,
    threads_max: Arc<AtomicUsize>,
    next: usize,
    early: HashSet<usize>,
}

impl Numbers {
    fn start<'scope>(
        scope: &'scope Scope<'scope, '_>,
        (threads, ahead): (usize, usize),
        cut: CutNumbers<'scope>,
        work: Arc<dyn Fn(usize) + Send + Sync + 'scope>,
    ) -> Result<Self> {
        let (give, tickets) = bounded(ahead);
        let (send_item, items) = bounded(ahead);
        let (send, finished) = bounded(ahead);
        for _ in 0..ahead {
            let _ = give.try_send(());
        }
        let threads_max = Arc::new(AtomicUsize::new(threads));
        let allowed = Arc::clone(&threads_max);

        threads::spawn(scope, move || {
            let worker = || {
                let (send, work) = (send.clone(), Arc::clone(&work));
                move |number| {
                    work(number);
                    send.send(number).is_ok()
                }
            };
            let (mut started, mut has_workers, alone) = (0, false, worker());
            let failed = cut(&mut |number| {
                if started < allowed.load(Relaxed) {
                    started += 1;
                    let (items, work) = (items.clone(), worker());
                    has_workers |=
                        threads::spawn(scope, move || _ = items.iter().all(work)).is_ok();
                }
                tickets.recv().is_ok()
                    && if has_workers { send_item.send(number).is_ok() } else { alone(number) }
            });
            if let Some(number) = failed {
                let _ = send.send(number);
            }
        })?;
        Ok(Self { finished, tickets: give, threads_max, next: 0, early: HashSet::new() })
    }

    fn is_ready_within(&mut self, time: Duration) -> bool {
        let deadline = Instant::now() + time;
        while !self.early.contains(&self.next) {
            match self.finished.recv_deadline(deadline) {
                Ok(number) => _ = self.early.insert(number),
                Err(error) => return error == RecvTimeoutError::Disconnected,
            }
        }
        true
    }

    fn wait_for_next(&mut self) -> Option<usize> {
        while !self.early.remove(&self.next) {
            self.early.insert(self.finished.recv().ok()?);
        }
        self.next += 1;
        Some(self.next - 1)
    }

    fn return_ticket(&self) {
        // Whoever cuts may have ended already.
        let _ = self.tickets.try_send(());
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
