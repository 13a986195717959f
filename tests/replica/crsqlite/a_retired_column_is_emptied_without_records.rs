//! `fleet start --retire` on replicas with Corrosion's tables.

use crate::common::{
    Output, Records, Replica, assert_order_is_as_recorded, corrosion_tables, merge,
};
use crate::crsqlite::a_rolling_add_sends_nothing_early::{doctor, of_corrosion, reload};
use crate::crsqlite::fleet::{COLUMN, Fleet, SCHEMA, Service};

/// The values and the clock rows of `app`.
pub const LEFT: &str = "SELECT (SELECT count(app) FROM machines) || ' ' || count(*) \
                    FROM machines__crsql_clock WHERE col_name = 'app'";
const ROWS: &str = "SELECT count(*) || ' ' || total(id) || ' ' || count(owner) FROM machines";

pub fn retire(scene: &Fleet, sql: &str, more: &[&str]) -> Output {
    let file = scene.folder.path("drop.sql");
    std::fs::write(&file, sql).unwrap();
    let words = ["start", file.to_str().unwrap(), "--nodes", "a,b", "--retire"];
    scene.command(0, &[&words, more].concat())
}

pub const DROP: &str = "ALTER TABLE machines DROP COLUMN APP;";

/// The records of `machines` that carry another column than `app`.
fn other_records(node: &Replica) -> Vec<String> {
    let mut records = Records::of(node).changes;
    records.retain(|it| it.table == "machines" && it.column != "app" && it.column != "-1");
    records.iter().map(|it| format!("{it:?}")).collect()
}

#[test]
fn every_row_still_reaches_a_new_node_and_late_records_are_emptied() {
    let (scene, [_a, service_b]) = of_corrosion();
    let [a, b] = &scene.nodes;
    // The only record of these rows is that of `app`.
    a.run(
        "WITH n(i) AS (SELECT 3 UNION ALL SELECT i + 1 FROM n WHERE i < 300) \
         INSERT INTO machines SELECT i, 'app' FROM n",
        [],
    );
    scene.replicate();
    for node in &scene.nodes {
        reload(node, "owner TEXT");
    }
    b.run("UPDATE machines SET owner = 'ann' WHERE id % 3 = 0", []);
    scene.replicate();
    let before = other_records(a);

    drop(service_b);
    retire(&scene, DROP, &["--no-wait"]).expect(0);
    scene.order(0, &["drop", "drop", "b"]);
    let is_empty = |node: &Replica| node.value::<String>(LEFT, []) == "0 0";
    scene.until("a empties", || is_empty(a));
    assert_eq!(other_records(a), before);
    doctor(b).expect_words(&["yet to mute"]);

    // The node that is not muted yet writes behind the sweep.
    b.run("UPDATE machines SET app = 'late' WHERE id = 1", []);
    b.run("INSERT INTO machines (id, app) VALUES (0, 'late')", []);
    scene.replicate();
    scene.until("a empties again", || is_empty(a));
    let _b = Service::of("b", b);
    scene.until("b empties", || is_empty(b));
    scene.until_done("drop");
    doctor(b).expect_words(&["its columns are empty"]);
    assert_order_is_as_recorded(b, "2027-01.4/order-retire.txt");

    for sql in ["UPDATE machines SET app = 'x'", "INSERT INTO machines (id, app) VALUES (999, 'x')"]
    {
        let said = a.try_run(sql, []).expect_err(sql).to_string();
        assert!(said.contains("is retired by drop"), "{said}");
    }
    a.run("INSERT INTO machines (id) VALUES (301)", []);
    scene.replicate();
    assert_eq!(scene.on_both(LEFT), ["0 0"; 2]);
    assert_eq!(scene.on_both(ROWS), ["302 45451.0 100"; 2]);

    // It has no column `app`, and would fail at a record of that.
    let new =
        Replica::with_tables(&SCHEMA.replace("app TEXT", "owner TEXT"), &["machines", "projects"]);
    drop(Service::of("c", &new));
    merge(a, &new);
    assert_eq!(new.value::<String>(ROWS, []), "302 45451.0 100");
    scene.command(0, &["remove", "drop"]).expect(2).expect_words(&["permanent"]);
    scene.command(0, &["tune", "drop", "--pause-when=SELECT 0"]).expect(2);
    scene.command(0, &["start", "drop", "--nodes", "a,b"]).expect(0);
}

