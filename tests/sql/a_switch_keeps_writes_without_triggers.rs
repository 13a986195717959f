//! A write that fires no trigger reaches the result of a cut-over, whenever it commits. A BLOB handle writes the same pages
//! as an `UPDATE` that keeps the size of its row.

use std::path::PathBuf;
use std::time::Duration;

use dotfill::internal::engine;
use parking_lot::Mutex;
use rusqlite::Connection;
use rusqlite::config::DbConfig;

use crate::sql_file::{AfterCommit, SqlFile, assert_same, connect, contents};

const DROP: &str = "UPDATE t SET n = n * 2; ALTER TABLE t DROP COLUMN old";
const SUMS: &str = "CREATE TABLE sums (kind INTEGER PRIMARY KEY, n);
    INSERT INTO sums SELECT kind, sum(n) FROM t GROUP BY kind; ALTER TABLE t DROP COLUMN old";
const BY_ROWID: &str = "(id INTEGER PRIMARY KEY, kind INT, n INT, body BLOB, old)";
const BY_TEXT: &str = "(id TEXT PRIMARY KEY, kind INT, n INT, body BLOB, old) WITHOUT ROWID";

/// Each is made with and without triggers in turn. Every tenth row has overflow pages, of which the second write changes
/// only the last.
const WRITES: [&str; 7] = [
    "UPDATE t SET n = n + 1000 WHERE id = ?1 % 300",
    "UPDATE t SET body = CAST(substr(body, 1, length(body) - 1) || char(65 + ?1 % 26) AS BLOB) WHERE id = 10",
    "INSERT INTO t VALUES (1000 + ?1, ?1 % 7, ?1, zeroblob(?1 % 3 * 2000), 0)",
    "UPDATE t SET kind = kind + 1 WHERE id = 7 * ?1 % 300",
    "DELETE FROM t WHERE id + 0 BETWEEN ?1 + 11 AND ?1 + 12",
    "UPDATE t SET n = -?1 WHERE id = 1000 + ?1 - 3",
    "UPDATE t SET id = 5000 + ?1 WHERE id = ?1 + 100",
];

fn scene(table: &str, sql: &str) -> SqlFile {
    let mut scene = SqlFile::new(
        &format!(
            "CREATE TABLE t {table}; CREATE TABLE other (data);
             WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 300)
             INSERT INTO t SELECT x, x % 5, x, zeroblob(iif(x % 10, 50, 9000)), 0 FROM c"
        ),
        sql,
    );
    scene.options.tuning.batch_rows_max = 100;
    scene.options.sql.max_lock = Some(Duration::ZERO);
    scene
}

fn connect_without_triggers(scene: &SqlFile) -> Connection {
    let conn = connect(&scene.db);
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).unwrap();
    conn
}

/// Writes after each of the job's commits, from the one that makes `begins` true until the switch.
fn switches_beside_writes(scene: &SqlFile, begins: &str, after_write: impl Fn(usize) + Send) {
    let (copy, sql) = (scene.folder.path("plain.db"), scene.migration().text);
    // Low thresholds build the helper index of a group online, and that build refuses such a writer.
    if crate::sql_file::has_low_thresholds() && sql.contains("GROUP BY") {
        return;
    }
    std::fs::copy(&scene.db, &copy).unwrap();
    let (writers, plain) = ([connect_without_triggers(scene), connect(&scene.db)], connect(&copy));
    let (mut count, mut has_begun) = (0, false);
    let written = &mut count;
    let monitor = AfterCommit(Mutex::new(move || {
        let has = |sql| writers[1].prepare(sql).and_then(|mut one| one.exists([])) == Ok(true);
        has_begun |= has(begins);
        if has_begun && has("SELECT 1 FROM pragma_table_info('t') WHERE name = 'old'") {
            for _ in 0..WRITES.len() {
                let write = WRITES[*written % WRITES.len()];
                for conn in [&writers[*written % 2], &plain] {
                    conn.execute(write, [*written]).expect(write);
                }
                *written += 1;
            }
            after_write(*written / WRITES.len());
        }
    }));
    engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).expect(&sql);
    drop(monitor);
    assert!(count > 0, "{sql}");
    connect(&copy).execute_batch(&sql).unwrap();
    assert_same(&contents(&scene.db), &contents(&copy), &sql);
}

