//! Databases in which a release has run SQL files, or has left them half done.

use rusqlite::config::DbConfig;

use crate::fixture::Fixture;
use crate::with_sql_files;

const PEOPLE: &str = "SELECT * FROM people ORDER BY id";
/// The first rows with the application's writes in `tools/fixtures.py`.
const UNMIGRATED: &str = "1:Al 2:Bob 3:Cy 4:Di 6:Flo 7:Gus";
const OURS: &str = "SELECT name FROM sqlite_schema WHERE name GLOB '*_dotfill*'";
const COLUMNS: &str = "SELECT name FROM pragma_table_info('people')";
const INDEXES: &str = "SELECT name FROM pragma_index_list('people')";

/// Runs `test` on a database of each release that has stored one of this name, and checks that it ends clean.
fn each(name: &str, id: &str, test: impl Fn(&Fixture)) {
    let all = with_sql_files();
    let releases = match name {
        // Later releases build an index without a copy of its table.
        "index-half" => &all[2..3],
        // Later releases close a cut-over, and leave no undo log of it.
        "cut-switched" => &all[3..12],
        "shortcut-few-switched" | "reused-switched" => &all[4..12],
        _ if name == "keyless-renumbered" || name.starts_with("cause-") => &all[7..12],
        _ if name.starts_with("keyless-") => &all[7..],
        "writes-half" => &all[8..12],
        "copy-half" => &all[11..12],
        "fill-half" | "exact-half" => &all[12..],
        _ if name.starts_with("closed-") => &all[12..],
        "summed-kept" | "summed-prepared" | "relatives-stopped" => &all[13..],
        "bulk-half" => &all[10..13],
        "rowids-declared" | "rowids-prepared" | "lookup-half" => &all[11..],
        "replaced-done" => &all[7..],
        "marked-prepared" => &all[10..],
        "purge-first-half" | "purge-second-half" => &all[6..],
        "virtual-half" | "virtual-rows-half" | "back-typeless" => &all[5..],
        _ if ["back-", "shortcut-", "reused-", "join-"]
            .iter()
            .any(|kind| name.starts_with(kind)) =>
        {
            &all[4..]
        }
        _ if name.starts_with("cut-") || name.ends_with("prepared") => &all[3..],
        _ => &all[2..],
    };
    for release in releases {
        let scene = Fixture::stored(release, name);
        scene.ends(
            if ["half", "prepared", "stopped"].iter().any(|end| name.ends_with(end)) {
                4
            } else {
                0
            },
            "status",
        );
        test(&scene);
        scene.done(&format!("forget {id}"));
        assert_eq!(scene.rows(OURS), "", "{release}/{name}");
        assert_eq!(scene.rows("PRAGMA integrity_check"), "ok", "{release}/{name}");
    }
}

#[test]
fn the_digest_of_a_virtual_table_still_tells_whether_it_was_written() {
    each("virtual-half", "spans", |scene| {
        scene.sql("INSERT INTO spans VALUES (99, 1, 2)");
        scene.ends(6, "run spans.sql --in-place");
        scene.sql("DELETE FROM spans WHERE id = 99");
        scene.done("run spans.sql --in-place --close");
        assert_eq!(
            scene.rows("SELECT id FROM aside ORDER BY 1"),
            scene.rows("SELECT id FROM people ORDER BY 1")
        );
    });
}

#[test]
fn an_update_of_a_virtual_table_continues() {
    each("virtual-rows-half", "notes", |scene| {
        assert_eq!(scene.rows("SELECT count(*) FROM notes('b')"), "2");
        scene.done("run notes.sql --close");
        assert_eq!(scene.rows("SELECT count(*) FROM notes('b') WHERE body = 'a b'"), "4");
    });
}

#[test]
fn an_update_continues_and_changes_no_row_twice() {
    for name in ["sql-half", "sql-done", "sql-closed"] {
        each(name, "mark", |scene| {
            scene.done("run mark.sql --close");
            scene.done("verify mark.sql");
            assert_eq!(scene.rows(PEOPLE), "1:Al 2:Bob! 3:Cy! 4:Di! 6:Flo! 7:Gus", "{name}");
        });
    }
}

