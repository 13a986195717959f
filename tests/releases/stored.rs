//! Databases that a release has worked on.

use std::fs;

use crate::RELEASES;
use crate::fixture::Fixture;

const LOUD: &str = "SELECT loud FROM people ORDER BY id";
/// After the application's writes in `tools/fixtures.py`.
const DERIVED: &str = "AL mine CY DI ED FLO GUS";
const LABELS: &str = "SELECT id, element FROM labels_now ORDER BY 1, 2";
const OURS: &str = "SELECT name FROM sqlite_schema WHERE name GLOB '_dotfill*'";
const UNMARKED: &str = "SELECT name FROM sqlite_schema WHERE type = 'trigger' \
                        AND name GLOB '_dotfill*' AND sql NOT LIKE '%/* version %'";
const SCHEMA: &str = "SELECT sql FROM sqlite_schema";

fn each(names: &[&str], test: impl Fn(Fixture)) {
    for release in RELEASES {
        for name in names {
            eprintln!("{release}/{name}");
            test(Fixture::stored(release, name));
        }
    }
}

#[test]
fn commands_that_only_read_write_nothing() {
    for (name, id) in [("following", "upper"), ("closed", "upper"), ("set-held", "labels")] {
        each(&[name], |scene| {
            let before = fs::read(scene.folder.path("app.db")).unwrap();
            let status = &scene.done("status")["migrations"][0];
            assert_eq!(status["phase"], if name == "closed" { "closed" } else { "following" });
            assert!(status["problem"].is_null() && status["verified"]["rows"] != 0, "{status}");
            let findings = scene.call("doctor --db app.db --json").stdout;
            assert!(findings.contains("\"ok\"") && !findings.contains("\"wrong\""), "{findings}");
            for command in ["digest", "report", "quarantine list"] {
                scene.done(&format!("{command} {id}"));
            }
            assert!(before == fs::read(scene.folder.path("app.db")).unwrap());
        });
    }
}

#[test]
fn a_column_continues_and_keeps_what_users_wrote() {
    each(&["half", "following", "crsqlite", "applied"], |scene| {
        scene.done("run upper.toml");
        assert_eq!((scene.rows(LOUD).as_str(), scene.rows(UNMARKED).as_str()), (DERIVED, ""));
        for command in ["verify", "wait", "close", "forget --anyway"] {
            scene.done(&format!("{command} upper"));
        }
        assert_eq!((scene.rows(LOUD).as_str(), scene.rows(OURS).as_str()), (DERIVED, ""));
    });
}

#[test]
fn a_derived_sql_file_continues() {
    let scene = Fixture::stored("2026-12.5", "derived-file");
    scene.folder.write("loud.sql", crate::fixture::text("files/loud.sql"));
    for command in ["run loud.sql", "verify loud", "close loud.sql", "forget loud --anyway"] {
        scene.done(command);
    }
    assert_eq!((scene.rows(LOUD).as_str(), scene.rows(OURS).as_str()), (DERIVED, ""));
}

#[test]
fn a_replicated_column_gets_the_rule_of_ownership() {
    let rule = "SELECT substr(name, 12) FROM sqlite_schema WHERE type = 'trigger' \
                AND name GLOB '_dotfill*' AND sql LIKE '%crsql_clock%' ORDER BY 1";
    let open = "raise_insert raise_update reset_moved reset_replace";
    let earlier = "raise_insert raise_update reset_move reset_moved reset_replace";
    each(&["crsqlite"], |scene| {
        scene.done("run upper");
        assert_eq!(scene.rows(rule), open);
    });

    let scene = Fixture::stored("2026-12.5", "derived-file");
    assert_eq!(scene.rows(rule), "move reset");
    scene.done("close loud");
    assert_eq!(scene.rows(rule), "carry_move outdate raise_insert raise_update");
    assert_eq!(scene.rows(LOUD), DERIVED);

    let scene = Fixture::stored("2026-12.6", "derived-file");
    assert_eq!(scene.rows(&rule.replace("crsql_clock", "/* rule 1 */")), earlier);
    scene.done("run loud");
    assert_eq!(scene.rows(&rule.replace("crsql_clock", "/* rule format _ */")), open);

    let scene = Fixture::stored("2027-01", "derived-file");
    assert_eq!(scene.rows(rule), earlier);
    scene.done("run loud");
    assert_eq!(scene.rows(rule), open);
    assert_eq!(scene.rows(&rule.replace("crsql_clock", "/* rule format 4 */")), "reset_moved");
}

