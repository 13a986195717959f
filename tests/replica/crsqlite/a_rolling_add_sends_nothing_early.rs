//! `fleet start --rolling` on replicas with Corrosion's tables. The test does what a reload does,
//! and its sync panics at a record of a column that the receiver lacks.

use serde_json::Value;

use crate::common::{
    Output, Records, Replica, assert_order_is_as_recorded, corrosion_tables, dotfill,
};
use crate::crsqlite::fleet::{COLUMN, Fleet, Service};

const TRIGGERS: &str = "SELECT count(*) || '' FROM sqlite_schema WHERE name GLOB '_dotfill_mute_*'";
const OWNERS: &str = "SELECT group_concat(id || owner, ' ') FROM machines";

pub fn of_corrosion() -> (Fleet, [Service; 2]) {
    let scene = Fleet::new();
    for node in &scene.nodes {
        corrosion_tables(node);
    }
    let services = [Service::of("a", &scene.nodes[0]), Service::of("b", &scene.nodes[1])];
    (scene, services)
}

pub fn start(scene: &Fleet, migration: &str) -> Output {
    let file = scene.folder.migration_file(migration);
    scene.command(0, &["start", &file, "--nodes", "a,b", "--rolling"])
}

pub fn reload(node: &Replica, column: &str) {
    node.execute_batch(&format!(
        "BEGIN IMMEDIATE; SELECT crsql_begin_alter('machines');
         ALTER TABLE machines ADD COLUMN {column};
         SELECT crsql_commit_alter('main', 'machines', 1); COMMIT"
    ))
    .unwrap();
}

pub fn doctor(node: &Replica) -> Output {
    dotfill(&["doctor", "--db", node.db(), "--json"])
}

fn reported(scene: &Fleet, node: usize, key: &str) -> Value {
    scene.status(0, "owner").json["nodes"][node][key].clone()
}

#[track_caller]
fn assert_refuses(node: &Replica, column: &str) {
    for sql in [
        format!("UPDATE machines SET {column} = 'x' WHERE id = 1"),
        format!("INSERT INTO machines (id, {column}) VALUES (99, 'x')"),
        format!("REPLACE INTO machines (id, {column}) VALUES (1, 'x')"),
    ] {
        let said = node.try_run(&sql, []).expect_err(&sql).to_string();
        assert!(said.contains("cannot be written until every node has it"), "{said}");
    }
}

/// Every kind of write of an old client. Each must leave a record, or its version would be a gap.
fn write_as_old_client(scene: &Fleet, node: usize, id: u32) {
    for sql in [
        format!("INSERT INTO machines (id, app) VALUES ({id}, 'new'), ({id} + 1, 'new')"),
        format!("REPLACE INTO machines (id, app) VALUES ({id}, 'again')"),
        format!("UPDATE machines SET id = {id} + 2 WHERE id = {id} + 1"),
        format!("DELETE FROM machines WHERE id = {id} + 2"),
    ] {
        let before = Records::of(&scene.nodes[node]).changes;
        scene.nodes[node].run(&sql, []);
        let after = Records::of(&scene.nodes[node]).changes;
        assert!(after.iter().any(|it| it.table == "machines" && !before.contains(it)), "{sql}");
        scene.replicate();
    }
}