#[test]
fn a_fill_of_new_columns_continues_and_catches_up() {
    // Only release 2027-01.5 has shown the column early, and there the application has written it.
    let has_column = |scene: &Fixture| scene.rows(COLUMNS).contains(" zone");
    each("fill-half", "zone", |scene| {
        let second = if has_column(scene) { "own" } else { "eu-Bob" };
        scene.done("run zone.sql");
        let zones = scene.rows("SELECT zone FROM people ORDER BY id");
        assert_eq!(zones, format!("eu-Al {second} eu-Cy eu-Di eu-Flo eu-Gus"));
    });
    each("fill-half", "zone", |scene| {
        let is_written = has_column(scene);
        scene.done("rollback zone.sql");
        if is_written {
            assert_eq!(scene.rows("SELECT * FROM people WHERE zone <> 'unknown'"), "2:Bob:own");
        } else {
            assert_eq!(scene.rows(COLUMNS), "id name");
        }
        assert_eq!(scene.rows("SELECT id, name FROM people ORDER BY id"), UNMIGRATED);
    });
}

#[test]
fn a_closed_file_is_known_by_its_digest() {
    let stored =
        "SELECT text GLOB '*\ndotfill closed 1 *', instr(text, 'upper') FROM _dotfill_migrations";
    each("closed-switched", "shout", |scene| {
        assert_eq!(scene.rows(stored), "1:0");
        assert_eq!(scene.rows("SELECT state ->> 'version' >= 11 FROM _dotfill_scripts"), "1");
        scene.done("run shout.sql");
        scene.done("close shout.sql");
        scene.folder.write("shout.sql", "UPDATE people SET name = 'edited';");
        scene.ends(2, "run shout.sql");
        assert_eq!(scene.rows(PEOPLE), "1:Al:3 2:BOB:3 3:CY:2 6:FLO:3 7:Gus:-");
    });
}

#[test]
fn a_closed_file_goes_back_by_its_down_migration_or_by_dropping_what_it_has_added() {
    each("closed-switched", "shout", |scene| {
        scene.done("rollback shout.sql --down shout.down.sql");
        assert_eq!(scene.rows(PEOPLE), "1:Al 2:BOB 3:CY 6:FLO 7:Gus");
    });
    each("closed-fill", "zone", |scene| {
        // The value of the renamed row cannot be computed again.
        scene.ends(6, "rollback zone.sql");
        scene.sql("UPDATE people SET zone = 'eu-Al' WHERE id = 1");
        // The new row has no value, which may be the application's choice.
        scene.ends(6, "rollback zone.sql");
        scene.sql("UPDATE people SET zone = 'eu-Gus' WHERE id = 7");
        scene.done("rollback zone.sql");
        assert_eq!(scene.rows(PEOPLE), UNMIGRATED);
    });
}

#[test]
fn the_outline_of_a_closed_file_stops_the_rollback_of_an_earlier_one() {
    each("closed-outlined", "mark.sql zone.sql", |scene| {
        let outlined = "SELECT id FROM _dotfill_migrations WHERE text GLOB '*\n[[]\"ALTER TABLE*'";
        assert_eq!(scene.rows(outlined), "zone");
        assert!(scene.ends(2, "rollback mark.sql").stderr.contains("zone"));
        scene.done("rollback zone.sql --drop-anyway");
        scene.done("rollback mark.sql");
        assert_eq!(scene.rows(PEOPLE), UNMIGRATED);
    });
}

#[test]
fn an_exact_purge_continues_with_the_rows_as_they_are_or_is_rolled_back() {
    each("exact-half", "archive", |scene| {
        assert_eq!(scene.done("run archive.sql")["rows_left"], 0);
        assert_eq!(scene.rows(PEOPLE), "1:Al 3:Cy 7:Gus");
        assert_eq!(scene.rows("SELECT * FROM former ORDER BY id"), "2:Bob 4:Di 6:Fay");
    });
    each("exact-half", "archive", |scene| {
        scene.done("rollback archive.sql");
        assert_eq!(scene.rows(PEOPLE), UNMIGRATED.replace("Flo", "Fay"));
    });
}

