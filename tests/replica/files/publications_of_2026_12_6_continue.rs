//! Release 2026-12.6 published at version 1, which loses to a default that sorts above the value.
//! `tools/fixtures.py` has recorded these databases with that release.

use rusqlite::Connection;
use tempfile::TempDir;

use crate::common::{Output, Replica, dotfill, extension, merge};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/releases/fixtures");

fn stored(name: &str) -> (TempDir, Replica) {
    stored_by("2026-12.6", name)
}

fn stored_by(release: &str, name: &str) -> (TempDir, Replica) {
    let dump = std::fs::read_to_string(format!("{FIXTURES}/{release}/publish-{name}.sql")).unwrap();
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("app.db");
    Connection::open(&path).unwrap().execute_batch(&dump).unwrap();
    (folder, Replica::at(&path))
}

fn command(replica: &Replica, words: &[&str]) -> Output {
    let library = extension().to_str().unwrap();
    dotfill(&[words, &["--db", replica.db(), "--json", "--crsqlite", library]].concat())
}

/// Returns what a replica ends with whose every row has a record of the default.
fn restored_from(publisher: &Replica) -> String {
    let sql: String = publisher.value("SELECT sql FROM sqlite_schema WHERE name = 'people'", []);
    let restored = Replica::with_tables(&sql, &["people"]);
    restored.run("INSERT INTO people (id) VALUES (1), (2), (3), (4), (5), (6), (7)", []);
    merge(publisher, &restored);
    restored.value("SELECT group_concat(zone, ' ') FROM people", [])
}

#[test]
fn with_new_triggers_and_records_that_beat_the_default() {
    for (name, doctor_code) in [("open", 0), ("closed", 0), ("half", 1), ("done", 1)] {
        let (_folder, replica) = stored(name);
        let doctor = || dotfill(&["doctor", "--db", replica.db(), "--json"]);
        let former = "SELECT count(*) FROM sqlite_schema WHERE sql LIKE '%rule format 2%'";
        assert!(replica.count(former) >= 3, "premise");
        command(&replica, &["close", "zone"]).expect_complete();
        assert_eq!(replica.count(former), 0);
        let findings = doctor().expect(doctor_code).stdout;
        assert_eq!(findings.contains("dotfill publish zone"), doctor_code == 1, "{findings}");

        replica.run("UPDATE people SET zone = 'ann' WHERE id = 1", []);
        assert_eq!(replica.clock("people", 1, "zone").unwrap().col_version, 3);
        let report = command(&replica, &["publish", "zone"]).expect_complete();
        assert_eq!(report.counter("change_records_written"), 6, "{name}");
        assert_eq!(restored_from(&replica), "ann eu-Bob eu-Cy eu-Di eu-Ed eu-Flo eu-Gus");
        doctor().expect(0);
    }
}

#[test]
fn and_those_of_the_next_release_keep_their_triggers_and_records() {
    for (name, left) in [("open", 6), ("closed", 6), ("half", 3), ("done", 0)] {
        let (_folder, replica) = stored_by("2026-12.7", name);
        // The triggers that follow a changed key have a later format.
        let kept =
            "SELECT sql FROM sqlite_schema WHERE name NOT GLOB '*_reset_move*' ORDER BY name";
        let schema = replica.rows(kept, []);
        command(&replica, &[if name == "open" { "run" } else { "close" }, "zone"])
            .expect_complete();
        assert_eq!(replica.rows(kept, []), schema, "{name}");

        command(&replica, &["close", "zone"]).expect_complete();
        replica.run("UPDATE people SET zone = 'ann' WHERE id = 1", []);
        assert_eq!(replica.clock("people", 1, "zone").unwrap().col_version, 3);
        let report = command(&replica, &["publish", "zone"]).expect_complete();
        assert_eq!(report.counter("change_records_written"), left, "{name}");
        assert_eq!(restored_from(&replica), "ann eu-Bob eu-Cy eu-Di eu-Ed eu-Flo eu-Gus");
    }
}

#[test]
fn also_after_forget() {
    let (_folder, replica) = stored("done");
    assert!(!restored_from(&replica).contains("eu-"), "premise");
    command(&replica, &["forget", "zone"]).expect(0);
    let file = format!("{FIXTURES}/files/zone.sql");
    command(&replica, &["run", &file, "--derive", "--close"]).expect_complete();
    dotfill(&["doctor", "--db", replica.db(), "--json"]).expect_words(&["--again"]);
    command(&replica, &["publish", "zone", "--again"]).expect_complete();
    assert_eq!(restored_from(&replica), "eu-Ada eu-Bob eu-Cy eu-Di eu-Ed eu-Flo eu-Gus");
}
