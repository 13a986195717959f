//! For each row, a purge has the effect of the plain file at one moment. The oracle is `SQLite`, on a twin that gets the
//! application's writes and is never purged.

use std::collections::BTreeSet;

use dotfill::Functions;
use dotfill::internal::db::Datum;
use dotfill::internal::engine::{self, Outcome, RunError};
use dotfill::internal::monitor::{Monitor, Progress};
use parking_lot::Mutex;
use rusqlite::Connection;
use rusqlite::functions::{Context, FunctionFlags};

use crate::a_file_cuts_over::prepare;
use crate::random_files_end_as_in_one_go::Dice;
use crate::sql_file::{AfterCommit, SqlFile, assert_same, connect, contents, seed_count};

const CONDITIONS: [&str; 18] = [
    "sent BETWEEN 0 AND 500 AND size > 1",
    "NOT EXISTS (SELECT 1 FROM stars WHERE mail = mails.id)",
    "id NOT IN (SELECT mail FROM starred) OR sent < 50",
    "id IN (SELECT m.id FROM mails m LEFT JOIN stars s ON s.mail = m.id WHERE s.mail IS NULL)",
    "id IN (SELECT id FROM mails EXCEPT SELECT mail FROM stars)",
    "box IN (SELECT id FROM boxes WHERE is_trash)",
    "box NOT IN (SELECT nullif(id, 99) FROM boxes WHERE NOT is_trash)",
    "box IN (SELECT box FROM mails GROUP BY 1 HAVING count(*) > 5)",
    "(SELECT count(*) FROM mails AS m WHERE m.box = mails.box) > 5",
    "id IN (SELECT id FROM (SELECT *, rank() OVER (PARTITION BY box ORDER BY sent DESC) r FROM mails) WHERE r > 2)",
    "id NOT IN (SELECT max(id) FROM mails GROUP BY box, id % 2)",
    "(box, sent) NOT IN (SELECT box, max(sent) FROM mails GROUP BY box)",
    "EXISTS (SELECT 1 FROM mails m WHERE m.box = mails.box AND m.sent > mails.sent)",
    "id NOT IN (SELECT id FROM mails ORDER BY sent DESC LIMIT 30)",
    "sent < (SELECT sent FROM mails ORDER BY sent DESC LIMIT 1 OFFSET 30)",
    "sent < (SELECT max(sent) FROM mails) - 400",
    "is_odd(size) AND id NOT IN (SELECT mail FROM starred)",
    "box IN (SELECT id FROM boxes WHERE is_odd(is_trash))",
];

const ARCHIVE: &str = "INSERT INTO archive SELECT * FROM mails WHERE @;";
const FILES: &str = "DELETE FROM files WHERE mail IN (SELECT id FROM mails WHERE @);";
const COUNT: &str =
    "INSERT INTO usage SELECT box, count(*), sum(size) FROM mails WHERE @ GROUP BY box
    ON CONFLICT (box) DO UPDATE SET n = n + excluded.n, size = size + excluded.size;";
const DELETE: &str = "DELETE FROM mails WHERE @;";
const FORMS: [&[&str]; 7] = [
    &[DELETE],
    &[ARCHIVE, DELETE],
    &[FILES, DELETE],
    &[COUNT, DELETE],
    &[ARCHIVE, "DELETE FROM mails WHERE id IN (SELECT id FROM archive);"],
    &[
        "WITH old AS (SELECT id FROM mails WHERE @) DELETE FROM mails WHERE id IN (SELECT id FROM old);",
    ],
    &[COUNT, ARCHIVE, FILES, DELETE],
];

fn schema(rows: u64, options: &str) -> String {
    format!(
        "CREATE TABLE mails (id INTEGER PRIMARY KEY, box INTEGER, sent INTEGER, size INTEGER) {options};
         WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < {rows})
         INSERT INTO mails SELECT x, nullif(x % 16, 3), x * 389 % 1009, x % 9 FROM c;
         CREATE TABLE boxes AS SELECT DISTINCT box AS id, box % 2 AS is_trash FROM mails WHERE box NOT NULL;
         CREATE TABLE stars AS SELECT id AS mail FROM mails WHERE id % 3 = 0;
         CREATE TABLE files AS SELECT id AS mail FROM mails; CREATE TABLE archive AS SELECT * FROM mails LIMIT 0;
         CREATE TABLE usage (box UNIQUE, n, size); CREATE VIEW starred AS SELECT DISTINCT mail FROM stars;"
    )
}

