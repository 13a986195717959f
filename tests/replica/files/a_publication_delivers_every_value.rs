//! A replica with the whole publication holds every value, and an incomplete one is never silent.

use super::replicas::{OWNER, Replicas, alter};
use crate::common::{Records, apply, eventually, extension, merge};

const OWNERS: &str = "SELECT group_concat(quote(owner), ' ') FROM t";
const RECORDS: &str = "SELECT count(*) FROM crsql_changes WHERE cid = 'owner' AND db_version > 0";
const DROP: &str = "ALTER TABLE t DROP n";

#[test]
#[ignore = "slow"]
fn whatever_the_types_of_the_value_and_the_default() {
    let values = ["NULL", "-1", "0", "1", "0.5", "''", "'a'", "'M'", "'m'", "'Z'", "'z'", "x'00'"];
    let cases: String =
        values.iter().zip(2..).map(|(it, id)| format!("WHEN {id} THEN {it} ")).collect();
    for default in ["NULL", "0", "0.5", "'m'", "x'00'"] {
        let add = format!("ALTER TABLE t ADD owner BLOB COLLATE NOCASE DEFAULT {default}");
        let fill = format!("UPDATE t SET owner = CASE id {cases}END WHERE owner IS {default}");
        let scene = Replicas::new(2, 1, &format!("{add}; {fill}"));
        scene.on_all(&alter(&add));
        scene.on(0, "DELETE FROM t");
        (2..)
            .zip(values)
            .for_each(|(id, _)| scene.on(0, &format!("INSERT INTO t (id) VALUES ({id})")));
        scene.replicate();

        scene.command("run", 0, &["--derive", "--close"]).expect_complete();
        scene.with_extension("publish", 0, &[]).expect_complete();
        assert_eq!(scene.replicate(), 11, "the default {default} needs no record");
        scene.assert_everywhere(OWNERS, &values.join(" ").replace("x'", "X'"));
    }
}

#[test]
fn a_few_values_need_few_records_also_for_the_gate() {
    let scene = Replicas::new(1, 1000, &OWNER.replace("|| n", "|| n WHERE n % 100 = 0"));
    let planned = scene.command("plan", 0, &["--derive"]).expect(0).json;
    assert_eq!(planned["publication"]["change_records"], 10);
    scene.close_everywhere();
    scene.with_extension("publish", 0, &[]).expect_complete();
    assert_eq!(scene.replica(0).count(RECORDS), 10);
    scene.other_file("run", "drop.sql", DROP, &[]).expect_complete();
}

#[test]
#[ignore = "slow"]
fn a_row_that_arrives_meanwhile_is_named_and_keeps_its_value() {
    let scene = Replicas::new(2, 3, OWNER);
    scene.derive_everywhere();
    scene.on(1, "INSERT INTO t (id, n) VALUES (4, 4); DELETE FROM t WHERE id = 3");
    scene.on(1, "INSERT INTO t (id, n) VALUES (3, 0)");
    scene.close_everywhere();

    let until_arrival = "SELECT count(*) = 3 AND EXISTS (SELECT 1 FROM t__crsql_clock \
                         WHERE col_name = 'owner' AND db_version > 0) FROM t";
    let library = extension().to_str().unwrap();
    let flags = ["--crsqlite", library, "--rows-per-second", "1", "--pause-when", until_arrival];
    let running = scene.start("publish", 0, &flags);
    eventually("the first record", || scene.replica(0).count(RECORDS) > 0);
    merge(&scene.replica(1), &scene.replica(0));
    running.end().expect(2).expect_words(&["row (3)", "row (4)"]);

    let report = scene.with_extension("publish", 0, &["--anyway"]).expect_complete();
    assert_eq!((report.counter("rows_late"), scene.replica(0).count(RECORDS)), (2, 2));
    scene.other_file("run", "drop.sql", DROP, &[]).expect(2).expect_words(&["row (4)"]);
    scene.replicate();
    scene.with_extension("publish", 1, &[]).expect_complete();
    scene.replicate();
    scene.assert_everywhere(OWNERS, "'o1' 'o2' 'o0' 'o4'");
}

#[test]
fn a_deleted_rows_value_is_not_published_over_the_new_rows() {
    let scene = Replicas::new(2, 1, OWNER);
    scene.close_everywhere();
    scene.on(1, "DELETE FROM t; INSERT INTO t VALUES (1, '', 1, 'ann'); UPDATE t SET config = 'x'");
    let records = Records::of(&scene.replica(1));
    records.of_column("config").for_each(|record| apply(&scene.replica(0), record));
    scene.with_extension("publish", 0, &["--anyway"]).expect_complete();
    records.changes.iter().for_each(|record| apply(&scene.replica(0), record));
    scene.replicate();
    scene.assert_everywhere(OWNERS, "'ann'");
}

