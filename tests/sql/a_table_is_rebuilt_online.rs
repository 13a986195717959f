//! The twelve steps: the application writes throughout, and the end is as if the file had run after
//! its last write.

use dotfill::internal::engine::{self, RunOptions};
use dotfill::internal::monitor::Quiet;
use dotfill::migration::Migration;

use crate::common::kill;
use crate::older::Older;
use crate::sql_file::{AfterCommit, HUNDRED, SqlFile, connect, contents};

const AROUND: &str = "
    CREATE UNIQUE INDEX t_n ON t (n); CREATE TABLE parent (id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (1);
    CREATE TABLE child (t REFERENCES t (id) ON DELETE CASCADE); INSERT INTO child VALUES (10), (990);
    CREATE TRIGGER old AFTER DELETE ON t BEGIN SELECT 1; END;";

/// As Django, Alembic, Prisma and Drizzle write a rebuild, and with the old table renamed first.
const FORMS: [&str; 5] = [
    "BEGIN; CREATE TABLE \"new__t\" (\"id\" integer NOT NULL PRIMARY KEY AUTOINCREMENT, \"note\" varchar(9) NOT NULL, \"n\" bigint NULL UNIQUE,
     \"p\" bigint NULL REFERENCES \"parent\" (\"id\") DEFERRABLE INITIALLY DEFERRED);
     INSERT INTO \"new__t\" (\"id\", \"n\", \"note\", \"p\") SELECT \"id\", \"n\", coalesce(\"note\", ''), NULL FROM \"t\";
     DROP TABLE \"t\"; ALTER TABLE \"new__t\" RENAME TO \"t\"; CREATE INDEX \"t_p_1\" ON \"t\" (\"p\"); COMMIT;",
    "CREATE TABLE _alembic_tmp_t (id INTEGER NOT NULL, n REAL, note TEXT, PRIMARY KEY (id), CONSTRAINT ok CHECK (_alembic_tmp_t.n < 9999));
     INSERT INTO _alembic_tmp_t (id, n, note) SELECT t.id, CAST(t.n AS FLOAT) AS n, t.note FROM t;
     DROP TABLE t; ALTER TABLE _alembic_tmp_t RENAME TO t; CREATE UNIQUE INDEX t_n ON t (n);",
    "PRAGMA defer_foreign_keys=ON; PRAGMA foreign_keys=OFF;
     CREATE TABLE \"new_t\" (\"id\" INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT, \"n\" TEXT, \"note\" TEXT COLLATE NOCASE);
     INSERT INTO \"new_t\" SELECT * FROM \"t\"; UPDATE sqlite_sequence SET seq = seq + 5 WHERE name = 'new_t'; DROP TABLE \"t\";
     ALTER TABLE \"new_t\" RENAME TO \"t\"; CREATE TRIGGER new AFTER INSERT ON t BEGIN SELECT 2; END; PRAGMA foreign_key_check;",
    "PRAGMA foreign_keys=OFF;--> statement-breakpoint
     CREATE TABLE `__new_t` (`id` integer PRIMARY KEY NOT NULL, `n` integer, FOREIGN KEY (`n`) REFERENCES `parent`(`id`) ON UPDATE no action) WITHOUT ROWID;
     INSERT INTO `__new_t`(\"id\", \"n\") SELECT \"id\", \"n\" FROM `t` WHERE n <> 50; DROP TABLE `t`; ALTER TABLE `__new_t` RENAME TO `t`;
     PRAGMA foreign_keys=ON; CREATE UNIQUE INDEX `t_n` ON `t` (`n`);",
    "PRAGMA foreign_keys = OFF; PRAGMA legacy_alter_table = ON; DROP INDEX t_n; ALTER TABLE t RENAME TO t_old;
     CREATE TABLE t (id INT PRIMARY KEY, n INTEGER, note); INSERT INTO t SELECT * FROM t_old; DROP TABLE t_old; CREATE INDEX t_n ON t (n);",
];

const WRITES: &str = "PRAGMA foreign_keys = ON; UPDATE t SET note = NULL WHERE id IN (10, 990); DELETE FROM t WHERE id IN (30, 980);
    UPDATE t SET id = 975 WHERE id = 20; REPLACE INTO t VALUES (965, 4, 'for 40'); INSERT INTO t VALUES (15, -1, 'new'), (2000, -2, 'last');
    UPDATE t SET n = -5 WHERE id = 50; UPDATE t SET n = 5 WHERE id = 900; INSERT INTO child VALUES (15)";

/// What the file leaves in one go, where foreign keys must not cascade.
fn in_one_go(scene: &SqlFile, sql: &str) -> (crate::sql_file::Contents, String) {
    let copy = scene.folder.path("plain.db");
    connect(&copy).execute_batch(&format!("PRAGMA foreign_keys = OFF; {sql}")).expect(sql);
    (contents(&copy), sequence(&copy))
}

fn sequence(db: &std::path::Path) -> String {
    let all = "SELECT group_concat(name || seq) FROM sqlite_sequence";
    connect(db).query_row(all, [], |row| row.get(0)).unwrap_or_default()
}

#[test]
#[ignore = "slow"]
fn every_form_carries_writes_over() {
    for sql in FORMS {
        let scene = SqlFile::new(&format!("{HUNDRED} {AROUND}"), sql);
        let (before, copy) = (contents(&scene.db), scene.folder.path("plain.db"));
        std::fs::copy(&scene.db, &copy).expect("a copy");
        engine::plan_script(&scene.db, &scene.migration(), &scene.options, false).expect("a plan");
        scene.run_part(50.0);
        scene.rollback();
        assert_eq!(contents(&scene.db), before, "{sql}");
        scene.run_part(50.0);
        assert_eq!(scene.read("SELECT count(*) FROM t"), "100");
        scene.write(WRITES);
        connect(&copy).execute_batch(WRITES).expect("the same writes");
        scene.run();
        assert_eq!((contents(&scene.db), sequence(&scene.db)), in_one_go(&scene, sql), "{sql}");
        assert_eq!(
            scene.read("SELECT count(*) FROM sqlite_schema WHERE name GLOB '_dotfill_cut*'"),
            "0"
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_kill_at_any_commit_leaves_a_sound_database() {
    let mut options = RunOptions::default();
    options.tuning.batch_rows_max = 50;
    kill::everywhere(
        12,
        &|folder| {
            connect(&folder.join("a.db"))
                .execute_batch(&format!("{HUNDRED} {AROUND}"))
                .expect("rows");
        },
        &|folder, monitor| {
            let db = folder.join("a.db");
            assert_eq!(contents(&db)["'t'"].len(), 101);
            assert!(
                !connect(&db)
                    .prepare("PRAGMA foreign_key_check")
                    .and_then(|mut s| s.exists([]))
                    .expect("a check")
            );
            engine::run(
                &db,
                &Migration::parse(FORMS[0], "m.sql".as_ref()).expect("a file"),
                &options,
                monitor,
            )
            .expect("a run");
        },
        &|folder| contents(&folder.join("a.db")),
    );
}

#[test]
fn a_row_that_the_new_definition_refuses_is_named_and_loses_no_work() {
    for (column, cause) in [
        ("note NOT NULL", "NOT NULL"),
        ("note CHECK (note IS 'a')", "CHECK"),
        ("note DEFAULT 1, UNIQUE (n)", "UNIQUE"),
    ] {
        let sql = format!(
            "CREATE TABLE x (id INTEGER PRIMARY KEY, n, {column}); INSERT INTO x SELECT * FROM t; DROP TABLE t; ALTER TABLE x RENAME TO t"
        );
        let scene = SqlFile::new(
            &format!("{HUNDRED} UPDATE t SET note = NULL, n = 1 WHERE id = 900"),
            &sql,
        );
        scene.fails(&["row (900)", cause]);
        assert_eq!(
            scene.read("SELECT count(*) FROM _dotfill_cut_1_copy0"),
            if cause == "UNIQUE" { "100" } else { "89" }
        );
        scene.write("UPDATE t SET note = 'a', n = 90 WHERE id = 900; UPDATE t SET note = NULL, n = 2 WHERE id = 10");
        scene.fails(&[cause, "row ("]);
        scene.write("UPDATE t SET note = 'a', n = 1 WHERE id = 10");
        scene.run();
        assert_eq!(scene.read("SELECT count(*) FROM t WHERE n = id / 10"), "100");
    }
}

#[test]
fn only_the_rows_that_are_kept_count_as_copied() {
    let sql = "CREATE TABLE x (id INTEGER PRIMARY KEY, n); INSERT INTO x SELECT id, n FROM t WHERE n <= 7;
               DROP TABLE t; ALTER TABLE x RENAME TO t";
    assert_eq!(SqlFile::new(HUNDRED, sql).run().rows_written, 7);
}

#[test]
fn plan_warns_of_steps_that_are_not_an_online_rebuild() {
    let sql = "CREATE TABLE x (n UNIQUE); INSERT OR IGNORE INTO x SELECT n % 7 FROM t; INSERT INTO f SELECT note FROM t;
               DROP TABLE t; ALTER TABLE x RENAME TO t";
    let mut scene =
        SqlFile::new(&format!("{HUNDRED} CREATE VIRTUAL TABLE f USING fts5(note)"), sql);
    scene.options.sql.in_place = true;
    let plan =
        engine::plan_script(&scene.db, &scene.migration(), &scene.options, true).expect("a plan");
    assert_eq!(plan.statements[1].rows_matching, 7);
    assert!(plan.statements[2].warnings[0].contains("does not undo writes to \"f\""), "{plan:?}");
    assert!(plan.statements[3].warnings[0].contains("not an online rebuild"), "{plan:?}");
}

#[test]
fn a_write_without_a_trigger_is_found_by_the_comparison() {
    let scene = SqlFile::new(HUNDRED, FORMS[1]);
    scene.run_part(50.0);
    let conn = connect(&scene.db);
    conn.set_db_config(rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)
        .expect("a setting");
    conn.execute_batch("UPDATE t SET note = 'silent' WHERE id = 10; DELETE FROM t WHERE id = 20")
        .expect("writes");
    scene.run();
    assert_eq!(scene.read("SELECT note FROM t WHERE id <= 30"), "silent,a");
}

#[test]
fn a_blob_that_is_written_after_its_row_was_compared_is_carried_over() {
    let sql = "CREATE TABLE x (id INTEGER PRIMARY KEY, body BLOB, salt); INSERT INTO x SELECT *, random() FROM t;
               DROP TABLE t; ALTER TABLE x RENAME TO t";
    let scene = SqlFile::new(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, body BLOB); INSERT INTO t VALUES (1, x'00')",
        sql,
    );
    let (conn, last) = (connect(&scene.db), &parking_lot::Mutex::new(0));
    // Like a BLOB handle, this connection fires no trigger.
    conn.set_db_config(rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)
        .expect("a setting");
    let writes = AfterCommit(parking_lot::Mutex::new(move || {
        if conn
            .prepare("SELECT 1 FROM pragma_table_info('t') WHERE name = 'salt'")
            .and_then(|mut s| s.exists([]))
            == Ok(false)
        {
            *last.lock() += 1;
            conn.execute("UPDATE t SET body = CAST(?1 AS BLOB)", [*last.lock()]).expect("a write");
        }
    }));
    engine::run(&scene.db, &scene.migration(), &scene.options, &writes).expect("a run");
    assert_eq!(scene.read("SELECT CAST(body AS TEXT) FROM t"), last.lock().to_string());
}

#[test]
fn a_parent_that_is_deleted_under_a_new_foreign_key_stops_the_swap() {
    let deletions = [
        "DELETE FROM p WHERE id = 1",
        "UPDATE p SET id = 0 WHERE id = 1",
        "REPLACE INTO p VALUES (500, 1)",
    ];
    for (deletion, (column, rest)) in
        deletions.into_iter().zip([("INT", ""), ("TEXT", ""), ("INT", "WITHOUT ROWID")])
    {
        let sql = format!(
            "CREATE TABLE x (id INTEGER PRIMARY KEY, n {column} REFERENCES p) {rest}; INSERT INTO x SELECT id, n FROM t;
             DROP TABLE t; ALTER TABLE x RENAME TO t"
        );
        let parents = "CREATE TABLE p (id INTEGER PRIMARY KEY, code UNIQUE); INSERT INTO p SELECT n, n FROM t";
        let scene = SqlFile::new(&format!("{HUNDRED} {parents}"), &sql);
        let (conn, mut is_deleted) = (connect(&scene.db), false);
        let writes = AfterCommit(parking_lot::Mutex::new(move || {
            let is_copied = conn
                .prepare("SELECT 1 FROM _dotfill_scripts WHERE state ->> '$.cutover.stage' = 'catching_up'")
                .and_then(|mut s| s.exists([]));
            if is_copied == Ok(true) && !std::mem::replace(&mut is_deleted, true) {
                conn.execute_batch(deletion).expect("the application's write succeeds");
            }
        }));
        let error = engine::run(&scene.db, &scene.migration(), &scene.options, &writes)
            .expect_err(deletion)
            .to_string();
        assert!(error.contains("10): FOREIGN KEY"), "{error}");
        scene.write("DELETE FROM t WHERE id = 10");
        scene.run();
        assert_eq!(scene.read("SELECT count(*) FROM pragma_foreign_key_check"), "0");
        assert_eq!(
            scene.read("SELECT count(*) FROM sqlite_schema WHERE name GLOB '_dotfill_cut*'"),
            "0"
        );
    }
}

#[test]
fn in_place_a_table_that_a_rebuild_has_joined_is_not_dropped_with_new_writes() {
    let sql = "CREATE TABLE x (id INTEGER PRIMARY KEY, n, note, name);
        INSERT INTO x SELECT t.*, p.name FROM t LEFT JOIN p ON p.id = t.n WHERE n > 1; DROP TABLE t; ALTER TABLE x RENAME TO t;
        DELETE FROM t WHERE n > 5;
        DROP TABLE p";
    let names = "CREATE TABLE p (id INTEGER PRIMARY KEY, name); INSERT INTO p VALUES (2, 'two'), (3, 'three')";
    let mut scene = SqlFile::new(&format!("{HUNDRED} {names}"), sql);
    scene.options.sql.in_place = true;
    scene.run_part(20.0);
    scene.write("UPDATE t SET n = 2 WHERE id = 40; UPDATE p SET name = 'late' WHERE id = 3");
    scene.fails(&["m.sql:4", "table \"p\" is not dropped"]);
    scene.options.sql.drop_anyway = true;
    scene.run();
    assert_eq!(scene.read("SELECT id || name FROM t WHERE name NOT NULL"), "20two,30late,40two");
}

#[test]
fn rows_that_are_ignored_advance_the_sequence_as_in_one_go() {
    let sql = "CREATE TABLE x (id INTEGER PRIMARY KEY AUTOINCREMENT, n UNIQUE CHECK (n > 0));
               INSERT OR IGNORE INTO x SELECT id, n % 7 FROM t; DROP TABLE t; ALTER TABLE x RENAME TO t";
    let scene = SqlFile::new(HUNDRED, sql);
    std::fs::copy(&scene.db, scene.folder.path("plain.db")).expect("a copy");
    assert_eq!(scene.run().rows_written, 6);
    assert_eq!((contents(&scene.db), sequence(&scene.db)), in_one_go(&scene, sql));
}

#[test]
fn an_older_sqlite_keeps_its_connection_across_the_swap() {
    let scene = SqlFile::new(&format!("{HUNDRED} {AROUND}"), FORMS[0]);
    let mut older = Older::open(&scene.db);
    let mut ask = |sql: &str| older.ask(sql);
    scene.run_part(50.0);
    assert_eq!(ask(&format!("{WRITES}; SELECT count(*) FROM t")), "100");
    scene.run();
    assert_eq!(
        ask(
            "INSERT INTO t (note) VALUES ('x'); DELETE FROM t WHERE id = 10; SELECT max(id), (SELECT count(*) FROM child) FROM t"
        ),
        "2001|2"
    );
    older.assert_sound();
}

#[test]
fn another_open_migration_on_the_table_is_refused() {
    let scene = SqlFile::new(HUNDRED, FORMS[1]);
    let column = "id = \"c\"\n[[change]]\nkind = \"column\"\ntable = \"t\"\ncolumn = \"m\"\ntype = \"INT\"\nvalue = \"n + 1\"";
    engine::run(
        &scene.db,
        &Migration::parse(column, "c.toml".as_ref()).expect("a file"),
        &scene.options,
        &Quiet,
    )
    .expect("a run");
    scene.fails(&["m.sql:2", "migration c is open", "dotfill close c"]);
}
