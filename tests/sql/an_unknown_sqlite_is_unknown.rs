//! An index stays sound if the application's `SQLite` is newer than ours or cannot be seen, and if a value arrives during the run.

use std::os::unix::fs::FileExt;
use std::process::Command;
use std::sync::LazyLock;

use dotfill::internal::engine::{self, RunOptions};
use parking_lot::Mutex;

use crate::older::Older;
use crate::program::Program;
use crate::random_files_end_as_in_one_go::Dice;
use crate::random_files_take_effect_at_one_moment::seeds;
use crate::sql_file::{AfterCommit, SqlFile};

const ROWS: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, a, n INTEGER); INSERT INTO t (a, n) VALUES ('1', 1), ('2', 2);";

/// What the statements print in APSW, which has the newest `SQLite`; or their error.
pub fn ask_newest(program: &Program, sql: &str) -> String {
    const SCRIPT: &str = "import apsw, sys
assert apsw.SQLITE_VERSION_NUMBER >= 3_055_000
try:
    for row in apsw.Connection(sys.argv[1]).execute(sys.argv[2]).fetchall(): print(*row, sep='|')
except apsw.Error as error: print(error)";
    static PYTHON: LazyLock<String> = LazyLock::new(|| {
        let output =
            Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tools/recipes")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        format!("{}/python", String::from_utf8(output.stdout).unwrap().trim_end())
    });
    let output = Command::new(&*PYTHON)
        .args(["-c", SCRIPT])
        .arg(program.path("a.db"))
        .arg(sql)
        .output()
        .unwrap();
    assert!(output.status.success(), "{sql}: {output:?}");
    String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
}

fn of_newest(schema: &str, sql: &str) -> Program {
    let program = Program::new("SELECT 1");
    assert_eq!(ask_newest(&program, &format!("{ROWS} {schema}")), "");
    program.write("m.sql", sql);
    program
}

/// A database whose header names the version with this number.
fn written_by(number: i32) -> Program {
    let program = Program::new(ROWS);
    let file = std::fs::File::options().write(true).open(program.path("a.db")).unwrap();
    file.write_all_at(&number.to_be_bytes(), 96).unwrap();
    program
}

#[test]
fn a_version_that_is_hidden_or_too_new_gets_what_all_versions_agree_on() {
    for (number, words) in
        [(rusqlite::version_number(), "does not show"), (3_099_000, "is newer than")]
    {
        for (term, agreeing) in [("round(n)", "3.45"), ("strftime('%F', a)", "3.99")] {
            let program = written_by(number);
            program.write("m.sql", &format!("CREATE INDEX i ON t ({term})"));
            program.refuses("plan", "m.sql", &[words, "--sqlite-version"]);
            program.ask("DELETE FROM t");
            program.ends(0, &format!("plan m.sql --sqlite-version {agreeing}"));
        }
        let program = written_by(number);
        program.write("m.sql", "CREATE INDEX i ON t (lower(a), n * 2, a ->> '$.k')");
        program.ends(0, "run m.sql");
    }
}

#[test]
fn the_digits_of_the_application_outlast_shrink_and_forget() {
    let program =
        Program::new(&format!("{ROWS} CREATE TABLE u AS SELECT zeroblob(99999); DROP TABLE u"));
    program.ends(0, "shrink");
    program.write("m.sql", "UPDATE t SET a = (1.1 * 3) || ''");
    for _ in 0..2 {
        program.ends(0, "run m.sql --forget");
        assert_eq!(
            program.ask("SELECT DISTINCT a FROM t; SELECT name FROM sqlite_schema"),
            "3.3\nt"
        );
    }
}

#[test]
fn a_default_that_the_newest_version_shows_differently_is_never_stored() {
    let added = "ALTER TABLE t ADD c TEXT DEFAULT 1.10;";
    for (schema, sql) in [
        ("", format!("{added} CREATE INDEX i ON t (c)")),
        (&*format!("{added} CREATE INDEX i ON t (c)"), "DELETE FROM t WHERE n = 1".to_owned()),
        (added, "UPDATE t SET n = 0".to_owned()),
        (added, "CREATE TABLE u AS SELECT * FROM t".to_owned()),
    ] {
        of_newest(schema, &sql).refuses("plan", "m.sql", &["DEFAULT 1.10"]);
    }
    for default in ["1.5", "-2.0", "'1.10'", "7"] {
        let program = of_newest(
            &format!("ALTER TABLE t ADD c TEXT DEFAULT {default}"),
            "CREATE INDEX i ON t (c)",
        );
        program.ends(0, "run m.sql");
        assert_eq!(ask_newest(&program, "PRAGMA integrity_check"), "ok", "{default}");
    }
}

/// Returns whether `sql` has run.
fn is_sound_or_refused(schema: &str, sql: &str) -> bool {
    let program = of_newest(schema, sql);
    let ended = program.call("run m.sql");
    assert_eq!(ask_newest(&program, "PRAGMA integrity_check"), "ok", "{schema}: {sql}: {ended:?}");
    ended.code == 0
}

