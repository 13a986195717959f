//! An index over a value that the application's `SQLite` may treat differently is refused, and a statement gets a warning.

use dotfill::internal::engine::{self, RunOptions};
use dotfill::internal::monitor::{Monitor, Progress};
use parking_lot::Mutex;

use crate::older::Older;
use crate::program::Program;
use crate::sql_file::{AfterCommit, SqlFile};
use crate::sqlite_judges_every_index::compile_extension;

const USERS: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, mail TEXT, name TEXT);
    INSERT INTO t VALUES (1, 'ann@new', 'Ann'), (2, CAST('bob@old' AS BLOB), 'Bob');";
const OPTION: &str = "LIKE_DOESNT_MATCH_BLOBS";

fn with(schema: &str, sql: &str) -> Program {
    let program = Program::new(&format!("{USERS} {schema}"));
    program.write("m.sql", sql);
    program
}

#[test]
fn an_index_that_matches_a_blob_is_refused_in_every_version() {
    let own = format!("m.sql --sqlite-version {}", rusqlite::version());
    for (schema, sql) in [
        ("", "CREATE INDEX i ON t (id) WHERE id > 0 AND mail NOT LIKE '%@old'"),
        ("", "CREATE INDEX i ON t (glob('b*', ifnull(mail, '')))"),
        ("", "CREATE INDEX i ON t (name LIKE mail)"),
        ("", "ALTER TABLE t ADD g AS (mail GLOB '*d'); CREATE INDEX i ON t (g)"),
        (
            "",
            "ALTER TABLE t RENAME mail TO m; ALTER TABLE t RENAME TO u; CREATE INDEX i ON u (m LIKE 'b%')",
        ),
        (
            "",
            "CREATE TABLE u (k, m); INSERT INTO u SELECT id, mail FROM t; CREATE INDEX i ON u (m LIKE 'b%')",
        ),
        ("CREATE INDEX i ON t (name LIKE 'b%')", "UPDATE t SET name = mail"),
        ("CREATE INDEX i ON t (name LIKE 'b%')", "INSERT INTO t (name) VALUES ('a'), (x'62')"),
        ("CREATE INDEX i ON t (mail LIKE 'b%')", "DELETE FROM t WHERE id = 2"),
        (
            "INSERT INTO t (id) SELECT -value FROM generate_series(1, 60000)",
            "CREATE INDEX i ON t (mail LIKE 'b%')",
        ),
    ] {
        with(schema, sql).refuses("plan", &own, &["index \"i\"", OPTION]);
    }
}

#[test]
#[ignore = "slow"]
fn a_first_blob_at_any_commit_leaves_a_sound_file() {
    for first in ["", "ALTER TABLE t DROP old;"] {
        for at in 1.. {
            let mut scene = SqlFile::new(
                "",
                &format!("{first} CREATE INDEX i ON t (id) WHERE mail NOT LIKE 'b%'"),
            );
            scene.options = RunOptions::default();
            scene.options.tuning.hold_ms = 200;
            scene.options.sql.online_indexes = first.is_empty();
            scene.options.sql.atomic = !first.is_empty();
            let mut application = Older::open(&scene.db);
            application.ask(
                "CREATE TABLE t (id INTEGER PRIMARY KEY, mail, padding, old);
                 INSERT INTO t SELECT value, 'ann', zeroblob(1000), 1 FROM generate_series(1, 200); SELECT 1",
            );
            let mut commits = 0;
            let monitor = AfterCommit(Mutex::new(|| {
                commits += 1;
                if commits == at {
                    application.ask("UPDATE t SET mail = x'62' WHERE id = 7; SELECT 1");
                }
            }));
            let ended = engine::run(&scene.db, &scene.migration(), &scene.options, &monitor);
            application.assert_sound();
            let Err(error) = ended else {
                assert!(at > 3, "only a BLOB that follows the index is allowed");
                break;
            };
            assert!(error.to_string().contains(OPTION), "{at}: {error}");
        }
    }
}

#[test]
fn like_and_glob_keep_their_results_beside_an_index_that_is_guarded() {
    let values = "VALUES (NULL), (''), ('a'), ('A'), ('a%'), ('_'), ('%'), ('*'), ('[a-b]'), ('[^a]*'), ('?'), ('\\_'),
        (char(233)), (char(201)), ('a' || char(0) || 'b'), (1), (1.5), ('1%')";
    let scene = SqlFile::new(
        &format!(
            "CREATE TABLE t (a, b, found); CREATE INDEX i ON t (a LIKE b, a GLOB b);
             WITH v(x) AS ({values}) INSERT INTO t SELECT one.x, other.x, 0 FROM v AS one, v AS other"
        ),
        "INSERT INTO t SELECT b, a, 1 FROM t;
         UPDATE t SET found = json_array(a LIKE b, a GLOB b, a LIKE b ESCAPE '\\', a LIKE b ESCAPE '%')",
    );
    let wanted = scene.in_one_go().unwrap();
    scene.run();
    crate::sql_file::assert_same(&crate::sql_file::contents(&scene.db), &wanted, &"");
    assert_eq!(scene.read("PRAGMA integrity_check"), "ok");
}

