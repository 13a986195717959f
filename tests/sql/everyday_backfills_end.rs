//! Common backfills end, have the result of the plain file, and blame no row for an error of all rows.

use super::program::Program;
use super::sql_file::{assert_same, connect, contents};
use super::sqlite_judges_every_index::compile_extension;

const NOTES: &str = "PRAGMA journal_mode = WAL;
    CREATE TABLE notes (id INTEGER PRIMARY KEY, topic INTEGER, body TEXT NOT NULL, size INTEGER);
    INSERT INTO notes SELECT value, value % 31, 'note ' || value, NULL FROM generate_series(1, 600);";
const FILL: &str = "UPDATE notes SET size = length(body);";

/// A database with the file `m.sql`, and its twin `plain.db`.
fn with_twin(schema: &str, sql: &str) -> Program {
    let program = Program::new(schema);
    program.write("m.sql", sql);
    std::fs::copy(program.path("a.db"), program.path("plain.db")).unwrap();
    program
}

#[track_caller]
fn assert_as_plain(program: &Program, sql: &str) {
    connect(&program.path("plain.db")).execute_batch(sql).unwrap();
    assert_same(&contents(&program.path("a.db")), &contents(&program.path("plain.db")), &sql);
}

#[test]
fn an_opaque_trigger_raises_its_counter() {
    for (event, pruning, sql) in [
        ("UPDATE", "", FILL),
        ("UPDATE", "DELETE FROM log;", FILL),
        ("DELETE", "", "DELETE FROM notes WHERE topic > 3"),
    ] {
        let schema = format!(
            "{NOTES} CREATE TABLE log (id INTEGER PRIMARY KEY AUTOINCREMENT, note INTEGER);
            INSERT INTO log VALUES (70, 0); DELETE FROM log;
            CREATE TRIGGER logs AFTER {event} ON notes WHEN EXISTS (SELECT 1 FROM pragma_function_list)
            BEGIN INSERT INTO log (note) VALUES (old.id); {pruning} END"
        );
        let program = with_twin(&schema, sql);
        program.ends(0, "run m.sql --atomic");
        assert_as_plain(&program, sql);
        let [counter, expected] = ["a.db", "plain.db"].map(|db| {
            let sql = "SELECT seq FROM sqlite_sequence WHERE name = 'log'";
            connect(&program.path(db)).query_row(sql, [], |row| row.get::<_, i64>(0)).unwrap()
        });
        assert_eq!(counter, expected, "{event} {pruning}");
    }
}

#[test]
fn a_table_may_have_the_name_of_a_function() {
    let schema = format!(
        "{NOTES} CREATE TABLE changes (id INTEGER PRIMARY KEY, note INTEGER);
        CREATE TRIGGER logs AFTER UPDATE ON notes BEGIN INSERT INTO changes (note) VALUES (new.id); END"
    );
    for sql in
        [FILL, "WITH random (n) AS (SELECT 1) UPDATE notes SET size = (SELECT n FROM random)"]
    {
        with_twin(&schema, sql).ends(0, "plan m.sql --atomic --deny concurrent-write");
    }
}

const RANKED: &str = "WITH ranked AS MATERIALIZED (SELECT id, rank() OVER (PARTITION BY topic ORDER BY body) AS n FROM notes)";
/// No query plan shows that each range would count again.
const COUNTED: &str =
    "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 400000),
    top AS MATERIALIZED (SELECT max(x) AS n FROM c)
    UPDATE notes SET size = coalesce(size, 0) + (SELECT count(n) FROM top WHERE n > notes.id)";

