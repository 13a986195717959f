//! An index is built and dropped in batches beside an application with an older `SQLite`, which writes after every commit.
//! `DOTFILL_TEST_FILES=N` tries more seeds.

use std::path::Path;

use dotfill::internal::engine::{self, RunOptions};
use dotfill::internal::monitor::{Monitor, Quiet};
use dotfill::migration::Migration;

use crate::common::kill;
use crate::older::Older;
use crate::random_files_end_as_in_one_go::Dice;
use crate::sql_file::{AfterCommit, SqlFile, connect, contents, seed_count};

const COLUMNS: &str = "u UNIQUE, a TEXT COLLATE NOCASE, b, r REAL, g AS (a || b)";
const KEYS: [(&str, &str); 4] = [
    ("k INTEGER PRIMARY KEY", ")"),
    ("k TEXT", ")"),
    ("k TEXT COLLATE NOCASE", ", PRIMARY KEY (k DESC)) WITHOUT ROWID"),
    ("k INT", ", PRIMARY KEY (k, u COLLATE RTRIM)) WITHOUT ROWID"),
];
const SETTINGS: [&str; 5] = [
    "auto_vacuum = 0",
    "auto_vacuum = 1",
    "auto_vacuum = 2",
    "encoding = 'UTF-16le'",
    "encoding = 'UTF-16be'",
];
const TERMS: [&str; 14] = [
    "a",
    "a COLLATE BINARY DESC",
    "b",
    "b DESC",
    "b COLLATE RTRIM",
    "r",
    "g",
    "k",
    "u",
    "lower(b)",
    "a = 'X'",
    "typeof(r)",
    "b = 'X' COLLATE NOCASE",
    "date(r, 'unixepoch') DESC",
];
const CONDITIONS: [&str; 5] =
    ["", "", "WHERE a > 'W'", "WHERE t.r < '30' AND b IS NOT NULL", "WHERE length(g) % 2"];
const VALUES: [&str; 14] = [
    "'x'",
    "'X'",
    "'x  '",
    "''",
    "char(256)",
    "char(65279, 97)",
    "'a' || char(0) || 'b'",
    "x'00'",
    "1",
    "1.0",
    "-2.5",
    "9007199254740993",
    "hex(zeroblob(300)) || 1",
    "NULL",
];
const ROWS: u64 = 1200;

fn pick<'l>(dice: &mut Dice, list: &[&'l str]) -> &'l str {
    list[usize::try_from(dice.below(list.len() as u64)).unwrap()]
}

/// Creates a table of some dozen pages. With `has_nulls`, `b` is sometimes NULL.
fn create(db: &Path, (setting, key): (&str, (&str, &str)), has_nulls: bool) {
    let values = &VALUES[..VALUES.len() - usize::from(!has_nulls)];
    let cases: String =
        values.iter().zip(0..).map(|(value, at)| format!(" WHEN {at} THEN {value}")).collect();
    let sql = format!(
        "PRAGMA page_size = 1024; PRAGMA {setting}; PRAGMA journal_mode = WAL; CREATE TABLE t ({}, {COLUMNS}{};
         WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < {ROWS})
         INSERT INTO t (k, u, a, b, r) SELECT x, x, char(86 + x % 4 + x % 3 / 2 * 32), CASE x % 40 {cases} ELSE x END, x % 50 FROM c",
        key.0, key.1
    );
    connect(db).execute_batch(&sql).expect(&sql);
}

fn random_write(dice: &mut Dice, has_rowid: bool) -> String {
    let (u, other, value) = (dice.below(ROWS + 50), dice.below(ROWS + 50), pick(dice, &VALUES));
    match dice.below(8) {
        0 => format!("UPDATE t SET a = {value} WHERE u = {u}"),
        1 => format!("UPDATE t SET b = {value}, r = r + 0.5 WHERE u IN ({u}, {other})"),
        2 => format!("UPDATE OR REPLACE t SET u = {other} WHERE u = {u}"),
        3 => format!(
            "UPDATE OR REPLACE t SET {} = {other} WHERE u = {u}",
            if has_rowid { "rowid" } else { "k" }
        ),
        4 => format!("REPLACE INTO t (k, u, a, b, r) VALUES ({other}, {u}, 'y', {value}, 7)"),
        5 => format!("UPDATE t SET a = upper(a) WHERE u BETWEEN {u} AND {u} + 9"),
        6 => format!("INSERT OR IGNORE INTO t (k, u, a, b) VALUES ({other}, {u}, {value}, 2)"),
        _ => format!("DELETE FROM t WHERE u = {u}"),
    }
}

