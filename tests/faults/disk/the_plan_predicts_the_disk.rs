//! The estimates hold for rows that a sample misses: rare ones, large ones, and the children of one parent.

use serde_json::Value;

use super::the_application_keeps_its_reserve::on_volume;
use crate::common::scene::Scene;

/// The sample has the first 40 of every 200 rows of `t`.
fn folder(setup: &str, sql: &str) -> Scene {
    let folder = Scene::with_rows(20_000);
    folder.conn().execute_batch(&format!("{setup}; PRAGMA journal_mode = WAL")).unwrap();
    folder.write("m.sql", sql);
    folder
}

fn result(folder: &Scene, command: &str) -> Value {
    folder
        .shell(&format!("dotfill {command} m.sql --db t.db --wal-bytes-max 4MiB --json"))
        .expect(0)
        .json()
}

#[track_caller]
fn assert_near(planned: &Value, real: u64, what: &str) {
    let planned = planned.as_u64().unwrap();
    assert!(
        2 * planned <= 3 * real && 2 * real <= 3 * planned,
        "{what}: planned {planned}, real {real}"
    );
}

fn children(reference: &str, parent: &str) -> String {
    format!(
        "CREATE TABLE child (id INTEGER PRIMARY KEY, parent INTEGER {reference}, body);
        INSERT INTO child SELECT id, {parent}, hex(randomblob(150)) FROM t; CREATE INDEX child_parent ON child (parent)"
    )
}

const CASCADE: &str = "REFERENCES t ON DELETE CASCADE";
const MOSTLY_ONE: &str = "iif(id % 5, 77, id)";
const ONE_PARENT: &str = "DELETE FROM t WHERE id = 77";

#[test]
#[ignore = "slow"]
fn one_transaction_fits_into_the_estimate_and_not_into_much_less() {
    let trigger = "; CREATE TRIGGER tidy AFTER DELETE ON t BEGIN DELETE FROM child WHERE parent = old.id; END";
    for (setup, sql) in [
        (children(CASCADE, MOSTLY_ONE), ONE_PARENT),
        (children(CASCADE, "75 + id % 8"), ONE_PARENT),
        (children("REFERENCES t ON DELETE SET NULL", MOSTLY_ONE), ONE_PARENT),
        (children("", MOSTLY_ONE) + trigger, ONE_PARENT),
        (children(CASCADE, "75 + id % 8") + "; DROP INDEX child_parent", ONE_PARENT),
        // Only this statement journal is too large for memory.
        (children(CASCADE, "75 + id % 4") + "; UPDATE child SET body = body || body", ONE_PARENT),
        (children("", "id"), "VACUUM"),
        (children("", "id") + "; CREATE INDEX child_body ON child (body)", "REINDEX"),
    ] {
        let folder = folder(&setup, sql);
        let planned = result(&folder, "plan --in-place")["disk_bytes"].as_u64().unwrap();
        let kib = u32::try_from(planned >> 10).unwrap();
        let run = "SQLITE_TMPDIR=. dotfill run m.sql --db t.db --disk-reserve 0 --in-place";
        let more = format!("truncate -s -{}KiB filler", kib * 3 / 2 - kib * 2 / 3);
        on_volume(&folder, kib * 2 / 3, &format!(": '{setup}'; {run} && exit 9; {more}; {run}"))
            .says(&["full"]);
    }
}

