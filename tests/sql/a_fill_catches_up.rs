//! A file that only fills its own new columns runs in place, and ends as the plain SQL does at its last transaction.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use dotfill::Functions;
use dotfill::internal::db::Datum;
use dotfill::internal::engine::{self, Outcome, RunError, RunReport};
use rusqlite::Connection;

use crate::common::watch::AfterCommit;
use crate::random_files_end_as_in_one_go::Dice;
use crate::random_files_take_effect_at_one_moment::seeds;
use crate::sql_file::{HUNDRED, SqlFile, assert_same, connect, contents};

/// `tag` names a row for as long as it exists. `@` stands for the other columns.
const TABLES: [&str; 6] = [
    "(k INTEGER PRIMARY KEY, @)",
    "(k TEXT PRIMARY KEY, @)",
    "(k INT, @)",
    "(k INTEGER PRIMARY KEY, @) STRICT",
    "(k TEXT COLLATE NOCASE, @, PRIMARY KEY (k DESC)) WITHOUT ROWID",
    "(k INT, @, z DEFAULT 'z', PRIMARY KEY (z, k)) WITHOUT ROWID",
];
const COLUMNS: &str = "tag INT UNIQUE, n INT, word TEXT COLLATE NOCASE, half REAL AS (n / 2.0)";

/// Each adds the columns `a` and `b` to table `t`.
const FILES: [&str; 7] = [
    "ALTER TABLE t ADD a INT; ALTER TABLE t ADD b TEXT; UPDATE t SET a = n * 2, b = word || k",
    "ALTER TABLE t ADD a INT NOT NULL DEFAULT 0; ALTER TABLE t ADD b REAL DEFAULT 1;
     UPDATE t SET a = a + 1 WHERE word = 'ONE'; UPDATE t SET b = half + a WHERE n % 3",
    "ALTER TABLE t ADD a TEXT; UPDATE t SET a = n WHERE n < 40; UPDATE t SET a = word WHERE a IS NULL;
     ALTER TABLE t ADD b INT; UPDATE t AS x SET b = x.a < 5",
    "ALTER TABLE t ADD a INT; ALTER TABLE t ADD b INT; CREATE INDEX t_a ON t (a);
     UPDATE main.t SET (a, b) = (n + 1, length(word)) WHERE a IS NULL; CREATE INDEX t_b ON t (b)",
    "ALTER TABLE t ADD a INT; ALTER TABLE u ADD c INT; ALTER TABLE t ADD b INT; UPDATE t SET a = n;
     UPDATE u SET c = n * n; UPDATE t SET b = (SELECT sum(value) FROM json_each(json_array(a, n)))",
    "ALTER TABLE t ADD a INT; ALTER TABLE t ADD b INT; ALTER TABLE t ADD c INT AS (a + b);
     UPDATE t SET a = 1 WHERE word = 'one'; UPDATE t SET a = 2 WHERE n > 50; UPDATE t SET b = n",
    "ALTER TABLE t ADD a INT; ALTER TABLE t ADD b INT; UPDATE t SET a = n, b = 7; UPDATE t SET a = NULL WHERE n % 2;
     PRAGMA user_version = 3; ANALYZE",
];

/// `$t` is the tag of a row, `$o` that of another one, `$f` a fresh number and `$n` any.
const WRITES: [&str; 12] = [
    "UPDATE t SET n = $n WHERE tag = $t",
    "UPDATE t SET n = n + 1 WHERE tag % 10 = $n % 10",
    "UPDATE t SET word = iif(word = 'one', 'two', 'One') WHERE tag = $t",
    "UPDATE t SET k = $f WHERE tag = $t",
    "UPDATE t SET k = -$f, n = $n WHERE tag = $t",
    "UPDATE OR REPLACE t SET k = coalesce((SELECT k FROM t WHERE tag = $o), k) WHERE tag = $t",
    "DELETE FROM t WHERE tag = $t",
    "INSERT INTO t (k, tag, n, word) VALUES ($f, $f, $n, 'one')",
    "INSERT INTO t (k, tag, n, word) VALUES (-$f, $f, $n, 'new')",
    "REPLACE INTO t (k, tag, n, word) SELECT k, $f, $n, word FROM t WHERE tag = $t",
    "UPDATE u SET n = $n WHERE id = $t * 10",
    "INSERT INTO u (n) VALUES ($n)",
];

/// Whether a file has begun to fill its columns, and has yet to switch.
fn is_filling(conn: &Connection) -> bool {
    let sql = "SELECT 1 FROM _dotfill_scripts WHERE NOT state ->> '$.own_fill.has_switched'";
    conn.prepare(sql).is_ok_and(|mut query| query.exists([]).unwrap())
}

