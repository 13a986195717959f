//! A column is backfilled and followed beside what real applications have: triggers, views, ORMs
//! that save whole rows, and tools that drop the tables which they do not know.

use rusqlite::config::DbConfig;

use crate::scene::{MIGRATION, Scene};

/// Three rows, with `schema` added.
fn with(schema: &str) -> Scene {
    let folder = Scene::with_rows(3);
    write(&folder, schema);
    folder
}

fn write(folder: &Scene, sql: &str) {
    folder.conn().execute_batch(sql).unwrap();
}

/// The values of a column of `t`, joined by commas.
fn column(folder: &Scene, name: &str) -> String {
    let sql = format!("SELECT group_concat(coalesce({name}, '-'), ',') FROM t");
    folder.conn().query_row(&sql, [], |row| row.get(0)).unwrap()
}

fn change(table: &str, column: &str, value: &str) -> String {
    format!(
        "[[change]]\nkind = 'column'\ntable = '{table}'\ncolumn = '{column}'\ntype = 'TEXT'\nvalue = \"{value}\"\n"
    )
}

const TOUCH: &str = "ALTER TABLE t ADD at TEXT DEFAULT 'then';
    CREATE TRIGGER touch AFTER UPDATE ON t BEGIN UPDATE t SET at = 'now' WHERE id = NEW.id; END";

#[test]
fn plan_and_run_name_a_trigger_and_what_it_writes() {
    let folder = with(TOUCH);
    let plan = folder.run("plan", &[]).expect(0).stdout;
    assert!(plan.contains("\"touch\" updates t.at"), "{plan}");
    folder.run("run", &[]).expect(0).says(&["\"touch\"", "updates t.at", "--user-triggers skip"]);
    assert_eq!(column(&folder, "at"), "now,now,now");
}

#[test]
fn a_trigger_that_writes_a_source_is_refused_until_it_is_skipped() {
    let folder = with(TOUCH);
    // The second column reads the first, so dotfill's own triggers have to fire.
    let changes = change("t", "created", "at") + &change("t", "loud", "upper(created)");
    folder.write("m.toml", format!("id = 'm'\n{changes}"));
    for command in ["plan", "run"] {
        folder.run(command, &[]).expect(2).says(&["\"touch\"", "t.at", "--user-triggers skip"]);
    }
    assert_eq!(folder.number("SELECT count(*) FROM sqlite_schema WHERE name GLOB '_dotfill*'"), 0);
    folder.run("plan", &["--user-triggers", "skip"]).expect(0);
    folder.run("run", &["--user-triggers", "skip"]).expect(0);
    assert_eq!(column(&folder, "at || created || loud"), "thenthenTHEN,thenthenTHEN,thenthenTHEN");
    // Later commands remember the choice.
    write(&folder, "UPDATE t SET a = 'x' WHERE id = 1");
    folder.run("plan", &[]).expect(0);
    folder.run("run", &[]).expect(0);
    assert_eq!(column(&folder, "loud"), "NOW,THEN,THEN");
    folder.run("rollback", &[]).expect(0);
    folder.run("run", &["--close"]).expect(0);
    assert_eq!(column(&folder, "at || loud"), "nowNOW,thenTHEN,thenTHEN");
}

#[test]
fn a_trigger_that_is_created_during_the_run_is_checked() {
    let folder = with("ALTER TABLE t ADD at TEXT DEFAULT 'then'");
    folder.write("m.toml", format!("id = 'm'\n{}", change("t", "created", "at")));
    let running = folder.start("run", &["--follow"]);
    crate::scene::eventually("it follows", || folder.status()["phase"] == "following");
    let touch = TOUCH.split_once(';').unwrap().1;
    write(&folder, &format!("{touch}; INSERT INTO t (a) VALUES ('new')"));
    running.end().expect(2).says(&["\"touch\""]);
    assert_eq!(column(&folder, "at"), "then,then,then,then");
}

#[test]
fn what_a_trigger_writes_in_our_transaction_is_noted() {
    let folder = with(
        "CREATE TABLE log (id INTEGER PRIMARY KEY, what TEXT, loud TEXT); INSERT INTO log (what) VALUES ('first');
         CREATE TRIGGER audit AFTER UPDATE ON t BEGIN
           INSERT INTO log (what) VALUES ('row ' || NEW.a); UPDATE log SET loud = 'mine' WHERE id = 1;
         END",
    );
    let changes = change("log", "loud", "upper(what)") + &change("t", "label", "a");
    folder.write("m.toml", format!("id = 'm'\n{changes}"));
    let wrong = "SELECT count(*) FROM log WHERE loud IS NOT iif(id = 1, 'mine', upper(what))";
    folder.run("run", &[]).expect(0);
    assert_eq!((folder.number(wrong), folder.number("SELECT count(*) FROM log")), (0, 4));
    folder.run("verify", &[]).expect(0);
    write(&folder, "INSERT INTO t (a) VALUES ('last')");
    folder.run("close", &[]).expect(0);
    assert_eq!((folder.number(wrong), folder.number("SELECT count(*) FROM log")), (0, 5));
}