#[test]
fn an_old_clients_late_row_is_named_and_can_be_derived() {
    let scene = Replicas::new(2, 2, OWNER);
    scene.close_everywhere();
    scene.on(1, "INSERT INTO t (id, n) VALUES (3, 3); REPLACE INTO t (id, n) VALUES (2, 2)");
    scene.replicate();
    scene.on(0, "UPDATE t SET config = 'later'");
    let rows = ["row (2)", "row (3)"];
    scene.doctor(0).expect_words(&rows);
    scene.with_extension("publish", 0, &[]).expect(2).expect_words(&rows);
    let report = scene.with_extension("publish", 0, &["--anyway"]).expect_complete();
    report.expect_words(&rows);
    assert_eq!(report.counter("rows_late"), 2);
    scene.doctor(0).expect_words(&rows);
    scene.other_file("plan", "drop.sql", DROP, &[]).expect(2).expect_words(&rows[1..]);

    scene.command("forget", 0, &["--anyway"]).expect(0);
    scene.command("run", 0, &["--derive", "--close"]).expect_complete();
    scene.with_extension("publish", 0, &[]).expect_complete();
    scene.replicate();
    scene.assert_everywhere(OWNERS, "'o1' NULL 'o3'");
    scene
        .other_file("run", "drop.sql", DROP, &["--drop-anyway"])
        .expect_complete()
        .expect_words(&rows[..1]);
}

#[test]
fn a_users_insert_after_close_beats_an_old_clients_and_its_published_value() {
    for default in ["NULL", "'unknown'"] {
        let add = format!("ALTER TABLE t ADD owner TEXT DEFAULT {default}");
        let file = format!("{add}; UPDATE t SET owner = 'o' || n WHERE owner IS {default}");
        let scene = Replicas::new(2, 1, &file);
        scene.derive_everywhere();
        scene.command("close", 1, &[]).expect_complete();
        scene.on(0, "INSERT INTO t (id, n) VALUES (2, 2)");
        scene.command("close", 0, &[]).expect_complete();
        scene.on(0, "INSERT INTO t (id, n) VALUES (3, 3)");
        scene.with_extension("publish", 0, &["--anyway"]).expect_complete();

        // The insert that is ignored must not make the next one a user's.
        scene.on(
            1,
            "INSERT INTO t (id, owner) VALUES (2, 'ann'), (3, 'bob');
             INSERT OR IGNORE INTO t (id, owner) VALUES (1, 'cy'); INSERT INTO t (id) VALUES (4)",
        );
        assert_eq!(scene.replica(1).clock("t", 4, "owner").unwrap().col_version, 1);
        scene.replicate();
        scene.assert_everywhere(OWNERS, &format!("'o1' 'ann' 'bob' {default}"));
    }
}

#[test]
fn a_users_value_without_a_record_keeps_its_version() {
    let scene = Replicas::new(1, 2, OWNER);
    scene.close_everywhere();
    scene.on(0, "UPDATE t__crsql_clock SET col_version = 2 WHERE key = 1 AND col_name = 'owner'");
    scene.with_extension("publish", 0, &[]).expect_complete();
    let versions = "SELECT group_concat(col_version) FROM crsql_changes \
                    WHERE cid = 'owner' AND db_version > 0";
    scene.assert_everywhere(versions, "2,1");
}

#[test]
fn a_users_replace_with_the_default_beats_the_published_value() {
    let scene = Replicas::new(2, 2, OWNER);
    scene.close_everywhere();
    scene.with_extension("publish", 0, &[]).expect_complete();
    scene.on(1, "REPLACE INTO t (id, n, owner) VALUES (2, 2, NULL)");
    scene.replicate();
    scene.assert_everywhere(OWNERS, "'o1' NULL");
}

#[test]
fn an_unfinished_one_is_visible_until_any_replica_has_completed_it() {
    let scene = Replicas::new(3, 4, OWNER);
    scene.close_everywhere();
    let left = |on| {
        let status = scene.command("status", on, &[]).expect(0).json;
        status["migrations"][0]["unfinished_publication"]["rows_left"].as_u64()
    };
    assert_eq!(left(0), None);
    let half = ["--stage", "50", "--records-per-transaction", "1"];
    scene.with_extension("publish", 0, &half).expect(4);
    scene.replicate();

    assert_eq!([left(0), left(1)], [Some(2); 2]);
    let shown = crate::common::dotfill(&["status", "--db", &scene.db(1)]).stdout;
    assert!(shown.contains("dotfill publish") && shown.contains(" --crsqlite "), "{shown}");
    scene.doctor(0).expect(1).expect_words(&["unfinished", "dotfill publish"]);
    scene.command("forget", 0, &[]).expect(2).expect_words(&["unfinished", "--anyway"]);
    scene.command("forget", 2, &["--anyway"]).expect(0).expect_words(&["unfinished"]);

    scene.with_extension("publish", 1, &[]).expect_complete();
    scene.replicate();
    assert_eq!([left(0), left(1)], [None; 2]);
    scene.doctor(0).expect(0);
    scene.command("forget", 0, &[]).expect(0);
}