/// Whether all statements of the file are done, so that it only has to catch up.
fn is_catching_up(conn: &Connection) -> bool {
    let sql = "SELECT min(filled) FROM _dotfill_changes";
    is_filling(conn) && conn.query_row(sql, [], |row| row.get(0)).unwrap()
}

/// Runs the file, and calls `write` after each of its commits before the switch.
fn run_beside(
    scene: &SqlFile,
    mut write: impl FnMut(&Connection) + Send,
) -> Result<RunReport, RunError> {
    let conn = connect(&scene.db);
    let monitor = AfterCommit::new(move |_| {
        if is_filling(&conn) {
            write(&conn);
        }
    });
    let report = engine::run(&scene.db, &scene.migration(), &scene.options, &monitor);
    scene.options.cancel.store(false, Ordering::Relaxed);
    report
}

#[track_caller]
fn assert_caught_up(report: &RunReport) {
    let script = report.script.as_ref().unwrap();
    assert_eq!(report.outcome, Outcome::Complete);
    assert_eq!((script.way.as_deref(), script.rows_left), (Some("in place"), 0));
}

/// Writes to the database, and the same to one on which the file has not run.
struct Application {
    dice: Dice,
    plain: Connection,
    last_tag: u64,
}

impl Application {
    fn write(&mut self, conn: &Connection) {
        self.last_tag += 1;
        let fresh = self.last_tag;
        let tag = [1 + self.dice.below(fresh), 1 + self.dice.below(5)]
            [usize::from(fresh.is_multiple_of(3))];
        let values = [
            ("$t", tag),
            ("$o", self.dice.below(fresh)),
            ("$f", fresh),
            ("$n", self.dice.below(99)),
        ];
        let fill_in = |sql: &str| {
            values.iter().fold(sql.to_owned(), |sql, (name, n)| sql.replace(name, &n.to_string()))
        };
        assert!(!conn.column_exists(None, "t", "a").unwrap(), "the column is visible");
        // A program that copies all columns may write a reserved one.
        let reserved = find_reserved(conn, "a").filter(|_| self.dice.below(8) == 0);
        if let Some(column) = reserved {
            conn.execute(&fill_in(&format!("UPDATE t SET {column} = -$f WHERE tag = $t")), [])
                .unwrap();
        }
        let sql = fill_in(self.dice.pick(&WRITES));
        conn.execute(&sql, []).expect(&sql);
        self.plain.execute(&sql, []).unwrap();
    }
}

/// The name that the new `column` of table `t` has before the switch.
pub fn find_reserved(conn: &Connection, column: &str) -> Option<String> {
    let sql = "SELECT name FROM pragma_table_info('t') WHERE name GLOB 'dotfill_new_*_' || ?1";
    conn.query_row(sql, [column], |row| row.get(0)).ok()
}

fn check_history(seed: u64) {
    let at = usize::try_from(seed).unwrap();
    let (table, file) = (TABLES[at % TABLES.len()].replace('@', COLUMNS), FILES[at % FILES.len()]);
    let schema = format!(
        "{HUNDRED} ALTER TABLE t RENAME TO u; CREATE TABLE t {table};
         INSERT INTO t (k, tag, n, word) SELECT n, n, n * 37 % 100, iif(n % 4, 'one', 'two') FROM u"
    );
    let (mut scene, model) = (SqlFile::new(&schema, file), SqlFile::new(&schema, file));
    scene.options.tuning.batch_rows_max = 20;
    let (dice, plain) = (Dice(seed), connect(&model.db));
    let mut application = Application { dice, plain, last_tag: 100 };

    scene.run_part(15.0);
    let mut stops = 0;
    let report = loop {
        let report = run_beside(&scene, |conn| {
            (0..application.dice.below(8)).for_each(|_| application.write(conn));
            let odds = if is_catching_up(conn) { 4 } else { 12 };
            if stops < 6 && application.dice.below(odds) == 0 {
                scene.options.cancel.store(true, Ordering::Relaxed);
            }
        });
        let report = report.unwrap_or_else(|error| panic!("{error}\nseed {seed}"));
        if report.outcome != Outcome::Interrupted {
            break report;
        }
        stops += 1;
        let conn = connect(&scene.db);
        if is_filling(&conn) {
            (0..10).for_each(|_| application.write(&conn));
            conn.execute_batch(if stops % 2 == 0 { "VACUUM" } else { "" }).unwrap();
        }
    };
    assert_caught_up(&report);
    assert!(application.last_tag > 110, "premise: seed {seed} writes");
    application.plain.execute_batch(file).unwrap();
    assert_same(
        &contents(&scene.db),
        &contents(&model.db),
        &format!("seed {seed}: {table} {file}"),
    );
}

