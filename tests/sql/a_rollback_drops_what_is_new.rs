//! A rollback drops a large new table or column without emptying it, unless the application has written there.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use dotfill::internal::engine::{self, Outcome, RollbackReport};
use dotfill::internal::monitor::{Monitor, Progress};
use parking_lot::Mutex;

use crate::sql_file::{AfterCommit, SqlFile, assert_same, connect, contents};

const COLUMN: &str = "ALTER TABLE t ADD x TEXT; UPDATE t SET x = 'x' || id";
const TABLE: &str =
    "CREATE TABLE n (id INTEGER PRIMARY KEY, x TEXT UNIQUE); INSERT INTO n SELECT id, token FROM t";

/// More commits than this show that rows were restored in batches.
const FEW_COMMITS: usize = 60;

fn scene_of(rows: u32, schema: &str, sql: &str) -> SqlFile {
    let table = format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, token TEXT, views INTEGER DEFAULT 0);
         WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < {rows})
         INSERT INTO t (id, token) SELECT x, printf('%032d', x * 48271 % 65537) FROM c; {schema}"
    );
    let mut scene = SqlFile::in_place(&table, sql);
    scene.options.tuning.batch_rows_max = 2000;
    scene
}

/// Rolls back, and calls `after_commit` with the number of each commit. Also returns how many there were.
fn roll_back(
    scene: &SqlFile,
    batch_rows: u64,
    mut after_commit: impl FnMut(usize) + Send,
) -> (RollbackReport, usize) {
    let (mut options, mut commits) = (scene.options.clone(), 0);
    // The callers compare the rows that stay.
    (options.tuning.batch_rows_max, options.sql.anyway) = (batch_rows, true);
    let monitor = AfterCommit(Mutex::new(|| {
        commits += 1;
        after_commit(commits);
    }));
    let report = engine::rollback(&scene.db, &scene.migration(), &options, &monitor).unwrap();
    (report, commits)
}

fn has_x(scene: &SqlFile, table: &str) -> bool {
    scene.read(&format!("SELECT count(*) FROM pragma_table_info('{table}') WHERE name = 'x'"))
        == "1"
}

#[test]
fn no_write_fails_when_the_drop_after_a_cut_over_continues() {
    let mut scene = scene_of(3000, "", COLUMN);
    (scene.options.sql.atomic, scene.options.sql.in_place) = (true, false);
    scene.run();
    // The new rows lack the value that the file computes.
    scene.options.sql.drop_anyway = true;
    let (watching, cancel) =
        ("SELECT count(*) FROM sqlite_schema WHERE type = 'trigger'", &scene.options.cancel);
    let (report, _) = roll_back(&scene, 40, |_| cancel.store(scene.read(watching) != "0", Relaxed));
    assert_eq!(report.outcome, Outcome::Interrupted, "premise");
    assert_ne!(scene.read(watching), "0", "premise");
    cancel.store(false, Relaxed);
    let (_, commits) = roll_back(&scene, 40, |_| scene.write("INSERT INTO t DEFAULT VALUES"));
    assert!(!has_x(&scene, "t"));
    assert_eq!(scene.read("SELECT count(*) FROM t"), (3000 + commits).to_string());
}

#[test]
fn what_the_application_has_not_written_takes_few_commits() {
    let files = [
        COLUMN,
        TABLE,
        "ALTER TABLE t ADD x TEXT; CREATE INDEX i ON t (x); UPDATE t SET x = token; ALTER TABLE t ADD y INT DEFAULT 1;
         ALTER TABLE t ADD z; UPDATE t SET x = x || '!', y = id WHERE id % 2; UPDATE t SET y = y + 1",
        "CREATE TABLE n (x TEXT PRIMARY KEY, c INT) WITHOUT ROWID;
         INSERT INTO n SELECT substr(token, 1, 31), 1 FROM t WHERE true ON CONFLICT DO UPDATE SET c = c + 1",
        "CREATE TABLE n (x TEXT UNIQUE, c INT); REPLACE INTO n SELECT substr(token, 1, 31), id FROM t;
         DELETE FROM n WHERE c % 50 = 0",
        "CREATE TABLE n (id INTEGER PRIMARY KEY, x TEXT UNIQUE); ALTER TABLE t ADD n INT REFERENCES n;
         INSERT INTO n SELECT id, token FROM t; UPDATE t SET n = id",
        "CREATE TABLE n (id INTEGER PRIMARY KEY); CREATE TABLE unused (n INT REFERENCES n); INSERT INTO n SELECT id FROM t",
    ];
    for (sql, is_atomic) in files.iter().flat_map(|sql| [(sql, false), (sql, true)]) {
        let mut scene = scene_of(3000, "", sql);
        (scene.options.sql.atomic, scene.options.sql.in_place) = (is_atomic, !is_atomic);
        let before = contents(&scene.db);
        scene.run();
        let (report, commits) = roll_back(&scene, 20, |_| {});
        // A cut-over has closed, so an ordinary migration drops its columns. That copies the table once, in batches.
        let copying = if is_atomic && sql.contains("ALTER TABLE t ADD") { 3000 / 20 } else { 0 };
        assert!(commits < FEW_COMMITS + copying, "{commits} commits, {is_atomic}: {sql}");
        assert!(is_atomic || report.rows_cleared > 2000, "{report:?}: {sql}");
        assert!(report.kept.is_empty(), "{report:?}: {sql}");
        assert_same(&contents(&scene.db), &before, sql);
    }
}

