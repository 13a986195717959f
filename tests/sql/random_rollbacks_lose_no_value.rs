//! Random files, writes of the application and rollbacks, with one rule after every commit: each value that has existed is
//! in a table or in the undo log, unless the application has removed it. `DOTFILL_TEST_FILES=N` tries more seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use dotfill::internal::engine::{self, RunError};
use rusqlite::Connection;

use crate::random_files_end_as_in_one_go::{Dice, TABLES};
use crate::random_files_take_effect_at_one_moment::seeds;
use crate::sql_file::{AfterCommit, SqlFile, assert_same, connect, contents, seed_count};

/// Every value is a word such as `<0042>`, so that it can be found anywhere. Counts each one in `bytes`.
fn count_values(bytes: &[u8], counts: &mut BTreeMap<String, u32>) {
    let is_value = |word: &&[u8]| {
        word[0] == b'<' && word[5] == b'>' && word[1..5].iter().all(u8::is_ascii_digit)
    };
    for word in bytes.windows(6).filter(is_value) {
        *counts.entry(String::from_utf8_lossy(word).into_owned()).or_default() += 1;
    }
}

fn names(conn: &Connection, condition: &str) -> Vec<String> {
    let mut select = conn
        .prepare(&format!("SELECT name FROM sqlite_schema WHERE type = 'table' AND {condition}"))
        .unwrap();
    select.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect()
}

fn in_tables(conn: &Connection) -> BTreeMap<String, u32> {
    in_those(conn, "name NOT GLOB '_dotfill*'")
}

fn in_those(conn: &Connection, condition: &str) -> BTreeMap<String, u32> {
    let mut counts = BTreeMap::new();
    for table in names(conn, condition) {
        let mut select = conn.prepare(&format!("SELECT * FROM \"{table}\"")).unwrap();
        let (columns, mut rows) = (select.column_count(), select.query([]).unwrap());
        while let Some(row) = rows.next().unwrap() {
            (0..columns).for_each(|at| {
                count_values(row.get_ref_unwrap(at).as_bytes().unwrap_or_default(), &mut counts);
            });
        }
    }
    counts
}

/// A block is a version byte, a header and a zstd frame, each after its length. A cut-over keeps the former rows instead.
fn in_undo_log(conn: &Connection) -> BTreeMap<String, u32> {
    let mut counts = in_those(conn, "name GLOB '_dotfill_cut_*_old*'");
    for table in names(conn, "name GLOB '_dotfill_undo_*'") {
        let mut select =
            conn.prepare(&format!("SELECT data FROM {table} WHERE kind = 'rows'")).unwrap();
        for block in
            select.query_map([], |row| row.get::<_, Vec<u8>>(0)).unwrap().map(Result::unwrap)
        {
            let length =
                |at: usize| u32::from_le_bytes(block[at..][..4].try_into().unwrap()) as usize;
            let frame = 5 + length(1);
            count_values(
                &zstd::bulk::decompress(&block[frame + 4..][..length(frame)], 1 << 20).unwrap(),
                &mut counts,
            );
        }
    }
    counts
}

struct Application {
    conn: Connection,
    dice: Dice,
    /// The values that must not be lost, and the first that was.
    owed: BTreeSet<String>,
    lost: Option<String>,
    values: u32,
    /// Its statements, for the message of a failure.
    history: Vec<String>,
}

impl Application {
    fn value(&mut self) -> String {
        self.values += 1;
        format!("'<{:04}>'", self.values)
    }

    fn execute(&mut self, sql: String) {
        let before = in_tables(&self.conn);
        // A statement may meet a constraint, or a table that is renamed.
        let _ = self.conn.execute_batch(&sql);
        let after = in_tables(&self.conn);
        self.owed.extend(after.keys().filter(|value| !before.contains_key(*value)).cloned());
        self.owed.retain(|value| after.get(value) >= before.get(value));
        self.history.push(sql);
    }

