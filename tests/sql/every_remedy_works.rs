//! A file that cannot switch beside its application names its statement, the cause and remedies. Each of those, when
//! followed, ends with 0 and with the rows of the plain file.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::nothing_grows_faster_than_its_table::{assert_plain_result, series, twins};
use crate::program::{Ended, Program};
use crate::random_files_end_as_in_one_go::Dice;
use crate::random_files_take_effect_at_one_moment::seeds;
use crate::sql_file::connect;

/// The second line of each file is to blame, for this cause.
const FILES: [(&str, &str); 7] = [
    ("UPDATE t SET n = n - (SELECT avg(n) FROM t WHERE id % 2) + length(note)", "cannot catch up"),
    (
        "CREATE TABLE ranks AS SELECT id, rank() OVER (ORDER BY n, note) AS place FROM t;\nCREATE INDEX by_place ON ranks (place)",
        "depends on many others",
    ),
    (
        "CREATE TABLE u (id INTEGER PRIMARY KEY, n, note); INSERT INTO u SELECT * FROM t ORDER BY n, id LIMIT 2500; \
         DROP TABLE t; ALTER TABLE u RENAME TO t",
        "depends on many others",
    ),
    (
        "CREATE TABLE u AS SELECT id, rank() OVER (ORDER BY n) AS place FROM t; DROP TABLE t",
        "depends on many others",
    ),
    ("UPDATE t SET n = n + 1; UPDATE t SET note = changes() WHERE id = 1", "has no online way"),
    (SPATIAL_FILL, "has no online way"),
    (
        "CREATE VIRTUAL TABLE r USING rtree(id, low, high); INSERT INTO r SELECT id, n, n FROM t; \
         CREATE TRIGGER added AFTER INSERT ON t BEGIN INSERT INTO r VALUES (NEW.id, NEW.n, NEW.n); END",
        "has no online way",
    ),
];
const SPATIAL_FILL: &str =
    "CREATE VIRTUAL TABLE r USING rtree(id, low, high); INSERT INTO r SELECT id, n, n FROM t";

#[derive(Clone, Copy, PartialEq)]
enum Application {
    Writes,
    Idles,
    IsStopped,
}

fn new_program(sql: &str) -> Program {
    with_rows(3000, sql)
}

fn with_rows(rows: u64, sql: &str) -> Program {
    let schema = format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, n, note); {} INSERT INTO t SELECT x, x * 7 % 1000, 'a' FROM c",
        series(rows)
    );
    twins(&schema, &format!("CREATE TABLE other (x);\n{sql}"))
}

/// Runs the file. A writer stores the values that a row has, and also adds rows if the file has a trigger for those. So
/// the result does not depend on the moment.
fn run_beside(program: &Program, application: Application, flags: &str) -> Ended {
    let adds_rows = std::fs::read_to_string(program.path("m.sql")).unwrap().contains("TRIGGER");
    let conn = (application != Application::IsStopped).then(|| connect(&program.path("a.db")));
    if let Some(conn) = &conn {
        conn.execute_batch("SELECT 1 FROM t WHERE 0").unwrap();
    }
    let twin = connect(&program.path("plain.db"));
    let is_over = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                if let Some(conn) = conn.as_ref().filter(|_| application == Application::Writes) {
                    let write = "BEGIN IMMEDIATE; UPDATE t SET n = n + 1 WHERE id = 143; UPDATE t SET n = n - 1 WHERE id = 143; COMMIT";
                    // The file may drop the table.
                    if conn.execute_batch(write).is_err() {
                        conn.execute_batch("ROLLBACK").unwrap();
                    }
                    if adds_rows {
                        for conn in [conn, &twin] {
                            conn.execute_batch("INSERT INTO t VALUES (NULL, 5, 'b')").unwrap();
                        }
                    }
                }
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        let ended = program.call(&format!("run m.sql {flags}"));
        is_over.store(true, Ordering::Relaxed);
        ended
    })
}

/// The application and the flags with which a user follows `remedy`, after a run with `--max-lock 0s` and `flags`.
fn follow(remedy: &str, flags: &str) -> (Application, String) {
    let same = format!("--max-lock 0s {flags}");
    if let Some(time) = remedy.strip_prefix("allow a pause of the application's writes with ") {
        return (Application::Writes, format!("{time} {flags}"));
    }
    match remedy {
        "run the file while the application writes nothing" => (Application::Idles, same),
        "run the file without --max-lock while the application is stopped" => {
            (Application::IsStopped, flags.to_owned())
        }
        "pass --in-place" => (Application::Writes, format!("{same} --in-place")),
        "pass --in-place instead of --atomic" => {
            (Application::Writes, same.replace("--atomic", "--in-place"))
        }
        _ => panic!("an unknown remedy: {remedy}"),
    }
}

