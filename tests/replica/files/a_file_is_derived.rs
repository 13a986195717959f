//! `--derive` gives the values of the plain file without change records, or refuses the file.

use super::replicas::{Replicas, alter};
use crate::common::{corrosion_tables, dotfill};
use crate::crsqlite::fleet::{self, Service};

const APP: &str = "ALTER TABLE t ADD app TEXT NOT NULL DEFAULT '';
                   UPDATE t SET app = config ->> 'app';";

#[test]
#[ignore = "slow"]
fn rows_and_columns_are_those_of_the_plain_file() {
    for file in [
        APP,
        "ALTER TABLE T ADD c; UPDATE t AS x SET C = x.n * 2 WHERE x.n BETWEEN 2 AND 7 AND c IS NULL",
        "ALTER TABLE t ADD c INT DEFAULT -1; UPDATE t SET c = n WHERE id < 9 AND c = -1",
        "ALTER TABLE t ADD c BOOLEAN NOT NULL DEFAULT FALSE; UPDATE t SET c = TRUE",
        "ALTER TABLE t ADD c TEXT; ALTER TABLE t ADD d REAL; ALTER TABLE t ADD e DEFAULT 'e';
         UPDATE t SET (c, d) = (n, n) WHERE c IS NULL AND id > 1;
         CREATE INDEX by_c ON t (c DESC, d) WHERE d > 1",
        "ALTER TABLE t ADD c TEXT; UPDATE t SET c = 'a' WHERE n > 3; UPDATE t SET c = n WHERE n > 8;
         UPDATE t SET c = 'it''s \"\"\"\n\\' WHERE c IS NULL",
        "ALTER TABLE t ADD c TEXT COLLATE NOCASE; ALTER TABLE t ADD d;
         UPDATE t SET c = iif(n > 6, n, config ->> 'app'); UPDATE t SET d = c IN ('web2', 7)",
    ] {
        let scene = Replicas::new(2, 12, file);
        scene.command("plan", 0, &["--derive"]).expect(0);
        scene.command("run", 0, &["--derive"]).expect_complete();
        assert_eq!(scene.replicate(), 0, "{file}");

        scene.on(1, &alter(file));
        assert_eq!(scene.rows(0), scene.rows(1), "{file}");
        let columns = |on| scene.replica(on).rows("PRAGMA table_info(t)", []);
        assert_eq!(columns(0), columns(1), "{file}");
        scene.doctor(0).expect(0);
    }
}

#[test]
fn what_would_diverge_is_refused_with_its_line() {
    let scene = Replicas::new(1, 6, "");
    let before = scene.replica(0).schema();
    for (statement, reason) in [
        ("UPDATE t SET n = n * 2", "the column that it fills"),
        ("UPDATE t SET n = id", "IS NULL"),
        ("UPDATE t SET n = 1 WHERE n IS NULL AND id > 1 OR id = 1", "the column that it fills"),
        ("UPDATE t SET config = 'x' WHERE config IS NULL", "is not NULL"),
        ("UPDATE t SET id = 7", "key"),
        ("DELETE FROM t", "deletes"),
        ("UPDATE t SET c = random()", "deterministic"),
        ("UPDATE t SET c = CURRENT_TIMESTAMP", "deterministic"),
        ("UPDATE t SET c = rowid", "rowid"),
        ("UPDATE t SET c = (SELECT max(n) FROM t)", "own row"),
        ("UPDATE t SET c = n; UPDATE t SET n = 0 WHERE n IS NULL", "old value"),
        ("UPDATE t SET c = n; UPDATE t SET c = 1 WHERE c = 2", "the column that it fills"),
        ("UPDATE t SET c = 1, n = 2 WHERE n IS NULL", "old value"),
        ("ALTER TABLE t ADD d CHECK (d > 0)", "DEFAULT"),
        ("ALTER TABLE t ADD d NOT NULL", "DEFAULT"),
        ("ALTER TABLE t ADD n TEXT", "another type"),
        ("ALTER TABLE t DROP n", "ADD COLUMN"),
        ("UPDATE t SET (c, n", "correct the statement"),
    ] {
        scene.write_file(&format!("ALTER TABLE t ADD c;\n{statement};"));
        scene.command("run", 0, &["--derive"]).expect(2).expect_words(&["m.sql:2", reason]);
    }
    assert_eq!(scene.replica(0).schema(), before);
}

#[test]
fn users_keep_a_default_that_they_have_written() {
    let flags = "ALTER TABLE t ADD flag INT NOT NULL DEFAULT 0; ALTER TABLE t ADD old;
                 UPDATE t SET flag = id > 0, old = 1";
    let scene = Replicas::new(2, 2, &format!("-- dotfill: keep-defaults\n{APP}{flags}"));
    scene.derive_everywhere();
    scene.on(0, "UPDATE t SET app = '', flag = 0, old = NULL WHERE id = 1");
    scene.on(0, "UPDATE OR IGNORE t SET app = NULL WHERE id = 2");
    scene.on(1, "UPDATE t SET config = '{\"app\":\"b\"}'");
    scene.on(1, "INSERT INTO t (id, config, flag) VALUES (3, '{\"app\":\"c\"}', 0)");

    scene.replicate();
    scene.derive_everywhere();
    let cells = "SELECT group_concat(app || flag || quote(old)) FROM t";
    scene.assert_everywhere(cells, "0NULL,b11,c0NULL");
}

