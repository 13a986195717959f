//! Alone on the database, each form of statement leaves what `SQLite` leaves, and a rollback undoes it.

use dotfill::internal::engine::{self, RunOptions};
use dotfill::migration::Migration;

use crate::common::kill;
use crate::sql_file::{HUNDRED, SqlFile, connect, contents, contents_without_way_back};

const SCHEMA: &str = "
    CREATE TABLE p (id INTEGER PRIMARY KEY, name TEXT UNIQUE, n INTEGER, r REAL, up INTEGER REFERENCES p ON DELETE SET NULL ON UPDATE CASCADE);
    CREATE TABLE c (p INTEGER REFERENCES p ON DELETE CASCADE ON UPDATE CASCADE, k TEXT COLLATE NOCASE, v, PRIMARY KEY (p, k DESC)) WITHOUT ROWID;
    CREATE TABLE bare (a, b, twice AS (a * 2));
    CREATE TABLE named (code TEXT PRIMARY KEY, n NUMERIC, at TEXT DEFAULT 'never');
    CREATE VIEW mean AS SELECT avg(n) AS n FROM p;
    WITH RECURSIVE s(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM s WHERE x < 20)
    INSERT INTO p SELECT x, 'n' || x, x % 7, x / 4.0, nullif(x / 3, 0) FROM s;
    INSERT INTO c SELECT p.id, k.value, p.n FROM p, json_each('[\"a\", \"B\"]') AS k WHERE p.id % 3;
    INSERT INTO bare SELECT n, name FROM p;
    INSERT INTO named (code, n) SELECT name, n FROM p ORDER BY name DESC;";

const FILES: &[&str] = &[
    "UPDATE p SET n = n * 100, r = n, name = id",
    "UPDATE p SET n = '12', r = '1.5e1' WHERE id % 2; UPDATE named SET n = n || '.0', at = n / 3.0",
    "UPDATE p SET id = id + 1000",
    "UPDATE p SET rowid = -rowid WHERE n > 2",
    "UPDATE c SET k = k || v WHERE v > 1",
    "UPDATE bare SET (a, b) = (b, twice), a = 1 WHERE a IS NOT DISTINCT FROM 3",
    "UPDATE named SET (n, at) = (SELECT max(v), min(k) FROM c WHERE c.p = named.n)",
    "UPDATE p AS x SET n = s.total FROM (SELECT p, sum(v) AS total FROM c GROUP BY p) AS s WHERE s.p = x.id",
    "UPDATE named SET at = p.name FROM p WHERE p.id = named.n RETURNING code",
    "UPDATE p SET n = s.place FROM (SELECT id, rank() OVER (ORDER BY n) AS place FROM p) s WHERE s.id = p.id",
    "WITH big AS (SELECT id FROM p WHERE n > 3) UPDATE p SET n = 0 WHERE id IN big",
    "UPDATE p SET n = n + (SELECT max(n) FROM p)",
    "UPDATE p SET n = 9 WHERE name = (SELECT max(id) FROM p) OR n > (SELECT n FROM mean)",
    "UPDATE OR IGNORE p SET name = 'same' || n",
    "UPDATE OR REPLACE named SET code = 'one' WHERE n = 3",
    "DELETE FROM p WHERE n < (SELECT n FROM mean)",
    "DELETE FROM p WHERE up IS NULL",
    "DELETE FROM bare WHERE rowid NOT IN (SELECT min(rowid) FROM bare GROUP BY a)",
    "DELETE FROM named WHERE NOT EXISTS (SELECT 1 FROM c WHERE c.p = named.n); DELETE FROM c",
    "INSERT INTO bare SELECT a + 1, b FROM bare",
    "INSERT INTO p (name, n) SELECT DISTINCT 'x' || a, a FROM bare ORDER BY a DESC LIMIT 5",
    "INSERT INTO named (code, n) SELECT k, v FROM c WHERE true ON CONFLICT (code) DO UPDATE SET n = n + excluded.n",
    "PRAGMA foreign_keys = ON; REPLACE INTO p (id, name) SELECT a + 1, b FROM bare WHERE a > 3",
    "PRAGMA foreign_keys = ON; REPLACE INTO p (id, name) SELECT 6, 'n2'; REPLACE INTO p (id, name) SELECT 3, 'n9'",
    "PRAGMA foreign_keys = ON; UPDATE OR REPLACE p SET id = 5, name = 'n1' WHERE id = 20",
    "INSERT OR IGNORE INTO c SELECT p.id, j.value, 0 FROM p, json_each('[\"A\", \"z\"]') j",
    "CREATE TABLE sums AS SELECT n, count(*), sum(r) AS total FROM p GROUP BY n; CREATE INDEX by_total ON sums (total)",
    "CREATE TABLE copy AS SELECT * FROM p WHERE n; UPDATE copy SET n = -n; INSERT INTO copy (id) VALUES (1), (2)",
    "ALTER TABLE p ADD COLUMN cents INTEGER NOT NULL DEFAULT 0; UPDATE p SET cents = r * 100; DROP VIEW mean",
    "ALTER TABLE bare RENAME TO plain; ALTER TABLE plain RENAME COLUMN b TO c; UPDATE plain SET c = upper(c)",
    "CREATE VIRTUAL TABLE search USING fts5(name); INSERT INTO search (rowid, name) SELECT id, name FROM p",
    "PRAGMA foreign_keys = OFF; DELETE FROM p WHERE id < 10; PRAGMA foreign_keys = ON; UPDATE c SET v = NULL",
    "PRAGMA foreign_keys = ON; INSERT OR REPLACE INTO p (id, name) VALUES (1, 'n2'), (50, 'new')",
];

