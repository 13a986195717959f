//! Plays one random history against `--in-place` and against the copy that a purge chooses by
//! itself. The application writes once the run has begun, and then the run may be stopped.

use std::process::Child;
use std::time::Duration;

use rusqlite::Connection;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::program::Program;
use super::scene::{Contents, assert_same, connect, contents, seed_count};

/// `hold` pauses a run from the moment at which its triggers exist.
const SCHEMA: &str = "PRAGMA journal_mode = WAL;
    CREATE TABLE hits (id INTEGER PRIMARY KEY, visitor INTEGER, path TEXT, note TEXT);
    INSERT INTO hits SELECT value, value * 7919 % 5003,
      printf('%08x%070d', value * 2654435761 % 4294967296, 0), 'a' FROM generate_series(1, 12000);
    CREATE INDEX by_visitor ON hits (visitor); CREATE INDEX by_path ON hits (path);
    CREATE TABLE old (id INTEGER PRIMARY KEY, note TEXT); INSERT INTO old VALUES (9000, 'early');
    CREATE TABLE hold (n INTEGER); INSERT INTO hold VALUES (1)";
const HAS_BEGUN: &str =
    "SELECT count(*) FROM hold, sqlite_schema WHERE name GLOB '_dotfill_watch*'";
const EXPIRED: &str = "id <= 11000 AND note IS NOT 'keep'";

/// What comes before the `DELETE`, with `{}` for its condition.
const ARCHIVES: [&str; 5] = [
    "",
    "INSERT OR REPLACE INTO old SELECT id, note FROM hits WHERE {};",
    "INSERT INTO old SELECT id, note FROM hits WHERE {} ON CONFLICT DO UPDATE SET note = excluded.note;",
    "",
    "INSERT OR IGNORE INTO old SELECT id, note FROM hits WHERE {};",
];

