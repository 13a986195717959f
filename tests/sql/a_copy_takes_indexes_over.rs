//! Which indexes pass from a table to its copy, and that the others are built. `contents` checks every index.

use crate::a_file_cuts_over::prepare;
use crate::sql_file::{SqlFile, contents};

const COLUMNS: &str = "code TEXT PRIMARY KEY NOT NULL, n INT, note TEXT, spare";
const ROWS: &str = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 60)
    INSERT INTO t (code, n, note) SELECT 'c' || (x * 37 % 61), nullif(x % 9, 0), 'Note ' || x FROM c";
const WRITES: &str = "UPDATE t SET n = 77, note = 'Other' WHERE code = 'c5'; DELETE FROM t WHERE code = 'c6';
    UPDATE t SET code = 'moved' WHERE code = 'c7'; INSERT INTO t (code, n, note) VALUES ('new', 3, 'X')";

fn scene(options: &str, index: &str, sql: &str) -> SqlFile {
    let mut scene =
        SqlFile::new(&format!("CREATE TABLE t ({COLUMNS}) {options}; {ROWS}; {index}"), sql);
    scene.options.sql.atomic = true;
    scene
}

fn rebuild(columns: &str, rest: &str, index: &str) -> String {
    format!(
        "CREATE TABLE u ({columns}); INSERT INTO u SELECT * FROM t {rest}; DROP TABLE t; ALTER TABLE u RENAME TO t; {index}"
    )
}

/// Switches after the application has written. Returns how many indexes have kept their b-trees.
fn taken_over(scene: &mut SqlFile) -> usize {
    let roots = "SELECT rootpage FROM sqlite_schema WHERE type = 'index' AND tbl_name = 't'";
    let before = scene.read(roots);
    scene.switches_after(WRITES);
    scene.read(roots).split(',').filter(|root| before.split(',').any(|old| old == *root)).count()
}

#[test]
#[ignore = "slow"]
fn an_index_passes_only_if_its_entries_stay_the_same() {
    let (plain, lower) =
        ("CREATE INDEX i ON t (n DESC, note)", "CREATE INDEX i ON t (lower(note)) WHERE n > 2");
    let other = |from: &str, to: &str| COLUMNS.replace(from, to);
    for (index, sql, expected) in [
        (plain, "ALTER TABLE t DROP spare".to_owned(), 2),
        (plain, "ALTER TABLE t RENAME note TO text; UPDATE t SET spare = 1".to_owned(), 2),
        (plain, "UPDATE t SET note = upper(note)".to_owned(), 1),
        (plain, "UPDATE t SET n = 1 WHERE code = 'c9' OR n = 2".to_owned(), 1),
        (plain, "DELETE FROM t WHERE n = 3".to_owned(), 0),
        (plain, rebuild(COLUMNS, "", plain), 2),
        (
            plain,
            format!("DROP INDEX i; {}", rebuild(COLUMNS, "", "CREATE INDEX j ON t (n DESC, note)")),
            2,
        ),
        (plain, rebuild(COLUMNS, "", &format!("{plain}; CREATE INDEX j ON t (n DESC, note)")), 2),
        (plain, rebuild(COLUMNS, "WHERE n IS NOT 3", plain), 0),
        (plain, rebuild(COLUMNS, "", "CREATE INDEX i ON t (n, note)"), 1),
        (plain, rebuild(COLUMNS, "", "CREATE UNIQUE INDEX i ON t (n DESC, note)"), 1),
        (plain, rebuild(&other("n INT", "n TEXT"), "", plain), 1),
        (plain, rebuild(&other("note TEXT", "note TEXT COLLATE NOCASE"), "", plain), 1),
        (plain, rebuild(COLUMNS, "; INSERT INTO t (code) VALUES ('lost')", plain), 0),
        (lower, rebuild(COLUMNS, "", lower), 2),
        (lower, rebuild(&other("n INT", "n"), "", lower), 1),
        (lower, rebuild(COLUMNS, "", &lower.replace("n > 2", "n > 3")), 1),
        (lower, "UPDATE t SET n = n + 1".to_owned(), 1),
    ] {
        assert_eq!(taken_over(&mut scene("", index, &sql)), expected, "{index}; {sql}");
    }
    assert_eq!(taken_over(&mut scene("WITHOUT ROWID", plain, "ALTER TABLE t DROP spare")), 1);
}