fn options() -> RunOptions {
    let mut options = RunOptions::default();
    options.sql.online_indexes = true;
    options.sql.ignore_sqlite_version = true;
    options.tuning.batch_rows_max = 100;
    options
}

/// What `integrity_check` of the older `SQLite` reports, except the entries of an unfinished index with NULLs.
const DAMAGE: &str = "SELECT coalesce(group_concat(integrity_check), 'ok') FROM pragma_integrity_check \
                      WHERE integrity_check NOT GLOB 'wrong # of entries in index _dotfill_btree_*_nulls'";

/// Runs the file of `folder`, and aborts at the `kill_at`-th commit.
fn run_beside_a_writer(folder: &Path, seed: u64, mut kill_at: u64) {
    let (db, mut dice) = (folder.join("a.db"), Dice(seed + kill_at));
    let is_by_rows = dice.below(4) == 0;
    let mut older = Older::open(&db);
    let writer = AfterCommit(parking_lot::Mutex::new(|| {
        let writes: Vec<String> = (0..4).map(|_| random_write(&mut dice, seed % 4 < 2)).collect();
        older.ask(&format!("{}; SELECT 1", writes.join("; ")));
        if dice.below(4) == 0 {
            assert_eq!(older.ask(DAMAGE), "ok", "seed {seed}");
        }
        kill_at -= 1;
        if kill_at == 0 {
            std::process::abort();
        }
    }));
    let (migration, notes) = (Migration::load(&folder.join("m.sql")).unwrap(), Notes(&writer));
    let mut options = options();
    // The run after a kill may continue in the other way.
    options.sql.no_pages = is_by_rows;
    engine::run(&db, &migration, &options, &notes)
        .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
}

/// Fails if an index is built twice or under the lock, either of which would hide a fault.
struct Notes<'m>(&'m dyn Monitor);

impl Monitor for Notes<'_> {
    fn progress(&self, _: &dotfill::internal::monitor::Progress) {}

    fn note(&self, note: &str) {
        assert!(!note.contains("is built"), "{note}");
    }

    fn commit(&self, done: bool) {
        self.0.commit(done);
    }
}

fn assert_nothing_is_left(db: &Path) {
    let left = connect(db)
        .prepare("SELECT 1 FROM sqlite_schema WHERE name GLOB '_dotfill_btree*'")
        .and_then(|mut s| s.exists([]));
    assert_eq!(left, Ok(false));
}

#[test]
fn random_definitions_survive_random_writes_and_kills() {
    if let Some((_, point, folder)) = kill::orders() {
        return run_beside_a_writer(&folder, point / 100, point % 100);
    }
    let seeds = seed_count(20);
    let mut kills = 0;
    for seed in 0..seeds {
        let (mut dice, at) = (Dice(seed), usize::try_from(seed).unwrap());
        let folder = tempfile::tempdir().unwrap();
        let db = folder.path().join("a.db");
        create(&db, (SETTINGS[at % 5], KEYS[at % 4]), seed % 3 == 0);
        let mut terms: Vec<&str> = (0..=dice.below(3)).map(|_| pick(&mut dice, &TERMS)).collect();
        let is_unique = dice.below(3) == 0;
        terms.extend(is_unique.then_some("u DESC"));
        let (unique, condition) =
            (if is_unique { "UNIQUE " } else { "" }, pick(&mut dice, &CONDITIONS));
        let sql = format!("CREATE {unique}INDEX i ON t ({}) {condition}", terms.join(", "));
        std::fs::write(folder.path().join("m.sql"), &sql).unwrap();
        let (cores, point) = (crate::common::cores(seed), seed * 100 + 1 + dice.below(9));
        kills += u64::from(kill::killed_with(&cores, point, folder.path()));
        run_beside_a_writer(folder.path(), seed, u64::MAX / 2);
        assert_eq!(
            contents(&db)["'i'"],
            [format!("'{}'", sql.replace(' ', "").replace('\'', "''"))],
            "seed {seed}"
        );
        Older::open(&db).assert_sound();
        assert_nothing_is_left(&db);
    }
    assert!(kills > seeds / 2, "premise: {kills} kills");
}