#[test]
fn beside_a_random_application_and_with_stops() {
    seeds(14).for_each(check_history);
}

const DOUBLE: &str = "ALTER TABLE t ADD twice INT; UPDATE t SET twice = 2 * n";
const WRONG_ROWS: &str = "SELECT id FROM t WHERE twice IS NOT 2 * n";

#[test]
fn other_files_cut_over() {
    let schema = format!(
        "{HUNDRED} ALTER TABLE t ADD data BLOB; CREATE TABLE u (id INTEGER PRIMARY KEY, n);
         INSERT INTO u SELECT id, n FROM t; CREATE TRIGGER touch AFTER UPDATE ON u BEGIN SELECT 1; END"
    );
    for (sql, is_in_place) in [
        ("UPDATE t SET a = length(data) WHERE data IS NOT NULL", true),
        ("UPDATE t SET a = random(); SELECT count(*) FROM t", true),
        ("UPDATE t SET a = datetime('now')", true),
        ("UPDATE t SET a = hex(data)", false),
        ("UPDATE t SET a = n, n = 0", false),
        ("UPDATE t SET a = note < datetime('now')", false),
        ("UPDATE t SET a = (SELECT random())", false),
        ("UPDATE t SET a = (SELECT max(n) FROM t AS other WHERE other.id = t.id - 10)", false),
        ("UPDATE OR IGNORE t SET a = n", false),
        ("UPDATE t SET a = n ORDER BY n LIMIT 5", false),
        ("ALTER TABLE u ADD b; UPDATE u SET b = n", false),
        ("ALTER TABLE t ADD b REFERENCES u; UPDATE t SET b = id", false),
        ("ALTER TABLE t ADD b AS (a + 1); UPDATE t SET a = n; UPDATE t SET a = b", false),
        ("UPDATE t SET a = n; CREATE UNIQUE INDEX t_a ON t (a)", false),
        (
            "UPDATE t SET a = n; SELECT json(iif(count(*), 'unfilled', 0)) FROM t WHERE a ISNULL",
            false,
        ),
        ("PRAGMA user_version = 2; UPDATE t SET a = n", true),
        ("UPDATE t SET a = n; ALTER TABLE t ADD b REFERENCES u", true),
        ("ALTER TABLE t ADD b REFERENCES u; ALTER TABLE t ADD c; UPDATE t SET c = n", false),
        ("UPDATE t SET a = json_array(n); CREATE INDEX t_a ON t (a ->> 0)", false),
        ("ALTER TABLE t ADD value; UPDATE t SET value = (SELECT value FROM json_each(n))", false),
    ] {
        let scene = SqlFile::new(&schema, &format!("ALTER TABLE t ADD a; {sql}"));
        let way = scene.run().script.unwrap().way.unwrap();
        assert_eq!(way == "in place", is_in_place, "{way}: {sql}");
    }
}

/// The exact text of the application's schema.
fn read_schema(scene: &SqlFile) -> String {
    scene.read("SELECT name || ': ' || sql FROM sqlite_schema WHERE name NOT GLOB '*_dotfill*' ORDER BY name")
}

#[test]
fn nothing_of_the_file_shows_before_the_switch_and_its_schema_is_exact() {
    let file = "CREATE TABLE u (x); CREATE INDEX u_x ON u (x); PRAGMA user_version = 2;
        ALTER TABLE t ADD [Twice]  int /* of n */ DEFAULT 0; ALTER TABLE main.t ADD COLUMN `t` TEXT;
        CREATE INDEX IF NOT EXISTS \"t twice\" ON t (TWICE DESC, \"t\") WHERE twice > 0;
        CREATE VIEW v AS SELECT * FROM t; UPDATE t SET twice = 2 * n, t = t.twice; ALTER TABLE t ADD last AS (-twice)";
    let (scene, model) = (SqlFile::new(HUNDRED, file), SqlFile::new(HUNDRED, file));
    let visible = "SELECT name FROM sqlite_schema WHERE name NOT GLOB '*_dotfill*'
        UNION ALL SELECT name FROM pragma_table_xinfo('t') WHERE name NOT GLOB 'dotfill_new_*'
        UNION ALL SELECT * FROM pragma_user_version";
    let mut has_seen_index = false;
    let report = run_beside(&scene, |conn| {
        has_seen_index = scene.read("SELECT count(*) FROM pragma_index_list('t')") == "1";
        assert_eq!(scene.read(visible), "t,id,n,note,0");
        conn.execute_batch("INSERT INTO t (n) VALUES (5)").unwrap();
        model.write("INSERT INTO t (n) VALUES (5)");
    });
    assert_caught_up(&report.unwrap());
    assert!(has_seen_index);
    model.write(file);
    assert_eq!(read_schema(&scene), read_schema(&model));
    assert_same(&contents(&scene.db), &contents(&model.db), &file);
    assert_eq!(scene.read("PRAGMA user_version"), "2");
}

