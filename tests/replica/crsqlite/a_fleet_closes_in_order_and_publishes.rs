//! `fleet close` and `fleet publish` keep the order that derived columns need.

use crate::common::{corrosion_tables, dotfill, extension};
use crate::crsqlite::fleet::{COLUMN, Fleet, Service};

const RECORDS: &str = "SELECT CAST(count(*) AS TEXT) FROM machines__crsql_clock \
                       WHERE col_name = 'owner' AND col_version > 0";
const TRIGGERS: &str = "SELECT CAST(count(*) AS TEXT) FROM sqlite_schema \
                        WHERE type = 'trigger' AND sql LIKE '%rule format%'";

#[test]
#[ignore = "slow"]
fn no_node_closes_before_all_have_derived_the_last_rows() {
    let scene = Fleet::new();
    let _services = scene.start(COLUMN);
    // The query holds back only the node that has the row, because that table is not replicated.
    for node in &scene.nodes {
        node.run("CREATE TABLE hold (it)", []);
    }
    scene.nodes[1].run("INSERT INTO hold VALUES (1)", []);
    scene.order(0, &["tune", "owner", "--pause-when", "SELECT count(*) FROM hold"]);
    let is_held = || dotfill(&["status", "--db", scene.nodes[1].db()]).stdout.contains("paused");
    scene.until("the pause", is_held);

    scene.nodes[1].run("INSERT INTO machines (id, app) VALUES (3, 'mail')", []);
    scene.order(0, &["close", "owner"]);
    let says = || scene.status(0, "owner").json["nodes"][0]["says"].to_string();
    scene.until("the wait", || says().contains("waiting for b to derive"));
    assert_eq!(scene.on_both("SELECT phase FROM _dotfill_migrations"), ["following"; 2]);

    scene.nodes[1].run("DELETE FROM hold", []);
    scene.until_done("owner");
    assert_eq!(scene.on_both("SELECT owner FROM machines WHERE id = 3"), ["o-mail"; 2]);
}

#[test]
#[ignore = "slow"]
fn a_publication_waits_for_every_node_and_moves_to_another_one() {
    let scene = Fleet::new();
    let [a, b] = scene.start(COLUMN);
    scene.command(0, &["publish", "owner"]).expect(2).expect_words(&["fleet close"]);
    let closed = scene.command(0, &["close", "owner"]).expect(0);
    assert!(closed.stdout.contains("dotfill fleet publish owner"), "{}", closed.stdout);

    // This node writes without the triggers, as one does that an earlier release has closed.
    drop(b);
    scene.nodes[1].run("DROP TRIGGER _dotfill_1_raise_update", []);
    scene.order(0, &["publish", "owner"]);
    let says = || scene.status(0, "owner").json["nodes"][0]["says"].to_string();
    scene.until("the wait", || says().contains("waiting for b"));
    let forget = dotfill(&["forget", "owner", "--db", scene.nodes[0].db()]);
    forget.expect(2).expect_words(&["publication is unfinished"]);
    scene.nodes[1].run("UPDATE machines SET owner = 'ann' WHERE id = 1", []);
    assert_eq!(scene.nodes[1].owner_version(1), Some(1), "premise: it would lose the tie");
    assert_eq!(scene.on_both(RECORDS), ["0", "1"]);

    drop(a);
    let _services = [Service::of("b", &scene.nodes[1])];
    scene.order(1, &["publish", "owner", "--rows-per-second", "50"]);
    let _returned = Service::of("a", &scene.nodes[0]);
    scene.until_done("owner");
    assert_eq!(scene.status(0, "owner").json["wanted"]["publisher"], "b");
    assert_eq!(scene.on_both(RECORDS), ["2"; 2]);
    assert_eq!(scene.on_both("SELECT group_concat(owner) FROM machines"), ["ann,o-db"; 2]);

    scene.nodes[1].run("UPDATE machines SET owner = 'bob' WHERE id = 2", []);
    assert_eq!(scene.nodes[1].owner_version(2), Some(2), "above the published value");
    assert_eq!(scene.on_both(TRIGGERS), ["0"; 2]);
    scene.command(0, &["publish", "owner"]).expect(0);
}