#[test]
fn later_commands_need_no_flag() {
    let file = format!("{APP} ALTER TABLE t ADD c DEFAULT 7; UPDATE t SET c = n WHERE c = 7");
    let scene = Replicas::new(2, 20, &file);
    scene.command("run", 0, &["--derive"]).expect_complete();
    scene.command("rollback", 0, &[]).expect_complete();
    assert_eq!(scene.replica(0).count("SELECT count(*) FROM t WHERE app = '' AND c = 7"), 20);

    scene.command("run", 0, &["--deltas", &scene.folder.arg("deltas")]).expect_complete();
    dotfill(&["apply", &scene.folder.arg("deltas"), "--db", &scene.db(1)]).expect(0);
    scene.command("verify", 0, &["--against", &scene.db(1)]).expect(0);
    scene.command("digest", 0, &[]).expect(0);
    scene.command("close", 0, &[]).expect_complete();

    dotfill(&["run", &scene.folder.arg(""), "--db", &scene.db(0)]).expect(0);
    assert_eq!((scene.rows(0), scene.replicate()), (scene.rows(1), 0));
}

#[test]
fn values_of_an_earlier_migration_are_not_replaced() {
    let scene = Replicas::new(1, 6, "ALTER TABLE t ADD c; UPDATE t SET c = n");
    scene.command("run", 0, &["--derive", "--close"]).expect_complete();
    scene.command("forget", 0, &["--anyway"]).expect(0);

    scene.write_file("UPDATE t SET c = 0 WHERE c IS NULL");
    scene.command("run", 0, &["--derive"]).expect(2).expect_words(&["derived earlier"]);
}

#[test]
fn the_former_value_of_a_recreated_row_does_not_count_as_derived_earlier() {
    let scene = Replicas::new(2, 1, "UPDATE t SET c = 'o' || n WHERE c IS NULL");
    scene.on_all(&alter("ALTER TABLE t ADD c TEXT"));
    scene.on(1, "INSERT INTO t (id, n, c) VALUES (2, 2, 'ann')");
    scene.replicate();
    scene.on(0, "DELETE FROM t WHERE id = 2; INSERT INTO t (id, n) VALUES (2, 3)");
    scene.command("run", 0, &["--derive"]).expect_complete();
    scene.replicate();
    let cell = "SELECT c FROM t WHERE id = 2";
    assert_eq!(scene.replica(1).value::<String>(cell, []), "ann", "premise");

    scene.command("run", 1, &["--derive"]).expect_complete();
    scene.assert_everywhere(cell, "o3");
}

#[test]
fn a_failing_row_can_be_skipped() {
    let scene = Replicas::new(1, 6, APP);
    scene.on(0, "UPDATE t SET config = '{' WHERE id = 2");
    scene.command("run", 0, &["--derive"]).expect(1);

    let retried = scene.command("run", 0, &["--retry", "--skip-errors"]).expect_complete();
    assert_eq!((retried.counter("rows_written"), retried.counter("rows_skipped")), (5, 1));
}

#[test]
fn on_corrosion_the_agent_adds_the_column_first() {
    let scene = Replicas::new(1, 6, APP);
    corrosion_tables(&scene.replica(0));
    scene.command("run", 0, &["--derive"]).expect(2).expect_words(&["NOT NULL DEFAULT ''"]);
    let schema = scene.command("schema", 0, &[]).expect(0);
    schema.expect_words(&["CREATE TABLE t", "app TEXT NOT NULL DEFAULT ''", "dotfill_replicas"]);

    scene.on(0, &alter("ALTER TABLE t ADD app TEXT NOT NULL DEFAULT ''"));
    scene.derive_everywhere();
    scene.on(0, "UPDATE t SET app = '' WHERE id = 1");
    scene.derive_everywhere();
    scene.assert_everywhere("SELECT group_concat(quote(app)) FROM t WHERE id < 3", "'','Web2'");
}

#[test]
#[ignore = "slow"]
fn a_fleet_starts_and_closes_it() {
    let scene = fleet::Fleet::new();
    let _services = [Service::of("a", &scene.nodes[0]), Service::of("b", &scene.nodes[1])];
    let file = scene.folder.arg("owner.sql");
    let sql = "ALTER TABLE machines ADD owner TEXT; UPDATE machines SET owner = upper(app)";
    std::fs::write(&file, sql).unwrap();

    scene.command(0, &["start", &file, "--nodes", "a,b"]).expect(0);
    scene.command(1, &["close", &file]).expect(0);
    assert_eq!(scene.on_both("SELECT group_concat(owner) FROM machines"), ["WEB,DB"; 2]);
}