#[test]
#[ignore = "slow"]
fn work_that_each_range_would_repeat_is_done_once() {
    let schema = &NOTES.replace("600", "12000");
    for sql in [
        COUNTED.to_owned(),
        format!(
            "{RANKED} UPDATE notes SET size = coalesce(size, 0) + (SELECT n FROM ranked WHERE ranked.id = notes.id)"
        ),
        format!(
            "{RANKED} UPDATE notes SET size = (SELECT n FROM ranked WHERE ranked.id = notes.id) WHERE id > 5000 AND id % 3 = 0"
        ),
        format!(
            "CREATE TABLE places (id INTEGER PRIMARY KEY, n); {RANKED} INSERT INTO places SELECT id, (SELECT n FROM ranked WHERE ranked.id = notes.id) FROM notes"
        ),
    ] {
        let program = with_twin(schema, &sql);
        let before = contents(&program.path("a.db"));
        // The first run ends after the statement has changed its way.
        program.ends(4, "run m.sql --in-place --stage 80");
        assert_eq!(
            program
                .ask("SELECT count(*) FROM _dotfill_scripts WHERE state ->> '$.current.is_whole'"),
            "1",
            "{sql}"
        );
        program.ends(0, "run m.sql --in-place");
        assert_as_plain(&program, &sql);
        program.ends(0, "rollback m.sql");
        assert_same(&contents(&program.path("a.db")), &before, &sql);
    }
}

#[test]
fn rows_that_move_before_the_way_changes_are_written_once() {
    let program = with_twin(&NOTES.replace("600", "12000"), COUNTED);
    program.ends(4, "run m.sql --in-place --stage 0.01");
    assert_eq!(program.ask("SELECT count(size) BETWEEN 1 AND 5000 FROM notes"), "1");
    program.ask("UPDATE notes SET id = 20000 WHERE id = 1; UPDATE notes SET id = -id WHERE id BETWEEN 9000 AND 9500");
    program.ends(4, "run m.sql --in-place --stage 80");
    assert_eq!(program.ask("SELECT state ->> '$.current.is_whole' FROM _dotfill_scripts"), "1");
    program.ends(0, "run m.sql --in-place");
    assert_eq!(program.ask("SELECT size, count(*) FROM notes GROUP BY 1"), "1|12000");
}

