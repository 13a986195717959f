//! A purge that has failed or stopped is never built on, and its rollback gives the former state or says that it cannot.

use dotfill::internal::engine;
use parking_lot::Mutex;

use crate::sql_file::{AfterCommit, SqlFile, assert_same, contents};

const USERS: &str = "CREATE TABLE users (id INTEGER PRIMARY KEY, seen INT, doc TEXT);
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 100)
    INSERT INTO users SELECT x, 2015 + x % 10, '{}' FROM c;
    CREATE TABLE messages (id INTEGER PRIMARY KEY, user INT REFERENCES users ON DELETE CASCADE);
    INSERT INTO messages SELECT id, id FROM users; CREATE TABLE outbox (user INT);";
const INVOICE: &str =
    "CREATE TABLE invoices (user INT REFERENCES users); INSERT INTO invoices VALUES (95);";
const WIDE: &str = "DELETE FROM users WHERE seen < 2022";
const NARROW: &str = "DELETE FROM users WHERE seen < 2017";

fn failed(more: &str, sql: &str) -> SqlFile {
    let scene = SqlFile::new(&format!("{USERS} {INVOICE} {more}"), sql);
    scene.fails(&["row (95)"]);
    assert_ne!(scene.read("SELECT count(*) FROM users"), "100");
    scene
}

#[test]
fn an_edited_purge_is_refused_until_its_rows_are_back() {
    let broken = "UPDATE users SET doc = 'broken' WHERE id = 95";
    let repeating = |sql| format!("-- dotfill: repeat\n{sql}");
    let other_kind = format!("UPDATE invoices SET user = NULL; {NARROW}");
    for (more, first, second) in [
        ("", WIDE.to_owned(), NARROW.to_owned()),
        ("", WIDE.to_owned(), other_kind),
        ("", repeating(WIDE), repeating(NARROW)),
        (broken, format!("{WIDE} AND doc ->> 'a' IS NULL"), NARROW.to_owned()),
    ] {
        let scene = failed(more, &first);
        scene.edit(&second);
        scene.fails(&["dotfill rollback m"]);
        scene.try_rollback().expect(&first);
        assert_eq!(scene.read("SELECT count(*) FROM messages"), "100");
        scene.run();
        assert_eq!(scene.read("SELECT count(*) FROM users"), "80", "{first}");
    }
}

#[test]
fn a_purge_that_has_deleted_nothing_does_not_continue_as_another_kind_of_file() {
    let scene = SqlFile::new(&format!("{USERS} {INVOICE}"), "DELETE FROM users WHERE id = 95");
    scene.fails(&["row (95)"]);
    scene.edit("UPDATE invoices SET user = NULL; DELETE FROM users WHERE id = 95");
    scene.fails(&["has begun as a purge", "dotfill rollback m"]);
}

#[test]
fn a_rollback_refuses_if_triggers_would_leave_a_difference() {
    let search = "CREATE VIRTUAL TABLE f USING fts5(doc); INSERT INTO f (rowid, doc) SELECT id, doc FROM users;
        CREATE TRIGGER gone AFTER DELETE ON users BEGIN DELETE FROM f WHERE rowid = OLD.id; END;";
    let refill = "CREATE TRIGGER come AFTER INSERT ON users BEGIN INSERT INTO f (rowid, doc) VALUES (NEW.id, NEW.doc); END";
    let trigger = |event, body| format!("CREATE TRIGGER own AFTER {event} BEGIN {body}; END");
    let filled = "INSERT INTO outbox SELECT id FROM users;";
    for (triggers, is_exact) in [
        (trigger("DELETE ON users", "INSERT INTO outbox VALUES (OLD.id)"), false),
        (trigger("DELETE ON messages", "UPDATE outbox SET user = 0"), false),
        (trigger("INSERT ON messages", "INSERT INTO outbox VALUES (NEW.id)"), false),
        (search.to_owned(), false),
        (format!("{search} {refill}"), true),
        (
            format!(
                "{filled} {}",
                trigger("DELETE ON users", "DELETE FROM outbox WHERE user = OLD.id")
            ),
            true,
        ),
        (trigger("UPDATE ON users", "INSERT INTO outbox VALUES (NEW.id)"), true),
    ] {
        let before = contents(&SqlFile::new(&format!("{USERS} {INVOICE} {triggers}"), WIDE).db);
        let scene = failed(&triggers, WIDE);
        let half_done = contents(&scene.db);
        let rollback = scene.try_rollback();
        assert_same(&contents(&scene.db), if is_exact { &before } else { &half_done }, &triggers);
        assert_eq!(rollback.is_ok(), is_exact, "{triggers}");
        if let Err(error) = rollback {
            assert!(error.to_string().contains("--anyway"), "{error}");
            scene.rollback();
            assert_eq!(scene.read("SELECT count(*) FROM users"), "100");
        }
    }
}

