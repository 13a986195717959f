//! A cut-over keeps nothing after its switch, unless it is reversible. A file frees its undo data before its maintenance.

use std::sync::atomic::Ordering::Relaxed;

use dotfill::internal::engine::{self, Outcome};
use dotfill::migration::Migration;

use crate::program::Program;
use crate::sql_file::{AfterCommit, Contents, SqlFile, assert_same, contents};

/// The numbers from 1 to 120, as `i` of `n`. A table of so many rows is copied.
const N: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 120)";

/// Cuts over reversibly, and returns the former contents too.
#[track_caller]
fn switched(schema: &str, sql: &str) -> (SqlFile, Contents) {
    let mut scene = SqlFile::reversible(&schema.replace("$N", N), sql);
    scene.options.tuning.batch_rows_max = 50;
    let before = contents(&scene.db);
    scene.run();
    (scene, before)
}

#[track_caller]
fn assert_restored(scene: &SqlFile, before: &Contents) {
    assert_eq!(scene.rollback().kept, [""; 0], "{}", scene.migration().text);
    assert_same(&contents(&scene.db), before, &scene.migration().text);
}

const GAP: &str = "CREATE TABLE u (id TEXT PRIMARY KEY, email TEXT);
    $N INSERT INTO u SELECT 'k' || i, 'User' || i FROM n; DELETE FROM u WHERE id = 'k5'";
const LOWER: &str = "UPDATE u SET email = lower(email);";

#[test]
#[ignore = "slow"]
fn what_a_trigger_has_deleted_or_emptied_returns() {
    let tables = "CREATE TABLE u (id INTEGER PRIMARY KEY, pos); CREATE TABLE c (id INTEGER PRIMARY KEY, u, what);
        $N INSERT INTO u SELECT i, i FROM n; INSERT INTO c SELECT id, id, 'of ' || id FROM u";
    let tidy = "CREATE TRIGGER tidy AFTER DELETE ON u BEGIN";
    let delete = format!("{tidy} DELETE FROM c WHERE u = OLD.id; END");
    let below = |action: &str| {
        format!(
            "CREATE TABLE d (c REFERENCES c ON DELETE {action}, n); INSERT INTO d SELECT id, id FROM c; {delete}"
        )
    };
    let mirror = format!(
        "{delete}; CREATE TABLE total (n); INSERT INTO total VALUES (120);
         CREATE TRIGGER less AFTER DELETE ON u BEGIN UPDATE total SET n = n - 1; END;
         CREATE TRIGGER more AFTER INSERT ON u BEGIN
           UPDATE total SET n = n + 1; INSERT INTO c VALUES (NEW.id, NEW.id, 'of ' || NEW.id); END"
    );
    let unlinks = [
        "u = NULL",
        "u = nullif(u, OLD.id)",
        "u = CASE WHEN u <> OLD.id THEN u END",
        "u = (CASE u WHEN OLD.id THEN NULL ELSE u END)",
        "u = iif(u = OLD.id, CAST(NULL AS INTEGER), u)",
        "u = iif(u <> OLD.id, u)",
        "(what, u) = (what, NULL)",
        "u = -u WHERE u = OLD.id + 1000; UPDATE c SET u = NULL",
    ]
    .map(|set| format!("{tidy} UPDATE c SET {set} WHERE u = OLD.id; END"));
    let count_down = format!(
        "{tidy} UPDATE c SET u = nullif(u - OLD.id, 0) WHERE id = OLD.id; END;
         CREATE TRIGGER more AFTER INSERT ON u BEGIN UPDATE c SET u = ifnull(u, 0) + NEW.id WHERE id = NEW.id; END"
    );
    let others = [delete.clone(), below("CASCADE"), below("SET NULL"), mirror, count_down];
    for triggers in others.into_iter().chain(unlinks) {
        let sql = "PRAGMA foreign_keys = ON; DELETE FROM u WHERE id % 2; UPDATE u SET pos = -pos";
        let (scene, before) = switched(&format!("{tables}; {triggers}"), sql);
        assert_eq!(scene.read("SELECT count(u) FROM c"), "60", "{triggers}");
        assert_restored(&scene, &before);
    }
}

#[test]
fn a_vacuum_shifts_no_former_value() {
    let (scene, before) = switched(GAP, LOWER);
    scene.write("VACUUM");
    assert_restored(&scene, &before);
    let (scene, before) = switched(GAP, &format!("{LOWER} VACUUM"));
    assert_restored(&scene, &before);
}

const CELLS: &str = "CREATE TABLE u (id INTEGER PRIMARY KEY, a TEXT, b TEXT);
    $N INSERT INTO u SELECT i, 'A' || i, 'B' || i FROM n";

const REVERSE: &str = "UPDATE u SET pos = pos + 200; UPDATE u SET pos = 321 - pos";

