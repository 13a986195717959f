//! A rollback restores what the file has changed, and lists what the application's later writes keep from that.

use crate::sql_file::{AfterCommit, HUNDRED, SqlFile, assert_same, connect, contents};

const CHILD: &str = "CREATE TABLE child (t REFERENCES t ON DELETE CASCADE, what); INSERT INTO child VALUES (10, 'x'), (20, 'y');";

#[test]
fn a_row_whose_key_was_taken_is_not_restored_nor_its_children() {
    let scene = SqlFile::in_place(&format!("{HUNDRED} {CHILD}"), "DELETE FROM t WHERE id <= 20");
    scene.run();
    scene.write("INSERT INTO t VALUES (10, 0, 'new')");
    let report = scene.rollback();
    assert_eq!(
        scene.read("SELECT note FROM t WHERE id <= 20 UNION ALL SELECT what FROM child"),
        "new,a,y"
    );
    assert!(
        report.kept.len() == 2 && report.kept[1].contains("t (10): its key has been taken"),
        "{:?}",
        report.kept
    );
}

#[test]
fn what_the_application_has_written_or_refers_to_stays() {
    let sql = "ALTER TABLE t ADD a; ALTER TABLE t ADD b; UPDATE t SET a = n, b = n WHERE id > 10; INSERT INTO t (id) SELECT id + 1 FROM t";
    let scene = SqlFile::in_place(&format!("{HUNDRED} {CHILD}"), sql);
    scene.run();
    scene.write("UPDATE t SET b = 'mine' WHERE id = 10; INSERT INTO child VALUES (11, 'z')");
    let kept = scene.rollback().kept.join("\n");
    assert_eq!(
        scene.read("SELECT id || coalesce(b, '') FROM t WHERE id % 10 OR b IS NOT NULL"),
        "10mine,11"
    );
    assert_eq!(scene.read("SELECT name FROM pragma_table_info('t')"), "id,n,note,b");
    assert!(
        kept.contains("column \"t\".\"b\" stays")
            && kept.contains("t (11): rows of \"child\" refer to it"),
        "{kept}"
    );
}

#[test]
fn a_corrected_file_runs_after_a_rollback() {
    let scene = SqlFile::in_place(HUNDRED, "UPDATE t SET n = n * 10");
    scene.run();
    scene.edit("UPDATE t SET n = n * 100");
    scene.rollback();
    scene.run();
    assert_eq!(scene.read("SELECT count(*) FROM t WHERE n = id * 10"), "100");
}

#[test]
fn no_undo_keeps_no_copy() {
    let mut scene = SqlFile::in_place(
        HUNDRED,
        "UPDATE t SET note = NULL WHERE n < 9; DELETE FROM t WHERE n > 50",
    );
    scene.options.sql.no_undo = true;
    assert_eq!(scene.run().script.expect("a report").undo_bytes, 0);
    assert!(scene.try_rollback().expect_err("no way back").to_string().contains("--no-undo"));
}

#[test]
fn dropping_a_table_that_the_file_has_created_keeps_the_way_back() {
    let sql = "CREATE TABLE m AS SELECT id, n FROM t; CREATE INDEX m_id ON m (id); DELETE FROM m WHERE n > 50;
               ALTER TABLE m RENAME TO kept; DELETE FROM t WHERE id NOT IN (SELECT id FROM kept); DROP TABLE kept;
               ALTER TABLE t RENAME TO m; CREATE TABLE t (n); INSERT INTO t SELECT n FROM m; UPDATE t SET n = 0; DROP TABLE t;
               CREATE VIRTUAL TABLE f USING fts5(note); INSERT INTO f SELECT note FROM m";
    let scene = SqlFile::in_place(HUNDRED, sql);
    let before = contents(&scene.db);
    let plan = dotfill::internal::engine::plan_script(
        &scene.db,
        &scene.migration(),
        &scene.options,
        false,
    )
    .expect("a plan");
    assert!(
        plan.point_of_no_return.is_none()
            && plan.statements.iter().all(|one| one.warnings.is_empty()),
        "{plan:?}"
    );
    assert!(
        scene
            .run()
            .script
            .is_some_and(|script| script.can_roll_back && script.not_undone.is_empty())
    );
    assert_eq!(scene.rollback().kept, [""; 0]);
    assert_eq!(contents(&scene.db), before);

    scene.edit("CREATE TABLE s (t REFERENCES t ON DELETE CASCADE); INSERT INTO s SELECT id FROM t; DELETE FROM t WHERE n > 90; DROP TABLE s");
    scene.run();
    assert_eq!((scene.rollback().rows_cleared, contents(&scene.db)), (10, before));

    scene.edit("ALTER TABLE t RENAME TO old; CREATE TABLE IF NOT EXISTS old (a); DROP TABLE old");
    assert!(scene.run().script.is_some_and(|script| !script.can_roll_back));
}

