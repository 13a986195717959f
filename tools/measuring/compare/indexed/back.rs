//! The way back from a rebuild of the table with indexes, after later writes and beside a writer, against the way up.

use std::path::{Path, PathBuf};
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

/// The least that any log costs: one row of one byte for each write.
const MINIMAL_LOG: &str = "CREATE TABLE log (op);
    CREATE TRIGGER log_update AFTER UPDATE ON events BEGIN INSERT INTO log VALUES (2); END;
    CREATE TRIGGER log_insert AFTER INSERT ON events BEGIN INSERT INTO log VALUES (1); END";

/// A log of new and changed keys. An ordinary update writes nothing there, so a rollback would need a copy of the new table.
const KEY_LOG: &str = "CREATE TABLE log (now, was);
    CREATE TRIGGER log_update AFTER UPDATE ON events WHEN NEW.id <> OLD.id BEGIN INSERT INTO log VALUES (NEW.id, OLD.id); END;
    CREATE TRIGGER log_insert AFTER INSERT ON events BEGIN INSERT INTO log VALUES (NEW.id, NULL); END";

/// The trips of a rebuild that keeps all values, and of one that loses a value in each row.
#[derive(Debug, Serialize)]
pub struct WayBack {
    #[serde(flatten)]
    exact: Trip,
    lossy: Trip,
    /// What differs from a database that has only had the writes.
    pub difference: Option<String>,
}

/// One trip there and back.
#[derive(Debug, Serialize)]
#[expect(clippy::struct_field_names, reason = "the keys of the JSON name their unit")]
struct Trip {
    up_seconds: f64,
    back_seconds: f64,
    /// Of the writer beside the rollback.
    wait_max_seconds: f64,
    /// What one of the later writes takes without the log, with it, with [`MINIMAL_LOG`], and with [`KEY_LOG`]. An update
    /// changes one page, and an insert five.
    update_seconds: [f64; 4],
    insert_seconds: [f64; 4],
}

/// Measures it. The writer runs in both directions.
pub fn way_back(options: &Options) -> Outcome<WayBack> {
    let job = JOBS
        .iter()
        .find(|job| job.id == "rebuild")
        .ok_or_else(|| Failed("no job rebuilds".into()))?;
    let (exact, first) = trip(options, &job.sql(), &["rollback"])?;
    let lossy = job
        .sql()
        .replace("SELECT *", "SELECT id, account, email, upper(status), created, cents, body");
    // The later inserts write the converted column. This down file says that the old version can read their values.
    let down = options.work.join("job.down.sql");
    std::fs::write(&down, "SELECT 1;")?;
    let (lossy, second) = trip(options, &lossy, &["rollback", "--down", &down.to_string_lossy()])?;
    Ok(WayBack { exact, lossy, difference: first.or(second) })
}

/// Runs `sql`, writes, and goes back with the arguments `rollback`. Also returns what is wrong then.
fn trip(options: &Options, sql: &str, rollback: &[&str]) -> Outcome<(Trip, Option<String>)> {
    let [file, mirror, ours] =
        ["job.sql", "plain.db", "run.db"].map(|name| options.work.join(name));
    std::fs::write(&file, sql)?;
    let (events, databases) = (events(options)?, [&*mirror, &ours]);
    databases.into_iter().try_for_each(|db| fixture::copy(&events, db))?;
    let beside_writer = |arguments: &[&str]| -> Outcome<(f64, u64)> {
        let mut command = Command::new(&options.dotfill);
        command.args(arguments).arg("--quiet").arg(&file).arg("--db").arg(&ours);
        let writer = Other::on_events(&ours, options.rows)?;
        let cost =
            process::measure(command, (0, Duration::from_secs(options.seconds_max)), &mut |_| {
                Ok(())
            })?;
        let notes = writer.finish()?;
        application::replay(&mirror, options.rows, &notes)?;
        Ok((cost.seconds, notes.iter().map(|note| note.latency_us).max().unwrap_or(0)))
    };
    let (up_seconds, _) = beside_writer(&["run", "--reversible"])?;
    let [unlogged, floor, keys] = copy_alike(&ours)?;
    let measured = [&*unlogged, &ours, &floor, &keys];
    // The numbers of these writes are beyond those of the writer.
    let update_seconds = write_later(measured, &mirror, &|conn, n| {
        application::write(conn, options.rows, n + (1 << 32))
    })?;
    let insert_seconds = write_later(measured, &mirror, &|conn, n| insert(conn, options.rows + n))?;
    [unlogged, floor, keys].iter().try_for_each(|db| sqlite::remove(db))?;
    let (back_seconds, wait_max_us) = beside_writer(rollback)?;
    let damage = application::check_indexes(&ours).err().map(|Failed(why)| why);
    let difference = application::difference(&ours, &mirror)?.or(damage);
    databases.into_iter().try_for_each(sqlite::remove)?;
    let wait_max_seconds = Duration::from_micros(wait_max_us).as_secs_f64();
    Ok((
        Trip { up_seconds, back_seconds, wait_max_seconds, update_seconds, insert_seconds },
        difference,
    ))
}

