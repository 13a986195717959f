//! Functions for models, and function files as people save them.

use std::fs;
use std::process::Command;

use crate::common::{PlainDb, plain_db};
use crate::the_python_package_works_with_django_and_alembic::path;

const VEC: &str = "--load-extension $(python -c 'import importlib.util as u; print(u.find_spec(\"sqlite_vec\").origin[:-11])')vec0.so";

fn scene(files: &[(&str, &[u8])]) -> PlainDb {
    let db = plain_db(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, v);
         WITH c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 200) INSERT INTO t SELECT x, NULL FROM c",
    );
    for (name, text) in files {
        fs::write(db.folder().join(name), text).unwrap();
    }
    db
}

/// Runs `sql` with more words for the shell, and returns all output once the exit code is `code`.
#[track_caller]
fn run(db: &PlainDb, sql: &str, words: &str, code: i32) -> String {
    fs::write(db.folder().join("m.sql"), sql).unwrap();
    let line = format!("dotfill run m.sql --db \"$0\" --workers 1 2>&1 {words}");
    let mut shell = Command::new("sh");
    let output = shell
        .args(["-c", &line, db.db()])
        .current_dir(db.folder())
        .env("PATH", path())
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

fn value(db: &PlainDb, what: &str) -> String {
    db.texts(&format!("SELECT '' || {what}")).remove(0).unwrap()
}

#[test]
#[ignore = "slow"]
fn a_batch_has_the_size_that_was_set_and_fails_for_one_row() {
    let python = b"def f(ids, k):\n  assert 77 not in ids\n  return [i * j + len(ids) / 100 for i, j in zip(ids, k)]\nf.batch_rows = 50";
    let js = b"const f = (ids, k) => { if (ids.includes(77)) throw 1; return ids.map((i, n) => i * k[n] + ids.length / 100) }\nf.batchRows = 50";
    for (words, size) in [("f.py", "50"), ("f.js", "50"), ("f.py --function-batch 20", "20")] {
        let db = scene(&[("f.py", python), ("f.js", js)]);
        run(&db, "UPDATE t SET v = f(id, 2)", &format!("--skip-errors --functions {words}"), 0);
        assert_eq!(value(&db, "group_concat(id) FROM t WHERE CAST(v AS INT) IS NOT id * 2"), "77");
        assert_eq!(value(&db, "CAST(max(round((v - id * 2) * 100)) AS INT) FROM t"), size);
    }
}

#[test]
fn batches_stay_whole_if_a_missing_answer_fails_the_query() {
    let python = b"def f(ids): return [len(ids)] * len(ids)\nf.batch_rows = 25";
    let db = scene(&[("f.py", python)]);
    let fails_for_null = "json_extract(coalesce(f(id), 'no JSON'), '$')";
    run(&db, &format!("UPDATE t SET v = min(f(id), {fails_for_null})"), "--functions f.py", 0);
    assert_eq!(value(&db, "(sum(v < 20) < 20) FROM t"), "1");
}

#[test]
fn a_program_with_a_cost_for_each_request_gets_large_ones() {
    let program = b"import json, sys, time\nfor r in map(json.loads, sys.stdin):\n  time.sleep(.03); n = len(r['calls'])\n  print(json.dumps({'id': r['id'], 'results': [n] * n}), flush=True)";
    for (words, wanted) in [("", "max(v) > 8"), ("--function-batch 40", "max(v) = 40")] {
        let db = scene(&[("p.py", program)]);
        run(&db, "UPDATE t SET v = f(id)", &format!("--function 'f=python p.py' {words}"), 0);
        assert_eq!(value(&db, &format!("({wanted}) FROM t")), "1");
    }
}

#[test]
#[ignore = "slow"]
fn arrays_and_quantized_vectors_reach_sqlite_vec() {
    let python = b"import numpy as np\ndef f(n): return np.array([n, -1.0] * 4)\ndef i(n): return np.array([-1, 2], np.int8)\ndef s(n): return np.float32(n) / 2";
    let db = scene(&[("f.py", python)]);
    let sql = "CREATE VIRTUAL TABLE v USING vec0(a FLOAT[8], B bit[8], c int8[2]);
               INSERT INTO v (c, b, a, rowid) SELECT i(id), vec_quantize_binary(f(id)), f(id), id FROM t ORDER BY -id;
               UPDATE t SET v = (SELECT s(id) || hex(substr(a, 1, 4)) || hex(b) || vec_to_json(c) FROM v WHERE rowid = t.id)";
    assert!(run(&db, sql, "--functions f.py", 2).contains("--load-extension"));
    run(&db, sql, &format!("--functions f.py --in-place --close {VEC}"), 0);
    assert_eq!(value(&db, "v FROM t WHERE id = 1"), "0.50000803F55[-1,2]");
    fs::write(db.folder().join("later.sql"), "DELETE FROM v").unwrap();
    let refused = crate::common::dotfill(&[
        "run",
        db.folder().join("later.sql").to_str().unwrap(),
        "--db",
        db.db(),
    ]);
    assert!(refused.expect(2).stderr.contains("--load-extension"));
}

#[test]
fn the_rollback_of_a_virtual_table_asks_for_its_extension_and_uses_it() {
    let db = scene(&[]);
    let sql = "CREATE VIRTUAL TABLE e USING vec0(a float[2]);
               INSERT INTO e (rowid, a) SELECT id, json_array(id, id) FROM t";
    run(&db, sql, &format!("--max-lock 60s {VEC}"), 0);
    let roll_back = |words: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("dotfill rollback m.sql --db \"$0\" 2>&1 {words}"), db.db()]);
        let output = shell.current_dir(db.folder()).env("PATH", path()).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(roll_back("").contains("--load-extension"));
    assert!(roll_back(VEC).contains("rolled back"));
    assert_eq!(value(&db, "count(*) FROM sqlite_schema WHERE name = 'e'"), "0");
}

#[test]
#[ignore = "slow"]
fn a_file_that_cannot_work_is_refused_with_its_cause() {
    let db = scene(&[
        ("latin.js", b"exports.f = (x) => '\xe9'"),
        ("imports.mjs", b"export { f } from './latin.js'"),
        ("latin.py", b"def f(x): return '\xe9'"),
        ("wide.py", b"\xff\xfe#\0"),
        ("keyword.py", b"def f(x, *, unit): return x"),
        ("size.py", b"def f(x): return x\nf.batch_rows = 0"),
    ]);
    for (file, cause) in [
        ("latin.js", "not utf-8"),
        ("imports.mjs", "latin.js is not utf-8"),
        ("latin.py", "utf-8"),
        ("wide.py", "utf-16"),
        ("keyword.py", "keyword-only parameter unit"),
        ("size.py", "batch_rows is 0"),
    ] {
        let said = run(&db, "UPDATE t SET v = f(id)", &format!("--functions {file}"), 2);
        assert!(said.to_lowercase().contains(cause), "{said}");
    }
}

#[test]
fn a_module_with_a_main_guard_logs_into_a_full_pipe() {
    let js = b"import { realpathSync } from 'node:fs'
        export const f = (n) => (console.log('row', 'x'.repeat(2000)), n)
        if (realpathSync(process.argv[1]).endsWith('f.mjs')) process.exit(7)";
    let db = scene(&[("f.mjs", js)]);
    let said = run(&db, "UPDATE t SET v = f(id)", "--functions f.mjs | { sleep 1; cat; }", 0);
    assert_eq!((said.matches("row x").count(), said.contains("done and verified")), (200, true));
}