/// A table without NULLs, and a file that is run with `--online-indexes`.
fn scene(sql: &str) -> SqlFile {
    let mut scene = SqlFile::new("", sql);
    std::fs::remove_file(&scene.db).unwrap();
    create(&scene.db, (SETTINGS[0], KEYS[1]), false);
    scene.options = options();
    scene
}

/// Runs the file, and `write` once the holder of its index has `entries` entries.
fn run_and_write(scene: &SqlFile, entries: u64, write: &str) -> Result<(), String> {
    let (mut older, mut has_written) = (Older::open(&scene.db), false);
    let writer = AfterCommit(parking_lot::Mutex::new(|| {
        older.assert_sound();
        let held =
            connect(&scene.db)
                .query_row("SELECT count(*) FROM _dotfill_btree_1", [], |row| row.get::<_, u64>(0));
        if !has_written && held.is_ok_and(|held| held >= entries) {
            has_written = true;
            scene.write(write);
        }
    }));
    let ran = engine::run(&scene.db, &scene.migration(), &scene.options, &writer);
    assert!(has_written, "premise");
    assert_nothing_is_left(&scene.db);
    ran.map(drop).map_err(|error| error.to_string())
}

#[test]
fn rows_that_the_index_refuses_are_named_and_the_application_may_write_them() {
    for (sql, write, says) in [
        (
            "CREATE UNIQUE INDEX i ON t (k COLLATE RTRIM)",
            "UPDATE t SET k = '7 ' WHERE u = 900",
            "row (900): UNIQUE constraint failed: t.k, as row (7)",
        ),
        (
            "CREATE INDEX i ON t (json(k))",
            "UPDATE t SET k = '{' WHERE u = 900",
            "row (900): malformed JSON",
        ),
        (
            "CREATE INDEX i ON t (r, time(k) IS NULL)",
            "UPDATE t SET k = 'now' WHERE u = 900",
            "row (900)",
        ),
    ] {
        for entries in [0, ROWS] {
            let scene = scene(sql);
            let error = run_and_write(&scene, entries, write).expect_err(sql);
            assert!(error.contains("m.sql:1") && error.contains(says), "{error}");
            assert!(!contents(&scene.db).contains_key("'i'"));
        }
    }
}

#[test]
fn what_no_trigger_sees_is_found() {
    let unseen = "PRAGMA writable_schema = ON; CREATE TEMP TABLE kept AS SELECT * FROM sqlite_schema WHERE type = 'trigger';
        DELETE FROM sqlite_schema WHERE type = 'trigger'; PRAGMA writable_schema = RESET; UPDATE t SET a = 'unseen' WHERE u = 5;
        PRAGMA writable_schema = ON; INSERT INTO sqlite_schema SELECT * FROM kept";
    for write in [
        unseen,
        "DELETE FROM t WHERE u < 9; VACUUM",
        "REINDEX",
        "CREATE UNIQUE INDEX k ON t (k)",
        "DROP TABLE _dotfill_btrees; DROP TABLE _dotfill_btree_1_writes",
    ] {
        let scene = scene("CREATE INDEX i ON t (a, b)");
        run_and_write(&scene, ROWS, write).expect(write);
        assert!(contents(&scene.db).contains_key("'i'"));
    }
}

