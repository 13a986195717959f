//! `--functions`, `--function` and `--load-extension`, with real workers. Values and the order of
//! calls are tested in `src/runtime/function/tests.rs`.

use std::fs;
use std::process::Command;

use crate::common::{Output, PlainDb, dotfill, eventually, plain_db, start, with_enough_time};

/// `_log(n)` appends a line to the file `calls`; `_fixed()` is true once the file `fixed` exists.
const PRELUDE: &str = "import os, subprocess, sys, time, uuid
_here = os.path.dirname(__file__)
def _log(n):
    with open(_here + '/calls', 'a') as calls: calls.write(f'{n}\\n')
def _fixed(): return os.path.exists(_here + '/fixed')
";

/// A database, a migration, and the Python file with the functions that it calls.
struct Functions {
    db: PlainDb,
    sql: String,
    code: String,
}

impl Functions {
    /// A table `t` of 200 rows, a migration and a Python file.
    fn new(sql: &str, python: &str) -> Self {
        let db = plain_db(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, n, v);
             WITH c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 200)
             INSERT INTO t SELECT x * 10, x, NULL FROM c",
        );
        let mut scene = Self { db, sql: String::new(), code: String::new() };
        scene.sql = scene.write("m.sql", sql);
        scene.code = scene.write("f.py", &format!("{PRELUDE}{python}\n"));
        scene
    }

    fn write(&self, name: &str, text: &str) -> String {
        self.db.scene.write(name, text);
        self.db.scene.arg(name)
    }

    fn line<'a>(&'a self, verb: &'a str, more: &[&'a str]) -> Vec<&'a str> {
        [&[verb, &self.sql, "--db", self.db.db(), "--json", "--functions", &self.code], more]
            .concat()
    }

    fn run(&self, more: &[&str]) -> Output {
        dotfill(&self.line("run", more))
    }

    /// Runs the migration without the Python file.
    fn run_with(&self, flags: &[&str]) -> Output {
        dotfill(&[&["run", &self.sql, "--db", self.db.db(), "--json"], flags].concat())
    }

    fn count(&self, what: &str) -> i64 {
        self.db.query_row(&format!("SELECT {what} FROM t"), [], |row| row.get(0)).unwrap()
    }

    fn calls(&self) -> Vec<String> {
        let log = fs::read_to_string(self.db.scene.path("calls")).unwrap_or_default();
        log.lines().map(str::to_owned).collect()
    }

    fn schema(&self) -> Vec<Option<String>> {
        self.db.texts("SELECT sql FROM sqlite_schema")
    }
}

#[test]
#[ignore = "slow"]
fn every_kind_of_statement_calls_once_for_each_row() {
    let scene = Functions::new(
        "UPDATE t SET v = twice(twice(n)) WHERE n % 2 = 0 AND twice(n) > 200;
         CREATE TABLE ids AS SELECT id, new_id() AS name, twice(n) FROM t;
         CREATE TABLE sums (k, total);
         INSERT INTO sums SELECT n % 2, twice(sum(twice(n))) FROM t GROUP BY 1;
         DELETE FROM t WHERE twice(n) <= 20;",
        "def twice(n): _log(n); print('noise'); return 2 * n
def new_id(): return uuid.uuid4().hex",
    );
    scene.run(&["--batch-rows-max", "30"]).expect_complete();
    assert_eq!((scene.count("sum(v = 4 * n)"), scene.count("count(*)")), (50, 190));
    let texts = |sql| scene.db.texts(sql).into_iter().flatten().collect::<Vec<_>>();
    assert_eq!(texts("SELECT '' || count(DISTINCT name) FROM ids"), ["200"]);
    assert_eq!(texts("SELECT name FROM pragma_table_info('ids')"), ["id", "name", "twice(n)"]);
    assert_eq!(texts("SELECT '' || total FROM sums ORDER BY k"), ["40400", "40000"]);
    assert_eq!(scene.calls().len(), 150 + 200 + 202 + 200);
}

