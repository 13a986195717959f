//! The application runs `REINDEX`, `VACUUM` or `ANALYZE` at each commit in turn. Its own, older `SQLite` then finds the file
//! sound, with the rows of the plain statements, and can delete every row.

use std::time::Duration;

use dotfill::Functions;
use dotfill::internal::engine::{self, Outcome};
use parking_lot::Mutex;

use crate::a_reversible_file_goes_back::Trip;
use crate::common::is_long_run;
use crate::older::Older;
use crate::program::Program;
use crate::random_files_end_as_in_one_go::Dice;
use crate::sql_file::{AfterCommit, SqlFile, assert_same, contents, seed_count};
use crate::sqlite_judges_every_index::compile_collation;

/// It answers before its commit, which then usually falls between dotfill's next look and its transaction.
const REINDEX: &str = "BEGIN IMMEDIATE; REINDEX; SELECT 1;\n.shell sleep 0.05\nCOMMIT";
const UPKEEP: [&str; 3] = [REINDEX, "VACUUM; SELECT 1", "ANALYZE; SELECT 1"];
/// The first query makes the shell read the schema again, before `sha3_query` counts the columns.
const ROWS: &str =
    "SELECT 1 FROM t WHERE n < 0; SELECT hex(sha3_query('SELECT * FROM t ORDER BY n'))";
const EXTREMES: &str = "(NULL), (-9e999), (9e999), (-9223372036854775808), (9223372036854775807), (9007199254740993),
    (9007199254740992.0), (-0.0), (5e-324), (0), (1), (''), ('a'), ('A'), ('a '), ('_'), ('a' || char(0) || 'b'),
    (char(233)), (char(128512)), (x''), (x'00'), (x'ff'), (hex(zeroblob(700)))";
const KEYS: [&str; 3] = ["PRIMARY KEY (k)) WITHOUT ROWID", "PRIMARY KEY (n))", "PRIMARY KEY (k))"];
const FILES: [&str; 4] = [
    "UPDATE t SET a = b WHERE n % 3; CREATE INDEX j ON t @",
    "ALTER TABLE t DROP COLUMN old; CREATE INDEX j ON t @",
    "CREATE INDEX j ON t @",
    "DELETE FROM t WHERE n % 4 = 0",
];

fn random_terms(dice: &mut Dice) -> String {
    let [first, second] = [["a", "b", "k"], ["b", "late", "typeof(a)"]].map(|terms| {
        let order = dice.pick(&["", "DESC", "COLLATE NOCASE", "COLLATE RTRIM DESC"]);
        format!("{} {order}", dice.pick(&terms))
    });
    format!("({first}, {second}) {}", dice.pick(&["", "", "WHERE a NOT NULL"]))
}

