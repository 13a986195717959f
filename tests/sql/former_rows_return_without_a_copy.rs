//! Where that is known to be right, the way back applies the later writes to the former rows, and copies nothing.

use rusqlite::config::DbConfig;

use crate::a_reversible_file_goes_back::Trip;
use crate::sql_file::connect;

const ROWS: &str =
    "INSERT INTO t (k, a, b, c) SELECT id, id, name, score FROM users; DELETE FROM t WHERE a = 9";
const DROP: &str = "ALTER TABLE t DROP c";
const LOWER: &str = "UPDATE t SET b = lower(b)";

fn trip(table: &str, up: &str) -> Trip {
    Trip::new(&format!("CREATE TABLE t {table}; {ROWS}"), up)
}

/// Goes back, and returns whether the table then has its former b-tree.
#[track_caller]
fn is_patched(trip: &Trip) -> bool {
    trip.goes_back();
    let sql = "SELECT rootpage FROM sqlite_schema WHERE name = 't'";
    let root = |db| connect(db).query_row(sql, [], |row| row.get::<_, i64>(0)).unwrap();
    root(&trip.scene.db) == root(&trip.mirror)
}

#[test]
#[ignore = "slow"]
fn every_kind_of_write_reaches_every_kind_of_table() {
    let writes = |n: u32| {
        format!(
            "UPDATE t SET k = 50{n} WHERE a = 1{n}; UPDATE t SET b = NULL WHERE a = 2{n}; DELETE FROM t WHERE a IN (3{n}, 120);
             INSERT INTO t (k, a) VALUES (3{n}, 120); REPLACE INTO t (k, a, b) VALUES (4{n}, 5{n}, 'x');
             INSERT OR IGNORE INTO t (k, a) VALUES (6{n}, 6{n}); UPDATE t SET b = 'y' WHERE a = 6{n};
             UPDATE OR REPLACE t SET a = 7{n} WHERE a = 8{n}"
        )
    };
    for (key, options) in [
        ("INTEGER PRIMARY KEY AUTOINCREMENT", ""),
        ("TEXT PRIMARY KEY", ""),
        ("TEXT COLLATE NOCASE PRIMARY KEY", "WITHOUT ROWID"),
        ("", ""),
    ] {
        let table = format!(
            "(k {key}, c REAL DEFAULT 2, a INT UNIQUE CHECK (a > 0), b TEXT) {options};
             CREATE INDEX t_b ON t (lower(b)) WHERE a > 5; CREATE INDEX t_c ON t (c DESC, b)"
        );
        let trip = trip(&table, &format!("DROP INDEX t_c; {DROP}"));
        assert!(is_patched(&trip.both(&writes(1)).prepared().both(&writes(2))), "{key}");
    }
}

#[test]
#[ignore = "slow"]
fn a_table_is_copied_if_a_write_could_fail_or_go_unchecked() {
    for (rest, up, wanted) in [
        ("b UNIQUE, c)", LOWER, true),
        ("b, c)", "ALTER TABLE t ADD d; UPDATE t SET d = a", true),
        ("b, c); CREATE INDEX i ON t (length(b))", LOWER, false),
        ("b CHECK (b <> ''), c)", LOWER, false),
        ("b, c, d INT DEFAULT 1 CHECK (d))", "UPDATE t SET d = d + 0.0, b = lower(b)", true),
        ("b, c, d DEFAULT 1 CHECK (d))", "UPDATE t SET d = d + 0.0", false),
        ("b, c, g AS (a + 1))", DROP, false),
        ("b, c DEFAULT (random()))", DROP, false),
        ("b, c)", "DELETE FROM t WHERE a = 50", false),
    ] {
        let trip = trip(&format!("(k TEXT PRIMARY KEY, a, {rest}"), up);
        assert_eq!(is_patched(&trip.both("UPDATE t SET a = 0 WHERE a = 3")), wanted, "{rest}");
    }
}

#[test]
#[ignore = "slow"]
fn a_former_constraint_stops_it_and_the_former_rows_are_restored() {
    let up = "CREATE TABLE n (k TEXT PRIMARY KEY, a, b); INSERT INTO n SELECT k, a, b FROM t; DROP TABLE t; ALTER TABLE n RENAME TO t";
    for (value, words) in [("NULL", "NOT NULL"), ("4", "UNIQUE")] {
        let trip = trip("(k TEXT PRIMARY KEY, a NOT NULL UNIQUE, b, c)", up)
            .both("UPDATE t SET k = 'moved' WHERE a = 5; REPLACE INTO t (k, a) VALUES (6, 600)")
            .prepared()
            .write(&format!("UPDATE t SET a = {value} WHERE k = 3"), "")
            .stops(words);
        assert!(is_patched(&trip.both("UPDATE t SET a = 300 WHERE k = 3")));
    }
}