#[test]
fn the_members_of_a_group_are_applied_once() {
    for release in with_sql_files().into_iter().skip(5) {
        for name in ["group-prepared", "group-done"] {
            let scene = Fixture::stored(release, name);
            scene.done("run mark.sql require.sql --close");
            scene.done("run mark.sql");
            assert_eq!(scene.rows(PEOPLE), "1:Al! 2:Bob! 3:Cy! 4:Di! 6:Flo! 7:Gus!", "{name}");
            scene.done("forget mark.sql require.sql");
            assert_eq!(scene.rows(OURS), "", "{release}/{name}");
        }
    }
}

#[test]
fn a_file_that_close_has_spared_can_be_rolled_back_or_forgotten() {
    let scene = Fixture::stored("2026-12.7", "group-spared");
    scene.done("rollback zone");
    assert_eq!(scene.rows("SELECT * FROM people WHERE id = 1"), "1:Ada!");

    let scene = Fixture::stored("2026-12.7", "group-spared");
    scene.done("forget mark");
    scene.done("close zone");
    scene.done("forget zone");
    assert_eq!(scene.rows("SELECT * FROM people WHERE id = 1"), "1:Ada!:eu-Ada!");
    assert_eq!(scene.rows(OURS), "");
}

#[test]
fn a_half_done_purge_continues() {
    for name in ["purge-first-half", "purge-second-half"] {
        each(name, "retire", |scene| {
            scene.done("run retire.sql --close");
            assert_eq!(scene.rows(PEOPLE), "1:Al 2:Bob 7:Gus", "{name}");
            // The application has deleted row 5, before or after it was copied.
            assert_eq!(scene.rows("SELECT * FROM former WHERE id <> 5"), "3:Cy 4:Di 6:Flo");
        });
    }
}

#[test]
fn an_index_continues_with_a_log_that_has_a_primary_key() {
    let scene = Fixture::stored("2026-12.6", "index-keyed-log");
    scene.folder.write("by_n.sql", "CREATE INDEX by_n ON notes (n);");
    let holder = scene.rows("SELECT rootpage FROM sqlite_schema WHERE name = '_dotfill_btree_1'");
    scene.sql("REPLACE INTO notes VALUES (43, 600)");
    scene.done("run by_n.sql");
    assert_eq!(scene.rows("SELECT rootpage FROM sqlite_schema WHERE name = 'by_n'"), holder);
    assert_eq!(scene.rows("SELECT id FROM notes INDEXED BY by_n WHERE n >= 500"), "100 43");
    assert_eq!(scene.rows("PRAGMA integrity_check"), "ok");
}

#[test]
fn an_undo_log_is_rolled_back() {
    for (name, id) in [("sql-half", "mark"), ("sql-done", "mark"), ("sql-archived", "archive")] {
        each(name, id, |scene| {
            scene.done(&format!("rollback {id}.sql"));
            assert_eq!(scene.rows(PEOPLE), UNMIGRATED, "{name}");
        });
    }
}

#[test]
fn a_rebuild_is_finished_with_the_writes_since() {
    each("rebuild-half", "rebuild", |scene| {
        scene.done("run rebuild.sql --close");
        assert_eq!(scene.rows(PEOPLE), "1:Al:2 2:Bob:3 3:Cy:2 4:Di:2 6:Flo:3 7:Gus:3");
        assert_eq!(scene.rows(INDEXES), "people_size");
    });
    each("rebuild-done", "rebuild", |scene| {
        scene.done("run rebuild.sql --close");
        assert_eq!(scene.rows(PEOPLE), "1:Al:3 2:Bob:3 3:Cy:2 4:Di:2 6:Flo:3 7:Gus:-");
    });
}

#[test]
fn a_rebuild_without_a_copy_is_finished_without_one() {
    let root = "SELECT rootpage FROM sqlite_schema WHERE name = 'people'";
    for name in ["shortcut-rebuild-half", "shortcut-rebuild-prepared"] {
        each(name, "require", |scene| {
            let before = scene.rows(root);
            scene.done("run require.sql --close");
            assert_eq!(scene.rows(PEOPLE), UNMIGRATED, "{name}");
            assert_eq!(scene.rows(INDEXES), "people_name");
            assert_eq!(scene.rows(root), before, "{name}");
        });
    }
}