#[test]
fn a_deleted_row_does_not_return_to_a_new_parent() {
    let scene = SqlFile::new(USERS, "DELETE FROM messages WHERE id <= 80");
    scene.run_part(50.0);
    scene.write("DELETE FROM users WHERE id = 3; INSERT INTO users (id) VALUES (3)");
    // The write logs end with the first attempt.
    for _ in 0..2 {
        let error = scene.try_rollback().expect_err("a row stays");
        assert!(error.to_string().contains("belongs to a new row"), "{error}");
    }
    scene.rollback();
    scene.try_rollback().unwrap();
    assert_eq!(scene.read("SELECT count(*) || ' ' || sum(user = 3) FROM messages"), "99 0");
    assert_eq!(scene.read("SELECT count(*) FROM sqlite_schema WHERE type = 'trigger'"), "0");
}

const NIGHTLY: &str = "-- dotfill: repeat\nDELETE FROM messages WHERE id <= 80";
const STRANGER: &str = "DELETE FROM users WHERE id = 3; INSERT INTO users (id) VALUES (3)";

#[test]
fn the_stopped_run_of_a_repeating_purge_goes_back_exactly_or_not_at_all() {
    let counted = USERS.replacen("PRIMARY KEY", "PRIMARY KEY AUTOINCREMENT", 1);
    let rolled_up = "-- dotfill: repeat
        INSERT INTO totals SELECT user % 2, count(*) FROM messages WHERE id <= 80 GROUP BY 1
            ON CONFLICT DO UPDATE SET n = n + excluded.n;
        DELETE FROM messages WHERE id <= 80";
    let totals = format!(
        "{USERS} CREATE TABLE totals (kind INTEGER PRIMARY KEY, n INT); INSERT INTO totals VALUES (0, 0), (1, 0)"
    );
    for (schema, sql, write, is_exact) in [
        (USERS, NIGHTLY, "UPDATE users SET seen = 0 WHERE id = 90", true),
        (USERS, NIGHTLY, STRANGER, false),
        (&counted, NIGHTLY, "UPDATE users SET seen = 0 WHERE id = 3", true),
        (&counted, NIGHTLY, "DELETE FROM users WHERE id = 3", false),
        (&totals, rolled_up, "INSERT INTO outbox VALUES (1)", true),
        (&totals, rolled_up, "UPDATE totals SET n = n + 1", false),
    ] {
        let (scene, mirror) = (SqlFile::new(schema, sql), SqlFile::new(schema, sql));
        scene.run_part(50.0);
        scene.write(write);
        mirror.write(write);
        let wanted = contents(if is_exact { &mirror.db } else { &scene.db });
        let rollback = scene.try_rollback();
        assert_same(&contents(&scene.db), &wanted, &write);
        assert_eq!(rollback.is_ok(), is_exact, "{write}");
        if let Err(error) = rollback {
            assert!(error.to_string().contains("--anyway"), "{error}");
            scene.rollback();
            assert_eq!(scene.read("SELECT count(*) FROM messages WHERE id = 4"), "1");
        }
    }
}

