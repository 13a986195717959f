//! A column becomes a lookup table whose ids `SQLite` assigns, in a table that is too large to be computed again in the
//! switch. The application writes after every commit, so a file that does not catch up row by row fails.

use std::path::Path;

use dotfill::internal::engine::Outcome;

use crate::random_files_end_as_in_one_go::Dice;
use crate::random_files_take_effect_at_one_moment::{check_file_by, seeds};
use crate::sql_file::{Contents, SqlFile, connect, contents};

/// `s` has `values` different values, `t` twice as many.
fn schema(values: u64, key: &str) -> String {
    format!(
        "CREATE TABLE a (k {key}, s TEXT, t TEXT, v INT){}; CREATE TABLE c (x);
         WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < 2010)
         INSERT INTO a SELECT x * 2, 's' || nullif(x * 7 % {values}, 3), 's' || (x % (2 * {values})), x % 9 FROM n;",
        if key.starts_with("INT ") { " WITHOUT ROWID" } else { "" }
    )
}

const KEYS: [&str; 3] = ["INTEGER PRIMARY KEY", "INT PRIMARY KEY", "BIGINT NOT NULL UNIQUE"];

const LOOKUPS: [&str; 3] = [
    "CREATE TABLE l (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE, n INT)",
    "CREATE TABLE l (id INTEGER PRIMARY KEY AUTOINCREMENT CHECK (id > 0), name TEXT NOT NULL UNIQUE, n INT DEFAULT 1)",
    "CREATE TABLE l (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE, n INT, salt DEFAULT (random()))",
];

/// Each says whether its cost is independent of how many rows share a value.
const FILLS: [(&str, bool); 13] = [
    ("INSERT OR IGNORE INTO l (name) SELECT s FROM a", true),
    ("INSERT OR IGNORE INTO l (name) SELECT DISTINCT s FROM a WHERE v > 6 ORDER BY s DESC", true),
    (
        "INSERT INTO l (name) SELECT s FROM a WHERE s <> 's5' GROUP BY s ON CONFLICT (name) DO NOTHING",
        true,
    ),
    ("INSERT OR IGNORE INTO l (name) SELECT s FROM a UNION SELECT t FROM a", true),
    (
        "INSERT OR IGNORE INTO l (name) SELECT s FROM a; INSERT OR IGNORE INTO l (name) SELECT t FROM a",
        true,
    ),
    ("INSERT OR IGNORE INTO l (name, n) SELECT s, count(*) FROM a GROUP BY s", false),
    (
        "INSERT INTO l (name, n) SELECT s, 1 FROM a WHERE s NOT NULL ON CONFLICT (name) DO UPDATE SET n = n + 1",
        false,
    ),
    (
        "INSERT INTO l (name) SELECT DISTINCT s FROM a WHERE s IS NOT NULL AND s NOT IN (SELECT name FROM l)",
        true,
    ),
    ("INSERT OR IGNORE INTO l (name, n) SELECT s, v FROM a ORDER BY k", false),
    ("INSERT OR IGNORE INTO l (name) SELECT DISTINCT lower(s) FROM a WHERE s IS NOT NULL", false),
    (
        "INSERT INTO l (name) SELECT DISTINCT s FROM a WHERE s LIKE 's_%' AND NOT EXISTS (SELECT 1 FROM l WHERE name = s)",
        true,
    ),
    ("INSERT OR IGNORE INTO l (name) SELECT min(s) FROM a GROUP BY lower(s)", false),
    (
        "INSERT OR IGNORE INTO l (name, n) SELECT max(s), count(*) FROM a GROUP BY rtrim(s, '1')",
        false,
    ),
];

const READERS: [&str; 5] = [
    "ALTER TABLE a ADD lid INT REFERENCES l; UPDATE a SET lid = (SELECT id FROM l WHERE name = s); ALTER TABLE a DROP s",
    "ALTER TABLE a ADD lid INT REFERENCES l; UPDATE a SET lid = l.id FROM l WHERE name = t AND v > 1",
    "CREATE TABLE n (k INTEGER PRIMARY KEY, lid INT NOT NULL REFERENCES l); INSERT INTO n SELECT k, id FROM l JOIN a ON name = s",
    "CREATE TABLE n (k INT, lid INT); INSERT INTO n SELECT k, id FROM a LEFT JOIN l ON name = s; DROP TABLE a; ALTER TABLE n RENAME TO a",
    "ALTER TABLE a ADD lid INT; UPDATE a SET lid = (SELECT id FROM l WHERE name = s);
     CREATE TABLE n (k INT NOT NULL, lid INT REFERENCES l); INSERT INTO n SELECT k, lid FROM a WHERE v < 5",
];

/// Most values are new or rare, so that rows of the lookup table come and go.
fn random_write(dice: &mut Dice) -> String {
    let (k, v) = (dice.below(40) * 2, dice.below(9));
    let s = match dice.below(8) {
        0 => "NULL".to_owned(),
        1 | 2 => format!("'s{}'", dice.below(20)),
        _ => format!("'new{}'", dice.below(12)),
    };
    match dice.below(7) {
        0 => format!("INSERT INTO a VALUES ({k} + 1, {s}, 's1', {v})"),
        1 => format!("REPLACE INTO a VALUES ({k}, {s}, {s}, {v})"),
        2 => format!("UPDATE a SET v = {v} WHERE k = {k}"),
        3 => format!("UPDATE a SET t = {s} WHERE k = {k}"),
        4 => format!("DELETE FROM a WHERE k = {k}"),
        _ => format!("UPDATE a SET s = {s} WHERE k = {k}"),
    }
}

