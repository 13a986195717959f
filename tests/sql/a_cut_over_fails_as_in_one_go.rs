//! If the plain file would fail at the moment of the switch, the run fails before it and names the row.

use dotfill::internal::engine;
use dotfill::internal::monitor::{Monitor, Progress};
use parking_lot::Mutex;

use crate::a_file_cuts_over::prepare;
use crate::sql_file::{AfterCommit, SqlFile, assert_same, connect, contents};

/// Only the first 100 rows of `t` have a child in `u`.
const SCHEMA: &str = "
    CREATE TABLE t (id INTEGER PRIMARY KEY, n INT CHECK (n < 5000), code TEXT, doc TEXT, place INT UNIQUE);
    CREATE TABLE u (id INTEGER PRIMARY KEY, t INT, word TEXT);
    WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 2100)
    INSERT INTO t SELECT i, i, 'c' || i, '{}', 10 * i FROM c;
    INSERT INTO u SELECT id, id, '' FROM t WHERE id <= 100;";

const NULL: [&str; 2] =
    ["UPDATE t SET code = NULL WHERE id = 1500", "UPDATE t SET code = 'c1500' WHERE id = 1500"];
const TWIN: [&str; 2] = ["UPDATE t SET code = 'c1' WHERE id = 1500", NULL[1]];
const LARGE: [&str; 2] =
    ["UPDATE t SET n = 4000 WHERE id = 1500", "UPDATE t SET n = 1 WHERE id = 1500"];
const MALFORMED: [&str; 2] =
    ["UPDATE t SET doc = '{' WHERE id = 1500", "UPDATE t SET doc = '{}' WHERE id = 1500"];

/// A file, a write that makes it fail with one that corrects that, and words of the error.
const CASES: [(&str, [&str; 2], &str); 13] = [
    ("UPDATE t SET n = n * 2; DROP TABLE t", LARGE, "row (1500): CHECK"),
    ("UPDATE t SET n = n * 2; DELETE FROM t", LARGE, "row (1500): CHECK"),
    ("DELETE FROM t WHERE doc ->> 'old'; DROP TABLE t", MALFORMED, "row (1500): malformed"),
    ("UPDATE t SET n = 0; ALTER TABLE t ADD x CHECK (code NOT NULL); DROP TABLE t", NULL, "row (1500): CHECK"),
    ("CREATE UNIQUE INDEX i ON t (code); DELETE FROM t WHERE id > 1000", TWIN, "): UNIQUE"),
    ("UPDATE t SET n = 0; CREATE UNIQUE INDEX i ON t (upper(code)); DROP INDEX i", TWIN, "): UNIQUE"),
    ("CREATE UNIQUE INDEX i ON t (code); UPDATE t SET code = 'd' || id", TWIN, "): UNIQUE"),
    ("CREATE INDEX i ON t (doc ->> 'a'); UPDATE t SET doc = '{}'", MALFORMED, "row (1500): malformed"),
    (
        "CREATE TEMP TABLE m (id INTEGER PRIMARY KEY, code TEXT NOT NULL); INSERT INTO m SELECT id, code FROM t;
         UPDATE u SET word = (SELECT code FROM m WHERE m.id = u.t)",
        NULL,
        "row (1500): NOT NULL",
    ),
    (
        "CREATE TEMP TABLE m (id INTEGER PRIMARY KEY, code TEXT NOT NULL); INSERT INTO m SELECT id, code FROM t;
         CREATE TABLE few AS SELECT * FROM m WHERE id < 500",
        NULL,
        "row (1500): NOT NULL",
    ),
    (
        "UPDATE t SET place = place + 1",
        ["UPDATE t SET place = 11 WHERE id = 1500", "UPDATE t SET place = 15000 WHERE id = 1500"],
        "UNIQUE",
    ),
    (
        "CREATE TABLE w (code TEXT PRIMARY KEY, n) WITHOUT ROWID; INSERT INTO w SELECT code, n FROM t; DROP TABLE t",
        NULL,
        "NOT NULL",
    ),
    (
        "CREATE TABLE w (id INTEGER PRIMARY KEY, n INT, code TEXT NOT NULL); INSERT INTO w (n, code) SELECT n, code FROM t;
         DROP TABLE t",
        NULL,
        "NOT NULL",
    ),
];

fn scene(writes: &str, sql: &str) -> SqlFile {
    let mut scene = SqlFile::new(&format!("{SCHEMA} {writes}"), sql);
    scene.options.sql.atomic = true;
    scene.options.tuning.batch_rows_max = if sql.contains("UPDATE u") { 90 } else { 700 };
    scene
}

