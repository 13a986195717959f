//! A copy that is written as finished pages, and whose rows are computed once, equals the result
//! of the file in one go.

use std::fmt::Write;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use dotfill::internal::engine::{self, Outcome, RunError, RunReport, ScriptReport};
use rusqlite::config::DbConfig;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use crate::common::job::assert_sound;
use crate::common::watch::AfterCommit;
use crate::program::Program;
use crate::sql_file::{SqlFile, assert_same, connect, contents, has_low_thresholds, seed_count};

const ROWS: u64 = 9000;

/// The rows of `kinds`: too many for the switch, and few enough for every slice to load them.
fn kind_count() -> u64 {
    if has_low_thresholds() { 15 } else { 300 }
}

/// Rowids are negative, dense and huge. `late` is missing from all records, and a few rows have
/// overflow pages.
fn schema(rows: u64) -> String {
    let kinds = kind_count();
    format!(
        "CREATE TABLE kinds (id INTEGER PRIMARY KEY, name TEXT);
         CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, kind INT, n, price REAL, body);
         CREATE TABLE docs (name TEXT PRIMARY KEY, n INT, old);
         CREATE TABLE pairs (name TEXT PRIMARY KEY, n, old) WITHOUT ROWID;
         WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < {rows})
         INSERT INTO t SELECT CASE x % 50 WHEN 0 THEN -x WHEN 1 THEN x << 40 ELSE x * 2 END, x % {kinds},
             CASE x % 5 WHEN 0 THEN x % 2 WHEN 1 THEN NULL WHEN 2 THEN x * x * x WHEN 3 THEN -x ELSE 'é' || x END,
             x / 4.0, iif(x % 997, 'row ' || x, zeroblob(x * 9)) FROM c;
         INSERT INTO kinds SELECT DISTINCT kind, 'kind ' || kind FROM t;
         INSERT INTO docs (rowid, name, n, old) SELECT id, 'd' || id, kind, 1 FROM t;
         INSERT INTO pairs SELECT iif(id % 499, id, printf('%.3000c', 'k') || id), n, 1 FROM t;
         ALTER TABLE t ADD COLUMN late DEFAULT 7; CREATE INDEX t_n ON t (n); CREATE INDEX docs_n ON docs (n);"
    )
}

const DROP: &str = "ALTER TABLE t DROP COLUMN kind";
const LOOK_UP: &str = "ALTER TABLE t ADD COLUMN label TEXT;
    UPDATE t SET label = (SELECT name FROM kinds WHERE id = t.kind)";
const RANDOM_DEFAULT: &str = "CREATE TABLE r (id INTEGER PRIMARY KEY, token DEFAULT (random()));
    INSERT INTO r (id) SELECT id FROM t";
/// A join with a large table that the file has changed before.
const JOIN: &str = "ALTER TABLE docs ADD COLUMN number; UPDATE docs SET number = n + 1;
    CREATE TABLE r (id, number NOT NULL);
    INSERT INTO r SELECT t.id, d.number FROM t JOIN docs AS d ON d.name = t.name";

/// Files whose rows are computed once.
const FILES: [&str; 13] = [
    "CREATE TABLE r (name, kind); INSERT INTO r SELECT d.name, k.name FROM docs d LEFT JOIN kinds k ON k.id = d.n",
    DROP,
    LOOK_UP,
    "DELETE FROM t WHERE id % 8; UPDATE t SET body = substr(body, 1, 3), n = -n",
    "CREATE TABLE r (id INTEGER PRIMARY KEY AUTOINCREMENT, n, cents INT NOT NULL, late);
     INSERT INTO r SELECT id, n, price * 100, late FROM t WHERE kind <> 5;
     DROP TABLE t; ALTER TABLE r RENAME TO t; CREATE INDEX t_n ON t (n)",
    "CREATE TABLE r (name TEXT PRIMARY KEY, n REAL); INSERT INTO r SELECT name, n FROM docs;
     DROP TABLE docs; ALTER TABLE r RENAME TO docs; CREATE INDEX docs_n ON docs (n)",
    "CREATE TABLE r AS SELECT name, n + 1 AS n FROM docs WHERE n % 3",
    "UPDATE t SET price = price * 2; UPDATE docs SET old = n; UPDATE kinds SET name = id",
    "ALTER TABLE pairs DROP COLUMN old",
    "UPDATE pairs SET old = n; UPDATE t SET body = 'x'",
    "DELETE FROM pairs WHERE n IN (SELECT -id FROM kinds) OR n IS NULL",
    "UPDATE pairs SET old = (SELECT name FROM kinds WHERE id = -n)",
    "CREATE TABLE r (n TEXT, name TEXT PRIMARY KEY) WITHOUT ROWID;
     INSERT INTO r SELECT n, name FROM pairs; DROP TABLE pairs; ALTER TABLE r RENAME TO pairs",
];