/// Lets the application store a BLOB after one commit, and keeps the warnings.
struct LateBlob {
    application: Mutex<Older>,
    commits_left: Mutex<i32>,
    warnings: Mutex<String>,
}

impl Monitor for LateBlob {
    fn progress(&self, _: &Progress) {}

    fn note(&self, _: &str) {}

    fn commit(&self, is_done: bool) {
        let mut left = self.commits_left.lock();
        *left -= i32::from(is_done);
        if is_done && *left == 0 {
            self.application.lock().ask("UPDATE t SET mail = x'62' WHERE id = 150; SELECT 1");
        }
    }

    fn warn(&self, text: &str) {
        self.warnings.lock().push_str(text);
    }
}

/// Returns the error and the warnings of `scene`, and its application, for a BLOB after commit number `at`.
fn run_with_late_blob(scene: &SqlFile, schema: &str, at: i32) -> (String, Older) {
    let mut application = Older::open(&scene.db);
    application.ask(&format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, mail, n);
         INSERT INTO t SELECT value, 'ann', value FROM generate_series(1, 200); {schema}; SELECT 1"
    ));
    let monitor = LateBlob {
        application: Mutex::new(application),
        commits_left: Mutex::new(at),
        warnings: Mutex::default(),
    };
    let error = engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).err();
    let said = monitor.warnings.into_inner() + &error.map_or_default(|one| one.to_string());
    (said, monitor.application.into_inner())
}

#[test]
#[ignore = "slow"]
fn a_first_blob_stops_a_file_that_runs_in_place_or_locked() {
    let index = "CREATE INDEX i ON t (n) WHERE mail NOT LIKE 'b%'";
    let virtual_column = "ALTER TABLE t ADD g AS (mail GLOB 'b*'); CREATE INDEX i ON t (g, n)";
    for (schema, sql) in [
        (index, "UPDATE t SET n = -id"),
        (index, "DELETE FROM t WHERE id > 20"),
        (index, "REINDEX"),
        (virtual_column, "UPDATE t SET n = -id"),
        ("SELECT 1 WHERE 0", index),
        ("SELECT 1 WHERE 0", virtual_column),
    ] {
        for at in 1..5 {
            let mut scene = SqlFile::new("", sql);
            scene.options = RunOptions::default();
            (scene.options.sql.in_place, scene.options.tuning.batch_rows_max) = (true, 50);
            let (said, mut application) = run_with_late_blob(&scene, schema, at);
            application.assert_sound();
            assert!(at > 1 || said.contains(OPTION), "{sql}: {said}");
        }
    }
}

#[test]
fn a_first_blob_that_a_running_statement_matches_gets_a_warning() {
    for sql in ["DELETE FROM t WHERE mail LIKE 'b%'", "UPDATE t SET n = 0 WHERE mail NOT GLOB 'b*'"]
    {
        let mut scene = SqlFile::new("", sql);
        scene.options = RunOptions::default();
        let (said, _) = run_with_late_blob(&scene, "SELECT 1 WHERE 0", 1);
        assert!(said.contains(OPTION), "{sql}: {said}");
    }
}

#[test]
fn an_index_with_like_changes_no_result_of_a_statement() {
    let program = with(
        "CREATE INDEX i ON t (name LIKE 'a%'); INSERT INTO t VALUES (3, NULL, '5%'), (4, 1.5, NULL)",
        "CREATE TABLE u AS SELECT name LIKE 'A_n' AS a, name LIKE '_!%' ESCAPE '!' AS b, id * 1.5 LIKE '%.5' AS c FROM t;
         CREATE INDEX j ON t (name LIKE 'b%')",
    );
    assert!(!program.ends(0, "run m.sql --in-place").text.contains(OPTION));
    let all = "SELECT group_concat(quote(a) || quote(b) || c, ' ') FROM u";
    assert_eq!(program.ask(all), "101 000 011 NULLNULL0");
}

