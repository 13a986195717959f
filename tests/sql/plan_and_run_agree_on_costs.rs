//! `plan` estimates the same on any keys, its advice works, and a run names the same remedies.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::program::Program;
use crate::random_files_end_as_in_one_go::Dice;
use crate::sql_file::{has_low_thresholds, seed_count};

#[track_caller]
fn plan(program: &Program, sql: &str, flags: &str) -> Value {
    program.write("m.sql", sql);
    program.ends(0, &format!("plan m.sql --json {flags}")).json()
}

fn items(definition: &str, key: &str, width: &str) -> Program {
    Program::new(&format!(
        "CREATE TABLE items (serial INT, note TEXT, {definition};
         INSERT INTO items SELECT value, printf('%*d', {width}, value), {key} FROM generate_series(1, 40000)"
    ))
}

const ROWID: &str = "id INTEGER PRIMARY KEY)";

#[test]
fn the_share_of_matching_rows_depends_on_no_key_and_no_width() {
    for (definition, key, width) in [
        (ROWID, "iif(value = 40000, 1 << 50, value)", "50"),
        (ROWID, "value * value * value", "50"),
        (ROWID, "value", "iif(value > 36000, 900, 5)"),
        ("id TEXT PRIMARY KEY) WITHOUT ROWID", "printf('%012d', value * value)", "50"),
    ] {
        let sql = "UPDATE items SET note = NULL WHERE serial > 20000";
        let planned = plan(&items(definition, key, width), sql, "");
        let rows = planned["statements"][0]["rows_matching"].as_u64().unwrap();
        assert!((17_000..23_000).contains(&rows), "{key}, {width}: {rows}");
    }
}

#[test]
fn the_share_of_matching_rows_depends_on_no_period() {
    let program = items(ROWID, "value", "50");
    for period in [100, 400, 800] {
        let sql = format!("UPDATE items SET note = NULL WHERE serial % {period} < {period} / 2");
        let rows = plan(&program, &sql, "")["statements"][0]["rows_matching"].as_u64().unwrap();
        assert!((15_000..25_000).contains(&rows), "{period}: {rows}");
    }
}

/// Plans and runs `sql`. Both must take the same way, and their bytes must be within a factor of three, or 2 MiB.
#[track_caller]
fn assert_is_as_planned(program: &Program, (sql, flags): (&str, &str), about: &str) {
    let planned = plan(program, sql, flags);
    let ran = program.ends(0, &format!("run m.sql --json -q {flags}")).json();
    assert_eq!(planned["way"], ran["way"], "{about}: {sql}");
    let [planned, written] = [planned, ran].map(|json| json["bytes_written"].as_u64().unwrap());
    let least = planned.min(written);
    let is_near = planned.max(written) <= (3 * least).max(least + (2 << 20));
    assert!(is_near, "{about}: {sql}: {planned} for {written}");
}

/// Jobs whose bytes do not depend on the size of their batches, and so on the load of the machine.
const JOBS: [(&str, &str); 8] = [
    ("ALTER TABLE items ADD size INT; UPDATE items SET size = length(note) + 1000", ""),
    ("UPDATE items SET note = NULL", ""),
    ("UPDATE items SET note = note || 'x' WHERE serial % 400 > 40", ""),
    ("UPDATE items SET note = upper(note) || 'x'", "--atomic"),
    ("ALTER TABLE items DROP COLUMN serial", ""),
    ("ALTER TABLE items DROP COLUMN note", ""),
    ("CREATE TABLE notes (note); INSERT INTO notes SELECT note FROM items", ""),
    ("CREATE INDEX by_note ON items (note)", ""),
];

#[test]
#[ignore = "slow"]
fn values_that_are_too_few_for_the_sample_are_written_too() {
    for job in JOBS {
        let program = items(ROWID, "value", "iif(value % 5000 = 77, 2000000, 5)");
        assert_is_as_planned(&program, job, "eight large values");
    }
}

#[test]
fn large_values_are_followed_into_columns_of_other_names() {
    for earlier in [
        "ALTER TABLE items RENAME note TO text",
        "ALTER TABLE items ADD text; UPDATE items SET text = note",
        "CREATE TABLE fresh (id, text); INSERT INTO fresh (text, id) SELECT note, id FROM items;
         DROP TABLE items; ALTER TABLE fresh RENAME TO items",
    ] {
        let program = items(ROWID, "value", "iif(value % 5000 = 77, 2000000, 5)");
        let [without, with] = ["id", "text"].map(|column| {
            let sql = format!(
                "{earlier}; CREATE TABLE notes (note); INSERT INTO notes SELECT {column} FROM items"
            );
            plan(&program, &sql, "")["bytes_written"].as_u64().unwrap()
        });
        // The eight values have 16 MB.
        assert!(with > without + 12_000_000, "{earlier}: {with} bytes, and {without} without them");
    }
}

