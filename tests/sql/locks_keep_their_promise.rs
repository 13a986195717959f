//! What has no online way keeps to `--max-lock`, or is announced before its lock.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use dotfill::internal::engine::{self, RunError};
use dotfill::internal::monitor::{Monitor, Progress};
use parking_lot::Mutex;

use crate::program::{Ended, Program};
use crate::sql_file::{AfterCommit, HUNDRED, SqlFile, connect, contents};

/// `t` has 40,000 rows, three indexes and a search index of FTS4.
const LARGE: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, n, note); CREATE VIEW v AS SELECT 1;
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 40000) INSERT INTO t SELECT x, x, 'w' || x FROM c;
    CREATE INDEX a ON t (n); CREATE INDEX b ON t (note); CREATE INDEX c ON t (n, id);
    CREATE VIRTUAL TABLE s USING fts4(note, content='t'); CREATE TABLE small (x); CREATE INDEX small_x ON small (x);";
const REBUILD: &str = "INSERT INTO s (s) VALUES ('rebuild')";
const ENDLESS: &str =
    "(WITH RECURSIVE e(x) AS (SELECT 1 UNION ALL SELECT x FROM e) SELECT count(*) FROM e)";

/// Records each warning with the answer that a query has at that moment.
struct Witness<'w>(&'w SqlFile, &'w str, Mutex<Vec<(String, String)>>);

impl Monitor for Witness<'_> {
    fn progress(&self, _: &Progress) {}

    fn note(&self, _: &str) {}

    fn warn(&self, warning: &str) {
        self.2.lock().push((warning.to_owned(), self.0.read(self.1)));
    }
}

#[test]
fn a_long_lock_is_announced_before_it_is_taken() {
    let found = "SELECT count(*) FROM s WHERE s MATCH 'w7'";
    for in_place in [false, true] {
        let mut scene = SqlFile::new(LARGE, REBUILD);
        scene.options.sql.in_place = in_place;
        let witness = Witness(&scene, found, Mutex::default());
        let report = engine::run(&scene.db, &scene.migration(), &scene.options, &witness).unwrap();
        let (warning, then) = witness.2.into_inner().remove(0);
        assert!(warning.contains("will block other writers"), "{warning}");
        assert_eq!((then.as_str(), scene.read(found).as_str()), ("0", "1"));
        assert_eq!(
            report.script.unwrap().way.unwrap(),
            if in_place { "in place" } else { "locked" }
        );
    }
}

#[test]
fn an_explicit_limit_refuses_it_before_the_first_write() {
    let mut scene = SqlFile::new(LARGE, "");
    scene.options.sql.max_lock = Some(Duration::from_millis(25));
    let before = std::fs::read(&scene.db).unwrap();
    for (sql, in_place) in [
        (REBUILD, false),
        (REBUILD, true),
        (&format!("{REBUILD}; DROP INDEX a"), false),
        ("INSERT INTO s (s) VALUES ('optimize')", false),
        ("DELETE FROM s; DROP VIEW v", false),
        ("UPDATE t SET n = 0; REINDEX", false),
        ("REINDEX t; DROP VIEW v", false),
        ("REINDEX binary", false),
    ] {
        scene.edit(sql);
        scene.options.sql.in_place = in_place;
        let planned = engine::plan_script(&scene.db, &scene.migration(), &scene.options, false);
        assert!(matches!(planned, Err(RunError::Blocked { .. })), "{sql}");
        let error = scene.fails(&["nothing has changed", "--max-lock"]);
        assert!(matches!(error, RunError::Blocked { .. }), "{sql}");
        assert!(before == std::fs::read(&scene.db).unwrap(), "{sql}");
    }
    scene.options.sql.in_place = false;
    scene.edit("REINDEX small_x; ANALYZE small; PRAGMA analysis_limit = 10; ANALYZE");
    scene.run();
}

#[test]
fn a_statement_that_turns_out_to_be_slow_is_rolled_back() {
    let mut scene = SqlFile::new(
        LARGE,
        &format!("INSERT INTO small VALUES (1); DELETE FROM s WHERE docid < {ENDLESS}"),
    );
    scene.options.sql.max_lock = Some(Duration::from_millis(25));
    assert!(matches!(scene.fails(&["no online way", "--max-lock"]), RunError::Blocked { .. }));
    assert_eq!(scene.read("SELECT count(*) FROM small"), "0");
}

