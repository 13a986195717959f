//! A file that fires the triggers of an existing FTS5 table for many rows copies that index, if it mirrors its table.

use std::path::Path;
use std::time::Duration;

use dotfill::internal::engine;

use crate::a_file_cuts_over::prepare;
use crate::common::is_long_run;
use crate::random_files_end_as_in_one_go::Dice;
use crate::sql_file::{AfterCommit, Contents, SqlFile, connect, contents};

const TABLES: &str = "CREATE TABLE p (id INTEGER PRIMARY KEY); INSERT INTO p VALUES (0), (1), (2);
    CREATE TABLE t (id INTEGER PRIMARY KEY, p INT REFERENCES p ON DELETE CASCADE, n INT, note TEXT);
    WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 150)
    INSERT INTO t SELECT i, i % 3, i, 'word w' || nullif(i % 40, 7) FROM c";
const EXTERNAL: &str = ", content = t, content_rowid = id";
const ADD: &str = "INSERT INTO f (rowid, note) VALUES (new.id, new.note);";
const REMOVE: &str = "INSERT INTO f (f, rowid, note) VALUES ('delete', old.id, old.note);";
const DELETE: &str = "DELETE FROM f WHERE rowid = old.id;";
const UPDATE: &str = "UPDATE t SET note = 'new ' || n WHERE n % 2;";
const STAMP: &str = "ALTER TABLE t ADD at;
    CREATE TRIGGER stamp AFTER UPDATE ON t BEGIN UPDATE t SET at = datetime('now') WHERE id = new.id; END";
const DIRECT: &str = "INSERT INTO f (rowid, note) VALUES (900, 'only here')";
const PROOF: &str = "SELECT state ->> '$.cutover.proof.outcome' FROM _dotfill_scripts";

fn schema(options: &str, delete: &str, update: &str) -> String {
    format!(
        "{TABLES}; CREATE VIRTUAL TABLE f USING fts5(note{options}); INSERT INTO f (rowid, note) SELECT id, note FROM t;
         CREATE TRIGGER added AFTER INSERT ON t BEGIN {ADD} END; CREATE TRIGGER gone AFTER DELETE ON t BEGIN {delete} END;
         CREATE TRIGGER changed AFTER UPDATE ON t BEGIN {update} END;"
    )
}

fn external() -> String {
    schema(EXTERNAL, REMOVE, &format!("{REMOVE} {ADD}"))
}

fn own() -> String {
    schema("", DELETE, &format!("{DELETE} {ADD}"))
}

fn scene(schema: &str, sql: &str) -> SqlFile {
    let mut scene = SqlFile::new(schema, sql);
    (scene.options.sql.atomic, scene.options.tuning.batch_rows_max) = (true, 60);
    scene
}

/// The rows, and all that the index finds.
fn state(db: &Path) -> (Contents, Option<String>) {
    let conn = connect(db);
    conn.execute_batch("CREATE VIRTUAL TABLE temp.v USING fts5vocab(main, f, instance)").unwrap();
    let sql = "SELECT group_concat(concat_ws(' ', term, doc, col, offset)) FROM v";
    (contents(db), conn.query_row(sql, [], |row| row.get(0)).unwrap())
}

fn random_write(dice: &mut Dice) -> String {
    let (id, n) = (1 + dice.below(150), dice.below(99));
    match dice.below(4) {
        0 => format!("INSERT INTO t VALUES (NULL, {n} % 3, {n}, 'added {n}')"),
        1 => format!("DELETE FROM t WHERE id = {id}"),
        2 => format!("UPDATE t SET n = {n} WHERE id = {id}"),
        _ => format!("UPDATE t SET note = 'edited {n}' WHERE id = {id}"),
    }
}

/// Prepares beside a writer, writes again after the proof, switches, and rolls back.
fn check(seed: u64, schema: &str, sql: &str) {
    let (mut scene, about) = (scene(schema, sql), format!("seed {seed}: {schema} {sql}"));
    let plain = scene.folder.path("plain.db");
    std::fs::copy(&scene.db, &plain).unwrap();
    let (both, mut dice) = ([connect(&scene.db), connect(&plain)], Dice(seed));
    let mut write = move || {
        let sql = random_write(&mut dice);
        for conn in &both {
            conn.execute_batch(&sql).unwrap();
        }
    };
    let mut turns = 0..20;
    let writer =
        AfterCommit(parking_lot::Mutex::new(|| turns.next().into_iter().for_each(|_| write())));
    scene.options.sql.prepare = true;
    engine::run(&scene.db, &scene.migration(), &scene.options, &writer).expect(&about);
    (0..12).for_each(|_| write());
    scene.options.sql.prepare = false;
    assert_eq!(scene.run().script.unwrap().way.unwrap(), "cut-over", "{about}");
    assert_eq!(scene.read(PROOF), "passed", "{about}");
    connect(&plain).execute_batch(sql).expect(sql);
    assert!(state(&scene.db) == state(&plain), "{about}");
    scene.write("INSERT INTO f (f, rank) VALUES ('integrity-check', 1)");
}

