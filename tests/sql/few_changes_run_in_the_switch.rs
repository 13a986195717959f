//! Which statements on a large table run in the switch without a copy, and that each ends as in one go.

use std::sync::atomic::Ordering::Relaxed;

use dotfill::internal::engine;
use rusqlite::config::DbConfig;

use crate::a_rebuild_keeps_its_records::{ROOT, is_kept};
use crate::program::Program;
use crate::sql_file::{AfterCommit, SqlFile, assert_same, connect, contents};

const SCHEMA: &str =
    "CREATE TABLE t (id INTEGER PRIMARY KEY, n INT CHECK (n < 9000), note TEXT COLLATE NOCASE);
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 5000)
    INSERT INTO t SELECT x, x, iif(x > 4980, 'WORD', 'word') || nullif(x % 4980, 3) FROM c;";
const UPDATE: &str = "UPDATE t SET n = -n WHERE n % 500 = 0;";
const DELETE: &str = "DELETE FROM t WHERE n % 500 = 0;";
const DUPLICATES: &str = "DELETE FROM t WHERE id NOT IN (SELECT min(id) FROM t GROUP BY note); CREATE UNIQUE INDEX u ON t (note);";
const PROOF: &str = "SELECT state ->> '$.cutover.proof.outcome' FROM _dotfill_scripts";
const SEARCH: &str = "CREATE VIRTUAL TABLE s USING fts5(note, content = t, content_rowid = id); INSERT INTO s (s) VALUES ('rebuild');
    CREATE TRIGGER added AFTER INSERT ON t BEGIN INSERT INTO s (rowid, note) VALUES (new.id, new.note); END;
    CREATE TRIGGER gone AFTER DELETE ON t BEGIN INSERT INTO s (s, rowid, note) VALUES ('delete', old.id, old.note); END;
    CREATE TRIGGER changed AFTER UPDATE OF note ON t BEGIN INSERT INTO s (s, rowid, note) VALUES ('delete', old.id, old.note);
        INSERT INTO s (rowid, note) VALUES (new.id, new.note); END;";

fn scene(more: &str, sql: &str) -> SqlFile {
    let mut scene = SqlFile::new(&format!("{SCHEMA} {more}"), sql);
    (scene.options.tuning.batch_rows_max, scene.options.sql.atomic) = (2000, true);
    scene
}

#[test]
#[ignore = "slow"]
fn the_listed_statements_need_no_copy() {
    for (more, sql) in [
        ("", &*format!("{UPDATE} ALTER TABLE t RENAME n TO m")),
        (
            "ANALYZE",
            &format!("{UPDATE} DELETE FROM t WHERE n < -2000; UPDATE t SET n = 0 WHERE id = 7"),
        ),
        ("", "UPDATE t SET n = 0 WHERE n <= 2000"),
        ("CREATE UNIQUE INDEX i ON t (n); CREATE TABLE c (t REFERENCES t)", UPDATE),
        ("", "DELETE FROM t WHERE n > unixepoch('now') -- none"),
        ("CREATE INDEX i ON t (n)", DELETE),
        ("CREATE TABLE c (t REFERENCES t)", UPDATE),
        ("", DUPLICATES),
        ("ANALYZE", &DUPLICATES.replace("min(id)", "max(rowid)")),
    ] {
        let scene = scene(more, sql);
        let expected = scene.in_one_go().expect(sql);
        assert!(is_kept(&scene), "{more}; {sql}");
        assert_eq!(scene.read(PROOF), "passed", "{more}; {sql}");
        assert_same(&contents(&scene.db), &expected, &format!("{more}; {sql}"));
    }
}

