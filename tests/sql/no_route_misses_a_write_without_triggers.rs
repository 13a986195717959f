//! A purge, an online index, a rebuild that copies nothing and the copy of a search index notice a write that fires no
//! trigger, after whichever of their commits it comes.

use dotfill::internal::engine::{self, RunError, RunReport};
use parking_lot::Mutex;
use rusqlite::Connection;
use rusqlite::config::DbConfig;

use crate::sql_file::{AfterCommit, SqlFile, connect, contents};

fn rows(count: u32) -> String {
    format!("WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < {count})")
}

fn connect_without_triggers(scene: &SqlFile) -> Connection {
    let conn = connect(&scene.db);
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).unwrap();
    conn
}

/// Runs the file, and calls `write` after each of its commits with a connection that fires no trigger.
fn run_beside(
    scene: &SqlFile,
    mut write: impl FnMut(&Connection) + Send,
) -> Result<RunReport, RunError> {
    let conn = connect_without_triggers(scene);
    let monitor = AfterCommit(Mutex::new(move || write(&conn)));
    engine::run(&scene.db, &scene.migration(), &scene.options, &monitor)
}

fn has(conn: &Connection, sql: &str) -> bool {
    conn.prepare(sql).and_then(|mut query| query.exists([])) == Ok(true)
}

#[test]
fn a_purge_keeps_each_row_that_was_saved() {
    let schema = format!(
        "CREATE TABLE accounts (id INTEGER PRIMARY KEY, is_closed INT, name TEXT);
         CREATE TABLE files (id INTEGER PRIMARY KEY, account INT, is_old INT); CREATE TABLE visits (n);
         {} INSERT INTO accounts SELECT x, x <= 200, 'a' || x FROM c;
         INSERT INTO files SELECT id, id, 1 FROM accounts WHERE is_closed",
        rows(3000)
    );
    let own = "UPDATE files SET is_old = 0 WHERE id = ?1";
    let other = "UPDATE accounts SET is_closed = 0 WHERE id = ?1";
    let cheap = "account IN (SELECT id FROM accounts WHERE is_closed)";
    let costly = "EXISTS (SELECT 1 FROM accounts WHERE is_closed AND name = 'a' || account)";
    let scanning = "is_old AND 'a' || account IN (SELECT name FROM accounts WHERE is_closed)";
    for (condition, save) in
        [("is_old", own), (cheap, other), (costly, other), (scanning, own), (scanning, other)]
    {
        let scene = SqlFile::new(&schema, &format!("DELETE FROM files WHERE {condition}"));
        let (mut saved, mut turn) = (Vec::new(), 0);
        let report = run_beside(&scene, |conn| {
            turn += 1;
            let last = "SELECT max(id) FROM files WHERE id < ?1";
            let bound = saved.last().copied().unwrap_or(1000);
            // Most commits leave the snapshot valid, so that a watch begins.
            match conn.query_row(last, [bound], |row| row.get::<_, Option<i64>>(0)).unwrap() {
                Some(id) if turn % 4 == 0 => {
                    conn.execute(save, [id]).unwrap();
                    saved.push(id);
                }
                _ => conn.execute_batch("INSERT INTO visits VALUES (1)").unwrap(),
            }
        });
        assert_eq!(report.unwrap().script.unwrap().way.unwrap(), "in place", "{condition}");
        let saved: Vec<String> = saved.iter().map(i64::to_string).collect();
        assert_eq!(
            scene.read("SELECT id FROM files ORDER BY id DESC"),
            saved.join(","),
            "{condition}"
        );
    }
}

#[test]
fn a_purge_by_chance_or_by_order_keeps_each_row_that_was_saved() {
    let schema = format!(
        "CREATE TABLE files (id INTEGER PRIMARY KEY, used INT); {} INSERT INTO files SELECT x, x FROM c",
        rows(300)
    );
    for selection in [
        "WHERE used <= 200 AND random() IS NOT NULL",
        "WHERE used <= 200 AND length(randomblob(2)) = 2",
        "ORDER BY used LIMIT 200",
        "WHERE id IN (SELECT id FROM files ORDER BY used LIMIT 200)",
    ] {
        let scene = SqlFile::new(&schema, &format!("DELETE FROM files {selection}"));
        let mut saved = 0;
        let report = run_beside(&scene, |conn| {
            let save = "UPDATE files SET used = 1000 WHERE id = (SELECT max(id) FROM files WHERE used <= 200)";
            if has(conn, "SELECT 1 WHERE (SELECT count(*) FROM files) < 300") {
                saved += conn.execute(save, []).unwrap();
            }
        });
        assert_eq!(report.unwrap().script.unwrap().way.unwrap(), "in place", "{selection}");
        assert!(saved > 0, "{selection}");
        let left = "SELECT count(*) || ' ' || sum(used = 1000) FROM files";
        assert_eq!(scene.read(left), format!("{} {saved}", 100 + saved), "{selection}");
    }
}