#[test]
fn a_failure_names_the_trigger_that_caused_it() {
    let search = "CREATE VIRTUAL TABLE search USING fts5(a, content=t, content_rowid=id);";
    for (schema, body, code, says) in [
        ("", "SELECT RAISE(ABORT, 'frozen')", 1, "frozen"),
        ("", "SELECT RAISE(ROLLBACK, 'frozen')", 1, "frozen"),
        ("CREATE TABLE log (x NOT NULL);", "INSERT INTO log VALUES (NULL)", 1, "log.x"),
        ("", "DELETE FROM missing", 2, "no such table"),
        ("", "UPDATE t SET label = 'other' WHERE id = NEW.id", 3, "overwrites"),
        (
            search,
            "INSERT INTO search (search, rowid, a) VALUES ('delete', OLD.id, OLD.a)",
            1,
            "'rebuild'",
        ),
    ] {
        let folder = with(&format!(
            "{schema} CREATE TRIGGER harmless AFTER UPDATE ON t BEGIN SELECT 1; END;
             CREATE TRIGGER culprit AFTER UPDATE ON t BEGIN {body}; END"
        ));
        let said = folder.run("run", &["--quiet"]).expect(code).says(&["\"culprit\"", says]);
        assert!(!said.stderr.contains("harmless") && !said.stderr.contains("damaged"), "{said:?}");
    }
}

#[test]
fn a_trigger_that_ignores_our_writes_is_named() {
    let folder = with(
        "CREATE TRIGGER locked BEFORE UPDATE ON t WHEN OLD.id = 2 BEGIN SELECT RAISE(IGNORE); END",
    );
    folder.run("run", &["--quiet"]).expect(3).says(&["\"locked\""]);
    folder.run("run", &["--user-triggers", "skip"]).expect(0);
    assert_eq!(column(&folder, "label"), "l-1,l-2,l-3");
}

#[test]
fn saving_a_row_with_the_value_that_it_holds_claims_nothing() {
    let folder = Scene::with_rows(6);
    folder.run("run", &[]).expect(0);
    write(
        &folder,
        "UPDATE t SET a = 'new', label = 'l-1' WHERE id = 1;
         REPLACE INTO t VALUES (2, 'new', 'l-2');
         UPDATE t SET label = 'mine' WHERE id = 3; UPDATE t SET a = 'new', label = 'mine' WHERE id = 3;
         REPLACE INTO t VALUES (3, 'newer', 'mine');
         REPLACE INTO t VALUES (4, 'new', 'L-4');
         INSERT OR IGNORE INTO t VALUES (5, '5', 'l-5'); DELETE FROM t WHERE id = 5;
         INSERT INTO t VALUES (5, 'new', 'mine');
         INSERT INTO t VALUES (6, 'new', 'l-6') ON CONFLICT DO UPDATE SET a = excluded.a, label = excluded.label",
    );
    folder.run("close", &[]).expect(0);
    assert_eq!(column(&folder, "label"), "l-new,l-new,mine,L-4,mine,l-new");
}

#[test]
fn a_deleted_row_has_no_owner() {
    let folder = with("CREATE UNIQUE INDEX i ON t (a)");
    folder.run("run", &[]).expect(0);
    write(&folder, "UPDATE t SET label = 'mine'");
    assert_eq!(folder.run("run", &["--json"]).expect(0).json()["rows_user_owned"], 3);
    write(&folder, "DELETE FROM t WHERE id = 1; REPLACE INTO t (id, a) VALUES (9, '2')");
    assert_eq!(folder.run("run", &["--json"]).expect(0).json()["rows_user_owned"], 1);
}

#[test]
fn rows_that_replace_removes_leave_their_set() {
    let folder = with(
        "CREATE TABLE tags (id INTEGER PRIMARY KEY, t INT NOT NULL, tag TEXT); CREATE INDEX i ON tags (t);
         INSERT INTO tags VALUES (10, 1, 'x'), (11, 3, 'y')",
    );
    folder.write(
        "m.toml",
        "id = 'm'\n[[change]]\nkind = 'or_set'\ntable = 't'\nsource_table = 'tags'\nelement = 'tag'\n\
         source_key = ['t']\nadds = 'adds'\nremoves = 'removes'\nview = 'visible'\n",
    );
    folder.run("run", &[]).expect(0);
    write(&folder, "REPLACE INTO tags VALUES (10, 2, 'x')");
    folder.run("run", &[]).expect(0);
    assert_eq!(folder.number("SELECT sum(id) FROM visible"), 5);
    // The triggers follow the table's unique indexes.
    write(&folder, "CREATE UNIQUE INDEX once ON tags (upper(tag))");
    folder.run("run", &[]).expect(0);
    write(&folder, "REPLACE INTO tags VALUES (12, 1, 'Y')");
    // Both the parent that gained a row and the one that lost it are dirty.
    assert_eq!(folder.number("SELECT sum(DISTINCT k1) FROM _dotfill_dirty_1"), 4);
    folder.run("run", &[]).expect(0);
    assert_eq!(folder.number("SELECT sum(id) FROM visible"), 3);
    folder.run("verify", &[]).expect(0);
}

