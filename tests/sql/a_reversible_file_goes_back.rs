//! After the rollback of a reversible file, the database equals a mirror that has never seen the file and has got the same
//! writes in their old form. Where that has no known answer, the rollback stops and changes nothing.

use std::path::PathBuf;

use dotfill::internal::engine::{self, Outcome, RunError};
use dotfill::internal::monitor::Quiet;
use dotfill::migration::Migration;

use crate::program::Program;
use crate::sql_file::{SqlFile, connect, contents};

/// More rows than the switch changes itself in `users` and `posts`, and fewer in `kinds`.
pub const BLOG: &str = "
    CREATE TABLE users (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, email TEXT UNIQUE, score REAL, note TEXT DEFAULT 'none');
    CREATE TABLE posts (id INTEGER PRIMARY KEY, user INT REFERENCES users ON DELETE CASCADE ON UPDATE CASCADE, title TEXT);
    CREATE INDEX posts_user ON posts (user);
    CREATE TABLE tags (post INT, tag TEXT);
    CREATE TABLE kinds (code TEXT PRIMARY KEY, label TEXT NOT NULL) WITHOUT ROWID;
    CREATE TABLE audit (what);
    CREATE TRIGGER audit AFTER UPDATE OF title ON posts BEGIN INSERT INTO audit VALUES (NEW.id); END;
    CREATE VIEW titles AS SELECT title FROM posts;
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 120)
    INSERT INTO users SELECT i, 'Name ' || i, 'u' || i || '@x', i / 3.0, 'note ' || i FROM n;
    INSERT INTO posts SELECT id, id, 'Title ' || id FROM users;
    INSERT INTO tags SELECT id / 2, 't' FROM posts;
    INSERT INTO kinds VALUES ('a', 'A'), ('b', 'B');";

pub const POINTS: &str = "ALTER TABLE users ADD points INT; UPDATE users SET points = round(score * 10); ALTER TABLE users DROP score;";
pub const POINTS_DOWN: &str = "ALTER TABLE users ADD score REAL; UPDATE users SET score = points / 10.0; ALTER TABLE users DROP points;";

pub struct Trip {
    pub scene: SqlFile,
    pub mirror: PathBuf,
}

impl Trip {
    /// Runs `up` reversibly.
    #[track_caller]
    pub fn new(more: &str, up: &str) -> Self {
        let mut scene = SqlFile::new(&format!("{BLOG} {more}"), up);
        let mirror = scene.folder.path("mirror.db");
        std::fs::copy(&scene.db, &mirror).unwrap();
        (scene.options.sql.reversible, scene.options.tuning.batch_rows_max) = (true, 1000);
        assert!(scene.run().script.unwrap().can_roll_back);
        Self { scene, mirror }
    }

    pub fn down(mut self, sql: &str) -> Self {
        let path = self.scene.folder.path("m.down.sql");
        std::fs::write(&path, sql).unwrap();
        self.scene.options.sql.down = Some(Migration::load_down(&path).unwrap());
        self
    }

    /// A write of the new version, and its old form.
    #[track_caller]
    pub fn write(self, new: &str, old: &str) -> Self {
        self.scene.write(&format!("PRAGMA foreign_keys = ON; {new}"));
        connect(&self.mirror)
            .execute_batch(&format!("PRAGMA foreign_keys = ON; {old}"))
            .expect(old);
        self
    }

    #[track_caller]
    pub fn both(self, sql: &str) -> Self {
        self.write(sql, sql)
    }

    #[track_caller]
    pub fn prepared(mut self) -> Self {
        self.scene.options.sql.prepare = true;
        assert_eq!(self.scene.rollback().outcome, Outcome::Interrupted);
        self.scene.options.sql.prepare = false;
        self
    }

    /// Returns what the rollback has listed.
    #[track_caller]
    pub fn goes_back(&self) -> Vec<String> {
        self.has_gone_back(self.scene.rollback())
    }

