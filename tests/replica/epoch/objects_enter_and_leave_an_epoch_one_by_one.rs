//! `advance --object`, `object`, `rollback --keep-guards`, and what `admit` and dashboards show.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::Ordering;

use dotfill::internal::engine::Outcome;
use dotfill::sets::{Mode, roll_back_keeping_guards};
use serde_json::{Value, json};

use crate::common::watch::cancel_after;
use crate::common::{Output, PlainDb, dotfill, eventually, plain_db, start};
use crate::epoch::plain::Plain;
use crate::epoch::set_migration::{PROJECTS, REFUSAL, tags};

const ADVANCE: &str = "advance --alone --to read-new-write-new";
const BACK: &str = "rollback --to read-new-write-both";

/// A plain database in `read-new-write-both`.
struct Rollout {
    db: PlainDb,
    job: Plain,
}

impl Rollout {
    fn of(schema: &str, policy: &str) -> Self {
        let db = plain_db(schema);
        let job = Plain::new(db.db(), &tags(policy));
        job.run();
        job.advance(Mode::ReadNewWriteOld);
        job.advance(Mode::ReadNewWriteBoth);
        Self { db, job }
    }

    /// Projects `P1` to `P20`, each with the tags `a` and `b`.
    fn new(policy: &str) -> Self {
        let rows = r#"WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i LIMIT 20)
            INSERT INTO projects SELECT 'P' || i, 'n', '["a","b"]' FROM i"#;
        Self::of(&format!("{PROJECTS}; {rows}"), policy)
    }

    fn call(&self, command: &str, more: &str) -> Output {
        let mut words: Vec<_> = command.split(' ').chain(more.split_whitespace()).collect();
        words.insert(1, "tags-or-set");
        dotfill(&[&words[..], &["--db", self.db.db(), "--json"]].concat())
    }

    fn done(&self, command: &str, more: &str) -> Value {
        self.call(command, more).expect(0).json
    }

    /// The projects that refuse an old write.
    fn refusing(&self) -> Vec<u32> {
        let _rolled_back = self.db.unchecked_transaction().unwrap();
        let refuses = |i: &u32| {
            let write =
                self.db.execute("UPDATE projects SET tags = '[]' WHERE id = 'P' || ?1", [i]);
            write.is_err_and(|error| error.to_string().contains(REFUSAL))
        };
        (1..=20).filter(refuses).collect()
    }

    /// Removes `a` from the new form alone.
    fn remove_tag(&self, id: &str) {
        let sql = "INSERT INTO project_tag_removes \
                   SELECT dot FROM project_tag_adds WHERE id = ?1 AND element = 'a'";
        self.db.execute(sql, [id]).unwrap();
    }

    fn drop_quarantine(&self) {
        dotfill(&["quarantine", "drop", "--all", "--db", self.db.db()]).expect(0);
    }

    /// The decision about an old client's add.
    fn admit(&self, id: &str, flags: &[&str]) -> Value {
        let operation = json!({
            "op_id": format!("{id}{}", flags.len()), "object": {"table": "projects", "key": [id]},
            "kind": "tags.add", "schema_version": 1, "effect": {"element": "late"}
        });
        let path = self.db.folder().join("ops.jsonl");
        std::fs::write(&path, operation.to_string()).unwrap();

        let words = ["admit", "--db", self.db.db(), "--ops", path.to_str().unwrap()];
        let said = dotfill(&[&words, flags].concat()).expect(0).stdout;
        serde_json::from_str::<Value>(&said).unwrap()["decision"].clone()
    }
}

#[test]
fn only_named_objects_enter_the_epoch() {
    let rollout = Rollout::new("reject");
    rollout.call(ADVANCE, "--object P7 --object P99").expect(2);
    rollout.call(ADVANCE, "--object P7 --percent 100").expect(2);
    assert_eq!(rollout.done(ADVANCE, "--object P7")["objects_joined"], 1);
    rollout.remove_tag("P7");
    assert_eq!(rollout.done(ADVANCE, "--object P7 --object P9")["objects_joined"], 1);
    rollout.job.run();
    assert_eq!(rollout.refusing(), [7, 9]);

    assert_eq!(rollout.admit("P7", &[]), "reject");
    let (named, other) = (rollout.done("object", "P7"), rollout.done("object", "P8"));
    let want = json!([{
        "table": "projects", "key": ["P7"], "set": "tags", "epoch": "tags-v2", "cause": "named",
        "minimum_client": "4.8.0", "old_form": ["a", "b"], "new_form": ["b"],
        "forms_agree": false, "is_dirty": false
    }]);
    assert_eq!(named["sets"], want);
    assert_eq!(named["quarantined"][0]["reason"], "old-write");
    assert_eq!((&other["sets"][0]["epoch"], &other["quarantined"]), (&Value::Null, &json!([])));

    rollout.call(ADVANCE, "").expect(6).expect_words(&["1 in quarantine"]);
    rollout.drop_quarantine();
    rollout.done(ADVANCE, "");
    assert_eq!(rollout.done("object", "P8")["sets"][0]["cause"], "mode");
    rollout.call(BACK, "--keep-guards").expect(2);
}