#[test]
fn an_online_index_has_the_entries_of_its_table() {
    let tables = [
        "(id INTEGER PRIMARY KEY, a, b)",
        "(id TEXT COLLATE NOCASE PRIMARY KEY, a, b) WITHOUT ROWID",
    ];
    let logged = "UPDATE t SET a = 'logged' WHERE id = 7";
    for (table, unlogged, then) in [
        (tables[0], "UPDATE t SET a = 'new' WHERE id = 7", ""),
        (tables[0], "UPDATE t SET a = 'new' WHERE id = 7", logged),
        (tables[0], "INSERT INTO t VALUES (0, 'new', '')", ""),
        (tables[1], "DELETE FROM t WHERE id = 7", ""),
    ] {
        let schema = format!(
            "CREATE TABLE t {table}; {} INSERT INTO t SELECT x, 'a' || x, zeroblob(200) FROM c",
            rows(1000)
        );
        // The write follows each commit with a loaded holder in turn.
        for moment in 1.. {
            let mut scene = SqlFile::new(&schema, "CREATE INDEX i ON t (a)");
            (scene.options.sql.online_indexes, scene.options.tuning.batch_rows_max) = (true, 1000);
            let (ordinary, mut turn) = (Mutex::new(connect(&scene.db)), 0);
            run_beside(&scene, |conn| {
                if !has(conn, "SELECT 1 FROM _dotfill_btrees WHERE stage = 'loaded'") {
                    return;
                }
                turn += 1;
                conn.execute("UPDATE t SET b = ?1 WHERE id = 9", [turn]).unwrap();
                if turn == moment {
                    conn.execute_batch(unlogged).unwrap();
                    ordinary.lock().execute_batch(then).unwrap();
                }
            })
            .expect(unlogged);
            assert!(contents(&scene.db).contains_key("'i'"));
            if turn < moment {
                assert!(moment > 3, "the watch has had no commit to look at");
                break;
            }
        }
    }
}

/// Runs a file once for each of its commits. It makes the `unseen` write after that commit, and calls `undo` after the next.
fn assert_at_each_commit(
    new_scene: impl Fn() -> SqlFile,
    unseen: &str,
    undo: impl Fn(&Connection) -> String + Sync,
    query: &str,
) {
    for moment in 1.. {
        let (scene, mut turn, mut expected) = (new_scene(), 0, None);
        run_beside(&scene, |conn| {
            turn += 1;
            if turn == moment {
                conn.execute_batch(unseen).unwrap();
            } else if turn == moment + 1 {
                expected = Some(undo(conn));
            }
        })
        .expect(unseen);
        let Some(expected) = expected else { return assert!(moment > 4, "too few commits") };
        assert_eq!(scene.read(query), expected, "after commit {moment}");
    }
}

#[test]
fn a_purge_keeps_a_row_that_has_matched_only_for_a_moment() {
    let schema = format!(
        "CREATE TABLE accounts (id INTEGER PRIMARY KEY, is_closed INT, name TEXT);
         CREATE TABLE files (id INTEGER PRIMARY KEY, account INT);
         {} INSERT INTO accounts SELECT x, x <= 200, 'a' || x FROM c;
         INSERT INTO files SELECT id, id FROM accounts WHERE id <= 201",
        rows(3000)
    );
    let sql = "DELETE FROM files WHERE EXISTS (SELECT 1 FROM accounts WHERE is_closed AND name = 'a' || account)";
    let left = "SELECT coalesce(group_concat(id), 'none') FROM files";
    let undo = |conn: &Connection| {
        conn.execute_batch("UPDATE accounts SET is_closed = 0 WHERE id = 201").unwrap();
        conn.query_row(&format!("{left} WHERE id = 201"), [], |row| row.get(0)).unwrap()
    };
    let unseen = "UPDATE accounts SET is_closed = 1 WHERE id = 201";
    assert_at_each_commit(|| SqlFile::new(&schema, sql), unseen, undo, left);
}

