//! `shrink --pack` returns about what `VACUUM` would and what it has estimated, and changes no row.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dotfill::Options;
use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::random_file::{Author, connect, contents, pragma};
use crate::common::job::{assert_sound, objects};
use crate::common::scene::Scene;
use crate::common::watch::AfterCommit;
use crate::common::{Records, Replica, is_long_run, merge};

/// A table with an index on random keys.
fn events(rows: u32, body: &str) -> String {
    format!(
        "CREATE TABLE events (id INTEGER PRIMARY KEY, key TEXT UNIQUE, body, extra);
         WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n LIMIT {rows})
         INSERT INTO events
         SELECT x, printf('%012x', x * 2654435761 % 4294967296), {body}, zeroblob(60) FROM n"
    )
}

fn vacuumed_bytes(db: &Path) -> u64 {
    let copy = db.with_extension("vacuumed");
    connect(db).execute("VACUUM INTO ?1", [copy.to_str().unwrap()]).unwrap();
    copy.metadata().unwrap().len()
}

fn definitions(conn: &Connection) -> String {
    let sql = "SELECT group_concat(format('%s %s %s %s', type, name, tbl_name, sql)) \
               FROM (SELECT * FROM sqlite_schema ORDER BY name)";
    conn.query_row(sql, [], |row| row.get(0)).unwrap()
}

#[test]
#[ignore = "slow"]
fn every_commit_leaves_a_sound_file_with_all_writes() {
    for seed in 0..if is_long_run() { 150 } else { 9 } {
        println!("seed {seed}");
        let folder = tempfile::tempdir().unwrap();
        let [db, mirror] = ["a.db", "mirror.db"].map(|name| folder.path().join(name));
        let mut author = Author::new(seed);
        let auto_vacuum = ["NONE", "INCREMENTAL", "NONE", "FULL"][author.below(4)];
        author.create_sparse(&db, auto_vacuum);
        std::fs::copy(&db, &mirror).unwrap();

        let both = [connect(&db), connect(&mirror)];
        both[0].set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true).unwrap();
        let cancel = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&cancel);
        let application = AfterCommit::new(move |commits| {
            if is_long_run() || commits % 8 == 1 {
                assert_sound(&both[0]);
            }
            let sql = if seed % 9 == 7 && commits == 5 { "VACUUM".into() } else { author.write() };
            for conn in &both {
                conn.execute_batch(&sql).expect(&sql);
            }
            stop.store(commits < 40 && author.below(10) == 0, Ordering::Relaxed);
        });
        let options = Options::new().pack(true).batch_rows_max(16 + seed % 3 * 20);
        let options = options.cancel(cancel.clone()).monitor(Arc::new(application));
        while let Err(error) = dotfill::shrink(&db, &options) {
            assert!(cancel.swap(false, Ordering::Relaxed), "{error}");
        }
        drop(options);

        let report = dotfill::shrink(&db, &Options::new().pack(true)).unwrap();
        let [packed, expected] = [connect(&db), connect(&mirror)];
        assert_sound(&packed);
        assert_eq!(contents(&packed), contents(&expected));
        assert_eq!(definitions(&packed), definitions(&expected));
        // Each b-tree may end in a page that is nearly empty.
        let trees = objects(&packed, "%").len() as u64;
        let best = vacuumed_bytes(&mirror);
        let most = best + best / 20 + trees * pragma(&packed, "page_size");
        assert!(report.bytes_after <= most, "VACUUM leaves {best}: {report:?}");
    }
}

#[test]
#[ignore = "slow"]
fn the_estimate_is_within_a_fifth_of_the_gain() {
    let varied = "zeroblob(x * x % 401)";
    let cases = [
        ("zeroblob(90)", "DELETE FROM events WHERE id % 2"),
        ("zeroblob(90)", "UPDATE events SET body = NULL"),
        ("zeroblob(90)", "ALTER TABLE events DROP extra"),
        (varied, "DELETE FROM events WHERE id % 3 = 0"),
        (varied, "DELETE FROM events WHERE id % 2 AND id / 700 % 2"),
        ("zeroblob(iif(x % 50, 90, 3000))", "DELETE FROM events WHERE id % 2 AND id > 9000"),
    ];
    for (body, thinning) in cases {
        let folder = Scene::with_rows(10);
        let db = folder.path("a.db");
        let table = events(16_000, body);
        let sql = format!("PRAGMA page_size = 512; {table}; {thinning}; PRAGMA journal_mode = WAL");
        connect(&db).execute_batch(&sql).unwrap();

        // This estimate is from a sample, and that of `--dry-run` from all pages.
        let plain = dotfill::shrink(&db, &Options::new()).unwrap();
        assert!(plain.bytes_after / 512 > 4000, "premise");
        let listed = folder.shell("dotfill shrink --db a.db --dry-run --json").expect(0).json();
        let best = plain.bytes_before - vacuumed_bytes(&db);
        let packed = dotfill::shrink(&db, &Options::new().pack(true)).unwrap();

        let returned = plain.bytes_before - packed.bytes_after;
        assert!(returned * 10 >= best * 9, "{thinning}: {returned} of {best}");
        let gain = packed.bytes_before - packed.bytes_after;
        for estimate in [plain.bytes_packable, listed["tables"][0]["bytes_packable"].as_u64()] {
            let estimate = estimate.unwrap();
            assert!(estimate.abs_diff(gain) <= gain / 5, "{thinning}: {estimate} for {gain}");
        }
        assert!(packed.bytes_packable.unwrap() < gain / 10, "{thinning}: {packed:?}");
    }
}

