//! The promises of a cut-over, one by one.

use std::process::{Command, Stdio};
use std::time::Duration;

use dotfill::internal::engine::{self, Outcome, RunError};
use dotfill::internal::status::StatusReader;

use crate::sql_file::{AfterCommit, HUNDRED, SqlFile, connect, contents};

const CHILDREN: &str = "CREATE TABLE child (t INT); CREATE INDEX child_t ON child (t); INSERT INTO child SELECT id FROM t;";
const CONVERT: &str =
    "ALTER TABLE t ADD COLUMN cents; UPDATE t SET cents = n * 100; ALTER TABLE t DROP COLUMN n";
const OURS: &str = "SELECT count(*) FROM sqlite_schema WHERE name GLOB '_dotfill_cut*'";

fn way(scene: &SqlFile) -> String {
    scene.run().script.and_then(|script| script.way).expect("a way")
}

pub fn prepare(scene: &mut SqlFile) {
    scene.options.sql.prepare = true;
    let report = scene.try_run().expect("a run");
    assert!(
        report.outcome == Outcome::Interrupted
            && report.script.is_some_and(|script| script.prepared)
    );
    scene.options.sql.prepare = false;
}

#[test]
fn only_what_is_known_to_be_safe_runs_in_place() {
    for (sql, wanted) in [
        (
            "ALTER TABLE t ADD x; UPDATE t SET x = n; CREATE INDEX i ON t (x); DROP TABLE IF EXISTS none",
            "in place",
        ),
        (
            "CREATE TABLE u (n); CREATE UNIQUE INDEX i ON u (n); INSERT INTO u SELECT n FROM t",
            "cut-over",
        ),
        ("CREATE TABLE u (n); CREATE INDEX i ON t (n)", "in place"),
        ("DELETE FROM t WHERE n > 20", "in place"),
        ("UPDATE t SET n = n * 100", "cut-over"),
        ("UPDATE t SET note = 'b' WHERE note IS NULL", "cut-over"),
        ("ALTER TABLE t ADD x; UPDATE t SET x = n, note = 'b'", "cut-over"),
        (
            "ALTER TABLE t ADD x; UPDATE t SET x = (SELECT n FROM t AS o WHERE o.id = t.n)",
            "cut-over",
        ),
        ("CREATE UNIQUE INDEX i ON t (n)", "cut-over"),
        ("UPDATE t SET n = 0; CREATE TRIGGER x AFTER DELETE ON t BEGIN SELECT 1; END", "cut-over"),
        ("ALTER TABLE t RENAME note TO remark", "cut-over"),
        ("ALTER TABLE t ADD x DEFAULT 1 CHECK (x > 0)", "cut-over"),
        (
            "CREATE VIRTUAL TABLE r USING rtree(id, a, b); INSERT INTO r SELECT id, n, n FROM t; DROP TABLE t",
            "locked",
        ),
    ] {
        let scene = SqlFile::new(HUNDRED, sql);
        let plain = scene.in_one_go();
        assert_eq!((way(&scene).as_str(), Some(contents(&scene.db))), (wanted, plain), "{sql}");
    }
}

#[test]
fn a_prepared_file_shows_nothing_and_then_converts_later_writes() {
    let mut scene = SqlFile::new(HUNDRED, CONVERT);
    prepare(&mut scene);
    assert_eq!(scene.read("SELECT name FROM pragma_table_info('t')"), "id,n,note");
    scene.write("UPDATE t SET n = 7 WHERE id = 10; INSERT INTO t VALUES (5, 8, 'new')");
    let status = StatusReader::open(&scene.db)
        .and_then(|reader| reader.way("m"))
        .expect("a status")
        .expect("a way");
    assert_eq!((status.stage, status.writes_behind), (Some("prepared"), 2));
    assert!(status.disk_bytes > Some(0) && status.switch_seconds.is_some(), "{status:?}");
    scene.run();
    assert_eq!(scene.read("SELECT cents FROM t WHERE id <= 20"), "800,700,200");
    assert_eq!(scene.read(OURS), "0");
}

