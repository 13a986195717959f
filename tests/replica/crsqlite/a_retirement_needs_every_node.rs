//! No cell is emptied before every node has agreed, and none that a row or an order still needs.

use crate::common::{Replica, corrosion_tables, dotfill};
use crate::crsqlite::a_retired_column_is_emptied_without_records::{DROP, LEFT, retire};
use crate::crsqlite::a_rolling_add_sends_nothing_early::{of_corrosion, reload, start};
use crate::crsqlite::fleet::{COLUMN, Fleet, Service};

const APPS: &str = "SELECT coalesce(group_concat(app), '') FROM machines";
const TRIGGERS: &str = "SELECT count(*) || '' FROM sqlite_schema WHERE name GLOB '_dotfill_mute_*'";

/// Two nodes whose table has another column, so that `app` can be retired.
fn scene() -> (Fleet, [Service; 2]) {
    let (scene, services) = of_corrosion();
    for node in &scene.nodes {
        reload(node, "owner TEXT");
    }
    (scene, services)
}

/// Two nodes on which `owner` is derived from `app`, and published.
fn published(after_close: impl FnOnce(&Fleet)) -> (Fleet, [Service; 2]) {
    let scene = Fleet::new();
    let services = scene.start(COLUMN);
    scene.command(0, &["close", "owner"]).expect(0);
    after_close(&scene);
    // With Corrosion's tables, a publication would need an agent.
    scene.command(0, &["publish", "owner"]).expect(0);
    for node in &scene.nodes {
        corrosion_tables(node);
    }
    (scene, services)
}

fn drop_file(scene: &Fleet) -> String {
    let file = scene.folder.path("drop.sql");
    std::fs::write(&file, DROP).unwrap();
    file.display().to_string()
}

/// Has the agent of `node` know `other` as a live member.
pub fn add_member(node: &Replica, other: &Replica) {
    let sql = "INSERT INTO __corro_members (actor_id, address, foca_state) \
               VALUES (?1, '10.0.0.2:4001', '{\"state\":\"Alive\"}')";
    node.run(sql, [other.site_id()]);
}

fn status_says(scene: &Fleet, id: &str, words: &str) -> bool {
    scene.status(0, id).stdout.contains(words)
}

#[test]
#[ignore = "slow"]
fn a_canary_or_a_wrong_name_empties_nothing() {
    let (scene, _services) = scene();
    let file = drop_file(&scene);
    let start = |nodes| scene.command(0, &["start", &file, "--retire", "--nodes", nodes, "--json"]);
    scene.command(0, &["start", &file, "--nodes", "a,b"]).expect(2).expect_words(&["--retire"]);

    // The agent has not stored its members yet, so only the service of b can object.
    start("a").expect(1).expect_words(&["node b is outside the order"]);
    scene.status(1, "drop").expect(1);
    scene.command(0, &["remove", "drop"]).expect(0);
    scene.command(0, &["start", "drop", "--nodes", "a,b"]).expect(2);

    add_member(&scene.nodes[0], &scene.nodes[1]);
    start("a").expect(2).expect_words(&["10.0.0.2:4001", "name every node"]);
    start("a,typo").expect(1).expect_words(&["outside the order"]);
    scene.order(0, &["start", "drop", "--nodes", "b"]);
    scene.until("a waits", || status_says(&scene, "drop", "for typo to be ready"));
    assert_eq!(scene.on_both(APPS), ["web,db"; 2]);
    assert_eq!(scene.on_both(TRIGGERS), ["0"; 2]);

    scene.order(0, &["drop", "drop", "typo"]);
    scene.until_done("drop");
    assert_eq!(scene.on_both(LEFT), ["0 0"; 2]);
}

#[test]
fn a_live_member_without_a_service_is_waited_for_even_if_it_is_dropped() {
    let (scene, [_a, service_b]) = scene();
    drop(service_b);
    add_member(&scene.nodes[0], &scene.nodes[1]);
    retire(&scene, DROP, &["--no-wait"]).expect(0);
    scene.order(0, &["drop", "drop", "b"]);
    scene.until("a waits", || status_says(&scene, "drop", "10.0.0.2:4001 to be named"));
    assert_eq!(scene.on_both(APPS), ["web,db"; 2]);
}

#[test]
fn the_former_site_of_a_restored_node_is_not_waited_for() {
    let (scene, _services) = scene();
    let sql = "INSERT INTO __corro_members (actor_id, address, foca_state) \
               VALUES (?1, '10.0.0.2:4001', '{\"id\":{\"ts\":' || ?2 || '},\"state\":\"Alive\"}')";
    scene.nodes[0].run(sql, ([1_u8; 16], 1));
    scene.nodes[0].run(sql, (scene.nodes[1].site_id(), 2));
    retire(&scene, DROP, &[]).expect(0);
    assert_eq!(scene.on_both(LEFT), ["0 0"; 2]);
}

