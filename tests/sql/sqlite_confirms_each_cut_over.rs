//! The proof: before a switch, `SQLite` runs the file in one go on a snapshot, and the copies must equal that result.

use rusqlite::config::DbConfig;
use serde_json::{Value, json};

use crate::program::Program;
use crate::sql_file::connect;

/// The keys have gaps, also the hidden rowids of `docs`.
const SCHEMA: &str = "PRAGMA journal_mode = WAL;
    CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER, city TEXT, token TEXT);
    CREATE TABLE docs (name TEXT PRIMARY KEY, body TEXT);
    CREATE TABLE settings (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, value);
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 2500)
    INSERT INTO t SELECT x * 10, x, 'city' || (x % 40), iif(x = 2400, NULL, 't' || x) FROM c;
    INSERT INTO docs (rowid, name, body) SELECT id, 'd' || n, city || ' word' || n FROM t;
    INSERT INTO settings (name, value) VALUES ('version', 1)";

const CENTS: &str = "ALTER TABLE t ADD COLUMN cents INTEGER; UPDATE t SET cents = n * 100; ALTER TABLE t DROP COLUMN n;";
const LOOKUP: &str = "CREATE TABLE cities (id INTEGER PRIMARY KEY, name TEXT UNIQUE);
    INSERT INTO cities (name) SELECT DISTINCT city FROM t ORDER BY city;
    ALTER TABLE t ADD COLUMN city_id INTEGER;
    UPDATE t SET city_id = (SELECT id FROM cities WHERE name = city);
    ALTER TABLE t DROP COLUMN city;";

fn with_file(sql: &str) -> Program {
    let program = Program::new(SCHEMA);
    program.write("m.sql", sql);
    program
}

fn prepared(sql: &str) -> Program {
    let program = with_file(sql);
    assert_eq!(
        program.ends(4, "run m.sql --prepare --json").json()["copy_proof"],
        "passed",
        "{sql}"
    );
    program
}

/// Writes on a connection whose triggers are off.
fn write_unseen(program: &Program, sql: &str) {
    let conn = connect(&program.path("a.db"));
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).unwrap();
    conn.execute_batch(sql).unwrap();
}

#[track_caller]
fn passes(program: &Program, flags: &str) -> Value {
    let ended = program.ends(0, &format!("run m.sql {flags} --json"));
    assert_eq!(ended.json()["copy_proof"], "passed", "{}", ended.text);
    ended.json()
}

#[test]
fn every_command_shows_the_proof() {
    let program = with_file(CENTS);
    let plan = program.ends(0, "plan m.sql --json").json();
    assert!(
        plan["proof_bytes"].as_u64() > Some(40_000) && plan["proof_seconds"].as_f64() > Some(0.0),
        "{plan}"
    );
    assert_eq!(program.ends(0, "plan m.sql --no-proof --json").json()["proof_bytes"], Value::Null);
    program.ends(4, "run m.sql --prepare --reversible").says(&["proof", "passed"]);
    program.ask("UPDATE t SET n = 0 WHERE id IN (10, 20)");
    let result = passes(&program, "");
    assert_eq!(
        (&result["rows_after_proof"], &result["copy_proof_left_out"]),
        (&json!(2), &json!([]))
    );
    program.ends(0, "status").says(&["proof passed", "2 rows caught up since"]);
    assert_eq!(program.ends(0, "verify m.sql --json").json()["copy_proof"], "passed");
}

#[test]
fn the_result_says_whether_the_proof_ran_in_parts() {
    let result = passes(&with_file(CENTS), "--threads 3");
    assert_eq!(
        (&result["copy_proof_method"], &result["copy_proof_method_reason"]),
        (&json!("parts"), &Value::Null)
    );
    assert!(result["copy_proof_bytes"] == 0 || crate::sql_file::has_low_thresholds(), "{result}");

    let program = with_file(CENTS);
    let planned = |flags| {
        program.ends(0, &format!("plan m.sql --json {flags}")).json()["proof_seconds"].as_f64()
    };
    assert!(planned("") < planned("--prove"));
    program.ends(0, "run m.sql").says(&[" passed\n"]);
    program.ends(0, "run m.sql -v").says(&["computed in parts"]);

    for (sql, flags, reason) in [(CENTS, "--prove", "--prove"), (LOOKUP, "", "line 2")] {
        let program = with_file(sql);
        program
            .ends(0, &format!("run m.sql -v {flags}"))
            .says(&[&format!("not in parts, because {reason}")]);
        assert_eq!(program.ends(0, "verify m.sql --json").json()["copy_proof_method"], "whole");
    }
}

