//! A fill that edits the table's pages leaves what the plain SQL leaves, and `SQLite` confirms it.

use dotfill::internal::engine;
use serde_json::Value;

use crate::common::watch::AfterCommit;
use crate::program::Program;
use crate::sql_file::SqlFile;

const ROWS: u64 = 12_000;
/// Without a limit, a fast machine derives so few rows in one transaction, and edits no pages.
const DERIVE: &str = "--derive --hold-ms 2";
const FILL: &str = "ALTER TABLE t ADD COLUMN twice INTEGER; UPDATE t SET twice = 2 * n;";

/// The table `t`, after which `rest` has run.
fn schema(ending: &str, rest: &str) -> String {
    format!(
        "PRAGMA journal_mode = WAL; CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER, note TEXT) {ending};
         INSERT INTO t SELECT value, value, printf('%60d', value) FROM generate_series(1, {ROWS}); {rest}"
    )
}

/// All rows with their types, in a sound database.
fn dump(program: &Program) -> String {
    assert_eq!(program.ask("PRAGMA integrity_check"), "ok");
    program.ask(".dump --data-only t")
}

fn plain_result(schema: &str, sql: &str) -> String {
    let twin = Program::new(schema);
    twin.ask(sql);
    dump(&twin)
}

fn rows_edited(report: &Value) -> u64 {
    report["usage"]["rows_edited"].as_u64().unwrap()
}

/// Runs `sql`, expects the plain result, and returns the report.
#[track_caller]
fn run_as_plain(schema: &str, sql: &str, flags: &str) -> (Program, Value) {
    let program = Program::new(schema);
    program.write("m.sql", sql);
    let report = program.ends(0, &format!("run m.sql --json --threads 2 {flags}")).json();
    assert!(dump(&program) == plain_result(schema, sql), "{schema}\n{sql}\n{flags}");
    (program, report)
}

#[test]
fn rows_that_are_older_than_a_column_keep_what_sqlite_shows_for_it() {
    let older = "ALTER TABLE t ADD COLUMN tags TEXT DEFAULT 'was'; ALTER TABLE t ADD COLUMN size REAL DEFAULT 3;
        UPDATE t SET tags = 'own' WHERE id % 50 = 0; PRAGMA writable_schema = ON;
        UPDATE sqlite_schema SET sql = replace(sql, '''was''', '(json_array())') WHERE name = 't';
        PRAGMA writable_schema = RESET; CREATE INDEX by_tags ON t (tags)";
    for (ending, flags) in [("", ""), ("WITHOUT ROWID", ""), ("", DERIVE)] {
        let (program, report) = run_as_plain(&schema(ending, older), FILL, flags);
        assert!(rows_edited(&report) > ROWS / 2, "{report}");
        assert_eq!(program.ask("SELECT count(tags), sum(size) FROM t NOT INDEXED"), "240|36000.0");
    }
    let (program, _) = run_as_plain(&schema("", older), FILL, "--atomic");
    program.write("index.sql", "CREATE INDEX by_both ON t (size, tags)");
    program.ends(0, "run index.sql --online-indexes");
    assert_eq!(program.ask("PRAGMA integrity_check"), "ok");
}

#[test]
fn a_column_with_an_empty_type_name_stores_numbers() {
    let schema = schema("", "ALTER TABLE t ADD COLUMN code \"\"");
    for flags in ["", DERIVE] {
        let sql = "UPDATE t SET code = printf('%d', n) WHERE code IS NULL";
        let (program, _) = run_as_plain(&schema, sql, flags);
        assert_eq!(program.ask("SELECT DISTINCT typeof(code) FROM t"), "integer");
    }
}

#[test]
fn edits_that_sqlite_contradicts_are_not_committed_and_statements_continue() {
    // Only one row lacks `kind`, and so gets the wrong value.
    let one_older =
        "ALTER TABLE t ADD COLUMN kind DEFAULT 'plain'; UPDATE t SET kind = 'own' WHERE id <> 7000";
    for ending in ["", "WITHOUT ROWID"] {
        let schema = schema(ending, one_older);
        let (source, _) = run_as_plain(&schema, FILL, "--derive --deltas deltas");
        let apply = format!("apply {}", source.path("deltas").display());
        for command in ["run m.sql", &format!("run m.sql {DERIVE}"), &apply] {
            let program = Program::new(&schema);
            program.write("m.sql", FILL);
            let start = crate::sabotaged::command_line();
            let mut sabotaged = std::process::Command::new(&start[0]);
            sabotaged.args(&start[1..]).arg("WrongDefaults").current_dir(program.path(""));
            let done = sabotaged
                .args(program.command(&format!("{command} --threads 2")).get_args())
                .output()
                .unwrap();
            let said = String::from_utf8_lossy(&done.stderr);
            assert!(done.status.success(), "{command}: {said}");
            let warning = "SQLite reads an unexpected value in column \"kind\"";
            assert_eq!(said.matches(warning).count(), 1, "{command}: {said}");
            assert!(dump(&program) == dump(&source), "{command}");
        }
    }
}