fn scene(format: &str, sql: &str) -> SqlFile {
    let mut scene = SqlFile::new("", sql);
    std::fs::remove_file(&scene.db).unwrap();
    scene.write(&format!("{format} BEGIN; {} COMMIT; PRAGMA journal_mode = WAL", schema(ROWS)));
    scene.options.tuning.batch_rows_max = 8192;
    scene.options.sql.atomic = true;
    scene
}

fn script(report: RunReport) -> ScriptReport {
    assert_eq!(report.outcome, Outcome::Complete);
    report.script.unwrap()
}

struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = xxh3_64(&self.0.to_le_bytes());
        self.0 % bound
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[usize::try_from(self.below(all.len() as u64)).unwrap()]
    }

    fn write(&mut self) -> String {
        let id = self.below(2 * ROWS);
        let bytes = self.pick(&[1, 50, 9000]);
        match self.below(7) {
            0 => format!("DELETE FROM t WHERE id BETWEEN {id} AND {id} + 40"),
            1 => format!("REPLACE INTO t (id, kind, price) VALUES ({id}, 3, 0.5)"),
            2 => format!("INSERT INTO t (kind, n, price) VALUES (4, {id}, 1)"),
            3 => format!("UPDATE kinds SET name = 'new {id}' WHERE id = {id} % {}", kind_count()),
            4 => format!("UPDATE docs SET n = {id} WHERE rowid = {id} / 2 * 2"),
            5 => format!("REPLACE INTO pairs VALUES ({id}, zeroblob({bytes}), 2)"),
            _ => format!("UPDATE t SET n = 1, body = zeroblob({bytes}) WHERE id = {id} / 2 * 2"),
        }
    }
}

#[test]
#[ignore = "slow"]
fn random_formats_stay_sound_after_every_commit() {
    for seed in 0..seed_count(FILES.len() as u64) {
        let mut dice = Dice(seed);
        let sql = FILES[usize::try_from(seed).unwrap() % FILES.len()];
        let page_bytes = dice.pick(&[512, 1024, 4096, 4096, 65536]);
        let encoding = dice.pick(&["UTF-8", "UTF-8", "UTF-16le", "UTF-16be"]);
        let auto_vacuum = seed % 3;
        let format = format!(
            "PRAGMA page_size = {page_bytes}; PRAGMA encoding = '{encoding}'; PRAGMA auto_vacuum = {auto_vacuum};"
        );
        let mut scene = scene(&format, sql);
        scene.options.tuning.threads = dice.pick(&[1, 2, 5]);
        scene.options.sql.prepare = true;
        let mirror = scene.folder.path("mirror.db");
        std::fs::copy(&scene.db, &mirror).unwrap();
        let about = format!("seed {seed}: {format} {sql}");

        let stop_at = (dice.below(3) == 0).then(|| 5 + dice.below(8));
        let mut writes = String::new();
        let cancel = Arc::clone(&scene.options.cancel);
        let app = connect(&scene.db);
        let written = &mut writes;
        let monitor = AfterCommit::new(move |commits| {
            assert_sound(&app);
            if commits < 25 {
                let write = dice.write();
                app.execute_batch(&write).unwrap();
                write!(written, "{write};").unwrap();
                app.pragma(None, "incremental_vacuum", 20, |_| Ok(())).unwrap();
            }
            cancel.fetch_or(stop_at == Some(commits), Relaxed);
        });
        for _ in 0..=u8::from(stop_at.is_some()) {
            scene.options.cancel.store(false, Relaxed);
            engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).expect(&about);
        }
        drop(monitor);
        scene.options.sql.prepare = false;
        let report = script(scene.run());

        connect(&mirror).execute_batch(&format!("BEGIN; {writes} {sql}; COMMIT")).expect(&about);
        assert_same(&contents(&scene.db), &contents(&mirror), &about);
        assert_eq!(report.copy_method, Some("pages"), "{about}");
        assert_eq!(report.proof.outcome, Some("passed"), "{about}");
        if stop_at.is_none() {
            let is_once = encoding == "UTF-8" || !sql.contains("pairs");
            let scope = report.proof.scope;
            assert_eq!(scope == Some("changed parts"), is_once, "{about}: {:?}", report.proof);
        }
    }
}