#[test]
fn the_whole_proof_decides_after_the_parts_differ_or_fail() {
    let with_unseen_value = |value: &str| {
        let program = with_file("UPDATE t SET n = abs(n); ALTER TABLE t DROP COLUMN city");
        program.ends(4, "run m.sql --prepare --no-proof");
        write_unseen(&program, &format!("UPDATE t SET n = {value} WHERE id = 25000"));
        program
    };

    let program = with_unseen_value("-7");
    assert_eq!(
        passes(&program, "")["copy_proof_method_reason"],
        "the parts differed from the copies"
    );
    assert_eq!(program.ask("SELECT n FROM t WHERE id = 25000"), "7");

    let program = with_unseen_value("-9223372036854775807 - 1");
    program.ends(1, "run m.sql").says(&["row (25000)", "integer overflow"]);
}

#[test]
fn a_duplicate_in_two_parts_fails_the_file() {
    for columns in ["(n UNIQUE)", "(n INTEGER PRIMARY KEY)", "(n PRIMARY KEY) WITHOUT ROWID"] {
        let program = with_file(&format!(
            "CREATE TABLE r {columns}; INSERT INTO r SELECT n % 2499 FROM t; DROP TABLE t"
        ));
        program.ends(1, "run m.sql --batch-rows-max 500").says(&["UNIQUE constraint failed"]);
        assert_eq!(program.ask("SELECT count(*) FROM t"), "2500");
    }
}

#[test]
fn what_is_not_proven_says_so() {
    let program = with_file(CENTS);
    assert_eq!(program.ends(0, "run m.sql --no-proof --json").json()["copy_proof"], "skipped");
    program.ends(1, "verify m.sql").says(&["not verified", "--no-proof"]);
    for sql in ["ALTER TABLE t ADD m; UPDATE t SET m = 0", "ALTER TABLE t RENAME COLUMN n TO m"] {
        assert_eq!(
            with_file(sql).ends(0, "run m.sql --json").json()["copy_proof"],
            "not needed",
            "{sql}"
        );
    }
    let program = with_file("DELETE FROM t WHERE random() % 2; ALTER TABLE t DROP COLUMN n");
    let ended = program.ends(0, "run m.sql --json");
    assert_eq!(ended.json()["copy_proof"], "undecided");
    ended.says(&["not proven", "differ from one run of the file to the next"]);
}

#[test]
fn the_run_after_prepare_compares_all_rows_again() {
    let count = "SELECT count(*) FROM t";
    for (first, second) in [("", ""), ("", "--prove"), ("--no-proof", "")] {
        let program = with_file(CENTS);
        program.ends(4, &format!("run m.sql --prepare {first}"));
        write_unseen(&program, "DELETE FROM t WHERE id = 12000");
        passes(&program, second);
        assert_eq!(program.ask(count), "2499", "{first}, then {second}");
    }
}

