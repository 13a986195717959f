//! Migrations that depend on each other take effect together, and each still has its own record.

use serde_json::{Value, json};

use crate::program::{Ended, Program};

const SCHEMA: &str = "PRAGMA journal_mode = WAL;
    CREATE TABLE schema_migrations (version varchar(128) PRIMARY KEY);
    CREATE TABLE goods (id INTEGER PRIMARY KEY, name TEXT, euros INT, cents INT);
    CREATE TABLE sales (id INTEGER PRIMARY KEY, good INT REFERENCES goods DEFERRABLE INITIALLY DEFERRED);
    CREATE TRIGGER sold AFTER DELETE ON sales BEGIN SELECT 1; END;
    INSERT INTO goods SELECT value, 'a', 1, NULL FROM generate_series(1, 2500);
    INSERT INTO sales SELECT id, id FROM goods";
const FILL: &str =
    "UPDATE goods SET cents = euros * 100;\n-- migrate:down\nUPDATE goods SET euros = cents / 100";
const DROP: &str =
    "ALTER TABLE goods DROP euros;\n-- migrate:down\nALTER TABLE goods ADD euros INT";
const DOUBLE: &str = "UPDATE goods SET cents = cents * 2";
const WRITES: &str =
    "UPDATE goods SET euros = 7 WHERE id = 1; INSERT INTO goods (id, euros) VALUES (9000, 7)";
const WRITTEN: &str = "SELECT group_concat(cents) FROM goods WHERE id IN (1, 9000)";
const HISTORY: &str = "SELECT group_concat(version) FROM schema_migrations";
const OURS: &str = "SELECT name FROM sqlite_schema WHERE name GLOB '*_dotfill*'";

/// A limit keeps a small database from taking the short way.
const RUN: &str = "run f --batch-rows-max 500";

/// A folder of dbmate with the files `1_m.sql`, `2_m.sql` and so on. Their SQL begins in line 2.
fn folder(files: &[&str]) -> Program {
    let program = Program::new(SCHEMA);
    files.iter().zip(1..).for_each(|(sql, number)| write(&program, number, sql));
    program
}

fn write(program: &Program, number: usize, sql: &str) {
    let down = if sql.contains("migrate:down") { "" } else { "-- migrate:down\n" };
    program.write(&format!("f/{number}_m.sql"), &format!("-- migrate:up\n{sql};\n{down}"));
}

/// The value of `key` for each migration of a result.
fn each(ended: &Ended, key: &str) -> Value {
    ended.json()["migrations"].as_array().unwrap().iter().map(|one| one[key].clone()).collect()
}