    #[track_caller]
    pub fn has_gone_back(&self, report: engine::RollbackReport) -> Vec<String> {
        let (got, wanted) = (contents(&self.scene.db), contents(&self.mirror));
        let differs =
            got.keys().chain(wanted.keys()).find(|name| got.get(*name) != wanted.get(*name));
        assert_eq!(
            (report.outcome, differs),
            (Outcome::Complete, None),
            "{}",
            self.scene.migration().text
        );
        let counters =
            "SELECT group_concat(name || seq) FROM (SELECT * FROM sqlite_sequence ORDER BY 1)";
        let mirrored: String =
            connect(&self.mirror).query_row(counters, [], |row| row.get(0)).unwrap();
        assert_eq!(self.scene.read(counters), mirrored);
        assert_eq!(
            self.scene.read("SELECT name FROM sqlite_schema WHERE name GLOB '_dotfill_cut*'"),
            ""
        );
        report.kept
    }

    /// Goes back to the exact definitions. Returns whether table `old` then has another b-tree than `new` had.
    #[track_caller]
    fn is_copied_back(&self, new: &str, old: &str) -> bool {
        let root = |name: &str| {
            self.scene.read(&format!("SELECT rootpage FROM sqlite_schema WHERE name = '{name}'"))
        };
        let before = root(new);
        self.goes_back();
        let sql = "SELECT group_concat(sql ORDER BY name, type) FROM sqlite_schema WHERE name NOT GLOB '_dotfill*'";
        let texts = |db| connect(db).query_row(sql, [], |row| row.get::<_, String>(0)).unwrap();
        assert_eq!(texts(&self.scene.db), texts(&self.mirror));
        root(old) != before
    }

    #[track_caller]
    pub fn stops(self, words: &str) -> Self {
        let own = || {
            let mut all = contents(&self.scene.db);
            all.retain(|name, _| !name.contains("_dotfill"));
            all
        };
        let before = own();
        let error = self.scene.try_rollback().expect_err(words);
        assert!(
            matches!(error, RunError::Blocked { .. }) && error.to_string().contains(words),
            "{error}"
        );
        assert!(own() == before, "{error}");
        self
    }
}

#[test]
#[ignore = "slow"]
fn on_an_idle_database_every_file_returns_without_a_down_file() {
    for up in [
        POINTS,
        "ALTER TABLE tags RENAME post TO x; ALTER TABLE tags RENAME tag TO post; ALTER TABLE tags RENAME x TO tag; DROP TABLE tags",
        "ALTER TABLE tags DROP post; DROP TABLE tags",
        "INSERT INTO tags VALUES (0, 'x'); UPDATE tags SET tag = 'y' WHERE rowid = 5; DROP TABLE tags",
        "DROP VIEW titles; DROP TABLE posts; DROP TABLE kinds; DROP TABLE tags; DROP TABLE users",
        "ALTER TABLE users RENAME TO people; ALTER TABLE posts RENAME user TO person; DROP INDEX posts_user",
        "UPDATE users SET id = id - 1; UPDATE posts SET title = upper(title); UPDATE kinds SET code = upper(code)",
        "CREATE TEMP TABLE x AS SELECT DISTINCT * FROM tags; DELETE FROM tags; INSERT INTO tags SELECT * FROM x",
        "INSERT INTO users (name) VALUES ('seed'); DELETE FROM users WHERE id = 3; INSERT INTO kinds VALUES ('c', 'C')",
        "ALTER TABLE kinds RENAME TO x; ALTER TABLE tags RENAME TO kinds; ALTER TABLE x RENAME TO tags",
        "ALTER TABLE users RENAME name TO old_name; ALTER TABLE users ADD name; CREATE UNIQUE INDEX i ON posts (title)",
        "CREATE VIRTUAL TABLE f USING fts5 (name, content = users); INSERT INTO f (f) VALUES ('rebuild')",
        "CREATE TABLE t (id TEXT PRIMARY KEY, title); INSERT INTO t SELECT id, title FROM posts WHERE id % 2;
         DROP VIEW titles; DROP TABLE posts; ALTER TABLE t RENAME TO posts",
    ] {
        Trip::new("", up).goes_back();
    }
    let trip = Trip::new(
        "ANALYZE; PRAGMA user_version = 3",
        "DROP INDEX posts_user; PRAGMA user_version = 4",
    );
    trip.goes_back();
    assert_eq!(trip.scene.read("SELECT stat FROM sqlite_stat1 WHERE idx = 'posts_user'"), "120 1");
    assert_eq!(trip.scene.read("PRAGMA user_version"), "3");
}

