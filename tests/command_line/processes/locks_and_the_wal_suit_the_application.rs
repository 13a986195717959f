//! dotfill's use of locks, the WAL and the journal mode does not harm other users of the database.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::common::unprivileged;
use crate::scene::{HELD, Scene, call, eventually};

fn journal_mode(folder: &Scene) -> String {
    folder.conn().query_row("PRAGMA journal_mode", [], |row| row.get(0)).unwrap()
}

#[test]
fn a_small_idle_file_keeps_its_journal_mode() {
    for command in ["run", "close", "rollback"] {
        let folder = Scene::with_rows(3);
        folder.conn().pragma_update(None, "journal_mode", "delete").unwrap();
        folder.run("run", &[]).expect(0);
        folder.conn().execute("INSERT INTO t (a) VALUES ('new')", []).unwrap();
        let said = folder.run(command, &[]).expect(0);
        assert_eq!(journal_mode(&folder), "delete", "{command}: {said:?}");
        assert!(!folder.path("t.db-wal").exists() && !said.stderr.contains("WAL"), "{said:?}");
    }
}

#[test]
fn a_large_file_gets_its_journal_back_or_is_refused() {
    let folder = Scene::with_rows(3);
    let sql = "PRAGMA journal_mode = DELETE; CREATE TABLE big AS SELECT zeroblob(9000000)";
    let app = folder.conn();
    app.execute_batch(sql).unwrap();
    folder.run("run", &[]).expect(2).says(&["PRAGMA journal_mode = WAL"]);
    assert_eq!(journal_mode(&folder), "delete");
    drop(app);
    folder.run("run", &[]).expect(0);
    assert_eq!(journal_mode(&folder), "delete");
}

#[test]
fn the_command_after_a_killed_job_restores_the_journal() {
    for command in ["run", "rollback"] {
        let folder = Scene::with_rows(300);
        folder.conn().execute_batch("PRAGMA journal_mode = DELETE").unwrap();
        let running = folder.start("run", &["--rows-per-second", "1", "--batch-rows-max", "1"]);
        eventually("the job has begun", || {
            folder.path("t.db-wal").exists()
                && folder.number("SELECT count(*) FROM sqlite_schema WHERE type = 'trigger'") > 0
        });
        drop(running);
        assert_eq!(journal_mode(&folder), "wal");
        folder.run(command, &["--rows-per-second", "1000M", "--batch-rows-max", "1000"]).expect(0);
        assert_eq!(journal_mode(&folder), "delete", "{command}");
        assert!(!folder.path("t.db-dotfill-journal").exists());
    }
}

#[test]
fn a_look_at_a_read_only_file_in_a_writable_folder_leaves_nothing() {
    let folder = Scene::with_rows(3);
    folder.run("run", &[]).expect(0);
    fs::set_permissions(folder.path("t.db"), Permissions::from_mode(0o444)).unwrap();
    for command in ["status", "plan", "verify", "wait", "digest"] {
        unprivileged(|| folder.run(command, &[])).expect(0);
        assert!(!folder.path("t.db-wal").exists(), "{command} left a WAL");
        assert!(!folder.path("t.db-shm").exists(), "{command} left a WAL index");
    }
}

#[test]
fn a_file_that_changes_under_a_look_without_locks_gets_no_verdict() {
    struct Touch(std::path::PathBuf);
    impl dotfill::internal::monitor::Monitor for Touch {
        fn note(&self, _: &str) {}
        fn progress(&self, _: &dotfill::internal::monitor::Progress) {
            let file = fs::File::open(&self.0).unwrap();
            let later = file.metadata().unwrap().modified().unwrap() + Duration::from_secs(1);
            file.set_modified(later).unwrap();
        }
    }
    let folder = Scene::with_rows(3);
    folder.run("run", &[]).expect(0);
    let db = folder.path("t.db");
    let migration = dotfill::migration::Migration::load(&folder.path("m.toml")).unwrap();
    fs::set_permissions(&db, Permissions::from_mode(0o444)).unwrap();
    let options = dotfill::internal::engine::LookOptions { threads: 1, ..Default::default() };
    let look = || dotfill::internal::engine::verify(&db, &migration, &options, &Touch(db.clone()));
    let error = unprivileged(look).unwrap_err();
    assert!(error.to_string().contains("wrote the file while dotfill read it"), "{error}");
}

/// Litestream keeps a read transaction open, and restarts the WAL once it has 1000 pages.
#[test]
fn the_smallest_wal_limit_lets_litestream_restart_the_wal() {
    let folder = Scene::with_rows(25_000);
    let (reader, writer) = (folder.conn(), folder.conn());
    let wide =
        "ALTER TABLE t ADD pad; UPDATE t SET pad = zeroblob(300); PRAGMA wal_checkpoint(TRUNCATE)";
    writer.execute_batch(wide).unwrap();
    reader.execute_batch("BEGIN; SELECT count(*) FROM t").unwrap();
    let done = &AtomicBool::new(false);
    let report = std::thread::scope(|scope| {
        scope.spawn(move || {
            while !done.load(Ordering::Relaxed) {
                std::thread::sleep(Duration::from_millis(50));
                let pages: i64 =
                    writer.query_row("PRAGMA wal_checkpoint", [], |row| row.get(1)).unwrap();
                if pages >= 1000 {
                    reader.execute_batch("COMMIT").unwrap();
                    writer.execute_batch("PRAGMA wal_checkpoint(RESTART)").unwrap();
                    reader.execute_batch("BEGIN; SELECT count(*) FROM t").unwrap();
                }
            }
        });
        let said =
            folder.shell("timeout 60 dotfill run m.toml --db t.db --wal-bytes-max 4MiB --json");
        done.store(true, Ordering::Relaxed);
        said
    });
    assert_eq!(report.expect(0).json()["rows_written"], 25_000);
}