#[test]
#[ignore = "slow"]
fn exchanged_unique_values_are_restored() {
    let rows = "$N INSERT INTO u (id, pos) SELECT i, i FROM n";
    for (table, sql) in [
        ("(id INTEGER PRIMARY KEY, pos INT UNIQUE)", REVERSE),
        (
            "(id INT PRIMARY KEY, list INT DEFAULT 1, pos INT CHECK (pos BETWEEN 1 AND 400), UNIQUE (list, pos)) STRICT, WITHOUT ROWID",
            "UPDATE u SET pos = pos + 200; UPDATE u SET pos = (pos - 200) * 7 % 121",
        ),
        (
            "(id INTEGER PRIMARY KEY, pos TEXT); CREATE UNIQUE INDEX u_pos ON u (lower(pos)) WHERE id > 2;
             CREATE TABLE sums (n); INSERT INTO sums VALUES (0);
             CREATE TRIGGER sums AFTER UPDATE ON u BEGIN UPDATE sums SET n = n + NEW.id * (NEW.pos - OLD.pos); END",
            REVERSE,
        ),
        (
            "(id INTEGER PRIMARY KEY, pos INT UNIQUE, up INT DEFAULT 1 REFERENCES u (pos) ON UPDATE CASCADE);
             CREATE TABLE c (pos REFERENCES u (pos) ON UPDATE CASCADE);
             CREATE TRIGGER c AFTER INSERT ON u BEGIN INSERT INTO c VALUES (NEW.pos); END",
            REVERSE,
        ),
        ("(id INTEGER PRIMARY KEY, pos INT UNIQUE)", "UPDATE u SET id = id + 200; UPDATE u SET id = 321 - id"),
    ] {
        let (scene, before) = switched(&format!("CREATE TABLE u {table}; {rows}"), sql);
        assert_restored(&scene, &before);
    }
}

#[test]
fn overlapping_keys_return_with_their_children() {
    let schema = "CREATE TABLE p (id INTEGER PRIMARY KEY, name TEXT UNIQUE, up REFERENCES p ON UPDATE CASCADE);
        CREATE TABLE c (p REFERENCES p ON UPDATE CASCADE, what);
        $N INSERT INTO p SELECT i, 'p' || i, nullif(i / 2, 0) FROM n; INSERT INTO c SELECT id, name FROM p";
    let (scene, before) = switched(schema, "PRAGMA foreign_keys = ON; UPDATE p SET id = id - 1");
    assert_restored(&scene, &before);
}

#[test]
fn rows_that_were_copied_out_and_back_are_restored() {
    let sql = "CREATE TEMP TABLE x AS SELECT id, lower(a), b FROM u; DELETE FROM u; INSERT INTO u SELECT * FROM x";
    let (scene, before) = switched(CELLS, sql);
    assert_restored(&scene, &before);
}

#[test]
fn a_dropped_index_returns_with_its_statistics() {
    let (scene, _) =
        switched(&format!("{CELLS}; CREATE INDEX i ON u (a); ANALYZE"), "DROP INDEX i");
    scene.rollback();
    assert_eq!(scene.read("SELECT stat FROM sqlite_stat1 WHERE idx = 'i'"), "120 1");
}

const MAILS: &str = "PRAGMA journal_mode = WAL; CREATE TABLE mails (id INTEGER PRIMARY KEY, body);
    INSERT INTO mails SELECT value, hex(randomblob(200)) FROM generate_series(1, 4000)";

#[test]
fn a_final_vacuum_leaves_no_old_values_in_the_file() {
    for sql in ["UPDATE mails SET body = NULL", "DELETE FROM mails WHERE id % 10"] {
        let program = Program::new(MAILS);
        program.write("m.sql", &format!("{sql}; VACUUM"));
        program.ends(0, "run m.sql --max-lock 60s --batch-rows-max 500");
        let bytes: u64 = program
            .ask("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size")
            .parse()
            .unwrap();
        assert!(bytes < 400_000, "{sql}: {bytes} bytes, of formerly 1.8 MB");
    }
}

#[test]
fn maintenance_adds_no_table_to_a_cut_over() {
    let list_tables = |sql: &str| {
        let program = Program::new(MAILS);
        program.write("m.sql", sql);
        program.ends(4, "run m.sql --prepare");
        program.ask("SELECT group_concat(name) FROM sqlite_schema WHERE name GLOB '_dotfill_cut*'")
    };
    let sql = "UPDATE mails SET body = lower(body)";
    assert_eq!(list_tables(&format!("{sql}; PRAGMA optimize")), list_tables(sql));
}

#[test]
fn a_rollback_does_not_wait_for_the_maintenance_of_a_stopped_file() {
    for (sql, down) in [
        ("UPDATE mails SET body = 'x' || body", "UPDATE mails SET body = substr(body, 2)"),
        ("ALTER TABLE mails ADD n; UPDATE mails SET n = id", "ALTER TABLE mails DROP n"),
    ] {
        let mut scene = SqlFile::new(
            &format!("{CELLS}; CREATE TABLE mails AS SELECT id, a AS body FROM u").replace("$N", N),
            &format!("{sql}; VACUUM"),
        );
        let before = contents(&scene.db);
        let cancel = std::sync::Arc::clone(&scene.options.cancel);
        let monitor = AfterCommit(parking_lot::Mutex::new(|| {
            let is_begun = scene
                .read("SELECT count(*) FROM sqlite_schema WHERE name = '_dotfill_scripts'")
                == "1";
            if is_begun && scene.read("SELECT state ->> 'keeps_undo' FROM _dotfill_scripts") == "0"
            {
                cancel.store(true, Relaxed);
            }
        }));
        let report = engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).unwrap();
        assert_eq!(report.outcome, Outcome::Interrupted, "{sql}");
        cancel.store(false, Relaxed);

        let path = scene.folder.path("down.sql");
        std::fs::write(&path, down).unwrap();
        scene.options.sql.down = Some(Migration::load_down(&path).unwrap());
        assert_restored(&scene, &before);
    }
}
