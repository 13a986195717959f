//! The analysis has no known fault, so these tests put one into its result.

use std::path::Path;

use rusqlite::Connection;

use super::Verdict;
use crate::job::options::RunOptions;
use crate::migration::Migration;
use crate::script::check::judge;
use crate::script::cutover::lineage::{Anchor, Use};
use crate::script::cutover::plan::Plan;

/// `t` is larger than a sample, and its first rows refer to the last of `u`.
const SCHEMA: &str = "
    CREATE TABLE u (id INTEGER PRIMARY KEY, word TEXT);
    CREATE TABLE t (id INTEGER PRIMARY KEY, uid INT NOT NULL REFERENCES u, g INT, s TEXT);
    CREATE TABLE docs (name TEXT PRIMARY KEY, body TEXT);
    WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 2100)
    INSERT INTO u SELECT i, 'w' || i FROM c;
    INSERT INTO t SELECT id, 2101 - id, id / 3, 's' || id % 50 FROM u;
    INSERT INTO docs (rowid, name, body) SELECT 2 * id, id, word FROM u WHERE id <= 200;";

fn verdict(sql: &str, damage: impl FnOnce(&mut Plan)) -> Verdict {
    let folder = tempfile::tempdir().expect("a folder");
    let conn = Connection::open(folder.path().join("app.db")).expect("a database");
    conn.execute_batch(SCHEMA).expect("the schema");
    let migration = Migration::parse(sql, Path::new("m.sql")).expect("a file");
    let mut options = RunOptions::default();
    options.sql.atomic = true;
    let (ledger, steps, choice) = judge(&conn, &mut None, &migration, &options).expect("a plan");
    let mut survey = choice.survey.expect(&choice.reason);
    damage(&mut survey.plan);
    survey.verdict = None;
    survey
        .cross_check(&conn, (&migration, &steps), &ledger.equipment(&options), &options)
        .expect("a cross-check");
    let verdict = survey.verdict.expect("a verdict");
    assert_eq!(survey.plan.obstacle.is_some(), matches!(verdict, Verdict::Differs(_)));
    verdict
}

fn forget_look_ups(plan: &mut Plan) {
    plan.copies[0].flow.nodes.retain(|node| node.anchor == Anchor::Root);
}

#[test]
fn a_forgotten_row_is_noticed() {
    for sql in [
        "UPDATE t SET s = (SELECT word FROM u WHERE id = uid)",
        "CREATE TABLE r AS SELECT id, count(*) OVER (PARTITION BY g) AS n, random() AS salt FROM t",
        "CREATE VIRTUAL TABLE f USING fts5(w, content = '');
         INSERT INTO f (rowid, w) SELECT t.id, word FROM t LEFT JOIN u ON u.id = uid",
    ] {
        assert_eq!(verdict(sql, forget_look_ups), Verdict::Differs(0), "{sql}");
    }
}

#[test]
fn a_forgotten_statement_or_column_is_noticed() {
    let sql = "UPDATE t SET g = g + 1; CREATE TABLE r AS SELECT id, g, s FROM t";
    let forget_update = |plan: &mut Plan| {
        plan.objects[plan.copies[1].object].uses.remove(&Use::Operation(0));
    };
    assert_eq!(verdict(sql, forget_update), Verdict::Differs(1));
    assert_eq!(verdict(sql, |plan| _ = plan.unused[0].insert(3)), Verdict::Differs(0));
}

#[test]
fn what_the_file_leaves_open_may_differ() {
    for sql in [
        "UPDATE t SET s = hex(randomblob(4)), g = iif(id = 1, random() % 2, g)",
        "UPDATE t SET g = (SELECT count(*) FROM u WHERE id < 3 OR id = t.id AND id < 2) + random() % 2 WHERE id < 4",
        "CREATE TABLE l (id INTEGER PRIMARY KEY, s TEXT UNIQUE); INSERT INTO l (s) SELECT DISTINCT s FROM t;
         UPDATE t SET g = (SELECT id FROM l WHERE l.s = t.s)",
        "CREATE TABLE new (name TEXT PRIMARY KEY, body TEXT NOT NULL); INSERT INTO new SELECT * FROM docs;
         DROP TABLE docs; ALTER TABLE new RENAME TO docs;
         CREATE VIRTUAL TABLE f USING fts5(body, content = docs); INSERT INTO f (f) VALUES ('rebuild')",
    ] {
        assert_eq!(verdict(sql, |_| {}), Verdict::Agrees, "{sql}");
    }
}

#[test]
fn a_sample_serves_a_file_that_needs_other_rows() {
    for sql in [
        "UPDATE t SET uid = (SELECT id FROM u WHERE word = 'w1050')",
        "CREATE TEMP TABLE guard (n CHECK (n = 2100)); INSERT INTO guard SELECT count(*) FROM t; ALTER TABLE t DROP s",
    ] {
        assert_eq!(verdict(sql, |_| {}), Verdict::Agrees, "{sql}");
    }
}

#[test]
fn a_file_that_fails_on_the_sample_is_undecided() {
    let verdict = verdict("UPDATE t SET uid = nullif(uid, 2100)", |_| {});
    assert_eq!(
        verdict,
        Verdict::Undecided("the file fails on a sample, which may lack rows that it needs (NOT NULL constraint failed: t.uid)".to_owned())
    );
}
