//! Without a flag, no command sends a record for every row, destroys the only copy of a value, or
//! reports a success that is not true.

use std::process::Command;

use dotfill::{Error, Migration, Options};

use super::replicas::{OWNER, Replicas, alter};
use crate::common::{Output, corrosion_tables, dotfill, extension};
use crate::crsqlite::a_retirement_needs_every_node::add_member;

const DROP: &str = "ALTER TABLE t DROP n";
const OWNERS: &str = "SELECT group_concat(coalesce(owner, '-')) FROM t";

/// Runs a command on `name` with the extension, and only these flags.
fn bare(scene: &Replicas, verb: &str, name: &str, on: usize, flags: &[&str]) -> Output {
    let own = [verb, &scene.folder.arg(name), "--db", &scene.db(on), "--crsqlite"];
    dotfill(&[&own[..], &[extension().to_str().unwrap()], flags].concat())
}

fn published(file: &str) -> Replicas {
    let scene = Replicas::new(2, 3, file);
    scene.close_everywhere();
    bare(&scene, "publish", "m.sql", 0, &[]).expect(0);
    scene.replicate();
    scene.folder.write("drop.sql", DROP);
    scene
}

#[test]
fn a_new_column_is_derived_in_a_file_and_in_a_folder() {
    for (file, name, flags) in [
        (OWNER.to_owned(), "m.sql", &[][..]),
        (alter(OWNER.trim_end_matches(';')), "m.sql", &["--no-undo"]),
        (OWNER.to_owned(), "", &["--replicate"]),
    ] {
        let scene = Replicas::new(2, 3, &file);
        for on in 0..2 {
            for (verb, flags) in [("plan", &[][..]), ("run", flags), ("close", &[])] {
                bare(&scene, verb, name, on, flags).expect(0);
            }
        }
        assert_eq!(scene.replicate(), 0, "{file}");
        scene.assert_everywhere(OWNERS, "o1,o2,o3");
    }
}

#[test]
fn the_library_derives_a_new_column_in_every_call() {
    for head in ["", "-- dotfill: derive\n"] {
        let scene = Replicas::new(2, 3, &format!("{head}{OWNER}"));
        let file = Migration::load(scene.folder.arg("m.sql").as_ref()).unwrap();
        let (first, options) = (scene.db(0), Options::new().crsqlite(extension()));
        assert_eq!(dotfill::plan(&first, &file, &options).unwrap().changes.len(), 1);
        dotfill::run(&first, &file, &options.clone().no_undo(true)).unwrap();
        dotfill::rollback(&first, &file, &options).unwrap();
        dotfill::run(&first, &file, &options).unwrap();
        dotfill::run_all(scene.db(1), std::slice::from_ref(&file), &options).unwrap();
        assert_eq!(scene.replicate(), 0);

        scene.on_all("UPDATE t SET n = 7 WHERE id = 2");
        let outdated = dotfill::verify(&first, &file, &options).unwrap_err();
        assert!(matches!(outdated, Error::Stopped(_)), "{outdated}");
        for db in [&first, &scene.db(1)] {
            dotfill::run_all(db, std::slice::from_ref(&file), &options).unwrap();
            dotfill::verify(db, &file, &options).unwrap();
            dotfill::close(db, &file, &options).unwrap();
        }
        scene.assert_everywhere(OWNERS, "o1,o7,o3");
        assert_eq!(dotfill::publish(&first, &file, &options).unwrap().change_records_written, 3);
    }
}

#[test]
fn the_library_sends_a_fill_only_on_request() {
    let scene = Replicas::new(2, 3, OWNER);
    scene.on(1, &alter("ALTER TABLE t ADD owner TEXT"));
    let file = Migration::load(scene.folder.arg("m.sql").as_ref()).unwrap();
    dotfill::run(scene.db(0), &file, &Options::new().crsqlite(extension()).replicate(true))
        .unwrap();
    assert!(scene.replicate() >= 3);
    scene.assert_everywhere(OWNERS, "o1,o2,o3");
}