#[test]
#[ignore = "slow"]
fn random_tables_take_the_way_and_the_bytes_of_their_plan() {
    for seed in 0..seed_count(8) {
        let mut dice = Dice(seed);
        let definition = dice.pick(&[ROWID, "id PRIMARY KEY)", "id PRIMARY KEY) WITHOUT ROWID"]);
        let key = dice.pick(&[
            "-value * value",
            "iif(value = 40000, 1 << 60, value)",
            "(value * 2654435761 % 4294967296) << 20",
        ]);
        let width = dice.pick(&[
            "60",
            "iif(value % 100 = 0, 3500, 20)",
            "iif(value > 36000, 900, 5)",
            "iif(value > 39800, 20000, 5)",
        ]);
        let job = JOBS[usize::try_from(seed).unwrap() % JOBS.len()];
        let about = format!("seed {seed}: {definition}, {key}, {width}");
        assert_is_as_planned(&items(definition, key, width), job, &about);
    }
}

#[test]
fn a_few_wide_rows_write_their_own_pages() {
    let program = items(ROWID, "value", "iif(value <= 2000, 3000, 5)");
    let planned = plan(&program, "UPDATE items SET note = 'gone' WHERE serial <= 2000", "");
    // Each row has a page, which goes to the WAL and to the file.
    let bytes = planned["bytes_written"].as_u64().unwrap();
    assert!((2000 * 4096..2000 * 4096 * 4).contains(&bytes), "{bytes}");
}

#[test]
fn overflow_pages_that_are_freed_are_not_written() {
    let program = items(ROWID, "value", "iif(value <= 200, 60000, 5)");
    let planned = plan(&program, "UPDATE items SET note = 'gone' WHERE serial <= 5000", "");
    let ran = program.ends(0, "run m.sql --json -q").json();
    let [planned, written] = [planned, ran].map(|json| json["bytes_written"].as_u64().unwrap());
    assert!(planned < 3 * written, "{planned} for {written}");
}

#[test]
fn a_copy_without_a_wide_column_is_small() {
    let program = items(ROWID, "value", "500");
    let planned = plan(&program, "ALTER TABLE items DROP COLUMN note", "");
    let ran = program.ends(0, "run m.sql --json -q").json();
    let [planned, written] = [planned, ran].map(|json| json["bytes_written"].as_u64().unwrap());
    assert!(planned < 3 * written, "{planned} for {written}");
}

#[test]
fn a_purge_is_copied_for_its_real_rows_and_not_for_those_of_the_sample() {
    let program = Program::new(
        "PRAGMA journal_mode = WAL; CREATE TABLE hits (id INTEGER PRIMARY KEY, visitor INT, path TEXT, note TEXT);
         INSERT INTO hits SELECT value, value * 7919 % 5003,
           printf('%08x%070d', value * 2654435761 % 4294967296, 0), 'a' FROM generate_series(1, 60000);
         CREATE INDEX by_visitor ON hits (visitor); CREATE INDEX by_path ON hits (path)",
    );
    for (condition, way) in [("BETWEEN 1 AND 40", "in place"), ("NOT BETWEEN 1 AND 40", "cut-over")]
    {
        let planned = plan(&program, &format!("DELETE FROM hits WHERE id % 600 {condition}"), "");
        assert_eq!(planned["way"], way, "{planned}");
    }
}

