//! The triggers that stay after `close` fail no statement, and go when they protect nothing.

use super::replicas::{OWNER, Replicas, alter};
use crate::common::{Records, Replica, apply_to_restored};

const TRIGGERS: &str =
    "SELECT count(*) FROM sqlite_schema WHERE type = 'trigger' AND sql LIKE '%dotfill%'";
const MARKS: &str = "SELECT count(*) FROM crsql_master WHERE key LIKE '%dotfill%'";
const HIGHEST: &str = "SELECT max(col_version) FROM t__crsql_clock WHERE col_name = 'owner'";

/// Closed replicas whose derived cells have no clock rows, as on Corrosion.
fn closed() -> Replicas {
    let scene = Replicas::new(2, 9, OWNER);
    scene.close_everywhere();
    scene.on_all("DELETE FROM t__crsql_clock WHERE col_name = 'owner'");
    scene
}

#[test]
#[ignore = "slow"]
fn whatever_becomes_of_the_table_or_the_column() {
    let rebuild = "CREATE TABLE x (id INTEGER NOT NULL PRIMARY KEY, n); \
                   INSERT INTO x SELECT id, n FROM t; DROP TABLE t; ALTER TABLE x RENAME TO t";
    for change in [
        "SELECT crsql_as_table('t')".to_owned(),
        alter("ALTER TABLE t DROP owner"),
        alter("ALTER TABLE t RENAME owner TO team"),
        alter("ALTER TABLE t RENAME owner TO team") + &alter("ALTER TABLE t DROP team"),
        alter(rebuild),
    ] {
        let scene = closed();
        scene.on(0, &change);
        scene.on(
            0,
            "INSERT INTO t (id) VALUES (20); REPLACE INTO t (id) VALUES (1); UPDATE t SET id = -id;
             DELETE FROM t WHERE id = -2; CREATE TABLE other (a); ALTER TABLE other RENAME a TO b",
        );
        let strays = "SELECT count(*) FROM crsql_changes WHERE cid = 'owner'";
        assert_eq!(scene.replica(0).count(strays), 0, "{change}");
        scene.command("status", 0, &[]).expect(0);
        scene.command("forget", 0, &[]).expect(0);
        assert_eq!(scene.replica(0).count(TRIGGERS), 0, "{change}");
    }
}

#[test]
fn also_without_the_extension_once_the_table_is_plain() {
    let scene = closed();
    scene.on(0, "SELECT crsql_as_table('t')");
    let plain = rusqlite::Connection::open(scene.db(0)).unwrap();
    let statements = "INSERT INTO t (id, owner) VALUES (20, 'ann'); ALTER TABLE t RENAME TO u;
         ALTER TABLE u DROP owner; INSERT INTO u (id) VALUES (21); ALTER TABLE u DROP n";
    plain.execute_batch(statements).unwrap();
}

#[test]
fn nor_after_a_schema_tool_has_dropped_dotfills_tables() {
    let scene = closed();
    let sql: String = scene.replica(0).value("SELECT sql FROM sqlite_schema WHERE name = 't'", []);
    scene
        .replica(0)
        .run("SELECT crsql_automigrate(?1)", [sql.replace("TABLE", "TABLE IF NOT EXISTS")]);
    let tables = "SELECT count(*) FROM sqlite_schema WHERE type = 'table' AND name GLOB '_dotf*'";
    assert_eq!(scene.replica(0).count(tables), 0);

    scene.on(0, "INSERT INTO t (id, owner) VALUES (20, 'ann')");
    scene.on(1, "INSERT INTO t (id, owner) VALUES (21, 'bo')");
    scene.replicate();
    scene.assert_everywhere("SELECT group_concat(owner) FROM t WHERE id >= 20", "ann,bo");
}

