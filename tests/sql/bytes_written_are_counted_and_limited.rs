//! The bytes that a run writes: counted as the kernel counts them, estimated by `plan`, and limited by a budget.

use std::process::Command;
use std::time::Duration;

use dotfill::internal::engine::{self, Outcome};
use serde_json::Value;

use super::sql_file::{SqlFile, contents};

/// 12,000 rows with an index on scattered values and one on ascending values.
const USERS: &str = "CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT, created INTEGER, note TEXT);
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 12000)
    INSERT INTO users SELECT x, printf('%08X@Example.com', x * 2654435761 % 4294967296), x, 'a' FROM c;
    CREATE INDEX by_email ON users (email); CREATE INDEX by_created ON users (created);";

const LOWER: &str = "UPDATE users SET email = lower(email)";

/// Runs the file. Returns the exit code, the JSON, the log, and the bytes that the kernel has counted.
fn run(scene: &SqlFile, flags: &str) -> (u64, Value, String, u64) {
    let script =
        format!("\"$0\" run \"$1\" --db \"$2\" --json {flags}; echo $?; grep wchar /proc/$$/io");
    let mut shell = Command::new("sh");
    let output = shell.args(["-c", &script, env!("CARGO_BIN_EXE_dotfill")]);
    let output = output.args([&scene.file, &scene.db]).output().unwrap();
    let [text, log] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    let lines: Vec<&str> = text.lines().collect();
    let number = |line: &str| line.trim_start_matches("wchar: ").parse().expect(&log);
    (number(lines[1]), serde_json::from_str(lines[0]).unwrap(), log.clone(), number(lines[2]))
}

#[test]
fn the_result_of_each_engine_has_the_bytes_that_the_kernel_counts() {
    let column = "id = 'm'\n[[change]]\nkind = 'column'\ntable = 'users'\ncolumn = 'c'\ntype = 'TEXT'\nvalue = 'lower(email)'";
    let staged = "DELETE FROM users WHERE id IN (SELECT max(id) FROM users GROUP BY created / 3)";
    for (name, text, flags) in
        [("m.sql", staged, ""), ("m.toml", column, ""), ("m.toml", column, "--batch-rows-max 500")]
    {
        let mut scene = SqlFile::new(USERS, "");
        scene.file.set_file_name(name);
        scene.edit(text);
        let (code, json, log, kernel) = run(&scene, flags);
        let ours = json["bytes_written"].as_u64().expect(&log);
        assert!(
            code == 0 && ours <= kernel && kernel - ours < kernel / 50,
            "{ours} of {kernel}: {log}"
        );
    }
}

#[test]
fn the_files_of_a_small_folder_have_the_bytes_that_the_kernel_counts() {
    let mut scene = SqlFile::new("PRAGMA journal_mode = WAL; CREATE TABLE t (n)", "");
    scene.file.set_file_name("migrations");
    std::fs::create_dir(&scene.file).unwrap();
    for (name, text) in [("1.sql", "CREATE TABLE u (n)"), ("2.sql", "INSERT INTO u VALUES (1)")] {
        std::fs::write(scene.file.join(name), text).unwrap();
    }
    // A file that exceeds the limit would take the usual way.
    let (code, json, log, kernel) = run(&scene, "--max-lock 1m");
    let files = json["migrations"].as_array().expect(&log);
    assert!(code == 0 && files.len() == 2 && json.to_string().contains("is small"), "{json}");
    let bytes = [0, 1].map(|at| files[at]["bytes_written"].as_u64().expect("a number"));
    let ours = bytes[0] + bytes[1];
    assert!(!bytes.contains(&0) && ours <= kernel && kernel - ours < 8192, "{bytes:?} of {kernel}");
}

#[test]
#[ignore = "slow"]
fn counting_many_children_writes_none_of_them() {
    let schema =
        "CREATE TABLE lists (id INTEGER PRIMARY KEY); CREATE TABLE items (list INTEGER, body BLOB);
        WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 30000)
        INSERT INTO items SELECT x % 3000, zeroblob(600) FROM c;
        INSERT INTO lists SELECT DISTINCT list FROM items; CREATE INDEX by_list ON items (list);";
    let sql = "ALTER TABLE lists ADD COLUMN items INTEGER;
        UPDATE lists SET items = (SELECT count(*) FROM items WHERE list = lists.id)";
    let scene = SqlFile::new(schema, sql);
    let expected = scene.in_one_go().unwrap();
    let (code, _, log, kernel) = run(&scene, "--atomic");
    // With low thresholds every slice moves to a file.
    let is_light = kernel < 4 << 20 || crate::sql_file::has_low_thresholds();
    assert!(code == 0 && is_light, "{kernel} bytes, and the children have 18 MB: {log}");
    assert_eq!(contents(&scene.db), expected);
}