#[test]
fn a_table_whose_columns_are_all_converted_goes_back() {
    let trip = trip("(k, a, b, c)", "UPDATE t SET k = -k, a = -a, b = lower(b), c = -c");
    assert!(is_patched(&trip.write("DELETE FROM t WHERE a = -5", "DELETE FROM t WHERE a = 5")));
}

#[test]
fn a_prepared_rollback_survives_a_vacuum_and_another_down_file() {
    let writes = "UPDATE t SET k = 'moved' WHERE a = 5; DELETE FROM t WHERE a = 120; INSERT INTO t (k) VALUES (5)";
    let prepared = || trip("(k TEXT PRIMARY KEY, a, b, c)", DROP).both(writes).prepared();
    prepared().both("VACUUM; UPDATE t SET b = 'x' WHERE a < 7").goes_back();
    assert!(!is_patched(&prepared().down("ALTER TABLE t ADD c")));
}

#[test]
#[ignore = "slow"]
fn a_write_that_is_logged_before_its_cause_is_kept() {
    let table = "(k INTEGER PRIMARY KEY, a REFERENCES t ON UPDATE CASCADE, b, c)";
    let shout = |column: &str| {
        format!(
            "CREATE TEMP TRIGGER g AFTER UPDATE OF {column} ON t BEGIN UPDATE t SET b = upper(b) WHERE k = NEW.k; END;"
        )
    };
    let moves = "UPDATE t SET k = 500 WHERE k = 1; UPDATE t SET k = 501 WHERE k = 500; UPDATE t SET k = 500 WHERE k = 2";
    trip(table, DROP).both(&(shout("k") + moves)).goes_back();
    let writes = "UPDATE t SET b = 'x' WHERE k = 3; UPDATE t SET a = NULL, k = 300 WHERE k = 3";
    let lowered = || trip(table, LOWER).down("SELECT 1");
    assert!(is_patched(&lowered().both(writes)));
    assert!(!is_patched(&lowered().both(&(shout("b") + writes))));
    assert!(!is_patched(&lowered().prepared().both(&(shout("b") + writes))));
}

#[test]
fn rows_whose_key_is_null_are_told_apart() {
    let table = "(k TEXT PRIMARY KEY, a, b, c)";
    let writes = "INSERT INTO t (a) VALUES (-1), (-2); UPDATE t SET k = NULL WHERE a = 5; DELETE FROM t WHERE a = -1";
    assert!(is_patched(&trip(table, DROP).both(writes)));
    trip(table, DROP)
        .both(writes)
        .down("ALTER TABLE t ADD c")
        .stops("('5'): its key was set to NULL");
    trip(table, DROP).both(writes).both("VACUUM").goes_back();
    let restored_dump = "UPDATE _dotfill_cut_1_back_witness SET rowid = 1";
    trip(table, DROP).both(writes).write(restored_dump, "").stops("has no key");
    trip(&format!("{table}; INSERT INTO t (a) VALUES (0)"), DROP)
        .both("INSERT INTO t (a) VALUES (-1)")
        .stops("nothing tells which former row");
}

#[test]
#[ignore = "slow"]
fn a_write_without_triggers_stops_a_prepared_rollback() {
    for (write, words) in [
        ("UPDATE t SET b = 'x' WHERE k = 3", "column \"b\" of table \"t\" was written"),
        ("INSERT INTO t (k) VALUES (9)", "rows of table \"t\" were inserted"),
        ("DELETE FROM t WHERE k = 4", "rows of table \"t\" were inserted, deleted"),
    ] {
        let trip = trip("(k INTEGER PRIMARY KEY, a, b UNIQUE, c)", DROP).prepared();
        for conn in [&trip.scene.db, &trip.mirror].map(|db| connect(db)) {
            conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).unwrap();
            conn.execute_batch(write).unwrap();
        }
        let trip = trip.stops(words);
        // The next attempt keeps a cell that the file has left alone. It cannot keep a new or a deleted row.
        if write.starts_with("UPDATE") {
            trip.goes_back();
        } else {
            trip.stops("triggers off");
        }
    }
}
