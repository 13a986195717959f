//! The smallest case of each write that no plain run could have met. The run stops halfway, the application writes, and
//! the run continues.

use serde_json::Value;

use super::program::Program;
use super::sql_file::{AfterCommit, SqlFile, assert_same, connect, contents};

/// Each of 20 shops has five sales. Those of one shop are 20 ids apart.
const SCHEMA: &str = "PRAGMA journal_mode = WAL;
    CREATE TABLE shops (id INTEGER PRIMARY KEY, name TEXT, is_closed INT, memo TEXT);
    CREATE TABLE sales (id INTEGER PRIMARY KEY, shop INT REFERENCES shops, cents INT, label TEXT);
    CREATE TABLE totals (code TEXT PRIMARY KEY, cents INT);
    CREATE INDEX by_shop ON sales (shop);
    CREATE TEMP TABLE n AS WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 100) SELECT x FROM c;
    INSERT INTO shops SELECT x, 'shop ' || x, x <= 10, NULL FROM n WHERE x <= 20;
    INSERT INTO sales SELECT x, 1 + (x - 1) % 20, 10, NULL FROM n;";
const LABEL: &str = "UPDATE sales SET label = (SELECT name FROM shops WHERE id = shop)";

struct Disturbed {
    program: Program,
    /// The rows that need attention, as `table key`.
    named: Vec<String>,
    warnings: Vec<String>,
}

fn disturb(sql: &str, percent: u32, writes: &str) -> Disturbed {
    disturb_in(SCHEMA, sql, percent, writes)
}

fn disturb_in(schema: &str, sql: &str, percent: u32, writes: &str) -> Disturbed {
    let program = Program::new(schema);
    program.write("m.sql", sql);
    program.ends(4, &format!("run m.sql --in-place --batch-rows-max 5 --stage {percent}"));
    program.ask(writes);
    let result = program.ends(0, "run m.sql --in-place --json --left left.json").json();
    let list = std::fs::read_to_string(program.path("left.json")).unwrap();
    let rows = list.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let mut named: Vec<String> = rows
        .filter(|row| row["matches"] != false || text(&row["reason"]).starts_with("stale"))
        .map(|row| format!("{} {}", text(&row["table"]), text(&row["key"])))
        .collect();
    named.sort();
    named.dedup();
    let warnings = result["warnings"].as_array().unwrap().iter();
    let warnings = warnings.map(|warning| text(&warning["message"])).collect();
    Disturbed { program, named, warnings }
}

impl Disturbed {
    #[track_caller]
    fn warns_once(&self, words: &[&str]) {
        let [warning] = &self.warnings[..] else { panic!("{:?}", self.warnings) };
        assert!(words.iter().all(|word| warning.contains(word)), "{warning}");
    }
}

#[test]
fn a_new_parent_with_any_key_is_stale_only_if_an_earlier_row_refers_to_it() {
    let schema = SCHEMA.replacen("INTEGER PRIMARY KEY", "INT PRIMARY KEY", 1);
    let writes = "INSERT INTO shops VALUES (30, 'new', 0, NULL); INSERT INTO sales VALUES (200, 30, 1, 'new');
        REPLACE INTO shops VALUES (3, 'replaced', 0, NULL)";
    let sql = format!("{LABEL} WHERE label IS NULL");
    assert_eq!(disturb_in(&schema, &sql, 50, writes).named, ["shops 3"]);
}

#[test]
fn changed_lookups_are_counted_in_one_warning() {
    let run = disturb(LABEL, 50, "UPDATE shops SET name = 'renamed' WHERE id IN (3, 4)");
    assert_eq!(run.named, ["shops 3", "shops 4"]);
    run.warns_once(&["m.sql:1", "2 rows", "looks up", "\"shops\"", "--atomic"]);

    let run = disturb(LABEL, 50, "REPLACE INTO shops VALUES (3, 'replaced', 0, NULL)");
    assert_eq!(run.named, ["shops 3"]);
}

#[test]
fn a_quiet_run_has_that_warning_in_its_result() {
    for flag in ["", "--quiet"] {
        let program = Program::new(SCHEMA);
        program.write("m.sql", LABEL);
        program.ends(4, "run m.sql --in-place --batch-rows-max 5 --stage 50");
        program.ask("UPDATE shops SET name = 'renamed' WHERE id = 3");
        let said = program.ends(0, &format!("run m.sql --in-place {flag}")).text;
        assert_eq!(said.matches("changed 1 row that the statement looks up").count(), 1, "{said}");
    }
}

