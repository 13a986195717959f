//! The application writes between all transactions of a run, while readers are ahead of the writer. A model says after
//! each transaction what dotfill may have done.

use std::collections::{BTreeMap, BTreeSet};

use dotfill::internal::engine::{self, Outcome};
use rusqlite::Connection;

use crate::random_files_end_as_in_one_go::{Dice, TABLES};
use crate::sql_file::{AfterCommit, HUNDRED, SqlFile, connect, seed_count};

/// The cells `a` and `b` by `who`, a name that never changes.
type Rows = BTreeMap<i64, (i64, i64)>;

fn rows(conn: &Connection, table: &str) -> Rows {
    let mut select = conn.prepare(&format!("SELECT who, a, b FROM {table}")).expect("a query");
    let rows = select.query_map([], |row| Ok((row.get(0)?, (row.get(1)?, row.get(2)?))));
    rows.expect("rows").collect::<Result<_, _>>().expect("rows")
}

#[derive(Default)]
struct Model {
    rows: Rows,
    /// Rows that the application has inserted, or whose `a` it has changed.
    owned: BTreeSet<i64>,
    /// Rows that have not matched the update at some time.
    excused: BTreeSet<i64>,
    /// Rows that the application has not touched, but for writing the same values back.
    untouched: BTreeSet<i64>,
    updated: BTreeSet<i64>,
}

impl Model {
    /// Judges what dotfill has done since the application's last write.
    fn judge(&mut self, conn: &Connection) {
        let (now, archive) = (rows(conn, "t"), rows(conn, "archive"));
        for (who, (a, b)) in &self.rows {
            match now.get(who) {
                None => assert!(
                    archive.get(who) == Some(&(*a, *b)) && b % 2 == 0,
                    "{who} was deleted without its copy"
                ),
                Some(row) if row == &(*a, *b) => {}
                Some(row) => {
                    assert!(!self.owned.contains(who), "{who} is the application's");
                    assert!(self.updated.insert(*who), "{who} was updated twice");
                    assert!(
                        b % 3 != 0 && *row == (a * 100 + b, *b),
                        "{who} was judged by old values"
                    );
                }
            }
        }
        self.rows = now;
    }

    fn write(&mut self, conn: &Connection, dice: &mut Dice, new: i64) {
        let whos: Vec<i64> = self.rows.keys().copied().collect();
        let who = whos[usize::try_from(dice.below(whos.len() as u64)).expect("small")];
        let (key, value) = (dice.below(400), 1 + dice.below(9));
        let before = self.rows[&who];
        let kind = dice.below(7);
        let sql = match kind {
            0 => format!("UPDATE t SET a = {value} WHERE who = {who}"),
            1 | 2 => format!("UPDATE t SET b = {value} WHERE who = {who}"),
            3 => format!("UPDATE t SET a = a, b = b WHERE who = {who}"),
            4 => format!("UPDATE OR IGNORE t SET k = {key} WHERE who = {who}"),
            5 => format!("REPLACE INTO t (k, a, b, who) VALUES ({key}, {value}, {value}, {new})"),
            _ => format!("DELETE FROM t WHERE who = {who}"),
        };
        conn.execute_batch(&sql).expect("the application's write succeeds");
        self.rows = rows(conn, "t");
        self.owned.insert(new);
        self.owned.extend(self.rows.get(&who).filter(|row| row.0 != before.0).map(|_| who));
        self.excused.extend(self.rows.iter().filter(|(_, row)| row.1 % 3 == 0).map(|(who, _)| who));
        self.untouched.retain(|other| {
            (*other != who || kind == 3) && (kind != 5 || self.rows.contains_key(other))
        });
    }
}

