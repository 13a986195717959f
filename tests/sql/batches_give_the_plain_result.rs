//! A file runs in place only if its batches are known to give the result of the file in one go.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dotfill::internal::engine::{self, RunError};

use crate::program::Program;
use crate::sql_file::{AfterCommit, HUNDRED, SqlFile, assert_same, connect, contents, seed_count};

const CHAIN: &str = "CREATE TABLE s (id INTEGER PRIMARY KEY, series, previous REFERENCES s);
    INSERT INTO s SELECT id, n % 4, iif(n > 30, id - 40, NULL) FROM t;";

/// Runs the file, which must end as in one go. Returns its way.
#[track_caller]
fn way_of(schema: &str, sql: &str) -> String {
    let scene = SqlFile::new(&format!("{HUNDRED} {schema}"), sql);
    let wanted = scene.in_one_go().expect(sql);
    let way = scene.run().script.unwrap().way.unwrap();
    assert_same(&contents(&scene.db), &wanted, &sql);
    way
}

#[test]
fn rows_that_depend_on_each_other_take_effect_together() {
    let diamond = "CREATE TABLE posts (id INTEGER PRIMARY KEY, t REFERENCES t ON DELETE CASCADE);
        CREATE TABLE replies (post REFERENCES posts, t REFERENCES t ON DELETE CASCADE);
        INSERT INTO posts SELECT n, id FROM t;
        INSERT INTO replies SELECT n - 50, id FROM t WHERE n > 50;";
    let codes = "CREATE UNIQUE INDEX t_n ON t (n); CREATE TABLE c (n REFERENCES t (n));
        INSERT INTO c VALUES (2);";
    let tree = "CREATE TABLE tree (id INTEGER PRIMARY KEY, up REFERENCES tree);";
    for (schema, sql) in [
        (CHAIN, "DELETE FROM s WHERE series < 2"),
        (CHAIN, "UPDATE s SET id = id + 1, previous = previous + 1"),
        (CHAIN, "UPDATE s SET previous = 10 WHERE id = 200; DELETE FROM s WHERE id IN (10, 200)"),
        (diamond, "DELETE FROM t WHERE n % 2 = 0"),
        (codes, "UPDATE t SET n = iif(n = 90, 2, -n)"),
        (tree, "INSERT INTO tree SELECT n, 100 FROM t"),
    ] {
        assert_ne!(way_of(schema, sql), "in place", "{sql}");
    }
}

#[test]
fn related_rows_that_batches_can_take() {
    let children = "CREATE TABLE c (t REFERENCES t); INSERT INTO c SELECT id FROM t;";
    let by_trigger = format!(
        "{children} CREATE TRIGGER gone BEFORE DELETE ON t BEGIN DELETE FROM c WHERE t = old.id; END;"
    );
    for (schema, sql) in [
        (CHAIN, "DELETE FROM s WHERE id < 200"),
        (CHAIN, "UPDATE s SET previous = 10"),
        (CHAIN, "INSERT INTO s (series, previous) SELECT 9, id FROM s"),
        (CHAIN, "PRAGMA foreign_keys = OFF; DELETE FROM s WHERE series < 2"),
        (
            &CHAIN.replace("REFERENCES s", "REFERENCES s ON DELETE SET NULL"),
            "DELETE FROM s WHERE series < 2",
        ),
        (children, "DELETE FROM c WHERE t > 500; DELETE FROM t WHERE id > 500"),
        (&by_trigger, "DELETE FROM t WHERE n > 50"),
    ] {
        way_of(schema, sql);
        let scene = SqlFile::in_place(&format!("{HUNDRED} {schema}"), sql);
        let wanted = scene.in_one_go().expect(sql);
        scene.run();
        assert_same(&contents(&scene.db), &wanted, &sql);
    }
}

