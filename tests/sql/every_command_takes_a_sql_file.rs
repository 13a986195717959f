//! The life of a SQL file on the command line.

use crate::common::{Output, dotfill, start};
use crate::sql_file::{HUNDRED, SqlFile};

fn command(scene: &SqlFile, verb: &str, more: &[&str]) -> Output {
    let (file, db) = (scene.file.to_str().expect("a path"), scene.db.to_str().expect("a path"));
    dotfill(&[&[verb, file, "--db", db], more].concat())
}

#[test]
fn one_statement_may_change_more_pages_than_its_journal_keeps_in_memory() {
    let schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, body, n);
                  INSERT INTO t VALUES (1, zeroblob(10000000), 1), (2, zeroblob(10000000), 2)";
    let scene = SqlFile::new(schema, "UPDATE t SET n = n * 1000");
    command(&scene, "run", &[]).expect(0);
    assert_eq!(scene.read("SELECT n || ' ' || length(body) FROM t"), "1000 10000000,2000 10000000");
}

#[test]
fn plan_shows_rows_triggers_an_index_and_the_point_of_no_return() {
    let schema = format!(
        "{HUNDRED} CREATE TABLE items (t, cents); INSERT INTO items VALUES (10, 5), (10, 6); CREATE TABLE log (id);
         CREATE TRIGGER audit AFTER UPDATE ON t BEGIN INSERT INTO log VALUES (new.id); END"
    );
    let sql = "ALTER TABLE t ADD total;\nUPDATE t SET total = (SELECT sum(cents) FROM items i WHERE i.t = t.n * 10);\nDROP TABLE items";
    let scene = SqlFile::new(&schema, sql);
    let said = command(&scene, "plan", &[]).expect(0).stdout;
    for words in [
        "row (10): total NULL -> 11",
        "updates 100 of 100 rows",
        "audit inserts into log",
        "ON \"items\"(\"t\")",
        "not possible without a down migration",
    ] {
        assert!(said.contains(words), "{said}\nlacks {words}");
    }
    let said = command(&scene, "plan", &["--in-place"]).expect(0).stdout;
    assert!(said.contains("not possible once line 3 has run"), "{said}");
    assert_eq!(
        scene.read(
            "SELECT count(*) FROM sqlite_schema WHERE name GLOB '_dotfill*' OR sql LIKE '%total%'"
        ),
        "0"
    );
}

#[test]
fn a_file_lives_from_run_to_forget() {
    let scene = SqlFile::new(HUNDRED, "ALTER TABLE t ADD m; UPDATE t SET n = n * 100");
    command(&scene, "run", &["--in-place", "--stage", "50", "--json"]).expect(4);
    assert_eq!(command(&scene, "status", &["--json"]).json["migrations"][0]["rows_written"], 50);
    command(&scene, "close", &["--json"]).expect(2);
    command(&scene, "forget", &["--json"]).expect(2);
    scene.write("INSERT INTO t (id, n) VALUES (5, 5)");
    assert_eq!(command(&scene, "run", &["--json"]).expect(0).counter("rows_written"), 50);
    assert!(command(&scene, "status", &[]).stdout.contains("  done   100 %"));
    assert_eq!(command(&scene, "status", &["--json"]).json["migrations"][0]["phase"], "following");
    let left = scene.folder.path("left.jsonl");
    let verified =
        command(&scene, "verify", &["--json", "--left", left.to_str().expect("a path")]).expect(0);
    assert_eq!(verified.counter("rows_compared"), 100);
    let again = command(&scene, "run", &["--left", left.to_str().expect("a path")]).expect(0);
    assert!(again.stdout.contains("left.jsonl lists those rows"), "{}", again.stdout);
    assert!(std::fs::read_to_string(left).expect("a list").contains("\"key\":\"5\""));
    dotfill(&["doctor", "--db", scene.db.to_str().expect("a path")]).expect(0);
    for verb in ["digest", "schema"] {
        command(&scene, verb, &["--json"]).expect(2);
    }
    for verb in ["wait", "report", "pause", "resume", "tune", "close", "run", "verify", "forget"] {
        command(&scene, verb, &[]).expect(0);
    }
    assert_eq!(scene.read("SELECT count(*) FROM t WHERE n = id * 10"), "100");
    assert_eq!(scene.read("SELECT count(*) FROM sqlite_schema WHERE name GLOB '_dotfill*'"), "0");
}

#[test]
fn several_processes_change_each_row_once() {
    let scene = SqlFile::new(HUNDRED, "UPDATE t SET n = n * 100");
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
        .map(|one| one.end().expect(0).counter("rows_written"))
        .iter()
        .sum();
    assert_eq!(
        (written, scene.read("SELECT count(*) FROM t WHERE n = id * 10").as_str()),
        (100, "100")
    );
}