fn numbers(conn: &Connection, sql: &str) -> BTreeSet<u64> {
    let mut query = conn.prepare(sql).expect(sql);
    query.query_map([], |row| row.get(0)).and_then(Iterator::collect).expect(sql)
}

/// Gives the file of `scene`, and the `others`, the function `is_odd`.
fn define_is_odd(scene: &mut SqlFile, others: &[&Connection]) {
    let is_odd = |values: &[Datum]| {
        Ok(Datum::Integer(matches!(values[0], Datum::Integer(n) if n % 2 == 1).into()))
    };
    scene.options.functions =
        Functions::builder().closure("is_odd", Some(1), is_odd).start().unwrap();
    for conn in others {
        let is_odd = |call: &mut Context<'_>| Ok(call.get::<i64>(0)? % 2);
        conn.create_scalar_function("is_odd", 1, FunctionFlags::SQLITE_UTF8, is_odd).unwrap();
    }
}

struct History {
    live: Connection,
    twin: Connection,
    form: &'static [&'static str],
    /// The query for the rows that the plain file deletes.
    doomed: String,
    alive: BTreeSet<u64>,
    /// The rows that it would have deleted after the last write, and after every write.
    may_go: BTreeSet<u64>,
    must_go: BTreeSet<u64>,
}

impl History {
    fn judge(&mut self, about: &str) {
        let alive = numbers(&self.live, "SELECT id FROM mails");
        let wrong = &(&self.alive - &alive) - &self.may_go;
        assert!(wrong.is_empty(), "{wrong:?} did not match: {about}");
        for (statement, found, wanted) in [
            (
                ARCHIVE,
                "SELECT sum(id * size + sent) FROM (SELECT * FROM mails UNION ALL SELECT * FROM archive)",
                "SELECT sum(id * size + sent) FROM mails",
            ),
            (
                COUNT,
                "SELECT sum(n * 10000 + size) FROM (SELECT n, size FROM usage UNION ALL SELECT 1, size FROM mails)",
                "SELECT sum(10000 + size) FROM mails",
            ),
        ] {
            if self.form.contains(&statement) {
                assert_eq!(numbers(&self.live, found), numbers(&self.twin, wanted), "{about}");
            }
        }
        if self.form.contains(&FILES) {
            assert_eq!(numbers(&self.live, "SELECT mail FROM files"), alive, "{about}");
        }
        self.alive = alive;
    }

    /// Mostly writes a row that is about to go.
    fn write(&mut self, dice: &mut Dice, new: u64) {
        let kind = dice.below(7);
        let rows = if kind < 4 { &self.alive & &self.may_go } else { &self.alive - &self.may_go };
        let Some(&id) = rows.iter().nth(usize::try_from(dice.below(12)).unwrap()) else { return };
        let its_box = format!("(SELECT box FROM mails WHERE id = {id})");
        let sql = match kind {
            0 => format!("INSERT INTO stars VALUES ({id})"),
            1 => format!("UPDATE mails SET sent = {new}, size = size + 1 WHERE id = {id}"),
            2 => format!("UPDATE boxes SET is_trash = 0 WHERE id = {its_box}"),
            3 => format!(
                "INSERT INTO mails VALUES ({new}, {its_box}, {new}, 2); INSERT INTO files VALUES ({new})"
            ),
            4 => format!("DELETE FROM stars WHERE mail = {id}"),
            _ => format!("DELETE FROM mails WHERE id = {id}; DELETE FROM files WHERE mail = {id}"),
        };
        let matched = numbers(&self.live, &self.doomed);
        self.live.execute_batch(&sql).and_then(|()| self.twin.execute_batch(&sql)).expect(&sql);
        let doomed = numbers(&self.twin, &self.doomed);
        self.must_go.retain(|other| doomed.contains(other) && *other != id);
        // The write can also spare a row in the live table alone, if those ranked before it have gone.
        let matching = numbers(&self.live, &self.doomed);
        self.must_go = &self.must_go - &(&matched - &matching);
        self.may_go = &doomed | &matching;
        self.alive = numbers(&self.live, "SELECT id FROM mails");
    }
}