#[test]
#[ignore = "slow"]
fn an_idle_database_has_few_rows_computed_again_and_exact_counts() {
    for sql in FILES {
        let [by_pages, by_rows] = [false, true].map(|no_pages| {
            let mut scene = scene("", sql);
            scene.options.sql.no_pages = no_pages;
            let wanted = scene.in_one_go().unwrap();
            let report = script(scene.run());
            assert_same(&contents(&scene.db), &wanted, &sql);
            (report, scene.read("SELECT name || seq FROM sqlite_sequence ORDER BY name"))
        });
        let written = |report: &ScriptReport| {
            report.statements.iter().map(|one| one.rows_written).collect::<Vec<_>>()
        };
        assert_eq!((written(&by_pages.0), &by_pages.1), (written(&by_rows.0), &by_rows.1), "{sql}");
        // The part with the highest id runs again for its counter.
        let most = if sql.contains("AUTOINCREMENT") { ROWS / 2 } else { ROWS / 20 };
        let repeated = by_pages.0.proof.rows_repeated.expect(sql);
        assert!((1..most).contains(&repeated), "{repeated} rows: {sql}");
        assert_eq!(by_rows.0.proof.rows_repeated, None);
    }
}

#[test]
fn a_rollback_knows_the_rows_that_pages_have_stored() {
    for (format, sql) in [
        ("", "UPDATE t SET price = price * 4, n = 1, late = 8"),
        ("", "DELETE FROM t WHERE id % 3"),
        ("", "UPDATE pairs SET old = n"),
        ("PRAGMA encoding = 'UTF-16be';", "UPDATE docs SET old = 'é' || n"),
    ] {
        let mut scene = scene(format, sql);
        scene.options.sql.reversible = true;
        let before = contents(&scene.db);
        assert_eq!(script(scene.run()).copy_method, Some("pages"), "{sql}");
        scene.rollback();
        assert_same(&contents(&scene.db), &before, &sql);
    }
}

/// Runs the file, and does `act` once, after the first commit at which `is_due` has a row.
fn run_with(scene: &SqlFile, is_due: &str, act: impl Fn() + Send) -> Result<RunReport, RunError> {
    let app = connect(&scene.db);
    let mut has_acted = false;
    let monitor = AfterCommit::new(move |_| {
        if !has_acted && app.prepare(is_due).is_ok_and(|mut query| query.exists([]).unwrap()) {
            has_acted = true;
            act();
        }
    });
    engine::run(&scene.db, &scene.migration(), &scene.options, &monitor)
}

