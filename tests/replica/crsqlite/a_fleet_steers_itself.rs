//! An operator orders something of a migration on one node, the rows of two small tables carry it to the others, and
//! the service of every node does it. Here cr-sqlite's extension writes them; `tools/fleet test` has live agents.

use dotfill::internal::status::StatusReader;

use crate::common::{Replica, dotfill, extension};
use crate::crsqlite::fleet::{COLUMN, Fleet, SET, Service};

#[test]
#[ignore = "slow"]
fn a_column_takes_one_order_to_start_and_one_to_end() {
    let scene = Fleet::new();
    let file = scene.folder.migration_file(COLUMN);
    let mut services = [Service::of("a", &scene.nodes[0]), Service::of("b", &scene.nodes[1])];
    scene.order(0, &["start", &file, "--nodes", "a,b"]);
    scene.until_done("owner");
    for node in &scene.nodes {
        assert_eq!(
            node.value::<String>("SELECT group_concat(owner) FROM machines", []),
            "o-web,o-db"
        );
    }
    let library = extension().display().to_string();
    for (verb, what, why) in [
        ("tune", "--hold-ms=0", "1 to 1000"),
        ("tune", "--pause-when=SELECT nonsense", "--pause-when"),
        ("mode", "read-new-write-old", "no set"),
        ("drop", "c", "no node c"),
    ] {
        let db = scene.nodes[0].db();
        let said = dotfill(&["fleet", verb, "owner", what, "--db", db, "--crsqlite", &library]);
        assert!(said.expect(2).stderr.contains(why), "{what}");
    }
    // Whoever takes over goes on, and keeps to what was asked for.
    services[1] = Service::of("b", &scene.nodes[1]);
    scene.order(1, &["tune", "owner", "--rows-per-second", "7"]);
    let asked = |node: &Replica| {
        let status = StatusReader::open(node.db().as_ref()).unwrap().one("owner").unwrap().unwrap();
        status.settings.asked.0.get("rows-per-second").and_then(serde_json::Value::as_u64)
    };
    scene.until("limits", || scene.nodes.iter().all(|node| asked(node) == Some(7)));
    scene.order(1, &["tune", "owner", "--reset"]);
    scene.order(0, &["close", "owner"]);
    scene.until_done("owner");
    let phase = |node: &Replica| {
        StatusReader::open(node.db().as_ref()).unwrap().one("owner").unwrap().unwrap().phase
    };
    assert_eq!(scene.nodes.each_ref().map(phase), [dotfill::internal::state::Phase::Closed; 2]);
    drop(services);
}

#[test]
#[ignore = "slow"]
fn a_set_goes_through_its_modes_with_one_order() {
    let scene = Fleet::new();
    let file = scene.folder.migration_file(SET);
    let _services = [Service::of("a", &scene.nodes[0]), Service::of("b", &scene.nodes[1])];
    scene.order(0, &["start", &file, "--nodes", "a,b"]);
    scene.until_done("tags");
    let mode = ["mode", "tags", "read-new-write-new", "--oldest-client", "2.0"];
    scene.order(1, &[&mode[..], &["--percent", "50"]].concat());
    scene.until_done("tags");
    assert_eq!(scene.status(0, "tags").json["nodes"][1]["says"], "50 % refuse old writes");
    scene.order(1, &mode);
    scene.until_done("tags");
    for node in &scene.nodes {
        let refused = node.try_run("UPDATE projects SET tags = '[]'", []).unwrap_err().to_string();
        assert!(refused.contains("upgrade to 2.0"), "{refused}");
        assert_eq!(node.value::<String>("SELECT group_concat(element) FROM shown", []), "a,b");
    }
    // As in a database that was restored from a copy of the other node's.
    scene.nodes[1].run("UPDATE _dotfill_fleet SET replica = 'a'", []);
    // Back again: the old form can say the same still.
    scene.order(0, &["mode", "tags", "read-new-write-both"]);
    scene.until_done("tags");
    assert_eq!(scene.nodes[1].value::<String>("SELECT replica FROM _dotfill_fleet", []), "b");
    scene.nodes[1].run("UPDATE projects SET tags = '[\"a\"]'", []);
    let refused = dotfill(&["fleet", "mode", "tags", "compact-old", "--db", scene.nodes[0].db()]);
    assert!(refused.expect(2).stderr.contains("--writers-on-new-form"));
    let listed = dotfill(&["fleet", "status", "--db", scene.nodes[0].db(), "--json"]);
    assert_eq!(listed.expect(0).json["migrations"][0]["migration"], "tags");
}