const IS_PROVEN: &str =
    "SELECT 1 FROM _dotfill_scripts WHERE state ->> '$.cutover.proof.outcome' = 'passed'";

#[test]
fn writes_after_the_proof_catch_up() {
    for (table, sql) in [(BY_ROWID, DROP), (BY_ROWID, SUMS), (BY_TEXT, DROP), (BY_TEXT, SUMS)] {
        switches_beside_writes(&scene(table, sql), IS_PROVEN, |_| {});
    }
}

#[test]
fn writes_during_the_copy_and_the_proof_catch_up() {
    for table in [BY_ROWID, BY_TEXT] {
        switches_beside_writes(&scene(table, DROP), "SELECT 1", |_| {});
    }
}

#[test]
fn writes_catch_up_although_the_wal_must_restart() {
    for (table, sql) in [(BY_ROWID, DROP), (BY_TEXT, DROP), (BY_ROWID, SUMS)] {
        let mut scene = scene(table, sql);
        scene.options.tuning.wal_bytes_max = 4 << 20;
        switches_beside_writes(&scene, IS_PROVEN, |turn| {
            if turn == 1 {
                // The truncation waits until the job has given up its snapshot.
                scene.write(
                    "INSERT INTO other VALUES (zeroblob(1500000)); DELETE FROM other;
                     PRAGMA wal_checkpoint(TRUNCATE)",
                );
            }
        });
    }
}

#[test]
fn writes_after_prepare_catch_up() {
    let few = "UPDATE t SET n = 0 WHERE n > 298";
    for sql in [DROP, SUMS, few] {
        let mut scene = scene(BY_ROWID, sql);
        crate::a_file_cuts_over::prepare(&mut scene);
        let writes = "INSERT INTO t VALUES (400, 9, 400, '', 0); DELETE FROM t WHERE id = 7;
            UPDATE t SET kind = 4, n = 999 WHERE id = 11; PRAGMA wal_checkpoint(TRUNCATE)";
        connect_without_triggers(&scene).execute_batch(writes).unwrap();
        let copy = scene.folder.path("plain.db");
        std::fs::copy(&scene.db, &copy).unwrap();
        let plain = connect(&copy);
        let triggers = "SELECT group_concat('DROP TRIGGER ' || name, ';') FROM sqlite_schema WHERE type = 'trigger'";
        let drops: String = plain.query_row(triggers, [], |row| row.get(0)).unwrap();
        plain.execute_batch(&format!("{drops}; {sql}")).unwrap();
        scene.run();
        assert_same(&contents(&scene.db), &contents(&copy), &sql);
    }
}

/// Runs the file, and makes the `unseen` and the `ordinary` write of each pair after one of its commits, once the
/// condition `begins` holds. Returns a database that has had the same writes, and then the plain file.
fn run_with_pairs(scene: &SqlFile, begins: &str, pairs: &[[&str; 2]], pause: &str) -> PathBuf {
    let (copy, sql) = (scene.folder.path("plain.db"), scene.migration().text);
    std::fs::copy(&scene.db, &copy).unwrap();
    let (writers, plain) = ([connect_without_triggers(scene), connect(&scene.db)], connect(&copy));
    let mut pairs = pairs.iter();
    let left = &mut pairs;
    let monitor = AfterCommit(Mutex::new(move || {
        if writers[1].prepare(begins).and_then(|mut one| one.exists([])) == Ok(true)
            && let Some(pair) = left.next()
        {
            for (conn, write) in writers.iter().zip(pair) {
                conn.execute_batch(write).and_then(|()| plain.execute_batch(write)).expect(write);
            }
            writers[1].execute_batch(pause).unwrap();
        }
    }));
    engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).expect(&sql);
    drop(monitor);
    assert_eq!(pairs.len(), 0, "{sql}");
    connect(&copy).execute_batch(&sql).unwrap();
    copy
}