#[test]
fn an_unfinished_one_is_visible_wherever_its_values_lie() {
    let scene = Replicas::new(2, 8300, &OWNER.replace("|| n", "|| n WHERE n > 8290"));
    scene.close_everywhere();
    let half = ["--stage", "50", "--records-per-transaction", "1"];
    scene.with_extension("publish", 0, &half).expect(4);
    let receiver = scene.replica(1);
    Records::of(&scene.replica(0)).of_column("owner").for_each(|record| apply(&receiver, record));

    let status = scene.command("status", 1, &[]).expect(0).json;
    assert_eq!(status["migrations"][0]["unfinished_publication"]["rows_left"], 5);
    scene.command("forget", 1, &["--anyway"]).expect(0).expect_words(&["unfinished"]);
}

#[test]
fn forget_warns_of_a_row_that_has_come_without_its_value_after_the_end() {
    let scene = Replicas::new(2, 2, OWNER);
    scene.derive_everywhere();
    scene.on(1, "INSERT INTO t (id, n) VALUES (3, 3)");
    scene.close_everywhere();
    scene.with_extension("publish", 0, &[]).expect_complete();
    scene.replicate();
    scene.command("forget", 0, &[]).expect(2).expect_words(&["1 of its values"]);
    scene.command("forget", 0, &["--anyway"]).expect(0).expect_words(&["lacks 1 of the values"]);
}

#[test]
#[ignore = "slow"]
fn a_batch_sends_nothing_for_cells_that_have_changed_since_the_survey() {
    let scene = Replicas::new(2, 8, &OWNER.replace("|| n", "|| id"));
    scene.close_everywhere();
    scene.on(1, "DELETE FROM t WHERE id = 8; INSERT INTO t VALUES (8, 'new', 8, 'bob')");

    let until_written = "SELECT count(*) = 8 AND EXISTS (SELECT 1 FROM t__crsql_clock \
                         WHERE col_name = 'owner' AND db_version > 0) FROM t";
    let library = extension().to_str().unwrap();
    let flags = ["--crsqlite", library, "--rows-per-second", "2", "--pause-when", until_written];
    let running = scene.start("publish", 0, &flags);
    eventually("the first record", || scene.replica(0).count(RECORDS) > 0);
    let publisher = scene.replica(0);
    publisher.run("BEGIN IMMEDIATE", []);
    publisher.run("UPDATE t SET owner = NULL WHERE id = 5", []);
    publisher.run("DELETE FROM t WHERE id = 6", []);
    publisher.run("REPLACE INTO t (id, n) VALUES (7, 7)", []);
    let records = Records::of(&scene.replica(1));
    records.of_column("config").for_each(|record| apply(&publisher, record));
    publisher.run("COMMIT", []);
    running.end().expect(2).expect_words(&["row (8)"]);

    records.changes.iter().for_each(|record| apply(&publisher, record));
    scene.replicate();
    scene.assert_everywhere(OWNERS, "'o1' 'o2' 'o3' 'o4' NULL NULL 'bob'");
}

#[test]
fn a_joining_replica_that_has_run_the_file_keeps_its_users_writes() {
    join_during_a_publication(&["--derive"]);
    join_during_a_publication(&["--derive", "--close"]);
}

fn join_during_a_publication(flags: &[&str]) {
    let add = "ALTER TABLE t ADD owner TEXT DEFAULT 'unknown'";
    let scene = Replicas::new(
        1,
        3,
        &format!("{add}; UPDATE t SET owner = 'o' || n WHERE owner = 'unknown'"),
    );
    scene.close_everywhere();
    let sql: String = scene.replica(0).value("SELECT sql FROM sqlite_schema WHERE name = 't'", []);
    scene.on(1, &format!("{sql}; SELECT crsql_as_crr('t')"));
    scene.command("run", 1, flags).expect_complete();

    scene.on(1, "INSERT INTO t (id, owner) VALUES (1, 'ann')");
    merge(&scene.replica(0), &scene.replica(1));
    scene.on(1, "UPDATE t SET owner = 'bob' WHERE id = 2");
    scene.with_extension("publish", 0, &[]).expect_complete();
    for (from, to) in [(0, 1), (1, 0)] {
        merge(&scene.replica(from), &scene.replica(to));
        assert_eq!(scene.replica(to).value::<String>(OWNERS, []), "'ann' 'bob' 'o3'");
    }
    scene.command("close", 1, &[]).expect_complete();
}

