//! The order of the ids that `SQLite` assigns is data. While the application only updates rows, the ids are those of the file
//! in one go; afterwards, the rows of one source row still have their order.

use std::time::Duration;

use dotfill::internal::engine;

use crate::a_file_cuts_over::prepare;
use crate::random_files_end_as_in_one_go::Dice;
use crate::sql_file::{AfterCommit, SqlFile, assert_same, connect, contents};

/// `t` has too many rows to be computed whole in the switch. Its ids have gaps, and many rows agree in `kind`.
fn scene(schema: &str, sql: &str) -> SqlFile {
    let table = "CREATE TABLE t (id INTEGER PRIMARY KEY, n INT, kind TEXT, list TEXT);
        WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 2100)
        INSERT INTO t SELECT x * 2, x * 37 % 2111, 'k' || (x % 300), json_array('mix', 'bake') FROM c;";
    let mut scene = SqlFile::new(&format!("{table} {schema}"), sql);
    scene.options.tuning.batch_rows_max = 2000;
    (scene.options.sql.atomic, scene.options.sql.max_lock) = (true, Some(Duration::ZERO));
    scene
}

const COPY: &str = "CREATE TABLE r (id INTEGER PRIMARY KEY, n INT, kind TEXT);
    INSERT INTO r (n, kind) SELECT n, kind FROM t";
const KINDS: &str =
    "CREATE TABLE r (id INTEGER PRIMARY KEY, kind TEXT); INSERT INTO r (kind) SELECT kind FROM t";
const STEPS: &str = "CREATE TABLE r (id INTEGER PRIMARY KEY, up INT, step TEXT);
    INSERT INTO r (up, step) SELECT t.id, j.value FROM t, json_each(list) AS j ORDER BY t.id, j.key";
const FIRST_STEP: &str = "ALTER TABLE t ADD first INT;
    CREATE INDEX r_up ON r (up); UPDATE t SET first = (SELECT min(id) FROM r WHERE up = t.id)";
const LOG: &str = "CREATE TABLE log (seq INTEGER PRIMARY KEY, row INT, kind TEXT);
    CREATE TRIGGER logs AFTER UPDATE OF kind ON t BEGIN INSERT INTO log (row, kind) VALUES (new.id, new.kind); END";
const TWICE: &str = "UPDATE t SET kind = upper(kind); UPDATE t SET kind = kind || '!'";

#[test]
#[ignore = "slow"]
fn updates_alone_leave_the_ids_of_the_file_in_one_go() {
    let kinds = "UPDATE t SET kind = 'k' || (id % 7) WHERE id % 5 = 1; UPDATE t SET kind = 'new' WHERE id % 14 = 0";
    let numbers = "UPDATE t SET n = -id WHERE id IN (500, 3000)";
    let lists = "UPDATE t SET list = json_array('bake', 'mix') WHERE id IN (70, 72, 4200)";
    let read = "ALTER TABLE t ADD rank INT; CREATE INDEX r_up ON r (up); UPDATE t SET rank = (SELECT id FROM r WHERE up = t.id)";
    let ranks = "CREATE TABLE r (id INTEGER PRIMARY KEY, up INT); INSERT INTO r (up) SELECT id FROM t ORDER BY n";
    let lookup = KINDS.replace("SELECT", "SELECT DISTINCT");
    let existing = "CREATE TABLE r (id INTEGER PRIMARY KEY, n INT, kind TEXT); INSERT INTO r VALUES (7, 0, 'old')";
    for (schema, sql, writes) in [
        ("", COPY.to_owned(), kinds),
        ("", KINDS.to_owned(), kinds),
        (existing, COPY.split_once(';').unwrap().1.to_owned(), kinds),
        ("", format!("{COPY} ORDER BY n"), numbers),
        ("", COPY.to_owned(), "UPDATE t SET id = 1 WHERE id = 900"),
        ("CREATE INDEX covers ON t (n, kind)", COPY.to_owned(), numbers),
        ("", ranks.to_owned(), numbers),
        ("", format!("{ranks}; {read}"), numbers),
        ("", STEPS.to_owned(), lists),
        ("", format!("{STEPS}; {FIRST_STEP}"), lists),
        ("", lookup, "UPDATE t SET kind = 'k200' WHERE id = 4"),
    ] {
        scene(schema, &sql).switches_after(writes);
    }
    let search = "CREATE VIRTUAL TABLE r USING fts5(kind); INSERT INTO r SELECT kind FROM t";
    let mut scene = scene("", search);
    scene.switches_after("UPDATE t SET kind = 'new' WHERE id IN (8, 900)");
    assert_eq!(scene.read("SELECT rowid FROM r('new')"), "4,450");
}

#[test]
fn an_idle_database_gets_the_ids_of_the_query_plan() {
    let through = "CREATE TABLE spare (n INT); INSERT INTO spare SELECT n FROM t;
        CREATE TABLE r (id INTEGER PRIMARY KEY, n INT); INSERT INTO r (n) SELECT n FROM spare; DROP TABLE spare";
    let keys =
        "CREATE TABLE r (id INTEGER PRIMARY KEY, up INT); INSERT INTO r (up) SELECT id FROM t";
    for sql in [through, keys] {
        let scene = scene("CREATE INDEX covers ON t (n)", sql);
        let expected = scene.in_one_go();
        scene.run();
        assert_same(&contents(&scene.db), &expected.expect("the plain file succeeds"), &sql);
    }
}