#[test]
fn a_source_is_emptied_only_where_it_could_be_dropped() {
    let scene = Replicas::new(1, 3, OWNER);
    let refuses_all = |words: &str| {
        let rows = scene.rows(0);
        for sql in [
            "UPDATE t SET n = 0",
            "UPDATE t SET config = 'x', n = NULL WHERE id > 0",
            &alter("UPDATE t SET n = NULL"),
        ] {
            let refused = scene.other_file("run", "empty.sql", sql, &[]).expect(2);
            refused.expect_words(&["empties a source", words, "--drop-anyway"]);
        }
        assert_eq!(scene.rows(0), rows);
    };
    scene.derive_everywhere();
    refuses_all("is not closed");
    let one = |flags| scene.other_file("run", "one.sql", "UPDATE t SET n = 7 WHERE id = 2", flags);
    one(&[]).expect(2).expect_words(&["rewrites a source"]);
    one(&["--drop-anyway"]).expect(0);
    scene.close_everywhere();
    refuses_all("no change record");
    bare(&scene, "publish", "m.sql", 0, &[]).expect(0);
    scene.on(0, "INSERT INTO t (id, n) VALUES (9, 9)");
    refuses_all("t.owner of row (9)");

    scene.on(0, "UPDATE t SET owner = 'ann' WHERE id = 9");
    let run = |flags| scene.other_file("run", "empty.sql", "UPDATE t SET n = NULL", flags);
    run(&["--batch-rows-max=1", "--stage=30"]).expect(4);
    run(&[]).expect(0);
    scene.assert_everywhere(OWNERS, "o1,o7,o3,ann");
}

#[test]
fn other_writes_need_the_flag_and_deletes_do_not() {
    let scene = Replicas::new(2, 3, "");
    let before = (scene.schema(0), scene.rows(0));
    for file in [
        "UPDATE t SET n = n * 10",
        "UPDATE t SET n = 0 WHERE n IS NULL",
        "DELETE FROM t WHERE id = 1; INSERT INTO t (id) VALUES (1)",
        "ALTER TABLE t ADD c; UPDATE t SET c = random()",
        &alter("ALTER TABLE t ADD c; UPDATE t SET c = (SELECT max(n) FROM t)"),
    ] {
        scene.write_file(file);
        for name in ["m.sql", ""] {
            let refused = bare(&scene, "run", name, 0, &[]).expect(2);
            refused.expect_words(&["change records", "--replicate"]);
        }
        assert_eq!((scene.schema(0), scene.rows(0)), before, "{file}");
    }

    scene.write_file("UPDATE t SET n = n * 10");
    bare(&scene, "run", "m.sql", 0, &["--replicate", "--batch-rows-max=1", "--stage=30"]).expect(4);
    bare(&scene, "run", "m.sql", 0, &[]).expect(0);
    scene.folder.write("purge.sql", "DELETE FROM t WHERE n = 20");
    bare(&scene, "run", "purge.sql", 0, &[]).expect(0);
    scene.replicate();
    scene.assert_everywhere("SELECT group_concat(n) FROM t", "10,30");
}

#[test]
fn a_file_says_whether_a_copy_follows_its_source() {
    let copy = "ALTER TABLE t ADD saved INT; UPDATE t SET saved = (t.\"N\")";
    let scene = Replicas::new(1, 2, copy);
    bare(&scene, "run", "m.sql", 0, &[])
        .expect(2)
        .expect_words(&["dotfill: derive", "--replicate"]);
    scene.write_file(&format!("-- dotfill: derive\n{copy}"));
    bare(&scene, "run", "m.sql", 0, &[]).expect(0);
}

#[test]
fn no_file_rewrites_the_source_of_an_open_column() {
    let scene = Replicas::new(1, 3, OWNER);
    scene.replica(0).run("CREATE TABLE u (a)", []);
    scene
        .replica(0)
        .run("CREATE TRIGGER g AFTER INSERT ON u BEGIN UPDATE t SET n = NEW.a; END", []);
    bare(&scene, "run", "m.sql", 0, &[]).expect(0);
    for (sql, flag) in [
        ("INSERT INTO u VALUES (7)", "--replicate"),
        ("REPLACE INTO t (id, n) VALUES (1, 7)", "--replicate"),
        ("INSERT OR REPLACE INTO t (id, n) VALUES (1, 7)", "--replicate"),
        ("INSERT INTO t (id) VALUES (1) ON CONFLICT DO UPDATE SET n = 7", "--replicate"),
        ("UPDATE t SET n = 7 WHERE n IS NULL", "--derive"),
        ("UPDATE t SET n = n * 8", "--replicate"),
    ] {
        scene.folder.write("sale.sql", sql);
        bare(&scene, "run", "sale.sql", 0, &[flag]).expect(2).expect_words(&["rewrites a source"]);
    }
    bare(&scene, "close", "m.sql", 0, &[]).expect(0);
    bare(&scene, "run", "sale.sql", 0, &["--replicate"]).expect(0);
    scene.assert_everywhere(OWNERS, "o1,o2,o3");
}

