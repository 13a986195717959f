//! Each function that `SQLite` lists gives the values of the plain file: in place, in a cut-over and under the lock.

use rusqlite::Connection;

use crate::sql_file::{SqlFile, assert_same, contents};

const SCHEMA: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, n INT, day TEXT, doc TEXT, x0, x1, x2, x3, x4, x5, x6, x7);
    WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 24)
    INSERT INTO t (id, n, day, doc) SELECT i, i * 7, date('2020-01-01', i || ' days'), json_object('a', i) FROM c";
const COLUMNS: usize = 8;

/// The arguments to try, of which a function takes the first few.
const ARGUMENTS: [[&str; 4]; 6] = [
    ["day", "'+1 day'", "'+2 days'", "n"],
    ["'%Y-%j'", "day", "'+1 day'", "n"],
    ["doc", "'$.a'", "n", "n"],
    ["doc", "doc", "'x'", "n"],
    ["n", "2", "1", "n"],
    ["n", "0.5", "1", "n"],
];

/// The beginnings of the names of functions that only a virtual table or an extension can give their arguments.
const NEED_MORE: [&str; 10] = [
    "bm25",
    "fts",
    "highlight",
    "load_extension",
    "match",
    "offsets",
    "optimize",
    "rtree",
    "snippet",
    "sqlite_",
];

/// An expression for each function and number of arguments, and whether the function depends on its connection.
fn calls() -> Vec<(String, bool)> {
    let conn = Connection::open_in_memory().unwrap();
    conn.execute_batch(SCHEMA).unwrap();
    let sql = "SELECT DISTINCT name, narg, type, flags & 0x800 FROM pragma_function_list WHERE name NOT LIKE '->%' ORDER BY 1, 2";
    let mut list = conn.prepare(sql).unwrap();
    let rows = list.query_map([], |row| <(String, i64, String, bool)>::try_from(row)).unwrap();
    let mut calls = vec![("doc -> 'a'".to_owned(), false), ("doc ->> 'a'".to_owned(), false)];
    for (name, count, kind, is_steady) in rows.map(Result::unwrap) {
        let counts = usize::try_from(count).map_or(vec![2, 3, 1], |count| vec![count]);
        let lists =
            counts.iter().flat_map(|count| ARGUMENTS.iter().map(|all| all[..*count].join(", ")));
        let is_clock = name.starts_with("current_");
        let tries: Vec<String> = lists
            .map(|arguments| match (format!("\"{name}\"({arguments})"), kind.as_str()) {
                (call, "s") if is_steady && !is_clock => call,
                (call, "s") => format!("typeof({call})"),
                (call, "a") => format!("(SELECT {call} FROM t AS own WHERE own.id = t.id)"),
                (call, _) => format!("(SELECT {call} OVER () FROM t AS own WHERE own.id = t.id)"),
            })
            .collect();
        let values = |call: &&String| {
            conn.query_row(&format!("SELECT count({call}) FROM t"), [], |row| row.get::<_, i64>(0))
                .ok()
        };
        match tries.iter().rev().filter(|call| values(call).is_some()).max_by_key(values) {
            Some(call) => {
                calls.push((call.clone(), name.contains("changes") || name == "last_insert_rowid"));
            }
            None => assert!(NEED_MORE.iter().any(|start| name.starts_with(start)), "{name}"),
        }
    }
    calls.retain(|(call, _)| {
        !NEED_MORE.iter().any(|start| call.contains(&format!("\"{start}")))
            || call.contains("sqlite_version")
    });
    assert!(calls.len() > 100, "{calls:?}");
    calls
}

fn update(calls: &[&str]) -> String {
    let sets: Vec<String> =
        calls.iter().enumerate().map(|(at, call)| format!("x{at} = {call}")).collect();
    format!("UPDATE t SET {}", sets.join(", "))
}

fn check(sql: &str, way: &str) {
    let mut scene = SqlFile::new(SCHEMA, sql);
    scene.options.tuning.batch_rows_max = 16;
    scene.options.sql.max_lock = Some(std::time::Duration::from_secs(50));
    scene.options.sql.in_place = way == "in place";
    let plain = scene.in_one_go();
    assert_eq!(scene.run().script.and_then(|script| script.way).as_deref(), Some(way), "{sql}");
    assert_same(&contents(&scene.db), &plain.expect("the plain file succeeds"), &sql);
}

fn online(calls: &[(String, bool)]) -> Vec<&str> {
    calls.iter().filter(|(_, needs_lock)| !needs_lock).map(|(call, _)| call.as_str()).collect()
}

#[test]
fn in_place() {
    online(&calls()).chunks(COLUMNS).for_each(|calls| check(&update(calls), "in place"));
}

/// One at a time: a copy is verified by a query only if the analysis knows all of its functions.
#[test]
#[ignore = "slow"]
fn in_a_cut_over() {
    for call in online(&calls()) {
        check(&format!("{}; ALTER TABLE t DROP COLUMN x7", update(&[call])), "cut-over");
    }
}

#[test]
fn under_the_lock() {
    let no_online_way = "CREATE VIRTUAL TABLE r USING rtree(id, a, b); INSERT INTO r SELECT id, n, n FROM t; DROP TABLE r";
    let all = calls();
    let all: Vec<&str> = all.iter().map(|(call, _)| call.as_str()).collect();
    for calls in all.chunks(COLUMNS) {
        check(&format!("{}; {no_online_way}", update(calls)), "locked");
    }
}
