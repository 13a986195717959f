//! SQL files and `crsql_as_table` work on a database with a set, and leave the set right.

use dotfill::internal::state::Mode;
use rusqlite::Connection;

use crate::common::{Output, PlainDb, Replica, dotfill, extension, merge, plain_db};
use crate::epoch::plain::{Plain, STEPS};
use crate::epoch::set_migration::{
    PROJECTS, SetMigration, add, remove, shown, tags, with_one_project,
};

const RECREATE: &str =
    "DELETE FROM projects WHERE id = 'P1'; INSERT INTO projects (id) VALUES ('P1');";
const ADD: &str = "INSERT INTO project_tag_adds VALUES ('P1', 'x', randomblob(16));";

/// Runs `command` on a SQL file, which lies beside the database.
#[track_caller]
fn on_file(command: &str, db: &str, (name, sql): (&str, &str), more: &[&str]) -> Output {
    let file = std::path::Path::new(db).with_file_name(format!("{name}.sql")).display().to_string();
    std::fs::write(&file, sql).unwrap();
    let extension = extension().display().to_string();
    dotfill(&[&[command, &file, "--db", db, "--crsqlite", &extension], more].concat()).expect(0)
}

/// Runs `sql`, and returns the elements of all objects.
#[track_caller]
fn shown_after(conn: &Connection, sql: &str) -> String {
    conn.execute_batch(sql).unwrap();
    let all =
        "SELECT coalesce(group_concat(element, '' ORDER BY element), '') FROM project_tags_visible";
    conn.query_row(all, [], |row| row.get(0)).unwrap()
}

fn finish(scene: &SetMigration, replica: &Replica) {
    for command in ["close", "forget"] {
        scene.command(command, replica, &[]).expect(0);
    }
}

#[test]
#[ignore = "slow"]
fn the_rollback_of_a_purge_restores_sets_on_every_replica() {
    let [a, b] = &with_one_project();
    let scene = SetMigration::new(&tags("reject"), &[a, b]);
    for replica in [a, b] {
        scene.run(replica);
        finish(&scene, replica);
    }
    remove(a, "P1", "q");
    for (name, want) in [("first", &["first", "p"][..]), ("later", &["later"])] {
        add(a, "P1", name);
        let purge =
            (name, "DELETE FROM projects WHERE id IN (SELECT id FROM project_tags_visible);");
        for (command, flags, want) in
            [("run", &["--in-place"][..], &[][..]), ("rollback", &[], want)]
        {
            let output = on_file(command, a.db(), purge, flags);
            assert!(!output.stderr.contains("a set ends"), "{}", output.stderr);
            merge(a, b);
            assert_eq!([shown(a, "P1"), shown(b, "P1")], [want; 2], "{command} {name}");
        }
        assert_eq!(shown_after(a, RECREATE), "");
    }
}

#[test]
fn a_purge_in_a_closed_epoch_warns_that_its_sets_end() {
    let [a] = &with_one_project();
    let scene = SetMigration::new(&tags("reject"), &[a]);
    scene.close_epoch(&[a]);
    scene.compact(&[a]);
    for (command, flag) in [("run", "--in-place"), ("rollback", "--drop-anyway")] {
        let purge = ("purge", "DELETE FROM projects WHERE name = 'one';");
        let output = on_file(command, a.db(), purge, &[flag]);
        assert!(output.stderr.contains("a set ends with its object"), "{}", output.stderr);
    }
}

#[test]
fn a_file_can_alter_tables_in_every_mode() {
    let [a] = &with_one_project();
    a.execute_batch("CREATE TABLE t0 (a)").unwrap();
    let scene = SetMigration::new(&tags("reject"), &[a]);
    let rename = |n: u32| {
        let sql = format!("ALTER TABLE t{n} RENAME TO t{};", n + 1);
        on_file("run", a.db(), (&format!("rename{n}"), &sql), &[]);
    };
    scene.write_both(&[a]);
    rename(0);
    scene.advance_all(&[a], "read-new-write-new");
    rename(1);
    scene.compact(&[a]);
    finish(&scene, a);
    rename(2);
    assert_eq!(shown(a, "P1"), ["p", "q"]);
}

