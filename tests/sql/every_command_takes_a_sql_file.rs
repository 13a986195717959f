//! The life of a SQL file on the command line.

use crate::common::{Output, dotfill, start};
use crate::scene::{HUNDRED, Scene};

fn command(scene: &Scene, verb: &str, more: &[&str]) -> Output {
    let (file, db) = (scene.file.to_str().expect("a path"), scene.db.to_str().expect("a path"));
    dotfill(&[&[verb, file, "--db", db], more].concat())
}

#[test]
fn one_statement_may_change_more_pages_than_its_journal_keeps_in_memory() {
    let schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, body, n);
                  INSERT INTO t VALUES (1, zeroblob(10000000), 1), (2, zeroblob(10000000), 2)";
    let scene = Scene::new(schema, "UPDATE t SET n = n * 1000");
    command(&scene, "run", &[]).expect_code(0);
    assert_eq!(scene.read("SELECT n || ' ' || length(body) FROM t"), "1000 10000000,2000 10000000");
}

#[test]
fn plan_shows_rows_triggers_an_index_and_the_point_of_no_return() {
    let schema = format!(
        "{HUNDRED} CREATE TABLE items (t, cents); INSERT INTO items VALUES (10, 5), (10, 6); CREATE TABLE log (id);
         CREATE TRIGGER audit AFTER UPDATE ON t BEGIN INSERT INTO log VALUES (new.id); END"
    );
    let sql = "ALTER TABLE t ADD total;\nUPDATE t SET total = (SELECT sum(cents) FROM items i WHERE i.t = t.n * 10);\nDROP TABLE items";
    let scene = Scene::new(&schema, sql);
    let said = command(&scene, "plan", &[]).expect_code(0).stdout;
    for words in [
        "row (10): total NULL -> 11",
        "updates 100 of 100 rows",
        "audit inserts into log",
        "ON \"items\"(\"t\")",
        "no return at line 3",
    ] {
        assert!(said.contains(words), "{said}\nlacks {words}");
    }
    assert_eq!(
        scene.read(
            "SELECT count(*) FROM sqlite_schema WHERE name GLOB '_dotfill*' OR sql LIKE '%total%'"
        ),
        "0"
    );
}

#[test]
fn a_file_lives_from_run_to_forget() {
    let scene = Scene::new(HUNDRED, "ALTER TABLE t ADD m; UPDATE t SET n = n * 100");
    command(&scene, "run", &["--stage", "50", "--json"]).expect_code(4);
    assert_eq!(command(&scene, "status", &["--json"]).json["migrations"][0]["rows_written"], 50);
    command(&scene, "close", &["--json"]).expect_code(2);
    command(&scene, "forget", &["--json"]).expect_code(2);
    scene.write("INSERT INTO t (id, n) VALUES (5, 5)");
    assert_eq!(command(&scene, "run", &["--json"]).expect_code(0).counter("rows_written"), 50);
    let left = scene.folder.path().join("left.jsonl");
    let verified = command(&scene, "verify", &["--json", "--left", left.to_str().expect("a path")])
        .expect_code(0);
    assert_eq!(verified.counter("rows_compared"), 100);
    assert!(std::fs::read_to_string(left).expect("a list").contains("\"key\":\"5\""));
    dotfill(&["doctor", "--db", scene.db.to_str().expect("a path")]).expect_code(0);
    for verb in ["digest", "schema"] {
        command(&scene, verb, &["--json"]).expect_code(2);
    }
    for verb in ["wait", "report", "pause", "resume", "tune", "close", "run", "verify", "forget"] {
        command(&scene, verb, &[]).expect_code(0);
    }
    assert_eq!(scene.read("SELECT count(*) FROM t WHERE n = id * 10"), "100");
    assert_eq!(scene.read("SELECT count(*) FROM sqlite_schema WHERE name GLOB '_dotfill*'"), "0");
}

#[test]
fn several_processes_change_each_row_once() {
    let scene = Scene::new(HUNDRED, "UPDATE t SET n = n * 100");
    let args = [
        "run",
        scene.file.to_str().expect("a path"),
        "--db",
        scene.db.to_str().expect("a path"),
        "--batch-rows-max",
        "2",
        "--json",
    ];
    let written: u64 = [start(&args), start(&args), start(&args)]
        .map(|one| one.end().expect_code(0).counter("rows_written"))
        .iter()
        .sum();
    assert_eq!(
        (written, scene.read("SELECT count(*) FROM t WHERE n = id * 10").as_str()),
        (100, "100")
    );
}

#[test]
fn a_damaged_undo_log_is_found() {
    let scene = Scene::new(HUNDRED, "UPDATE t SET n = n * 100");
    scene.run();
    scene.write("UPDATE _dotfill_undo_1 SET data = zeroblob(9) WHERE id = 2");
    command(&scene, "verify", &["--json"]).expect_code(3);
}
