//! A file in place fills its new tables, and postpones its indexes. The results are those of the order of its text, also
//! after stops, kills and writes of the application.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::Ordering;

use dotfill::internal::engine::{self, Outcome, RunOptions};
use dotfill::migration::Migration;
use rusqlite::Connection;
use serde_json::Value;

use crate::common::watch::AfterCommit;
use crate::common::{kill, row_lines};
use crate::random_files_end_as_in_one_go::Dice;
use crate::random_files_take_effect_at_one_moment::seeds;
use crate::sql_file::{Contents, SqlFile, assert_same, connect, contents};

const ROWS: u64 = 4500;

/// Items with scattered keys. Each belongs to a team, and has two tags.
fn schema(rows: u64) -> String {
    format!(
        "CREATE TABLE teams (id TEXT PRIMARY KEY); CREATE TABLE labels (id INTEGER PRIMARY KEY);
         CREATE TABLE items (id TEXT PRIMARY KEY, team TEXT REFERENCES teams ON DELETE CASCADE,
             n INTEGER, tags TEXT, views INTEGER DEFAULT 0);
         CREATE TEMP TABLE c AS WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < {rows}) SELECT x FROM c;
         INSERT INTO teams SELECT 't' || x FROM c WHERE x <= 900; INSERT INTO labels SELECT x - 1 FROM c WHERE x <= 500;
         INSERT INTO items SELECT printf('%08x', x * 2654435761 % 4294967296), 't' || (1 + x * 7 % 900), x * 7919 % 100003,
             json_array(x * 31 % 97, 100 + x * 17 % 89), 0 FROM c;
         CREATE INDEX items_by_team ON items (team);"
    )
}

/// The application writes while the statement with the alias `watched` has begun, and has stored nothing.
const FILLS: [&str; 13] = [
    "CREATE TABLE built (item TEXT NOT NULL REFERENCES items ON DELETE CASCADE, n INTEGER NOT NULL, PRIMARY KEY (item, n));
     CREATE INDEX built_by_n ON built (n);
     INSERT INTO built SELECT watched.id, value FROM items AS watched, json_each(tags)",
    "CREATE TABLE built (item TEXT COLLATE NOCASE REFERENCES items ON DELETE CASCADE, n INT, twice INT AS (2 * n) STORED,
         CONSTRAINT pair PRIMARY KEY (n DESC, item)) WITHOUT ROWID, STRICT;
     INSERT INTO built SELECT watched.id, value FROM items AS watched, json_each(tags);
     CREATE INDEX new_by_item ON built (item)",
    "CREATE TABLE built (id INTEGER PRIMARY KEY AUTOINCREMENT, item TEXT UNIQUE, n REAL CHECK (n >= 0), note DEFAULT 'none');
     INSERT INTO built (item, n) SELECT id, n FROM items AS watched",
    "CREATE TABLE built (n INTEGER PRIMARY KEY, item TEXT); INSERT INTO built SELECT n, id FROM items AS watched",
    "CREATE TABLE built (id INTEGER PRIMARY KEY AUTOINCREMENT, item TEXT, n INTEGER, UNIQUE (item, n));
     INSERT OR IGNORE INTO built (item, n) SELECT team, value % 3 FROM items AS watched, json_each(tags)",
    "CREATE TABLE built (item TEXT PRIMARY KEY REFERENCES teams ON DELETE CASCADE, n INTEGER);
     INSERT INTO built SELECT team, n FROM items AS watched WHERE true ON CONFLICT (item) DO UPDATE SET n = n + excluded.n",
    "CREATE TABLE built (item TEXT, n INTEGER); CREATE UNIQUE INDEX built_pairs ON built (item, n);
     REPLACE INTO built SELECT team, n % 2 FROM items AS watched",
    "CREATE TABLE built (item TEXT REFERENCES teams ON DELETE CASCADE, n INTEGER, PRIMARY KEY (n, item));
     INSERT INTO built SELECT DISTINCT team, n FROM items AS watched",
    "CREATE TABLE built (item TEXT PRIMARY KEY REFERENCES items ON DELETE CASCADE, n INTEGER);
     INSERT INTO built SELECT id, n FROM items AS watched ORDER BY n",
    "CREATE TABLE built (item TEXT REFERENCES items ON DELETE CASCADE, n INTEGER, UNIQUE (item, n));
     INSERT INTO built SELECT id, -1 - n FROM items; INSERT INTO built SELECT id, n FROM items AS watched",
    "CREATE TABLE built (item TEXT PRIMARY KEY REFERENCES teams ON DELETE CASCADE, n INTEGER) WITHOUT ROWID;
     INSERT INTO built SELECT id, 1 FROM teams WHERE rowid % 2;
     INSERT INTO built SELECT team, n FROM items AS watched WHERE true ON CONFLICT DO UPDATE SET n = n + excluded.n",
    "CREATE TABLE built (item TEXT PRIMARY KEY, n INTEGER REFERENCES labels ON DELETE CASCADE);
     INSERT INTO built SELECT watched.id, labels.id FROM items AS watched CROSS JOIN labels ON labels.id = n % 500",
    "CREATE TABLE built (item TEXT COLLATE NOCASE, n INTEGER, PRIMARY KEY (item, n));
     INSERT OR IGNORE INTO built SELECT id, n FROM items WHERE rowid % 4 = 0;
     INSERT OR IGNORE INTO built SELECT upper(id), n || '' FROM items AS watched",
];