#[test]
#[ignore = "slow"]
fn writes_that_no_trigger_saw_are_converted() {
    let rebuild = "CREATE TABLE new (name TEXT PRIMARY KEY, body TEXT NOT NULL); INSERT INTO new SELECT name, upper(body) FROM docs;
        DROP TABLE docs; ALTER TABLE new RENAME TO docs;";
    let search = "CREATE VIRTUAL TABLE f USING fts5(body, content = docs); INSERT INTO f (f) VALUES ('rebuild');";
    for (sql, write, query, expected) in [
        (
            CENTS,
            "UPDATE t SET n = 7 WHERE id = 12000",
            "SELECT cents FROM t WHERE id = 12000",
            "700",
        ),
        (
            rebuild,
            "INSERT INTO docs (rowid, name, body) VALUES (15, 'x', 'y')",
            "SELECT body FROM docs WHERE name = 'x'",
            "Y",
        ),
        (
            search,
            "UPDATE docs SET body = 'odd' WHERE name = 'd9'",
            "SELECT rowid FROM f('odd')",
            "90",
        ),
        (
            LOOKUP,
            "UPDATE t SET city = 'a' WHERE id = 70",
            "SELECT name FROM t JOIN cities c ON c.id = city_id WHERE t.id = 70",
            "a",
        ),
        (
            "UPDATE t SET token = hex(randomblob(4)), n = n * 2; ALTER TABLE t DROP COLUMN city",
            "UPDATE t SET n = 7 WHERE id = 12000",
            "SELECT n FROM t WHERE id = 12000",
            "14",
        ),
    ] {
        let program = prepared(sql);
        write_unseen(&program, write);
        passes(&program, "--prove");
        assert_eq!(program.ask(query), expected, "{sql}");
    }
}

#[test]
#[ignore = "slow"]
fn only_what_sqlite_leaves_open_is_left_out() {
    let tickets = "CREATE TABLE tickets (id INTEGER PRIMARY KEY AUTOINCREMENT, made TEXT DEFAULT (date('now')), n INTEGER);
        INSERT INTO tickets SELECT NULL, CURRENT_TIMESTAMP, n FROM t; DROP TABLE t;";
    let stamped = "CREATE TABLE r (id INTEGER PRIMARY KEY, at DEFAULT (strftime('%s %f', 'now'))); INSERT INTO r (id) SELECT id FROM t; DROP TABLE t";
    let rebuilt_search = "CREATE TABLE new (name TEXT PRIMARY KEY, body TEXT NOT NULL); INSERT INTO new SELECT * FROM docs;
        DROP TABLE docs; ALTER TABLE new RENAME TO docs;
        CREATE VIRTUAL TABLE f USING fts5(body, content = docs); INSERT INTO f (f) VALUES ('rebuild')";
    let small = "UPDATE settings SET value = random(); INSERT INTO settings (name) VALUES ('new'); ALTER TABLE t DROP COLUMN n";
    for (sql, left_out) in [
        (
            "UPDATE t SET token = coalesce(token, random()); ALTER TABLE t DROP COLUMN n",
            json!(["t.token"]),
        ),
        (tickets, json!(["tickets.id"])),
        (stamped, json!(["r.at"])),
        (LOOKUP, json!(["cities.id"])),
        (rebuilt_search, json!([])),
        (small, json!(["settings.value"])),
    ] {
        let program = prepared(sql);
        program.ask("DELETE FROM t WHERE id = 10; INSERT INTO t VALUES (15, 0, 'Bern', 'x'), (16, 1, 'Oslo', 'y')");
        assert_eq!(passes(&program, "--prove")["copy_proof_left_out"], left_out, "{sql}");
    }
}

#[test]
fn the_fixed_cells_of_a_random_column_are_compared() {
    for value in ["coalesce(token, random())", "iif(id = 70, token, hex(randomblob(8)))"] {
        let program =
            prepared(&format!("UPDATE t SET token = {value}; ALTER TABLE t DROP COLUMN n"));
        write_unseen(&program, "UPDATE t SET token = 'unseen' WHERE id = 70");
        assert_eq!(passes(&program, "--prove")["copy_proof_left_out"], json!(["t.token"]));
        assert_eq!(program.ask("SELECT token FROM t WHERE id = 70"), "unseen", "{value}");
    }
}