#[test]
#[ignore = "slow"]
fn a_late_row_stops_the_retirement_until_it_has_its_value() {
    let (scene, _services) = published(|_| {});
    let [a, b] = &scene.nodes;
    // The row has not reached the node that gives the order.
    b.run("INSERT INTO machines (id, app) VALUES (3, 'billing')", []);
    let extension = crate::common::extension().display().to_string();
    let place = ["--db", a.db(), "--crsqlite", &extension, "--no-wait"];
    let file = drop_file(&scene);
    dotfill(&[&["fleet", "start", &file, "--retire", "--nodes", "a,b"][..], &place].concat())
        .expect(0);
    scene.until("the row is named", || status_says(&scene, "drop", "machines.owner of row (3)"));
    assert_eq!(scene.on_both(APPS), ["web,db,billing"; 2]);
    assert!(dotfill(&["status", "--db", a.db()]).stdout.contains("column machines.APP is muted"));

    // Until it begins, the nodes stay equal even in that column.
    let again = "BEGIN; DELETE FROM machines WHERE id = 1; \
                 INSERT INTO machines (id, owner) VALUES (1, 'o-web'); COMMIT";
    a.execute_batch(again).unwrap();
    scene.replicate();
    assert_eq!(scene.on_both(APPS), ["db,billing"; 2]);

    // A removal allows writes again, and the migration has kept its order.
    scene.command(0, &["remove", "drop"]).expect(0);
    assert_eq!(scene.on_both(TRIGGERS), ["0"; 2]);
    assert!(status_says(&scene, "owner", "publisher"));
    retire(&scene, DROP, &[]).expect(2);

    // A user's empty cell needs no source.
    for value in ["'x'", "NULL"] {
        b.run(&format!("UPDATE machines SET owner = {value} WHERE id = 3"), []);
    }
    scene.replicate();
    scene.until_done("owner");
    retire(&scene, DROP, &[]).expect(0);
    assert_eq!(scene.on_both(LEFT), ["0 0"; 2]);
    assert_eq!(scene.on_both("SELECT group_concat(owner) FROM machines"), ["o-web,o-db"; 2]);
}

#[test]
#[ignore = "slow"]
fn a_source_that_was_updated_after_the_publication_is_kept() {
    let (scene, _services) = published(|_| {});
    let a = &scene.nodes[0];
    a.execute_batch(
        "BEGIN IMMEDIATE; SELECT crsql_set_ts('9000000000000000000');
         UPDATE machines SET app = 'billing' WHERE id = 1;
         UPDATE machines SET app = 'mail', owner = 'ann' WHERE id = 2; COMMIT",
    )
    .unwrap();
    retire(&scene, DROP, &[]).expect(2).expect_words(&["in 1 of the rows", "row (1)"]);

    a.run("UPDATE machines SET owner = 'o-billing' WHERE id = 1", []);
    retire(&scene, DROP, &[]).expect(0);
    assert_eq!(scene.on_both("SELECT group_concat(owner) FROM machines"), ["o-billing,ann"; 2]);
    let file = scene.folder.migration_file(COLUMN);
    dotfill(&["run", &file, "--db", a.db()]).expect(2).expect_words(&["is retired"]);
    let file = scene.folder.migration_file(&COLUMN.replace("\"owner\"", "\"team\""));
    dotfill(&["run", &file, "--db", a.db()]).expect(2).expect_words(&["is retired"]);
}

#[test]
fn a_source_that_was_updated_between_close_and_the_publication_is_kept() {
    let (scene, _services) = published(|scene| {
        scene.nodes[1].run("UPDATE machines SET app = 'billing' WHERE id = 1", []);
        scene.replicate();
    });
    retire(&scene, DROP, &[]).expect(2).expect_words(&["outdated", "row (1)"]);
}

#[test]
#[ignore = "slow"]
fn an_update_on_a_dropped_node_is_kept_until_its_value_is_derived() {
    let (scene, [_a, service_b]) = published(|_| {});
    let [a, b] = &scene.nodes;
    drop(service_b);
    retire(&scene, DROP, &["--no-wait"]).expect(0);
    scene.order(0, &["drop", "drop", "b"]);
    scene.until("a empties", || a.value::<String>(LEFT, []) == "0 0");

    b.execute_batch(
        "BEGIN IMMEDIATE; SELECT crsql_set_ts('9000000000000000000');
         UPDATE machines SET app = 'billing' WHERE id = 1; COMMIT",
    )
    .unwrap();
    let _b = Service::of("b", b);
    for node in 0..2 {
        let says = || scene.status(0, "drop").json["nodes"][node]["says"].to_string();
        scene.until("the row is named", || says().contains("outdated (machines.owner of row (1))"));
    }
    assert_eq!(scene.on_both(APPS), ["billing"; 2]);

    b.run("UPDATE machines SET owner = 'o-' || app WHERE id = 1", []);
    scene.until_done("drop");
    assert_eq!(scene.on_both(LEFT), ["0 0"; 2]);
    assert_eq!(scene.on_both("SELECT group_concat(owner) FROM machines"), ["o-billing,o-db"; 2]);
}