#[test]
fn an_application_that_connects_during_the_lock_ends_it() {
    let program = Program::new(&format!("PRAGMA journal_mode = WAL; {HUNDRED} CREATE TABLE k (a)"));
    // A temporary table hides `k`, so the file has no online way.
    program.write(
        "m.sql",
        &format!("CREATE TEMP TABLE k (a); UPDATE t SET n = 0; UPDATE t SET n = {ENDLESS}"),
    );
    let mut run = program.command("run m.sql").spawn().unwrap();
    let mut requests = 0;
    while run.try_wait().unwrap().is_none() {
        std::thread::sleep(Duration::from_millis(500));
        program.ask("INSERT INTO k VALUES (1)");
        requests += 1;
    }
    assert_eq!(run.wait().unwrap().code(), Some(6));
    assert_eq!(
        program.ask("SELECT sum(n), (SELECT count(*) FROM k) FROM t"),
        format!("5050|{requests}")
    );
}

/// Counts up to the value in table `k`.
const COUNTING: &str = "(WITH RECURSIVE e(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM e \
                        WHERE x < (SELECT bound FROM k)) SELECT count(*) FROM e)";

/// Runs a file that is endless until the application has waited long for the lock, and then lowers the bound,
/// and leaves only one row in its table.
fn run_beside_impatient_application(schema: &str, sql: &str, flags: &str) -> (Program, Ended) {
    let program = Program::new(&format!(
        "PRAGMA journal_mode = WAL; {schema}; CREATE TABLE k AS SELECT 1e18 AS bound FROM generate_series(1, 50)"
    ));
    program.write("m.sql", sql);
    let conn = connect(&program.path("a.db"));
    conn.busy_timeout(Duration::ZERO).unwrap();
    conn.execute_batch("SELECT * FROM k").unwrap();
    let ended = std::thread::scope(|scope| {
        let run = scope.spawn(|| program.call(&format!("run m.sql {flags}")));
        let mut last_lock = Instant::now();
        while !run.is_finished() {
            if conn.execute_batch("BEGIN IMMEDIATE").is_ok() {
                let has_waited = last_lock.elapsed() > Duration::from_millis(900);
                conn.execute("UPDATE k SET bound = 3 WHERE ?1", [has_waited]).unwrap();
                conn.execute("DELETE FROM k WHERE rowid > 1 AND ?1", [has_waited]).unwrap();
                conn.execute_batch("COMMIT").unwrap();
                last_lock = Instant::now();
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        run.join().unwrap()
    });
    // The run may have been refused before it took the lock.
    conn.busy_timeout(Duration::from_secs(10)).unwrap();
    conn.execute_batch("UPDATE k SET bound = 3; DELETE FROM k WHERE rowid > 1").unwrap();
    (program, ended)
}

#[test]
fn without_the_flag_an_endless_lock_ends_and_the_advised_limit_suffices() {
    let small = "CREATE TABLE s (n); INSERT INTO s VALUES (0)";
    let spatial = "CREATE VIRTUAL TABLE s USING rtree(id, n, high); INSERT INTO s VALUES (1, 0, 9)";
    let large = format!("{small}; CREATE TABLE t AS SELECT value FROM generate_series(1, 3000)");
    let join = "UPDATE s SET n = (SELECT count(*) + 2 FROM k, k b, k c, k d, k e, k f)";
    let counts = format!("UPDATE s SET n = {COUNTING}");
    let in_switch = format!("UPDATE t SET value = value + 1; {join}");
    let cases = [(small, join), (spatial, counts.as_str()), (large.as_str(), in_switch.as_str())];
    std::thread::scope(|scope| {
        for (schema, sql) in cases {
            scope.spawn(move || {
                let (program, ended) = run_beside_impatient_application(schema, sql, "--no-proof");
                assert_eq!(ended.code, 6, "{sql}: {ended:?}");
                assert_eq!(program.ask("SELECT n = 0 FROM s"), "1");
                let (_, advice) = ended.text.split_once("with --max-lock").unwrap();
                let time = advice.split(',').next().unwrap();
                program.ends(0, &format!("run m.sql --max-lock {time}"));
                assert_eq!(program.ask("SELECT n = 3 FROM s"), "1");
            });
        }
    });
}

#[test]
fn without_the_flag_an_endless_batch_is_rolled_back() {
    let schema = format!(
        "{HUNDRED} CREATE TABLE log (n);
         CREATE TRIGGER gone AFTER DELETE ON t BEGIN INSERT INTO log VALUES ({COUNTING}); END"
    );
    let (program, ended) =
        run_beside_impatient_application(&schema, "DELETE FROM t WHERE n = 7", "--in-place");
    assert_eq!(ended.code, 0, "{ended:?}");
    assert_eq!(program.ask("SELECT count(*), (SELECT sum(n) FROM log) FROM t"), "99|3");
}

#[test]
#[ignore = "slow"]
fn an_index_that_its_statement_builds_is_rolled_back_at_the_limit() {
    // The table of the index has so few pages that it gets no online build.
    let program = Program::new(
        "CREATE TABLE t AS SELECT value AS n FROM generate_series(1, 5000);
         CREATE TABLE s AS SELECT 100000000 AS size FROM generate_series(1, 2000)",
    );
    let index = "CREATE INDEX slow ON s (length(printf('%.*c', size, 'x')))";
    program.write("m.sql", &format!("UPDATE t SET n = n + 1; {index}"));
    let ended = program.ends(6, "run m.sql --max-lock 250ms --ignore-sqlite-version");
    ended.says(&["building an index", "with --max-lock 1h"]);
    let state = "SELECT min(n), (SELECT count(*) FROM pragma_index_list('s')) FROM t";
    assert_eq!(program.ask(state), "1|0");
    program.ask("UPDATE s SET size = 1");
    program.ends(0, "run m.sql --max-lock 1h --ignore-sqlite-version");
    assert_eq!(program.ask(state), "2|1");
}

#[test]
#[ignore = "slow"]
fn a_column_that_a_rollback_drops_returns_at_the_limit() {
    // The rows do not store these columns yet, so the drop writes a hundred times the size of the table.
    let columns = (0..1000).map(|n| format!(", c{n}")).collect::<Vec<_>>().concat();
    let program = Program::new(&format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY); INSERT INTO t SELECT value FROM generate_series(1, 400000);
         PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = 'CREATE TABLE t (id INTEGER PRIMARY KEY{columns})'"
    ));
    program.write("m.sql", "ALTER TABLE t ADD x");
    program.ends(0, "run m.sql --in-place");
    let ended = program.ends(6, "rollback m --max-lock 250ms");
    ended.says(&["the rollback is not finished", "dropping a column"]);
    let state = "SELECT count(*), (SELECT count(*) FROM pragma_table_info('t')) FROM t";
    assert_eq!(program.ask(state), "400000|1002");
    program.ask("DELETE FROM t WHERE id > 3");
    let (_, advice) = ended.text.rsplit_once("--max-lock").unwrap();
    program.ends(0, &format!("rollback m --max-lock {advice}"));
    assert_eq!(program.ask(state), "3|1001");
}

