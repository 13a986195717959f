//! A finished SQL file keeps only its record. Its rollback runs its down migration, drops what it has added, or refuses.

use std::path::Path;

use dotfill::internal::engine::{self, RunOptions};
use dotfill::internal::monitor::{Monitor, Progress};
use dotfill::{Migration, Options};
use rusqlite::Connection;

use crate::common::{Output, PlainDb, dotfill, dotfill_in, plain_db, row_lines};

const USERS: &str = "PRAGMA secure_delete = ON;
    CREATE TABLE users (id INTEGER PRIMARY KEY, name TEXT, price INT);
    WITH RECURSIVE s(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM s WHERE n < 400)
    INSERT INTO users SELECT n, 'Name-' || n || '.', 5 FROM s;";
const SLUGS: &str = "ALTER TABLE users ADD slug TEXT DEFAULT ''; UPDATE users SET slug = lower(name);
    CREATE INDEX by_slug ON users (slug); CREATE TABLE IF NOT EXISTS users (other);
    CREATE TABLE seen (name, at); INSERT INTO seen SELECT name, date('now') FROM users WHERE id < 9;";

fn write_file(db: &PlainDb, name: &str, sql: &str) -> String {
    let path = db.folder().join(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(&path, sql).unwrap();
    path.to_str().unwrap().to_owned()
}

fn write_dbmate(db: &PlainDb, name: &str, up: &str, down: &str) -> String {
    let text = format!("-- migrate:up\n{up}\n-- migrate:down\n{down}\n");
    write_file(db, &format!("migrations/{name}.sql"), &text);
    db.folder().join("migrations").to_str().unwrap().to_owned()
}

#[track_caller]
fn ends(code: i32, db: &PlainDb, args: &[&str]) -> Output {
    dotfill(&[args, &["--db", db.db()]].concat()).expect(code)
}

/// The application's definitions, and the rows of `users`.
fn state(conn: &Connection) -> Vec<String> {
    let schema = "SELECT sql FROM sqlite_schema WHERE tbl_name NOT GLOB '_dotfill*' ORDER BY name";
    [row_lines(conn, schema), row_lines(conn, "SELECT * FROM users")].concat()
}

fn own_objects(conn: &Connection) -> Vec<String> {
    row_lines(conn, "SELECT name FROM sqlite_schema WHERE name GLOB '*dotfill*'")
}

fn occurrences(db: &PlainDb, text: &str) -> usize {
    db.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
    // Closing the file in this process would release the connection's locks.
    let bytes = std::process::Command::new("cat").arg(db.db()).output().unwrap().stdout;
    bytes.windows(text.len()).filter(|window| *window == text.as_bytes()).count()
}

#[test]
fn deploys_and_a_purge_leave_three_tables_and_none_of_their_literals() {
    let db = plain_db(USERS);
    let purge = write_file(&db, "purge.sql", "DELETE FROM users WHERE name = 'Name-7.'");
    for deploy in 1..=3 {
        let up = "UPDATE users SET price = price + length('password');";
        let folder = write_dbmate(&db, &format!("{deploy}_raise"), up, "");
        ends(0, &db, &["run", &folder, "--pause-when", "SELECT 'token' IS NULL"]);
        ends(0, &db, &["run", &purge, "--repeat"]);
        ends(0, &db, &["close", &folder]);
    }
    assert_eq!(own_objects(&db).len(), 3, "{:?}", own_objects(&db));
    for secret in ["password", "'token'", "Name-7."] {
        assert_eq!(occurrences(&db, secret), 0, "{secret}");
    }
    assert!(ends(0, &db, &["verify", &purge]).stdout.starts_with("purge: finished; not compared"));
    assert_eq!(row_lines(&db, "SELECT DISTINCT price FROM users"), row_lines(&db, "SELECT 29"));
}

#[test]
fn a_former_table_is_cleared_unless_the_file_or_the_database_says_otherwise() {
    let uncleared = "PRAGMA secure_delete = OFF; CREATE TABLE junk AS SELECT randomblob(400000); DROP TABLE junk";
    // Inserts in the middle of an index leave free blocks in its leaves. Those are a small share of the file.
    let indexed = "CREATE TABLE keys (key TEXT UNIQUE);
        WITH RECURSIVE s(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM s WHERE n < 9000)
        INSERT INTO keys SELECT printf('%d%.*c', n * n * 7919 % 1000003, 30 + n % 50, 'k') FROM s;
        CREATE TABLE large AS SELECT zeroblob(8000000);";
    let (off, grow) =
        ("PRAGMA secure_delete = OFF;", "UPDATE users SET name = name || printf('%2000s', '');");
    for (before, pragma, is_cleared) in [
        (grow.to_owned(), "", true),
        (grow.to_owned(), off, false),
        (format!("{grow} {uncleared}"), "", false),
        (format!("{grow} {indexed}"), "", true),
        (format!("{off} {indexed} {grow}"), "", false),
        // The application has begun to clear what it deletes.
        (
            format!(
                "{off} {indexed} PRAGMA secure_delete = ON; {grow} DELETE FROM keys WHERE rowid % 9 = 0"
            ),
            "",
            true,
        ),
    ] {
        let db = plain_db(&format!("{USERS} {before}"));
        let file = write_file(&db, "m.sql", &format!("{pragma} UPDATE users SET name = 'gone'"));
        ends(0, &db, &["run", &file]);
        assert_eq!(occurrences(&db, "Name-") == 0, is_cleared, "{before} {pragma}");
    }
}

#[test]
fn a_written_value_is_found_in_every_kind_of_table_alone_and_among_many() {
    let columns = "name TEXT NOT NULL COLLATE NOCASE, mail TEXT NOT NULL UNIQUE CHECK (mail LIKE '%@%'), \
                   photo BLOB NOT NULL, doc TEXT NOT NULL, kind ANY AS (doc ->> '$.kind')";
    let tables = [
        format!("(id INTEGER PRIMARY KEY, {columns}) STRICT"),
        format!("(id TEXT PRIMARY KEY NOT NULL, {columns})"),
        format!("(id TEXT PRIMARY KEY, {columns}) WITHOUT ROWID"),
    ];
    let fills = [
        "UPDATE users SET slug = iif(name = 'N3', 'three', kind)",
        "UPDATE users SET slug = (SELECT title FROM teams WHERE teams.id = users.id % 2)",
        "UPDATE users SET slug = (SELECT count(*) FROM (SELECT * FROM users) NATURAL JOIN teams)",
    ];
    for (table, fill) in tables.iter().flat_map(|table| fills.map(|fill| (table, fill))) {
        let schema = format!(
            "CREATE TABLE users {table}; CREATE TABLE teams (id INTEGER PRIMARY KEY, title, mail);
             INSERT INTO teams VALUES (0, 'even', '0@a'), (1, 'odd', '1@a');
             WITH RECURSIVE s(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM s WHERE n < 9)
             INSERT INTO users SELECT n, 'n' || n, n || '@a', x'01', json_object('kind', n) FROM s"
        );
        let (db, oracle) = (plain_db(&schema), plain_db(&schema));
        let file = write_file(&db, "m.sql", &format!("ALTER TABLE users ADD slug TEXT; {fill}"));
        let list = format!("@{}", write_file(&db, "list", db.db()));
        for name in [db.db(), &list] {
            let command = |verb: &str| dotfill_in(db.folder(), &[verb, &file, "--db", name]);
            command("run").expect(0);
            db.execute_batch("UPDATE users SET slug = slug || '!' WHERE id = 3").unwrap();
            let before = state(&db);
            let refused = command("rollback").expect(6);
            assert!((refused.stdout + &refused.stderr).contains("has 1 value"), "{table}: {fill}");
            assert_eq!(state(&db), before, "{table}: {fill}");
            db.execute_batch("UPDATE users SET slug = rtrim(slug, '!')").unwrap();
            command("rollback").expect(0);
            assert_eq!(
                (state(&db), own_objects(&db).len()),
                (state(&oracle), 3),
                "{table}: {fill}"
            );
        }
    }
}

#[test]
fn what_a_file_has_added_is_dropped_unless_a_value_would_be_lost() {
    let db = plain_db(USERS);
    let (file, oracle) = (write_file(&db, "slugs.sql", SLUGS), plain_db(USERS));
    assert!(ends(0, &db, &["plan", &file]).stdout.contains("--reversible"));
    assert!(ends(0, &db, &["run", &file]).stdout.contains("drops what it adds"));
    let writes = "DELETE FROM users WHERE id > 300";
    for conn in [&db, &oracle] {
        conn.execute_batch(writes).unwrap();
    }
    for (write, undo) in [
        (
            "UPDATE users SET slug = 'NAME-1.' WHERE id = 1",
            "UPDATE users SET slug = 'name-1.' WHERE id = 1",
        ),
        // The default, and a missing row, may be the application's choice.
        (
            "UPDATE users SET slug = '' WHERE id = 1",
            "UPDATE users SET slug = 'name-1.' WHERE id = 1",
        ),
        (
            "UPDATE users SET slug = NULL WHERE id = 1",
            "UPDATE users SET slug = 'name-1.' WHERE id = 1",
        ),
        ("INSERT INTO users (name) VALUES ('New')", "DELETE FROM users WHERE id > 300"),
        (
            "DELETE FROM seen WHERE rowid = 8",
            "INSERT INTO seen SELECT 'Name-8.', at FROM seen LIMIT 1",
        ),
        ("INSERT INTO seen SELECT * FROM seen LIMIT 1", "DELETE FROM seen WHERE rowid > 8"),
    ] {
        db.execute_batch(write).unwrap();
        let before = state(&db);
        ends(6, &db, &["rollback", &file]).expect_words(&["has 1 ", "--drop-anyway"]);
        assert_eq!(state(&db), before);
        db.execute_batch(undo).unwrap();
    }
    ends(0, &db, &["rollback"]).expect_words(&["the newest migration is slugs"]);
    assert_eq!((state(&db), own_objects(&db).len()), (state(&oracle), 3));

    ends(0, &db, &["run", "slugs"]);
    db.execute_batch("UPDATE users SET slug = 'mine'").unwrap();
    ends(0, &db, &["rollback", &file, "--drop-anyway"]);
    assert_eq!(state(&db), state(&oracle));
}

#[test]
fn a_column_or_a_table_that_the_application_has_emptied_is_not_dropped() {
    for write in ["UPDATE users SET slug = ''", "DELETE FROM seen"] {
        let db = plain_db(USERS);
        let file = write_file(&db, "slugs.sql", SLUGS);
        ends(0, &db, &["run", &file]);
        db.execute_batch(write).unwrap();
        ends(6, &db, &["rollback", &file]).expect_words(&["differs"]);
    }
}

#[test]
fn a_cascade_from_a_new_table_has_no_rollback_by_dropping() {
    let link = "CREATE TABLE teams (id INTEGER PRIMARY KEY, size); INSERT INTO teams (id) VALUES (0), (1);
        ALTER TABLE users ADD team REFERENCES teams ON DELETE CASCADE; UPDATE users SET team = id % 2;";
    for (last, keys, code) in [
        ("DELETE FROM teams WHERE id = 1", "on", 2),
        ("REPLACE INTO teams VALUES (1, 5)", "on", 2),
        ("DROP TABLE teams; CREATE TABLE teams (id INTEGER PRIMARY KEY)", "on", 2),
        ("DELETE FROM teams WHERE id = 1", "off", 0),
        ("UPDATE teams SET size = 5", "on", 0),
    ] {
        let db = plain_db(USERS);
        let (file, original) = (write_file(&db, "m.sql", &format!("{link} {last}")), state(&db));
        ends(0, &db, &["run", &file, "--foreign-keys", keys, "--max-lock", "20s"]);
        let migrated = state(&db);
        ends(code, &db, &["rollback", &file]);
        assert_eq!(state(&db), if code == 0 { original } else { migrated }, "{last}, {keys}");
    }
}

#[test]
fn what_has_taken_the_name_of_an_addition_is_not_dropped() {
    let (index, table) =
        ("CREATE INDEX IF NOT EXISTS main.x ON users (name)", "CREATE TABLE x (a)");
    let trigger = "CREATE TRIGGER x AFTER DELETE ON users BEGIN SELECT 'a'; END";
    for (first, later, is_by_hand) in [
        (index, "DROP INDEX x; CREATE UNIQUE INDEX x ON users (name)".to_owned(), true),
        (trigger, format!("DROP TRIGGER x; {}", trigger.replace("'a'", "'A'")), true),
        (index, format!("DROP INDEX x; {index}"), false),
        (table, "ALTER TABLE x ADD b".to_owned(), false),
    ] {
        let db = plain_db(USERS);
        let file = write_file(&db, "first.sql", first);
        for verb in ["run", "rollback", "run"] {
            ends(0, &db, &[verb, &file]);
        }
        if is_by_hand {
            db.execute_batch(&later).unwrap();
        } else {
            ends(0, &db, &["run", &write_file(&db, "later.sql", &later)]);
        }
        let before = state(&db);
        ends(2, &db, &["rollback", &file]).expect_words(&["later migration"]);
        assert_eq!(state(&db), before, "{later}");
    }
}

/// Writes the new column after the first commit of a rollback, and so after its search for such values.
struct LateWriter<'p>(&'p Path, &'p str, std::sync::Once);

impl Monitor for LateWriter<'_> {
    fn progress(&self, _: &Progress) {}

    fn note(&self, _: &str) {}

    fn warn(&self, _: &str) {}

    fn commit(&self, done: bool) {
        if done {
            self.2.call_once(|| Connection::open(self.0).unwrap().execute_batch(self.1).unwrap());
        }
    }
}