const INDEXED: &str =
    "ALTER TABLE items ADD COLUMN code TEXT; CREATE INDEX by_code ON items (code, views);
     UPDATE items AS watched SET code = upper(id) WHERE code IS NULL";

fn scene(sql: &str) -> SqlFile {
    in_place(&schema(ROWS), sql)
}

/// With `--in-place` and batches of the usual size.
fn in_place(schema: &str, sql: &str) -> SqlFile {
    let mut scene = SqlFile { options: RunOptions::default(), ..SqlFile::new(schema, sql) };
    scene.options.sql.in_place = true;
    scene
}

/// The same file in the order of its text, and in batches. An index that a later statement names keeps its place.
fn scene_in_batches(sql: &str) -> SqlFile {
    let indexes = sql.split(';').filter_map(|one| one.trim().strip_prefix("CREATE INDEX"));
    let named = indexes
        .fold(sql.to_owned(), |sql, rest| format!("{sql}; CREATE INDEX IF NOT EXISTS{rest}"));
    let mut scene = scene(&named);
    scene.options.sql.no_pages = true;
    scene
}

fn random_write(dice: &mut Dice, sql: &str, writes_new: bool) -> String {
    let (row, n) = (1 + dice.below(ROWS), 200_000 + dice.below(1 << 40));
    let resolves_conflicts =
        ["IGNORE", "REPLACE", "CONFLICT"].iter().any(|word| sql.contains(word));
    match dice.below(10) {
        // Such a statement leaves and lists a row that has changed since it was read, and a stop changes when that is.
        3 | 5 | 8 | 9 if resolves_conflicts && !writes_new => {
            format!("DELETE FROM items WHERE rowid = {row}")
        }
        3 | 5 if resolves_conflicts => format!("UPDATE items SET views = 1 WHERE rowid = {row}"),
        0 => format!("DELETE FROM items WHERE rowid = {row}"),
        1 => format!("DELETE FROM teams WHERE id = 't{}'", row % 900),
        2 => format!("DELETE FROM labels WHERE id = {}", row % 500),
        3 => format!("UPDATE items SET n = {n}, tags = '[{n}]' WHERE rowid = {row}"),
        4 => format!("UPDATE items SET views = views + 1 WHERE rowid = {row}"),
        5 => format!("UPDATE items SET rowid = {n} WHERE rowid = {row}"),
        6 => format!("INSERT INTO items (id, n, tags) VALUES ('new {n}', {n}, '[1]')"),
        7 => format!(
            "REPLACE INTO items (id, team, n, tags) SELECT id, team, {n}, '[2]' FROM items WHERE rowid = {row}"
        ),
        _ if writes_new && sql == INDEXED => {
            format!("UPDATE items SET code = 'own' WHERE rowid = {row}")
        }
        _ if writes_new && sql.contains("REFERENCES labels") => format!(
            "INSERT OR IGNORE INTO built SELECT items.id, (SELECT max(id) FROM labels) FROM items WHERE rowid = {}",
            row % 900
        ),
        _ if writes_new => format!(
            "INSERT OR IGNORE INTO built (item, n) SELECT NULL, {n} UNION ALL SELECT id, {n} FROM {} WHERE rowid = {}",
            if sql.contains("REFERENCES teams") { "teams" } else { "items" },
            row % 900
        ),
        _ => format!("UPDATE items SET team = (SELECT min(id) FROM teams) WHERE rowid = {row}"),
    }
}