#[test]
fn random_purges_of_related_rows_succeed_as_in_one_go() {
    for seed in 0..seed_count(12) {
        // Each row refers to a scattered one of its own series, or to none.
        let (series, step) = (2 + seed % 3, 7 + 6 * seed);
        let action = ["", "ON DELETE CASCADE", "DEFERRABLE INITIALLY DEFERRED"]
            [usize::try_from(seed / 3 % 3).unwrap()];
        let schema = format!(
            "CREATE TABLE s (id INTEGER PRIMARY KEY, other REFERENCES s {action});
             INSERT INTO s SELECT n, iif(n % 5, n % {series} + {series} * (1 + n * {step} % 20), NULL) FROM t;"
        );
        way_of(&schema, &format!("DELETE FROM s WHERE id % {series} = {}", seed % 2));
    }
}

#[test]
fn a_purge_that_is_made_to_run_in_place_advises_what_is_possible() {
    let mut scene = SqlFile::new(&format!("{HUNDRED} {CHAIN}"), "DELETE FROM s WHERE series < 2");
    scene.options.sql.in_place = true;
    scene.options.sql.no_undo = true;
    scene.fails(&["FOREIGN KEY", "dotfill forget"]);
}

const EXTERNAL: &str =
    "CREATE VIRTUAL TABLE f USING fts5(note, content = 't', content_rowid = 'id');
    INSERT INTO f (f) VALUES ('rebuild');
    CREATE TRIGGER edited AFTER UPDATE OF note ON t BEGIN
      INSERT INTO f (f, rowid, note) VALUES ('delete', old.id, old.note);
      INSERT INTO f (rowid, note) VALUES (new.id, new.note);
    END;
    CREATE TRIGGER removed AFTER DELETE ON t BEGIN
      INSERT INTO f (f, rowid, note) VALUES ('delete', old.id, old.note);
    END;";
const STORED: &str = "CREATE VIRTUAL TABLE f USING fts5(note);
    INSERT INTO f (rowid, note) SELECT id, note FROM t;
    CREATE TRIGGER edited AFTER UPDATE OF note ON t BEGIN
      DELETE FROM f WHERE rowid = old.id; INSERT INTO f (rowid, note) VALUES (new.id, new.note);
    END;
    CREATE TRIGGER removed AFTER DELETE ON t BEGIN DELETE FROM f WHERE rowid = old.id; END;";
const FILL: &str = "INSERT INTO f (rowid, note) SELECT id, note FROM t";
const EMPTY: &str = "INSERT INTO f (f) VALUES ('delete-all')";
const WRITES: &str = "UPDATE t SET note = 'edited' WHERE n = 99; DELETE FROM t WHERE n = 98";
const CHECK: &str = "INSERT INTO f (f, rank) VALUES ('integrity-check', 1)";

#[test]
fn a_search_index_is_refilled_online_and_stays_sound() {
    for (schema, empty) in [(EXTERNAL, EMPTY), (STORED, "DELETE FROM f")] {
        let scene = SqlFile::new(&format!("{HUNDRED} {schema}"), &format!("{empty}; {FILL}"));
        scene.run_part(30.0);
        scene.write(WRITES);
        assert_eq!(scene.run().script.unwrap().way.unwrap(), "cut-over");
        scene.write(CHECK);
        assert_eq!(scene.read("SELECT rowid FROM f('edited')"), "990");
        assert_eq!(scene.read("SELECT count(*) FROM f('a')"), "98");
    }
}

#[test]
fn in_place_a_refill_is_one_transaction() {
    let mut scene = SqlFile::new(&format!("{HUNDRED} {EXTERNAL}"), &format!("{EMPTY}; {FILL}"));
    scene.options.sql.in_place = true;
    let after_commit = crate::sql_file::AfterCommit(parking_lot::Mutex::new(|| scene.write(CHECK)));
    engine::run(&scene.db, &scene.migration(), &scene.options, &after_commit).unwrap();
    assert_eq!(scene.read("SELECT count(*) FROM f('a')"), "100");
}

