//! Random files on both sides of the conditions under which a table is not copied. An application with an older `SQLite`
//! writes after the commits, and some runs are interrupted. The model gets the same writes, and then the file in one go.
//! `DOTFILL_TEST_FILES=N` tries more seeds.

use std::sync::atomic::Ordering::Relaxed;

use dotfill::internal::engine::{self, Outcome, RunError};

use crate::older::Older;
use crate::random_files_end_as_in_one_go::{Dice, TABLES};
use crate::sql_file::{AfterCommit, SqlFile, assert_same, connect, contents, seed_count};

const CHECK: &str = "PRAGMA integrity_check(1)";
const INDEXES: [&str; 5] = [
    "",
    "CREATE UNIQUE INDEX i ON t (a);",
    "CREATE INDEX i ON t (b DESC, a);",
    "CREATE INDEX i ON t (a + 1) WHERE b > 5;",
    "CREATE INDEX i ON t (a); CREATE INDEX j ON t (b);",
];

/// Returns a table of [`TABLES`], and a schema in which it has 5,000 rows.
fn schema(dice: &mut Dice) -> (&'static str, String) {
    let table = dice.pick(&TABLES);
    let schema = format!(
        "CREATE TABLE t {}; {} CREATE TABLE p (id INTEGER PRIMARY KEY);
         WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 5000)
         INSERT INTO t (k, a, b) SELECT x * 7 % 5003, x, 1 + x % 100 FROM c; INSERT INTO p SELECT a FROM t WHERE a < 150; {}",
        table.replace('@', "INT"),
        dice.pick(&INDEXES),
        dice.pick(&["", "", "PRAGMA auto_vacuum = FULL; VACUUM;"])
    );
    (table, schema)
}

fn random_write(dice: &mut Dice) -> String {
    let (k, b, a) = (dice.below(5200), 1 + dice.below(100), 6000 + dice.below(1 << 30));
    match dice.below(60) {
        0 => {
            format!("UPDATE t SET b = {} WHERE k = {k}", dice.pick(&["NULL", "NULL", "999", "'x'"]))
        }
        1 => format!("UPDATE OR REPLACE t SET a = {b} WHERE k = {k}"),
        2..15 => format!("UPDATE OR REPLACE t SET k = {k} WHERE a = {b}"),
        15..30 => format!("REPLACE INTO t (k, a, b) VALUES ({k}, {a}, {b})"),
        30..50 => format!("UPDATE t SET b = {b} WHERE k = {k}"),
        _ => format!("DELETE FROM t WHERE k = {k}"),
    }
}

/// Runs `sql` beside `write`, and compares the result with the model. Returns `shortcut`, `copy`, or `failure` if
/// the file fails.
fn compare(seed: u64, schema: &str, sql: &str, write: fn(&mut Dice) -> String) -> String {
    let (mut dice, sql) = (Dice(!seed), format!("{sql} CREATE VIEW switched AS SELECT 1;"));
    let mut scene = SqlFile::new(schema, &sql);
    scene.options.sql.max_lock = crate::sql_file::max_lock();
    (scene.options.tuning.batch_rows_max, scene.options.sql.atomic) = (1500, true);
    let plain = scene.folder.path("plain.db");
    std::fs::copy(&scene.db, &plain).expect("a copy");
    let (mut application, model) = (Older::open(&scene.db), connect(&plain));
    let (cancel, last, mut commits) = (&scene.options.cancel, dice.below(40), 0);
    let db = &scene.db;
    let writes = AfterCommit(parking_lot::Mutex::new(move || {
        commits += 1;
        cancel.fetch_or(commits == last, Relaxed);
        let is_switched =
            application.ask("SELECT count(*) FROM sqlite_schema WHERE name = 'switched'") == "1";
        if is_switched && commits % 4 == 0 {
            let verdict = connect(db).query_row(CHECK, [], |row| row.get::<_, String>(0));
            assert_eq!(verdict.expect(CHECK), "ok", "seed {seed}");
        } else if !is_switched && commits < 50 {
            let write = write(&mut dice);
            application.ask(&format!("{write}; SELECT 1"));
            model.execute_batch(&write).expect(&write);
        }
    }));
    let ended = loop {
        let ended = engine::run(&scene.db, &scene.migration(), &scene.options, &writes);
        if !cancel.swap(false, Relaxed) {
            break ended;
        }
    };
    drop(writes);
    let ended = match ended {
        // A later write may have corrected the row.
        Err(RunError::Statement { .. }) => scene.try_run(),
        // One shape needs the lock, whose limit a busy machine exceeds.
        Err(RunError::Blocked { problem, .. }) if problem.contains("a descending key") => {
            scene.options.sql.max_lock = Some(std::time::Duration::from_mins(1));
            scene.try_run()
        }
        other => other,
    };
    let expected = connect(&plain).execute_batch(&format!("BEGIN; {sql} COMMIT"));
    let outcome = match (ended, expected) {
        (Ok(report), Ok(())) if report.outcome == Outcome::Complete => {
            scene.read("SELECT iif(state ->> '$.cutover.takes_shortcut', 'shortcut', 'copy') FROM _dotfill_scripts")
        }
        (Err(RunError::Statement { .. }), Err(_)) => {
            scene.rollback();
            "failure".to_owned()
        }
        other => panic!("seed {seed}: {schema}\n{sql}\n{other:?}"),
    };
    assert_same(&contents(&scene.db), &contents(&plain), &format!("seed {seed}: {schema}\n{sql}"));
    // SQLite 3.40 reports NULLs that are not there in some `WITHOUT ROWID` tables, also after the file in one go.
    assert_eq!(Older::open(db).ask(CHECK), Older::open(&plain).ask(CHECK), "seed {seed}");
    if outcome == "shortcut" && !sql.contains("DROP TABLE") {
        let proof = scene.read("SELECT state ->> '$.cutover.proof.outcome' FROM _dotfill_scripts");
        assert_eq!(proof, "passed", "seed {seed}: {schema}\n{sql}");
    }
    outcome
}