#[test]
#[ignore = "slow"]
fn a_write_that_no_trigger_saw_is_not_hidden_by_what_parts_remember() {
    let is_copied = format!("SELECT 1 FROM _dotfill_cut_1_copy0 LIMIT 1 OFFSET {ROWS} - 1");
    let with_rowids = [
        ("UPDATE t SET price = -1 WHERE id = 7006", true),
        ("DELETE FROM t WHERE id = 7006", true),
        ("INSERT INTO t (id) VALUES (7007)", true),
        ("INSERT INTO t (kind) VALUES (1)", true),
        ("UPDATE t SET body = zeroblob(8972) || 'x' WHERE id = 1994", true),
        ("UPDATE kinds SET name = 'other' WHERE id = (SELECT max(id) FROM kinds)", true),
        ("UPDATE _dotfill_cut_1_copy0 SET label = 'damaged' WHERE id = 7006", false),
        ("DELETE FROM _dotfill_cut_1_copy0 WHERE id = 7006", false),
    ];
    let without_rowids = [
        ("UPDATE pairs SET n = -1 WHERE name = '7006'", true),
        ("INSERT INTO pairs (name) VALUES ('z')", true),
        ("DELETE FROM _dotfill_cut_1_copy0 WHERE name = '7006'", false),
    ];
    let with_rowids = with_rowids.map(|case| (LOOK_UP, case));
    let without_rowids = without_rowids.map(|case| ("UPDATE pairs SET old = n", case));
    for (sql, (write, is_seen)) in with_rowids.into_iter().chain(without_rowids) {
        let scene = scene("", sql);
        let mirror = scene.folder.path("mirror.db");
        std::fs::copy(&scene.db, &mirror).unwrap();
        let db = scene.db.clone();
        let write_unseen = move || {
            let conn = connect(&db);
            conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).unwrap();
            conn.execute_batch(write).unwrap();
        };
        let report = script(run_with(&scene, &is_copied, write_unseen).expect(write));

        let write = if is_seen { write } else { "" };
        connect(&mirror).execute_batch(&format!("{write}; {sql}")).unwrap();
        assert_same(&contents(&scene.db), &contents(&mirror), &write);
        assert_eq!(report.proof.scope, Some("whole file"), "{write}");
    }
}

#[test]
fn random_ids_are_distinct_and_proven_in_parts() {
    let sql = "ALTER TABLE docs ADD COLUMN token; UPDATE docs SET token = hex(randomblob(16));
        CREATE UNIQUE INDEX tokens ON docs (token)";
    let tokens = [(); 2].map(|()| {
        let scene = scene("", sql);
        let report = script(scene.run());
        assert_eq!(
            (report.copy_method, report.proof.scope),
            (Some("pages"), Some("changed parts"))
        );
        assert_eq!(scene.read("SELECT count(DISTINCT token) FROM docs"), ROWS.to_string());
        scene.read("SELECT token FROM docs WHERE name = 'd4'")
    });
    assert_ne!(tokens[0], tokens[1]);
}

#[test]
fn a_join_with_a_changed_table_is_computed_once_unless_that_table_is_written() {
    let is_copied = "SELECT 1 FROM _dotfill_cut_1_copy0 LIMIT 1";
    for (write, has_triggers, scope) in [
        ("", true, "changed parts"),
        ("UPDATE t SET n = 5 WHERE id = 7006; DELETE FROM t WHERE id = 8", true, "changed parts"),
        (
            "UPDATE docs SET n = -7 WHERE name = 'd7006'; DELETE FROM docs WHERE name = 'd8'",
            true,
            "all parts",
        ),
        ("UPDATE docs SET n = -7 WHERE name = 'd7006'", false, "whole file"),
    ] {
        let mut scene = scene("", JOIN);
        scene.write("ALTER TABLE t ADD COLUMN name TEXT; UPDATE t SET name = 'd' || id; CREATE INDEX t_name ON t (name)");
        scene.options.tuning.threads = 2;
        let mirror = scene.folder.path("mirror.db");
        connect(&scene.db).execute("VACUUM INTO ?1", [mirror.to_str()]).unwrap();
        let db = scene.db.clone();
        let act = move || {
            let conn = connect(&db);
            conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, has_triggers).unwrap();
            conn.execute_batch(write).unwrap();
        };
        let report = script(run_with(&scene, is_copied, act).expect(write));

        connect(&mirror).execute_batch(&format!("{write}; {JOIN}")).unwrap();
        assert_same(&contents(&scene.db), &contents(&mirror), &write);
        assert_eq!(report.proof.scope, Some(scope), "{write}: {:?}", report.proof);
    }
}

