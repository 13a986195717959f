//! Random chains of statements over random schemas, beside an application that writes at random after every commit. The
//! model is a second database that gets the same writes, and the file in one go at the moment of the switch.
//! `DOTFILL_TEST_FILES=N` tries more seeds, from `DOTFILL_TEST_SEED` on.

use std::path::Path;

use dotfill::internal::engine::{self, RunError, RunReport};
use rusqlite::Connection;

use crate::older::Older;
use crate::random_files_end_as_in_one_go::Dice;
use crate::sql_file::{AfterCommit, Contents, SqlFile, assert_same, connect, contents, seed_count};

const KEYS: [&str; 4] = [
    "(k INTEGER PRIMARY KEY, g INT, v INT, s TEXT)",
    "(k INTEGER PRIMARY KEY AUTOINCREMENT, g INT, v INT, s TEXT COLLATE NOCASE)",
    "(k INT PRIMARY KEY NOT NULL, g INT, v INT, s TEXT)",
    "(k INT PRIMARY KEY, g INT, v INT, s TEXT) WITHOUT ROWID",
];
const ACTIONS: [&str; 4] = [
    "",
    "REFERENCES a (k) ON DELETE CASCADE ON UPDATE CASCADE",
    "REFERENCES a (k) ON DELETE SET NULL",
    "",
];
const EXTRAS: [&str; 6] = [
    "CREATE INDEX a_g ON a (g)",
    "CREATE INDEX b_a ON b (a)",
    "CREATE INDEX a_s ON a (lower(s) DESC) WHERE v > 3",
    "CREATE TRIGGER audit AFTER UPDATE OF v ON a BEGIN INSERT INTO log VALUES (NEW.k, OLD.v); END",
    "CREATE TRIGGER touch AFTER UPDATE OF a ON b BEGIN UPDATE b SET w = w + 1 WHERE id = NEW.id; END",
    "CREATE TRIGGER tally AFTER DELETE ON b BEGIN UPDATE a SET g = g + 1 WHERE k = OLD.a; END",
];

const INSTEAD: &str = "CREATE VIEW pairs AS SELECT id, w, v FROM b JOIN a ON k = a;
    CREATE TRIGGER pair_set INSTEAD OF UPDATE OF w ON pairs BEGIN UPDATE b SET w = NEW.w WHERE id = OLD.id; END;
    CREATE TRIGGER pair_out INSTEAD OF DELETE ON pairs WHEN OLD.w > 5 BEGIN DELETE FROM b WHERE id = OLD.id; END;
    CREATE TRIGGER pair_in INSTEAD OF INSERT ON pairs BEGIN INSERT INTO log VALUES (NEW.id, NEW.v); END;";