#[test]
#[ignore = "slow"]
fn only_dependent_files_and_those_between_them_are_a_group() {
    let copy = "CREATE TABLE new AS SELECT id, euros FROM goods";
    let trigger = "CREATE TRIGGER sold AFTER DELETE ON sales BEGIN SELECT 2; END";
    let counter =
        "CREATE TRIGGER t AFTER INSERT ON sales BEGIN UPDATE goods SET cents = cents + 1; END";
    let purge = "DELETE FROM goods WHERE name = 'b'";
    let cases: [(&str, &[&str]); 30] = [
        ("-ggg-", &["CREATE TABLE x (a)", FILL, "CREATE TABLE y (a)", DROP, "CREATE TABLE z (a)"]),
        ("gg", &[FILL, "UPDATE goods SET euros = NULL"]),
        ("gg", &[FILL, "UPDATE goods SET name = cents"]),
        ("gg", &[FILL, "DELETE FROM goods WHERE cents IS NULL"]),
        ("gg", &["UPDATE goods SET name = id", "CREATE UNIQUE INDEX u ON goods (name)"]),
        ("gg", &[copy, "CREATE TRIGGER t AFTER INSERT ON goods BEGIN DELETE FROM new; END"]),
        ("ggg", &[copy, "ALTER TABLE goods RENAME euros TO old", "ALTER TABLE goods DROP old"]),
        (
            "ggg",
            &[
                FILL,
                "ALTER TABLE goods ADD x; UPDATE goods SET x = name || cents",
                "ALTER TABLE goods DROP name",
            ],
        ),
        ("ggg", &["DROP TRIGGER sold", FILL, trigger]),
        (
            "gg",
            &[
                "ALTER TABLE sales RENAME TO old; CREATE TABLE sales (id)",
                "INSERT INTO sales SELECT id FROM old",
            ],
        ),
        ("gg", &[FILL, "ALTER TABLE goods DROP name"]),
        ("gg", &[counter, FILL]),
        ("--", &["CREATE TRIGGER t AFTER INSERT ON goods BEGIN SELECT 1; END", FILL]),
        ("--", &[FILL, "UPDATE goods SET name = upper(name)"]),
        ("gg-", &[FILL, DROP, "UPDATE goods SET name = upper(name)"]),
        ("--", &["ALTER TABLE goods RENAME euros TO e", "UPDATE goods SET cents = e"]),
        (
            "gg",
            &[
                &format!("{DOUBLE}; ALTER TABLE goods RENAME cents TO c"),
                "UPDATE goods SET name = c",
            ],
        ),
        ("--", &[purge, FILL]),
        ("gg", &[purge, "UPDATE goods SET cents = (SELECT count(*) FROM goods)"]),
        ("gg", &[purge, "CREATE UNIQUE INDEX u ON goods (cents)"]),
        ("gg", &["ALTER TABLE sales RENAME TO old", "CREATE VIEW sales AS SELECT * FROM old"]),
        ("gg", &[DROP, "ALTER TABLE goods ADD euros"]),
        ("--", &[FILL, "DROP TRIGGER sold"]),
        ("--", &[FILL, "CREATE VIEW v AS SELECT * FROM goods; ALTER TABLE goods ADD x; ANALYZE"]),
        ("--", &["ALTER TABLE goods DROP name", FILL]),
        ("--", &["INSERT INTO goods (euros) VALUES (1)", FILL]),
        ("--", &[FILL, "CREATE INDEX i ON goods (cents)"]),
        ("gg", &[FILL, "ALTER TABLE goods ADD x; UPDATE goods SET x = cents"]),
        ("gg", &["INSERT INTO goods (euros) VALUES (1)", DROP]),
        ("---", &[FILL, "CREATE TABLE x (a, b); UPDATE x SET b = a", "ALTER TABLE x DROP a"]),
    ];
    for (wanted, files) in cases {
        let groups = each(&folder(files).ends(0, "plan f --json"), "group");
        let letter = |group: &Value| if group.is_null() { '-' } else { 'g' };
        let got: String = groups.as_array().unwrap().iter().map(letter).collect();
        assert_eq!(got, wanted, "{files:?}");
    }
}

#[test]
fn every_command_names_each_member() {
    let program = folder(&[FILL, DROP]);
    program.ends(4, &format!("{RUN} --stage 50"));
    program.ask(WRITES);
    assert_eq!(program.ask(HISTORY), "");
    assert_eq!(each(&program.ends(4, "status --json"), "id"), json!(["1-m", "2-m"]));
    program.ends(2, "run f/1_m.sql").says(&["unfinished group", "1-m, 2-m"]);
    for command in ["plan f", "pause 2-m", "resume f", "report 1-m"] {
        program.ends(0, command);
    }

    let ran = program.ends(0, "run f --json");
    assert_eq!(each(&ran, "copy_proof"), json!(["passed", "passed"]));
    assert_eq!(each(&ran, "dropped_at_line"), json!([null, 2]));
    assert_eq!([program.ask(WRITTEN), program.ask(HISTORY)], ["700,700", "1,2"]);

    program.ends(0, "run f/1_m.sql").says(&["earlier"]);
    for command in ["run", "status", "wait", "verify", "close"] {
        let ids = each(&program.ends(0, &format!("{command} f --json")), "id");
        assert_eq!(ids, json!(["1-m", "2-m"]), "{command}");
    }
    program.ends(0, "forget f");
    assert_eq!(program.ask(OURS), "");
}

