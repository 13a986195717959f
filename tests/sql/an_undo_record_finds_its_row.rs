//! A rollback finds its rows after their hidden rowids have changed, or else lists them or refuses. It also keeps a replaced
//! unique index in force.

use dotfill::internal::engine;

use crate::program::Program;
use crate::sql_file::{AfterCommit, SqlFile};

const KEYED: &str = "id TEXT PRIMARY KEY NOT NULL, n INTEGER, state TEXT";
const KEYLESS: &str = "id TEXT, n INTEGER, state TEXT";
const RESTORED: &str = "SELECT count(*) FROM t WHERE state = 's' || n";

fn table(columns: &str) -> Program {
    Program::new(&format!(
        "PRAGMA journal_mode = WAL; CREATE TABLE t ({columns});
         INSERT INTO t SELECT 'k' || value, value, 's' || value FROM generate_series(1, 500)"
    ))
}

fn run(program: &Program, name: &str, sql: &str, flags: &str) {
    program.write(name, sql);
    program.ends(0, &format!("run {name} {flags}"));
}

/// What a schema tool does. The rows get other rowids.
fn rebuild(program: &Program, columns: &str) {
    program.ask(&format!(
        "CREATE TABLE new_t ({columns}); INSERT INTO new_t SELECT * FROM t ORDER BY n DESC; DROP TABLE t;
         ALTER TABLE new_t RENAME TO t"
    ));
}

#[test]
fn by_its_declared_key_after_a_rebuild() {
    let program = table(KEYED);
    let sql = "UPDATE t SET state = 'done'; INSERT INTO t SELECT 'c' || n, n + 1000, 'copy' FROM t WHERE n <= 200;";
    run(&program, "m.sql", sql, "--in-place");
    program.ask("DELETE FROM t WHERE id IN ('k7', 'c8'); UPDATE t SET state = 'mine' WHERE id IN ('k9', 'c10')");
    rebuild(&program, KEYED);
    program.ends(0, "rollback m.sql --left left").says(&["'k7'", "'k9'", "'c10'"]);
    assert_eq!(program.ask(RESTORED), "498");
    assert_eq!(program.ask("SELECT id FROM t WHERE state <> 's' || n ORDER BY 1"), "c10\nk9");
    assert_eq!(std::fs::read_to_string(program.path("left")).unwrap().lines().count(), 3);
}

#[test]
fn but_not_in_a_new_row_with_its_key() {
    let program = table(KEYED);
    run(&program, "m.sql", "UPDATE t SET state = 'done';", "--in-place");
    program.ask("REPLACE INTO t VALUES ('k7', 7, 'done'), ('k8', 0, 'done')");
    program.ends(6, "rollback m.sql").says(&["'k8'", "may be a new row"]);
    assert_eq!(program.ask("SELECT id, state FROM t WHERE state <> 's' || n"), "k8|done");
}

#[test]
fn or_refuses_after_the_rebuild_of_a_table_without_a_key() {
    for has_way_back in [false, true] {
        let program = table(KEYLESS);
        run(&program, "m.sql", "UPDATE t SET state = 'done';", "--in-place");
        rebuild(&program, KEYLESS);
        if has_way_back {
            run(&program, "purge.sql", "DELETE FROM t WHERE n % 2;", "--reversible");
            program.ends(0, "rollback purge.sql");
        }
        program.ends(2, "rollback m.sql").says(&["a rebuild", "renumbered"]);
        assert_eq!(program.ask("SELECT count(*) FROM t WHERE state = 'done'"), "500");
    }
}

#[test]
fn after_a_later_rollback_has_found_its_rowid_taken() {
    let program = table(KEYLESS);
    run(&program, "m.sql", "UPDATE t SET state = 'done';", "--in-place");
    // Each round moves the last rows again.
    for (round, way) in ["--reversible", "--in-place", "--in-place"].into_iter().enumerate() {
        run(&program, &format!("purge{round}.sql"), "DELETE FROM t WHERE n > 300;", way);
        program.ask("INSERT INTO t SELECT 'new', -value, 'done' FROM generate_series(1, 50)");
        program.ends(0, &format!("rollback purge{round}.sql"));
    }
    program.ends(0, "rollback m.sql");
    assert_eq!(program.ask(RESTORED), "500");
    assert_eq!(program.ask("SELECT count(*) FROM t WHERE n < 0 AND state = 'done'"), "150");
}

#[test]
fn a_cascade_hides_no_table_from_the_search_for_later_files() {
    let purge = "DELETE FROM orders WHERE id % 10 = 0;";
    for (first, second) in [
        (purge, "UPDATE orders SET price = price * 100;"),
        (purge, "UPDATE items SET price = price * 100;"),
        ("UPDATE items SET price = price * 100;", purge),
    ] {
        let program = Program::new(
            "PRAGMA journal_mode = WAL; CREATE TABLE orders (id INTEGER PRIMARY KEY, price INTEGER);
             CREATE TABLE items (id INTEGER PRIMARY KEY REFERENCES orders ON DELETE CASCADE, price INTEGER);
             INSERT INTO orders SELECT value, value FROM generate_series(1, 500); INSERT INTO items SELECT * FROM orders",
        );
        run(&program, "first.sql", first, "--in-place");
        run(&program, "second.sql", second, "--in-place");
        program.ends(2, "rollback first.sql").says(&["second"]);
        program.ends(0, "rollback second.sql");
        program.ends(0, "rollback first.sql");
        assert_eq!(
            program.ask("SELECT count(*) FROM orders NATURAL JOIN items WHERE price = id"),
            "500"
        );
    }
}

