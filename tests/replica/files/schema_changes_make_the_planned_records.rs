//! A schema statement makes exactly the change records that `plan` states, and its rollback none.

use super::replicas::{Replicas, alter};
use crate::common::{Output, Replica, merge};

const REBUILD: &str = "DROP TABLE t; ALTER TABLE x RENAME TO t";
const COLUMNS: &str = "CREATE TABLE x (id INTEGER NOT NULL PRIMARY KEY, config TEXT, n INT";

/// Gives every clock row a timestamp that no later record has.
fn mark_records(scene: &Replicas) {
    scene.on(0, "UPDATE t__crsql_clock SET ts = '7'");
}

fn new_records(scene: &Replicas) -> u64 {
    scene.replica(0).value("SELECT count(*) FROM crsql_changes WHERE ts <> '7'", [])
}

fn planned(plan: &Output) -> u64 {
    let statements = plan.json["statements"].as_array().unwrap();
    statements.iter().filter_map(|one| one["fleet"]["change_records"].as_u64()).sum()
}

#[test]
#[ignore = "slow"]
fn each_statement_makes_what_is_planned() {
    let plain =
        "CREATE TABLE p (id NOT NULL PRIMARY KEY, a, b); INSERT INTO p SELECT id, n, n FROM t";
    let cases = [
        ("ALTER TABLE t ADD c TEXT NOT NULL DEFAULT 'x'".to_owned(), 0),
        ("ALTER TABLE T RENAME CONFIG TO Settings".to_owned(), 0),
        ("ALTER TABLE t RENAME id TO k".to_owned(), 0),
        ("ALTER TABLE t DROP n".to_owned(), 0),
        ("ALTER TABLE t ADD c; ALTER TABLE t DROP n; ALTER TABLE t DROP config".to_owned(), 0),
        ("CREATE INDEX i ON t (n); DROP INDEX i".to_owned(), 0),
        (alter("ALTER TABLE t DROP n; ALTER TABLE t RENAME config TO n"), 0),
        (alter(""), 0),
        (alter("ALTER TABLE t RENAME n TO m; UPDATE t SET m = 1"), 0),
        (alter("ALTER TABLE t RENAME id TO k; ALTER TABLE t ADD c; UPDATE t SET c = n"), 19),
        (alter("ALTER TABLE t ADD c INT DEFAULT 3; UPDATE t SET c = id WHERE id < 9"), 7),
        (alter("INSERT INTO t (id) VALUES (70), (71)"), 4),
        (alter(&format!("{COLUMNS}); INSERT INTO x SELECT * FROM t; {REBUILD}")), 0),
        (alter(&format!("{COLUMNS}, c); INSERT INTO x SELECT *, n FROM t; {REBUILD}")), 19),
        (alter(&format!("{COLUMNS}); INSERT INTO x SELECT -id, 1, n FROM t; {REBUILD}")), 40),
        (
            alter(
                &format!("{COLUMNS}); INSERT INTO x SELECT * FROM t; {REBUILD}").replace("id", "k"),
            ),
            40,
        ),
        ("SELECT crsql_as_table('t'); SELECT crsql_as_crr('t')".to_owned(), 40),
        ("SELECT crsql_as_crr('t')".to_owned(), 0),
        (format!("{plain}; SELECT crsql_as_crr('p')"), 40),
        (
            "CREATE TABLE p (id NOT NULL PRIMARY KEY, a); SELECT crsql_as_crr('p');
             INSERT INTO p SELECT id, n FROM t"
                .to_owned(),
            20,
        ),
    ];
    for (file, records) in cases {
        let scene = Replicas::new(1, 20, &file);
        mark_records(&scene);
        let plan = scene.command("plan", 0, &["--replicate"]).expect(0);
        assert_eq!(planned(&plan), records, "{file}");
        let run = scene.with_extension("run", 0, &[]).expect_complete();
        assert_eq!(new_records(&scene), records, "{file}");
        assert!(
            records == 0 || run.stderr.contains("record") || file.contains("TABLE p"),
            "{file}"
        );
        scene.doctor(0).expect(0);
    }
}

#[test]
fn a_large_table_is_estimated_from_its_sample() {
    let scene = Replicas::new(1, 10_000, "SELECT crsql_as_table('t'); SELECT crsql_as_crr('t')");
    assert_eq!(planned(&scene.command("plan", 0, &[]).expect(0)), 20_000);
}

#[test]
fn a_rename_and_its_rollback_keep_every_version() {
    let scene = Replicas::new(
        2,
        20,
        "ALTER TABLE t RENAME CONFIG TO Settings; ALTER TABLE t RENAME id TO k",
    );
    scene.on(0, "UPDATE t SET config = 'second' WHERE id = 7");
    scene.replicate();
    let clock = |name: &str| {
        let sql = "SELECT pk, col_version, db_version, seq FROM crsql_changes WHERE cid = ?1";
        scene.replica(0).rows(sql, [name])
    };
    let before = clock("config");

    (0..2).for_each(|on| drop(scene.with_extension("run", on, &[]).expect_complete()));
    assert_eq!((clock("Settings"), scene.replicate()), (before.clone(), 0));
    (0..2).for_each(|on| drop(scene.with_extension("rollback", on, &[]).expect_complete()));
    assert_eq!((clock("config"), scene.replicate()), (before, 0));

    scene.on(1, "UPDATE t SET config = 'a third' WHERE id = 7");
    scene.replicate();
    scene.assert_everywhere("SELECT config FROM t WHERE id = 7", "a third");
}

#[test]
fn a_row_whose_columns_are_dropped_still_reaches_a_new_replica() {
    let file = "ALTER TABLE t ADD c; ALTER TABLE t DROP n; ALTER TABLE t DROP config";
    let scene = Replicas::new(1, 20, file);
    scene.with_extension("run", 0, &[]).expect_complete();
    scene.on(0, "DELETE FROM t WHERE id = 1; UPDATE t SET c = 'x' WHERE id = 2");

    let late = Replica::with_tables("CREATE TABLE t (id INTEGER NOT NULL PRIMARY KEY, c)", &["t"]);
    merge(&scene.replica(0), &late);
    let rows = late.rows("SELECT * FROM t ORDER BY 1", []);
    assert_eq!((rows.len(), rows), (19, scene.rows(0)));
}