#[test]
fn rows_that_the_switch_has_deleted_come_back() {
    each("shortcut-few-switched", "prune", |scene| {
        assert_eq!(scene.rows(PEOPLE), UNMIGRATED);
        scene.done("rollback prune.sql");
        assert_eq!(scene.rows(PEOPLE), format!("{UNMIGRATED} 9:Bob"));
        assert_eq!(scene.rows(INDEXES), "");
    });
}

#[test]
fn the_prepared_copy_of_a_search_index_is_switched_to_or_discarded() {
    let found = "SELECT rowid, name FROM names('al OR bob OR gus OR ed OR ann') ORDER BY 1";
    each("shortcut-search-prepared", "mark", |scene| {
        let report = scene.done("run mark.sql --close");
        assert!(report["copy_proof"] == "passed" && report["rows_written"] == 0, "{report}");
        assert_eq!(scene.rows(found), "1:Al! 2:Bob! 7:Gus!");
    });
    each("shortcut-search-prepared", "mark", |scene| {
        scene.done("rollback mark.sql");
        assert_eq!(scene.rows(found), "1:Al 2:Bob 7:Gus");
    });
}

#[test]
fn a_prepared_join_keeps_its_driving_table() {
    each("join-prepared", "visitors", |scene| {
        assert_eq!(scene.done("run visitors.sql --close")["rows_written"], 0);
        assert_eq!(scene.rows("SELECT * FROM visitors ORDER BY id"), "1:Al 3:Cy 7:Gus");
    });
}

#[test]
fn a_prepared_join_continues_with_its_marked_writes() {
    each("marked-prepared", "visitors", |scene| {
        assert_eq!(scene.done("run visitors.sql --close")["rows_written"], 0);
        assert_eq!(scene.rows("SELECT * FROM visitors ORDER BY id"), "1:Al 3:Cy 7:Gus");
    });
}

#[test]
fn a_replaced_row_stays_deleted() {
    each("replaced-done", "replace", |scene| {
        scene.sql("DELETE FROM people WHERE id = 2");
        scene.done("rollback replace.sql");
        assert_eq!(scene.rows(PEOPLE), "1:Ada 3:Cy 4:Di 5:Ed 6:Flo");
    });
}

#[test]
fn a_new_row_under_a_reused_id_is_recognised() {
    let admins = "SELECT name FROM members WHERE role = 'admin'";
    for name in ["reused-in-place", "reused-switched"] {
        each(name, "demote", |scene| {
            let said = scene.ends(6, "rollback demote.sql").stderr;
            assert!(said.contains("may be a new row"), "{name}: {said}");
            assert_eq!(scene.rows(admins), "Bob Di", "{name}");
            let report = scene.done("rollback demote.sql --anyway");
            assert_eq!(report["kept"].as_array().map(Vec::len), Some(1), "{name}: {report}");
            assert_eq!(scene.rows(admins), "Bob Di", "{name}");
            scene.done("rollback demote.sql --anyway");
            assert_eq!(scene.rows(admins), "Bob Di Gus", "{name}");
        });
    }
}

#[test]
fn a_table_without_a_key_is_rolled_back_after_a_vacuum() {
    let version = "SELECT state ->> '$.way_back.version' FROM _dotfill_scripts";
    for (name, stored) in [
        ("keyless-half", "-"),
        ("keyless-indexed", "-"),
        ("keyless-reversible", "2"),
        ("keyless-renumbered", "-"),
    ] {
        each(name, "negate", |scene| {
            assert_eq!(scene.rows(version), stored);
            scene.sql("DELETE FROM scores WHERE abs(points) = 4; VACUUM");
            scene.done("rollback negate.sql");
            assert_eq!(scene.rows("SELECT * FROM scores ORDER BY 1"), "1 3 5 6", "{name}");
        });
    }
}

