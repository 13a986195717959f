//! A rolling add and an owned index need every node of a Corrosion cluster.

use crate::common::dotfill;
use crate::crsqlite::a_retirement_needs_every_node::add_member;
use crate::crsqlite::a_rolling_add_sends_nothing_early::{doctor, of_corrosion, reload, start};
use crate::crsqlite::fleet::{COLUMN, Fleet, Service};

const INDEX: &str = "SELECT count(*) || '' FROM sqlite_schema WHERE name LIKE '%machines_by_app'";

fn index_file(scene: &Fleet, id: &str) -> String {
    let file = scene.folder.path(&format!("{id}.sql"));
    let text = "-- dotfill: own-indexes\nCREATE INDEX machines_by_app ON machines (app);";
    std::fs::write(&file, text).unwrap();
    file.display().to_string()
}

#[test]
fn a_node_that_joins_a_rolling_add_mutes_and_is_waited_for() {
    let (scene, [_a, service_b]) = of_corrosion();
    let [a, b] = &scene.nodes;
    drop(service_b);
    let file = scene.folder.migration_file(COLUMN);
    for command in ["plan", "schema"] {
        dotfill(&[command, &file, "--db", a.db()]).expect(0).expect_words(&["--rolling"]);
    }
    scene.command(0, &["start", &file, "--nodes", "a", "--rolling"]).expect(0);
    assert_eq!(dotfill(&["schema", &file, "--db", a.db()]).stderr, "");
    assert!(dotfill(&["status", "--db", a.db()]).stdout.contains("column machines.owner is muted"));
    let table = dotfill(&["fleet", "status", "owner", "--db", a.db()]).stdout;
    assert!(table.contains("a     muted"), "{table}");

    reload(b, "owner TEXT");
    doctor(b).expect(1).expect_words(&["not muted", "fleet start owner"]);
    scene.status(1, "owner").expect(1).expect_words(&["lacks this node"]);
    let _b = Service::of("b", b);
    scene.until("b reports", || scene.status(0, "owner").json["outside"][0]["node"] == "b");
    // The sync panics at a record of a column that the receiver lacks.
    b.run("INSERT INTO machines (id, app) VALUES (3, 'joined')", []);
    scene.replicate();

    reload(a, "owner TEXT");
    scene.until("a waits", || scene.status(0, "owner").stdout.contains("for b to add"));
    scene.paste_hint("owner").expect(0);
    let owners = scene.on_both("SELECT group_concat(owner) FROM machines");
    assert_eq!(owners, ["o-web,o-db,o-joined"; 2]);
}

#[test]
fn refusals_lead_to_the_flag_before_the_reload() {
    let (scene, _services) = of_corrosion();
    let db = scene.nodes[0].db();
    let file = scene.folder.path("change.sql");
    let refusal = |sql: &str, flags: &[&str]| {
        std::fs::write(&file, format!("ALTER TABLE machines {sql};")).unwrap();
        dotfill(&[&["plan", file.to_str().unwrap(), "--db", db], flags].concat()).expect(2)
    };
    let said = refusal("ADD COLUMN owner TEXT", &[]).stderr;
    assert!(said.find("--rolling").unwrap() < said.find("schema files").unwrap(), "{said}");
    refusal("RENAME COLUMN app TO name", &[]).expect_words(&["--rolling", "--retire"]);
    for flags in [&[][..], &["--derive"]] {
        refusal("DROP COLUMN app", flags).expect_words(&["--retire"]);
    }

    let file = scene.folder.migration_file(COLUMN);
    scene.command(0, &["start", &file, "--nodes", "a,b"]).expect(1);
    let said = scene.paste_hint("owner").expect(0).stdout;
    assert!(said.contains("muted") && said.contains("add machines.owner"), "{said}");
}

#[test]
fn a_muted_generated_column_refuses_no_insert() {
    let (scene, services) = of_corrosion();
    start(&scene, &format!("{COLUMN}writable = false\n")).expect(0);
    drop(services);
    let a = &scene.nodes[0];
    reload(a, "owner TEXT GENERATED ALWAYS AS ('o-' || app) VIRTUAL");
    a.run("INSERT INTO machines (id, app) VALUES (3, 'before the service')", []);
    let _a = Service::of("a", a);
    scene.until("a derives", || scene.status(0, "owner").stdout.contains("for b to add"));
    a.run("INSERT INTO machines (id, app) VALUES (4, 'after it')", []);
    scene.replicate();
    assert_eq!(scene.on_both("SELECT count(*) || '' FROM machines"), ["4"; 2]);
}

