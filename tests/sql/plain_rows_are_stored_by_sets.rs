//! A plain `INSERT .. SELECT` or `DELETE` stores many rows with one statement. The result, the undo log and the row that
//! a failure names are those of storing them one by one.

use dotfill::engine::{self, LookOptions};
use dotfill::monitor::Quiet;

use super::program::Program;
use super::scene::{Scene, connect, contents};

/// 700 rows with gaps between some keys, and a value of each type in `v`.
const SOURCE: &str = "CREATE TABLE s (id INTEGER PRIMARY KEY, n INTEGER, word TEXT, v);
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 700)
    INSERT INTO s SELECT x + x / 100 * 50, x, 'w' || (x * 37 % 701),
      CASE x % 6 WHEN 0 THEN x WHEN 1 THEN x / 2.0 WHEN 2 THEN x || '' WHEN 3 THEN x'00ff' WHEN 4 THEN ' 1e2' END FROM c;";

fn scene(schema: &str, sql: &str) -> Scene {
    let mut scene = Scene::new(&format!("{SOURCE} {schema}"), sql);
    scene.options.tuning.batch_rows_max = 300;
    scene
}

#[track_caller]
fn ends_as_in_one_go_and_rolls_back(schema: &str, sql: &str) {
    let scene = scene(schema, sql);
    let (before, expected) = (contents(&scene.db), scene.in_one_go().expect(sql));
    let written = scene.run().rows_written;
    assert_eq!(contents(&scene.db), expected, "{sql}");
    let found = engine::verify(&scene.db, &scene.migration(), &LookOptions::default(), &Quiet);
    let found = found.expect(sql);
    assert_eq!((found.rows_compared, found.rows_dirty), (written, 0), "{sql}");
    scene.rollback();
    assert_eq!(contents(&scene.db), before, "{sql}");
}

#[test]
fn inserts_of_every_kind_of_key_and_value() {
    let integer = "(id INTEGER PRIMARY KEY, a REAL, b TEXT DEFAULT 'd', c AS (a + 1))";
    let clustered = "(a TEXT, b NUMERIC, c, PRIMARY KEY (b DESC, a)) WITHOUT ROWID";
    for (table, insert) in [
        (integer, "SELECT id, n, n FROM s"),
        (integer, "SELECT id, v, v FROM s"),
        (integer, "(B, \"ROWID\", a) SELECT word, 5000 - id, n FROM s"),
        (integer, "(id, a) SELECT id, n FROM s"),
        (integer, "SELECT NULL, n, word FROM s"),
        (integer, "SELECT iif(n % 200, n * 10, NULL), n, word FROM s"),
        (integer, "SELECT id || '', n, word FROM s"),
        (integer, "(a) SELECT value FROM s, json_each('[1, 2, 3]')"),
        (integer, "(a, b) SELECT n, word FROM s ORDER BY word"),
        ("(a TEXT PRIMARY KEY, b)", "SELECT word, v FROM s"),
        ("(a, b)", "(rowid, a, b) SELECT id * 3, n, v FROM s"),
        ("(a INT, b ANY) STRICT", "SELECT n || '', v FROM s"),
        (clustered, "SELECT word, n % 5, v FROM s"),
        (clustered, "SELECT n, n || '.0', v FROM s"),
        ("(a PRIMARY KEY, b) WITHOUT ROWID", "SELECT n, v FROM s"),
    ] {
        let (schema, sql) = (format!("CREATE TABLE t {table}"), format!("INSERT INTO t {insert}"));
        ends_as_in_one_go_and_rolls_back(&schema, &sql);
    }
}

#[test]
fn rowids_that_sqlite_picks_at_random_are_rolled_back() {
    let schema =
        "CREATE TABLE t (id INTEGER PRIMARY KEY, a); INSERT INTO t VALUES (9223372036854775800, 0)";
    let scene = scene(schema, "INSERT INTO t (a) SELECT n FROM s");
    scene.run();
    assert_eq!(scene.read("SELECT count(DISTINCT a) FROM t"), "701");
    scene.rollback();
    assert_eq!(scene.read("SELECT id FROM t"), "9223372036854775800");
}

#[test]
fn deletes_of_runs_single_rows_and_large_rows() {
    let clustered =
        "CREATE TABLE t (k PRIMARY KEY, v) WITHOUT ROWID; INSERT INTO t SELECT n, v FROM s;
                     INSERT INTO t VALUES (1.5, 'between two integers')";
    for (schema, sql) in [
        ("CREATE INDEX by_word ON s (word)", "DELETE FROM s WHERE n < 450"),
        ("", "DELETE FROM s WHERE n % 4"),
        ("", "DELETE FROM s WHERE n % 97 = 0"),
        ("", "DELETE FROM s WHERE n IN (SELECT n + 1 FROM s WHERE n % 3)"),
        (
            "UPDATE s SET v = zeroblob(400000) WHERE n BETWEEN 90 AND 99",
            "DELETE FROM s WHERE n > 5",
        ),
        (clustered, "DELETE FROM t WHERE typeof(k) = 'integer'"),
    ] {
        ends_as_in_one_go_and_rolls_back(schema, sql);
    }
}

#[test]
fn the_row_that_fails_is_named_or_skipped() {
    let child = "CREATE TABLE t (s REFERENCES s); INSERT INTO t VALUES (300)";
    for (schema, sql, count, expected) in [
        ("CREATE TABLE t (n CHECK (n <> 200))", "INSERT INTO t SELECT n FROM s", "t", "699"),
        (child, "DELETE FROM s", "s", "1"),
    ] {
        let mut scene = scene(schema, sql);
        scene.fails(&["row (300)"]);
        scene.options.sql.skip_errors = true;
        assert_eq!(scene.run().rows_skipped, 1);
        assert_eq!(scene.read(&format!("SELECT count(*) FROM {count}")), expected);
    }
}

/// Beside another process the transactions vary in size, so they cut the pieces of the readers.
#[test]
fn blocks_that_are_made_between_transactions_roll_back() {
    let program = Program::new(
        "PRAGMA journal_mode = WAL; CREATE TABLE t (id INTEGER PRIMARY KEY, n); INSERT INTO t SELECT value, value FROM generate_series(1, 20000)",
    );
    let before = contents(&program.path("a.db"));
    let application = connect(&program.path("a.db"));
    application.execute_batch("UPDATE t SET n = 1 WHERE id = 1").unwrap();
    program.write("m.sql", "UPDATE t SET n = -id; CREATE TABLE u (id INTEGER PRIMARY KEY, n); INSERT INTO u SELECT id, n FROM t");
    program.ends(0, "run m.sql --in-place");
    assert_eq!(program.ask("SELECT count(*) FROM u WHERE n = -id"), "20000");
    program.ends(0, "rollback m.sql");
    crate::scene::assert_same(&contents(&program.path("a.db")), &before, &"");
}
