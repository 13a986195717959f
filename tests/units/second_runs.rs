//! Which files are safe to run a second time.

use std::path::Path;

use dotfill_script::units::is_safe_to_repeat;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use rusqlite::Connection;

use crate::db::Sql;
use crate::job::options::RunOptions;
use crate::migration::Migration;

const SCHEMA: &str = "
    CREATE TABLE t (id INTEGER PRIMARY KEY, a INT, b INT, c INT, g AS (a + 1));
    CREATE TABLE u (id INTEGER PRIMARY KEY, a INT, n INT);
    CREATE TABLE archive (id, a);
    CREATE VIEW v AS SELECT id, b AS x FROM t;
    CREATE TRIGGER counts AFTER UPDATE OF c ON t BEGIN UPDATE u SET n = n + 1; END;
    CREATE TRIGGER shifts AFTER DELETE ON u BEGIN UPDATE t SET b = b + 1; END;
    INSERT INTO t VALUES (1, 1, 1, 1), (2, 1, 2, 3), (3, 2, 1, 2), (4, 3, 2, 1), (5, 2, 3, 3);
    INSERT INTO u VALUES (1, 1, 0), (2, 2, 0)";

/// Whether `sql` is judged safe, and whether its second run leaves the rows as they are.
fn judge_and_repeat(sql: &str) -> (bool, bool) {
    let conn = Connection::open_in_memory().expect("memory");
    conn.execute_batch(SCHEMA).expect("the schema");
    let run = || -> String {
        conn.execute_batch(sql).expect(sql);
        let rows = "SELECT json_group_array(json_array(id, a, b)) FROM (SELECT id, a, b || c AS b \
                    FROM t UNION ALL SELECT * FROM u UNION ALL SELECT *, 0 FROM archive)";
        conn.value("read the rows", rows, []).expect("the rows")
    };
    let first = run();
    let file = Migration::parse(sql, Path::new("job.sql")).expect(sql);
    (is_safe_to_repeat(&conn, &file, &RunOptions::default()), run() == first)
}

#[test]
fn recurring_jobs_are_told_from_conversions() {
    let archive = "INSERT INTO archive SELECT id, a FROM t WHERE b = 1";
    for (sql, is_safe) in [
        ("UPDATE t SET a = b WHERE a = 1".to_owned(), true),
        ("UPDATE t SET b = a; UPDATE u SET a = 7".to_owned(), true),
        (format!("{archive}; DELETE FROM t WHERE b = 1"), true),
        (format!("{archive}; DELETE FROM t WHERE id IN (SELECT id FROM archive)"), true),
        (format!("{archive}; DELETE FROM t WHERE b = 2"), false),
        ("UPDATE t SET a = g".to_owned(), false),
        ("UPDATE t SET c = 1".to_owned(), false),
        ("UPDATE t SET a = b; DELETE FROM u".to_owned(), false),
    ] {
        assert_eq!(judge_and_repeat(&sql), (is_safe, is_safe), "{sql}");
    }
}

fn statement() -> impl Strategy<Value = String> {
    let verbs = vec![
        "UPDATE t SET a = {}",
        "UPDATE t SET b = {}",
        "UPDATE t SET c = {}",
        "UPDATE t SET a = 3, b = {}",
        "DELETE FROM t",
        "INSERT INTO archive SELECT id, a FROM t",
        "DELETE FROM u WHERE id = 1; DELETE FROM t",
        "UPDATE u SET a = 2; UPDATE t SET b = {}",
    ];
    let values = vec!["1", "2", "a", "b + 1", "c", "g"];
    let filters = vec!["a = 1", "b = 2", "g = 3", "a <> b", "id IN (SELECT id FROM v WHERE x = 1)"];
    (select(verbs), select(values), select(filters))
        .prop_map(|(verb, value, filter)| format!("{} WHERE {filter};", verb.replace("{}", value)))
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 128, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default()
    })]

    #[test]
    fn the_second_run_of_a_safe_file_changes_nothing(
        file in prop::collection::vec(statement(), 1..4),
    ) {
        let (is_safe, is_unchanged) = judge_and_repeat(&file.join("\n"));
        prop_assert!(!is_safe || is_unchanged);
    }
}