#[test]
fn the_statistics_of_the_file_go_and_later_ones_stay() {
    let (up, all) = (
        "DELETE FROM posts WHERE id % 2; ANALYZE; PRAGMA optimize",
        "SELECT stat FROM sqlite_stat1",
    );
    let trip = Trip::new("", up);
    trip.goes_back();
    assert_eq!(
        trip.scene.read("SELECT name FROM sqlite_schema WHERE name GLOB '*sqlite_stat*'"),
        ""
    );
    let trip = Trip::new("ANALYZE posts", up).prepared();
    trip.goes_back();
    assert_eq!(trip.scene.read(all), "120 1");
    let trip = Trip::new("", up).both("INSERT INTO kinds VALUES ('c', 'C'); ANALYZE kinds");
    trip.goes_back();
    assert_eq!(trip.scene.read(&format!("{all} WHERE tbl = 'kinds'")), "3 1");
}

#[test]
fn a_dropped_value_follows_its_row_and_goes_to_no_other() {
    let writes = |n: u32| {
        format!(
            "UPDATE users SET id = id + 500 WHERE id = {n}; UPDATE users SET name = 'x' WHERE id = {n} + 500;
             DELETE FROM users WHERE id = {n} + 1; INSERT INTO users (id) VALUES ({n} + 1);
             REPLACE INTO users (id, email) VALUES ({n} + 2, 'u' || ({n} + 3) || '@x'); INSERT OR ABORT INTO users (id) VALUES ({n} + 3);
             INSERT OR IGNORE INTO users (id) VALUES ({n} + 4); UPDATE users SET name = 'y' WHERE id = {n} + 5;
             INSERT INTO users (id) VALUES ({n} + 4) ON CONFLICT DO UPDATE SET name = 'z';
             UPDATE OR REPLACE users SET id = {n} + 7 WHERE id = {n} + 6;
             PRAGMA recursive_triggers = ON; REPLACE INTO users (id) VALUES ({n} + 8)"
        )
    };
    let trip =
        Trip::new("", "ALTER TABLE users DROP note").both(&writes(10)).prepared().both(&writes(50));
    assert_eq!(
        trip.both("INSERT INTO users (id) VALUES (900); DELETE FROM users WHERE id = 900")
            .goes_back(),
        [""; 0]
    );
}

#[test]
fn a_cell_that_was_changed_and_changed_back_keeps_the_written_value() {
    let (new, old) = (
        |id: u32| {
            format!(
                "UPDATE users SET points = points + 1 WHERE id = {id}; UPDATE users SET points = points - 1 WHERE id = {id}"
            )
        },
        |id: u32| format!("UPDATE users SET score = round(score * 10) / 10 WHERE id = {id}"),
    );
    let trip = Trip::new("", POINTS)
        .down(POINTS_DOWN)
        .write(&new(1), &old(1))
        .prepared()
        .write(&new(2), &old(2));
    trip.both("UPDATE users SET name = 'x' WHERE id = 4").goes_back();
}

#[test]
fn restored_children_follow_their_foreign_keys() {
    let more = "CREATE TABLE likes (post REFERENCES posts ON DELETE CASCADE, user REFERENCES users ON DELETE SET NULL ON UPDATE SET NULL);
                INSERT INTO likes SELECT id, 121 - id FROM posts";
    let writes = "DELETE FROM users WHERE id IN (2, 3); UPDATE users SET id = 500 WHERE id = 4; INSERT INTO users (id) VALUES (2)";
    Trip::new(more, "DELETE FROM posts WHERE id % 2 = 0").both(writes).goes_back();
    Trip::new(more, "DROP TABLE likes").both(writes).goes_back();
    let strict = "CREATE TABLE likes (user REFERENCES users); INSERT INTO likes VALUES (2)";
    Trip::new(strict, "DROP TABLE likes")
        .write("DELETE FROM users WHERE id = 2", "")
        .stops("restored rows of \"likes\" refer to it");
}