#[test]
fn a_rollback_builds_no_index_over_a_blob() {
    let index = "CREATE INDEX i ON t (id) WHERE mail NOT LIKE 'b%'";
    for (flag, code) in [("--in-place", 2), ("--reversible", 6)] {
        let program = with(index, "DROP INDEX i");
        program.ends(0, &format!("run m.sql {flag}"));
        program.ends(code, "rollback m.sql").says(&[OPTION]);
        assert_eq!(program.ask("PRAGMA integrity_check"), "ok");
        program.ends(0, "rollback m.sql --ignore-sqlite-version");
        assert_eq!(program.ask("SELECT sql FROM sqlite_schema WHERE name = 'i'"), index);
    }
}

#[test]
fn a_rollback_keeps_the_values_of_a_row_whose_index_matches_a_blob() {
    let program = with("CREATE INDEX i ON t (name, mail LIKE 'a%')", "UPDATE t SET name = 'x'");
    program.ends(0, "run m.sql --in-place");
    program.ask("UPDATE t SET mail = x'61' WHERE id = 1");
    program.ends(6, "rollback m.sql").says(&[OPTION]);
    assert_eq!(program.ask("PRAGMA integrity_check; UPDATE t SET mail = 'a' WHERE id = 1"), "ok");
    program.ends(0, "rollback m.sql");
    assert_eq!(program.ask("SELECT group_concat(name) FROM t NOT INDEXED"), "Ann,Bob");
}

const ICU: &str = "ENABLE_ICU";
const LOWER_INDEX: &str = "CREATE INDEX i ON t (lower(name));";

/// A database with letters beyond ASCII, whose application `converts` them or not, after its `statements`.
fn with_letters(converts: bool, statements: &str) -> (Program, Older) {
    let program = Program::new(
        "PRAGMA journal_mode = WAL; CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, plain TEXT, old);
         INSERT INTO t SELECT value, iif(value % 1000, 'Ann ', char(201) || 'mile ') || value, 'A', 1 FROM generate_series(1, 5000)",
    );
    let (library, mut application) =
        (program.path("letters.so"), Older::open(&program.path("a.db")));
    if converts {
        let native = compile_extension("letters.c", &library, &[]);
        application.ask(&format!(".load {}\nSELECT 1", native.display()));
    }
    application.ask(&format!("{statements} SELECT 1"));
    (program, application)
}

#[test]
fn letters_beyond_ascii_are_refused_only_if_an_index_shows_that_the_application_converts_them() {
    let partial = "CREATE INDEX i ON t (id) WHERE lower(name) LIKE char(233) || '%';";
    for index in [LOWER_INDEX, partial] {
        let (program, _) = with_letters(true, index);
        for sql in ["UPDATE t SET name = name || '.'", "CREATE INDEX j ON t (old, lower(name))"] {
            program.write("m.sql", sql);
            program.refuses("plan", "m.sql", &[ICU, "entries of index \"i\""]);
        }
        program.write("m.sql", "UPDATE t SET old = lower(name)");
        program.ends(0, "run m.sql --in-place").says(&["WARN", ICU]);
    }
    let (program, _) = with_letters(false, LOWER_INDEX);
    program
        .write("m.sql", "UPDATE t SET name = lower(name); CREATE INDEX j ON t (old, lower(name))");
    assert!(!program.ends(0, "run m.sql").text.contains(ICU));
}

#[test]
fn letters_beyond_ascii_get_a_warning_if_no_index_shows_the_build() {
    let (program, _) = with_letters(false, "");
    for (sql, warns) in [
        (LOWER_INDEX, true),
        ("DELETE FROM t WHERE name LIKE '\u{e9}%'", true),
        ("UPDATE t SET plain = name; CREATE INDEX i ON t (lower(plain))", true),
        ("UPDATE t SET old = upper(name) || lower(plain) WHERE name LIKE 'a%'", false),
    ] {
        program.write("m.sql", sql);
        program.ends(0, "plan m.sql --deny all");
        program.ends(if warns { 6 } else { 0 }, "plan m.sql --deny letter-case");
    }
    program.write("m.sql", LOWER_INDEX);
    program.ends(0, "run m.sql").says(&["letter-case", ICU]);
}

