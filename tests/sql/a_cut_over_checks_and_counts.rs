//! What a cut-over checks before its switch, and the rows that it reports, after the application has written.

use dotfill::internal::engine::{self, RunError, RunReport};

use crate::a_file_cuts_over::prepare;
use crate::program::Program;
use crate::sql_file::{HUNDRED, SqlFile, contents};

const OURS: &str = "SELECT count(*) FROM sqlite_schema WHERE name GLOB '_dotfill_cut*'";
const REBUILD: &str =
    "CREATE TABLE u (id INTEGER PRIMARY KEY, n, note); INSERT INTO u SELECT * FROM t WHERE n > 0;
    DROP TABLE t; ALTER TABLE u RENAME TO t;";

/// A small parent, and a large child of which no row refers to it.
const FAMILY: &str = "CREATE TABLE parent (id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (1);
    CREATE TABLE child (id INTEGER PRIMARY KEY, parent INT REFERENCES parent, x);
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 2500) INSERT INTO child (id) SELECT x FROM c";

fn family(sql: &str) -> SqlFile {
    let mut scene = SqlFile::new(FAMILY, sql);
    scene.options.tuning.batch_rows_max = 1000;
    scene
}

#[test]
fn the_switch_finds_references_to_a_dropped_table_by_an_index() {
    for sql in [
        "DROP TABLE parent",
        "UPDATE child SET x = 1; DROP TABLE parent",
        "ALTER TABLE child RENAME parent TO up; DROP TABLE parent; ALTER TABLE child RENAME TO kid",
    ] {
        let mut scene = family(&format!("UPDATE child SET x = 2 WHERE id = 1; {sql}"));
        prepare(&mut scene);
        assert_eq!(
            scene.read(&format!("{OURS} AND sql LIKE '%IS NOT NULL' AND type = 'index'")),
            "1"
        );
        scene.write("UPDATE child SET parent = 1 WHERE id = 7");
        let error = scene.fails(&["m.sql:1", "refer to \"parent\""]);
        assert!(matches!(error, RunError::Blocked { .. }), "{sql}");
        scene.write("UPDATE child SET parent = NULL");
        scene.run();
        assert!(!contents(&scene.db).contains_key("'parent'"), "{sql}");
        assert_eq!(scene.read(OURS), "0");
    }
}

#[test]
fn references_stay_once_foreign_keys_are_turned_off() {
    let mut scene = family("UPDATE child SET parent = 1; DROP TABLE parent");
    scene.fails(&["--foreign-keys=off"]);
    scene.options.sql.foreign_keys = Some(false);
    scene.run();
    contents(&scene.db);
    assert_eq!(scene.read(&format!("SELECT sum(parent) FROM child UNION ALL {OURS}")), "2500,0");
}

#[test]
fn a_check_of_the_file_sees_the_writes_after_prepare() {
    let check = "CREATE TEMP TABLE guard (lost CHECK (lost = 0)); INSERT INTO guard SELECT count(*) FROM t WHERE n <= 0;";
    let mut scene = SqlFile::new(HUNDRED, &format!("{check}\n{REBUILD}"));
    prepare(&mut scene);
    scene.write("UPDATE t SET n = 0 WHERE id = 50");
    scene.fails(&["m.sql:1", "CHECK constraint failed"]);
    scene.write("UPDATE t SET n = 5 WHERE id = 50");
    scene.run();
    assert_eq!(scene.read("SELECT count(*) FROM t"), "100");
}

#[test]
fn a_stored_foreign_key_check_sees_the_new_rows() {
    let sql = "PRAGMA foreign_keys = OFF; UPDATE child SET parent = 2;
        CREATE TEMP TABLE guard (n CHECK (n = 0)); INSERT INTO guard SELECT count(*) FROM pragma_foreign_key_check";
    let scene = family(sql);
    scene.fails(&["CHECK constraint failed"]);
    assert_eq!(scene.read("SELECT count(parent) FROM child"), "0");
}

#[test]
fn what_only_the_real_database_knows_is_read_there() {
    for sql in [
        "CREATE TEMP TABLE t AS SELECT * FROM main.t; DELETE FROM main.t; INSERT INTO main.t SELECT id, n + 1, note FROM temp.t",
        "PRAGMA user_version = 4; UPDATE t SET n = (SELECT user_version FROM pragma_user_version); ALTER TABLE t DROP note",
    ] {
        let scene = SqlFile::new(HUNDRED, sql);
        let (expected, script) = (scene.in_one_go(), scene.run().script.unwrap());
        assert_eq!(Some(contents(&scene.db)), expected, "{sql}");
        assert!(!script.can_roll_back || !script.not_undone.is_empty(), "{sql}");
    }
}