#[test]
fn the_index_that_children_lack_is_named_beforehand_in_any_way() {
    let program = Program::new(
        "CREATE TABLE runs (id INTEGER PRIMARY KEY); CREATE TABLE tests (run INT REFERENCES runs);
         INSERT INTO runs SELECT value FROM generate_series(1, 5000);
         INSERT INTO tests SELECT 1 + value % 5000 FROM generate_series(1, 100000)",
    );
    let purge = "DELETE FROM tests WHERE run IN (SELECT id FROM runs WHERE id > 100);
        DELETE FROM runs WHERE id > 100";
    let index = r#"CREATE INDEX "tests_run" ON "tests" ("run")"#;
    for flags in ["", "--atomic"] {
        let planned = plan(&program, purge, flags);
        assert_eq!(planned["statements"][1]["indexes_advised"][0], index, "{planned}");
    }
    let followed = plan(&program, &format!("{index}; {purge}"), "");
    assert!(!followed["statements"].to_string().contains(r#""indexes_advised":[""#), "{followed}");
}

#[test]
fn the_index_that_grandchildren_lack_is_named_for_one_deleted_row() {
    let teams = "CREATE TABLE teams (id INTEGER PRIMARY KEY); INSERT INTO teams SELECT value FROM generate_series(1, 10);
        CREATE TABLE runs (id INTEGER PRIMARY KEY, team INT REFERENCES teams ON DELETE CASCADE);
        INSERT INTO runs SELECT value, 1 + value % 2 FROM generate_series(1, 20000);";
    let by_team = &*format!("{teams} CREATE INDEX by_team ON runs (team);");
    let tree =
        "CREATE TABLE runs (id INTEGER PRIMARY KEY, parent INT REFERENCES runs ON DELETE CASCADE);
        INSERT INTO runs SELECT value, nullif(value / 2, 0) FROM generate_series(1, 20000);
        CREATE INDEX by_parent ON runs (parent);";
    for (schema, sql, is_slow) in [
        (teams, "DELETE FROM teams WHERE id = 1", true),
        (by_team, "DELETE FROM teams WHERE id = 1", true),
        (by_team, "DELETE FROM teams WHERE id = 9", false),
        (by_team, "DELETE FROM runs WHERE team = 9; DELETE FROM teams WHERE id = 9", false),
        (tree, "DELETE FROM runs WHERE id = 2", true),
        (tree, "DELETE FROM runs WHERE id = 20000", false),
    ] {
        let program = Program::new(&format!(
            "{schema} CREATE TABLE tests (run INT REFERENCES runs ON DELETE CASCADE);
             INSERT INTO tests SELECT 1 + value % 20000 FROM generate_series(1, 100000)"
        ));
        let planned = plan(&program, sql, "");
        let index = r#"CREATE INDEX \"tests_run\" ON \"tests\""#;
        for said in [&planned["statements"][0]["indexes_advised"], &planned["warnings"]] {
            assert_eq!(said.to_string().contains(index), is_slow, "{sql}: {planned}");
        }
        // That is thousands of scans of 100,000 rows, in one transaction.
        assert!(!is_slow || planned["lock_seconds"].as_f64().unwrap() > 1.0, "{sql}: {planned}");
    }
}

#[test]
fn a_statement_whose_partners_the_sample_lacks_writes_all_of_its_pages() {
    let sql = "ALTER TABLE items ADD depth INT;
        WITH RECURSIVE depths(id, depth) AS (SELECT id, 0 FROM items WHERE id <= 50
          UNION ALL SELECT items.id, depths.depth + 1 FROM depths JOIN items ON items.id = depths.id + 50)
        UPDATE items SET depth = depths.depth FROM depths WHERE depths.id = items.id";
    let program = Program::new(
        "CREATE TABLE items (id INTEGER PRIMARY KEY, note TEXT);
         INSERT INTO items SELECT value, printf('%200d', value) FROM generate_series(1, 60000)",
    );
    assert_is_as_planned(&program, (sql, ""), "a chain");
}

#[test]
fn the_proof_of_a_small_new_table_writes_little() {
    let sql = "CREATE TABLE sums (part INTEGER PRIMARY KEY, n INT);
        INSERT INTO sums SELECT serial % 7, count(*) FROM items GROUP BY 1";
    // With low thresholds the proof always copies its snapshot, so only the cut-over's own bytes are compared.
    let flags = if has_low_thresholds() { "--atomic --no-proof" } else { "--atomic" };
    assert_is_as_planned(&items(ROWID, "value", "900"), (sql, flags), "seven sums");
}

#[test]
fn only_an_upsert_that_merges_its_own_rows_is_marked_as_rough() {
    let program = items(ROWID, "value", "5");
    for (key, is_rough) in [("serial", false), ("serial * serial % 9973", true)] {
        let sql = format!(
            "CREATE TABLE totals (key INTEGER PRIMARY KEY, n INT);
             INSERT INTO totals SELECT {key}, 1 FROM items WHERE true ON CONFLICT DO UPDATE SET n = n + 1"
        );
        assert_eq!(plan(&program, &sql, "")["statements"][1]["may_miss_rows"], is_rough, "{key}");
    }
}

#[test]
fn a_copy_that_cannot_catch_up_is_not_advised() {
    let program = Program::new(
        "CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT);
         INSERT INTO users SELECT value, printf('%08X@Example.com', value * 2654435761 % 4294967296)
           FROM generate_series(1, 100000);
         CREATE INDEX by_email ON users (email)",
    );
    for (sql, remedy) in [
        ("UPDATE users SET email = lower(email)", "with --atomic"),
        ("UPDATE users SET email = lower(email) || (SELECT sum(id) FROM users)", "not catch up"),
    ] {
        let planned = plan(&program, sql, "--in-place");
        let mut warnings = planned["warnings"].as_array().unwrap().iter();
        let warning = warnings.find(|one| one["name"] == "write-amplification").expect(sql);
        assert!(warning["remedy"].as_str().unwrap().contains(remedy), "{warning}");
        program.ends(6, "plan m.sql --in-place --deny write-amplification");
    }
}

#[test]
fn a_rough_estimate_warns_and_is_not_denied() {
    let program = Program::new(
        "CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT, token TEXT);
         INSERT INTO users SELECT value, 'u' || (value * value % 1000003 % 50021), hex(randomblob(16))
           FROM generate_series(1, 100000);
         CREATE INDEX by_email ON users (email); CREATE INDEX by_token ON users (token)",
    );
    let sql = "DELETE FROM users WHERE id NOT IN (SELECT min(id) FROM users GROUP BY email)";
    let planned = plan(&program, sql, "--in-place --deny write-amplification");
    assert!(planned["warnings"].to_string().contains("write-amplification"), "{planned}");
}

#[test]
fn a_window_in_a_lookup_is_evaluated_once_and_a_recursion_of_one_row_is_not() {
    let program = items(ROWID, "value", "5");
    for (value, is_whole) in [
        (
            "SELECT next FROM (SELECT id, lead(serial) OVER (ORDER BY serial) AS next FROM items) AS f
             WHERE f.id = items.id",
            true,
        ),
        (
            "WITH RECURSIVE n(i) AS (SELECT items.serial UNION ALL SELECT i / 2 FROM n WHERE i > 1)
             SELECT count(*) FROM n",
            false,
        ),
    ] {
        let planned = plan(&program, &format!("UPDATE items SET note = ({value})"), "--in-place");
        assert_eq!(planned["statements"][0]["evaluated_whole"].is_string(), is_whole, "{planned}");
    }
}

#[test]
fn a_running_fill_names_the_index_of_its_plan() {
    let program = Program::new(
        "CREATE TABLE users (id INTEGER PRIMARY KEY, spent INT); CREATE TABLE orders (buyer INT);
         INSERT INTO users (id) SELECT value FROM generate_series(1, 100000);
         INSERT INTO orders SELECT value FROM generate_series(1, 40000)",
    );
    let sql = "UPDATE users SET spent = (SELECT count(*) FROM orders WHERE buyer = users.id)";
    let planned = plan(&program, sql, "--in-place");
    let index = planned["statements"][0]["indexes_advised"][0].as_str().unwrap();
    let mut running = program.command("run m.sql --in-place -q --threads 1").spawn().unwrap();
    let (began, mut is_named) = (Instant::now(), false);
    while !is_named && began.elapsed() < Duration::from_mins(1) {
        std::thread::sleep(Duration::from_millis(100));
        is_named = program.call("status").text.contains(index);
    }
    running.kill().unwrap();
    running.wait().unwrap();
    assert!(is_named, "{:?}", program.call("status"));
}

#[test]
fn a_table_without_rowids_in_utf16_is_sampled_all_over() {
    let program = Program::new(
        "PRAGMA encoding = 'UTF-16'; CREATE TABLE items (id TEXT PRIMARY KEY, serial INT) WITHOUT ROWID;
         INSERT INTO items SELECT printf('%06d', value), value FROM generate_series(1, 40000)",
    );
    let planned = plan(&program, "UPDATE items SET serial = 0 WHERE serial <= 10000", "");
    let rows = planned["statements"][0]["rows_matching"].as_u64().unwrap();
    assert!((8000..12_000).contains(&rows), "{rows}");
}

#[test]
fn moving_a_statement_is_advised_only_if_that_changes_no_result() {
    let program = Program::new(
        "CREATE TABLE teams (id INTEGER PRIMARY KEY, room INT); CREATE TABLE members (team INT);
         CREATE TABLE notes (team INT, body TEXT); CREATE INDEX by_team ON members (team);
         INSERT INTO teams SELECT value, value % 40 FROM generate_series(1, 10000);
         INSERT INTO members SELECT id FROM teams;
         INSERT INTO notes SELECT id, printf('%2000d', id) FROM teams",
    );
    let members = "DELETE FROM members WHERE team IN (SELECT id FROM teams WHERE room = 7);";
    let teams = "DELETE FROM teams WHERE room = 7;";
    let independent = "DELETE FROM notes WHERE team < 9;";
    let dependent = "INSERT INTO notes SELECT team, 1 FROM members WHERE team < 9;";
    for (between, is_advised) in [(independent, true), (dependent, false)] {
        let planned = plan(&program, &[members, between, teams].join("\n"), "");
        let reason = planned["way_reason"].as_str().unwrap();
        assert_eq!(planned["way"], "cut-over");
        assert_eq!(reason.contains("move line 1 directly before"), is_advised, "{reason}");
    }
    assert_eq!(plan(&program, &[independent, members, teams].join("\n"), "")["way"], "in place");
}