#[test]
fn a_view_or_a_trigger_that_would_see_the_column_makes_the_file_cut_over() {
    let archive = "CREATE TABLE old (id, n, note); CREATE TRIGGER archive BEFORE DELETE ON t BEGIN";
    for (objects, is_in_place) in [
        ("CREATE VIEW v AS SELECT id, count(*) FROM t".to_owned(), true),
        ("CREATE VIEW v AS SELECT * FROM t".to_owned(), false),
        (
            "CREATE VIEW v AS SELECT id FROM (SELECT * FROM t UNION SELECT 1, 2, 3)".to_owned(),
            false,
        ),
        (format!("{archive} INSERT INTO old VALUES (OLD.id, OLD.n, OLD.note); END"), true),
        (format!("{archive} INSERT INTO old SELECT * FROM t WHERE id = OLD.id; END"), false),
        (format!("{archive} INSERT INTO t VALUES (NULL, 1, 2); END"), false),
    ] {
        let way = SqlFile::new(&format!("{HUNDRED} {objects}"), DOUBLE).run().script.unwrap().way;
        assert_eq!(way.unwrap() == "in place", is_in_place, "{objects}");
    }

    let scene = SqlFile::new(HUNDRED, DOUBLE);
    scene.run_part(50.0);
    scene.write("CREATE TRIGGER touch AFTER UPDATE ON t BEGIN UPDATE t SET note = 'b' WHERE id = NEW.id; END");
    scene.run();
    assert_eq!(scene.read("SELECT DISTINCT note || (twice = 2 * n) FROM t"), "b1");
}

/// Makes `writes` in the middle of the fill, and compares its result with the plain `file` after them.
#[track_caller]
fn assert_catches_up(schema: &str, file: &str, writes: &str) {
    let (scene, model) = (SqlFile::new(schema, file), SqlFile::new(schema, file));
    scene.run_part(50.0);
    scene.write(writes);
    assert_caught_up(&scene.run());
    model.write(&format!("{writes}; {file}"));
    assert_same(&contents(&scene.db), &contents(&model.db), &file);
}

#[test]
fn written_rows_get_the_same_results_as_the_others() {
    let writes = "UPDATE t SET n = 0 WHERE id = 10; INSERT INTO t (n) VALUES (1), (2)";
    let with_json = format!("{HUNDRED} ALTER TABLE t ADD list TEXT AS (json_array(n) -> '$')");
    assert_catches_up(
        &with_json,
        "ALTER TABLE t ADD a; UPDATE t SET a = json_object('n', list)",
        writes,
    );
    let file = "ALTER TABLE t ADD a TEXT DEFAULT 0.00; UPDATE t SET a = a || n WHERE n % 2";
    assert_catches_up(HUNDRED, file, writes);
}

#[test]
fn no_row_gets_a_time_from_before_its_own_write() {
    let file = "ALTER TABLE t ADD at REAL; UPDATE t SET at = unixepoch('now', 'subsec')";
    let scene = SqlFile::new(HUNDRED, file);
    scene.run_part(50.0);
    let now = "unixepoch('subsec')";
    scene.write(&format!(
        "UPDATE t SET note = {now} WHERE id IN (10, 1000); INSERT INTO t (note) VALUES ({now})"
    ));
    assert_caught_up(&scene.run());
    assert_eq!(scene.read("SELECT at >= CAST(note AS REAL) FROM t WHERE note <> 'a'"), "1,1,1");
    assert_eq!(scene.read("SELECT count(DISTINCT at) FROM t WHERE note = 'a'"), "1");
}

