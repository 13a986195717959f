//! Each run of a file that repeats does the work afresh, and replaces the record of the last one.

use std::io::{BufRead, BufReader};
use std::sync::atomic::Ordering;

use dotfill::internal::engine::{self, Outcome};

use crate::common::is_long_run;
use crate::common::scene::{Scene, eventually};
use crate::common::watch::cancel_after;
use crate::program::Program;
use crate::sql_file::{HUNDRED, SqlFile, assert_same, contents, seed_count};

const PURGE: &str = "-- dotfill: repeat\nDELETE FROM t WHERE n <= (SELECT day FROM today);";
const COUNT: &str = "SELECT count(*) FROM t";

fn program(sql: &str) -> Program {
    let schema =
        format!("PRAGMA journal_mode = WAL; {HUNDRED} CREATE TABLE today AS SELECT 10 AS day");
    let program = Program::new(&schema);
    program.write("m.sql", sql);
    program
}

#[test]
#[ignore = "slow"]
fn a_night_ends_as_the_plain_file_wherever_the_last_one_has_stopped() {
    let sql =
        "INSERT OR IGNORE INTO old SELECT id, n FROM t WHERE n < 0; DELETE FROM t WHERE n < 0";
    for seed in 0..seed_count(4) {
        let schema = format!("{HUNDRED} CREATE TABLE old (id INTEGER PRIMARY KEY, n)");
        let (mut scene, plain) = (SqlFile::new(&schema, sql), SqlFile::new(&schema, sql));
        scene.options.sql.repeat = true;
        scene.options.sql.atomic = seed % 4 == 3;
        for night in 0..5 {
            let dice = *blake3::hash(format!("{seed} {night}").as_bytes()).as_bytes();
            let expire =
                |at: usize| format!("UPDATE t SET n = -1 WHERE id % 13 = {}", dice[at] % 13);
            scene.options.close = dice[0] < 80;
            scene.options.sql.no_undo = dice[1] < 80;

            scene.write(&expire(2));
            let stop = cancel_after(1 + u64::from(dice[3] % 14), &scene.options.cancel);
            match engine::run(&scene.db, &scene.migration(), &scene.options, &stop) {
                Ok(report) => assert_ne!(report.outcome, Outcome::Failed),
                Err(error) => assert!(error.is_resumable(), "{error}"),
            }
            scene.options.cancel.store(false, Ordering::Relaxed);

            scene.write(&expire(4));
            plain.write(&format!("{}; {}; {sql}", expire(2), expire(4)));
            let wanted = contents(&plain.db);
            scene.run();
            assert_same(&contents(&scene.db), &wanted, &format!("seed {seed}, night {night}"));
        }
    }
}

#[test]
fn each_run_has_its_own_now() {
    let now = "strftime('%Y-%m-%dT%H:%M:%fZ', 'now')";
    let program = program(&format!("UPDATE t SET n = {now}; INSERT INTO today VALUES ({now})"));
    for is_interrupted in [false, false, true] {
        if is_interrupted {
            program.ends(4, "run m.sql --repeat --stage 50 --batch-rows-max 10");
        }
        let before = program.ask(&format!("SELECT {now}"));
        program.ends(0, "run m.sql --repeat");
        let written = program.ask("SELECT n FROM t UNION SELECT max(day) FROM today");
        assert!(written >= before, "{written} is before {before}");
        program.ends(0, "status m --json").says(&[&format!("\"last_run_at\":\"{written}\"")]);
    }
    assert_eq!(program.ask("SELECT count(DISTINCT day) FROM today"), "5");
}

#[test]
fn a_purge_that_ends_at_its_stage_is_still_shrunk() {
    for files in ["m.sql", "m.sql n.sql"] {
        let program = program("-- dotfill: repeat\nDELETE FROM t WHERE n > 0");
        program.write("n.sql", "-- dotfill: repeat\nDELETE FROM today");
        let flags = "--no-undo --stage 50 --batch-rows-max 10 --shrink --json";
        let result = program.ends(4, &format!("run {files} {flags}")).json();
        assert!(result["shrink"].is_object(), "{files}: {result}");
    }
}

#[test]
#[ignore = "slow"]
fn many_nights_leave_no_more_than_one() {
    for flags in ["", "--in-place", "--no-undo --close --shrink --pack"] {
        let program = program(PURGE);
        let night = || {
            program.ask("INSERT INTO t (n) VALUES (1)");
            program.ends(0, &format!("run m.sql {flags}"));
            assert_eq!(program.ask(COUNT), "90");
            // The number of samples depends on the run's time, so only those of earlier runs count.
            let counts = program.ask(
                "SELECT format('SELECT %Q, count(*) FROM %s;', name, name) FROM sqlite_schema \
                 WHERE type = 'table' AND name <> '_dotfill_samples' ORDER BY name",
            );
            if !flags.contains("--in-place") || flags.contains("--close") {
                return program.ask(&counts);
            }
            let began = "(julianday(state ->> 'now') - 2440587.5) * 86400 - 0.01";
            program.ask(&format!(
                "{counts} SELECT count(*) FROM _dotfill_samples, _dotfill_scripts WHERE at < {began}"
            ))
        };
        program.ask("DELETE FROM t WHERE n <= 10");
        let first = night();
        for _ in 0..if is_long_run() { 1000 } else { 4 } {
            assert_eq!(night(), first, "{flags}");
        }
    }
}