#[test]
fn a_table_that_is_too_large_for_one_drop_is_freed_afterwards() {
    let keyed = "CREATE TABLE n (x TEXT PRIMARY KEY, c INT) WITHOUT ROWID; CREATE INDEX i ON n (c);
                 INSERT INTO n SELECT token, nullif(id % 9, 0) FROM t";
    for sql in [TABLE, keyed] {
        let mut scene = scene_of(30_000, "", sql);
        let before = contents(&scene.db);
        scene.run();
        let application = connect(&scene.db);
        application.execute_batch("SELECT count(*) FROM t").unwrap();
        scene.options.sql.max_lock = Some(Duration::from_millis(4));
        let (report, _) = roll_back(&scene, 2000, |_| {});
        assert_eq!(report.rows_cleared, 30_000, "{sql}");
        assert_same(&contents(&scene.db), &before, &sql);
        assert_eq!(scene.read("PRAGMA integrity_check"), "ok");
        assert_eq!(
            scene.read("SELECT count(*) FROM sqlite_schema WHERE name GLOB '*btree_*'"),
            "0"
        );
    }
}

#[test]
fn the_report_is_that_of_the_batches() {
    for (rows, sql) in [(100, COLUMN), (2100, COLUMN), (100, TABLE), (2100, TABLE)] {
        let scene = scene_of(rows, "", sql);
        scene.run();
        let table = if sql == COLUMN { "t" } else { "n" };
        scene.write(&format!("DELETE FROM {table} WHERE id IN (7, 70); UPDATE t SET views = 1"));
        let (report, commits) = roll_back(&scene, 2, |_| {});
        assert!(rows == 100 || commits < FEW_COMMITS, "{commits} commits: {sql}");
        let listed: &[&str] = if sql == COLUMN { &["7", "70"] } else { &[] };
        assert_eq!(scene.keys_left(), listed, "{rows} rows: {sql}");
        assert_eq!(report.rows_cleared, u64::from(rows) - listed.len() as u64);
        assert!(!has_x(&scene, table));
    }
}

/// An idle connection and a short limit make the drop of a column an online alter.
#[test]
#[ignore = "slow"]
fn a_write_after_any_commit_stays() {
    let unfilled = "ALTER TABLE t ADD x";
    for (sql, table, is_online) in
        [(COLUMN, "t", false), (COLUMN, "t", true), (unfilled, "t", true), (TABLE, "n", false)]
    {
        for moment in 1.. {
            let mut scene = scene_of(2100, "", sql);
            scene.run();
            scene.options.sql.max_lock = Some(Duration::from_secs((!is_online).into()));
            let conn = connect(&scene.db);
            let root = format!("SELECT rootpage FROM sqlite_schema WHERE name = '{table}'");
            let former_root: i64 = conn.query_row(&root, [], |row| row.get(0)).unwrap();
            let write = match moment % 2 {
                0 => format!("UPDATE {table} SET x = 'mine' WHERE id = 5"),
                _ => format!("INSERT INTO {table} (id, x) VALUES (0, 'mine')"),
            };
            let (conn, mut has_written) = (Mutex::new(conn), false);
            let (report, _) = roll_back(&scene, 2000, |commit| {
                has_written |= commit == moment && conn.lock().execute_batch(&write).is_ok();
            });
            assert_eq!(scene.read("SELECT name FROM sqlite_schema WHERE type = 'trigger'"), "");
            if !has_written {
                assert!(moment > 2 && report.kept.is_empty() && !has_x(&scene, table));
                assert_eq!(scene.read(&root) != former_root.to_string(), is_online || sql == TABLE);
                break;
            }
            let values = scene.read(&format!("SELECT x FROM {table} WHERE x NOT NULL"));
            assert_eq!(values, "mine", "after commit {moment}, {is_online}: {sql}");
        }
    }
}

#[test]
fn only_a_blob_in_a_column_that_stays_keeps_a_drop_from_being_online() {
    for (schema, is_online) in [("", true), ("UPDATE t SET token = x'01' WHERE id = 9", false)] {
        let scene = scene_of(50_000, schema, "ALTER TABLE t ADD x");
        let before = contents(&scene.db);
        scene.run();
        let application = connect(&scene.db);
        application.execute_batch("UPDATE t SET views = 0 WHERE id = 1").unwrap();
        let root = "SELECT rootpage FROM sqlite_schema WHERE name = 't'";
        let former_root = scene.read(root);
        roll_back(&scene, 2000, |_| {});
        assert_same(&contents(&scene.db), &before, &schema);
        assert_eq!(scene.read(root) != former_root, is_online, "{schema}");
    }
}

