//! Parts compute and prove a file with an uncorrelated subquery, one whose trigger writes its own
//! row, and one that fills a new table.

use std::fmt::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use dotfill::internal::engine::{self, ScriptReport};
use rusqlite::config::DbConfig;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::common::watch::AfterCommit;
use crate::sql_file::{SqlFile, assert_same, connect, contents, seed_count};

/// `t` and `docs` are large enough for pages, and `p` is too large for each part to scan it.
const SCHEMA: &str = "PRAGMA journal_mode = WAL;
    CREATE TABLE p (id INTEGER PRIMARY KEY, name TEXT COLLATE NOCASE, code TEXT UNIQUE, g INT);
    CREATE TABLE t (id INTEGER PRIMARY KEY, p INT, name TEXT, code TEXT, n, touched, tags TEXT);
    CREATE TABLE docs (name TEXT PRIMARY KEY NOT NULL, n, touched, tags TEXT);
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 4200)
    INSERT INTO t SELECT x * 2, x % 3000, iif(x % 2, 'n', 'N') || (x % 3000), nullif('c' || (x % 3000), 'c5'),
        x, NULL, iif(x % 11, json_array(x % 9, 10 + x % 7), '[]') FROM c;
    INSERT INTO p SELECT n, 'N' || n, code, n % 7 FROM t WHERE n <= 2100;
    INSERT INTO docs SELECT 'd' || (id * 7919 % 10007), n, NULL, tags FROM t;
    CREATE INDEX t_code ON t (code); CREATE INDEX t_p ON t (p)";

const TOUCH: &str = "CREATE TRIGGER touch AFTER UPDATE OF n ON t
    BEGIN UPDATE t SET touched = strftime('%Y-%m-%d %H:%M:%f', 'now') WHERE id = new.id; END";
const TOUCH_BY_NAME: &str =
    "CREATE TRIGGER touch AFTER UPDATE ON docs WHEN new.touched IS old.touched
    BEGIN UPDATE docs SET touched = datetime('now') WHERE name = new.name; END";

const IN_LIST: &str = "UPDATE t SET n = -1 WHERE code IN (SELECT code FROM p WHERE g < 3)";
const MOST_ROWS: &str = "UPDATE t SET n = n + 1 WHERE id % 3";
const CHILDREN: &str = "CREATE TABLE tags (doc TEXT NOT NULL REFERENCES docs ON DELETE CASCADE, tag INT, PRIMARY KEY (doc, tag));
    CREATE INDEX tags_tag ON tags (tag);
    INSERT INTO tags SELECT d.name, j.value FROM docs AS d, json_each(d.tags) AS j";
const NUMBERED: &str = "CREATE TABLE tags (id INTEGER PRIMARY KEY AUTOINCREMENT, doc TEXT REFERENCES docs ON DELETE CASCADE, tag);
    INSERT INTO tags (doc, tag) SELECT d.name, j.value FROM docs AS d, json_each(d.tags) AS j";
const SORTED: &str = "CREATE TABLE tags (doc TEXT COLLATE NOCASE REFERENCES docs ON DELETE CASCADE, note, tag,
        PRIMARY KEY (tag DESC, doc)) WITHOUT ROWID;
    CREATE INDEX tags_doc ON tags (doc);
    INSERT INTO tags SELECT d.name, printf('%.*c', iif(d.n % 50, 9, d.n), 'x'), iif(j.value % 3, j.value, 't' || j.value)
        FROM docs AS d, json_each(d.tags) AS j";

/// What the database gets first, and the file.
const FILES: [(&str, &str); 9] = [
    ("", IN_LIST),
    ("", "UPDATE t SET n = code NOT IN (SELECT code FROM p WHERE g < 6)"),
    ("", "DELETE FROM t WHERE id % 5 AND id IN (SELECT id FROM p WHERE g > 1); UPDATE t SET n = 0"),
    (TOUCH, MOST_ROWS),
    (TOUCH, IN_LIST),
    (TOUCH_BY_NAME, "UPDATE docs SET n = -n"),
    ("", CHILDREN),
    ("", SORTED),
    (
        "",
        "CREATE TABLE tags (t INT REFERENCES t, tag); INSERT INTO tags SELECT t.id, value FROM t, json_each(tags);
         ALTER TABLE t DROP COLUMN tags",
    ),
];

/// The scene, and a mirror of its database for plain `SQLite`.
fn scene(first: &str, sql: &str) -> (SqlFile, std::path::PathBuf) {
    let mut scene = SqlFile::new(&format!("{SCHEMA}; {first}"), sql);
    scene.options.tuning.batch_rows_max = 8192;
    scene.options.sql.atomic = true;
    let mirror = scene.folder.path("mirror.db");
    connect(&scene.db).execute("VACUUM INTO ?1", [mirror.to_str()]).unwrap();
    (scene, mirror)
}