#[test]
fn rows_are_found_under_other_rowids() {
    let points = "SELECT points FROM scores ORDER BY 1";
    each("rowids-declared", "negate", |scene| {
        scene.sql(
            "CREATE TABLE new (name TEXT PRIMARY KEY, points); INSERT INTO new SELECT * FROM scores ORDER BY points;
             DROP TABLE scores; ALTER TABLE new RENAME TO scores",
        );
        scene.done("rollback negate.sql");
        assert_eq!(scene.rows(points), "1 3 4 5 6");
    });
    each("rowids-prepared", "negate.sql trim.sql", |scene| {
        scene.done("rollback trim.sql");
        scene.done("rollback negate.sql");
        assert_eq!(scene.rows(points), "-3 1 3 4 5 6");
    });
}

#[test]
fn the_stored_cause_of_a_cut_over_chooses_its_rollback() {
    let stored = "SELECT state ->> '$.way.cause' FROM _dotfill_scripts";
    each("cause-statement", "rebuild", |scene| {
        assert_eq!(scene.rows(stored), "statement");
        scene.done("close rebuild.sql");
    });
    for (cause, first) in [("mixed-values", "1:1:5"), ("file", "1:100:5")] {
        each(&format!("cause-{cause}"), "cents", |scene| {
            assert_eq!(scene.rows(stored), cause);
            scene.sql("UPDATE prices SET shown = 5 WHERE id = 1");
            scene.done("rollback cents");
            assert_eq!(scene.rows("SELECT * FROM prices ORDER BY id"), format!("{first} 2:2:0"));
        });
    }
}

#[test]
fn a_purge_that_has_given_up_its_copy_stays_in_place() {
    let stored = "SELECT state ->> 'version' >= 8, state ->> '$.way.cause' FROM _dotfill_scripts";
    each("writes-half", "thin", |scene| {
        assert_eq!(scene.rows(stored), "1:writes");
        let report = scene.done("run thin.sql --close");
        assert_eq!(report["way_reason"], "the copy of an earlier run did not finish");
        assert_eq!(scene.rows("SELECT id FROM hits ORDER BY 1"), "19845 19846");
    });
}

#[test]
fn a_purge_that_was_copying_still_spares_an_inserted_row() {
    for (flag, left) in [("--close", "200 30001"), ("--close --atomic", "200")] {
        each("copy-half", "mark.sql drain.sql", |scene| {
            scene.sql("INSERT INTO hits VALUES (30001, 0, 'new')");
            scene.done(&format!("run drain.sql {flag}"));
            assert_eq!(scene.rows("SELECT id FROM hits ORDER BY 1"), left, "{flag}");
        });
    }
}

#[test]
fn a_postponed_index_and_a_table_that_is_filled_aside_are_finished_or_rolled_back() {
    let stored = "SELECT state ->> 'version' >= 9, state ->> 'postponed', state ->> 'void_after' > 0 \
                  FROM _dotfill_scripts";
    let created = "SELECT name FROM sqlite_schema WHERE name IN ('by_code', 'pairs') ORDER BY 1";
    each("bulk-half", "pairs", |scene| {
        assert_eq!(scene.rows(stored), "1:[2]:1");
        scene.done("run pairs.sql --close");
        assert_eq!(scene.rows("SELECT * FROM pairs ORDER BY rowid"), "2:1 3:2 4:3");
        assert_eq!(scene.rows("SELECT * FROM parts ORDER BY id"), "1:2:-2 2:3:-3 3:4:-4");
        assert_eq!(scene.rows(created), "by_code pairs");
    });
    each("bulk-half", "pairs", |scene| {
        scene.done("rollback pairs.sql");
        assert_eq!(scene.rows("SELECT * FROM parts ORDER BY id"), "1:1 2:2 3:3");
        assert_eq!(scene.rows(created), "");
    });
}

