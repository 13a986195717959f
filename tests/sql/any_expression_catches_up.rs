//! Whether a file catches up depends on the rows that it reads, and not on the functions that it calls. Plain `SQLite`
//! gives the rows.

use crate::nothing_grows_faster_than_its_table::{
    assert_plain_result, cost_with, prepare, series, twins, write_both,
};
use crate::program::Program;
use crate::random_files_end_as_in_one_go::Dice;
use crate::random_files_take_effect_at_one_moment::seeds;

/// `log` names rows of `items` by numbers and by texts. Its rows of kind `b` hold no JSON.
fn schema() -> String {
    format!(
        "CREATE TABLE items (id INTEGER PRIMARY KEY, code TEXT UNIQUE, name TEXT COLLATE NOCASE, n INT, out);
         CREATE TABLE log (id INTEGER PRIMARY KEY, kind TEXT, data TEXT);
         {0} INSERT INTO items SELECT x, printf('%06d', x), iif(x % 3, 'n', 'N') || nullif(x % 700, 5), x % 9, NULL FROM c;
         {0} INSERT INTO log SELECT x, iif(x % 7, 'a', 'b'), iif(x % 7, json_object('k', CASE x % 4
           WHEN 0 THEN x / 2 WHEN 1 THEN printf('%06d', x / 2) WHEN 2 THEN x / 2.0 END), 'text') FROM c",
        series(2100)
    )
}

fn random_write(dice: &mut Dice) -> String {
    let (id, other) = (1 + dice.below(2150), 1 + dice.below(1100));
    let key = [other.to_string(), format!("'{other:06}'"), format!("{other}.0"), "NULL".to_owned()];
    let key = dice.pick(&key.each_ref().map(String::as_str)).to_owned();
    match dice.below(7) {
        0 => format!("DELETE FROM items WHERE id = {other}"),
        1 => format!("UPDATE items SET name = 'N{}', n = {id} WHERE id = {other}", id % 700),
        2 => format!("REPLACE INTO items VALUES ({id}, '{id:06}', 'n{other}', 3, NULL)"),
        3 => format!("DELETE FROM log WHERE id = {id}"),
        4 => format!("REPLACE INTO log VALUES ({id}, 'b', 'text')"),
        _ => format!("REPLACE INTO log VALUES ({id}, 'a', json_object('k', {key}))"),
    }
}

fn planned(sql: &str, catches_up: bool) -> Program {
    let program = twins(&schema(), sql);
    let plan = program.ends(0, "plan m.sql --atomic --json").text;
    assert_eq!(!plan.contains("not catch up"), catches_up, "{sql}\n{plan}");
    program
}

/// Expects each file to catch up with random writes. The proof would correct what catching up has missed.
fn check_catching_up(files: &[&str]) {
    for (seed, sql) in seeds(files.len() as u64).zip(files.iter().cycle()) {
        let (program, mut dice) = (planned(sql, true), Dice(seed));
        prepare(&program);
        let writes: Vec<String> = (0..40).map(|_| random_write(&mut dice)).collect();
        write_both(&program, &writes.join("; "));
        cost_with(&program, "usual", "run m.sql --max-lock 1m --no-proof");
        assert_plain_result(&program, &format!("seed {seed}"));
    }
}

#[test]
fn keys_groups_and_joins_may_have_any_deterministic_expression() {
    check_catching_up(&[
        "UPDATE items SET code = coalesce(unhex(code), code)",
        "DELETE FROM items WHERE id NOT IN (SELECT min(id) FROM items GROUP BY max(name, 'N3'), round(n / 2.0) & 1)",
        "UPDATE items SET out = (SELECT count(*) FROM log WHERE json_valid(data) AND data -> 'k' = json_quote(code))
         WHERE id % 16 = 2",
        "CREATE TABLE sums (k REAL PRIMARY KEY, n) WITHOUT ROWID;
         INSERT INTO sums SELECT id >> 2, sum(n) FROM items GROUP BY 1",
    ]);
}

#[test]
#[ignore = "slow"]
fn a_stored_value_is_found_as_its_column_and_its_comparison_convert_it() {
    let files = [("", "code"), ("", "id"), ("TEXT", "id"), ("INT", "code"), ("REAL", "id")].map(|(kind, key)| {
        format!(
            "CREATE TEMP TABLE links (k {kind}, first);
             INSERT INTO links SELECT data ->> 'k', id FROM log WHERE kind = 'a'; CREATE INDEX by_k ON links (k);
             UPDATE items SET out = (SELECT min(first) FROM links WHERE k = items.{key})"
        )
    });
    check_catching_up(&files.each_ref().map(String::as_str));
}