/// `@` is a definition of `a`, and `#` a number that no other statement of the file has.
const STATEMENTS: [&str; 59] = [
    "UPDATE a SET v = v * 2 WHERE g < 20",
    "UPDATE a SET s = lower(s)",
    "UPDATE a SET g = (SELECT count(*) FROM b WHERE b.a = a.k)",
    "UPDATE a SET v = (SELECT sum(w) FROM b WHERE a = k) WHERE s > 'a'",
    "UPDATE a SET s = (SELECT name FROM c WHERE code = v)",
    "UPDATE a SET v = (SELECT p.g FROM a AS p WHERE p.k = a.g)",
    "UPDATE a SET v = (SELECT max(g) FROM a AS p WHERE p.s = a.s)",
    "UPDATE a SET k = k + 1000",
    "UPDATE b SET w = a.v FROM a WHERE a.k = b.a",
    "UPDATE b SET w = w + (a IN (SELECT g FROM a WHERE v > 2))",
    "UPDATE a SET v = t.n FROM (SELECT g, count(*) AS n FROM a GROUP BY g) AS t WHERE t.g = a.g",
    "UPDATE a SET v = r.n FROM (SELECT k, row_number() OVER (PARTITION BY s ORDER BY k) AS n FROM a) AS r WHERE r.k = a.k",
    "UPDATE a SET v = v - (SELECT max(w) FROM b)",
    "DELETE FROM a WHERE v % 3 = 0",
    "DELETE FROM a WHERE k NOT IN (SELECT min(k) FROM a GROUP BY g, s)",
    "DELETE FROM a WHERE EXISTS (SELECT 1 FROM a AS p WHERE p.s = a.s AND p.k < a.k); CREATE UNIQUE INDEX u# ON a (s)",
    "DELETE FROM b WHERE a NOT IN (SELECT k FROM a WHERE v > 1)",
    "DELETE FROM a WHERE g NOT IN (SELECT w FROM b)",
    "DELETE FROM b WHERE NOT EXISTS (SELECT 1 FROM a JOIN c ON code = v WHERE k = b.a)",
    "ALTER TABLE a ADD COLUMN x# INT DEFAULT 7; UPDATE a SET x# = v + x# WHERE g > 4",
    "ALTER TABLE b ADD COLUMN y# TEXT; UPDATE b SET y# = w || '!'; ALTER TABLE b DROP COLUMN w; ALTER TABLE b RENAME y# TO w",
    "CREATE TABLE n# @; INSERT INTO n# SELECT k, g, coalesce(v, 0), s FROM a; DROP TABLE a; ALTER TABLE n# RENAME TO a",
    "CREATE TEMP TABLE h# AS SELECT k, g, v, s FROM a; DROP TABLE a; CREATE TABLE a @; INSERT INTO a SELECT * FROM h#",
    "CREATE TABLE n# (g INT, n INT, top INT); INSERT INTO n# SELECT g, count(*), max(v) FROM a GROUP BY g HAVING count(*) > 1",
    "CREATE TABLE n# AS SELECT DISTINCT g, lower(s) AS s FROM a",
    "CREATE TABLE n# (s TEXT PRIMARY KEY, k INT) WITHOUT ROWID; INSERT OR IGNORE INTO n# SELECT s, k FROM a ORDER BY k",
    "CREATE TABLE n# (g INT UNIQUE, n INT); INSERT INTO n# SELECT g, 1 FROM a WHERE g > 0 ON CONFLICT (g) DO UPDATE SET n = n + 1",
    "CREATE TABLE n# (k INT, e); INSERT INTO n# SELECT k, value FROM a, json_each(json_array(g, v))",
    "CREATE TABLE n# AS SELECT b.id, a.s, c.name FROM b LEFT JOIN a ON a.k = b.a LEFT JOIN c ON c.code = a.v",
    "CREATE TABLE n# AS SELECT k, v FROM a UNION SELECT id, w FROM b",
    "INSERT INTO log SELECT k, v FROM a WHERE g < 9; DELETE FROM a WHERE g < 9",
    "CREATE TEMP TABLE h# AS SELECT g, min(k) AS first FROM a GROUP BY g; UPDATE b SET w = (SELECT first FROM h# WHERE g = b.w)",
    "INSERT OR IGNORE INTO c VALUES (50, 'new'); UPDATE c SET name = upper(name)",
    "CREATE INDEX i# ON b (w, a)",
    "UPDATE a SET s = (SELECT group_concat(w) FROM (SELECT w FROM b WHERE b.a = a.k ORDER BY w LIMIT 2))",
    "DELETE FROM a WHERE (g, k) NOT IN (SELECT g, max(k) FROM a GROUP BY g)",
    "CREATE TEMP TABLE h# AS SELECT k FROM a WHERE v > 5; DELETE FROM b WHERE a IN h#",
    "CREATE TABLE n# (k INT, s TEXT); CREATE UNIQUE INDEX u# ON n# (lower(s)); INSERT OR IGNORE INTO n# SELECT k, s FROM a ORDER BY k",
    "CREATE TABLE n# (k INT, g INT, v INT); CREATE UNIQUE INDEX u# ON n# (g) WHERE v > 3; REPLACE INTO n# SELECT k, g, v FROM a ORDER BY k",
    "CREATE TABLE n# AS WITH RECURSIVE r (g, i) AS (SELECT g, v FROM a UNION SELECT g, i - 3 FROM r WHERE i > 3) SELECT * FROM r",
    "CREATE TABLE n# (k INTEGER PRIMARY KEY, s TEXT UNIQUE); INSERT OR IGNORE INTO n# SELECT k, s FROM a ORDER BY k; UPDATE OR REPLACE n# SET s = lower(s) WHERE k % 3",
    "CREATE TABLE n# (k INTEGER PRIMARY KEY, s TEXT UNIQUE); INSERT OR IGNORE INTO n# SELECT k, s FROM a ORDER BY k; UPDATE OR IGNORE n# SET s = upper(trim(s))",
    "CREATE TABLE n# AS SELECT b.id, a.s FROM a RIGHT JOIN b ON a.k = b.a AND a.v > 2 WHERE b.w > 3",
    "UPDATE a SET v = (SELECT count(*) FROM b WHERE b.a = k OR (b.w = g AND b.id > 30))",
    "DELETE FROM a WHERE NOT EXISTS (SELECT 1 FROM b WHERE k IN (b.a, b.w))",
    "CREATE VIRTUAL TABLE n# USING fts5(k UNINDEXED, s); INSERT INTO n# SELECT k, s FROM a",
    "CREATE VIRTUAL TABLE n# USING fts5(s, w); INSERT INTO n# SELECT s, w FROM b JOIN a ON k = a",
    "CREATE TEMP TABLE h# AS SELECT DISTINCT g FROM a WHERE v > 5; UPDATE a SET v = (SELECT count(*) FROM h# WHERE h#.g = a.g)",
    "UPDATE b SET w = (SELECT count(*) FROM (SELECT g FROM a WHERE g > 9 GROUP BY g) WHERE g = w)",
    "CREATE TABLE n# AS SELECT g FROM a WHERE v < 2 UNION SELECT w FROM b; DELETE FROM b WHERE a IN n#",
    "CREATE TABLE n# (s TEXT NOT NULL UNIQUE); INSERT OR IGNORE INTO n# SELECT s FROM a WHERE v > 3; UPDATE a SET g = s IN n#",
    "CREATE TABLE n# AS SELECT k, d.s FROM (SELECT DISTINCT lower(s) AS s FROM a WHERE s IS NOT NULL) AS d JOIN a ON lower(a.s) = d.s",
    "CREATE TABLE n# AS SELECT DISTINCT g FROM a WHERE EXISTS (SELECT 1 FROM b WHERE w = g AND id > k)",
    "CREATE TABLE n# AS SELECT DISTINCT g FROM a WHERE g NOT IN (SELECT code FROM c) AND abs(v) > 4; DELETE FROM b WHERE w IN n#",
    "CREATE TABLE n# (id INTEGER PRIMARY KEY, a INT REFERENCES a (k), w INT, UNIQUE (a, w)); INSERT OR IGNORE INTO n# SELECT * FROM b WHERE a IN (SELECT k FROM a) ORDER BY id; UPDATE OR IGNORE n# SET a = (SELECT min(k) FROM a WHERE v = n#.a % 2)",
    "CREATE TABLE n# (id INTEGER PRIMARY KEY, a INT, w INT, UNIQUE (a, w)); INSERT OR IGNORE INTO n# SELECT * FROM b ORDER BY id; UPDATE OR REPLACE n# SET a = a / 60 WHERE id % 2",
    "UPDATE pairs SET w = w + v WHERE v > 2",
    "DELETE FROM pairs WHERE v = 4",
    "INSERT INTO pairs (id, v) SELECT k, g FROM a",
];

