//! Behind a Corrosion agent a record of another site reaches no node: dotfill says what the agent has
//! to write instead, and the old write stays pending until that was done.

use crate::common::{Replica, corrosion_tables, merge};
use crate::epoch::set_migration::{PROJECTS, SetMigration, projects, shown, tags};

const NEW_FORM: &str = "
    CREATE TABLE project_tag_adds(id TEXT NOT NULL, element NOT NULL, dot BLOB NOT NULL,
      PRIMARY KEY (id, element, dot));
    CREATE TABLE project_tag_removes(dot BLOB NOT NULL PRIMARY KEY);";

#[test]
fn the_statements_are_told_and_once_the_agent_has_run_them_the_write_is_settled() {
    let a = Replica::with_tables(
        &format!("{PROJECTS}; {NEW_FORM}"),
        &["projects", "project_tag_adds", "project_tag_removes"],
    );
    let old = projects();
    a.run("INSERT INTO projects VALUES ('P1', 'one', '[\"a\"]')", []);
    corrosion_tables(&a);
    let scene = SetMigration::new(&tags("reject"), &[&a]);
    let run = || scene.command("run", &a, &[]).expect_complete();
    run();
    for mode in ["read-new-write-old", "read-new-write-both", "read-new-write-new"] {
        scene.advance_all(&[&a], mode);
    }
    old.run("INSERT INTO projects VALUES ('P2', 'two', '[\"late\"]')", []);
    merge(&old, &a);
    let versions = crate::common::Records::of(&a);
    let output = run();
    let statement = output
        .stderr
        .lines()
        .find_map(|line| line.split("the agent's API: ").nth(1))
        .unwrap_or_else(|| panic!("nothing was told: {}", output.stderr))
        .to_owned();
    assert!(statement.starts_with("DELETE FROM \"project_tag_removes\" WHERE"), "{statement}");
    assert!(
        statement.contains("; INSERT INTO \"project_tag_removes\" (dot) VALUES (x'"),
        "{statement}"
    );
    versions.assert_none_created(&a);
    let pending =
        || scene.command("status", &a, &[]).json["migrations"][0]["old_writes_undecided"].clone();
    assert_eq!(pending(), 1);
    for one in statement.split("; ") {
        a.run(one, []);
    }
    run();
    assert_eq!(pending(), 0);
    assert_eq!(shown(&a, "P2"), Vec::<String>::new());
    assert_eq!(scene.quarantine(&a).len(), 1);
    a.assert_sound();
}

#[test]
fn the_agent_translates_a_child_row_and_hides_only_one_of_a_former_life() {
    let schema = format!(
        "{PROJECTS}; {NEW_FORM}; CREATE TABLE tags (id TEXT NOT NULL, tag TEXT NOT NULL, PRIMARY KEY (id, tag))"
    );
    let tables = ["projects", "tags", "project_tag_adds", "project_tag_removes"];
    let [a, old] = [(); 2].map(|()| Replica::with_tables(&schema, &tables));
    a.run("INSERT INTO projects (id) VALUES ('P1')", []);
    merge(&a, &old);
    corrosion_tables(&a);
    let file = tags("translate").replace(
        "source = \"tags\"\nformat = \"json\"",
        "source_table = \"tags\"\nelement = \"tag\"",
    );
    let scene = SetMigration::new(&file, &[&a]);
    let run = || scene.command("run", &a, &[]).expect_complete();
    run();
    for mode in ["read-new-write-old", "read-new-write-both", "read-new-write-new"] {
        scene.advance_all(&[&a], mode);
    }
    let write_late = |sql: &str| {
        sql.split("; ").for_each(|one| _ = old.run(one, []));
        merge(&old, &a);
        let told = run().stderr;
        let owed = told.lines().find_map(|line| line.split("the agent's API: ").nth(1));
        owed.expect(&told).split("; ").for_each(|one| _ = a.run(one, []));
        assert!(!run().stderr.contains("the agent's API"));
    };

    write_late("INSERT INTO tags VALUES ('P1', 'late')");
    assert_eq!(shown(&a, "P1"), ["late"]);
    assert_eq!(a.count("SELECT count(*) FROM project_tag_removes"), 0);

    write_late("DELETE FROM projects; INSERT INTO projects (id) VALUES ('P1')");
    merge(&a, &old);
    scene.run(&old);
    assert!(shown(&a, "P1").is_empty() && shown(&old, "P1").is_empty());
}
