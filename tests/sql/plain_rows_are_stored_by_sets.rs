//! One statement stores many rows, also without rowids and with triggers. The result, the undo log and the row that
//! a failure names are those of storing them one by one.

use dotfill::internal::engine::{self, LookOptions};
use dotfill::internal::monitor::Quiet;

use super::program::Program;
use super::sql_file::{SqlFile, connect, contents};

/// 700 rows with gaps between some keys, and a value of each type in `v`.
const SOURCE: &str = "CREATE TABLE s (id INTEGER PRIMARY KEY, n INTEGER, word TEXT, v);
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 700)
    INSERT INTO s SELECT x + x / 100 * 50, x, 'w' || (x * 37 % 701),
      CASE x % 6 WHEN 0 THEN x WHEN 1 THEN x / 2.0 WHEN 2 THEN x || '' WHEN 3 THEN x'00ff' WHEN 4 THEN ' 1e2' END FROM c;";

fn scene(schema: &str, sql: &str) -> SqlFile {
    let mut scene = SqlFile::in_place(&format!("{SOURCE} {schema}"), sql);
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
#[ignore = "slow"]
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
#[ignore = "slow"]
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
fn updates_of_tables_without_rowids() {
    for (key, columns) in [
        ("a", "a TEXT, b"),
        ("a COLLATE NOCASE DESC", "a TEXT, b"),
        ("b DESC", "a, b INTEGER"),
        ("c, a", "a, b"),
        ("c DESC, b DESC", "a, b REAL"),
        ("c, b DESC", "a, b"),
    ] {
        let schema = format!(
            "CREATE TABLE t ({columns}, c, v, w, PRIMARY KEY ({key})) WITHOUT ROWID;
             CREATE INDEX by_b ON t (b, v);
             INSERT INTO t SELECT iif(n % 2, word, upper(word)), n, ifnull(v, 0), v, 1 FROM s"
        );
        for sql in [
            "UPDATE t SET v = a || b, w = NULL",
            "UPDATE t SET w = b WHERE b % 9 = 0",
            "UPDATE t SET w = o.w + 1 FROM t AS o WHERE o.b = t.b + 1",
        ] {
            ends_as_in_one_go_and_rolls_back(&schema, sql);
        }
    }
}

const SEARCH: &str = "CREATE VIRTUAL TABLE f USING fts5(word, content = s, content_rowid = id);
    INSERT INTO f (f, rank) VALUES ('automerge', 0), ('crisismerge', 1000); INSERT INTO f (f) VALUES ('rebuild');
    CREATE TRIGGER added AFTER INSERT ON s BEGIN INSERT INTO f (rowid, word) VALUES (new.id, new.word); END;
    CREATE TRIGGER removed AFTER DELETE ON s BEGIN INSERT INTO f (f, rowid, word) VALUES ('delete', old.id, old.word); END;
    CREATE TRIGGER changed AFTER UPDATE ON s BEGIN INSERT INTO f (f, rowid, word) VALUES ('delete', old.id, old.word);
      INSERT INTO f (rowid, word) VALUES (new.id, new.word); END;
    CREATE TABLE more AS SELECT id + 5000 AS id, word FROM s";

/// A search index writes one segment for each statement.
#[test]
fn rows_that_fire_triggers_share_statements() {
    for (sql, matches) in [
        ("UPDATE s SET word = 'new'", "700"),
        ("UPDATE OR ABORT s SET word = 'new'", "700"),
        ("INSERT INTO s (id, word) SELECT id, 'new' FROM more", "700"),
        ("DELETE FROM s WHERE n > 1", "0"),
    ] {
        let mut scene = scene(SEARCH, sql);
        scene.options.sql.in_place = true;
        let written = scene.run().rows_written;
        assert!(written >= 699, "{sql}: {written}");
        assert_eq!(scene.read("SELECT count(*) FROM f('new')"), matches, "{sql}");
        let segments: u64 = scene.read("SELECT count(DISTINCT segid) FROM f_idx").parse().unwrap();
        assert!(segments < 350, "{sql}: {segments}");
        scene.write("INSERT INTO f (f, rank) VALUES ('integrity-check', 1)");
        scene.rollback();
        assert_eq!(scene.read("SELECT count(*) FROM f('w*')"), "700", "{sql}");
    }
}

#[test]
fn a_trigger_may_ignore_rows_and_write_its_own_table() {
    for trigger in [
        "BEFORE UPDATE ON s WHEN old.n % 3 BEGIN SELECT raise(IGNORE); END",
        "AFTER UPDATE OF word ON s BEGIN UPDATE s SET n = -n WHERE id = new.id; END",
    ] {
        let scene =
            scene(&format!("CREATE TRIGGER g {trigger}"), "UPDATE s SET word = upper(word)");
        let expected = scene.in_one_go().expect(trigger);
        let written = scene.run().rows_written;
        assert_eq!(contents(&scene.db), expected, "{trigger}");
        assert_eq!(written.to_string(), scene.read("SELECT count(*) FROM s WHERE word GLOB 'W*'"));
    }
}

#[test]
fn the_row_that_fails_is_named_or_skipped() {
    let logged = |end: &str| {
        format!(
            "CREATE TABLE t (n); CREATE TABLE parent (n PRIMARY KEY); INSERT INTO parent SELECT n FROM s WHERE n <> 200;
             ALTER TABLE s ADD COLUMN p REFERENCES parent;
             CREATE TRIGGER g AFTER UPDATE ON s BEGIN INSERT INTO t VALUES (new.n); {end} END"
        )
    };
    let refuses = |how: &str| logged(&format!("SELECT raise({how}, 'no') WHERE new.n = 200;"));
    let clustered = "CREATE TABLE t (k PRIMARY KEY, n CHECK (n <> 300)) WITHOUT ROWID;
                     INSERT INTO t SELECT id, 0 FROM s";
    let child = "CREATE TABLE t (s REFERENCES s); INSERT INTO t VALUES (300)";
    for (schema, sql, count, expected) in [
        ("CREATE TABLE t (n CHECK (n <> 200))", "INSERT INTO t SELECT n FROM s", "t", "699"),
        (child, "DELETE FROM s", "s", "1"),
        (clustered, "UPDATE t SET n = k", "t WHERE n", "699"),
        (&logged(""), "UPDATE s SET p = n", "t", "699"),
        (&logged("SELECT 1;"), "UPDATE s SET p = n", "t", "699"),
        (&refuses("ABORT"), "UPDATE s SET v = 1", "t", "699"),
        (&refuses("FAIL"), "UPDATE s SET v = 1", "t", "699"),
        (&refuses("ROLLBACK"), "UPDATE s SET v = 1", "t", "699"),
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
#[ignore = "slow"]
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
    crate::sql_file::assert_same(&contents(&program.path("a.db")), &before, &"");
}
