//! A partitioned table: each partition concurrently, then attached; one build and one verdict for all
//! callers, and whoever comes next goes on from what is done.

use crate::common::eventually;
use crate::scene::{Scene, ends};
use crate::sql::Sql;

const EVENTS: &str = "id = 'events-email'\n[[change]]\nkind = 'index'\nname = 'events_email'\n\
                      table = 'events'\nexpressions = ['lower(events.email)']\n";

/// Four partitions that hold rows; two of them are parts of a part, in another schema.
fn scene(migration: &str) -> Scene {
    let scene = Scene::new(migration);
    scene.sql.run(
        "CREATE TABLE events (id int, email text) PARTITION BY RANGE (id);
         CREATE TABLE e1 PARTITION OF events FOR VALUES FROM (0) TO (100);
         CREATE TABLE e2 PARTITION OF events FOR VALUES FROM (100) TO (200);
         CREATE SCHEMA old;
         CREATE TABLE old.e3 PARTITION OF events FOR VALUES FROM (200) TO (400)
           PARTITION BY RANGE (id);
         CREATE TABLE old.e3a PARTITION OF old.e3 FOR VALUES FROM (200) TO (300);
         CREATE TABLE old.\"e3 B\" PARTITION OF old.e3 FOR VALUES FROM (300) TO (400);
         INSERT INTO events SELECT g, 'a' || g FROM generate_series(0, 399) g",
    );
    scene
}

/// The indexes on the table and its partitions: `name valid attached`.
fn indexes(scene: &Scene) -> Vec<String> {
    let sql = "SELECT concat_ws(' ', i.indexrelid::regclass, i.indisvalid, h.inhparent::regclass)
      FROM pg_index i JOIN pg_class t ON t.oid = i.indrelid LEFT JOIN pg_inherits h ON
        h.inhrelid = i.indexrelid WHERE t.relname ~ '^e(vents|[123])' ORDER BY t.relname";
    scene.sql.run(sql).into_iter().flatten().collect()
}

const ALL: [&str; 6] = [
    "events_email_e1 t events_email",
    "events_email_e2 t events_email",
    "old.events_email_e3 t events_email",
    "old.\"events_email_e3 B\" t old.events_email_e3",
    "old.events_email_e3a t old.events_email_e3",
    "events_email t",
];

/// A transaction that has written into a partition: the build of its index waits.
fn writer(scene: &Scene, id: u32) -> Sql {
    let writer = Sql::open(&scene.url);
    writer.run(&format!("BEGIN; UPDATE events SET email = 'x' WHERE id = {id}"));
    writer
}

/// Waits until the index of a partition is being built.
fn building(scene: &Scene, partition: &str) {
    let sql = format!(
        "SELECT count(*) FROM pg_stat_progress_create_index
         WHERE relid = '{partition}'::regclass AND phase LIKE 'waiting%'"
    );
    eventually("a build waits for the writer", || scene.sql.cell(&sql) == "1");
}

#[test]
fn callers_build_each_partition_once() {
    let scene = scene(EVENTS);
    let writer = writer(&scene, 150);
    let callers = scene.callers(4, &[]);
    building(&scene, "e2");
    let seen = scene.status().expect_code(5);
    let phase = seen.json["migrations"][0]["indexes"][0]["progress"]["phase"].as_str().unwrap();
    assert!(phase.ends_with(" of e2"), "{phase}");
    writer.run("COMMIT");
    for output in ends(callers) {
        output.expect_complete();
    }
    assert_eq!(indexes(&scene), ALL);
    let builds = crate::server::shared().statements(&scene.database, "INDEX CONCURRENTLY");
    assert_eq!(builds, 4);
    assert_eq!(scene.ensure(&[]).expect_complete().json["indexes"][0]["how"], "found");
}

#[test]
fn what_is_done_stays_when_the_caller_is_killed_or_interrupted() {
    let scene = scene(EVENTS);
    // Somebody has begun by hand.
    scene.sql.run("CREATE INDEX by_hand ON old.e3a (lower(email))");
    let writer = writer(&scene, 150);
    let first = scene.start(&[]);
    building(&scene, "e2");
    first.kill();
    let second = scene.waiters(1, &[]).remove(0);
    eventually("the build continues", || {
        let seen = scene.status();
        seen.json["migrations"][0]["phase"] == "building"
    });
    let oid = scene.sql.cell("SELECT 'events_email_e1'::regclass::oid");
    second.interrupt().expect_code(4);
    writer.run("COMMIT");
    scene.ensure(&[]).expect_complete();
    assert_eq!(scene.sql.cell("SELECT 'events_email_e1'::regclass::oid"), oid);
    let with_hand = ALL.map(|line| line.replace("old.events_email_e3a", "old.by_hand"));
    assert_eq!(indexes(&scene), with_hand);
}