#[test]
fn an_inserted_row_goes_if_only_the_file_has_referred_to_it() {
    let schema = format!(
        "{HUNDRED} ALTER TABLE t ADD boss REFERENCES t; CREATE TABLE c (id INTEGER PRIMARY KEY, t REFERENCES t, x);
         INSERT INTO c (id, t) SELECT id, nullif(id, 70) FROM t"
    );
    let adopt = "INSERT INTO t (id) VALUES (5); UPDATE c SET t = 5 WHERE t IS NULL;
                 UPDATE t SET n = (SELECT count(*) FROM c WHERE c.t = t.id)";
    for sql in [
        adopt,
        &format!("ALTER TABLE t ADD extra; {adopt}"),
        &format!("ALTER TABLE c RENAME x TO y; ALTER TABLE c ADD x; {adopt}"),
        "INSERT INTO t (id) VALUES (5); UPDATE t SET boss = 5 WHERE id > 5",
        "INSERT INTO t (id) SELECT id + 1 FROM t; INSERT INTO c (id, t) SELECT id + 1, t + 1 FROM c; UPDATE t SET n = 0",
    ] {
        let scene = SqlFile::in_place(&schema, sql);
        let before = contents(&scene.db);
        scene.run();
        assert_eq!(scene.rollback().kept, [""; 0], "{sql}");
        assert_same(&contents(&scene.db), &before, &sql);
    }
}

#[test]
fn an_added_column_stays_if_a_write_has_changed_only_the_type_of_its_default() {
    let scene = SqlFile::in_place(HUNDRED, "ALTER TABLE t ADD share DEFAULT 1");
    scene.run();
    scene.write("UPDATE t SET share = 1.0 WHERE id = 10");
    assert!(scene.rollback().kept.concat().contains("the application has written it"));
    assert_eq!(scene.read("SELECT share / 2 FROM t WHERE id = 10"), "0.5");
}

#[test]
fn a_replaced_row_is_never_missing_while_it_is_restored() {
    for rows in [1, 7] {
        let schema = format!("{HUNDRED} CREATE TABLE new AS SELECT id, 0, 'b' FROM t");
        let mut scene = SqlFile::in_place(&schema, "REPLACE INTO t SELECT * FROM new");
        scene.run();
        scene.options.tuning.batch_rows_max = rows;
        let conn = connect(&scene.db);
        let reader = AfterCommit(parking_lot::Mutex::new(move || {
            assert_eq!(conn.query_row("SELECT count(*) FROM t", [], |row| row.get(0)), Ok(100));
        }));
        dotfill::internal::engine::rollback(&scene.db, &scene.migration(), &scene.options, &reader)
            .unwrap();
        assert_eq!(scene.read("SELECT DISTINCT note FROM t"), "a");
    }
}

const REPLACED: &str = "SELECT tag || note FROM t ORDER BY tag";

fn replace_three_rows(columns: &str, sql: &str) -> SqlFile {
    let schema = format!(
        "CREATE TABLE t {columns}; CREATE TABLE new (tag); INSERT INTO new VALUES (1), (2), (3), (2);
         INSERT INTO t (tag, note) VALUES (1, 'old'), (2, 'old'), (3, 'old')"
    );
    SqlFile::in_place(&schema, sql)
}

#[test]
fn a_replaced_row_does_not_return_once_its_successor_is_deleted() {
    let select = "REPLACE INTO t (tag, note) SELECT tag, 'new' FROM new";
    let values = "REPLACE INTO t (tag, note) VALUES (1, 'new'), (2, 'new'), (3, 'new'), (2, 'new')";
    for columns in [
        "(tag INTEGER PRIMARY KEY, note)",
        "(tag INT PRIMARY KEY, note)",
        "(tag INT PRIMARY KEY, note) WITHOUT ROWID",
        "(id INTEGER PRIMARY KEY, tag UNIQUE, note)",
    ] {
        for (sql, rows) in [(select, 1), (select, 7), (values, 7)] {
            let mut scene = replace_three_rows(columns, sql);
            scene.options.tuning.batch_rows_max = rows;
            scene.run();
            scene.write("DELETE FROM t WHERE tag = 2; UPDATE t SET tag = 9 WHERE tag = 3");
            for _ in 0..2 {
                let kept = scene.rollback().kept.concat();
                assert!(kept.contains("t (2): the row that replaced it"), "{columns}: {kept}");
                assert_eq!(scene.read(REPLACED), "1old,9new", "{columns}: {sql}");
            }
            // The log still has the old values.
            scene.write("UPDATE t SET tag = 3 WHERE tag = 9");
            scene.rollback();
            assert_eq!(scene.read(REPLACED), "1old,3old", "{columns}: {sql}");
        }
    }
}

#[test]
fn a_deleted_insert_withholds_only_the_rows_that_it_has_replaced() {
    // Row 7 follows the deletion of row 1 in the log, because the first successor of that row is replaced too.
    let sql = "REPLACE INTO t VALUES (1, 'new'), (7, 'new'), (1, 'newer')";
    let scene = replace_three_rows("(tag INTEGER PRIMARY KEY, note)", sql);
    scene.run();
    scene.write("DELETE FROM t WHERE tag = 7");
    assert!(scene.rollback().kept.is_empty());
    assert_eq!(scene.read(REPLACED), "1old,2old,3old");
}
