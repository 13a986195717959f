//! Keeps the disk busy with new pages of the WAL and the database, while the checkpointer copies or waits.
//!
//! Nothing relies on it for durability. It only shortens the syncs that `SQLite` makes itself, for which the job's writer
//! waits at each restart of the WAL.

use crossbeam::channel::{Receiver, Sender, bounded, select};

use crate::db::threads;

pub(crate) struct Writeback {
    ask: Sender<()>,
    asked: Receiver<()>,
}

impl Writeback {
    pub fn new() -> Self {
        let (ask, asked) = bounded(1);
        Self { ask, asked }
    }

    /// Runs `work`, while another thread calls `start` after each request. `work` is told whether that thread exists.
    pub fn during<T>(&self, start: &(dyn Fn() + Sync), work: impl FnOnce(bool) -> T) -> T {
        std::thread::scope(|scope| {
            let (_end, ended) = bounded::<()>(0);
            let serve = move || loop {
                select! {
                    recv(self.asked) -> _ => start(),
                    recv(ended) -> _ => break,
                }
            };
            work(threads::spawn(scope, serve).is_ok())
        })
    }

    /// Says that there are new pages. It never waits.
    pub fn ask(&self) {
        // A full channel has a request that covers these pages too.
        let _ = self.ask.try_send(());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_do_not_wait_for_the_disk_and_share_the_next_start() {
        let ((begin, begun), (end, ended)) = (bounded(9), bounded::<()>(0));
        let start = || {
            begin.send(()).expect("room");
            assert!(ended.recv().is_err());
        };
        let writeback = Writeback::new();
        writeback.during(&start, |has_thread| {
            assert!(has_thread);
            writeback.ask();
            begun.recv().expect("the first start");
            (0..5).for_each(|_| writeback.ask());
            drop(end);
            begun.recv().expect("the second start");
        });
        assert!(begun.is_empty());
    }
}