#[test]
fn an_edited_file_computes_all_its_cells_anew() {
    let schema = format!("{HUNDRED} UPDATE t SET n = '{{' WHERE id = 800");
    let failing = "ALTER TABLE t ADD a TEXT; ALTER TABLE t ADD b; CREATE INDEX t_b ON t (b);
        UPDATE t SET b = 1; UPDATE t SET a = json(n)";
    for edited in [
        failing.replace("json(n)", "-n WHERE id > 500"),
        failing.replace("json(n)", "n").replace("TEXT", "INT DEFAULT 5"),
        "CREATE TABLE u (id, n, note); INSERT INTO u SELECT * FROM t; UPDATE t SET n = 0"
            .to_owned(),
    ] {
        let (scene, model) = (SqlFile::new(&schema, failing), SqlFile::new(&schema, &edited));
        scene.fails(&["row (800)"]);
        scene.edit(&edited);
        scene.run();
        model.write(&edited);
        assert_same(&contents(&scene.db), &contents(&model.db), &edited);
    }
}

#[test]
fn each_row_gets_its_own_answer_beside_a_writer_that_never_rests() {
    let file = "ALTER TABLE t ADD token INT; ALTER TABLE t ADD next INT;
        UPDATE t SET token = new_token(note) WHERE token IS NULL; UPDATE t SET next = token + 1";
    let (mut scene, last) = (SqlFile::new(HUNDRED, file), AtomicI64::new(0));
    let new_token = move |_: &[Datum]| Ok(Datum::Integer(last.fetch_add(1, Ordering::Relaxed)));
    scene.options.functions =
        Functions::builder().closure("new_token", Some(1), new_token).start().unwrap();
    scene.options.sql.max_lock = Some(Duration::from_secs(10));
    let insert = "INSERT INTO t (note) VALUES ('a'), ('a')";
    assert_caught_up(&run_beside(&scene, |conn| conn.execute_batch(insert).unwrap()).unwrap());
    let sql = "SELECT count(*) > 100 AND count(DISTINCT token) = count(*) AND sum(next - token) = count(*) FROM t";
    assert_eq!(scene.read(sql), "1");
}

const PARSE: &str =
    "ALTER TABLE t ADD parsed TEXT NOT NULL DEFAULT ''; UPDATE t SET parsed = json(n)";

#[test]
fn a_written_row_that_fails_is_named_and_can_be_corrected() {
    for (value, message) in
        [("'{'", "malformed JSON"), ("NULL", "NOT NULL constraint failed: t.parsed")]
    {
        let scene = SqlFile::new(HUNDRED, PARSE);
        scene.run_part(50.0);
        scene.write(&format!("UPDATE t SET n = {value} WHERE id IN (20, 30)"));
        scene.fails(&["row (20)", message]);
        scene.write("UPDATE t SET n = 7 WHERE id = 20");
        scene.fails(&["row (30)", message]);
        scene.write("UPDATE t SET n = 8 WHERE id = 30");
        assert_caught_up(&scene.run());
        assert_eq!(scene.read("SELECT parsed FROM t WHERE id <= 40"), "1,7,8,4");
    }
}

#[test]
fn only_the_rows_that_fail_at_the_switch_are_skipped() {
    let schema = format!("{HUNDRED} UPDATE t SET n = '{{' WHERE id IN (10, 20)");
    let mut scene = SqlFile::new(&schema, PARSE);
    scene.options.sql.skip_errors = true;
    scene.run_part(50.0);
    scene.write("UPDATE t SET n = 7 WHERE id = 20; UPDATE t SET n = '[' WHERE id = 30");
    assert_eq!(scene.run().rows_skipped, 2);
    assert_eq!(scene.keys_left(), ["10", "30"]);
    assert_eq!(scene.read("SELECT parsed FROM t WHERE id <= 40"), ",7,,4");
}

#[test]
fn an_unfinished_fill_is_rolled_back_with_the_rows_that_have_caught_up() {
    let writes = "UPDATE t SET n = n + 1 WHERE id <= 300; INSERT INTO t (n) VALUES (1), (2)";
    let file = format!("{DOUBLE}; CREATE INDEX t_twice ON t (twice)");
    let (mut scene, model) = (SqlFile::new(HUNDRED, &file), SqlFile::new(HUNDRED, ""));
    scene.options.sql.no_undo = true;
    scene.run_part(50.0);
    scene.write(writes);
    model.write(writes);
    let report = run_beside(&scene, |conn| {
        let column = find_reserved(conn, "twice").unwrap();
        if scene.read(&format!("SELECT {column} FROM t WHERE id = 10")) == "4" {
            scene.options.cancel.store(true, Ordering::Relaxed);
        }
    });
    assert_eq!(report.unwrap().outcome, Outcome::Interrupted);
    assert_eq!(scene.rollback().kept, Vec::<String>::new());
    assert_same(&contents(&scene.db), &contents(&model.db), &DOUBLE);
}

