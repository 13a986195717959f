//! Random reversible files beside a random application, with kills and power cuts in both directions. After the rollback, the database
//! equals a mirror that has got each write in its old form. A file with a trap may stop the rollback
//! instead. `DOTFILL_TEST_FILES=N` tries more seeds, from `DOTFILL_TEST_SEED` on.

use std::fs;
use std::time::Duration;

use rusqlite::Connection;

use crate::a_reversible_file_goes_back::{BLOG, POINTS, POINTS_DOWN};
use crate::power_cut::{Kept, after_cut};
use crate::program::Program;
use crate::random_files_end_as_in_one_go::Dice;
use crate::random_files_take_effect_at_one_moment::seeds;
use crate::sql_file::{connect, contents};

/// A child table with a search index, and a table without a key that has one duplicate.
const MORE: &str = "
    CREATE TABLE notes (id INTEGER PRIMARY KEY, user INT REFERENCES users ON DELETE SET NULL ON UPDATE CASCADE, text, size INT);
    CREATE VIRTUAL TABLE found USING fts5 (text, content = notes, content_rowid = id);
    CREATE TRIGGER notes_insert AFTER INSERT ON notes BEGIN INSERT INTO found (rowid, text) VALUES (NEW.id, NEW.text); END;
    CREATE TRIGGER notes_delete AFTER DELETE ON notes BEGIN
      INSERT INTO found (found, rowid, text) VALUES ('delete', OLD.id, OLD.text); END;
    INSERT INTO notes SELECT id, id, name, id FROM users;
    CREATE TABLE grants (who INT, what INT); INSERT INTO grants SELECT id, 1 FROM users UNION ALL VALUES (1, 1);";

const ROLLBACK: &str = "rollback m.sql --down m.down.sql --assume-foreign-keys on";

/// The writes of the old version. `$k` is a key, and `$n` a number that is used once.
const WRITES: [&str; 14] = [
    "INSERT INTO notes (id, user, text, size) VALUES ($n + 5000, $k, 'w$n', $n + 200)",
    "UPDATE notes SET size = $n + 200 WHERE id = $k",
    "DELETE FROM notes WHERE id = $k",
    "INSERT INTO grants (who, what) VALUES ($k, $n + 1)",
    "DELETE FROM grants WHERE who = $k AND what = 1",
    "UPDATE users SET score = ($n + 5000) / 10.0 WHERE id = $k",
    "UPDATE users SET name = 'n$n' WHERE id = $k",
    "UPDATE users SET id = $n + 5000 WHERE id = $k",
    "DELETE FROM users WHERE id = $k",
    "REPLACE INTO users (id, email) VALUES ($k, 'u' || ($k + 1) || '@x')",
    "INSERT INTO posts VALUES ($n + 5000, $k, 't$n')",
    "UPDATE posts SET title = 't$n' WHERE id = $k",
    "DELETE FROM tags WHERE post = $k AND tag = 't'",
    "INSERT INTO kinds VALUES ('k$n', 'l$n')",
];

/// A part of a file, its way down, and the text that it replaces in the writes of the new version.
struct Change {
    up: &'static str,
    down: &'static str,
    edit: (&'static str, &'static str),
}

const CHANGES: [Change; 7] = [
    Change {
        up: "CREATE TABLE a (what NOT NULL); INSERT INTO a SELECT * FROM audit; PRAGMA legacy_alter_table = ON;
             DROP TABLE audit; ALTER TABLE a RENAME TO audit; PRAGMA legacy_alter_table = OFF;",
        down: "",
        edit: ("", ""),
    },
    Change { up: POINTS, down: POINTS_DOWN, edit: ("score = ($n + 5000) / 10.0", "points = $n + 5000") },
    Change { up: "ALTER TABLE users DROP note;", down: "", edit: ("", "") },
    Change { up: "DELETE FROM posts WHERE id % 3 = 0;", down: "", edit: ("", "") },
    Change { up: "ALTER TABLE users RENAME name TO nick;", down: "", edit: ("SET name", "SET nick") },
    Change { up: "ALTER TABLE tags RENAME TO labels;", down: "ALTER TABLE labels RENAME TO tags;", edit: ("FROM tags", "FROM labels") },
    Change {
        up: "CREATE TABLE k (code TEXT PRIMARY KEY, label TEXT); INSERT INTO k SELECT code, '<' || label FROM kinds;
             DROP TABLE kinds; ALTER TABLE k RENAME TO kinds;",
        down: "UPDATE kinds SET label = substr(label, 2);",
        edit: ("'l$n'", "'<l$n'"),
    },
];