#[test]
fn an_attachment_waits_without_keeping_others_out() {
    let scene = scene(EVENTS);
    let blocker = Sql::open(&scene.url);
    let writer = writer(&scene, 150);
    let caller = scene.start(&[]);
    building(&scene, "e2");
    // The first partition has its index, so this transaction blocks only the attachment.
    blocker.run("BEGIN; SELECT count(*) FROM events WHERE lower(email) = 'a1'");
    blocker.run("UPDATE e1 SET email = 'x' WHERE id = 1");
    writer.run("COMMIT");
    let queued = "SELECT count(*) FROM pg_locks WHERE relation = 'e1'::regclass AND NOT granted";
    eventually("the attachment waits for its lock", || scene.sql.cell(queued) == "1");
    // That transaction stays open, so this insert ends only if the attachment gives way.
    scene.sql.run("SET lock_timeout = '1min'; INSERT INTO events VALUES (1, 'b')");
    assert!(crate::server::shared().statements(&scene.database, "due to lock timeout") > 0);
    blocker.run("COMMIT");
    caller.end().expect_complete();
    assert_eq!(indexes(&scene), ALL);
}

#[test]
fn what_somebody_has_begun_from_above_is_completed() {
    let scene = scene(EVENTS);
    scene.sql.run(
        "CREATE INDEX events_email ON ONLY events (lower(email));
         CREATE INDEX events_email_e1 ON e1 (lower(email));
         ALTER INDEX events_email ATTACH PARTITION events_email_e1",
    );
    let oid = scene.sql.cell("SELECT 'events_email_e1'::regclass::oid");
    scene.ensure(&[]).expect_complete();
    assert_eq!(indexes(&scene), ALL);
    assert_eq!(scene.sql.cell("SELECT 'events_email_e1'::regclass::oid"), oid);
}

#[test]
fn an_index_that_no_build_can_make_valid_is_refused() {
    let scene = scene(EVENTS);
    scene
        .sql
        .run("CREATE INDEX events_email ON ONLY events (lower(email)); DROP TABLE e1, e2, old.e3");
    let drop = "DROP INDEX \"public\".\"events_email\"";
    scene.ensure(&["--timeout", "30s"]).expect_code(2).expect_words(&["INVALID", drop]);
    scene.sql.run(drop);
    scene.ensure(&[]).expect_complete();
}

#[test]
fn a_failure_in_one_partition_is_everybodys_and_leaves_nothing() {
    let unique = EVENTS.replace("['lower(events.email)']", "['id', 'email']\nunique = true");
    let scene = scene(&unique);
    scene.sql.run("INSERT INTO events VALUES (350, 'a350')");
    let writer = writer(&scene, 150);
    let callers = scene.callers(3, &[]);
    building(&scene, "e2");
    writer.run("COMMIT");
    let verdicts: std::collections::BTreeSet<String> = ends(callers)
        .into_iter()
        .map(|output| output.expect_code(1).json["verdict"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(verdicts.len(), 1, "{verdicts:?}");
    assert!(verdicts.first().unwrap().contains("2 rows have (350, a350)"), "{verdicts:?}");
    assert_eq!(indexes(&scene), [""; 0]);
    scene.sql.run("DELETE FROM events WHERE id = 350");
    scene.ensure(&["--retry"]).expect_complete();
}

#[test]
fn what_postgresql_has_not_for_partitioned_tables_is_refused_before_anything_is_built() {
    let unique = EVENTS.replace("['lower(events.email)']", "['email']\nunique = true");
    let words = "is part of the partition key";
    let scene = scene(&unique);
    scene.ensure(&[]).expect_code(2).expect_words(&[words]);
    assert_eq!(indexes(&scene), [""; 0]);
}

/// The question about indexes waits for the partition's lock, with a snapshot that still has the index.
#[test]
fn an_index_that_is_dropped_while_it_is_read_is_not_there() {
    let scene = scene(EVENTS);
    scene.sql.run("CREATE INDEX stays ON e1 (id); CREATE INDEX goes ON e2 (id)");
    let other = Sql::open(&scene.url);
    other.run("BEGIN; LOCK e1; DROP INDEX goes");
    let caller = scene.start(&[]);
    let waits = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()
                 AND wait_event = 'relation' AND query LIKE '/* read the indexes%'";
    eventually("the question waits", || scene.sql.cell(waits) == "1");
    other.run("COMMIT");
    caller.end().expect_complete();
    scene.sql.run("DROP INDEX stays");
    assert_eq!(indexes(&scene), ALL);
}
