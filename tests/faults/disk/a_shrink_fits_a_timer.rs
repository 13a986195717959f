//! An unattended `shrink` gains within its budget, wastes no writes, and keeps the WAL small.

use std::os::unix::fs::FileExt;
use std::sync::Arc;

use dotfill::Options;
use dotfill::internal::monitor::{Monitor, Progress, Stage};
use parking_lot::Mutex;
use rusqlite::Connection;

use super::random_file::{connect, contents, pragma};
use crate::common::job::assert_sound;
use crate::common::scene::Scene;

/// A folder with `a.db`, whose table `e` takes 6 MiB, and a connection to it.
fn database(before: &str, after: &str) -> (Scene, Connection) {
    let folder = Scene::with_rows(1);
    let app = connect(&folder.path("a.db"));
    app.execute_batch(&format!(
        "{before}; CREATE TABLE e (id INTEGER PRIMARY KEY, v);
         WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n LIMIT 30000)
         INSERT INTO e SELECT x, zeroblob(190) FROM n; {after}; PRAGMA journal_mode = WAL"
    ))
    .unwrap();
    (folder, app)
}

fn size(folder: &Scene, name: &str) -> u64 {
    folder.path(name).metadata().unwrap().len()
}

#[test]
fn every_run_that_spends_its_budget_has_gained() {
    for (deleted, budget) in [
        ("id < 15000", "2MiB"),
        ("id % 2", "2MiB"),
        ("id % 2", "1MiB"),
        ("id % 2 OR id < 9000", "2MiB"),
    ] {
        let shrink = format!("dotfill shrink --db a.db --pack --bytes-written-max {budget}");
        let (folder, app) = database("", &format!("DELETE FROM e WHERE {deleted}"));
        let (rows, first) = (contents(&app), size(&folder, "a.db"));
        let mut sizes = vec![first];
        while folder.shell(&shrink).code == 7 {
            sizes.push(size(&folder, "a.db"));
            assert!(sizes.is_sorted_by(|before, after| after < before), "{deleted}: {sizes:?}");
        }
        assert!(sizes.len() > 1 && size(&folder, "a.db") < first * 6 / 10, "{deleted}: {sizes:?}");
        assert_eq!(contents(&app), rows);
        assert_sound(&app);
    }
}

#[test]
fn a_pack_that_would_mostly_rewrite_is_skipped() {
    let (folder, _app) = database("", "DELETE FROM e WHERE id % 15 = 0");
    let report = dotfill::shrink(folder.path("a.db"), &Options::new().pack(true)).unwrap();
    assert_eq!(report.tables[0].skipped, Some("would write far more than it returns"));
    assert_eq!(report.bytes_written, 0);
}

#[test]
fn a_table_keeps_its_direction_with_auto_vacuum() {
    for (mode, deleted) in
        [("INCREMENTAL", "id % 2"), ("INCREMENTAL", "id < 12000"), ("FULL", "id % 2")]
    {
        let (folder, app) = database(
            &format!("PRAGMA auto_vacuum = {mode}"),
            &format!("DELETE FROM e WHERE {deleted}"),
        );
        dotfill::shrink(folder.path("a.db"), &Options::new().pack(true)).unwrap();
        let sql = "SELECT avg(next < pageno) FROM (SELECT pageno, lead(pageno) OVER (ORDER BY path) AS next \
                   FROM dbstat WHERE name = 'e' AND pagetype = 'leaf')";
        let backwards: f64 = app.query_row(sql, [], |row| row.get(0)).unwrap();
        assert!(backwards < 0.15, "{mode}, {deleted}: {backwards}");
        assert_eq!(pragma(&app, "freelist_count"), 0);
        assert_sound(&app);
    }
}

#[test]
fn a_large_wal_is_truncated_or_named() {
    let (folder, app) = database("", "");
    let sql = "PRAGMA wal_autocheckpoint = 0; UPDATE e SET v = randomblob(190); BEGIN";
    app.execute_batch(sql).unwrap();
    let rows = contents(&app);
    folder.shell("dotfill shrink --db a.db").expect(0).prints("another connection is using it");
    app.execute_batch("COMMIT").unwrap();
    folder.shell("dotfill shrink --db a.db").expect(0).prints("its WAL is truncated");
    assert_eq!((size(&folder, "a.db-wal"), contents(&app)), (0, rows));
}

/// Writes 1 MiB whenever the check reports progress, and keeps the largest size of the WAL.
struct BusyApplication(Mutex<(Connection, u64)>);

impl Monitor for BusyApplication {
    fn progress(&self, progress: &Progress) {
        if progress.phase == Stage::Scanning {
            let (conn, peak) = &mut *self.0.lock();
            conn.execute_batch("UPDATE cache SET v = randomblob(1 << 20)").unwrap();
            let wal = std::fs::metadata(format!("{}-wal", conn.path().unwrap())).unwrap();
            *peak = wal.len().max(*peak);
        }
    }

    fn note(&self, _: &str) {}
}

#[test]
fn the_check_lets_the_wal_restart_and_still_finds_damage() {
    for is_damaged in [false, true] {
        let cache = "PRAGMA page_size = 1024; CREATE TABLE cache AS SELECT zeroblob(1 << 20) AS v";
        let (folder, app) = database(cache, "DELETE FROM e WHERE id < 3000");
        let last_page = (pragma(&app, "page_count") - 1) * 1024;
        drop(app);
        let db = folder.path("a.db");
        if is_damaged {
            let file = std::fs::File::options().write(true).open(&db).unwrap();
            file.write_all_at(&[7], last_page).unwrap();
        }

        let app = Arc::new(BusyApplication(Mutex::new((connect(&db), 0))));
        let result =
            dotfill::shrink(&db, &Options::new().wal_bytes_max(4 << 20).monitor(app.clone()));
        let (conn, peak) = &*app.0.lock();
        assert!((4 << 20..8 << 20).contains(peak), "{peak}");
        if is_damaged {
            assert!(result.unwrap_err().to_string().contains("not a valid b-tree page"));
        } else {
            assert!(result.is_ok_and(|report| report.bytes_after < report.bytes_before));
            assert_sound(conn);
        }
    }
}

#[test]
fn a_leaked_page_is_explained() {
    let leak =
        "CREATE TABLE gone AS SELECT zeroblob(4000000); CREATE TABLE lost (x); DROP TABLE gone;
        PRAGMA writable_schema = ON; DELETE FROM sqlite_schema WHERE name = 'lost'";
    let (folder, app) = database("", leak);
    app.execute_batch("PRAGMA journal_mode = DELETE").unwrap();
    drop(app);
    let shrink = "dotfill shrink --db a.db --quiet";
    folder.shell(shrink).expect(1).says(&["VACUUM repairs"]);
    // With a WAL, the check comes before any write.
    connect(&folder.path("a.db")).execute_batch("PRAGMA journal_mode = WAL").unwrap();
    folder.shell(shrink).expect(2);
    connect(&folder.path("a.db")).execute_batch("VACUUM; DELETE FROM e").unwrap();
    folder.shell("dotfill shrink --db 'a*.db'").expect(0).prints("MiB before, and 8.00 KiB now");
}