#[test]
fn random_purges_beside_a_writer_delete_what_matches_and_nothing_else() {
    for seed in 0..seed_count(36) {
        let (mut dice, at) = (Dice(seed), usize::try_from(seed).unwrap());
        let (condition, form) = (CONDITIONS[at % CONDITIONS.len()], FORMS[at % FORMS.len()]);
        let schema = schema(90, if seed % 3 == 0 { "WITHOUT ROWID" } else { "" });
        let sql = form.concat().replace('@', condition);
        let (mut scene, about) = (SqlFile::new(&schema, &sql), format!("seed {seed}: {sql}"));
        // A file that repeats stays in batches for all of these.
        (scene.options.sql.in_place, scene.options.sql.repeat) = (seed % 4 == 0, seed % 4 > 0);
        let (live, twin) = (connect(&scene.db), Connection::open_in_memory().unwrap());
        twin.execute_batch(&schema).unwrap();
        define_is_odd(&mut scene, &[&live, &twin]);
        let doomed = format!("SELECT id FROM mails WHERE {condition}");
        let (alive, may_go) = (numbers(&twin, "SELECT id FROM mails"), numbers(&twin, &doomed));
        let mut history =
            History { must_go: may_go.clone(), live, twin, form, doomed, alive, may_go };
        let mut new = 1010..1030;
        let monitor = AfterCommit(Mutex::new(|| {
            history.judge(&about);
            if let Some(new) = new.next() {
                history.write(&mut dice, new);
            }
        }));
        let report =
            engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).expect(&about);
        assert_eq!(report.outcome, Outcome::Complete);
        assert_eq!(report.script.unwrap().way.as_deref(), Some("in place"), "{about}");
        assert_eq!(
            &history.must_go & &history.alive,
            BTreeSet::new(),
            "these matched all the time: {about}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_resumed_purge_gives_the_plain_result_and_is_rolled_back() {
    let replies = "CREATE TABLE replies (a REFERENCES mails ON DELETE CASCADE, b REFERENCES mails ON DELETE CASCADE);
        INSERT INTO replies SELECT id, 201 - id FROM mails; CREATE TABLE kept (a, b)";
    for (more, first) in [
        ("UPDATE mails SET box = nullif(id % 2, 0), size = iif(id < 30, size, NULL)", COUNT),
        ("UPDATE mails SET box = 1", COUNT),
        (
            "",
            "INSERT INTO usage SELECT box % 2 AS half, count(DISTINCT size), avg(size) FROM mails WHERE @ GROUP BY half;",
        ),
        ("", "INSERT INTO usage SELECT 0, count(*), 0 FROM mails WHERE @;"),
        ("", "INSERT OR IGNORE INTO usage SELECT box, id, size FROM mails WHERE @ ORDER BY sent;"),
        ("", "CREATE TABLE copy AS SELECT * FROM mails WHERE @;"),
        ("", "DELETE FROM files WHERE EXISTS (SELECT 1 FROM mails WHERE id = files.mail AND @);"),
        (
            "INSERT INTO files VALUES (999)",
            "DELETE FROM files WHERE mail NOT IN (SELECT s.mail FROM stars s);",
        ),
        ("", "DELETE FROM stars WHERE mail - 1 IN (SELECT id FROM mails WHERE @);"),
        (
            replies,
            "INSERT INTO kept SELECT * FROM replies WHERE a IN (SELECT id FROM mails WHERE @);",
        ),
    ] {
        let sql =
            format!("{first} {DELETE}").replace('@', "id NOT IN (SELECT s.mail FROM stars s)");
        let scene = SqlFile::in_place(&format!("{} {more}", schema(200, "")), &sql);
        let (before, wanted) = (contents(&scene.db), scene.in_one_go().expect(&sql));
        scene.run_part(20.0);
        scene.run();
        assert_same(&contents(&scene.db), &wanted, &sql);
        scene.rollback();
        assert_same(&contents(&scene.db), &before, &sql);
    }
}

#[test]
fn other_spellings_spare_a_row_that_comes_into_use_with_all_that_belongs_to_it() {
    for sql in [
        [ARCHIVE, "DELETE FROM mails WHERE size >= 0 AND id IN (SELECT id FROM archive)"],
        [ARCHIVE, "DELETE FROM mails WHERE EXISTS (SELECT 1 FROM archive a WHERE a.id = mails.id)"],
        [ARCHIVE, "DELETE FROM mails WHERE @ AND id IN (SELECT id FROM archive)"],
        [
            "WITH old AS (SELECT id FROM mails WHERE @) DELETE FROM files WHERE mail IN (SELECT id FROM old);",
            DELETE,
        ],
        [
            "DELETE FROM files WHERE n IN (SELECT n FROM files f JOIN mails ON id = f.mail WHERE @);",
            DELETE,
        ],
    ] {
        let schema = schema(90, "")
            + "ALTER TABLE files ADD n; UPDATE files SET n = -mail; CREATE UNIQUE INDEX n ON files (n)";
        let sql = sql.concat().replace('@', "id NOT IN (SELECT s.mail FROM stars s)");
        let [scene, plain] = [(); 2].map(|()| SqlFile::new(&schema, &sql));
        scene.run_part(70.0);
        for one in [&scene, &plain] {
            one.write("INSERT INTO stars VALUES (89)");
        }
        scene.run();
        assert_same(&contents(&scene.db), &plain.in_one_go().unwrap(), &sql);
    }
}

#[test]
fn a_null_in_the_list_of_not_in_saves_all_remaining_rows() {
    let scene = SqlFile::new(
        &schema(90, ""),
        "DELETE FROM mails WHERE id NOT IN (SELECT mail FROM starred)",
    );
    scene.run_part(50.0);
    scene.write("INSERT INTO stars VALUES (NULL)");
    scene.run();
    assert_eq!(scene.read("SELECT count(*) FROM mails"), "60");
}

#[test]
fn a_row_whose_copy_fails_is_named_and_stays_with_its_children() {
    let schema = schema(90, "")
        + "CREATE UNIQUE INDEX once ON archive (id); INSERT INTO archive (id) VALUES (40)";
    let mut scene =
        SqlFile::new(&schema, &[FILES, ARCHIVE, DELETE].concat().replace('@', "sent >= 0"));
    scene.fails(&["row (40)", "UNIQUE"]);
    scene.options.sql.skip_errors = true;
    assert_eq!(scene.run().rows_skipped, 1);
    assert_eq!(scene.read("SELECT id FROM mails UNION ALL SELECT mail FROM files"), "40,40");
}

#[test]
fn no_statement_of_a_half_done_purge_may_be_edited() {
    let scene = SqlFile::new(&schema(90, ""), &[ARCHIVE, DELETE].concat().replace('@', "size > 2"));
    scene.run_part(20.0);
    scene.edit(&(ARCHIVE.replace('@', "size > 2") + "DELETE FROM mails"));
    scene.fails(&["is not the one that has run here"]);
}

#[derive(Default)]
struct Warnings(Mutex<String>);

impl Monitor for Warnings {
    fn progress(&self, _: &Progress) {}

    fn note(&self, _: &str) {}

    fn warn(&self, warning: &str) {
        self.0.lock().push_str(warning);
    }
}

#[test]
fn a_missing_index_is_named_and_the_scans_stay_few() {
    let mut scene =
        SqlFile::new(&schema(9000, ""), &[FILES, DELETE].concat().replace('@', "size < 3"));
    scene.options.tuning.batch_rows_max = 20_000;
    let (wanted, warnings) = (scene.in_one_go().unwrap(), Warnings::default());
    let report = engine::run(&scene.db, &scene.migration(), &scene.options, &warnings).unwrap();
    let warnings = warnings.0.into_inner();
    assert!(warnings.contains("ON \"files\" (\"mail\")"), "{warnings}");
    assert!(report.batches < 40, "{}", report.batches);
    assert_same(&contents(&scene.db), &wanted, &"without an index");
}

#[test]
fn an_explicit_limit_stops_a_batch_that_cannot_keep_it() {
    let endless =
        "(WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x FROM c) SELECT count(*) FROM c)";
    let sql = format!(
        "INSERT INTO archive (id, size) SELECT id, {endless} FROM mails; DELETE FROM mails"
    );
    let mut scene = SqlFile::new(&schema(90, ""), &sql);
    scene.options.sql.max_lock = Some(std::time::Duration::from_millis(20));
    assert!(matches!(scene.fails(&["smallest batch", "--max-lock"]), RunError::Blocked { .. }));
    assert_eq!(scene.read("SELECT count(*) FROM mails"), "90");
}

#[test]
fn a_roll_up_by_day_catches_up_with_rows_that_enter_and_leave_its_condition() {
    let schema =
        schema(5000, "") + "CREATE TABLE days (day TEXT, box INTEGER, n, PRIMARY KEY (day, box))";
    let sql = "INSERT INTO days SELECT date(2460000 + sent / 9), box, count(*) FROM mails WHERE sent < 500 GROUP BY 1, 2
        ON CONFLICT DO UPDATE SET n = n + excluded.n; DELETE FROM mails WHERE sent < 500";
    let mut scene = SqlFile::new(&schema, sql);
    scene.options.tuning.batch_rows_max = 20_000;
    scene.switches_after(
        "UPDATE mails SET sent = 1008 - sent WHERE id < 5; DELETE FROM mails WHERE id = 6;
         INSERT INTO mails VALUES (NULL, 8, 2000, 1), (NULL, 9, 7, 1)",
    );
}

#[test]
fn thousands_of_children_go_with_their_parent_unless_the_lock_has_a_limit() {
    for max_lock in [None, Some(std::time::Duration::from_mins(1))] {
        let schema = schema(5100, "") + "UPDATE files SET mail = 7";
        let mut scene = SqlFile::new(&schema, &[FILES, DELETE].concat().replace('@', "id = 7"));
        (scene.options.sql.in_place, scene.options.sql.max_lock) = (true, max_lock);
        scene.options.tuning.batch_rows_max = 1000;
        let mut counts = BTreeSet::new();
        let monitor = AfterCommit(Mutex::new(|| {
            counts.insert(
                scene.read("SELECT count(*) FROM files UNION ALL SELECT count(*) FROM mails"),
            );
        }));
        engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).unwrap();
        assert!(counts.remove("0,5099") && counts.remove("5100,5100"), "{counts:?}");
        assert_eq!(counts.is_empty(), max_lock.is_none(), "{counts:?}");
    }
}