/// Parts for which some writes have no known old form, most because the way down forgets something.
const TRAPS: [Change; 9] = [
    Change { up: "UPDATE notes SET size = size * 8;", down: "", edit: ("$n + 200", "($n + 200) * 8") },
    Change {
        up: "UPDATE notes SET size = size * 8;",
        down: "UPDATE notes SET size = size / 8 WHERE id < 5000;",
        edit: ("$n + 200", "($n + 200) * 8"),
    },
    Change {
        up: "ALTER TABLE notes ADD bits; UPDATE notes SET bits = size * 8;",
        down: "UPDATE notes SET size = bits / 8; ALTER TABLE notes DROP bits;",
        edit: ("", ""),
    },
    Change {
        up: "ALTER TABLE notes ADD gone;",
        down: "DELETE FROM notes WHERE gone; ALTER TABLE notes DROP gone;",
        edit: ("DELETE FROM notes", "UPDATE notes SET gone = 1"),
    },
    Change { up: "DROP TRIGGER notes_delete;", down: "", edit: ("", "") },
    Change {
        up: "CREATE TABLE g (who INT, what INT, PRIMARY KEY (who, what)); INSERT OR IGNORE INTO g SELECT * FROM grants;
             DROP TABLE grants; ALTER TABLE g RENAME TO grants;",
        down: "",
        edit: ("", ""),
    },
    Change {
        up: "CREATE TABLE g (who INT REFERENCES notes ON DELETE CASCADE, what INT); INSERT INTO g SELECT * FROM grants;
             DROP TABLE grants; ALTER TABLE g RENAME TO grants;",
        down: "",
        edit: ("", ""),
    },
    Change {
        up: "UPDATE grants SET what = -what;",
        down: "UPDATE grants SET what = -what WHERE who < 60;",
        edit: ("$n + 1)", "-$n - 1)"),
    },
    Change { up: "INSERT INTO kinds VALUES ('c', 'C');", down: "DELETE FROM kinds WHERE code > 'b';", edit: ("", "") },
];

struct Application {
    live: Connection,
    mirror: Connection,
    changes: Vec<&'static Change>,
    dice: Dice,
    writes: u64,
}

impl Application {
    /// Makes one write on both databases, or on neither. The new version runs while the table `marker` exists.
    fn write(&mut self) {
        self.writes += 1;
        let (old, key) = (self.dice.pick(&WRITES), (1 + self.dice.below(120)).to_string());
        let filled = |sql: &str| sql.replace("$k", &key).replace("$n", &self.writes.to_string());
        self.live.execute_batch("BEGIN IMMEDIATE").unwrap();
        let is_new = self
            .live
            .prepare("SELECT 1 FROM sqlite_schema WHERE name = 'marker'")
            .unwrap()
            .exists([])
            .unwrap();
        let edits = self.changes.iter().filter(|_| is_new).map(|change| change.edit);
        let own = edits.fold(old.to_owned(), |sql, (from, to)| sql.replace(from, to));
        match self.live.execute(&filled(&own), []) {
            Ok(0) => {}
            // A note that the new version has only marked is gone in the mirror.
            Ok(_) => assert!(
                self.mirror.execute(&filled(old), []).unwrap() > 0 || old.contains("notes"),
                "{old}"
            ),
            Err(error) => assert!(error.to_string().contains("FOREIGN KEY"), "{own}: {error}"),
        }
        self.live.execute_batch("COMMIT").unwrap();
    }

    /// Cuts the power at a random file operation of a command, and then starts again and writes.
    fn cut_power(&mut self, program: &Program, line: &str) {
        // The last connection empties the WAL.
        self.live = Connection::open_in_memory().unwrap();
        let (start, root) =
            (fs::read(program.path("a.db")).unwrap(), program.path("").canonicalize().unwrap());
        let recorded = root.join(format!("cut{}", self.writes));
        fs::create_dir(&recorded).unwrap();
        fs::write(recorded.join("a.db"), &start).unwrap();
        let word = |word: &str| if word.starts_with("m.") { root.join(word) } else { word.into() };
        let words = line.split(' ').map(word).chain(["--db".into(), recorded.join("a.db")]);
        let words: Vec<String> = words.map(|word| word.display().to_string()).collect();
        let done = crate::shim::record(&words, &recorded);
        let count = self.dice.below(done.len() as u64);
        let kept = match self.dice.below(4) {
            0 => Kept::None,
            1 => Kept::All,
            _ => Kept::AllBut(300, count),
        };
        let done = &done[..usize::try_from(count).unwrap()];
        for (name, bytes) in [("a.db", start), ("a.db-wal", Vec::new())] {
            fs::write(program.path(name), after_cut(name, bytes, done, kept)).unwrap();
        }
        self.live = open(program, "a.db");
        (0..10).for_each(|_| self.write());
    }

    /// Runs a command while it writes, kills that twice, and then expects it to end with `code`.
    fn beside(&mut self, program: &Program, line: &str, code: i32) {
        for writes in [self.dice.below(40), self.dice.below(80), u64::MAX] {
            let mut child = program.command(&format!("{line} -q --max-lock 0s")).spawn().unwrap();
            for _ in (0..writes).take_while(|_| child.try_wait().unwrap().is_none()) {
                self.write();
                std::thread::sleep(Duration::from_millis(3));
            }
            child.kill().unwrap();
            let ended = child.wait_with_output().unwrap();
            if let Some(status) = ended.status.code() {
                return assert_eq!(
                    status,
                    code,
                    "{line}: {}",
                    String::from_utf8_lossy(&ended.stderr)
                );
            }
        }
    }
}

