//! Applications as servers have them. Each runs on threads of this process while a job runs.

use std::fs::File;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use rusqlite::{Connection, ErrorCode, OptionalExtension};

use crate::failed::{Failed, Outcome};
use crate::fixture::Random;
use crate::sqlite;

/// How long an application runs before the job begins.
const WARM_UP: Duration = Duration::from_millis(300);
/// The pause between the transactions of a writer without a rate.
const REST: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, Debug)]
pub struct Application {
    pub id: &'static str,
    writers: u32,
    /// The transactions a second of each writer, which arrive at random; `None` for no limit.
    rate: Option<f64>,
    rows_per_transaction: u32,
    /// The time between reading a row and writing it.
    think_ms: u64,
    is_durable: bool,
    /// Whether its transactions start with a plain `BEGIN`.
    pub is_deferred: bool,
    background: Background,
}

/// What else the server does.
#[derive(Clone, Copy, Debug)]
enum Background {
    Nothing,
    /// Each connection reads for so many seconds, and then pauses for up to one.
    Reads {
        connections: usize,
        seconds: u64,
    },
    /// It uses every core.
    Computes,
    /// The database leaves the page cache each second, as if it were much larger than memory.
    Evicts,
}

const CALM: Application = Application {
    id: "calm",
    writers: 1,
    rate: Some(100.0),
    rows_per_transaction: 1,
    think_ms: 0,
    is_durable: false,
    is_deferred: false,
    background: Background::Nothing,
};

pub const APPLICATIONS: [Application; 11] = [
    CALM,
    Application { id: "busy", writers: 4, rate: Some(250.0), ..CALM },
    Application { id: "durable", writers: 2, rate: Some(50.0), is_durable: true, ..CALM },
    Application {
        id: "orm",
        writers: 2,
        rate: Some(15.0),
        rows_per_transaction: 3,
        think_ms: 3,
        ..CALM
    },
    Application { id: "ingest", rate: None, rows_per_transaction: 20, ..CALM },
    Application { id: "bulk", rate: Some(4.0), rows_per_transaction: 500, ..CALM },
    Application { id: "deferred", think_ms: 1, is_deferred: true, ..CALM },
    Application {
        id: "reports",
        background: Background::Reads { connections: 2, seconds: 1 },
        ..CALM
    },
    Application {
        id: "long-read",
        background: Background::Reads { connections: 1, seconds: 30 },
        ..CALM
    },
    Application { id: "full-cores", background: Background::Computes, ..CALM },
    Application { id: "cold", background: Background::Evicts, ..CALM },
];

/// One transaction of an application.
pub struct Transaction {
    pub due: Instant,
    /// From then until it has ended.
    pub wait: Duration,
    /// What it has added to `sum(cents)`; `None` if it has failed as busy.
    pub cents: Option<i64>,
}