#[test]
fn a_parent_that_is_replaced_during_a_repeating_purge_or_its_rollback_gets_no_children() {
    for is_during_run in [true, false] {
        let scene = SqlFile::new(USERS, NIGHTLY);
        let mut has_written = false;
        let monitor = AfterCommit(Mutex::new(|| {
            let count: u32 = scene.read("SELECT count(*) FROM messages").parse().unwrap();
            let is_due = if is_during_run { count < 90 } else { count > 60 };
            if is_due && !std::mem::replace(&mut has_written, true) {
                scene.write(STRANGER);
            }
        }));
        let ended = if is_during_run {
            let mut options = scene.options.clone();
            options.tuning.stage_percent = Some(50.0);
            engine::run(&scene.db, &scene.migration(), &options, &monitor).unwrap();
            scene.try_rollback()
        } else {
            scene.run_part(50.0);
            engine::rollback(&scene.db, &scene.migration(), &scene.options, &monitor)
        };
        let error = ended.expect_err("a row cannot return");
        assert!(error.to_string().contains("new row"), "{error}");
        assert_eq!(scene.read("SELECT count(*) FROM messages WHERE user = 3"), "0");
    }
}

#[test]
fn a_row_that_has_stayed_does_not_return_to_a_later_parent() {
    let scene = SqlFile::new(USERS, "DELETE FROM messages WHERE id <= 80");
    scene.run_part(50.0);
    scene.write("DELETE FROM users WHERE id = 3");
    scene.rollback();
    scene.write("INSERT INTO users (id) VALUES (3)");
    // The next run inherits the row.
    scene.run_part(50.0);
    scene.rollback();
    assert_eq!(scene.read("SELECT count(*) || ' ' || sum(user = 3) FROM messages"), "99 0");
}

#[test]
fn a_row_that_the_application_has_written_stays_although_it_has_the_values_of_the_file() {
    for write in [
        "DELETE FROM users WHERE id = 3; INSERT INTO users VALUES (3, 0, '{}')",
        "UPDATE users SET seen = 1 WHERE id = 3; UPDATE users SET seen = 0 WHERE id = 3",
    ] {
        let scene = SqlFile::in_place(USERS, "UPDATE users SET seen = 0");
        scene.run_part(50.0);
        scene.write(write);
        scene.rollback();
        assert_eq!(scene.read("SELECT id FROM users WHERE seen = 0"), "3", "{write}");
        assert_eq!(scene.keys_left(), ["3"]);
    }
}

#[test]
fn a_file_that_is_rolled_back_leaves_no_literal_and_no_value() {
    let schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, email TEXT); CREATE TABLE c (t REFERENCES t (email));
        CREATE UNIQUE INDEX by_email ON t (email);
        WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 50) INSERT INTO t SELECT x, 'a' || x FROM c;
        INSERT INTO t VALUES (60, 'private'), (61, 'PRIVATE'); INSERT INTO c VALUES ('private')";
    for sql in [
        "UPDATE t SET email = lower(email) WHERE email <> 'secret'",
        "DELETE FROM t WHERE email <> 'secret'",
        "ALTER TABLE t ADD n; UPDATE t SET n = iif(id < 60, 'secret', json(email))",
    ] {
        let scene = SqlFile::new(schema, sql);
        scene.fails(&[]);
        scene.try_rollback().expect(sql);
        let tables = scene
            .read("SELECT name FROM sqlite_schema WHERE type = 'table' AND name GLOB '_dotfill*'");
        let conn = crate::sql_file::connect(&scene.db);
        for table in tables.split(',') {
            let rows = crate::common::row_lines(&conn, &format!("SELECT * FROM {table}"));
            let rows = rows.concat().to_lowercase();
            assert!(
                !rows.contains("secret") && !rows.contains("private"),
                "{sql}: {table} has {rows}"
            );
        }
    }
}