#[test]
fn a_taken_key_is_named_and_the_restored_children_stay_with_their_parent() {
    let trip = Trip::new("", "DELETE FROM users WHERE id % 2 = 0")
        .write("INSERT INTO users (id) VALUES (2), (4), (300); UPDATE users SET email = 'u6@x' WHERE id = 300", "")
        .stops("row (4): it has taken the unique \"id\" of the former row (4)")
        .write("DELETE FROM users WHERE id = 2; UPDATE users SET id = 200 WHERE id = 4", "")
        .stops("row (300): it has taken the unique \"email\" of the former row (6)");
    trip.write(
        "UPDATE users SET email = NULL WHERE id = 300",
        "INSERT INTO users (id) VALUES (200), (300)",
    )
    .goes_back();
}

#[test]
#[ignore = "slow"]
fn a_table_is_copied_only_if_its_rows_or_their_storage_differ() {
    let old = "k TEXT PRIMARY KEY, a INT NOT NULL CHECK (a > 0), b TEXT DEFAULT 'x', c UNIQUE";
    let more = format!(
        "CREATE TABLE t ({old}); CREATE INDEX t_b ON t (b) WHERE b > 'N';
         INSERT INTO t SELECT email, id, name, id FROM users; DELETE FROM t WHERE a = 9"
    );
    let writes = "UPDATE t SET k = 'moved' WHERE a = 3; DELETE FROM t WHERE a = 4; REPLACE INTO t VALUES ('u5@x', 500, 'Z', 6)";
    for (from, to, rows, is_copied) in [
        ("DEFAULT 'x'", "NOT NULL CHECK (b <> '')", "* FROM t", false),
        ("a INT", "\"a\" BIGINT", "* FROM t ORDER BY k", false),
        ("", "", "k, a, iif(a = 3, 'lost', b), c FROM t", true),
        ("", "", "k, a, b, iif(a = 90, 90.0, c) FROM t", true),
        ("", "", "* FROM t WHERE a <> 90", true),
        ("", "", "* FROM t UNION ALL VALUES ('made', 1, '', 0)", true),
        (" NOT NULL", "", "* FROM t", true),
        ("a > 0", "a > -1", "* FROM t", true),
        ("b TEXT", "b", "* FROM t", true),
        ("b TEXT", "b TEXT COLLATE NOCASE", "* FROM t", true),
        ("KEY", "KEY DESC", "* FROM t", true),
    ] {
        let up = format!(
            "CREATE TABLE n ({}); INSERT INTO n SELECT {rows}; DROP TABLE t; ALTER TABLE n RENAME TO t;
             CREATE INDEX t_b ON t (b) WHERE b > 'n'",
            old.replace(from, to)
        );
        let trip = Trip::new(&more, &up).down("SELECT 1").both(writes);
        assert_eq!(trip.is_copied_back("t", "t"), is_copied, "{up}");
    }
    // The rows are older than `d`, and show its default.
    let up = "CREATE TABLE n (k INTEGER PRIMARY KEY); INSERT INTO n SELECT k FROM t; DROP TABLE t;
              ALTER TABLE n RENAME TO t; ALTER TABLE t ADD d DEFAULT 2";
    Trip::new(
        "CREATE TABLE t (k INTEGER PRIMARY KEY, d DEFAULT 1); INSERT INTO t VALUES (1, 2)",
        up,
    )
    .goes_back();
}

#[test]
fn renames_go_back_without_a_copy_and_spare_a_later_table() {
    let up = "ALTER TABLE users RENAME TO people; ALTER TABLE people RENAME id TO n; ALTER TABLE posts RENAME user TO person";
    let trip = Trip::new("", up)
        .write("INSERT INTO people (n) VALUES (900)", "INSERT INTO users (id) VALUES (900)");
    assert!(!trip.is_copied_back("people", "users"));
    assert!(!Trip::new("", up).prepared().is_copied_back("posts", "posts"));
    let later = |parent: &str| {
        format!("CREATE TABLE later (x REFERENCES {parent}); INSERT INTO later VALUES (1)")
    };
    let trip = Trip::new("", up).down("ALTER TABLE people RENAME TO users");
    trip.write(&later("people"), &later("users")).goes_back();
}

