//! Who else has this database open, who keeps others from writing it, and who keeps its WAL from
//! being reset.
//!
//! In WAL mode `SQLite` takes advisory locks on bytes of the `-shm` file (`SQLite`'s file "wal.c"
//! and the document "WAL-mode File Format" give the numbers): byte 120 is the write lock, bytes 123
//! to 127 are the read marks, and byte 128 is held, shared, by every open connection. On the
//! database file itself ("os.h") a lock of bytes 2^30 and the 511 after it is one of a reader if it
//! is shared, of a writer if it is not; in WAL mode every open connection has a shared one.
//! `F_GETLK` tells which process holds a conflicting lock. Locks of our own process never conflict
//! with us, so an application that uses the library in its own process is not seen here.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::FlockType;

use super::vfs::{find_lock_holder, find_other_reader};
use super::{beside, file, holders};

const WRITE_BYTE: usize = 120;
const READ_BYTES: std::ops::Range<usize> = 123..128;
const OPEN_BYTE: usize = 128;

/// Looks at the locks of one database.
///
/// The descriptors are held as `db::file` says, one for all jobs of a process.
#[derive(Clone, Debug)]
pub struct LockWatch {
    file: Option<Arc<File>>,
    shm: Option<Arc<File>>,
    /// Whether there is no `-shm`, or its locks can be seen.
    is_sure: bool,
    /// A process that works for the job, and whether any other is known to have the database open.
    partner: Option<(u32, Arc<AtomicBool>)>,
    /// See [`Self::naming`].
    is_naming: bool,
}

impl LockWatch {
    /// Watches the locks of `db`. Where there is no `-shm` file (not in WAL mode, nobody has it
    /// open) there is nothing to see of neighbours and readers.
    pub fn new(db: &Path) -> Self {
        let shm = file::open(&beside(db, "-shm"));
        let is_absent = |error: &std::io::Error| error.kind() == std::io::ErrorKind::NotFound;
        let is_sure = shm.as_ref().err().is_none_or(is_absent);
        Self { file: file::open(db).ok(), shm: shm.ok(), is_sure, partner: None, is_naming: false }
    }

    /// The same for a message. It searches `/proc` for the owner of an OFD lock, which is too slow for each transaction.
    #[must_use]
    pub fn naming(&self) -> Self {
        Self { is_naming: true, ..self.clone() }
    }

    /// The process id of somebody else who has the database open, if there is one; 0 for a process
    /// that this one cannot see.
    pub fn neighbour(&self) -> Option<i32> {
        let found = self.holder(OPEN_BYTE)?;
        match &self.partner {
            Some((partner, has_others)) if found.unsigned_abs() == *partner => {
                has_others.load(Ordering::Relaxed).then_some(0)
            }
            _ => Some(found),
        }
    }

    /// Stops counting process `pid` as a neighbour. A lock names only one of its holders, so the
    /// caller has to find out whether the database `has_others`.
    pub fn set_partner(&mut self, pid: u32, has_others: Arc<AtomicBool>) {
        self.partner = Some((pid, has_others));
    }

    /// The process that is in a write transaction right now, other than ours.
    pub fn writer(&self) -> Option<i32> {
        self.holder(WRITE_BYTE)
    }

    /// The processes, other than ours, that hold a read mark and so keep the WAL from being reset.
    pub fn readers(&self) -> Vec<i32> {
        let mut pids: Vec<i32> = READ_BYTES.filter_map(|byte| self.reader(byte)).collect();
        pids.sort_unstable();
        pids.dedup();
        pids
    }

    /// One of them that does not read for a write transaction.
    pub fn long_reader(&self) -> Option<i32> {
        let writer = self.writer();
        self.readers().into_iter().find(|reader| Some(*reader) != writer)
    }

    /// Whether a snapshot of another process includes the WAL. The first mark is for those that do not.
    pub fn is_wal_in_use(&self) -> bool {
        READ_BYTES.skip(1).any(|byte| self.reader(byte).is_some())
    }

    /// Whether somebody else reads or writes the file itself, or has it open in WAL mode.
    pub fn is_in_use(&self) -> bool {
        self.of_file(FlockType::WriteLock).is_some()
    }

    /// The process that has the whole file locked, so that no other can even read it. In WAL mode
    /// that lasts longer than a moment only with `locking_mode = EXCLUSIVE`.
    pub fn exclusive_holder(&self) -> Option<i32> {
        self.find_holder(self.file.as_ref()?, ((1 << 30) + 2, 510), FlockType::ReadLock)
    }

    /// The process that others wait for, in any journal mode.
    pub fn blocker(&self) -> Option<i32> {
        if self.neighbour().is_some() {
            return self.writer();
        }
        self.of_file(FlockType::ReadLock).or_else(|| self.of_file(FlockType::WriteLock))
    }

    /// A process that has a database in WAL mode open, and not by this name.
    pub(super) fn stranger(&self) -> Option<i32> {
        // Who has the file for itself needs no `-shm`.
        let is_alone = || self.of_file(FlockType::ReadLock).is_some();
        let sees_all = self.is_sure && self.neighbour().is_none() && !is_alone();
        if sees_all { self.of_file(FlockType::WriteLock) } else { None }
    }

    /// The library's own read marks are no locks of its process, so `F_GETLK` reports them too.
    fn reader(&self, byte: usize) -> Option<i32> {
        match (self.holder(byte)?, &self.file) {
            (0, Some(db)) => find_other_reader(db, byte),
            (pid, _) => Some(pid),
        }
    }

    fn holder(&self, byte: usize) -> Option<i32> {
        self.find_holder(self.shm.as_ref()?, (byte, 1), FlockType::WriteLock)
    }

    fn of_file(&self, typ: FlockType) -> Option<i32> {
        self.find_holder(self.file.as_ref()?, (1 << 30, 512), typ)
    }

    /// Who has a lock on some bytes of `file` that keeps others from one of this type.
    fn find_holder(&self, file: &File, bytes: (usize, u16), typ: FlockType) -> Option<i32> {
        let is_exclusive = typ == FlockType::WriteLock;
        // A process of another container has the number 0 here, and an OFD lock has -1.
        match find_lock_holder(file, bytes, is_exclusive)? {
            -1 if self.is_naming => {
                let (first, count) = (bytes.0 as u64, u64::from(bytes.1));
                holders::find_lock_owner(file, first..first + count, is_exclusive).or(Some(0))
            }
            pid => Some(pid.max(0)),
        }
    }
}

/// A process, for people.
pub fn name(pid: i32) -> String {
    match pid {
        0 => "a process that dotfill cannot identify, as in another container".to_owned(),
        pid => format!("process {pid}"),
    }
}
