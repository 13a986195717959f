//! `init` in an empty folder beside a database, and then exactly the commands that it prints.

use std::fs;
use std::path::Path;
use std::process::Command;

use rusqlite::Connection;
use tempfile::TempDir;

use crate::common::{Replica, extension};
use crate::scene::Output;

/// Runs a line as somebody pastes it, in `folder`.
fn paste(folder: &Path, line: &str) -> Output {
    let tool = Path::new(env!("CARGO_BIN_EXE_dotfill")).parent().unwrap();
    let path = format!("{}:{}", tool.display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("sh");
    shell.args(["-c", line]).current_dir(folder).env("PATH", path);
    Output::new(&shell.output().unwrap())
}

/// The commands that a result ends with.
fn next(output: &Output) -> Vec<String> {
    let lines = output.stdout.lines().filter_map(|line| line.strip_prefix("  "));
    lines.filter(|line| line.starts_with("dotfill ")).map(str::to_owned).collect()
}

/// Pastes `line` and the two commands that it prints; the file that it writes.
#[track_caller]
fn follow(folder: &Path, line: &str) -> String {
    let before = toml_files(folder);
    let begun = paste(folder, line).expect(0);
    let [plan, run] = next(&begun).try_into().unwrap_or_else(|_| panic!("{begun:#?}"));
    assert!(plan.starts_with("dotfill plan ") && run.starts_with("dotfill run "), "{begun:#?}");
    paste(folder, &plan).expect(0);
    paste(folder, &run).expect(0);
    let new = toml_files(folder).into_iter().find(|file| !before.contains(file)).unwrap();
    fs::read_to_string(folder.join(new)).unwrap()
}

fn toml_files(folder: &Path) -> Vec<String> {
    let files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let files = files.filter(|file| file.extension().is_some_and(|end| end == "toml"));
    files.map(|file| file.file_name().unwrap().to_str().unwrap().to_owned()).collect()
}

/// A folder with nothing but `my app.db`.
fn beside(schema: &str) -> (TempDir, Connection) {
    let folder = TempDir::new().unwrap();
    let conn = Connection::open(folder.path().join("my app.db")).unwrap();
    conn.execute_batch(schema).unwrap();
    (folder, conn)
}

#[test]
fn on_every_kind_of_table() {
    let rows = "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r WHERE n < 500)";
    for (schema, target, wrong) in [
        (
            "CREATE TABLE users (id INTEGER PRIMARY KEY, first_name TEXT, last_name TEXT);
             ROWS INSERT INTO users SELECT n, 'F' || n, 'L' || n FROM r",
            "users.full_name",
            "SELECT count(*) FROM users WHERE full_name IS NOT 'F' || id || ' L' || id",
        ),
        (
            "CREATE TABLE devices (uuid TEXT PRIMARY KEY NOT NULL, email TEXT);
             ROWS INSERT INTO devices SELECT 'u' || n, 'A@B' || n FROM r",
            "devices.email_lower",
            "SELECT count(*) FROM devices WHERE email_lower IS NOT lower(email)",
        ),
        (
            "CREATE TABLE [Order Details] (OrderID INTEGER, ProductID INTEGER, [Unit Price] NUMERIC,
               PRIMARY KEY (OrderID, ProductID)) WITHOUT ROWID;
             ROWS INSERT INTO [Order Details] SELECT n, 1, n * 10 FROM r",
            "'Order Details.Old Price'",
            "SELECT count(*) FROM [Order Details] WHERE [Old Price] IS NOT [Unit Price]",
        ),
        (
            "CREATE TABLE plans (id INTEGER PRIMARY KEY, tier TEXT NOT NULL DEFAULT '');
             ROWS INSERT INTO plans (id) SELECT n FROM r; UPDATE plans SET tier = 'gold' WHERE id < 9",
            "plans.tier",
            "SELECT count(*) FROM plans WHERE tier IS NOT 'gold'",
        ),
        (
            "CREATE TABLE posts (id INTEGER PRIMARY KEY, slug TEXT UNIQUE);
             ROWS INSERT INTO posts (id) SELECT n FROM r",
            "posts.slug",
            "SELECT count(*) FROM posts WHERE slug IS NOT 'slug-' || id",
        ),
        (
            "CREATE TABLE tasks (id INTEGER PRIMARY KEY, state TEXT CHECK (state IN ('new', 'done')));
             ROWS INSERT INTO tasks SELECT n, iif(n < 9, 'new', NULL) FROM r",
            "tasks.state",
            "SELECT count(*) FROM tasks WHERE state IS NOT 'new'",
        ),
    ] {
        let (folder, conn) = beside(&schema.replace("ROWS", rows));
        let file = follow(folder.path(), &format!("dotfill init {target} --db 'my app.db'"));
        assert_eq!(file.matches("EDIT").count(), 1, "{file}");
        let wrong: i64 = conn.query_row(wrong, [], |row| row.get(0)).unwrap();
        assert_eq!(wrong, 0, "{target}\n{file}");
    }
}