#[test]
fn a_long_lock_is_avoided_without_being_asked_and_a_stopped_build_is_rolled_back() {
    let mut scene = scene("");
    let toml =
        "id = 'i'\n[[change]]\nkind = 'index'\ntable = 't'\nname = 'i'\ncolumns = ['b', 'a']";
    let (migration, before) =
        (Migration::parse(toml, "i.toml".as_ref()).unwrap(), contents(&scene.db));
    (scene.options.sql.online_indexes, scene.options.sql.max_lock) =
        (false, Some(std::time::Duration::ZERO));
    for stops in [true, false] {
        let stop = AfterCommit(parking_lot::Mutex::new(|| {
            if stops
                && connect(&scene.db)
                    .prepare("SELECT 1 FROM _dotfill_btree_1")
                    .and_then(|mut s| s.exists([]))
                    == Ok(true)
            {
                scene.options.cancel.store(true, std::sync::atomic::Ordering::Relaxed);
            }
        }));
        let report = engine::run(&scene.db, &migration, &scene.options, &stop).unwrap();
        assert_eq!(report.outcome == engine::Outcome::Interrupted, stops);
        assert_eq!(contents(&scene.db).contains_key("'i'"), !stops);
        scene.options.cancel.store(false, std::sync::atomic::Ordering::Relaxed);
        engine::rollback(&scene.db, &migration, &scene.options, &Quiet).unwrap();
        assert_eq!(contents(&scene.db), before);
        engine::forget(&scene.db, "i").unwrap();
    }
}

/// Runs `sql` on a table of so many `rows` with NULLs. Returns whether a commit has left a holder of
/// entries with NULL, which the integrity check of an older `SQLite` reports.
fn holds_nulls(setting: &str, rows: u32, sql: &str, max_lock_ms: Option<u64>) -> bool {
    let schema = format!(
        "PRAGMA journal_mode = DELETE; PRAGMA {setting}; VACUUM; PRAGMA journal_mode = WAL;
         CREATE TABLE t (a, b, c); CREATE TABLE u (a, b); INSERT INTO u VALUES (1, 2);
         WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < {rows})
         INSERT INTO t SELECT nullif(x % 5, 0), x, zeroblob(20) FROM n"
    );
    let mut scene = SqlFile::new(&schema, sql);
    scene.options = RunOptions::default();
    scene.options.sql.max_lock = max_lock_ms.map(std::time::Duration::from_millis);
    let mut older = Older::open(&scene.db);
    let mut is_reported = false;
    let watcher = AfterCommit(parking_lot::Mutex::new(|| {
        let holders = "SELECT count(*) FROM sqlite_schema WHERE name = '_dotfill_btrees'";
        is_reported |= older.ask(holders) != "0"
            && older.ask("SELECT count(*) FROM _dotfill_btrees WHERE has_nulls") != "0";
    }));
    engine::run(&scene.db, &scene.migration(), &scene.options, &watcher).unwrap();
    assert_eq!(scene.read("PRAGMA integrity_check"), "ok", "{sql}");
    let nulls = scene.read("SELECT count(*) FROM t INDEXED BY i WHERE a IS NULL");
    assert_eq!(nulls, (rows / 5).to_string(), "{sql}");
    is_reported
}

#[test]
#[ignore = "slow"]
fn only_a_large_index_with_nulls_is_ever_half_built() {
    let is_low = crate::sql_file::has_low_thresholds();
    let of_copy =
        "UPDATE t SET a = a + b; ALTER TABLE t DROP COLUMN b; CREATE INDEX i ON t (a DESC)";
    for (setting, rows, max_lock_ms, is_large) in [
        ("auto_vacuum = 0", 65_536, None, is_low),
        ("auto_vacuum = 0", 65_537, None, true),
        ("auto_vacuum = 1", 9000, None, is_low),
        ("auto_vacuum = 0", 9000, Some(0), is_low),
        ("auto_vacuum = 0", 9000, Some(99), true),
    ] {
        let is_reported = holds_nulls(setting, rows, of_copy, max_lock_ms);
        assert_eq!(is_reported, is_large, "{setting}, {rows} rows, {max_lock_ms:?}");
    }

    let of_live_table = "ALTER TABLE u DROP COLUMN b; CREATE INDEX i ON t (a)";
    for (rows, is_large) in [(8192, is_low), (8193, true)] {
        let is_reported = holds_nulls("auto_vacuum = 0", rows, of_live_table, Some(0));
        assert_eq!(is_reported, is_large, "{rows} rows");
    }
}