/// Makes copies of `ours` without the log, with [`MINIMAL_LOG`] and with [`KEY_LOG`]. `ours` becomes a fresh copy too, because
/// the cost of a write also depends on the layout of the pages, and on how the file came into the page cache.
fn copy_alike(ours: &Path) -> Outcome<[PathBuf; 3]> {
    let copies = ["unlogged.db", "floor.db", "keys.db"].map(|name| ours.with_file_name(name));
    sqlite::checkpoint(&sqlite::connect(ours, None)?)?;
    copies.iter().try_for_each(|db| fixture::copy(ours, db))?;
    fixture::copy(&copies[0], ours)?;
    let drops = "SELECT group_concat('DROP TRIGGER ' || name, ';') FROM sqlite_schema \
                 WHERE type = 'trigger' AND name GLOB '_dotfill_back_*'";
    for (db, log) in copies.iter().zip(["", MINIMAL_LOG, KEY_LOG]) {
        let conn = sqlite::connect(db, None)?;
        let drops: String = conn.query_row(drops, [], |row| row.get(0))?;
        conn.execute_batch(&format!("{drops}; {log}"))?;
    }
    Ok(copies)
}

/// Makes half of the later writes in all `databases`, each in its own transaction, and then in `mirror`. The databases take
/// turns, so that the machine's noise affects all alike. Returns the seconds of one write in each, checkpoints included.
fn write_later(
    databases: [&Path; 4],
    mirror: &Path,
    write: &dyn Fn(&Connection, u64) -> rusqlite::Result<()>,
) -> Outcome<[f64; 4]> {
    let connections =
        databases.iter().map(|db| sqlite::connect(db, None)).collect::<Outcome<Vec<_>>>()?;
    let (writes, mut seconds) = (LATER_WRITES / 2, [0.0; 4]);
    for turn in 0..writes / TURN_WRITES {
        for (conn, seconds) in connections.iter().zip(&mut seconds) {
            let began = Instant::now();
            (0..TURN_WRITES).try_for_each(|n| write(conn, turn * TURN_WRITES + n))?;
            *seconds += began.elapsed().as_secs_f64() / writes as f64;
        }
    }
    for (conn, seconds) in connections.iter().zip(&mut seconds) {
        *seconds += sqlite::checkpoint(conn)? / writes as f64;
    }
    let mut mirror = sqlite::connect(mirror, None)?;
    let all = mirror.transaction()?;
    (0..writes).try_for_each(|n| write(&all, n))?;
    all.commit()?;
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
        let mut table = Table::new(&["", "values kept", "values lost", "target"]);
        let cost = |seconds: [f64; 4], at: usize| {
            let (plain, logged) = (seconds[0], seconds[at]);
            format!("{:.2} ({:.0} us, {:.0} us)", logged / plain, logged * 1e6, plain * 1e6)
        };
        let mut row = |what: &str, target: &str, figure: &dyn Fn(&Trip) -> String| {
            table.push(vec![what.into(), figure(&self.exact), figure(&self.lossy), target.into()]);
        };
        row("the way back, over the way up", "at most 1", &|trip| {
            let (up, back) = (trip.up_seconds, trip.back_seconds);
            format!("{:.2} ({back:.1} s, {up:.1} s)", back / up)
        });
        row("the writer's longest wait", "at most 100 ms", &|trip| {
            format!("{:.0} ms", trip.wait_max_seconds * 1e3)
        });
        row("an update with the log, over one without", "at most 1.15", &|trip| {
            cost(trip.update_seconds, 1)
        });
        row("the same with a minimal log", "", &|trip| cost(trip.update_seconds, 2));
        row("the same with a log of keys only", "", &|trip| cost(trip.update_seconds, 3));
        row("an insert with the log, over one without", "at most 1.15", &|trip| {
            cost(trip.insert_seconds, 1)
        });
        row("the same with a minimal log", "", &|trip| cost(trip.insert_seconds, 2));
        row("the result", "right", &|_| self.difference.clone().unwrap_or_else(|| "right".into()));
        table
    }
}