#[test]
fn an_index_that_fails_for_a_row_is_named_as_the_file_names_it() {
    let index = "\nCREATE UNIQUE INDEX valid ON t (id, json(iif(n = 500, '{', '1')))";
    let scene = SqlFile::new(&format!("{HUNDRED} INSERT INTO t VALUES (5, 500, '')"), index);
    scene.fails(&["m.sql:2", "index valid of table t", "row (5)", "malformed JSON"]);
    let mut scene = SqlFile::new(HUNDRED, &format!("{REBUILD}{index}"));
    prepare(&mut scene);
    scene.write("INSERT INTO t VALUES (5, 500, '')");
    scene.fails(&["m.sql:3", "index valid of table t", "row (5)", "malformed JSON"]);
}

/// 2,500 rows in a `STRICT` table with these further options.
fn strict(options: &str, sql: &str) -> SqlFile {
    let table = format!(
        "{FAMILY}; CREATE TABLE s (id INT PRIMARY KEY, v ANY, CHECK (id > 0)) /* ) */ STRICT{options};
         INSERT INTO s SELECT id, '01' FROM child"
    );
    let mut scene = SqlFile::new(&table, sql);
    scene.options.tuning.batch_rows_max = 1000;
    scene
}

#[test]
fn a_strict_table_gets_a_column_without_a_copy_and_stays_strict() {
    let add = "ALTER TABLE s ADD n INT NOT NULL DEFAULT 7";
    for (options, sql) in [
        ("", add.to_owned()),
        (", WITHOUT ROWID", format!("{add}; UPDATE s SET n = id")),
        ("", format!("{add}; ALTER TABLE child RENAME x TO y")),
    ] {
        let scene = strict(options, &sql);
        let (before, expected) = (contents(&scene.db), scene.in_one_go());
        let plan = engine::plan_script(&scene.db, &scene.migration(), &scene.options, false);
        assert!(plan.unwrap().copies.is_empty(), "{sql}");
        scene.run();
        assert_eq!(Some(contents(&scene.db)), expected, "{sql}");
        // Only a file that does nothing but add is undone without a down migration.
        if !sql.contains("RENAME") {
            scene.rollback();
            assert_eq!(contents(&scene.db)["'s'"], before["'s'"], "{sql}");
        }
    }
    for column in ["n INT DEFAULT 'text'", "n INT NOT NULL", "n INT REFERENCES parent DEFAULT 1"] {
        let scene = strict("", &format!("ALTER TABLE s ADD {column}"));
        let before = contents(&scene.db);
        assert!(scene.in_one_go().is_none() && scene.try_run().is_err(), "{column}");
        assert_eq!(contents(&scene.db), before, "{column}");
    }
}

#[test]
fn a_query_runs_only_if_it_can_do_more_than_return_rows() {
    let endless =
        "SELECT count(*) FROM child, child AS b, child AS c, child AS d WHERE (b.id + c.id) > 0";
    family(endless).run();
    family("SELECT json('{') FROM child").fails(&["m.sql:1", "malformed JSON"]);
}

#[test]
fn an_interrupted_copy_counts_each_row_once() {
    let mut scene = family("UPDATE child SET x = 1");
    scene.options.sql.atomic = true;
    scene.run_part(13.0);
    assert_eq!(written(scene.run()), [2500]);
}

#[test]
fn the_result_tells_of_a_switch_only_after_it_and_of_the_states_in_place() {
    let program = Program::new(&format!("PRAGMA journal_mode = WAL; {FAMILY}"));
    program.write("m.sql", "UPDATE child SET x = 1;\nALTER TABLE child RENAME x TO y;");
    program.ends(4, "run m.sql --prepare");
    program.ask("UPDATE child SET x = 2");
    let stopped = program.ends(7, "run m.sql --bytes-written-max 1KiB");
    stopped.says(&["will lock for"]);
    program.ends(0, "rollback m.sql");
    program.ends(0, "run m.sql --in-place").says(&["m.sql:2: this renames a column", "in between"]);
}

fn written(report: RunReport) -> Vec<u64> {
    let statements = report.script.unwrap().statements.into_iter();
    statements.filter(|one| one.verb.is_some()).map(|one| one.rows_written).collect()
}

#[test]
fn the_result_counts_the_rows_that_catching_up_has_added_and_removed() {
    for (sql, expected) in [
        ("UPDATE t SET n = n * 2; UPDATE t SET note = 'b'", vec![102, 102]),
        (REBUILD, vec![101]),
        // A condition is not evaluated again for the count.
        ("UPDATE t SET note = 'b' WHERE n <= 50", vec![50]),
    ] {
        let mut scene = SqlFile::new(HUNDRED, sql);
        prepare(&mut scene);
        scene.write(
            "INSERT INTO t (id, n) VALUES (1, 70), (2, 70), (3, 0); DELETE FROM t WHERE id = 900",
        );
        // The first of these runs catches up, and the second has only what that has stored.
        prepare(&mut scene);
        scene.write("INSERT INTO t (id, n) VALUES (4, 70); DELETE FROM t WHERE id = 910");
        assert_eq!(written(scene.run()), expected, "{sql}");
    }
}

