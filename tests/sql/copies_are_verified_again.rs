//! Writes that bypass the triggers while the schema changes, and what a copy may take over from its table.

use crate::a_file_cuts_over::prepare;
use crate::sql_file::{HUNDRED, SqlFile, assert_same, connect, contents};

/// Makes `writes` while the triggers of `t` are set aside.
fn import(scene: &SqlFile, writes: &str) {
    let sql = "SELECT group_concat('DROP TRIGGER ' || name, ';'), group_concat(sql, ';') \
               FROM sqlite_schema WHERE type = 'trigger' AND tbl_name = 't'";
    let (drop, create): (String, String) =
        connect(&scene.db).query_row(sql, [], |row| row.try_into()).unwrap();
    scene.write(&format!("BEGIN; {drop}; {writes}; {create}; COMMIT"));
}

const WRITES: &str = "INSERT INTO t VALUES (5, -1, 'new'); UPDATE t SET n = -2 WHERE id = 500; DELETE FROM t WHERE id = 70";

#[test]
fn writes_without_triggers_reach_every_kind_of_copy() {
    for sql in [
        "ALTER TABLE t DROP note",
        "CREATE TABLE r (id INTEGER PRIMARY KEY, n); INSERT INTO r (n) SELECT n FROM t",
        "CREATE TABLE r (note TEXT PRIMARY KEY, n); INSERT INTO r SELECT note, sum(n) FROM t GROUP BY note",
        "CREATE TABLE r (n); INSERT INTO r SELECT sum(n) FROM t",
        "CREATE VIRTUAL TABLE r USING fts5(n); INSERT INTO r (rowid, n) SELECT id, n FROM t",
        "UPDATE t SET note = random() IS NULL",
        "DELETE FROM t WHERE n = 9; UPDATE t SET note = random() IS NULL",
    ] {
        let schema = format!("{HUNDRED} CREATE INDEX i ON t (n)");
        let (mut scene, model) = (SqlFile::new(&schema, sql), SqlFile::new(&schema, sql));
        prepare(&mut scene);
        import(&scene, WRITES);
        model.write(WRITES);
        scene.run();
        assert_same(
            &contents(&scene.db),
            &model.in_one_go().expect("the plain file succeeds"),
            &sql,
        );
    }
}

#[test]
fn a_duplicate_that_no_trigger_has_seen_is_refused() {
    let mut scene = SqlFile::new(HUNDRED, "CREATE UNIQUE INDEX i ON t (n)");
    prepare(&mut scene);
    import(&scene, "UPDATE t SET n = 1 WHERE id = 500");
    scene.fails(&["UNIQUE constraint failed"]);
}

#[test]
fn a_row_that_a_passing_index_has_replaced_stays_away() {
    SqlFile::new(&format!("{HUNDRED} CREATE INDEX i ON t (n)"), "UPDATE t SET note = 'b'")
        .switches_after(
            "CREATE UNIQUE INDEX u ON t (n); REPLACE INTO t VALUES (5, 50, 'new'); DROP INDEX u",
        );
}

#[test]
fn without_a_proof_a_prepared_file_is_verified_again_only_after_a_change_of_the_schema() {
    for (change, note) in
        [("UPDATE t SET n = 0 WHERE id = 10", "marked"), ("CREATE TABLE x (x)", "b")]
    {
        let mut scene = SqlFile::new(
            &format!("{HUNDRED} CREATE INDEX i ON t (note)"),
            "UPDATE t SET note = 'b'",
        );
        prepare(&mut scene);
        let copy =
            scene.read("SELECT name FROM sqlite_schema WHERE name GLOB '_dotfill_cut*copy0'");
        scene.write(&format!("UPDATE {copy} SET note = 'marked' WHERE id = 500; {change}"));
        scene.options.sql.no_proof = true;
        scene.run();
        assert_eq!(scene.read("SELECT note FROM t WHERE id = 500"), note);
    }
}

fn rebuilding(columns: &str) -> SqlFile {
    let index = "CREATE INDEX i ON m (v)";
    SqlFile::new(
        &format!(
            "{HUNDRED} CREATE TABLE m (id INTEGER PRIMARY KEY, v REAL); INSERT INTO m SELECT id, n / 2.0 FROM t; {index}"
        ),
        &format!(
            "CREATE TABLE u {columns}; INSERT INTO u SELECT * FROM m; DROP TABLE m; ALTER TABLE u RENAME TO m; {index}"
        ),
    )
}

#[test]
fn an_index_with_whole_reals_passes_only_to_a_real_column() {
    for (columns, passes) in [
        ("(id INTEGER PRIMARY KEY, v REAL NOT NULL)", true),
        ("(id INTEGER PRIMARY KEY, v ANY) STRICT", false),
        ("(id INTEGER PRIMARY KEY, v)", false),
    ] {
        let (scene, root) =
            (rebuilding(columns), "SELECT rootpage FROM sqlite_schema WHERE name = 'i'");
        let before = scene.read(root);
        scene.run();
        assert_eq!(scene.read(root) == before, passes, "{columns}");
        assert_eq!(scene.read("SELECT DISTINCT typeof(v) FROM m INDEXED BY i WHERE v > 0"), "real");
    }
}

#[test]
fn a_backup_in_a_newer_file_format_continues() {
    let mut scene = SqlFile::new("", "UPDATE t SET note = 'b'");
    let (backup, legacy) = (scene.folder.path("backup.db"), scene.folder.path("old.db"));
    let conn = connect(&legacy);
    conn.set_db_config(rusqlite::config::DbConfig::SQLITE_DBCONFIG_LEGACY_FILE_FORMAT, true)
        .unwrap();
    conn.execute_batch(&format!("{HUNDRED} CREATE INDEX i ON t (n DESC)")).unwrap();
    drop(conn);
    scene.db = legacy;
    prepare(&mut scene);
    connect(&scene.db).execute("VACUUM INTO ?1", [backup.to_str()]).unwrap();
    scene.db = backup;
    scene.run();
    contents(&scene.db);
    assert_eq!(scene.read("SELECT count(*) FROM t INDEXED BY i WHERE n > 0 AND note = 'b'"), "100");
}

#[test]
fn a_search_index_is_built_with_its_options() {
    let create = "CREATE VIRTUAL TABLE f USING fts5(note, content = 't', content_rowid = 'id');
        INSERT INTO f (f, rank) VALUES ('automerge', 2), ('secure-delete', 1), ('pgsz', 64);";
    let rows = format!(
        "{HUNDRED} UPDATE t SET note = 'word' || n; INSERT INTO t VALUES (5, 0, 'zconfidential');"
    );
    for (before, first) in [("", create), (create, "")] {
        let sql = format!("{first} INSERT INTO f (f) VALUES ('rebuild')");
        let mut scene = SqlFile::new(&format!("{rows} {before}"), &sql);
        prepare(&mut scene);
        scene.write("DELETE FROM t WHERE id = 5");
        scene.run();
        scene.write("INSERT INTO f (f, rank) VALUES ('integrity-check', 1)");
        let blocks = "SELECT sum(instr(block, CAST('confidential' AS BLOB))) || ' ' || (max(length(block)) < 128) FROM f_data";
        assert_eq!(scene.read(blocks), "0 1", "{sql}");
        assert_eq!(scene.read("SELECT v FROM f_config WHERE k = 'version'"), "5");
    }
}