/// The application, which has some writes left to make.
struct Application {
    conn: Connection,
    writes: Vec<String>,
    /// Whether the job has been seen without an index that it has postponed.
    has_seen_postponed: bool,
}

impl Application {
    fn new(scene: &SqlFile, writes: &[String]) -> Self {
        let conn = connect(&scene.db);
        conn.execute_batch("PRAGMA foreign_keys = ON").unwrap();
        Self { conn, writes: writes.to_vec(), has_seen_postponed: false }
    }

    fn holds(&self, condition: &str) -> bool {
        let sql = format!("SELECT 1 FROM _dotfill_scripts WHERE {condition}");
        self.conn.prepare(&sql).is_ok_and(|mut query| query.exists([]).unwrap())
    }

    /// Makes all writes before the first row of the watched statement.
    fn after_commit(&mut self) {
        let is_watched = "state ->> '$.current.sql' LIKE '%watched%' \
             AND (NOT state ->> '$.current.is_whole' OR state ->> '$.current.staged' NOTNULL)";
        if self.holds(is_watched) {
            self.has_seen_postponed |= self.holds("state ->> 'postponed' NOTNULL");
            self.write();
        }
    }

    fn write(&mut self) {
        while let Some(sql) = self.writes.pop() {
            self.conn.execute_batch(&sql).expect(&sql);
        }
    }
}

/// Runs the file beside `application`. With `stop`, it ends after so many commits from the first write on.
fn run(scene: &SqlFile, application: &mut Application, mut stop: Option<u64>) -> Outcome {
    let (options, count) = (&scene.options, application.writes.len());
    let monitor = AfterCommit::new(|_| {
        application.after_commit();
        if application.writes.len() < count || count == 0 {
            options.cancel.store(stop == Some(0), Ordering::Relaxed);
            stop = stop.map(|left| left.saturating_sub(1));
        }
    });
    let report = engine::run(&scene.db, &scene.migration(), options, &monitor);
    options.cancel.store(false, Ordering::Relaxed);
    match report {
        Err(engine::RunError::Interrupted { .. }) => Outcome::Interrupted,
        report => {
            report.unwrap_or_else(|error| panic!("{error}\n{}", scene.migration().text)).outcome
        }
    }
}

/// The contents. Beside a writer, the order of the rows decides their ids, so those count only `with_ids`.
fn result(db: &Path, with_ids: bool) -> Contents {
    let (mut found, conn) = (contents(db), connect(db));
    assert_eq!(row_lines(&conn, "PRAGMA foreign_key_check"), Vec::<String>::new());
    let twins = "SELECT name FROM sqlite_schema WHERE name GLOB '_dotfill_fill*' OR name GLOB '_dotfill_btree*'";
    assert_eq!(row_lines(&conn, twins), Vec::<String>::new());
    if let Some(lines) = found.get_mut("'built'").filter(|_| !with_ids) {
        lines.truncate(1);
        lines.extend(row_lines(&conn, "SELECT lower(item), n FROM built ORDER BY 1, 2"));
    }
    for sql in [
        "SELECT rowid, * FROM built ORDER BY 1",
        "SELECT * FROM sqlite_sequence WHERE name = 'built'",
    ] {
        if with_ids && conn.prepare(sql).is_ok() {
            found.insert(sql.to_owned(), row_lines(&conn, sql));
        }
    }
    found
}

