//! Shapes that real migrations have, on both sides of the rule that lets each catch up.

use crate::program::Program;
use crate::sql_file::{assert_same, connect, contents};

const SCHEMA: &str = "PRAGMA journal_mode = WAL;
    CREATE TABLE t (id INTEGER PRIMARY KEY, n INT, k INT, gear TEXT);
    CREATE INDEX t_k ON t (k); CREATE INDEX t_n ON t (n) WHERE n < 9;
    CREATE INDEX t_gear ON t (gear COLLATE NOCASE);
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 5000)
    INSERT INTO t SELECT x * 3, x * 7 % 5003, x % 50, 'oar;net' || x FROM c;
    CREATE TABLE marks (name TEXT PRIMARY KEY, last); INSERT INTO marks VALUES ('a', 0), ('b', 0)";

/// After these, assigned ids must still be those of the file in one go.
const UPDATES: &str =
    "UPDATE t SET gear = 'a;b;c' WHERE id IN (3, 9000); UPDATE t SET n = -1, k = 77 WHERE id = 600";
const WRITES: &str =
    "UPDATE t SET gear = 'a;b;c', k = 77 WHERE id = 9000; DELETE FROM t WHERE id = 3;
    INSERT INTO t VALUES (20000, 6000, 1, 'z;y')";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    CatchesUp,
    Whole,
    Locked,
}

fn planned(sql: &str, wanted: Way) -> Program {
    let program = Program::new(SCHEMA);
    program.write("m.sql", sql);
    let plan = program.ends(0, "plan m.sql --atomic --max-lock 1m --json").text;
    let way = if plan.contains("has no online way") {
        Way::Locked
    } else if plan.contains("concurrent-write") {
        Way::Whole
    } else {
        Way::CatchesUp
    };
    assert_eq!(way, wanted, "{sql}\n{plan}");
    program
}

/// Expects the file to take the `wanted` way, and to end as in one go if `writes` come after `--prepare`.
fn assert_way(sql: &str, wanted: Way, writes: &str) {
    let program = planned(sql, wanted);
    let (db, plain) = (program.path("a.db"), program.path("plain.db"));
    std::fs::copy(&db, &plain).unwrap();
    connect(&plain).execute_batch(&format!("{writes}; {sql}")).unwrap();
    program.ends(if wanted == Way::Locked { 2 } else { 4 }, "run m.sql --prepare");
    program.ask(writes);
    program.ends(0, "run m.sql --atomic --max-lock 1m");
    assert_same(&contents(&db), &contents(&plain), &sql);
}

fn out_and_back(out: &str, back: &str) -> String {
    format!(
        "CREATE TABLE spare (id INTEGER PRIMARY KEY, n INT, k INT, gear TEXT);
         INSERT INTO spare (n, k, gear) SELECT n, k, gear FROM t {out}; DROP TABLE t;
         CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, k INT, gear TEXT);
         INSERT INTO t (k, gear) SELECT {back}; DROP TABLE spare"
    )
}

#[test]
#[ignore = "slow"]
fn new_ids_may_give_the_order_but_no_value() {
    for (out, back, way) in [
        ("ORDER BY id", "k, gear FROM spare ORDER BY id", Way::CatchesUp),
        ("ORDER BY n", "k, gear FROM spare AS s ORDER BY s.rowid DESC", Way::CatchesUp),
        ("", "k, gear FROM spare ORDER BY k, id", Way::CatchesUp),
        ("", "k, gear FROM spare ORDER BY id % 7, n", Way::Whole),
        ("", "id, gear FROM spare ORDER BY id", Way::Whole),
        ("", "k, max(gear) FROM spare GROUP BY k ORDER BY id", Way::Whole),
    ] {
        assert_way(&out_and_back(out, back), way, UPDATES);
    }
}

#[test]
fn rows_that_come_and_go_keep_the_order_of_new_ids() {
    let sql = out_and_back("ORDER BY id", "k, gear FROM spare ORDER BY id");
    let (program, rows) = (planned(&sql, Way::CatchesUp), "SELECT k, gear FROM t ORDER BY id");
    program.ends(4, "run m.sql --prepare");
    let wanted = program.ask(&format!("{WRITES}; {rows}"));
    let ended = program.ends(0, "run m.sql --prove --json");
    assert_eq!(ended.json()["copy_proof"], "passed", "{}", ended.text);
    assert!(program.ask(rows) == wanted);
}

#[test]
#[ignore = "slow"]
fn one_end_of_an_index_is_read_in_the_switch() {
    let seeks = "INSERT OR IGNORE INTO marks SELECT 'c', coalesce(max(rowid), 0) FROM t UNION ALL SELECT 'd', min(t.id) FROM t;
        UPDATE marks SET last = (SELECT max(k) FROM t) WHERE name = 'a';
        UPDATE marks SET last = (SELECT gear FROM t ORDER BY id DESC LIMIT 1) WHERE name = 'b'";
    assert_way(seeks, Way::CatchesUp, WRITES);
    assert_way(&format!("{seeks}; DROP TABLE t"), Way::CatchesUp, WRITES);
    assert_way(&format!("DELETE FROM t WHERE k = 1; {seeks}"), Way::Whole, WRITES);
    assert_way(
        &format!("{seeks}; UPDATE t SET n = (SELECT last FROM marks WHERE name = 'c')"),
        Way::Whole,
        WRITES,
    );
    for scan in [
        "max(n) FROM t",
        "max(gear) FROM t",
        "max(id) - min(id) FROM t",
        "max(id) FROM t WHERE gear <> ''",
        "max(k) FROM t NOT INDEXED",
        "max(id) + (SELECT sum(n) FROM t) FROM t",
        "n AS id FROM t ORDER BY id LIMIT 1",
    ] {
        planned(&format!("INSERT INTO marks SELECT 'c', {scan}"), Way::Whole);
    }
}