#[test]
fn another_column_and_a_new_parent_are_no_changed_lookups() {
    let run = disturb(LABEL, 50, "UPDATE shops SET memo = 'x'; INSERT INTO shops (id) VALUES (21)");
    assert!(run.named.is_empty() && run.warnings.is_empty(), "{:?} {:?}", run.named, run.warnings);
}

#[test]
fn a_looked_up_table_may_be_written_by_another_file_and_rebuilt() {
    let program = Program::new(SCHEMA);
    program.write("m.sql", LABEL);
    program.write("other.sql", "UPDATE shops SET memo = 'x'");
    program.ends(4, "run m.sql --in-place --batch-rows-max 5 --stage 50");
    program.ends(0, "run other.sql --in-place");
    program.ask(
        "CREATE TABLE next (id INTEGER PRIMARY KEY, name TEXT); INSERT INTO next SELECT id, name FROM shops;
         DROP TABLE shops; ALTER TABLE next RENAME TO shops",
    );
    program.ends(0, "run m.sql --in-place").says(&["\"shops\" was dropped, renamed or rebuilt"]);
    assert_eq!(program.ask("SELECT count(*) FROM sales WHERE label = 'shop ' || shop"), "100");
}

#[test]
fn a_deleted_total_is_listed_by_its_declared_key() {
    let sql = "INSERT INTO totals SELECT 'shop ' || shop, cents FROM sales WHERE true
        ON CONFLICT DO UPDATE SET cents = cents + excluded.cents";
    // The statement gives the rowid of the last total to the next one that it inserts.
    let run = disturb(sql, 50, "DELETE FROM totals WHERE code IN ('shop 2', 'shop 20')");
    assert_eq!(run.named, ["totals 'shop 2'", "totals 'shop 20'"]);
    assert_eq!(run.program.ask("SELECT count(*) FROM totals WHERE cents = 50"), "18");
    run.warns_once(&["2 rows", "conflict clause"]);
}

#[test]
fn a_deleted_source_is_listed_if_its_copy_comes_later() {
    for select in [
        "SELECT id, cents FROM sales WHERE id <= 90 UNION ALL SELECT id, cents FROM sales WHERE id > 90",
        "SELECT id, sum(cents) FROM sales GROUP BY id, shop",
    ] {
        let sql = format!("INSERT INTO totals {select}");
        let run = disturb(&sql, 50, "DELETE FROM sales WHERE id = 100");
        assert_eq!(run.program.ask("SELECT cents FROM totals WHERE code = '100'"), "10");
        assert_eq!(run.named, ["sales 100"], "{select}");
    }
}

#[test]
fn a_total_with_one_source_row_needs_no_check() {
    let sql = "INSERT OR IGNORE INTO totals SELECT id, cents FROM sales";
    let run = disturb(sql, 50, "DELETE FROM totals WHERE code IN ('1', '2')");
    assert!(run.named.is_empty() && run.warnings.is_empty(), "{:?} {:?}", run.named, run.warnings);
}

#[test]
fn a_moved_row_is_not_stored_after_its_rivals() {
    let sql = "REPLACE INTO totals SELECT shop, id FROM sales";
    let run = disturb(sql, 50, "UPDATE sales SET id = 0 WHERE id = 80");
    assert_eq!(run.program.ask("SELECT cents FROM totals WHERE code = '20'"), "100");
    assert!(run.named.contains(&"sales 0".to_owned()), "{:?}", run.named);
}

#[test]
fn a_parent_that_is_saved_too_late_has_its_other_children_listed() {
    let sql = "DELETE FROM sales WHERE shop IN (SELECT id FROM shops WHERE is_closed)";
    let run = disturb(sql, 50, "UPDATE shops SET is_closed = 0 WHERE id = 1");
    let kept = run.program.ask("SELECT 'sales ' || id FROM sales WHERE shop = 1 ORDER BY 1");
    assert!((1..5).contains(&kept.lines().count()), "{kept}");
    assert_eq!(run.named, kept.lines().collect::<Vec<_>>());
    run.warns_once(&["out of the purge"]);
}

#[test]
fn a_picked_row_that_gets_another_key_is_listed() {
    let sql = "DELETE FROM sales WHERE shop IN (SELECT id FROM shops WHERE is_closed)";
    let run = disturb(sql, 50, "UPDATE sales SET id = 500 WHERE id = 90");
    assert_eq!(run.named, ["sales 90"]);
}

#[test]
fn a_row_that_is_deleted_while_its_family_is_archived_is_listed() {
    let sql = "INSERT INTO totals SELECT id, cents FROM sales WHERE shop <= 10; DELETE FROM sales WHERE shop <= 10";
    let run = disturb(sql, 50, "DELETE FROM sales WHERE shop = 1 AND id > 80");
    assert_eq!(run.named, ["sales 81"]);
}