#[test]
fn an_alter_leaves_users_inserts_protected_and_close_tells_old_clients_apart_again() {
    let scene = closed();
    let insert = |id: i64, owner: &str| {
        scene.on(0, &format!("INSERT INTO t (id, n, owner) VALUES ({id}, 1, {owner})"));
        scene.replica(0).clock("t", id, "owner").unwrap().col_version
    };
    assert_eq!([insert(10, "'ann'"), insert(11, "NULL")], [2, 1]);
    scene.on(0, &alter("ALTER TABLE t ADD other"));
    assert_eq!([insert(12, "'ann'"), insert(13, "NULL")], [2, 2]);
    scene.doctor(0).expect_words(&["row (11)", "row (13)"]);
    scene.command("close", 0, &[]).expect_complete();
    assert_eq!([insert(14, "'ann'"), insert(15, "NULL")], [2, 1]);
}

#[test]
fn the_columns_of_a_table_lose_their_protection_one_by_one() {
    let scene = closed();
    let zone = "ALTER TABLE t ADD zone DEFAULT 'z'; UPDATE t SET zone = n WHERE zone = 'z'";
    scene.other_file("run", "zone.sql", zone, &["--derive", "--close"]).expect_complete();
    let insert = |id: i64, values: &str| {
        scene.on(0, &format!("INSERT INTO t (id, owner, zone) VALUES ({id}, {values})"));
        ["owner", "zone"].map(|name| scene.replica(0).clock("t", id, name).unwrap().col_version)
    };
    assert_eq!([insert(19, "NULL, 'z'"), insert(10, "'ann', 'a'")], [[1, 1], [2, 3]]);
    assert_eq!(insert(11, "NULL, NULL"), [1, 3]);
    scene.command("forget", 0, &["--anyway"]).expect_complete();
    assert_eq!([insert(12, "'ann', 'z'"), insert(13, "NULL, 'a'")], [[1, 1], [1, 3]]);
    scene.other_file("forget", "zone.sql", zone, &["--anyway"]).expect_complete();
    assert_eq!([TRIGGERS, MARKS].map(|sql| scene.replica(0).count(sql)), [0, 0]);
}

#[test]
fn each_replica_loses_them_with_the_whole_publication() {
    let scene = closed();
    for on in 0..2 {
        assert_eq!(scene.replica(on).count(TRIGGERS), 5);
        let report = scene.with_extension("publish", on, &[]).expect_complete();
        assert_eq!(report.json["triggers_removed"], true);
        assert_eq!(scene.replicate(), [8, 0][on]);
        scene.command("close", on, &[]).expect_complete();
        assert_eq!(scene.replica(on).count(TRIGGERS), 0);
        assert_eq!(scene.replica(on).count(MARKS), 0);
    }
}

#[test]
fn they_take_neither_a_stamp_nor_a_merge_for_a_write() {
    let scene = closed();
    scene.on(1, &alter("SELECT 1"));
    assert_eq!(scene.replica(1).count(HIGHEST), 1);

    // The copy has the publisher's site, so the records look like its own.
    scene.replica(0).run("VACUUM INTO ?1", [scene.folder.arg("copy.db")]);
    scene.with_extension("publish", 0, &[]).expect_complete();
    let copy = Replica::at(scene.folder.arg("copy.db").as_ref());
    Records::of(&scene.replica(0))
        .of_column("owner")
        .for_each(|record| apply_to_restored(&copy, record));
    assert_eq!(copy.count(HIGHEST), 1);
}

#[test]
fn those_of_a_later_format_are_refused() {
    let scene = Replicas::new(2, 3, OWNER);
    scene.derive_everywhere();
    scene.command("close", 1, &[]).expect_complete();
    scene.on_all(
        "PRAGMA writable_schema = ON;
         UPDATE sqlite_schema SET sql = replace(sql, 'rule format 3', 'rule format 5')",
    );
    for (verb, on) in [("run", 0), ("close", 0), ("close", 1), ("publish", 1), ("forget", 1)] {
        let before = scene.replica(on).schema();
        scene.with_extension(verb, on, &[]).expect(2).expect_words(&["later release"]);
        assert_eq!(scene.replica(on).schema(), before);
    }
}