#[test]
fn a_replace_can_move_a_row_back_among_the_newest() {
    for (index, id) in [("", "90"), ("CREATE UNIQUE INDEX once ON mails (size)", "NULL")] {
        let schema = format!("{} UPDATE mails SET sent = id, size = id; {index}", schema(90, ""));
        let scene = SqlFile::new(
            &schema,
            &DELETE.replace('@', "id NOT IN (SELECT id FROM mails ORDER BY sent DESC LIMIT 30)"),
        );
        scene.run_part(10.0);
        scene.write(&format!("REPLACE INTO mails VALUES ({id}, 1, 0, 90)"));
        scene.run();
        assert_eq!(scene.read("SELECT min(id) FROM mails"), "60", "{index}");
    }
}

#[test]
#[ignore = "slow"]
fn the_next_in_rank_takes_the_place_of_a_kept_row_that_is_deleted() {
    let conditions = [
        "id NOT IN (SELECT id FROM mails ORDER BY sent DESC LIMIT 30)",
        "id NOT IN (SELECT id FROM (SELECT m.id FROM mails m ORDER BY -m.sent NULLS LAST LIMIT 30))",
        "id IN (SELECT id FROM mails ORDER BY sent DESC LIMIT -1 OFFSET 30)",
        "id IN (SELECT id FROM (SELECT id, rank() OVER (ORDER BY sent DESC) r FROM mails) WHERE r > 30)",
        "sent < (SELECT sent FROM mails ORDER BY sent DESC LIMIT 1 OFFSET 29)",
        "(SELECT sent FROM mails ORDER BY sent DESC LIMIT 1 OFFSET 29) > sent",
        "sent < (SELECT min(sent) FROM (SELECT sent FROM mails ORDER BY sent DESC LIMIT 30))",
        "id IN (SELECT id FROM (SELECT id, sum(2) OVER (ORDER BY sent DESC ROWS UNBOUNDED PRECEDING) s FROM mails) WHERE s > 60)",
        "id > (SELECT id FROM mails ORDER BY id ASC LIMIT 1 OFFSET 29)",
    ];
    let average =
        "INSERT INTO usage SELECT box, count(*), avg(size) FROM mails WHERE @ GROUP BY box;";
    for (condition, first) in
        conditions.iter().flat_map(|one| ["", COUNT, average].map(|first| (one, first)))
    {
        let schema = schema(90, "") + "UPDATE mails SET sent = -id, box = (id + 1) % 16";
        let sql = [first, DELETE].concat().replace('@', condition);
        let mut scene = SqlFile::new(&schema, &sql);
        scene.options.sql.in_place = !first.is_empty();
        scene.run_part(50.0);
        scene.write("DELETE FROM mails WHERE id = 1");
        scene.run();
        assert_eq!(scene.read("SELECT max(id) || ',' || count(*) FROM mails"), "31,30", "{sql}");
    }
}