#[test]
fn a_locked_update_with_an_undo_log_keeps_its_plan_and_is_rolled_back() {
    let schema = "CREATE TABLE e (id TEXT PRIMARY KEY, n); CREATE TABLE counted (n);
        WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 2000)
        INSERT INTO e SELECT 'e' || x, iif(x % 100, x, x + 0.0) FROM c";
    let sql =
        "WITH ranked AS MATERIALIZED (SELECT id, row_number() OVER (ORDER BY n) AS place FROM e)
        UPDATE e SET n = (SELECT place FROM ranked WHERE ranked.id = e.id);
        INSERT INTO counted VALUES (changes())";
    let mut scene = SqlFile::new(schema, sql);
    scene.options.sql.drop_anyway = true;
    let (before, wanted) = (contents(&scene.db), scene.in_one_go().unwrap());
    let report = scene.run().script.unwrap();
    assert_eq!(report.way.unwrap(), "locked");
    // Only the comparison that replaces the triggers leaves out the rows that keep their values.
    assert!(report.undo_bytes < 2000, "{}", report.undo_bytes);
    assert_eq!(contents(&scene.db), wanted);
    scene.rollback();
    assert_eq!(contents(&scene.db), before);
}

#[test]
fn children_that_each_cost_a_scan_do_not_share_a_transaction() {
    let schema = "CREATE TABLE accounts (id INTEGER PRIMARY KEY); INSERT INTO accounts VALUES (0), (1);
        CREATE TABLE uploads (id INTEGER PRIMARY KEY, account INT REFERENCES accounts);
        CREATE INDEX by_account ON uploads (account);
        CREATE TABLE posts (cover INT REFERENCES uploads ON DELETE SET NULL, body);
        WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 400)
        INSERT INTO uploads SELECT x, x % 2 FROM c;
        INSERT INTO posts SELECT u.id, zeroblob(900) FROM uploads AS u, uploads AS v WHERE v.id < 6";
    let sql = "DELETE FROM uploads WHERE account = 1; DELETE FROM accounts WHERE id = 1";
    let scene = SqlFile::new(schema, sql);
    let (wanted, conn) = (scene.in_one_go().unwrap(), connect(&scene.db));
    let (mut left, mut most) = (400, 0);
    let (conn, left, most_seen) = (Mutex::new(conn), &mut left, &mut most);
    let counter = AfterCommit(Mutex::new(|| {
        let now: u64 =
            conn.lock().query_row("SELECT count(*) FROM uploads", [], |row| row.get(0)).unwrap();
        (*left, *most_seen) = (now, (*most_seen).max(*left - now));
    }));
    engine::run(&scene.db, &scene.migration(), &scene.options, &counter).unwrap();
    assert!((1..=7).contains(&most), "{most} uploads in one transaction");
    assert_eq!(contents(&scene.db), wanted);
}

