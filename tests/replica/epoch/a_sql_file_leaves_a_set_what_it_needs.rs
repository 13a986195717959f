//! The list and the key of a set stay until `close`. Afterwards a SQL file drops the list.

use crate::common::{Output, Replica, dotfill, extension, plain_db};
use crate::epoch::plain::Plain;
use crate::epoch::set_migration::{PROJECTS, SetMigration, projects, shown, tags};

const ROWS: &str = "WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < 200)
    INSERT INTO projects SELECT 'P' || i, 'n', '[\"a\",\"b\"]' FROM i;";
const DROP: &str = "ALTER TABLE projects DROP COLUMN tags";

fn run_file(db: &str, sql: &str, flags: &[&str]) -> Output {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file.sql");
    std::fs::write(&file, sql).unwrap();
    dotfill(&[&["run", file.to_str().unwrap(), "--db", db, "--json"], flags].concat())
}

fn alter(replica: &Replica, sql: &str, flags: &[&str]) -> Output {
    run_file(replica.db(), sql, &[&["--crsqlite", extension().to_str().unwrap()], flags].concat())
}

#[test]
fn an_open_set_keeps_its_names() {
    let replica = projects();
    replica.execute_batch(ROWS).unwrap();
    let scene = SetMigration::new(&tags("reject"), &[&replica]);
    scene.run(&replica);
    let before = replica.schema();
    for sql in [
        "ALTER TABLE projects RENAME tags TO old",
        "ALTER TABLE projects RENAME tags TO old; ALTER TABLE projects ADD tags TEXT",
        "ALTER TABLE projects RENAME id TO code",
        "ALTER TABLE project_tag_adds RENAME element TO tag",
    ] {
        let refused = alter(&replica, sql, &["--drop-anyway"]).expect(2);
        refused.expect_words(&["the set of migration tags-or-set needs"]);
        assert_eq!(replica.schema(), before, "{sql}");
    }
    alter(&replica, "ALTER TABLE projects RENAME name TO title", &[]).expect_complete();
    scene.run(&replica);

    let db = plain_db(&format!("{PROJECTS}; {ROWS}"));
    Plain::new(db.db(), &tags("reject")).close_epoch();
    for sql in [DROP, "ALTER TABLE projects RENAME TO plans"] {
        run_file(db.db(), sql, &[]).expect(2).expect_words(&["is not closed"]);
    }
}

#[test]
fn a_set_that_is_closed_without_compaction_keeps_a_list_with_data() {
    let db = plain_db(&format!("{PROJECTS}; {ROWS}"));
    Plain::new(db.db(), &tags("reject")).run();
    dotfill(&["close", "tags-or-set", "--db", db.db()]).expect(0);
    db.execute_batch(r#"UPDATE projects SET tags = '["late"]' WHERE id = 'P3'"#).unwrap();
    run_file(db.db(), DROP, &[]).expect(2).expect_words(&["holds data in 200", "--drop-anyway"]);
    let late = db.texts("SELECT tags FROM projects WHERE id = 'P3'");
    assert_eq!(late, [Some(r#"["late"]"#.to_owned())]);
    run_file(db.db(), DROP, &["--drop-anyway"]).expect(0);
}

#[test]
fn the_refusals_of_a_finished_set_go_with_its_list() {
    for (is_forgotten, flags) in [(false, &[][..]), (true, &["--max-lock", "1ms"])] {
        let replica = projects();
        replica.execute_batch(ROWS).unwrap();
        let scene = SetMigration::new(&tags("reject"), &[&replica]);
        scene.close_epoch(&[&replica]);
        scene.compact(&[&replica]);
        scene.command("close", &replica, &[]).expect_complete();
        if is_forgotten {
            scene.command("forget", &replica, &[]).expect_complete();
        }
        alter(&replica, DROP, flags).expect_complete();
        replica.connect().run("INSERT INTO projects VALUES ('new', 'n')", []);
        assert_eq!(shown(&replica, "P1"), ["a", "b"]);
        dotfill(&["doctor", "--db", replica.db()]).expect(0);
    }
}
