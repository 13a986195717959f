//! Few rows can write much: large ones after small ones, and those with cascades or triggers.

use std::sync::Arc;
use std::time::Duration;

use dotfill::{Migration, Options};

use crate::common::scene::Scene;
use crate::common::watch::AfterCommit;

#[test]
#[ignore = "slow"]
fn large_rows_after_small_ones_keep_the_wal_small() {
    for sql in
        ["ALTER TABLE t DROP n", "UPDATE t SET n = 'longer'", "CREATE TABLE u AS SELECT * FROM t"]
    {
        let folder = Scene::with_rows(5000);
        let fill = "ALTER TABLE t ADD n; UPDATE t SET a = hex(zeroblob(200000)) WHERE id > 4900";
        folder.conn().execute_batch(fill).unwrap();
        folder.write("m.sql", sql);

        let result = folder
            .shell("dotfill run m.sql --db t.db --wal-bytes-max 8MiB --json")
            .expect(0)
            .json();
        assert!(result["wal_bytes_max"].as_u64().unwrap() < 20 << 20, "{sql}: {result}");
    }
}

fn with_children() -> Scene {
    let folder = Scene::with_rows(150);
    let children = "CREATE TABLE child (parent INTEGER REFERENCES t ON DELETE CASCADE);
        CREATE INDEX child_parent ON child (parent); INSERT INTO child SELECT 7 FROM t, t AS other";
    folder.conn().execute_batch(children).unwrap();
    folder
}

#[test]
fn a_large_cascade_is_planned_and_keeps_to_an_explicit_limit() {
    let folder = with_children();
    folder.write("m.sql", "DELETE FROM t WHERE id = 7");
    let plan = folder
        .shell("dotfill plan m.sql --db t.db --in-place --json")
        .expect(0)
        .prints("22500 others")
        .json();
    assert!(plan["lock_seconds"].as_f64() > Some(0.05), "{plan}");
    folder
        .shell("dotfill run m.sql --db t.db --in-place --max-lock 25ms")
        .expect(6)
        .says(&["cascades"]);
    assert_eq!(folder.number("SELECT count(*) FROM child"), 22500);

    for sql in ["DELETE FROM t WHERE id = 8", "DELETE FROM child; DELETE FROM t WHERE id = 7"] {
        folder.write("n.sql", sql);
        folder
            .shell("dotfill plan n.sql --db t.db --max-lock 25ms --deny blocks-writers")
            .expect(0);
    }
    folder.shell("dotfill run m.sql --db t.db --in-place").expect(0).says(&["22500 others"]);
    assert_eq!(folder.number("SELECT count(*) FROM child"), 0);
}

