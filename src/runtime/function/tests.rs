//! Queries with functions, compared with `SQLite` calling the same functions itself.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::functions::FunctionFlags;

use super::*;
use crate::db::Datum::{self, Blob, Integer, Null, Real, Text};

type Rows = Vec<Vec<Datum>>;

fn database() -> Connection {
    let conn = Connection::open_in_memory().expect("memory");
    conn.execute_batch(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, n, same DEFAULT 1);
         WITH c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 60)
         INSERT INTO t (id, n) SELECT x, nullif(x, 7) FROM c",
    )
    .expect("a table");
    conn
}

fn rows(conn: &Connection, sql: &str) -> rusqlite::Result<Rows> {
    let mut select = conn.prepare(sql)?;
    let columns = select.column_count();
    select.query_map([], |row| (0..columns).map(|at| row.get(at)).collect())?.collect()
}

/// The result of `sql`, and the passes that it took.
fn evaluate(functions: &Functions, conn: &Connection, sql: &str) -> Result<(Rows, u32), String> {
    let (sql, calls) = Calls::find(functions, sql).map_err(|error| error.to_string())?;
    calls.register(conn).expect("registered");
    let mut passes = 0;
    let result = calls.resolver(AskOptions::default()).resolve(|| {
        passes += 1;
        Ok::<_, Box<dyn std::error::Error>>(
            begin_query(conn, &sql).and_then(|()| rows(conn, &sql))?,
        )
    });
    result.map(|rows| (rows, passes)).map_err(|error| error.to_string())
}

/// `f`, `g` and `h` take the remainder by 3, 5 and 2; `f` turns 0 into NULL. Calls are logged.
fn logged(name: &str, value: &Datum, log: &Mutex<Vec<String>>) -> Datum {
    log.lock().push(format!("{name}({value})"));
    match (name, value) {
        ("f", Integer(n)) if n % 3 == 0 => Null,
        ("f", Integer(n)) => Integer(n % 3),
        ("g", Integer(n)) => Integer(n % 5),
        ("h", Integer(n)) => Integer(n / 2),
        _ => Integer(-1),
    }
}

fn logging() -> (Functions, Arc<Mutex<Vec<String>>>) {
    logging_with(Functions::builder())
}

fn logging_with(builder: Builder) -> (Functions, Arc<Mutex<Vec<String>>>) {
    let log = Arc::new(Mutex::new(Vec::new()));
    let builder = ["f", "g", "h"].into_iter().fold(builder, |builder, name| {
        let log = log.clone();
        builder.closure(name, Some(1), move |arguments| Ok(logged(name, &arguments[0], &log)))
    });
    (builder.start().expect("closures"), log)
}

#[test]
fn one_pass_is_enough_unless_rows_are_sorted_after_their_calls() {
    let (conn, (functions, _)) = (database(), logging());
    for (order, expected, expected_passes) in [("id", [1, 2, 3], 1), ("-n", [3, 2, 1], 2)] {
        let sql = format!("SELECT g(n) FROM t WHERE id < 4 ORDER BY {order}");
        let (sql, calls) = Calls::find(&functions, &sql).expect("a call");
        let mut passes = 0;
        let pass = || {
            passes += 1;
            begin_query(&conn, &sql)?;
            let mut select = conn.prepare(&sql)?;
            let rows = select.query_map([], |row| row.get(0))?.filter(|_| !discards_row());
            Ok::<_, Box<dyn std::error::Error>>(rows.collect::<Result<Vec<Datum>, _>>()?)
        };
        let complete = |_, answers: &[&Datum]| Some(answers.iter().copied().cloned().collect());
        let found = calls.resolver(AskOptions::default()).resolve_in_one_pass(3, pass, complete);
        assert_eq!((found.expect("rows"), passes), (expected.map(Integer).into(), expected_passes));
    }
}

