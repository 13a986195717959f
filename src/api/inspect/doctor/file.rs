//! The file itself: its journal mode, its WAL and who keeps that from being reset, and its write
//! lock.

use std::time::Duration;

use super::{Doctor, Finding, shell};
use crate::db::free_space::in_mib;
use crate::db::locks::{self, LockWatch};
use crate::db::turso::TursoLock;
use crate::db::{DbError, Sql, beside};
use crate::shrink::survey::Gain;

/// A WAL of more bytes than this should have been reset.
const WAL_BYTES_MAX: u64 = 64 << 20;
/// How often the write lock is looked at before somebody is said to hold on to it, and the time between
/// two looks.
const LOOKS: (u32, Duration) = (10, Duration::from_millis(50));

impl Doctor<'_> {
    pub(super) fn file(&mut self, locks: &LockWatch) -> Result<(), DbError> {
        let size = |name: &str| -> Result<u64, DbError> {
            self.conn.value("read the file's size", &format!("PRAGMA {name}"), [])
        };
        let (page, pages, free) =
            (size("page_size")?, size("page_count")?, size("freelist_count")?);
        let mode: String = self.conn.value("read the journal mode", "PRAGMA journal_mode", [])?;
        let mode = match mode.as_str() {
            "wal" => "in WAL mode".to_owned(),
            other => {
                format!("in journal mode {other}, which `dotfill run` changes to WAL while it runs")
            }
        };
        let mib = (page * pages) >> 20;
        let size = format!("{mib} MiB in pages of {page} bytes, {free} of {pages} pages free");
        let gain = Gain::worthwhile(&self.conn)?;
        let packable = gain.as_ref().and_then(|gain| gain.packable_bytes);
        let next = gain.map(|_| shell::shrink(self.db, packable.is_some()));
        let packing =
            packable.map(|bytes| format!("; packing would return about {}", in_mib(bytes)));
        let detail = format!("readable, {size}, {mode}{}", packing.unwrap_or_default());
        self.findings.push(Finding { next, ..Finding::ok("file", detail) });
        let wal = self.wal(locks)?;
        self.findings.push(wal);
        self.findings.extend(writer(locks));
        Ok(())
    }

    fn wal(&self, locks: &LockWatch) -> Result<Finding, DbError> {
        let path = beside(self.db, "-wal");
        let bytes = match std::fs::metadata(&path) {
            Ok(meta) => meta.len(),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => 0,
            Err(source) => return Err(DbError::Io { path, doing: "look at it", source }),
        };
        let size = format!("{bytes} bytes ({} MiB)", bytes >> 20);
        let readers = locks.readers();
        let checkpoint = shell::sqlite(self.db, "PRAGMA wal_checkpoint(TRUNCATE)");
        Ok(if bytes <= WAL_BYTES_MAX {
            Finding::ok("wal", size)
        } else if readers.is_empty() {
            Finding::owed("wal", format!("{size}; nothing is blocking a checkpoint"), checkpoint)
        } else {
            let who = processes(&readers);
            let detail = format!("{size}; a read transaction of {who} prevents a checkpoint");
            Finding::owed("wal", detail, format!("end that transaction, then: {checkpoint}"))
        })
    }
}

/// Reports a program in exclusive locking mode. Nothing else can be examined then, and opening the
/// database would only wait.
pub(super) fn exclusive_lock(db: &std::path::Path) -> Option<Finding> {
    let (locks, (times, pause)) = (LockWatch::new(db).naming(), LOOKS);
    // Without a WAL every write transaction ends with that lock, so it has to last longer.
    let times = if crate::db::is_in_wal_mode(db) { 2 * times } else { 10 * times };
    let holder = locks.exclusive_holder()?;
    for _ in 1..times {
        std::thread::sleep(pause);
        locks.exclusive_holder().filter(|now| *now == holder)?;
    }
    let detail = format!(
        "{} keeps the whole file locked, as `PRAGMA locking_mode = EXCLUSIVE` does: no other \
         process can read or write it",
        processes(&[holder])
    );
    let next = "stop that program, or have it use `PRAGMA locking_mode = NORMAL`";
    Some(Finding::wrong("exclusive lock", detail, next))
}

/// Reports a Turso that ignores `SQLite`'s locks. Nothing else can be examined then, because opening the database would harm it.
pub(super) fn turso(db: &std::path::Path) -> Option<Finding> {
    let (detail, next) = TursoLock::of(db).find_problem()?;
    Some(Finding::wrong("Turso", detail, next))
}

/// Who is writing. A lock is taken and given back all the time; only one that is never free is a
/// finding.
fn writer(locks: &LockWatch) -> Option<Finding> {
    let first = locks.writer()?;
    let (who, (times, pause)) = (processes(&[first]), LOOKS);
    let just_now = format!("{who} was writing just now");
    for _ in 1..times {
        std::thread::sleep(pause);
        if locks.writer() != Some(first) {
            return Some(Finding::ok("write lock", just_now));
        }
    }
    let detail = format!(
        "held by {who} in all {times} checks within half a second: other \
     writers must wait"
    );
    Some(Finding::owed("write lock", detail, just_now))
}

/// `12345 (name)`, or the number alone if the system does not tell the name.
pub(super) fn process(pid: i64) -> String {
    match std::fs::read_to_string(format!("/proc/{pid}/comm")) {
        Ok(comm) if !comm.trim().is_empty() => format!("{pid} ({})", comm.trim()),
        _ => pid.to_string(),
    }
}

/// `process 1 (a)`, `processes 1 (a), 2 (b)`.
fn processes(pids: &[i32]) -> String {
    if pids == [0] {
        return locks::name(0);
    }
    let names: Vec<String> = pids.iter().map(|pid| process(i64::from(*pid))).collect();
    let noun = if names.len() == 1 { "process" } else { "processes" };
    format!("{noun} {}", names.join(", "))
}
