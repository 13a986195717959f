//! `-- dotfill: derive` has the effect of the flag wherever the file is run, and a derived file can
//! be planned on Corrosion and feed a late replica.

use dotfill::internal::engine::{self, RunOptions};
use dotfill::internal::monitor::Quiet;

use super::replicas::{Replicas, alter};
use crate::common::{corrosion_tables, dotfill, extension};

const FILL: &str = "ALTER TABLE t ADD app TEXT; UPDATE t SET app = config ->> 'app';";
const APPS: &str = "SELECT group_concat(app) FROM t";

#[test]
#[ignore = "slow"]
fn no_command_needs_the_flag() {
    for head in ["-- dotfill: derive\n", "\u{feff}-- Owners\r\n\r\n  --Dotfill:  Derive\r\n"] {
        let scene = Replicas::new(2, 2, &format!("{head}{FILL}"));
        assert_eq!(scene.command("plan", 0, &[]).json["changes"][0]["strategy"], "derive");
        for verb in ["run", "rollback", "run", "verify", "close"] {
            (0..2).for_each(|on| drop(scene.command(verb, on, &[]).expect(0)));
            assert_eq!(scene.replicate(), 0, "{verb}");
        }
        scene.assert_everywhere(APPS, "Web1,Web2");
    }
}

#[test]
fn a_marked_file_never_runs_as_it_is_written() {
    let scene = Replicas::new(1, 2, "");
    let before = scene.schema(0);
    for (file, flags, reason) in [
        (format!("{FILL}\n-- dotfill: derive"), &[][..], "m.sql:2"),
        (format!("-- dotfill: derived\n{FILL}"), &[], "exactly so"),
        (format!("-- dotfill: derve\n{FILL}"), &[], "exactly so"),
        (format!("/* dotfill: derive */\n{FILL}"), &[], "exactly so"),
        ("-- dotfill: derive\nUPDATE t SET n = n + 1".to_owned(), &[], "without `-- dotfill"),
        (format!("-- dotfill: derive\n{FILL}"), &["--atomic"], "this one is derived"),
    ] {
        scene.write_file(&file);
        scene.with_extension("run", 0, flags).expect(2).expect_words(&[reason]);
    }

    let file = dotfill::Migration::load(scene.folder.arg("m.sql").as_ref()).unwrap();
    let (db, options) = (scene.db(0), RunOptions::default());
    let error = engine::run(db.as_ref(), &file, &options, &Quiet).unwrap_err();
    assert!(error.to_string().contains("dotfill::derive"), "{error}");
    assert_eq!(scene.schema(0), before);
}

#[test]
#[ignore = "slow"]
fn a_folder_derives_it_between_other_files_and_keeps_the_history() {
    let scene = Replicas::new(2, 2, "");
    let folder = scene.folder.arg("migrations");
    std::fs::create_dir(&folder).unwrap();
    for (name, sql) in [
        ("1_size", "ALTER TABLE t ADD size INT DEFAULT 3;"),
        ("2_app", "-- dotfill: derive\nALTER TABLE t ADD app; UPDATE t SET app = size || id;"),
        ("3_index", "CREATE INDEX by_app ON t (app);"),
    ] {
        let text = format!("-- migrate:up\n{sql}\n-- migrate:down\n");
        std::fs::write(format!("{folder}/{name}.sql"), text).unwrap();
    }
    let library = extension().to_str().unwrap();
    let on_both = |verb: &str| {
        for on in 0..2 {
            let words = [verb, &folder, "--db", &scene.db(on), "--crsqlite", library, "--in-place"];
            dotfill(&words[..words.len() - usize::from(verb == "rollback")]).expect(0);
        }
    };
    let history = "SELECT coalesce(group_concat(version), '') FROM schema_migrations";

    on_both("plan");
    on_both("run");
    (0..3).for_each(|_| on_both("rollback"));
    scene.assert_everywhere(history, "");
    on_both("run");
    on_both("run");
    scene.assert_everywhere(history, "1,2,3");
    scene.assert_everywhere(APPS, "31,32");
    assert_eq!(scene.replicate(), 0);
}

#[test]
fn on_corrosion_the_plan_comes_before_the_column() {
    let scene = Replicas::new(1, 6, FILL);
    corrosion_tables(&scene.replica(0));
    let plan = scene.command("plan", 0, &["--derive", "--replicas", "3"]).expect(0);
    assert_eq!(plan.json["changes"][0]["cells"]["to_fill"]["about"], 6, "{}", plan.json);
    plan.expect_words(&["app TEXT", "schema files"]);

    let refused = scene.command("run", 0, &["--derive"]).expect(2);
    refused.expect_words(&["schema files", "m.sql --rolling"]);
    assert_eq!(scene.replica(0).count("SELECT count(*) FROM pragma_table_info('t')"), 3);
}

#[test]
fn on_corrosion_the_plan_also_comes_before_the_index() {
    let scene = Replicas::new(1, 6, &format!("{FILL} CREATE INDEX by_app ON t (app)"));
    corrosion_tables(&scene.replica(0));
    let plan = scene.command("plan", 0, &["--derive"]).expect(0);
    assert_eq!(plan.json["indexes"][0]["rows"], 6, "{}", plan.json);
    assert!(plan.stderr.contains("app TEXT"), "{}", plan.stderr);
    scene.command("run", 0, &["--derive"]).expect(2).expect_words(&["app TEXT"]);

    scene.on(0, &alter("ALTER TABLE t ADD app TEXT"));
    let built = scene.command("run", 0, &["--derive"]).expect_complete();
    built.expect_words(&["by_app", "next: corrosion reload"]);
}

#[test]
fn a_file_with_indexes_feeds_a_late_replica() {
    let file =
        format!("CREATE INDEX by_config ON t (config); {FILL} CREATE INDEX by_app ON t (app)");
    let scene = Replicas::new(3, 2, &file);
    let (during, after) = (scene.folder.arg("during"), scene.folder.arg("after"));
    scene.command("run", 0, &["--derive", "--close", "--deltas", &during]).expect_complete();
    for on in [0, 2] {
        scene.on(on, &alter("DROP INDEX IF EXISTS by_config; ALTER TABLE t DROP config"));
    }
    dotfill(&["export", "m", "--db", &scene.db(0), "--deltas", &after]).expect(0);

    for (on, deltas, indexes) in [(1, &during, "by_app,by_config"), (2, &after, "by_app")] {
        for _ in 0..2 {
            dotfill(&["apply", deltas, "--db", &scene.db(on)]).expect(0);
        }
        scene.doctor(on).expect(0);
        dotfill(&["close", "m", "--db", &scene.db(on)]).expect(0);
        let names = "SELECT group_concat(name ORDER BY name) FROM pragma_index_list('t')";
        assert_eq!(scene.replica(on).value::<String>(names, []), indexes);
    }
    scene.assert_everywhere(APPS, "Web1,Web2");
}