#[test]
fn the_last_run_rolls_back_even_after_one_that_could_not_begin() {
    let program = program(PURGE);
    program.ends(0, "run m.sql");
    program.write(
        "m.sql",
        &format!("\u{feff}{}", PURGE.replace("<=", "- 5 <=").replace('\n', "\r\n")),
    );
    program.ends(0, "plan m.sql").says(&["DELETE"]);
    assert_eq!(program.ends(0, "run m.sql --in-place --json").json()["rows_written"], 5);

    let later = program.ask("SELECT strftime('%H:00-%H:30[UTC]', 'now', '+12 hours')");
    program.ends(4, &format!("run m.sql --window {later}"));
    program.write("m.sql", &PURGE.replace("today", "missing"));
    program.refuses("plan", "m.sql", &["missing"]);
    program.ends(0, "rollback m");
    assert_eq!(program.ask(COUNT), "90");
}

#[test]
#[ignore = "slow"]
fn two_at_once_do_it_once() {
    let program = program("-- dotfill: repeat\nUPDATE t SET n = n + 1");
    for (sum, flags) in [("5150", ""), ("5250", ""), ("5350", "--forget"), ("5450", "--forget")] {
        program.ask("UPDATE today SET day = 1");
        let line = &format!("run m.sql {flags} --pause-when SELECT~day~FROM~today");
        let mut first = program.command(line).spawn().unwrap();
        eventually("the pause", || program.call("status --json").text.contains("day FROM today"));
        let mut second = program.command(line).spawn().unwrap();
        let mut log = BufReader::new(second.stderr.take().unwrap()).lines();
        let waits = log.any(|line| line.unwrap().contains("waiting for its result"));
        program.ask("UPDATE today SET day = 0");
        let codes = [first.wait().unwrap().code(), second.wait().unwrap().code()];
        assert_eq!((waits, codes), (true, [Some(0); 2]));
        assert_eq!(program.ask("SELECT sum(n) FROM t"), sum);
    }
    assert_eq!(program.ask("SELECT name FROM sqlite_schema WHERE name LIKE '%dotfill%'"), "");
    assert!(!program.path(".dotfill-runs").exists());
}

#[test]
#[ignore = "slow"]
fn several_files_repeat_on_many_databases() {
    let folder = Scene::with_rows(10);
    folder.write("1.sql", "UPDATE t SET a = a + 1");
    folder.write("2.sql", "DELETE FROM t WHERE a + 0 > 10");
    folder.shell("cp t.db u.db").expect(0);
    for (rows, flags) in [(9, ""), (8, "--close"), (7, "--close"), (6, "--forget"), (5, "")] {
        folder.shell(&format!("dotfill run 1.sql 2.sql --repeat --db '*.db' {flags}")).expect(0);
        assert_eq!(folder.number(COUNT), rows, "{flags}");
    }
}

#[test]
fn a_finished_purge_says_how_to_repeat_it() {
    for flags in ["", "--close"] {
        let program = program(PURGE.lines().last().unwrap());
        assert!(!program.ends(0, &format!("run m.sql {flags}")).text.contains("repeat"));
        program.ask("UPDATE today SET day = 20");
        program.ends(0, &format!("run m.sql {flags}")).says(&["--repeat", "-- dotfill: repeat"]);
        assert_eq!(program.ask(COUNT), "90");
        program.ends(0, &format!("run m.sql {flags} --repeat"));
        assert_eq!(program.ask(COUNT), "80");
    }
}

#[test]
fn so_does_one_on_many_databases() {
    let folder = Scene::with_rows(10);
    folder.write("m.sql", "DELETE FROM t WHERE a + 0 > 5");
    folder.shell("cp t.db u.db").expect(0);
    let hint = "dotfill run m.sql --db '*.db' --repeat";
    folder.shell("dotfill run m.sql --db '*.db' | grep -c repeat").prints("0");
    folder.shell("dotfill run m.sql --db '*.db'").expect(0).prints(hint);
    folder.shell("rm m.files; dotfill run m.sql --db '*.db'").expect(0).prints(hint);
}

#[test]
fn what_would_run_only_once_is_refused() {
    let program = program(PURGE);
    for flag in ["--prepare", "--reversible", "--follow", "--derive", "--record SELECT~1"] {
        program.refuses("plan", &format!("m.sql {flag}"), &["repeat"]);
    }
    for sql in ["-- dotfill: repeats\nDELETE FROM t", "DELETE FROM t;\n-- dotfill: repeat"] {
        program.write("m.sql", sql);
        program.refuses("plan", "m.sql", &["before the first statement"]);
    }
}

#[test]
fn a_night_without_a_match_skips_no_statement_that_has_one() {
    let program = program(
        "CREATE TABLE IF NOT EXISTS old (n); INSERT INTO old SELECT n FROM t WHERE n < 0;
         DELETE FROM t WHERE n <= 0",
    );
    for (n, expected) in [(1, "101|0"), (1, "102|0"), (0, "102|0"), (-1, "102|1"), (1, "103|1")] {
        program.ask(&format!("INSERT INTO t (n) VALUES ({n})"));
        program.ends(0, "run m.sql --repeat");
        assert_eq!(program.ask("SELECT count(*), (SELECT count(*) FROM old) FROM t"), expected);
    }
    program.ends(0, "run m.sql --repeat --in-place");
    program.ends(0, "verify m.sql");
    program.ends(0, "rollback m.sql");
    assert_eq!(program.ask(COUNT), "103");
}

#[test]
fn a_night_without_a_match_reads_only_the_index() {
    // `abs()` fails for every row that is read.
    let program = program("DELETE FROM t WHERE abs(n) > 0 AND note < 'a'");
    program.ask("UPDATE t SET n = -9223372036854775808; CREATE INDEX by_note ON t (note)");
    assert_eq!(program.ends(0, "run m.sql --repeat --json").json()["rows_total"], 0);
}
