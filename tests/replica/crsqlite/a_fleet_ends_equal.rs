//! A fleet is done only when its nodes are equal: while rows are in flight, nodes are away, and applications write.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::common::{ChangeRecord, Records, Replica, apply, dotfill, eventually, merge};
use crate::crsqlite::fleet::{COLUMN, Fleet, SCHEMA, SET, Service};

const OWNERS: &str =
    "SELECT group_concat(quote(owner)) FROM (SELECT owner FROM machines ORDER BY id)";
const FIVE: [&str; 5] = [
    "--writers-on-new-form",
    "--old-clients-blocked",
    "--repair-tools-moved",
    "--snapshots-moved",
    "--dashboards-moved",
];

/// Sends only the records that `from` has written itself.
fn send_own(from: &Replica, to: &Replica) {
    send_where(from, to, |record| record.site_id == from.site_id());
}

fn send_where(from: &Replica, to: &Replica, is_sent: impl Fn(&ChangeRecord) -> bool) {
    for record in Records::of(from).changes.iter().filter(|record| is_sent(record)) {
        to.execute_batch("BEGIN IMMEDIATE").unwrap();
        apply(to, record);
        to.execute_batch("COMMIT").unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn closing_waits_for_rows_in_flight_and_reports_late_ones() {
    let scene = Fleet::new();
    let [a, b] = &scene.nodes;
    let _services = scene.start(COLUMN);
    // A client's row has reached one node, and the order overtakes it on the way to the other.
    let client = Replica::with_tables(SCHEMA, &["machines", "projects"]);
    client.run("INSERT INTO machines VALUES (3, 'mail')", []);
    merge(&client, a);
    let library = crate::common::extension().display().to_string();
    dotfill(&["fleet", "close", "owner", "--db", a.db(), "--crsqlite", &library, "--no-wait"])
        .expect(0);
    let waits = (0..400).find_map(|_| {
        send_own(a, b);
        send_own(b, a);
        std::thread::sleep(Duration::from_millis(150));
        let node = scene.status(1, "owner").json["nodes"][1].clone();
        (node["phase"] == "closed" || node["says"].as_str()?.contains("writes that a has"))
            .then_some(node)
    });
    assert_eq!(waits.unwrap()["phase"], "following");
    scene.command(0, &["remove", "owner"]).expect(2).expect_words(&["has closed it"]);
    scene.command(0, &["close", "owner"]).expect(0);
    assert_eq!(scene.on_both(OWNERS), ["'o-web','o-db','o-mail'"; 2]);

    // A new client's row is fine. An old client's insert and update are late.
    a.run("INSERT INTO machines VALUES (4, 'dns', 'ada')", []);
    a.execute_batch("INSERT INTO machines (id, app) VALUES (5, 'ntp'); UPDATE machines SET app = 'www' WHERE id = 1").unwrap();
    let reason = || scene.status(1, "owner").json["reason"].to_string();
    scene.until("late rows", || {
        reason().contains("a: 2 rows were written after the migration was closed")
    });
    scene.status(1, "owner").expect(1);
    scene.paste_hint("owner").expect(0);
    assert_eq!(scene.on_both(OWNERS), ["'o-www','o-db','o-mail','ada','o-ntp'"; 2]);
}

#[test]
#[ignore = "slow"]
fn an_update_that_overtakes_its_insert_is_no_late_row() {
    let scene = Fleet::new();
    let [a, b] = &scene.nodes;
    let _services = scene.start(COLUMN);
    scene.command(0, &["close", "owner"]).expect(0);
    let schema = SCHEMA.replace("app TEXT", "app TEXT, owner TEXT");
    let client = Replica::with_tables(&schema, &["machines", "projects"]);
    client.run("INSERT INTO machines VALUES (3, 'dns', 'o-dns')", []);
    merge(&client, a);
    a.run("UPDATE machines SET app = 'ntp' WHERE id = 3", []);
    let began = Instant::now();
    send_own(a, b);
    assert_eq!(b.value::<String>(OWNERS, []), "'o-web','o-db',NULL", "premise");
    while began.elapsed() < Duration::from_secs(3) {
        let status = scene.status(1, "owner");
        // A node waits 5 s before it reports a row.
        if began.elapsed() < Duration::from_secs(5) {
            status.expect(0);
        }
    }
    merge(&client, b);
    scene.until_done("owner");
    assert_eq!(scene.on_both(OWNERS), ["'o-web','o-db','o-dns'"; 2]);
}

#[test]
#[ignore = "slow"]
fn a_node_that_missed_a_removal_does_not_count_and_runs_the_corrected_file() {
    let scene = Fleet::new();
    let [_a, b] = scene.start(&COLUMN.replace("'o-'", "'wrong-'"));
    drop(b);
    scene.order(0, &["remove", "owner"]);
    scene.until("the removal", || scene.status(0, "owner").json["nodes"][0]["phase"] == "removed");
    let file = scene.folder.migration_file(COLUMN);
    let start = ["start", &file, "--nodes", "a,b"];
    scene
        .command(0, &start)
        .expect(2)
        .expect_words(&["node b has not removed", "fleet drop owner b"]);
    scene.order(0, &["drop", "owner", "b"]);
    scene.order(0, &start);
    scene.until("the new file", || scene.status(0, "owner").json["nodes"][0]["done"] == true);
    let waiting = scene.status(0, "owner").expect(5);
    assert_eq!(waiting.json["reason"], "1 of 2 nodes are not done; b: has not answered this order");
    let _returned = Service::of("b", &scene.nodes[1]);
    scene.until_done("owner");
    assert_eq!(scene.on_both(OWNERS), ["'o-web','o-db'"; 2]);
}

#[test]
#[ignore = "slow"]
fn a_set_is_not_closed_midway_and_starts_clean_after_its_removal() {
    let scene = Fleet::new();
    let _services = scene.start(SET);
    let mode = ["mode", "tags", "read-new-write-new"];
    scene
        .command(0, &mode)
        .expect(2)
        .expect_words(&["read-new-write-new --oldest-client 2.0 --db"]);
    scene.command(0, &[&mode[..], &["--oldest-client", "1.9"]].concat()).expect(2);
    scene.command(0, &["mode", "tags", "read-new-write-both"]).expect(0);
    scene
        .command(0, &["close", "tags"])
        .expect(2)
        .expect_words(&["midway", "fleet mode tags read-new-write-old"]);
    scene.paste_hint("tags").expect(0);
    assert!(scene.nodes[0].try_run("UPDATE projects SET tags = '[]'", []).is_err());
    // An element of the new form alone would be lost.
    scene.nodes[0].run("INSERT INTO adds VALUES ('P1', 'c', x'0c')", []);
    scene.command(0, &["remove", "tags"]).expect(2).expect_words(&["would lose data", "'c'"]);
    scene.nodes[0].run("INSERT INTO removes VALUES (x'0c')", []);
    scene.replicate();
    scene.command(0, &["remove", "tags"]).expect(0);
    scene.command(1, &["start", "tags", "--nodes", "a,b"]).expect(0);
    let status = scene.status(0, "tags").json;
    assert_eq!(
        (&status["wanted"]["mode"], &status["wanted"]["oldest_client"]),
        (&Value::Null, &Value::Null)
    );
    assert_eq!(
        scene.on_both("SELECT group_concat(DISTINCT mode) FROM dotfill_replicas"),
        ["read-old-write-old"; 2]
    );
    scene.nodes[0].run("UPDATE projects SET tags = '[\"a\"]'", []);
}

#[test]
#[ignore = "slow"]
fn an_epoch_closes_again_after_one_node_alone_went_back() {
    let scene = Fleet::new();
    let [_a, b] = scene.start(SET);
    let closed = ["mode", "tags", "read-new-write-new", "--oldest-client", "2.0"];
    scene.command(0, &closed).expect(0);
    drop(b);
    scene.order(0, &["mode", "tags", "read-new-write-both"]);
    scene.until("a goes back", || scene.status(0, "tags").json["nodes"][0]["done"] == true);
    scene.order(0, &closed);
    let _returned = Service::of("b", &scene.nodes[1]);
    scene.until_done("tags");
    assert_eq!(scene.on_both("SELECT round || ' ' || closing FROM _dotfill_modes"), ["1 0"; 2]);
}

#[test]
fn a_node_with_dirty_objects_is_verified_between_two_jobs_of_its_service() {
    let scene = Fleet::new();
    let a = &scene.nodes[0];
    drop(scene.start(SET));
    a.run("INSERT INTO projects VALUES ('P2', '[\"c\"]')", []);
    let place = format!("crsqlite:{}", crate::common::extension().display());
    dotfill(&["ack", "tags", "--db", a.db(), "--fleet", &place, "--replica", "a"]).expect(0);
    let said = "SELECT (ack ->> 'verified') || ' ' || (ack ->> 'objects') FROM dotfill_replicas WHERE node = 'a'";
    assert_eq!(a.value::<String>(said, []), "1 2");
}

#[test]
#[ignore = "slow"]
fn a_gate_that_was_overtaken_by_writes_of_the_new_form_is_tried_again() {
    let scene = Fleet::new();
    let [a, b] = &scene.nodes;
    let services = scene.start(SET);
    let mode = |mode| ["mode", "tags", mode, "--oldest-client", "2.0"];
    scene.command(0, &mode("read-new-write-both")).expect(0);
    // No service runs while the order is replicated, so the step of a cannot reach b with it.
    drop(services);
    scene.order(0, &mode("read-new-write-new"));
    let _early = Service::of("a", a);
    let has_stepped = "SELECT count(*) FROM dotfill_replicas WHERE mode = 'read-new-write-new'";
    eventually("the step of a", || a.value::<u32>(has_stepped, []) == 1);
    a.run("INSERT INTO adds VALUES ('P1', 'c', x'0c')", []);
    send_where(a, b, |record| record.table == "adds");
    let _returned = Service::of("b", b);
    let has_failed =
        "SELECT count(*) FROM _dotfill_events WHERE detail LIKE '%refused; views-agree%'";
    eventually("the gate of b", || b.value::<u32>(has_failed, []) > 0);
    send_own(a, b);
    scene.command(0, &mode("read-new-write-new")).expect(0);
    assert_eq!(scene.on_both("SELECT count(*) || '' FROM shown"), ["3"; 2]);
}

/// Inserts objects, adds elements and deletes objects, in the form that is allowed. Returns the elements that stay.
fn write_steadily(node: &Replica, name: &str, stop: &AtomicBool) -> u64 {
    let mut round = 0;
    while !stop.load(Ordering::Relaxed) {
        for id in [format!("{name}{round}"), format!("{name}{round}-gone")] {
            if node.try_run("INSERT INTO projects VALUES (?1, '[\"x\"]')", [&id]).is_err() {
                node.run("INSERT INTO projects VALUES (?1, '[]')", [&id]);
                node.run("INSERT INTO adds VALUES (?1, 'x', randomblob(16))", [&id]);
            }
            std::thread::sleep(Duration::from_millis(40));
        }
        node.run("DELETE FROM projects WHERE id = ?1", [format!("{name}{}-gone", round - 3)]);
        round += 1;
    }
    node.value("SELECT count(*) FROM projects WHERE id LIKE ?1 || '%'", [name])
}

#[test]
#[ignore = "slow"]
fn the_gates_of_a_set_open_under_steady_writes() {
    let scene = Fleet::new();
    let _services = scene.start(SET);
    let stop = AtomicBool::new(false);
    let written: u64 = std::thread::scope(|scope| {
        let writers = [("a", 0), ("b", 1)].map(|(name, node)| {
            let (path, stop) = (scene.nodes[node].path().to_owned(), &stop);
            scope.spawn(move || write_steadily(&Replica::at(&path), name, stop))
        });
        let steered = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            scene
                .command(
                    0,
                    &[&["mode", "tags", "compact-old", "--oldest-client", "2.0"], &FIVE[..]]
                        .concat(),
                )
                .expect(0);
            scene.command(1, &["close", "tags"]).expect(0);
        }));
        stop.store(true, Ordering::Relaxed);
        steered.unwrap();
        writers.into_iter().map(|writer| writer.join().unwrap()).sum()
    });
    scene.replicate();
    let shown = "SELECT count(*) || '' FROM shown JOIN projects USING (id) WHERE element = 'x'";
    assert_eq!(scene.on_both(shown), [written.to_string(), written.to_string()]);
}