    fn write(&mut self) {
        let (k, a, b) = (1 + self.dice.below(14), self.value(), self.value());
        let sql = self.dice.pick(&[
            "INSERT INTO t (k, a, b) VALUES ($k, $a, $b)",
            "REPLACE INTO t (k, b) VALUES ($k, $b)",
            "UPDATE t SET a = $a WHERE k = $k",
            "UPDATE t SET b = $b WHERE k = $k",
            "UPDATE t SET k = k + 1 WHERE k = $k",
            "DELETE FROM t WHERE k = $k",
            "INSERT INTO c VALUES ($k, $a)",
            "UPDATE c SET what = $a WHERE t = $k",
            "UPDATE owners SET active = NOT active WHERE k % 3 = $k % 3",
        ]);
        self.execute(sql.replace("$k", &k.to_string()).replace("$a", &a).replace("$b", &b));
    }

    fn check(&mut self) {
        let (tables, log) = (in_tables(&self.conn), in_undo_log(&self.conn));
        let is_lost = |value: &&String| !tables.contains_key(*value) && !log.contains_key(*value);
        self.lost = self.lost.take().or_else(|| self.owed.iter().find(is_lost).cloned());
    }
}

fn schema(dice: &mut Dice) -> String {
    let kind = dice.pick(&TABLES);
    let action = dice.pick(&[
        "ON DELETE CASCADE ON UPDATE CASCADE",
        "ON DELETE SET NULL ON UPDATE SET NULL",
        "trigger",
    ]);
    let (reference, trigger) = if action == "trigger" {
        (
            String::new(),
            "CREATE TRIGGER tidy AFTER DELETE ON t BEGIN DELETE FROM c WHERE t = OLD.k; END",
        )
    } else {
        (format!("REFERENCES t (k) {action}"), "")
    };
    format!(
        "CREATE TABLE t {0}; CREATE UNIQUE INDEX t_k ON t (k); CREATE TABLE u {0}; CREATE TABLE c (t INT {reference}, what);
         CREATE TABLE owners (k INT, active); {trigger}",
        kind.replacen("k @", "k INT", 1).replace('@', "")
    )
}

const STATEMENTS: [&str; 12] = [
    "UPDATE t SET a = NULL WHERE k % 2",
    "UPDATE t SET a = b, b = a",
    "UPDATE t SET k = k + 100 WHERE k % 3 = 0",
    "UPDATE OR REPLACE t SET k = k + 1 WHERE k % 4 = 0",
    "DELETE FROM t WHERE k > 8",
    "DELETE FROM c WHERE t % 2",
    "INSERT OR IGNORE INTO u (k, a, b) SELECT k, a, b FROM t WHERE INACTIVE; DELETE FROM t WHERE INACTIVE",
    "REPLACE INTO t (k, a) SELECT t, what FROM c WHERE t % 3 = 1",
    "INSERT INTO t (k, a) SELECT t, what FROM c WHERE t > 0 ON CONFLICT DO UPDATE SET b = excluded.a",
    "ALTER TABLE t ADD moved#; UPDATE t SET moved# = b; UPDATE t SET b = NULL",
    "CREATE TABLE copy# AS SELECT * FROM c; DELETE FROM c",
    "ALTER TABLE c RENAME TO old#; CREATE TABLE c (t, what); INSERT INTO c SELECT * FROM old#; DELETE FROM old# WHERE t > 6",
];

const OBSTACLE: &str = "CREATE TRIGGER obstacle BEFORE INSERT ON t WHEN NEW.k % 2 BEGIN SELECT RAISE(ABORT, 'no'); END";