#[test]
fn a_sample_of_full_leaves_promises_nothing() {
    let folder = Scene::with_rows(10);
    let db = folder.path("a.db");
    let sql = "PRAGMA page_size = 512;
        CREATE TABLE events (id INTEGER PRIMARY KEY, body);
        WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n LIMIT 16000)
        INSERT INTO events SELECT x, zeroblob(x * x % 401) FROM n;
        PRAGMA journal_mode = WAL";
    connect(&db).execute_batch(sql).unwrap();

    let report = dotfill::shrink(&db, &Options::new()).unwrap();
    assert!(report.bytes_after / 512 > 4000, "premise");
    assert_eq!(report.bytes_packable, Some(0));
}

#[test]
fn large_rows_that_fill_their_pages_by_half_promise_nothing() {
    let folder = Scene::with_rows(10);
    folder.conn().execute_batch(&format!("{}; VACUUM", events(300, "zeroblob(2100)"))).unwrap();

    let report = dotfill::shrink(folder.path("t.db"), &Options::new().pack(true)).unwrap();
    let table = report.tables.iter().find(|table| table.name == "events").unwrap();
    assert!(table.bytes_free > table.bytes / 3 && table.skipped.is_some(), "{table:?}");
    assert_eq!((table.bytes_packable, report.batches), (0, 0));
}

#[test]
fn packing_changes_no_schema_and_needs_no_collation_or_disk() {
    let folder = Scene::with_rows(10);
    let app = folder.conn();
    app.create_collation("backwards", |left: &str, right: &str| right.cmp(left)).unwrap();
    let table = events(5000, "zeroblob(90)");
    let index = "CREATE INDEX by_key ON events (key COLLATE backwards)";
    let sql = format!("{table}; {index}; VACUUM; DELETE FROM events WHERE id % 2");
    app.execute_batch(&sql).unwrap();
    let pages = pragma(&app, "page_count");
    let before = (contents(&app), pragma(&app, "schema_version"));

    let other = folder.conn();
    let watch = AfterCommit::new(move |_| assert!(pragma(&other, "page_count") <= pages));
    let options = Options::new().pack(true).monitor(Arc::new(watch));
    dotfill::shrink(folder.path("t.db"), &options).unwrap();
    assert!(pragma(&app, "page_count") < pages * 2 / 3);
    assert_eq!((contents(&app), pragma(&app, "schema_version")), before);
    assert_sound(&app);
}

#[test]
fn a_defensive_reader_keeps_its_cursor_and_then_sees_the_packed_search_index() {
    let folder = Scene::with_rows(10);
    let app = folder.conn();
    app.execute_batch(&format!(
        "{}; CREATE VIRTUAL TABLE words USING fts5(key); CREATE VIRTUAL TABLE boxes USING rtree(id, x, y);
         INSERT INTO words (rowid, key) SELECT id, key || ' common' FROM events;
         INSERT INTO boxes SELECT id, id, id + 1 FROM events;
         DELETE FROM words WHERE rowid % 2; DELETE FROM boxes WHERE id % 2",
        events(4000, "NULL")
    ))
    .unwrap();
    let db = folder.path("t.db");
    let open_defensive = move || {
        let conn = connect(&db);
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true).unwrap();
        conn
    };
    let query = "SELECT id FROM words('common') JOIN boxes ON id = words.rowid WHERE key NOT NULL";
    let expected: Vec<i64> = (1..=2000).map(|half| 2 * half).collect();
    let reader = open_defensive();
    let mut select = reader.prepare(query).unwrap();
    let mut cursor = select.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap);
    let mut seen: Vec<i64> = cursor.by_ref().take(700).collect();

    let cancel = Arc::new(AtomicBool::new(false));
    let stop = Arc::clone(&cancel);
    let watch = AfterCommit::new(move |commits| {
        assert!(open_defensive().prepare(query).unwrap().exists([]).unwrap());
        // The end of a shrink would wait for the reader.
        stop.store(commits == 2, Ordering::Relaxed);
    });
    let options = Options::new().pack(true).cancel(cancel.clone()).monitor(Arc::new(watch));
    assert!(dotfill::shrink(folder.path("t.db"), &options).unwrap_err().is_resumable());
    seen.extend(cursor);
    assert_eq!(seen, expected);

    cancel.store(false, Ordering::Relaxed);
    let report = dotfill::shrink(folder.path("t.db"), &options).unwrap();
    assert_eq!(report.bytes_packable, Some(0), "{report:?}");
    let after = select.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap);
    assert_eq!(after.collect::<Vec<i64>>(), expected);
    assert_sound(&app);
}