/// The contents with the name of its row in place of each id, and without random values.
fn without_ids(db: &Path) -> Contents {
    let copy = db.with_extension("named");
    connect(db).execute("VACUUM INTO ?1", [copy.to_str()]).expect("a copy");
    let conn = connect(&copy);
    conn.execute_batch("PRAGMA foreign_keys = OFF; CREATE TABLE named AS SELECT name, n FROM l")
        .expect("a table");
    for table in
        ["a", "n"].iter().filter(|table| conn.column_exists(None, **table, "lid") == Ok(true))
    {
        let sql = format!(
            "UPDATE {table} SET lid = coalesce((SELECT name FROM l WHERE id = lid), -lid);"
        );
        conn.execute_batch(&sql).expect(&sql);
    }
    conn.execute_batch("DROP TABLE l").expect("a table");
    contents(&copy)
}

#[test]
#[ignore = "slow"]
fn beside_a_steady_application() {
    for seed in seeds(FILLS.len() as u64) {
        let mut dice = Dice(seed);
        let (fill, has_any_groups) = FILLS[usize::try_from(seed).expect("a seed") % FILLS.len()];
        let values = if has_any_groups && dice.below(3) > 0 { 4 } else { 701 };
        let (mut schema, lookup) = (schema(values, dice.pick(&KEYS)), dice.pick(&LOOKUPS));
        let is_upsert = fill.contains("DO UPDATE");
        let lookup = if is_upsert { LOOKUPS[0] } else { lookup };
        // A write of a value whose existing row the upsert updates computes all rows again. No write has this one.
        let existing = if is_upsert { "s500" } else { "s1" };
        let seeded = format!("{lookup}; INSERT INTO l (name) VALUES ('{existing}'), ('other');");
        let head = match dice.below(3) {
            0 => format!("{lookup};"),
            1 if !is_upsert => seeded,
            _ => {
                schema += &seeded;
                String::new()
            }
        };
        let sql = format!("{head} {fill}; {}; CREATE TABLE switched (x);", dice.pick(&READERS));
        assert!(check_file_by(
            seed,
            (&schema, &sql),
            dice,
            (random_write, u32::MAX),
            (600, without_ids)
        ));
    }
}

fn normalising(schema: &str, head: &str) -> SqlFile {
    let mut scene = SqlFile::new(schema, &format!("{head}; {}; {}", FILLS[0].0, READERS[0]));
    scene.options.tuning.batch_rows_max = 600;
    scene
}

fn prepare(scene: &mut SqlFile) {
    scene.options.sql.prepare = true;
    assert_eq!(scene.try_run().expect("a run").outcome, Outcome::Interrupted);
    scene.options.sql.prepare = false;
}

#[test]
fn the_ids_are_those_of_sqlite_while_no_value_comes_or_goes() {
    let [mut scene, model] = [(); 2].map(|()| normalising(&schema(701, KEYS[0]), LOOKUPS[1]));
    prepare(&mut scene);
    for one in [&scene, &model] {
        one.write("UPDATE a SET v = 0 WHERE k % 100 = 0");
    }
    scene.run();
    assert_eq!(Some(contents(&scene.db)), model.in_one_go());
    // SQLite also counts the rows that it has ignored.
    assert_eq!(scene.read("SELECT seq FROM sqlite_sequence"), "2010");
}

#[test]
fn an_id_outlasts_its_run_and_yields_to_a_row_of_the_application() {
    let mut scene =
        normalising(&format!("{} {};", schema(5, KEYS[0]), LOOKUPS[0]), "PRAGMA foreign_keys = ON");
    prepare(&mut scene);
    scene.write("INSERT INTO a (k, s) VALUES (1, 'x')");
    prepare(&mut scene);
    scene.write("INSERT INTO a (k, s) VALUES (3, 'y'), (5, 'x')");
    prepare(&mut scene);
    scene.write("INSERT INTO l (name) VALUES ('theirs')");
    scene.run();
    assert_eq!(scene.read("SELECT id || name FROM l ORDER BY id"), "1theirs,2s4,3s1,4s0,5x,6y,7s2");
    assert_eq!(scene.read("SELECT lid FROM a WHERE k < 6 ORDER BY k"), "5,7,6,2,5");
}

#[test]
fn an_upsert_counts_later_writes_for_a_row_that_existed() {
    let sql = format!("{}; {}", FILLS[6].0, READERS[0]);
    let schema =
        format!("{} {}; INSERT INTO l VALUES (1, 's1', 0);", schema(701, KEYS[0]), LOOKUPS[0]);
    let [mut scene, model] = [(); 2].map(|()| SqlFile::new(&schema, &sql));
    prepare(&mut scene);
    for one in [&scene, &model] {
        one.write("UPDATE a SET s = 's1' WHERE k = 2");
    }
    scene.run();
    model.write(&sql);
    assert!(without_ids(&scene.db) == without_ids(&model.db));
    assert_eq!(scene.read("SELECT n FROM l WHERE id = 1"), "4");
}

#[test]
fn ids_that_serve_as_ranks_stay_exact() {
    let sql = "CREATE TEMP TABLE r (id INTEGER PRIMARY KEY, k INT UNIQUE); INSERT INTO r (k) SELECT k FROM a ORDER BY v, k;
               UPDATE a SET v = (SELECT id FROM r WHERE r.k = a.k)";
    let mut scene = SqlFile::new(&schema(5, KEYS[0]), sql);
    scene.options.tuning.batch_rows_max = 600;
    prepare(&mut scene);
    scene.write("UPDATE a SET v = -1 WHERE k = 500");
    scene.run();
    assert_eq!(scene.read("SELECT k FROM a WHERE v < 3 ORDER BY v"), "500,18");
}
