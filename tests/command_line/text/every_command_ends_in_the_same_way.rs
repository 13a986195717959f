//! Whatever a command does and whatever comes of it: the exit code, the word for it, and the first keys
//! of the JSON object belong together.

use rusqlite::config::DbConfig;
use serde_json::Value;

use crate::scene::{Output, Scene};

const SET: &str = "id = \"tags\"\nepoch = \"tags-v2\"\nminimum_client = \"4.8.0\"\n\n[[change]]\n\
    kind = \"or_set\"\ntable = \"projects\"\nsource = \"tags\"\nformat = \"json\"\n\
    adds = \"tag_adds\"\nremoves = \"tag_removes\"\nview = \"tags_visible\"\n";

const WORDS: [&str; 8] =
    ["done", "failed", "refused", "diverged", "stopped", "in_progress", "blocked", "over_budget"];

/// The object: the only line of standard output, or a line of standard error beside a stream.
#[track_caller]
fn object(output: &Output, streams: bool) -> String {
    let text = if streams { &output.stderr } else { &output.stdout };
    let mut objects = text.lines().filter(|line| line.starts_with("{\"id\":"));
    let object = objects.next().unwrap_or_else(|| panic!("no object: {output:#?}"));
    assert!(objects.next().is_none(), "two objects: {output:#?}");
    assert!(streams || text.lines().count() == 1, "more than the object: {output:#?}");
    object.to_owned()
}

/// Runs `dotfill COMMAND --json` and compares how it ends: the exit code and the migration's id.
#[track_caller]
fn ends(folder: &Scene, command: &str, code: usize, id: Option<&str>) {
    let output = folder.shell(&format!("dotfill {command} --json"));
    assert_eq!(output.code, i32::try_from(code).unwrap(), "{command}: {output:#?}");
    let streams = ["export", "admit", "quarantine replay", "quarantine drop", "completions bash"];
    let streams = streams.iter().any(|start| command.starts_with(start))
        && !command.contains("--deltas deltas");
    let text = object(&output, streams);
    let said: Value = serde_json::from_str(&text).unwrap();
    let begins = match id {
        Some(id) => format!("{{\"id\":\"{id}\",\"outcome\":\"{}\",\"reason\":", WORDS[code]),
        None => format!("{{\"id\":null,\"outcome\":\"{}\",\"reason\":", WORDS[code]),
    };
    assert!(text.starts_with(&begins), "{command}: {text}");
    assert_eq!(said["reason"].is_null(), code == 0, "{command}: {text}");
    for doubled in ["migration", "error", "exit_code"] {
        assert!(said.get(doubled).is_none(), "{command}, {doubled}: {text}");
    }
}

#[test]
fn of_a_column() {
    let folder = Scene::with_rows(100);
    folder.shell("cp t.db bare.db; cp t.db other.db; echo '{' > digest.json; mkdir d");
    let id = Some("labels");
    for (command, code, id) in [
        ("doctor --db t.db", 0, None),
        ("doctor --db none.db", 2, None),
        ("status --db t.db", 0, None),
        ("status labels --db t.db", 2, id),
        ("schema m.toml --db t.db", 0, id),
        ("schema m.toml --db none.db", 2, id),
        ("plan m.toml --db t.db", 0, id),
        ("plan m.toml", 2, None),
        ("run m.toml --db t.db --nodes-percent 0", 4, id),
        ("run m.toml --db t.db --stage 50 --batch-rows-max 10", 4, id),
        ("status --db t.db", 4, None),
        ("wait labels --db t.db --timeout 0s", 4, id),
        ("run m.toml --db t.db", 0, id),
        ("run nothing --db t.db", 2, Some("nothing")),
        ("status labels --db t.db", 0, id),
        ("wait labels --db t.db", 0, id),
        ("stop labels --db t.db", 2, id),
        ("verify labels --db t.db", 0, id),
        ("verify labels --db t.db --against digest.json", 2, id),
        ("digest labels --db t.db", 0, id),
        ("digest labels --db bare.db", 2, id),
        ("export labels --db t.db --deltas deltas", 0, id),
        ("export labels --db t.db --deltas -", 0, id),
        ("export labels --db bare.db --deltas -", 2, id),
        ("inspect deltas", 0, id),
        ("inspect d", 1, None),
        ("apply deltas --db other.db", 0, id),
        ("apply d --db other.db", 2, None),
        ("close labels --db t.db", 0, id),
        ("close labels --db bare.db", 2, id),
        ("rollback labels --db t.db", 2, id),
        ("forget labels --db t.db", 0, id),
        ("forget labels --db t.db", 2, id),
        ("run m.toml --db bare.db", 0, id),
        ("rollback labels --db bare.db", 0, id),
        ("ensure m.toml --url postgres://x@127.0.0.1:1/x", 2, id),
        ("status m.toml --url postgres://x@127.0.0.1:1/x", 2, id),
        ("completions bash", 0, None),
        ("completions basic", 2, None),
        ("demo --rows 0", 2, None),
        ("rum", 2, None),
    ] {
        ends(&folder, command, code, id);
    }
}

#[test]
fn of_a_column_that_others_have_spoiled() {
    let folder = Scene::with_rows(100);
    folder.run("run", &[]).expect(0);
    let conn = folder.conn();
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).unwrap();
    conn.execute_batch("UPDATE t SET label = 'x' WHERE id = 7").unwrap();
    ends(&folder, "verify labels --db t.db", 3, Some("labels"));
    conn.execute_batch("DROP TRIGGER _dotfill_1_target").unwrap();
    ends(&folder, "doctor --db t.db", 1, None);
}

#[test]
fn of_a_set() {
    let folder = Scene::with_rows(1);
    folder.write("set.toml", SET);
    let rows = "CREATE TABLE projects (id TEXT PRIMARY KEY NOT NULL, tags TEXT);
        INSERT INTO projects VALUES ('P7', '[\"a\"]')";
    folder.conn().execute_batch(rows).unwrap();
    folder.write(
        "ops",
        "{\"op_id\": \"1\", \"object\": {\"table\": \"projects\", \"key\": [\"P7\"]}, \
        \"kind\": \"tags.add\", \"schema_version\": 1, \"effect\": {\"element\": \"b\"}}\n",
    );
    folder.write("bad", "{\"op_id\": 1}\n");
    folder.shell("mkdir -p fleet; printf '[[replica]]\\nid = \"r1\"\\n' > fleet/fleet.toml");
    let id = Some("tags");
    for (command, code, id) in [
        ("run set.toml --db t.db", 0, id),
        ("ack tags --db t.db --fleet fleet --replica r1", 0, id),
        ("ack tags --db t.db --fleet fleet --replica r1 --oldest-client new", 2, id),
        ("advance tags --db t.db --to read-new-write-old --fleet none", 1, id),
        ("advance tags --db t.db --to read-new-write-old --alone", 0, id),
        ("advance tags --db t.db --to read-new-write-both", 6, id),
        ("admit --db t.db --ops ops", 0, None),
        ("admit --db t.db --ops bad", 2, None),
        ("quarantine list --db t.db", 0, None),
        ("quarantine list --db none.db", 2, None),
        ("quarantine replay 7 --db t.db", 1, None),
        ("quarantine drop --all --db t.db", 0, None),
        ("rollback tags --db t.db --to read-old-write-old", 0, id),
    ] {
        ends(&folder, command, code, id);
    }
}