#[test]
fn a_dump_with_statistics_needs_no_lock() {
    let program = Program::new(HUNDRED);
    let dump = "CREATE TABLE u (s); INSERT INTO u VALUES (1); ANALYZE sqlite_schema;
        INSERT INTO sqlite_stat1 VALUES ('u', 'i', '1 1'); CREATE INDEX i ON u (s)";
    program.write("m.sql", dump);
    assert_eq!(program.ends(0, "run m.sql --max-lock 0s --json").json()["way"], "cut-over");
    assert_eq!(program.ask("SELECT * FROM sqlite_stat1"), "u|i|1 1");
}

#[test]
fn maintenance_is_reported_as_a_lock() {
    let program = Program::new(HUNDRED);
    program.write("m.sql", "VACUUM");
    assert_eq!(program.ends(0, "plan m.sql --json --max-lock 1m").json()["way"], "locked");
    let ran = program.ends(0, "run m.sql --max-lock 1m");
    ran.says(&["locked, because line 1 has no online way", "other writers were blocked for"]);
    assert!(!ran.text.contains("rollback"), "{ran:?}");
    program.write("n.sql", "DELETE FROM t; VACUUM");
    let ran = program.ends(0, "run n.sql --json --max-lock 1m").json();
    assert!(ran["way"] == "in place" && ran["lock_seconds"].is_f64(), "{ran}");
}

fn reserve_bytes(program: &Program, bytes: u8) {
    let mut shell = Command::new("sqlite3");
    shell.arg(program.path("a.db")).stdin(Stdio::piped()).stdout(Stdio::null());
    let mut shell = shell.spawn().unwrap();
    writeln!(shell.stdin.take().unwrap(), ".filectrl reserve_bytes {bytes}\nVACUUM;").unwrap();
    assert!(shell.wait().unwrap().success());
}

