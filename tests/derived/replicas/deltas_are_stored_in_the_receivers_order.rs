//! `apply` writes the table and the clock table each in its own order. What it has looked up for that may be outdated
//! by the time it writes.

use std::io::{Cursor, Read};
use std::sync::Mutex;
use std::sync::atomic::Ordering;

use dotfill::internal::engine::{self, Deltas, Outcome, RunOptions};
use dotfill::internal::monitor::Quiet;
use dotfill::migration::Migration;
use dotfill::types::WriteMeter;

use crate::common::{Client, Scene, eventually, is_long_run};
use crate::deltas::{self, export, try_apply};
use crate::job::{Job, assert_none, assert_sound, one_column};
use crate::watch::AfterCommit;

/// The key columns of a table, and how its definition ends.
type Shape = (&'static str, &'static str);

const TEXT: Shape = ("id TEXT NOT NULL", "PRIMARY KEY (id))");
const WITHOUT_ROWID: Shape = ("id TEXT NOT NULL", "PRIMARY KEY (id)) WITHOUT ROWID");
const SHAPES: [Shape; 5] = [
    TEXT,
    WITHOUT_ROWID,
    ("id INTEGER NOT NULL", "PRIMARY KEY (id))"),
    ("id TEXT NOT NULL COLLATE NOCASE", "PRIMARY KEY (id, part))"),
    ("id TEXT NOT NULL", "PRIMARY KEY (part DESC, id)) WITHOUT ROWID"),
];

/// Counts the cells that lack their value.
const UNFILLED: &str = "SELECT count(*) FROM t WHERE target IS NOT 'v-' || n";

fn migration() -> Migration {
    one_column("t", "target", "TEXT", "'v-' || n", "strategy = 'derive'")
}

/// Inserts the rows whose `n` a query selects. Their keys have another order.
fn insert(numbers: &str) -> String {
    format!(
        "INSERT INTO t (id, part, n, pad) SELECT n * 7919 % 100003, n % 3, n, zeroblob(100) FROM ({numbers})"
    )
}

/// The deltas of a table, and a receiver with the same rows.
struct Shipment {
    folder: Scene,
    receiver: Client,
}

impl Shipment {
    /// If the receiver `has_column`, each insert has left a clock row for it.
    fn new((key, end): Shape, crsqlite: bool, has_column: bool, rows: u32) -> Self {
        let folder = Scene::new();
        let create = |name: &str, crsqlite: bool, target: &str| {
            let client = Client::open(&folder.path(name));
            let columns = format!("{key}, part INT NOT NULL DEFAULT 0, n INT, pad BLOB{target}");
            client.run(&format!("CREATE TABLE t ({columns}, {end}"), []);
            if crsqlite {
                client.run("SELECT crsql_as_crr('t')", []);
            }
            let numbers = format!(
                "WITH RECURSIVE i(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM i LIMIT {rows}) SELECT n FROM i"
            );
            client.run(&insert(&numbers), []);
            client
        };
        drop(create("a.db", false, ""));
        let receiver = create("b.db", crsqlite, if has_column { ", target TEXT" } else { "" });
        let source = folder.path("a.db");
        Job { options: RunOptions::default(), ..Job::new(&source, migration()) }.run();
        export(&source, &migration(), &folder.path("deltas"));
        Self { folder, receiver }
    }

    /// The chain as a stream, without its manifest.
    fn unfinished_stream(&self) -> Vec<u8> {
        let files = std::fs::read_dir(self.folder.path("deltas")).unwrap();
        let mut files: Vec<_> = files.map(|entry| entry.unwrap().path()).collect();
        files.sort();
        files.pop();
        files.iter().flat_map(|file| std::fs::read(file).unwrap()).collect()
    }

