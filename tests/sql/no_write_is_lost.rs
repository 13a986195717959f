//! A `DELETE` or a `DROP` never takes what the application has written since the file read it.

use dotfill::internal::engine::RunError;

use crate::sql_file::{HUNDRED, SqlFile};

#[test]
fn a_drop_waits_for_a_decision_if_the_application_has_written_there() {
    for (drop, write, is_lost) in [
        ("ALTER TABLE t DROP COLUMN n", "UPDATE t SET n = 42 WHERE id = 10", true),
        ("ALTER TABLE t DROP COLUMN n", "INSERT INTO t (id, n) VALUES (5000, 7)", true),
        ("ALTER TABLE t DROP COLUMN n", "UPDATE t SET n = 42 WHERE id = 990", false),
        (
            "ALTER TABLE t DROP COLUMN n",
            "UPDATE t SET note = 'b'; DELETE FROM t WHERE id = 10",
            false,
        ),
        (
            "CREATE TABLE x AS SELECT sum(cents) FROM t; DROP TABLE t",
            "UPDATE t SET n = 0 WHERE id = 20",
            true,
        ),
    ] {
        let mut scene = SqlFile::new(
            &format!("{HUNDRED} ALTER TABLE t ADD cents"),
            &format!("UPDATE t SET cents = n * 100; {drop}"),
        );
        scene.options.sql.in_place = true;
        scene.run_part(40.0);
        scene.write(write);
        if is_lost {
            assert!(matches!(
                scene.fails(&["is not dropped", "--drop-anyway"]),
                RunError::Blocked { .. }
            ));
            assert_ne!(scene.read("SELECT count(n) FROM t"), "0");
            scene.options.sql.drop_anyway = true;
        }
        scene.run();
        assert!(scene.try_rollback().expect_err("no way back").to_string().contains("has dropped"));
    }
}

#[test]
fn a_row_is_deleted_only_if_it_matches_at_that_moment() {
    for condition in [
        "id NOT IN (SELECT t + 0 FROM uses)",
        "NOT EXISTS (SELECT 1 FROM uses WHERE uses.t = t.id)",
    ] {
        let scene = SqlFile::new(
            &format!("{HUNDRED} CREATE TABLE uses (t)"),
            &format!("DELETE FROM t WHERE {condition}"),
        );
        scene.run_part(30.0);
        scene.write("INSERT INTO uses VALUES (990)");
        scene.run();
        assert_eq!(scene.read("SELECT id FROM t"), "990");
    }
}

#[test]
fn children_that_were_not_copied_are_not_deleted() {
    let schema = format!(
        "{HUNDRED} UPDATE t SET note = 'open' WHERE id = 10; CREATE TABLE old (t, what);
         CREATE TABLE items (t REFERENCES t ON DELETE CASCADE, what); INSERT INTO items SELECT id, 'first' FROM t"
    );
    let copy = "INSERT INTO old SELECT i.* FROM t JOIN items i ON i.t = t.id WHERE note = 'a';";
    for delete in [
        "DELETE FROM t WHERE note = 'a'",
        "DELETE FROM items WHERE t IN (SELECT id FROM t WHERE note = 'a')",
    ] {
        let scene = SqlFile::new(&schema, &format!("{copy} {delete}"));
        scene.run_part(30.0);
        scene.write("UPDATE t SET note = 'a' WHERE id = 10; INSERT INTO items SELECT min(id), 'late' FROM t WHERE id > 10");
        scene.run();
        assert_eq!(
            scene.read("SELECT count(*) FROM (SELECT * FROM old UNION SELECT * FROM items)"),
            "101",
            "{delete}"
        );
    }
}

#[test]
fn a_vacuum_stops_the_walk_of_a_table_that_has_lost_its_anchor() {
    let scene = SqlFile::in_place(
        &format!("{HUNDRED} CREATE TABLE bare AS SELECT n FROM t; DELETE FROM bare WHERE n < 20"),
        "UPDATE bare SET n = -n",
    );
    scene.run_part(50.0);
    let anchor = scene.read("SELECT name FROM pragma_index_list('bare')");
    scene.write(&format!("DROP INDEX {anchor}; VACUUM"));
    let before = scene.read("SELECT sum(n) FROM bare");
    scene.fails(&["VACUUM", "forget"]);
    assert_eq!(scene.read("SELECT sum(n) FROM bare"), before);
    dotfill::internal::engine::forget(&scene.db, "m").expect("it can be ended");
    assert_eq!(scene.read("SELECT count(*) FROM sqlite_schema WHERE name GLOB '_dotfill*'"), "0");
}

#[test]
fn a_vacuum_or_a_new_column_does_not_stop_a_table_with_a_key() {
    let schema = format!(
        "{HUNDRED} CREATE TABLE named (k TEXT PRIMARY KEY, n); INSERT INTO named SELECT id, n FROM t; DELETE FROM named WHERE n < 21"
    );
    let scene = SqlFile::new(&schema, "UPDATE named SET n = -n");
    scene.run_part(50.0);
    scene.write("VACUUM; ALTER TABLE named ADD other");
    scene.run();
    assert_eq!(scene.read("SELECT count(*) FROM named WHERE n < 0"), "80");
}