#[test]
fn a_run_takes_over_from_one_that_prepares_and_follows() {
    let scene = SqlFile::new(HUNDRED, CONVERT);
    let mut follower = Command::new(env!("CARGO_BIN_EXE_dotfill"));
    follower.arg("run").arg(&scene.file).arg("--db").arg(&scene.db).args([
        "--prepare",
        "--follow",
        "-q",
    ]);
    let mut follower = follower.stdout(Stdio::null()).spawn().expect("dotfill");
    let is_prepared = || {
        StatusReader::open(&scene.db)
            .and_then(|reader| reader.way("m"))
            .is_ok_and(|way| way.is_some_and(|way| way.prepared))
    };
    while !is_prepared() {
        assert_eq!(follower.try_wait().expect("a process"), None);
        std::thread::sleep(Duration::from_millis(10));
    }
    scene.write("UPDATE t SET n = 7 WHERE id = 10");
    scene.run();
    assert_eq!(follower.wait().expect("a process").code(), Some(4));
    assert_eq!(scene.read("SELECT cents FROM t WHERE id = 10"), "700");
}

#[test]
fn a_rollback_before_the_switch_leaves_no_trace() {
    let search = "CREATE VIRTUAL TABLE f USING fts5(note); INSERT INTO f (rowid, note) SELECT id, note FROM t; DROP TABLE child";
    for sql in [CONVERT, search, "CREATE UNIQUE INDEX i ON t (n)"] {
        let mut scene = SqlFile::new(&format!("{HUNDRED} {CHILDREN}"), sql);
        let before = contents(&scene.db);
        prepare(&mut scene);
        scene.rollback();
        assert_eq!((contents(&scene.db), scene.read(OURS).as_str()), (before, "0"), "{sql}");
    }
}

#[test]
fn a_rollback_after_the_switch_keeps_later_writes() {
    let sql = "UPDATE t SET n = n * 100; DELETE FROM t WHERE id > 980; CREATE UNIQUE INDEX i ON t (n);
               CREATE TRIGGER x BEFORE UPDATE OF n ON t WHEN NEW.n < 100 BEGIN SELECT RAISE(ABORT, 'cents'); END";
    let scene = SqlFile::reversible(HUNDRED, sql);
    assert!(scene.run().script.is_some_and(|script| script.can_roll_back));
    scene.write("UPDATE t SET note = 'b' WHERE id = 30; DELETE FROM t WHERE id = 40");
    scene.rollback();
    assert_eq!(
        scene.read("SELECT n || note FROM t WHERE id NOT BETWEEN 50 AND 980"),
        "1a,2a,3b,99a,100a"
    );
    assert_eq!(scene.read("SELECT count(*) FROM sqlite_schema WHERE tbl_name = 't'"), "1");
    assert_eq!(scene.read(OURS), "0");
}

#[test]
fn closing_frees_the_former_rows() {
    let mut scene = SqlFile::reversible(HUNDRED, "UPDATE t SET n = n * 100");
    scene.run();
    assert_ne!(scene.read(OURS), "0");
    (scene.options.sql.reversible, scene.options.close) = (false, true);
    scene.run();
    assert_eq!(
        (scene.read(OURS).as_str(), scene.read("SELECT max(n) FROM t").as_str()),
        ("0", "10000")
    );
}

#[test]
fn a_row_is_skipped_unless_its_values_would_go() {
    let rows = format!("{HUNDRED} UPDATE t SET note = iif(id = 500, '{{', '[1]')");
    let mut scene =
        SqlFile::new(&rows, "UPDATE t SET n = note ->> 0; ALTER TABLE t DROP COLUMN note");
    scene.fails(&["m.sql:1", "row (500)", "malformed JSON"]);
    scene.options.sql.skip_errors = true;
    assert!(matches!(scene.fails(&["row (500)", "not skipped"]), RunError::Blocked { .. }));
    scene.edit("UPDATE t SET n = note ->> 0; ALTER TABLE t RENAME note TO list");
    assert_eq!(scene.run().rows_skipped, 1);
    assert_eq!(scene.read("SELECT id FROM t WHERE n <> 1"), "500");
}

