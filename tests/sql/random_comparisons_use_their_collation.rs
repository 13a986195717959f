//! A slice must have every row that a comparison finds. Which collation `SQLite` uses depends on both sides, and on whether
//! a value has passed through a subquery. The model is that of [`check_file`].

use crate::random_files_end_as_in_one_go::Dice;
use crate::random_files_take_effect_at_one_moment::{check_file, seeds};
use crate::sql_file::{SqlFile, assert_same, contents};

const COLLATIONS: [&str; 4] = ["BINARY", "NOCASE", "NOCASE", "RTRIM"];
/// `@` is a column, and `#` a collation.
const OPERANDS: [&str; 8] = [
    "@",
    "@",
    "@",
    "@ COLLATE #",
    "@ COLLATE #",
    "@ || '' COLLATE #",
    "trim(@, '!')",
    "CAST(@ AS TEXT)",
];

/// Each word occurs in three spellings.
fn schema(collations: [&str; 4]) -> String {
    let [a_s, a_t, b_s, b_t] = collations;
    format!(
        "CREATE TABLE a (id INTEGER PRIMARY KEY, s TEXT COLLATE {a_s}, t TEXT COLLATE {a_t});
         CREATE TABLE b (id INTEGER PRIMARY KEY, s TEXT COLLATE {b_s}, t TEXT COLLATE {b_t});
         CREATE TABLE c (n INTEGER PRIMARY KEY, word TEXT);
         WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 119)
         INSERT INTO c SELECT i, iif(i / 40 = 1, 'W', 'w') || (i % 40) || iif(i / 40 = 2, ' ', '') FROM n;
         INSERT INTO a SELECT n, word, lower(word) FROM c;
         INSERT INTO b SELECT n, iif(n % 3, word, 'other' || n), upper(word) FROM c;"
    )
}

fn operand(dice: &mut Dice, column: &str) -> String {
    dice.pick(&OPERANDS).replace('@', column).replace('#', dice.pick(&COLLATIONS))
}

/// The table, or a query that has its rows.
fn source(dice: &mut Dice, table: &str) -> String {
    let kind = dice.below(4);
    let mut rows = || format!("SELECT id, {} AS s, t FROM {table}", operand(dice, "s"));
    match kind {
        0 => format!("({})", rows()),
        1 => format!("({} WHERE id % 2 UNION ALL {} WHERE NOT id % 2)", rows(), rows()),
        _ => table.to_owned(),
    }
}

/// A query whose rows do not depend on which of several equal values `SQLite` keeps.
fn query(dice: &mut Dice) -> String {
    let (x, y) = (source(dice, "a") + " AS x", source(dice, "b") + " AS y");
    let (own, other) = (operand(dice, "x.s"), operand(dice, "y.s"));
    let sign = dice.pick(&["=", "IS"]);
    let equal = [format!("{own} {sign} {other}"), format!("{other} {sign} {own}")];
    let equal = dice.pick(&[&equal[0], &equal[1]]);
    match dice.below(8) {
        0 => format!("SELECT x.id, (SELECT count(*) FROM {y} WHERE {equal}) FROM {x}"),
        1 | 2 => format!("SELECT x.id, y.id FROM {x} JOIN {y} ON {equal}"),
        3 => format!("SELECT id, 0 FROM {x} WHERE {own} IN (SELECT {other} FROM {y})"),
        4 => format!("SELECT id, 0 FROM {x} WHERE {own} = 'w3'"),
        5 => format!("SELECT id, 0 FROM {x} WHERE {own} {} t", dice.pick(&["=", "<>"])),
        6 => format!("SELECT min(id), count(*) FROM {x} GROUP BY {own}"),
        _ => format!(
            "SELECT lower(trim(s)), 0 FROM (SELECT {own} AS s FROM {x} UNION SELECT {other} FROM {y})"
        ),
    }
}

fn random_write(dice: &mut Dice) -> String {
    let (table, id, word) = (dice.pick(&["a", "b"]), dice.below(130), dice.below(120));
    match dice.below(4) {
        0 => format!("DELETE FROM {table} WHERE id = {id}"),
        _ => format!("REPLACE INTO {table} SELECT {id}, word, lower(word) FROM c WHERE n = {word}"),
    }
}

#[test]
fn beside_a_random_application() {
    for seed in seeds(8) {
        let mut dice = Dice(seed);
        let schema = schema([(); 4].map(|()| dice.pick(&COLLATIONS)));
        let fill =
            |n| format!("CREATE TABLE r{n} (x, y); INSERT INTO r{n} {};\n", query(&mut dice));
        let sql = (0..4).map(fill).collect::<String>() + "CREATE TABLE switched (x);";
        assert!(check_file(seed, (&schema, &sql), dice, (random_write, 30)));
    }
}

/// Asserts the number of rows that a cut-over stores for each query. `a.s` has the collation `BINARY`, and `a.t` has `NOCASE`.
fn assert_counts(cases: &[(&str, &str)]) {
    for (query, count) in cases {
        let sql = format!("CREATE TABLE e (s TEXT COLLATE NOCASE); CREATE TABLE r AS {query}");
        let mut scene = SqlFile::new(&schema(["BINARY", "NOCASE", "BINARY", "BINARY"]), &sql);
        (scene.options.sql.atomic, scene.options.tuning.batch_rows_max) = (true, 20);
        let plain = scene.in_one_go();
        scene.run();
        assert_eq!(scene.read("SELECT count(*) FROM r"), *count, "{query}");
        assert_same(&contents(&scene.db), &plain.expect("the plain file succeeds"), &query);
    }
}

#[test]
fn a_collation_counts_wherever_it_comes_from() {
    assert_counts(&[
        ("SELECT a.id FROM a JOIN b ON a.id = b.id AND a.s = b.t COLLATE NOCASE", "120"),
        ("SELECT id FROM a WHERE s IN (SELECT t COLLATE NOCASE FROM b)", "120"),
        ("SELECT id FROM a WHERE s || '' COLLATE NOCASE = 'w3'", "2"),
        (
            "SELECT id FROM a WHERE t IN (SELECT u FROM (SELECT t COLLATE BINARY AS u FROM b))",
            "120",
        ),
        ("SELECT id FROM (SELECT id, s || '' AS s, t FROM a) WHERE s <> t", "40"),
        ("SELECT s || '' FROM a UNION SELECT t FROM a", "80"),
        ("SELECT s FROM e UNION SELECT s FROM a", "80"),
    ]);
}

#[test]
fn an_aggregate_of_outer_columns_combines_the_outer_rows() {
    assert_counts(&[
        ("SELECT (SELECT sum(a.id)) FROM a", "1"),
        ("SELECT (SELECT count(*) FROM b WHERE b.id = max(a.id)) FROM a", "1"),
        ("SELECT (SELECT sum(a.id + b.id) FROM b WHERE b.id = a.id) FROM a", "120"),
    ]);
}
