//! Keeps a database in the page cache while a job runs on it. Some machines evict pages that were not used for a minute,
//! however much memory is free. A long job would then measure the disk's reads, for the rival and the writer too.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use memmap2::{MmapOptions, MmapRaw};

use crate::failed::{Failed, Outcome};

/// How often the pages by which the file has grown are locked too.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The locked part of a file.
struct Locked {
    file: File,
    maps: Vec<MmapRaw>,
    bytes: u64,
}

impl Locked {
    fn whole(file: File) -> io::Result<Self> {
        let mut locked = Self { file, maps: Vec::new(), bytes: 0 };
        locked.grow().map(|()| locked)
    }

    fn grow(&mut self) -> io::Result<()> {
        let more = self.file.metadata()?.len().saturating_sub(self.bytes);
        if more > 0 {
            let length = usize::try_from(more).map_err(io::Error::other)?;
            let map =
                MmapOptions::new().offset(self.bytes).len(length).map_raw_read_only(&self.file)?;
            map.lock()?;
            self.maps.push(map);
            self.bytes += more;
        }
        Ok(())
    }
}

/// Whether this process may lock the whole file in memory: its limit is a number of bytes.
pub fn check(path: &Path) -> io::Result<()> {
    Locked::whole(File::open(path)?).map(drop)
}

/// Does `work` while `db` is locked in memory. `work` must close its connections: closing the file releases their locks.
pub fn holding<T>(db: &Path, work: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
    let failed =
        |error| Failed(format!("cannot lock the database in memory ({error}): use --evictable"));
    let mut locked = Locked::whole(File::open(db)?).map_err(failed)?;
    std::thread::scope(|scope| {
        let ((end, ended), locked) = (channel::<()>(), &mut locked);
        let growing = scope.spawn(move || {
            while ended.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
                locked.grow()?;
            }
            Ok(())
        });
        let done = work()?;
        drop(end);
        let grown = growing.join().map_err(|_| Failed("the locking thread panicked".into()))?;
        grown.map(|()| done).map_err(failed)
    })
}