#[test]
fn a_budget_stops_the_run_and_the_next_one_continues() {
    let scene = SqlFile::new(USERS, LOWER);
    let expected = scene.in_one_go().unwrap();
    let (code, json, _, kernel) = run(&scene, "--in-place --bytes-written-max 1MiB");
    assert_eq!((code, json["outcome"].as_str()), (7, Some("over_budget")), "{json}");
    assert!((1 << 20..3 << 20).contains(&kernel), "{kernel}");
    assert!(
        json["rows_written"].as_u64().is_some_and(|rows| (1..12_000).contains(&rows)),
        "{json}"
    );
    assert_eq!(run(&scene, "--in-place --bytes-written-max 1GiB").0, 0);
    assert_eq!(contents(&scene.db), expected);
}

#[test]
#[ignore = "slow"]
fn a_budget_that_no_sort_fits_is_refused_with_one_that_suffices() {
    let schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, body TEXT);
        WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 24000)
        INSERT INTO t SELECT x, printf('%08x%.990c', x * 2654435761 % 4294967296, 'a') FROM c";
    let sorted = "CREATE TABLE u (body TEXT PRIMARY KEY, id) WITHOUT ROWID; INSERT INTO u SELECT body, id FROM t";
    for sql in [sorted, "CREATE INDEX u ON t (body)"] {
        let scene = SqlFile::new(schema, sql);
        // The first run may do other work, such as earlier statements.
        let mut runs = (0..3).map(|_| run(&scene, "--online-indexes --bytes-written-max 3MiB"));
        let (code, json, ..) = runs.find(|(code, ..)| *code != 7).expect(sql);
        assert_eq!(code, 6, "{json}");
        let (_, flag) = json["reason"].as_str().unwrap().split_once("pass ").unwrap();
        assert_eq!(run(&scene, flag).0, 0, "{flag}");
        assert_eq!(scene.read("SELECT count(*) FROM sqlite_schema WHERE name = 'u'"), "1");
    }
}

#[test]
#[ignore = "slow"]
fn a_rate_covers_all_that_a_cut_over_writes() {
    let schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, n, body);
        WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 1000)
        INSERT INTO t SELECT x, x, zeroblob(3000) FROM c";
    let scene = SqlFile::new(schema, "UPDATE t SET n = n + 1");
    let (code, json, log, kernel) = run(&scene, "--atomic --bytes-per-second 4MiB");
    // A slow machine only raises the bound. One MiB is for the first and the last transactions.
    let millis = Duration::from_secs_f64(json["seconds"].as_f64().expect(&log)).as_millis();
    let allowed = (4 << 20) * millis / 1000 + (1 << 20);
    assert!(code == 0 && (6_000_000..allowed).contains(&kernel.into()), "{kernel}: {json}");
}

#[test]
fn the_applications_pages_do_not_count_when_the_job_copies_them() {
    let scene = SqlFile::new(USERS, "UPDATE users SET note = 'b' WHERE id <= 500");
    let application = rusqlite::Connection::open(&scene.db).unwrap();
    let writes = "PRAGMA journal_mode = WAL; PRAGMA wal_autocheckpoint = 0;
        CREATE TABLE uploads AS SELECT zeroblob(8 << 20) AS body";
    application.execute_batch(writes).unwrap();
    let (code, json, log, kernel) = run(&scene, "--in-place --bytes-written-max 4MiB");
    let ours = json["bytes_written"].as_u64().expect(&log);
    assert!(
        code == 0 && (8 << 20..9 << 20).contains(&(kernel - ours)),
        "{ours} of {kernel}: {log}"
    );
}

#[test]
fn the_plan_is_right_within_a_factor_of_two() {
    for sql in [
        LOWER,
        "UPDATE users SET created = created + 1, note = 'longer'",
        "DELETE FROM users WHERE id <= 3000",
        "CREATE TABLE t (email TEXT PRIMARY KEY, n) WITHOUT ROWID; INSERT INTO t SELECT email, id FROM users",
    ] {
        let mut scene = SqlFile::in_place(USERS, sql);
        // Batches of one size, however busy the machine is.
        (scene.options.tuning.batch_rows_max, scene.options.tuning.hold_ms) = (200, 1000);
        let plan = engine::plan_script(&scene.db, &scene.migration(), &scene.options, false);
        let (planned, report) = (plan.unwrap().bytes_written, scene.run());
        assert_eq!(report.outcome, Outcome::Complete);
        let written = report.script.unwrap().bytes_written;
        assert!((written / 2..=written * 2).contains(&planned), "{planned}, {written}: {sql}");
    }
}

