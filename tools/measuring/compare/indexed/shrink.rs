//! `dotfill shrink` against `VACUUM`, on a file that is about 40 % free, or with `--pack` on one
//! whose pages are half empty: alone, and beside a writer.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde::Serialize;

use super::process::{Cost, measure};
use super::{application, cache};
use crate::failed::{Outcome, fail};
use crate::fixture;
use crate::interference::{Other, percentile_ms};
use crate::options::Options;
use crate::sqlite;
use crate::table::Table;
use crate::writer::now_us;

const MIB: f64 = 1_048_576.0;

/// Where the file has its unused space.
#[derive(Clone, Copy, PartialEq)]
pub enum Waste {
    FreePages,
    /// Every second row has been deleted.
    HalfEmptyPages,
}

impl Waste {
    /// About what a row takes, with its index entry and its share of what was removed.
    fn row_bytes(self) -> u64 {
        if self == Self::FreePages { 840 } else { 1000 }
    }

    /// The distance between the ids of the rows.
    fn step(self) -> u64 {
        if self == Self::FreePages { 1 } else { 2 }
    }
}

#[derive(Debug, Serialize)]
pub struct Shrinking {
    bytes_before: u64,
    /// The size that `--dry-run` expects after packing.
    bytes_expected: Option<u64>,
    runs: Vec<Run>,
}

#[derive(Debug, Serialize)]
struct Run {
    name: &'static str,
    cost: Cost,
    bytes_after: u64,
    /// Of the database and its WAL. The temporary copy of `VACUUM` is not included.
    extra_bytes_max: u64,
    p99_ms: Option<f64>,
    longest_wait_ms: Option<f64>,
}

#[derive(Clone, Copy, PartialEq)]
enum Contestant {
    Vacuum,
    Alone,
    BesideWriter,
}

/// Measures each contestant once.
pub fn shrinking(waste: Waste, options: &Options) -> Outcome<Shrinking> {
    let rows = (options.shrink_mib << 20) / waste.row_bytes();
    let (fixture, db) = (fragmented(waste, rows, options)?, options.work.join("run.db"));
    let (expected, mut runs) = (intact_rows(&fixture)?, Vec::new());
    let is_cached = !options.evictable && cache::check(&fixture).is_ok();

    for contestant in [Contestant::Vacuum, Contestant::Alone, Contestant::BesideWriter] {
        fixture::copy(&fixture, &db)?;
        let work = || run(contestant, waste, &db, rows, options);
        runs.push(if is_cached { cache::holding(&db, work) } else { work() }?);
        application::check_indexes(&db)?;
        if intact_rows(&db)? != expected {
            return fail("shrinking has changed rows");
        }
    }
    sqlite::remove(&db)?;
    let bytes_before = fixture.metadata()?.len();
    let gain = (waste == Waste::HalfEmptyPages).then(|| expected_gain(&fixture, options));
    let bytes_expected = gain.transpose()?.map(|gain| bytes_before.saturating_sub(gain));
    Ok(Shrinking { bytes_before, bytes_expected, runs })
}

fn expected_gain(db: &Path, options: &Options) -> Outcome<u64> {
    let mut command = Command::new(&options.dotfill);
    let output = command.args(["shrink", "--dry-run", "--json", "--db"]).arg(db).output()?;
    let report: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    match (report["bytes_free"].as_u64(), report["bytes_packable"].as_u64()) {
        (Some(free), Some(packable)) => Ok(free + packable),
        _ => fail("`dotfill shrink --dry-run` has given no estimate"),
    }
}

/// A table with an index on random values. Its pages alternate with those of a dropped table, or
/// its rows with deleted ones.
fn fragmented(waste: Waste, rows: u64, options: &Options) -> Outcome<PathBuf> {
    let page_size = options.page_size;
    let (name, before, after) = match waste {
        Waste::FreePages => (
            "fragmented",
            "CREATE TABLE ballast (body);
             CREATE TRIGGER both AFTER INSERT ON machines BEGIN INSERT INTO ballast VALUES (zeroblob(320)); END",
            "DROP TRIGGER both; DROP TABLE ballast",
        ),
        Waste::HalfEmptyPages => ("half-empty", "", "DELETE FROM machines WHERE id % 2"),
    };
    let inserted = rows * waste.step();
    fixture::kept(options.work.join(format!("{name}-{rows}-{page_size}.db")), |path| {
        Ok(sqlite::connect(path, None)?.execute_batch(&format!(
            "PRAGMA page_size = {page_size}; PRAGMA cache_size = -300000;
             CREATE TABLE machines (id INTEGER PRIMARY KEY, serial TEXT UNIQUE, note TEXT, body TEXT);
             {before};
             WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n LIMIT {inserted})
             INSERT INTO machines SELECT n, printf('%032x', n * 2654435761 % 4294967296), printf('%42d', n), printf('%360d', n) FROM n;
             {after}; PRAGMA journal_mode = WAL"
        ))?)
    })
}