#[test]
fn writes_without_triggers_catch_up_at_every_moment() {
    let file = format!("{DOUBLE} WHERE n % 3");
    let without_rowid = HUNDRED.replace("TEXT)", "TEXT) WITHOUT ROWID");
    for schema in [HUNDRED, &without_rowid] {
        let (scene, model) = (SqlFile::new(schema, &file), SqlFile::new(schema, &file));
        let mut count = 0;
        let mut write = |conn: &Connection| {
            count += 1;
            let sql = format!(
                "UPDATE t SET n = n + 1 WHERE id = {count} * 10; INSERT INTO t (id, n) VALUES ({count} * 70 + 1, {count})"
            );
            let triggers = rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER;
            conn.set_db_config(triggers, false).unwrap();
            conn.execute_batch(&sql).unwrap();
            model.write(&sql);
        };
        scene.run_part(30.0);
        write(&connect(&scene.db));
        assert_caught_up(&run_beside(&scene, write).unwrap());
        model.write(&file);
        assert_same(&contents(&scene.db), &contents(&model.db), &schema);
    }
}

#[test]
fn a_replace_without_triggers_that_keeps_the_inputs_catches_up() {
    let without_rowid = HUNDRED.replace("TEXT)", "TEXT) WITHOUT ROWID");
    let emptying =
        "ALTER TABLE t ADD a INT DEFAULT 5; UPDATE t SET a = n; UPDATE t SET a = 5 WHERE a % 7 = 0";
    for (schema, file) in [(HUNDRED, DOUBLE), (&without_rowid, DOUBLE), (HUNDRED, emptying)] {
        let (scene, model) = (SqlFile::new(schema, file), SqlFile::new(schema, file));
        let mut count = 0;
        let report = run_beside(&scene, |conn| {
            count += 1;
            let triggers = rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER;
            conn.set_db_config(triggers, false).unwrap();
            let rows = format!("SELECT id, n, note FROM t WHERE id IN (10, {count} * 10)");
            conn.execute_batch(&format!("REPLACE INTO t (id, n, note) {rows}")).unwrap();
        });
        assert_caught_up(&report.unwrap());
        model.write(file);
        assert_same(&contents(&scene.db), &contents(&model.db), &file);
    }
}

/// Writes the row with this `id` again, without its new cells and without triggers.
fn replace_unseen(conn: &Connection, id: u32) {
    conn.set_db_config(rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).unwrap();
    let sql = "REPLACE INTO t (id, n, note) SELECT id, n, note FROM t WHERE id = ?1";
    conn.execute(sql, [id]).unwrap();
}

#[test]
fn a_replace_without_triggers_between_two_updates_catches_up() {
    let descending = HUNDRED
        .replace("INTEGER PRIMARY KEY", "INT")
        .replace("TEXT)", "TEXT, PRIMARY KEY (note COLLATE NOCASE, id DESC)) WITHOUT ROWID");
    for later in [
        "UPDATE t SET a = a + 1",
        "UPDATE t SET a = -1 WHERE a IS NULL",
        "UPDATE t SET b = 2 * n",
        "UPDATE t SET b = coalesce(a, -1); UPDATE t SET a = 0",
    ] {
        let file = format!(
            "ALTER TABLE t ADD a INT; ALTER TABLE t ADD b INT; UPDATE t SET a = n; {later}"
        );
        for schema in [HUNDRED, &descending] {
            let (scene, model) = (SqlFile::new(schema, &file), SqlFile::new(schema, &file));
            let mut is_replaced = false;
            let report = run_beside(&scene, |conn| {
                let has_passed = "SELECT max(filled) FROM _dotfill_changes";
                if !is_replaced && conn.query_row(has_passed, [], |row| row.get(0)).unwrap() {
                    for id in [10, 500, 1000] {
                        replace_unseen(conn, id);
                    }
                    is_replaced = true;
                }
            });
            assert_caught_up(&report.unwrap());
            assert!(is_replaced);
            model.write(&file);
            assert_same(&contents(&scene.db), &contents(&model.db), &file);
        }
    }
}

/// Each row has another value from one commit to a later one. Whichever value its batch has seen, the first one counts.
#[test]
fn a_value_that_exists_only_between_two_writes_without_triggers_leaves_no_result() {
    let two_passes =
        "ALTER TABLE t ADD a INT; UPDATE t SET a = n WHERE n < 1000; UPDATE t SET a = a + n";
    for file in [DOUBLE, two_passes] {
        for (first, last) in [(1, 2), (1, 12), (4, 12), (4, 20)] {
            let (scene, model) = (SqlFile::new(HUNDRED, file), SqlFile::new(HUNDRED, file));
            let mut commits = 0;
            let report = run_beside(&scene, |conn| {
                conn.set_db_config(
                    rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER,
                    false,
                )
                .unwrap();
                commits += 1;
                if commits == first {
                    conn.execute_batch("UPDATE t SET n = n + 1000").unwrap();
                } else if commits == last {
                    conn.execute_batch("UPDATE t SET n = n - 1000").unwrap();
                }
            });
            assert_caught_up(&report.unwrap());
            if commits < last {
                model.write("UPDATE t SET n = n + 1000");
            }
            model.write(file);
            assert_same(
                &contents(&scene.db),
                &contents(&model.db),
                &format!("{file} {first} {last}"),
            );
        }
    }
}

