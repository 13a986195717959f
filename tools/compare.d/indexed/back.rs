//! The way back from a rebuild of the table with indexes, after later writes and beside a writer, against the way up.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use rusqlite::Connection;
use serde::Serialize;

use super::jobs::{JOBS, event_id, noise};
use super::{application, events, process};
use crate::failed::{Failed, Outcome};
use crate::interference::Other;
use crate::options::Options;
use crate::table::Table;
use crate::{fixture, sqlite};

/// The writes between the migration and its rollback.
const LATER_WRITES: u64 = 10_000;
const TURN_WRITES: u64 = 250;

/// One trip there and back.
#[derive(Debug, Serialize)]
pub struct WayBack {
    up_seconds: f64,
    back_seconds: f64,
    /// Of the writer beside the rollback.
    wait_max_seconds: f64,
    /// What one of the later writes takes without the log, and with it. An update changes one page, and an insert five.
    update_seconds: [f64; 2],
    insert_seconds: [f64; 2],
    /// What differs from a database that has only had the writes.
    pub difference: Option<String>,
}

/// Measures it. The writer runs in both directions.
pub fn way_back(options: &Options) -> Outcome<WayBack> {
    let job = JOBS
        .iter()
        .find(|job| job.id == "rebuild")
        .ok_or_else(|| Failed("no job rebuilds".into()))?;
    let [file, mirror, ours] =
        ["job.sql", "plain.db", "run.db"].map(|name| options.work.join(name));
    std::fs::write(&file, job.sql())?;
    let events = events(options)?;
    [&mirror, &ours].into_iter().try_for_each(|db| fixture::copy(&events, db))?;
    let beside_writer = |arguments: &[&str]| -> Outcome<(f64, u64)> {
        let mut command = Command::new(&options.dotfill);
        command.args(arguments).arg("--quiet").arg(&file).arg("--db").arg(&ours);
        let writer = Other::beside_job(job, &ours, options.rows)?;
        let cost =
            process::measure(command, (0, Duration::from_secs(options.seconds_max)), &mut |_| {
                Ok(())
            })?;
        let notes = writer.finish()?;
        application::replay(&mirror, job, options.rows, &notes)?;
        Ok((cost.seconds, notes.iter().map(|note| note.latency_us).max().unwrap_or(0)))
    };
    let (up_seconds, _) = beside_writer(&["run", "--reversible"])?;
    // The numbers of these writes are beyond those of the writer.
    let update_seconds = write_later([&mirror, &ours], &|conn, n| {
        application::write(conn, job, options.rows, n + (1 << 32))
    })?;
    let insert_seconds = write_later([&mirror, &ours], &|conn, n| insert(conn, options.rows + n))?;
    let (back_seconds, wait_max_us) = beside_writer(&["rollback"])?;
    let damage = application::check_indexes(&ours).err().map(|Failed(why)| why);
    let difference = application::difference(&ours, &mirror)?.or(damage);
    [&mirror, &ours].into_iter().try_for_each(|db| sqlite::remove(db))?;
    let wait_max_seconds = Duration::from_micros(wait_max_us).as_secs_f64();
    Ok(WayBack {
        up_seconds,
        back_seconds,
        wait_max_seconds,
        update_seconds,
        insert_seconds,
        difference,
    })
}

/// Makes half of the later writes in both databases, each in its own transaction. The databases take turns, so that the
/// machine's noise affects both alike. Returns the seconds of one write in each.
fn write_later(
    databases: [&Path; 2],
    write: &dyn Fn(&Connection, u64) -> rusqlite::Result<()>,
) -> Outcome<[f64; 2]> {
    let connections = [sqlite::connect(databases[0], None)?, sqlite::connect(databases[1], None)?];
    let (writes, mut seconds) = (LATER_WRITES / 2, [0.0; 2]);
    for turn in 0..writes / TURN_WRITES {
        for (conn, seconds) in connections.iter().zip(&mut seconds) {
            let began = Instant::now();
            (0..TURN_WRITES).try_for_each(|n| write(conn, turn * TURN_WRITES + n))?;
            *seconds += began.elapsed().as_secs_f64() / writes as f64;
        }
    }
    Ok(seconds)
}

/// Inserts event number `n`.
fn insert(conn: &Connection, n: u64) -> rusqlite::Result<()> {
    let sql = "INSERT INTO events VALUES (?1, ?2 % 10000, printf('User%x@Example.com', ?2 >> 31), 'open', \
               1700000000 + 7 * ?3, ?2 % 100000, printf('%080d', ?2))";
    conn.prepare_cached(sql)?.execute((event_id(n), noise(n, 3), n.cast_signed())).map(drop)
}

impl WayBack {
    /// The figures beside their targets.
    pub fn table(&self) -> Table {
        let mut table = Table::new(&["", "measured", "target"]);
        let (up, back) = (self.up_seconds, self.back_seconds);
        let cost = |[plain, logged]: [f64; 2]| {
            format!("{:.2} ({:.0} us, {:.0} us)", logged / plain, logged * 1e6, plain * 1e6)
        };
        let rows = [
            (
                "the way back, over the way up",
                format!("{:.2} ({back:.1} s, {up:.1} s)", back / up),
                "at most 1",
            ),
            (
                "the writer's longest wait",
                format!("{:.0} ms", self.wait_max_seconds * 1e3),
                "at most 100 ms",
            ),
            ("an update with the log, over one without", cost(self.update_seconds), "at most 1.15"),
            ("an insert with the log, over one without", cost(self.insert_seconds), "at most 1.15"),
            ("the result", self.difference.clone().unwrap_or_else(|| "right".into()), "right"),
        ];
        for (what, measured, target) in rows {
            table.push(vec![what.into(), measured, target.into()]);
        }
        table
    }
}
