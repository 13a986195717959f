//! On a table of cr-sqlite a statement runs on one replica, and reaches the others as change records.

use crate::common::{Replica, dotfill, extension, merge};

#[test]
fn a_file_and_its_rollback_reach_the_other_replica_in_small_transactions() {
    let schema = "CREATE TABLE t (id INTEGER PRIMARY KEY NOT NULL, n INTEGER, note TEXT)";
    let (here, there) =
        (Replica::with_tables(schema, &["t"]), Replica::with_tables(schema, &["t"]));
    here.connect().run("WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 100) INSERT INTO t SELECT x, x, 'a' FROM c", []);
    let file = here.folder().join("m.sql");
    std::fs::write(&file, "UPDATE t SET n = n * 100, note = 'b'; DELETE FROM t WHERE id > 90; INSERT INTO t VALUES (0, 0, 'c')").expect("a file");
    let command = |verb, more: &[&str]| {
        dotfill(
            &[&[verb, file.to_str().expect("a path"), "--db", here.db(), "--json"], more].concat(),
        )
    };
    // On a slow processor the usual hold would end each transaction before it has 20 records.
    let flags = [
        "--crsqlite",
        extension().to_str().expect("a path"),
        "--records-per-transaction",
        "20",
        "--hold-ms",
        "1000",
    ];
    let sum = "SELECT sum(n) + count(*) FROM t";

    assert_eq!(
        command("plan", &[]).expect(0).json["statements"][0]["fleet"]["change_records"],
        200
    );
    command("run", &flags).expect(2).expect_words(&["--replicate"]);
    command("run", &["--replicate"]).expect(2).expect_words(&["--crsqlite"]);
    let to_run = [&flags[..], &["--replicate", "--in-place"]].concat();
    assert_eq!(command("run", &to_run).expect(0).counter("change_records_written"), 210);
    assert_eq!(here.count("SELECT max(records) FROM (SELECT count(*) AS records FROM crsql_changes GROUP BY db_version)"), 20);
    merge(&here, &there);
    assert_eq!((here.count(sum), there.count(sum)), (409_591, 409_591));

    command("rollback", &[]).expect(2);
    command("rollback", &flags).expect(0);
    merge(&here, &there);
    assert_eq!((here.count(sum), there.count(sum)), (5150, 5150));
}

#[test]
fn a_purge_archives_and_deletes_each_replicated_row_together() {
    let schema = "CREATE TABLE t (id INTEGER PRIMARY KEY NOT NULL, n INTEGER); CREATE TABLE old (id, n); CREATE TABLE used (id)";
    let (here, there) =
        (Replica::with_tables(schema, &["t"]), Replica::with_tables(schema, &["t"]));
    here.connect().run("WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 40) INSERT INTO t SELECT x, x FROM c", []);
    merge(&here, &there);
    let (file, rows) =
        (here.folder().join("m.sql"), "FROM t WHERE id NOT IN (SELECT id FROM used)");
    std::fs::write(&file, format!("INSERT INTO old SELECT * {rows}; DELETE {rows}"))
        .expect("a file");
    let command = |verb, more: &[&str]| {
        let (file, library) =
            (file.to_str().expect("a path"), extension().to_str().expect("a path"));
        dotfill(&[&[verb, file, "--db", here.db(), "--json", "--crsqlite", library], more].concat())
    };
    let (kept, archived) = ("SELECT count(*) FROM t", "SELECT count(*) FROM old");

    command("run", &["--in-place", "--stage", "25"]).expect(4);
    assert_eq!((here.count(kept), here.count(archived)), (30, 10));
    here.connect().run("INSERT INTO used VALUES (39)", []);
    assert_eq!(command("run", &["--in-place"]).expect(0).counter("change_records_written"), 39);
    merge(&here, &there);
    assert_eq!((there.count(kept), here.count(archived)), (1, 39));

    command("rollback", &[]).expect(0);
    merge(&here, &there);
    assert_eq!((there.count(kept), here.count(archived)), (40, 0));
}
