//! Indexes are placed as finished pages and checked before they appear, and former trees are freed
//! without being written.

use std::time::Duration;

use dotfill::internal::engine::{self, RunReport};
use dotfill::internal::monitor::{Monitor, Progress};
use parking_lot::Mutex;
use rusqlite::Connection;

use crate::older::Older;
use crate::program::Program;
use crate::sql_file::{AfterCommit, SqlFile, connect, contents};

fn numbers(rows: u32) -> String {
    format!("WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < {rows})")
}

fn online(schema: &str, sql: &str) -> SqlFile {
    let mut scene = SqlFile::new(schema, sql);
    scene.options.sql.online_indexes = true;
    scene
}

/// Calls its function after each commit, and counts the indexes that are built again.
struct Watcher<F> {
    after_commit: Mutex<F>,
    rebuilds: Mutex<u32>,
}

impl<F: FnMut() + Send> Monitor for Watcher<F> {
    fn progress(&self, _: &Progress) {}

    fn note(&self, note: &str) {
        *self.rebuilds.lock() += u32::from(note.contains("is built again"));
    }

    fn commit(&self, done: bool) {
        if done {
            self.after_commit.lock()();
        }
    }
}

/// Returns how often an index was built again.
fn run(scene: &SqlFile, after_commit: impl FnMut() + Send) -> u32 {
    let watcher = Watcher { after_commit: Mutex::new(after_commit), rebuilds: Mutex::new(0) };
    engine::run(&scene.db, &scene.migration(), &scene.options, &watcher).unwrap();
    Older::open(&scene.db).assert_sound();
    assert!(contents(&scene.db).contains_key("'i'"));
    watcher.rebuilds.into_inner()
}

/// Changes the first page of that type in the holder, once it is loaded.
fn damage_holder(conn: &Connection, page_type: &str, damage: fn(&mut [u8])) -> Option<()> {
    let find = "SELECT pgno, data FROM sqlite_dbpage WHERE pgno = (SELECT pageno FROM dbstat \
                WHERE name = '_dotfill_btree_1' AND pagetype = ?1) \
                AND (SELECT stage FROM _dotfill_btrees) = 'loaded'";
    let (number, mut page): (u32, Vec<u8>) =
        conn.query_row(find, [page_type], |row| row.try_into()).ok()?;
    damage(&mut page);
    conn.execute("UPDATE sqlite_dbpage SET data = ?2 WHERE pgno = ?1", (number, page)).unwrap();
    Some(())
}

fn cell_offsets(page: &[u8]) -> usize {
    if page[0] == 10 { 8 } else { 12 }
}

/// Keeps the entries, so that only their order shows it.
fn exchange_two_cells(page: &mut [u8]) {
    let at = cell_offsets(page);
    page[at..at + 4].rotate_left(2);
}

/// Keeps the order, so that only the comparison with the table shows it.
fn change_a_letter(page: &mut [u8]) {
    let at = cell_offsets(page);
    let cell = usize::from(u16::from_be_bytes([page[at], page[at + 1]]));
    let dashes = page[cell..].windows(2).position(|pair| pair == b"--").unwrap();
    page[cell + dashes] = b'+';
}

#[test]
fn a_damaged_leaf_or_divider_is_found_before_the_index_appears() {
    let schema = format!(
        "CREATE TABLE t (a); {} INSERT INTO t SELECT format('%06d--------', x * 7919 % 9001) FROM n",
        numbers(9000)
    );
    for page_type in ["leaf", "internal"] {
        for damage in [exchange_two_cells, change_a_letter] {
            let scene = online(&schema, "CREATE INDEX i ON t (a)");
            let mut damaged = None;
            let rebuilds = run(&scene, || {
                damaged = damaged.or_else(|| damage_holder(&connect(&scene.db), page_type, damage));
            });
            assert_eq!((damaged, rebuilds), (Some(()), 1), "{page_type}");
        }
    }
}

#[test]
fn an_index_of_many_buckets_is_as_dense_as_that_of_sqlite() {
    let schema = format!(
        "CREATE TABLE t (a, r REAL, g REAL AS (a % 9)); {} INSERT INTO t SELECT x * 7919 % 40009, x % 7 + 0.5 FROM n",
        numbers(40_000)
    );
    // With long keys that differ at their end, and with overflow pages.
    for terms in [
        "(r DESC, g, a)",
        "(format('%700d', a)) WHERE a < 2000",
        "(format('%d%.*c', a, a, 'x')) WHERE a < 9000 AND a % 9 = 0",
    ] {
        let scene = online(&schema, &format!("CREATE UNIQUE INDEX i ON t {terms}"));
        assert_eq!(run(&scene, || ()), 0, "{terms}");
        scene.write(&format!("CREATE INDEX plain ON t {terms}"));
        let pages = |name: &str| -> u32 {
            scene
                .read(&format!("SELECT count(*) FROM dbstat WHERE name = '{name}'"))
                .parse()
                .unwrap()
        };
        let is_dense = pages("i") <= pages("plain") * 11 / 10;
        assert!(is_dense || crate::sql_file::has_low_thresholds(), "{terms}: {}", pages("i"));
    }
}