#[test]
#[ignore = "slow"]
fn for_a_row_that_is_there_from_the_start() {
    for (sql, [write, _], words) in CASES {
        let scene = scene(write, sql);
        assert!(scene.in_one_go().is_none(), "{sql}");
        scene.fails(&[words]);
    }
}

#[test]
#[ignore = "slow"]
fn for_a_row_that_is_written_after_prepare() {
    for (sql, [write, correction], words) in CASES {
        let plain = scene(&format!("{write}; {correction}"), sql).in_one_go();
        let mut scene = scene("", sql);
        prepare(&mut scene);
        scene.write(write);
        scene.fails(&[words]);
        assert_eq!(scene.read("SELECT count(*) FROM t"), "2100", "{sql}");
        scene.write(correction);
        scene.run();
        assert_same(&contents(&scene.db), &plain.expect("the plain file succeeds"), &sql);
    }
}

#[test]
fn for_a_row_that_is_written_just_before_the_switch() {
    let (sql, [write, _], words) = CASES[4];
    for commits in 1.. {
        let mut scene = scene("", sql);
        prepare(&mut scene);
        let (application, mut seen, mut has_written) = (connect(&scene.db), 0, false);
        let flag = &mut has_written;
        let writes = AfterCommit(Mutex::new(move || {
            seen += 1;
            *flag |= seen == commits && application.execute(write, []) == Ok(1);
        }));
        let ran = engine::run(&scene.db, &scene.migration(), &scene.options, &writes);
        drop(writes);
        if !has_written {
            assert!(ran.is_ok() && commits > 1, "{ran:?}");
            return;
        }
        assert!(ran.expect_err(write).to_string().contains(words), "after {commits} commits");
    }
}

#[test]
fn a_row_is_named_only_if_the_failure_needs_it() {
    let stored =
        scene("", "ALTER TABLE t ADD twice AS (n * 2) STORED; CREATE UNIQUE INDEX i ON t (twice)");
    assert!(!stored.fails(&["STORED"]).to_string().contains("row ("));
    let sum = "CREATE TEMP TABLE guard (n CHECK (n < 1000)); INSERT INTO guard SELECT count(*) FROM t; DROP TABLE t";
    assert!(!scene("", sum).fails(&["CHECK"]).to_string().contains("row ("));
    let lookup = "CREATE TABLE kinds (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE);
        INSERT INTO kinds (name) SELECT DISTINCT word FROM u; UPDATE u SET t = (SELECT id FROM kinds WHERE name = word)";
    let mut scene = scene("UPDATE u SET word = id", lookup);
    prepare(&mut scene);
    scene.write("INSERT INTO u VALUES (101, 1, NULL)");
    let error = scene.fails(&["NOT NULL"]).to_string();
    assert!(error.contains("row (101)") || error.contains("row (name = NULL)"), "{error}");
}

#[derive(Default)]
struct Warnings(Mutex<Vec<String>>, Mutex<Option<rusqlite::Connection>>);

impl Monitor for Warnings {
    fn progress(&self, _: &Progress) {}

    fn note(&self, _: &str) {}

    fn warn(&self, warning: &str) {
        self.0.lock().push(warning.to_owned());
    }

    fn commit(&self, done: bool) {
        if let (true, Some(application)) = (done, &*self.1.lock()) {
            application.execute("UPDATE t SET n = n + 1 WHERE id = 7", []).unwrap();
        }
    }
}

#[test]
fn only_a_check_that_cannot_follow_a_writer_needs_the_lock() {
    let guard = "CREATE TEMP TABLE guard (n CHECK (n < 1e9)); INSERT INTO guard";
    for (sql, needs_lock) in [
        (format!("{guard} SELECT sum(n) FROM t"), true),
        (format!("{guard} SELECT count(*) FROM t WHERE n < 0"), false),
        (format!("{guard} SELECT n FROM t"), false),
        (
            "CREATE TABLE l (s TEXT PRIMARY KEY, t INT); INSERT INTO l SELECT 'a' || id, id FROM t;
             INSERT INTO l SELECT 'b' || id, id FROM t"
                .to_owned(),
            false,
        ),
    ] {
        let mut scene = scene("", &format!("{sql}; ALTER TABLE t DROP COLUMN doc"));
        let seconds = if needs_lock { 60 } else { 0 };
        scene.options.sql.max_lock = Some(std::time::Duration::from_secs(seconds));
        let monitor = Warnings(Mutex::default(), Mutex::new(Some(connect(&scene.db))));
        engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).expect(&sql);
        let warnings = monitor.0.lock();
        assert!(!warnings.iter().any(|one| one.contains("check")), "{sql}");
        assert_eq!(scene.read("SELECT name FROM pragma_table_info('t') WHERE name = 'doc'"), "");
    }
}