#[test]
fn an_online_index_has_no_entry_of_a_value_that_has_come_and_gone() {
    let schema = format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, a, b); {} INSERT INTO t SELECT x, 'a' || x, zeroblob(200) FROM c",
        rows(1000)
    );
    let new_scene = || {
        let mut scene = SqlFile::new(&schema, "CREATE INDEX i ON t (a)");
        scene.options.sql.online_indexes = true;
        scene
    };
    let undo = |conn: &Connection| {
        conn.execute_batch("UPDATE t SET a = 'a7' WHERE id = 7").unwrap();
        "a7".to_owned()
    };
    let entries = "SELECT a FROM t INDEXED BY i WHERE a > '' AND +id = 7";
    assert_at_each_commit(new_scene, "UPDATE t SET a = 'new' WHERE id = 7", undo, entries);
}

#[test]
fn a_rebuild_that_continues_checks_its_earlier_rows_again() {
    let schema = format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, n INT); {} INSERT INTO t SELECT x, x FROM c",
        rows(5000)
    );
    let sql =
        "CREATE TABLE u (id INTEGER PRIMARY KEY, n INT NOT NULL); INSERT INTO u SELECT * FROM t;
        DROP TABLE t; ALTER TABLE u RENAME TO t";
    let mut scene = SqlFile::new(&schema, sql);
    scene.options.tuning.batch_rows_max = 2000;
    scene.run_part(50.0);
    connect_without_triggers(&scene).execute_batch("UPDATE t SET n = NULL WHERE id = 7").unwrap();
    scene.fails(&["NOT NULL"]);
}

#[test]
fn a_rebuild_refuses_a_row_that_was_valid_only_while_it_was_checked() {
    let schema = format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, n INT); {} INSERT INTO t SELECT x, nullif(x, 9000) FROM c",
        rows(10_000)
    );
    let sql =
        "CREATE TABLE u (id INTEGER PRIMARY KEY, n INT NOT NULL); INSERT INTO u SELECT * FROM t;
        DROP TABLE t; ALTER TABLE u RENAME TO t";
    let mut scene = SqlFile::new(&schema, sql);
    // This limit keeps the ranges small.
    (scene.options.tuning.stage_percent, scene.options.tuning.batch_rows_max) = (Some(100.0), 2000);
    let mut writes = [(1, "1"), (9000, "NULL")].into_iter().peekable();
    let ended = run_beside(&scene, |conn| {
        let has_passed = |rows| {
            has(
                conn,
                &format!(
                    "SELECT 1 FROM _dotfill_scripts WHERE state ->> '$.cutover.copies[0].rows_done' >= {rows}"
                ),
            )
        };
        if let Some((_, value)) = writes.next_if(|(rows, _)| has_passed(*rows)) {
            conn.execute_batch(&format!("UPDATE t SET n = {value} WHERE id = 9000")).unwrap();
        }
    });
    assert_eq!(writes.len(), 0, "{ended:?}");
    assert!(ended.unwrap_err().to_string().contains("NOT NULL"));
}

#[test]
fn a_direct_write_to_a_search_index_after_the_proof_is_kept() {
    let proven =
        "SELECT 1 FROM _dotfill_scripts WHERE state ->> '$.cutover.proof.outcome' = 'passed'";
    for (options, remove) in [
        ("", "DELETE FROM f WHERE rowid = old.id"),
        (
            ", content = t, content_rowid = id",
            "INSERT INTO f (f, rowid, note) VALUES ('delete', old.id, old.note)",
        ),
    ] {
        let schema = format!(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, note TEXT); {} INSERT INTO t SELECT x, 'w' || x FROM c;
             CREATE VIRTUAL TABLE f USING fts5(note{options}); INSERT INTO f (rowid, note) SELECT * FROM t;
             CREATE TRIGGER changed AFTER UPDATE ON t BEGIN {remove}; INSERT INTO f (rowid, note) VALUES (new.id, new.note); END;
             CREATE TRIGGER added AFTER INSERT ON t BEGIN INSERT INTO f (rowid, note) VALUES (new.id, new.note); END;
             CREATE TRIGGER gone AFTER DELETE ON t BEGIN {remove}; END",
            rows(5000)
        );
        let mut scene = SqlFile::new(&schema, "UPDATE t SET note = 'new ' || note");
        scene.options.tuning.batch_rows_max = 2000;
        let mut has_written = false;
        let ended = run_beside(&scene, |conn| {
            if !has_written && has(conn, proven) {
                conn.execute_batch("INSERT INTO f (rowid, note) VALUES (9000, 'direct')").unwrap();
                has_written = true;
            }
        });
        assert!(has_written, "{ended:?}");
        assert_eq!(scene.read("SELECT rowid FROM f ('direct')"), "9000", "{options}");
    }
}

