//! Tables with as many columns as `SQLite` allows, columns with the names of constants, and statistics.

use crate::sql_file::{HUNDRED, SqlFile, assert_same, contents};

/// `w` has 2,000 columns and 120 rows.
fn widest(key: &str, sql: &str) -> SqlFile {
    let columns: String = (1..2000).map(|n| format!(", c{n}")).collect();
    let schema = format!(
        "CREATE TABLE w (id {key}{columns}); WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 120)
         INSERT INTO w (id, c1, c1999) SELECT x, x, -x FROM c"
    );
    let mut scene = SqlFile::new(&schema, sql);
    scene.options.tuning.batch_rows_max = 1000;
    scene
}

#[test]
#[ignore = "slow"]
fn the_widest_table_runs_and_rolls_back() {
    for (key, sql, atomic, way) in [
        ("INTEGER PRIMARY KEY", "DELETE FROM w WHERE c1 > 50", false, "in place"),
        ("INTEGER PRIMARY KEY", "REPLACE INTO w (id, c2) VALUES (1, 5)", false, "in place"),
        ("INTEGER PRIMARY KEY", "DELETE FROM w WHERE c1 > 50", true, "cut-over"),
        ("TEXT", "DELETE FROM w WHERE c1 > 50", true, "locked"),
    ] {
        let mut scene = widest(key, sql);
        (scene.options.sql.atomic, scene.options.sql.in_place) = (atomic, !atomic);
        let (before, expected) = (contents(&scene.db), scene.in_one_go().unwrap());
        assert_eq!(scene.run().script.unwrap().way.unwrap(), way);
        assert_same(&contents(&scene.db), &expected, &sql);
        if !atomic {
            scene.rollback();
            assert_same(&contents(&scene.db), &before, &sql);
        }
    }
}

#[test]
fn an_index_on_a_column_named_true_follows_writes() {
    for index in ["(\"true\")", "(true + [false]) WHERE false > 3"] {
        let schema = format!(
            "{HUNDRED} CREATE TABLE a (id INTEGER PRIMARY KEY, \"true\", \"FALSE\", text);
             INSERT INTO a SELECT id, n, n, zeroblob(3000) FROM t"
        );
        let mut scene = SqlFile::new(&schema, &format!("CREATE UNIQUE INDEX i ON a {index}"));
        scene.options.sql.online_indexes = true;
        let (conn, mut id) = (crate::sql_file::connect(&scene.db), 0);
        let writes = crate::sql_file::AfterCommit(parking_lot::Mutex::new(move || {
            id += 10;
            conn.execute("UPDATE a SET \"true\" = \"true\" + 1000 WHERE id = ?1", [id]).unwrap();
        }));
        dotfill::internal::engine::run(&scene.db, &scene.migration(), &scene.options, &writes)
            .expect(index);
        // `contents` checks the integrity.
        assert!(contents(&scene.db).contains_key("'i'"));
    }
}

#[test]
fn replace_by_an_expression_over_such_a_column_is_rolled_back() {
    let schema = "CREATE TABLE a (id INTEGER PRIMARY KEY, \"true\"); CREATE UNIQUE INDEX i ON a (abs(\"true\"));
                  INSERT INTO a VALUES (1, 5), (2, 6)";
    let scene = SqlFile::in_place(schema, "REPLACE INTO a VALUES (3, -5)");
    let before = contents(&scene.db);
    scene.run();
    assert_eq!(scene.read("SELECT id FROM a ORDER BY id"), "2,3");
    scene.rollback();
    assert_eq!(contents(&scene.db), before);
}

const LARGE: &str = "INSERT INTO t (n) SELECT t.n FROM t, (SELECT 1 FROM t LIMIT 49); CREATE TABLE u AS SELECT * FROM t;";

#[test]
fn a_dropped_index_leaves_no_statistics() {
    let schema = format!("{HUNDRED} {LARGE} CREATE INDEX i ON t (n); ANALYZE");
    let scene = SqlFile::new(&schema, "DROP INDEX i; CREATE INDEX i ON t (note)");
    let count = "SELECT count(*) > 0 FROM sqlite_stat1 WHERE idx = 'i' UNION ALL SELECT count(*) > 0 FROM sqlite_stat4 WHERE idx = 'i'";
    assert_eq!(scene.read(count), "1,1");
    scene.run();
    assert_eq!(scene.read(count), "0,0");
}

#[test]
fn a_cut_over_counts_the_rows_of_a_table_that_it_empties() {
    let scene = SqlFile::new(&format!("{HUNDRED} {LARGE}"), "DELETE FROM u; DROP TABLE t");
    assert_eq!(scene.run().script.unwrap().statements[0].rows_written, 5000);
}