#[test]
fn a_deleted_row_that_was_looked_up_is_listed_by_its_declared_key() {
    each("lookup-half", "rate", |scene| {
        scene.done("run rate.sql --left left.json --close");
        assert_eq!(scene.rows("SELECT id FROM bills WHERE total = 2"), "1 2");
        let listed = scene.folder.read("left.json");
        assert!(listed.contains(r#""table":"rates","key":"'b'","reason":"stale"#), "{listed}");
    });
}

const UNSWITCHED: [&str; 3] = ["cut-half", "cut-prepared", "cut-small-prepared"];

#[test]
fn a_cut_over_is_finished_with_the_writes_since() {
    for name in UNSWITCHED {
        each(name, "shout", |scene| {
            scene.done("run shout.sql --close");
            assert_eq!(scene.rows(PEOPLE), "1:AL:2 2:BOB:3 3:CY:2 6:FLO:3 7:GUS:3", "{name}");
            assert_eq!(scene.rows(INDEXES), "people_name");
        });
    }
    each("rebuild-prepared", "rebuild", |scene| {
        scene.done("run rebuild.sql --close");
        assert_eq!(scene.rows(PEOPLE), "1:Al:2 2:Bob:3 3:Cy:2 4:Di:2 6:Flo:3 7:Gus:3");
    });
    each("cut-switched", "shout", |scene| {
        scene.done("run shout.sql --close");
        assert_eq!(scene.rows(PEOPLE), "1:Al:3 2:BOB:3 3:CY:2 6:FLO:3 7:Gus:-");
    });
}

#[test]
fn a_cut_over_is_rolled_back_before_and_after_its_switch() {
    for name in UNSWITCHED.into_iter().chain(["cut-switched"]) {
        each(name, "shout", |scene| {
            scene.done("rollback shout.sql");
            assert_eq!(scene.rows("SELECT id, name FROM people ORDER BY id"), UNMIGRATED, "{name}");
            assert_eq!(scene.rows(INDEXES), "");
        });
    }
}

#[test]
fn the_rollback_of_a_switched_cut_over_lists_later_rows_and_refuses_to_guess() {
    each("cut-switched", "shout", |scene| {
        // The file has deleted row 4.
        scene.sql("CREATE TABLE notes (person REFERENCES people); INSERT INTO people VALUES (4, 'New', 3)");
        let before = scene.rows(PEOPLE);
        let said = scene.ends(6, "rollback shout.sql").stderr;
        assert!(said.contains("row (4) is new") && said.contains("--down FILE"), "{said}");
        assert_eq!(scene.rows(PEOPLE), before);

        scene.sql("DELETE FROM people WHERE id = 4");
        let kept = scene.done("rollback shout.sql")["kept"].to_string();
        assert!(kept.contains("people (7): it was inserted since"), "{kept}");
    });
}

#[test]
fn a_cut_over_that_was_to_stay_open_continues_as_a_reversible_one() {
    for release in &with_sql_files()[3..12] {
        let scene = Fixture::stored(release, "cut-prepared");
        assert_eq!(scene.done("run shout.sql")["is_reversible"], true, "{release}");
        scene.done("rollback shout.sql");
        assert_eq!(scene.rows(PEOPLE), UNMIGRATED, "{release}");
    }
}

#[test]
fn shared_random_values_still_agree_or_are_rolled_back() {
    each("cut-random-prepared", "tokens", |scene| {
        let seeds = "SELECT count(*) FROM _dotfill_scripts WHERE instr(state, '_dotfill_seed')";
        // The application has since changed the first of these rows, which is therefore computed again.
        let tokens = |table| scene.rows(&format!("SELECT token FROM {table} WHERE id <= 2"));
        let (has_seed, prepared) = (scene.rows(seeds) == "1", tokens("_dotfill_cut_1_copy0"));
        assert_eq!(scene.done("run tokens.sql --prove")["copy_proof"], "passed");
        assert_eq!(tokens("people") == prepared, has_seed);
        assert_eq!(scene.rows(seeds), "0");
        assert_eq!(scene.rows("SELECT count(DISTINCT token) FROM people"), "6");
        let authors = "SELECT posts.id, name FROM posts JOIN people ON token = author ORDER BY 1";
        assert_eq!(scene.rows(authors), "1:Al 2:Bob 3:Cy");
        scene.done("close tokens.sql");
    });
    each("cut-random-prepared", "tokens", |scene| {
        scene.done("rollback tokens.sql");
        assert_eq!(scene.rows(PEOPLE), UNMIGRATED);
    });
}

#[test]
fn a_reversible_file_goes_back_or_is_closed() {
    for name in ["back-kept", "back-prepared"] {
        each(name, "shout", |scene| {
            scene.done("rollback shout.sql --down shout.down.sql");
            assert_eq!(scene.rows(PEOPLE), UNMIGRATED, "{name}");
            assert_eq!(scene.rows(INDEXES), "");
        });
        each(name, "shout", |scene| {
            scene.done("close shout.sql");
            assert_eq!(scene.rows(PEOPLE), "1:Al:3 2:BOB:3 3:CY:2 6:FLO:3 7:Gus:-", "{name}");
        });
    }
}

#[test]
fn the_sums_of_a_way_back_still_tell_whether_a_write_has_fired_no_trigger() {
    for name in ["summed-kept", "summed-prepared"] {
        each(name, "shout", |scene| {
            let rename = |name: &str| {
                let conn = scene.conn();
                conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).unwrap();
                conn.execute("UPDATE people SET name = ?1 WHERE id = 2", [name]).unwrap();
            };
            rename("ROB");
            scene.ends(6, "rollback shout.sql --down shout.down.sql");
            rename("BOB");
            scene.done("rollback shout.sql --down shout.down.sql");
            assert_eq!(scene.rows(PEOPLE), UNMIGRATED, "{name}");
        });
    }
}

#[test]
fn the_digests_of_a_stopped_purge_still_tell_whether_a_parent_was_replaced() {
    each("relatives-stopped", "rehome", |scene| {
        scene.sql("UPDATE people SET name = 'New' WHERE id = 2");
        scene.ends(6, "rollback rehome.sql");
        scene.sql("UPDATE people SET name = 'Bob' WHERE id = 2");
        scene.done("rollback rehome.sql");
        assert_eq!(scene.rows("SELECT * FROM pets"), scene.rows("SELECT id, id FROM people"));
    });
}

#[test]
fn a_log_of_a_column_without_a_type_goes_back() {
    each("back-typeless", "shout", |scene| {
        scene.sql("UPDATE people SET share = 6 WHERE id = 2");
        scene.done("rollback shout.sql --down shout.down.sql");
        assert_eq!(scene.rows(PEOPLE), "1:Al:5 2:Bob:6 3:Cy:5 4:Di:5 6:Flo:5 7:Gus:5");
    });
}

#[test]
fn an_online_index_is_finished() {
    each("index-half", "index", |scene| {
        scene.done("run index.sql --online-indexes --close");
        assert_eq!(scene.rows(PEOPLE), UNMIGRATED);
        assert_eq!(scene.rows(INDEXES), "people_name");
    });
}

#[test]
fn a_half_done_copy_is_rolled_back() {
    for id in ["rebuild", "index"] {
        each(&format!("{id}-half"), id, |scene| {
            scene.done(&format!("rollback {id}.sql"));
            assert_eq!(scene.rows(PEOPLE), UNMIGRATED);
            assert_eq!(scene.rows(INDEXES), "");
        });
    }
}

#[test]
fn a_trigger_of_a_later_release_is_refused() {
    let edit = "PRAGMA writable_schema = ON; UPDATE sqlite_schema \
                SET sql = replace(sql, '/* version ', '/* version 9') WHERE type = 'trigger'";
    for file in ["mark.sql --in-place", "rebuild.sql"] {
        let scene = Fixture::with("app.sql");
        scene.ends(4, &format!("run {file} --stage 50 --batch-rows-max 2"));
        scene.sql(edit);
        let said = scene.ends(2, &format!("run {file}")).stderr;
        assert!(said.contains("a later release"), "{file}: {said}");
    }
}

#[test]
fn a_state_of_a_later_release_is_refused() {
    for (name, path) in [
        ("cut-prepared", "$.version"),
        ("cut-prepared", "$.cutover.version"),
        ("back-kept", "$.way_back.version"),
    ] {
        let scene = Fixture::stored("2026-12.5", name);
        scene.sql(&format!("UPDATE _dotfill_scripts SET state = json_set(state, '{path}', 99)"));
        let stored = || (scene.rows("SELECT state FROM _dotfill_scripts"), scene.rows(OURS));
        let before = stored();
        for command in ["run", "rollback", "close"] {
            let said = scene.ends(2, &format!("{command} shout.sql")).stderr;
            assert!(said.contains("a later release"), "{command} with {path}: {said}");
        }
        assert_eq!(stored(), before, "{path}");
    }
}