/// Such a call needs no second pass: its answers are put among the other new values.
#[test]
#[ignore = "slow"]
fn a_call_that_is_a_whole_value_is_stored_as_sqlite_would_store_it() {
    let scene = Functions::new(
        "ALTER TABLE t ADD w TEXT; ALTER TABLE t ADD x INTEGER; ALTER TABLE t ADD y;
         UPDATE t SET v = 'before ' || n, w = mixed(n, 0), y = -n WHERE n <> 7;
         UPDATE t SET (v, y) = (v || '!', y * 2), x = mixed(n, 1);
         UPDATE t SET n = new_id() WHERE id <= 100;",
        "def mixed(n, shift): _log(n); return [n, str(n), n + 0.0, None, b'b'][(n + shift) % 5]
def new_id(): return uuid.uuid4().hex",
    );
    scene.run(&["--batch-rows-max", "30", "--in-place"]).expect_complete();
    let rows = "SELECT concat_ws(' ', quote(v), quote(w), quote(x), quote(y)) FROM t \
                WHERE id IN (70, 1500, 1510, 1520, 1530, 1540)";
    let expected = [
        "NULL NULL NULL NULL",
        "'before 150!' '150' 150 -300",
        "'before 151!' '151' 151 -302",
        "'before 152!' '152.0' NULL -304",
        "'before 153!' NULL X'62' -306",
        "'before 154!' X'62' 154 -308",
    ];
    assert_eq!(scene.db.texts(rows).into_iter().flatten().collect::<Vec<_>>(), expected);
    assert_eq!((scene.calls().len(), scene.count("count(DISTINCT n)")), (199 + 200, 200));
    dotfill(&["rollback", &scene.sql, "--db", scene.db.db()]).expect(0);
    assert_eq!((scene.count("sum(n * 10 = id)"), scene.count("count(v)")), (200, 0));
}

#[test]
#[ignore = "slow"]
fn bad_input_is_refused_before_anything_is_written() {
    let sql =
        |call: &str| format!("ALTER TABLE t ADD w; UPDATE t SET v = 1; UPDATE t SET w = {call}");
    for (call, python, flags, words) in [
        ("f(n)", "import missing_module", &[][..], "No module named 'missing_module'"),
        ("f(n)", "def f(:", &[], "SyntaxError"),
        ("g(n)", "def f(n): pass", &[], "no such function: g"),
        ("f(n, n)", "def f(n): pass", &[], "it takes 1, and the statement passes 2"),
        ("f(random())", "def f(n): pass", &[], "volatile"),
        ("f(n)", "def f(n): pass", &["--functions", "none.py"], "cannot read the file"),
        ("f(n)", "def f(n): pass", &["--function", "g=exit 3"], "exit status: 3"),
        ("f(n)", "def f(n): pass", &["--function", "g=echo hello"], "`hello`"),
        ("f(n)", "def f(n): pass", &["--load-extension", "none.so"], "cannot be loaded"),
    ] {
        let scene = Functions::new(&sql(call), python);
        let before = scene.schema();
        scene.run(flags).expect(2).expect_words(&[words]);
        assert_eq!((scene.schema(), scene.count("count(v)")), (before, 0), "{words}");
    }
    let scene = Functions::new(&sql("f(n)"), "def f(n): pass");
    let mut command = Command::new(env!("CARGO_BIN_EXE_dotfill"));
    let output = command.args(scene.line("run", &[])).env("PATH", "/nowhere").output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stdout).contains("python3 is not on PATH"));
}