#[test]
#[ignore = "slow"]
fn random_writes_end_as_the_model_says() {
    let seeds = seed_count(15);
    for seed in 0..seeds {
        let mut dice = Dice(seed);
        let table = TABLES[usize::try_from(seed % 5).expect("small")].replace('@', "INTEGER");
        let schema = format!(
            "CREATE TABLE t {table}; ALTER TABLE t ADD who; CREATE TABLE archive (who INTEGER PRIMARY KEY, a, b);
             WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 90)
             INSERT INTO t (k, a, b, who) SELECT 4 * x, x, x % 10, x FROM c"
        );
        let order = if seed % 2 == 0 { "" } else { "ORDER BY a" };
        let sql = format!(
            "UPDATE t SET a = a * 100 + b WHERE b % 3 <> 0;
             INSERT INTO archive SELECT who, a, b FROM t WHERE b % 2 = 0 {order};
             DELETE FROM t WHERE b % 2 = 0"
        );
        let scene = SqlFile::in_place(&schema, &sql);
        let conn = connect(&scene.db);
        let mut model = Model { rows: rows(&conn, "t"), ..Model::default() };
        model.untouched = model.rows.keys().copied().collect();
        model.excused =
            model.rows.iter().filter(|(_, row)| row.1 % 3 == 0).map(|(who, _)| *who).collect();
        let (mut new, shared) = (1000, &mut model);
        let monitor = AfterCommit(parking_lot::Mutex::new(move || {
            shared.judge(&conn);
            let is_watched = conn
                .prepare("SELECT 1 FROM sqlite_schema WHERE type = 'trigger'")
                .and_then(|mut s| s.exists([]));
            if is_watched.expect("the schema") && new < 1060 {
                new += 1;
                shared.write(&conn, &mut dice, new);
            }
        }));
        let report =
            engine::run(&scene.db, &scene.migration(), &scene.options, &monitor).expect("a run");
        drop(monitor);
        assert_eq!(report.outcome, Outcome::Complete);
        for (who, (_, b)) in &model.rows {
            let is_done = model.updated.contains(who)
                || model.owned.contains(who)
                || model.excused.contains(who);
            assert!(is_done, "seed {seed}: {who} was not updated");
            assert!(
                b % 2 == 1 || !model.untouched.contains(who),
                "seed {seed}: {who} was not deleted"
            );
        }
        assert!(
            model.updated.len() > 30 && report.script.expect("a report").rows_left > 0,
            "premise"
        );
    }
}

#[test]
fn rows_that_are_left_are_counted_and_listed() {
    let scene = SqlFile::in_place(HUNDRED, "UPDATE t SET n = n * 100 WHERE note = 'a'");
    scene.run_part(50.0);
    scene.write("UPDATE t SET n = 42 WHERE id IN (10, 990); INSERT INTO t VALUES (15, 7, 'new')");
    let report = scene.run().script.expect("a report");
    assert_eq!((report.rows_left, report.rows_left_matching), (2, 1));
    let mut listed = Vec::new();
    engine::rows_left(&scene.db, "m", &mut |row| {
        listed.push((row.key, row.matches));
        true
    })
    .expect("a list");
    assert_eq!(listed, [("15".to_owned(), Some(false)), ("990".to_owned(), Some(true))]);
}

#[test]
fn a_row_that_the_application_has_inserted_is_neither_overwritten_nor_an_error() {
    for insert in ["INSERT", "REPLACE"] {
        let schema = format!("{HUNDRED} CREATE TABLE copy (id INTEGER PRIMARY KEY, n)");
        let scene = SqlFile::in_place(
            &schema,
            &format!("{insert} INTO copy SELECT id, n FROM t; DELETE FROM t"),
        );
        scene.run_part(20.0);
        scene.write("INSERT INTO copy VALUES (990, 'mine')");
        scene.run();
        assert_eq!(
            scene.read("SELECT count(*) || max(n) FROM copy UNION ALL SELECT id FROM t"),
            "100mine,990"
        );
    }
}

#[test]
fn a_row_that_never_stops_changing_is_written_with_its_latest_values() {
    let scene = SqlFile::in_place(HUNDRED, "UPDATE t SET note = n");
    let conn = connect(&scene.db);
    let hot = AfterCommit(parking_lot::Mutex::new(move || {
        conn.execute("UPDATE t SET n = n + 1 WHERE id = 500 AND note = 'a'", []).expect("a write");
    }));
    engine::run(&scene.db, &scene.migration(), &scene.options, &hot).expect("a run");
    assert_eq!(scene.read("SELECT count(*) FROM t WHERE note = n"), "100");
}