#[test]
fn a_cascade_above_the_limit_is_cut_over_and_rolled_back() {
    let folder = with_children();
    folder.write("m.sql", "DELETE FROM t WHERE id = 7");
    for (limit, way) in [("", "cut-over"), ("--max-lock 1s", "in place")] {
        let plan = folder.shell(&format!("dotfill plan m.sql --db t.db {limit} --json"));
        assert_eq!(plan.expect(0).json()["way"], way);
    }

    folder
        .shell("dotfill run m.sql --db t.db --max-lock 100ms --json")
        .expect(0)
        .prints(r#""way":"cut-over""#);
    assert_eq!(folder.number("SELECT count(*) FROM child"), 0);

    let folder = with_children();
    folder.write("m.sql", "DELETE FROM t WHERE id = 7");
    folder.shell("dotfill run m.sql --db t.db --max-lock 100ms --reversible").expect(0);
    assert_eq!(folder.number("SELECT count(*) FROM child"), 0);
    folder.shell("dotfill rollback m.sql --db t.db").expect(0);
    assert_eq!(folder.number("SELECT count(*) FROM child JOIN t ON id = parent"), 22500);
}

#[test]
#[ignore = "slow"]
fn a_cascade_needs_the_lock_if_its_cut_over_cannot_catch_up() {
    let folder = with_children();
    folder.write("m.sql", "DELETE FROM t WHERE id = 7");
    let conn = folder.conn();
    let application = AfterCommit::new(move |_| {
        let sql = "UPDATE t SET a = a + 1 WHERE id = 7
            AND (SELECT state ->> '$.way.way' FROM _dotfill_scripts) = 'cut-over'";
        // The first commits come before that table exists.
        let _ = conn.execute(sql, []);
    });
    let migration = Migration::load(&folder.path("m.sql")).unwrap();
    let limit = Duration::from_millis(100);
    let options = Options::new().max_lock(limit).monitor(Arc::new(application));
    // Whether the cascade keeps to the limit depends on the machine.
    if let Err(error) = dotfill::run(folder.path("t.db"), &migration, &options) {
        assert!(error.to_string().contains("cannot catch up"), "{error}");
        assert_eq!(folder.number("SELECT count(*) FROM child JOIN t ON id = parent"), 22500);
    }
    folder.shell("dotfill run m.sql --db t.db").expect(0);
    assert_eq!(folder.number("SELECT count(*) FROM child"), 0);
    assert_eq!(folder.number("SELECT count(*) FROM t"), 149);
}

#[test]
fn the_plan_counts_the_children_of_triggers_and_of_new_keys() {
    let folder = Scene::with_rows(150);
    let children = "CREATE TABLE child (parent INTEGER REFERENCES t ON UPDATE CASCADE);
        CREATE INDEX child_parent ON child (parent); INSERT INTO child SELECT 7 FROM t, t AS other;
        CREATE TRIGGER tidy BEFORE DELETE ON t BEGIN SELECT 1; DELETE FROM child WHERE parent = OLD.id; END";
    folder.conn().execute_batch(children).unwrap();
    for (sql, is_long) in
        [("DELETE FROM t", true), ("UPDATE t SET id = -id", true), ("UPDATE t SET a = 1", false)]
    {
        folder.write("m.sql", sql);
        let plan = folder.shell("dotfill plan m.sql --db t.db --in-place --json").expect(0).json();
        assert_eq!(plan.to_string().contains("22500 others"), is_long, "{plan}");
    }
}

#[test]
fn a_slow_trigger_is_interrupted_at_an_explicit_limit() {
    let folder = with_children();
    let trigger = "CREATE TRIGGER slow AFTER UPDATE ON t WHEN new.id = 7
        BEGIN SELECT sum(a.rowid + b.rowid) FROM child AS a, child AS b; END";
    folder.conn().execute_batch(trigger).unwrap();
    folder.write("m.sql", "UPDATE t SET a = a || '!'");
    folder
        .shell("dotfill run m.sql --db t.db --in-place --max-lock 50ms")
        .expect(6)
        .says(&["--max-lock"]);

    folder.conn().execute_batch("DELETE FROM child").unwrap();
    folder.shell("dotfill run m.sql --db t.db").expect(0);
    assert_eq!(folder.number("SELECT count(*) FROM t WHERE a GLOB '*[^!]!'"), 150);
}

fn with_virtual_table(module: &str) -> Scene {
    let folder = Scene::with_rows(15000);
    let sql = format!(
        "CREATE VIRTUAL TABLE v USING {module}(k, a, b); INSERT INTO v SELECT id, id % 2, id FROM t"
    );
    folder.conn().execute_batch(&sql).unwrap();
    folder
}

#[test]
#[ignore = "slow"]
fn a_statement_on_a_virtual_table_continues_from_its_checkpoint() {
    for (module, sql) in [
        ("fts5", "UPDATE v SET b = b + 1"),
        ("fts5", "DELETE FROM v WHERE v MATCH 'a:1'"),
        (
            "fts4",
            "UPDATE v AS x SET b = b + (SELECT id FROM t WHERE id = x.rowid) WHERE a OR k < 9",
        ),
        ("rtree", "DELETE FROM v WHERE a = 1 AND k IN (SELECT id FROM t)"),
    ] {
        let [folder, plain] = [module; 2].map(with_virtual_table);
        plain.conn().execute_batch(sql).unwrap();
        folder.write("m.sql", sql);
        folder
            .shell("dotfill plan m.sql --db t.db --in-place --deny blocks-writers")
            .expect(0)
            .prints("in batches");
        folder
            .shell("dotfill run m.sql --db t.db --in-place --stage 50 --batch-rows-max 500")
            .expect(4);
        let version = "SELECT state ->> 'version' FROM _dotfill_scripts";
        let checkpoint = "state ->> '$.current.virtual_rowids[0]' > 1";
        // Version 5 of the ledger has added that key.
        assert!(folder.number(&format!("{version} WHERE {checkpoint}")) >= 5);

        for one in [&folder, &plain] {
            one.conn().execute_batch("INSERT INTO v VALUES (99999, 1, 5)").unwrap();
        }
        folder.write("m.sql", "DELETE FROM v");
        folder.shell("dotfill run m.sql --db t.db").expect(2);
        folder.write("m.sql", sql);
        folder.shell("dotfill run m.sql --db t.db && dotfill verify m.sql --db t.db").expect(0);
        let sum = "SELECT CAST(sum(k * b) AS INTEGER) FROM v";
        assert_eq!(folder.number(sum), plain.number(sum), "{sql}");
    }
}

#[test]
fn a_virtual_table_is_not_divided_if_its_rows_depend_on_each_other() {
    let folder = with_virtual_table("fts5");
    for sql in [
        "UPDATE v SET rowid = -rowid",
        "DELETE FROM v WHERE EXISTS (SELECT 1 FROM v AS o WHERE o.rowid = v.rowid - 1)",
    ] {
        folder.write("m.sql", sql);
        let plan = folder.shell("dotfill plan m.sql --db t.db --in-place --json").expect(0).json();
        assert!(
            plan["statements"][0]["verb"].is_null() && plan["lock_seconds"].as_f64() > Some(0.04),
            "{plan}"
        );
    }

    folder.write("m.sql", "UPDATE v SET b = json(iif(k = 14000, '{', 0))");
    folder.shell("dotfill run m.sql --db t.db --in-place").expect(1).says(&["malformed JSON"]);
    assert_eq!(folder.number("SELECT count(*) FROM v WHERE b = k"), 15000);
}
