//! Random ids, trees, series, counts and new ids make rows depend on many others. Each has a rule by which its file is
//! online all the same, and is compared with plain `SQLite` on both sides of that rule.

use std::path::Path;

use dotfill::internal::engine::{self, RunError};
use rusqlite::config::DbConfig;
use serde_json::Value;

use crate::program::Program;
use crate::random_files_end_as_in_one_go::Dice;
use crate::random_files_take_effect_at_one_moment::{check_file_by, seeds};
use crate::sql_file::{AfterCommit, Contents, SqlFile, connect, contents};

const SCHEMA: &str = "PRAGMA journal_mode = WAL;
    CREATE TABLE dirs (id INTEGER PRIMARY KEY, up INT, name TEXT UNIQUE, links INT, label TEXT);
    CREATE TABLE files (name TEXT, dir INT, size INT); CREATE INDEX files_dir ON files (dir);
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 5000)
    INSERT INTO dirs SELECT x, iif(x > 40, x / 3, NULL), 'd' || x, nullif(x % 4, 3), 'l' || (x % 1000) FROM c;
    INSERT INTO files SELECT 'f' || id, 1 + id * 7 % 4000, id % 2 FROM dirs;
    CREATE TABLE marks (name TEXT PRIMARY KEY, n); INSERT INTO marks VALUES ('a', 0)";

/// The first writes come before a proof, and the second after it. They move subtrees, make a cycle and replace rows.
const WRITES: [&str; 2] = [
    "UPDATE dirs SET up = 7, links = 9 WHERE id = 50; DELETE FROM dirs WHERE id = 61;
     INSERT INTO dirs VALUES (6000, 4999, 'new', 2, 'l7'); INSERT INTO files VALUES ('g', 6000, 1), ('h', 7, 1);
     UPDATE dirs SET up = 630 WHERE id = 70; UPDATE files SET dir = 9 WHERE rowid = 5",
    "UPDATE dirs SET name = 'top' WHERE id = 30; UPDATE dirs SET id = 61 WHERE id = 80;
     REPLACE INTO dirs VALUES (-5, 2, 'd90', 3.5, 'l7'); UPDATE dirs SET links = 1 WHERE id = 50;
     DELETE FROM files WHERE rowid = 77; UPDATE files SET rowid = 9000, dir = 12 WHERE rowid = 78",
];