#[test]
#[ignore = "slow"]
fn only_real_divergence_is_called_that() {
    let scene = Fleet::new();
    let [a, b] = &scene.nodes;
    let _services = scene.start(COLUMN);
    let rows = || {
        let nodes = scene.status(0, "owner").json["nodes"].clone();
        [0, 1].map(|node| nodes[node]["rows"].as_str().unwrap_or_default().to_owned())
    };
    assert_eq!(rows(), ["equal"; 2]);
    a.run("INSERT INTO machines (id, app) VALUES (3, 'mail')", []);
    eventually("a row in flight", || {
        std::thread::sleep(Duration::from_millis(150));
        rows() != ["equal"; 2]
    });
    assert_eq!(rows()[0], "in flight");
    scene.until("equal nodes", || rows() == ["equal"; 2]);
    // A write that replication never hears of.
    b.execute_batch("SELECT crsql_internal_sync_bit(1); UPDATE machines SET app = 'x' WHERE id = 1; SELECT crsql_internal_sync_bit(0)").unwrap();
    scene.until("divergence", || rows() == ["differs"; 2]);
    scene.status(0, "owner").expect(3);
}

#[test]
#[ignore = "slow"]
fn a_failure_on_one_node_ends_the_command_with_its_reason() {
    let scene = Fleet::new();
    scene.nodes[1].execute_batch("CREATE TABLE lookup (id INTEGER PRIMARY KEY, app TEXT)").unwrap();
    let _services = [Service::of("a", &scene.nodes[0]), Service::of("b", &scene.nodes[1])];
    let file = scene.folder.migration_file(&COLUMN.replace("machines", "lookup"));
    scene.command(1, &["start", &file, "--nodes", "a,b"]).expect(1);
    let status = scene.status(1, "owner").expect(1);
    let reason = status.json["reason"].as_str().unwrap();
    assert!(reason.starts_with("a: ") && reason.contains("lookup"), "{reason}");
    scene.nodes[0].execute_batch("CREATE TABLE lookup (id INTEGER PRIMARY KEY, app TEXT)").unwrap();
    scene.paste_hint("owner").expect(0);
}