#[test]
fn a_key_is_read_as_its_table_compares_it() {
    for (columns, key, values, typed) in [
        ("id INTEGER NOT NULL", "id", "-7", "-7"),
        ("id TEXT NOT NULL", "id", "'007'", "007"),
        ("id TEXT NOT NULL", "id", "'[1]'", "[1]"),
        ("id BLOB NOT NULL", "id", "x'0aff'", r#"{"blob":"0aff"}"#),
        ("org TEXT NOT NULL, id INT NOT NULL", "org, id", "'o''x', 7", r#"["o'x",7]"#),
    ] {
        let schema = format!(
            "CREATE TABLE projects ({columns}, tags TEXT, PRIMARY KEY ({key}));
             INSERT INTO projects VALUES ({values}, '[1]')"
        );
        let rollout = Rollout::of(&schema, "reject");
        rollout.done(ADVANCE, &format!("--object {typed}"));
        assert_eq!(rollout.done("object", typed)["sets"][0]["cause"], "named", "{typed}");
        rollout.db.execute("UPDATE projects SET tags = '[]'", []).expect_err(typed);

        rollout.done(BACK, "--keep-guards");
        rollout.db.execute("UPDATE projects SET tags = '[]'", []).expect(typed);
    }
}

#[test]
fn an_old_operation_is_decided_by_the_epoch_of_its_object() {
    for (policy, want) in [("reject", "reject"), ("quarantine", "buffer"), ("translate", "apply")] {
        let rollout = Rollout::new(policy);
        rollout.done(ADVANCE, "--object P7");
        assert_eq!([rollout.admit("P7", &[]), rollout.admit("P8", &[])], [want, "apply"]);

        rollout.drop_quarantine();
        rollout.done(BACK, "");
        rollout.done(ADVANCE, "--percent 50");
        let id = format!("P{}", rollout.refusing().last().unwrap());
        assert_eq!(
            [rollout.admit(&id, &[]), rollout.admit(&id, &["--by-object"])],
            ["apply", want]
        );
    }
}

#[test]
fn a_rollback_guards_exactly_the_objects_whose_forms_differ() {
    let rollout = Rollout::new("reject");
    rollout.done(ADVANCE, "--percent 50 --object P7 --object P9");
    rollout.remove_tag("P7");
    rollout.call(BACK, "").expect(6).expect_words(&["--keep-guards"]);
    rollout.call("rollback --to read-new-write-old", "--keep-guards").expect(2);

    let report = rollout.done(BACK, "--keep-guards");
    assert_eq!(
        (&report["guarded_total"], &report["guarded"][0]["key"]),
        (&json!(1), &json!(["P7"]))
    );
    assert_eq!(rollout.refusing(), [7]);

    // One write was still in flight, and another one makes the forms agree.
    rollout.remove_tag("P9");
    rollout.db.execute("INSERT INTO project_tag_adds VALUES ('P7', 'a', x'01')", []).unwrap();
    rollout.job.run();
    assert_eq!(rollout.refusing(), [9]);
    rollout.call(BACK, "").expect(6);

    rollout.done(ADVANCE, "--object P3");
    assert_eq!(rollout.refusing(), [3, 9]);
    rollout.done(ADVANCE, "");
    assert_eq!(rollout.done("object", "P9")["sets"][0]["new_form"], json!(["b"]));
}

#[test]
fn a_run_completes_a_rollback_that_was_interrupted_at_any_commit() {
    let rollout = Rollout::new("reject");
    rollout.done(ADVANCE, "--object P7");
    rollout.remove_tag("P7");
    let Plain { db, migration, options } = &rollout.job;

    for commits in 1.. {
        rollout.done(ADVANCE, "--object P9");
        let monitor = cancel_after(commits, &options.cancel);
        let report = roll_back_keeping_guards(db, migration, options, &monitor);
        options.cancel.store(false, Ordering::Relaxed);
        assert!(rollout.refusing().contains(&7), "after {commits} commits");

        rollout.job.run();
        let has_begun = rollout.done("status", "")["migrations"][0]["objects_named"] == 0;
        assert_eq!(rollout.refusing(), if has_begun { vec![7] } else { vec![7, 9] });
        if report.is_ok_and(|report| report.outcome == Outcome::Complete) {
            break;
        }
        assert!(commits < 50, "the rollback never completes");
    }
}

#[test]
fn the_page_and_the_metrics_show_the_rollout() {
    let rollout = Rollout::new("reject");
    rollout.done(ADVANCE, "--object P7 --object P9");
    rollout.admit("P7", &[]);
    rollout.remove_tag("P1");
    rollout.job.run();
    rollout.call("report", "").expect_words(&["10.0 % (2 of 20)", "<td>old-write</td>"]);

    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let job =
        start(&["run", "tags-or-set", "--follow", "--db", rollout.db.db(), "--listen", &address]);
    eventually("the server", || TcpStream::connect(&address).is_ok());
    let (mut server, mut metrics) = (TcpStream::connect(&address).unwrap(), String::new());
    server.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    server.read_to_string(&mut metrics).unwrap();
    job.kill();

    for (name, rest) in [
        ("mode", r#",mode="read-new-write-both"} 1"#),
        ("new_epoch_ratio", "} 0.1"),
        ("objects_disagreeing", "} 1"),
        ("quarantined", r#",source="operation",reason="old-write"} 1"#),
        ("rejected", r#",source="operation",reason="old-write"} 1"#),
    ] {
        let line = format!("dotfill_{name}{{migration=\"tags-or-set\"{rest}");
        assert!(metrics.contains(&line), "{line} is not in {metrics}");
    }
}