#[test]
#[ignore = "slow"]
fn the_usual_triggers_catch_up_and_roll_back() {
    let schemas = [
        external(),
        own().replace("UPDATE ON t", "UPDATE ON t WHEN old.note IS NOT new.note"),
        schema("", DELETE, "UPDATE f SET note = new.note WHERE rowid = old.id;"),
        external().replace("UPDATE ON", "UPDATE OF note ON"),
        schema(EXTERNAL, DELETE, ADD).replace("AFTER DELETE", "BEFORE DELETE")
            + &format!("CREATE TRIGGER b BEFORE UPDATE ON t BEGIN {DELETE} END"),
        schema("", DELETE, &ADD.replace("INSERT", "REPLACE"))
            .replace("new.note", "coalesce(new.note, '')")
            + "UPDATE t SET n = n",
    ];
    let files = [
        UPDATE,
        "DELETE FROM t WHERE n % 2; ALTER TABLE t RENAME n TO m",
        "DELETE FROM p WHERE id = 1",
        "DELETE FROM t WHERE id NOT IN (SELECT min(id) FROM t GROUP BY note); INSERT INTO f (f) VALUES ('optimize')",
        "ALTER TABLE t ADD k; UPDATE t SET k = n; UPDATE t SET note = note || k; DELETE FROM t WHERE k > 90; UPDATE t SET n = 0",
        "ALTER TABLE t RENAME n TO m; UPDATE t SET note = nullif(m % 5, 0)",
    ];
    for (row, schema) in (0..).zip(&schemas) {
        for (column, sql) in (0..).zip(files).filter(|(column, _)| is_long_run() || *column == row)
        {
            check(row * 10 + column, schema, sql);
        }
    }
}

#[test]
fn a_table_may_be_emptied_or_get_values_that_nothing_reads() {
    check(1, &external(), "DELETE FROM t");
    let mut scene = scene(&(own() + STAMP), "UPDATE t SET note = 'new', n = random() WHERE p = 1");
    prepare(&mut scene);
    scene.write("UPDATE t SET p = 1 WHERE id = 2");
    scene.run();
    assert_eq!(scene.read(PROOF), "passed");
    assert_eq!(scene.read("SELECT count(at) FROM f('new') JOIN t ON id = f.rowid"), "51");
}

/// The index of [`own`], with this `value` of each `note`.
fn indexing(value: &str) -> String {
    own()
        .replace("new.note", &value.replace("note", "new.note"))
        .replace("id, note FROM", &format!("id, {value} FROM"))
}

#[test]
fn an_entry_may_be_any_deterministic_expression() {
    for value in
        ["substr(note, 2, 6)", "json_extract(json_array(note), '$[0]')", "date(length(note))"]
    {
        check(2, &indexing(value), UPDATE);
    }
    let scene = scene(&indexing("abs(-9223372036854775807 - (note = 'new 77'))"), UPDATE);
    let before = state(&scene.db);
    scene.fails(&["integer overflow"]);
    assert!(state(&scene.db).1 == before.1);
}