#[test]
#[ignore = "slow"]
fn no_node_sends_the_column_until_every_node_has_derived_it() {
    let (scene, [_a, service_b]) = of_corrosion();
    let [a, b] = &scene.nodes;
    let said = start(&scene, COLUMN).expect(0).stdout;
    assert!(said.contains("add machines.owner to the schema files"), "{said}");
    doctor(a).expect_words(&["column machines.owner", "muted"]);
    assert_order_is_as_recorded(a, "2027-01.3/order-rolling.txt");
    write_as_old_client(&scene, 0, 10);

    reload(b, "owner TEXT");
    assert_refuses(b, "owner");
    write_as_old_client(&scene, 1, 20);
    scene.until("b derives", || reported(&scene, 1, "says").to_string().contains("for a to add"));
    assert_refuses(b, "owner");
    write_as_old_client(&scene, 1, 30);
    scene.status(0, "owner").expect(5);

    // A user's value reaches a node that is still muted, and is replaced there by an old client.
    drop(service_b);
    reload(a, "owner TEXT");
    scene.until("a unmutes", || reported(&scene, 0, "done") == true);
    a.run("UPDATE machines SET owner = 'ann' WHERE id < 3", []);
    scene.replicate();
    assert_eq!(scene.on_both(TRIGGERS), ["0", "3"]);
    b.run("REPLACE INTO machines (id, app) VALUES (2, 'db')", []);

    let _b = Service::of("b", b);
    scene.command(0, &["close", "owner"]).expect(0);
    assert_eq!(scene.on_both(OWNERS), ["1ann 10o-again 20o-again 30o-again"; 2]);
    assert_eq!(scene.on_both(TRIGGERS), ["0", "0"]);
}

#[test]
fn only_a_value_is_refused_whatever_the_name_and_the_default_in_the_schema_files() {
    for (column, declared, in_files) in [
        ("plan", "", ""),
        ("owner", "", "NOT NULL DEFAULT ''"),
        ("owner", "DEFAULT 7", "DEFAULT 7"),
    ] {
        let (scene, services) = of_corrosion();
        let file = COLUMN.replace("column = \"owner\"", &format!("column = \"{column}\""));
        let keys = format!("strategy = \"derive\"\nconstraints = \"{declared}\"\n");
        start(&scene, &(file + &keys)).expect(0);
        drop(services);
        write_as_old_client(&scene, 0, 10);
        // The agent writes a name that is also a keyword in capitals.
        reload(&scene.nodes[0], &format!("{} TEXT {in_files}", column.replace("plan", "PLAN")));
        assert_refuses(&scene.nodes[0], column);
        write_as_old_client(&scene, 0, 20);
    }
}

#[test]
fn a_removal_unmutes_only_nodes_with_equal_columns() {
    let (scene, _services) = of_corrosion();
    start(&scene, COLUMN).expect(0);
    scene.command(0, &["remove", "owner"]).expect(0);
    assert_eq!(scene.on_both(TRIGGERS), ["0", "0"]);

    start(&scene, COLUMN).expect(0);
    reload(&scene.nodes[0], "owner TEXT");
    scene.order(0, &["remove", "owner"]);
    scene.until("a waits", || reported(&scene, 0, "says").to_string().contains("same columns"));
    write_as_old_client(&scene, 0, 10);
    reload(&scene.nodes[1], "owner TEXT");
    scene.until_done("owner");
    assert_eq!(scene.on_both(TRIGGERS), ["0", "0"]);
}

#[test]
fn what_cannot_be_muted_is_refused_and_doctor_finds_the_rest() {
    let (scene, [_a, service_b]) = of_corrosion();
    let [a, b] = &scene.nodes;
    start(&scene, &COLUMN.replace("column = \"owner\"", "column = \"app\""))
        .expect(2)
        .expect_words(&["lacks none"]);
    for node in &scene.nodes {
        let sql =
            "CREATE TABLE beats (id INTEGER NOT NULL PRIMARY KEY); SELECT crsql_as_crr('beats')";
        node.execute_batch(sql).unwrap();
    }
    start(&scene, &COLUMN.replace("machines", "beats")).expect(2).expect_words(&["only its key"]);

    drop(service_b);
    let file = scene.folder.migration_file(COLUMN);
    scene.order(0, &["start", &file, "--nodes", "a,b", "--rolling"]);
    doctor(b).expect(1).expect_words(&["not muted", "service"]);
    scene.until("a mutes", || reported(&scene, 0, "muted") == true);
    a.run("DELETE FROM dotfill_migrations", []);
    doctor(a).expect(1).expect_words(&["DROP TRIGGER"]);
}
