//! Details of a file beside an application: the row that an error names, `sqlite_sequence`, the disk, and long locks in place.

use std::time::Duration;

use dotfill::Functions;
use dotfill::internal::engine::{self, LookOptions, RunError};
use dotfill::internal::monitor::Quiet;

use crate::common::with_enough_time;
use crate::sql_file::{HUNDRED, SqlFile, connect};
use crate::sqlite_judges_every_index::compile_extension;

#[test]
fn a_deferred_key_names_the_row_without_a_parent() {
    // Row 3 has lost its parent before the file.
    let schema = format!(
        "{HUNDRED} PRAGMA foreign_keys = OFF; CREATE TABLE c (id INTEGER PRIMARY KEY, t REFERENCES t DEFERRABLE INITIALLY DEFERRED);
         CREATE INDEX c_t ON c (t); INSERT INTO c SELECT n, iif(n = 3, 5, 1010 - id) FROM t"
    );
    for (sql, row, parent) in [
        ("UPDATE t SET id = id + 5000; UPDATE c SET t = t + 5000 WHERE id NOT IN (3, 40)", "\"c\", row (40)", "(610)"),
        ("UPDATE c SET t = t + 5000 WHERE id <> 3; UPDATE t SET id = id + 5000 WHERE n <> 61", "\"c\", row (40)", "(5610)"),
        ("DELETE FROM t WHERE n > 20; UPDATE c SET t = 10 WHERE t > 200 AND id <> 40", "\"c\", row (40)", "(610)"),
        (
            "CREATE TABLE e (id INTEGER PRIMARY KEY, boss REFERENCES e DEFERRABLE INITIALLY DEFERRED);
             INSERT INTO e SELECT id, iif(n = 40, 7, 1010 - id) FROM t",
            "\"e\", row (400)",
            "(7)",
        ),
    ] {
        let mut scene = SqlFile::new(&schema, &format!("BEGIN; {sql}; COMMIT"));
        scene.options.sql.atomic = true;
        scene.fails(&["FOREIGN KEY", row, parent]);
    }
}

#[test]
fn a_counter_includes_the_rows_that_were_left_out() {
    let schema = format!(
        "{HUNDRED} CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT, k UNIQUE NOT NULL)"
    );
    for (sql, counter) in [
        ("INSERT OR IGNORE INTO a (k) SELECT n % 30 FROM t", "100"),
        ("INSERT INTO a (k) SELECT n % 30 FROM t WHERE 1 ON CONFLICT DO NOTHING", "100"),
        ("INSERT OR IGNORE INTO a SELECT id, n % 30 FROM t WHERE n < 90", "890"),
        ("INSERT OR IGNORE INTO a SELECT id, iif(n < 50, n, NULL) FROM t WHERE n < 90", "890"),
        ("INSERT INTO a (k) SELECT n FROM t; DELETE FROM a WHERE k > 50", "100"),
        ("INSERT INTO a (k) SELECT n FROM t; DELETE FROM a", "100"),
        ("INSERT INTO a (k) SELECT n FROM t; DELETE FROM a; INSERT INTO a (k) VALUES (0)", "101"),
        (
            "INSERT OR IGNORE INTO a (k) SELECT n % 30 FROM t; UPDATE t SET note = (SELECT id FROM a WHERE k = n % 30)",
            "100",
        ),
    ] {
        let mut scene = SqlFile::new(&schema, sql);
        scene.switches_after("UPDATE t SET note = 'b' WHERE n = 1");
        let seq = "SELECT CAST(seq AS TEXT) FROM sqlite_sequence WHERE name = 'a'";
        let plain = connect(&scene.folder.path("plain.db")).query_row(seq, [], |row| row.get(0));
        assert_eq!((scene.read(seq), plain), (counter.to_owned(), Ok(counter.to_owned())), "{sql}");
    }
}

#[test]
fn a_counter_between_two_inserts_has_counted_only_the_first() {
    let schema = format!(
        "{HUNDRED} CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT, k); CREATE TABLE seen (seq)"
    );
    let insert = "INSERT INTO a (k) SELECT n FROM t";
    let found = "SELECT seq FROM sqlite_sequence UNION ALL SELECT max(id) FROM a UNION ALL SELECT seq FROM seen";
    for (between, wanted) in [
        ("UPDATE sqlite_sequence SET seq = seq + 1000", "1200,1200"),
        ("INSERT INTO seen SELECT seq FROM sqlite_sequence", "200,200,100"),
    ] {
        let mut scene = SqlFile::new(&schema, &format!("{insert}; {between}; {insert}"));
        scene.options.sql.atomic = true;
        scene.run();
        assert_eq!(scene.read(found), wanted, "{between}");
    }
    let sql = format!("{insert}; UPDATE sqlite_sequence SET seq = 1000 WHERE name = 'a'; {insert}");
    let mut scene = SqlFile::new(&schema, &sql);
    scene.switches_after("UPDATE t SET note = 'b' WHERE n = 1");
    assert_eq!(scene.read(found), "1100,1100");
}