#[test]
fn a_write_keeps_only_the_statements_that_depend_on_it_from_its_row() {
    for (later, write, wanted) in [
        ("SET label = 'p' || cents", "n = 7 WHERE id = 10", "7|100|a|p100"),
        ("SET label = note", "cents = 5 WHERE id = 990", "99|5|a|a"),
        ("SET note = NULL WHERE n = 7", "n = 7 WHERE id = 10", "7|100|a|"),
        ("SET label = 'p' || cents", "cents = 5 WHERE id = 990", "99|5|a|"),
        ("SET n = NULL", "cents = 5 WHERE id = 990", "99|5|a|"),
    ] {
        let schema = format!("{HUNDRED} ALTER TABLE t ADD cents; ALTER TABLE t ADD label");
        let scene =
            SqlFile::in_place(&schema, &format!("UPDATE t SET cents = n * 100; UPDATE t {later}"));
        scene.run_part(20.0);
        scene.write(&format!("UPDATE t SET {write}"));
        assert!(scene.run().script.unwrap().rows_left > 0, "{later}");
        let (_, row) = write.split_once("WHERE").unwrap();
        let sql = format!("SELECT format('%s|%s|%s|%s', n, cents, note, label) FROM t WHERE {row}");
        assert_eq!(scene.read(&sql), wanted, "{later}");
    }
}

#[test]
fn a_row_that_an_earlier_release_has_held_is_left_by_all_later_statements() {
    let schema = format!("{HUNDRED} ALTER TABLE t ADD cents; ALTER TABLE t ADD label");
    let scene =
        SqlFile::in_place(&schema, "UPDATE t SET cents = n * 100; UPDATE t SET label = cents");
    scene.run_part(20.0);
    scene.write("UPDATE t SET n = 7 WHERE id IN (10, 20)");
    scene.run_part(40.0);
    let marks = scene.read(
        "SELECT name FROM sqlite_schema WHERE type = 'table' AND name GLOB '_dotfill_marks_*'",
    );
    scene.write(&format!("UPDATE {marks} SET mark = json_remove(mark, '$.hold') WHERE k1 = 10"));
    scene.run();
    assert_eq!(scene.read("SELECT quote(label) FROM t WHERE id <= 20"), "NULL,200");
}

#[test]
fn a_write_that_changes_only_the_type_makes_a_copied_value_stale() {
    let schema = format!("{HUNDRED} ALTER TABLE t ADD a DEFAULT 5; ALTER TABLE t ADD b");
    let scene = SqlFile::in_place(&schema, "UPDATE t SET b = a");
    scene.run_part(50.0);
    scene.write("UPDATE t SET a = 5.0 WHERE id = 10");
    assert_eq!(scene.run().script.unwrap().rows_left_matching, 1);
}

#[test]
fn a_row_that_was_replaced_through_a_unique_index_is_not_copied() {
    let schema = format!("{HUNDRED} CREATE UNIQUE INDEX by_n ON t (n); CREATE TABLE copy (id)");
    let scene = SqlFile::in_place(&schema, "INSERT INTO copy SELECT id FROM t ORDER BY n");
    scene.run_part(50.0);
    scene.write("REPLACE INTO t VALUES (5, 99, 'new')");
    scene.run();
    assert_eq!(scene.read("SELECT id FROM copy WHERE id >= 980"), "980,1000");
}

#[test]
fn nor_is_one_that_was_replaced_after_the_readers_had_passed_it() {
    for (index, write, copied) in [
        ("(n)", "REPLACE INTO t VALUES (5, 99, 'new')", "980,1000"),
        ("(n)", "UPDATE OR REPLACE t SET n = 99 WHERE id = 10", "980,1000"),
        ("(twice)", "UPDATE OR REPLACE t SET n = 99 WHERE id = 10", "980,1000"),
        (
            "(n % 98) WHERE note = 'b' OR n = 99",
            "UPDATE OR REPLACE t SET note = 'b' WHERE id = 10",
            "980,1000",
        ),
        ("(n)", "UPDATE OR REPLACE t SET note = 'b' WHERE id = 10", "980,990,1000"),
    ] {
        let schema = format!(
            "{HUNDRED} ALTER TABLE t ADD twice AS (2 * n); CREATE UNIQUE INDEX u ON t {index};
             CREATE TABLE copy (id)"
        );
        let mut scene = SqlFile::in_place(&schema, "INSERT INTO copy SELECT id FROM t");
        scene.options.tuning.batch_rows_max = 10;
        let mut write = Some(write);
        let application = crate::common::watch::AfterCommit::new(|_| {
            if scene.read("SELECT count(*) >= 70 FROM copy") == "1" {
                write.take().inspect(|sql| scene.write(sql));
            }
        });
        engine::run(&scene.db, &scene.migration(), &scene.options, &application).unwrap();
        assert_eq!(scene.read("SELECT id FROM copy WHERE id >= 980"), copied, "{index}");
    }
}