pub fn schema(dice: &mut Dice) -> String {
    let extras: Vec<&str> = EXTRAS.into_iter().filter(|_| dice.below(3) == 0).collect();
    format!(
        "CREATE TABLE a {}; CREATE TABLE b (id INTEGER PRIMARY KEY, a INT {}, w INT);
         CREATE TABLE c (code INTEGER PRIMARY KEY, name TEXT); CREATE TABLE log (k INT, v INT);
         {}
         CREATE TEMP TABLE n AS WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 110) SELECT x FROM c;
         INSERT INTO a SELECT x * 2, nullif(x * 7 % 41, 5), x % 9, iif(x % 2, 'S', 's') || nullif(x % 47, 3) FROM n;
         INSERT INTO b SELECT x * 3, nullif((x * 13 % 90 + 1) * 2, 20), x % 31 FROM n;
         INSERT INTO c SELECT x, 'c' || x FROM n WHERE x < 7; {}",
        dice.pick(&KEYS),
        dice.pick(&ACTIONS),
        if dice.below(3) == 0 { INSTEAD } else { "" },
        extras.join("; ")
    )
}

/// Two to six entries of [`STATEMENTS`] that run on `schema`, and a last statement that shows the switch.
pub fn file(dice: &mut Dice, schema: &str) -> String {
    let conn = Connection::open_in_memory().expect("memory");
    conn.execute_batch(schema).expect(schema);
    let mut statements: Vec<String> = (0..2 + dice.below(5))
        .map(|number| {
            dice.pick(&STATEMENTS).replace('@', dice.pick(&KEYS)).replace('#', &number.to_string())
        })
        .collect();
    // A DROP TABLE of dotfill's never cascades.
    let keys = if statements.iter().any(|sql| sql.contains("DROP TABLE")) { "OFF" } else { "ON" };
    conn.pragma_update(None, "foreign_keys", keys).expect("a pragma");
    statements.retain(|sql| {
        let runs = conn.execute_batch(&format!("BEGIN; {sql}; COMMIT")).is_ok();
        let _ = conn.execute_batch("ROLLBACK");
        runs
    });
    format!(
        "PRAGMA foreign_keys = {keys};\n{};\nCREATE TABLE switched (x);",
        statements.join(";\n")
    )
}