#[test]
#[ignore = "slow"]
fn the_gates_of_a_drop_hold_and_the_order_that_reads_the_column_ends() {
    // With Corrosion's tables, a publication would need an agent.
    let scene = Fleet::new();
    let _services = scene.start(COLUMN);
    let refused = |sql: &str, why: &str| retire(&scene, sql, &[]).expect(2).expect_words(&[why]);
    for order in ["close", "publish"] {
        refused(DROP, "not published on every node");
        scene.command(0, &[order, "owner"]).expect(0);
    }
    refused(DROP, "`run` can drop it");
    for node in &scene.nodes {
        corrosion_tables(node);
    }

    refused("ALTER TABLE projects DROP tags;", "record carries an insert");
    refused("DELETE FROM machines;", "only such statements");
    refused("ALTER TABLE machines DROP id;", "could not drop it");
    refused("ALTER TABLE machines DROP nothing_like_it;", "no such column");
    scene.nodes[0].run("CREATE VIEW apps AS SELECT app FROM machines", []);
    refused(DROP, "view apps names it");
    scene.nodes[0].run("DROP VIEW apps", []);
    retire(&scene, DROP, &[]).expect(0);

    assert_eq!(scene.on_both(LEFT), ["0 0"; 2]);
    assert_eq!(scene.on_both("SELECT group_concat(owner) FROM machines"), ["o-web,o-db"; 2]);
    assert_eq!(scene.on_both("SELECT group_concat(id) FROM dotfill_migrations"), ["drop"; 2]);
    let file = scene.folder.migration_file(COLUMN);
    let again = scene.command(0, &["start", &file, "--nodes", "a,b"]);
    again.expect(2).expect_words(&["is retired"]);
}

#[test]
#[ignore = "slow"]
fn a_node_that_missed_the_publication_keeps_the_source_of_its_unpublished_values() {
    let scene = Fleet::new();
    let [_a, service_b] = scene.start(&COLUMN.replace("|| app", "|| coalesce(app, '')"));
    let b = &scene.nodes[1];
    drop(service_b);
    for order in [&["drop", "owner", "b"][..], &["close", "owner"], &["publish", "owner"]] {
        scene.command(0, order).expect(0);
    }
    for node in &scene.nodes {
        corrosion_tables(node);
    }
    retire(&scene, DROP, &["--no-wait"]).expect(0);
    scene.order(0, &["drop", "drop", "b"]);
    scene.until("a empties", || scene.nodes[0].value::<String>(LEFT, []) == "0 0");
    scene.replicate();
    b.run("UPDATE machines SET app = 'late' WHERE id = 2", []);
    // Its migration is open, and would derive this cell from the empty source.
    scene.nodes[0].run("INSERT INTO machines (id) VALUES (4)", []);
    b.run("INSERT INTO machines (id, app) VALUES (3, 'only here')", []);

    let _b = Service::of("b", b);
    let says = || scene.status(0, "drop").json["nodes"][1]["says"].to_string();
    scene.until("b names the row", || says().contains("is kept here"));
    scene.until("a has it", || scene.nodes[0].count("SELECT count(app) FROM machines") == 1);
    assert_eq!(
        scene.on_both("SELECT group_concat(app) FROM machines"),
        ["only here", "late,only here"],
        "{}",
        says()
    );
    doctor(b).expect(1).expect_words(&["machines.owner of row (3)", "UPDATE those cells"]);

    // The publisher has never seen the update of row 2, which is older than its records.
    b.run("UPDATE machines SET owner = 'ann' WHERE id = 3", []);
    scene.until("b names the update", || says().contains("outdated (machines.owner of row (2))"));
    b.run("UPDATE machines SET owner = 'bob' WHERE id = 2", []);
    scene.until_done("drop");
    assert_eq!(scene.on_both(LEFT), ["0 0"; 2]);
    assert_eq!(scene.on_both("SELECT group_concat(owner) FROM machines"), ["o-web,bob,ann"; 2]);
}

#[test]
fn an_order_of_the_release_without_agreement_is_carried_out() {
    let (scene, _services) = of_corrosion();
    for node in &scene.nodes {
        reload(node, "owner TEXT");
    }
    let recorded = include_str!("../../releases/fixtures/2027-01.3/order-retire.txt");
    let by = "ann at 2027-01-03T10:00:00Z [format 2, run 1a2b3c4d5e6f, order 1a2b3c4d5e6f]";
    scene.nodes[0].run("PRAGMA user_version = 2", []);
    scene.nodes[0].run(
        "INSERT INTO dotfill_migrations VALUES ('drop', json_set(?1, '$.by', ?2))",
        [recorded.lines().next().unwrap(), by],
    );
    scene.until_done("drop");
    assert_eq!(scene.on_both(LEFT), ["0 0"; 2]);
    assert_order_is_as_recorded(&scene.nodes[1], "2027-01.3/order-retire.txt");
}