fn random_schema(dice: &mut Dice, key: &str) -> String {
    let [a, b] = [(); 2].map(|()| dice.pick(&["", "REAL", "NUMERIC", "COLLATE NOCASE"]));
    let late = dice.pick(&["REAL DEFAULT 9007199254740992", "TEXT DEFAULT 'x'", "DEFAULT -1"]);
    format!(
        "CREATE TEMP TABLE v (v); INSERT INTO v VALUES {EXTREMES};
         CREATE TABLE t (k TEXT NOT NULL COLLATE NOCASE, n INTEGER, a {a}, b {b}, old, {key};
         INSERT INTO t SELECT 'key ' || value, value, (SELECT v FROM v WHERE rowid = 1 + value % 23),
             ifnull((SELECT v FROM v WHERE rowid = value % 101), value), zeroblob(100) FROM generate_series(1, 4200);
         ALTER TABLE t ADD late {late}; CREATE INDEX i ON t {}",
        random_terms(dice)
    )
}

/// Runs the file, and rolls it back if possible, with `upkeep` after commit number `at`. Returns whether there was such a commit.
fn migrate_with_upkeep(
    scene: &SqlFile,
    application: &mut Older,
    (at, upkeep): (usize, &str),
    rows: &[String; 2],
) -> bool {
    let (application, mut commits) = (Mutex::new(application), 0);
    let monitor = AfterCommit(Mutex::new(|| {
        if commits == at {
            application.lock().ask(upkeep);
        }
        commits += 1;
    }));
    let check = |rows: &str| {
        let mut application = application.lock();
        assert_eq!(application.ask(ROWS), rows);
        application.assert_sound();
        assert_eq!(
            application.ask("BEGIN; DELETE FROM t WHERE n; SELECT count(*) FROM t;\nROLLBACK"),
            "0"
        );
    };
    let migration = scene.migration();
    let report = engine::run(&scene.db, &migration, &scene.options, &monitor).unwrap();
    assert_eq!(report.outcome, Outcome::Complete);
    check(&rows[1]);
    if scene.options.sql.reversible || scene.options.sql.online_indexes {
        engine::rollback(&scene.db, &migration, &scene.options, &monitor).unwrap();
        check(&rows[0]);
    }
    commits > at
}

#[test]
#[ignore = "slow"]
fn random_files_meet_upkeep_at_every_commit() {
    for (seed, number) in (0..seed_count(4)).zip(0_usize..) {
        let mut dice = Dice(seed);
        let schema = random_schema(&mut dice, KEYS[number % KEYS.len()]);
        let sql = FILES[number % FILES.len()].replace('@', &random_terms(&mut dice));
        let mut scene = SqlFile::new("", &sql);
        scene.options = engine::RunOptions::default();
        scene.options.sql.max_lock = Some(Duration::ZERO);
        scene.options.tuning.hold_ms = 200;
        scene.options.sql.online_indexes = sql.starts_with("CREATE");
        scene.options.sql.atomic = !scene.options.sql.online_indexes;
        scene.options.sql.reversible = sql.starts_with("UPDATE");
        scene.options.sql.prove = dice.below(3) == 0;

        let mut application = Older::open(&scene.db);
        if let Some(name) = [Some("NOCASE"), None, Some("RTRIM"), None, None][number % 5] {
            let library = scene.folder.path("other.so");
            let native = compile_collation(&library, name, false);
            application.ask(&format!(".load {}\nSELECT 1", native.display()));
            scene.options.functions = Functions::builder().extension(library).start().unwrap();
        }
        let backup = scene.folder.arg("before.db");
        let before = application.ask(&format!("{schema};\n.backup {backup}\n{ROWS}"));
        let rows = [before, application.ask(&format!("{sql}; {ROWS}"))];

        // Only the first seeds of a long run try each statement at each commit.
        let stride = if is_long_run() && number < FILES.len() { 1 } else { 19 };
        for turn in (number * 5 % stride..).step_by(stride) {
            let upkeep = (turn / UPKEEP.len(), UPKEEP[turn % UPKEEP.len()]);
            println!("seed {seed}: {sql}; {upkeep:?}");
            application.ask(&format!(".restore {backup}\nSELECT 1"));
            if !migrate_with_upkeep(&scene, &mut application, upkeep, &rows) {
                break;
            }
        }
    }
}

/// `REINDEX` gives this index the same interior pages, and another overflow page.
#[test]
#[ignore = "slow"]
fn a_former_table_is_freed_between_any_number_of_reindexes() {
    for end in [")", ") WITHOUT ROWID"] {
        let mut scene = SqlFile::new("", "DROP TABLE t");
        scene.options.sql.max_lock = Some(Duration::ZERO);
        let mut application = Older::open(&scene.db);
        application.ask(&format!(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, a, b{end}; CREATE INDEX i ON t (a);
             INSERT INTO t SELECT value, (10000 + value) || hex(zeroblob(iif(value = 2500, 900, 9))), zeroblob(300)
             FROM generate_series(1, 2600);
             CREATE TABLE spare AS SELECT zeroblob(900000); DELETE FROM spare; REINDEX; SELECT 1"
        ));
        let monitor = AfterCommit(Mutex::new(|| _ = application.ask(REINDEX)));
        engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).unwrap();
        application.assert_sound();
        assert_eq!(application.ask("SELECT count(*) < 100 FROM dbstat"), "1");
    }
}

