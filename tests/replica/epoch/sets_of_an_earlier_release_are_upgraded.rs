//! Sets that earlier releases stored on cr-sqlite, in which post 1 was deleted and created again.

use std::fs;

use crate::common::{Replica, dotfill, merge};
use crate::epoch::set_migration::{SetMigration, feed, site};

const SHOWN: &str = "SELECT group_concat(id || element, ' ' ORDER BY id, element) FROM labels_now";
const ADDS: &str = "SELECT * FROM label_adds ORDER BY id, element, dot";

fn read_fixture(name: &str) -> String {
    fs::read_to_string(format!("{}/tests/releases/fixtures/{name}", env!("CARGO_MANIFEST_DIR")))
        .unwrap()
}

fn restore(stage: &str) -> (Replica, SetMigration, tempfile::TempDir) {
    restore_from("2026-12.6", stage)
}

fn restore_from(release: &str, stage: &str) -> (Replica, SetMigration, tempfile::TempDir) {
    restore_dump(&format!("{release}/set-recreated-{stage}.sql"))
}

fn restore_dump(fixture: &str) -> (Replica, SetMigration, tempfile::TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("app.db");
    let dump = read_fixture(fixture);
    rusqlite::Connection::open(&path).unwrap().execute_batch(&dump).unwrap();
    let replica = Replica::at(&path);
    let scene = SetMigration::new(&read_fixture("labels.toml"), &[&replica]);
    (replica, scene, folder)
}

/// Returns a new replica that has the records and the deltas of `from`.
fn join(scene: &SetMigration, from: &Replica, name: &str) -> Replica {
    let posts = "CREATE TABLE posts (id INTEGER NOT NULL PRIMARY KEY, labels TEXT)";
    let (joiner, deltas) = (Replica::with_tables(posts, &["posts"]), scene.export(from, name));
    feed(&joiner, &deltas);
    merge(from, &joiner);
    feed(&joiner, &deltas);
    joiner
}

#[test]
fn dots_and_elements_stay_in_each_mode() {
    for (stage, want) in [
        ("read-old-write-old", "1a 1b 2c"),
        ("read-new-write-old", "1a 1b 2c"),
        ("read-new-write-both", "1a 1b 1z 2c"),
        ("read-new-write-new", "1b 1z 2c"),
        ("compact-old", "1b 1z 2c"),
        ("closed", "1b 1z 2c"),
    ] {
        let (replica, scene, _folder) = restore(stage);
        let adds = replica.rows(ADDS, []);
        let check = |when: &str| {
            dotfill(&["doctor", "--db", replica.db()]).expect(0);
            scene.command("verify", &replica, &[]).expect(0);
            for one in [&replica, &join(&scene, &replica, when)] {
                assert_eq!(one.value::<String>(SHOWN, []), want, "{stage}, {when}");
                assert_eq!(one.rows(ADDS, []), adds, "{stage}, {when}");
            }
        };
        check("before");
        let command = if stage == "closed" { "close" } else { "run" };
        let upgrade = scene.command(command, &replica, &[]).expect(0);
        assert!(!upgrade.stderr.contains("triggers of"), "{}", upgrade.stderr);
        check("after");

        replica.run("DELETE FROM posts WHERE id = 1", []);
        replica.run("INSERT INTO posts (id) VALUES (1)", []);
        assert_eq!(replica.value::<String>(SHOWN, []), "2c", "{stage}");
    }
}