#[test]
fn a_write_that_fires_no_trigger_is_not_called_verified() {
    let scene = SqlFile::in_place(HUNDRED, "UPDATE t SET n = -n");
    scene.run_part(50.0);
    let conn = crate::sql_file::connect(&scene.db);
    conn.set_db_config(rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)
        .expect("a setting");
    conn.execute("UPDATE t SET n = 0 WHERE id = 30", []).expect("a write");
    assert!(matches!(scene.fails(&["t: 30"]), RunError::Unverified { .. }));
}

#[test]
fn a_trigger_or_an_upsert_does_not_switch_verification_off() {
    for (schema, sql, table) in [
        (
            "CREATE TRIGGER stamps AFTER UPDATE OF n ON t BEGIN UPDATE t SET note = 'b' WHERE id = NEW.id; END",
            "UPDATE t SET n = -n",
            "t",
        ),
        (
            "CREATE TABLE u (id INTEGER PRIMARY KEY, n)",
            "INSERT INTO u SELECT n % 10 * 10, n FROM t WHERE true ON CONFLICT DO UPDATE SET n = n + excluded.n",
            "u",
        ),
        (
            "CREATE TABLE c (id REFERENCES t ON DELETE SET NULL, n); INSERT INTO c SELECT id, n FROM t",
            "DELETE FROM t",
            "c",
        ),
    ] {
        for is_overwritten in [false, true] {
            let scene = SqlFile::in_place(&format!("{HUNDRED} {schema}"), sql);
            scene.run_part(97.0);
            if !is_overwritten {
                scene.run();
                continue;
            }
            let conn = crate::sql_file::connect(&scene.db);
            conn.set_db_config(rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)
                .unwrap();
            conn.execute(&format!("UPDATE {table} SET n = 0 WHERE id = 30 OR id IS NULL"), [])
                .unwrap();
            assert!(
                matches!(scene.fails(&["without firing triggers"]), RunError::Unverified { .. }),
                "{sql}"
            );
        }
    }
}

#[test]
fn a_delete_after_a_copy_takes_only_what_was_copied() {
    let schema = format!(
        "{HUNDRED} CREATE TABLE archive (id, n, note); CREATE TABLE owners AS SELECT n, n % 2 AS active FROM t;
         CREATE VIEW idle AS SELECT t.* FROM t JOIN owners USING (n) WHERE NOT active"
    );
    let inactive = "NOT EXISTS (SELECT 1 FROM owners WHERE owners.n = t.n AND active)";
    let old = "id <= (SELECT max(id) - 500 FROM t)";
    for (copied, deleted) in [
        (format!("t WHERE {inactive}"), inactive),
        (format!("t WHERE {old}"), old),
        ("idle".to_owned(), "id IN (SELECT id FROM idle)"),
    ] {
        let scene = SqlFile::in_place(
            &schema,
            &format!("INSERT INTO archive SELECT * FROM {copied}; DELETE FROM t WHERE {deleted}"),
        );
        scene.run_part(15.0);
        scene.write("UPDATE owners SET active = 0 WHERE n IN (1, 99); INSERT INTO t VALUES (1200, 3, 'new')");
        scene.run();
        let counts = "SELECT count(*) FROM t UNION ALL SELECT count(*) FROM (SELECT id FROM t UNION SELECT id FROM archive)";
        assert_eq!(scene.read(counts), "51,101", "{deleted}");
    }
}

#[test]
fn deleting_a_parent_destroys_no_child_or_reference_of_the_application() {
    for child in [
        "CREATE TABLE c (t REFERENCES t ON DELETE SET NULL)",
        "CREATE TABLE c (t REFERENCES t ON DELETE CASCADE)",
        "CREATE TABLE c (t); CREATE TRIGGER x AFTER DELETE ON t BEGIN DELETE FROM c WHERE t = OLD.id; END",
        "CREATE TABLE c (t); CREATE TRIGGER x BEFORE DELETE ON t BEGIN UPDATE c SET t = NULL WHERE t = OLD.id; END",
    ] {
        let scene = SqlFile::in_place(
            &format!("{HUNDRED} {child}; INSERT INTO c VALUES (980)"),
            "DELETE FROM t",
        );
        scene.run_part(30.0);
        scene.write("INSERT INTO c VALUES (990)");
        assert_eq!(scene.run().script.unwrap().rows_left, 1, "{child}");
        assert_eq!(
            scene.read("SELECT id FROM t UNION ALL SELECT t FROM c WHERE t"),
            "990,990",
            "{child}"
        );
    }
}

#[test]
fn a_file_gives_way_to_one_that_claims_its_table_after_the_first_check() {
    let first = SqlFile::in_place(HUNDRED, "UPDATE t SET n = n * 100");
    let mut second = SqlFile::in_place("", "");
    (second.db, second.file) = (first.db.clone(), second.file.with_file_name("other.sql"));
    second.edit("UPDATE t SET n = -n");
    let mut once = Some(&first);
    let overtakes = crate::sql_file::AfterCommit(parking_lot::Mutex::new(|| {
        if let Some(first) = once.take() {
            first.run_part(50.0);
        }
    }));
    let error = dotfill::internal::engine::run(
        &second.db,
        &second.migration(),
        &second.options,
        &overtakes,
    )
    .unwrap_err();
    assert!(error.to_string().contains("migration m writes table \"t\""), "{error}");
    first.run();
    second.run();
    assert_eq!(first.read("SELECT count(*) FROM t WHERE n = -10 * id"), "100");
}