#[test]
fn a_row_that_is_used_again_is_no_longer_among_the_oldest() {
    let schema = schema(90, "") + "UPDATE mails SET sent = id";
    let scene = SqlFile::new(
        &schema,
        &DELETE.replace('@', "id IN (SELECT id FROM mails ORDER BY sent LIMIT 60)"),
    );
    scene.run_part(20.0);
    scene.write("UPDATE mails SET sent = 1000 WHERE id = 59");
    scene.run();
    assert_eq!(scene.read("SELECT id FROM mails WHERE id <= 60"), "59");
}

#[test]
fn a_random_sample_keeps_its_size_and_spares_rows_in_use() {
    let unused = "NOT EXISTS (SELECT 1 FROM stars WHERE mail = mails.id)";
    // Of the 1,000 rows that stay unused, a half would be missed by more than 150 once in 10^20 runs.
    for (sample, left) in [
        ("random() % 2", 350..=650),
        ("id NOT IN (SELECT id FROM mails WHERE id < 1000 ORDER BY random() LIMIT 30)", 30..=30),
    ] {
        let schema = schema(1200, "") + "DELETE FROM stars; UPDATE mails SET id = id - 1";
        let mut scene =
            SqlFile::new(&schema, &DELETE.replace('@', &format!("{sample} AND {unused}")));
        scene.options.tuning.batch_rows_max = 100;
        scene.run_part(5.0);
        let in_use = "SELECT count(*) FROM mails WHERE id >= 1000";
        let before = scene.read(in_use);
        scene.write("INSERT INTO stars SELECT id FROM mails WHERE id >= 1000");
        scene.run();
        assert_eq!(scene.read(in_use), before, "{sample}");
        let rows: u32 = scene.read("SELECT count(*) FROM mails WHERE id < 1000").parse().unwrap();
        assert!(left.contains(&rows), "{rows} rows are left: {sample}");
    }
}