#[test]
fn a_value_that_is_written_during_the_rollback_stops_it() {
    for write in [
        "UPDATE users SET slug = 'late' WHERE id = 3",
        "UPDATE users SET slug = '' WHERE id = 3",
        "DELETE FROM seen",
    ] {
        let db = plain_db(USERS);
        let (path, file) =
            (Path::new(db.db()), Migration::parse(SLUGS, "slugs.sql".as_ref()).unwrap());
        dotfill::run(path, &file, &Options::new()).unwrap();
        let writer = LateWriter(path, write, std::sync::Once::new());
        let error = engine::rollback(path, &file, &RunOptions::default(), &writer).unwrap_err();
        assert!(error.to_string().contains("has just written"), "{write}: {error}");
        assert_eq!(db.texts("SELECT slug FROM users WHERE id = 4"), [Some("name-4.".to_owned())]);
        assert_eq!(own_objects(&db).len(), 3, "{:?}", own_objects(&db));
    }
}

#[test]
fn a_file_that_has_changed_values_needs_its_down_migration() {
    let db = plain_db(USERS);
    let (file, original) =
        (write_file(&db, "cents.sql", "UPDATE users SET price = price * 100"), state(&db));
    ends(0, &db, &["run", &file]);
    let converted = state(&db);
    ends(2, &db, &["rollback", &file]).expect_words(&["no down migration", "--reversible"]);
    write_file(&db, "cents.down.sql", "UPDATE users SET price = price / 100");
    let later = write_file(&db, "later.sql", "CREATE INDEX by_price ON users (price)");
    ends(0, &db, &["run", &later]);
    ends(2, &db, &["rollback", &file]).expect_words(&["later migration later"]);
    ends(0, &db, &["rollback"]);
    assert_eq!(state(&db), converted);
    for _ in 0..2 {
        ends(0, &db, &["rollback", "cents"]);
        assert_eq!(state(&db), original);
    }
    ends(0, &db, &["run", &file]);
    std::fs::remove_file(&file).unwrap();
    ends(2, &db, &["rollback"]).expect_words(&["keeps none of its statements"]);
    ends(0, &db, &["run", "cents"]);
    assert_eq!(state(&db), converted);
}