#[test]
fn no_fill_of_a_table_runs_in_batches_unasked() {
    let counts = "CREATE TABLE counts (note PRIMARY KEY, n);
        CREATE TRIGGER added AFTER INSERT ON t BEGIN UPDATE counts SET n = n + 1 WHERE note = new.note; END;";
    let count = "INSERT INTO counts SELECT note, count(*) FROM t GROUP BY note";
    let some = "WHERE id > 500";
    let delete = "INSERT INTO f (f, rowid, note) SELECT 'delete', id, note FROM t";
    for (schema, sql) in [
        (counts, format!("DELETE FROM counts; {count}")),
        (counts, count.to_owned()),
        ("CREATE TABLE counts (note, n);", format!("DELETE FROM counts; {count}")),
        (EXTERNAL, format!("{delete} {some}; {FILL} {some}")),
        (EXTERNAL, "UPDATE t SET note = 'b'".to_owned()),
        (STORED, format!("DELETE FROM f WHERE rowid > 500; {FILL} {some}")),
        (STORED, format!("{FILL} WHERE id NOT IN (SELECT rowid FROM f)")),
        ("CREATE VIRTUAL TABLE f USING fts4(note);", format!("DELETE FROM f; {FILL}")),
        ("", format!("CREATE VIRTUAL TABLE f USING fts5(note, content = ''); {FILL}")),
    ] {
        let scene = SqlFile::new(&format!("{HUNDRED} {schema}"), &sql);
        let way = scene.run().script.unwrap().way.unwrap();
        assert_ne!(way, "in place", "{sql}");
    }
}

#[test]
fn a_slow_search_of_a_virtual_table_is_refused_before_the_first_write() {
    let schema = "CREATE VIRTUAL TABLE spans USING rtree(id, low, high);
        INSERT INTO spans SELECT n, n, n FROM t;";
    let slow = "(SELECT count(*) FROM t AS a, t AS b, t AS c WHERE a.n + b.n + c.n = spans.low)";
    for statement in
        [format!("DELETE FROM spans WHERE {slow}"), format!("UPDATE spans SET high = 100 + {slow}")]
    {
        let sql = format!("UPDATE t SET note = 'b'; {statement}");
        let mut scene = SqlFile::new(&format!("{HUNDRED} {schema}"), &sql);
        scene.options.sql.max_lock = Some(Duration::from_millis(25));
        let before = contents(&scene.db);
        let error = scene.fails(&["--max-lock", "nothing has changed"]);
        assert!(matches!(error, RunError::Blocked { .. }), "{error}");
        assert_same(&contents(&scene.db), &before, &sql);
    }
}

#[test]
fn a_count_that_a_definition_reads_is_right_or_refused() {
    let update = "UPDATE t SET note = 'b'";
    let log = "CREATE TABLE log (what, n DEFAULT (changes()));";
    let trigger =
        |body: &str| format!("{log} CREATE TRIGGER a AFTER DELETE ON t BEGIN {body}; END;");
    for (schema, sql) in [
        (log.to_owned(), "INSERT INTO log (what) VALUES (changes())"),
        (log.replace("changes", "last_insert_rowid"), "INSERT INTO log (what) SELECT n FROM t"),
        (
            "CREATE VIEW v AS SELECT total_changes() AS n;".to_owned(),
            "CREATE TABLE u AS SELECT * FROM v",
        ),
        (trigger("INSERT INTO log VALUES (1, changes())"), "DELETE FROM t WHERE n = 1"),
    ] {
        let scene = SqlFile::new(&format!("{HUNDRED} {schema}"), &format!("{update}; {sql}"));
        scene.fails(&["would also count"]);
        assert_eq!(scene.read("SELECT DISTINCT note FROM t"), "a");
    }
    way_of(log, &format!("{update}; INSERT INTO log VALUES (1, changes())"));
    let upsert = "UPDATE log SET n = n + 1; INSERT INTO log SELECT 1, 1 WHERE changes() = 0";
    way_of(&trigger(upsert), "DELETE FROM t WHERE n < 20");
}

