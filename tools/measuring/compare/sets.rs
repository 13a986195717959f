//! What the view and the triggers of a set cost an application, on cr-sqlite.
//!
//! The rival is a hand-written set: a copy of the same database without dotfill's triggers, whose view only
//! subtracts the removes from the adds. Both run the same statements in turn, and must return equally many rows.

use std::path::Path;
use std::time::Duration;

use rusqlite::Connection;
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;

use crate::failed::{Failed, Outcome, fail};
use crate::options::Options;
use crate::rounds::median;
use crate::table::Table;
use crate::{sqlite, tool};

const OBJECTS: u32 = 10_000;
/// The calls of a statement in one round.
const CALLS: u32 = 500;
const MIGRATION: &str = "id = 'tags'\n[[change]]\nkind = 'or_set'\ntable = 'projects'\nsource = 'tags'\n\
                         format = 'json'\nadds = 'adds'\nremoves = 'removes'\nview = 'shown'\n";
const PLAIN_VIEW: &str = "DROP VIEW shown; CREATE VIEW shown AS SELECT DISTINCT id, element FROM adds \
                          WHERE NOT EXISTS (SELECT 1 FROM removes WHERE removes.dot = adds.dot)";
const MODES: [&str; 2] = ["read-new-write-both", "read-new-write-new"];
/// Only the first of [`MODES`] accepts this.
const WRITE_LIST: &str = "UPDATE projects SET tags = '[\"vip\"]' WHERE id = ?1 + 6";

/// `?1` is a multiple of 20. The objects with such a key were deleted and created again.
const STATEMENTS: [(&str, &str); 10] = [
    ("read one set", "SELECT element FROM shown WHERE id = ?1 + 1"),
    ("read the set of a recreated object", "SELECT element FROM shown WHERE id = ?1"),
    ("read all sets", "SELECT id, element FROM shown"),
    ("add an element", "INSERT INTO adds VALUES (?1 + 2, 'new', randomblob(16))"),
    ("add to a recreated object", "INSERT INTO adds VALUES (?1, 'new', randomblob(16))"),
    (
        "remove an element",
        "INSERT INTO removes SELECT dot FROM adds WHERE id = ?1 + 3 AND element = 'vip'",
    ),
    ("update another column", "UPDATE projects SET name = 'renamed' WHERE id = ?1 + 4"),
    ("insert an object", "INSERT INTO projects (id, name) VALUES (?1 + 1000000, 'new')"),
    ("delete an object", "DELETE FROM projects WHERE id = ?1 + 5"),
    ("write the list", WRITE_LIST),
];

/// The medians of one statement in one mode.
#[derive(Debug, Serialize)]
pub struct Cost {
    mode: &'static str,
    statement: &'static str,
    rival_us: f64,
    /// dotfill's processor time over the rival's.
    ratio: f64,
}

pub fn render(costs: &[Cost]) -> String {
    let mut table = Table::new(&["statement", "mode", "hand-written set", "time with dotfill"]);
    for Cost { mode, statement, rival_us, ratio } in costs {
        let (statement, mode) = ((*statement).to_owned(), (*mode).to_owned());
        table.push(vec![statement, mode, format!("{rival_us:.1} us"), format!("{ratio:.2}x")]);
    }
    table.render()
}

pub fn measure(options: &Options) -> Outcome<Vec<Cost>> {
    let extension = options.crsqlite.as_deref().ok_or(Failed("sets need --crsqlite".into()))?;
    let folder = tempfile::tempdir_in(&options.work)?;
    let (db, file) = (folder.path().join("sets.db"), folder.path().join("tags.toml"));
    std::fs::write(&file, MIGRATION)?;
    create_objects(&db, extension)?;
    let call = |words: &[&str]| {
        let target = [&*file.to_string_lossy(), "--db", &db.to_string_lossy()].map(str::to_owned);
        tool::dotfill(options, &[words, &target.each_ref().map(String::as_str)].concat(), 0)
    };
    call(&["run", "--crsqlite", &extension.to_string_lossy()])?;
    call(&["advance", "--alone", "--to", "read-new-write-old"])?;
    let mut costs = Vec::new();
    for mode in MODES {
        call(&["advance", "--alone", "--to", mode])?;
        let rounds = (0..options.repeat).map(|_| time_round(&db, extension, mode));
        let rounds = rounds.collect::<Outcome<Vec<_>>>()?;
        for (at, (statement, _)) in STATEMENTS.into_iter().enumerate().take(rounds[0].len()) {
            let find_median = |value: fn([f64; 2]) -> f64| {
                median(rounds.iter().map(|round| value(round[at])).collect()).unwrap_or(f64::NAN)
            };
            let (rival_us, ratio) =
                (find_median(|[_, rival]| rival), find_median(|[ours, rival]| ours / rival));
            costs.push(Cost { mode, statement, rival_us, ratio });
        }
    }
    Ok(costs)
}