/// With `{}` for the key of a row that has expired.
const WRITES: [&str; 10] = [
    "INSERT OR IGNORE INTO old VALUES ({}, 'legal hold')",
    "INSERT OR IGNORE INTO old SELECT id, note FROM hits WHERE id = {}",
    "UPDATE old SET note = 'edited' WHERE id = 9000",
    "UPDATE hits SET note = 'keep' WHERE id = {}",
    "UPDATE hits SET visitor = 1 WHERE id = {}",
    "DELETE FROM hits WHERE id = {}",
    "INSERT OR IGNORE INTO hits VALUES (20000 + {}, 1, 'new', 'a')",
    "INSERT OR IGNORE INTO hits VALUES (-{}, 1, 'late', 'a')",
    "UPDATE OR IGNORE hits SET id = 40000 + id WHERE id = {}",
    "ALTER TABLE hits ADD COLUMN added_{} TEXT",
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stop {
    None,
    Signal,
    Command,
    Kill,
}

#[derive(Debug)]
struct History {
    sql: String,
    writes: Vec<String>,
    stop: Stop,
    /// Whether a rollback follows the stop, and not another run.
    rolls_back: bool,
}

impl History {
    /// Consecutive seeds take each archive and each stop in turn.
    fn of(seed: u64) -> Self {
        let drawn = blake3::hash(&seed.to_le_bytes());
        let draw = |at: usize| usize::from(drawn.as_bytes()[at]);
        let turn = usize::try_from(seed).unwrap();
        let archive = ARCHIVES[turn % ARCHIVES.len()].replace("{}", EXPIRED);
        let write = |at: usize| {
            let key = 8000 + 10 * draw(at + 1) + at;
            WRITES[draw(at) % WRITES.len()].replace("{}", &key.to_string())
        };
        Self {
            sql: format!("{archive} DELETE FROM hits WHERE {EXPIRED};"),
            writes: [0, 2, 4].map(write).into(),
            stop: [Stop::Signal, Stop::None, Stop::Kill, Stop::Command][turn % 4],
            rolls_back: archive.is_empty() && draw(6) % 2 == 0,
        }
    }
}

/// What a history has left.
struct Outcome {
    contents: Contents,
    /// The sum over all runs.
    rows_written: u64,
    /// The rows that match, and were left to the application.
    rows_left: Option<u64>,
}

struct Play {
    program: Program,
    application: Connection,
}

impl Play {
    fn count(&self, sql: &str) -> u64 {
        self.application.query_row(sql, [], |row| row.get(0)).unwrap()
    }

    fn start(&self, flags: &str) -> Child {
        let query = HAS_BEGUN.replace(' ', "~");
        let line = format!("run m.sql --json --pause-when {query} {flags}");
        let mut run = self.program.command(&line).spawn().unwrap();
        while self.count(HAS_BEGUN) == 0 {
            assert!(run.try_wait().unwrap().is_none(), "{:?}", run.wait_with_output());
            std::thread::sleep(Duration::from_millis(5));
        }
        run
    }

    /// Ends the `run` as the history says, and returns its result unless it was killed.
    fn end(&self, mut run: Child, stop: Stop) -> Value {
        match stop {
            Stop::None => self.application.execute_batch("DELETE FROM hold").unwrap(),
            Stop::Signal => kill_process(Pid::from_child(&run), Signal::TERM).unwrap(),
            Stop::Command => drop(self.program.ends(0, "stop m")),
            Stop::Kill => run.kill().unwrap(),
        }
        let ended = run.wait_with_output().unwrap();
        self.application.execute_batch("DELETE FROM hold").unwrap();
        let code = match stop {
            Stop::None => Some(0),
            Stop::Signal | Stop::Command => Some(4),
            Stop::Kill => None,
        };
        assert_eq!(ended.status.code(), code, "{ended:?}");
        serde_json::from_slice(&ended.stdout).unwrap_or_default()
    }
}

fn play(history: &History, way: &str) -> Outcome {
    let program = Program::new(SCHEMA);
    program.write("m.sql", &history.sql);
    let play = Play { application: connect(&program.path("a.db")), program };
    play.count("SELECT count(*) FROM hold");
    let undo = if history.sql.contains("INSERT") { "--no-undo" } else { "" };
    let flags = format!("{way} {undo} --hold-ms 5");

    let run = play.start(&flags);
    let has_copies =
        play.count("SELECT count(*) FROM sqlite_schema WHERE name GLOB '_dotfill_cut*'") > 0;
    assert_eq!(has_copies, way.is_empty(), "{history:?}");
    for write in &history.writes {
        play.application.execute_batch(write).unwrap();
    }
    let before = play.count("SELECT count(*) FROM hits");
    let mut result = play.end(run, history.stop);
    let written = |result: &Value| result["rows_written"].as_u64().unwrap_or(0);
    let mut rows_written = written(&result);
    if matches!(history.stop, Stop::Signal | Stop::Command) && undo.is_empty() {
        assert_eq!(rows_written, before - play.count("SELECT count(*) FROM hits"), "{history:?}");
    }
    if history.stop != Stop::None && !history.rolls_back {
        result = play.program.ends(0, &format!("run m.sql --json {flags}")).json();
        rows_written += written(&result);
    }
    if history.rolls_back {
        play.program.ends(0, "rollback m.sql --hold-ms 200");
        assert_eq!(play.count("SELECT count(*) FROM hits"), before, "{history:?}");
    }
    let contents = contents(&play.program.path("a.db"));
    Outcome { contents, rows_written, rows_left: result["rows_left_matching"].as_u64() }
}

#[test]
fn random_histories_end_alike() {
    for seed in 0..seed_count(5) {
        let history = History::of(seed);
        let about = format!("seed {seed}: {history:?}");
        let [copied, in_place] = ["", "--in-place"].map(|way| play(&history, way));
        assert_same(&copied.contents, &in_place.contents, &about);
        assert_eq!(copied.rows_written, in_place.rows_written, "{about}");
        // Batches also list a row that gets another key after they have picked it.
        let moved = history.writes.iter().filter(|write| write.contains("SET id")).count() as u64;
        let allowed = copied.rows_left..=copied.rows_left.map(|rows| rows + moved);
        assert!(allowed.contains(&in_place.rows_left), "{about}: {:?}", in_place.rows_left);
    }
}

#[test]
fn a_copy_gives_way_to_an_archived_row_and_to_a_new_blob() {
    for (archive, write) in [
        (ARCHIVES[1], "INSERT INTO old VALUES (10000, 'a')"),
        (ARCHIVES[2], "UPDATE old SET note = 'edited' WHERE id = 9000"),
        ("", "INSERT INTO hits VALUES (30000, 1, '', zeroblob(8))"),
    ] {
        let program = Program::new(SCHEMA);
        program.write(
            "m.sql",
            &format!("{archive} DELETE FROM hits WHERE {{}};").replace("{}", EXPIRED),
        );
        let play = Play { application: connect(&program.path("a.db")), program };
        play.count("SELECT count(*) FROM hold");
        let run = play.start("--no-undo --hold-ms 5");
        play.application.execute_batch(write).unwrap();
        let result = play.end(run, Stop::None);
        assert!(result["way_reason"].as_str().unwrap().contains("could lose rows"), "{result}");
    }
}
