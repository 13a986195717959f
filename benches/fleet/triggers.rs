//! What dotfill's triggers add to an application's write on cr-sqlite, as a ratio of processor
//! time.
//!
//! The `sqlite3` shell runs single-row statements on copies of one database: one that has only
//! cr-sqlite's triggers, one with an open migration, and one with a closed one. They run in one
//! transaction, so no commit dilutes the difference, and within one statement, so that none is
//! compiled again. The copies take turns, and a figure is the median of the rounds' ratios.

use std::path::Path;
use std::process::Command;

use super::{dotfill, execute, extension};

const ROWS: u32 = 20_000;
const ROUNDS: usize = 7;

const FILE: &str = "ALTER TABLE t ADD COLUMN owner TEXT; UPDATE t SET owner = 'o-' || app;";
const ADD: &str = "SELECT crsql_begin_alter('t'); ALTER TABLE t ADD COLUMN owner TEXT;
    SELECT crsql_commit_alter('t'); SELECT crsql_internal_sync_bit(1); UPDATE t SET owner = 'o-' || app";

/// Each write's name, and its statement for the row `NEW.i`.
const WRITES: [(&str, &str); 6] = [
    ("insert without the column", "INSERT INTO t (id, app, note) VALUES (NEW.i + 1e6, 'a', 'n')"),
    ("insert with a value", "INSERT INTO t VALUES (NEW.i + 1e6, 'a', 'n', 'ann')"),
    ("update of the column", "UPDATE t SET owner = 'ann' WHERE id = NEW.i"),
    ("update of a source", "UPDATE t SET app = 'b' WHERE id = NEW.i"),
    ("update of another column", "UPDATE t SET note = 'm' WHERE id = NEW.i"),
    ("change of the key", "UPDATE t SET id = id + 1e6 WHERE id = NEW.i"),
];

/// The processor seconds that `write` takes for every row. It is rolled back.
fn seconds(db: &Path, write: &str) -> f64 {
    let script = db.with_extension("sql");
    let text = format!(
        ".load '{}' sqlite3_crsqlite_init
PRAGMA cache_size = -200000;
CREATE TEMP VIEW each (i) AS SELECT 0;
CREATE TEMP TRIGGER write INSTEAD OF INSERT ON each BEGIN {write}; END;
BEGIN;
.timer on
INSERT INTO each SELECT value FROM generate_series(1, {ROWS});
.timer off
ROLLBACK;
SELECT crsql_finalize();
",
        extension()
    );
    std::fs::write(&script, text).expect("a script");

    let input = std::fs::File::open(&script).expect("the script");
    let done = Command::new("sqlite3").arg("-bail").arg(db).stdin(input).output().expect("sqlite3");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    // Run Time: real 0.1 user 0.1 sys 0.0
    let printed = String::from_utf8_lossy(&done.stdout);
    let (_, times) = printed.split_once(" user ").expect("the shell's timer");
    times.split_whitespace().filter_map(|word| word.parse::<f64>().ok()).take(2).sum()
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

pub fn measure() {
    let folders = [(); 3].map(|()| tempfile::tempdir().expect("a temporary folder"));
    for (folder, flags) in folders.iter().zip([None, Some(""), Some(" --close")]) {
        let folder = folder.path();
        let schema = format!(
            "CREATE TABLE t (id INTEGER NOT NULL PRIMARY KEY, app TEXT, note TEXT);
             SELECT crsql_as_crr('t');
             INSERT INTO t SELECT value, 'app' || value, 'note' FROM generate_series(1, {ROWS})"
        );
        execute(folder, &format!("PRAGMA journal_mode = WAL; {schema}"));
        std::fs::write(folder.join("m.sql"), FILE).expect("a migration file");
        match flags {
            None => execute(folder, ADD),
            Some(flags) => {
                let mut run = dotfill(folder, &format!("run m.sql --derive{flags}"));
                assert!(run.status().expect("dotfill").success());
            }
        }
    }

    println!("| write | cr-sqlite alone, us | open | closed |\n|---|--:|--:|--:|");
    for (name, write) in WRITES {
        let round = |_| folders.each_ref().map(|one| seconds(&one.path().join("node.db"), write));
        let rounds: Vec<[f64; 3]> = (0..ROUNDS).map(round).collect();
        let ratio = |at: usize| median(rounds.iter().map(|round| round[at] / round[0]).collect());
        let alone = median(rounds.iter().map(|round| round[0]).collect()) * 1e6 / f64::from(ROWS);
        println!("| {name} | {alone:.1} | {:.2}x | {:.2}x |", ratio(1), ratio(2));
    }
}
