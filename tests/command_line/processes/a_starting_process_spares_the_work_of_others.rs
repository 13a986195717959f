//! A process tidies up before it has the lease. What it has read by then may be outdated when it gets the write lock.

use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::common::own_time::ends_within;
use crate::scene::{Output, Scene};

/// Starts a run while another connection has not committed `sql`. Suspends it for that commit and for `meanwhile`.
fn run_behind(folder: &Scene, files: &str, sql: &str, meanwhile: &str) {
    let other = folder.conn();
    other.execute_batch(&format!("BEGIN IMMEDIATE; {sql}")).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_dotfill"));
    command.args(["run", "--db", "t.db"]).args(files.split(' ')).current_dir(folder.path(""));
    let late = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    assert!(!ends_within(late.id(), Duration::from_millis(500)), "premise: it waits for the lock");
    kill_process(Pid::from_child(&late), Signal::STOP).unwrap();
    other.execute_batch("COMMIT").unwrap();
    let first = folder.shell(meanwhile);
    kill_process(Pid::from_child(&late), Signal::CONT).unwrap();
    Output::new(&late.wait_with_output().unwrap()).expect(0);
    first.expect(0);
}

#[test]
fn a_trigger_stays_if_its_table_has_appeared_meanwhile() {
    let folder = Scene::with_rows(3);
    folder.write("m.sql", "CREATE TABLE other (a);");
    folder.shell("dotfill run m.sql --db t.db --in-place").expect(0);
    let trigger = "CREATE TRIGGER _dotfill_watch_9_1_insert AFTER INSERT ON t
                   BEGIN INSERT INTO _dotfill_notes_9_1 VALUES (NEW.id); END";
    folder.conn().execute_batch(trigger).unwrap();
    run_behind(&folder, "m.sql", "CREATE TABLE _dotfill_notes_9_1 (id)", "true");
    assert_eq!(folder.number("SELECT count(*) FROM sqlite_schema WHERE type = 'trigger'"), 1);
}

fn run_and_roll_back() -> Scene {
    let folder = Scene::with_rows(3);
    folder.write("m.sql", "UPDATE t SET a = a + 10;");
    folder.write("m.down.sql", "UPDATE t SET a = a - 10;");
    folder.shell("dotfill run m.sql --db t.db; dotfill rollback m.sql --db t.db").expect(0);
    folder
}

#[test]
fn a_file_that_was_rolled_back_runs_once_for_all() {
    let folder = run_and_roll_back();
    run_behind(&folder, "m.sql", "", "dotfill run m.sql --db t.db --close");
    assert_eq!(folder.number("SELECT sum(a) FROM t"), 36);
}

#[test]
fn a_refusal_after_a_rollback_leaves_no_table() {
    let folder = run_and_roll_back();
    folder.write("m.sql", "UPDATE t SET missing = 1;");
    folder.shell("dotfill run m.sql --db t.db").expect(2);
    assert_eq!(folder.number("SELECT count(*) FROM sqlite_schema"), 1);
}

#[test]
fn a_file_that_joins_a_group_runs_once_for_all() {
    let files = "m.sql n.sql --together";
    for before in ["", "dotfill run m.sql --db t.db --prepare || test $? = 4"] {
        let folder = run_and_roll_back();
        folder.shell(before).expect(0);
        folder.write("n.sql", "UPDATE t SET a = a * 2;");
        run_behind(&folder, files, "", &format!("dotfill run {files} --db t.db"));
        folder.shell(&format!("dotfill run {files} --db t.db")).expect(0);
        assert_eq!(folder.number("SELECT sum(a) FROM t"), 72);
    }
}

#[test]
fn retry_outlasts_a_runner_that_died_before_it_tried() {
    let folder = Scene::with_rows(3);
    let index = "kind = 'index'\nname = 'by_a'\ntable = 't'\ncolumns = ['a']\nunique = true";
    folder.write("m.toml", format!("id = 'm'\n[[change]]\n{index}"));
    folder.conn().execute_batch("UPDATE t SET a = 0").unwrap();
    folder.run("run", &[]).expect(1);
    folder.conn().execute_batch("UPDATE t SET a = id; DELETE FROM _dotfill_runner").unwrap();
    // The runner dies once the next process has said that it waits.
    folder
        .shell(
            r#"sleep 60 >&- 2>&- & runner=$!
            sqlite3 t.db "UPDATE _dotfill_lease SET host = '$(uname -n)', pid = $runner"
            dotfill run m.toml --db t.db --retry --lease-seconds 600 2> said & next=$!
            while kill -0 $next && ! grep -q ":$runner" said; do sleep 0.02; done
            kill $runner; wait $runner || cat said; wait $next"#,
        )
        .expect(0);
    assert_eq!(folder.number("SELECT count(*) FROM pragma_index_list('t')"), 1);
}

#[test]
fn a_migration_that_was_closed_meanwhile_is_a_success() {
    let folder = Scene::with_rows(3);
    run_behind(&folder, "m.toml --close", "", "dotfill run m.toml --db t.db --close");
    assert_eq!(folder.number("SELECT count(label) FROM t"), 3);
}
