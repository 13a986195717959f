//! A rollback tells a row that the file has updated from a new one with its key and its values.

use std::time::Duration;

use crate::sql_file::{HUNDRED, SqlFile};

const DEMOTE: &str = "UPDATE u SET role = 'user' WHERE role = 'admin';";
const ADMINS: &str = "SELECT name FROM u WHERE role = 'admin' ORDER BY name";
const BY_ID: &str = "(id INTEGER PRIMARY KEY, role, name, mail, seen)";

/// 5,000 users, of whom 10, 20, 4990 and 5000 are admins.
fn users(table: &str) -> String {
    format!(
        "CREATE TABLE u {table};
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000)
         INSERT INTO u SELECT i, iif(i IN (10, 20, 4990, 5000), 'admin', 'user'), 'n' || i, 'm' || i, 0 FROM n"
    )
}

/// Runs `sql` on those users.
fn migrated(table: &str, sql: &str) -> SqlFile {
    let mut scene = SqlFile::in_place(&users(table), sql);
    scene.options.tuning.batch_rows_max = 1000;
    scene.options.sql.max_lock = Some(Duration::from_secs(100));
    assert_eq!(scene.run().script.and_then(|script| script.way).as_deref(), Some("in place"));
    scene
}

/// Stored by ranges, row by row, evaluated whole, and as single statements.
fn in_each_way(table: &str) -> [SqlFile; 4] {
    let single =
        [10, 20, 4990, 5000].map(|id| format!("UPDATE u SET role = 'user' WHERE id = {id};"));
    [
        migrated(table, DEMOTE),
        migrated(table, &DEMOTE.replace("UPDATE", "UPDATE OR IGNORE")),
        migrated(table, "UPDATE u SET role = 'user' WHERE role = (SELECT min(role) FROM u)"),
        migrated(table, &single.concat()),
    ]
}

#[test]
#[ignore = "slow"]
fn a_new_last_row_stays_and_the_log_keeps_the_old_value() {
    let others = ["TEXT PRIMARY KEY", "INT"].map(|key| BY_ID.replace("INTEGER PRIMARY KEY", key));
    for table in [BY_ID, &others[0], &others[1]] {
        for scene in in_each_way(table) {
            scene.write(
                "UPDATE u SET seen = 1 WHERE id IN (20, 4990); DELETE FROM u WHERE id = 5000;
                 INSERT INTO u VALUES (5000, 'user', 'new', 'new', 0)",
            );
            for _ in 0..2 {
                let kept = scene.rollback().kept;
                assert!(
                    kept.len() == 1 && kept[0].contains("may be a new row"),
                    "{table}: {kept:?}"
                );
                assert_eq!(scene.read(ADMINS), "n10,n20,n4990", "{table}");
            }
            scene.write("UPDATE u SET name = 'n5000', mail = 'm5000' WHERE id = 5000");
            assert_eq!(scene.rollback().kept, [""; 0]);
            assert_eq!(scene.read(ADMINS), "n10,n20,n4990,n5000", "{table}");
        }
    }
}

#[test]
fn a_replaced_row_stays_anywhere_in_its_table() {
    for table in [BY_ID, "(id TEXT PRIMARY KEY, role, name, mail, seen) WITHOUT ROWID"] {
        for scene in in_each_way(table) {
            scene.write("UPDATE u SET seen = 1 WHERE id = 20; REPLACE INTO u VALUES (10, 'user', 'new', 'new', 0)");
            assert_eq!(scene.rollback().kept.len(), 1, "{table}");
            assert_eq!(scene.read(ADMINS), "n20,n4990,n5000", "{table}");
        }
    }
}

#[test]
fn a_refilled_table_without_a_key_gets_no_old_value() {
    for scene in in_each_way("(id, role, name, mail, seen)") {
        scene.write(
            "CREATE TEMP TABLE x AS SELECT id, role, 'new', 'other', 0 FROM u; DELETE FROM u; INSERT INTO u SELECT * FROM x",
        );
        assert_eq!((scene.rollback().kept.len(), scene.read(ADMINS)), (4, String::new()));
    }
}

#[test]
fn a_last_row_with_one_changed_cell_is_restored_only_if_its_id_cannot_be_reused() {
    let counted = BY_ID.replace("KEY", "KEY AUTOINCREMENT");
    for (table, admins) in [(BY_ID, "n10,n20,n4990"), (&counted, "n10,n20,n4990,new")] {
        let scene = migrated(table, DEMOTE);
        scene.write("UPDATE u SET name = 'new' WHERE id = 5000");
        scene.rollback();
        assert_eq!(scene.read(ADMINS), admins);
    }
}

#[test]
fn a_kept_row_is_still_recognised_after_a_rename_is_undone() {
    let scene = migrated(BY_ID, &format!("ALTER TABLE u RENAME name TO title; {DEMOTE}"));
    scene.write("REPLACE INTO u VALUES (5000, 'user', 'new', 'm5000', 0)");
    for _ in 0..2 {
        assert_eq!(scene.rollback().kept.len(), 1);
        assert_eq!(scene.read(ADMINS), "n10,n20,n4990");
    }
}

#[test]
fn a_new_column_goes_although_other_cells_have_changed() {
    let sql = "ALTER TABLE u ADD plan; UPDATE u SET plan = 'free'";
    let scene = migrated(BY_ID, sql);
    scene.write("UPDATE u SET name = 'x', seen = 1 WHERE id IN (10, 5000)");
    assert_eq!(scene.rollback().kept, [""; 0]);
    assert_eq!(scene.read("SELECT count(*) FROM pragma_table_info('u')"), "5");
}

#[test]
fn a_cell_that_a_trigger_counts_in_is_no_sign() {
    let table = format!(
        "{BY_ID}; CREATE TRIGGER t AFTER UPDATE OF role ON u BEGIN
         INSERT INTO u (id) VALUES (5000) ON CONFLICT DO UPDATE SET seen = seen + 1; END"
    );
    let scene = migrated(&table, &format!("{DEMOTE} UPDATE u SET role = 'x' WHERE id = 1"));
    assert_eq!(scene.rollback().kept, [""; 0]);
    assert_eq!(scene.read(ADMINS), "n10,n20,n4990,n5000");
}

#[test]
fn one_changed_cell_keeps_only_a_last_row_even_in_a_narrow_table() {
    let scene = SqlFile::in_place(HUNDRED, "UPDATE t SET n = 0");
    scene.run();
    scene.write("UPDATE t SET note = 'b' WHERE id IN (20, 1000)");
    scene.rollback();
    assert_eq!(scene.read("SELECT id FROM t WHERE n = 0"), "1000");
}

#[test]
fn what_a_later_file_has_updated_is_no_sign() {
    let first = SqlFile::in_place(HUNDRED, "UPDATE t SET n = 0");
    first.write("INSERT INTO t SELECT id + 1, n, note FROM t");
    first.run();
    let mut second = SqlFile::in_place("", "");
    (second.db, second.file) = (first.db.clone(), second.file.with_file_name("later.sql"));
    second.edit("UPDATE t AS x SET note = 'b'");
    second.run();
    assert_eq!(first.rollback().kept, [""; 0]);
    assert_eq!(first.read("SELECT sum(n) FROM t"), "10100");
}
