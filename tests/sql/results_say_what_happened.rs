//! A result claims no more than was shown, and reports only failures that the plain file has too.

use dotfill::internal::engine;

use crate::program::Program;
use crate::sql_file::{AfterCommit, HUNDRED, SqlFile, connect};

const CONVERT: &str = "UPDATE t SET n = n * 100; ALTER TABLE t DROP note;";

fn program(sql: &str) -> Program {
    let program = Program::new(
        "PRAGMA journal_mode = WAL; CREATE TABLE t (id INTEGER PRIMARY KEY, n INT, note TEXT);
         INSERT INTO t SELECT value, value, 'a' FROM generate_series(1, 1000)",
    );
    program.write("m.sql", sql);
    program
}

#[test]
fn a_file_without_a_proof_is_not_called_verified() {
    let program = program(CONVERT);
    for command in ["run m.sql --no-proof", "run m.sql", "wait m.sql"] {
        let text = program.ends(0, command).text;
        assert!(text.starts_with("m: done without a proof"), "{command}: {text}");
    }
}

#[test]
fn a_failure_says_whether_the_file_has_switched() {
    let program = program(CONVERT);
    program.ask("CREATE UNIQUE INDEX i ON t (n % 100000)");
    program.ask("UPDATE t SET n = 1001 WHERE id = 2");
    assert!(!program.ends(1, "run m.sql --json").text.contains("switched"));

    program.ask("DROP INDEX i");
    let ended = program.ends(1, "run m.sql --json --left missing/list");
    assert!(ended.json()["switched_at"].is_string(), "{}", ended.text);
    ended.says(&["the file has switched", "\"has_switched\":true"]);
}

#[test]
fn a_failed_rollback_says_whether_it_has_taken_effect() {
    let program = program(CONVERT);
    program.ends(0, "run m.sql --reversible");

    let rollback = "rollback m.sql --json --left missing/list";
    assert!(!program.ends(1, &format!("{rollback} --prepare")).text.contains("is_rolled_back"));
    program.ends(1, rollback).says(&["the rollback has taken effect", "\"is_rolled_back\":true"]);
    assert_eq!(program.ask("SELECT sum(n) FROM t"), "500500");
}

#[test]
fn prove_switches_nothing_without_a_verdict() {
    let program = program("UPDATE t SET n = iif(id = 5, json('{'), 0)");
    program
        .ends(6, "run m.sql --atomic --skip-errors --prove")
        .says(&["undecided", "leave out --prove"]);
    assert_eq!(program.ask("SELECT sum(n) FROM t"), "500500");
    program.ends(0, "run m.sql --skip-errors");
    assert_eq!(program.ask("SELECT sum(n) FROM t"), "5");
}

#[test]
fn deny_all_includes_mixed_values() {
    let program = program("UPDATE t SET note = lower(note)");
    for denied in ["all", "mixed-values"] {
        program.ends(6, &format!("plan m.sql --in-place --deny {denied}"));
    }
}

#[test]
fn many_duplicates_end_the_copy_early() {
    let program = program(
        "CREATE TABLE u (id INTEGER PRIMARY KEY, n UNIQUE); INSERT INTO u SELECT id, n / 10 FROM t; DROP TABLE t",
    );
    // A copy of pages meets its duplicates only when it builds the index.
    program
        .ends(1, "run m.sql --no-pages")
        .says(&["table \"t\", row (", "UNIQUE constraint failed: u.n"]);
    assert_eq!(program.ask("SELECT count(*) < 100 FROM _dotfill_cut_1_copy0"), "1");

    program.ask("UPDATE t SET n = id * 10");
    program.ends(0, "run m.sql");
    assert_eq!(program.ask("SELECT sum(n) FROM u"), "500500");
}