#[test]
fn a_rebuild_repairs_a_damaged_index() {
    let index = "CREATE INDEX i ON t (n)";
    let damage = format!(
        "{index} WHERE n > 4; PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = '{index}' WHERE name = 'i'"
    );
    assert_eq!(taken_over(&mut scene("", &damage, &rebuild(COLUMNS, "", index))), 0);
}

#[test]
#[ignore = "slow"]
fn damage_is_found_in_any_range_of_a_large_table() {
    let index = "CREATE INDEX i ON t (n)";
    let rows = "WITH RECURSIVE c(x) AS (SELECT 100 UNION ALL SELECT x + 1 FROM c WHERE x < 17000)
        INSERT INTO t (code, n) SELECT x, x FROM c";
    let sql = rebuild(&COLUMNS.replace("spare", "spare TEXT"), "", index);
    for (missing, expected) in [(-1, 2), (100, 0), (17_000, 0)] {
        let schema = format!(
            "{rows}; {index} WHERE n IS NOT {missing};
             PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = '{index}' WHERE name = 'i'"
        );
        assert_eq!(taken_over(&mut scene("", &schema, &sql)), expected, "{missing}");
    }
}

#[test]
fn damage_is_found_in_any_of_the_indexes_that_share_a_scan() {
    let terms = ["n", "note, n", "n, note", "lower(note)", "n + 1", "code, n", "spare", "n, n"];
    let index = |at: usize| format!("CREATE INDEX i{at} ON t ({})", terms[at]);
    let all = (0..terms.len()).map(index).collect::<Vec<_>>().join(";");
    let sql = rebuild(COLUMNS, "", &all);
    assert_eq!(taken_over(&mut scene("", &all, &sql)), 9);
    for damaged in [0, 3, 7].map(index) {
        let schema = all.replace(&damaged, &format!("{damaged} WHERE n > 4"))
            + "; PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = replace(sql, ' WHERE n > 4', '')";
        assert_eq!(taken_over(&mut scene("", &schema, &sql)), 0, "{damaged}");
    }
}

#[test]
fn values_that_a_copy_converts_get_new_entries() {
    let edit = "CREATE INDEX i ON t (spare); UPDATE t SET spare = 10 WHERE n = 4;
        PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = replace(sql, 'spare', 'spare TEXT') WHERE name = 't'";
    let mut scene = scene("", edit, "UPDATE t SET n = 0");
    (scene.options.sql.no_undo, scene.options.tuning.batch_rows_max) = (true, 50);
    scene.run();
    contents(&scene.db);
    assert_eq!(scene.read("SELECT count(*) FROM t INDEXED BY i WHERE spare = '10'"), "7");
}

#[test]
fn a_skipped_row_leaves_no_entry_behind() {
    let sql = "UPDATE t SET spare = json(iif(n = 77, '{', '1'))";
    let mut scene = scene("", "CREATE UNIQUE INDEX i ON t (note)", sql);
    prepare(&mut scene);
    scene.write(WRITES);
    scene.fails(&["malformed JSON"]);
    scene.options.sql.skip_errors = true;
    scene.try_run().unwrap();
    contents(&scene.db);
    assert_eq!(scene.read("SELECT count(*) || ' ' || count(spare) FROM t"), "60 59");
}

#[test]
fn a_rollback_restores_the_rows_under_the_indexes_that_have_passed() {
    let mut scene = scene(
        "",
        "CREATE INDEX i ON t (n); CREATE INDEX j ON t (note)",
        "UPDATE t SET note = upper(note)",
    );
    let before = contents(&scene.db);
    scene.options.sql.reversible = true;
    scene.run();
    scene.rollback();
    assert_eq!(contents(&scene.db), before);
}

#[test]
fn a_search_index_is_loaded_whole_and_takes_later_writes() {
    for options in ["", ", content = 't'", ", columnsize = 0, prefix = 2, detail = column"] {
        let sql = format!(
            "CREATE VIRTUAL TABLE s USING fts5(note, code UNINDEXED {options}); INSERT INTO s (rowid, note, code) SELECT rowid, note, code FROM t"
        );
        let mut scene = scene("", "", &sql);
        scene
            .switches_after(&format!("UPDATE t SET note = note || ' again' WHERE n > 1; {WRITES}"));
        scene.write("INSERT INTO s (s, rank) VALUES ('integrity-check', 1); INSERT INTO s (s) VALUES ('optimize')");
        let count = "SELECT count(*) FROM s('again') UNION ALL SELECT count(*) FROM t WHERE note LIKE '%again'";
        let found = scene.read(count);
        assert!(
            found.split_once(',').is_some_and(|(ours, all)| ours == all && all != "0"),
            "{found}"
        );
    }
}