#[test]
#[ignore = "slow"]
fn an_extension_that_replaces_a_function_computes_the_index() {
    for (before, sql, flag) in [
        ("", LOWER_INDEX.to_owned(), "--online-indexes"),
        ("", format!("ALTER TABLE t DROP old; {LOWER_INDEX}"), "--atomic"),
        (LOWER_INDEX, "UPDATE t SET name = name || '.'".to_owned(), "--atomic"),
        (LOWER_INDEX, "UPDATE t SET name = name || '.'".to_owned(), "--reversible"),
        (LOWER_INDEX, "UPDATE t SET name = name || '.'".to_owned(), "--in-place"),
        (LOWER_INDEX, "ALTER TABLE t DROP old".to_owned(), "--reversible"),
    ] {
        let (program, mut application) = with_letters(true, before);
        program.write("m.sql", &sql);
        let ended = program.ends(0, &format!("run m.sql --load-extension letters.so {flag}"));
        assert!(!ended.text.contains(ICU), "{ended:?}");
        application.assert_sound();
        if flag != "--atomic" && !before.is_empty() {
            program.ends(0, "rollback m.sql --load-extension letters.so");
            application.assert_sound();
        }
    }
    let (program, _) = with_letters(true, "");
    let toml = "id = 'm'\n[[change]]\nkind = 'index'\ntable = 't'\nname = 'i'\ncolumns = ['id']\nwhere = 'lower(name) > plain'";
    program.write("m.toml", toml);
    program.ends(2, "run m.toml --load-extension letters.so").says(&["lower()", "SQL file"]);
}

#[test]
fn an_index_that_matches_no_blob_is_built() {
    for term in [
        "CAST(mail AS TEXT) LIKE 'b%'",
        "lower(mail) GLOB 'b*'",
        "mail || '' LIKE 'b%'",
        "mail LIKE 'a%'",
        "mail, name LIKE 'b%'",
    ] {
        let program = with(
            "",
            &format!("UPDATE t SET name = 'b' WHERE mail > ''; CREATE INDEX i ON t ({term})"),
        );
        assert!(!program.ends(0, "run m.sql").text.contains(OPTION), "{term}");
        assert_eq!(program.ask("PRAGMA integrity_check; DELETE FROM t WHERE id"), "ok", "{term}");
    }
}

#[test]
fn a_statement_whose_result_depends_on_the_build_gets_a_warning() {
    let trigger = "CREATE TABLE u (a); CREATE TRIGGER g AFTER DELETE ON t WHEN OLD.mail LIKE 'b%' BEGIN INSERT INTO u VALUES (1); END";
    for (schema, sql, cause) in [
        ("", "DELETE FROM t WHERE mail LIKE '%@old'", OPTION),
        ("", "CREATE TABLE u AS SELECT x.mail GLOB 'b*' AS is_b FROM t AS x", OPTION),
        (
            "CREATE VIEW v AS SELECT id, mail AS m FROM t",
            "DELETE FROM t WHERE id IN (SELECT id FROM v WHERE m LIKE 'b%')",
            OPTION,
        ),
        (trigger, "DELETE FROM t WHERE id = 2", OPTION),
        (
            "ALTER TABLE t ADD done TEXT DEFAULT false",
            "UPDATE t SET name = typeof(done)",
            "DEFAULT false",
        ),
        (
            "CREATE VIRTUAL TABLE f USING fts4(a)",
            "DELETE FROM t WHERE id IN (SELECT docid FROM f WHERE a MATCH 'x NOT y')",
            "FTS3_PARENTHESIS",
        ),
    ] {
        let program = with(schema, sql);
        program.call("plan m.sql").says(&["warning"]);
        program.ends(0, "run m.sql").says(&["WARN", cause]);
    }
}

#[test]
#[ignore = "slow"]
fn an_index_over_any_default_is_sound_or_refused() {
    let stable = ["5", "-1.5", "'7'", "0x10", "x'00'", "3000000000"];
    let others = [
        "false",
        "9007199254740993",
        "1.0",
        "1e2",
        "0x100000000",
        "03000000000",
        "-'1'",
        "(CAST(1 AS REAL))",
    ];
    for declared in ["TEXT", "REAL", "INT", ""] {
        for default in stable.into_iter().chain(others) {
            let column = format!("c {declared} DEFAULT {default}");
            let program =
                with(&format!("ALTER TABLE t ADD {column}"), "CREATE INDEX i ON t (c, typeof(c))");
            let ended = program.call("run m.sql");
            if ended.code != 0 {
                assert!(others.contains(&default), "{column}: {ended:?}");
                ended.says(&["older than column c"]);
                program.ask("UPDATE t SET c = c");
                program.ends(0, "run m.sql");
            }
            assert_eq!(
                program.ask("PRAGMA integrity_check; DELETE FROM t WHERE id"),
                "ok",
                "{column}"
            );
        }
    }
    with("", "ALTER TABLE t ADD c TEXT DEFAULT false; CREATE INDEX i ON t (c)").refuses(
        "plan",
        "m.sql",
        &["DEFAULT false"],
    );
}