#[test]
#[ignore = "slow"]
fn a_failing_member_leaves_those_before_it_applied_unless_all_were_asked_for() {
    for (flag, history) in [("", "1"), ("--no-undo", "1"), ("--together", "")] {
        let program = folder(&[FILL, "UPDATE goods SET name = json(name) WHERE id = 900", DROP]);
        let failed = program.ends(1, &format!("{RUN} {flag} --json"));
        failed.says(&["f/2_m.sql:2: ", "malformed JSON"]);
        assert_eq!(failed.json()["id"], "2-m");
        assert_eq!(program.ask(HISTORY), history);
        program.ends(1, "status f").says(&["f/2_m.sql:2: "]);

        write(&program, 2, DOUBLE);
        program.ends(0, RUN);
        assert_eq!([program.ask(WRITTEN), program.ask(HISTORY)], ["200", "1,2,3"]);
    }
}

#[test]
fn pragmas_and_temporary_objects_end_with_their_member() {
    let program = folder(&[
        "PRAGMA case_sensitive_like = ON; CREATE TEMP TABLE sales AS SELECT 5 AS id;
         UPDATE goods SET cents = (name LIKE 'A') + (SELECT id FROM sales);
         CREATE TEMP TRIGGER t AFTER UPDATE OF cents ON goods BEGIN SELECT raise(ABORT, 'left'); END",
        "UPDATE goods SET cents = cents * 100 + (name LIKE 'A') * 10 + (SELECT id FROM sales WHERE id = 1)",
    ]);
    program.ends(0, RUN).says(&["(1-m, 2-m)"]);
    assert_eq!(program.ask(WRITTEN), "511");
}

#[test]
fn a_later_member_cannot_repair_a_deferred_key() {
    for command in ["run f", RUN, "run f --together"] {
        let program =
            folder(&["UPDATE sales SET good = -good", "UPDATE sales SET good = abs(good)"]);
        program
            .ends(1, &format!("{command} --foreign-keys on"))
            .says(&["f/1_m.sql:2", "FOREIGN KEY"]);
        assert_eq!(program.ask(HISTORY), "", "{command}");
    }
}

#[test]
fn in_place_a_drop_stops_only_if_it_would_lose_a_write() {
    folder(&[FILL, DROP]).ends(0, &format!("{RUN} --in-place"));

    let program = folder(&[FILL, DROP]);
    program.ends(4, &format!("{RUN} --in-place --stage 50"));
    program.ask(WRITES);
    for command in ["run f --in-place", "run f"] {
        program.ends(6, command).says(&["f/2_m.sql:2", "is not dropped"]);
        assert_eq!(program.ask(HISTORY), "1");
    }
    program.ends(0, "rollback f");
    program.ends(0, "run f");
    assert_eq!([program.ask(WRITTEN), program.ask(HISTORY)], ["700,700", "1,2"]);
}

#[test]
fn a_file_that_has_begun_alone_joins_its_group_or_stops_the_deploy() {
    for flag in ["--in-place --stage 50", "--stage 50", "--prepare"] {
        let program = folder(&[FILL]);
        program.ends(4, &format!("{RUN} {flag}"));
        program.ask(WRITES);
        write(&program, 2, DROP);
        if flag.contains("--in-place") {
            program.ends(6, "run f").says(&["f/2_m.sql", "dotfill rollback 1-m --db a.db"]);
            program.ends(0, "rollback 1-m");
        }
        program.ends(0, "run f");
        assert_eq!([program.ask(WRITTEN), program.ask(HISTORY)], ["700,700", "1,2"]);
    }
}

