//! A word of another tool leads to ours, and `plan` and `run` print no misleading figure.

use crate::scene::Scene;

const TABLE: &str = "sqlite3 shop.db 'CREATE TABLE items (n); INSERT INTO items SELECT value FROM generate_series(1, 1000)'
    echo 'UPDATE items SET n = n + 1;' > more.sql";

#[test]
fn a_word_of_another_tool_leads_to_ours() {
    let folder = Scene::with_rows(1);
    for (words, tip) in [
        ("undo", "`dotfill rollback`"),
        ("migrate", "`dotfill run "),
        ("run m.sql --db shop.db --rate 5", "--rows-per-second"),
    ] {
        let error = folder.shell(&format!("dotfill {words}")).expect(2).stderr;
        assert!(error.contains(tip) && !error.contains("similar"), "{error}");
    }
}

#[test]
fn plan_promises_no_rollback_after_no_undo() {
    let folder = Scene::with_rows(1);
    folder.shell(TABLE).expect(0);
    let plan = |flag: &str| folder.shell(&format!("dotfill plan more.sql --db shop.db {flag}"));
    plan("").expect(0).prints("not possible without a down migration");
    plan("--in-place").expect(0).prints("`rollback` works");
    let text = plan("--in-place --no-undo").expect(0).stdout;
    assert!(text.contains("not possible, because of --no-undo"), "{text}");
    assert!(!text.contains("`rollback` works") && !text.contains("about <"), "{text}");
}

#[test]
fn plan_says_when_its_next_command_loses_values() {
    let folder = Scene::with_rows(1);
    folder.shell(TABLE).expect(0);
    folder.shell("echo 'DROP TABLE items;' > drop.sql").expect(0);
    let plan = |flag: &str| folder.shell(&format!("dotfill plan drop.sql --db shop.db {flag}"));
    assert!(plan("").expect(0).stdout.contains("gone permanently"));
    assert!(!plan("--reversible").expect(0).stdout.contains("gone permanently"));
}

#[test]
fn the_plan_of_a_folder_names_the_flag_that_keeps_dropped_values() {
    let folder = Scene::with_rows(1);
    folder.shell(TABLE).expect(0);
    folder.shell("mkdir files && echo 'DROP TABLE items;' > files/1_drop.sql").expect(0);
    let text = folder.shell("dotfill plan files --db shop.db").expect(0).stdout;
    assert!(text.contains("--reversible keeps a way back"), "{text}");
    let text = folder.shell("dotfill run files --db shop.db").expect(0).stdout;
    assert!(text.contains("not possible") && !text.contains("--reversible"), "{text}");
}

#[test]
fn a_run_that_only_switches_prints_no_rate() {
    let folder = Scene::with_rows(1);
    folder.shell(TABLE).expect(0);
    let prepared = folder.shell("dotfill run more.sql --db shop.db --prepare").expect(4).stdout;
    assert!(prepared.contains("rows/s"), "{prepared}");
    folder.shell("sqlite3 shop.db 'INSERT INTO items VALUES (0)'").expect(0);
    let switched = folder.shell("dotfill run more.sql --db shop.db").expect(0).stdout;
    assert!(switched.contains("  time ") && !switched.contains("rows/s"), "{switched}");
}