#[test]
fn a_vacuum_before_the_switch_leaves_the_rollback_of_a_table_without_a_key() {
    let mut scene = SqlFile::new("", "UPDATE t SET n = n * 100");
    scene.options = engine::RunOptions::default();
    scene.options.sql.reversible = true;
    let mut application = Older::open(&scene.db);
    let before = application.ask(&format!(
        "CREATE TABLE t AS SELECT value AS n FROM generate_series(1, 500); DELETE FROM t WHERE n % 7 = 0; {ROWS}"
    ));
    crate::a_file_cuts_over::prepare(&mut scene);
    application.ask("VACUUM; SELECT 1");
    scene.run();
    assert_ne!(application.ask(ROWS), before);
    scene.rollback();
    assert_eq!(application.ask(ROWS), before);
}

const KEYLESS: &str = "CREATE TABLE t AS WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < 700)
    SELECT n, n % 5 AS kind, 'note' AS note FROM c;
    DELETE FROM t WHERE n % 7 = 0;";

#[test]
#[ignore = "slow"]
fn a_vacuum_at_any_commit_leaves_the_rollback_of_a_table_without_a_key() {
    let sql = "UPDATE t SET kind = -1; DELETE FROM t WHERE n % 4 = 0; INSERT INTO t SELECT n + 1000, 0, note FROM t WHERE n < 300";
    let mut scene = SqlFile::new("", sql);
    scene.options = engine::RunOptions::default();
    (scene.options.sql.atomic, scene.options.tuning.hold_ms) = (true, 200);
    scene.options.sql.reversible = true;
    let mut application = Older::open(&scene.db);
    let backup = scene.folder.arg("before.db");
    let before = application.ask(&format!("{KEYLESS}\n.backup {backup}\n{ROWS}"));
    let rows = [before, application.ask(&format!("{sql}; {ROWS}"))];
    for at in (0..).step_by(if is_long_run() { 1 } else { 3 }) {
        application.ask(&format!(".restore {backup}\nSELECT 1"));
        if !migrate_with_upkeep(&scene, &mut application, (at, "VACUUM; SELECT 1"), &rows) {
            break;
        }
        assert_eq!(application.ask("SELECT count(*) FROM pragma_index_list('t')"), "0");
    }
}

const IS_UNFINISHED: &str =
    "SELECT count(*) > 0 FROM sqlite_schema WHERE type = 'trigger' AND name GLOB '_dotfill*'";

#[test]
fn a_vacuum_at_every_commit_stops_no_run_in_place_and_leaves_its_rollback() {
    let schema = format!(
        "{KEYLESS} CREATE TABLE log (n); INSERT INTO log VALUES (1), (2), (3); DELETE FROM log WHERE n = 1;"
    );
    for sql in [
        "UPDATE t SET kind = kind + 10; DELETE FROM t WHERE n % 4 = 0; INSERT INTO log VALUES (4)",
        "ALTER TABLE t RENAME TO u; UPDATE u SET n = -n; CREATE TABLE v AS SELECT n FROM u; DELETE FROM v WHERE n % 2;
         UPDATE v SET n = n * 2; CREATE TABLE w (n); INSERT INTO w VALUES (1); UPDATE u SET kind = 0; VACUUM",
    ] {
        let mut scene = SqlFile::new(&schema, sql);
        (scene.options.sql.in_place, scene.options.tuning.batch_rows_max) = (true, 200);
        // Beside a writer, the file's own `VACUUM` fails if it exceeds the limit.
        scene.options.sql.max_lock = Some(Duration::from_mins(1));
        let (before, wanted) = (contents(&scene.db), scene.in_one_go().unwrap());
        let mut commits = 0;
        // The run needs some commits after a change of the schema before it writes again.
        let monitor = AfterCommit(Mutex::new(|| {
            commits += 1;
            if commits % 5 == 0 && commits < 100 && scene.read(IS_UNFINISHED) == "1" {
                scene.write("VACUUM");
            }
        }));
        engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).unwrap();
        assert_same(&contents(&scene.db), &wanted, &sql);
        let ours = "SELECT name FROM sqlite_schema WHERE tbl_name NOT GLOB '_dotfill*' AND name GLOB '_dotfill*'";
        assert_eq!(scene.read(ours), "");
        assert_eq!(scene.rollback().kept, [""; 0]);
        assert_same(&contents(&scene.db), &before, &sql);
    }
}