#[test]
fn a_file_that_has_begun_alone_continues_only_if_nobody_has_written() {
    for (write_meanwhile, code) in [("SELECT 1", 0), ("UPDATE goods SET euros = 7 WHERE id = 1", 6)]
    {
        let program = folder(&[FILL]);
        program.ends(4, &format!("{RUN} --in-place --stage 30"));
        program.ask(write_meanwhile);
        program.ends(4, &format!("{RUN} --in-place --stage 70"));
        write(&program, 2, DROP);
        program.ends(code, "run f");
    }
}

#[test]
fn a_toml_file_inside_a_group_stops_the_deploy() {
    let program = folder(&[FILL, DROP]);
    let change = "kind = 'column'\ntable = 'sales'\ncolumn = 'x'\ntype = 'INT'\nvalue = 'good'";
    program.write("f/1_n.toml", &format!("id = 'n'\n[[change]]\n{change}"));
    program.ends(6, "run f").says(&["f/1_n.toml", "--drop-anyway"]);
    program.ends(2, "run f --together").says(&["only SQL files"]);
    assert_eq!(program.ask(OURS), "");
    program.ends(0, "run f --drop-anyway");
}

#[test]
fn a_prepared_deploy_takes_in_a_new_file_and_goes_back_as_one() {
    let add = "ALTER TABLE goods ADD cents INT;\n-- migrate:down\nALTER TABLE goods DROP cents";
    let program = folder(&[add, FILL]);
    program.ask("ALTER TABLE goods DROP cents");
    program.ends(4, "run f --together --reversible --prepare");
    write(&program, 3, DROP);
    program.ask(WRITES);
    program.ends(0, "run f");
    assert_eq!([program.ask(WRITTEN), program.ask(HISTORY)], ["700,700", "1,2,3"]);

    program.ask("UPDATE goods SET cents = 800 WHERE id = 2");
    assert_eq!(each(&program.ends(0, "rollback f --json"), "id"), json!(["3-m", "2-m", "1-m"]));
    assert_eq!(program.ask("SELECT group_concat(euros) FROM goods WHERE id < 4"), "7,8,1");
    assert_eq!(program.ask(HISTORY), "");
    program.ends(0, "forget f");
    assert_eq!(program.ask(OURS), "");
}

#[test]
#[ignore = "slow"]
fn rollback_takes_together_for_files_that_have_run_as_one_group() {
    let create = "CREATE TABLE x (a);\n-- migrate:down\nDROP TABLE x";
    // The down migration of the fill leaves its column as it is.
    for (flags, cents) in [("--together", "100"), ("--together --reversible", "")] {
        let program = folder(&[FILL, create]);
        program.ends(0, &format!("{RUN} {flags}"));
        program.ends(0, "rollback f --together");
        assert_eq!([program.ask(WRITTEN), program.ask(HISTORY)], [cents, ""]);
    }

    let program = folder(&[FILL, create]);
    program.ends(0, RUN);
    // A list of all files would stand for the folder.
    write(&program, 3, DOUBLE);
    let refused = program.ends(2, "rollback f/1_m.sql f/2_m.sql --together");
    refused.says(&["not run as one group", "2-m"]);
    assert_eq!(program.ask(HISTORY), "1,2");
    program.ends(0, "rollback f --together");
    assert_eq!(program.ask(HISTORY), "1");
}

#[test]
fn ways_down_undo_the_newest_file_or_all_that_were_asked_for() {
    for (flag, history) in [("", "1"), ("--together", "")] {
        let program = folder(&[FILL, DROP]);
        program.ends(0, &format!("{RUN} {flag}"));
        program.ends(0, "rollback f --down");
        assert_eq!(program.ask(HISTORY), history);
        program.ends(0, RUN);
        assert_eq!([program.ask(WRITTEN), program.ask(HISTORY)], ["100", "1,2"]);
    }
}