#[test]
fn a_retirement_and_a_migration_that_meet_both_stop() {
    let (scene, _services) = scene();
    let extension = crate::common::extension().display().to_string();
    let (column, drop) = (scene.folder.migration_file(COLUMN), drop_file(&scene));
    for (node, words) in scene.nodes.iter().zip([&[&*drop, "--retire"][..], &[&*column]]) {
        let place = ["--nodes", "a,b", "--db", node.db(), "--crsqlite", &extension, "--no-wait"];
        dotfill(&[&["fleet", "start"], words, &place].concat()).expect(0);
    }
    scene.until("the retirement stops", || status_says(&scene, "drop", "order of owner uses it"));
    scene.until("the migration stops", || status_says(&scene, "owner", "is being retired by drop"));
    assert_eq!(scene.on_both(APPS), ["web,db"; 2]);

    scene.command(0, &["remove", "drop"]).expect(0);
    scene.command(0, &["start", "owner", "--nodes", "a,b"]).expect(0);
    assert_eq!(scene.on_both("SELECT group_concat(owner) FROM machines"), ["o-web,o-db"; 2]);
}

#[test]
fn an_unknown_layout_is_refused_by_the_command_and_by_the_service() {
    let (scene, _services) = scene();
    let layout = "CREATE TABLE machines__crsql_v2_clock (cell_key INTEGER PRIMARY KEY)";
    scene.nodes[1].run(layout, []);
    let new_column = COLUMN.replace("column = \"owner\"", "column = \"team\"");
    let new_column = new_column.replace("app", "id");
    retire(&scene, DROP, &["--json"]).expect(1).expect_words(&["neither those of 0.16"]);
    assert!(start(&scene, &new_column).expect(1).stdout.contains("neither those of 0.16"));
    assert_eq!(scene.on_both(TRIGGERS)[1], "0");
    assert_eq!(scene.on_both(APPS), ["web,db"; 2]);

    scene.nodes[0].run(layout, []);
    retire(&scene, DROP, &[]).expect(2).expect_words(&["neither those of 0.16"]);
    let other = new_column.replace("id = \"owner\"", "id = \"other\"");
    start(&scene, &other).expect(2).expect_words(&["neither those of 0.16"]);
}

#[cfg(target_os = "linux")]
#[test]
fn two_columns_with_random_keys_are_emptied_with_few_writes() {
    let (scene, [service_a, _b]) = of_corrosion();
    for node in &scene.nodes {
        node.execute_batch(
            "CREATE TABLE hosts (id TEXT NOT NULL PRIMARY KEY, app TEXT, note TEXT, state TEXT) \
             WITHOUT ROWID; SELECT crsql_as_crr('hosts')",
        )
        .unwrap();
    }
    drop(service_a);
    let a = &scene.nodes[0];
    a.run(
        "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 8000) INSERT INTO hosts \
         SELECT printf('%024d', i * 2654435761 % 4294967296), printf('%100d', i), 'n', 'up' FROM n",
        [],
    );
    let size = a.count("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size");
    a.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
    let file = scene.folder.path("drop.sql");
    std::fs::write(&file, "ALTER TABLE hosts DROP app; ALTER TABLE hosts DROP note;").unwrap();
    let extension = crate::common::extension().display().to_string();
    let order = |words: &[&str]| {
        dotfill(&[&["fleet"], words, &["--db", a.db(), "--crsqlite", &extension]].concat())
            .expect(0)
    };
    order(&["start", file.to_str().unwrap(), "--retire", "--nodes", "a", "--no-wait"]);
    // The machine's speed then sets no batch.
    order(&["tune", "drop", "--batch-rows-max", "256", "--hold-ms", "1000"]);

    let service = Service::of("a", a);
    order(&["start", "drop", "--nodes", "a"]);
    let left = "SELECT (SELECT count(app) + count(note) FROM hosts) + count(*) \
                FROM hosts__crsql_clock WHERE col_name <> 'state'";
    assert_eq!(a.count(left), 0);
    // Plain SQL writes most of the file to the WAL, and again at the checkpoint.
    let written = service.bytes_written();
    assert!(written < 4 * size, "{written} bytes for a file of {size}");
}