#[test]
fn no_value_is_lost() {
    let (mut with_kept, mut blocked) = (0, 0);
    for seed in seeds(12) {
        let dice = &mut Dice(seed);
        let schema = schema(dice);
        let statement = |at: u64| dice.pick(&STATEMENTS).replace('#', &at.to_string());
        let sql = (0..=seed % 3).map(statement).collect::<Vec<_>>().join(";\n");
        let sql = sql.replace(
            "INACTIVE",
            "NOT EXISTS (SELECT 1 FROM owners WHERE owners.k = t.k AND active)",
        );
        let mut scene = SqlFile::in_place(&schema, &sql);
        scene.options.tuning.batch_rows_max = 4;
        let (conn, owed, history) = (connect(&scene.db), BTreeSet::new(), Vec::new());
        let mut application =
            Application { conn, dice: Dice(!seed), owed, lost: None, values: 0, history };
        for k in 1..=12 {
            let [a, b, what] = [(); 3].map(|()| application.value());
            application.execute(format!(
                "INSERT INTO t (k, a, b) VALUES ({k}, {a}, {b}); INSERT INTO c VALUES ({k}, {what}); INSERT INTO owners VALUES ({k}, {k} % 2)"
            ));
        }
        for command in ["run", "rollback", "rollback", "run", "rollback"] {
            application.history.push(format!("-- {command}"));
            let has_obstacle = command == "rollback" && dice.below(3) == 0;
            application.execute(if has_obstacle { OBSTACLE } else { "" }.to_owned());
            let monitor = AfterCommit(parking_lot::Mutex::new(|| {
                application.check();
                if application.dice.below(4) == 0 {
                    application.write();
                }
            }));
            let done = match command {
                "run" => {
                    engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).map(|_| 0)
                }
                _ => engine::rollback(&scene.db, &scene.migration(), &scene.options, &monitor)
                    .map(|done| done.kept.len()),
            };
            application.check();
            let story =
                format!("seed {seed}:\n{schema};\n{sql};\n{}", application.history.join(";\n"));
            assert_eq!(application.lost, None, "{story}");
            // The next rollback accepts the rows that this one could not restore.
            scene.options.sql.anyway = command == "rollback" && done.is_err();
            match done {
                Ok(kept) => with_kept += u64::from(kept > 0),
                Err(RunError::Blocked { .. }) => blocked += 1,
                // The application's rows may break a constraint, and what stayed may keep the file from running again.
                Err(
                    RunError::Statement { .. } | RunError::Refused { .. } | RunError::Migration(_),
                ) => {}
                Err(error) => panic!("{error}\n{story}"),
            }
            application.execute("DROP TRIGGER IF EXISTS obstacle".to_owned());
            (0..3).for_each(|_| application.write());
        }
    }
    assert!(
        with_kept > seed_count(12) / 2 && blocked > 0,
        "premise: {with_kept} rollbacks kept rows, {blocked} were blocked"
    );
}

/// Statements that only add, each with what the application can write there. `#` numbers their names.
const ADDITIONS: [(&str, [&str; 2]); 5] = [
    ("ALTER TABLE t ADD x# TEXT; UPDATE t SET x# = a WHERE k % 5", CELL_WRITES),
    (
        "ALTER TABLE t ADD x# TEXT DEFAULT 'none'; CREATE INDEX i# ON t (x#); UPDATE t SET x# = b;
         UPDATE t SET x# = x# || '!' WHERE k % 2",
        CELL_WRITES,
    ),
    ("CREATE TABLE n# (k INTEGER PRIMARY KEY, x TEXT UNIQUE); INSERT INTO n# SELECT k, a FROM t", ROW_WRITES),
    (
        "CREATE TABLE n# (k TEXT, x TEXT, PRIMARY KEY (k DESC)) WITHOUT ROWID; CREATE INDEX i# ON n# (x);
         INSERT INTO n# SELECT k, b FROM t; UPDATE n# SET x = x || '!' WHERE k % 3",
        ROW_WRITES,
    ),
    ("CREATE TABLE n# AS SELECT k, a AS x FROM t; DELETE FROM n# WHERE k % 40 = 0", ROW_WRITES),
];
const CELL_WRITES: [&str; 2] =
    ["UPDATE t SET x# = $a WHERE k = $k", "INSERT INTO t (k, x#) VALUES (-$k, $a)"];
const ROW_WRITES: [&str; 2] =
    ["UPDATE n# SET x = $a WHERE k = $k", "INSERT INTO n# VALUES (-$k, $a)"];

/// Writes that leave what is new alone. Their rows are not those of the writes above.
const OTHER_WRITES: [&str; 4] = [
    "UPDATE t SET b = 'changed' WHERE k = $k + 500",
    "DELETE FROM t WHERE k = $k + 1000",
    "INSERT OR IGNORE INTO t (k) VALUES ($k + 5000)",
    "DELETE FROM n0 WHERE k = $k + 1000",
];