pub fn random_write(dice: &mut Dice) -> String {
    let (k, id, n) = (dice.below(115) * 2, dice.below(115) * 3, dice.below(45));
    let value = if dice.below(12) == 0 { "NULL".to_owned() } else { n.to_string() };
    match dice.below(12) {
        0 => format!("INSERT INTO a VALUES ({k} + 1, {value}, {n} % 9, 's{n}')"),
        1 => format!("REPLACE INTO a VALUES ({k}, {n}, {value}, 'S{n}')"),
        2 => format!("UPDATE a SET g = {value} WHERE k = {k}"),
        3 => format!("UPDATE a SET v = {value} % 9 WHERE k = {k}"),
        4 => format!("UPDATE a SET s = 's' || {value} WHERE k = {k}"),
        5 => format!("UPDATE a SET k = {n} WHERE k = {k}"),
        6 => format!("DELETE FROM a WHERE k = {k}"),
        7 => format!("INSERT INTO b VALUES (NULL, {k}, {n})"),
        8 => format!("UPDATE b SET a = {k} WHERE id = {id}"),
        9 => format!("UPDATE b SET w = {value} WHERE id = {id}"),
        10 => format!("DELETE FROM b WHERE id = {id}"),
        _ => format!("REPLACE INTO c VALUES ({n} % 9, 'd{n}')"),
    }
}

fn has_switched(conn: &Connection) -> bool {
    conn.prepare("SELECT 1 FROM sqlite_schema WHERE name = 'switched'")
        .and_then(|mut s| s.exists([]))
        .expect("the schema")
}

/// The application's tables, without dotfill's triggers.
pub fn visible(db: &Path) -> Contents {
    contents(db).into_iter().filter(|(name, _)| !name.contains("_dotfill")).collect()
}