/// Checks some seeds, which must reach every outcome of [`compare`].
fn check_seeds(check: fn(u64) -> String) {
    let seeds = seed_count(24);
    let outcomes: Vec<String> = (0..seeds).map(check).collect();
    for outcome in ["shortcut", "copy", "failure"] {
        let count = outcomes.iter().filter(|one| *one == outcome).count();
        println!("{outcome}: {count}");
        assert!(count > 0, "{outcomes:?}");
    }
}

fn rebuild(seed: u64) -> String {
    let mut dice = Dice(seed);
    let (table, mut schema) = schema(&mut dice);
    let a = dice.pick(&[
        "a INT",
        "a NUMERIC NOT NULL",
        "a INT UNIQUE",
        "a BIGINT DEFAULT 4",
        "a INT",
        "a TEXT",
    ]);
    let b = dice.pick(&[
        "b INT NOT NULL",
        "b INT CHECK (b < 200)",
        "b INT REFERENCES p",
        "b INT DEFAULT 1",
    ]);
    let mut new = table.replace("a @", a).replace("b @", b).replace('@', "INT");
    let mut more = if table.contains(" z ") { ", z" } else { "" }.to_owned();
    let mut appended = dice
        .pick(&["", "", ", c TEXT", ", c INT NOT NULL DEFAULT 7", ", c REAL DEFAULT 2"])
        .to_owned();
    if dice.below(3) == 0 {
        schema += "ALTER TABLE t ADD late DEFAULT 1;";
        schema += dice.pick(&["UPDATE t SET late = 1", "UPDATE t SET late = 1 WHERE a <> 4321"]);
        appended.insert_str(0, dice.pick(&[", late DEFAULT 1", ", late DEFAULT 2", ", late"]));
        more += ", late";
    }
    new.insert_str(new.find(", PRIMARY").unwrap_or(new.len() - 1), &appended);
    let sql = format!(
        "CREATE TABLE n {new}; INSERT INTO n (k, a, b {more}) SELECT k, a, {} {more} FROM t; DROP TABLE t; ALTER TABLE n RENAME TO t; {}",
        dice.pick(&["b", "t.b", "coalesce(b, 1)"]),
        dice.pick(&INDEXES)
    );
    compare(seed, &schema, &sql, random_write)
}

#[test]
#[ignore = "slow"]
fn rebuilds_keep_their_records() {
    check_seeds(rebuild);
}

/// Moves a row into or out of the conditions and the groups of [`few_changes`].
fn write_near_changes(dice: &mut Dice) -> String {
    let (k, a, b) = (dice.below(5200), dice.below(30), dice.below(6));
    match dice.below(7) {
        0 => format!("UPDATE OR REPLACE t SET k = {k} WHERE a = {a}"),
        1 => format!("REPLACE INTO t (k, a, b) VALUES ({k}, {a}, {b})"),
        2 => format!("UPDATE OR REPLACE t SET a = nullif({a} % 9, 0) WHERE k = {k}"),
        3 => format!("UPDATE t SET b = {b} WHERE k = {k}"),
        4 => format!("UPDATE t SET b = 50 WHERE a = {a}"),
        5 => format!("UPDATE OR IGNORE t SET a = {k} WHERE a = {a} AND b > 5"),
        _ => format!("DELETE FROM t WHERE a = {a} AND b > {b}"),
    }
}

fn few_changes(seed: u64) -> String {
    let mut dice = Dice(seed);
    let (table, schema) = schema(&mut dice);
    let mut sql = String::new();
    for _ in 0..dice.below(3) {
        let head = dice.pick(&[
            "UPDATE t SET b = b + 1",
            "UPDATE t SET a = -k, b = 3",
            "DELETE FROM t",
            "UPDATE t SET b = abs(b << 63)",
        ]);
        let condition = dice.pick(&[
            "b = 2",
            "b = '3' OR a IS NULL",
            "t.a < 20",
            "b IN (0, 4)",
            "b < 12",
            "b > 9",
        ]);
        sql = format!("{sql} {head} WHERE {condition};");
    }
    if sql.is_empty() {
        let id = if table.contains("WITHOUT") { "k" } else { "rowid" };
        let (kept, group) = (dice.pick(&["min", "max"]), dice.pick(&["a", "a", "b, a", "b"]));
        let unique = dice.pick(&[group, group, group, "a"]);
        sql = format!(
            "DELETE FROM t WHERE {id} NOT IN (SELECT {kept}({id}) FROM t GROUP BY {group}); CREATE UNIQUE INDEX u ON t ({unique});"
        );
    }
    sql += dice.pick(&["", "ALTER TABLE t RENAME b TO c;", "CREATE INDEX n ON t (b, k);"]);
    compare(seed, &schema, &sql, write_near_changes)
}

#[test]
#[ignore = "slow"]
fn few_changes_run_in_the_switch() {
    check_seeds(few_changes);
}