#[test]
fn only_the_members_that_the_tool_has_reverted_run_again() {
    let program = folder(&[FILL, DOUBLE]);
    program.ends(0, RUN);
    program.ends(2, "rollback f/1_m.sql").says(&["cannot be rolled back alone"]);

    for (kept, wanted) in [(0, "200"), (1, "6")] {
        program.ask(&format!(
            "UPDATE goods SET cents = 3; DELETE FROM schema_migrations WHERE version > '{kept}'"
        ));
        program.ends(0, RUN);
        assert_eq!([program.ask(WRITTEN), program.ask(HISTORY)], [wanted, "1,2"]);
    }
}

#[test]
fn each_database_forms_its_own_groups_of_a_list_of_files() {
    let program = folder(&[FILL, DOUBLE, DROP, "SELECT 1"]);
    std::fs::copy(program.path("a.db"), program.path("b.db")).unwrap();
    program.ends(0, "run f/1_m.sql");

    let run = "run f/1_m.sql f/2_m.sql f/3_m.sql --together --db b.db";
    program.ends(4, &format!("{run} --prepare"));
    let attach = format!("ATTACH '{}' AS b", program.path("b.db").display());
    program.ask(&format!("{attach}; UPDATE b.goods SET euros = 7 WHERE id = 1"));
    program.ends(0, run).says(&["2 databases verified"]);
    assert_eq!(program.ask(WRITTEN), "200");
    assert_eq!(program.ask(&format!("{attach}; SELECT cents FROM b.goods WHERE id = 1")), "1400");
}

#[test]
fn several_processes_apply_a_group_once() {
    let program = folder(&["UPDATE goods SET euros = euros + 1", FILL, DOUBLE]);
    let children = [(); 3].map(|()| program.command(RUN).spawn().unwrap());
    for ended in children.map(|child| child.wait_with_output().unwrap()) {
        assert!(ended.status.success(), "{ended:?}");
    }
    assert_eq!([program.ask(WRITTEN), program.ask(HISTORY)], ["400", "1,2,3"]);
}

#[test]
fn reads_through_views_triggers_and_search_indexes_count() {
    let view = "CREATE VIEW v AS SELECT euros FROM goods; CREATE TABLE kept AS SELECT * FROM v";
    let index = "CREATE VIRTUAL TABLE s USING fts5 (name, content = 'goods', content_rowid = id);
        INSERT INTO s (s) VALUES ('rebuild')";
    let indexer = "CREATE TRIGGER t AFTER INSERT ON goods
        BEGIN INSERT INTO s (rowid, name) VALUES (new.id, new.name); END";
    let archiver = "CREATE TABLE kept (euros); CREATE TRIGGER t AFTER DELETE ON sales
        BEGIN INSERT INTO kept SELECT euros FROM goods WHERE id = old.good; END";
    let refill = "INSERT INTO s (rowid, name) SELECT id, name FROM goods";
    let clear = "UPDATE goods SET euros = NULL, name = NULL";

    for (schema, files, is_group) in [
        ("SELECT 1", [view, clear], true),
        ("SELECT 1", [view, "DROP TRIGGER sold"], false),
        (index, ["INSERT INTO s (s) VALUES ('delete-all')", refill], true),
        ("SELECT 1", [index, indexer], true),
        (index, ["CREATE TABLE kept AS SELECT name FROM s", clear], true),
        (archiver, ["DELETE FROM sales", clear], true),
        ("SELECT 1", ["DELETE FROM sales", clear], false),
    ] {
        assert_eq!(form_a_group(schema, &files), is_group, "{files:?}");
    }
}

fn form_a_group(schema: &str, files: &[&str]) -> bool {
    let program = folder(files);
    program.ask(schema);
    each(&program.ends(0, "plan f --max-lock 60s --json"), "group")[0].is_string()
}

#[test]
fn replaced_rows_and_unique_keys_count() {
    let replace_index = ["DROP INDEX old", "CREATE UNIQUE INDEX new ON sales (good)"];
    let refill = "INSERT INTO sales VALUES (9000, 1)";

    for (schema, files, is_group) in [
        ("CREATE UNIQUE INDEX old ON sales (good)", replace_index, true),
        ("CREATE INDEX old ON sales (good)", replace_index, false),
        ("SELECT 1", ["DELETE FROM sales", refill], true),
        ("SELECT 1", [DOUBLE, refill], false),
    ] {
        assert_eq!(form_a_group(schema, &files), is_group, "{schema}: {files:?}");
    }
}