#[test]
#[ignore = "slow"]
fn alone_each_fill_gives_the_rows_and_the_ids_of_the_plain_file() {
    for sql in FILLS.into_iter().chain([INDEXED]) {
        let scene = scene(sql);
        let before = contents(&scene.db);
        scene.in_one_go().expect(sql);
        let mut application = Application::new(&scene, &[]);
        assert_eq!(run(&scene, &mut application, None), Outcome::Complete);
        assert!(application.has_seen_postponed || sql != INDEXED, "premise");
        let plain = scene.folder.path("plain.db");
        assert_same(&result(&scene.db, true), &result(&plain, true), &sql);
        scene.rollback();
        assert_same(&contents(&scene.db), &before, &sql);
    }
}

#[test]
#[ignore = "slow"]
fn a_random_history_ends_as_in_the_order_of_the_text() {
    if let Some((_, point, folder)) = kill::orders() {
        let monitor = AfterCommit::new(|commits| {
            if commits == point {
                std::process::abort();
            }
        });
        let migration = Migration::load(&folder.join("m.sql")).unwrap();
        engine::run(&folder.join("a.db"), &migration, &RunOptions::default(), &monitor).unwrap();
        return;
    }
    let files: Vec<&str> = FILLS.into_iter().chain([INDEXED; 2]).collect();
    for seed in seeds(files.len() as u64) {
        let (dice, sql) = (&mut Dice(seed), files[usize::try_from(seed).unwrap() % files.len()]);
        let writes_new = dice.below(4) == 0 || sql == INDEXED;
        let writes: Vec<String> = (0..40).map(|_| random_write(dice, sql, writes_new)).collect();
        let about = format!("seed {seed}: {sql}\n{writes:#?}");

        let former = scene_in_batches(sql);
        let mut application = Application::new(&former, &writes);
        assert_eq!(run(&former, &mut application, None), Outcome::Complete);
        assert!(
            !application.has_seen_postponed && application.writes.is_empty(),
            "premise: {about}"
        );

        let ours = scene(sql);
        let mut application = Application::new(&ours, &writes);
        let stop = (dice.below(2) == 0).then(|| dice.below(12));
        let is_stopped = run(&ours, &mut application, stop) != Outcome::Complete;
        if is_stopped && dice.below(2) == 0 {
            application.write();
            kill::killed(1 + dice.below(25), ours.folder.root());
        }
        if !is_stopped || dice.below(4) > 0 {
            assert_eq!(run(&ours, &mut application, None), Outcome::Complete);
            assert_same(&result(&ours.db, false), &result(&former.db, false), &about);
        }
        application.write();
        former.rollback();
        ours.rollback();
        assert_same(&result(&ours.db, false), &result(&former.db, false), &about);
    }
}

/// Runs the file alone, expects the plain result, and returns whether an index was postponed.
#[track_caller]
fn run_as_plain(setup: &str, sql: &str) -> bool {
    run_scene_as_plain(&in_place(&(schema(ROWS) + setup), sql), sql)
}

fn run_scene_as_plain(scene: &SqlFile, sql: &str) -> bool {
    scene.in_one_go().expect(sql);
    let mut application = Application::new(scene, &[]);
    assert_eq!(run(scene, &mut application, None), Outcome::Complete);
    let plain = scene.folder.path("plain.db");
    assert_same(&result(&scene.db, true), &result(&plain, true), &sql);
    application.has_seen_postponed
}

#[test]
fn a_replace_meets_every_conflict() {
    // The second row collides only by its default, and the third removes it by the other key.
    let setup = "UPDATE items SET tags = rowid; UPDATE items SET tags = 'none' WHERE rowid = 1;
        UPDATE items SET tags = NULL, n = -1 WHERE rowid = 2; UPDATE items SET n = -1 WHERE rowid = 3";
    for keys in ["n UNIQUE", "n"] {
        let sql = format!(
            "CREATE TABLE built (item TEXT NOT NULL DEFAULT 'none' UNIQUE, {keys});
             REPLACE INTO built SELECT tags, n FROM items AS watched"
        );
        run_as_plain(setup, &sql);
    }
}