#[test]
fn a_write_between_two_statements_is_listed() {
    let sql = "INSERT INTO totals SELECT id, 1 FROM shops;
        INSERT INTO totals SELECT id, 2 FROM shops WHERE true ON CONFLICT DO UPDATE SET cents = cents + 2";
    let run = disturb(sql, 60, "DELETE FROM totals WHERE code = '20'");
    assert_eq!(run.program.ask("SELECT cents FROM totals WHERE code = '20'"), "2");
    assert_eq!(run.named, ["totals '20'"]);

    let sql = "DELETE FROM sales WHERE cents = 0;
        UPDATE shops SET memo = (SELECT sum(cents) || '/' || count(*) FROM sales WHERE shop = shops.id)";
    let run = disturb(sql, 90, "UPDATE sales SET cents = 0 WHERE id = 20");
    assert_eq!(run.program.ask("SELECT memo FROM shops WHERE id = 20"), "40/5");
    assert_eq!(run.named, ["sales 20"]);
}

/// Conditions on shops that read their sales. With the last one, a shop no longer matches once its sales are gone.
const IDLE: [&str; 5] = [
    "is_closed AND id NOT IN (SELECT shop FROM sales WHERE cents > 10)",
    "NOT EXISTS (SELECT 1 FROM sales s WHERE s.shop = shops.id AND s.cents > 10) AND is_closed",
    "id <= 10 AND id NOT IN (SELECT shop FROM sales GROUP BY shop HAVING max(cents) > 10)",
    "is_closed AND (SELECT count(*) FROM sales WHERE shop = shops.id) < 6",
    "is_closed AND (SELECT max(cents) FROM sales WHERE shop = shops.id) <= 10",
];

fn purge_of(condition: &str) -> String {
    format!(
        "DELETE FROM sales WHERE shop IN (SELECT id FROM shops WHERE {condition});
         DELETE FROM shops WHERE {condition}"
    )
}

#[test]
fn an_idle_parent_stays_whole_or_goes_whole() {
    for condition in IDLE {
        let mut scene = SqlFile::new(SCHEMA, &purge_of(condition));
        scene.options.tuning.batch_rows_max = 2;
        let wanted = scene.in_one_go().unwrap();
        let application = connect(&scene.db);
        let is_whole = "SELECT count(*) FROM shops WHERE (SELECT count(*) FROM sales WHERE shop = shops.id) % 5";
        let has_half_gone = "SELECT count(*) BETWEEN 1 AND 49 FROM sales WHERE shop <= 10";
        let mut has_saved = false;
        let monitor = AfterCommit(parking_lot::Mutex::new(move || {
            let ask = |sql| application.query_row(sql, [], |row| row.get::<_, i64>(0)).unwrap();
            if !has_saved && ask(has_half_gone) == 1 {
                assert_eq!(ask(is_whole), 0);
                application.execute("INSERT INTO sales VALUES (500, 10, 99, NULL)", []).unwrap();
                has_saved = true;
            }
        }));
        dotfill::internal::engine::run(&scene.db, &scene.migration(), &scene.options, &monitor)
            .unwrap();
        assert_eq!(scene.read("SELECT count(*) FROM sales WHERE shop = 10"), "6", "{condition}");
        assert_eq!(scene.read("SELECT count(*) FROM sales WHERE shop < 10"), "0", "{condition}");

        let alone = SqlFile::new(SCHEMA, &purge_of(condition));
        alone.run();
        assert_same(&contents(&alone.db), &wanted, &condition);
    }
}

#[test]
fn a_condition_that_reads_the_children_of_others_prefers_the_cut_over() {
    let cascade = SCHEMA.replace("REFERENCES shops", "REFERENCES shops ON DELETE CASCADE");
    let own = "is_closed AND id NOT IN (SELECT shop FROM sales WHERE cents > 10)";
    let others = "is_closed AND id NOT IN (SELECT cents FROM sales WHERE label IS NULL)";
    for (schema, sql, way) in [
        (SCHEMA, purge_of(own), "in place"),
        (SCHEMA, purge_of(others), "cut-over"),
        (&cascade, format!("DELETE FROM shops WHERE {own}"), "in place"),
        (&cascade, format!("DELETE FROM shops WHERE {others}"), "cut-over"),
    ] {
        let program = Program::new(schema);
        program.write("m.sql", &sql);
        program.ends(0, "plan m.sql --rows-per-second 1000").says(&[&format!("way      {way}")]);
    }
}
