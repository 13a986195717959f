//! Writes that come after a file has read the clock, a row or a virtual table.

use std::time::Duration;

use dotfill::internal::engine::{self, RunError};

use crate::a_file_cuts_over::prepare;
use crate::sql_file::{AfterCommit, HUNDRED, SqlFile, connect};

const DATED: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, at REAL, n INTEGER, note TEXT);
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 150)
    INSERT INTO t SELECT x, julianday(iif(x = 1, '2999-01-01', '2001-01-01')), x, 'a' FROM c;
    CREATE TABLE small (at REAL);";
const INSERT_NOW: &str = "INSERT INTO t VALUES (999, julianday(), 0, 'a'); INSERT INTO small SELECT at FROM t WHERE id = 999";

/// Lets the clock, which counts milliseconds, advance.
fn tick() {
    std::thread::sleep(Duration::from_millis(3));
}

/// Prepares `sql`, inserts rows with the present time, and switches.
fn switched(sql: &str) -> SqlFile {
    let mut scene = SqlFile::new(DATED, sql);
    scene.options.tuning.batch_rows_max = 100;
    prepare(&mut scene);
    tick();
    scene.write(INSERT_NOW);
    assert_eq!(scene.run().script.unwrap().way.unwrap(), "cut-over", "{sql}");
    scene
}

#[test]
#[ignore = "slow"]
fn a_row_inserted_after_prepare_is_not_in_the_future() {
    for sql in [
        "DELETE FROM t WHERE at > julianday('now')",
        "DELETE FROM t WHERE at NOT BETWEEN 0 AND julianday()",
        "UPDATE t SET at = min(at, julianday('now'))",
        "UPDATE t SET n = julianday(), at = CASE WHEN julianday() - at >= 0 THEN at END",
        "WITH c (moment) AS (SELECT julianday()) DELETE FROM t WHERE at > (SELECT moment FROM c)",
        "CREATE TEMP TABLE c AS SELECT julianday() AS m; DELETE FROM t WHERE at > (SELECT m FROM c)",
        "UPDATE t SET n = julianday() - at; DELETE FROM t WHERE n < 0",
        "CREATE TABLE u AS SELECT * FROM t WHERE at <= julianday(); DROP TABLE t; ALTER TABLE u RENAME TO t",
        "DELETE FROM small WHERE at > julianday(); UPDATE t SET at = 0 WHERE id = n",
    ] {
        let scene = switched(sql);
        assert_eq!(scene.read("SELECT id FROM t JOIN small USING (at)"), "999", "{sql}");
        assert_eq!(scene.read("SELECT id FROM t WHERE at > julianday()"), "", "{sql}");
    }
}

#[test]
fn the_copies_and_their_instant_are_kept_if_that_loses_nothing() {
    for condition in ["n >= 0", "at > julianday('now', '-100 years')", "n < julianday()"] {
        let scene = switched(&format!("UPDATE t SET n = julianday('now') WHERE {condition}"));
        let stamps = "SELECT count(DISTINCT n) || ',' || count(*) FROM t, small WHERE n < small.at";
        assert_eq!(scene.read(stamps), "1,151", "{condition}");
    }
}

#[test]
fn beside_a_steady_writer_a_comparison_with_now_needs_the_lock() {
    let sql = "DELETE FROM t WHERE at > julianday(); ALTER TABLE t DROP note";
    let mut scene = SqlFile::new(DATED, sql);
    scene.options.tuning.batch_rows_max = 100;
    let mut inserted = 0;
    for max_lock in [Duration::ZERO, Duration::from_mins(1)] {
        scene.options.sql.max_lock = Some(max_lock);
        let writer = AfterCommit(parking_lot::Mutex::new(|| {
            tick();
            inserted +=
                connect(&scene.db).execute("INSERT INTO t (at) VALUES (julianday())", []).unwrap();
        }));
        match engine::run(&scene.db, &scene.migration(), &scene.options, &writer) {
            Err(RunError::Blocked { problem, .. }) if max_lock.is_zero() => {
                assert!(problem.contains("'now'"), "{problem}");
            }
            ran => assert_eq!(ran.unwrap().script.unwrap().way.unwrap(), "locked"),
        }
    }
    assert_eq!(scene.read("SELECT count(*) FROM t"), (149 + inserted).to_string());
}

#[test]
fn in_place_a_row_that_gets_the_present_time_is_not_in_the_future() {
    let scene = SqlFile::new(DATED, "DELETE FROM t WHERE at > julianday('now')");
    scene.run_part(30.0);
    tick();
    scene.write("UPDATE t SET at = julianday() WHERE id = 150");
    scene.run();
    assert_eq!(scene.read("SELECT id FROM t WHERE id IN (1, 150)"), "150");
}