#[derive(Clone, Copy, PartialEq)]
enum Way {
    /// With this outcome of the proof.
    Online(&'static str),
    Whole,
}

const PROVEN: Way = Way::Online("passed");
const AS_WRITTEN: Way = Way::Online("not needed");

fn planned(sql: &str, way: Way) -> Program {
    let program = Program::new(SCHEMA);
    program.write("m.sql", sql);
    std::fs::copy(program.path("a.db"), program.path("plain.db")).unwrap();
    let plan = program.ends(0, "plan m.sql --atomic --json").text;
    assert!(!plan.contains("has no online way"), "{sql}\n{plan}");
    assert_eq!(plan.contains("concurrent-write"), way == Way::Whole, "{sql}\n{plan}");
    program
}

fn write_both(program: &Program, sql: &str) {
    for db in ["a.db", "plain.db"] {
        connect(&program.path(db)).execute_batch(sql).expect(sql);
    }
}

/// Runs the file in both databases. Returns dotfill's output.
fn switch(program: &Program, sql: &str) -> String {
    connect(&program.path("plain.db")).execute_batch(sql).expect(sql);
    program.ends(0, "run m.sql --atomic --max-lock 1m -v").text
}

/// Runs the file with [`WRITES`] before its switch. Also returns the last result of `--prepare`.
fn run_beside_writes(sql: &str, way: Way) -> (Program, Value) {
    let (program, mut result) = (planned(sql, way), Value::Null);
    for writes in WRITES {
        if let Way::Online(proof) = way {
            let ended = program.ends(4, "run m.sql --prepare --max-lock 1m --json");
            result = ended.json();
            assert_eq!(result["copy_proof"], proof, "{sql}\n{}", ended.text);
        }
        write_both(&program, writes);
    }
    let text = switch(&program, sql);
    assert!(!text.contains("begins again") && !text.contains("after all"), "{sql}\n{text}");
    (program, result)
}

#[track_caller]
fn assert_same(program: &Program, sql: &str) {
    crate::sql_file::assert_same(
        &contents(&program.path("a.db")),
        &contents(&program.path("plain.db")),
        &sql,
    );
}

fn assert_way(sql: &str, way: Way) {
    assert_same(&run_beside_writes(sql, way).0, sql);
}

/// Compares the rows of `query`, which shows no random value.
fn assert_random(sql: &str, way: Way, query: &str) -> Program {
    let (program, result) = run_beside_writes(sql, way);
    assert!(result["copy_proof_left_out"].as_array().is_none_or(Vec::is_empty), "{result}");
    let wanted = program.ask(&format!(
        "ATTACH '{}' AS plain; {}",
        program.path("plain.db").display(),
        query.replace("main.", "plain.")
    ));
    assert!(wanted.len() > 5000 && program.ask(query) == wanted, "{sql}");
    program
}

const OWNERS: &str =
    "CREATE TABLE owners (id BLOB PRIMARY KEY DEFAULT (randomblob(9)), dir INT, name TEXT);
    CREATE INDEX owners_dir ON owners (dir); ALTER TABLE files ADD owner BLOB REFERENCES owners";
const FILL: &str = "INSERT INTO owners SELECT randomblob(16), id, name FROM dirs";
const LINK: &str = "UPDATE files SET owner = (SELECT id FROM owners WHERE dir = files.dir)";
const LINKED: &str = "SELECT f.name, o.name, length(owner) FROM main.files AS f LEFT JOIN main.owners AS o ON o.id = owner ORDER BY 1";

#[test]
#[ignore = "slow"]
fn children_get_the_random_ids_of_their_parents() {
    let sql = format!("{OWNERS}; {FILL}; {LINK}");
    let (program, first) =
        (assert_random(&sql, PROVEN, LINKED), "SELECT hex(id) FROM owners WHERE dir = 1");
    assert!(!program.ask(".dump _dotfill%").contains("_dotfill_seed"));
    let other = planned(&sql, PROVEN);
    other.ends(4, "run m.sql --prepare");
    assert!(other.ask(".dump _dotfill%").contains("_dotfill_seed"));
    other.ends(0, "run m.sql");
    assert_ne!(program.ask(first), other.ask(first));
    for fill in [
        "INSERT INTO owners (dir, name) SELECT id, name FROM dirs",
        "INSERT INTO owners SELECT randomblob(16), up, 'x' FROM (SELECT DISTINCT up FROM dirs)",
    ] {
        assert_random(&format!("{OWNERS}; {fill}; {LINK}"), Way::Whole, LINKED);
    }
}

#[test]
#[ignore = "slow"]
fn a_random_id_leads_back_to_its_row_until_that_table_is_written() {
    let back =
        "UPDATE files SET name = name || coalesce((SELECT name FROM owners WHERE id = owner), '')";
    assert_random(&format!("{OWNERS}; {FILL}; {LINK}; {back}"), PROVEN, LINKED);
    let rename = "UPDATE owners SET name = (SELECT name FROM dirs WHERE id = dir + 1)";
    assert_random(&format!("{OWNERS}; {FILL}; {LINK}; {rename}; {back}"), Way::Whole, LINKED);
    let pairs = "UPDATE files SET name = name || (SELECT count(*) FROM owners AS a JOIN owners AS b ON a.id = b.id)";
    assert_random(&format!("{OWNERS}; {FILL}; {LINK}; {pairs}"), Way::Whole, LINKED);
}

#[test]
fn each_call_statement_and_joined_row_has_its_own_random_value() {
    let sql = "ALTER TABLE dirs ADD a; ALTER TABLE dirs ADD b;
        UPDATE dirs SET a = random(), label = random(); UPDATE dirs AS d SET b = random();
        CREATE TABLE pairs AS SELECT f.name, d.id, a, random() AS r, randomblob(links - 1) AS bytes
        FROM dirs AS d JOIN files AS f ON dir = d.id";
    let query = "SELECT p.name, p.a = d.a, length(bytes) FROM main.pairs AS p JOIN main.dirs AS d USING (id) ORDER BY 1;
        SELECT count(*) FROM (SELECT a FROM main.dirs UNION SELECT b FROM main.dirs
        UNION SELECT label + 0 FROM main.dirs UNION SELECT r FROM main.pairs)";
    assert_random(sql, PROVEN, query);
}

fn walk(step: &str) -> String {
    format!(
        "WITH RECURSIVE walk (id, path) AS (SELECT id, name FROM dirs WHERE up IS NULL UNION ALL SELECT {step})
         UPDATE dirs SET label = (SELECT path FROM walk WHERE walk.id = dirs.id);
         UPDATE files SET name = (SELECT label FROM dirs WHERE id = dir) || '/' || name"
    )
}

#[test]
#[ignore = "slow"]
fn a_walk_down_a_tree_follows_its_ancestors() {
    for (step, way) in [
        ("d.id, path || '/' || name FROM dirs AS d JOIN walk ON up = walk.id", PROVEN),
        (
            "dirs.id, path || name FROM walk AS w, dirs WHERE w.id = up AND length(path) < 12 AND links",
            PROVEN,
        ),
        (
            "d.id + 1, path || name FROM dirs AS d JOIN walk ON up = walk.id AND d.id > up AND length(path) < 12",
            Way::Whole,
        ),
        (
            "d.id, path || (SELECT count(*) FROM files WHERE dir = d.id) FROM dirs AS d JOIN walk ON up = walk.id",
            Way::Whole,
        ),
        ("d.id, path || name FROM dirs AS d JOIN walk ON up = walk.id LIMIT 900", Way::Whole),
    ] {
        // Without an index, SQLite itself may scan the table for each row.
        assert_way(&format!("CREATE INDEX dirs_up ON dirs (up); {}", walk(step)), way);
    }
}

#[test]
#[ignore = "slow"]
fn a_series_up_to_a_maximum_repeats_each_row() {
    for (limit, condition, way) in [
        ("max(links) FROM dirs", "n <= links", PROVEN),
        ("most FROM top", "d.links > numbers.n", PROVEN),
        ("max(links) FROM dirs", "n <= links + 1", Way::Whole),
        ("max(links) FROM dirs", "n <= id AND id < 99", Way::Whole),
        ("min(links) FROM dirs", "n <= links", Way::Whole),
        ("max(links) FROM dirs WHERE id < 9", "n <= links", Way::Whole),
    ] {
        let sql = format!(
            "CREATE TABLE links (dir INT, n INT);
             WITH top AS (SELECT max(links) AS most FROM dirs),
                  numbers AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM numbers WHERE n < (SELECT {limit}))
             INSERT INTO links SELECT id, n FROM dirs AS d JOIN numbers ON {condition}"
        );
        assert_way(&sql, way);
    }
}

