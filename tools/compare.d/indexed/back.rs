//! The way back from a rebuild of the table with indexes, after later writes and beside a writer, against the way up.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::jobs::{JOBS, Job};
use super::{application, events, process};
use crate::failed::{Failed, Outcome};
use crate::interference::Other;
use crate::options::Options;
use crate::table::Table;
use crate::{fixture, sqlite};

/// The writes between the migration and its rollback.
const LATER_WRITES: u64 = 10_000;

/// One trip there and back.
#[derive(Debug, Serialize)]
pub struct WayBack {
    up_seconds: f64,
    back_seconds: f64,
    /// Of the writer beside the rollback.
    wait_max_seconds: f64,
    /// What one of the later writes takes without the log, and with it.
    write_seconds: f64,
    logged_write_seconds: f64,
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
    let write_seconds = write_later(&mirror, job, options.rows)?;
    let logged_write_seconds = write_later(&ours, job, options.rows)?;
    let (back_seconds, wait_max_us) = beside_writer(&["rollback"])?;
    let damage = application::check_indexes(&ours).err().map(|Failed(why)| why);
    let difference = application::difference(&ours, &mirror)?.or(damage);
    [&mirror, &ours].into_iter().try_for_each(|db| sqlite::remove(db))?;
    let wait_max_seconds = Duration::from_micros(wait_max_us).as_secs_f64();
    Ok(WayBack {
        up_seconds,
        back_seconds,
        wait_max_seconds,
        write_seconds,
        logged_write_seconds,
        difference,
    })
}

/// Makes the later writes, each in its own transaction. Returns the seconds of one.
fn write_later(db: &Path, job: &Job, rows: u64) -> Outcome<f64> {
    let (conn, began) = (sqlite::connect(db, None)?, Instant::now());
    // Their numbers are beyond those of the writer.
    (0..LATER_WRITES).try_for_each(|n| application::write(&conn, job, rows, n + (1 << 32)))?;
    Ok(began.elapsed().as_secs_f64() / LATER_WRITES as f64)
}

impl WayBack {
    /// The figures beside their targets.
    pub fn table(&self) -> Table {
        let mut table = Table::new(&["", "measured", "target"]);
        let (up, back) = (self.up_seconds, self.back_seconds);
        let (plain, logged) = (self.write_seconds * 1e6, self.logged_write_seconds * 1e6);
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
            (
                "a write with the log, over one without",
                format!("{:.2} ({logged:.0} us, {plain:.0} us)", logged / plain),
                "at most 1.15",
            ),
            ("the result", self.difference.clone().unwrap_or_else(|| "right".into()), "right"),
        ];
        for (what, measured, target) in rows {
            table.push(vec![what.into(), measured, target.into()]);
        }
        table
    }
}
