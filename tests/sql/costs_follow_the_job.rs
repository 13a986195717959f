//! Memory, bytes and processor time stay in proportion to what a job does.

use std::process::{Command, Stdio};
use std::time::Duration;

use dotfill::internal::engine;
use parking_lot::Mutex;

use crate::nothing_grows_faster_than_its_table::{
    assert_plain_result, cost_with, prepare, series, twins, write_both,
};
use crate::program::Program;
use crate::sql_file::{AfterCommit, SqlFile, assert_same, connect, contents};

/// Runs a command that must succeed, and returns the most memory that it was seen to have, in MiB.
fn peak_mib(program: &Program, line: &str) -> u64 {
    let mut command = program.command(line);
    let mut run =
        command.env_remove("DOTFILL_TEST_THRESHOLDS").stdout(Stdio::null()).spawn().unwrap();
    let mut peak = 0;
    while run.try_wait().unwrap().is_none() {
        let status = std::fs::read_to_string(format!("/proc/{}/status", run.id()));
        let status = status.unwrap_or_default();
        let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
        peak = peak.max(kib.map_or(0, |kib| kib.trim().parse::<u64>().unwrap() >> 10));
        std::thread::sleep(Duration::from_millis(5));
    }
    let output = run.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    peak
}

/// Runs a command that must succeed, and returns its processor time in user mode, in clock ticks.
fn ticks(program: &Program, line: &str) -> u64 {
    let script = format!("\"$0\" {line} --db a.db >&2 && cut -d ' ' -f 16 /proc/$$/stat");
    let mut shell = Command::new("sh");
    shell.args(["-c", &script, env!("CARGO_BIN_EXE_dotfill")]).current_dir(program.path(""));
    let output = shell.env_remove("DOTFILL_TEST_THRESHOLDS").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().parse().unwrap()
}

#[test]
fn rows_that_grow_are_not_held_in_memory() {
    // A sample sees the first growth, and misses the second.
    for condition in ["id % 2", "id > 160"] {
        let program = Program::new(&format!(
            "PRAGMA journal_mode = WAL; CREATE TABLE t (id INTEGER PRIMARY KEY, body);
             {} INSERT INTO t (id) SELECT x FROM c",
            series(320)
        ));
        program.write("m.sql", &format!("UPDATE t SET body = zeroblob(1000000) WHERE {condition}"));
        let peak = peak_mib(&program, "run m.sql --threads 2");
        assert!(peak < 160, "{condition}: {peak} MiB");
        assert_eq!(program.ask("SELECT sum(length(body)) FROM t"), "160000000");
    }
}

#[test]
fn a_result_in_pieces_has_the_plain_rows_and_counts() {
    let grow = "UPDATE t SET body = printf('%.*c', size, 'x') WHERE id % 7 > 0; DELETE FROM t WHERE id % 11 = 0";
    for (options, flags) in [("", ""), ("WITHOUT ROWID", ""), ("", "--no-pages --no-proof")] {
        let schema = format!(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, size INT, views INT, body) {options};
             {} INSERT INTO t SELECT x, iif(x BETWEEN 100 AND 180, 5000, 5), 0, NULL FROM c",
            series(300)
        );
        let program = twins(&schema, grow);
        let mut command = program.command(&format!("run m.sql --prepare {flags}"));
        let output = command.env("DOTFILL_TEST_THRESHOLDS", "low").output().unwrap();
        assert_eq!(output.status.code(), Some(4), "{output:?}");
        write_both(
            &program,
            "UPDATE t SET size = 4000 WHERE id > 200; UPDATE t SET views = 1 WHERE id < 140;
             DELETE FROM t WHERE id BETWEEN 150 AND 170",
        );
        cost_with(&program, "low", &format!("run m.sql {flags}"));
        assert_plain_result(&program, &schema);
    }
}

#[test]
fn a_folder_does_not_read_its_schema_again_for_each_file() {
    let [few, many] = [20, 80].map(|files| {
        let program = Program::new("PRAGMA journal_mode = WAL; CREATE TABLE base (x)");
        std::fs::create_dir(program.path("folder")).unwrap();
        for n in 0..files {
            let sql = format!(
                "CREATE TABLE t{n} (id INTEGER PRIMARY KEY, a); CREATE INDEX i{n} ON t{n} (a);"
            );
            program.write(&format!("folder/{n:03}_table.sql"), &sql);
        }
        let cost = cost_with(&program, "usual", "run folder");
        let tables = program.ask("SELECT count(*) FROM sqlite_schema WHERE name GLOB 't[0-9]*'");
        assert_eq!(tables, files.to_string());
        cost.read
    });
    assert!(many < 6 * few, "{few} and {many} KiB");
}