#[test]
fn a_damaged_undo_log_is_found() {
    let scene = SqlFile::in_place(HUNDRED, "UPDATE t SET n = n * 100");
    scene.run();
    scene.write("UPDATE _dotfill_undo_1 SET data = zeroblob(9) WHERE id = 2");
    command(&scene, "verify", &["--json"]).expect(3);
}

#[test]
fn plan_fails_if_it_shows_that_the_run_will() {
    let scene = SqlFile::new(HUNDRED, "UPDATE t SET n = 0;\nCREATE UNIQUE INDEX i ON t (n)");
    let reason = &command(&scene, "plan", &["--json"]).expect(1).json["reason"];
    assert!(
        reason.as_str().is_some_and(|why| why.contains("line 2 will fail: UNIQUE")),
        "{reason}"
    );
    scene.edit("UPDATE t SET n = json(note)");
    command(&scene, "plan", &[]).expect(1);
    command(&scene, "plan", &["--skip-errors"]).expect(0);

    // The sample does not cascade, so it still has the child.
    scene.write(
        "CREATE TABLE c (t REFERENCES t ON DELETE CASCADE); INSERT INTO c VALUES (10), (10)",
    );
    scene.edit("DELETE FROM t WHERE id = 10; CREATE UNIQUE INDEX i ON c (t)");
    assert!(command(&scene, "plan", &[]).expect(0).stdout.contains("may fail"));
    scene.run();
}

#[test]
fn plan_of_a_folder_previews_each_file_on_what_the_earlier_ones_leave() {
    let scene = SqlFile::new(HUNDRED, "ALTER TABLE t ADD m; UPDATE t SET m = n * 7");
    let plan = |second: &str| {
        std::fs::write(scene.file.with_file_name("n.sql"), second).expect("a file");
        dotfill(&[
            "plan",
            scene.folder.root().to_str().expect("a path"),
            "--db",
            scene.db.to_str().expect("a path"),
        ])
    };
    let said = plan("UPDATE t SET m = m + 1").expect(0).stdout;
    assert!(said.contains("row (10): m 7 -> 8"), "{said}");
    assert!(plan("UPDATE t SET missing = m").expect(2).stderr.contains("n.sql:1"));
}

#[test]
fn the_advice_is_true() {
    let scene = SqlFile::new(
        &format!("{HUNDRED} CREATE VIRTUAL TABLE f USING fts5(note)"),
        "-- nothing yet",
    );
    assert!(command(&scene, "run", &[]).expect(0).stderr.contains("has no statement to run"));
    command(&scene, "forget", &[]).expect(0);
    scene.edit("INSERT INTO f SELECT note FROM t");
    assert!(
        command(&scene, "plan", &["--in-place"]).expect(0).stdout.contains("except for line 1")
    );
    assert!(
        command(&scene, "run", &["--in-place"])
            .expect(0)
            .stdout
            .contains("to the virtual table \"f\" stays")
    );

    let mut scene = SqlFile::new(HUNDRED, "UPDATE t SET note = n; ALTER TABLE t DROP COLUMN n");
    scene.options.sql.in_place = true;
    scene.run_part(50.0);
    scene.write("UPDATE t SET n = 0 WHERE id = 10");
    command(&scene, "run", &[]).expect(6);
    let said = command(&scene, "status", &[]).expect(1).stdout;
    assert!(
        said.contains("--drop-anyway") && !said.contains("--retry") && !said.contains("--db FILE"),
        "{said}"
    );
}

#[test]
fn the_remedy_for_an_exception_comes_before_its_traceback() {
    let scene = SqlFile::new(HUNDRED, "UPDATE t SET n = inverse(n - 5)");
    let code = scene.file.with_file_name("f.py");
    std::fs::write(&code, "def inverse(n):\n    return 1 / n\n").expect("a file");
    let said =
        command(&scene, "run", &["--functions", code.to_str().expect("a path")]).expect(1).stderr;
    let (first, traceback) = said.split_once("Traceback").expect(&said);
    assert!(
        first.contains("correct the function or the row")
            && traceback.trim_end().ends_with("division by zero"),
        "{said}"
    );
}

#[test]
fn plan_runs_triggers_that_maintain_a_search_index() {
    for content in ["t", ""] {
        let schema = format!(
            "{HUNDRED} CREATE VIRTUAL TABLE f USING fts5(note, content = '{content}'); INSERT INTO f (rowid, note) SELECT id, note FROM t;
             CREATE TRIGGER gone AFTER DELETE ON t BEGIN INSERT INTO f (f, rowid, note) VALUES ('delete', old.id, old.note); END"
        );
        let said = command(&SqlFile::new(&schema, "DELETE FROM t WHERE n > 90"), "plan", &[])
            .expect(0)
            .stdout;
        assert!(said.contains("deletes 10 of 100 rows") && !said.contains("fail"), "{said}");
    }
}