#[test]
#[ignore = "slow"]
fn a_cut_over_keeps_its_copies_while_old_rows_pass_the_cutoff_and_new_ones_arrive() {
    for cutoff in ["julianday('now') - at > 1", "at < julianday('now')"] {
        let schema = schema(90, "")
            + "ALTER TABLE mails ADD at; UPDATE mails SET box = 1, at = julianday() - 2";
        let mut scene = SqlFile::new(&schema, &[COUNT, DELETE].concat().replace('@', cutoff));
        // Row 1 passes the cutoff 1.5 s from now, and the row that arrives is newer than the file's instant.
        scene.write(&format!(
            "UPDATE mails SET at = julianday() - {} + 1.5 / 86400 WHERE id = 1",
            u8::from(cutoff.ends_with("> 1"))
        ));
        prepare(&mut scene);
        let instant = "SELECT state ->> 'now' FROM _dotfill_scripts";
        let before = scene.read(instant);
        crate::common::eventually("row 1 has passed the cutoff", || {
            scene.read(&format!("SELECT {cutoff} FROM mails WHERE id = 1")) == "1"
        });
        scene.write("INSERT INTO mails VALUES (100, 1, 0, 1, julianday())");
        assert_eq!(scene.run().script.unwrap().way.as_deref(), Some("cut-over"));
        assert_eq!(scene.read(instant), before, "{cutoff}");
        assert_eq!(scene.read("SELECT max(id) FROM mails"), "100");
        assert_eq!(scene.read("SELECT n + (SELECT count(*) FROM mails) FROM usage"), "91");
    }
}