/// A row that lacks its hash gets a mark and catches up, which is slow and calls the user's functions again.
#[test]
fn no_row_catches_up_unless_the_application_writes() {
    let without_rowid = HUNDRED.replace("TEXT)", "TEXT) WITHOUT ROWID");
    for schema in [HUNDRED, &without_rowid] {
        for fill in [
            "a INT DEFAULT 5; UPDATE t SET a = n WHERE n % 3; UPDATE t SET a = a * 2 WHERE n % 2",
            "a REAL DEFAULT 0.00; UPDATE t SET a = n || '.50' WHERE n > 40",
            "a TEXT DEFAULT 1; UPDATE t SET a = n / 4.0; UPDATE t SET a = 1 WHERE n < 9",
            "a; UPDATE t SET a = date('now') WHERE n % 2",
        ] {
            let scene = SqlFile::new(schema, &format!("ALTER TABLE t ADD {fill}"));
            let mut commits = 0;
            let report = run_beside(&scene, |conn| {
                let name = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name GLOB '_dotfill_marks_*'";
                let marks: String = conn.query_row(name, [], |row| row.get(0)).unwrap();
                assert_eq!(scene.read(&format!("SELECT count(*) FROM {marks}")), "0", "{fill}");
                commits += 1;
            });
            assert_caught_up(&report.unwrap());
            assert!(commits > 5, "{fill}");
        }
    }
}

/// The first `UPDATE` leaves `a` empty in some rows, which then look as if a `REPLACE` had emptied them.
#[test]
fn a_row_that_only_seems_to_have_lost_a_value_gets_every_statement() {
    let file = "ALTER TABLE t ADD a INT; ALTER TABLE t ADD b INT; ALTER TABLE t ADD c INT;
        UPDATE t SET a = nullif(n % 3, 0), b = n; UPDATE t SET b = b + 1;
        UPDATE t SET c = coalesce(a, -1); UPDATE t SET a = 7";
    let (scene, model) = (SqlFile::new(HUNDRED, file), SqlFile::new(HUNDRED, file));
    assert_caught_up(&run_beside(&scene, |_| {}).unwrap());
    model.write(file);
    assert_same(&contents(&scene.db), &contents(&model.db), &file);
}

#[test]
fn a_replace_without_triggers_of_a_row_that_has_caught_up_in_an_earlier_run_catches_up() {
    let (scene, model) = (SqlFile::new(HUNDRED, DOUBLE), SqlFile::new(HUNDRED, DOUBLE));
    scene.run_part(10.0);
    // The batches skip these rows, although their inputs stay.
    scene.write("REPLACE INTO t (id, n, note) SELECT id, n, note FROM t WHERE id >= 500");
    let report = run_beside(&scene, |conn| {
        let column = find_reserved(conn, "twice").unwrap();
        if scene.read(&format!("SELECT {column} FROM t WHERE id = 500")) == "100" {
            scene.options.cancel.store(true, Ordering::Relaxed);
        }
    });
    assert_eq!(report.unwrap().outcome, Outcome::Interrupted);
    replace_unseen(&connect(&scene.db), 500);
    assert_caught_up(&scene.run());
    model.write(DOUBLE);
    assert_same(&contents(&scene.db), &contents(&model.db), &DOUBLE);
}

#[test]
fn a_fill_keeps_its_way() {
    let mut scene = SqlFile::new(HUNDRED, DOUBLE);
    scene.run_part(50.0);
    scene.write("UPDATE t SET n = 0 WHERE id = 10");
    scene.options.sql.in_place = true;
    assert_caught_up(&scene.run());
    assert_eq!(scene.read(WRONG_ROWS), "");

    let mut scene = SqlFile::in_place(HUNDRED, DOUBLE);
    scene.run_part(50.0);
    scene.write("INSERT INTO t (id, n) VALUES (5, 1)");
    scene.options.sql.in_place = false;
    assert_eq!(scene.run().script.unwrap().rows_left, 1);
    assert_eq!(scene.read(WRONG_ROWS), "5");
}