#[test]
fn a_table_is_searched_by_a_value_that_its_rows_have_looked_up() {
    check_catching_up(&["CREATE TEMP TABLE merged AS SELECT a.id AS loser, keeper, n FROM items AS a
        JOIN (SELECT min(id) AS keeper, name FROM items GROUP BY name) AS k ON a.name = k.name WHERE a.id <> keeper;
        UPDATE items SET n = n + (SELECT sum(n) FROM merged WHERE keeper = items.id) WHERE id IN (SELECT keeper FROM merged);
        DELETE FROM items WHERE id IN (SELECT loser FROM merged)"]);
}

#[test]
fn a_query_that_is_stored_before_the_first_write_sees_no_written_row() {
    let ranked =
        "(SELECT id, row_number() OVER (PARTITION BY name ORDER BY n, id) AS place FROM items)";
    let place = "(SELECT place FROM ranked WHERE ranked.id = items.id)";
    check_catching_up(&[
        &format!("WITH ranked AS MATERIALIZED {ranked} UPDATE items SET n = {place} - 1"),
        &format!(
            "WITH ranked AS {ranked} UPDATE items SET n = {place} WHERE id IN (SELECT id FROM ranked)"
        ),
    ]);
    for sql in [
        format!(
            "WITH ranked AS MATERIALIZED {ranked} UPDATE items SET n = iif(id < 9, -id, {place})"
        ),
        format!("WITH ranked AS NOT MATERIALIZED {ranked} UPDATE items SET n = {place}"),
    ] {
        planned(&sql, false);
    }
}

#[test]
fn json_that_a_column_has_stored_is_text_again() {
    let file = |value: &str| {
        format!(
            "CREATE TEMP TABLE docs AS SELECT id, json_array(id) AS doc FROM log;
             UPDATE items SET out = d.id FROM docs AS d WHERE items.id % 16 = 2 AND {value} = json_array('[' || items.id || ']')"
        )
    };
    check_catching_up(&[&file("json_array('[' || d.id || ']')")]);
    planned(&file("json_array(doc)"), false);
}

#[test]
fn a_key_may_fail_for_a_row_that_the_statement_passes_over() {
    check_catching_up(&[
        "UPDATE log SET kind = CASE WHEN json_valid(data) THEN (SELECT count(*) FROM items WHERE id = json(data) ->> 'k') END",
    ]);
}

#[test]
fn a_guard_follows_the_writes_and_fails_for_an_offending_one() {
    let groups = "FROM items GROUP BY unhex(code) HAVING count(*) > 1";
    let checked = |count: &str| {
        format!("CREATE TEMP TABLE guard (n CHECK (n = 0)); INSERT INTO guard {count}")
    };
    for guard in [
        checked(&format!("SELECT count(*) FROM (SELECT 1 {groups})")),
        checked(&format!("VALUES (EXISTS (SELECT 1 {groups}))")),
        checked("SELECT count(*) FROM items WHERE code GLOB '*[A-F]*'"),
        format!(
            "CREATE TEMP TABLE guard (n); CREATE TEMP TRIGGER refuse BEFORE INSERT ON guard
             BEGIN SELECT RAISE(ABORT, 'constraint') {groups}; END; INSERT INTO guard VALUES (1)"
        ),
    ] {
        let program = planned(&format!("{guard}; UPDATE items SET n = n + 1"), true);
        prepare(&program);
        write_both(&program, "INSERT INTO items (code) VALUES ('aa')");
        prepare(&program);
        program.ask("INSERT INTO items (code) VALUES ('AA')");
        program.ends(1, "run m.sql --no-proof").says(&["constraint"]);
        program.ask("DELETE FROM items WHERE code = 'AA'");
        program.ends(0, "run m.sql");
        assert_plain_result(&program, "");
    }
}

#[test]
fn a_guard_that_tolerates_some_rows_counts_all_of_them() {
    let sql = "UPDATE items SET n = n + 1; CREATE TEMP TABLE guard (n CHECK (n < 3));
        INSERT INTO guard SELECT count(*) FROM items WHERE code GLOB 'x*'";
    let program = twins(&schema(), sql);
    for code in ["x1", "x2"] {
        program.ask(&format!("INSERT INTO items (code) VALUES ('{code}')"));
        prepare(&program);
    }
    program.ask("INSERT INTO items (code) VALUES ('x3')");
    program.ends(1, "run m.sql --no-proof").says(&["CHECK constraint failed"]);
}
