//! A purge takes a copy where its batches would write far more, with the same rows.

use std::process::Child;
use std::time::{Duration, UNIX_EPOCH};

use rusqlite::Connection;
use serde_json::Value;

use super::program::Program;
use super::sql_file::{Contents, assert_same, connect, contents, seed_count};

const PURGE: &str = "DELETE FROM hits WHERE id <= 18000;";
/// Without this, a copy also writes each page of the former table, to clear it.
const NO_CLEARING: &str = "PRAGMA secure_delete = OFF;";
/// Its copy outlasts the time from one question of `--pause-when` to the next.
const SLOW_PURGE: &str =
    "DELETE FROM hits WHERE id + 0 * length(hex(zeroblob(60000 + id % 2))) <= 18000;";

/// About 4 MB of rows with two scattered indexes, which the application has open.
struct Log {
    program: Program,
    application: Connection,
}

impl Log {
    fn new(more_schema: &str, sql: &str) -> Self {
        Self::with_key("INTEGER PRIMARY KEY", more_schema, sql)
    }

    fn with_key(key: &str, more_schema: &str, sql: &str) -> Self {
        let program = Program::new(&format!(
            "PRAGMA journal_mode = WAL; CREATE TABLE hits (id {key}, visitor INTEGER, path TEXT);
            INSERT INTO hits SELECT value, value * 7919 % 5003,
              printf('%08x%070d', value * 2654435761 % 4294967296, 0) FROM generate_series(1, 20000);
            CREATE INDEX by_visitor ON hits (visitor); CREATE INDEX by_path ON hits (path);
            {more_schema}"
        ));
        program.write("m.sql", sql);
        let application = connect(&program.path("a.db"));
        application.execute_batch("SELECT 1 FROM hits WHERE 0").unwrap();
        Self { program, application }
    }

    fn contents(&self) -> Contents {
        contents(&self.program.path("a.db"))
    }

    fn rows(&self) -> u64 {
        self.program.ask("SELECT count(*) FROM hits").parse().unwrap()
    }

    #[track_caller]
    fn run(&self, flags: &str) -> Value {
        self.program.ends(0, &format!("run m.sql --json {flags}")).json()
    }

    fn copies(&self) -> String {
        self.program.ask("SELECT name FROM sqlite_schema WHERE name GLOB '_dotfill_cut*'")
    }

    /// Starts a run in a time `zone`, and waits for its copy, which pauses while `hold` has a row.
    fn start_copy(&self, flags: &str, zone: &str) -> Child {
        self.program.ask("CREATE TABLE hold AS SELECT 1");
        let query = "SELECT~count(*)~FROM~hold,sqlite_schema~WHERE~name~GLOB~'_dotfill_cut*'";
        let mut run = self
            .program
            .command(&format!("run m.sql --pause-when {query} {flags}"))
            .env("TZ", zone)
            .spawn()
            .unwrap();
        while self.copies().is_empty() {
            assert!(run.try_wait().unwrap().is_none(), "the run has made no copy");
            std::thread::sleep(Duration::from_millis(20));
        }
        run
    }

    /// Kills a run once its copy has begun.
    fn kill_during_copy(&self) {
        let mut run = self.start_copy("", "UTC");
        run.kill().unwrap();
        run.wait().unwrap();
        self.program.ask("DELETE FROM hold");
    }
}

#[test]
fn a_first_purge_writes_less_than_its_table() {
    // A cleared page is written twice: to the WAL, and to the database.
    for (pragma, bytes_max) in [(NO_CLEARING, 4 << 20), ("", 12 << 20)] {
        let log = Log::new("", &format!("{pragma} {PURGE}"));
        assert_eq!(log.program.ends(0, "plan m.sql --json").json()["way"], "cut-over");
        let result = log.run("--no-undo");
        assert_eq!(result["rows_written"], 18_000, "{result}");
        assert!(result["bytes_written"].as_u64().unwrap() < bytes_max, "{result}");
        assert_eq!(log.rows(), 2000);
    }
}