#[test]
#[ignore = "slow"]
fn a_failure_names_its_row_and_keeps_the_work() {
    for (fault, words, seconds) in [
        ("raise KeyError('no customer')", "line 7, in f", 60),
        ("os._exit(3)", "exit status: 3", 60),
        ("time.sleep(60)", "did not answer within", 1),
        ("os.write(4, b'junk\\n')", "`junk", 60),
        ("return 'x' * (33 << 20)", "larger than 32 MiB", 60),
    ] {
        let python = format!(
            "def f(n):\n    if n == 150 and not _fixed(): {fault}\n    return uuid.uuid4().hex"
        );
        with_enough_time("the calls before the fault are answered", |factor| {
            let scene = Functions::new("UPDATE t SET v = f(n)", &python);
            let timeout = format!("{}s", seconds * factor);
            let failed = scene.run(&["--in-place", "--function-timeout", &timeout]);
            if failed.stderr.contains("did not answer") && !failed.stderr.contains("[150]") {
                return false;
            }
            let failed = failed.expect(1);
            failed.expect_words(&["1500", "function f failed for [150]", words]);
            let kept = scene.db.texts("SELECT v FROM t WHERE n < 150");
            assert_eq!(scene.count("count(v)"), 149, "{fault}");
            scene.write("fixed", "");
            scene.run(&[]).expect_complete();
            assert_eq!(scene.db.texts("SELECT v FROM t WHERE n < 150"), kept);
            assert_eq!(scene.count("count(DISTINCT v)"), 200);
            true
        });
    }
}

#[test]
fn a_worker_that_dies_once_is_replaced() {
    let python = "def f(n):
    if n == 99 and not _fixed(): open(_here + '/fixed', 'w'); os._exit(1)
    return n";
    let scene = Functions::new("UPDATE t SET v = f(n)", python);
    scene.run(&[]).expect_complete();
    assert_eq!(scene.count("sum(v = n)"), 200);
}

#[test]
#[ignore = "slow"]
fn skipped_rows_cost_no_second_call_and_share_no_answer() {
    let python = "def f(n):
    _log(n)
    if n == 0: raise ValueError()
    return uuid.uuid4().hex";
    let scene = Functions::new("UPDATE t SET v = f(n % 50)", python);
    scene.run(&["--skip-errors"]).expect(0);
    assert_eq!((scene.count("count(DISTINCT v)"), scene.calls().len()), (196, 200));

    let scene = Functions::new("UPDATE t SET v = f(n)", "def f(n): os._exit(1)");
    scene.run(&["--skip-errors"]).expect(1).expect_words(&["10 consecutive rows"]);
}

/// Whether a process runs; one that has ended may wait long for a parent to collect it.
fn is_running(pid: &str) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

#[test]
#[ignore = "slow"]
fn a_slow_call_holds_no_lock_or_snapshot_and_ends_with_dotfill() {
    let python = "def f(n):
    _log(f'{os.getpid()}\\n{subprocess.Popen([\"sleep\", \"600\"]).pid}')
    time.sleep(600)";
    for is_killed in [true, false] {
        let scene = Functions::new("UPDATE t SET v = f(n)", python);
        let running = start(&scene.line("run", &["--workers", "2", "--function-timeout", "10m"]));
        eventually("both workers are in a call", || scene.calls().len() == 4);
        scene.db.execute("UPDATE t SET n = 0 WHERE id = 10", []).unwrap();
        eventually("the WAL can be emptied", || {
            scene.db.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0)) == Ok(0)
        });
        if is_killed {
            running.kill();
        } else {
            running.interrupt().expect(4);
        }
        eventually("the workers have ended", || !scene.calls().iter().any(|pid| is_running(pid)));
    }
}

#[test]
#[ignore = "slow"]
fn a_row_that_changes_during_its_call_gets_the_result_for_its_new_value() {
    let python = "def f(n):
    _log(n)
    while n == 1 and not _fixed(): time.sleep(0.01)
    return -n";
    let scene = Functions::new("UPDATE t SET v = f(n)", python);
    let running = start(&scene.line("run", &[]));
    eventually("the call has begun", || scene.calls().contains(&"1".to_owned()));
    scene.db.execute("UPDATE t SET n = 999 WHERE id = 10", []).unwrap();
    scene.write("fixed", "");
    running.end().expect_complete();
    assert_eq!(scene.count("sum(v = -n)"), 200);
    assert_eq!(scene.calls().iter().filter(|n| *n != "999").count(), 200);
}