#[test]
fn a_file_says_what_a_default_means() {
    let fill = "ALTER TABLE t ADD c INT NOT NULL DEFAULT 0; UPDATE t SET c = n + 0";
    let scene = Replicas::new(1, 2, fill);
    bare(&scene, "run", "m.sql", 0, &[]).expect(2).expect_words(&["keep-defaults"]);

    for (file, wanted) in [
        (format!("{fill} WHERE c = 0"), "1,2,7"),
        (format!("-- dotfill: keep-defaults\n{fill}"), "1,2,0"),
    ] {
        let scene = Replicas::new(1, 2, &file);
        bare(&scene, "run", "m.sql", 0, &[]).expect(0);
        scene.on(0, "INSERT INTO t (id, n) VALUES (9, 7)");
        for verb in ["close", "publish", "forget"] {
            bare(&scene, verb, "m.sql", 0, &[]).expect(0);
        }
        scene.assert_everywhere("SELECT group_concat(c) FROM t", wanted);
    }
}

#[test]
fn a_source_stays_while_a_value_is_missing_or_outdated() {
    for (write, id) in [
        ("INSERT INTO t (id, n) VALUES (9, 7)", 9),
        ("REPLACE INTO t (id, n) VALUES (2, 7)", 2),
        ("UPDATE t SET n = 7 WHERE id = 2", 2),
    ] {
        let scene = published(OWNER);
        scene.on(1, write);
        scene.replicate();
        for (verb, name) in [("run", "drop.sql"), ("forget", "m.sql")] {
            let refused = bare(&scene, verb, name, 0, &[]).expect(2);
            refused.expect_words(&[&format!("t.owner of row ({id})"), "UPDATE those cells"]);
        }
        scene.on(0, &format!("UPDATE t SET owner = 'ann' WHERE id = {id}"));
        bare(&scene, "run", "drop.sql", 0, &[]).expect(0);
    }
}

#[test]
fn forget_waits_for_the_publication() {
    let scene = Replicas::new(2, 3, OWNER);
    scene.close_everywhere();
    bare(&scene, "forget", "m.sql", 0, &[]).expect(2).expect_words(&["dotfill publish"]);
    bare(&scene, "publish", "m.sql", 0, &[]).expect(0);
    bare(&scene, "forget", "m.sql", 1, &[]).expect(2);
    scene.replicate();
    bare(&scene, "forget", "m.sql", 1, &[]).expect(0);
}

#[test]
fn close_and_publish_stop_at_a_live_node_that_is_not_known_to_have_run() {
    let scene = Replicas::new(2, 3, OWNER);
    scene.derive_everywhere();
    corrosion_tables(&scene.replica(0));
    add_member(&scene.replica(0), &scene.replica(1));
    let advice = |output: Output, label: &str| {
        let line = output.stdout.lines().find_map(|line| line.trim().strip_prefix(label));
        line.unwrap().split_whitespace().skip(1).map(str::to_owned).collect::<Vec<_>>()
    };
    let follow = |words: &[String]| dotfill(&words.iter().map(String::as_str).collect::<Vec<_>>());
    let next = advice(bare(&scene, "run", "m.sql", 0, &[]).expect(0), "next");
    assert_eq!(next[0], "run");
    let then = advice(follow(&next).expect(0), "then");
    bare(&scene, "close", "m.sql", 0, &[]).expect(2).expect_words(&["10.0.0.2", "--anyway"]);
    let next = advice(follow(&then).expect(0), "next");
    assert!(next[0] == "publish" && next.contains(&"--anyway".to_owned()), "{next:?}");

    let agent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = agent.local_addr().unwrap();
    // The refusal comes before any request to the agent.
    let config = scene.folder.arg("agent.toml");
    std::fs::write(&config, format!("[db]\npath = '{}'\n[api]\naddr = '{address}'", scene.db(0)))
        .unwrap();
    let refused = bare(&scene, "publish", "m.sql", 0, &["--agent", &config]).expect(2);
    refused.expect_words(&["10.0.0.2"]);
    assert_eq!(scene.replicate(), 0);
}

