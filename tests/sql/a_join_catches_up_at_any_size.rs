//! Whether a join catches up does not depend on which of its tables is the largest.

use crate::program::Program;
use crate::sql_file::{assert_same, connect, contents};

const JOIN: &str = "FROM tokens t JOIN users u ON u.id = t.user";
const WRITES: &str = "DELETE FROM users WHERE id = 2; INSERT INTO users VALUES (6, 'r1', 'back');
    UPDATE users SET region = 'r9', mail = NULL WHERE id = 4; DELETE FROM tokens WHERE token = 't4';
    UPDATE tokens SET user = 0 WHERE token = 't5'; INSERT INTO tokens VALUES ('new', 9, 1)";

/// 5,000 users, and a file that replaces their `tokens` by the rows of `query`.
fn shop(tokens: u32, query: &str) -> Program {
    let program = Program::new(&format!(
        "PRAGMA journal_mode = WAL;
         CREATE TABLE regions (code TEXT PRIMARY KEY); INSERT INTO regions VALUES ('r0'), ('r1');
         CREATE TABLE users (id INTEGER PRIMARY KEY, region TEXT, mail TEXT);
         CREATE TABLE tokens (token TEXT PRIMARY KEY NOT NULL, user INT, expires INT);
         INSERT INTO users SELECT value, 'r' || (value % 3), 'm' || value FROM generate_series(1, 5001) WHERE value <> 6;
         INSERT INTO tokens SELECT 't' || value, value * 2, value % 7 FROM generate_series(1, {tokens})"
    ));
    let file = format!(
        "CREATE TABLE new (token TEXT PRIMARY KEY, note TEXT) WITHOUT ROWID;
         INSERT INTO new {query}; DROP TABLE tokens; ALTER TABLE new RENAME TO tokens"
    );
    program.write("m.sql", &file);
    program
}

fn catches_up(program: &Program) -> bool {
    !program.ends(0, "plan m.sql --json").text.contains("concurrent-write")
}

fn prefers_tokens(program: &Program) -> bool {
    program.ask("SELECT * FROM _dotfill_scripts").contains(r#"_dotfill_driver \"tokens"#)
}

/// Switches after `writes`, and expects the plain file's result. Returns the rows that this run has copied.
fn finish(program: &Program, writes: &str) -> u64 {
    let (db, plain) = (program.path("a.db"), program.path("plain.db"));
    let file = std::fs::read_to_string(program.path("m.sql")).unwrap();
    connect(&plain).execute_batch(&format!("{writes}; {file}")).unwrap();
    program.ask(writes);
    let report = program.ends(0, "run m.sql --max-lock 0s --prove --json").json();
    assert_eq!(report["copy_proof"], "passed", "{file}");
    assert_same(&contents(&db), &contents(&plain), &file);
    report["rows_written"].as_u64().unwrap()
}

fn prepare(program: &Program) {
    std::fs::copy(program.path("a.db"), program.path("plain.db")).unwrap();
    program.ends(4, "run m.sql --prepare");
}

#[test]
#[ignore = "slow"]
fn the_result_may_take_nothing_from_the_largest_table() {
    let plain = format!("SELECT token, NULL {JOIN}");
    for (tokens, query) in [
        (5001, &plain[..]),
        (4999, &plain),
        (50, &plain),
        (5000, "SELECT token, NULL FROM users u, tokens t WHERE u.id = t.user"),
        (3000, &format!("{plain} JOIN regions ON code = region")),
        (3000, &format!("WITH j AS (SELECT * {JOIN}) SELECT token, NULL FROM j")),
        (3000, &format!("SELECT token, NULL FROM tokens WHERE token IN (SELECT token {JOIN})")),
    ] {
        let program = shop(tokens, query);
        assert!(catches_up(&program), "{tokens}: {query}");
        prepare(&program);
        // A lookup finds the rows of the join by any of its tables, so it needs no other driver.
        let needs_tokens = tokens <= 5000 && !query.contains(" IN ");
        assert_eq!(prefers_tokens(&program), needs_tokens, "{tokens}: {query}");
        assert_eq!(finish(&program, WRITES), 0, "{tokens}: {query}");
    }
}

#[test]
fn a_column_with_few_values_does_not_partition_a_copy_and_the_choice_lasts() {
    for (column, has_few_values) in [("region", true), ("mail", false)] {
        let program = shop(3000, &format!("SELECT token, {column} {JOIN}"));
        prepare(&program);
        assert_eq!(prefers_tokens(&program), has_few_values, "{column}");
        let writes = format!("{WRITES}; UPDATE users SET region = mail, mail = region");
        assert_eq!(finish(&program, &writes), 0, "{column}");
    }
}

#[test]
#[ignore = "slow"]
fn each_join_of_a_file_has_its_own_driver() {
    let uses = "SELECT 'u' || s.id, NULL FROM uses s JOIN tokens t ON t.token = s.token";
    let tokens = format!("SELECT token, NULL {JOIN}");
    for rows in [2500, 6000] {
        for query in [
            format!("{tokens} UNION ALL {uses}"),
            format!("{tokens}; CREATE TABLE kept AS {}", uses.replace("tokens", "new")),
        ] {
            let program = shop(3000, &query);
            program.ask(&format!(
                "CREATE TABLE uses (id INTEGER PRIMARY KEY, token TEXT);
                 INSERT INTO uses SELECT value, 't' || value FROM generate_series(1, {rows})"
            ));
            assert!(catches_up(&program), "{rows}: {query}");
            prepare(&program);
            assert_eq!(finish(&program, WRITES), 0, "{rows}: {query}");
        }
    }
}

#[test]
fn a_choice_that_loses_alone_is_made_if_the_next_one_gains() {
    let later = "CREATE TABLE kept AS SELECT id, note FROM uses JOIN new USING (token)";
    let program = shop(3000, &format!("SELECT token, region {JOIN}; {later}"));
    program.ask("CREATE TABLE uses AS SELECT rowid AS id, token FROM tokens LIMIT 2500");
    assert!(catches_up(&program));
    prepare(&program);
    assert!(prefers_tokens(&program));
    assert_eq!(finish(&program, WRITES), 0);
}

#[test]
fn no_table_helps_a_result_that_depends_on_all_rows() {
    let program = shop(3000, &format!("SELECT token, rank() OVER (ORDER BY expires) {JOIN}"));
    assert!(!catches_up(&program));
    prepare(&program);
    assert!(!prefers_tokens(&program));
    finish(&program, WRITES);
}
