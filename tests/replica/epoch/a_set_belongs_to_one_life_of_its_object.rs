//! An object that is deleted and created again has nothing of its former set, and keeps all of its new one.

use dotfill::internal::state::Mode;

use crate::common::{
    Records, Replica, apply, apply_to_restored, dotfill, merge, merge_both_ways, plain_db,
};
use crate::epoch::plain::{Plain, STEPS};
use crate::epoch::set_migration::{
    PROJECTS, SetMigration, add, feed, remove, shown, tags, with_one_project,
};

fn recreate(replica: &Replica, list: Option<&str>) {
    replica.run("DELETE FROM projects WHERE id = 'P1'", []);
    replica.run("INSERT INTO projects VALUES ('P1', 'another', ?1)", [list]);
}

#[test]
#[ignore = "slow"]
fn in_every_mode_and_whatever_arrives_first() {
    let [a, b] = &with_one_project();
    let scene = SetMigration::new(&tags("reject"), &[a, b]);
    let check = |stage: &str| {
        recreate(a, None);
        add(a, "P1", stage);
        a.run("REPLACE INTO projects (id, name) VALUES ('P1', 'renamed')", []);
        let mut records = Records::of(a).changes;
        records.sort_by_key(|record| record.table == "projects");
        for record in &records {
            apply(b, record);
        }
        assert_eq!([shown(a, "P1"), shown(b, "P1")], [[stage], [stage]]);
    };
    scene.write_both(&[a, b]);
    for replica in [a, b] {
        scene.ack(replica);
    }
    for replica in [a, b] {
        scene.advance(replica, "read-new-write-new", &["--object", "P1"]).expect(0);
    }
    check("canary");
    scene.settle(a, b);
    scene.advance_all(&[a, b], "read-new-write-new");
    check("closing");
    scene.settle(a, b);
    assert_eq!(shown(b, "P1"), ["closing"]);
    scene.compact(&[a, b]);
    check("compacted");
    for replica in [a, b] {
        scene.command("close", replica, &[]).expect(0);
        scene.command("forget", replica, &[]).expect(0);
    }
    check("forgotten");
    a.run("INSERT INTO projects (id) VALUES ('P3')", []);
    a.run("UPDATE project_tag_adds SET id = 'P3' WHERE element = 'forgotten'", []);
    merge(a, b);
    assert_eq!(shown(b, "P3"), ["forgotten"], "an update moves an add to another object");
    let refusal = a.try_run("UPDATE projects SET id = 'P2' WHERE id = 'P3'", []).unwrap_err();
    assert!(refusal.to_string().contains("new key rejected"), "{refusal}");
}

