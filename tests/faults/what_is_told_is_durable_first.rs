//! What leaves a database rests on commits that are on the disk, also on those of an application that
//! never syncs: the order of the file operations tells. And a file has its name durably before the
//! command goes on.

use std::path::PathBuf;

use rusqlite::Connection;

use crate::common::{Scene, dotfill};
use crate::shim::operations;
use crate::template::words;

const SET: &str = "id = \"m\"
[[change]]
kind = \"or_set\"
table = \"t\"
source = \"src\"
format = \"lines\"
adds = \"adds\"
removes = \"removes\"
view = \"visible\"
";
const OPERATION: &str = r#"{"op_id": "a", "object": {"table": "t", "key": [9]}, "kind": "src.add",
    "schema_version": 1, "effect": {"element": "x"}, "needs": {"object": true}}"#;

/// A migration of a set, and an application that has the database open.
struct OpenDatabase {
    application: Connection,
    place: PathBuf,
    folder: Scene,
}

impl OpenDatabase {
    fn new(journal: &str) -> Self {
        let folder = Scene::new();
        let place = folder.canonical_path("place");
        folder.write("place/fleet/fleet.toml", "[[replica]]\nid = \"r\"\n");
        folder.write("place/m.toml", SET);
        folder.write("place/ops", OPERATION.replace('\n', "") + "\n");
        let application = folder.connect("place/t.db");
        application
            .execute_batch(
                "CREATE TABLE t (id INTEGER PRIMARY KEY, src TEXT); INSERT INTO t VALUES (1, 'a');",
            )
            .unwrap();
        let scene = Self { application, place, folder };
        let run = words(&scene.place, "run @m.toml --db @t.db");
        dotfill(&run.iter().map(String::as_str).collect::<Vec<_>>()).expect(0);
        let mode = format!("PRAGMA journal_mode = {journal}; PRAGMA synchronous = OFF");
        scene.application.execute_batch(&mode).unwrap();
        scene
    }

    /// The application commits, then the command runs: what it did.
    #[track_caller]
    fn after_a_commit(&self, command: &str) -> Vec<String> {
        self.application
            .execute_batch("CREATE TABLE IF NOT EXISTS o (a); INSERT INTO o VALUES (1)")
            .unwrap();
        let stdout = self.place.join("stdout");
        let strip = |line: String| line.replace(&format!("{}/", self.place.display()), "");
        operations(&words(&self.place, command), &self.place, &stdout)
            .into_iter()
            .map(strip)
            .collect()
    }
}

/// Panics unless what `file` holds was synced after it was written last, before `told`.
#[track_caller]
fn assert_synced(done: &[String], file: &str, told: &str) {
    let told =
        done.iter().position(|one| one == told).unwrap_or_else(|| panic!("{told}: {done:#?}"));
    let last = |name: &str| done[..told].iter().rposition(|one| *one == format!("{name} {file}"));
    assert!(last("fsync").is_some() && last("fsync") > last("pwrite"), "{file}: {done:#?}");
}

#[test]
fn of_every_command_that_tells_something() {
    let scene = OpenDatabase::new("WAL");
    for (command, told) in [
        ("admit --db @t.db --ops @ops", "write stdout"),
        ("quarantine export --db @t.db --all", "write stdout"),
        ("digest @m.toml --db @t.db", "write stdout"),
        ("verify @m.toml --db @t.db", "write stdout"),
        ("wait @m.toml --db @t.db", "write stdout"),
        ("run @m.toml --db @t.db", "write stdout"),
        ("export @m.toml --db @t.db --deltas @new", "rename new/0000000001-rows.dotfill"),
        ("export @m.toml --db @t.db --snapshot @new.jsonl", "rename new.jsonl"),
        ("ack @m.toml --db @t.db --fleet @fleet --replica r", "rename fleet/m/r.json"),
    ] {
        if command.starts_with("quarantine") {
            // What an operation of another kind leaves there.
            let other = OPERATION.replace("src.add", "src.frob").replace("\"a\"", "\"b\"");
            scene.folder.write("place/ops", other.replace('\n', "") + "\n");
            scene.after_a_commit("admit --db @t.db --ops @ops");
        }
        assert_synced(&scene.after_a_commit(command), "t.db-wal", told);
    }
}

#[test]
fn without_a_wal_too() {
    let scene = OpenDatabase::new("DELETE");
    let done = scene.after_a_commit("admit --db @t.db --ops @ops");
    assert_synced(&done, "t.db", "write stdout");
    // The journal is gone durably: it would take the commit back.
    let folder = scene.place.to_str().unwrap();
    assert_synced(&done, folder, "write stdout");
}

#[test]
fn of_what_compaction_removes() {
    let scene = OpenDatabase::new("WAL");
    for mode in ["read-new-write-old", "read-new-write-both", "read-new-write-new"] {
        scene.after_a_commit(&format!("advance @m.toml --db @t.db --alone --to {mode}"));
    }
    scene.after_a_commit(
        "ack @m.toml --db @t.db --fleet @fleet --replica r --writers-on-new-form --old-clients-blocked \
         --repair-tools-moved --snapshots-moved --dashboards-moved --oldest-client 9.0.0",
    );
    let done = scene.after_a_commit(
        "advance @m.toml --db @t.db --fleet @fleet --to compact-old --export @kept.jsonl",
    );
    let written = done.iter().position(|one| one == "write kept.jsonl").expect("rows are kept");
    let removed =
        written + done[written..].iter().position(|one| one == "pwrite t.db-wal").unwrap();
    assert!(done[written..removed].contains(&"fsync kept.jsonl".to_owned()), "{done:#?}");
    let folder = format!("fsync {}", scene.place.display());
    assert!(done[..removed].contains(&folder), "its name is durable before: {done:#?}");
}