#[test]
fn a_vacuum_leaves_the_rollback_of_a_run_that_has_stopped() {
    let scene = SqlFile::new(KEYLESS, "UPDATE t SET kind = 0");
    let before = contents(&scene.db);
    scene.run_part(50.0);
    scene.write("VACUUM");
    scene.rollback();
    assert_same(&contents(&scene.db), &before, &"");
    assert_eq!(scene.read("SELECT count(*) FROM pragma_index_list('t')"), "0");
}

#[test]
#[ignore = "slow"]
fn a_vacuum_at_any_commit_leaves_the_way_back_of_a_table_without_a_key() {
    let writes = "DELETE FROM t WHERE n IN (3, 699); UPDATE t SET n = -n WHERE n IN (8, 400); INSERT INTO t (n) VALUES (0)";
    for up in ["ALTER TABLE t DROP kind", "DELETE FROM t WHERE kind = 2; ALTER TABLE t DROP kind"] {
        for at in (1..).step_by(if is_long_run() { 1 } else { 11 }) {
            let trip = Trip::new(KEYLESS, up).both(writes).write("VACUUM", "");
            let Trip { scene, .. } = &trip.both("DELETE FROM t WHERE n = 5");
            let mut commits = 0;
            let monitor = AfterCommit(Mutex::new(|| {
                commits += 1;
                if commits == at {
                    scene.write("VACUUM");
                }
            }));
            engine::rollback(&scene.db, &scene.migration(), &scene.options, &monitor).unwrap();
            let mirror = contents(&scene.folder.path("mirror.db"));
            assert_same(&contents(&scene.db), &mirror, &format!("{up}: {at}"));
            if commits < at {
                break;
            }
        }
    }
}

#[test]
fn the_way_back_stops_if_a_table_without_a_key_has_lost_its_anchor() {
    let trip = Trip::new(KEYLESS, "ALTER TABLE t DROP kind");
    let anchor = trip.scene.read("SELECT name FROM pragma_index_list('t')");
    trip.write(&format!("DROP INDEX {anchor}; VACUUM"), "")
        .stops("lost dotfill's triggers or index");
}

#[test]
fn after_a_run_only_an_index_that_has_existed_all_the_time_keeps_the_rowids() {
    const INDEX: &str = "CREATE INDEX i ON t (kind);";
    const KEY: &str = "CREATE UNIQUE INDEX k ON t (n);";
    let rows = "CREATE TABLE t (n NOT NULL, kind); INSERT INTO t VALUES (1, 1), (2, 2), (3, 3), (4, 4); DELETE FROM t WHERE n = 1;";
    for (index, more, upkeep, is_restored) in [
        (INDEX, "", "VACUUM; VACUUM".to_owned(), true),
        (INDEX, "", format!("VACUUM; {KEY}"), true),
        ("", KEY, "VACUUM".to_owned(), true),
        (INDEX, "", format!("DROP INDEX i; VACUUM; {INDEX} VACUUM"), false),
        ("", "", format!("VACUUM; {INDEX}"), false),
        ("", "", format!("VACUUM; {KEY}"), false),
    ] {
        let scene = SqlFile::in_place(
            &format!("{rows} {index}"),
            &format!("UPDATE t SET kind = 0; {more}"),
        );
        scene.run();
        scene.write(&upkeep);
        assert_eq!(scene.try_rollback().is_ok(), is_restored, "{upkeep}");
        let wanted = if is_restored { "2,3,4" } else { "0,0,0" };
        assert_eq!(scene.read("SELECT kind FROM t ORDER BY n"), wanted, "{upkeep}");
        engine::forget(&scene.db, "m").unwrap();
        assert_eq!(scene.read("SELECT name FROM sqlite_schema WHERE name GLOB '_dotfill*'"), "");
    }
}