const COUNT: &str = "UPDATE marks SET n = 1 + (SELECT count(*) FROM dirs);
    INSERT INTO marks SELECT 'd', COUNT(*) FROM dirs UNION ALL SELECT 'f', count(*) FROM files";

#[test]
#[ignore = "slow"]
fn the_switch_is_given_the_number_of_rows() {
    assert_way(COUNT, PROVEN);
    for sql in [
        &format!("DELETE FROM dirs WHERE id = 4; {COUNT}"),
        "UPDATE marks SET n = (SELECT count(*) FROM dirs WHERE links)",
        "INSERT INTO marks SELECT max(name), count(*) FROM dirs",
        "UPDATE files SET size = (SELECT count(*) FROM dirs)",
    ] {
        assert_way(sql, Way::Whole);
    }
}

#[test]
fn the_count_follows_later_writes_and_the_proof_finds_a_hidden_one() {
    let writes = "INSERT INTO dirs (id) SELECT id + 7000 FROM dirs WHERE id < 700; DELETE FROM dirs WHERE id % 64 = 0;
        INSERT INTO dirs (id) VALUES (9223372036854775807), (-9223372036854775808);
        UPDATE OR REPLACE dirs SET name = 'd3000' WHERE id = 1";
    for is_logged in [true, false] {
        let mut scene = SqlFile::new(SCHEMA, COUNT);
        scene.options.sql.atomic = true;
        let (conn, mut writes) = (connect(&scene.db), Some(writes));
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, is_logged).unwrap();
        let monitor = AfterCommit(parking_lot::Mutex::new(move || {
            let counted =
                "SELECT 1 FROM _dotfill_scripts WHERE state ->> '$.cutover.stage' = 'catching_up'";
            if let Some(sql) = writes.take_if(|_| conn.query_row(counted, [], |_| Ok(())).is_ok()) {
                conn.execute_batch(sql).unwrap();
            }
        }));
        let ended = engine::run(&scene.db, &scene.migration(), &scene.options, &monitor);
        assert_eq!(ended.is_ok(), is_logged, "{ended:?}");
        if !is_logged {
            assert!(matches!(ended, Err(RunError::Unproven { .. })), "{ended:?}");
            scene.run();
        }
        assert_eq!(scene.read("SELECT count(*) FROM dirs"), "5611");
        assert_eq!(scene.read("SELECT n FROM marks WHERE name = 'd'"), "5611");
    }
}

const MOVE: &str =
    "INSERT INTO dirs (up, name) SELECT up, name || '.old' FROM dirs WHERE label = 'l7';
    INSERT INTO files SELECT f.name, (SELECT max(id) FROM dirs WHERE name = 'd7.old'), size
    FROM files AS f WHERE dir IN (SELECT id FROM dirs WHERE label = 'l7');
    DELETE FROM dirs WHERE label = 'l7'";

