//! However the database refuses a value (a conflict clause of the column, a trigger that ends the
//! transaction, a foreign key that is looked at as late as in the commit), it is the failure of that
//! row: it is named, or skipped and counted; no other row is deleted, skipped or left written.

use crate::common::{PlainDb, plain_db};
use crate::job::{Job, assert_none, assert_sound, objects, one_column};

/// Rows 1 to 40; the value of the row whose `src` is 'bad' is refused.
fn database(column: &str, rest: &str) -> PlainDb {
    plain_db(&format!(
        "CREATE TABLE p (name TEXT PRIMARY KEY);
         CREATE TABLE t (id INTEGER PRIMARY KEY, src TEXT, c TEXT {column});
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 40)
         INSERT INTO t (id, src) SELECT i, 'v' || i FROM n;
         INSERT INTO p SELECT src FROM t;
         {rest}"
    ))
}

const BAD: &str = "UPDATE t SET src = 'bad' WHERE id = 23";
const TWICE: &str = "iif(src = 'bad', 'v22', src)";
/// The same, too expensive for the writer.
const EXPENSIVE: &str = "iif(src = 'bad', 'v22', src) || substr(hex(replace(hex(replace(hex(replace(\
    hex(zeroblob(40)), '0', id)), '3', id)), '1', id)), 1, 0)";

/// The column, what else there is, and the value.
const REFUSALS: [(&str, &str, &str); 9] = [
    ("UNIQUE ON CONFLICT REPLACE", "", TWICE),
    ("UNIQUE ON CONFLICT REPLACE", "", EXPENSIVE),
    ("UNIQUE ON CONFLICT IGNORE", "", TWICE),
    ("UNIQUE ON CONFLICT FAIL", "", TWICE),
    ("UNIQUE ON CONFLICT ROLLBACK", "", EXPENSIVE),
    ("REFERENCES p(name) DEFERRABLE INITIALLY DEFERRED", "", "src"),
    (
        "REFERENCES p(name) DEFERRABLE INITIALLY DEFERRED",
        "",
        "src || substr(hex(zeroblob(9999)), 1, 0)",
    ),
    (
        "",
        "CREATE TRIGGER ends BEFORE UPDATE OF c ON t WHEN NEW.src = 'bad' BEGIN
           SELECT RAISE(ROLLBACK, 'it is locked');
         END",
        "src",
    ),
    (
        "",
        "CREATE TRIGGER ends AFTER UPDATE OF c ON t WHEN NEW.src = 'bad' BEGIN
           INSERT OR ROLLBACK INTO p VALUES ('v1');
         END",
        "src || substr(hex(zeroblob(9999)), 1, 0)",
    ),
];

#[test]
fn it_is_named_and_nothing_is_changed() {
    for (column, rest, value) in REFUSALS {
        let db = database(column, rest);
        db.execute_batch(BAD).unwrap();
        let job = Job::new(db.db(), one_column("t", "c", "TEXT", value, ""));
        job.expect_error(&["row (23)"]);
        assert_none(&db, "SELECT count(*) FROM t WHERE c IS NOT NULL");
        assert_none(&db, "SELECT count(*) - 40 FROM t");
        assert!(objects(&db, "\\_dotfill\\_1\\_%").is_empty(), "{column}{rest}: a trigger of ours");
        assert_sound(&db);
    }
}

#[test]
fn it_is_skipped_and_counted() {
    for (column, rest, value) in REFUSALS {
        let db = database(column, rest);
        db.execute_batch(BAD).unwrap();
        let job = Job::new(db.db(), one_column("t", "c", "TEXT", value, "on_error = 'skip'"));
        assert_eq!(job.run().rows_skipped, 1, "{column}{rest}");
        assert_none(&db, "SELECT count(*) FROM t WHERE (c IS NULL) IS NOT (id = 23)");
        assert_none(&db, "SELECT count(*) - 40 FROM t");
    }
}

#[test]
fn one_that_is_derived_again_is_named_too() {
    for (column, rest, value) in REFUSALS {
        let db = database(column, rest);
        let job = Job::new(db.db(), one_column("t", "c", "TEXT", value, ""));
        job.run();
        db.execute_batch("UPDATE t SET src = src || 'x' WHERE id IN (3, 30)").unwrap();
        db.execute_batch("INSERT OR IGNORE INTO p SELECT src FROM t").unwrap();
        db.execute_batch(BAD).unwrap();
        job.expect_error(&["row (23)"]);
        assert_none(&db, "SELECT count(*) - 40 FROM t");
        assert_none(&db, "SELECT count(*) FROM t WHERE c IS NULL");
        assert_sound(&db);
    }
}

/// A clause of ours would hold inside the application's triggers too, whose own clauses it replaced.
#[test]
fn triggers_keep_their_own_conflict_clauses() {
    let db = database(
        "",
        "CREATE TRIGGER logs AFTER UPDATE OF c ON t BEGIN
           INSERT OR IGNORE INTO p VALUES ('v1');
           UPDATE p SET name = \"it's text\" WHERE NEW.id < 0;
         END",
    );
    Job::new(db.db(), one_column("t", "c", "TEXT", "src", "")).run();
    assert_none(&db, "SELECT count(*) FROM t WHERE c IS NOT src");
}