#[test]
fn triggers_are_replaced_even_if_no_row_has_changed() {
    each(&["following"], |scene| {
        scene.sql("DELETE FROM people WHERE id IN (1, 2, 7); DELETE FROM _dotfill_dirty_1");
        scene.done("run upper.toml");
        assert_eq!(scene.rows(UNMARKED), "");
    });
}

#[test]
fn a_set_is_rolled_back() {
    each(&["set-both"], |scene| {
        for mode in ["read-new-write-old", "read-old-write-old"] {
            scene.done(&format!("rollback labels --to {mode}"));
        }
        scene.done("rollback labels");
        scene.done("forget labels");
        assert_eq!(scene.rows(OURS), "");
        assert_eq!(scene.rows("SELECT count(labels) FROM posts"), "3");
    });
}

#[test]
fn a_column_is_rolled_back() {
    each(&["half", "following", "crsqlite", "applied"], |scene| {
        scene.done("rollback upper");
        scene.done("forget upper");
        assert_eq!(scene.rows(LOUD), "- mine - - - - -");
        assert_eq!(scene.rows(OURS), "");
    });
}

#[test]
fn the_old_triggers_keep_working_after_another_migration_upgraded_the_tables() {
    each(&["following"], |scene| {
        scene.done("run labels.toml");
        assert_eq!(
            scene.rows("SELECT kind, reads FROM _dotfill_changes WHERE n = 1"),
            r#"column:[["people","name"]]"#
        );
        scene.sql("UPDATE people SET loud = 'too' WHERE id = 3; UPDATE people SET name = 'x'");
        scene.done("run upper");
        assert_eq!(scene.rows(LOUD), "X mine too X X X X");
    });
}

#[test]
fn a_null_that_a_user_wrote_stays() {
    each(&["nulls"], |scene| {
        scene.done("run upper");
        assert_eq!(scene.rows(LOUD), "ADA BOB - DI ED FLO");
    });
}

#[test]
fn derived_cells_get_clock_rows_at_version_0() {
    each(&["crsqlite"], |scene| {
        scene.done("pause upper");
        // The user's write in row 2 has version 1, or 2 since 2026-12.6.
        let clocks = "SELECT key, col_version > 0 FROM people__crsql_clock \
                      WHERE col_name = 'loud' AND key < 7";
        assert_eq!(scene.rows(clocks), "1:0 2:1 3:0 4:0 5:0 6:0");
    });
}

#[test]
fn an_upgrade_that_fails_at_its_end_changes_nothing() {
    let scene = Fixture::stored("2026-11", "crsqlite");
    // It refuses the second clock row that the upgrade adds.
    scene.sql("ALTER TABLE people__crsql_clock ADD no INT CHECK (key <> 3 OR col_name <> 'loud')");
    let before = scene.rows(SCHEMA);
    scene.ends(1, "pause upper");
    assert_eq!(scene.rows(SCHEMA), before);
    scene.sql("ALTER TABLE people__crsql_clock DROP no");
    scene.done("run upper");
    assert_eq!(scene.rows(LOUD), DERIVED);
}

#[test]
fn old_triggers_that_were_dropped_or_follow_a_renamed_column_count_as_lost() {
    let renamed = "ALTER TABLE people RENAME name TO former; ALTER TABLE people ADD name TEXT";
    for damage in ["DROP TRIGGER _dotfill_1_target", renamed] {
        each(&["following"], |scene| {
            scene.sql(damage);
            let problem = &scene.call("status --db app.db --json").stdout;
            assert!(problem.contains("_dotfill_1_"), "{damage}");
        });
    }
}