#[test]
#[ignore = "slow"]
fn a_source_that_changes_after_its_batch_is_listed() {
    let (fill, edit) = ("UPDATE t SET cents = n * 100", "UPDATE t SET n = 7 WHERE id = 10");
    let later = "CREATE TABLE later AS SELECT id FROM other";
    for (sql, write, listed) in [
        (fill, edit, "10"),
        (&format!("{fill} WHERE cents IS NULL"), edit, "10"),
        (&format!("{fill}; {later}"), edit, "10"),
        (&format!("{fill}; {later}"), "INSERT INTO t (id, n) VALUES (5, 5)", "5"),
        (&format!("{fill}; ALTER TABLE t RENAME n TO m"), edit, "10"),
        ("UPDATE t SET cents = 1 WHERE n > 5", edit, "10"),
        ("CREATE TABLE u AS SELECT id, n FROM t", edit, "10"),
        ("CREATE TABLE u AS SELECT id, n FROM t", "DELETE FROM t WHERE id = 10", "10"),
        ("CREATE VIEW v AS SELECT n FROM t; CREATE TABLE u AS SELECT * FROM v", edit, "10"),
        ("CREATE TABLE u AS SELECT DISTINCT n FROM t", "INSERT INTO t (id) VALUES (5)", "5"),
        ("CREATE TABLE u AS SELECT DISTINCT id FROM t", edit, ""),
        ("UPDATE t SET cents = n > 0", edit, ""),
        (fill, "UPDATE t SET n = 7, cents = 700 WHERE id = 10", ""),
        (fill, "UPDATE t SET n = 7 WHERE id = 1000", ""),
        (fill, "UPDATE t SET note = 'b' WHERE id = 10", ""),
    ] {
        let schema =
            format!("{HUNDRED} ALTER TABLE t ADD cents INT; CREATE TABLE other AS SELECT * FROM t");
        let mut scene = SqlFile::new(&schema, sql);
        scene.options.sql.in_place = true;
        scene.run_part(70.0);
        scene.write(write);
        let counted = scene.run().script.unwrap().rows_left;
        let keys = scene.keys_left();
        assert_eq!(
            (keys.join(","), counted),
            (listed.to_owned(), keys.len() as u64),
            "{sql}; {write}"
        );
    }
}

#[test]
fn a_virtual_table_that_was_written_during_its_copy_is_kept() {
    for (module, write, removal) in [
        ("rtree (id, a, b)", "INSERT INTO v VALUES (5, 1, 2)", "DROP TABLE v"),
        ("fts5 (id, a, b)", "UPDATE v SET a = 0 WHERE rowid = 1", "DELETE FROM v"),
        (
            "fts4 (id, a, b)",
            "DELETE FROM v WHERE rowid = 1",
            "ALTER TABLE v RENAME TO w; DROP TABLE w",
        ),
    ] {
        let schema = format!(
            "{HUNDRED} CREATE VIRTUAL TABLE v USING {module}; INSERT INTO v SELECT id, n, n FROM t"
        );
        for is_written in [false, true] {
            let mut scene = SqlFile::new(
                &schema,
                &format!("CREATE TABLE v_aside AS SELECT * FROM v; {removal}"),
            );
            (scene.options.sql.in_place, scene.options.sql.max_lock) =
                (true, Some(Duration::from_mins(1)));
            scene.run_part(30.0);
            scene.write(if is_written { write } else { "DELETE FROM t" });

            let rows = scene.read("SELECT a FROM v");
            if is_written {
                let error = scene.fails(&["virtual table \"v\" was written", "dotfill rollback"]);
                assert!(matches!(error, RunError::Blocked { .. }));
                scene.rollback();
            }
            scene.run();
            assert_eq!(scene.read("SELECT a FROM v_aside"), rows, "{module}");
        }
    }
}

#[test]
fn with_foreign_keys_off_only_the_child_of_a_deleted_parent_is_left_out() {
    let schema = format!(
        "{HUNDRED} PRAGMA foreign_keys = OFF; CREATE TABLE visits (t INT REFERENCES t ON DELETE CASCADE);
         INSERT INTO visits SELECT id FROM t UNION ALL SELECT 995"
    );
    let sql = "PRAGMA foreign_keys = OFF; CREATE TABLE seen (t INT REFERENCES t ON DELETE CASCADE);
        INSERT INTO seen SELECT DISTINCT t FROM visits ORDER BY t";
    let scene = SqlFile::in_place(&schema, sql);
    scene.run_part(50.0);
    scene.write("PRAGMA foreign_keys = ON; DELETE FROM t WHERE id = 990");
    // One row is left out, and the cascade has deleted its source.
    assert_eq!(scene.run().script.unwrap().rows_left, 1 + 1);
    assert_eq!(scene.read("SELECT t FROM seen WHERE t > 970"), "980,995,1000");
}

#[test]
fn a_row_that_is_replaced_through_its_hidden_rowid_leaves_the_copy() {
    let schema = format!(
        "{HUNDRED} CREATE TABLE tags (name TEXT PRIMARY KEY); INSERT INTO tags SELECT n FROM t"
    );
    let sql = "CREATE TABLE u (name TEXT PRIMARY KEY) WITHOUT ROWID; INSERT INTO u SELECT * FROM tags; DROP TABLE tags";
    for rowid in ["rowid", "OID"] {
        SqlFile::new(&schema, sql)
            .switches_after(&format!("UPDATE OR REPLACE tags SET {rowid} = 7 WHERE name = '9'"));
    }
}
