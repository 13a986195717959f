//! A cut-over calls a function for each row, as `SQLite` does, and its proof gets the same answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use dotfill::function::{Builder, Functions};
use dotfill::internal::db::Datum;
use dotfill::internal::engine;
use parking_lot::Mutex;

use crate::program::Program;
use crate::sql_file::{AfterCommit, SqlFile, connect};

const SCHEMA: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, plan TEXT, a, b);
    CREATE TABLE w (name TEXT PRIMARY KEY, plan TEXT, a) WITHOUT ROWID; CREATE TABLE tokens (id INTEGER PRIMARY KEY, a);
    CREATE VIEW v AS SELECT id, plan FROM t;
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 200) INSERT INTO t (plan) SELECT x % 2 FROM c;
    INSERT INTO w (name, plan) SELECT 'w' || id, plan FROM t";

/// The function `token` returns the number of its calls.
fn scene(builder: Builder, sql: &str) -> (SqlFile, Arc<AtomicI64>) {
    let (mut scene, calls) = (SqlFile::new(SCHEMA, sql), Arc::<AtomicI64>::default());
    let own = Arc::clone(&calls);
    let token = move |_: &[Datum]| Ok(Datum::Integer(own.fetch_add(1, Relaxed)));
    scene.options.functions = builder.closure("token", Some(1), token).start().unwrap();
    (scene.options.sql.atomic, scene.options.tuning.batch_rows_max) = (true, 50);
    (scene, calls)
}

#[test]
fn every_form_with_keys_makes_the_calls_of_the_plain_file() {
    let of_both = "SELECT a FROM t UNION ALL SELECT b FROM t";
    for (sql, tokens, count) in [
        ("UPDATE t SET a = token(plan) WHERE token(plan) >= 0", "SELECT a FROM t", 200),
        ("UPDATE w AS u SET a = token(u.plan)", "SELECT a FROM w", 200),
        ("UPDATE t SET a = token(plan), b = token(plan)", of_both, 400),
        ("UPDATE t SET a = token(plan); UPDATE t SET b = token(plan)", of_both, 400),
        (
            "UPDATE t SET a = (SELECT token(w.plan) FROM w WHERE name = 'w' || (id % 2 + 1))",
            "SELECT a FROM t",
            200,
        ),
        (
            "INSERT INTO tokens SELECT id, token(w.plan) FROM t JOIN w ON name = 'w1'",
            "SELECT a FROM tokens",
            200,
        ),
        (
            "INSERT INTO tokens SELECT id % 20, token(count(plan)) FROM t GROUP BY 1",
            "SELECT a FROM tokens",
            20,
        ),
        (
            "CREATE TABLE x AS SELECT t.id, token(plan) AS a FROM t, json_each('[1, 1]')",
            "SELECT a FROM x",
            400,
        ),
    ] {
        let (scene, calls) = scene(Functions::builder(), sql);
        scene.run();
        let distinct = scene.read(&format!("SELECT count(DISTINCT a) FROM ({tokens})"));
        assert_eq!((distinct, calls.load(Relaxed)), (count.to_string(), count), "{sql}");
        let proof = "SELECT state ->> '$.cutover.proof.outcome' || (state -> '$.cutover.proof.left_out') FROM _dotfill_scripts";
        assert_eq!(scene.read(proof), "passed[]", "{sql}");
    }
}

#[test]
fn rows_without_keys_and_rows_that_catch_up_get_their_own_calls() {
    for (sql, table) in [
        ("INSERT INTO tokens SELECT id, token(plan) FROM v", "tokens"),
        ("UPDATE t SET a = token(plan)", "t"),
    ] {
        let (scene, _) = scene(Functions::builder(), &format!("{sql}; ALTER TABLE t ADD COLUMN c"));
        let conn = connect(&scene.db);
        let monitor = AfterCommit(Mutex::new(move || {
            let insert = "INSERT INTO t (plan) SELECT 1 WHERE (SELECT count(*) FROM pragma_table_info('t')) = 4";
            conn.execute(insert, []).unwrap();
        }));
        engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).expect(sql);
        let distinct = scene.read(&format!("SELECT count(DISTINCT a) FROM {table}"));
        assert_eq!(distinct, scene.read("SELECT count(*) FROM t"), "{sql}");
    }
}

#[test]
fn rows_share_the_calls_of_a_deterministic_function() {
    let (scene, _) = scene(
        Functions::builder().deterministic("token"),
        "UPDATE t SET a = token(plan), b = token(plan)",
    );
    scene.run();
    assert_eq!(scene.read("SELECT count(DISTINCT a) || ' ' || sum(a = b) FROM t"), "2 200");

    let python = "import os\ndef token(plan): return os.urandom(9)\ntoken.deterministic = True";
    let javascript = "exports.token = (plan) => Math.random(); exports.token.deterministic = true";
    for (name, source) in [("f.py", python), ("f.js", javascript)] {
        let program = Program::new(&format!("PRAGMA journal_mode = WAL; {SCHEMA}"));
        program.write("m.sql", "UPDATE t SET a = token(plan)");
        program.write(name, source);
        program.ends(0, &format!("run m.sql --functions {name}"));
        assert_eq!(program.ask("SELECT count(DISTINCT a) FROM t"), "2", "{name}");
    }
}
