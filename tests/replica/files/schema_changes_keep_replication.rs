//! Schema statements do what they do in `SQLite` with the extension, and never end replication unasked.

use super::replicas::{Replicas, alter};
use crate::common::corrosion_tables;

const NEW_TABLE: &str = "CREATE TABLE u (id NOT NULL PRIMARY KEY, v); SELECT crsql_as_crr('u');
                         INSERT INTO u VALUES (1, 2); SELECT crsql_finalize()";

#[track_caller]
fn assert_replicates(scene: &Replicas) {
    assert_eq!(scene.schema(0), scene.schema(1));
    scene.on(0, "INSERT INTO t (id) VALUES (99); UPDATE t SET config = 'x' WHERE id = 1");
    scene.replicate();
    assert_eq!(scene.rows(0), scene.rows(1));
    scene.doctor(0).expect(0);
}

#[test]
#[ignore = "slow"]
fn an_alter_is_written_or_implied() {
    let rebuild = "CREATE TABLE x (id INTEGER NOT NULL PRIMARY KEY, config TEXT, n REAL);
                   INSERT INTO x SELECT * FROM t; DROP TABLE t; ALTER TABLE x RENAME TO t";
    let bare =
        ["ALTER TABLE T ADD c DEFAULT 4", "ALTER TABLE t RENAME n TO m", "ALTER TABLE t DROP n"];
    let inside =
        [rebuild, "CREATE INDEX i ON t (n)", "ALTER TABLE t ADD c; UPDATE t SET c = n + 1"];
    let files = bare.into_iter().chain(inside).map(|sql| (alter(sql), sql));

    for (file, sql) in files.chain(bare.map(|sql| (sql.to_owned(), sql))) {
        let scene = Replicas::new(2, 9, &file);
        scene.command("plan", 0, &[]).expect(0);
        scene.with_extension("run", 0, &[]).expect_complete();
        scene.on(1, &alter(sql));
        assert_replicates(&scene);
    }
}

#[test]
fn a_new_table_records_the_rows_of_its_file() {
    let copy = "CREATE TABLE seen AS SELECT count(*) AS n FROM crsql_changes \
                WHERE site_id = crsql_site_id() AND cid = 'v'";
    let scene = Replicas::new(1, 3, &format!("{NEW_TABLE}; {copy}"));
    scene.command("run", 0, &[]).expect(2).expect_words(&["--crsqlite"]);
    scene.with_extension("plan", 0, &[]).expect(0);
    scene.with_extension("run", 0, &[]).expect_complete();
    assert_eq!(scene.replica(0).count("SELECT n FROM seen"), 1);
}

#[test]
fn a_rollback_leaves_no_trace_in_the_tables_of_cr_sqlite() {
    for file in [
        NEW_TABLE,
        "ALTER TABLE t ADD c; UPDATE t SET c = n",
        "ALTER TABLE t RENAME id TO k",
        &alter("ALTER TABLE t RENAME n TO m; ALTER TABLE t ADD c; UPDATE t SET c = m"),
    ] {
        let scene = Replicas::new(2, 9, file);
        scene.with_extension("run", 0, &[]).expect_complete();
        scene.with_extension("rollback", 0, &[]).expect_complete();
        assert_replicates(&scene);
    }
}

#[test]
fn a_file_that_is_refused_or_fails_changes_nothing() {
    let scene = Replicas::new(2, 900, "");
    for (file, code, reason) in [
        ("SELECT crsql_begin_alter('t'); ALTER TABLE t ADD c", 2, "never committed"),
        ("SELECT crsql_commit_alter('t')", 2, "crsql_begin_alter"),
        ("SELECT crsql_as_crr(name) FROM sqlite_schema", 2, "in advance"),
        ("CREATE TABLE u (a); SELECT crsql_as_crr('u')", 2, "primary key"),
        ("DROP TABLE t", 2, "crsql_as_table"),
        ("DROP TRIGGER IF EXISTS t__crsql_utrig", 2, "belongs to cr-sqlite"),
        ("ALTER TABLE t RENAME TO u", 2, "clock table"),
        (&alter("CREATE UNIQUE INDEX i ON t (n)"), 2, "unique"),
        (&alter("ALTER TABLE t ADD c; UPDATE t SET config = NULL"), 1, "NOT NULL"),
    ] {
        scene.write_file(file);
        scene.with_extension("run", 0, &[]).expect(code).expect_words(&[reason]);
        assert_eq!(scene.schema(0), scene.schema(1), "{file}");
    }

    scene.write_file("ALTER TABLE t DROP n");
    scene.with_extension("run", 0, &["--max-lock", "1ms", "--in-place"]).expect(6);
    scene.write_file("ALTER TABLE t ADD c");
    scene.with_extension("run", 0, &["--max-lock", "1ms"]).expect_complete();
}

#[test]
fn doctor_finds_each_damage_and_run_refuses_unrecorded_writes() {
    for (damage, words, is_refused) in [
        ("DROP TRIGGER t__crsql_utrig", "lost cr-sqlite's triggers", true),
        ("ALTER TABLE t ADD c", "lack its column", true),
        ("ALTER TABLE t__crsql_clock RENAME TO t__crsql_v2_clock", "0.17", true),
        ("ALTER TABLE t RENAME config TO c", "missing column", false),
        ("DROP TABLE t", "clock table remains", false),
        ("CREATE UNIQUE INDEX i ON t (n)", "unique index", false),
    ] {
        let scene = Replicas::new(1, 6, "UPDATE t SET n = 0 WHERE n IS NULL");
        scene.on(0, damage);
        scene.doctor(0).expect(1).expect_words(&[words]);
        for flags in [&[][..], &["--derive"]].into_iter().filter(|_| is_refused) {
            scene.with_extension("run", 0, flags).expect(2).expect_words(&[words]);
        }
    }
}

#[test]
fn an_empty_alter_repairs_a_table() {
    let scene = Replicas::new(2, 6, &(alter("") + "UPDATE t SET n = 0"));
    scene.on(0, "DROP TRIGGER t__crsql_utrig");
    scene.with_extension("run", 0, &[]).expect_complete();
    assert_replicates(&scene);
}

#[test]
fn a_unique_index_gets_a_warning() {
    let scene =
        Replicas::new(1, 6, "-- dotfill: allow new-constraint\nCREATE UNIQUE INDEX i ON t (n)");
    scene.command("plan", 0, &["--deny", "replicated-unique"]).expect(6);
    scene.command("plan", 0, &["--deny", "all"]).expect(0);
    scene.command("run", 0, &[]).expect_complete().expect_words(&["merges fail"]);
}

#[test]
fn on_corrosion_run_checks_what_the_agent_has_added() {
    let file = alter("ALTER TABLE t ADD c INT DEFAULT 3")
        + "CREATE TABLE u (id NOT NULL PRIMARY KEY); SELECT crsql_as_crr('u');";
    let scene = Replicas::new(1, 3, &file);
    corrosion_tables(&scene.replica(0));
    scene.with_extension("run", 0, &[]).expect(2).expect_words(&["dotfill schema"]);
    scene.command("schema", 0, &[]).expect(0).expect_words(&["DEFAULT 3", "CREATE TABLE u"]);

    scene.on(0, &file);
    let schema = scene.schema(0);
    for verb in ["plan", "run", "verify", "rollback"] {
        scene.command(verb, 0, if verb == "run" { &["--in-place"] } else { &[] }).expect(0);
    }
    assert_eq!(scene.schema(0), schema);
}