#[test]
fn a_slice_that_fails_ends_no_run_if_the_file_succeeds_on_a_snapshot() {
    let schema = format!("{HUNDRED} UPDATE t SET note = '{{}}' WHERE n <> 53");
    let mut scene = SqlFile::new(&schema, "UPDATE t SET n = length(json(note))");
    (scene.options.sql.atomic, scene.options.tuning.batch_rows_max) = (true, 40);

    // The rows before the failing one are stored after its slice has failed.
    let correct = "UPDATE t SET note = '{}' WHERE note = 'a' AND (SELECT count(*) FROM _dotfill_cut_1_copy0) = 52";
    let application = AfterCommit(parking_lot::Mutex::new(|| {
        let _ = connect(&scene.db).execute(correct, []);
    }));
    let report = engine::run(&scene.db, &scene.migration(), &scene.options, &application).unwrap();
    assert_eq!(report.script.unwrap().way.unwrap(), "cut-over");
    assert_eq!(scene.read("SELECT sum(n) FROM t"), "200");
}

#[test]
fn a_table_that_refers_to_itself_sets_another_key_online() {
    let schema = "CREATE TABLE teams (id INTEGER PRIMARY KEY); INSERT INTO teams VALUES (0), (1);
        CREATE TABLE staff (id INTEGER PRIMARY KEY, boss REFERENCES staff, team REFERENCES teams, code UNIQUE);
        CREATE INDEX by_boss ON staff (boss); CREATE TABLE badges (code REFERENCES staff (code));
        WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 200)
        INSERT INTO staff (id, boss) SELECT x, nullif(x / 2, 0) FROM c";
    for set in ["team = id % 2", "code = id"] {
        let mut scene = SqlFile::new(schema, &format!("UPDATE staff SET {set}"));
        scene.options.sql.max_lock = Some(std::time::Duration::ZERO);
        scene.switches_after("INSERT INTO staff (id, boss) VALUES (999, 150)");
    }
}

#[test]
fn an_error_of_the_library_says_that_the_file_has_switched() {
    let scene = SqlFile::new(HUNDRED, CONVERT);
    let has_switched = || engine::has_switched(&scene.db, &scene.migration()).unwrap();
    assert!(!has_switched());

    let damage = AfterCommit(parking_lot::Mutex::new(|| {
        if has_switched() {
            scene.write("DROP TABLE IF EXISTS _dotfill_events");
        }
    }));
    let error = engine::run(&scene.db, &scene.migration(), &scene.options, &damage).unwrap_err();
    assert!(error.to_string().contains("the file has switched"), "{error}");
}

#[test]
fn a_new_constraint_says_what_is_wrong_with_a_row() {
    for (change, words) in [
        ("ALTER COLUMN email SET NOT NULL", "email is NULL"),
        ("ADD CONSTRAINT lucky CHECK (id <> 77)", "CHECK constraint failed: id <> 77"),
    ] {
        let program = Program::new(
            "CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT);
            INSERT INTO users SELECT value, nullif(value, 77) FROM generate_series(1, 500)",
        );
        program.write("m.sql", &format!("ALTER TABLE users {change};"));
        program.ends(1, "run m.sql").says(&[&format!("row (77): {words}")]);
    }
}

#[test]
fn an_index_that_is_built_in_one_transaction_names_its_failing_row() {
    for sql in [
        "ALTER TABLE t ADD owner AS (note ->> 'owner'); CREATE INDEX i ON t (owner DESC)",
        "CREATE INDEX i ON t (id) WHERE note ->> 'owner' > 3",
        "CREATE UNIQUE INDEX i ON t (min(id, 77)) WHERE id < 79",
    ] {
        let program = Program::new(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, note TEXT);
            INSERT INTO t SELECT value, iif(value = 77, '', '{}') FROM generate_series(1, 90)",
        );
        program.write("m.sql", sql);
        program.ends(1, "run m.sql --in-place").says(&["(77)"]);
    }
}