#[test]
fn a_table_that_has_got_a_key_goes_back_with_its_writes() {
    let up = "CREATE TABLE n (id INTEGER PRIMARY KEY, post INT, tag TEXT); INSERT INTO n (post, tag) SELECT * FROM tags;
              DROP TABLE tags; ALTER TABLE n RENAME TO tags";
    let trip = Trip::new("DELETE FROM tags WHERE post = 2", up);
    trip.both("DELETE FROM tags WHERE post = 9; INSERT INTO tags (post) VALUES (1)").goes_back();
}

#[test]
fn few_and_many_lost_columns_return_and_few_leave_the_indexes_alone() {
    let more = "CREATE TABLE t (k TEXT PRIMARY KEY, a DEFAULT 1, b, c, d, e);
                INSERT INTO t SELECT email, nullif(id, 7), score, name, id, note FROM users";
    let root = "SELECT rootpage FROM sqlite_schema WHERE name = 'sqlite_autoindex_t_1'";
    for (columns, keeps_index) in [("abcd", true), ("abcde", false)] {
        let up = columns
            .chars()
            .fold(String::new(), |up, name| format!("{up} ALTER TABLE t DROP {name};"));
        // The table is copied because the down file writes it.
        let trip = Trip::new(more, &up).down("ALTER TABLE t ADD z; UPDATE t SET z = 1");
        let trip = trip.both("REPLACE INTO t (k) VALUES ('u3@x')").prepared();
        let trip = trip
            .both("UPDATE t SET k = 'new' WHERE k = 'u4@x'; REPLACE INTO t (k) VALUES ('u120@x')");
        let before = trip.scene.read(root);
        trip.goes_back();
        assert_eq!(trip.scene.read(root) == before, keeps_index);
    }
}

#[test]
fn no_trigger_fires_in_the_down_file() {
    let trip = Trip::new("", "UPDATE posts SET title = title || '!'")
        .down("UPDATE posts SET title = rtrim(title, '!')");
    trip.write(
        "UPDATE posts SET title = 'new!' WHERE id = 1",
        "UPDATE posts SET title = 'new' WHERE id = 1",
    )
    .goes_back();
}

#[test]
#[ignore = "slow"]
fn a_write_without_an_old_form_stops_the_rollback() {
    let (new, old) =
        ("UPDATE users SET points = 5 WHERE id = 7", "UPDATE users SET score = 0.5 WHERE id = 7");
    let trip = Trip::new("", POINTS).prepared().write(new, old).stops("row (7): column \"points\"");
    let trip = trip
        .down("ALTER TABLE users ADD score; UPDATE users SET score = random()")
        .stops("random values");
    trip.down(POINTS_DOWN).goes_back();

    let sums = "CREATE TABLE sums (post INTEGER PRIMARY KEY, n); INSERT INTO sums SELECT post, count(*) FROM tags GROUP BY post; DROP TABLE tags";
    let trip = Trip::new("", sums).down("CREATE TABLE tags (post, tag); DROP TABLE sums");
    let mut trip = trip.write("UPDATE sums SET n = 9 WHERE post = 5", "").stops("row (5)");
    trip.scene.options.sql.drop_anyway = true;
    assert_eq!(trip.goes_back().len(), 1);

    for (up, write, words) in [
        (
            "UPDATE users SET name = upper(name)",
            "INSERT INTO users (name) VALUES ('A')",
            "converted",
        ),
        (
            "UPDATE kinds SET code = upper(code)",
            "DELETE FROM kinds WHERE code = 'A'",
            "former self",
        ),
        ("UPDATE posts SET id = id - 1", "DELETE FROM posts WHERE id = 50", "former self"),
        (
            "DELETE FROM kinds WHERE code = 'a'",
            "INSERT INTO kinds VALUES ('a', 'new')",
            "row ('a'): it has taken",
        ),
        ("ALTER TABLE kinds DROP label", "INSERT INTO kinds VALUES ('c')", "NOT NULL"),
        (
            "INSERT INTO users (id) VALUES (500)",
            "INSERT INTO posts (user) VALUES (500)",
            "the file has made",
        ),
        (POINTS, "ALTER TABLE users ADD more", "was altered"),
    ] {
        Trip::new("", up).write(write, "").stops(words);
    }
}

