//! Random reversible files beside a random application, with kills and power cuts in both directions. After the rollback, the database
//! equals a mirror that has got each write in its old form. `DOTFILL_TEST_FILES=N` tries more seeds.

use std::fs;
use std::time::Duration;

use rusqlite::Connection;

use crate::a_reversible_file_goes_back::{BLOG, POINTS, POINTS_DOWN};
use crate::power_cut::{Kept, after_cut};
use crate::program::Program;
use crate::random_files_end_as_in_one_go::Dice;
use crate::scene::{connect, contents};

/// The writes of the old version. `$k` is a key, and `$n` a number that is used once.
const WRITES: [&str; 9] = [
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
            Ok(_) => assert!(self.mirror.execute(&filled(old), []).unwrap() > 0, "{old}"),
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

#[test]
fn the_database_ends_as_if_the_file_had_never_run() {
    let seeds = std::env::var("DOTFILL_TEST_FILES").map_or(4, |count| count.parse().unwrap());
    for seed in 0..seeds {
        let (program, mut dice) =
            (Program::new(&format!("PRAGMA journal_mode = WAL; {BLOG}")), Dice(seed));
        let changes: Vec<&Change> = CHANGES.iter().filter(|_| dice.below(3) > 0).collect();
        let up: String =
            changes.iter().map(|change| change.up).chain(["CREATE TABLE marker (x);"]).collect();
        program.write("m.sql", &up);
        program.write(
            "m.down.sql",
            &changes.iter().rev().map(|change| change.down).collect::<String>(),
        );
        fs::copy(program.path("a.db"), program.path("mirror.db")).unwrap();
        let [live, mirror] = ["a.db", "mirror.db"].map(|name| open(&program, name));
        let mut application = Application { live, mirror, changes, dice, writes: 0 };
        application.cut_power(&program, "run m.sql --reversible");
        application.beside(&program, "run m.sql --reversible", 0);
        (0..40).for_each(|_| application.write());
        if seed % 2 == 1 {
            application.beside(&program, "rollback m.sql --down m.down.sql --prepare", 4);
            (0..20).for_each(|_| application.write());
        }
        application.cut_power(&program, "rollback m.sql --down m.down.sql");
        application.beside(&program, "rollback m.sql --down m.down.sql", 0);
        assert!(
            contents(&program.path("a.db")) == contents(&program.path("mirror.db")),
            "seed {seed}: {up}"
        );
    }
}