#[test]
fn a_failure_of_a_result_that_is_computed_whole_names_its_row() {
    let rows = format!("{HUNDRED} UPDATE t SET note = iif(id = 730, '{{', json_array(n))");
    let sql = "CREATE TABLE e (t, value); INSERT INTO e SELECT t.id, value FROM t, json_each(note); DROP TABLE t";
    SqlFile::new(&rows, sql).fails(&["row (730)", "malformed JSON"]);
    let twice = format!("{HUNDRED} UPDATE t SET n = 3 WHERE id = 880");
    let sql = "CREATE TABLE e (n INTEGER PRIMARY KEY); INSERT INTO e SELECT n FROM t; DROP TABLE t";
    SqlFile::new(&twice, sql).fails(&["row (880)", "UNIQUE"]);
}

#[test]
fn a_statement_whose_rows_nothing_needs_can_still_fail() {
    let sql = "CREATE TEMP TABLE guard (ok CHECK (ok)); INSERT INTO guard SELECT n < 100 FROM t; DROP TABLE t";
    let scene = SqlFile::new(HUNDRED, sql);
    scene.fails(&["CHECK constraint failed"]);
    assert_eq!(scene.read("SELECT count(*) FROM t"), "100");
}

#[test]
fn a_random_value_is_the_same_wherever_it_is_copied() {
    let sql = "ALTER TABLE t ADD uuid; UPDATE t SET uuid = hex(randomblob(8)); ALTER TABLE child ADD uuid;
               UPDATE child SET uuid = (SELECT uuid FROM t WHERE id = child.t); DROP INDEX child_t";
    let mut scene = SqlFile::new(&format!("{HUNDRED} {CHILDREN}"), sql);
    prepare(&mut scene);
    scene.write("INSERT INTO child VALUES (10)");
    scene.run();
    assert_eq!(
        scene.read("SELECT count(*) FROM child JOIN t ON id = t AND t.uuid = child.uuid"),
        "101"
    );
}

#[test]
fn a_search_index_that_exists_is_rebuilt_beside_its_triggers() {
    let index = "CREATE VIRTUAL TABLE f USING fts5(note, content = t, content_rowid = id);
                 CREATE TRIGGER f_in AFTER INSERT ON t BEGIN INSERT INTO f (rowid, note) VALUES (NEW.id, NEW.note); END";
    let mut scene =
        SqlFile::new(&format!("{HUNDRED} {index}"), "INSERT INTO f (f) VALUES ('rebuild')");
    prepare(&mut scene);
    scene.write("INSERT INTO t VALUES (5, 0, 'walrus')");
    assert_eq!(scene.read("SELECT count(*) FROM f('a')"), "0");
    assert_eq!(way(&scene), "cut-over");
    scene.write("INSERT INTO f (f, rank) VALUES ('integrity-check', 1)");
    assert_eq!(scene.read("SELECT count(*) FROM f('a OR walrus')"), "101");
    assert_eq!(scene.read(OURS), "0");
}

#[test]
fn a_search_index_or_its_content_is_renamed() {
    let index = "CREATE VIRTUAL TABLE f USING fts5(note, content = t, content_rowid = id)";
    let fill = "CREATE VIRTUAL TABLE new USING fts5(note); INSERT INTO new (rowid, note) SELECT id, note FROM t;
                INSERT INTO new (rowid, note) VALUES (1, 'other')";
    for (sql, name) in [
        ("ALTER TABLE f RENAME TO s; INSERT INTO s (s) VALUES ('rebuild')", "s"),
        (
            "ALTER TABLE f RENAME TO g; INSERT INTO g (g) VALUES ('rebuild'); ALTER TABLE g RENAME TO s",
            "s",
        ),
        ("INSERT INTO f (f) VALUES ('rebuild'); ALTER TABLE t RENAME TO u", "f"),
        (&format!("{fill}; DROP TABLE f; ALTER TABLE new RENAME TO f"), "f"),
    ] {
        let mut scene = SqlFile::new(&format!("{HUNDRED} {index}"), sql);
        prepare(&mut scene);
        scene.write("INSERT INTO t VALUES (5, 0, 'walrus')");
        assert_eq!(way(&scene), "cut-over", "{sql}");
        assert_eq!(
            scene.read(&format!("SELECT count(*) FROM {name}('a OR walrus')")),
            "101",
            "{sql}"
        );
        assert_eq!(scene.read(OURS), "0", "{sql}");
    }
}