#[test]
#[ignore = "slow"]
fn rows_that_indexes_find_are_written_in_the_switch() {
    let (program, _) = run_beside_writes(MOVE, AS_WRITTEN);
    assert_same(&program, MOVE);
    assert_eq!(program.ask("SELECT name FROM sqlite_schema WHERE name GLOB '*helper*'"), "");

    let program = planned(MOVE, AS_WRITTEN);
    program.ask(&WRITES.join(";"));
    program.ends(0, "run m.sql --reversible --max-lock 60s");
    program.ends(0, "rollback m.sql");
    let before = Program::new(&format!("{SCHEMA}; {}", WRITES.join(";")));
    crate::sql_file::assert_same(
        &contents(&program.path("a.db")),
        &contents(&before.path("a.db")),
        &"",
    );
    for condition in ["label LIKE 'l7'", "links = 1", "label = 'l8' OR label = 'l7'"] {
        assert_way(&MOVE.replacen("label = 'l7'", condition, 1), Way::Whole);
    }
}

#[test]
#[ignore = "slow"]
fn a_switch_that_exceeds_its_budget_is_rolled_back() {
    let program = planned(MOVE, AS_WRITTEN);
    program.ends(4, "run m.sql --prepare --max-lock 1m");
    write_both(&program, "UPDATE dirs SET label = 'l7' WHERE id < 600");
    assert!(switch(&program, MOVE).contains("more than fits into the switch"));
    assert_same(&program, MOVE);

    let slow = MOVE.replacen("up, name ||", "length(hex(zeroblob(8000000 + id))), name ||", 1);
    let program = planned(&slow, AS_WRITTEN);
    program
        .ends(4, "run m.sql --prepare --max-lock 1ms -v")
        .says(&["takes too long for the switch"]);
    switch(&program, &slow);
    assert_same(&program, &slow);

    let program = planned(MOVE, AS_WRITTEN);
    write_both(&program, "INSERT INTO dirs (name) VALUES ('d1007.old')");
    program.ends(1, "run m.sql --atomic --max-lock 1m").says(&["UNIQUE", "m.sql:1"]);
    assert_eq!(program.ask("SELECT count(*) FROM dirs"), "5001");
}

fn random_write(dice: &mut Dice) -> String {
    let (id, other) = (100 + dice.below(200), 100 + dice.below(5000));
    match dice.below(7) {
        0 => format!("UPDATE dirs SET up = {other}, links = {other} % 7 WHERE id = {id}"),
        1 => format!("DELETE FROM dirs WHERE id = {id}"),
        2 => format!("REPLACE INTO dirs VALUES ({other}, {id}, 'd{id}', 2, 'l7')"),
        3 => format!("UPDATE OR REPLACE dirs SET id = {other} WHERE id = {id}"),
        4 => format!("INSERT INTO files VALUES ('n{other}', {id}, 1)"),
        5 => format!("UPDATE files SET dir = {id} WHERE rowid = {other}"),
        _ => format!("DELETE FROM files WHERE dir = {id}"),
    }
}

fn linked_rows(db: &Path) -> Contents {
    let conn = connect(db);
    let mut query = conn.prepare(&format!("{LINKED}, 2")).unwrap();
    let rows = query.query_map([], |row| Ok(format!("{row:?}"))).unwrap();
    [("files".to_owned(), rows.map(Result::unwrap).collect())].into()
}

#[test]
#[ignore = "slow"]
fn each_rule_holds_beside_a_random_application() {
    let schema =
        format!("{SCHEMA}; CREATE INDEX dirs_up ON dirs (up); CREATE TABLE c (dir INT, n INT)");
    let files = [
        &format!("{OWNERS}; {FILL}; {LINK}"),
        &walk("d.id, path || name FROM dirs AS d JOIN walk ON up = walk.id"),
        "WITH s (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM s WHERE n < (SELECT max(links) FROM dirs))
         INSERT INTO c SELECT id, n FROM s, dirs WHERE n < links",
        COUNT,
        MOVE,
    ];
    for (seed, sql) in seeds(5).zip(files.iter().cycle()) {
        let result = if sql.contains(FILL) { linked_rows } else { contents };
        let sql = format!("{sql}; CREATE TABLE switched (x)");
        assert!(check_file_by(
            seed,
            (&schema, &sql),
            Dice(seed),
            (random_write, 120),
            (1000, result)
        ));
    }
}