#[test]
#[ignore = "slow"]
fn reserved_bytes_that_nothing_uses_need_no_extension() {
    for bytes in [8, 12] {
        let program = Program::new(LARGE);
        reserve_bytes(&program, bytes);
        assert_eq!(std::fs::read(program.path("a.db")).unwrap()[20], bytes);
        program.write("m.sql", "UPDATE t SET n = 2; DROP INDEX c");
        assert_eq!(program.ends(0, "run m.sql --reversible --json").json()["copy_proof"], "passed");
        assert_eq!(program.ask("SELECT sum(n) FROM t"), "80000");
        program.ends(0, "rollback m");
        assert_eq!(program.ask("SELECT sum(n = id) FROM t"), "40000");
        assert_eq!(program.ask("PRAGMA integrity_check(t)"), "ok");
    }
}

#[test]
fn reserved_bytes_in_use_are_refused_by_every_command_that_writes() {
    for (bytes, words) in [(8, "cksumvfs"), (12, "reserves 12 bytes")] {
        let program = Program::new(HUNDRED);
        program.write("m.sql", "UPDATE t SET n = 0");
        program.write("n.sql", "UPDATE t SET n = 1");
        program.ends(0, "run m.sql --in-place");
        reserve_bytes(&program, bytes);
        let mut before = std::fs::read(program.path("a.db")).unwrap();
        *before.last_mut().unwrap() = 1;
        std::fs::write(program.path("a.db"), &before).unwrap();
        for command in ["plan n.sql", "run n.sql", "rollback m", "close m", "forget m", "pause m"] {
            program.ends(2, command).says(&[words, "--load-extension"]);
        }
        program.ends(0, "status");
        assert!(before == std::fs::read(program.path("a.db")).unwrap());
        program.ends(if bytes == 8 { 2 } else { 0 }, "run n.sql --ignore-reserved-bytes");
    }
}

#[test]
fn an_error_of_the_planner_is_announced_before_the_lock() {
    // The planner counts the rows that match, and so meets a malformed one that the file never reads.
    let program = Program::new(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, n); CREATE TABLE u (id INTEGER PRIMARY KEY, doc);
         INSERT INTO t SELECT value, 0 FROM generate_series(1, 200);
         INSERT INTO u SELECT value, iif(value = 10, 'x', '1') FROM generate_series(1, 5000);
         ALTER TABLE u ADD kind AS (json_extract(doc, '$'))",
    );
    program.write("m.sql", "UPDATE t SET n = (SELECT id FROM u WHERE kind = 1 LIMIT 1)");
    let cause = "failed to plan the copies (count rows: malformed JSON)";

    program.ends(2, "run m.sql --prepare").says(&["cannot be prepared", cause]);
    assert_eq!(program.ask("SELECT sum(n) FROM t"), "0");

    let ended = program.ends(0, "run m.sql --atomic --json");
    ended.says(&[&format!("{cause}, so the file needs the write lock"), "please report this"]);
    assert_eq!(ended.json()["way"], "locked");
    assert_eq!(program.ask("SELECT sum(n) FROM t"), "200");
}

#[test]
fn full_auto_vacuum_frees_a_table_in_small_transactions() {
    let schema = format!(
        "{HUNDRED} INSERT INTO t (note) SELECT zeroblob(3000) FROM t, (SELECT 1 FROM t LIMIT 15);
         PRAGMA auto_vacuum = FULL; VACUUM"
    );
    let mut scene = SqlFile::new(&schema, "ALTER TABLE t DROP COLUMN n");
    (scene.options.tuning.batch_rows_max, scene.options.tuning.wal_bytes_max) = (100, 4 << 20);
    let (conn, sizes) = (connect(&scene.db), Mutex::new(Vec::new()));
    let measure = crate::sql_file::AfterCommit(Mutex::new({
        let sizes = &sizes;
        move || {
            sizes
                .lock()
                .push(conn.query_row("PRAGMA page_count", [], |row| row.get::<_, i64>(0)).unwrap());
        }
    }));
    engine::run(&scene.db, &scene.migration(), &scene.options, &measure).unwrap();
    let freed: Vec<i64> = sizes.lock().windows(2).map(|pair| (pair[0] - pair[1]).max(0)).collect();
    assert!(
        freed.iter().sum::<i64>() > 1400 && freed.iter().all(|pages| *pages < 1000),
        "{freed:?}"
    );
}