#[test]
fn a_join_that_may_repeat_a_row_keeps_every_result() {
    for on in [
        "k.kind = d.n",
        "k.code IS nullif(d.n, 3)",
        "k.code IN (d.n, d.n + 1)",
        "k.code = d.n OR k.code = d.n + 1",
        "k.word = d.old COLLATE NOCASE",
    ] {
        let sql = format!(
            "CREATE TABLE r (name, id); INSERT INTO r SELECT d.name, k.id FROM docs d CROSS JOIN k ON {on}"
        );
        let schema = format!(
            "{} UPDATE docs SET old = 'a';
             CREATE TABLE k (id INTEGER PRIMARY KEY, kind INT, code INT UNIQUE, word TEXT UNIQUE, UNIQUE (kind, word));
             INSERT INTO k VALUES (1, 3, 3, 'a'), (2, 3, 4, 'A'), (3, 0, NULL, 'b'), (4, 0, NULL, 'c')",
            schema(300)
        );
        let mut scene = SqlFile::new(&schema, &sql);
        scene.options.sql.atomic = true;
        let wanted = scene.in_one_go().unwrap();
        scene.run();
        assert_same(&contents(&scene.db), &wanted, &on);
    }
}

/// Changes the bytes of a page.
type Damage = fn(&mut [u8]);

fn cell(page: &[u8], header: usize, number: usize) -> usize {
    let at = header + 2 * number;
    u16::from_be_bytes([page[at], page[at + 1]]).into()
}

#[test]
fn a_damaged_page_or_divider_is_found_before_the_switch() {
    let swap_rows: Damage = |page| page[10..14].rotate_left(2);
    let lower_divider: Damage = |page| {
        let rowid = cell(page, 12, 3) + 4;
        let last = (rowid..page.len()).find(|at| page[*at] < 0x80).unwrap();
        page[last - 1] -= 1;
    };
    let wipe: Damage = |page| page.fill(0);
    for (sql, kind, damage) in [
        (DROP, "leaf", swap_rows),
        (DROP, "internal", lower_divider),
        (DROP, "leaf", wipe),
        ("ALTER TABLE pairs DROP COLUMN old", "leaf", swap_rows),
        ("ALTER TABLE pairs DROP COLUMN old", "internal", |page| page[12..16].rotate_left(2)),
    ] {
        let mut scene = scene("", sql);
        scene.options.sql.no_proof = true;
        let cancel = Arc::clone(&scene.options.cancel);
        let is_begun = "SELECT 1 FROM _dotfill_cut_1_copy0 LIMIT 1 OFFSET 3000";
        run_with(&scene, is_begun, || cancel.store(true, Relaxed)).unwrap();
        scene.options.cancel.store(false, Relaxed);

        let definitions = "SELECT sql FROM sqlite_schema WHERE name IN ('t', 'pairs')";
        let before = scene.read(definitions);
        let number = scene.read(&format!(
            "SELECT pageno FROM dbstat WHERE name = '_dotfill_cut_1_copy0' AND pagetype = '{kind}' \
             AND ncell > 3 LIMIT 1"
        ));
        scene.write("PRAGMA wal_checkpoint(TRUNCATE)");
        let file = std::fs::File::options().read(true).write(true).open(&scene.db).unwrap();
        let offset = (number.parse::<u64>().unwrap() - 1) * 4096;
        let mut page = [0; 4096];
        file.read_exact_at(&mut page, offset).unwrap();
        damage(&mut page);
        file.write_all_at(&page, offset).unwrap();

        scene.fails(&["the pages of _dotfill_cut_1_copy0", "unchanged"]);
        assert_eq!(scene.read(definitions), before);
    }
}