#[test]
fn random_purges_end_as_in_place() {
    let children = "CREATE TABLE tags (id INTEGER PRIMARY KEY, hit INTEGER REFERENCES hits (id) ON DELETE CASCADE);
        INSERT INTO tags SELECT value, value * 13 % 20000 + 1 FROM generate_series(1, 5000);
        CREATE INDEX by_hit ON tags (hit)";
    for seed in 0..seed_count(2) {
        let drawn = blake3::hash(&seed.to_le_bytes());
        let draw = |at: usize, count: usize| usize::from(drawn.as_bytes()[at]) % count;
        let key = ["INTEGER PRIMARY KEY", "INT PRIMARY KEY", "INTEGER UNIQUE"][draw(0, 3)];
        let condition = ["id <= 18000", "visitor > 500", "id % 11 > 0"][draw(1, 3)];
        let schema = if seed % 2 == 0 { "" } else { children };
        let mut sql = format!("DELETE FROM hits WHERE {condition};");
        if !schema.is_empty() && draw(2, 2) == 0 {
            sql = format!(
                "DELETE FROM tags WHERE hit IN (SELECT id FROM hits WHERE {condition});\n{sql}"
            );
        }
        let about = format!("seed {seed}: {key}, {sql}");
        let logs = [(); 2].map(|()| Log::with_key(key, schema, &sql));
        let copied = logs[0].run("");
        let in_place = logs[1].run("--in-place --hold-ms 200");
        assert_eq!(copied["way"], "cut-over", "{about}");
        assert_eq!(copied["rows_written"], in_place["rows_written"], "{about}");
        assert_same(&logs[0].contents(), &logs[1].contents(), &about);
        assert_eq!(logs[0].copies(), "", "{about}");
    }
}

#[test]
#[ignore = "slow"]
fn only_a_copy_that_is_safe_and_far_cheaper_is_planned() {
    let blob = "ALTER TABLE hits ADD body BLOB;";
    let indexed_blob = &*format!("{blob} CREATE INDEX by_body ON hits (body)");
    let text_with_blob = "ALTER TABLE hits ADD body TEXT;
        UPDATE hits SET body = zeroblob(4) WHERE id = 19000";
    let copying_all = &*format!("INSERT INTO old SELECT id FROM hits; {PURGE}");
    let archive = "CREATE TABLE old (id INTEGER PRIMARY KEY)";
    let archiving = &*format!("INSERT INTO old SELECT id FROM hits WHERE id <= 18000; {PURGE}");
    for (schema, sql, flags, way) in [
        ("", "DELETE FROM hits WHERE id <= 200", "", "in place"),
        ("", PURGE, "--in-place", "in place"),
        (blob, PURGE, "", "in place"),
        ("ALTER TABLE hits ADD body", PURGE, "", "in place"),
        (text_with_blob, PURGE, "", "in place"),
        (archive, copying_all, "", "cut-over"),
        (indexed_blob, PURGE, "", "cut-over"),
        (archive, archiving, "", "cut-over"),
    ] {
        let log = Log::new(schema, sql);
        let plan = log.program.ends(0, &format!("plan m.sql --json {flags}")).json();
        assert_eq!(plan["way"], way, "{schema} {sql} {flags}");
    }
}

#[test]
fn a_run_that_stops_early_has_deleted_rows() {
    // These rows are too few for the sample, so it does not see that they are among those which stay.
    let widen = "UPDATE hits SET path = path || printf('%200000d', id) WHERE id > 19996";
    let misleading = (widen, &*format!("{NO_CLEARING} DELETE FROM hits WHERE id <= 19900"));
    for ((more_schema, sql), flags, code, words) in [
        (("", PURGE), "--stage 5", 4, "in place"),
        (("", PURGE), "--bytes-written-max 1MiB", 7, "over half of --bytes-written-max"),
        (misleading, "--bytes-written-max 4MiB", 7, "its copy needed too many writes"),
    ] {
        let log = Log::new(more_schema, sql);
        log.program.ends(code, &format!("run m.sql --no-undo {flags}")).says(&[words]);
        assert!(log.rows() < 20_000, "{flags}");
        assert_eq!(log.copies(), "");
    }
}

#[test]
#[ignore = "slow"]
fn a_copy_that_outlasts_its_share_of_the_window_continues_in_place() {
    const SECONDS_LEFT: u64 = 30;
    let log = Log::new("", SLOW_PURGE);
    // In this zone, midnight is that near.
    let behind = (UNIX_EPOCH.elapsed().unwrap().as_secs() + SECONDS_LEFT) % 86_400;
    let zone = format!("ANY{}:{:02}:{:02}", behind / 3600, behind / 60 % 60, behind % 60);
    let run = log.start_copy("--no-undo --window 23:00-24:00", &zone);
    // The copy keeps its deadline, and the batches may take any time.
    log.program.ends(0, "tune m --window 23:00-01:00");
    std::thread::sleep(Duration::from_secs(SECONDS_LEFT / 3 * 2));
    log.program.ask("DELETE FROM hold");
    let ended = run.wait_with_output().unwrap();
    let warnings = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success() && warnings.contains("did not fit into --window"), "{ended:?}");
    assert_eq!(log.rows(), 2000);
    assert_eq!(log.copies(), "");
}