#[test]
#[ignore = "slow"]
fn only_files_that_lose_nothing_run_one_by_one_with_skip_errors() {
    let constrain = ["UPDATE goods SET cents = id", "CREATE UNIQUE INDEX new ON goods (code)"];
    let counter =
        "CREATE TRIGGER t AFTER INSERT ON sales BEGIN UPDATE goods SET cents = cents + 1; END";

    for (schema, files, is_group) in [
        ("ALTER TABLE goods ADD code AS (cents + 1)", constrain, true),
        (
            "ALTER TABLE goods ADD Mid AS (CENTS); ALTER TABLE goods ADD Code AS (mid)",
            constrain,
            true,
        ),
        ("ALTER TABLE goods ADD code AS (nullif(euros, 1))", constrain, false),
        ("ALTER TABLE goods ADD code", constrain, false),
        ("SELECT 1", [FILL, DROP], true),
        ("SELECT 1", [FILL, "ALTER TABLE goods DROP name"], false),
        ("SELECT 1", [FILL, "UPDATE goods SET euros = euros % 100"], true),
        ("SELECT 1", [FILL, "UPDATE goods SET name = cents"], false),
        ("SELECT 1", [counter, FILL], true),
        ("SELECT 1", [counter, "UPDATE goods SET name = 'b'"], false),
    ] {
        let program = folder(&files);
        let application = crate::sql_file::connect(&program.path("a.db"));
        application.execute_batch(&format!("{schema}; UPDATE goods SET name = name")).unwrap();
        let ran = program.ends(0, &format!("{RUN} --skip-errors --json"));
        assert_eq!(each(&ran, "group")[0].is_string(), is_group, "{schema}: {files:?}");
    }
}

#[test]
fn a_skipped_row_never_misses_an_earlier_file() {
    let failing = "UPDATE goods SET euros = euros + json(iif(id = 1, '{', 1))";
    let program = folder(&[FILL, failing]);
    let application = crate::sql_file::connect(&program.path("a.db"));
    application.execute_batch(WRITES).unwrap();
    program.ends(1, &format!("{RUN} --skip-errors")).says(&["skips no row", "--drop-anyway"]);
    assert_eq!([program.ask(WRITTEN), program.ask(HISTORY)], ["", ""]);

    drop(application);
    let program = folder(&[FILL, failing]);
    program.ends(0, &format!("{RUN} --skip-errors"));
    assert_eq!([program.ask(WRITTEN), program.ask(HISTORY)], ["100", "1,2"]);
}

#[test]
fn a_file_that_earlier_ones_cannot_affect_is_rolled_back_alone_after_any_write() {
    let program = folder(&[FILL, "UPDATE goods SET name = upper(name)"]);
    program.ends(0, &format!("{RUN} --in-place"));
    program.ask(&format!("{WRITES}; UPDATE goods SET name = 'mine', cents = 5 WHERE id = 2"));
    let rows = "SELECT name, cents FROM goods WHERE id < 3";
    program.ends(0, "rollback f/2_m.sql");
    assert_eq!([program.ask(rows), program.ask(HISTORY)], ["a|100\nmine|5", "1"]);
    program.ends(0, "rollback f/1_m.sql");
    assert_eq!([program.ask(rows), program.ask(HISTORY)], ["a|\nmine|5", ""]);
}