#[test]
#[ignore = "slow"]
fn a_changed_source_is_a_warning_and_a_late_row_needs_anyway() {
    for is_late in [false, true] {
        let scene = Fleet::new();
        let _services = scene.start(COLUMN);
        scene.command(0, &["close", "owner"]).expect(0);
        scene.nodes[0].run("UPDATE machines SET app = 'mail' WHERE id = 2", []);
        let mut words = vec!["publish", "owner", "--json"];
        if is_late {
            scene.nodes[0].run("INSERT INTO machines (id, app) VALUES (3, 'late')", []);
            scene.command(0, &words).expect(1).expect_words(&["row (3)", "--anyway"]);
            words.push("--anyway");
        }
        scene.command(0, &words).expect(0).expect_words(&["changed in 1 of"]);
        assert_eq!(scene.on_both(RECORDS), [if is_late { "3" } else { "2" }; 2]);
        assert_eq!(scene.on_both("SELECT owner FROM machines WHERE id = 2"), ["o-db"; 2]);
    }
}

#[test]
#[ignore = "slow"]
fn a_finished_order_is_repeated_if_a_value_lacks_its_record() {
    let scene = Fleet::new();
    let _services = scene.start(COLUMN);
    scene.command(0, &["close", "owner"]).expect(0);
    scene.command(0, &["publish", "owner"]).expect(0);
    for node in &scene.nodes {
        node.run("DELETE FROM machines__crsql_clock WHERE col_name = 'owner'", []);
    }
    scene.command(0, &["publish", "owner"]).expect(0);
    assert_eq!(scene.on_both(RECORDS), ["2"; 2]);
    assert_eq!(scene.on_both(TRIGGERS), ["0"; 2]);
}

#[test]
fn commands_on_one_node_heed_the_reports_of_the_others() {
    let scene = Fleet::new();
    let _service = Service::of("a", &scene.nodes[0]);
    drop(Service::of("b", &scene.nodes[1]));
    let file = scene.folder.migration_file(COLUMN);
    scene.nodes[1].alter("machines", "ALTER TABLE machines ADD COLUMN owner TEXT");
    scene.order(0, &["start", &file, "--nodes", "a,b"]);
    scene.until("the fill", || scene.status(0, "owner").json["nodes"][0]["done"] == true);
    scene.replicate();

    let library = extension().to_str().unwrap();
    let on_b = |words: &[&str]| {
        dotfill(&[words, &[&file, "--db", scene.nodes[1].db(), "--crsqlite", library]].concat())
    };
    on_b(&["run"]).expect(0);
    // Without its service, this node cannot tell that it is the one that has not reported.
    on_b(&["close"]).expect(2).expect_words(&["node b has not verified", "fleet close"]);
    on_b(&["close", "--anyway"]).expect(0);
    on_b(&["publish"]).expect(2).expect_words(&["node a", "has not closed"]);
}

#[test]
fn a_canary_is_not_closed_while_the_agent_knows_other_nodes() {
    let scene = Fleet::new();
    let service = Service::of("a", &scene.nodes[0]);
    drop(Service::of("b", &scene.nodes[1]));
    let file = scene.folder.migration_file(COLUMN);
    scene.command(0, &["start", &file, "--nodes", "a"]).expect(0);
    drop(service);

    corrosion_tables(&scene.nodes[0]);
    let member = "INSERT INTO __corro_members (actor_id, address, foca_state) \
                  VALUES (?1, '10.0.0.2:8787', '{\"state\":\"Alive\"}')";
    scene.nodes[0].run(member, [scene.nodes[1].site_id()]);
    let refused = scene.command(0, &["close", "owner"]).expect(2);
    refused.expect_words(&["10.0.0.2:8787", "--nodes", "--anyway"]);
    scene.nodes[0].run(
        "INSERT INTO __corro_schema SELECT name, type, name, sql, 'api' FROM sqlite_schema \
         WHERE name = 'machines'",
        [],
    );
    let refused = dotfill(&["close", "owner", "--db", scene.nodes[0].db()]).expect(2);
    refused.expect_words(&["10.0.0.2:8787", "--nodes", "--anyway"]);

    scene.nodes[0].run("UPDATE __corro_members SET foca_state = '{\"state\":\"Down\"}'", []);
    scene.order(0, &["close", "owner"]);
}