fn create_objects(db: &Path, extension: &Path) -> Outcome<()> {
    let conn = sqlite::connect(db, Some(extension))?;
    conn.pragma_update(None, "journal_mode", "WAL")?;
    conn.execute_batch(
        "CREATE TABLE projects (id INTEGER NOT NULL PRIMARY KEY, name TEXT, tags TEXT)",
    )?;
    conn.query_row("SELECT crsql_as_crr('projects')", [], |_| Ok(()))?;
    let insert = format!(
        "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT {OBJECTS})
         INSERT OR IGNORE INTO projects
         SELECT i, 'project ' || i, json_array('vip', 'team-' || (i % 1000), 'urgent-' || (i % 50)) FROM n"
    );
    conn.execute_batch(&format!("{insert}; DELETE FROM projects WHERE id % 20 = 0; {insert}"))?;
    sqlite::close(conn, Some(extension))
}

/// Returns the microseconds of each statement with dotfill and with the rival, on fresh copies of `db`.
fn time_round(db: &Path, extension: &Path, mode: &str) -> Outcome<Vec<[f64; 2]>> {
    sqlite::checkpoint(&sqlite::connect(db, None)?)?;
    let open_copy = |ending: &str| {
        let copy = sqlite::beside(db, ending);
        sqlite::remove(&copy)?;
        std::fs::copy(db, &copy)?;
        let conn = sqlite::connect(&copy, Some(extension))?;
        // Extending the WAL costs more than reusing it, so both begin with one of its full size.
        conn.execute_batch("CREATE TABLE filler AS SELECT zeroblob(5000000)")?;
        Outcome::Ok(conn)
    };
    let (ours, rival) = (open_copy("-ours")?, open_copy("-rival")?);
    let drops = "SELECT group_concat(format('DROP TRIGGER \"%w\"', name), ';') FROM sqlite_schema \
                 WHERE type = 'trigger' AND name GLOB '_dotfill*'";
    rival.execute_batch(&rival.query_row(drops, [], |row| row.get::<_, String>(0))?)?;
    rival.execute_batch(PLAIN_VIEW)?;
    let mut times = Vec::new();
    for (name, sql) in STATEMENTS.into_iter().filter(|it| it.1 != WRITE_LIST || mode == MODES[0]) {
        let ((our_us, rows), (rival_us, expected)) =
            (time_statement(&ours, sql)?, time_statement(&rival, sql)?);
        if rows != expected || rows == 0 {
            return fail(format!("{name}: {rows} rows with dotfill, and {expected} without"));
        }
        times.push([our_us, rival_us]);
    }
    sqlite::close(ours, Some(extension))?;
    sqlite::close(rival, Some(extension))?;
    Ok(times)
}

/// Returns the processor time of one call in its own transaction, and the rows that all calls read or wrote.
fn time_statement(conn: &Connection, sql: &str) -> Outcome<(f64, usize)> {
    let read_clock = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime));
    conn.query_row("PRAGMA wal_checkpoint(RESTART)", [], |_| Ok(()))?;
    let mut statement = conn.prepare(sql)?;
    let has_key = statement.parameter_count() == 1;
    let calls = if has_key { CALLS } else { 1 };
    let (began, mut rows) = (read_clock()?, 0);
    for call in 0..calls {
        // A prime scatters the calls over the table.
        let key = rusqlite::params_from_iter(has_key.then_some(call * 7919 % CALLS * 20));
        if statement.readonly() {
            let mut found = statement.query(key)?;
            while found.next()?.is_some() {
                rows += 1;
            }
        } else {
            rows += statement.execute(key)?;
        }
    }
    Ok((read_clock()?.saturating_sub(began).as_secs_f64() * 1e6 / f64::from(calls), rows))
}