#[test]
fn outdated_rows_and_deltas_are_no_success() {
    let scene = Replicas::new(3, 3, OWNER);
    let export = |name: &str| {
        dotfill(&["export", "m", "--db", &scene.db(0), "--deltas", &scene.folder.arg(name)])
    };
    let apply =
        |name: &str, on| dotfill(&["apply", &scene.folder.arg(name), "--db", &scene.db(on)]);
    bare(&scene, "run", "m.sql", 0, &[]).expect(0);
    export("outdated").expect(0);
    scene.on_all("UPDATE t SET n = 7 WHERE id = 2");
    dotfill(&["verify", "m", "--db", &scene.db(0), "--json"])
        .expect(4)
        .expect_words(&["dotfill run"]);
    export("incomplete").expect(4);
    scene.on(2, &alter(DROP));
    apply("outdated", 1).expect(4);
    apply("incomplete", 2).expect(4);

    bare(&scene, "run", "m.sql", 0, &[]).expect(0);
    export("whole").expect(0);
    (1..3).for_each(|on| drop(apply("whole", on).expect(0)));
    scene.assert_everywhere(OWNERS, "o1,o7,o3");
}

#[test]
fn a_row_that_is_inserted_after_its_deltas_is_no_success() {
    let scene = Replicas::new(2, 3, OWNER);
    let export = |name: &str| {
        dotfill(&["export", "m", "--db", &scene.db(0), "--deltas", &scene.folder.arg(name)])
    };
    let apply = |name: &str| dotfill(&["apply", &scene.folder.arg(name), "--db", &scene.db(1)]);
    let verify = || dotfill(&["verify", "m", "--db", &scene.db(1), "--json"]);
    bare(&scene, "run", "m.sql", 0, &[]).expect(0);
    export("first").expect(0);
    apply("first").expect(0);

    // Only the first of these rows waits for a value.
    scene.on(
        1,
        "INSERT INTO t (id, n) VALUES (7, 7), (8, 8); UPDATE t SET owner = 'ann' WHERE id = 8",
    );
    scene.on(
        1,
        "UPDATE t SET owner = NULL WHERE id = 8; INSERT INTO t (id, n, owner) VALUES (9, 9, 'bo')",
    );
    assert_eq!(verify().expect(1).json["rows_different"], 1);
    apply("first").expect(4);

    scene.replicate();
    bare(&scene, "run", "m.sql", 0, &[]).expect(0);
    export("second").expect(0);
    apply("second").expect(0);
    verify().expect(0);
    scene.assert_everywhere(OWNERS, "o1,o2,o3,o7,-,bo");
}

#[test]
fn records_have_a_pace_until_the_flag_lifts_it() {
    let scene = Replicas::new(1, 2000, OWNER);
    scene.close_everywhere();
    // The last batch of 200 records is not waited for, and 250 may go at once.
    let seconds_min = (2000.0 - 450.0) / 5000.0;
    for (verb, name, sql) in [
        ("publish", "m.sql", OWNER),
        ("run", "rewrite.sql", "UPDATE t SET config = 'x'"),
        ("run", "purge.sql", "DELETE FROM t WHERE config = 'x'"),
    ] {
        let done = scene.other_file(verb, name, sql, &[]).expect(0);
        assert!(done.json["seconds"].as_f64().unwrap() > seconds_min, "{}", done.json);
    }

    let scene = Replicas::new(1, 2000, "DELETE FROM t WHERE id > 1");
    let lifted = scene.with_extension("run", 0, &["--rows-per-second", "1000M"]).expect(0);
    assert_eq!(lifted.json["throttled_seconds"], 0.0, "{}", lifted.json);
}

#[test]
fn the_environment_names_the_extension() {
    let scene = Replicas::new(1, 3, "DELETE FROM t WHERE id = 1");
    let mut run = Command::new(env!("CARGO_BIN_EXE_dotfill"));
    run.args(["run", &scene.folder.arg("m.sql"), "--db", &scene.db(0)]);
    assert_eq!(run.output().unwrap().status.code(), Some(2));
    assert_eq!(run.env("DOTFILL_CRSQLITE", extension()).output().unwrap().status.code(), Some(0));
    scene.assert_everywhere("SELECT group_concat(id) FROM t", "2,3");
}

#[test]
fn the_printed_schema_of_a_generated_column_fits_its_migration() {
    let scene = Replicas::new(1, 3, "");
    let change = "id = 'g'\n[[change]]\nkind = 'column'\ntable = 't'\ncolumn = 'owner'\n\
                  type = 'TEXT'\nvalue = \"'o' || n\"\nwritable = false";
    let (file, db) = (scene.folder.arg("g.toml"), scene.db(0));
    std::fs::write(&file, change).unwrap();
    let printed = || dotfill(&["schema", &file, "--db", &db]).expect(0).stdout;
    let added = printed();
    scene.imitate_corrosion();
    assert!(printed().contains("owner TEXT GENERATED ALWAYS"), "{}", printed());
    scene.on(0, &added);
    dotfill(&["run", &file, "--db", &db]).expect(0);
    scene.assert_everywhere(OWNERS, "o1,o2,o3");
}
