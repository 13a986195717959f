//! A partitioned table: each partition concurrently, then attached; one build and one verdict for all
//! callers, and whoever comes next goes on from what is done.

use crate::common::eventually;
use crate::database::{Database, ends};
use crate::sql::Sql;

const EVENTS: &str = "id = 'events-email'\n[[change]]\nkind = 'index'\nname = 'events_email'\n\
                      table = 'events'\nexpressions = ['lower(events.email)']\n";

/// Four partitions that hold rows; two of them are parts of a part, in another schema.
fn scene(migration: &str) -> Database {
    let scene = Database::new(migration);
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

/// A unique index, which a row of the third partition prevents.
fn scene_with_a_duplicate() -> Database {
    let scene = scene(&EVENTS.replace("['lower(events.email)']", "['id', 'email']\nunique = true"));
    scene.sql.run("INSERT INTO events VALUES (350, 'a350')");
    scene
}

/// The indexes on the table and its partitions: `name valid attached`.
fn indexes(scene: &Database) -> Vec<String> {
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
fn writer(scene: &Database, id: u32) -> Sql {
    let writer = Sql::open(&scene.url);
    writer.run(&format!("BEGIN; UPDATE events SET email = 'x' WHERE id = {id}"));
    writer
}

/// Waits until the index of a partition is being built.
fn building(scene: &Database, partition: &str) {
    let sql = format!(
        "SELECT count(*) FROM pg_stat_progress_create_index
         WHERE relid = '{partition}'::regclass AND phase LIKE 'waiting%'"
    );
    eventually("a build waits for the writer", || scene.sql.cell(&sql) == "1");
}

/// Waits until a caller's question about indexes waits for a partition's lock.
fn waiting_to_read_indexes(scene: &Database) {
    let waits = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()
                 AND wait_event = 'relation' AND query LIKE '/* read the indexes%'";
    eventually("the question waits", || scene.sql.cell(waits) == "1");
}

#[test]
#[ignore = "slow"]
fn callers_build_each_partition_once() {
    let scene = scene(EVENTS);
    let writer = writer(&scene, 150);
    let callers = scene.callers(4, &[]);
    building(&scene, "e2");
    let seen = scene.status().expect(5);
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
#[ignore = "slow"]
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
    second.interrupt().expect(4);
    writer.run("COMMIT");
    scene.ensure(&[]).expect_complete();
    assert_eq!(scene.sql.cell("SELECT 'events_email_e1'::regclass::oid"), oid);
    let with_hand = ALL.map(|line| line.replace("old.events_email_e3a", "old.by_hand"));
    assert_eq!(indexes(&scene), with_hand);
}

#[test]
fn an_index_that_differs_in_its_direction_or_has_the_name_is_no_part() {
    let scene = scene(EVENTS);
    scene.sql.run("CREATE INDEX events_email_e1 ON e1 (lower(email) DESC)");
    scene.ensure(&[]).expect_complete();
    scene.sql.run("DROP INDEX events_email_e1");
    assert_eq!(indexes(&scene), ALL.map(|line| line.replace("_e1", "_e1_1")));
}

/// The server would not adopt an index that was made from the printed text, and build another under its lock.
#[test]
fn all_parts_have_the_form_of_those_that_exist() {
    let mut scene = scene(EVENTS);
    let tail = "(id) WHERE state IN ('a', 'b')";
    scene.sql.run("ALTER TABLE events ADD state varchar(9)");
    scene.sql.run(&format!("CREATE INDEX events_email_e1 ON e1 {tail}"));
    scene.sql_file(&format!("CREATE INDEX events_email ON events {tail}"));
    scene.ensure(&[]).expect_complete();
    assert_eq!(indexes(&scene), ALL);

    let printed = scene.sql.cell("SELECT pg_get_indexdef('events_email_e1'::regclass)");
    scene.sql.run(&format!("DROP INDEX events_email; {printed}"));
    scene.ensure(&[]).expect_complete();
    assert_eq!(indexes(&scene), ALL);
}

#[test]
fn a_foreign_partition_needs_no_index() {
    let scene = scene(EVENTS);
    scene.sql.run(
        "CREATE FOREIGN DATA WRAPPER w; CREATE SERVER s FOREIGN DATA WRAPPER w;
         CREATE FOREIGN TABLE far PARTITION OF events FOR VALUES FROM (400) TO (500) SERVER s",
    );
    let output = scene.ensure(&[]);
    if crate::server::shared().version() < 15 && output.code == 2 {
        return output.expect_words(&["latest minor release"]);
    }
    output.expect_complete();
    assert_eq!(indexes(&scene), ALL);

    // No attachment makes this one valid.
    scene
        .sql
        .run("DROP INDEX events_email; CREATE INDEX events_email ON ONLY events (lower(email))");
    scene.ensure(&[]).expect_complete();
    assert_eq!(indexes(&scene), ALL);

    scene.sql.run("DROP INDEX events_email; CREATE INDEX rival ON e1 (lower(email) DESC)");
    scene.ensure(&[]).expect(2).expect_words(&["foreign partition", "rival"]);
}

#[test]
fn an_invalid_part_that_a_plain_statement_has_adopted_is_built_again() {
    let scene = scene(EVENTS);
    let writer = writer(&scene, 250);
    let cut_off = "CREATE INDEX CONCURRENTLY events_email_e3a ON old.e3a (lower(email))";
    scene.sql.run("SET lock_timeout = '10ms'");
    assert!(scene.sql.try_run(cut_off).is_err());
    writer.run("COMMIT");
    scene.sql.run("RESET lock_timeout; CREATE INDEX events_email ON events (lower(email))");
    scene.status().expect(4);
    scene.ensure(&[]).expect_complete();
    let all = indexes(&scene);
    assert!(all.len() == ALL.len() && all.iter().all(|line| line.contains(" t")), "{all:?}");
}

#[test]
fn the_catalog_is_not_read_again_for_each_partition() {
    let reads = |partitions: u32| {
        let mut scene = Database::new(EVENTS);
        scene.sql.run("CREATE TABLE events (id int) PARTITION BY LIST (id)");
        for n in 0..partitions {
            scene.sql.run(&format!("CREATE TABLE e{n} PARTITION OF events FOR VALUES IN ({n})"));
        }
        scene.sql.run(&format!("ALTER DATABASE {} SET log_statement = 'all'", scene.database));
        scene.sql_file(
            "CREATE INDEX i ON events (id);
             ALTER TABLE events ADD CONSTRAINT k FOREIGN KEY (id) REFERENCES users,
               ADD CONSTRAINT c CHECK (id >= 0)",
        );
        scene.ensure(&[]).expect_complete();
        crate::server::shared().statements(&scene.database, "/* read the partitions */")
    };
    assert_eq!(reads(8), reads(2));
}

#[test]
#[ignore = "slow"]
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
#[ignore = "slow"]
fn an_index_that_no_attachment_can_make_valid_is_replaced() {
    let scene = scene(EVENTS);
    scene
        .sql
        .run("CREATE INDEX events_email ON ONLY events (lower(email)); DROP TABLE e1, e2, old.e3");
    scene.ensure(&["--timeout", "30s"]).expect_complete();
    assert_eq!(indexes(&scene), ["events_email t"]);
}

#[test]
#[ignore = "slow"]
fn a_failure_in_one_partition_is_everybodys_and_leaves_nothing() {
    let scene = scene_with_a_duplicate();
    let writer = writer(&scene, 150);
    let callers = scene.callers(3, &[]);
    building(&scene, "e2");
    writer.run("COMMIT");
    let verdicts: std::collections::BTreeSet<String> = ends(callers)
        .into_iter()
        .map(|output| output.expect(1).json["verdict"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(verdicts.len(), 1, "{verdicts:?}");
    assert!(verdicts.first().unwrap().contains("2 rows have (350, a350)"), "{verdicts:?}");
    assert_eq!(indexes(&scene), [""; 0]);

    // A caller without `--retry` continues the retry of one that was killed.
    scene.sql.run("DELETE FROM events WHERE id = 350");
    let writer = self::writer(&scene, 250);
    let retry = scene.start(&["--retry"]);
    building(&scene, "old.e3a");
    retry.kill();
    writer.run("COMMIT");
    scene.ensure(&[]).expect_complete();
    assert_eq!((indexes(&scene), scene.has_verdicts()), (ALL.map(String::from).into(), false));
}

/// An index that is not unique rejects the rows on which its expression fails.
#[test]
fn finished_partitions_accept_what_has_failed_the_build_and_keep_an_operators_index() {
    let mut scene = scene(EVENTS);
    scene.sql_file("CREATE INDEX events_email ON events ((1 / length(email)))");
    scene.sql.run(
        "CREATE SEQUENCE events_email_e1; CREATE INDEX by_hand ON e2 ((1 / length(email)));
         INSERT INTO events VALUES (350, '')",
    );
    scene.ensure(&[]).expect(1).expect_words(&["the unfinished index was removed"]);
    assert_eq!(indexes(&scene), ["by_hand t"]);
    scene.sql.run("INSERT INTO events VALUES (1, '')");

    // A later caller removes what the builder had no time for.
    scene.sql.run("CREATE INDEX events_email_e3a ON old.e3a ((1 / length(email)))");
    scene.ensure(&[]).expect(1);
    assert_eq!(indexes(&scene), ["by_hand t"]);
}

#[test]
fn the_flag_keeps_finished_partitions_also_from_callers_without_it() {
    let scene = scene_with_a_duplicate();
    let oid = || scene.sql.cell("SELECT 'events_email_e1'::regclass::oid");
    scene.ensure(&["--keep-partitions"]).expect(1).expect_words(&["partitions are kept"]);
    scene.ensure(&[]).expect(1);
    assert_eq!(indexes(&scene), ["events_email_e1 t", "events_email_e2 t"]);
    let before = oid();
    scene.sql.run("DELETE FROM events WHERE id = 350");
    scene.ensure(&["--retry"]).expect_complete();
    assert_eq!((indexes(&scene), oid()), (ALL.map(String::from).into(), before));
}

#[test]
fn a_verdict_that_was_read_before_a_retry_removes_none_of_its_work() {
    let scene = scene_with_a_duplicate();
    scene.ensure(&[]).expect(1);
    scene.sql.run("CREATE UNIQUE INDEX events_email_e1 ON e1 (id, email)");
    let oid = || scene.sql.cell("SELECT 'events_email_e1'::regclass::oid");
    let (before, retry) = (oid(), Sql::open(&scene.url));
    retry.run("BEGIN; LOCK e1; DELETE FROM _dotfill_ensure; DELETE FROM events WHERE id = 350");
    let caller = scene.start(&[]);
    waiting_to_read_indexes(&scene);
    retry.run("COMMIT");
    caller.end().expect_complete();
    assert_eq!(oid(), before);
}

fn fail_third_partition(scene: &Database, condition: &str) {
    scene.sql.run(&format!(
        "CREATE FUNCTION fail() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
           IF current_query() ~ 'CONCURRENTLY.*old' THEN RAISE {condition}; END IF;
         END $$;
         CREATE EVENT TRIGGER fail ON ddl_command_start EXECUTE FUNCTION fail()"
    ));
}

#[test]
fn neither_builder_nor_waiter_removes_finished_partitions_after_a_full_disk() {
    let scene = scene_with_a_duplicate();
    fail_third_partition(&scene, "disk_full");
    let writer = writer(&scene, 150);
    let builder = scene.start(&[]);
    building(&scene, "e2");
    let waiter = scene.waiters(1, &[]).remove(0);
    writer.run("COMMIT");
    for caller in [builder, waiter] {
        caller.end().expect(1).expect_words(&["partitions are kept"]);
    }
    assert_eq!(indexes(&scene), ["events_email_e1 t", "events_email_e2 t"]);
}

#[test]
fn a_refusal_midway_removes_only_a_unique_index() {
    for (unique, left) in [("UNIQUE", 0), ("", 2)] {
        let mut scene = scene(EVENTS);
        scene.sql_file(&format!("CREATE {unique} INDEX events_email ON events (id)"));
        fail_third_partition(&scene, "insufficient_privilege");
        scene.ensure(&[]).expect(2);
        assert_eq!(indexes(&scene).len(), left, "{unique}");
    }
}

#[test]
fn what_postgresql_has_not_for_partitioned_tables_is_refused_before_anything_is_built() {
    let unique = EVENTS.replace("['lower(events.email)']", "['email']\nunique = true");
    let words = "is part of the partition key";
    let scene = scene(&unique);
    scene.ensure(&[]).expect(2).expect_words(&[words]);
    assert_eq!(indexes(&scene), [""; 0]);
}

#[test]
fn the_index_of_a_constraint_is_completed_only_if_the_partitions_have_the_constraint() {
    let mut scene = scene(EVENTS);
    scene.sql_file("CREATE UNIQUE INDEX once ON events (id)");
    scene.sql.run("ALTER TABLE ONLY events ADD CONSTRAINT once UNIQUE (id)");
    scene.ensure(&[]).expect(2).expect_words(&["\"e3\" lacks", "DROP CONSTRAINT"]);
    assert_eq!(crate::server::shared().statements(&scene.database, "INDEX CONCURRENTLY"), 0);
    for partition in ["e1", "e2", "old.e3"] {
        scene.sql.run(&format!("ALTER TABLE {partition} ADD UNIQUE (id)"));
    }
    scene.ensure(&[]).expect_complete();
}

/// The question about indexes waits for the partition's lock, with a snapshot that still has the index.
#[test]
#[ignore = "slow"]
fn an_index_that_is_dropped_while_it_is_read_is_not_there() {
    let scene = scene(EVENTS);
    scene.sql.run("CREATE INDEX stays ON e1 (id); CREATE INDEX goes ON e2 (id)");
    let other = Sql::open(&scene.url);
    other.run("BEGIN; LOCK e1; DROP INDEX goes");
    let caller = scene.start(&[]);
    waiting_to_read_indexes(&scene);
    other.run("COMMIT");
    caller.end().expect_complete();
    scene.sql.run("DROP INDEX stays");
    assert_eq!(indexes(&scene), ALL);
}