/// 3,000 rows, so that computing all of them again is too much for the last round.
const LARGE: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, n INT, parent INT REFERENCES t);
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 3000) INSERT INTO t SELECT x, x / 2, nullif(x / 9, 0) FROM c";

/// Runs a file while the application changes a row after every commit.
fn run_beside_a_steady_writer(sql: &str) -> (SqlFile, Result<engine::RunReport, RunError>) {
    let mut scene = SqlFile::new(LARGE, sql);
    (scene.options.tuning.batch_rows_max, scene.options.sql.max_lock) =
        (2000, Some(Duration::ZERO));
    let conn = connect(&scene.db);
    let writes = AfterCommit(parking_lot::Mutex::new(move || {
        drop(conn.execute("UPDATE t SET n = n + 1 WHERE id = 1", []));
    }));
    let ran = engine::run(&scene.db, &scene.migration(), &scene.options, &writes);
    (scene, ran)
}

#[test]
#[ignore = "slow"]
fn groups_and_references_catch_up_row_by_row_without_an_index() {
    for sql in [
        "DELETE FROM t WHERE id > 400 AND id NOT IN (SELECT min(id) FROM t GROUP BY n); ALTER TABLE t RENAME n TO m",
        "CREATE TABLE sums AS SELECT n, count(*) AS count FROM t GROUP BY n; ALTER TABLE t RENAME n TO m",
        "CREATE TABLE u (id INTEGER PRIMARY KEY, m, parent INT REFERENCES u); INSERT INTO u SELECT * FROM t; DROP TABLE t",
    ] {
        let (scene, ran) = run_beside_a_steady_writer(sql);
        assert_eq!(ran.expect(sql).outcome, Outcome::Complete);
        assert!(contents(&scene.db).keys().all(|name| !name.contains("_dotfill")));
        assert_eq!(
            scene.read("SELECT count(*) FROM sqlite_schema WHERE name GLOB '_dotfill_cut*helper*'"),
            "0"
        );
    }
}

#[test]
fn a_file_that_cannot_catch_up_changes_nothing_and_names_the_lock_that_would_do() {
    let (mut scene, ran) = run_beside_a_steady_writer(
        "CREATE TABLE ranks AS SELECT rank() OVER (ORDER BY n) AS r FROM t; DROP TABLE t",
    );
    let error = ran.expect_err("no end");
    assert!(
        matches!(error, RunError::Blocked { .. }) && error.to_string().contains("--max-lock"),
        "{error}"
    );
    assert_eq!(
        (scene.read("SELECT count(*) FROM t").as_str(), scene.read(OURS).as_str()),
        ("3000", "0")
    );
    scene.options.sql.max_lock = None;
    scene.run();
    assert_eq!(scene.read("SELECT count(*) FROM ranks"), "3000");
}

#[test]
fn many_updates_of_one_column_are_planned_in_little_time_and_memory() {
    let sql = "UPDATE t SET n = n + n - n + 1 WHERE id > 50;".repeat(40);
    let mut scene = SqlFile::new(HUNDRED, &sql);
    let before: i64 = scene.read("SELECT sum(n) FROM t").parse().expect("a number");
    scene.options.sql.atomic = true;
    scene.run();
    assert_eq!(scene.read("SELECT sum(n) FROM t"), (before + 95 * 40).to_string());
}