#[test]
fn a_roll_up_switches_beside_a_steady_writer_of_rows_that_it_leaves_out() {
    for cutoff in ["sent < 500", "sent < unixepoch('now')", "date(sent, 'unixepoch') < date()"] {
        // A write of a selected row would have the only group computed again, which ends the cut-over.
        let total = "INSERT INTO usage SELECT 0, count(*), sum(size) FROM mails WHERE @;";
        let sql = [total, DELETE].concat().replace('@', cutoff);
        let mut scene = SqlFile::new(&(schema(5000, "") + "UPDATE mails SET sent = 1"), &sql);
        (scene.options.sql.atomic, scene.options.tuning.batch_rows_max) = (true, 20_000);
        let mut written = 0;
        let monitor = AfterCommit(Mutex::new(|| {
            scene.write("INSERT INTO mails VALUES (NULL, 1, 9e10, 1)");
            written += 1;
        }));
        let report = engine::run(&scene.db, &scene.migration(), &scene.options, &monitor);
        assert_eq!(report.expect(&sql).script.unwrap().way.as_deref(), Some("cut-over"), "{sql}");
        let counts = scene.read("SELECT n FROM usage UNION ALL SELECT count(*) FROM mails");
        assert_eq!(counts, format!("5000,{written}"), "{sql}");
    }
}

#[test]
#[ignore = "slow"]
fn a_roll_up_misses_no_write_that_changes_it() {
    let by_box = "INSERT INTO usage SELECT box, count(*), sum(size) FROM";
    for sql in [
        "# mails WHERE sent < 500 GROUP BY box",
        "# mails WHERE rowid < 5 AND \"rowid\" > 1 GROUP BY box",
        "# mails AS m JOIN boxes b ON b.id = box WHERE \"is_trash\" AND m.size >= 0 GROUP BY box",
        "# mails WHERE size < 0 OR sent > (SELECT avg(sent) FROM mails) GROUP BY box",
        "# mails WHERE sent > 500 AND sent < (SELECT 900 + max(sent) - min(sent) - 1008 FROM mails) GROUP BY box",
        "UPDATE mails SET sent = -sent; # mails WHERE sent < 0 GROUP BY box",
        "# mails WHERE sent < 9 GROUP BY box; INSERT INTO usage SELECT -id, 0, size FROM mails",
        "PRAGMA case_sensitive_like = 1; # mails WHERE 'a' || size NOT LIKE 'A%' GROUP BY box",
        "INSERT INTO usage SELECT box AS b, count(*), sum(size) FROM mails WHERE \"b\" < 9 GROUP BY b",
    ] {
        // Row 3 has 158 in `sent`.
        for write in ["sent = 5000", "size = 77"] {
            let sql = sql.replace('#', by_box) + "; DELETE FROM mails WHERE size = 8";
            let schema = schema(200, "")
                + "UPDATE mails SET box = id % 4; DELETE FROM boxes WHERE id = 3;
                INSERT INTO boxes VALUES (3, 1)";
            SqlFile::new(&schema, &sql)
                .switches_after(&format!("UPDATE mails SET {write} WHERE id = 3"));
        }
    }
}