#[test]
fn anything_else_names_its_reason() {
    let (unusual, indirect) = ("not known to keep one entry", "only a plain UPDATE");
    let touch = "CREATE TRIGGER touch AFTER UPDATE OF note ON t BEGIN UPDATE t SET note = 'x' WHERE id = new.id; END";
    let after = |sql: &str| format!("{UPDATE} {sql}");
    for (schema, sql, why) in [
        (own() + "DROP TRIGGER added", UPDATE, unusual),
        (indexing("note || strftime('%Y', 'now')"), UPDATE, unusual),
        (own().replace("UPDATE ON", "UPDATE OF n ON"), "DELETE FROM t WHERE n", unusual),
        (own().replace("UPDATE ON t", "UPDATE ON t WHEN old.note <> new.note"), UPDATE, unusual),
        (own().replace("DELETE ON t", "DELETE ON t WHEN old.n"), UPDATE, unusual),
        (own().replace("fts5(note", "fts5(note, more"), UPDATE, unusual),
        (external().replace("old.note); INSERT", "new.note); INSERT"), UPDATE, unusual),
        (external().replace(REMOVE, DELETE), UPDATE, unusual),
        (external().replace(EXTERNAL, ", content = ''"), UPDATE, "no content"),
        (external() + "INSERT INTO f (f) VALUES ('delete-all')", UPDATE, "entries differ"),
        (own() + DIRECT, UPDATE, "entries differ"),
        (own() + "UPDATE f SET note = 'only here' WHERE rowid = 2", UPDATE, "entries differ"),
        (own() + touch, UPDATE, indirect),
        (own(), "UPDATE OR REPLACE t SET note = 'x'", indirect),
        (own(), "UPDATE t SET id = -id", "changes rowids"),
        (own(), "UPDATE t SET note = random()", "random values"),
        (own() + STAMP, &after("DELETE FROM t WHERE at > '2000'"), "times"),
        (own() + STAMP, &after("ALTER TABLE t RENAME at TO x; UPDATE t SET note = x"), "times"),
        (own(), &after("DROP TRIGGER changed"), "replaces its table or its triggers"),
        (own(), &after("DELETE FROM f WHERE rowid = 2"), "without its triggers"),
        (own(), &after("INSERT INTO f (f) VALUES ('rebuild')"), "without its triggers"),
    ] {
        let mut scene = scene(&schema, sql);
        scene.options.sql.prepare = true;
        scene.fails(&["cannot be prepared", "search index \"f\"", why]);
    }
}

#[test]
fn the_proof_finds_an_index_that_is_not_current() {
    // `REPLACE` fires no delete trigger, so the former terms stay.
    let stale = "REPLACE INTO t VALUES (2, 0, 2, 'other')";
    for (schema, write, prepares) in [(external(), stale, true), (own(), DIRECT, false)] {
        let (mut scene, plain) = (scene(&schema, UPDATE), SqlFile::new(&(schema + write), ""));
        prepare(&mut scene);
        scene.write(write);
        let sql = &mut scene.options.sql;
        (sql.prepare, sql.prove, sql.max_lock) = (prepares, true, Some(Duration::from_secs(50)));
        if prepares {
            scene.fails(&["cannot be prepared", "nothing has changed"]);
        } else {
            let report = scene.run();
            assert_eq!(
                (report.rows_written, &*report.script.unwrap().way.unwrap()),
                (75, "locked")
            );
            plain.write(UPDATE);
        }
        assert!(state(&scene.db) == state(&plain.db), "{write}");
    }
}

#[test]
fn only_a_proven_copy_replaces_an_index() {
    let mut scene = scene(&own(), UPDATE);
    (scene.options.sql.prepare, scene.options.sql.no_proof) = (true, true);
    scene.fails(&["cannot be prepared", "leave out --no-proof"]);
    scene.options.sql.no_proof = false;
    prepare(&mut scene);
    scene.options.sql.no_proof = true;
    assert_eq!(scene.run().script.unwrap().way.unwrap(), "cut-over");
    assert_eq!(scene.read(PROOF), "passed");
}

#[test]
fn an_entry_that_is_written_during_the_copy_stays() {
    let random = "UPDATE t SET note = 'new', n = random() WHERE id % 2";
    for (schema, sql, no_proof) in [(own(), UPDATE, true), (own() + STAMP, random, false)] {
        let mut scene = scene(&schema, sql);
        scene.options.sql.max_lock = Some(Duration::ZERO);
        scene.run_part(50.0);
        scene.write(DIRECT);
        scene.options.sql.max_lock = Some(Duration::from_secs(50));
        scene.options.sql.no_proof = no_proof;
        assert_eq!(scene.run().script.unwrap().way.unwrap(), "locked", "{sql}");
        assert_eq!(scene.read("SELECT rowid FROM f('only')"), "900");
        assert_eq!(scene.read("SELECT count(*) FROM f('new')"), "75");
    }
}

#[test]
fn a_prepared_file_stays_atomic_after_its_copies_are_discarded() {
    for (in_place, way) in [(false, "locked"), (true, "in place")] {
        let mut scene = scene(&own(), UPDATE);
        prepare(&mut scene);
        scene.write(DIRECT);
        let sql = &mut scene.options.sql;
        (sql.atomic, sql.prove, sql.max_lock) = (false, true, Some(Duration::from_nanos(1)));
        scene.fails(&["no online way", "nothing has changed"]);
        scene.options.sql.prove = false;
        scene.fails(&["no online way", "nothing has changed"]);
        let sql = &mut scene.options.sql;
        (sql.in_place, sql.max_lock) = (in_place, Some(Duration::from_secs(50)));
        assert_eq!(scene.run().script.unwrap().way.unwrap(), way);
        assert_eq!(scene.read("SELECT count(*) FROM f('new OR only')"), "76");
    }
}