const FAMILY: &str = "CREATE TABLE u (id INTEGER PRIMARY KEY, n INT);
    CREATE TABLE p (id INTEGER PRIMARY KEY, uid INT REFERENCES u, tags);
    CREATE TABLE c (id INTEGER PRIMARY KEY, pid INT REFERENCES p);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 600) INSERT INTO u SELECT i, 0 FROM n;
    INSERT INTO p SELECT id, id, 0 FROM u; INSERT INTO c VALUES (1, 1);
    CREATE VIEW v AS SELECT * FROM u;
    CREATE TRIGGER v_update INSTEAD OF UPDATE ON v BEGIN UPDATE u SET n = new.n WHERE id = old.id; END;";

fn atomic(sql: &str) -> SqlFile {
    let mut scene = SqlFile::new(FAMILY, sql);
    scene.options.sql.atomic = true;
    scene
}

#[test]
fn no_row_of_a_slice_cancels_the_violation_of_another() {
    for sql in [
        "UPDATE p SET uid = uid - 1 WHERE id < 3",
        "DELETE FROM p WHERE id < 9",
        "CREATE TABLE k (id INTEGER PRIMARY KEY, uid INT REFERENCES u); INSERT INTO k SELECT id, id FROM u;
         INSERT OR REPLACE INTO k SELECT id, iif(id = 1, 0, id + 300) FROM u WHERE id < 9",
    ] {
        let scene = atomic(sql);
        let error = scene.try_run().expect_err(sql).to_string();
        assert!(error.contains("FOREIGN KEY"), "{sql}: {error}");
        assert_eq!(scene.read("SELECT count(*) FROM pragma_foreign_key_check"), "0");
    }
}

#[test]
fn a_row_that_fails_in_the_verification_is_named() {
    let mut scene = atomic(
        "UPDATE p SET uid = (SELECT uid FROM p AS q WHERE q.id = p.id) + tags; DELETE FROM u WHERE n",
    );
    scene.options.tuning.batch_rows_max = 100;
    let conn = connect(&scene.db);
    // The row changes once it is copied.
    let writes = AfterCommit(parking_lot::Mutex::new(move || {
        let copies = "SELECT name FROM sqlite_schema WHERE name GLOB '_dotfill_cut_*copy0'";
        if let Ok(copy) = conn.query_row(copies, [], |row| row.get::<_, String>(0)) {
            let sql = format!(
                "UPDATE p SET tags = 999 WHERE id = 7 AND (SELECT count(*) FROM {copy}) > 300"
            );
            conn.execute(&sql, []).expect("a write");
        }
    }));
    let error =
        engine::run(&scene.db, &scene.migration(), &scene.options, &writes).expect_err("a failure");
    assert!(error.to_string().contains("row (7): FOREIGN KEY"), "{error}");
}

#[test]
#[ignore = "slow"]
fn a_later_statement_repairs_the_orphans_of_a_deferred_key() {
    for (change, repair) in [
        ("UPDATE u SET id = id + 1000", "UPDATE p SET uid = uid + 1000"),
        ("DELETE FROM u WHERE id % 2 = 0", "UPDATE p SET uid = uid - 1 + uid % 2"),
        ("DELETE FROM u WHERE id > 5", "UPDATE p SET uid = nullif(uid, max(uid, 6))"),
    ] {
        let file = |rows: &str| {
            format!("BEGIN; PRAGMA defer_foreign_keys = ON; {change}; {repair} {rows}; COMMIT")
        };
        let scene = atomic(&file(""));
        let plain = scene.in_one_go();
        scene.run();
        assert_eq!(Some(contents(&scene.db)), plain, "{change}");
        atomic(&file("WHERE id <> 400")).fails(&["FOREIGN KEY"]);
    }
}

#[test]
#[ignore = "slow"]
fn statements_that_slices_cannot_follow_still_run() {
    let chain = "UPDATE u SET n = (SELECT count(*) FROM p WHERE uid = u.id) + n;
                 UPDATE p SET tags = (SELECT n FROM u WHERE id = uid) % 7;";
    for (sql, sum) in [("UPDATE v SET n = 1".to_owned(), "600"), (chain.repeat(16), "9600")] {
        let scene = atomic(&sql);
        scene.run();
        assert_eq!(scene.read("SELECT sum(n) FROM u"), sum);
    }
}