#[test]
fn a_warning_names_the_one_of_several_rebuilds_that_causes_it() {
    let program = Program::new("CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE, b)");
    let rebuilds = ["a UNIQUE, b", "a, b", "a"].map(|columns| {
        format!(
            "CREATE TABLE n (id INTEGER PRIMARY KEY, {columns}); INSERT INTO n (id, a) \
             SELECT id, a FROM t; DROP TABLE t; ALTER TABLE n RENAME TO t;\n"
        )
    });
    program.write("m.sql", &rebuilds.concat());
    program.ends(0, "plan m.sql").says(&["2, lost-index", "3, dropped-column"]);
}

#[test]
fn a_definition_in_latin_1_is_packed_and_named_in_a_refusal() {
    let program = Program::new(
        "CREATE TABLE cafe (v); CREATE TABLE t (n);
        INSERT INTO cafe SELECT zeroblob(300) FROM generate_series(1, 4000);
        DELETE FROM cafe WHERE rowid % 2; PRAGMA writable_schema = ON;
        UPDATE sqlite_schema SET name = 'caf' || x'e9', tbl_name = 'caf' || x'e9',
          sql = 'CREATE TABLE caf' || x'e9' || ' (v)' WHERE name = 'cafe'",
    );
    program.ends(0, "shrink --pack");
    assert!(program.path("a.db").metadata().unwrap().len() < 800_000);
    assert_eq!(program.ask("PRAGMA integrity_check"), "ok");
    program.write("m.sql", "UPDATE t SET n = 1");
    for command in ["plan m.sql", "run m.sql"] {
        program.ends(1, command).says(&["table \"caf", "not valid UTF-8"]);
    }
}

#[test]
fn the_json_has_the_warnings_that_quiet_hides() {
    let program = program("UPDATE t SET note = 'b';");
    program.ask("CREATE TABLE _litestream_seq (id, seq); CREATE TABLE _litestream_lock (id)");
    program.write("failing.sql", "UPDATE t SET note = json('{');");
    program.write("all/1.sql", "UPDATE t SET note = 'c'; CREATE TABLE more (n);");
    // A warning of the log fails no check.
    program.ends(0, "plan all --deny all --json");
    for (code, command) in
        [(0, "plan m.sql"), (0, "run m.sql"), (0, "plan all"), (1, "run failing.sql")]
    {
        let ended = program.ends(code, &format!("{command} --quiet --json"));
        let warnings = ended.json()["warnings"].as_array().unwrap().clone();
        let about_backup = warnings.iter().filter(|one| one.to_string().contains("Litestream"));
        assert_eq!(about_backup.map(|one| &one["name"]).collect::<Vec<_>>(), ["log"], "{ended:?}");
        assert!(!ended.text.contains("WARN"), "{ended:?}");
    }
}

#[test]
fn every_run_and_apply_has_its_usage() {
    let program = program("ALTER TABLE t ADD twice INTEGER; UPDATE t SET twice = 2 * n;");
    program.write("all/1.sql", "CREATE TABLE u (n); INSERT INTO u VALUES (1);");
    program.write("group/2.sql", "ALTER TABLE u ADD m; UPDATE u SET m = n;");
    program.write("group/3.sql", "ALTER TABLE u DROP n;");
    for command in ["run all", "run group --together"] {
        let result = program.ends(0, &format!("{command} --json")).json();
        assert_eq!(result["warnings"], serde_json::json!([]), "{result}");
        for file in result["migrations"].as_array().unwrap() {
            assert_eq!(file["usage"]["rows_edited"], 0, "{result}");
        }
    }

    program.ask("INSERT INTO t SELECT value, value, 'a' FROM generate_series(1001, 20000)");
    std::fs::copy(program.path("a.db"), program.path("before.db")).unwrap();
    program.ends(0, "run m.sql --derive --deltas deltas");
    program.ask(&format!(".restore '{}'", program.path("before.db").display()));
    let applied = program.ends(0, "apply deltas --json").json();
    assert!(applied["usage"]["rows_edited"].as_u64() > Some(10_000), "{applied}");
}
