//! `shrink` returns the free pages, and changes nothing else.

use std::os::unix::fs::FileExt;
use std::sync::Arc;

use dotfill::Options;

use super::random_file::{Author, connect, contents, pragma};
use crate::common::job::assert_sound;
use crate::common::scene::Scene;
use crate::common::watch::AfterCommit;
use crate::common::{Records, Replica, is_long_run, merge};

const BALLAST: &str = "CREATE TABLE ballast AS SELECT zeroblob(6000000)";

#[test]
fn every_commit_leaves_a_sound_file_with_all_writes() {
    for seed in 0..if is_long_run() { 200 } else { 12 } {
        println!("seed {seed}");
        let folder = tempfile::tempdir().unwrap();
        let [db, mirror] = ["a.db", "mirror.db"].map(|name| folder.path().join(name));
        let mut author = Author::new(seed);
        author.create(&db, 600, if seed % 6 == 5 { "INCREMENTAL" } else { "NONE" });
        std::fs::copy(&db, &mirror).unwrap();

        let both = [connect(&db), connect(&mirror)];
        let application = AfterCommit::new(move |commits| {
            assert_sound(&both[0]);
            for _ in 0..author.below(3) {
                let sql = if seed % 12 == 7 && commits == 9 {
                    "VACUUM".to_owned()
                } else {
                    author.write()
                };
                for conn in &both {
                    conn.execute_batch(&sql).expect(&sql);
                }
            }
        });
        let options =
            Options::new().batch_rows_max(4 + seed % 3 * 8).monitor(Arc::new(application));
        let report = dotfill::shrink(&db, &options).unwrap();
        assert!(report.bytes_after < report.bytes_before, "{report:?}");
        drop(options);

        let report = dotfill::shrink(&db, &Options::new()).unwrap();
        assert_eq!((report.bytes_free, report.bytes_after), (0, db.metadata().unwrap().len()));
        assert_sound(&connect(&db));
        assert_eq!(contents(&connect(&db)), contents(&connect(&mirror)));
    }
}

#[test]
fn one_large_value_moves_in_many_transactions() {
    let folder = Scene::with_rows(10);
    let sql = format!(
        "{BALLAST}; UPDATE t SET a = hex(randomblob(1000000)) WHERE id = 5; DROP TABLE ballast"
    );
    folder.conn().execute_batch(&sql).unwrap();
    let before = contents(&folder.conn());

    let report = dotfill::shrink(folder.path("t.db"), &Options::new().batch_rows_max(16)).unwrap();
    assert!(report.batches > 25 && report.bytes_free == 0, "{report:?}");
    assert_eq!(contents(&folder.conn()), before);
}

#[test]
fn the_free_pages_that_stay_have_no_copy_of_a_row() {
    let folder = Scene::with_rows(10);
    let app = folder.conn();
    app.execute_batch(&format!(
        "PRAGMA secure_delete = ON; {BALLAST}; CREATE TABLE cards (number);
         WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < 20000)
         INSERT INTO cards SELECT 'SECRET' || hex(zeroblob(100)) FROM n; DELETE FROM ballast"
    ))
    .unwrap();
    folder.shell("dotfill shrink --db t.db --bytes-written-max 2MiB").expect(7);
    // This process is the neighbour for which some pages stay free.
    app.execute_batch("UPDATE t SET a = 'x' WHERE id = 1").unwrap();
    folder.shell("dotfill shrink --db t.db").expect(0);
    assert!(pragma(&app, "freelist_count") > 0, "premise");

    app.execute_batch("DELETE FROM cards").unwrap();
    let copies = "SELECT count(*) FROM sqlite_dbpage WHERE instr(data, CAST('SECRET' AS BLOB))";
    assert_eq!(app.query_row(copies, [], |row| row.get(0)), Ok(0));
    assert_sound(&app);
}

#[test]
fn many_roots_move_in_few_changes_of_the_schema() {
    let folder = Scene::with_rows(10);
    let tables: String =
        (0..300).map(|n| format!("CREATE TABLE t{n} (a UNIQUE, b UNIQUE);")).collect();
    let app = folder.conn();
    app.execute_batch(&format!("{BALLAST}; BEGIN; {tables} COMMIT; DROP TABLE ballast")).unwrap();
    let before = pragma(&app, "schema_version");

    dotfill::shrink(folder.path("t.db"), &Options::new().batch_rows_max(16)).unwrap();
    let changes = pragma(&app, "schema_version") - before;
    assert!((1..=8).contains(&changes), "{changes}");
    assert_sound(&app);
}

#[test]
fn a_replica_gets_no_change_record_and_continues_to_merge() {
    let (replica, other) = (Replica::machines_with_owner(), Replica::machines_with_owner());
    replica.run(BALLAST, []);
    replica.insert_machines(2000);
    replica.run("DROP TABLE ballast", []);
    let records = Records::of(&replica);

    assert_eq!(dotfill::shrink(replica.path(), &Options::new()).unwrap().bytes_free, 0);
    records.assert_none_created(&replica);
    replica.assert_sound();
    replica.run("DELETE FROM machines WHERE id % 3 = 0", []);
    merge(&replica, &other);
    assert_eq!(other.machines_rows(), replica.machines_rows());
}