#[test]
fn leaves_whose_rows_stay_the_same_are_not_written() {
    let sql = "UPDATE t SET note = iif(id % 3000, note, note || ' is longer now')";
    for ending in ["", "WITHOUT ROWID"] {
        let schema = schema(ending, "UPDATE t SET n = zeroblob(500)");
        let (program, report) = run_as_plain(&schema, sql, "--in-place");
        let size = std::fs::metadata(program.path("a.db")).unwrap().len();
        assert!(rows_edited(&report) > ROWS / 2, "{report}");
        assert!(report["bytes_written"].as_u64().unwrap() < size / 2, "{size}: {report}");
    }
}

#[test]
fn a_virtual_column_allows_edits_unless_it_could_fail_the_statement() {
    for (column, is_edited) in [
        ("AS (json_extract(note, '$'))", true),
        ("AS (n % 7 IN (1, 2, 5) OR upper(n) = 'X')", true),
        ("AS (n + 1) NOT NULL", false),
        ("AS (json_extract(n, '$'))", false),
        ("AS (n + 1); CREATE INDEX by_g ON t (g)", false),
        ("AS (n + 1) CHECK (g <> 0)", false),
    ] {
        for ending in ["", "WITHOUT ROWID"] {
            let schema = schema(ending, &format!("ALTER TABLE t ADD COLUMN g {column}"));
            let sql = "ALTER TABLE t ADD COLUMN c; UPDATE t SET n = id * 3, c = id";
            let (_, report) = run_as_plain(&schema, sql, "--in-place");
            assert_eq!(rows_edited(&report) > ROWS / 2, is_edited, "{column} {ending}");
        }
    }
    let unreadable = "UPDATE t SET note = 'no JSON' WHERE id = 9000;
                      ALTER TABLE t ADD COLUMN g AS (json_extract(note, '$'))";
    let program = Program::new(&schema("", unreadable));
    program.write("m.sql", FILL);
    program.ends(1, "run m.sql").says(&["(9000)", "malformed JSON"]);
}

#[test]
fn emptied_converted_and_staged_values_are_edits_and_are_rolled_back() {
    let rest = "ALTER TABLE t ADD COLUMN size REAL DEFAULT 0; ALTER TABLE t ADD COLUMN any NUMERIC;
                UPDATE t SET size = id WHERE id > 100; CREATE TABLE picked AS SELECT id FROM t WHERE id % 5";
    let texts = "CASE id % 9 WHEN 0 THEN ' 12 ' WHEN 1 THEN '1.50' WHEN 2 THEN '-0' WHEN 3 THEN '1e3' \
                 WHEN 4 THEN '9007199254740993' WHEN 5 THEN '2027-01' WHEN 6 THEN '+007' ELSE '' || -id END";
    for (sql, ending) in [
        ("UPDATE t SET note = NULL", ""),
        ("UPDATE t SET note = iif(id % 200, trim(note), ''), size = id % 3", "WITHOUT ROWID"),
        (&format!("UPDATE t SET n = {texts}, size = {texts}, any = {texts}, note = id / 4.0"), ""),
        ("UPDATE t SET note = NULL WHERE id IN (SELECT id FROM picked)", ""),
        ("UPDATE t SET n = -n WHERE n IN (SELECT id FROM picked)", "WITHOUT ROWID"),
    ] {
        let schema = schema(ending, rest);
        let (program, report) = run_as_plain(&schema, sql, "--in-place");
        assert!(rows_edited(&report) > ROWS * 2 / 3, "{sql}: {report}");
        assert_eq!(report["statements"][0]["fill_method"], "pages", "{sql}");
        program.ends(0, "rollback m.sql");
        assert!(dump(&program) == dump(&Program::new(&schema)), "{sql}");
    }
}

#[test]
fn a_scan_for_many_matches_does_not_fail_for_a_row_that_the_index_passes_over() {
    for unmatched in ["'1'", "'no JSON'"] {
        let rest = format!(
            "UPDATE t SET n = id * 7 % 1000; CREATE INDEX by_n ON t (n, note);
             UPDATE t SET note = {unmatched} WHERE n = 999; ALTER TABLE t ADD COLUMN c;
             CREATE TABLE picked AS SELECT value FROM generate_series(1, 700)"
        );
        let sql = "UPDATE t SET c = id WHERE json_type(note) = 'integer' AND n IN picked";
        let (_, report) = run_as_plain(&schema("", &rest), sql, "--in-place");
        assert_eq!(rows_edited(&report), ROWS * 7 / 10);
    }
}