#[test]
#[ignore = "slow"]
fn a_guard_on_named_objects_is_a_constant() {
    let exists =
        |condition: &str| format!("EXISTS (SELECT * FROM sqlite_master WHERE {condition})");
    let moved = |guard: &str| {
        format!("CREATE TABLE moved AS SELECT id, gear FROM t WHERE {guard}; DROP TABLE t")
    };
    for guard in [
        &exists("type = 'table' AND name = 'marks'"),
        &exists("name = 'MARKS'"),
        "(SELECT count(*) FROM sqlite_schema WHERE name IN ('t', 'marks', 'none')) = 2",
        "(SELECT 1 FROM pragma_table_info('marks') WHERE name = 'last')",
    ] {
        assert_way(&moved(guard), Way::CatchesUp, WRITES);
    }
    let later = moved(&exists("name = 'later'"));
    assert_way(&later, Way::CatchesUp, "CREATE TABLE later (x)");
    assert_way(&format!("ALTER TABLE marks RENAME TO later; {later}"), Way::CatchesUp, WRITES);
    assert_way(&format!("CREATE TEMP TABLE later (x); {later}"), Way::Locked, WRITES);
    for condition in [
        "tbl_name = 't'",
        "name = 't' OR 1",
        "NOT name = 't'",
        "name = gear",
        "name = 'moved'",
        "name = 'sqlite_stat1'",
    ] {
        planned(&moved(&exists(condition)), Way::Locked);
    }
}

#[test]
#[ignore = "slow"]
fn a_recursion_may_read_the_row_of_its_outer_query() {
    let split = |value: &str| {
        format!(
            "(WITH RECURSIVE cut (piece, tail) AS (SELECT NULL, {value} || ';' UNION ALL
                SELECT substr(tail, 1, instr(tail, ';') - 1), substr(tail, instr(tail, ';') + 1) FROM cut WHERE tail <> '')
              SELECT json_group_array(piece) FROM cut)"
        )
    };
    assert_way(&format!("UPDATE t SET gear = {}", split("gear")), Way::CatchesUp, WRITES);
    let count = "WITH RECURSIVE c (i) AS (VALUES (0) UNION SELECT i + 20 FROM c WHERE i < k)";
    assert_way(&format!("UPDATE t SET n = ({count} SELECT sum(i) FROM c)"), Way::CatchesUp, WRITES);
    let others = format!(
        "UPDATE t SET n = ({count} SELECT sum(o.k) FROM c CROSS JOIN t AS o ON o.id = i * 450)"
    );
    assert_way(&others, Way::Whole, WRITES);
    for new_id in [&split("id"), "(WITH own AS (SELECT id AS i) SELECT i FROM own)"] {
        assert_way(&out_and_back("", &format!("n, {new_id} FROM spare")), Way::Whole, UPDATES);
    }
}

#[test]
#[ignore = "slow"]
fn a_join_may_read_one_row_of_a_large_table_for_all_rows() {
    for (condition, way) in [
        ("one.id = 9000", Way::CatchesUp),
        ("9000 = one.id AND one.n > 0", Way::CatchesUp),
        ("one.id > 0 AND t.id < -one.id", Way::Whole),
    ] {
        let sql = format!(
            "CREATE TABLE r (id INTEGER PRIMARY KEY, gear TEXT);
             INSERT INTO r SELECT t.id, one.gear FROM t AS one JOIN t ON {condition}"
        );
        assert_way(&sql, way, WRITES);
    }
}

#[test]
#[ignore = "slow"]
fn one_row_may_draw_its_value_in_a_subquery() {
    let insert = "INSERT INTO t (id, gear) VALUES (1, (SELECT hex(randomblob(16))))";
    let spread =
        format!("{insert}; UPDATE t SET gear = (SELECT gear FROM t WHERE id = 1) WHERE id > 1");
    let many = "INSERT INTO t (id, gear) SELECT -id, (SELECT hex(randomblob(16))) FROM t";
    for (sql, way, wanted) in [
        (insert, Way::CatchesUp, "1|1"),
        (&spread, Way::Whole, "5001|1"),
        (many, Way::Whole, "5000|1"),
    ] {
        let program = planned(sql, way);
        program.ends(4, "run m.sql --prepare");
        program.ask(WRITES);
        program.ends(0, "run m.sql --atomic");
        let drawn = "SELECT count(*), count(DISTINCT gear) FROM t WHERE length(gear) = 32";
        assert_eq!(program.ask(drawn), wanted, "{sql}");
    }
}