#[test]
fn a_down_file_that_drops_a_new_column_lists_its_writes() {
    let trip = Trip::new("", &format!("{POINTS} ALTER TABLE users ADD nick"))
        .write("UPDATE users SET nick = 'n' WHERE id = 1", "");
    let listed = trip
        .stops("is new")
        .down(&format!("{POINTS_DOWN} ALTER TABLE users DROP nick"))
        .goes_back();
    assert_eq!(
        listed,
        ["users (1): column \"nick\" was written since, and the down file drops it"]
    );
}

#[test]
fn a_later_file_waits_for_close_which_removes_a_prepared_rollback() {
    let Trip { mut scene, .. } = Trip::new("", POINTS).prepared();
    let (first, later) = (scene.migration(), scene.folder.path("later.sql"));
    (scene.file, scene.options.sql.reversible) = (later, false);
    scene.edit("UPDATE users SET name = 'x'");
    scene.fails(&["is reversible", "dotfill close m"]);
    engine::close(&scene.db, &first, &scene.options, &Quiet).unwrap();
    let ours = "SELECT name FROM sqlite_schema WHERE name GLOB '*_dotfill_back*' OR name GLOB '_dotfill_cut*'";
    assert_eq!(
        (scene.read(ours), scene.read("SELECT id FROM _dotfill_migrations")),
        (String::new(), "m".to_owned())
    );
    scene.run();
}

#[test]
fn a_folder_goes_back_one_file_at_a_time_with_its_own_way_down() {
    let program = Program::new(&format!("PRAGMA journal_mode = WAL; {BLOG}"));
    let file = |up: &str, down: &str| format!("-- migrate:up\n{up}\n-- migrate:down\n{down}\n");
    program.write(
        "db/1_nick.sql",
        &file("ALTER TABLE users ADD nick;", "ALTER TABLE users DROP nick;"),
    );
    program.write("db/2_points.sql", &file(POINTS, POINTS_DOWN));
    let run = "dotfill run db --db a.db --reversible";
    program.ends(0, "plan db --reversible").says(&[run]);
    program.ends(0, "run db --reversible").says(&["1-nick is closed"]);
    program.ask("UPDATE users SET points = 5 WHERE id = 2");
    let applied = "SELECT group_concat(version) FROM schema_migrations";
    program.ends(0, "rollback db").says(&[run]);
    assert_eq!(
        program.ask(&format!("{applied}; SELECT round(score, 3) FROM users WHERE id < 3")),
        "1\n0.333\n0.5"
    );
    program.ends(0, "rollback db").says(&["by its down migration"]);
    assert_eq!(
        program.ask(&format!("{applied}; SELECT count(*) FROM pragma_table_info('users')")),
        "\n5"
    );
    program.ends(0, "run db");
    assert_eq!(
        program.ask(&format!("{applied}; SELECT points, nick FROM users WHERE id = 2")),
        "1,2\n5|"
    );
}

#[test]
#[ignore = "slow"]
fn the_writes_of_other_migrations_reach_the_logs() {
    let program = || {
        let program = Program::new(&format!(
            "PRAGMA journal_mode = WAL; {BLOG} CREATE INDEX i ON users (name); UPDATE users SET name = NULL WHERE id = 7"
        ));
        program.write("m.sql", "ALTER TABLE users DROP note;");
        program
    };
    let name = "SELECT quote(name) FROM users WHERE id = 7; PRAGMA integrity_check";
    let fill = "id = 'fill'\n[[change]]\nkind = 'column'\ntable = 'users'\ncolumn = 'name'\ntype = 'TEXT'\nvalue = 'email'";
    for triggers in ["allow", "skip"] {
        let program = program();
        program.write("fill.toml", fill);
        program.ends(0, "run m.sql --reversible");
        program.ends(0, &format!("run fill.toml --close --user-triggers {triggers}"));
        program.ends(4, "rollback m.sql --prepare");
        program.ends(4, "status").says(&["dotfill rollback m --db"]);
        program.ends(0, "rollback m.sql");
        assert_eq!(program.ask(name), "'u7@x'\nok");
    }
    let program = program();
    program.write("earlier.sql", "UPDATE users SET name = 'x';");
    program.ends(0, "run earlier.sql --in-place --user-triggers skip");
    program.ends(4, "run m.sql --prepare");
    program.ends(0, "rollback earlier.sql");
    program.ends(0, "run m.sql");
    assert_eq!(program.ask(name), "NULL\nok");
}