#[test]
fn a_row_of_a_view_is_listed_under_the_key_that_is_in_its_way() {
    let schema = format!(
        "{HUNDRED} CREATE TABLE first AS SELECT n FROM t; CREATE VIEW v AS SELECT id, n FROM t;
         CREATE TABLE copy (id INTEGER PRIMARY KEY, n)"
    );
    let mut scene =
        SqlFile::in_place(&schema, "UPDATE first SET n = 0; INSERT INTO copy SELECT * FROM v");
    scene.options.sql.in_place = true;
    scene.run_part(10.0);
    scene.write("INSERT INTO copy VALUES (500, 'own')");
    scene.run();
    assert_eq!(scene.keys_left(), ["500"]);
    assert_eq!(scene.read("SELECT count(*) || max(n) FROM copy"), "100own");
}

#[test]
fn a_row_that_moves_before_a_statement_is_evaluated_whole_is_copied() {
    for at in 1..=5 {
        let schema = format!("{HUNDRED} CREATE TABLE copy (n)");
        let mut scene = SqlFile::in_place(&schema, "INSERT INTO copy SELECT n FROM t ORDER BY -n");
        scene.options.tuning.batch_rows_max = 100;
        let mut commits = 0;
        let application = AfterCommit(parking_lot::Mutex::new(|| {
            commits += 1;
            if commits == at {
                scene.write("UPDATE t SET id = 1 WHERE id = 500");
            }
        }));
        engine::run(&scene.db, &scene.migration(), &scene.options, &application).unwrap();
        let is_copied = scene.read("SELECT count(*) FROM copy") == "100";
        // After the snapshot, the row is left alone.
        let left = scene.keys_left();
        assert!(is_copied || at > 1 && left.contains(&"500".to_owned()), "commit {at}: {left:?}");
    }
}

#[test]
fn a_joined_value_is_stale_once_its_row_has_another_partner_or_none() {
    let schema = format!(
        "{HUNDRED} ALTER TABLE t ADD label; CREATE TABLE k (code INTEGER PRIMARY KEY, title);
         INSERT INTO k SELECT n, 'title ' || n FROM t"
    );
    for (value, write, left) in [
        ("title", "n = 7", 1),
        ("title", "n = 777", 1),
        ("title", "note = 'b'", 0),
        ("'known'", "n = 7", 0),
    ] {
        let file = format!(
            "UPDATE t SET label = {value} FROM k WHERE label IS NULL AND code = n AND note = 'a'"
        );
        let scene = SqlFile::in_place(&schema, &file);
        scene.run_part(50.0);
        scene.write(&format!("UPDATE t SET {write} WHERE id = 10"));
        assert_eq!(scene.run().script.unwrap().rows_left_matching, left, "{value}, {write}");
    }
}

#[test]
#[ignore = "slow"]
fn a_join_key_is_found_in_any_condition_and_by_a_follower() {
    let schema = format!(
        "{HUNDRED} ALTER TABLE t ADD label; CREATE TABLE k (code INTEGER PRIMARY KEY, title);
         INSERT INTO k SELECT n, 'title ' || n FROM t"
    );
    for condition in [
        "label IS NULL AND code = n",
        "label IS NULL AND (code = n OR code = -n)",
        "label IS NULL AND code = n OR label = '' AND code = -n",
        "label IS NULL AND code BETWEEN n AND n + 0.5",
        "label IS NULL AND n BETWEEN 0 AND code AND code < id / 10 + 1",
    ] {
        for follows in [false, true] {
            let file = format!("UPDATE t SET label = title FROM k WHERE {condition}");
            let mut scene = SqlFile::in_place(&schema, &file);
            scene.options.follow = follows;
            scene.run_part(50.0);
            scene.options.follow = false;
            if follows {
                scene.run();
            }
            scene
                .write("UPDATE t SET n = 777 WHERE id = 10; UPDATE t SET note = 'b' WHERE id = 20");
            scene.run();
            assert_eq!(scene.keys_left(), ["10"], "{condition}, {follows}");
        }
    }
}