#[test]
fn on_a_replicated_table() {
    let replica = Replica::machines();
    replica.execute_batch("INSERT INTO machines (id, app) VALUES (1, 'a'), (2, 'b')").unwrap();
    let (folder, line) = (TempDir::new().unwrap(), "dotfill init machines.app_name --db");
    let file = follow(folder.path(), &format!("{line} {}", replica.db()));
    assert!(file.contains("run this migration on every replica"), "{file}");
    let names: i64 = replica.value("SELECT count(*) FROM machines WHERE app_name = app", []);
    assert_eq!(names, 2);

    let set = format!("{line} {} --kind set", replica.db()).replace("app_name", "note");
    let [_, run] = next(&paste(folder.path(), &set).expect(0)).try_into().unwrap();
    let run = run.replace("PATH", extension().to_str().unwrap());
    paste(folder.path(), &run).expect(0);
}

#[test]
fn an_index_and_a_set_begin_the_same_way() {
    let (folder, conn) = beside(
        "CREATE TABLE projects (id INTEGER PRIMARY KEY, name TEXT, tags TEXT);
         INSERT INTO projects VALUES (1, 'a', '[\"x\",\"y\"]'), (2, 'b', '[]'), (3, 'c', '[\"x\"]')",
    );
    let begin = |kind: &str| {
        let listed = paste(folder.path(), &format!("dotfill init --db 'my app.db' --kind {kind}"));
        let [example] = next(&listed.expect(0)).try_into().unwrap();
        follow(folder.path(), &example)
    };
    let file = begin("set");
    assert!(file.contains("source = \"tags\"") && file.contains("format = \"json\""), "{file}");
    let count = |sql: &str| conn.query_row(sql, [], |row| row.get::<_, i64>(0)).unwrap();
    assert_eq!(count("SELECT count(*) FROM projects_tags_visible"), 3);
    begin("index");
    assert_eq!(count("SELECT count(*) FROM pragma_index_list('projects')"), 1);
}

#[test]
fn without_a_column_it_says_what_is_there_and_what_it_needs() {
    let (folder, _conn) = beside(
        "CREATE TABLE a (id INTEGER PRIMARY KEY); CREATE TABLE users (id TEXT PRIMARY KEY, email TEXT);
         INSERT INTO users VALUES ('x', 'A@B'), ('y', 'C@D')",
    );
    let listed = paste(folder.path(), "dotfill init --db 'my app.db'").expect(0);
    assert!(listed.stdout.contains("users (2 rows): id, email"), "{listed:#?}");
    let [example] = next(&listed).try_into().unwrap();
    follow(folder.path(), &example);
}

#[test]
fn what_is_missing_or_there_already_is_named() {
    let (folder, conn) = beside(
        "CREATE TABLE Users (id INTEGER PRIMARY KEY, email TEXT); CREATE VIEW v AS SELECT 1",
    );
    let init = |rest: &str| paste(folder.path(), &format!("dotfill init {rest} --db 'my app.db'"));
    init("user.email").expect(2).says(&["no table \"user\"", "did you mean \"Users\"?"]);
    init("v.x").expect(2).says(&["\"v\" is a view"]);
    init("users.mail --kind index").expect(2).says(&["no column \"mail\"", "id, email"]);
    init("users.id").expect(2).says(&["part of the key"]);
    init("--kind set").expect(2).says(&["holds lists"]);
    assert_eq!(toml_files(folder.path()), [""; 0]);

    init("users.plan").expect(0);
    let file = folder.path().join("users-plan.toml");
    fs::write(&file, "mine").unwrap();
    init("users.plan").expect(2).says(&["users-plan.toml", "was not changed"]);
    assert_eq!(fs::read_to_string(&file).unwrap(), "mine");

    follow(folder.path(), "dotfill init users.team --db 'my app.db'");
    fs::remove_file(folder.path().join("users-team.toml")).unwrap();
    let known = init("users.team").expect(2);
    let again = known.stderr.lines().filter(|line| line.trim().starts_with("dotfill ")).nth(1);
    paste(folder.path(), again.unwrap().trim()).expect(0);
    follow(folder.path(), "dotfill init users.team --db 'my app.db'");
    drop(conn);

    fs::write(folder.path().join("empty.db"), "").unwrap();
    paste(folder.path(), "dotfill init --db empty.db").expect(2);
    Connection::open(folder.path().join("none.db")).unwrap().execute_batch("VACUUM").unwrap();
    paste(folder.path(), "dotfill init a.b --db none.db").expect(2).says(&["no tables"]);
}

#[test]
fn hints_work_beside_a_table_without_a_key_and_after_an_edit() {
    let folder = TempDir::new().unwrap();
    let (folder, conn) = (folder.path(), Connection::open(folder.path().join("app.db")).unwrap());
    conn.execute_batch(
        "CREATE TABLE log (line TEXT); INSERT INTO log VALUES ('a'), ('b');
         CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT); INSERT INTO users VALUES (1, 'Ann')").unwrap();
    let text = follow(folder, &next(&paste(folder, "dotfill init --db app.db").expect(0))[0]);
    fs::write(folder.join("edited.toml"), text.replace("lower(", "upper(")).unwrap();
    let run = "dotfill run edited.toml --db app.db";
    let refused = paste(folder, run).expect(2);
    let hints = refused.stderr.lines().map(str::trim).filter(|line| line.starts_with("dotfill "));
    for hint in hints.chain([run]) {
        paste(folder, hint).expect(0);
    }
    let value = conn.query_row("SELECT email_lower FROM users", [], |row| row.get::<_, String>(0));
    assert_eq!(value.unwrap(), "ANN");
}