#[test]
fn a_count_that_is_only_selected_does_not_lock_the_file() {
    let rows = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 500)
        INSERT INTO t SELECT 1000 + x, x, 'a' FROM c";
    for (query, way) in [
        ("SELECT changes()", "cut-over"),
        ("SELECT printf('%d rows', total_changes())", "cut-over"),
        ("SELECT id FROM t WHERE changes() = 1 AND rowid = last_insert_rowid()", "cut-over"),
        // This one fails the file if no row was updated.
        ("SELECT abs(-9223372036854775807 - (changes() = 0))", "locked"),
    ] {
        let sql = format!("UPDATE t SET n = n + 1; {query}; ALTER TABLE t DROP note");
        assert_eq!(way_of(rows, &sql), way, "{query}");
    }
}

#[test]
fn a_statement_counts_the_rows_of_its_own_table() {
    let schema = "CREATE TABLE parts (id INTEGER PRIMARY KEY, item, url); CREATE INDEX i ON parts (item);
        INSERT INTO parts (item) SELECT a.id FROM t AS a, t AS b WHERE b.n <= 4;
        CREATE TRIGGER changed AFTER UPDATE ON parts BEGIN UPDATE t SET n = n + 1 WHERE id = new.item; END;";
    let mut scene = SqlFile::new(
        &format!("{HUNDRED} {schema}"),
        "UPDATE t SET note = 'b'; UPDATE parts SET url = 1",
    );
    scene.options.sql.atomic = true;
    let statements = scene.run().script.unwrap().statements;
    let counts: Vec<u64> = statements.iter().map(|statement| statement.rows_written).collect();
    assert_eq!(counts, [100, 400]);
}

#[test]
fn plan_names_the_change_of_the_schema_that_fails() {
    let program = Program::new(HUNDRED);
    program.write(
        "m.sql",
        "ALTER TABLE t ADD at NOT NULL DEFAULT CURRENT_TIMESTAMP;
         UPDATE t SET at = note; CREATE INDEX t_at ON t (at); ALTER TABLE t DROP note;",
    );
    let ended = program.ends(1, "plan m.sql");
    ended.says(&["non-constant default"]);
    assert!(!ended.text.contains("no such column"), "{}", ended.text);
}

#[test]
fn run_warns_of_what_a_rebuild_loses() {
    let schema = format!(
        "{HUNDRED} CREATE INDEX t_n ON t (n); CREATE TABLE c (t REFERENCES t); INSERT INTO c VALUES (10)"
    );
    let rebuild = "PRAGMA foreign_keys = OFF; CREATE TABLE u (id INTEGER PRIMARY KEY, n, note);
        INSERT INTO u SELECT * FROM t WHERE n > 1; DROP TABLE t; ALTER TABLE u RENAME TO t;";
    // A small folder takes a way of its own.
    for name in ["m/1.sql", "m"] {
        let program = Program::new(&schema);
        program.write("m/1.sql", rebuild);
        program.ends(0, &format!("run {name}")).says(&["lost-children", "lost-index"]);

        let program = Program::new(&schema);
        program
            .write("m/1.sql", &format!("-- dotfill: allow lost-children, lost-index\n{rebuild}"));
        assert!(!program.ends(0, &format!("run {name}")).text.contains("lost-"));
    }
}

#[test]
#[ignore = "slow"]
fn a_purge_of_long_chains_ends_beside_a_writer() {
    // Whether it catches up with these depends on the machine.
    purge_chains_beside("UPDATE s SET n = n + 1 WHERE id <= 600");
    // Every row is more than even the widest last round computes in time.
    assert!(!purge_chains_beside("UPDATE s SET n = n + 1"));
}