fn users() -> Program {
    Program::new(
        "PRAGMA journal_mode = WAL; CREATE TABLE users (id INTEGER PRIMARY KEY, rank INTEGER); CREATE UNIQUE INDEX old ON users (rank);
         INSERT INTO users SELECT value, value FROM generate_series(1, 5000)",
    )
}

const INDEXES: &str = "SELECT sql FROM sqlite_schema WHERE tbl_name = 'users' AND type = 'index'";

#[test]
fn a_replaced_unique_index_is_back_before_the_rows() {
    for (name, change) in [("old", "rank + 1"), ("new", "rank + 1"), ("old", "5001 - rank")] {
        let program = users();
        let sql = format!(
            "DROP INDEX old; UPDATE users SET rank = iif(id = 7, 9000, {change}); CREATE UNIQUE INDEX {name} ON users (rank DESC);"
        );
        run(&program, "m.sql", &sql, "--in-place");
        let free =
            program.ask("SELECT min(id) FROM users WHERE id NOT IN (SELECT rank FROM users)");
        program.ask(&format!("INSERT INTO users VALUES (6000, {free})"));
        program.ends(6, "rollback m.sql").says(&["UNIQUE"]);
        assert_eq!(program.ask(INDEXES), "CREATE UNIQUE INDEX old ON users (rank)");
        program.ask("DELETE FROM users WHERE id = 6000");
        program.ends(0, "rollback m.sql");
        assert_eq!(program.ask("SELECT count(*) FROM users WHERE rank = id"), "5000", "{sql}");
    }
}

#[test]
fn the_unique_index_of_the_file_stays_until_the_former_one_is_back() {
    let schema = "CREATE TABLE pages (id INTEGER PRIMARY KEY, path, archived DEFAULT 0);
        CREATE UNIQUE INDEX old ON pages (path);
        WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 8000)
        INSERT INTO pages (id, path) SELECT x, x FROM c";
    let sql = "CREATE UNIQUE INDEX new ON pages (path) WHERE archived = 0; DROP INDEX old;
        UPDATE pages SET archived = 1 WHERE id > 100";
    let mut scene = SqlFile::in_place(schema, sql);
    scene.options.tuning.batch_rows_max = 1000;
    scene.run();
    let writer = AfterCommit(parking_lot::Mutex::new(|| {
        scene.write("INSERT OR IGNORE INTO pages (path) VALUES (1)");
    }));
    engine::rollback(&scene.db, &scene.migration(), &scene.options, &writer).unwrap();
    assert_eq!(scene.read("SELECT count(*) + sum(archived) FROM pages"), "8000");
}

#[test]
fn rows_that_fit_neither_index_are_undone_at_one_moment() {
    let program = users();
    let sql = "DROP INDEX old; UPDATE users SET rank = 0; UPDATE users SET rank = -id; CREATE UNIQUE INDEX new ON users (rank);";
    run(&program, "m.sql", sql, "--in-place");
    program.ask("INSERT INTO users VALUES (6000, 7)");
    program.ends(6, "rollback m.sql");
    assert_eq!(program.ask(INDEXES), "CREATE UNIQUE INDEX new ON users (rank)");
    program.ask("DELETE FROM users WHERE id = 6000");
    program.ends(0, "rollback m.sql");
    assert_eq!(program.ask("SELECT count(*) FROM users WHERE rank = id"), "5000");
}

#[test]
fn a_changed_row_keeps_no_inserted_row_that_is_not_its_copy() {
    let upsert = "INSERT INTO points (user, n) SELECT id, 100 FROM users WHERE true ON CONFLICT DO UPDATE SET n = n + 100;";
    let apart = "INSERT INTO points (user, n) SELECT id, 100 FROM users WHERE id NOT IN (SELECT user FROM points);
                 UPDATE points SET n = 200 WHERE user % 2 = 0;";
    for sql in [upsert, apart] {
        let program = users();
        program.ask(
            "CREATE TABLE points (user INTEGER PRIMARY KEY, n INTEGER, seen TEXT);
             INSERT INTO points SELECT id, 100, 'day ' || id FROM users WHERE id % 2 = 0",
        );
        run(&program, "m.sql", sql, "--in-place");
        program.ask("UPDATE points SET seen = 'today' WHERE user = 5000");
        program.ends(0, "rollback m.sql --anyway");
        let kept = "SELECT count(*) FROM points WHERE user % 2 OR user < 5000 AND n <> 100";
        assert_eq!(program.ask(kept), "0", "{sql}");
    }
}
