//! An index over a value that the application's `SQLite` may treat differently is refused, and a statement gets a warning.

use dotfill::engine::{self, RunOptions};
use parking_lot::Mutex;

use crate::older::Older;
use crate::program::Program;
use crate::scene::{AfterCommit, Scene};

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
fn a_first_blob_at_any_commit_leaves_a_sound_file() {
    for first in ["", "ALTER TABLE t DROP old;"] {
        for at in 1.. {
            let mut scene = Scene::new(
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