#[test]
#[ignore = "slow"]
fn a_killed_copy_continues_unless_batches_are_needed() {
    let nightly = &*format!("-- dotfill: repeat\n{SLOW_PURGE}");
    for (sql, flags, way) in [
        (SLOW_PURGE, "", "cut-over"),
        (SLOW_PURGE, "--in-place --hold-ms 200", "in place"),
        (nightly, "", "in place"),
    ] {
        let log = Log::new("", sql);
        log.kill_during_copy();
        log.program.ask("UPDATE hits SET id = 30000 WHERE id = 1");
        assert_eq!(log.run(flags)["way"], way, "{sql} {flags}");
        assert_eq!(log.rows(), 2001);
        assert_eq!(log.copies(), "");
    }
}

#[test]
#[ignore = "slow"]
fn a_copy_deletes_what_the_application_has_written_before_its_switch() {
    let log = Log::new("", SLOW_PURGE);
    log.kill_during_copy();
    log.program.ask("INSERT INTO hits VALUES (-1, 1, ''), (30000, 1, '')");
    assert_eq!(log.run("")["way"], "cut-over");
    assert_eq!(log.program.ask("SELECT count(*), min(id) FROM hits"), "2001|18001");
}

#[test]
fn groups_whose_rows_alternate_are_not_deleted_one_by_one() {
    let newest = "DELETE FROM hits WHERE id NOT IN (SELECT id FROM
        (SELECT id, row_number() OVER (PARTITION BY visitor ORDER BY id DESC) AS n FROM hits) WHERE n <= 50)";
    for (visitor, way) in [("id % 20", "cut-over"), ("id / 1000", "in place")] {
        let schema = format!(
            "DROP INDEX by_visitor; DROP INDEX by_path; UPDATE hits SET visitor = {visitor}; VACUUM"
        );
        let plan = Log::new(&schema, newest).program.ends(0, "plan m.sql --json").json();
        assert_eq!(plan["way"], way, "{visitor}");
    }
}

#[test]
fn an_application_that_connects_for_each_request_gets_the_copy() {
    let Log { program, application } = Log::new("CREATE TABLE visits (n INTEGER)", PURGE);
    drop(application);
    assert_eq!(program.ends(0, "plan m.sql --json").json()["way"], "in place");
    let mut run = program.command("run m.sql --no-undo --json").spawn().unwrap();
    while run.try_wait().unwrap().is_none() {
        std::thread::sleep(Duration::from_millis(200));
        connect(&program.path("a.db")).execute_batch("INSERT INTO visits VALUES (1)").unwrap();
    }
    let result: Value = serde_json::from_slice(&run.wait_with_output().unwrap().stdout).unwrap();
    assert_eq!(result["way"], "cut-over", "{result}");
}

#[test]
fn wide_rows_that_stay_count_for_the_copy() {
    let widen = "ALTER TABLE hits ADD note TEXT;
        UPDATE hits SET note = printf('%600000d', id) WHERE id BETWEEN 19001 AND 19010";
    for (schema, fits) in [("", true), (widen, false)] {
        let log = Log::new(schema, &format!("{NO_CLEARING} {PURGE}"));
        let plan = log.program.ends(0, "plan m.sql --json --no-undo --bytes-written-max 8MiB");
        assert_eq!(plan.json()["way"], if fits { "cut-over" } else { "in place" }, "{schema}");
    }
}

#[test]
fn the_heartbeat_of_a_run_is_no_application() {
    let Log { program, application } = Log::new("", PURGE);
    drop(application);
    let result = program.ends(0, "run m.sql --no-undo --json --lease-seconds 2").json();
    assert_eq!(result["way"], "in place", "{result}");
}

#[test]
fn large_pages_do_not_multiply_the_writes_of_batches() {
    let program = Program::new(
        "PRAGMA page_size = 65536; PRAGMA journal_mode = WAL;
        CREATE TABLE lines (id INTEGER PRIMARY KEY, room INTEGER, body TEXT);
        INSERT INTO lines SELECT value, value % 50, printf('%0100d', value) FROM generate_series(1, 100000);
        CREATE INDEX by_room ON lines (room, id)",
    );
    program.write("m.sql", "DELETE FROM lines WHERE id <= 5000");
    let application = connect(&program.path("a.db"));
    let size = std::fs::metadata(program.path("a.db")).unwrap().len();
    let mut run = program.command("run m.sql --in-place --no-undo --json").spawn().unwrap();
    while run.try_wait().unwrap().is_none() {
        application.execute_batch("INSERT INTO lines VALUES (NULL, 1, '')").unwrap();
        std::thread::sleep(Duration::from_millis(300));
    }
    let result: Value = serde_json::from_slice(&run.wait_with_output().unwrap().stdout).unwrap();
    assert_eq!(result["rows_written"], 5000, "{result}");
    assert!(result["bytes_written"].as_u64().unwrap() < 10 * size, "{result}");
}