/// Checks that the purge keeps each `write`, and returns whether it has ended without the lock.
fn purge_chains_beside(write: &str) -> bool {
    let schema = "CREATE TABLE s (id INTEGER PRIMARY KEY, series, n, previous INT REFERENCES s);
        CREATE INDEX s_previous ON s (previous);
        WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 8000)
        INSERT INTO s SELECT x, x % 2, 0, iif(x > 2, x - 2, NULL) FROM c";
    let mut scene = SqlFile::new(schema, "DELETE FROM s WHERE series = 0");
    scene.options.tuning.batch_rows_max = 2000;
    scene.options.sql.max_lock = Some(Duration::ZERO);
    let conn = connect(&scene.db);
    let writes = &AtomicU64::new(0);
    let began = Instant::now();
    let writer = AfterCommit(parking_lot::Mutex::new(move || {
        assert!(began.elapsed() < Duration::from_mins(2), "the run does not end");
        conn.execute_batch(write).unwrap();
        writes.fetch_add(1, Ordering::Relaxed);
    }));
    let ran = engine::run(&scene.db, &scene.migration(), &scene.options, &writer);
    let writes = writes.load(Ordering::Relaxed);
    if let Err(error) = &ran {
        assert!(error.to_string().contains("cannot catch up"), "{error}");
        assert_eq!(scene.read("SELECT count(*) || '|' || max(n) FROM s"), format!("8000|{writes}"));

        scene.options.sql.max_lock = Some(Duration::from_mins(1));
        scene.run();
    }
    assert_eq!(scene.read("SELECT count(*) || '|' || max(n) FROM s"), format!("4000|{writes}"));
    ran.is_ok()
}

#[test]
fn a_fill_passes_each_row_once_whichever_hidden_rowids_are_missing() {
    for missing in ["false", "rowid % 701 = 0", "rowid BETWEEN 1500 AND 4000"] {
        for filter in ["", "WHERE n % 3"] {
            let schema = format!(
                "CREATE TABLE t (n, c); WITH x(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM x LIMIT 9000)
                 INSERT INTO t SELECT n, NULL FROM x; DELETE FROM t WHERE {missing}"
            );
            let mut scene =
                SqlFile::new(&schema, &format!("UPDATE t SET c = 'row ' || n {filter}"));
            scene.options.tuning.batch_rows_max = 1000;
            let wanted = scene.in_one_go().unwrap();
            scene.run();
            assert_same(&contents(&scene.db), &wanted, &missing);
            let passed = scene.read("SELECT sum(rows_passed) FROM _dotfill_changes");
            assert_eq!(passed, scene.read("SELECT count(*) FROM t"), "{missing} {filter}");
        }
    }
}

#[test]
fn in_place_is_advised_unless_it_would_make_the_same_copy_or_lose_writes() {
    let schema = "CREATE TABLE e (n INTEGER PRIMARY KEY, body TEXT);
        WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 8000)
        INSERT INTO e SELECT x, x / 2 FROM c";
    let fill = "CREATE TABLE f (id TEXT PRIMARY KEY, body TEXT);
        INSERT OR IGNORE INTO f SELECT body || (SELECT max(n) * 0 FROM e), body FROM e";
    for (end, is_advised) in [
        ("; DROP TABLE e; ALTER TABLE f RENAME TO e", false),
        ("; DROP TABLE e", false),
        ("", true),
    ] {
        let mut scene = SqlFile::new(schema, &format!("{fill}{end}"));
        (scene.options.tuning.batch_rows_max, scene.options.sql.max_lock) =
            (2000, Some(Duration::ZERO));
        let conn = connect(&scene.db);
        let writer = AfterCommit(parking_lot::Mutex::new(move || {
            conn.execute_batch("INSERT INTO e (body) SELECT max(n) FROM e").unwrap();
        }));
        let ran = engine::run(&scene.db, &scene.migration(), &scene.options, &writer);
        let error = ran.unwrap_err().to_string();
        assert!(error.contains("cannot catch up"), "{error}");
        assert_eq!(error.contains("--in-place"), is_advised, "{error}");
    }
}