#[test]
fn a_value_that_a_rollback_has_kept_returns_to_no_other_row_after_a_vacuum() {
    for (upkeep, wanted, is_kept) in [("VACUUM", "2,2,5", true), ("SELECT 1", "1,2,5", false)] {
        let program = Program::new(
            "CREATE TABLE t (a); INSERT INTO t VALUES (0), (1), (2), (5); DELETE FROM t WHERE a = 0",
        );
        program.write("m.sql", "UPDATE t SET a = a + 1");
        program.ends(0, "run m.sql --in-place");
        program.ask("UPDATE t SET a = 100 WHERE a = 2");
        program.ends(0, "rollback m.sql").says(&["not restored"]);
        program.ask(&format!("UPDATE t SET a = 2 WHERE a = 100; {upkeep}"));
        program.ends(0, "run m.sql --in-place");
        assert_eq!(program.ends(0, "rollback m.sql").text.contains("t (2)"), is_kept, "{upkeep}");
        assert_eq!(program.ask("SELECT group_concat(a) FROM t"), wanted, "{upkeep}");
    }
}

#[test]
fn the_index_of_a_table_without_a_key_also_keeps_the_rollback_of_a_folder() {
    let program = Program::new(&format!("{KEYLESS} CREATE INDEX i ON t (n)"));
    let db = program.path("a.db");
    let before = contents(&db);
    program.write("m/1.sql", "UPDATE t SET kind = 0");
    program.ends(0, "run m --in-place");
    program.ask("VACUUM");
    program.ends(0, "rollback m");
    assert_same(&contents(&db), &before, &"");
}

/// Either deletion leaves the same rows under the same rowids, so no record could tell which value is to return.
#[test]
fn a_vacuum_after_a_finished_run_can_hide_which_row_is_gone() {
    for deleted in [1, 2] {
        let scene = SqlFile::in_place(
            "CREATE TABLE t (n); INSERT INTO t VALUES (7), (8)",
            "UPDATE t SET n = 0",
        );
        scene.run();
        scene.write(&format!("DELETE FROM t WHERE rowid = {deleted}; VACUUM"));
        let error = scene.try_rollback().unwrap_err().to_string();
        assert!(error.contains("may have renumbered the rows of \"t\""), "{error}");
        assert_eq!(scene.read("SELECT rowid || ':' || n FROM t"), "1:0");
    }
}

#[test]
#[ignore = "slow"]
fn a_first_null_just_before_a_large_index_is_dropped_leaves_every_commit_sound() {
    for at in 1..6 {
        let mut scene = SqlFile::new("", "DROP INDEX i");
        scene.options.sql.max_lock = Some(Duration::ZERO);
        let mut application = Older::open(&scene.db);
        application.ask(
            "CREATE TABLE t AS SELECT value AS a, zeroblob(500) AS b FROM generate_series(1, 3000);
             CREATE INDEX i ON t (a, b); SELECT 1",
        );
        let mut commits = 0;
        let monitor = AfterCommit(Mutex::new(|| {
            assert_eq!(scene.read("PRAGMA integrity_check"), "ok");
            commits += 1;
            if commits == at {
                application.ask("BEGIN IMMEDIATE; INSERT INTO t VALUES (9, NULL); SELECT 1;\n.shell sleep 0.2\nCOMMIT");
            }
        }));
        engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).unwrap();
        application.assert_sound();
    }
}