#[test]
fn a_node_without_an_owned_index_fails_status_and_doctor() {
    let (scene, [_a, service_b]) = of_corrosion();
    let [a, b] = &scene.nodes;
    drop(service_b);
    add_member(a, b);
    // A canary succeeds.
    scene.command(0, &["start", &index_file(&scene, "by-app"), "--nodes", "a"]).expect(0);
    scene.status(0, "by-app").expect(1).expect_words(&["10.0.0.2:4001"]);
    doctor(b).expect(1).expect_words(&["machines_by_app", "fleet start by-app"]);

    let _b = Service::of("b", b);
    scene.until("b reports", || scene.status(0, "by-app").stdout.contains("it lacks index"));
    scene.paste_hint("by-app").expect(0);
    assert_eq!(scene.on_both(INDEX), ["2"; 2]);
    scene.status(0, "by-app").expect(0);
}

#[test]
fn a_restored_node_without_its_service_fails_status_but_its_former_site_does_not() {
    let (scene, _services) = of_corrosion();
    let [a, b] = &scene.nodes;
    scene.command(0, &["start", &index_file(&scene, "by-app"), "--nodes", "a,b"]).expect(0);
    let join = |site: &[u8], seconds: i64| {
        let sql = "INSERT INTO __corro_members (actor_id, address, foca_state) \
                   VALUES (?1, '10.0.0.2:4001', json_object('state', 'Alive', \
                   'id', json_object('ts', (unixepoch() + ?2) << 32)))";
        a.run(sql, (site, seconds));
    };
    join(&[1; 16], -600);
    scene.status(0, "by-app").expect(0);
    join(&b.site_id(), -300);
    scene.status(0, "by-app").expect(0);
    join(&[2; 16], 300);
    scene.status(0, "by-app").expect(1).expect_words(&["lacks 10.0.0.2:4001"]);
}

#[test]
#[ignore = "slow"]
fn an_owned_index_is_dropped_after_close_and_after_forget() {
    let (scene, [_a, service_b]) = of_corrosion();
    scene.command(0, &["start", &index_file(&scene, "by-app"), "--nodes", "a,b"]).expect(0);
    scene.command(0, &["close", "by-app"]).expect(0);
    dotfill(&["forget", "by-app", "--db", scene.nodes[1].db()]).expect(0);
    scene.command(0, &["remove", "by-app"]).expect(0);
    assert_eq!(scene.on_both(INDEX), ["0"; 2]);

    // The removed order leaves the index of a later one alone.
    scene.command(0, &["start", &index_file(&scene, "again"), "--nodes", "a,b"]).expect(0);
    scene.command(0, &["close", "again"]).expect(0);
    dotfill(&["forget", "again", "--db", scene.nodes[1].db()]).expect(0);
    drop(service_b);
    let _b = Service::of("b", &scene.nodes[1]);
    reload(&scene.nodes[0], "owner TEXT");
    reload(&scene.nodes[1], "owner TEXT");
    let file = scene.folder.migration_file(COLUMN);
    scene.command(0, &["start", &file, "--nodes", "a,b"]).expect(0);
    assert_eq!(scene.on_both(INDEX), ["2"; 2]);
}

#[test]
fn the_owned_index_of_a_closed_column_is_dropped_as_the_refusal_says() {
    let (scene, _services) = of_corrosion();
    for node in &scene.nodes {
        reload(node, "owner TEXT");
    }
    let index = "[[change]]\nkind = \"index\"\nname = \"machines_by_app\"\ntable = \"machines\"\n\
                 columns = [\"app\"]\nowned = true\n";
    let file = scene.folder.migration_file(&format!("{COLUMN}{index}"));
    scene.command(0, &["start", &file, "--nodes", "a,b"]).expect(0);
    scene.command(0, &["close", "owner"]).expect(0);
    let sql = "DROP INDEX \"machines_by_app\";";
    scene.command(0, &["remove", "owner"]).expect(2).expect_words(&[sql]);

    let file = scene.folder.path("drop-index.sql");
    std::fs::write(&file, sql).unwrap();
    for node in &scene.nodes {
        dotfill(&["run", file.to_str().unwrap(), "--db", node.db()]).expect(0);
        dotfill(&["forget", "owner", "--db", node.db(), "--anyway"]).expect(0);
        assert!(!doctor(node).stdout.contains("machines_by_app"), "{}", doctor(node).stdout);
    }
    scene.until_done("owner");
}