#[test]
fn empty_tables_do_not_end_the_short_way_of_a_folder() {
    let program =
        Program::new("PRAGMA page_size = 65536; PRAGMA journal_mode = WAL; CREATE TABLE base (x)");
    std::fs::create_dir(program.path("folder")).unwrap();
    // The tables and their indexes take 13 MB, and the second command begins at 10 MB.
    for files in [0..75, 75..100] {
        for n in files {
            program.write(
                &format!("folder/{n:03}_table.sql"),
                &format!("CREATE TABLE t{n} (a UNIQUE)"),
            );
        }
        program.ends(0, "run folder --max-lock 1m");
    }
    let short = "SELECT count(*) FROM _dotfill_scripts WHERE state ->> '$.way.reason' = 'the database is small'";
    assert_eq!(program.ask(short), "100");
}

#[test]
fn a_proof_reads_a_document_once_for_all_of_its_words() {
    let schema = format!(
        "CREATE TABLE pages (id INTEGER PRIMARY KEY, body TEXT); {} INSERT INTO pages SELECT x, iif(x > 8, 'short',
           replace(printf('%.2000c', 'w'), 'w', 'word' || x || printf('%100c', ' '))) FROM c",
        series(300)
    );
    let sql = "CREATE VIRTUAL TABLE find USING fts5(body, id UNINDEXED);
        INSERT INTO find (id, body) SELECT id, body FROM pages;
        CREATE TRIGGER added AFTER INSERT ON pages BEGIN INSERT INTO find (id, body) VALUES (new.id, new.body); END;";
    let writes = ["UPDATE pages SET body = 'short' WHERE id = 3", "DELETE FROM pages WHERE id = 3"];
    let [updated, deleted] = writes.map(|write| {
        let program = twins(&schema, sql);
        prepare(&program);
        program.ask(write);
        let ticks = ticks(&program, "run m.sql");
        let found = program.ask("SELECT id FROM find WHERE find MATCH 'word3 OR word4'");
        assert_eq!(found, "4");
        ticks
    });
    assert!(deleted < 6 * updated + 50, "{updated} and {deleted} ticks");
}

/// Forty series whose rows alternate.
fn scans(rows: u64) -> String {
    format!(
        "CREATE TABLE scans (id INTEGER PRIMARY KEY, probe INT, at INT, result TEXT);
         {} INSERT INTO scans SELECT x, x % 40, x / 40, printf('%.300c', 'r') FROM c;
         CREATE INDEX by_probe ON scans (probe, at);",
        series(rows)
    )
}

/// Keeps so many rows of each series, the first in that `order`.
fn keep_first(order: &str, rows: u64) -> String {
    format!(
        "DELETE FROM scans WHERE id NOT IN (SELECT id FROM
           (SELECT id, row_number() OVER (PARTITION BY probe ORDER BY {order}) AS n FROM scans) WHERE n <= {rows})"
    )
}

#[test]
fn a_purge_of_alternating_series_goes_through_its_table_once() {
    let thin =
        "DELETE FROM scans WHERE id NOT IN (SELECT min(id) FROM scans GROUP BY probe, at / 4)";
    let newer = "DELETE FROM scans WHERE EXISTS
        (SELECT 1 FROM scans AS o WHERE o.probe = scans.probe AND o.at > scans.at)";
    for sql in [&keep_first("at DESC", 10), &keep_first("at", 10), thin, newer] {
        let program = twins(&scans(8000), sql);
        let size = std::fs::metadata(program.path("a.db")).unwrap().len();
        // The limit rules out a copy, and the hold keeps a busy machine from making the batches smaller.
        let line = "run m.sql --repeat --no-undo --batch-rows-max 400 --hold-ms 1000 --json";
        let result = program.ends(0, line).json();
        assert_eq!(result["way"], "in place", "{sql}");
        assert!(result["bytes_written"].as_u64().unwrap() < 5 * size, "{sql}: {result}");
        assert_plain_result(&program, sql);
    }
}

#[test]
fn an_interleaved_purge_that_must_evaluate_its_condition_ends_with_the_plain_rows() {
    let schema = scans(4000) + "UPDATE scans SET probe = id % 4, at = id / 4";
    let mut scene = SqlFile::new(&schema, &keep_first("at DESC", 300));
    scene.options.tuning.batch_rows_max = 200;
    let (application, plain) = (connect(&scene.db), scene.folder.path("plain.db"));
    scene.in_one_go().expect("the plain file runs");
    // Each write outdates the snapshot, and keeps the order of the rows.
    let write = move || {
        application.execute_batch("UPDATE scans SET at = at + 1 WHERE id = 4000").unwrap();
    };
    let monitor = AfterCommit(Mutex::new(write));
    engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).unwrap();
    scene.write("UPDATE scans SET at = 1000 WHERE id = 4000");
    assert_same(&contents(&scene.db), &contents(&plain), &"after writes to a kept row");
}