#[test]
fn independent_updates_of_a_large_table_share_one_pass() {
    let schema = format!(
        "{HUNDRED} INSERT INTO t (n, note) SELECT t.n, other.n FROM t, t AS other LIMIT 4100"
    );
    let file = "ALTER TABLE t ADD a INT NOT NULL DEFAULT 0; ALTER TABLE t ADD b TEXT;
        UPDATE t SET a = 1, b = n WHERE n < 50; UPDATE t SET a = n WHERE note = 7 OR n = 70;
        UPDATE t SET B = NULL WHERE n % 10 = 0; UPDATE t SET b = a + 1 WHERE id = 10";
    let writes = "UPDATE t SET n = 70 WHERE id IN (20, 5000); INSERT INTO t (n) VALUES (3)";
    let (mut scene, model) = (SqlFile::new(&schema, file), SqlFile::new(&schema, file));
    scene.options.tuning.batch_rows_max = 500;
    scene.run_part(25.0);
    scene.write(writes);

    let report = scene.run();
    assert_caught_up(&report);
    let statements = &report.script.unwrap().statements;
    let passes: Vec<bool> = statements.iter().map(|one| one.rows_visited > 0).collect();
    assert_eq!(passes, [false, false, true, false, false, true]);
    model.write(&format!("{writes}; {file}"));
    assert_same(&contents(&scene.db), &contents(&model.db), &file);
}

#[test]
fn a_shared_pass_fails_wherever_the_plain_file_does() {
    let rows = "INSERT INTO t (n, note) SELECT t.n, iif(other.n = 7, NULL, 'x') FROM t, t AS other LIMIT 4100";
    for (options, definition, message) in [
        ("", "TEXT NOT NULL DEFAULT ''", "NOT NULL constraint failed: t.a"),
        (" STRICT", "INT", "t.a"),
    ] {
        let schema = format!("{} {rows}", HUNDRED.replace("TEXT)", &format!("TEXT){options}")));
        let file =
            format!("ALTER TABLE t ADD a {definition}; UPDATE t SET a = note; UPDATE t SET a = 1");
        let mut scene = SqlFile::new(&schema, &file);
        scene.options.tuning.batch_rows_max = 500;
        scene.fails(&[message]);
    }
}

#[test]
#[ignore = "slow"]
fn a_fill_that_cannot_keep_up_ends_and_continues_when_the_writer_rests() {
    let mut scene = SqlFile::new(HUNDRED, "ALTER TABLE t ADD a INT; UPDATE t SET a = slow(n)");
    // No transaction may wait for a call with the application's value.
    let slow = |arguments: &[Datum]| {
        let is_new = arguments[0] == Datum::Integer(0);
        std::thread::sleep(Duration::from_millis(if is_new { 100 } else { 0 }));
        Ok(arguments[0].clone())
    };
    scene.options.functions = Functions::builder().closure("slow", Some(1), slow).start().unwrap();
    scene.options.sql.max_lock = Some(Duration::from_millis(20));
    let write =
        |conn: &Connection| conn.execute_batch("REPLACE INTO t (id, n) VALUES (1, 0)").unwrap();
    let error = run_beside(&scene, write).unwrap_err();
    assert!(error.is_blocked() && error.to_string().contains("repeat the command"), "{error}");
    assert_caught_up(&scene.run());
    assert_eq!(scene.read("SELECT id FROM t WHERE a IS NOT n"), "");
}

#[test]
fn a_copy_drops_the_reserved_columns_of_a_large_table() {
    let schema = format!(
        "{HUNDRED} INSERT INTO t (n, note) SELECT t.n, printf('%300d', other.n) FROM t, t AS other"
    );
    let file = format!("ALTER TABLE t ADD other; {DOUBLE}");
    let edited = file.replace("2 * n", "-n");
    let (mut scene, model) = (SqlFile::new(&schema, &file), SqlFile::new(&schema, &edited));
    scene.options.tuning.batch_rows_max = 2000;
    scene.options.sql.max_lock = Some(Duration::from_millis(10));
    for is_edited in [false, true] {
        scene.run_part(50.0);
        let root = "SELECT rootpage FROM sqlite_schema WHERE name = 't'";
        let former_root = scene.read(root);
        if is_edited {
            scene.edit(&edited);
            assert_caught_up(&scene.run());
            model.write(&edited);
        } else {
            scene.try_rollback().unwrap();
        }
        assert_ne!(scene.read(root), former_root, "premise");
        assert_same(&contents(&scene.db), &contents(&model.db), &is_edited);
    }
}