fn check(seed: u64) -> Option<String> {
    let mut dice = Dice(seed);
    let schema = schema(&mut dice);
    let sql = file(&mut dice, &schema);
    checked_way(seed, (&schema, &sql), dice, (random_write, 120), (40, contents))
}

/// Runs `sql` beside at most `left` random writes. Some of those come from one connection of an older `SQLite`, which stays
/// open across the switch. Returns whether the file has succeeded.
pub fn check_file(
    seed: u64,
    (schema, sql): (&str, &str),
    dice: Dice,
    writes: (fn(&mut Dice) -> String, u32),
) -> bool {
    check_file_by(seed, (schema, sql), dice, writes, (40, contents))
}

/// The same with batches of `batch_rows`, where only what `result` shows of the switched database must be as in the model.
pub fn check_file_by(
    seed: u64,
    file: (&str, &str),
    dice: Dice,
    writes: (fn(&mut Dice) -> String, u32),
    comparison: (u64, fn(&Path) -> Contents),
) -> bool {
    checked_way(seed, file, dice, writes, comparison).is_some()
}

/// Returns the way that the file has taken beside the writes, or `None` if it fails.
fn checked_way(
    seed: u64,
    (schema, sql): (&str, &str),
    mut dice: Dice,
    (random_write, mut left): (fn(&mut Dice) -> String, u32),
    (batch_rows, result): (u64, fn(&Path) -> Contents),
) -> Option<String> {
    let about = format!("seed {seed}:\n{schema}\n{sql}");
    let mut scene = SqlFile::new(schema, sql);
    // The statements in a switch and the locked way are timed, which must not decide the result.
    scene.options.sql.max_lock = Some(std::time::Duration::from_mins(1));
    (scene.options.sql.atomic, scene.options.tuning.batch_rows_max) = (true, batch_rows);
    // The other files close, as by default.
    let rolls_back = !schema.contains("TRIGGER") && !sql.contains("DROP") && seed.is_multiple_of(4);
    scene.options.sql.reversible = rolls_back;
    let plain = scene.folder.path("plain.db");
    std::fs::copy(&scene.db, &plain).expect("a copy");
    let (application, model, context) = (connect(&scene.db), connect(&plain), &about);
    let mut older = Older::open(&scene.db);
    older.ask("SELECT count(*) FROM c");
    let shell = &mut older;
    let writes = AfterCommit(parking_lot::Mutex::new(move || {
        for _ in 0..if has_switched(&application) { 0 } else { left.min(1 + left % 3) } {
            let write = random_write(&mut dice);
            let outcome =
                |conn: &Connection| conn.execute(&write, []).map_err(|error| error.to_string());
            let wanted = outcome(&model);
            let got = if wanted.is_ok() && left % 8 == 0 {
                Ok(shell.ask(&format!("{write}; SELECT changes()")).parse().expect("a number"))
            } else {
                outcome(&application)
            };
            assert_eq!(got, wanted, "{write}: {context}");
            left -= 1;
        }
    }));
    let ran = engine::run(&scene.db, &scene.migration(), &scene.options, &writes);
    drop(writes);
    let before = visible(&plain);
    let is_announced = is_overtaken(&ran) && assert_plan_warns(&scene, &plain, &about);
    let in_one_go = connect(&plain).execute_batch(sql);
    let way = match ran {
        Ok(report) => {
            // The copies are right, so parts that differ from them do not add up to the whole file.
            let why = report.script.as_ref().and_then(|script| script.proof.why_whole.as_deref());
            assert_ne!(why, Some("the parts differed from the copies"), "{about}");
            // A large result that is computed whole cannot catch up. Emulated code may be too slow for the last round.
            let may_lock = is_announced
                || sql.contains("random")
                || crate::sql_file::has_low_thresholds()
                || crate::sql_file::is_emulated();
            let script = report.script.unwrap_or_default();
            let (way, reason) =
                (script.way.unwrap_or_default(), script.way_reason.unwrap_or_default());
            let is_defect = reason.contains("failed to plan") || reason.contains("not on slices");
            assert!(!is_defect, "{reason}: {about}");
            assert!(way == "cut-over" || may_lock && way == "locked", "{way}: {about}");
            way
        }
        // The application has written a row that the file refuses, and may have corrected it since.
        Err(error) => {
            assert_eq!(visible(&scene.db), before, "{error}: {about}");
            assert!(error.to_string().contains("constraint failed"), "{error}: {about}");
            assert_eq!(
                scene.try_run().is_ok(),
                in_one_go.is_ok(),
                "{error}; {in_one_go:?}: {about}"
            );
            if in_one_go.is_err() {
                assert_eq!(visible(&scene.db), before, "{about}");
                return None;
            }
            "repeated".to_owned()
        }
    };
    in_one_go.unwrap_or_else(|error| panic!("{error}: {about}"));
    let mut got = result(&scene.db);
    got.retain(|name, _| !name.contains("_dotfill_back_"));
    assert_same(&got, &result(&plain), &about);
    let seen = older.ask("SELECT *, (SELECT count(*) FROM switched) FROM pragma_integrity_check");
    assert_eq!(seen, "ok|0", "{about}");
    if rolls_back {
        scene.rollback();
        assert_same(&contents(&scene.db), &before, &format!("rolled back: {about}"));
    }
    Some(way)
}