#[test]
fn a_list_keeps_its_order_when_it_grows_and_shrinks() {
    for sql in [STEPS.to_owned(), format!("{STEPS}; {FIRST_STEP}")] {
        let mut scene = scene("", &sql);
        prepare(&mut scene);
        scene.write(
            "UPDATE t SET list = json_array('wash', 'mix', 'bake') WHERE id = 10;
             UPDATE t SET list = json_array('bake') WHERE id = 12; INSERT INTO t VALUES (11, 0, '', json_array('z', 'a'))",
        );
        scene.run();
        let steps = "SELECT up || step FROM r WHERE up BETWEEN 10 AND 12 ORDER BY up, id";
        assert_eq!(scene.read(steps), "10wash,10mix,10bake,11z,11a,12bake", "{sql}");
    }
}

#[test]
fn an_order_that_the_rows_do_not_store_outlasts_new_rows() {
    let create = "CREATE TABLE r (id INTEGER PRIMARY KEY, kind TEXT, old INT)";
    for (order, lists) in [("kind, n", "kind,"), ("n, id", "")] {
        let sql =
            format!("{create}; INSERT INTO r (kind, old) SELECT kind, id FROM t ORDER BY {order}");
        let mut scene = scene("", &sql);
        for writes in [
            "INSERT INTO t VALUES (5, 9000, 'k7', NULL)",
            "INSERT INTO t VALUES (7, -5, 'k8', NULL); UPDATE t SET n = -id WHERE id IN (618, 1218)",
        ] {
            prepare(&mut scene);
            scene.write(writes);
        }
        scene.run();
        let ours = scene.read(&format!("SELECT old FROM r ORDER BY {lists} id"));
        assert!(ours == scene.read(&format!("SELECT id FROM t ORDER BY {order}")), "{order}");
    }
}

#[test]
fn other_rows_keep_their_ids_when_one_is_deleted() {
    let mut scene = scene("", COPY);
    prepare(&mut scene);
    scene.write("DELETE FROM t WHERE id = 10; UPDATE t SET kind = 'new' WHERE id IN (8, 12, 400)");
    scene.run();
    assert_eq!(scene.read("SELECT id FROM r WHERE kind = 'new' ORDER BY id"), "4,6,200");
}

#[test]
fn a_log_keeps_the_order_of_the_statements() {
    let counted = LOG.replace("PRIMARY KEY", "PRIMARY KEY AUTOINCREMENT");
    let texts = LOG.replace("new.id, new.kind", "NULL, new.id || new.kind");
    for log in [LOG, &counted, &texts] {
        let mut scene = scene(log, TWICE);
        prepare(&mut scene);
        scene.write("UPDATE t SET kind = 'edited' WHERE id BETWEEN 1000 AND 1020");
        scene.run();
        let entries = |id: u32| {
            let of_row = format!("row = {id} OR kind GLOB '{id}[A-z]*'");
            scene.read(&format!(
                "SELECT ltrim(kind, '0123456789') FROM log WHERE {of_row} ORDER BY seq"
            ))
        };
        assert_eq!([entries(2), entries(1010)], ["K1,K1!", "edited,EDITED,EDITED!"], "{log}");
    }
}

/// The application updates a row after every commit, so a file that is computed whole would never switch.
#[test]
fn ordinary_files_catch_up_beside_steady_updates() {
    let lookup = KINDS.replace("SELECT", "SELECT DISTINCT") + " ORDER BY kind";
    for sql in [COPY, KINDS, STEPS, &lookup] {
        let scene = scene("", sql);
        let plain = scene.folder.path("plain.db");
        std::fs::copy(&scene.db, &plain).unwrap();
        let (live, mirror, mut dice) = (connect(&scene.db), connect(&plain), Dice(1));
        let application = AfterCommit(parking_lot::Mutex::new(move || {
            if live
                .prepare("SELECT 1 FROM sqlite_schema WHERE name = 'r'")
                .unwrap()
                .exists([])
                .unwrap()
            {
                return;
            }
            let (id, kind) = (2 + dice.below(2100) * 2, dice.below(300));
            let update = format!(
                "UPDATE t SET kind = 'k{kind}', list = json_array(list ->> 1, list ->> 0) WHERE id = {id}"
            );
            for conn in [&live, &mirror] {
                conn.execute_batch(&update).unwrap();
            }
        }));
        engine::run(&scene.db, &scene.migration(), &scene.options, &application).expect(sql);
        connect(&plain).execute_batch(sql).unwrap();
        assert_same(&contents(&scene.db), &contents(&plain), &sql);
    }
}

#[test]
fn a_temporary_counter_does_not_hide_the_real_one() {
    let columns = "(id INTEGER PRIMARY KEY AUTOINCREMENT, n INT)";
    let sql = format!(
        "CREATE TEMP TABLE parked {columns}; INSERT INTO parked SELECT id, n FROM t; DROP TABLE t;
         CREATE TABLE t {columns}; INSERT INTO t SELECT * FROM parked; DROP TABLE parked"
    );
    let scene = scene("", &sql);
    scene.run();
    assert_eq!(scene.read("SELECT name || seq FROM sqlite_sequence"), "t4200");
}