#[test]
#[ignore = "slow"]
fn anything_else_is_copied() {
    let trigger = "CREATE TRIGGER g AFTER UPDATE OF n ON t BEGIN UPDATE t SET note = 'x' WHERE id = new.id; END;";
    for (more, sql) in [
        ("", "UPDATE t SET n = 0 WHERE n <= 2001"),
        ("", "UPDATE t SET id = -id WHERE n < 9"),
        ("", "DELETE FROM t WHERE n = (SELECT max(n) FROM t)"),
        ("CREATE TABLE l AS SELECT 7", "DELETE FROM t WHERE n IN l"),
        ("", &format!("INSERT INTO t VALUES (9000, 500, 'new'); {UPDATE}")),
        ("", &format!("ALTER TABLE t RENAME n TO m; ALTER TABLE t ADD n; {UPDATE}")),
        ("", &format!("{UPDATE} CREATE UNIQUE INDEX u ON t (n)")),
        ("", &format!("UPDATE t SET note = 'same' WHERE n > 4000 AND n < 4009; {DUPLICATES}")),
        ("", &DUPLICATES.replace("(note)", "(note COLLATE RTRIM)")),
        ("", &format!("{trigger} {UPDATE}")),
        (trigger, UPDATE),
        (
            "CREATE UNIQUE INDEX i ON t (n); CREATE TABLE c (n REFERENCES t (n) ON UPDATE CASCADE)",
            UPDATE,
        ),
        ("CREATE TABLE c (t REFERENCES t)", DELETE),
        ("UPDATE t SET note = zeroblob(5000000) WHERE id = 500", UPDATE),
        ("UPDATE t SET note = id / 2 WHERE id < 2100", DUPLICATES),
    ] {
        assert!(!is_kept(&scene(more, sql)), "{more}; {sql}");
    }
}

#[test]
fn pages_decide_and_not_rows() {
    // Three rows fill a leaf, and one huge rowid makes all others seem adjacent.
    let wide = "UPDATE t SET note = printf('%.1300c', 'x'); INSERT INTO t VALUES (1 << 60, 0, '')";
    assert!(is_kept(&scene(wide, "UPDATE t SET n = 0 WHERE id <= 1200")));
    assert!(!is_kept(&scene(wide, "UPDATE t SET n = 0 WHERE id % 4 = 1")));
}

#[test]
fn a_unique_column_ends_as_in_one_go() {
    let replacing = "CREATE TABLE u (id INTEGER PRIMARY KEY, n UNIQUE ON CONFLICT REPLACE);
        INSERT INTO u SELECT id, n FROM t";
    let replaces = scene(replacing, "UPDATE u SET n = n + 1 WHERE id % 500 = 0");
    let expected = replaces.in_one_go().expect("the plain file succeeds");
    replaces.run();
    assert_same(&contents(&replaces.db), &expected, &"");

    let fails = scene("CREATE UNIQUE INDEX i ON t (n)", "UPDATE t SET n = n + 1 WHERE id = 500");
    let before = fails.read("SELECT sum(n) FROM t");
    fails.fails(&["UNIQUE"]);
    assert_eq!(fails.read("SELECT sum(n) FROM t"), before);
}

#[test]
fn a_failure_names_its_row() {
    for sql in
        ["UPDATE t SET n = 9999 WHERE n = 4000", "DELETE FROM t WHERE json(iif(n = 4000, '{', 0))"]
    {
        let scene = scene("", sql);
        let before = contents(&scene.db);
        scene.fails(&["row (4000)"]);
        scene.rollback();
        assert_same(&contents(&scene.db), &before, &sql);
    }
}

/// Runs the file, and makes `write` once the candidates have been searched.
fn run_beside(scene: &SqlFile, write: &str, fires_triggers: bool) -> String {
    let (conn, mut write) = (connect(&scene.db), Some(write));
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, fires_triggers).unwrap();
    let monitor = AfterCommit(parking_lot::Mutex::new(move || {
        let sql =
            "SELECT 1 FROM _dotfill_scripts WHERE state ->> '$.cutover.stage' = 'catching_up'";
        if let Some(write) = write.take_if(|_| conn.query_row(sql, [], |_| Ok(())).is_ok()) {
            conn.execute_batch(write).unwrap();
        }
    }));
    engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).unwrap();
    scene.read("SELECT state ->> '$.way.way' FROM _dotfill_scripts")
}

#[test]
fn a_write_that_the_log_lacks_is_found_with_and_without_the_proof() {
    let cases =
        |sql| [(sql, true, false), (sql, false, false), (sql, true, true), (sql, false, true)];
    for (sql, is_logged, no_proof) in [DELETE, DUPLICATES].into_iter().flat_map(cases) {
        let mut scene = scene("", sql);
        scene.options.sql.no_proof = no_proof;
        let root = scene.read(ROOT);
        run_beside(&scene, "UPDATE t SET n = 500, note = 'word99' WHERE id = 77", is_logged);
        assert_eq!(scene.read("SELECT count(*) FROM t WHERE id IN (77, 99)"), "1", "{sql}");
        assert_eq!(scene.read(ROOT) == root, is_logged || no_proof, "{sql}");
        assert_eq!(scene.read(PROOF), if no_proof { "skipped" } else { "passed" }, "{sql}");
    }
}

