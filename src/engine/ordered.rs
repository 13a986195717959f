//! Work in parallel, results in order.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::Scope;

use crossbeam::channel::{Receiver, Sender, bounded};
use parking_lot::RwLock;

use crate::db::DbError;
use crate::error::{Result, RunError};
use crate::split::{Range, Splitter};
use crate::threads;

type Numbered<T> = (usize, Result<T>);

/// Calls `work` for each item that `cut` hands out, which ends when it is told that nobody wants more. Each
/// of `threads` threads, or of as many as the system allows, has a state of its own; with 0 the thread that cuts
/// also works. At most `ahead` items are worked on or wait for earlier ones, however slow one of them is.
pub(super) fn ordered<'scope, I: Send + 'scope, S: Send + 'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    (threads, ahead): (usize, usize),
    cut: impl FnOnce(&mut dyn FnMut(I) -> bool) -> Result<()> + Send + 'scope,
    open: impl Fn() -> Result<S> + Send + Copy + 'scope,
    work: impl Fn(&S, I) -> Result<T> + Send + Copy + 'scope,
) -> Result<Ordered<T>> {
    let (give, tickets) = bounded(ahead);
    let (send_item, items) = bounded::<(usize, I)>(ahead);
    let (send, results) = bounded::<Numbered<T>>(ahead);
    for _ in 0..ahead {
        let _ = give.try_send(());
    }
    let worker = || {
        let (send, mut state) = (send.clone(), None);
        move |number, item| {
            let result = caught(|| match &state {
                Some(state) => work(state, item),
                None => work(state.insert(open()?), item),
            });
            send.send((number, result)).is_ok()
        }
    };
    let (failed, mut alone) = (send.clone(), (threads == 0).then(worker));
    threads::spawn(scope, move || {
        let mut numbers = 0..;
        let mut hand_out = |item| {
            let number = numbers.next().unwrap_or_default();
            tickets.recv().is_ok()
                && match &mut alone {
                    Some(work) => work(number, item),
                    None => send_item.send((number, item)).is_ok(),
                }
        };
        if let Err(error) = caught(|| cut(&mut hand_out)) {
            let _ = failed.send((numbers.start, Err(error)));
        }
    })?;
    if threads > 0 {
        threads::pool(scope, threads, || {
            let (items, mut work) = (items.clone(), worker());
            move || while items.recv().is_ok_and(|(number, item)| work(number, item)) {}
        })?;
    }
    Ok(Ordered { results, tickets: give, next: 0, early: BTreeMap::new() })
}

/// Hands out the ranges that `splitter` has left, until nobody wants more. Holds `gate` while it holds a snapshot.
pub(super) fn hand_out_ranges(
    splitter: &mut Splitter<'_>,
    gate: &RwLock<()>,
    hand_out: &mut dyn FnMut(Range) -> bool,
) -> Result<(), DbError> {
    let mut next = || {
        let _reading = gate.read();
        splitter.next_range()
    };
    while next()?.is_some_and(&mut *hand_out) {}
    Ok(())
}

/// A panic as an error, so that nobody waits for what never comes.
fn caught<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    let panicked = |_| Err(RunError::Panicked { doing: "reading rows" });
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(panicked)
}

/// The results. Dropping it ends every thread.
pub(super) struct Ordered<T> {
    results: Receiver<Numbered<T>>,
    tickets: Sender<()>,
    next: usize,
    early: BTreeMap<usize, Result<T>>,
}

impl<T> Iterator for Ordered<T> {
    type Item = Result<T>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(result) = self.early.remove(&self.next) {
                self.next += 1;
                // Whoever cuts may have ended already.
                let _ = self.tickets.try_send(());
                return Some(result);
            }
            let (number, result) = self.results.recv().ok()?;
            self.early.insert(number, result);
        }
    }
}
