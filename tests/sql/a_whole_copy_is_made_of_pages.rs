//! A copy that is computed from all rows at once gets its sources as they are stored, and is written as finished pages.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use dotfill::internal::engine::{self, Outcome};

use crate::common::job::assert_sound;
use crate::common::watch::AfterCommit;
use crate::sql_file::{SqlFile, assert_same, connect, contents, seed_count};

/// The keys of the source, and its indexes.
const SOURCES: [(&str, &str); 7] = [
    ("(k, g, v)", ""),
    ("(k, g, v)", "CREATE INDEX by_g ON t (g DESC, v COLLATE NOCASE)"),
    (
        "(k INTEGER PRIMARY KEY AUTOINCREMENT, g CHECK (g >= 0), v, CONSTRAINT c CHECK (k))",
        "CREATE INDEX by_g ON t (g)",
    ),
    ("(k TEXT PRIMARY KEY ON CONFLICT IGNORE, g, v)", "CREATE UNIQUE INDEX by_g ON t (g, k)"),
    ("(k, g, v, PRIMARY KEY (g DESC, k)) WITHOUT ROWID", "CREATE INDEX by_k ON t (k)"),
    ("(k UNIQUE, g, v)", "CREATE INDEX by_v ON t (length(v)); CREATE INDEX by_g ON t (g) WHERE v"),
    ("(k UNIQUE, g, v, s AS (g + 1) STORED, w AS (g * 2))", "CREATE INDEX by_w ON t (w)"),
];

/// Each makes a result that depends on all rows, on their rowids or on the order of a scan.
const FILES: [&str; 4] = [
    "CREATE TABLE r AS SELECT k, late, v, row_number() OVER (ORDER BY g, k) AS place FROM t",
    "CREATE TABLE r (place, k, late, PRIMARY KEY (place DESC)) WITHOUT ROWID;
     INSERT INTO r SELECT row_number() OVER (ORDER BY k), k, late FROM t",
    "UPDATE t SET v = ranked.place FROM (SELECT k, row_number() OVER (ORDER BY k) AS place FROM t) AS ranked
     WHERE ranked.k = t.k AND ranked.place % 3 = 0",
    "CREATE TABLE r AS SELECT g, row_number() OVER () AS place FROM t WHERE g > 2",
];

/// The rowids have gaps, `late` is missing from most records, and a few rows have overflow pages.
fn scene(format: &str, (table, indexes): (&str, &str), sql: &str) -> SqlFile {
    let mut scene = SqlFile::new("", sql);
    std::fs::remove_file(&scene.db).unwrap();
    scene.write(&format!(
        "{format} BEGIN; CREATE TABLE t {table};
         WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 7000)
         INSERT INTO t (k, g, v) SELECT x * 7919 % 7001, x % 40, iif(x % 997, 'é' || x, zeroblob(x * 3)) FROM c;
         DELETE FROM t WHERE k % 11 = 0; ALTER TABLE t ADD COLUMN late DEFAULT 7;
         UPDATE t SET late = 8 WHERE g = 5; {indexes}; COMMIT; PRAGMA journal_mode = WAL"
    ));
    scene.options.tuning.batch_rows_max = 8192;
    scene.options.sql.atomic = true;
    scene
}

#[test]
fn every_kind_of_source_gives_the_rows_of_the_plain_file() {
    let formats = [
        "",
        "PRAGMA page_size = 1024; PRAGMA auto_vacuum = FULL;",
        "PRAGMA encoding = 'UTF-16be';",
    ];
    for seed in 0..usize::try_from(seed_count(14)).unwrap() {
        let (format, source, sql) = (formats[seed % 3], SOURCES[seed % 7], FILES[seed % 4]);
        let (scene, about) = (scene(format, source, sql), format!("{format} {source:?} {sql}"));
        let wanted = scene.in_one_go().expect(&about);
        let report = scene.run().script.unwrap();
        assert_same(&contents(&scene.db), &wanted, &about);
        assert_sound(&connect(&scene.db));
        // Only SQLite can order keys in UTF-16.
        let has_sorted_keys =
            sql.contains("WITHOUT") || sql.starts_with("UPDATE") && source.0.contains("WITHOUT");
        let method = if format.contains("UTF-16") && has_sorted_keys { "rows" } else { "pages" };
        assert_eq!(
            (report.copy_method, report.proof.outcome),
            (Some(method), Some("passed")),
            "{about}"
        );
    }
}

#[test]
fn the_checks_of_a_source_still_stop_the_file() {
    let scene = scene("", SOURCES[2], &FILES[2].replace("SET v = ", "SET g = -"));
    assert_eq!(scene.in_one_go(), None);
    let before = scene.read("SELECT sum(g) FROM t");
    scene.fails(&["CHECK constraint failed"]);
    assert_eq!(scene.read("SELECT sum(g) FROM t"), before);
}

#[test]
fn a_file_that_would_miss_rows_through_a_damaged_index_changes_nothing() {
    let partial = "CREATE INDEX by_g ON t (g) WHERE k > 500";
    let scene = scene("", ("(k, g, v)", partial), &format!("{}; DROP TABLE t", FILES[3]));
    scene.write("PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = replace(sql, ' WHERE k > 500', '')");
    scene.fails(&["unchanged"]);
    assert_eq!(scene.read("SELECT count(*) FROM t NOT INDEXED"), "6364");
}

#[test]
fn an_index_with_as_many_wrong_entries_as_rows_stops_the_file_too() {
    let sql = format!("{}; DROP TABLE t", FILES[3]);
    let scene = scene("", ("(k UNIQUE, g, v)", "CREATE INDEX by_g ON t (k)"), &sql);
    scene.write("PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = replace(sql, 'ON t (k)', 'ON t (g)')");
    scene.fails(&["unchanged"]);
    assert_eq!(scene.read("SELECT count(*) FROM t NOT INDEXED"), "6364");
}

#[test]
fn a_value_keeps_its_type_if_that_of_its_column_was_edited() {
    let scene = scene("", ("(k UNIQUE, g BLOB, v)", ""), FILES[2]);
    scene.write(
        "PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = replace(sql, 'BLOB', 'TEXT')",
    );
    scene.run();
    // SQLite converts only the rows that it writes, which are a third of the 6,364.
    assert_eq!(scene.read("SELECT sum(typeof(g) = 'integer') FROM t"), "4243");
}

#[test]
fn a_run_that_is_stopped_after_any_commit_continues_with_later_writes() {
    const WRITES: &str = "DELETE FROM t WHERE g = 3; UPDATE t SET v = 'new' WHERE g = 30";
    let plain = scene("", SOURCES[3], FILES[0]);
    plain.write(WRITES);
    let wanted = plain.in_one_go().unwrap();

    for stop_at in 3..12 {
        let scene = scene("", SOURCES[3], FILES[0]);
        let cancel = Arc::clone(&scene.options.cancel);
        let monitor =
            AfterCommit::new(move |commits| _ = cancel.fetch_or(commits == stop_at, Relaxed));
        let first = engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).unwrap();
        if first.outcome == Outcome::Complete
            || scene.read("SELECT count(*) FROM sqlite_schema WHERE name = 'r'") == "1"
        {
            assert!(stop_at > 6, "the first stops precede the switch");
            break;
        }

        scene.options.cancel.store(false, Relaxed);
        scene.write(WRITES);
        scene.run();
        assert_same(&contents(&scene.db), &wanted, &stop_at);
    }
}