#[test]
fn an_insert_fails_although_its_table_is_emptied() {
    let check = "INSERT INTO guard SELECT n FROM t; DELETE FROM guard";
    for sql in [
        check.to_owned(),
        format!("CREATE TEMP TABLE probe (n CHECK (n < 90)); {}", check.replace("guard", "probe")),
    ] {
        let schema = format!(
            "{HUNDRED} INSERT INTO t (n) VALUES (1); CREATE TABLE guard (n CHECK (n < 90))"
        );
        let mut scene = SqlFile::new(&schema, &format!("{sql}; UPDATE t SET note = 'b'"));
        scene.options.sql.atomic = true;
        scene.fails(&["CHECK constraint failed"]);
        assert_eq!(scene.read("SELECT DISTINCT note FROM t WHERE note NOT NULL"), "a", "{sql}");
    }
}

#[test]
fn verify_counts_no_row_that_its_own_statement_wrote_again() {
    let (integer, text) = ("(k INTEGER PRIMARY KEY, v)", "(k TEXT PRIMARY KEY, v) WITHOUT ROWID");
    let nocase = text.replace("TEXT", "TEXT COLLATE NOCASE");
    let letters = "REPLACE INTO r SELECT iif(n < 90, 'k', 'K'), n FROM t";
    for (table, sql) in [
        (integer, "INSERT OR REPLACE INTO r SELECT n, n FROM t"),
        (integer, "INSERT OR REPLACE INTO r SELECT n % 30, n FROM t"),
        (
            integer,
            "INSERT INTO r SELECT n % 30, n FROM t WHERE 1 ON CONFLICT DO UPDATE SET v = excluded.v",
        ),
        (text, letters),
        (&nocase, letters),
    ] {
        let schema = format!("{HUNDRED} CREATE TABLE r {table}; INSERT INTO r VALUES (1, 0)");
        let scene = SqlFile::in_place(&schema, sql);
        let changed = || {
            let found =
                engine::verify(&scene.db, &scene.migration(), &LookOptions::default(), &Quiet);
            found.expect(sql).rows_dirty
        };
        scene.run();
        assert_eq!(changed(), 0, "{table}: {sql}");
        scene.write("UPDATE r SET v = -1 WHERE k = 2 OR k = 'k'");
        assert_eq!(changed(), 1, "{table}: {sql}");
    }
}

/// `big` has 30,000 rows, which refer to `t`.
fn with_big(sql: &str) -> SqlFile {
    let schema = format!(
        "{HUNDRED} CREATE TABLE big (id INTEGER PRIMARY KEY, t REFERENCES t, x);
         WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 30000) INSERT INTO big SELECT x, 10, 1 FROM c"
    );
    let mut scene = SqlFile::new(&schema, sql);
    scene.options.sql.max_lock = Some(Duration::from_millis(1));
    scene
}

#[test]
fn the_disk_leaves_out_inherited_indexes() {
    let mut scene = with_big("UPDATE big SET x = 2");
    scene.options.sql.atomic = true;
    let disk = |scene: &SqlFile| {
        engine::plan_script(&scene.db, &scene.migration(), &scene.options, false)
            .expect("a plan")
            .disk_bytes
    };
    let without = disk(&scene);
    scene.write("CREATE INDEX big_t ON big (t)");
    assert_eq!(disk(&scene), without);
    scene.options.sql.skip_errors = true;
    assert!(disk(&scene) > without * 5 / 4);
}

#[test]
fn a_child_without_an_index_is_warned_of() {
    let mut scene = with_big("");
    scene.options.sql.in_place = true;
    for (sql, is_warned) in [
        ("DELETE FROM t WHERE n > 98", true),
        ("UPDATE t SET id = id + 1 WHERE n > 98", true),
        ("UPDATE t SET n = 0", false),
        ("PRAGMA foreign_keys = OFF; DELETE FROM t WHERE n > 98", false),
        ("CREATE INDEX big_t ON big (t); DELETE FROM t WHERE n > 98", false),
    ] {
        scene.edit(sql);
        let plan =
            engine::plan_script(&scene.db, &scene.migration(), &scene.options, false).expect(sql);
        let advises = plan.warnings.iter().any(|one| one.remedy.contains("ON \"big\" (\"t\")"));
        assert_eq!(advises, is_warned, "{sql}");
    }
}

#[test]
fn a_slow_subquery_of_values_runs_before_the_lock() {
    with_enough_time("the statements fit the limit", |factor| runs_within_limit(100 * factor));
}

/// Returns false if a transaction has exceeded `limit_ms`, as any can on a busy machine.
fn runs_within_limit(limit_ms: u32) -> bool {
    // The subquery takes twice the limit, and adds 1 to the sum if it runs under the lock.
    let mut scene = with_big(&format!(
        "CREATE TABLE s (total); INSERT INTO big VALUES (NULL, 10, 5);
         INSERT INTO s VALUES ((SELECT sum(x) + slow(2 * {limit_ms} * min(x)) FROM big));
         INSERT INTO s VALUES ((SELECT x FROM big WHERE id = 30001))"
    ));
    scene.options.sql.in_place = true;
    let library = scene.folder.path("slow.so");
    compile_extension("slow.c", &library, &[]);
    scene.options.functions = Functions::builder().extension(library).start().unwrap();
    scene.options.sql.max_lock = Some(Duration::from_millis(limit_ms.into()));
    match engine::run(&scene.db, &scene.migration(), &scene.options, &Quiet) {
        Err(RunError::Blocked { .. }) => return false,
        result => result.expect("a run"),
    };
    assert_eq!(scene.read("SELECT total FROM s"), "30005,5");
    scene.rollback();
    assert_eq!(
        scene.read(
            "SELECT count(*) FROM big UNION ALL SELECT name FROM sqlite_schema WHERE name = 's'"
        ),
        "30000"
    );
    true
}