#[test]
fn a_direct_write_is_noticed_where_no_entry_shows_it() {
    let proven =
        "SELECT 1 FROM _dotfill_scripts WHERE state ->> '$.cutover.proof.outcome' = 'passed'";
    let remove = "INSERT INTO f (f, rowid, note) VALUES ('delete', old.id, old.note)";
    let insert = "INSERT INTO f (rowid, note) VALUES (new.id, new.note)";
    for options in ["", ", columnsize = 0"] {
        let schema = format!(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, note TEXT); {} INSERT INTO t SELECT x, 'w' || x FROM c;
             CREATE VIRTUAL TABLE f USING fts5(note, content = t, content_rowid = id{options});
             INSERT INTO f (rowid, note) SELECT * FROM t;
             CREATE TRIGGER changed AFTER UPDATE ON t BEGIN {remove}; {insert}; END;
             CREATE TRIGGER added AFTER INSERT ON t BEGIN {insert}; END;
             CREATE TRIGGER gone AFTER DELETE ON t BEGIN {remove}; END",
            rows(5000)
        );
        let mut scene = SqlFile::new(&schema, "UPDATE t SET note = 'new ' || note WHERE id > 1");
        scene.options.tuning.batch_rows_max = 2000;
        scene.options.sql.max_lock = Some(std::time::Duration::ZERO);
        let mut has_written = false;
        let ended = run_beside(&scene, |conn| {
            if !has_written && has(conn, proven) {
                let same_size = "INSERT INTO f (f, rowid, note) VALUES ('delete', 1, 'w1');
                                 INSERT INTO f (rowid, note) VALUES (1, 'direct')";
                conn.execute_batch(same_size).unwrap();
                has_written = true;
            }
        });
        assert!(has_written && ended.is_err(), "{options}: {ended:?}");
        assert_eq!(scene.read("SELECT rowid FROM f ('direct')"), "1", "{options}");
    }
}

#[test]
fn an_ordinary_write_to_its_row_hides_no_direct_write_to_a_stored_entry() {
    let proven =
        "SELECT 1 FROM _dotfill_scripts WHERE state ->> '$.cutover.proof.outcome' = 'passed'";
    let schema = format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, note TEXT, seen); {} INSERT INTO t SELECT x, 'w' || x, 0 FROM c;
         CREATE VIRTUAL TABLE f USING fts5(note); INSERT INTO f (rowid, note) SELECT id, note FROM t;
         CREATE TRIGGER changed AFTER UPDATE OF id, note ON t BEGIN
           DELETE FROM f WHERE rowid = old.id; INSERT INTO f (rowid, note) VALUES (new.id, new.note); END;
         CREATE TRIGGER added AFTER INSERT ON t BEGIN INSERT INTO f (rowid, note) VALUES (new.id, new.note); END;
         CREATE TRIGGER gone AFTER DELETE ON t BEGIN DELETE FROM f WHERE rowid = old.id; END",
        rows(5000)
    );
    let direct = "UPDATE f SET note = 'other' WHERE rowid = 1; UPDATE t SET seen = 1 WHERE id = 1";
    let ordinary = "UPDATE t SET note = 'other' WHERE id = 1; DELETE FROM t WHERE id = 2";
    for (write, switches) in [(direct, false), (ordinary, true)] {
        let mut scene = SqlFile::new(&schema, "UPDATE t SET note = 'new ' || note WHERE id > 1");
        scene.options.tuning.batch_rows_max = 2000;
        scene.options.sql.max_lock = Some(std::time::Duration::ZERO);
        let mut has_written = false;
        let ended = run_beside(&scene, |conn| {
            if !has_written && has(conn, proven) {
                scene.write(write);
                has_written = true;
            }
        });
        assert!(has_written && ended.is_ok() == switches, "{write}: {ended:?}");
        assert_eq!(scene.read("SELECT rowid FROM f ('other')"), "1", "{write}");
    }
}

#[test]
fn an_index_of_a_table_that_is_always_written_without_triggers_is_blocked() {
    let schema = format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, a, b); {} INSERT INTO t SELECT x, x, zeroblob(200) FROM c",
        rows(1000)
    );
    let mut scene = SqlFile::new(&schema, "CREATE INDEX i ON t (a)");
    (scene.options.sql.online_indexes, scene.options.tuning.batch_rows_max) = (true, 1000);
    let write = "UPDATE t SET a = a + 1 WHERE id = 7";
    let error = run_beside(&scene, |conn| conn.execute_batch(write).unwrap()).unwrap_err();
    assert!(error.is_blocked() && error.to_string().contains("without triggers"), "{error}");
    assert_eq!(
        scene.read("SELECT name FROM sqlite_schema WHERE type = 'index' AND tbl_name = 't'"),
        ""
    );
}