#[test]
fn the_plan_and_the_result_say_how_an_index_is_written() {
    for (setting, flag, method, reason) in [
        ("", "", "pages", None),
        ("", "--no-pages", "rows", Some("--no-pages asks for that")),
        ("PRAGMA auto_vacuum = FULL; VACUUM", "", "pages", None),
    ] {
        let program = Program::new(&format!(
            "CREATE TABLE t (a); {} INSERT INTO t SELECT zeroblob(100) FROM n; {setting}",
            numbers(2000)
        ));
        program.write("m.sql", "CREATE INDEX i ON t (a)");
        for command in ["plan", "run"] {
            let line = format!("{command} m.sql --online-indexes --json {flag}");
            let result = program.ends(0, line.trim()).json();
            assert_eq!(result["index_method"], method, "{line}");
            assert_eq!(result["index_method_reason"].as_str(), reason, "{line}");
        }
    }
}

#[test]
fn a_duplicate_is_found_wherever_a_bucket_ends() {
    // A bucket begins with a sampled key, and those are every 512th of a run.
    for first in [16_383, 16_384, 16_385] {
        let schema = format!(
            "CREATE TABLE t (a); {} INSERT INTO t SELECT x - (x > {first}) FROM n",
            numbers(20_000)
        );
        let mut scene = online(&schema, "CREATE UNIQUE INDEX i ON t (a)");
        scene.options.tuning.threads = 1;
        scene.fails(&["UNIQUE constraint failed", &format!("({first})")]);
    }
}

#[test]
fn a_former_table_is_freed_without_being_written() {
    for (key, end) in [("id INTEGER PRIMARY KEY", ""), ("id PRIMARY KEY", "WITHOUT ROWID")] {
        let schema = format!(
            "CREATE TABLE t ({key}, a, b) {end}; CREATE INDEX t_b ON t (b);
             {} INSERT INTO t SELECT x, x, iif(x % 50, zeroblob(iif(x % 9, 200, 9000)), NULL) FROM n",
            numbers(24_000)
        );
        let [by_pages, by_rows] = [false, true].map(|no_pages| {
            let mut scene = SqlFile::new(&schema, "PRAGMA secure_delete = OFF; DROP TABLE t");
            scene.options.close = true;
            scene.options.sql.max_lock = Some(Duration::ZERO);
            scene.options.sql.no_pages = no_pages;
            free_beside_an_application(&scene).script.unwrap().bytes_written
        });
        assert!(by_pages < by_rows, "{by_pages} and {by_rows} bytes");
    }
}

#[test]
fn an_older_sqlite_finds_no_fault_while_a_former_index_with_nulls_is_freed() {
    // The first index is freed as pages, which are not cleared, and the others by the statement.
    for (setting, sql, max_lock) in [
        ("", "PRAGMA secure_delete = OFF; DROP TABLE t", Some(Duration::ZERO)),
        ("", "DROP TABLE t", None),
        ("PRAGMA auto_vacuum = FULL; VACUUM", "DROP TABLE t", None),
    ] {
        let schema = format!(
            "CREATE TABLE t (a); CREATE INDEX t_a ON t (a);
             {} INSERT INTO t SELECT iif(x % 50, zeroblob(100), NULL) FROM n; {setting}",
            numbers(8000)
        );
        let mut scene = SqlFile::new(&schema, sql);
        scene.options.close = true;
        scene.options.sql.atomic = true;
        scene.options.sql.max_lock = max_lock;
        let wanted = scene.in_one_go();
        let mut older = Older::open(&scene.db);
        let check = AfterCommit(Mutex::new(|| older.assert_sound()));
        engine::run(&scene.db, &scene.migration(), &scene.options, &check).unwrap();
        assert_eq!(Some(contents(&scene.db)), wanted);
    }
}

fn free_beside_an_application(scene: &SqlFile) -> RunReport {
    let wanted = scene.in_one_go();
    let mut older = Older::open(&scene.db);
    let mut steps = 0;
    let check = AfterCommit(Mutex::new(|| {
        let holders = "SELECT count(*) FROM sqlite_schema WHERE name = '_dotfill_btrees'";
        steps += u32::from(older.ask(holders) == "1");
        if steps > 0 && !scene.options.sql.no_pages {
            assert_eq!(scene.read("PRAGMA integrity_check"), "ok");
        }
    }));
    let report = engine::run(&scene.db, &scene.migration(), &scene.options, &check).unwrap();
    assert!(steps > 6, "{steps} transactions");
    older.assert_sound();
    assert_eq!(Some(contents(&scene.db)), wanted);
    report
}