#[test]
fn fixed_cells_are_compared_beside_an_index_with_all_columns() {
    let program = with_file("UPDATE w SET token = coalesce(token, random())");
    program.ask(
        "CREATE TABLE w (k TEXT COLLATE NOCASE PRIMARY KEY DESC, n, token) WITHOUT ROWID;
         CREATE UNIQUE INDEX i ON w (n, token); INSERT INTO w SELECT id, n, token FROM t",
    );
    program.ends(4, "run m.sql --prepare");
    write_unseen(&program, "UPDATE w SET token = 'unseen' WHERE n = 7");
    passes(&program, "--prove");
    assert_eq!(program.ask("SELECT token FROM w WHERE n = 7"), "unseen");
}

#[test]
fn rows_that_expire_during_the_run_are_no_difference() {
    let is_due = "n < julianday('now')";
    for (schema, sql) in [
        (
            format!(
                "CREATE TRIGGER g AFTER UPDATE OF city ON t BEGIN UPDATE t SET token = {is_due} WHERE id = new.id; END"
            ),
            "UPDATE t SET city = upper(city)",
        ),
        (
            format!("CREATE VIEW v AS SELECT id, {is_due} FROM t"),
            "CREATE TABLE r (id INTEGER PRIMARY KEY, is_due); INSERT INTO r SELECT * FROM v",
        ),
    ] {
        let program = with_file(sql);
        // A row expires every 20 ms, and the last one tomorrow.
        program.ask(&format!(
            "UPDATE t SET n = julianday('now') + iif(n = 2500, 1, n / 50.0 / 86400); {schema}"
        ));
        passes(&program, "--atomic");
    }
}

#[test]
fn a_cell_that_repeats_by_chance_is_no_difference() {
    for value in ["random() % 2", "abs(random()) % 1000", "iif(random() % 100, token, 'picked')"] {
        let program =
            with_file(&format!("UPDATE t SET token = {value}; ALTER TABLE t DROP COLUMN n"));
        assert_eq!(passes(&program, "")["copy_proof_left_out"], json!(["t.token"]), "{value}");
    }
}

#[test]
fn a_reference_to_an_assigned_id_is_compared_through_its_parent() {
    let program = prepared(LOOKUP);
    program.ask("INSERT INTO t VALUES (15, 0, 'Bern', 'x')");
    program.ends(4, "run m.sql --prepare");
    let copy = "SELECT name FROM sqlite_schema WHERE name GLOB '_dotfill_cut_1_copy?' AND sql LIKE '%city_id%'";
    write_unseen(
        &program,
        &format!("UPDATE {} SET city_id = city_id + 1 WHERE id = 70", program.ask(copy)),
    );
    assert_eq!(passes(&program, "--prove")["copy_proof_left_out"], json!(["cities.id"]));
    assert_eq!(
        program.ask("SELECT name FROM t JOIN cities c ON c.id = city_id WHERE t.id = 70"),
        "city7"
    );
}

#[test]
fn a_difference_that_stays_changes_nothing_and_is_listed() {
    // The row of `settings` is written in the switch, where another trigger than in the proof's schema changes it.
    let program = prepared(&format!("UPDATE settings SET value = 2; {CENTS}"));
    program.ask("CREATE TRIGGER _dotfill_harm AFTER UPDATE ON settings BEGIN UPDATE settings SET value = 3; END");
    let ended = program.ends(3, "run m.sql --prove --left left.jsonl");
    ended.says(&[
        "table \"settings\", row (1)",
        "gives \"value\" = 2",
        "would give \"value\" = 3",
        "report",
        "dotfill rollback m",
    ]);
    let listed: Value =
        serde_json::from_str(&std::fs::read_to_string(program.path("left.jsonl")).unwrap())
            .unwrap();
    assert_eq!((&listed["table"], &listed["key"]), (&json!("settings"), &json!("1")));
    assert_eq!(program.ask("SELECT value, (SELECT sum(n) FROM t) FROM settings"), "1|3126250");
    program.ends(3, "run m.sql --no-proof");
    assert_eq!(program.call("status --json").json()["migrations"][0]["copy_proof"], "failed");
    program.ask("DROP TRIGGER _dotfill_harm");
    passes(&program, "--left left.jsonl");
    assert_eq!(std::fs::read_to_string(program.path("left.jsonl")).unwrap(), "");
}