#[test]
#[ignore = "slow"]
fn follow_calls_for_later_rows() {
    let scene = Functions::new("UPDATE t SET v = f(n) WHERE v IS NULL", "def f(n): return -n");
    let running = start(&scene.line("run", &["--follow"]));
    eventually("the first rows", || scene.count("count(v)") == 200);
    scene.db.execute("INSERT INTO t (n) VALUES (777)", []).unwrap();
    eventually("the later row", || scene.count("sum(v = -n)") == 201);
    running.interrupt();
}

#[test]
#[ignore = "slow"]
fn plan_calls_for_a_sample_and_many_files_share_their_workers() {
    let scene = Functions::new("UPDATE t SET v = f(n)", "def f(n): _log(os.getpid()); return -n");
    let plan =
        dotfill(&["plan", &scene.sql, "--db", scene.db.db(), "--functions", &scene.code]).expect(0);
    assert!(plan.stdout.contains(&format!(" --functions {}\n", scene.code)), "{}", plan.stdout);
    assert!((1..100).contains(&scene.calls().len()), "{} calls", scene.calls().len());
    scene.write("calls", "");
    for name in ["a", "b", "c"] {
        let copy = scene.db.folder().join(format!("{name}.tenant"));
        scene.db.execute("VACUUM INTO ?", [copy.to_str()]).unwrap();
    }
    let all = format!("{}/*.tenant", scene.db.folder().display());
    let line = ["run", &scene.sql, "--db", &all, "--functions", &scene.code, "--workers", "1"];
    let mut command = Command::new(env!("CARGO_BIN_EXE_dotfill"));
    let output = command.args(line).current_dir(scene.db.folder()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let mut workers = scene.calls();
    assert_eq!(workers.len(), 600);
    workers.dedup();
    assert_eq!(workers.len(), 1);
}

#[test]
fn only_the_command_line_can_load_a_library() {
    let scene = Functions::new("UPDATE t SET v = crsql_pack_columns(n)", "");
    let library = crate::common::extension();
    let library = library.to_str().unwrap();
    let load = format!("load_extension('{library}', 'sqlite3_crsqlite_init')");
    let loading = scene.write("load.sql", &format!("UPDATE t SET v = {load}"));
    let output = dotfill(&["run", &loading, "--db", scene.db.db(), "--json"]);
    assert_ne!(output.code, 0);
    output.expect_words(&["not authorized"]);
    dotfill(&["rollback", &loading, "--db", scene.db.db()]);

    scene.run_with(&[]).expect(2).expect_words(&["uses cr-sqlite", "--crsqlite"]);
    scene.run_with(&["--load-extension", library]).expect_complete();
    assert_eq!(scene.count("sum(typeof(v) = 'blob')"), 200);
}

#[test]
#[ignore = "slow"]
fn nothing_in_the_database_starts_a_program_or_calls_a_function() {
    let scene = Functions::new("UPDATE t SET v = f(n)", "_log('started')\ndef f(n): return n");
    scene.run(&["--stage", "50", "--batch-rows-max", "20", "--workers", "1"]).expect(4);
    scene.run_with(&[]).expect(2).expect_words(&["no such function"]);
    dotfill(&["run", "m", "--db", scene.db.db()]).expect(2);
    assert_eq!(scene.calls(), ["started"]);

    for (call, flags) in
        [("f(1)", &["--in-place"][..]), ("f(1)", &[]), ("raise(ABORT, '') WHERE f(1)", &[])]
    {
        let scene = Functions::new("UPDATE t SET v = 1", "def f(n): _log(n)");
        let trigger = format!("CREATE TRIGGER x AFTER UPDATE ON t BEGIN SELECT {call}; END");
        scene.db.execute_batch(&trigger).unwrap();
        scene.run(flags).expect(1).expect_words(&["a trigger calls f()"]);
        assert!(scene.calls().is_empty());
    }

    // Orders of a fleet carry such files.
    let scene = Functions::new("UPDATE t SET v = 1", "def f(n): _log(n)");
    for value in ["f(n)", "load_extension('x')"] {
        let toml = format!(
            "id = \"c\"\n[[change]]\nkind = \"column\"\ntable = \"t\"\ncolumn = \"c\"\ntype = \"TEXT\"\nvalue = \"{value}\""
        );
        let file = scene.write("c.toml", &toml);
        dotfill(&["run", &file, "--db", scene.db.db(), "--functions", &scene.code])
            .expect(2)
            .expect_words(&["c.toml"]);
    }
    assert!(scene.calls().is_empty());
}

#[test]
#[ignore = "slow"]
fn a_statement_that_is_evaluated_whole_keeps_its_answers() {
    let python = "def f(n):
    _log(n)
    if n == 150 and not _fixed(): raise ValueError()
    return uuid.uuid4().hex";
    let scene = Functions::new(
        "CREATE TABLE u (id, v);
         INSERT INTO u SELECT id, f(n) FROM t WHERE id NOT IN (SELECT id FROM u);
         INSERT INTO u VALUES (0, f(1)), (0, (SELECT f(max(n)) FROM t))",
        python,
    );
    scene.run(&["--in-place", "--workers", "1"]).expect(1).expect_words(&["1500"]);
    scene.write("fixed", "");
    scene.run(&[]).expect_complete();
    assert_eq!(scene.db.texts("SELECT DISTINCT v FROM u").len(), 202);
    assert_eq!(scene.calls().len(), 203);

    let python = "def f(n): _log(n); return 1 // (len(open(_here + '/calls').read()) != 20)";
    let scene = Functions::new("CREATE TABLE u AS SELECT f(0) FROM t ORDER BY n", python);
    let failed = scene.run(&["--workers", "1"]).expect(1);
    failed.expect_words(&["function f failed for [0]", "ZeroDivisionError"]);
}

#[test]
#[ignore = "slow"]
fn a_row_is_deleted_only_if_it_still_matches_when_its_answer_comes() {
    let python = "def f(n):
    _log(n)
    while n == 3 and not _fixed(): time.sleep(0.01)
    return 1";
    let sql = "DELETE FROM t WHERE f(n) AND NOT EXISTS (SELECT 1 FROM u WHERE u.id = t.id)";
    let scene = Functions::new(sql, python);
    scene.db.execute_batch("CREATE TABLE u (id INTEGER PRIMARY KEY)").unwrap();
    let running = start(&scene.line("run", &[]));
    eventually("the call has begun", || scene.calls().contains(&"3".to_owned()));
    scene.db.execute_batch("INSERT INTO u VALUES (30), (50), (70), (90)").unwrap();
    scene.write("fixed", "");
    running.end().expect_complete();
    assert_eq!((scene.count("sum(n)"), scene.calls().len()), (3 + 5 + 7 + 9, 200));
}

#[test]
#[ignore = "slow"]
fn status_names_the_bottleneck() {
    for (flags, wanted) in [(&[][..], "functions"), (&["--rows-per-second", "1"], "rate limit")] {
        let scene = Functions::new("UPDATE t SET v = f(n)", "def f(n): time.sleep(0.5)");
        let running = start(&scene.line("run", &[flags, &["--in-place"]].concat()));
        eventually(wanted, || {
            let status = dotfill(&["status", "--db", scene.db.db()]);
            std::thread::sleep(std::time::Duration::from_millis(200));
            status.stdout.contains(&format!("bottleneck: {wanted}"))
        });
        running.interrupt().expect(4);
    }
}
