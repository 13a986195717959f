//! The source and the target of a derived column stay until that is safe, and no command empties
//! values that cannot be derived again.

use super::replicas::{Replicas, alter};
use crate::common::job::column;
use crate::common::{Replica, dotfill, merge, plain_db};
use crate::crsqlite::fleet::Service;

const APP: &str = "-- dotfill: derive
                   ALTER TABLE t ADD app TEXT; UPDATE t SET app = config ->> 'app' WHERE n > 0";
const DROP: &str = "ALTER TABLE t DROP CONFIG";
const APPS: &str = "SELECT group_concat(app) FROM t";

fn rebuild() -> String {
    alter(
        "CREATE TABLE x (id INTEGER NOT NULL PRIMARY KEY, n, app); \
         INSERT INTO x SELECT id, n, app FROM t; DROP TABLE t; ALTER TABLE x RENAME TO t",
    )
}

fn edit_schema(old: &str, new: &str) -> String {
    format!(
        "PRAGMA writable_schema = ON; \
         UPDATE sqlite_schema SET sql = replace(sql, '{old}', '{new}') WHERE name = 't'; \
         PRAGMA writable_schema = OFF"
    )
}

#[test]
#[ignore = "slow"]
fn a_file_waits_for_the_steps_that_remain() {
    let scene = Replicas::new(1, 3, APP);
    let rebuild = rebuild();
    let of_sources = [
        DROP,
        "ALTER TABLE t DROP n",
        "ALTER TABLE T RENAME config TO settings; ALTER TABLE t DROP settings",
        &rebuild,
        &edit_schema("config", "settings"),
        "SELECT crsql_as_table('t'); DROP TABLE t",
    ];
    let of_target = ["ALTER TABLE t DROP app", "ALTER TABLE t RENAME app TO a"];
    let assert_refused = |files: &[&str], words: &[&str]| {
        let before = scene.schema(0);
        for (file, verb) in files.iter().flat_map(|file| [(file, "plan"), (file, "run")]) {
            scene.other_file(verb, "next.sql", file, &[]).expect(2).expect_words(words);
        }
        assert_eq!(scene.schema(0), before);
    };

    scene.command("run", 0, &[]).expect_complete();
    assert_refused(&of_sources, &["next.sql:1", "dotfill close m", "dotfill publish m"]);
    assert_refused(&of_target, &["dotfill close m", "dotfill publish m"]);
    scene.other_file("run", "next.sql", DROP, &["--drop-anyway"]).expect(2);
    let unrelated = "ALTER TABLE t ADD a; ALTER TABLE t RENAME a TO b; ALTER TABLE t DROP b";
    scene.other_file("run", "other.sql", unrelated, &[]).expect_complete();

    scene.command("close", 0, &[]).expect_complete();
    assert_refused(&of_sources, &["3 of its values", "dotfill publish m"]);
    assert_refused(&of_target, &["3 of its values", "dotfill publish m"]);
    scene.other_file("run", "drop.sql", DROP, &["--drop-anyway"]).expect_complete();

    scene.with_extension("publish", 0, &[]).expect(0);
    scene.other_file("run", "rebuild.sql", &rebuild, &[]).expect_complete();
    scene.assert_everywhere(APPS, "Web1,Web2,Web3");
    scene.command("forget", 0, &[]).expect(0);
    scene.other_file("run", "next.sql", of_target[1], &[]).expect_complete();
}

#[test]
fn a_closed_columns_source_can_be_renamed_and_stays_guarded() {
    let scene = Replicas::new(1, 3, APP);
    scene.close_everywhere();
    let rename = "ALTER TABLE t RENAME config TO settings";
    scene.other_file("run", "rename.sql", rename, &[]).expect_complete();
    let refused = scene.other_file("run", "next.sql", "ALTER TABLE t DROP settings", &[]);
    refused.expect(2).expect_words(&["3 of its values"]);
    scene.other_file("rollback", "rename.sql", rename, &[]).expect_complete();
    scene.other_file("run", "next.sql", DROP, &[]).expect(2).expect_words(&["3 of its values"]);
}