#[test]
#[ignore = "slow"]
fn a_large_index_is_dropped_in_batches() {
    let rows = "CREATE TABLE t (a, b); WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 12000)
                INSERT INTO t SELECT nullif(x % 5, 0), iif(x % 7, x * 7919 % 12000, NULL) FROM c";
    let all_terms = ["a, b DESC", "a DESC, b", "coalesce(b, 0)"];
    for (terms, no_pages) in all_terms.into_iter().flat_map(|terms| [(terms, false), (terms, true)])
    {
        let index = format!(
            "{rows}; CREATE INDEX i ON t ({terms}, coalesce(a, 0) || zeroblob(300)); ANALYZE"
        );
        let mut scene = SqlFile::new(&index, "DROP INDEX i");
        scene.options.sql.max_lock = Some(std::time::Duration::ZERO);
        scene.options.sql.no_pages = no_pages;
        let (mut older, mut batches) = (Older::open(&scene.db), 0);
        let writer = AfterCommit(parking_lot::Mutex::new(|| {
            let holders = older.ask("DELETE FROM t WHERE rowid = (SELECT min(rowid) FROM t); SELECT count(*) FROM sqlite_schema WHERE name = '_dotfill_btree_1'");
            batches += u32::from(holders == "1");
            if batches == 4 {
                assert_eq!(older.ask(DAMAGE), "ok");
            }
        }));
        engine::run(&scene.db, &scene.migration(), &scene.options, &writer).unwrap();
        assert!(batches > 4, "{batches} transactions");
        assert_eq!(scene.read("SELECT count(*) FROM sqlite_stat1 WHERE idx = 'i'"), "0");
        assert!(!contents(&scene.db).contains_key("'i'"));
        assert_nothing_is_left(&scene.db);
    }
}

#[test]
#[ignore = "slow"]
fn a_replaced_table_is_emptied_in_batches() {
    // A file that copies the third kind of key runs under the lock.
    for (at, key) in KEYS.into_iter().enumerate().filter(|(at, _)| *at != 2) {
        let sql = format!(
            "PRAGMA secure_delete = ON; CREATE TABLE n ({}, {COLUMNS}{}; INSERT INTO n (k, u, a, r) SELECT k, u, a, r FROM t;
             DROP TABLE t; ALTER TABLE n RENAME TO t; CREATE INDEX i ON t (b, a DESC)",
            key.0, key.1
        );
        let mut scene = SqlFile::new("", &sql);
        std::fs::remove_file(&scene.db).unwrap();
        create(&scene.db, (SETTINGS[at], key), true);
        scene.write("UPDATE t SET b = 'secret' || hex(zeroblob(200)) WHERE u % 5; CREATE INDEX i ON t (b DESC, a); VACUUM");
        scene.options = RunOptions::default();
        let (want, mut older, mut holders) = (scene.in_one_go(), Older::open(&scene.db), 0);
        let check = AfterCommit(parking_lot::Mutex::new(|| {
            let dropping = connect(&scene.db)
                .prepare("SELECT 1 FROM _dotfill_btrees WHERE stage = 'dropping'")
                .and_then(|mut s| s.exists([]));
            if dropping == Ok(true) {
                holders += 1;
                assert_eq!(older.ask(DAMAGE), "ok", "{sql}");
            }
        }));
        engine::run(&scene.db, &scene.migration(), &scene.options, &check).unwrap();
        assert!(holders > 3, "{holders} transactions");
        assert_eq!(Some(contents(&scene.db)), want);
        assert_nothing_is_left(&scene.db);
    }
}