#[test]
fn a_failing_row_is_named_and_the_work_is_kept() {
    let scene = scene("", "UPDATE t SET n = abs(n); ALTER TABLE t DROP COLUMN kind");
    scene.write("UPDATE t SET n = -9223372036854775807 - 1 WHERE id = 17006");
    scene.fails(&["row (17006)", "integer overflow"]);
    scene.write("UPDATE t SET n = -1 WHERE id = 17006");
    assert_eq!(script(scene.run()).copy_method, Some("pages"));
    assert_eq!(scene.read("SELECT n FROM t WHERE id = 17006"), "1");
}

#[test]
#[ignore = "slow"]
fn the_plan_and_the_result_say_whether_pages_are_used() {
    let small = if has_low_thresholds() { 15 } else { 4000 };
    for (format, rows, sql, flags, why) in [
        ("", ROWS, DROP, "", None),
        ("", ROWS, DROP, "--no-pages", Some("--no-pages")),
        ("", ROWS, DROP, "--rows-per-second 1000000", Some("a rate")),
        ("PRAGMA auto_vacuum = FULL;", ROWS, DROP, "", None),
        ("", small, DROP, "", Some("small")),
        ("", ROWS, "UPDATE t SET body = random()", "--atomic", None),
        ("", ROWS, RANDOM_DEFAULT, "--atomic", Some("random")),
    ] {
        let program = Program::new(&format!("{format} BEGIN; {} COMMIT", schema(rows)));
        program.write("m.sql", sql);
        let method = if why.is_some() { "rows" } else { "pages" };
        let shown = why.map_or("page by page", |_| "row by row, because");
        // Only `run` takes a rate.
        let commands = if flags.contains("per-second") { &["run"][..] } else { &["plan", "run"] };
        if commands.len() > 1 {
            program.ends(0, &format!("plan m.sql {flags}")).says(&[shown]);
        }
        for command in commands {
            let result = program.ends(0, &format!("{command} m.sql {flags} --json")).json();
            assert_eq!(result["copy_method"], json!(method), "{command} {flags}: {result}");
            let reason = &result["copy_method_reason"];
            let fits = why.map_or(*reason == Value::Null, |why| reason.to_string().contains(why));
            assert!(fits, "{command} {flags}: {reason}");
        }
    }
}

#[test]
fn prove_runs_the_whole_file_on_copies_of_pages() {
    let mut scene = scene("", DROP);
    scene.options.sql.prove = true;
    let report = script(scene.run());
    assert_eq!((report.copy_method, report.proof.scope), (Some("pages"), Some("whole file")));
}

#[test]
fn a_fill_in_place_edits_pages_and_says_what_has_limited_it() {
    let program = Program::new(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, n);
         WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 60000)
         INSERT INTO t SELECT x, x FROM c",
    );
    program.write("m.sql", "UPDATE t SET n = n + 1");
    for (flags, rows_edited) in [("", 30_000..60_001), ("--no-pages", 0..1)] {
        let usage = &program
            .ends(0, &format!("run m.sql --in-place --json --threads 3 {flags}"))
            .json()["usage"];
        assert!(rows_edited.contains(&usage["rows_edited"].as_u64().unwrap()), "{usage}");
        assert_eq!(usage["threads"], 3);
        program.ends(0, "rollback m.sql");
    }
    let limited = program.ends(0, "run m.sql --in-place -v --threads 3 --rows-per-second 40k");
    limited.says(&["3 threads", "limited by a flag (rows-per-second)"]);
}

#[test]
fn a_fill_edits_no_page_if_it_fires_a_trigger() {
    let program = Program::new(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, watched, other); CREATE TABLE log (id);
         WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 20000)
         INSERT INTO t SELECT x, x, x FROM c;
         CREATE TRIGGER logs AFTER UPDATE OF watched ON t BEGIN INSERT INTO log VALUES (new.id); END",
    );
    for (column, is_edited, logged) in [("other", true, "0"), ("watched", false, "20000")] {
        program.write(&format!("{column}.sql"), &format!("UPDATE t SET {column} = id + 1"));
        let report = program.ends(0, &format!("run {column}.sql --in-place --json --close")).json();
        assert_eq!(report["usage"]["rows_edited"] != 0, is_edited, "{report}");
        assert_eq!(program.ask("SELECT count(*) FROM log"), logged);
    }
}