/// Runs a file with the defaults, and on another database with the flag that `keep_open` sets, which is then rolled back.
#[track_caller]
pub fn ends_as_in_one_go_and_goes_back(
    new_scene: &dyn Fn() -> SqlFile,
    keep_open: fn(&mut RunOptions),
) {
    for is_open in [false, true] {
        let mut scene = new_scene();
        if is_open {
            keep_open(&mut scene.options);
        }
        let about = format!("open: {is_open}: {}", scene.migration().text);
        let (before, wanted) = (contents(&scene.db), scene.in_one_go().expect(&about));
        scene.run();
        assert_eq!(contents_without_way_back(&scene.db), wanted, "{about}");
        assert_eq!(scene.run().rows_written, 0, "{about}");
        if is_open {
            let kept = scene.rollback().kept;
            assert_eq!(contents(&scene.db), before, "{about}: {kept:?}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn every_form_ends_as_in_one_go_and_is_rolled_back() {
    for sql in FILES {
        let scene = SqlFile::new(SCHEMA, sql);
        assert_ne!(Some(contents(&scene.db)), scene.in_one_go(), "{sql}");
        let plan =
            engine::plan_script(&scene.db, &scene.migration(), &scene.options, false).expect(sql);
        assert!(plan.statements.iter().all(|one| one.failure.is_none()), "{plan:?}");
        ends_as_in_one_go_and_goes_back(&|| SqlFile::new(SCHEMA, sql), |options| {
            options.sql.in_place = true;
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_kill_at_any_commit_changes_no_row_twice() {
    let sql = "ALTER TABLE t ADD COLUMN m; UPDATE t SET n = n * 100 WHERE id <= 200;
               CREATE TABLE top AS SELECT id FROM t ORDER BY n DESC LIMIT 60; DELETE FROM t WHERE id > 900";
    let mut options = RunOptions::default();
    options.tuning.batch_rows_max = 50;
    kill::everywhere(
        20,
        &|folder| connect(&folder.join("a.db")).execute_batch(HUNDRED).expect("rows"),
        &|folder, monitor| {
            let migration = Migration::parse(sql, "m.sql".as_ref()).expect("a file");
            engine::run(&folder.join("a.db"), &migration, &options, monitor).expect("a run");
        },
        &|folder| contents(&folder.join("a.db")),
    );
}

#[test]
fn now_and_an_uncorrelated_subquery_have_one_value_across_restarts() {
    let scene = SqlFile::in_place(
        &format!("{HUNDRED} CREATE TABLE rate (r); INSERT INTO rate VALUES (2); ALTER TABLE t ADD at"),
        "UPDATE t SET n = n * (SELECT r FROM rate), note = strftime('%H:%M:%f', 'now'), at = julianday();
         UPDATE t SET at = at - julianday('NOW') + (CURRENT_TIMESTAMP <> datetime())",
    );
    scene.run_part(25.0);
    scene.write("UPDATE rate SET r = 3");
    scene.run();
    assert_eq!(
        scene.read(
            "SELECT count(DISTINCT note) || ' ' || sum(n = id / 5) || ' ' || total(abs(at)) FROM t"
        ),
        "1 100 0.0"
    );
}

#[test]
fn a_trigger_fires_once_for_a_row_and_cannot_change_what_is_read() {
    let schema = format!(
        "{HUNDRED} CREATE TABLE log (id);
         CREATE TRIGGER g AFTER UPDATE OF note ON t BEGIN INSERT INTO log VALUES (new.id); UPDATE t SET n = 0 WHERE id = new.id; END"
    );
    let scene = SqlFile::new(&schema, "UPDATE t SET note = n WHERE n % 2");
    let wanted = scene.in_one_go();
    scene.run();
    assert_eq!(Some(contents(&scene.db)), wanted);
}