fn open(program: &Program, name: &str) -> Connection {
    let conn = connect(&program.path(name));
    conn.execute_batch("PRAGMA foreign_keys = ON; SELECT 1 FROM sqlite_schema LIMIT 0").unwrap();
    conn
}

/// Writes a random file, with `trap` as its last part, and its way down.
fn begin(seed: u64, trap: Option<&'static Change>) -> (Program, Application) {
    let program = Program::new(&format!("PRAGMA journal_mode = WAL; {BLOG} {MORE}"));
    let mut dice = Dice(seed);
    let changes: Vec<&Change> = CHANGES.iter().filter(|_| dice.below(3) > 0).chain(trap).collect();
    let up: String =
        changes.iter().map(|change| change.up).chain(["CREATE TABLE marker (x);"]).collect();
    let down: String = changes.iter().rev().map(|change| change.down).collect();
    println!("seed {seed}: {up}");
    program.write("m.sql", &up);
    program.write("m.down.sql", &down);

    fs::copy(program.path("a.db"), program.path("mirror.db")).unwrap();
    let [live, mirror] = ["a.db", "mirror.db"].map(|name| open(&program, name));
    (program, Application { live, mirror, changes, dice, writes: 0 })
}

fn assert_equals_mirror(program: &Program, seed: u64) {
    let [got, wanted] = ["a.db", "mirror.db"].map(|name| contents(&program.path(name)));
    for name in got.keys().chain(wanted.keys()) {
        assert_eq!(got.get(name), wanted.get(name), "seed {seed}: {name}");
    }

    let check = "INSERT INTO found (found, rank) VALUES ('integrity-check', 1)";
    open(program, "a.db").execute_batch(check).unwrap();
}

#[test]
#[ignore = "slow"]
fn the_database_ends_as_if_the_file_had_never_run() {
    for seed in seeds(4) {
        let (program, mut application) = begin(seed, None);
        application.cut_power(&program, "run m.sql --reversible");
        application.beside(&program, "run m.sql --reversible", 0);
        (0..40).for_each(|_| application.write());

        if seed % 2 == 1 {
            application.beside(&program, &format!("{ROLLBACK} --prepare"), 4);
            (0..20).for_each(|_| application.write());
        }
        application.cut_power(&program, ROLLBACK);
        application.beside(&program, ROLLBACK, 0);
        assert_equals_mirror(&program, seed);
    }
}

/// Returns false if the trap of this seed has stopped the rollback.
fn goes_back_or_stops(seed: u64) -> bool {
    let trap = TRAPS.get(usize::try_from(seed).unwrap() % (TRAPS.len() + 2));
    let (program, mut application) = begin(seed, trap);
    program.ends(0, "run m.sql --reversible");
    if application.dice.below(3) == 0 {
        program.ends(4, &format!("{ROLLBACK} --prepare"));
    }
    (0..=application.dice.below(40)).for_each(|_| application.write());

    let before = contents(&program.path("a.db"));
    let ended = program.command(ROLLBACK).output().unwrap();
    if ended.status.success() {
        assert_equals_mirror(&program, seed);
        return true;
    }

    let said = String::from_utf8_lossy(&ended.stderr);
    assert!(
        trap.is_some() && ended.status.code() == Some(6) && said.contains(", row ("),
        "seed {seed}: {said}"
    );
    assert!(!said.contains("cannot be checked"), "seed {seed}: {said}");
    let after = contents(&program.path("a.db"));
    for (name, rows) in before.iter().filter(|(name, _)| !name.contains("_dotfill")) {
        assert_eq!(after.get(name), Some(rows), "{name}");
    }
    false
}

#[test]
#[ignore = "slow"]
fn a_rollback_is_right_or_stops() {
    let mut all = seeds(40);
    if crate::common::is_long_run() {
        all.end = all.end.max(all.start + 1000);
    }

    // A seed also waits for the disk, so each core gets two threads.
    let all: Vec<u64> = all.collect();
    let share = all.len().div_ceil(2 * std::thread::available_parallelism().unwrap().get());
    let stopped = parking_lot::Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for seeds in all.chunks(share) {
            scope.spawn(|| {
                for seed in seeds.iter().filter(|seed| !goes_back_or_stops(**seed)) {
                    stopped.lock().push(*seed);
                }
            });
        }
    });
    let (stopped, quarter) = (stopped.into_inner(), all.len() / 4);
    assert!(
        (quarter..=all.len() - quarter).contains(&stopped.len()),
        "these have stopped: {stopped:?}"
    );
}