/// Runs `sql` on the mirror, and compares. Of a time it only matters that it is a recent one.
#[track_caller]
fn assert_as_plain(scene: &SqlFile, mirror: &Path, sql: &str) {
    connect(mirror)
        .execute_batch(&format!("PRAGMA foreign_keys = ON; BEGIN; {sql}; COMMIT"))
        .expect(sql);
    for (db, table) in [&scene.db, mirror].into_iter().flat_map(|db| [(db, "t"), (db, "docs")]) {
        let conn = connect(db);
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).unwrap();
        let is_recent = "abs(julianday(touched) - julianday()) < 1";
        conn.execute_batch(&format!("UPDATE {table} SET touched = 'now' WHERE {is_recent}"))
            .unwrap();
    }
    assert_same(&contents(&scene.db), &contents(mirror), &sql);
}

fn run(scene: &SqlFile) -> ScriptReport {
    scene.run().script.unwrap()
}

fn random_write(seed: u64, commit: u64) -> String {
    let number = xxh3_64_with_seed(&commit.to_le_bytes(), seed);
    let id = number / 8 % 8400;
    match number % 8 {
        0 => format!("DELETE FROM t WHERE id BETWEEN {id} AND {id} + 9"),
        1 => format!("INSERT INTO t (code, n, tags) VALUES ('c{id}', 1, '[1]')"),
        2 => format!("UPDATE p SET g = 6 - g WHERE id = {id} / 4"),
        3 => format!("UPDATE docs SET tags = '[{id}, -1, -2]' WHERE rowid = {id} / 2"),
        4 => format!("DELETE FROM docs WHERE rowid = {id} / 2"),
        5 => format!("INSERT INTO docs VALUES ('new {commit}', 1, NULL, '[3, 4]')"),
        6 => format!("UPDATE docs SET rowid = 9000 + {commit} WHERE rowid = {id} / 2"),
        _ => format!("UPDATE t SET n = 7, code = 'c7', tags = '[5]' WHERE id = {id} / 2 * 2"),
    }
}

fn runs_beside_a_writer(files: &[(&str, &str)]) {
    for seed in 0..seed_count(files.len() as u64) {
        let (first, sql) = files[usize::try_from(seed).unwrap() % files.len()];
        let (mut scene, mirror) = scene(first, sql);
        scene.options.sql.prepare = true;
        let (mut writes, app) = (String::new(), connect(&scene.db));
        let written = &mut writes;
        let monitor = AfterCommit::new(move |commits| {
            if commits < 20 {
                let write = random_write(seed, commits);
                app.execute_batch(&write).unwrap();
                write!(written, "{write};").unwrap();
            }
        });
        engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).expect(sql);
        drop(monitor);
        scene.options.sql.prepare = false;
        let report = run(&scene);

        assert_as_plain(&scene, &mirror, &format!("{writes} {sql}"));
        let route = (report.copy_method, report.proof.method);
        assert_eq!(route, (Some("pages"), Some("parts")), "seed {seed}: {sql} {:?}", report.proof);
    }
}

#[test]
fn a_subquery_is_computed_once_beside_a_writer() {
    runs_beside_a_writer(&FILES[..3]);
}

#[test]
fn a_trigger_on_its_own_row_runs_in_parts_beside_a_writer() {
    runs_beside_a_writer(&FILES[3..6]);
}

#[test]
fn a_new_table_is_made_of_pages_beside_a_writer() {
    runs_beside_a_writer(&FILES[6..]);
}

#[test]
fn a_shared_subquery_compares_as_it_did() {
    for (value, method) in [
        ("name IN (SELECT name FROM p WHERE g)", "parts"),
        ("+name IN (SELECT name FROM p WHERE g)", "parts"),
        ("p || '' IN (SELECT id FROM p WHERE g)", "parts"),
        ("(p || '' = (SELECT g FROM p WHERE name = 'n3')) + (SELECT max(g) FROM p)", "parts"),
        ("json_array((SELECT json_group_array(g) FROM p WHERE name = 'n3'))", "whole"),
        ("code IN (SELECT code FROM p WHERE g < \"n\" % 7 AND id < 30)", "whole"),
    ] {
        let sql = format!("UPDATE t SET touched = {value}");
        let (scene, mirror) = scene("", &sql);
        let proof = run(&scene).proof;
        assert_as_plain(&scene, &mirror, &sql);
        assert_eq!(proof.method, Some(method), "{sql}: {proof:?}");
    }
}

#[test]
fn a_new_table_has_the_rowids_and_the_counts_of_the_plain_file() {
    for sql in [CHILDREN, NUMBERED] {
        let (scene, mirror) = scene("", sql);
        let report = run(&scene);
        assert_as_plain(&scene, &mirror, sql);
        let all = "SELECT count(*), group_concat(rowid || doc || tag) FROM tags NOT INDEXED";
        let read =
            |db| connect(db).query_row(all, [], |row| <(u64, String)>::try_from(row)).unwrap();
        assert_eq!(read(&scene.db), read(&mirror));
        assert_eq!(report.statements.last().unwrap().rows_written, read(&mirror).0);
        assert_eq!((report.copy_method, report.proof.scope), (Some("pages"), Some("all parts")));
        assert_eq!(report.proof.left_out, [""; 0]);
    }
}