    /// Counts the shipped values that an alter would stamp, or that count as a user's.
    fn assert_values_are_managed(&self) {
        assert_none(
            &self.receiver,
            "SELECT count(*) FROM t WHERE target GLOB 'v-*' AND NOT EXISTS (
               SELECT 1 FROM t__crsql_pks AS p CROSS JOIN t__crsql_clock ON key = __crsql_key
               WHERE p.id = +t.id AND col_name = 'target' AND col_version = 0)",
        );
    }
}

#[test]
#[ignore = "slow"]
fn each_page_is_written_about_once() {
    const ROWS: u32 = 8000;
    for (at, shape) in SHAPES.into_iter().enumerate() {
        for (crsqlite, has_column) in [(false, false), (true, at % 2 == 1)] {
            let scene = Shipment::new(shape, crsqlite, has_column, ROWS);
            let meter = WriteMeter::start();
            let report =
                try_apply(&scene.folder.path("b.db"), &scene.folder.path("deltas"), 200, &Quiet)
                    .unwrap();
            let pages = meter.bytes() / 4096;

            assert_eq!((report.outcome, report.rows_written), (Outcome::Complete, ROWS.into()));
            assert_none(&scene.receiver, UNFILLED);
            // A page goes to the WAL and to the file, and each transaction has a few of its own.
            let size: u64 = scene.receiver.value("PRAGMA page_count", []);
            let most = 2 * size + 10 * report.batches;
            assert!(pages <= most, "{shape:?}, {crsqlite}: {pages} pages, not {most}");
        }
    }
}

/// One write of the application to row `n`. Rows that it recreates are marked by a NULL in `pad`.
fn write_as_application(choice: u64, n: u64, crsqlite: bool, has_rowid: bool) -> String {
    let delete = format!("DELETE FROM t WHERE n = {n}");
    let recreate = format!(
        "{delete}; {}; UPDATE t SET pad = NULL WHERE n = {n}",
        insert(&format!("SELECT {n} AS n"))
    );
    match choice % 40 {
        0 => "VACUUM".to_owned(),
        1 if crsqlite => "SELECT crsql_begin_alter('t'); SELECT crsql_commit_alter('t')".to_owned(),
        2..10 => format!("UPDATE t SET target = 'user', pad = 'user' WHERE n = {n}"),
        10..16 => delete,
        // Another row takes the rowid.
        16..24 if has_rowid => format!(
            "CREATE TEMP TABLE old AS SELECT rowid AS at FROM t WHERE n = {n}; {delete};
             INSERT INTO t (rowid, id, n) SELECT at, 'other {n} {choice}', -1 FROM old; DROP TABLE old"
        ),
        // A merge brings the row back without a record of the column.
        24..32 if crsqlite => format!(
            "{recreate}; DELETE FROM t__crsql_clock WHERE col_name = 'target' AND key =
               (SELECT __crsql_key FROM t__crsql_pks AS p JOIN t ON p.id = +t.id WHERE n = {n})"
        ),
        _ => recreate,
    }
}