#[test]
fn a_value_that_the_newest_version_reads_differently_gets_no_index() {
    for (set, plain, index) in [
        ("n = 'inf'", "n = 'info'", "(n * 2)"),
        ("a = ' -Inf'", "a = 'in'", "(id) WHERE a"),
        (r#"a = '{"k":"inf"}'"#, r#"a = '{"k":"2"}'"#, "((a ->> 'k') + 0)"),
        ("a = '{null:1}'", "a = '{k:null}'", "(json_valid(a, 2))"),
        ("a = '[0x10000000000000000]'", "a = '[16]'", "(json(a))"),
        ("a = 0", "a = 0.5", "(typeof(g))"),
    ] {
        let sql = format!("CREATE INDEX i ON t {index}");
        let schema = |set| {
            format!("ALTER TABLE t ADD g INTEGER AS (a * -1.0); UPDATE t SET {set} WHERE id = 1")
        };
        assert!(!is_sound_or_refused(&schema(set), &sql), "{set}: {sql}");
        assert!(is_sound_or_refused(&schema(plain), &sql), "{plain}: {sql}");
    }
    let zero = "UPDATE t SET n = 0.0 * -1; CREATE INDEX i ON t (typeof(n))";
    assert!(!is_sound_or_refused(zero, "UPDATE t SET a = 3"));
}

#[test]
fn a_column_that_is_only_compared_is_not_read_as_a_number() {
    let is_indexed = |filter: &str| {
        let sql = format!("CREATE INDEX i ON t (id) WHERE {filter}");
        is_sound_or_refused("UPDATE t SET a = 'inf' WHERE id = 1", &sql)
    };
    for filter in ["a = 'x'", "a > n", "n AND (a NOT IN (0, 1) OR a IS NULL)"] {
        assert!(is_indexed(filter), "{filter}");
    }
    for filter in ["a IS TRUE", "n + a > 1", "a = 'x' OR a"] {
        assert!(!is_indexed(filter), "{filter}");
    }
}

#[test]
fn random_indexes_are_sound_in_the_newest_version_or_refused() {
    let values = [
        "'inf'",
        "'+INF'",
        "'1.5'",
        "0.0 * -1",
        "-9223372036854775808.0",
        "x''",
        "'{null:1}'",
        "'{k:0x1F}'",
        r#"'{"k":"Inf"}'"#,
        "'2024-01-31'",
        "2.5",
        "NULL",
    ];
    let calls = [
        "@ + 1",
        "-@",
        "abs(@)",
        "typeof(@)",
        "CAST(@ AS REAL)",
        "CAST(@ AS INTEGER)",
        "NOT @",
        "iif(@, 1, 2)",
        "lower(@)",
        "substr(@, 1)",
        "json_valid(@, 6)",
        "iif(json_valid(@, 2), @ ->> 'k', 0)",
        "date(@, '+1 month')",
        "atan2(@, -1)",
        "(@ + 1) / 2",
        "@",
    ];
    let mut outcomes = Vec::new();
    for seed in seeds(20) {
        let dice = &mut Dice(seed);
        let value = dice.pick(&values);
        let schema = format!(
            "ALTER TABLE t ADD g NUMERIC AS (a); UPDATE t SET a = {value}, n = {value} WHERE id = 1"
        );
        let term = dice.pick(&calls).replace('@', dice.pick(&["a", "n", "g"]));
        let index = dice.pick(&["(@)", "(@)", "(id) WHERE @"]).replace('@', &term);
        let then = dice.pick(&["", "UPDATE t SET id = id + 2"]);
        outcomes
            .push(is_sound_or_refused(&schema, &format!("CREATE INDEX i ON t {index}; {then}")));
    }
    assert!(outcomes.contains(&true) && outcomes.contains(&false));
}

/// The application stores a time that versions round differently after each commit of `sql` in turn.
fn store_late_time(table_options: &str, sql: &str, set_up: fn(&mut RunOptions)) {
    for at in 1.. {
        let mut scene = SqlFile::new("", sql);
        scene.options = RunOptions::default();
        scene.options.tuning.hold_ms = 200;
        scene.options.sql.sqlite_version = "3.40".parse().ok();
        set_up(&mut scene.options);
        let mut application = Older::open(&scene.db);
        application.ask(&format!(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, at, padding, old) {table_options};
             INSERT INTO t SELECT value, '2025-01-01 10:00:00+02:00', printf('%900s', ''), NULL FROM generate_series(1, 200); SELECT 1"
        ));
        let mut commits = 0;
        let monitor = AfterCommit(Mutex::new(|| {
            commits += 1;
            if commits == at {
                application.ask(
                    "UPDATE t SET at = '2025-01-01 10:00:00.9997+02:00' WHERE id = 7; SELECT 1",
                );
            }
        }));
        let ended = engine::run(&scene.db, &scene.migration(), &scene.options, &monitor);
        application.assert_sound();
        let Err(error) = ended else {
            assert!(at > 1, "{sql}: only a time that follows the index is allowed");
            break;
        };
        assert!(error.to_string().contains("10:00:00.9997"), "{sql}, commit {at}: {error}");
    }
}

#[test]
fn a_time_that_arrives_during_a_build_gets_no_entry() {
    let index = "CREATE INDEX i ON t (datetime(at))";
    store_late_time("", index, |options| options.sql.online_indexes = true);
    store_late_time("WITHOUT ROWID", index, |options| options.sql.online_indexes = true);
    store_late_time("", &format!("UPDATE t SET old = 2; {index}"), |options| {
        options.sql.in_place = true;
    });
    store_late_time("", &format!("UPDATE t SET old = 2; {index}"), |_| {});
}

#[test]
fn a_time_that_arrives_during_an_update_in_place_gets_no_entry() {
    for table_options in ["", "WITHOUT ROWID"] {
        let indexed = format!("{table_options}; CREATE INDEX i ON t (datetime(old))");
        store_late_time(&indexed, "UPDATE t SET old = at", |options| options.sql.in_place = true);
    }
}

#[test]
#[ignore = "slow"]
fn a_time_that_arrives_during_a_fill_gets_no_entry() {
    let fill = "ALTER TABLE t ADD c; UPDATE t SET c = at; CREATE INDEX i ON t (datetime(c))";
    store_late_time("", fill, |_| {});
    store_late_time("WITHOUT ROWID", fill, |_| {});
}