#[test]
fn a_new_table_without_rowids_is_sorted_and_a_duplicate_of_two_parts_fails() {
    let (scene, mirror) = scene("", SORTED);
    let report = run(&scene);
    assert_as_plain(&scene, &mirror, SORTED);
    let rows = connect(&mirror).query_row("SELECT count(*) FROM tags", [], |row| row.get(0));
    assert_eq!(Ok(report.statements.last().unwrap().rows_written), rows);
    assert_eq!((report.copy_method, report.proof.scope), (Some("pages"), Some("all parts")));

    let twin = "INSERT INTO docs SELECT upper(name), n, NULL, tags FROM docs WHERE rowid = 1";
    self::scene(twin, SORTED).0.fails(&["UNIQUE constraint failed"]);
}

#[test]
fn declared_ids_are_left_out_only_once_rows_have_come_or_gone() {
    for (write, left_out) in [
        ("UPDATE docs SET tags = '[7, 8]' WHERE rowid = 5", &[][..]),
        ("DELETE FROM docs WHERE rowid = 5", &["sqlite_sequence.seq", "tags.id"]),
    ] {
        let (scene, mirror) = scene("", NUMBERED);
        let (app, mut has_written) = (connect(&scene.db), false);
        let monitor = AfterCommit::new(move |_| {
            let query = app.prepare("SELECT 1 FROM _dotfill_cut_1_copy0");
            if !has_written && query.is_ok_and(|mut query| query.exists([]).unwrap()) {
                has_written = true;
                app.execute_batch(write).unwrap();
            }
        });
        let report = engine::run(&scene.db, &scene.migration(), &scene.options, &monitor);
        let proof = report.expect(write).script.unwrap().proof;
        assert_eq!(proof.scope, Some("all parts"), "{write}: {proof:?}");
        assert_eq!(proof.left_out, left_out, "{write}");

        connect(&mirror).execute_batch(&format!("{write}; {NUMBERED}")).unwrap();
        let id = if left_out.is_empty() { "id" } else { "''" };
        let all = format!("SELECT group_concat({id} || doc || tag ORDER BY id) FROM tags");
        let wanted: String = connect(&mirror).query_row(&all, [], |row| row.get(0)).unwrap();
        assert_eq!(connect(&scene.db).query_row(&all, [], |row| row.get(0)), Ok(wanted), "{write}");
    }
}

#[test]
fn an_interrupted_new_table_is_completed() {
    for sql in [CHILDREN, SORTED] {
        let (scene, mirror) = scene("", sql);
        let (app, cancel) = (connect(&scene.db), Arc::clone(&scene.options.cancel));
        let monitor = AfterCommit::new(move |_| {
            let query = app.prepare("SELECT 1 FROM _dotfill_cut_1_copy0");
            cancel.fetch_or(query.is_ok_and(|mut query| query.exists([]).unwrap()), Relaxed);
        });
        let stopped = engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).unwrap();
        assert_ne!(stopped.outcome, engine::Outcome::Complete);
        scene.options.cancel.store(false, Relaxed);
        run(&scene);
        assert_as_plain(&scene, &mirror, sql);
    }
}

#[test]
fn a_row_that_fails_in_a_part_of_a_new_table_is_named() {
    let (scene, _) = scene("UPDATE docs SET name = 'bad', tags = '[' WHERE rowid = 4000", CHILDREN);
    scene.fails(&["'bad'", "malformed JSON"]);
}

#[test]
#[ignore = "slow"]
fn the_proof_in_parts_catches_a_wrong_copy() {
    for (first, sql, damage) in [
        ("", IN_LIST, "SET n = 5 WHERE id = 14"),
        (TOUCH, MOST_ROWS, "SET n = 5 WHERE id = 14"),
        // The trigger has not fired for this row.
        (TOUCH, MOST_ROWS, "SET touched = datetime() WHERE id = 12"),
        ("", CHILDREN, "SET tag = -5 WHERE rowid = 7"),
        ("", SORTED, "SET note = 5 WHERE doc = 'd5831' AND tag = 1"),
        ("", NUMBERED, "SET id = 0 WHERE id = 1"),
    ] {
        let (scene, mirror) = scene(first, sql);
        let (app, mut is_damaged) = (connect(&scene.db), false);
        let monitor = AfterCommit::new(move |_| {
            is_damaged = is_damaged
                || app.execute(&format!("UPDATE _dotfill_cut_1_copy0 {damage}"), []) == Ok(1);
        });
        let report = engine::run(&scene.db, &scene.migration(), &scene.options, &monitor);
        let proof = report.expect(damage).script.unwrap().proof;
        assert_eq!(
            proof.why_whole.as_deref(),
            Some("the parts differed from the copies"),
            "{damage}"
        );
        assert_as_plain(&scene, &mirror, sql);
    }
}

#[test]
fn only_the_column_of_the_clock_is_left_out() {
    let proof = run(&scene(TOUCH, MOST_ROWS).0).proof;
    assert_eq!((proof.scope, proof.left_out), (Some("changed parts"), vec!["t.touched".into()]));
}