#[test]
#[ignore = "slow"]
fn random_writes_between_the_look_up_and_the_store_are_respected() {
    const ROWS: u32 = 200;
    for seed in 0..if is_long_run() { 400 } else { 20_u64 } {
        let shape = SHAPES[usize::try_from(seed % 5).unwrap()];
        let (crsqlite, has_rowid) =
            (seed % 4 != 0, shape.0.contains("TEXT") && !shape.1.ends_with("ROWID"));
        let scene = Shipment::new(shape, crsqlite, true, ROWS);
        if crsqlite && seed % 2 == 1 {
            // As if the column had been added after the rows.
            scene.receiver.run("DELETE FROM t__crsql_clock WHERE col_name = 'target'", []);
        }
        let app = Mutex::new((Client::open(&scene.folder.path("b.db")), seed));
        let monitor = AfterCommit::new(|commits| {
            let (client, state) = &mut *app.lock().unwrap();
            *state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            let (choice, n) = (*state >> 48, (*state >> 24) % u64::from(ROWS) + 1);
            if (4..60).contains(&commits) {
                client
                    .execute_batch(&write_as_application(choice, n, crsqlite, has_rowid))
                    .unwrap();
            }
        });
        let report =
            try_apply(&scene.folder.path("b.db"), &scene.folder.path("deltas"), 10, &monitor)
                .unwrap();

        // The application's new rows have no value in the deltas.
        assert!(report.outcome == Outcome::Complete || report.is_outdated, "seed {seed}");
        assert_eq!(report.rows, u64::from(ROWS), "seed {seed}");
        let wrong = scene.receiver.rows(
            "SELECT n, target FROM t WHERE NOT CASE WHEN pad = 'user' THEN target IS 'user'
               WHEN n < 0 THEN target IS NULL WHEN pad IS NULL THEN coalesce(target = 'v-' || n, 1)
               ELSE target IS 'v-' || n END",
            [],
        );
        assert!(wrong.is_empty(), "seed {seed}: {wrong:?}");
        if crsqlite {
            scene.assert_values_are_managed();
            assert_none(
                &scene.receiver,
                "SELECT count(*) FROM t__crsql_clock JOIN t__crsql_pks AS p ON key = __crsql_key
                 WHERE col_name = 'target' AND NOT EXISTS (SELECT 1 FROM t WHERE t.id = p.id)",
            );
        }
        assert_sound(&scene.receiver);
    }
}

#[test]
fn a_rollback_removes_the_clock_rows_that_were_written_ahead() {
    let scene = Shipment::new(WITHOUT_ROWID, true, false, 300);
    let clocks = || scene.receiver.rows("SELECT * FROM t__crsql_clock", []);
    let before = clocks();
    let mut options = RunOptions::default();
    (options.tuning.batch_rows_max, options.tuning.stage_percent) = (30, Some(10.0));
    let deltas = Deltas::Folder(scene.folder.path("deltas"));
    let report = engine::apply(&scene.folder.path("b.db"), deltas, &options, &Quiet).unwrap();
    assert_eq!((report.outcome, report.rows, report.rows_written), (Outcome::Interrupted, 30, 30));
    assert_eq!(clocks().len(), before.len() + 300, "premise");
    scene.assert_values_are_managed();

    Job::new(scene.folder.path("b.db"), migration()).rollback();
    assert_eq!(clocks(), before);
}

#[test]
fn the_rows_before_the_damage_of_a_stream_are_stored() {
    let scene = Shipment::new(TEXT, true, false, 300);
    let stream = [scene.unfinished_stream(), vec![7; 200]].concat();
    let deltas = Deltas::Stream(Box::new(Cursor::new(stream)));
    let error = engine::apply(&scene.folder.path("b.db"), deltas, &RunOptions::default(), &Quiet);
    assert!(matches!(error, Err(engine::RunError::Delta(_))), "{error:?}");
    assert_none(&scene.receiver, UNFILLED);
    assert_eq!(
        deltas::apply_deltas(scene.folder.path("b.db"), &scene.folder.path("deltas"))
            .rows_unchanged,
        300
    );
}

#[test]
fn the_rows_of_a_stream_that_falls_silent_are_stored() {
    let scene = Shipment::new(TEXT, false, true, 300);
    let (silent, _open) = std::io::pipe().unwrap();
    let deltas = Deltas::Stream(Box::new(Cursor::new(scene.unfinished_stream()).chain(silent)));
    let (db, options) = (scene.folder.path("b.db"), RunOptions::default());
    let cancel = std::sync::Arc::clone(&options.cancel);
    let applying = std::thread::spawn(move || engine::apply(&db, deltas, &options, &Quiet));
    eventually("the rows are stored", || scene.receiver.value::<u64>(UNFILLED, []) == 0);
    cancel.store(true, Ordering::Relaxed);
    let report = applying.join().unwrap().unwrap();
    assert_eq!((report.outcome, report.rows_written), (Outcome::Interrupted, 300));
}