#[test]
fn functions_get_the_calls_that_sqlite_would_make() {
    let queries = [
        ("SELECT g(f(n)), h(n) FROM t", 4),
        ("SELECT CASE WHEN f(n) THEN g(n) ELSE h(n) END FROM t", 4),
        ("SELECT coalesce(f(n), g(n)) FROM t", 3),
        ("SELECT id FROM t WHERE n > 9 AND f(n) IS NULL AND g(n)", 3),
        ("SELECT CASE WHEN id > 1 THEN f(n) END IS NULL AND g(n) FROM t", 4),
        ("SELECT g(sum(f(n))) FROM t GROUP BY id % 4", 3),
        ("SELECT g(max(f(n)) OVER (ORDER BY id ROWS 1 PRECEDING)) FROM t", 3),
        ("SELECT g(n) FROM t WHERE id IN (SELECT f(n) FROM t)", 3),
        ("SELECT (SELECT sum(f(u.n)) FROM t AS u WHERE u.id < t.id % 4) FROM t", 2),
        ("WITH f(a) AS MATERIALIZED (SELECT \"F\"(n) FROM t) SELECT g(a) FROM f", 3),
        ("SELECT g(v) FROM (SELECT n AS v FROM t UNION ALL SELECT f(n) FROM t)", 7),
        ("SELECT f(n) AS y FROM t WHERE g(y)", 7),
        ("SELECT json_object('k' || g(n), 1), n IS DISTINCT FROM f(n) FROM t", 4),
        ("WITH c(x) AS (SELECT n FROM t UNION ALL SELECT h(x) FROM c WHERE x) SELECT x FROM c", 1),
        ("SELECT id FROM t WHERE f(n) IS NULL LIMIT 1", 4),
    ];
    for (sql, most_passes) in queries {
        let (plain, wanted_log) = (database(), Arc::new(Mutex::new(Vec::new())));
        for name in ["f", "g", "h"] {
            let log = wanted_log.clone();
            let call = move |call: &mut rusqlite::functions::Context<'_>| {
                Ok(logged(name, &call.get(0)?, &log))
            };
            plain.create_scalar_function(name, 1, FunctionFlags::default(), call).expect("added");
        }
        let (functions, log) = logging();
        let (got, passes) = evaluate(&functions, &database(), sql).expect(sql);
        assert_eq!(got, rows(&plain, sql).expect(sql), "{sql}");
        log.lock().sort();
        wanted_log.lock().sort();
        assert_eq!(*log.lock(), *wanted_log.lock(), "{sql}");
        assert!(passes <= most_passes, "{passes} passes: {sql}");
    }
}

#[test]
fn a_call_is_made_once_for_each_row_and_arguments() {
    for (sql, calls) in [
        ("SELECT g(n) FROM t WHERE id IS NOT G( n )", 60),
        ("SELECT g(n), g(n) FROM t WHERE g(n) NOT NULL", 120),
        ("SELECT g(same) FROM t WHERE g(same)", 60),
        ("SELECT g(1), g(1) FROM t", 120),
        ("SELECT (SELECT count(*) FROM t AS u WHERE g(u.n) = h(t.n)) FROM t", 120),
    ] {
        let (functions, log) = logging();
        evaluate(&functions, &database(), sql).expect(sql);
        assert_eq!(log.lock().len(), calls, "{sql}");
    }
}

#[test]
fn each_row_keeps_its_own_answer_also_beyond_the_memory_budget() {
    let next = AtomicI64::new(0);
    let large = move |_: &[Datum]| {
        Ok(Text(format!("{}{}", next.fetch_add(1, Ordering::Relaxed), " ".repeat(1 << 19)).into()))
    };
    let functions = Functions::builder().closure("new_id", None, large).start().expect("started");
    let sql = "SELECT count(DISTINCT id), max(id) FROM (SELECT 0 + new_id() AS id FROM t LIMIT 99)";
    let (got, _) = evaluate(&functions, &database(), sql).expect("rows");
    assert_eq!(got, [[Integer(60), Integer(59)]]);
}

#[test]
fn calls_that_cannot_work_are_refused() {
    let (functions, log) = logging();
    let conn = database();
    conn.execute_batch("CREATE VIEW v AS SELECT f(n) FROM t").expect("a view");
    conn.execute_batch("CREATE VIEW w AS SELECT _dotfill_call_0_f(n) FROM t").expect("a view");
    for (sql, wanted) in [
        ("SELECT f(1, 2)", "it takes 1, and the statement passes 2"),
        ("SELECT f(abs(random()) % 2) FROM t", "random(), which is volatile"),
        ("INSERT INTO t SELECT * FROM t WHERE 1 ON CONFLICT DO UPDATE SET n = f(n)", "excluded."),
        ("SELECT f(1), * FROM v", "no such function: f"),
        ("SELECT f(1), * FROM w", "unsafe use"),
    ] {
        let error = evaluate(&functions, &conn, sql).expect_err(sql);
        assert!(error.contains(wanted), "{error}");
    }
    assert!(log.lock().is_empty());
}

fn from_file(name: &str, source: &str) -> (Result<Functions, FunctionError>, tempfile::TempDir) {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join(name);
    std::fs::write(&path, source).expect("written");
    (Functions::builder().file(path).workers(2).timeout(Duration::from_secs(20)).start(), folder)
}