#[test]
#[ignore = "slow"]
fn a_write_that_changes_only_the_type_is_a_write() {
    let typeless = "CREATE TABLE settings (id INTEGER PRIMARY KEY, value, old TEXT);
        INSERT INTO settings SELECT id, 5, note FROM users;";
    let [first, second] =
        [10, 11].map(|id| format!("UPDATE settings SET value = 5.0 WHERE id = {id}"));
    for up in [
        "ALTER TABLE settings DROP old",
        "DELETE FROM settings WHERE id = 1; ALTER TABLE settings DROP old",
        "UPDATE settings SET old = upper(old)",
    ] {
        Trip::new(typeless, up).both(&first).prepared().both(&second).goes_back();
    }

    Trip::new(typeless, "UPDATE settings SET value = value + 1")
        .write("UPDATE settings SET value = 6.0 WHERE id = 10", "")
        .stops("the file has converted it");
    Trip::new(typeless, "ALTER TABLE settings ADD more DEFAULT 1")
        .write("INSERT INTO settings (id, more) VALUES (500, 1.0)", "")
        .stops("is new");
    let fractions = format!("{typeless} UPDATE settings SET value = 5.25;");
    Trip::new(&fractions, "UPDATE settings SET value = CAST(value * 10 AS INT)")
        .down("UPDATE settings SET value = value / 10")
        .write("UPDATE settings SET value = 50.0 WHERE id = 10", &first)
        .goes_back();
}

#[test]
fn a_key_may_have_a_column_twice() {
    for kind in ["", "WITHOUT ROWID"] {
        let program = Program::new(&format!(
            "CREATE TABLE t (a TEXT, x, PRIMARY KEY (a COLLATE NOCASE, a)) {kind};
             INSERT INTO t VALUES ('a', 1), ('A', 2), ('b', 3)"
        ));
        program.write("m.sql", "ALTER TABLE t DROP COLUMN x");
        program.ends(0, "run m.sql --reversible");
        program.ask("UPDATE t SET a = 'c' WHERE a = 'A'");
        program.ends(0, "rollback m.sql");
        assert_eq!(program.ask("SELECT * FROM t ORDER BY a"), "a|1\nb|3\nc|2");
    }
}

#[test]
fn a_write_outside_the_rows_that_the_file_selects_needs_no_conversion() {
    let metrics = "CREATE TABLE metrics (id INTEGER PRIMARY KEY, kind TEXT, value REAL);
        INSERT INTO metrics SELECT id, iif(id % 2, 'share', 'loss'), 0.5 FROM users";
    let start =
        || Trip::new(metrics, "UPDATE metrics SET value = value * 100 WHERE kind = 'share'");
    start()
        .both("UPDATE metrics SET value = 2 WHERE id = 2; INSERT INTO metrics VALUES (500, 'loss', 3)")
        .prepared()
        .both("UPDATE metrics SET value = 4 WHERE id = 4")
        .goes_back();

    for write in [
        "UPDATE metrics SET value = 70 WHERE id = 1",
        "INSERT INTO metrics VALUES (500, 'share', 70)",
        "UPDATE metrics SET value = 70 WHERE id = 1; UPDATE metrics SET kind = 'loss' WHERE id = 1",
        "UPDATE metrics SET value = 70, kind = 'loss' WHERE id = 1",
    ] {
        start().both(write).stops("the file has converted it");
    }
}