#[test]
fn a_sql_file_is_refused_with_the_advice_to_run_it_on_one_node() {
    let scene = Fleet::new();
    let file = scene.folder.path("upper.sql");
    std::fs::write(&file, "UPDATE machines SET app = upper(app);").unwrap();
    let refused = scene.command(0, &["start", file.to_str().unwrap(), "--nodes", "a,b"]);
    refused.expect(2).expect_words(&["run it on one node", "upper.sql --db"]);
}

#[test]
#[ignore = "slow"]
fn the_first_format_is_read_and_a_later_one_is_refused() {
    let scene = Fleet::new();
    let a = &scene.nodes[0];
    let _service = Service::of("a", a);
    drop(Service::of("b", &scene.nodes[1]));
    let first = json!({
        "file": COLUMN, "nodes": ["a", "b"], "dropped": [], "end": null, "mode": null, "percent": null,
        "export": null, "limits": {}, "oldest_client": null, "readiness": {
            "writers_on_new_form": false, "old_clients_blocked": false, "repair_tools_moved": false,
            "snapshots_moved": false, "dashboards_moved": false
        }, "by": "ada@edge-1 at 2026-12-24T18:20:11Z"
    });
    a.run("INSERT INTO dotfill_migrations VALUES ('owner', ?1)", [first.to_string()]);
    let report = "INSERT INTO dotfill_replicas (migration, node, node_site, phase, percent, updated_at) \
                  VALUES ('owner', 'b', 'bb', 'following', 100, 1)";
    scene.nodes[1].run(report, []);
    scene.until_done("owner");
    let refused = scene.command(0, &["close", "owner"]);
    refused.expect(2).expect_words(&["node b", "upgrade dotfill there"]);

    // The upgraded node replaces its stored report.
    let upgraded = Service::of("b", &scene.nodes[1]);
    let is_stored = "SELECT count(*) FROM dotfill_replicas WHERE node_site = 'bb'";
    scene.until("its new report", || a.count(is_stored) == 0);
    scene.order(0, &["close", "owner"]);
    scene.until_done("owner");
    drop(upgraded);

    let is_refused = |words: &[&str]| {
        dotfill(&["fleet", "status", "owner", "--db", a.db()]).expect(2).expect_words(words);
    };
    a.run(
        "UPDATE dotfill_replicas SET node_site = 'bb {\"format\":3,\"done\":[]}' WHERE node = 'b'",
        [],
    );
    is_refused(&["report of node b", "a later release", "format 3"]);
    a.run("UPDATE dotfill_migrations SET wanted = json_set(wanted, '$.waves', 2)", []);
    is_refused(&["its order", "a later release", "waves"]);
    a.run("UPDATE dotfill_migrations SET wanted = replace(wanted, '[format 2', '[format 3')", []);
    is_refused(&["its order", "a later release", "format 3"]);
}
