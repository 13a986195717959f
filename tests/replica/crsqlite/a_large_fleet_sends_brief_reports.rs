//! Reports do not grow with the fleet, and a large fleet is summarised.

use std::time::Duration;

use crate::common::{Records, Replica, apply, dotfill, eventually, merge};
use crate::crsqlite::fleet::{COLUMN, Fleet, SCHEMA, SET, Service};

const LARGEST: &str = "SELECT max(length(node_site || ack || says)) FROM dotfill_replicas";
const RECORDS: &str = "SELECT sum(col_version) FROM dotfill_replicas__crsql_clock";

/// Gives `node` one new machine from each of these sites.
fn merge_from_sites(node: &Replica, sites: std::ops::Range<u8>) {
    let client = Replica::with_tables(SCHEMA, &["machines", "projects"]);
    for site in sites.clone() {
        client.run("INSERT INTO machines VALUES (?1, 'client')", [site]);
    }

    node.execute_batch("BEGIN IMMEDIATE").unwrap();
    for (mut record, site) in Records::of(&client).changes.into_iter().zip(sites) {
        record.site_id = vec![site; 16];
        apply(node, &record);
    }
    node.execute_batch("COMMIT").unwrap();
}

#[test]
#[ignore = "slow"]
fn closing_waits_for_one_write_among_many_sites_and_is_silent_afterwards() {
    let scene = Fleet::new();
    let [a, b] = &scene.nodes;
    merge_from_sites(a, 10..110);
    scene.replicate();
    drop(scene.start(COLUMN));
    scene.order(0, &["close", "owner"]);
    merge_from_sites(a, 110..111);

    let _services = [Service::of("a", a), Service::of("b", b)];
    let node_b = || scene.status(1, "owner").json["nodes"][1].clone();
    eventually("b waits for the write", || {
        for (from, to) in [(a, b), (b, a)] {
            let records = Records::of(from).changes;
            to.execute_batch("BEGIN IMMEDIATE").unwrap();
            for report in records.iter().filter(|record| record.table == "dotfill_replicas") {
                apply(to, report);
            }
            to.execute_batch("COMMIT").unwrap();
        }
        std::thread::sleep(Duration::from_millis(300));
        node_b()["says"].to_string().contains("writes that a has (of sites")
    });
    assert_eq!(node_b()["phase"], "following");

    // More sites write than a position lists, so a takes a later one.
    let reported = "SELECT node_site FROM dotfill_replicas WHERE node = 'a'";
    let before = scene.on_both(&format!("SELECT substr(({reported}), 34) ->> 'closing'"));
    merge_from_sites(a, 111..200);
    let is_same = format!("SELECT instr(({reported}), '{}')", before[0]);
    eventually("a later position", || a.count(&is_same) == 0);
    assert!(a.count(LARGEST) < 1000, "{} bytes", a.count(LARGEST));

    scene.until_done("owner");
    assert_eq!(scene.on_both("SELECT owner FROM machines WHERE id = 110"), ["o-client"; 2]);
    assert!(a.count(LARGEST) < 1000, "{} bytes", a.count(LARGEST));

    let before = a.count(RECORDS);
    for id in 200..210 {
        a.run("INSERT INTO machines VALUES (?1, 'new', 'ada')", [id]);
        std::thread::sleep(Duration::from_millis(400));
        scene.replicate();
    }
    assert_eq!(a.count(RECORDS), before);
}

#[test]
#[ignore = "slow"]
fn five_nodes_close_an_epoch_briefly_and_refuse_a_node_that_is_too_old() {
    let scene = Fleet::new();
    let a = &scene.nodes[0];
    let more = ["c", "d", "e"].map(|name| {
        let node = Replica::with_tables(SCHEMA, &["machines", "projects"]);
        merge(a, &node);
        (Service::of(name, &node), node)
    });
    let _services = [Service::of("a", a), Service::of("b", &scene.nodes[1])];
    let until = |what: &str, holds: &dyn Fn() -> bool| {
        scene.until(what, || {
            for (_, node) in &more {
                merge(a, node);
                merge(node, a);
            }
            holds()
        });
    };

    scene.order(0, &["start", &scene.folder.migration_file(SET), "--nodes", "a,b,c,d,e"]);
    scene.order(0, &["mode", "tags", "read-new-write-new", "--oldest-client", "2.0"]);
    until("the epoch", &|| scene.status(0, "tags").code == 0);
    let last = scene.status(0, "tags").json["nodes"][4].clone();
    assert!(last["mode"] == "read-new-write-new" && last["percent"] == 100, "{last}");
    assert_eq!(a.count("SELECT count(*) FROM dotfill_replicas WHERE ack ->> 'format' = 3"), 5);

    let shown = dotfill(&["fleet", "status", "tags", "--db", a.db()]).stdout;
    assert!(shown.contains(" --crsqlite ") && !shown.contains("flags:"), "{shown}");

    let earlier = r#"INSERT INTO dotfill_replicas (migration, node, node_site)
                     VALUES ('tags', 'f', 'ff {"format":2}')"#;
    a.run(earlier, []);
    let refused = scene.command(0, &["start", "tags", "--nodes", "f"]);
    refused.expect(2).expect_words(&["node f", "upgrade dotfill there"]);
}

#[test]
fn a_large_fleet_is_summarised_with_the_nodes_that_it_waits_for() {
    let scene = Fleet::new();
    let a = &scene.nodes[0];
    drop(scene.start(COLUMN));
    let names: Vec<_> = (3..=100).map(|i| format!("edge-{i}")).collect();
    let copy = "INSERT INTO dotfill_replicas (migration, node, node_site) \
                SELECT migration, ?1, node_site FROM dotfill_replicas WHERE node = 'b'";
    for name in names.iter().filter(|name| *name != "edge-77") {
        a.run(copy, [name]);
    }
    scene.order(0, &["start", "owner", "--nodes", &names.join(",")]);

    for command in [&["fleet", "status"][..], &["report"]] {
        let shown = dotfill(&[command, &["owner", "--db", a.db()]].concat()).stdout;
        assert!(shown.contains("99 of 100 nodes: done, following, equal"), "{shown}");
        assert!(shown.contains("edge-77") && !shown.contains("edge-78"), "{shown}");
    }
    assert_eq!(scene.status(0, "owner").json["nodes"].as_array().unwrap().len(), 100);
}

#[test]
#[ignore = "slow"]
fn a_plan_counts_the_reports_within_a_factor_of_two() {
    let scene = Fleet::new();
    let a = &scene.nodes[0];
    let file = scene.folder.migration_file(COLUMN);
    let plan = |replicas| {
        let words = ["plan", &file, "--db", a.db(), "--replicas", replicas, "--json"];
        dotfill(&words).expect(0).json["fleet_reports"].clone()
    };
    assert!(plan("1").is_null() && plan("1000")["is_extrapolated"] == true);
    let planned = plan("2")["change_records_per_node"].as_i64().unwrap();

    let _services = scene.start(COLUMN);
    scene.command(0, &["close", "owner"]).expect(0);
    let sent = a.count(RECORDS);
    assert!((planned / 2..=planned * 2).contains(&sent), "{planned} planned, {sent} sent");
}