#[test]
fn among_holes_in_the_key_numbers_and_in_a_wide_table() {
    let file = "ALTER TABLE other ADD v TEXT DEFAULT 'm'; \
                UPDATE other SET v = iif(n % 100 < 70, 'z', 'a') || n WHERE v = 'm'";
    for more in ["", ", a, b, c, d, e, f, g, h, i, j, k"] {
        let scene = Replicas::new(1, 1, file);
        // The `REPLACE` moves rows to the end of the table, where they keep their key numbers.
        scene.on(
            0,
            &format!(
                "CREATE TABLE other (id TEXT NOT NULL PRIMARY KEY, n{more});
                 SELECT crsql_as_crr('other');
                 WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 600)
                 INSERT INTO other (id, n) SELECT i * 7919 % 1000, i FROM c;
                 REPLACE INTO other (id, n) SELECT id, n FROM other WHERE n % 90 = 7;
                 DELETE FROM other WHERE n % 50 = 0"
            ),
        );
        scene.close_everywhere();
        scene.on(0, "DELETE FROM other__crsql_clock WHERE col_name = 'v' AND key = 301");
        scene.with_extension("publish", 0, &["--hold-ms", "1000"]).expect_complete();

        let right = "SELECT sum(seq = place AND col_version = iif(val > 'm', 1, 2)) FROM (SELECT *, \
                     row_number() OVER (PARTITION BY db_version ORDER BY seq) - 1 AS place \
                     FROM crsql_changes WHERE cid = 'v' AND db_version > 0)";
        assert_eq!(scene.replica(0).count(right), 588, "{more}");
    }
}

#[test]
fn in_the_order_of_the_clock_table_whatever_the_columns_are_called() {
    let scene = Replicas::new(1, 1, "ALTER TABLE other ADD seq; UPDATE other SET seq = key || ts");
    scene.on(
        0,
        "CREATE TABLE other (key TEXT NOT NULL PRIMARY KEY, ts) WITHOUT ROWID;
         SELECT crsql_as_crr('other');
         WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 200)
         INSERT INTO other SELECT i * 7919 % 1000, i FROM c",
    );
    scene.close_everywhere();
    scene.with_extension("publish", 0, &["--records-per-transaction", "30"]).expect_complete();
    let in_order = "SELECT sum(key = place) FROM (SELECT key, row_number() OVER (ORDER BY \
                    db_version, seq) AS place FROM other__crsql_clock WHERE col_name = 'seq' \
                    AND db_version > 0)";
    assert_eq!(scene.replica(0).count(in_order), 200);
}

#[test]
fn but_no_users_value_again_if_the_table_has_another_order_than_its_clock_rows() {
    let scene = Replicas::new(1, 1, OWNER);
    scene.on(
        0,
        "WITH RECURSIVE c(i) AS (SELECT 2 UNION ALL SELECT i + 1 FROM c WHERE i < 100)
         INSERT INTO t (id, n) SELECT -i, nullif(i, 50) FROM c",
    );
    scene.close_everywhere();
    scene.on(0, "UPDATE t SET owner = 'ann' WHERE n = 7; UPDATE t SET owner = NULL WHERE n = 8");
    let publish = |flags: &[&str]| scene.with_extension("publish", 0, flags);
    let first = publish(&["--records-per-transaction", "10", "--stage", "30"]).expect(4);
    let rest = publish(&[]).expect_complete();

    let sent = [first, rest].map(|it| it.json["change_records_written"].as_u64().unwrap());
    assert_eq!((sent[0] + sent[1], scene.replica(0).count(RECORDS)), (97, 99));
}

#[test]
#[ignore = "slow"]
fn but_none_of_a_row_that_is_deleted_while_its_batch_waits_for_the_lock() {
    let scene = Replicas::new(1, 200, OWNER);
    scene.close_everywhere();
    let flags = ["--crsqlite", extension().to_str().unwrap(), "--rows-per-second", "100"];
    let running = scene.start("publish", 0, &flags);
    eventually("the first record", || scene.replica(0).count(RECORDS) > 0);
    let application = scene.replica(0);
    application.execute_batch("BEGIN IMMEDIATE; DELETE FROM t").unwrap();
    // The job checks its next batch meanwhile, and still sees the rows.
    std::thread::sleep(std::time::Duration::from_millis(500));
    application.run("COMMIT", []);

    running.end().expect_complete();
    assert_eq!(application.count("SELECT count(*) FROM t__crsql_clock WHERE col_name <> '-1'"), 0);
}