#[test]
fn a_subquery_in_an_upsert_sees_the_rows_that_sqlite_shows_it() {
    let setup = "CREATE VIEW totals AS SELECT count(*) AS total FROM built";
    for value in [
        "(SELECT count(*) FROM built)",
        "n + (excluded.n % 7 IN (SELECT n % 7 FROM built WHERE rowid > 900))",
        "n + ((item, n) IN built)",
        "(SELECT total + excluded.n FROM totals)",
        "(WITH one AS MATERIALIZED (SELECT count(*) AS total FROM built) SELECT total + excluded.n FROM one)",
        "(SELECT other.item FROM built AS other WHERE other.n > excluded.n LIMIT 1)",
        "(SELECT count(*) FROM labels WHERE id < excluded.n)",
    ] {
        let sql = format!(
            "CREATE TABLE built (item TEXT UNIQUE, n INTEGER); CREATE INDEX built_by_n ON built (n);
             INSERT INTO built SELECT iif(rowid % 9, id, team), n FROM items AS watched WHERE true
             ON CONFLICT (item) DO UPDATE SET n = {value}"
        );
        let setup = if value.contains("totals") { setup } else { "" };
        let mut scene = in_place(&(schema(ROWS) + setup), &sql);
        // Batches refuse a subquery of that table that SQLite may evaluate only once.
        scene.options.sql.in_place = value.contains("other") || value.contains("labels");
        assert!(!run_scene_as_plain(&scene, &sql), "{value}");
    }
}

#[test]
fn an_index_is_not_postponed_for_a_statement_that_may_notice() {
    let setup = "ALTER TABLE items ADD COLUMN code TEXT; CREATE VIEW objects AS SELECT name FROM sqlite_schema;
        CREATE TABLE places (id INTEGER PRIMARY KEY, code TEXT, filler TEXT);
        INSERT INTO places SELECT rowid, id, printf('%50s', id) FROM items;";
    let count = "count(*) FROM sqlite_schema WHERE name GLOB 'by_*'";
    let on_update =
        |body: &str| format!("CREATE TRIGGER t AFTER UPDATE ON places BEGIN {body}; END");
    for (objects, value, is_postponed) in [
        (String::new(), "upper(code)", true),
        (
            String::new(),
            "(SELECT name FROM labels, json_each('[1]'), (SELECT 'a' AS name) WHERE labels.id = watched.id)",
            true,
        ),
        (on_update("UPDATE places SET filler = 'x' WHERE id = new.id"), "upper(code)", true),
        (String::new(), &format!("(SELECT {count})"), false),
        (String::new(), "(SELECT count(*) FROM objects WHERE name GLOB 'by_*')", false),
        (
            String::new(),
            "(SELECT count(*) FROM pragma_index_list('places') WHERE name GLOB 'by_*')",
            false,
        ),
        (String::new(), "(SELECT id FROM places LIMIT 1)", false),
        (
            on_update(&format!("UPDATE places SET filler = (SELECT {count}) WHERE id = new.id")),
            "upper(code)",
            false,
        ),
        (
            "CREATE VIEW sorted AS SELECT id FROM places INDEXED BY by_code".to_owned(),
            "upper(code)",
            false,
        ),
    ] {
        let sql = format!(
            "CREATE INDEX by_code ON places (code); UPDATE places AS watched SET code = {value}"
        );
        assert_eq!(
            run_as_plain(&format!("{setup} {objects}"), &sql),
            is_postponed,
            "{objects}; {sql}"
        );
    }
    let hinted = "CREATE INDEX by_code ON places (code);
        UPDATE places AS watched INDEXED BY by_code SET code = upper(code) WHERE code > ''";
    assert!(!run_as_plain(setup, hinted));
}

#[test]
fn a_file_that_ignores_checks_keeps_the_rows_that_fail_them() {
    let scene = scene(
        "PRAGMA ignore_check_constraints = ON; CREATE TABLE built (item TEXT PRIMARY KEY, n CHECK (n % 2));
         INSERT OR IGNORE INTO built SELECT id, n FROM items",
    );
    scene.run();
    assert_eq!(scene.read("SELECT count(*) FROM built"), ROWS.to_string());
}