#[test]
fn an_old_client_still_removes_an_upgraded_element() {
    let (replica, scene, _folder) = restore("read-new-write-old");
    scene.run(&replica);
    replica.run(r#"UPDATE posts SET labels = '["b","d"]' WHERE id = 1"#, []);
    scene.run(&replica);
    assert_eq!(replica.value::<String>(SHOWN, []), "1b 1d 2c");
}

#[test]
fn an_element_that_a_list_brought_back_stays() {
    let (replica, scene, _folder) = restore("read-new-write-both");
    replica.run("INSERT INTO label_adds VALUES (2, 'c', x'02')", []);
    replica.run("INSERT INTO label_removes VALUES (x'02')", []);
    scene.run(&replica);
    for one in [&replica, &join(&scene, &replica, "deltas")] {
        assert_eq!(one.value::<String>(SHOWN, []), "1a 1b 1z 2c");
    }
}

#[test]
fn a_gate_names_the_replica_that_is_not_upgraded() {
    let (replica, scene, _folder) = restore("read-old-write-old");
    scene.ack(&replica);
    let (fleet, own) = (&scene.fleet, site(&replica));
    let ack = fs::read_to_string(format!("{fleet}/labels/{own}.json")).unwrap();
    let ack = ack.replace(&own, "other").replace(env!("CARGO_PKG_VERSION"), "0.1.6");
    fs::write(format!("{fleet}/labels/other.json"), ack).unwrap();
    fs::write(
        format!("{fleet}/fleet.toml"),
        format!("replica = [{{id = '{own}'}}, {{id = 'other'}}]"),
    )
    .unwrap();

    let refused = scene.advance(&replica, "read-new-write-old", &[]).expect(6);
    refused.expect_words(&["replica other runs dotfill 0.1.6", "2026-12.7"]);
}

#[test]
fn no_upgraded_trigger_ignores_a_write_of_the_extension() {
    let ignoring = "SELECT count(*) FROM sqlite_schema WHERE instr(sql, 'RAISE(IGNORE)')";
    for (stage, command) in [
        ("read-new-write-both", "run"),
        ("closed", "close"),
        ("closed", "forget"),
        ("forgotten", "doctor"),
    ] {
        let (replica, scene, _folder) = restore_from("2026-12.7", stage);
        let shown: String = replica.value(SHOWN, []);
        assert_eq!(replica.value::<i64>(ignoring, []), 2);
        if command == "doctor" {
            let report = dotfill(&["doctor", "--db", replica.db(), "--json"]).expect(0).json;
            let mut findings = report["findings"].as_array().unwrap().iter();
            let finding = findings.find(|one| one["what"] == "triggers of sets").unwrap();
            let upgrade = ["-c", finding["next"].as_str().unwrap()];
            assert!(std::process::Command::new("sh").args(upgrade).status().unwrap().success());
        } else {
            scene.command(command, &replica, &[]).expect(0);
        }
        assert_eq!(replica.value::<i64>(ignoring, []), 0, "{command}");

        let mut clocks = Vec::new();
        for is_recursive in [false, true] {
            let client = replica.connect();
            client.pragma_update(None, "recursive_triggers", is_recursive).unwrap();
            // A changed key has a causal length of 1, and an inserted one has none.
            let writes = "BEGIN; INSERT INTO posts (id) VALUES (8);
                UPDATE posts SET id = 9 WHERE id = 8; INSERT INTO label_adds VALUES (9, 'n', x'09');
                REPLACE INTO posts SELECT * FROM posts";
            client.execute_batch(writes).unwrap();
            assert_eq!(client.value::<String>(SHOWN, []), format!("{shown} 9n"), "{command}");
            clocks.push(client.rows(
                "SELECT key, col_name, col_version FROM posts__crsql_clock ORDER BY 1, 2",
                [],
            ));
            client.execute_batch("ROLLBACK").unwrap();
        }
        assert_eq!(clocks[0], clocks[1], "{command}");
    }
}

#[test]
fn any_job_upgrades_the_triggers_of_format_3() {
    let (replica, scene, _folder) = restore_dump("set-format-3.sql");
    let former = "SELECT count(*) FROM sqlite_schema WHERE instr(sql, 'sets 3')";
    assert_eq!(replica.count(former), 3);
    let file = scene.folder.path("other.sql");
    fs::write(&file, "CREATE TABLE other (id INTEGER PRIMARY KEY);").unwrap();
    dotfill(&["run", file.to_str().unwrap(), "--db", replica.db()]).expect(0);
    assert_eq!(replica.count(former), 0);

    let client = replica.connect();
    client.execute_batch("BEGIN; REPLACE INTO posts SELECT * FROM posts").unwrap();
    assert_eq!(client.value::<String>(SHOWN, []), "1b 1z 2c");
    let merge_delete = "INSERT INTO crsql_changes VALUES
        ('posts', crsql_pack_columns(1), '-1', NULL, 4, 1, randomblob(16), 4, 0, '1'); COMMIT";
    client.execute_batch(merge_delete).unwrap();
    assert_eq!(client.value::<String>(SHOWN, []), "2c");
}