#[test]
#[ignore = "slow"]
fn triggers_keep_a_search_index_current() {
    let check = "INSERT INTO s (s, rank) VALUES ('integrity-check', 1)";
    for (sql, write, way, found) in [
        (DUPLICATES, "INSERT INTO t VALUES (9000, 1, 'word99')", "cut-over", "4979"),
        (
            "UPDATE t SET note = 'other' WHERE n % 500 = 0",
            "UPDATE t SET n = 0 WHERE id = 1",
            "cut-over",
            "4987",
        ),
        (DELETE, "UPDATE t SET n = 0 WHERE id > 3000", "locked", "2993"),
        ("DELETE FROM t WHERE n > 3000", "", "cut-over", "2999"),
    ] {
        let mut scene = scene(SEARCH, sql);
        scene.options.tuning.batch_rows_max = 10;
        scene.options.sql.max_lock = Some(std::time::Duration::from_secs(50));
        assert_eq!(run_beside(&scene, write, true), way, "{sql}");
        assert!(way == "locked" || scene.read(PROOF) == "passed", "{sql}");
        assert_eq!(scene.read("SELECT count(*) FROM s('word*')"), found, "{sql}");
        scene.write(check);
    }
}

#[test]
fn a_small_indexed_table_runs_locked_if_it_may() {
    for (seconds, way) in [(50, "locked"), (0, "cut-over")] {
        let mut scene = scene(&format!("DELETE FROM t WHERE id > 1000; {SEARCH}"), DELETE);
        scene.options.sql.max_lock = Some(std::time::Duration::from_secs(seconds));
        assert_eq!(run_beside(&scene, "", true), way);
        assert_eq!(scene.read("SELECT count(*) FROM s('word*')"), "997");
    }
}

#[test]
fn a_locked_run_removes_what_an_interrupted_one_has_left() {
    let mut scene = scene(SEARCH, DUPLICATES);
    let (expected, ours) =
        (scene.in_one_go(), "SELECT name FROM sqlite_schema WHERE name GLOB '_dotfill_cut*'");
    let stop = || scene.options.cancel.store(!scene.read(ours).is_empty(), Relaxed);
    let stop = AfterCommit(parking_lot::Mutex::new(stop));
    let report = engine::run(&scene.db, &scene.migration(), &scene.options, &stop).unwrap();
    assert_eq!(report.outcome, engine::Outcome::Interrupted);
    scene.options.cancel.store(false, Relaxed);
    scene.options.sql.skip_errors = true;
    scene.run();
    assert_eq!(scene.read(ours), "");
    assert_same(&contents(&scene.db), &expected.expect("the plain file succeeds"), &"");
}

#[test]
#[ignore = "slow"]
fn commands_name_it_and_some_flags_copy() {
    let fresh = || {
        let program = Program::new(&format!("PRAGMA journal_mode = WAL; {SCHEMA}"));
        program.write("m.sql", DUPLICATES);
        program
    };
    let program = fresh();
    program.ends(0, "plan m.sql").says(&[
        "no copy",
        "the switch changes a few rows of t",
        "runs the file on a snapshot",
    ]);
    assert_eq!(program.ends(0, "plan m.sql --json").json()["tables_changed_in_switch"][0], "t");
    for (flag, code) in [("", 0), ("--prepare", 4), ("--stage 50", 4), ("--reversible", 0)] {
        let program = fresh();
        let root = program.ask(ROOT);
        let mut report = program.ends(code, &format!("run m.sql --json {flag}")).json();
        if code == 4 {
            report = program.ends(0, "run m.sql --json").json();
        } else {
            assert_eq!(report["rows_written"], 20, "{flag}");
        }
        assert_eq!(report["copy_proof"], "passed", "{flag}");
        assert_eq!(program.ask(ROOT) == root, flag.is_empty(), "{flag}");
        program.ends(0, "verify m.sql");
    }
    fresh().ends(0, "run m.sql -v").says(&["passed: SQLite gives the same rows"]);
}