#[test]
fn slices_load_every_column_that_a_statement_can_read() {
    let children = "CREATE TABLE c (code TEXT PRIMARY KEY NOT NULL, id INT NOT NULL, n INT NOT NULL, price REAL NOT NULL UNIQUE, tag);
        CREATE INDEX c_id ON c (id); CREATE INDEX c_n ON c (n);
        INSERT INTO c (rowid, code, id, n, price, tag) SELECT (1 << 60) + n, 'c' || n, n % 30 * 10, n % 7, n, 'x' FROM t;
        CREATE VIEW v AS SELECT id, price AS cost FROM c;";
    for sql in [
        "UPDATE t SET n = (SELECT count(*) FROM c WHERE c.id = t.id)",
        "UPDATE t SET n = (SELECT sum(cost) FROM v WHERE v.id = t.id)",
        "UPDATE t SET note = (SELECT max(t.n) || max(k.code) FROM main.c AS k, c t WHERE k.id = 20 AND t.id = k.id)",
        "CREATE TABLE u AS SELECT k.code FROM (c) k",
        "CREATE TABLE u AS SELECT c.* FROM c",
        "CREATE TABLE u AS SELECT note, count(*) FROM t NATURAL JOIN c GROUP BY note",
        "PRAGMA foreign_keys = ON; CREATE TABLE u (parent REFERENCES c); INSERT INTO u SELECT 'c' || n FROM t",
    ] {
        SqlFile::new(&format!("{HUNDRED} {children}"), sql)
            .switches_after("UPDATE c SET id = 20, n = 2, price = -price WHERE code = 'c9'");
    }
}

#[test]
fn a_prepared_index_makes_no_write_of_the_application_fail() {
    for (term, copies) in
        [("note ->> 'a'", "1"), ("json_extract(note, '$.a')", "1"), ("lower(note) || (n + 1)", "0")]
    {
        let mut scene =
            SqlFile::new(&HUNDRED.replace("'a'", "'{}'"), &format!("CREATE INDEX i ON t ({term})"));
        prepare(&mut scene);
        assert_eq!(scene.read(&format!("{OURS} AND name GLOB '*copy0'")), copies, "{term}");
        scene.write("UPDATE t SET note = '{' WHERE id = 50");
        if copies == "1" {
            scene.fails(&["row (50)", "malformed JSON"]);
            scene.write("UPDATE t SET note = NULL WHERE id = 50");
        }
        scene.run();
        assert!(contents(&scene.db).contains_key("'i'"));
    }
}

#[test]
fn a_unique_index_may_have_constant_terms() {
    for terms in ["(0)", "(1)", "x, (7)", "-1, x", "2 + 2"] {
        let mut scene = family(&format!("CREATE UNIQUE INDEX one ON child ({terms}) WHERE x = 1"));
        scene.options.sql.atomic = true;
        scene.write("UPDATE child SET x = 1 WHERE id IN (4, 5)");
        scene.fails(&["UNIQUE constraint failed", "row (5)"]);
        scene.write("UPDATE child SET x = 2 WHERE id = 4");
        scene.run();
        assert!(contents(&scene.db)["'one'"][0].starts_with("'CREATEUNIQUEINDEX"), "{terms}");
    }
}

const NAMES: &str = "CREATE TABLE p (id TEXT PRIMARY KEY NOT NULL, u); CREATE TABLE c (p TEXT REFERENCES p ON UPDATE CASCADE, u);
    WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < 300) INSERT INTO p SELECT 'p' || x, x FROM n;
    INSERT INTO c SELECT * FROM p";

#[test]
fn a_duplicate_key_names_both_source_rows_and_the_value() {
    let program = Program::new(NAMES);
    program.write(
        "m.sql",
        "CREATE TABLE n (id TEXT PRIMARY KEY); INSERT INTO n SELECT 'n' || (u % 299) FROM p",
    );
    let ended = program.ends(1, "run m.sql --atomic --batch-rows-max 100");
    ended.says(&[
        "table \"p\", row ('p300')",
        "as row ('p1') has the same value ('n1')",
        "unchanged: correct the row",
    ]);
}

#[test]
fn a_collision_of_random_values_says_how_to_draw_others() {
    for shared in ["", "UPDATE c SET u = (SELECT u FROM p WHERE id = c.p);"] {
        let program = Program::new(NAMES);
        let file = |bytes| {
            format!(
                "UPDATE p SET u = randomblob({bytes}); {shared} CREATE UNIQUE INDEX pu ON p (u)"
            )
        };
        program.write("m.sql", &file(1));
        program.ends(1, "run m.sql").says(&["UNIQUE", "longer randomblob()", "dotfill rollback"]);
        program.write("m.sql", &file(16));
        program.ends(0, "run m.sql");
    }
}

#[test]
fn a_statement_that_writes_two_tables_is_warned_of_once() {
    let program = Program::new(&NAMES.replace("300", "2500"));
    program.write("m.sql", "UPDATE p SET id = (SELECT hex(randomblob(16)) || p.u)");
    let text = program.ends(0, "plan m.sql --atomic").text;
    assert_eq!(text.matches("cannot catch up row by row").count(), 1, "{text}");
}