/// The number of rows that still have their own body.
fn intact_rows(db: &Path) -> Outcome<u64> {
    let sql = "SELECT count(*) FROM machines WHERE body = printf('%360d', id)";
    Ok(sqlite::connect(db, None)?.query_row(sql, [], |row| row.get(0))?)
}

fn command(contestant: Contestant, waste: Waste, db: &Path, options: &Options) -> Outcome<Command> {
    let mut command = Command::new(&options.dotfill);
    command.args(["shrink", "--quiet"]).args((waste == Waste::HalfEmptyPages).then_some("--pack"));
    if contestant == Contestant::Vacuum {
        // The rival puts its file into a transaction.
        let file = options.work.join("job.sql");
        std::fs::write(&file, "COMMIT; VACUUM; BEGIN;")?;
        command = Command::new(std::env::current_exe()?);
        command.arg("plain").arg("--file").arg(file).env("SQLITE_TMPDIR", &options.work);
    }
    command.arg("--db").arg(db);
    Ok(command)
}

fn run(
    contestant: Contestant,
    waste: Waste,
    db: &Path,
    rows: u64,
    options: &Options,
) -> Outcome<Run> {
    let size = |ending| sqlite::beside(db, ending).metadata().map_or(0, |meta| meta.len());
    let writer = (contestant == Contestant::BesideWriter)
        .then(|| Other::with_step(db, rows, waste.step()))
        .transpose()?;

    let (before, began, mut peak) = (size(""), now_us()?, 0);
    let limit = Duration::from_secs(options.seconds_max);
    let cost = measure(command(contestant, waste, db, options)?, (0, limit), &mut |_| {
        peak = (size("") + size("-wal")).max(peak);
        Ok(())
    })?;
    let (during, bytes_after) = (began..now_us()?, size(""));

    let notes = writer.map(Other::finish).transpose()?.unwrap_or_default();
    let due = notes.iter().filter(|note| during.contains(&note.due_us));
    let mut waits: Vec<u64> = due.map(|note| note.latency_us).collect();
    waits.sort_unstable();
    Ok(Run {
        name: match contestant {
            Contestant::Vacuum => "VACUUM",
            Contestant::Alone if waste == Waste::HalfEmptyPages => "dotfill shrink --pack",
            Contestant::Alone => "dotfill shrink",
            Contestant::BesideWriter => "beside a writer",
        },
        cost,
        bytes_after,
        extra_bytes_max: peak.saturating_sub(before),
        p99_ms: percentile_ms(&waits, 0.99),
        longest_wait_ms: percentile_ms(&waits, 1.0),
    })
}

impl Shrinking {
    pub fn render(&self) -> String {
        let mut table = Table::new(&[
            "",
            "seconds",
            "MiB after",
            "extra MiB",
            "memory MiB",
            "p99 ms",
            "longest ms",
        ]);
        for run in &self.runs {
            let sizes = [run.bytes_after, run.extra_bytes_max, run.cost.resident_bytes_max];
            let waits = [run.p99_ms, run.longest_wait_ms];
            let mut cells = vec![run.name.to_owned(), format!("{:.2}", run.cost.seconds)];
            cells.extend(sizes.map(|bytes| format!("{:.0}", bytes as f64 / MIB)));
            cells.extend(waits.map(|wait| wait.map_or_else(String::new, |ms| format!("{ms:.1}"))));
            table.push(cells);
        }
        let expected = self.bytes_expected.map(|bytes| {
            format!(" with half-empty pages; --dry-run expects {:.0} MiB after", bytes as f64 / MIB)
        });
        format!(
            "Shrinking a file of {:.0} MiB{}\n\n{}",
            self.bytes_before as f64 / MIB,
            expected.unwrap_or_default(),
            table.render()
        )
    }
}