#[test]
#[ignore = "slow"]
fn a_node_that_is_gone_for_good_is_waited_for_no_more_and_counts_again_when_it_returns() {
    let scene = Fleet::new();
    let file = scene.folder.migration_file(SET);
    let _service = Service::of("a", &scene.nodes[0]);
    // This one has been there, and is off now.
    drop(Service::of("b", &scene.nodes[1]));
    scene.order(0, &["start", &file, "--nodes", "a,b"]);
    scene.order(0, &["mode", "tags", "read-new-write-new", "--oldest-client", "2.0"]);
    let status = || scene.status(0, "tags");
    scene.until("the first step", || status().json["nodes"][0]["mode"] == "read-old-write-old");
    assert_eq!(status().json["nodes"][1]["says"], "has not reported");
    scene.order(0, &["drop", "tags", "b"]);
    scene.until_done("tags");
    assert_eq!(status().json["nodes"].as_array().unwrap().len(), 1);
    let (db, library) = (scene.nodes[0].db(), extension().display().to_string());
    let last = dotfill(&["fleet", "drop", "tags", "a", "--db", db, "--crsqlite", &library]);
    assert!(last.expect(2).stderr.contains("its last node"));
    let _returned = Service::of("b", &scene.nodes[1]);
    scene.until("it returned", || status().json["nodes"].as_array().unwrap().len() == 2);
    scene.until_done("tags");
    let refused = scene.nodes[1].try_run("UPDATE projects SET tags = '[]'", []);
    assert!(refused.unwrap_err().to_string().contains("upgrade to 2.0"));
}

#[test]
#[ignore = "slow"]
fn named_objects_and_their_guards_are_alike_on_every_node() {
    let scene = Fleet::new();
    let a = &scene.nodes[0];
    a.run("INSERT INTO projects VALUES ('P2', '[1]'), ('P3', '[1]')", []);
    scene.replicate();
    let [_a, b] = scene.start(SET);
    let name = |key| ["mode", "tags", "read-new-write-new", "--oldest-client=2", "--object", key];
    let cohorts = || scene.on_both("SELECT group_concat(k1) FROM _dotfill_cohort_1");

    scene.command(0, &name("P9")).expect(2).expect_words(&["no object"]);
    scene.command(0, &name("P1")).expect(0);
    scene.command(1, &name("P2")).expect(0);
    assert_eq!(cohorts(), ["P1,P2"; 2]);

    // One node misses the rollback, and finds the next canary when it returns.
    drop(b);
    a.run("INSERT INTO removes SELECT dot FROM adds WHERE element = 'a'", []);
    let back = ["mode", "tags", "read-new-write-both", "--keep-guards"];
    scene.order(0, &back);
    scene.until("the rollback", || scene.status(0, "tags").json["nodes"][0]["done"] == true);
    assert_eq!(cohorts(), ["P1", "P1,P2"]);
    scene.order(0, &name("P3"));
    let _returned = Service::of("b", &scene.nodes[1]);
    scene.until_done("tags");
    assert_eq!(cohorts(), ["P1,P3"; 2]);

    scene.command(1, &back).expect(0);
    assert_eq!(cohorts(), ["P1"; 2]);
}