#[test]
fn a_roll_up_by_an_expression_takes_each_write() {
    let calls = |options: &str| {
        format!(
            "PRAGMA journal_mode = WAL; CREATE TABLE calls (id INTEGER PRIMARY KEY, at TEXT, tool TEXT) {options};
            INSERT INTO calls SELECT value, datetime(1700000000 + value * 3000, 'unixepoch'), iif(value % 9, 'a', 'b')
            FROM generate_series(1, 6000)"
        )
    };
    let writes = [
        "INSERT INTO calls VALUES (7000, '2023-11-20 10:00:00', 'a'), (7001, '2030-01-01', 'c');
        UPDATE calls SET at = '2023-11-20 11:00:00' WHERE id = 5000; DELETE FROM calls WHERE id = 3000",
        "INSERT INTO calls VALUES (7002, '2023-11-20 12:00:00', 'a'); UPDATE calls SET id = -1 WHERE id = 150",
        "UPDATE calls SET tool = 'b' WHERE id IN (5000, 7001); DELETE FROM calls WHERE id = 7002",
    ];
    for (options, day, declared) in [
        ("", "date(at)", "TEXT"),
        ("WITHOUT ROWID", "substr(at, 1, 10)", "DATE"),
        ("", "unixepoch(at) / 86400", "INTEGER"),
    ] {
        let sql = format!(
            "CREATE TABLE daily (day {declared}, tool TEXT, n INTEGER, PRIMARY KEY (day, tool));
            INSERT INTO daily SELECT {day}, tool, count(*) FROM calls GROUP BY 1, 2;"
        );
        let program = with_twin(&calls(options), &sql);
        // No proof may repair a row that catching up has missed.
        program.ends(4, "run m.sql --prepare --no-proof");
        let follower = program.command("run m.sql --prepare --follow --no-proof").spawn().unwrap();
        let application = connect(&program.path("a.db"));
        let log = program.ask(
            "SELECT name FROM sqlite_schema WHERE type = 'table' AND name GLOB '_dotfill_cut*log*'",
        );
        for write in writes {
            application.execute_batch(&format!("BEGIN IMMEDIATE; {write}; COMMIT")).unwrap();
            connect(&program.path("plain.db")).execute_batch(write).unwrap();
            while program.ask(&format!("SELECT count(*) FROM {log}")) != "0" {
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
        }
        program.ends(0, "run m.sql --atomic --no-proof");
        follower.wait_with_output().unwrap();
        assert_as_plain(&program, &sql);
    }
}

#[test]
fn an_error_of_every_row_names_none() {
    let syncing =
        "CREATE TABLE log (entry TEXT);
        CREATE TRIGGER syncs AFTER UPDATE ON notes BEGIN INSERT INTO log VALUES (sync_record(new.id)); END";
    let querying =
        "CREATE TRIGGER syncs AFTER UPDATE ON notes BEGIN SELECT sync_record(new.id); END";
    let frozen =
        "CREATE TRIGGER frozen BEFORE UPDATE ON notes BEGIN SELECT raise(ABORT, 'read-only'); END";
    for (trigger, sql, words) in [
        (syncing, FILL, "--load-extension PATH"),
        (querying, FILL, "--load-extension PATH"),
        (frozen, FILL, "read-only, for all 32 rows"),
        ("", "UPDATE notes SET body = size", "for all 32 rows"),
        ("", "UPDATE notes SET size = body ->> 'size'", "malformed JSON, for all 32 rows"),
    ] {
        for way in ["", "--atomic"] {
            let program = with_twin(&format!("{NOTES} {trigger}"), sql);
            let ended = program.call(&format!("run m.sql {way}"));
            let text = ended.text.split_whitespace().collect::<Vec<_>>().join(" ");
            let blames_row = text.contains("row (") || text.contains("--skip-errors");
            assert!(ended.code != 0 && text.contains(words) && !blames_row, "{way} {sql}: {text}");
            assert_eq!(program.ask("SELECT count(size) FROM notes"), "0");
        }
    }
}

#[test]
fn what_an_extension_writes_for_a_trigger_is_kept() {
    let trigger =
        "CREATE TRIGGER syncs AFTER UPDATE ON notes BEGIN SELECT sync_record(new.id); END;";
    for (stored, created) in [(trigger, ""), ("", trigger)] {
        let schema =
            format!("{} CREATE TABLE synced (note); {stored}", NOTES.replace("600", "6000"));
        let program = with_twin(&schema, &format!("{created} {FILL}"));
        compile_extension("recording.c", &program.path("sync.so"), &[]);
        let run = "run m.sql --load-extension sync.so";
        program.ends(6, &format!("{run} --atomic --max-lock 0s")).says(&["sync_record()"]);
        assert_eq!(program.ask("SELECT count(size) FROM notes"), "0");
        program.ends(0, &format!("{run} --max-lock 60s"));
        assert_eq!(program.ask("SELECT count(DISTINCT note) FROM synced"), "6000");
    }
}

#[test]
fn an_error_of_the_first_rows_names_one() {
    for way in ["", "--atomic"] {
        let program = with_twin(NOTES, "UPDATE notes SET body = iif(id > 500, 'new', NULL)");
        program.call(&format!("run m.sql {way}")).says(&["row (1)"]);
        assert_eq!(program.ask("SELECT count(*) FROM notes WHERE body = 'new'"), "0");
    }
}

#[test]
fn a_run_that_has_skipped_every_row_says_so() {
    for way in ["", "--atomic"] {
        let program =
            with_twin(&NOTES.replace("600", "120"), "UPDATE notes SET size = body ->> 'size'");
        let ended = program.ends(0, &format!("run m.sql --skip-errors {way}"));
        ended.says(&["line 1 has failed for every row"]);
        assert!(!ended.text.contains("done and verified"), "{ended:?}");
    }
}

#[test]
fn a_row_that_cannot_be_skipped_is_named() {
    let schema = format!("{NOTES} UPDATE notes SET topic = NULL WHERE id = 77");
    let program = with_twin(&schema, "ALTER TABLE notes ALTER COLUMN topic SET NOT NULL");
    program.call("run m.sql --skip-errors").says(&["row (77)", "--skip-errors"]);
}

#[test]
fn a_table_of_crsqlite_is_not_said_to_be_missing() {
    let schema = format!("{NOTES} CREATE TABLE notes__crsql_clock (key, site_id)");
    let program = with_twin(&schema, "CREATE INDEX by_site ON notes__crsql_clock (site_id)");
    program.refuses("plan", "m.sql", &["cr-sqlite's own tables"]);
}