#[test]
#[ignore = "slow"]
fn the_undo_log_includes_descendants() {
    let grandchildren = children("REFERENCES middle ON DELETE CASCADE", "id % 2")
        + "; CREATE TABLE middle (id INTEGER PRIMARY KEY, parent INTEGER UNIQUE REFERENCES t ON DELETE CASCADE);
           INSERT INTO middle VALUES (0, 77), (1, 78)";
    for (setup, sql) in [
        (children(CASCADE, MOSTLY_ONE), ONE_PARENT),
        (children(CASCADE, "id"), "DELETE FROM t WHERE id % 3 = 0"),
        (
            children("REFERENCES child ON DELETE CASCADE", "max(id / 2, 1)"),
            "DELETE FROM child WHERE id = 2",
        ),
        (
            "UPDATE t SET a = randomblob(3e6) WHERE id IN (1, 77)".to_owned(),
            "UPDATE t SET a = NULL",
        ),
        (format!("PRAGMA foreign_keys = OFF; {grandchildren}"), ONE_PARENT),
    ] {
        let folder = folder(&setup, sql);
        let plan = result(&folder, "plan --in-place");
        assert_near(
            &plan["undo_bytes"],
            result(&folder, "run --in-place")["undo_bytes"].as_u64().unwrap(),
            &setup,
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_copy_is_as_large_as_planned() {
    let large = |which: &str| {
        format!("ALTER TABLE t ADD n; UPDATE t SET a = zeroblob(200000) WHERE {which}")
    };
    let three = "ALTER TABLE t ADD n; UPDATE t SET a = zeroblob(4e6) WHERE id IN (1, 77, 99)";
    let free = "; CREATE TABLE gone AS SELECT a FROM t WHERE id % 4; DROP TABLE gone";
    for (setup, sql) in [
        (large("id > 19900"), "ALTER TABLE t DROP n"),
        (large("id % 200 = 20"), "ALTER TABLE t DROP n"),
        (three.to_owned(), "ALTER TABLE t DROP n"),
        (
            three.to_owned(),
            "CREATE TABLE u (id INTEGER PRIMARY KEY, a); INSERT INTO u SELECT id, a FROM t; ALTER TABLE u RENAME TO v",
        ),
        (large("id > 19800") + free, "ALTER TABLE t DROP n"),
        (
            children(CASCADE, "iif(id % 3, 77, id)") + "; UPDATE child SET body = zeroblob(1900)",
            ONE_PARENT,
        ),
    ] {
        let folder = folder(&setup, sql);
        let size = || folder.path("t.db").metadata().unwrap().len();
        let (before, plan) = (size(), result(&folder, "plan --atomic"));
        // The size of the WAL depends on the timing, so this takes the middle of its range.
        result(&folder, "run --atomic");
        assert_near(&plan["disk_bytes"], size() - before + (2 << 20), &setup);
    }
}

#[test]
fn few_rows_are_counted_unless_an_earlier_statement_changes_them() {
    let folder =
        folder("CREATE TABLE w (k PRIMARY KEY) WITHOUT ROWID; INSERT INTO w SELECT id FROM t", "");
    for (sql, rows) in [
        ("DELETE FROM t WHERE id = 1", 1),
        (ONE_PARENT, 1),
        ("DELETE FROM w WHERE k <= 10000", 10_000),
        ("DELETE FROM t WHERE id > 19900", 100),
        ("DELETE FROM t ORDER BY id LIMIT 300", 300),
        ("UPDATE t SET a = column1 FROM (VALUES (1), (2)) WHERE id = 77", 1),
        ("CREATE TABLE u AS SELECT * FROM t WHERE id > 19900; DELETE FROM u", 100),
        ("ALTER TABLE t ADD n; UPDATE t SET n = 1 WHERE id = 77", 1),
        (r#"ALTER TABLE t ADD n; DELETE FROM t WHERE "n" IS NOT NULL"#, 0),
        ("DELETE FROM t WHERE id > 19000; DELETE FROM t WHERE id > 19900", 0),
        ("UPDATE t SET a = 'x' WHERE id > 19900; DELETE FROM t", 20_000),
    ] {
        folder.write("m.sql", sql);
        let plan = result(&folder, "plan");
        assert_eq!(
            plan["statements"].as_array().unwrap().last().unwrap()["rows_matching"],
            rows,
            "{sql}"
        );
    }
}

#[test]
fn rows_from_an_attached_database_count_in_the_file_and_in_the_wal() {
    let folder = folder(
        &children("", "id"),
        "ATTACH 'old.db' AS old; INSERT INTO t (a) SELECT body FROM old.child",
    );
    let before = std::fs::copy(folder.path("t.db"), folder.path("old.db")).unwrap();
    let plan = result(&folder, "plan");
    result(&folder, "run");
    assert_near(
        &plan["disk_bytes"],
        2 * (folder.path("t.db").metadata().unwrap().len() - before),
        "attached",
    );
}

#[test]
#[ignore = "slow"]
fn a_slow_query_is_scaled_to_all_its_rows() {
    let sql = "INSERT INTO u SELECT length(hex(zeroblob(1e6 + id))) FROM t GROUP BY id";
    let plan = result(&folder("CREATE TABLE u (n)", sql), "plan");
    assert_eq!(plan["statements"][0]["rows_matching"], 20_000);
}