#[test]
fn a_new_row_with_the_key_of_an_emptied_one_gets_no_old_value() {
    let (program, _) = run_as_plain(&schema("", ""), "UPDATE t SET note = NULL", "--in-place");
    program.ask("REPLACE INTO t VALUES (6000, -1, NULL)");
    program.call("rollback m.sql");
    assert_eq!(program.ask("SELECT id FROM t WHERE note IS NULL"), "6000");
}

#[test]
fn rows_that_the_application_writes_before_their_cell_is_emptied_are_rolled_back() {
    let table = format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, note TEXT, views, body);
         WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT {ROWS})
         INSERT INTO t SELECT x, printf('%60d', x), 0, zeroblob(iif(x % 700, 1, 9000)) FROM c"
    );
    for condition in ["", "WHERE id IN (SELECT id FROM t)"] {
        let mut scene = SqlFile::in_place(&table, &format!("UPDATE t SET note = NULL {condition}"));
        (scene.options.tuning.batch_rows_max, scene.options.tuning.threads) = (2000, 2);
        // Of a large row, this changes only an overflow page.
        let writes = AfterCommit::new(|_| {
            scene.write(
                "UPDATE t SET views = views + 1 WHERE id % 1777 = 0 AND note NOT NULL;
                 UPDATE t SET body = CAST(zeroblob(8990) || randomblob(10) AS BLOB)
                 WHERE id % 700 = 0 AND note NOT NULL",
            );
        });
        let report = engine::run(&scene.db, &scene.migration(), &scene.options, &writes).unwrap();
        let fill = &report.script.unwrap().statements[0].fill;
        assert_eq!(fill.method.as_deref(), Some("pages"), "{condition}");
        assert_eq!(scene.read("SELECT count(note) FROM t"), "0");
        scene.rollback();
        assert_eq!(scene.read("SELECT count(note) FROM t"), ROWS.to_string(), "{condition}");
    }
}

#[test]
fn plan_names_the_obstacle_of_a_derived_column() {
    let file = "-- dotfill: derive\nUPDATE t SET c = id WHERE c IS NULL";
    for index in ["", "CREATE INDEX by_c ON t (c)"] {
        let program = Program::new(&schema("", &format!("ALTER TABLE t ADD c; {index}")));
        program.write("m.sql", file);
        let plan = program.ends(0, "plan m.sql --json").json();
        let words = "row by row, because it must update the index";
        assert_eq!(plan["changes"][0]["hints"].to_string().contains(words), !index.is_empty());
    }
}

#[test]
fn plan_run_and_status_name_the_obstacle_and_its_remedy_removes_it() {
    let trigger = "ALTER TABLE t ADD c; CREATE TRIGGER r AFTER UPDATE ON t BEGIN DELETE FROM t WHERE id = 0; END";
    let large =
        "DELETE FROM t WHERE id > 4500; UPDATE t SET note = zeroblob(4200); ALTER TABLE t ADD c";
    for (rest, reason, remedy) in [
        ("ALTER TABLE t ADD c CHECK (c > 0)", "a CHECK", None),
        ("ALTER TABLE t ADD c; CREATE INDEX by_c ON t (c)", "the index \"by_c\"", None),
        ("ALTER TABLE t ADD c REFERENCES t", "a foreign key", Some("--foreign-keys off")),
        (trigger, "a trigger", Some("--user-triggers skip")),
        (large, "do not fit into one page", None),
    ] {
        let program = Program::new(&schema("", rest));
        program.write("m.sql", "UPDATE t SET c = id");
        let words = ["row by row, because", reason, remedy.unwrap_or_default()];
        program.ends(0, "plan m.sql --in-place").says(&words);
        if rest != large {
            program.call("run m.sql --in-place --stage 50");
            program.call("status").says(&words[..2]);
            program.call("status --json").says(&[r#""fill_method":"rows""#]);
        }
        program.ends(0, "run m.sql --in-place -v").says(&words);

        let Some(flags) = remedy else { continue };
        program.ends(0, "rollback m.sql");
        for command in ["plan", "run"] {
            let report =
                program.ends(0, &format!("{command} m.sql --in-place --json {flags}")).json();
            assert_eq!(report["statements"][0]["fill_method"], "pages", "{flags}: {report}");
        }
    }
}