#[test]
#[ignore = "slow"]
fn an_ordinary_write_to_the_same_row_hides_no_other() {
    // The truncation waits until the watch has replaced its snapshot by digests.
    let restart = "INSERT INTO other VALUES (zeroblob(1500000)); DELETE FROM other; PRAGMA wal_checkpoint(TRUNCATE)";
    let exists = "UPDATE t SET n = -n WHERE EXISTS (SELECT 1 FROM u WHERE u.owner = t.id)";
    let sums = "CREATE TABLE sums (owner INTEGER PRIMARY KEY, n); INSERT INTO sums SELECT owner, sum(n) FROM u GROUP BY 1";
    let seen = "UPDATE u SET seen = 1 WHERE id = 7";
    let cases: [(&str, &[[&str; 2]]); 4] = [
        (sums, &[["UPDATE u SET n = 1000 WHERE id = 7", seen]]),
        (sums, &[["UPDATE u SET owner = 500 WHERE id = 7", "UPDATE u SET n = 3 WHERE id = 7"]]),
        (exists, &[["INSERT INTO u VALUES (0, 250, 0, 0)", "UPDATE u SET n = 1 WHERE id = 0"]]),
        (
            sums,
            &[
                ["", "UPDATE u SET owner = 501 WHERE id = 7"],
                ["UPDATE u SET owner = 502 WHERE id = 7", "UPDATE u SET owner = 503 WHERE id = 7"],
            ],
        ),
    ];
    for ((sql, pairs), pause) in cases.into_iter().flat_map(|case| [(case, ""), (case, restart)]) {
        let mut scene = scene(BY_ROWID, sql);
        (scene.options.tuning.wal_bytes_max, scene.options.tuning.batch_rows_max) = (4 << 20, 2000);
        scene.write(
            "CREATE TABLE u (id INTEGER PRIMARY KEY, owner INT, n INT, seen INT); CREATE INDEX by_owner ON u (owner);
             INSERT INTO u SELECT NULL, t.id % 200, o.id, 0 FROM t, t AS o WHERE o.id <= 17",
        );
        let plain = run_with_pairs(&scene, IS_PROVEN, pairs, pause);
        assert_same(&contents(&scene.db), &contents(&plain), &format!("{pairs:?} {pause}"));
    }
}

#[test]
fn a_write_reaches_a_value_that_the_proof_cannot_compare() {
    // Chance decides only the last digit.
    let own = "UPDATE t SET n = old * 10 + abs(random() % 10); ALTER TABLE t DROP COLUMN old";
    let looked_up = "UPDATE t SET n = (SELECT data FROM other WHERE rowid = t.kind + 1) * 10 + abs(random() % 10)";
    let is_copied = "SELECT 1 FROM _dotfill_cut_1_copy0 WHERE id = 150";
    let tens = "SELECT group_concat(n / 10) FROM t";
    for (sql, write) in [
        (own, "UPDATE t SET old = 77 WHERE id = 7"),
        (looked_up, "UPDATE other SET data = 77 WHERE rowid = 2"),
    ] {
        let create = || {
            let scene = scene(BY_ROWID, sql);
            scene.write("INSERT INTO other SELECT id FROM t WHERE id <= 5");
            scene
        };
        let scene = create();
        let plain = run_with_pairs(&scene, is_copied, &[[write, ""]], "");
        let wanted: String = connect(&plain).query_row(tens, [], |row| row.get(0)).unwrap();
        assert_eq!(scene.read(tens), wanted, "{sql}");

        let mut scene = create();
        crate::a_file_cuts_over::prepare(&mut scene);
        connect_without_triggers(&scene).execute_batch(write).unwrap();
        scene.run();
        assert_eq!(scene.read(tens), wanted, "between two runs: {sql}");
    }
}