/// Large enough to be dropped whole. A twin of the database gets only the application's other writes.
#[test]
fn what_is_new_goes_unless_it_holds_a_value_of_the_application() {
    let (mut dropped_whole, mut stayed) = (0, 0);
    for seed in seeds(16) {
        let dice = &mut Dice(seed);
        let schema = format!(
            "CREATE TABLE t {}; WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 2200)
             INSERT INTO t (k, a, b) SELECT x, 'a' || (x * 48271 % 65537), 'b' || (x % 7) FROM c",
            dice.pick(&TABLES).replace('@', "TEXT").replace("z DEFAULT", "z TEXT DEFAULT")
        );
        let chosen: Vec<_> =
            (0..=seed % 2).map(|_| ADDITIONS[usize::try_from(dice.below(5)).unwrap()]).collect();
        let numbered = |at: usize, sql: &str| sql.replace('#', &at.to_string());
        let statements = chosen.iter().enumerate().map(|(at, (sql, _))| numbered(at, sql));
        let sql = statements.collect::<Vec<_>>().join(";\n");
        let (mut scene, twin) = (SqlFile::in_place(&schema, &sql), SqlFile::new(&schema, ""));
        scene.options.tuning.batch_rows_max = 1000;
        scene.run();
        scene.options.sql.max_lock = (dice.below(2) == 0).then_some(Duration::ZERO);
        scene.options.tuning.batch_rows_max = 40;

        let (conn, owed, history) = (connect(&scene.db), BTreeSet::new(), Vec::new());
        let mut application =
            Application { conn, dice: Dice(!seed), owed, lost: None, values: 0, history };
        let at = usize::try_from(dice.below(chosen.len() as u64)).unwrap();
        let own_write = numbered(at, dice.pick(&chosen[at].1));
        let (write_at, stop_at, mut commits) = (dice.below(16), 1 + dice.below(30), 0);
        let mut write = |commit: u64| {
            let (k, other) =
                (1 + application.dice.below(400), application.dice.pick(&OTHER_WRITES));
            if commit == write_at && seed % 4 < 2 {
                let value = application.value();
                application.execute(own_write.replace("$k", &k.to_string()).replace("$a", &value));
            } else if commit < 20 {
                let other = other.replace("$k", &k.to_string());
                if let Err(error) = application.conn.execute_batch(&other) {
                    assert!(
                        error.to_string().contains("no such table: n0"),
                        "seed {seed}: {other}: {error}"
                    );
                }
                let _ = connect(&twin.db).execute_batch(&other);
                application.history.push(other);
            }
        };
        write(0);
        let cancel = &scene.options.cancel;
        let monitor = AfterCommit(parking_lot::Mutex::new(|| {
            commits += 1;
            write(commits);
            cancel.fetch_or(commits == stop_at, Relaxed);
        }));
        while {
            engine::rollback(&scene.db, &scene.migration(), &scene.options, &monitor).expect(&sql);
            cancel.swap(false, Relaxed)
        } {}

        let story = format!("seed {seed}:\n{schema};\n{sql};\n{}", application.history.join(";\n"));
        if application.owed.is_empty() {
            assert_same(&contents(&scene.db), &contents(&twin.db), &story);
            dropped_whole += u64::from(commits < 50);
            continue;
        }
        let holder = if own_write.contains(" t ") { "x# FROM t" } else { "x FROM n#" };
        let values = scene.read(&numbered(at, &format!("SELECT DISTINCT {holder}")));
        let mut values: Vec<_> = values.split(',').collect();
        values.retain(|value| !["NULL", "none"].contains(value));
        assert_eq!(values, Vec::from_iter(&application.owed), "{story}");
        let old_cells = "SELECT quote(k) || quote(a) || quote(b) FROM t WHERE k + 0 > 0 ORDER BY 1";
        assert!(scene.read(old_cells) == twin.read(old_cells), "{story}");
        stayed += 1;
    }
    assert!(
        dropped_whole > 2 && stayed > 2,
        "premise: {dropped_whole} dropped whole, {stayed} stayed"
    );
}