#[test]
fn a_row_that_fails_is_reported_by_the_batches() {
    for (columns, words) in [
        ("item TEXT PRIMARY KEY, n CHECK (n <> 31676)", "CHECK constraint failed"),
        ("item TEXT, n, UNIQUE (n)", "UNIQUE constraint failed"),
        ("item TEXT, n PRIMARY KEY", "UNIQUE constraint failed"),
        ("item TEXT PRIMARY KEY, n REFERENCES labels", "FOREIGN KEY constraint failed"),
    ] {
        let scene = scene(&format!(
            "CREATE TABLE built ({columns}); INSERT INTO built SELECT id, iif(rowid = 3, 7919, n) FROM items"
        ));
        let before = contents(&scene.db);
        scene.fails(&[words]);
        scene.rollback();
        assert_same(&result(&scene.db, false), &before, &columns);
    }
}

#[test]
fn an_index_of_a_new_table_waits_for_an_update_of_its_rows() {
    let scene = scene(
        "CREATE TABLE built (item TEXT, n INTEGER); CREATE INDEX by_item ON built (item);
         INSERT INTO built SELECT id, n FROM items; UPDATE built AS watched SET item = upper(item)",
    );
    let before = contents(&scene.db);
    scene.in_one_go().expect("the plain file");
    let mut application = Application::new(&scene, &[]);
    assert_eq!(run(&scene, &mut application, None), Outcome::Complete);
    assert!(application.has_seen_postponed);
    let plain = scene.folder.path("plain.db");
    assert_same(&result(&scene.db, true), &result(&plain, true), &"after the run");
    scene.rollback();
    assert_same(&contents(&scene.db), &before, &"after the rollback");
}

#[test]
fn an_index_keeps_its_place_if_it_constrains_or_is_searched() {
    let fill = "UPDATE items AS watched SET code = upper(id)";
    for (index, rest) in [
        ("CREATE UNIQUE INDEX by_code ON items (code)", fill),
        (
            "CREATE INDEX by_code ON items (code ->> 'a')",
            "UPDATE items AS watched SET code = json_object('a', n)",
        ),
        (
            "CREATE INDEX by_code ON items (code)",
            &format!(
                "UPDATE labels SET id = id WHERE EXISTS (SELECT 1 FROM items WHERE code = labels.id); {fill}"
            ),
        ),
        ("DROP INDEX items_by_team; CREATE INDEX by_code ON items (team, code)", fill),
    ] {
        let mut scene = scene(&format!("ALTER TABLE items ADD COLUMN code TEXT; {index}; {rest}"));
        scene.options.sql.in_place = true;
        let mut application = Application::new(&scene, &[]);
        assert_eq!(run(&scene, &mut application, None), Outcome::Complete);
        assert!(!application.has_seen_postponed, "{index}; {rest}");
    }
}

#[test]
fn a_stage_keeps_small_batches() {
    let scene = scene(FILLS[2]);
    scene.run_part(50.0);
    let rows: u64 = scene.read("SELECT count(*) FROM built").parse().unwrap();
    assert!((ROWS / 2..ROWS * 3 / 5).contains(&rows), "{rows}");
    scene.run();
    assert_eq!(scene.read("SELECT count(*) FROM built"), ROWS.to_string());
}

#[test]
fn beside_an_application_the_bytes_stay_near_the_size_of_the_result() {
    for (sql, flags) in [(FILLS[0], &[][..]), (INDEXED, &["--in-place"])] {
        let scene = SqlFile::new(&schema(30_000), sql);
        let application = connect(&scene.db);
        application.execute_batch("SELECT * FROM teams").unwrap();
        let [plan, run] = ["plan", "run"].map(|command| {
            let mut program = Command::new(env!("CARGO_BIN_EXE_dotfill"));
            program
                .arg(command)
                .arg(&scene.file)
                .arg("--db")
                .arg(&scene.db)
                .arg("--json")
                .args(flags);
            program.output().unwrap()
        });
        let report: Value = serde_json::from_slice(&run.stdout).unwrap();
        let size =
            scene.read("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size");
        let (written, size) =
            (report["bytes_written"].as_u64().unwrap(), size.parse::<u64>().unwrap());
        assert!(written < 4 * size, "{written} of {size}: {sql}\n{report}");
        for said in [plan.stdout, plan.stderr, run.stderr] {
            let said = String::from_utf8(said).unwrap();
            assert!(!said.contains("--atomic"), "{said}");
        }
    }
}