#[test]
fn every_remedy_of_a_file_that_needs_the_lock_gives_the_plain_rows() {
    let mut followed = 0;
    for (seed, (sql, cause)) in seeds(FILES.len() as u64).zip(FILES.iter().cycle()) {
        let flags = Dice(seed).pick(&["", "--atomic"]);
        let ended = run_beside(
            &new_program(sql),
            Application::Writes,
            &format!("--max-lock 0s --json {flags}"),
        );
        // On a busy machine, the writer may miss a whole round.
        if ended.code == 0 {
            continue;
        }
        assert_eq!(ended.code, 6, "{sql}\n{}", ended.text);
        ended.says(&["error: m.sql:2", cause]);
        let json = ended.json();
        let (_, remedies) =
            json["reason"].as_str().unwrap().split_once("nothing has changed: ").unwrap();
        let fills_new_table = *sql == SPATIAL_FILL || sql.starts_with("CREATE TABLE ranks");
        assert_eq!(remedies.contains("--in-place"), fills_new_table, "{sql}\n{remedies}");
        for remedy in remedies.split(", ") {
            let (application, flags) = follow(remedy.trim_start_matches("or "), flags);
            let program = new_program(sql);
            let mut ended = run_beside(&program, application, &flags);
            // The machine may have become busier since the time was measured.
            if ended.code == 6 && remedy.starts_with("allow") {
                ended = run_beside(&program, application, "--max-lock 1m");
            }
            assert_eq!(ended.code, 0, "{sql}\n{remedy}\n{}", ended.text);
            assert_plain_result(&program, remedy);
            followed += 1;
        }
    }
    assert!(followed > 0);
}

/// Expects `plan` to warn of `sql`, and a run beside a writer to give up for this `cause` before it has copied the table.
fn check_stops_early(rows: u64, sql: &str, cause: &str) {
    let program = with_rows(rows, sql);
    let planned = program.ends(6, "plan m.sql --json --deny concurrent-write,costly-write");
    planned.says(&["cannot catch up"]);
    let pages = || program.ask("PRAGMA page_count").parse::<u64>().unwrap();
    let before = pages();
    let ended = run_beside(&program, Application::Writes, "--max-lock 0s --json");
    assert_eq!(ended.code, 6, "{ended:?}");
    ended.says(&["cannot catch up", cause]);
    // The smallest table has 45 pages, and dotfill's own tables take some.
    assert!(pages() < before + before / 4 + 30, "{before} pages, and now {}", pages());
    assert_eq!(run_beside(&program, Application::Idles, "--max-lock 0s").code, 0, "{sql}");
    assert_plain_result(&program, sql);
}

#[test]
fn a_run_that_cannot_catch_up_is_announced_and_stops_before_its_copy() {
    check_stops_early(12_000, "UPDATE t SET note = (SELECT sum(n) FROM t)", "");
    check_stops_early(12_000, "UPDATE t SET note = (SELECT n FROM t WHERE id = 143)", "");
}

#[test]
#[ignore = "slow"]
fn a_large_group_that_keeps_changing_stops_the_run_before_its_copy() {
    let sql = "UPDATE t SET note = total FROM (SELECT note, sum(n) AS total FROM t GROUP BY note) AS s WHERE s.note = t.note";
    check_stops_early(200_000, sql, "compute over 10000 rows again");
}

#[test]
#[ignore = "slow"]
fn a_slow_guard_whose_rows_keep_changing_stops_the_run_before_its_copy() {
    let sql = "CREATE TEMP TABLE guard (ok CHECK (ok));
        INSERT INTO guard SELECT sum(length(printf('%.2000c', n))) > 10 FROM t WHERE n > 0; UPDATE t SET n = n + 1";
    check_stops_early(150_000, sql, "only many rows together");
}

#[test]
fn only_large_groups_are_announced() {
    // The last two groups lie behind the first rows, and are spread over a table that is only sampled.
    for (rows, key, code) in [
        (12_000, "note", 6),
        (12_000, "n", 0),
        (24_000, "min(id, 12000)", 6),
        (200_000, "id % 16", 6),
        (200_000, "id / 5000", 0),
    ] {
        let sql = format!("CREATE TABLE sums AS SELECT {key} AS k, sum(id) FROM t GROUP BY 1");
        with_rows(rows, &sql).ends(code, "plan m.sql --deny costly-write");
    }
}

#[test]
fn only_guards_over_many_rows_are_announced() {
    for (query, code) in [
        ("count(*) > 10 FROM t WHERE n > 0", 6),
        ("count(*) < 1e6 FROM t GROUP BY note", 6),
        ("count(*) = 0 FROM t WHERE n < 0", 0),
        ("count(*) < 1e6 FROM t GROUP BY n", 0),
    ] {
        let sql = format!(
            "CREATE TEMP TABLE guard (ok CHECK (ok)); INSERT INTO guard SELECT {query}; UPDATE t SET n = n + 1"
        );
        with_rows(12_000, &sql).ends(code, "plan m.sql --deny costly-write");
    }
}

#[test]
fn the_warning_is_certain_only_if_the_last_round_cannot_compute_all_rows() {
    let sql = "UPDATE t SET note = (SELECT n FROM t WHERE id = 143)";
    for (rows, verdict) in [(2500, "this may not catch up"), (12_000, "this cannot catch up")] {
        with_rows(rows, sql).ends(6, "plan m.sql --json --deny costly-write").says(&[verdict]);
    }
}

#[test]
fn groups_that_cannot_be_counted_are_announced() {
    let sql = "CREATE TABLE sums AS SELECT note ->> 'kind', sum(id) FROM t WHERE id IN (SELECT id FROM valid) GROUP BY 1";
    let program = with_rows(12_000, sql);
    // Only the query for the size of the groups reads the malformed note.
    program.ask(
        "UPDATE t SET note = iif(id = 7001, 'malformed', json_object('kind', n));
         CREATE TABLE valid (id INTEGER PRIMARY KEY); INSERT INTO valid SELECT id FROM t WHERE id <> 7001",
    );
    program.ends(6, "plan m.sql --json --deny costly-write").says(&["may not catch up"]);
}