#[test]
#[ignore = "slow"]
fn every_value_makes_the_round_trip() {
    let conn = Connection::open_in_memory().expect("memory");
    conn.execute_batch("CREATE TABLE v (v)").expect("a table");
    let integers = [0, -1, 1 << 53, i64::MIN, i64::MAX].map(Integer);
    let reals = [2.0, -0.0, 0.1, 1e300, 5e-324, f64::INFINITY, f64::NEG_INFINITY].map(Real);
    let texts = ["", "a\0\n\r\"\\\u{2028}\u{1f600}", "{\"blob\":\"00\"}"].map(|t| Text(t.into()));
    let others = [Null, Text(vec![b'a', 0xff]), Blob(Vec::new()), Blob(vec![0, 255, 10])];
    for value in integers.iter().chain(&reals).chain(&texts).chain(&others) {
        conn.execute("INSERT INTO v VALUES (?)", [value]).expect("inserted");
    }
    let wanted = format!("{:?}", rows(&conn, "SELECT v FROM v").expect("rows"));
    let same = |functions: Functions, what: &str| {
        let (got, _) = evaluate(&functions, &conn, "SELECT same(v) FROM v").expect(what);
        assert_eq!(format!("{got:?}"), wanted, "{what}");
    };
    for (name, source) in [
        ("token.py", "\u{feff}def same(v):\r\n    return v\r\n"),
        ("a.py", "import asyncio\nasync def same(v):\n    await asyncio.sleep(0)\n    return v"),
        ("a.js", "function same(v) { return v }"),
        ("a.js", "module.exports = { same: async (v) => v }"),
        ("a.mjs", "export const same = (v) => v"),
        ("a.mjs", "import 'node:fs'\nasync function same(v) { return v }"),
    ] {
        let (functions, _folder) = from_file(name, source);
        same(functions.expect(source), source);
    }
    let closure = Functions::builder().closure("same", Some(1), |values| Ok(values[0].clone()));
    same(closure.start().expect("started"), "closure");
    let sed =
        r#"sed -u 's/"calls":\[\[/"results":[/; s/\],\[/,/g; s/\]\]}$/]}/; s/calls/results/'"#;
    same(Functions::builder().command("same", sed).start().expect("started"), "command");
}

#[test]
#[ignore = "slow"]
fn other_results_become_sql_values_or_name_their_type() {
    let python = "def r(n): return [True, [1, '\u{e9}'], {'b': None}, float('nan'), 2**63, {1}][n]";
    let javascript =
        "const r = (n) => [true, [1, '\u{e9}'], {b: null}, NaN, 2n ** 63n, new Set()][n]";
    for (name, source, set) in [("a.py", python, "type set"), ("a.js", javascript, "type Set")] {
        let (functions, _folder) = from_file(name, source);
        let (functions, conn) = (functions.expect(source), database());
        let (got, _) = evaluate(&functions, &conn, "SELECT r(0), r(1), r(2), r(3)").expect(name);
        let json = |text: &str| Text(text.into());
        assert_eq!(got, [[Integer(1), json("[1,\"\u{e9}\"]"), json("{\"b\":null}"), Null]]);
        for (sql, wanted) in
            [("SELECT r(4)", "64 bits"), ("SELECT r(5)", set), ("SELECT r(1, 2)", "it takes 1,")]
        {
            let error = evaluate(&functions, &conn, sql).expect_err(sql);
            assert!(error.contains(wanted), "{error}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn an_import_does_not_replace_a_built_in_function() {
    let source = "from dataclasses import replace\nfrom os.path import basename\n\
                  def lower(text): return text.casefold()";
    let (functions, _folder) = from_file("a.py", source);
    let sql = "SELECT replace(lower(basename('a/\u{c4}b')), 'b', 'c')";
    let (got, _) = evaluate(&functions.expect("started"), &database(), sql).expect("a row");
    assert_eq!(got, [[Text("\u{e4}c".into())]]);
}

#[test]
fn remembered_statements_pay_once_for_each_distinct_call() {
    let (functions, log) = logging_with(Functions::builder().deterministic("g").deterministic("H"));
    let remembered = functions.remembering(AskOptions::default());
    for begin in ["", "BEGIN"] {
        let conn = database();
        conn.execute_batch(begin).expect("begun");
        for sql in [
            "CREATE TABLE u (half NOT NULL UNIQUE, rest)",
            "INSERT INTO u SELECT h(n), g(h(n)) FROM t WHERE n % 2 = 0",
            "INSERT OR ROLLBACK INTO u SELECT 100 + h(n), 0 FROM t WHERE n = 9",
            "CREATE TABLE c AS SELECT g(half) FROM u WHERE half < 100",
        ] {
            let run = |sql: &str| Ok::<_, Box<dyn std::error::Error>>(conn.execute(sql, [])?);
            remembered.run(&conn, sql, run).expect(sql);
        }
        let sums = "SELECT sum(half), sum(rest), (SELECT sum(\"g(half)\") FROM c) FROM u";
        assert_eq!(rows(&conn, sums).expect("sums"), [[569, 60, 60].map(Integer)]);
        assert_eq!(log.lock().len(), 61);
        assert_eq!(conn.is_autocommit(), begin.is_empty());
    }
    assert_eq!(remembered.volatile_calls("UPDATE t SET n = g(1) + f(n)").expect("a call"), ["f"]);
}