#[test]
#[ignore = "slow"]
fn a_rollback_that_stops_after_any_commit_continues() {
    for (sql, max_lock) in [(COLUMN, None), (COLUMN, Some(Duration::ZERO)), (TABLE, None)] {
        for moment in 1.. {
            let mut scene = scene_of(2100, "", sql);
            let (before, conn) = (contents(&scene.db), connect(&scene.db));
            scene.run();
            conn.execute_batch("UPDATE t SET views = 0 WHERE id = 1").unwrap();
            scene.options.sql.max_lock = max_lock;
            // An online alter copies so small a table in batches.
            let (cancel, rows) = (&scene.options.cancel, max_lock.map_or(20, |_| 2000));
            let (report, _) = roll_back(&scene, rows, |commit| {
                cancel.fetch_or(commit == moment, Relaxed);
            });
            cancel.store(false, Relaxed);
            let (last, commits) = roll_back(&scene, rows, |_| {});
            assert!(last.kept.is_empty() && commits < FEW_COMMITS, "{last:?}, {commits} commits");
            assert_same(&contents(&scene.db), &before, &format!("after commit {moment}: {sql}"));
            if report.outcome == Outcome::Complete {
                assert!(moment > 3);
                break;
            }
        }
    }
}

/// Every cell is as the file has left it, and the application's value is only in the undo log.
#[test]
fn a_value_that_the_file_has_overwritten_returns() {
    for (sql, table) in [(COLUMN, "t"), (TABLE, "n")] {
        let scene = scene_of(2100, "", &format!("{sql};"));
        scene.run();
        scene.write(&format!("UPDATE {table} SET x = 'mine' WHERE id = 5"));
        scene.edit(&format!("{sql}; UPDATE {table} SET x = upper(x) || '!'"));
        scene.run();
        roll_back(&scene, 2000, |_| {});
        assert_eq!(scene.read(&format!("SELECT x FROM {table} WHERE x NOT NULL")), "mine");
    }
}

#[test]
fn what_needs_the_rows_still_gets_them() {
    let counting = "CREATE TRIGGER counts AFTER UPDATE ON t BEGIN UPDATE t SET views = views + 1 WHERE id = NEW.id; END";
    let scene = scene_of(2100, counting, COLUMN);
    scene.run();
    roll_back(&scene, 2000, |_| {});
    assert_eq!(scene.read("SELECT DISTINCT views FROM t"), "2");

    let scene = scene_of(2100, "", TABLE);
    scene.run();
    scene.write("CREATE TABLE child (n REFERENCES n); INSERT INTO child VALUES (9)");
    roll_back(&scene, 2000, |_| {});
    assert_eq!(scene.read("SELECT id FROM n"), "9");

    let archive = "CREATE TABLE n AS SELECT * FROM t; DELETE FROM t WHERE id = 9";
    let mut scene = scene_of(2100, "", archive);
    scene.options.sql.in_place = true;
    scene.run();
    scene.write("INSERT INTO t (id) VALUES (9)");
    roll_back(&scene, 2000, |_| {});
    assert_eq!(scene.read("SELECT id FROM n"), "9");
}

#[test]
fn an_index_of_the_file_goes_before_the_rows_under_it() {
    let sql = "CREATE INDEX i ON t (token); UPDATE t SET token = '!' || token WHERE token > '0'";
    let scene = scene_of(2100, "", "CREATE INDEX i ON t (token);");
    let before = contents(&scene.db);
    // Two runs keep the statements in this order.
    scene.run();
    scene.edit(sql);
    scene.run();
    let mut states = Vec::new();
    let state = "SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 'i') || min(token GLOB '!*') FROM t";
    roll_back(&scene, 500, |_| states.push(scene.read(state)));
    states.dedup();
    assert_eq!(states, ["11", "01", "00"]);
    assert_same(&contents(&scene.db), &before, &sql);
}

/// Stops the job at its first warning.
struct UntilWarned<'s>(&'s SqlFile, Mutex<Vec<String>>);

impl Monitor for UntilWarned<'_> {
    fn progress(&self, _: &Progress) {}

    fn note(&self, _: &str) {}

    fn warn(&self, warning: &str) {
        self.1.lock().push(warning.to_owned());
        self.0.options.cancel.store(true, Relaxed);
    }
}

#[test]
fn a_rollback_that_writes_many_times_its_table_warns() {
    for (index, warns) in
        [("CREATE INDEX i ON t (token)", true), ("CREATE INDEX i ON t (views)", false)]
    {
        let mut scene = scene_of(8000, index, "UPDATE t SET token = '!' || token");
        scene.options.sql.in_place = true;
        scene.run();
        scene.options.tuning.batch_rows_max = 40;
        let monitor = UntilWarned(&scene, Mutex::default());
        engine::rollback(&scene.db, &scene.migration(), &scene.options, &monitor).unwrap();
        let warnings = monitor.1.into_inner();
        assert_eq!(warnings.len(), usize::from(warns), "{warnings:?}");
        assert!(warnings.iter().all(|it| it.contains("times that table")), "{warnings:?}");
    }
}