#[test]
fn a_folder_goes_back_file_by_file_unless_the_user_has_asked_for_a_group() {
    let db = plain_db(USERS);
    let folder = write_dbmate(&db, "1_notes", "CREATE TABLE notes (body);", "DROP TABLE notes;");
    ends(0, &db, &["run", &folder]);
    let first = state(&db);
    let fill = "ALTER TABLE users ADD cents INT; UPDATE users SET cents = price * 100;";
    write_dbmate(
        &db,
        "2_fill",
        fill,
        "UPDATE users SET price = cents / 100; ALTER TABLE users DROP cents;",
    );
    write_dbmate(
        &db,
        "3_drop",
        "ALTER TABLE users DROP price;",
        "ALTER TABLE users ADD price INT;",
    );
    let versions = || db.texts("SELECT version FROM schema_migrations").len();
    for rollback in [&["rollback", folder.as_str()][..], &["rollback"]] {
        for (flags, steps) in [(&[][..], &[2, 1][..]), (&["--together"], &[1])] {
            ends(0, &db, &[&["run", &folder], flags].concat());
            assert_eq!((versions(), own_objects(&db).len()), (3, 3));
            ends(2, &db, &["rollback", "2-fill"]).expect_words(&["cannot be rolled back alone"]);
            for left in steps {
                ends(0, &db, rollback);
                assert_eq!(versions(), *left, "{flags:?}, {rollback:?}");
            }
            assert_eq!((state(&db), own_objects(&db).len()), (first.clone(), 3));
        }
    }
    ends(0, &db, &["rollback", &folder]);
    assert_eq!(versions(), 0);
}

#[test]
fn an_open_file_still_knows_what_a_closed_one_has_built_on_it() {
    let db = plain_db(USERS);
    let open = write_file(&db, "open.sql", "UPDATE users SET price = price * 100");
    let closed =
        write_file(&db, "closed.sql", "UPDATE users SET name = 'password' WHERE price > 9");
    ends(0, &db, &["run", &open, "--in-place"]);
    ends(0, &db, &["run", &closed]);
    assert!(
        row_lines(&db, "SELECT 1 FROM _dotfill_migrations WHERE instr(text, 'password')")
            .is_empty()
    );
    ends(2, &db, &["rollback", &open]).expect_words(&["closed"]);
    ends(0, &db, &["close", &open]);
    assert_eq!(own_objects(&db).len(), 3, "{:?}", own_objects(&db));
}