/// A folder cannot `forget` its file, because it would then run it again.
#[test]
fn a_published_column_is_dropped_or_renamed_without_forget() {
    let replace = "ALTER TABLE t DROP config; ALTER TABLE t RENAME app TO config";
    for (file, column) in [("ALTER TABLE t DROP APP", "n"), (replace, "config")] {
        let scene = Replicas::new(1, 3, APP);
        scene.command("run", 0, &["--close"]).expect_complete();
        scene.with_extension("publish", 0, &[]).expect_complete();
        scene.other_file("run", "next.sql", file, &[]).expect_complete();

        scene.on(0, &format!("INSERT INTO t (id, {column}) VALUES (9, 9); UPDATE t SET id = -id"));
        scene.assert_everywhere(
            "SELECT count(*) || '' FROM t__crsql_clock WHERE col_name = 'app'",
            "0",
        );
        scene.assert_everywhere(
            "SELECT group_concat(config) FROM t WHERE id = -1",
            if file == replace { "Web1" } else { r#"{"app":"Web1"}"# },
        );
        scene.command("forget", 0, &[]).expect(0);
        scene.doctor(0).expect(0);
    }
}

#[test]
fn each_replica_waits_for_the_published_records() {
    let scene = Replicas::new(2, 3, APP);
    scene.derive_everywhere();
    (0..2).for_each(|on| drop(scene.command("close", on, &[]).expect_complete()));
    scene.with_extension("publish", 1, &[]).expect(0);
    scene.other_file("run", "drop.sql", DROP, &[]).expect(2).expect_words(&["arrived here"]);

    scene.replicate();
    scene.other_file("run", "drop.sql", DROP, &[]).expect_complete();
    let late =
        Replica::with_tables("CREATE TABLE t (id INTEGER NOT NULL PRIMARY KEY, n, app)", &["t"]);
    merge(&scene.replica(0), &late);
    assert_eq!(late.value::<String>(APPS, []), "Web1,Web2,Web3");
}

#[test]
fn the_rollback_of_an_earlier_file_waits_too() {
    let scene = Replicas::new(1, 3, &APP.replace("config", "settings"));
    let rename = "ALTER TABLE t RENAME config TO settings";
    scene.other_file("run", "earlier.sql", rename, &[]).expect_complete();
    scene.command("run", 0, &[]).expect_complete();
    let refused = scene.other_file("rollback", "earlier.sql", rename, &[]);
    refused.expect(6).expect_words(&["migration m derives"]);

    scene.command("rollback", 0, &[]).expect_complete();
    scene.other_file("rollback", "earlier.sql", rename, &[]).expect_complete();
}

#[test]
fn a_plain_table_keeps_a_source_while_rows_wait() {
    let db = plain_db("CREATE TABLE t (id INTEGER PRIMARY KEY, a); INSERT INTO t VALUES (1, 1)");
    let path = |name: &str| db.folder().join(name).display().to_string();
    std::fs::write(path("m.toml"), format!("id = \"m\"\n{}", column("t", "b", "INT", "a * 2", "")))
        .unwrap();
    std::fs::write(path("drop.sql"), "ALTER TABLE t DROP a").unwrap();
    let command = |verb: &str, name: &str| dotfill(&[verb, &path(name), "--db", db.db()]);

    command("run", "m.toml").expect(0);
    db.execute_batch("INSERT INTO t (id, a) VALUES (2, 2)").unwrap();
    command("run", "drop.sql").expect(2).expect_words(&["not derived yet"]);
    command("run", "m.toml").expect(0);
    command("run", "drop.sql").expect(0);
    command("rollback", "m.toml").expect(2).expect_words(&["dotfill forget m"]);
    assert_eq!(db.texts("SELECT group_concat(b) FROM t"), [Some("2,4".to_owned())]);
}

#[test]
fn a_plain_table_keeps_every_name_while_rows_wait() {
    let rebuild = |columns: &str| {
        let typed = columns.replace('b', "b INT");
        format!(
            "CREATE TABLE x (id INTEGER PRIMARY KEY, {typed}); \
             INSERT INTO x SELECT id, {columns} FROM t; DROP TABLE t; ALTER TABLE x RENAME TO t"
        )
    };
    let files = [
        "ALTER TABLE t RENAME a TO z",
        "ALTER TABLE t RENAME b TO z",
        "ALTER TABLE t RENAME TO u",
        "ALTER TABLE t DROP a; ALTER TABLE t ADD a",
        &rebuild("a"),
        &rebuild("b"),
        &edit_schema(" a,", " z,"),
    ];
    // The application's own rebuild drops the triggers, so that the new row is not even marked.
    for before in [String::new(), rebuild("a, b")] {
        let db =
            plain_db("CREATE TABLE t (id INTEGER PRIMARY KEY, a); INSERT INTO t VALUES (1, 1)");
        let path = |name: &str| db.folder().join(name).display().to_string();
        let run = |name: &str, text: &str| {
            std::fs::write(path(name), text).unwrap();
            dotfill(&["run", &path(name), "--db", db.db()])
        };
        run("m.toml", &format!("id = 'm'\n{}", column("t", "b", "INT", "a * 2", ""))).expect(0);
        run("next.sql", "ALTER TABLE t DROP b").expect(2).expect_words(&["dotfill close m"]);

        db.execute_batch(&format!("{before}; INSERT INTO t (id, a) VALUES (2, 2)")).unwrap();
        for file in files {
            run("next.sql", file).expect(2).expect_words(&["not derived yet"]);
        }
        run("other.sql", "ALTER TABLE t ADD c; ALTER TABLE t RENAME c TO d").expect(0);
        dotfill(&["run", "m", "--db", db.db(), "--close"]).expect(0);
        run("next.sql", &rebuild("b")).expect(0);
        assert_eq!(db.texts("SELECT group_concat(b) FROM t"), [Some("2,4".to_owned())]);
    }
}

#[test]
fn after_the_application_has_dropped_the_source_close_keeps_the_values() {
    let file = format!("{APP}; ALTER TABLE t ADD twice; UPDATE t SET twice = id * 2");
    let scene = Replicas::new(2, 2, &file);
    scene.derive_everywhere();
    scene.on(0, "INSERT INTO t (id) VALUES (3)");
    scene.on_all(&alter(DROP));

    scene.command("run", 0, &[]).expect(2).expect_words(&["dotfill close m"]);
    let refused = scene.command("rollback", 0, &[]).expect(2);
    refused.expect_words(&["cannot be derived again", "dotfill close m"]);
    scene.command("close", 0, &[]).expect_complete().expect_words(&["unverified", "1 changed"]);
    let values = "SELECT group_concat(quote(app) || twice) FROM t";
    assert_eq!(scene.replica(0).value::<String>(values, []), "'Web1'2,'Web2'4,NULL6");
    scene.command("forget", 0, &[]).expect(2).expect_words(&["dotfill publish m"]);
    scene.command("forget", 0, &["--anyway"]).expect(0);

    scene.command("rollback", 1, &["--drop-anyway"]).expect_complete();
    assert_eq!(scene.replica(1).count("SELECT count(app) FROM t"), 0);
}

#[test]
fn a_chained_migration_closes_after_its_source() {
    let scene = Replicas::new(1, 2, APP);
    let chained = "-- dotfill: derive\nALTER TABLE t ADD loud; UPDATE t SET loud = upper(app)";
    scene.command("run", 0, &[]).expect_complete();
    for (verb, flags) in [("run", &["--close"][..]), ("close", &[])] {
        let refused = scene.other_file(verb, "loud.sql", chained, flags).expect(2);
        refused.expect_words(&["dotfill close m"]);
    }

    scene.on(0, "INSERT INTO t (id, config, n) VALUES (3, '{\"app\":\"late\"}', 1)");
    scene.command("close", 0, &[]).expect_complete();
    scene.other_file("close", "loud.sql", chained, &[]).expect_complete();
    scene.assert_everywhere("SELECT group_concat(loud) FROM t", "WEB1,WEB2,LATE");
}

#[test]
#[ignore = "slow"]
fn a_forgotten_conversion_is_not_repeated_by_the_next_replica() {
    for (sql, values) in [
        ("UPDATE t SET n = n * 10", "10,20,30"),
        ("UPDATE t SET n = 3 WHERE n = 2; UPDATE t SET n = 2 WHERE n = 1", "2,3,3"),
        ("DELETE FROM t WHERE n = 1; UPDATE t SET n = 1 WHERE n = 2", "1,3"),
    ] {
        let scene = Replicas::new(2, 3, sql);
        (0..2).for_each(|on| drop(Service::of("node", &scene.replica(on))));
        for on in 0..2 {
            scene.with_extension("run", on, &["--close"]).expect_complete();
            scene.command("forget", on, &[]).expect(0);
            scene.replicate();
        }
        scene.assert_everywhere("SELECT group_concat(n) FROM t", values);
    }
}

#[test]
fn the_claim_on_a_recurring_job_ends_with_forget() {
    let scene = Replicas::new(2, 6, "UPDATE t SET n = 0 WHERE n = (SELECT max(n) FROM t)");
    (0..2).for_each(|on| drop(Service::of("node", &scene.replica(on))));
    for (round, on) in [0, 1, 0, 1].into_iter().enumerate() {
        let run = scene.with_extension("run", on, &["--close"]).expect_complete();
        assert_eq!(run.counter("rows_written"), 1, "round {round}");
        scene.replicate();
        if round == 1 {
            scene.with_extension("forget", on, &[]).expect(0);
        } else {
            scene.command("forget", on, &[]).expect(0);
        }
        scene.replicate();
    }
    scene.assert_everywhere("SELECT group_concat(n) FROM t", "1,0,0,0,0");
}