#[test]
fn a_column_that_would_break_views_or_triggers_is_refused() {
    let folder = with(
        "CREATE TABLE history (id, a); CREATE TABLE other (id, label);
         CREATE TRIGGER keep BEFORE DELETE ON t BEGIN INSERT INTO history SELECT * FROM t WHERE id = OLD.id; END;
         CREATE VIEW both_tables AS SELECT label FROM t JOIN other USING (id)",
    );
    for command in ["plan", "run"] {
        folder.run(command, &[]).expect(2).says(&["trigger \"keep\"", "view \"both_tables\""]);
    }
    write(&folder, "DELETE FROM t; SELECT * FROM both_tables");
}

#[test]
fn an_application_without_views_can_write() {
    let folder = Scene::with_rows(1);
    folder.run("run", &[]).expect(0);
    let app = folder.conn();
    app.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_VIEW, false).unwrap();
    app.execute_batch("INSERT INTO t (a) VALUES ('x'); UPDATE t SET label = 'mine' WHERE id = 1")
        .unwrap();
    folder.run("run", &[]).expect(0);
    assert_eq!(column(&folder, "label"), "mine,l-x");
}

#[test]
fn run_repairs_whatever_a_schema_tool_dropped() {
    for dropped in ["*", "migrations", "changes", "runner", "dirty_1"] {
        let folder = Scene::with_rows(2);
        folder.run("run", &["--hold-ms", "2"]).expect(0);
        let conn = folder.conn();
        let sql = "SELECT group_concat('DROP TABLE ' || name, ';') FROM sqlite_schema \
                   WHERE type = 'table' AND name GLOB '_dotfill_' || ?1";
        write(&folder, &conn.query_row(sql, [dropped], |row| row.get::<_, String>(0)).unwrap());
        folder.run("run", &[]).expect(0);
        // The values that dotfill derived before still follow their source.
        write(&folder, "INSERT INTO t (a) VALUES ('x'); UPDATE t SET a = 'new' WHERE id = 1");
        folder.run("close", &[]).expect(0);
        assert_eq!(column(&folder, "label"), "l-new,l-2,l-x", "{dropped}");
    }
}

#[test]
fn rollback_says_how_to_drop_the_column_and_run_begins_again() {
    let folder = Scene::with_rows(2);
    folder.run("run", &[]).expect(0);
    let said = folder.run("rollback", &[]).expect(0).stdout;
    let drop = "ALTER TABLE \"t\" DROP COLUMN \"label\"";
    assert!(said.contains(drop), "{said}");
    write(&folder, drop);
    folder.write("m.toml", MIGRATION.replace("'l-'", "'m-'"));
    folder.run("plan", &[]).expect(0);
    folder.run("run", &[]).expect(0);
    assert_eq!(column(&folder, "label"), "m-1,m-2");
}

#[test]
fn plan_shows_rows_and_what_the_application_needs() {
    let folder = with("ALTER TABLE t ADD label TEXT; UPDATE t SET label = 'mine' WHERE id = 1");
    let plan = folder.run("plan", &["--json"]).expect(0).json();
    let first = serde_json::json!({ "key": { "id": 2 }, "sources": { "a": "2" }, "before": null, "after": "l-2" });
    assert_eq!(plan["changes"][0]["examples"][0], first);
    let text = folder.run("plan", &[]).expect(0).stdout;
    for word in ["'l-3'", "BEGIN IMMEDIATE", "autogenerate"] {
        assert!(text.contains(word), "no {word} in {text}");
    }
    assert!(!text.contains("replica") && text.contains("next  dotfill run "), "{text}");
    assert!(!text.contains("your application:"), "{text}");
    folder.run("plan", &["-v"]).expect(0).prints("your application:");
}

#[test]
fn a_value_that_needs_more_than_its_row_is_sent_to_a_sql_file() {
    let folder = with("CREATE TABLE items (t)");
    for value in ["(SELECT count(*) FROM items)", "label || a", "sum(id)"] {
        folder.write("m.toml", format!("id = 'm'\n{}", change("t", "label", value)));
        let said = folder.run("plan", &[]).expect(2).says(&[".sql file"]);
        assert!(!said.stderr.contains("no such"), "{said:?}");
    }
}