#[test]
fn a_file_that_fails_on_the_snapshot_names_its_row() {
    let program = prepared("UPDATE t SET n = abs(n); ALTER TABLE t DROP COLUMN city");
    write_unseen(&program, "UPDATE t SET n = -9223372036854775807 - 1 WHERE id = 12000");
    program.ends(1, "run m.sql --prove").says(&["row (12000)", "integer overflow"]);
    assert_eq!(program.ask("SELECT count(city) FROM t"), "2500");
}

#[test]
fn stored_values_reach_the_proof_as_they_are() {
    for key in ["PRIMARY KEY", "UNIQUE", ""] {
        let program = with_file("DELETE FROM g WHERE id = 10; ALTER TABLE t DROP COLUMN n");
        program.ask(&format!(
            "CREATE TABLE g (id INTEGER {key}, n, twice AS (n * 2), next GENERATED ALWAYS AS (n + 1) STORED);
             INSERT INTO g (rowid, id, n) SELECT id, id, n FROM t"
        ));
        passes(&program, "");
        assert_eq!(program.ask("SELECT count(*), sum(next) FROM g"), "2499|3128748");
    }
}

#[test]
#[ignore = "slow"]
fn the_assigned_rowids_of_a_refilled_search_index_are_left_out() {
    let program =
        with_file("DELETE FROM find; INSERT INTO find (name, body) SELECT name, body FROM docs");
    program.ask(
        "CREATE VIRTUAL TABLE find USING fts5(name, body); INSERT INTO find VALUES ('a', 'b')",
    );
    program.ends(4, "run m.sql --prepare --no-proof");
    program.ask("DELETE FROM docs WHERE name = 'd7'");
    assert_eq!(passes(&program, "")["copy_proof_left_out"], json!(["find_content.id"]));
    let differing = "SELECT count(*) FROM docs FULL JOIN find USING (name, body) WHERE docs.rowid + find.rowid ISNULL";
    assert_eq!(program.ask(differing), "0");
}

#[test]
#[ignore = "slow"]
fn functions_answer_from_what_prepare_has_stored() {
    let program = with_file("UPDATE t SET token = draw(n); ALTER TABLE t DROP COLUMN n");
    program.write(
        "f.py",
        "import os\ncalls = open('calls', 'ab', 0)\n\ndef draw(n):\n    calls.write(b'.')\n    return os.urandom(20).hex()\n",
    );
    let calls = || std::fs::metadata(program.path("calls")).unwrap().len();
    for _ in 0..2 {
        assert_eq!(
            program.ends(4, "run m.sql --functions f.py --prepare --json").json()["copy_proof"],
            "passed"
        );
        assert_eq!(calls(), 2500);
    }
    write_unseen(&program, "UPDATE t SET n = 0 WHERE id = 12000");
    assert_eq!(passes(&program, "--functions f.py --prove")["copy_proof_left_out"], json!([]));
    assert_eq!(calls(), 2501);
}

#[test]
#[ignore = "slow"]
fn a_budget_that_the_proof_exceeds_prevents_the_switch() {
    let program = with_file(
        "UPDATE t SET token = hex(zeroblob(20000)) || n; UPDATE t SET token = length(token); ALTER TABLE t DROP COLUMN n",
    );
    program.ends(4, "run m.sql --prepare --no-proof");
    program.ends(7, "run m.sql --bytes-written-max 4MiB").says(&["--bytes-written-max"]);
    let refused = program.ends(6, "run m.sql --bytes-written-max 4MiB");
    refused.says(&["--bytes-written-max", "raise that limit", "--no-proof"]);
    assert_eq!(program.ask("SELECT sum(n) FROM t"), "3126250");
    passes(&program, "--bytes-written-max 1GiB");
}

/// Six megabytes of children of `t`.
const EVENTS: &str = "CREATE TABLE events (id TEXT PRIMARY KEY, owner INTEGER REFERENCES t, kind INTEGER, body);
    CREATE INDEX events_owner ON events (owner, kind DESC);
    INSERT INTO events SELECT n || '-' || value, (n * value % 2000 + 1) * 10, n % 7, zeroblob(700) FROM t, json_each('[1,2,3]')";