impl Application {
    /// Runs `job` while the application inserts events, and changes those with these `rowids`.
    pub fn run_beside<T>(
        &self,
        db: &Path,
        rowids: &Range<u64>,
        job: impl FnOnce() -> T,
    ) -> Outcome<(T, Vec<Transaction>)> {
        // Closing it would release the locks of this process, so it outlives the connections.
        let file = &File::open(db)?;
        let ended = &AtomicBool::new(false);
        std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for seed in 0..self.writers {
                threads.push(scope.spawn(move || self.write(db, rowids, seed.into(), ended)));
            }
            for seed in 0..self.background.threads() {
                let work = move || self.background.run(db, file, seed as u64, ended);
                threads.push(scope.spawn(move || work().map(|()| Vec::new())));
            }
            std::thread::sleep(WARM_UP);
            let value = job();
            ended.store(true, Relaxed);
            let mut all = Vec::new();
            for thread in threads {
                all.extend(thread.join().map_err(|_| Failed("the application panicked".into()))??);
            }
            Ok((value, all))
        })
    }

    /// Also makes the transactions that are overdue at the end, so that no wait is left out.
    fn write(
        &self,
        db: &Path,
        rowids: &Range<u64>,
        seed: u64,
        ended: &AtomicBool,
    ) -> Outcome<Vec<Transaction>> {
        let conn = sqlite::connect(db, None)?;
        if self.is_durable {
            conn.pragma_update(None, "synchronous", "FULL")?;
        }
        let mut random = Random(seed + 1);
        let mut transactions = Vec::new();
        let mut due = Instant::now();
        let mut end = None;
        while end.is_none_or(|end| due < end) {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            let cents = match self.transact(&conn, rowids, &mut random) {
                Err(error) if error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy) => None,
                cents => Some(cents?),
            };
            if !conn.is_autocommit() {
                conn.execute_batch("ROLLBACK")?;
            }
            transactions.push(Transaction { due, wait: due.elapsed(), cents });
            due = match self.rate {
                Some(rate) => due + Duration::from_secs_f64(-fraction(&mut random).ln() / rate),
                None => Instant::now() + REST,
            };
            end = end.or_else(|| ended.load(Relaxed).then(Instant::now));
        }
        Ok(transactions)
    }

    /// Updates 60 % of its rows, inserts 30 % and deletes 10 %. Returns the change of `sum(cents)`.
    fn transact(
        &self,
        conn: &Connection,
        rowids: &Range<u64>,
        random: &mut Random,
    ) -> rusqlite::Result<i64> {
        const INSERT: &str = "INSERT INTO events(id, account, email, cents, body) VALUES \
            ('evt-' || lower(hex(randomblob(16))), ?1 / 20, 'User' || lower(hex(randomblob(9))), \
             100, hex(randomblob(40)))";
        conn.execute_batch(if self.is_deferred { "BEGIN" } else { "BEGIN IMMEDIATE" })?;
        let mut select = conn.prepare_cached("SELECT cents FROM events WHERE rowid = ?1")?;
        let mut added = 0;
        for _ in 0..self.rows_per_transaction {
            let rowid = rowids.start + random.next() % (rowids.end - rowids.start);
            let cents: Option<i64> = select.query_row([rowid], |row| row.get(0)).optional()?;
            std::thread::sleep(Duration::from_millis(self.think_ms));
            let (sql, change) = match (cents, random.next() % 10) {
                (Some(cents), 0) => ("DELETE FROM events WHERE rowid = ?1", -cents),
                (Some(_), 1..=6) => ("UPDATE events SET cents = cents + 1 WHERE rowid = ?1", 1),
                _ => (INSERT, 100),
            };
            conn.prepare_cached(sql)?.execute([rowid])?;
            added += change;
        }
        conn.execute_batch("COMMIT").map(|()| added)
    }
}

impl Background {
    fn threads(self) -> usize {
        match self {
            Self::Nothing => 0,
            Self::Reads { connections, .. } => connections,
            Self::Computes => std::thread::available_parallelism().map_or(1, usize::from),
            Self::Evicts => 1,
        }
    }

    fn run(self, db: &Path, file: &File, seed: u64, ended: &AtomicBool) -> Outcome<()> {
        let conn = sqlite::connect(db, None)?;
        let mut random = Random(seed + 1);
        while !ended.load(Relaxed) {
            match self {
                Self::Nothing => break,
                Self::Computes => _ = std::hint::black_box(random.next()),
                Self::Reads { seconds, .. } => {
                    let snapshot = conn.unchecked_transaction()?;
                    snapshot.query_row("SELECT min(rowid) FROM events", [], |_| Ok(()))?;
                    pause(Duration::from_secs(seconds), ended);
                    snapshot.commit()?;
                    pause(Duration::from_secs_f64(fraction(&mut random)), ended);
                }
                Self::Evicts => {
                    rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?;
                    pause(Duration::from_secs(1), ended);
                }
            }
        }
        Ok(())
    }
}

/// A number between 0 and 1, and neither of them.
fn fraction(random: &mut Random) -> f64 {
    (random.next() % 999_999 + 1) as f64 / 1e6
}

fn pause(time: Duration, ended: &AtomicBool) {
    let began = Instant::now();
    while began.elapsed() < time && !ended.load(Relaxed) {
        std::thread::sleep(Duration::from_millis(10));
    }
}