#[test]
fn a_new_list_may_have_a_removed_element_and_is_derived_without_records() {
    let [a] = &with_one_project();
    let scene = SetMigration::new(&tags("reject"), &[a]);
    scene.run(a);
    let dot = || a.value::<String>("SELECT hex(dot) FROM project_tag_adds WHERE element = 'p'", []);
    let first = dot();
    remove(a, "P1", "p");
    recreate(a, Some(r#"["p"]"#));
    assert_eq!(shown(a, "P1"), ["p"], "before the run");

    let records = Records::of(a);
    scene.run(a);
    assert_eq!(shown(a, "P1"), ["p"]);
    assert_eq!(dot(), format!("{}D07F00000003", &first[..20]));
    scene.command("rollback", a, &[]).expect(0);
    records.assert_none_created(a);
    assert_eq!(a.count("SELECT count(*) FROM project_tag_adds"), 0);
    assert_eq!(a.count("SELECT count(*) FROM sqlite_schema WHERE name GLOB '*_set[:_]*'"), 0);
}

#[test]
fn deltas_fill_only_the_life_that_was_exported() {
    let [a, fed] = &with_one_project();
    let scene = SetMigration::new(&tags("reject"), &[a]);
    scene.run(a);
    let first = scene.export(a, "first");
    recreate(a, Some(r#"["x",7]"#));
    scene.run(a);
    let second = scene.export(a, "second");

    assert_eq!(feed(fed, &second).json["orphans"], 1);
    assert!(shown(fed, "P1").is_empty());
    merge(a, fed);
    feed(fed, &first);
    assert!(shown(fed, "P1").is_empty());
    feed(fed, &second);
    for table in ["project_tag_adds", "project_tags_visible"] {
        let all = format!("SELECT * FROM {table} ORDER BY element");
        assert_eq!((fed.rows(&all, []), 2), (a.rows(&all, []), a.rows(&all, []).len()));
    }
}

#[test]
fn a_late_write_to_a_former_life_adds_nothing() {
    for policy in ["translate", "quarantine"] {
        let [a, laptop] = &with_one_project();
        let scene = SetMigration::new(&tags(policy), &[a]);
        scene.close_epoch(&[a]);
        laptop.run(r#"UPDATE projects SET tags = '["decided"]'"#, []);
        merge(laptop, a);
        scene.run(a);
        laptop.run(r#"UPDATE projects SET tags = '["undecided"]'"#, []);
        merge(laptop, a);

        recreate(a, None);
        scene.run(a);
        dotfill(&["quarantine", "replay", "--all", "--db", a.db()]).expect(0);
        assert!(shown(a, "P1").is_empty(), "{policy}");
    }
}

#[test]
fn admit_translates_a_list_that_loses_its_merge_into_the_present_life() {
    let [a, laptop] = &with_one_project();
    let scene = SetMigration::new(&tags("translate"), &[a]);
    recreate(a, None);
    merge_both_ways(a, laptop);
    a.run(r#"UPDATE projects SET tags = '["q"]'"#, []);
    a.run(r#"UPDATE projects SET tags = '["p"]'"#, []);
    scene.close_epoch(&[a]);
    add(a, "P1", "x");
    remove(a, "P1", "x");
    remove(a, "P1", "p");
    laptop.run(r#"UPDATE projects SET tags = '["p","x","late"]'"#, []);
    merge(laptop, a);
    scene.run(a);
    assert!(shown(a, "P1").is_empty());

    let operation = serde_json::json!({
        "op_id": "laptop-1", "object": {"table": "projects", "key": ["P1"]}, "kind": "tags.set",
        "schema_version": 1, "effect": {"elements": ["p", "x", "late"]},
    });
    let file = scene.folder.path("operations.jsonl");
    std::fs::write(&file, format!("{operation}\n")).unwrap();
    let output = dotfill(&["admit", "--db", a.db(), "--ops", file.to_str().unwrap()]).expect(0);
    let decision: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
    for translated in decision["operations"].as_array().unwrap() {
        let values = ["element", "dot"].map(|field| translated["effect"][field].as_str());
        a.run("INSERT OR IGNORE INTO project_tag_adds VALUES ('P1', ?1, unhex(?2))", values);
    }
    assert_eq!(shown(a, "P1"), ["late"]);
}

#[test]
fn in_a_plain_table_only_the_new_list_counts() {
    let db =
        plain_db(&format!(r#"{PROJECTS}; INSERT INTO projects VALUES ('P1', '', '["p","q"]')"#));
    let shown = || {
        db.texts("SELECT element FROM project_tags_visible ORDER BY 1")
            .into_iter()
            .flatten()
            .collect::<String>()
    };
    let add_and_recreate = |list: &str| {
        let sql = format!(
            "INSERT INTO project_tag_adds VALUES ('P1', 'x', randomblob(16)), ('P1', 'y', randomblob(16));
             DELETE FROM projects; INSERT INTO projects VALUES ('P1', '', '{list}')"
        );
        db.execute_batch(&sql).unwrap();
    };
    let job = Plain::new(db.db(), &tags("reject"));
    job.run();
    for mode in STEPS.into_iter().take(3) {
        add_and_recreate(r#"["p","x"]"#);
        assert_eq!(shown(), "px", "before {mode}");
        job.advance(mode);
        assert_eq!(shown(), "px", "in {mode}");
    }
    add_and_recreate("[]");
    job.run();
    assert_eq!(shown(), "");

    for command in [&["rollback", "--to", "read-new-write-old"][..], &["close"], &["forget"]] {
        dotfill(&[command, &["tags-or-set", "--db", db.db()]].concat()).expect(0);
    }
    add_and_recreate("[]");
    assert_eq!(shown(), "");
}

#[test]
fn while_clients_may_remove_no_element_is_shown_that_has_only_former_dots() {
    let [a] = &with_one_project();
    let scene = SetMigration::new(&tags("reject"), &[a]);
    scene.write_both(&[a]);
    recreate(a, Some(r#"["p","x"]"#));
    assert_eq!(shown(a, "P1"), ["x"]);
    scene.run(a);
    assert_eq!(shown(a, "P1"), ["p", "x"]);
}

#[test]
fn in_a_plain_table_a_held_write_ends_with_its_object() {
    for runs_between in [false, true] {
        let db = plain_db(&format!("{PROJECTS}; INSERT INTO projects (id) VALUES ('P1')"));
        let job = Plain::new(db.db(), &tags("quarantine"));
        job.close_epoch();
        let late = r#"INSERT INTO _dotfill_merging VALUES (1); UPDATE projects SET tags = '["x"]';
            DELETE FROM _dotfill_merging"#;
        db.execute_batch(late).unwrap();
        job.run();
        db.execute_batch("DELETE FROM projects; INSERT INTO projects (id) VALUES ('P1')").unwrap();
        if runs_between {
            job.run();
        }
        dotfill(&["quarantine", "replay", "1", "--db", db.db()]).expect(0);
        assert!(db.texts("SELECT element FROM project_tags_visible").is_empty());
    }
}

#[test]
fn a_restored_replica_keeps_the_life_of_its_own_later_add() {
    let [a, b] = &with_one_project();
    let scene = SetMigration::new(&tags("reject"), &[a, b]);
    scene.close_epoch(&[a, b]);
    let backup = scene.folder.path("backup.db");
    a.run("VACUUM INTO ?1", [backup.to_str().unwrap()]);
    add(a, "P1", "former");
    merge(a, b);
    recreate(b, None);

    let (restored, mut records) = (Replica::at(&backup), Records::of(b).changes);
    records.sort_by_key(|record| record.table != "projects");
    for record in &records {
        apply_to_restored(&restored, record);
    }
    assert_eq!(restored.count("SELECT count(*) FROM project_tag_adds WHERE element = 'former'"), 1);
    assert!(shown(&restored, "P1").is_empty());
    assert_eq!(restored.count("SELECT count(*) FROM project_tag_removes"), 0);
}

#[test]
fn objects_that_were_deleted_before_the_migration_keep_their_lives() {
    let [a, b] = &with_one_project();
    let many = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300)
        INSERT INTO projects (id) SELECT 'D' || i FROM n";
    a.run(many, []);
    let scene = SetMigration::new(&tags("reject"), &[b]);
    scene.run(b);
    a.run("DELETE FROM projects", []);
    a.run("INSERT INTO projects (id) VALUES ('D300')", []);
    scene.run(a);
    for id in ["D1", "D300"] {
        add(a, id, "x");
        a.run("INSERT OR IGNORE INTO projects (id) VALUES (?1)", [id]);
        merge(a, &Replica::at(b.path()));
        assert_eq!([shown(a, id), shown(b, id)], [["x"], ["x"]]);
    }
}

/// Room sets this pragma, and saves its objects with REPLACE.
#[test]
fn in_a_plain_table_a_recursive_replace_keeps_the_set() {
    for steps in [1, 4] {
        let db =
            plain_db(&format!(r#"{PROJECTS}; INSERT INTO projects VALUES ('P1', '', '["p"]')"#));
        db.pragma_update(None, "recursive_triggers", true).unwrap();
        let shown = || db.texts("SELECT element FROM project_tags_visible").len();
        let job = Plain::new(db.db(), &tags("reject"));
        let check = |stage: &str| {
            let sql = "INSERT INTO project_tag_adds VALUES ('P1', 'x', randomblob(16));
                REPLACE INTO projects SELECT id, 'renamed', tags FROM projects";
            db.execute_batch(sql).unwrap();
            assert_eq!(shown(), 2, "{stage}");
        };
        job.run();
        for mode in STEPS.into_iter().take(steps) {
            check("before the step");
            job.run();
            assert_eq!(shown(), 2, "before {mode}");
            let remove = "INSERT OR IGNORE INTO project_tag_removes
                SELECT dot FROM project_tag_adds WHERE element = 'x'";
            db.execute_batch(remove).unwrap();
            if mode == Mode::CompactOld {
                job.compact();
            } else {
                job.advance(mode);
            }
        }
        for command in ["close", "forget"] {
            dotfill(&[command, "tags-or-set", "--db", db.db()]).expect(0);
            check(command);
        }
        db.execute_batch("DELETE FROM projects; INSERT INTO projects (id) VALUES ('P1')").unwrap();
        assert_eq!(shown(), 0);
    }
}

/// A Corrosion agent sets this pragma.
#[test]
fn with_recursive_triggers_a_replace_keeps_the_set_and_a_delete_ends_it() {
    let [a, b] = &with_one_project();
    SetMigration::new(&tags("reject"), &[a, b]).close_epoch(&[a, b]);
    a.pragma_update(None, "recursive_triggers", true).unwrap();
    for want in [&["p", "q", "x"][..], &["x"]] {
        add(a, "P1", "x");
        // Each name would lose a tie with the one before.
        for name in ["c", "b", "a"] {
            a.run("REPLACE INTO projects SELECT id, ?1, tags FROM projects", [name]);
            merge(a, b);
            assert_eq!(b.value::<String>("SELECT name FROM projects", []), name);
            assert_eq!([shown(a, "P1"), shown(b, "P1")], [want; 2]);
        }
        a.run("REPLACE INTO projects (id) VALUES ('P1') ON CONFLICT DO NOTHING", []);
        recreate(a, None);
        merge(a, b);
        assert!(shown(a, "P1").is_empty() && shown(b, "P1").is_empty());
    }
}