#[test]
fn a_rebuilt_plain_table_still_ends_its_sets() {
    let db = plain_db(&format!(r#"{PROJECTS}; INSERT INTO projects VALUES ('P1', '', '["p"]')"#));
    Plain::new(db.db(), &tags("reject")).run();
    for command in ["close", "forget"] {
        dotfill(&[command, "tags-or-set", "--db", db.db()]).expect(0);
    }
    let drop_list = ("drop", "ALTER TABLE projects DROP COLUMN tags;");
    on_file("run", db.db(), drop_list, &["--reversible"]);
    on_file("rollback", db.db(), drop_list, &[]);
    assert_eq!(shown_after(&db, ADD), "px");
    assert_eq!(shown_after(&db, RECREATE), "");

    let rebuild = "PRAGMA legacy_alter_table = ON;
        CREATE TABLE rebuilt (id TEXT NOT NULL PRIMARY KEY, name TEXT);
        INSERT INTO rebuilt SELECT id, name FROM projects;
        DROP TABLE projects;
        ALTER TABLE rebuilt RENAME TO projects;";
    on_file("run", db.db(), ("rebuild", rebuild), &[]);
    assert_eq!(shown_after(&db, ADD), "x");
    assert_eq!(shown_after(&db, RECREATE), "");
}

#[test]
fn after_crsql_as_table_a_set_works_without_the_extension() {
    for is_finished in [true, false] {
        let [a] = &with_one_project();
        let scene = SetMigration::new(&tags("reject"), &[a]);
        scene.run(a);
        if is_finished {
            finish(&scene, a);
        }
        shown_after(a, RECREATE);
        add(a, "P1", "kept");
        for table in ["projects", "project_tag_adds", "project_tag_removes"] {
            a.run("SELECT crsql_as_table(?1)", [table]);
            assert_eq!(shown_after(a, "UPDATE projects SET name = 'renamed'"), "kept", "{table}");
        }
        let plain = Connection::open(a.path()).unwrap();
        plain.pragma_update(None, "recursive_triggers", true).unwrap();
        assert_eq!(shown_after(&plain, ADD), "keptx");
        assert_eq!(shown_after(&plain, "REPLACE INTO projects (id) VALUES ('P1')"), "keptx");
        if !is_finished {
            scene.command("run", a, &[]).expect_complete();
            finish(&scene, a);
            assert_eq!(shown_after(&plain, ""), "keptx");
        }
        assert_eq!(shown_after(&plain, RECREATE), "");
        assert_eq!(shown_after(&plain, ADD), "x");
        dotfill(&["doctor", "--db", a.db()]).expect(0);
    }
}

#[test]
fn doctor_repairs_a_forgotten_set_that_has_lost_a_table() {
    let [a] = &with_one_project();
    let scene = SetMigration::new(&tags("reject"), &[a]);
    scene.run(a);
    finish(&scene, a);
    remove(a, "P1", "q");
    let lives: String =
        a.value("SELECT name FROM sqlite_schema WHERE name GLOB 'crsql_set_*_lives'", []);
    a.run(&format!("DROP TABLE {lives}"), []);

    let report = dotfill(&["doctor", "--db", a.db(), "--json"]).json;
    let mut findings = report["findings"].as_array().unwrap().iter();
    let finding = findings.find(|one| one["what"] == "view \"project_tags_visible\"").unwrap();
    let repair = ["-c", finding["next"].as_str().unwrap()];
    assert!(std::process::Command::new("sh").args(repair).status().unwrap().success());
    assert_eq!(shown_after(&a.connect(), ADD), "px");
}

/// A plain table whose names are unique, with one object that shows `p`.
fn with_unique_names(constraint: &str) -> (PlainDb, Plain) {
    let db = plain_db(&format!(
        r#"CREATE TABLE projects (id TEXT NOT NULL PRIMARY KEY, tags TEXT, name TEXT{constraint};
           INSERT INTO projects VALUES ('P1', '["p"]', 'one')"#
    ));
    let job = Plain::new(db.db(), &tags("reject"));
    job.run();
    (db, job)
}

fn finish_plain(db: &str) {
    for command in ["close", "forget"] {
        dotfill(&[command, "tags-or-set", "--db", db]).expect(0);
    }
}

/// Gives `P1` an add, and checks that only the statements that remove `P1` end it.
#[track_caller]
fn assert_replace_ends_the_set(conn: &Connection, stage: &str) {
    let again = "DELETE FROM projects; INSERT INTO projects (id, name) VALUES ('P1', 'one');";
    for pragma in ["PRAGMA recursive_triggers = ON;", "PRAGMA recursive_triggers = OFF;"] {
        for (write, want) in [
            ("REPLACE INTO projects (id, name) VALUES ('P1', 'one');", "x"),
            ("INSERT OR IGNORE INTO projects (id, name) VALUES ('P2', 'one');", "x"),
            ("REPLACE INTO projects (id, name) VALUES ('P2', 'one') ON CONFLICT DO NOTHING;", "x"),
            ("REPLACE INTO projects (id, name) VALUES ('P2', 'one');", ""),
            (
                "INSERT INTO projects (id) VALUES ('P2'); \
                 UPDATE OR REPLACE projects SET name = 'one' WHERE id = 'P2';",
                "",
            ),
        ] {
            let sql = format!(
                "{pragma} {again} {ADD} {write} INSERT OR IGNORE INTO projects (id) VALUES ('P1')"
            );
            assert_eq!(shown_after(conn, &sql), want, "{stage}: {pragma} {write}");
        }
    }
    assert_eq!(shown_after(conn, again), "");
}

#[test]
#[ignore = "slow"]
fn a_replace_through_another_unique_key_ends_a_plain_set() {
    for (constraint, steps) in
        [(" UNIQUE)", 1), (" UNIQUE)", 4), ("); CREATE UNIQUE INDEX names ON projects (name)", 4)]
    {
        let (db, job) = with_unique_names(constraint);
        for mode in STEPS.into_iter().take(steps) {
            assert_replace_ends_the_set(&db, &format!("before {mode}"));
            job.run();
            if mode == Mode::CompactOld {
                job.compact();
            } else {
                job.advance(mode);
            }
        }
        finish_plain(db.db());
        if constraint.contains("INDEX") {
            db.execute_batch("DROP INDEX names; ALTER TABLE projects DROP COLUMN name").unwrap();
        } else {
            assert_replace_ends_the_set(&db, "forgotten");
        }
        dotfill(&["doctor", "--db", db.db()]).expect(0);
    }
}

#[test]
fn a_rebuilt_plain_table_watches_the_constraints_that_it_has_now() {
    let (db, _) = with_unique_names(" UNIQUE)");
    finish_plain(db.db());
    let rebuild = |columns: &str, copied: &str| {
        format!(
            "PRAGMA legacy_alter_table = ON;
             CREATE TABLE rebuilt (id TEXT NOT NULL PRIMARY KEY, {columns});
             INSERT INTO rebuilt SELECT id, {copied} FROM projects;
             DROP TABLE projects;
             ALTER TABLE rebuilt RENAME TO projects;"
        )
    };
    on_file("run", db.db(), ("keep", &rebuild("name TEXT UNIQUE", "name")), &[]);
    assert_replace_ends_the_set(&db, "rebuilt");
    on_file("run", db.db(), ("drop", &rebuild("title TEXT", "name")), &[]);
    assert_eq!(shown_after(&db, &format!("{RECREATE} {ADD}")), "x");
}

#[test]
#[ignore = "slow"]
fn every_way_of_a_file_ends_a_plain_set_and_its_rollback_restores_it() {
    let delete = "DELETE FROM projects WHERE name = 'one' OR name GLOB 'other*';";
    let replace = "REPLACE INTO projects (id, name) SELECT id || '+', name FROM projects;";
    let others = "WITH RECURSIVE n(i) AS (SELECT 2 UNION ALL SELECT i + 1 FROM n WHERE i < 3000)
        INSERT INTO projects (id, name) SELECT 'P' || i, 'other' || i FROM n";
    for is_compacted in [false, true] {
        for (n, (sql, way)) in [delete, replace]
            .into_iter()
            .flat_map(|sql| [(sql, "--in-place"), (sql, "--atomic")])
            .enumerate()
        {
            let (db, job) = with_unique_names(" UNIQUE)");
            if is_compacted {
                job.close_epoch();
                job.compact();
            }
            finish_plain(db.db());
            db.execute_batch(others).unwrap();
            let (name, flags) =
                (format!("file{n}"), [way, "--batch-rows-max", "100", "--max-lock", "60s"]);
            on_file("run", db.db(), (&name, sql), &flags);
            let probe = "BEGIN; INSERT INTO projects (id) VALUES ('P1')";
            assert_eq!(shown_after(&db, probe), "", "{sql} {way}");
            db.execute_batch("ROLLBACK").unwrap();
            if way == "--in-place" {
                on_file("rollback", db.db(), (&name, sql), &[]);
                assert_eq!(shown_after(&db, ""), "p", "{sql} {way}");
            }
        }
    }
}

#[test]
fn a_delete_is_prepared_only_if_no_object_can_get_a_deleted_key() {
    for (key, more, code) in [
        ("AUTOINCREMENT", "", 4),
        ("AUTOINCREMENT", "INSERT INTO projects (id) VALUES (2);", 2),
        ("", "", 2),
    ] {
        let db = plain_db(&format!(
            r#"CREATE TABLE projects (id INTEGER PRIMARY KEY {key}, tags TEXT);
               INSERT INTO projects (tags) VALUES ('["p"]'), ('["q"]'), ('["r"]')"#
        ));
        Plain::new(db.db(), &tags("reject")).run();
        finish_plain(db.db());
        let file = std::path::Path::new(db.db()).with_file_name("trim.sql");
        std::fs::write(&file, format!("DELETE FROM projects WHERE id > 1; {more}")).unwrap();
        let flags = [file.to_str().unwrap(), "--db", db.db(), "--batch-rows-max", "1"];
        dotfill(&[&["run", "--prepare"], &flags[..]].concat()).expect(code);
        dotfill(&[&["run"], &flags[..]].concat()).expect(0);
        assert_eq!(shown_after(&db, "INSERT INTO projects DEFAULT VALUES"), "p");
    }
}

#[test]
fn after_a_reset_of_the_clock_tables_no_object_gets_a_former_set() {
    for (last_write, want) in [("", "x"), ("DELETE FROM projects", "")] {
        let [a, b] = &with_one_project();
        let scene = SetMigration::new(&tags("reject"), &[a, b]);
        for replica in [a, b] {
            scene.run(replica);
            scene.command("close", replica, &[]).expect(0);
        }
        shown_after(a, &format!("{RECREATE} {ADD} {last_write}"));
        merge(a, b);
        for replica in [a, b] {
            for table in ["projects", "project_tag_adds", "project_tag_removes"] {
                replica.run("SELECT crsql_as_table(?1)", [table]);
                replica.run("SELECT crsql_as_crr(?1)", [table]);
            }
        }
        let refusal = scene.command("close", a, &[]).expect(2).stderr;
        let repair = refusal.split_once("repeat the command: ").unwrap().1.lines().next().unwrap();
        assert_eq!(shown_after(a, &format!("BEGIN; {repair} COMMIT")), want);
        merge(a, b);
        for replica in [a, b] {
            scene.command("close", replica, &[]).expect(0);
            assert_eq!(shown_after(replica, ""), want);
        }
        for element in ["y", "z"] {
            assert_eq!(shown_after(b, RECREATE), "");
            add(b, "P1", element);
            merge(b, a);
            assert_eq!(shown_after(a, ""), element);
        }
    }
}