/// Whether a run has needed the lock because its copies could not catch up. Emulated code may be too slow for any last round.
fn is_overtaken(ran: &Result<RunReport, RunError>) -> bool {
    let reason = ran.as_ref().ok().and_then(|report| report.script.as_ref()?.way_reason.as_ref());
    reason.is_some_and(|reason| reason.contains("cannot catch up"))
        && !crate::sql_file::is_emulated()
}

/// Expects `plan` to warn that the file of `scene` cannot or may not catch up on `db`. Returns whether any table is too
/// large for the last round, which excuses the lock.
fn assert_plan_warns(scene: &SqlFile, db: &Path, about: &str) -> bool {
    let plan = engine::plan_script(db, &scene.migration(), &scene.options, false).expect(about);
    let warns = plan.warnings.iter().any(|warning| warning.message.contains("not catch up"));
    assert!(warns, "plan has not said that the file cannot catch up: {about}");
    connect(db)
        .prepare("SELECT 1 FROM a LIMIT 1 OFFSET 2000")
        .is_ok_and(|mut rows| rows.exists([]) == Ok(true))
}

/// The first `count` seeds, unless the environment asks for others.
pub fn seeds(count: u64) -> std::ops::Range<u64> {
    let first = std::env::var("DOTFILL_TEST_SEED").map_or(0, |n| n.parse().expect("a number"));
    first..first + seed_count(count)
}

#[test]
#[ignore = "slow"]
fn beside_a_random_application() {
    let ways: Vec<String> = seeds(40).filter_map(check).collect();
    let cut_overs = ways.iter().filter(|way| *way == "cut-over").count();
    println!("{cut_overs} of {} files have cut over", ways.len());
    // A few chosen seeds need not have that share.
    let is_sample = seeds(40).count() >= 40;
    assert!(!is_sample || cut_overs * 4 >= seeds(40).count() * 3, "{ways:?}");
}

/// The tables are too large for the last round to compute whole.
#[test]
fn plan_warns_of_each_file_that_cannot_catch_up() {
    for seed in seeds(4) {
        let mut dice = Dice(seed);
        let schema = schema(&mut dice);
        let sql = file(&mut dice, &schema);
        // With more groups, the quadratic statements stay quick.
        let large =
            schema.replace("x < 110", "x < 2200").replace("% 41", "% 941").replace("% 47", "% 947");
        checked_way(seed, (&large, &sql), dice, (random_write, 400), (2000, contents));
    }
}