#[test]
fn a_prepared_cut_over_still_switches() {
    let folder = Scene::with_rows(5000);
    folder.conn().execute_batch(BALLAST).unwrap();
    folder.write("m.sql", "ALTER TABLE t ADD n; UPDATE t SET n = length(a); ALTER TABLE t DROP a; CREATE INDEX t_n ON t (n)");
    folder.shell("dotfill run m.sql --db t.db --prepare").expect(4);
    folder.conn().execute_batch("DROP TABLE ballast").unwrap();

    folder.shell("dotfill doctor --db t.db").prints("dotfill shrink --db t.db");
    folder.shell("dotfill shrink --db t.db").expect(0).prints("shrunk from");
    folder.conn().execute_batch("UPDATE t SET a = 'later' WHERE id % 100 = 0").unwrap();
    let lengths = folder.number("SELECT sum(id * length(a)) FROM t");

    let result =
        folder.shell("dotfill run m.sql --db t.db --close --shrink --json").expect(0).json();
    assert_eq!(
        (result["id"].as_str(), result["shrink"]["bytes_free"].as_u64()),
        (Some("m"), Some(0))
    );
    assert_eq!(folder.number("SELECT sum(id * n) FROM t"), lengths);
    assert_sound(&folder.conn());
}

#[test]
fn many_databases_shrink_only_when_asked() {
    let folder = Scene::with_rows(10);
    folder.conn().execute_batch(BALLAST).unwrap();
    folder.write("m.sql", "DROP TABLE ballast");
    folder.shell("dotfill run m.sql --db t.db").expect(0).prints("dotfill shrink --db t.db");

    for command in ["shrink", "close m.sql --shrink", "run m.sql --shrink"] {
        folder
            .shell(&format!("cp t.db a1.db; cp t.db a2.db; dotfill {command} --db 'a*.db'"))
            .expect(0)
            .prints("2 databases");
        let free =
            ["a1.db", "a2.db"].map(|name| pragma(&connect(&folder.path(name)), "freelist_count"));
        assert_eq!(free, [0, 0], "{command}");
    }
}

#[test]
fn a_shrink_is_seen_and_steered_from_another_shell() {
    let folder = Scene::with_rows(10);
    folder.conn().execute_batch(&format!("{BALLAST}; DROP TABLE ballast")).unwrap();
    for db in ["a1.db", "'a*.db'"] {
        folder.write("steer.sh", format!(
            "cp t.db a1.db; cp t.db a2.db
            shows() {{ until dotfill status shrink --db {db} | grep -q \"$1\"; do sleep 0.02; done; }}
            start() {{ timeout 60 dotfill shrink --db {db} --threads 1 --pause-when 'SELECT 1' & shows pause-when; }}
            start; dotfill status --db {db} --json | grep pages_total
            dotfill stop shrink --db t.db && exit 9
            dotfill stop shrink --db {db}; wait $! || code=$?; test $code = 4
            start; USER=operator dotfill pause shrink --db {db}
            dotfill tune shrink --db {db} --pause-when 'SELECT 0'; shows operator
            dotfill resume shrink --db {db}; wait $!"
        ));
        folder.shell("timeout 60 sh -ex steer.sh").expect(0).says(&["no process is shrinking"]);
        // A command of the operator that still has the database open counts as an application, for which 1 % stays free.
        let former_pages = pragma(&folder.conn(), "page_count");
        assert!(pragma(&connect(&folder.path("a1.db")), "freelist_count") <= former_pages / 50);
        assert!(!folder.path(".dotfill-runs").exists());
    }
}

#[test]
fn a_damaged_or_unknown_file_is_refused_unchanged() {
    let cases: [(u64, &[u8], &str); 5] = [
        (36, &[0, 0, 0, 1], "wrong number of free pages"),
        (80, &[1], "does not know"),
        (4096, &[7], "not a valid b-tree page"),
        (4096 + 8, &[0, 0, 0, 3], "referred to twice"),
        (4096 + 8, &[1, 0, 0, 0], "does not exist"),
    ];
    for (offset, bytes, problem) in cases {
        let folder = Scene::with_rows(2000);
        folder.conn().execute_batch(&format!("{BALLAST}; DROP TABLE ballast")).unwrap();
        let db = folder.path("t.db");
        std::fs::File::options()
            .write(true)
            .open(&db)
            .unwrap()
            .write_all_at(bytes, offset)
            .unwrap();

        let digest = || blake3::hash(&std::fs::read(&db).unwrap());
        let before = digest();
        folder.shell("dotfill shrink --db t.db").expect(2).says(&[problem]);
        assert_eq!(digest(), before, "{problem}");
    }
}

#[test]
fn the_sql_of_users_cannot_reach_raw_pages() {
    let folder = Scene::with_rows(10);
    folder.conn().execute_batch(&format!("{BALLAST}; DROP TABLE ballast")).unwrap();
    for sql in [
        "UPDATE sqlite_dbpage SET data = zeroblob(4096) WHERE pgno = 2",
        "UPDATE t SET a = (SELECT data FROM sqlite_dbpage)",
        "CREATE VIRTUAL TABLE pages USING sqlite_dbpage",
    ] {
        folder.write("m.sql", sql);
        folder.shell("dotfill run m.sql --db t.db").expect(2).says(&["sqlite_dbpage"]);
    }
    let asked = "dotfill shrink --db t.db --pause-when 'SELECT 0 FROM sqlite_dbpage'";
    folder.shell(asked).expect(2).says(&["no such table"]);

    let writer =
        dotfill::internal::db::open(&folder.path("t.db"), dotfill::internal::db::Access::Write)
            .unwrap();
    assert!(writer.prepare("SELECT 1 FROM sqlite_dbpage").is_err());
}