#[test]
fn the_plan_expects_duplicates_and_conflicts_that_its_sample_lacks() {
    let schema = "CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT, note TEXT);
        WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 60000)
        INSERT INTO users SELECT x, printf('%08x', n * n % 1000003 * 2654435761 % 4294967296), printf('%100d', x)
          FROM (SELECT x, iif(x % 9, x, x / 9 * 4 + 1) AS n FROM c);
        CREATE INDEX by_email ON users (email);
        CREATE TABLE contacts (email TEXT PRIMARY KEY, note TEXT, uses INT);
        INSERT OR IGNORE INTO contacts SELECT email, note, 0 FROM users WHERE id <= 50000 ORDER BY id * 7919 % 50021;";
    for sql in [
        "DELETE FROM users WHERE id IN (SELECT id FROM \
         (SELECT id, row_number() OVER (PARTITION BY email ORDER BY id) AS place FROM users) WHERE place > 1)",
        "INSERT INTO contacts SELECT email, '', 1 FROM users WHERE true ORDER BY email \
         ON CONFLICT DO UPDATE SET uses = uses + 1",
    ] {
        let mut scene = SqlFile::new(schema, sql);
        (scene.options.tuning.batch_rows_max, scene.options.tuning.hold_ms) = (100, 1000);
        scene.options.sql.in_place = true;
        let plan = engine::plan_script(&scene.db, &scene.migration(), &scene.options, false);
        let (planned, written) =
            (plan.unwrap().bytes_written, scene.run().script.unwrap().bytes_written);
        assert!((written / 3..=written * 3).contains(&planned), "{planned}, {written}: {sql}");
    }
}

#[test]
fn the_plan_of_a_cut_over_is_right_within_a_factor_of_two() {
    for sql in [
        LOWER,
        "ALTER TABLE users DROP COLUMN note",
        "ALTER TABLE users ADD COLUMN age CHECK (age > 0)",
        "VACUUM",
    ] {
        let mut scene = SqlFile::new(USERS, sql);
        (scene.options.tuning.batch_rows_max, scene.options.sql.atomic) = (20_000, true);
        scene.options.sql.max_lock = Some(std::time::Duration::from_secs(20));
        let plan =
            engine::plan_script(&scene.db, &scene.migration(), &scene.options, false).unwrap();
        assert!(!plan.statements[0].warnings.concat().contains("--atomic"));
        let (planned, written) = (plan.bytes_written, scene.run().script.unwrap().bytes_written);
        // Low thresholds make tiny batches and move every slice to a file, which no plan counts.
        let least = if crate::sql_file::has_low_thresholds() { 1 } else { written / 2 };
        assert!((least..=written * 2).contains(&planned), "{planned}, {written}: {sql}");
    }
}

#[test]
fn the_plan_of_a_cut_over_charges_only_the_copies_that_it_makes() {
    let planned = |sql: &str| {
        let mut scene = SqlFile::new(USERS, sql);
        scene.options.sql.atomic = true;
        let plan = engine::plan_script(&scene.db, &scene.migration(), &scene.options, false);
        plan.unwrap().bytes_written
    };
    assert!(planned("UPDATE users SET note = 'b' WHERE id = 1") < planned(LOWER) / 5);
    let search = "CREATE VIRTUAL TABLE f USING fts5(email, content = users); INSERT INTO f (f) VALUES ('rebuild')";
    assert!(planned(search) > 12_000 * 20);
}

#[test]
fn plan_names_atomic_only_where_in_place_is_wasteful() {
    for (sql, is_wasteful) in [(LOWER, true), ("UPDATE users SET created = created + 1", false)] {
        let mut scene = SqlFile::in_place(USERS, sql);
        scene.options.tuning.batch_rows_max = 20;
        let plan = engine::plan_script(&scene.db, &scene.migration(), &scene.options, false);
        let warnings = plan.unwrap().statements[0].warnings.concat();
        assert_eq!(warnings.contains("--atomic"), is_wasteful, "{warnings}");
    }
}