#[test]
#[ignore = "slow"]
fn these_kinds_of_statement_catch_up_row_by_row() {
    for sql in [
        "UPDATE v SET n = id WHERE id % 2",
        "UPDATE u SET n = (SELECT group_concat(id) FROM (SELECT id FROM p WHERE uid = u.id ORDER BY id))",
        "DELETE FROM p WHERE (uid, id) NOT IN (SELECT uid, min(id) FROM p GROUP BY uid)",
        "UPDATE p SET uid = coalesce((SELECT min(b.id) FROM u AS a JOIN u AS b USING (n) WHERE a.id = uid), uid) WHERE tags;
         DELETE FROM u WHERE n > 0 AND id NOT IN (SELECT min(id) FROM u GROUP BY n)",
        "CREATE TABLE k (id INTEGER PRIMARY KEY, s TEXT UNIQUE); INSERT INTO k SELECT id, 'A' || id FROM u;
         UPDATE OR IGNORE k SET s = lower(s)",
        "CREATE TABLE k (uid INT REFERENCES u, n INT, UNIQUE (uid, n)); INSERT INTO k SELECT uid, id FROM p;
         UPDATE OR REPLACE k SET uid = uid / 2 + 1",
        "CREATE TABLE k AS SELECT p.id, n FROM u RIGHT JOIN p ON u.id = uid",
        "UPDATE u SET n = (SELECT count(*) FROM p WHERE uid = u.id OR p.id = u.id)",
        "CREATE VIRTUAL TABLE k USING fts5(p UNINDEXED, tags); INSERT INTO k SELECT id, tags FROM p",
        "CREATE TABLE k AS SELECT id FROM u WHERE id % 3 = 0; DELETE FROM p WHERE uid IN k",
        "CREATE TABLE k (id INT, n); CREATE UNIQUE INDEX i ON k (id / 2) WHERE n = 0; INSERT OR IGNORE INTO k SELECT * FROM u",
        "CREATE TABLE k AS WITH RECURSIVE r (id, n) AS (SELECT id, 2 FROM u UNION ALL SELECT id, n - 1 FROM r WHERE n) SELECT * FROM r",
    ] {
        let scene = atomic(sql);
        scene.write(
            "INSERT INTO u SELECT a.id + 600 * b.id, 0 FROM u AS a, u AS b WHERE b.id < 4;
             INSERT INTO p SELECT id, id, 0 FROM u WHERE id > 600",
        );
        let mut plan = Command::new(env!("CARGO_BIN_EXE_dotfill"));
        plan.arg("plan").arg(&scene.file).arg("--db").arg(&scene.db).args(["--atomic", "--json"]);
        let plan = String::from_utf8(plan.output().expect(sql).stdout).expect(sql);
        assert!(plan.contains(r#""way":"cut-over""#) && !plan.contains("row by row"), "{plan}");
    }
}

#[test]
fn a_rollback_undoes_a_write_through_a_view() {
    let mut scene = atomic("UPDATE v SET n = id");
    (scene.options.sql.reversible, scene.options.tuning.batch_rows_max) = (true, 200);
    assert_eq!(
        (way(&scene).as_str(), scene.read("SELECT sum(n) FROM u").as_str()),
        ("cut-over", "180300")
    );
    scene.rollback();
    assert_eq!(scene.read("SELECT sum(n) FROM u"), "0");
}

#[test]
fn a_rollback_removes_a_new_constraint_before_it_restores_the_rows() {
    for constraint in ["ALTER COLUMN n SET NOT NULL", "ADD CONSTRAINT filled CHECK (n IS NOT NULL)"]
    {
        let set_up = format!("{FAMILY} UPDATE u SET n = NULL WHERE id = 7");
        let scene = SqlFile::reversible(
            &set_up,
            &format!("UPDATE u SET n = 1 WHERE n IS NULL; ALTER TABLE u {constraint}"),
        );
        scene.run();
        scene.rollback();
        assert_eq!(scene.read("SELECT id FROM u WHERE n IS NULL"), "7");
    }
}