#[test]
fn a_table_that_is_only_read_is_not_copied() {
    let program =
        with_file("UPDATE t SET n = (SELECT sum(length(body)) FROM events WHERE owner = t.id)");
    program.ask(EVENTS);
    let written = passes(&program, "--atomic")["bytes_written"].as_u64().unwrap();
    // Low thresholds make every proof copy its snapshot.
    assert_eq!(written < 2 << 20, !crate::sql_file::has_low_thresholds(), "{written}");
}

#[test]
#[ignore = "slow"]
fn a_counter_is_right_whether_or_not_its_children_are_loaded() {
    for rest in [
        "x = (SELECT count(*) FROM events WHERE owner = t.id)",
        "x = (SELECT group_concat(id) FROM events WHERE owner = t.id) WHERE n % 3",
        "x = (SELECT count(*) FROM main.events WHERE owner = t.id)",
        "x = k FROM (SELECT owner, count(*) AS k FROM events GROUP BY 1) WHERE owner = id",
        "x = (SELECT max(kind) FROM events WHERE owner = t.id); DROP INDEX events_owner",
    ] {
        let sql = format!("ALTER TABLE t ADD COLUMN x; UPDATE t SET {rest};");
        let [ours, plain] = [(); 2].map(|()| with_file(&sql));
        let later = "DELETE FROM events WHERE rowid % 500 = 0";
        ours.ask(EVENTS);
        let prepared = ours.ends(4, "run m.sql --prepare --json");
        assert_eq!(prepared.json()["copy_proof"], "passed", "{sql}");
        // The proof of a copy of pages always repeats some parts.
        let text = prepared.text.replace("parts, which ran again", "");
        assert!(!text.contains("again"), "{text}");
        ours.ask(later);
        passes(&ours, "");
        connect(&plain.path("a.db")).execute_batch(&format!("{EVENTS}; {later}; {sql}")).unwrap();
        let all = "SELECT group_concat(quote(x)) FROM t";
        assert!(ours.ask(all) == plain.ask(all), "{sql}");
    }
}

#[test]
#[ignore = "slow"]
fn the_keys_of_a_large_table_decide_what_they_decide_in_one_go() {
    let more = "INSERT INTO docs SELECT name || '-' || value, body || '-' || value FROM docs, json_each('[1,2,3]');
        UPDATE docs SET body = 'same' WHERE name IN ('d5', 'd6')";
    let new = "CREATE TABLE new (name TEXT PRIMARY KEY, body TEXT);";
    for (sql, table) in [
        (
            "UPDATE docs SET body = upper(body); DELETE FROM docs WHERE name > 'd8'".to_owned(),
            "docs",
        ),
        ("UPDATE docs SET name = body".to_owned(), "docs"),
        (
            "UPDATE docs SET body = 1 WHERE json(iif(body = 'same', 1, 'x')) AND name = 'd5'"
                .to_owned(),
            "docs",
        ),
        (format!("{new} INSERT INTO new SELECT name, length(body) FROM docs"), "new"),
        (format!("{new} INSERT INTO new SELECT body, name FROM docs"), "new"),
        (format!("{new} INSERT OR IGNORE INTO new SELECT body, name FROM docs"), "new"),
    ] {
        let [ours, plain] = [(); 2].map(|()| with_file(&sql));
        ours.ask(more);
        if connect(&plain.path("a.db")).execute_batch(&format!("{more}; {sql}")).is_err() {
            ours.ends(1, "run m.sql --atomic --no-proof").says(&["UNIQUE constraint failed"]);
            continue;
        }
        let ended = ours.ends(0, "run m.sql --atomic");
        assert!(!ended.text.contains("computed again"), "{}", ended.text);
        let all = format!("SELECT * FROM {table} ORDER BY name");
        assert!(ours.ask(&all) == plain.ask(&all), "{sql}");
    }
}