#[test]
fn no_copy_of_a_row_escapes_secure_delete() {
    for auto_vacuum in ["NONE", "INCREMENTAL"] {
        let folder = Scene::with_rows(10);
        let app = connect(&folder.path("a.db"));
        app.execute_batch(&format!(
            "PRAGMA secure_delete = ON; PRAGMA auto_vacuum = {auto_vacuum};
             PRAGMA journal_mode = WAL; {}; DELETE FROM events WHERE id % 2",
            events(20_000, "'SECRET' || x")
        ))
        .unwrap();
        folder.shell("dotfill shrink --db a.db --pack --bytes-written-max 256KiB").expect(7);
        app.execute_batch("DELETE FROM events WHERE id < 500").unwrap();
        folder.shell("dotfill shrink --db a.db --pack").expect(0).prints("packed");

        app.execute_batch("DELETE FROM events").unwrap();
        let sql = "SELECT count(*) FROM sqlite_dbpage WHERE instr(data, CAST('SECRET' AS BLOB))";
        assert_eq!(app.query_row(sql, [], |row| row.get(0)), Ok(0), "{auto_vacuum}");
    }
}

#[test]
fn a_replica_and_its_clocks_are_packed_without_a_change_record() {
    let (replica, other) = (Replica::machines_with_owner(), Replica::machines_with_owner());
    replica.insert_machines(3000);
    replica.run("DELETE FROM machines WHERE id % 2 = 0", []);
    let records = Records::of(&replica);

    let report = dotfill::shrink(replica.path(), &Options::new().pack(true)).unwrap();
    for name in ["machines", "machines__crsql_clock"] {
        let table = report.tables.iter().find(|table| table.name == name).unwrap();
        assert_eq!(table.skipped, None, "{name}");
    }
    assert!(report.bytes_after < report.bytes_before, "{report:?}");
    records.assert_none_created(&replica);
    replica.assert_sound();
    replica.run("DELETE FROM machines WHERE id % 3 = 0", []);
    merge(&replica, &other);
    assert_eq!(other.machines_rows(), replica.machines_rows());
}

#[test]
fn the_copy_of_an_open_migration_is_named_and_still_switches() {
    let folder = Scene::with_rows(10);
    folder.conn().execute_batch(&events(6000, "zeroblob(90)")).unwrap();
    folder.write("m.sql", "ALTER TABLE events DROP extra; UPDATE events SET body = key || body");
    folder.shell("dotfill run m.sql --db t.db --prepare").expect(4);
    folder.conn().execute_batch("DELETE FROM events WHERE id % 2").unwrap();
    folder.shell("dotfill run m.sql --db t.db --prepare").expect(4);

    let packed = folder.shell("dotfill shrink --db t.db --pack").expect(0);
    packed.prints("packed   events").prints("kept by dotfill for a migration");
    folder.shell("dotfill run m.sql --db t.db --close").expect(0);
    assert_eq!(folder.number("SELECT count(*) FROM events WHERE instr(body, key) = 1"), 3000);
    assert_sound(&folder.conn());
}

#[test]
fn users_are_told_what_they_would_gain() {
    let folder = Scene::with_rows(10);
    folder.conn().execute_batch(&events(12_000, "zeroblob(900)")).unwrap();
    folder.write("m.sql", "DELETE FROM events WHERE id % 2");
    let advice = "dotfill shrink --db t.db --pack";
    folder.shell("dotfill run m.sql --db t.db --close").expect(0).prints(advice);
    folder.shell("dotfill doctor --db t.db").prints("packing would return about").prints(advice);
    folder.shell("dotfill shrink --db t.db").expect(0).prints(advice);

    let digest = || blake3::hash(&std::fs::read(folder.path("t.db")).unwrap());
    let before = digest();
    let listed = folder.shell("dotfill shrink --db t.db --dry-run --pack").expect(0);
    listed.prints("events").prints("skipped: little to gain").prints(advice);
    assert_eq!(digest(), before);

    folder.shell("dotfill run m.sql --db t.db --pack").expect(2).says(&["--shrink"]);
    let size = |name: &str| folder.path(name).metadata().unwrap().len();
    for command in ["shrink", "close m.sql --shrink", "run m.sql --shrink"] {
        folder.shell("cp t.db a1.db; cp t.db a2.db").expect(0);
        let preview = folder.shell("dotfill shrink --db 'a*.db' --dry-run").expect(0);
        preview.prints("2 databases estimated").prints("--pack would return about");
        folder
            .shell(&format!("dotfill {command} --pack --db 'a*.db'"))
            .expect(0)
            .prints("2 databases");
        assert!(size("a1.db").max(size("a2.db")) < size("t.db") * 2 / 3, "{command}");
    }
}