/// Runs the file, and compares `query` with the plain file. Once `begins` holds, the application makes its `ordinary` write.
/// The `unseen` write follows so many commits later, and is undone after the first commit at which `ends` holds.
fn assert_forgets_value(
    scene: &SqlFile,
    [begins, ends]: [&str; 2],
    (ordinary, delay): (&str, u32),
    [unseen, undo]: [&str; 2],
    query: &str,
) {
    let (copy, sql) = (scene.folder.path("plain.db"), scene.migration().text);
    std::fs::copy(&scene.db, &copy).unwrap();
    let writers = [connect_without_triggers(scene), connect(&scene.db)];
    let (mut commits, mut is_undone) = (0, false);
    let undone = &mut is_undone;
    let monitor = AfterCommit(Mutex::new(move || {
        let has = |sql| writers[1].prepare(sql).and_then(|mut one| one.exists([])) == Ok(true);
        if *undone || commits == 0 && !has(begins) {
            return;
        }
        if commits == 0 {
            writers[1].execute_batch(ordinary).unwrap();
        }
        if commits == delay {
            writers[0].execute_batch(unseen).unwrap();
        } else if commits > delay && has(ends) {
            writers[0].execute_batch(undo).unwrap();
            *undone = true;
        }
        commits += 1;
    }));
    engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).expect(&sql);
    drop(monitor);
    assert!(is_undone, "no row was computed with {unseen}");
    let plain = connect(&copy);
    plain.execute_batch(&format!("{ordinary}; {sql}")).unwrap();
    let wanted: String = plain.query_row(query, [], |row| row.get(0)).unwrap();
    assert!(scene.read(query) == wanted, "{unseen} after {delay} commits");
}

#[test]
fn no_row_keeps_the_result_of_a_value_that_has_come_and_gone() {
    let sql = "UPDATE t SET n = n * coalesce((SELECT rate FROM rates WHERE id = t.kind), -1)";
    let ends = "SELECT 1 FROM _dotfill_cut_1_copy0 WHERE n < 0";
    let changed =
        ["UPDATE rates SET rate = -5 WHERE id = 9", "UPDATE rates SET rate = 2 WHERE id = 9"];
    let absent = ["DELETE FROM rates WHERE id = 9", "INSERT INTO rates VALUES (9, 2)"];
    // After a delay, the write comes between two slices of one round.
    for (writes, delay) in [(changed, 0), (changed, 1), (absent, 0), (absent, 1)] {
        let mut scene = scene(BY_ROWID, sql);
        scene.options.tuning.batch_rows_max = 2000;
        scene.write(
            "CREATE TABLE rates (id INTEGER PRIMARY KEY, rate INT); INSERT INTO rates SELECT id - 1, 2 FROM t;
             INSERT INTO t SELECT NULL, 1, o.id, '', 0 FROM t, t AS o WHERE o.id <= 13;
             UPDATE t SET kind = 9 WHERE id = 3000; CREATE INDEX by_kind ON t (kind)",
        );
        let ordinary = ("UPDATE t SET n = n + 1 WHERE id > 300", delay);
        assert_forgets_value(
            &scene,
            [IS_PROVEN, ends],
            ordinary,
            writes,
            "SELECT group_concat(n) FROM t",
        );
    }
}

#[test]
fn no_random_value_keeps_a_value_that_has_come_and_gone() {
    let sql = "UPDATE t SET n = old * 10 + abs(random() % 10); ALTER TABLE t DROP COLUMN old";
    let moments = [
        "SELECT 1 FROM _dotfill_cut_1_digests WHERE piece = x''",
        "SELECT 1 FROM _dotfill_cut_1_copy0 WHERE n > 10",
    ];
    let writes = ["UPDATE t SET old = 77 WHERE id = 7", "UPDATE t SET old = 0 WHERE id = 7"];
    let tens = "SELECT group_concat(n / 10) FROM t";
    assert_forgets_value(&scene(BY_ROWID, sql), moments, ("", 0), writes, tens);
}

#[test]
fn a_check_of_all_rows_sees_the_last_write() {
    let sql =
        "CREATE TEMP TABLE checked (n CHECK (n >= 0)); INSERT INTO checked SELECT sum(old) FROM t;
               ALTER TABLE t DROP COLUMN old";
    let scene = scene(BY_ROWID, sql);
    let conn = connect(&scene.db);
    let monitor = AfterCommit(Mutex::new(move || {
        let is_late = conn.prepare(IS_PROVEN).and_then(|mut one| one.exists([])) == Ok(true);
        let insert = "INSERT INTO t (old) VALUES (?1)";
        conn.execute(insert, [if is_late { -1 } else { 0 }]).expect("the column stays");
    }));
    let error = engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).unwrap_err();
    let says = |word| error.to_string().contains(word);
    assert!(says("CHECK constraint failed") || says("--max-lock"), "{error}");
    scene.write("UPDATE t SET old = 0");
    scene.run();
}