#[test]
fn a_job_that_pauses_or_follows_leaves_checkpoints_to_the_application() {
    for (flags, key, state) in
        [(&HELD[..], "pause_reason", "pause-when"), (&["--follow"], "phase", "following")]
    {
        let folder = Scene::with_rows(100);
        let (app, reader) = (folder.conn(), folder.conn());
        app.execute_batch("PRAGMA synchronous = OFF; CREATE TABLE cache (v)").unwrap();
        folder.hold(true);
        let running = folder.start("run", flags);
        eventually(state, || folder.status()[key].as_str().is_some_and(|it| it.contains(state)));
        // So many pages behind a read would make a working job keep the lock.
        reader.execute_batch("BEGIN; SELECT count(*) FROM t").unwrap();
        app.execute_batch("INSERT INTO cache VALUES (zeroblob(20000000))").unwrap();
        let is_busy = |_: &u32| {
            std::thread::sleep(Duration::from_millis(40));
            app.query_row("PRAGMA wal_checkpoint", [], |row| row.get::<_, bool>(0)).unwrap()
        };
        // A rest begins with one last copy, which may still be under way.
        eventually("the job's last copy has ended", || !is_busy(&0));
        assert!((0..20).filter(is_busy).count() < 5, "{flags:?}");
        drop(running);
    }
}

#[test]
fn a_job_that_pauses_for_a_full_wal_copies_it_instead_of_the_application() {
    let folder = Scene::with_rows(100);
    let (app, reader) = (folder.conn(), folder.conn());
    app.execute_batch("PRAGMA synchronous = OFF; CREATE TABLE cache (v)").unwrap();
    folder.hold(true);
    let running = folder.start("run", &[&HELD[..], &["--wal-bytes-max", "32MiB"]].concat());
    let pauses_for = |flag: &str| {
        eventually(flag, || {
            folder.status()["pause_reason"].as_str().is_some_and(|it| it.contains(flag))
        });
    };
    pauses_for("pause-when");
    reader.execute_batch("BEGIN; SELECT count(*) FROM t").unwrap();
    app.execute_batch("INSERT INTO cache VALUES (zeroblob(40000000))").unwrap();
    folder.hold(false);
    pauses_for("wal-bytes-max");

    let is_busy = || {
        std::thread::sleep(Duration::from_millis(40));
        app.query_row("PRAGMA wal_checkpoint", [], |row| row.get::<_, bool>(0)).unwrap()
    };
    eventually("the job keeps the checkpoint lock", || (0..20).all(|_| is_busy()));
    reader.execute_batch("COMMIT").unwrap();
    running.end().expect(0);
}

#[test]
fn with_paused_readers_the_switch_to_wal_mode_fails_no_transaction() {
    let folder = Scene::with_rows(3);
    let sql = "PRAGMA journal_mode = DELETE; CREATE TABLE big AS SELECT zeroblob(9000000)";
    folder.conn().execute_batch(sql).unwrap();
    let running = folder.start("run", &["--pause-readers"]);
    let job = std::thread::spawn(|| running.end());
    // The application connects for each request, so the database can get its journal back.
    while !job.is_finished() {
        let app = folder.conn();
        app.execute_batch("BEGIN; SELECT count(*) FROM t").unwrap();
        std::thread::sleep(Duration::from_millis(30));
        let is_in_wal_mode = folder.path("t.db-wal").exists();
        assert!(app.execute_batch("UPDATE t SET a = 'x' WHERE id = 1").is_ok() || is_in_wal_mode);
        app.execute_batch("COMMIT").unwrap();
        drop(app);
        std::thread::sleep(Duration::from_millis(20));
    }
    job.join().unwrap().expect(0);
    assert_eq!(journal_mode(&folder), "delete");
}

#[test]
fn doctor_names_exclusive_locking_mode() {
    let folder = Scene::with_rows(3);
    let app = folder.conn();
    app.execute_batch("PRAGMA locking_mode = EXCLUSIVE; UPDATE t SET a = 'x'").unwrap();
    let said = call(&["doctor", "--db", &folder.arg("t.db")]);
    assert!(said.code != 0 && said.stdout.contains("locking_mode = EXCLUSIVE"), "{said:?}");
}

#[test]
fn with_paused_readers_a_job_waits_while_long_reads_hold_all_read_marks() {
    let folder = Scene::with_rows(2000);
    let app = folder.conn();
    let write = "UPDATE t SET a = a || 'x' WHERE id = 1";
    let begin_read = |_| {
        app.execute_batch(write).unwrap();
        let reader = folder.conn();
        reader.execute_batch("BEGIN; SELECT count(*) FROM t").unwrap();
        reader
    };
    let mut readers: Vec<_> = (0..4).map(begin_read).collect();
    let running = folder.start("run", &["--pause-readers", "--json"]);
    // Each of these shares the mark of the last read, however long it lasts.
    for _ in 0..30 {
        app.execute_batch(write).unwrap();
        app.execute_batch("BEGIN; SELECT count(*) FROM t").unwrap();
        std::thread::sleep(Duration::from_millis(50));
        app.execute_batch(&format!("{write}; COMMIT")).unwrap();
    }
    assert_eq!(folder.number("SELECT count(*) FROM sqlite_schema"), 1);

    // The other three stay.
    readers.remove(0);
    assert_eq!(running.end().expect(0).json()["rows_written"], 2000);
}
