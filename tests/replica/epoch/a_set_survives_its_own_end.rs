//! A new replica gets the elements of a finished set, and a rollback restores no object without them.

use crate::common::{dotfill, extension, merge, merge_both_ways};
use crate::epoch::set_migration::{
    SetMigration, add, projects, remove, shown, tags, with_one_project,
};

#[test]
fn a_new_replica_gets_the_published_elements_and_no_superseded_one() {
    let [a, b] = with_one_project();
    let (scene, new) = (SetMigration::new(&tags("reject"), &[&a, &b]), projects());
    scene.run(&new);
    scene.command("close", &new, &[]).expect(0);
    a.run(r#"INSERT INTO projects VALUES ('P2', 'two', '["r","s"]')"#, []);
    merge(&a, &b);
    scene.close_epoch(&[&a, &b]);
    remove(&b, "P1", "q");
    // This removes only the client's own add, which has superseded the migrated one.
    add(&b, "P2", "s");
    b.run(
        "INSERT INTO project_tag_removes SELECT dot FROM project_tag_adds \
         WHERE rowid = (SELECT max(rowid) FROM project_tag_adds) AND element = 's'",
        [],
    );
    scene.settle(&a, &b);
    scene.compact(&[&a, &b]);
    let forget = |db: &str| dotfill(&["forget", "tags-or-set", "--db", db]);
    for replica in [&a, &b] {
        scene.command("close", replica, &[]).expect(0);
        forget(replica.db()).expect(2).expect_words(&["dotfill publish"]);
    }

    let flags = ["--crsqlite", extension().to_str().unwrap(), "--records-per-transaction", "1"];
    for records in [2, 0] {
        let published = scene.command("publish", &a, &flags).expect_complete();
        assert_eq!(published.counter("change_records_written"), records);
    }
    merge_both_ways(&a, &b);
    merge(&b, &new);
    for replica in [&a, &b, &new] {
        forget(replica.db()).expect(0);
        assert_eq!([shown(replica, "P1"), shown(replica, "P2")], [["p"], ["r"]]);
    }
}

#[test]
fn a_rollback_restores_no_object_without_its_set() {
    let [a] = with_one_project();
    let scene = SetMigration::new(&tags("reject"), &[&a]);
    scene.close_epoch(&[&a]);
    a.run("INSERT INTO projects (id, name) VALUES ('P2', 'two')", []);
    add(&a, "P2", "r");
    let file = scene.folder.path("purge.sql");
    std::fs::write(&file, "DELETE FROM projects WHERE name = 'two'").unwrap();
    let command = |verb: &str, flags: &[&str]| {
        let (file, library) = (file.to_str().unwrap(), extension().to_str().unwrap());
        dotfill(&[&[verb, file, "--db", a.db(), "--crsqlite", library], flags].concat())
    };
    command("run", &["--in-place"]).expect(0);
    command("rollback", &[]).expect(2).expect_words(&["sets", "--drop-anyway"]);
    assert_eq!(a.count("SELECT count(*) FROM projects"), 1);
    command("rollback", &["--drop-anyway"]).expect(0);
    assert_eq!(a.count("SELECT count(*) FROM projects"), 2);
}