#[test]
#[ignore = "slow"]
fn a_fill_after_a_drop_is_rolled_back_alone() {
    let (fill, drop) = (
        "ALTER TABLE goods ADD c; UPDATE goods SET c = euros * 100",
        "ALTER TABLE goods DROP euros",
    );
    let label = "ALTER TABLE goods ADD label; UPDATE goods SET label = 'p' || c";
    let both = format!("{fill}; {drop}");
    for files in [&[&both, label][..], &[fill, drop, label]] {
        let program = folder(files);
        let row = "SELECT * FROM goods WHERE id = 1";
        program.ends(0, RUN);
        program.ask("UPDATE goods SET c = 5 WHERE id = 1");
        let rollback = format!("rollback f/{}_m.sql", files.len());
        program.ends(6, &rollback).says(&["--drop-anyway"]);
        program.ends(0, &format!("{rollback} --drop-anyway"));
        assert_eq!(program.ask(row), "1|a||5");
        program.ends(0, RUN);
        assert_eq!(program.ask(row), "1|a||5|p5");
    }

    // After these, the old version can still write what the label would be computed from.
    for (schema, first) in [
        ("ALTER TABLE goods ADD c", format!("UPDATE goods SET c = c * 100; {drop}")),
        ("CREATE TABLE x (a)", format!("{fill}; DROP TABLE x")),
    ] {
        assert!(form_a_group(schema, &[&first, label]), "{first}");
    }
}

#[test]
fn a_file_that_does_not_compile_does_not_separate_a_fill_from_its_drop() {
    let program = folder(&[FILL, "DELETE FROM typo", DROP]);
    program.ends(2, RUN).says(&["f/2_m.sql:2", "f/3_m.sql would lose"]);
    assert_eq!(program.ask(HISTORY), "");

    write(&program, 3, "CREATE TABLE x (a)");
    program.ends(2, RUN);
    assert_eq!(program.ask(HISTORY), "1");
}

#[test]
fn a_failure_in_a_folder_of_drizzle_does_not_separate_a_fill_from_its_drop() {
    for (code, failing) in [(1, "UPDATE goods SET name = json(name)"), (2, "DELETE FROM typo")] {
        let program = Program::new(SCHEMA);
        let entries = [1, 2, 3].map(|when| json!({ "tag": format!("m{when}"), "when": when }));
        program.write("f/meta/_journal.json", &json!({ "entries": entries }).to_string());
        program.write("f/m1.sql", "UPDATE goods SET cents = euros * 100");
        program.write("f/m2.sql", failing);
        program.write("f/m3.sql", "ALTER TABLE goods DROP euros");
        program.ends(code, RUN).says(&["f/m2.sql:1"]);
        assert_eq!(program.ask("SELECT count(cents) FROM goods"), "0");

        program.ask(WRITES);
        program.write("f/m2.sql", DOUBLE);
        program.ends(0, RUN);
        assert_eq!(program.ask(WRITTEN), "1400,1400");
    }
}

#[test]
fn a_toml_file_between_dependent_files_needs_an_idle_database() {
    let separated = || {
        let program = Program::new(SCHEMA);
        let change = "kind = 'column'\ntable = 'sales'\ncolumn = 'n'\ntype = 'INT'\nvalue = 'good'";
        program.write("f/1.sql", "UPDATE goods SET cents = euros * 100");
        program.write("f/2.toml", &format!("id = 'n'\n[[change]]\n{change}"));
        program.write("f/3.sql", "UPDATE goods SET euros = NULL");
        program
    };
    let run = format!("{RUN} --tool none");

    let program = separated();
    let application = crate::sql_file::connect(&program.path("a.db"));
    application.execute_batch(WRITES).unwrap();
    program.ends(6, &run).says(&["no SQL file"]);
    drop(application);
    program.ends(4, &format!("{run} --stage 50"));
    program.ends(0, &run);
    assert_eq!(program.ask(WRITTEN), "700,700");

    let program = separated();
    program.ends(4, &format!("{run} --stage 50"));
    program.ask(WRITES);
    program.ends(0, &run);
    assert_eq!(program.ask(WRITTEN), "700,700");

    let program = separated();
    program.ends(4, &format!("{run} --in-place --stage 50"));
    program.ask(WRITES);
    program.ends(6, &run).says(&["would lose"]);
}