#[test]
fn a_closed_migration_is_forgotten() {
    each(&["closed"], |scene| {
        scene.done("wait upper");
        scene.ends(2, "rollback upper");
        scene.done("forget upper");
        assert_eq!((scene.rows(LOUD).as_str(), scene.rows(OURS).as_str()), (DERIVED, ""));
        assert_eq!(scene.rows("SELECT name FROM pragma_index_list('people')"), "people_loud");
    });
}

#[test]
fn named_and_guarded_objects_keep_refusing_old_writes() {
    for (name, want) in [("set-named", [true, true, false]), ("set-guarded", [true, false, false])]
    {
        let scene = Fixture::stored("2026-12.5", name);
        scene.done("run labels");

        let write =
            |id: i64| scene.conn().execute("UPDATE posts SET labels = '[7]' WHERE id = ?1", [id]);
        assert_eq!([1, 2, 3].map(|id| write(id).is_err()), want, "{name}");
    }
}

#[test]
fn brief_reports_are_read() {
    let status = Fixture::stored("2026-12.5", "brief-reports").done("fleet status assignees");
    let node = &status["nodes"][9];
    assert!(node["mode"] == "compact-old" && node["phase"] == "closed", "{node}");
    assert!(node["percent"] == 100 && node["rows"] == "equal", "{node}");
}

#[test]
fn a_set_derives_what_was_noted_and_advances() {
    each(&["set-both", "set-cohort"], |scene| {
        scene.done("run labels");
        assert_eq!(
            (scene.rows(LABELS).as_str(), scene.rows(UNMARKED).as_str()),
            ("1:a 1:b 2:c 3:d", "")
        );
        scene.done("advance labels --alone --to read-new-write-new");
        assert!(scene.conn().execute("UPDATE posts SET labels = '[]'", []).is_err());
        scene.done("verify labels");
    });
}

#[test]
fn writes_that_arrived_in_a_closed_epoch_wait_and_are_replayed() {
    for (name, waiting, all) in
        [("set-held", 2, "1:a 1:b 1:held 2:c 3:d"), ("set-rows", 1, "1:a 1:b 2:c 3:d")]
    {
        each(&[name], |scene| {
            scene.done("run labels");
            assert_eq!(
                (scene.rows(LABELS).as_str(), scene.rows(UNMARKED).as_str()),
                ("1:a 1:b 2:c", "")
            );
            assert_eq!(scene.done("quarantine list")["rows_total"], waiting);
            // Each is counted once, and has the remove that replicas which derived its element need.
            let counts =
                "SELECT sum(writes), (SELECT count(*) FROM label_removes) FROM _dotfill_outcomes";
            assert_eq!(scene.rows(counts), format!("{waiting}:{waiting}"));
            scene.done("quarantine replay --all");
            assert_eq!(scene.rows(LABELS), all);
        });
    }
}

#[test]
fn the_triggers_of_a_forgotten_set_survive_the_next_migration() {
    each(&["set-forgotten"], |scene| {
        scene.done("run upper.toml --close");
        scene.done("forget upper");
        assert!(scene.conn().execute("UPDATE posts SET labels = '[\"x\"]'", []).is_err());
        scene.sql("INSERT INTO posts(id) VALUES (4)");
        assert_eq!(scene.rows(LABELS), "1:a 1:b 2:c");
    });
}

#[test]
fn what_a_later_release_stored_is_refused_with_that_reason() {
    let edit = "PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = replace(sql, '/* version ', '/* version 9') WHERE";
    for later in [
        format!("{edit} type = 'table'"),
        format!("{edit} type = 'trigger'"),
        "UPDATE _dotfill_migrations SET proof = replace(proof, '{\"version\":', '{\"version\":9')"
            .to_owned(),
    ] {
        let scene = Fixture::with("app.sql");
        scene.done("run upper.toml");
        scene.sql(&later);
        let said = scene.ends(2, "run upper.toml").stderr;
        assert!(said.contains("a later release"), "{later}: {said}");
    }
}
