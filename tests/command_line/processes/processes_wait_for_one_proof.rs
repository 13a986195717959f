//! Several processes run one migration: one works, the others wait for its proof, take over when it
//! dies, and all of them say the same.

use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitOptions, waitpid};
use serde_json::Value;

use crate::common::own_time::{any_ends_within, ends_within};
use crate::common::with_enough_time;
use crate::scene::{MIGRATION, Running, Scene, eventually};

const ROWS: u32 = 40_000;
const SLOWLY: [&str; 3] = ["--rows-per-second", "300", "--json"];
const WRONG: &str = "SELECT count(*) FROM t WHERE label IS NOT 'l-' || a";

/// A run that has written something and is far from its end until [`speed_up`].
fn slow_run(folder: &Scene) -> Running {
    let running = folder.start("run", &SLOWLY);
    eventually("the run has begun", || folder.status()["percent"].as_f64() > Some(0.0));
    running
}

fn speed_up(folder: &Scene) {
    folder.run("tune", &["--rows-per-second", "10000"]).expect(0);
}

/// A run beside it that has seen it.
fn beside(folder: &Scene, flags: &[&str]) -> Running {
    let running = folder.start("run", &[&["--json"], flags].concat());
    ends_within(running.id(), Duration::from_millis(500));
    running
}

/// Stops a process at a moment when it does not hold the write lock.
fn stop_between_transactions(folder: &Scene, runner: &Running) {
    let conn = folder.conn();
    conn.execute_batch("BEGIN IMMEDIATE").unwrap();
    runner.signal(Signal::STOP);
    let pid = Pid::from_raw(runner.id().cast_signed());
    waitpid(pid, WaitOptions::UNTRACED).unwrap();
    conn.execute_batch("ROLLBACK").unwrap();
}

/// The rows that each token has written.
fn rows_by_token(folder: &Scene) -> Vec<i64> {
    let conn = folder.conn();
    let sql = "SELECT detail ->> '$.rows_written' FROM _dotfill_events WHERE kind = 'lease'";
    let mut statement = conn.prepare(sql).unwrap();
    statement.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect()
}

/// The application reads in overlapping transactions, so each attempt to take over first waits for one of them.
#[test]
fn a_stopped_runner_is_replaced_beside_long_reads() {
    let folder = Scene::with_rows(ROWS);
    let (readers, writer) = ([folder.conn(), folder.conn()], folder.conn());
    writer.execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE visits (n)").unwrap();
    let runner = folder.start("run", &[&SLOWLY[..], &["--lease-seconds", "1"]].concat());
    eventually("the run has begun", || folder.status()["percent"].as_f64() > Some(0.0));
    stop_between_transactions(&folder, &runner);

    let other = folder.start("run", &["--lease-seconds", "1", "--rows-per-second", "1M"]);
    let holds = format!("SELECT count(*) FROM _dotfill_lease WHERE pid = {}", runner.id());
    let mut turns = readers.iter().cycle();
    eventually("the other process takes over", || {
        writer.execute_batch("INSERT INTO visits VALUES (1)").unwrap();
        let reader = turns.next().unwrap();
        if !reader.is_autocommit() {
            reader.execute_batch("COMMIT").unwrap();
        }
        reader.execute_batch("BEGIN; SELECT count(*) FROM visits").unwrap();
        std::thread::sleep(Duration::from_millis(200));
        folder.number(&holds) == 0
    });
    drop(readers);
    other.end().expect(0);
    assert_eq!(folder.number(WRONG), 0);
}

#[test]
#[ignore = "slow"]
fn they_return_the_verdict_of_the_runner() {
    let folder = Scene::with_rows(ROWS);
    let runner = slow_run(&folder);
    let others = [beside(&folder, &[]), beside(&folder, &[])];
    let waiting = folder.start("wait", &["--timeout", "1m", "--json"]);
    speed_up(&folder);
    let first = runner.end().expect(0).json();
    assert_eq!(first["attached"], false);
    for other in others {
        let output = other.end().expect(0).says(&["waiting for its result", "ready to take over"]);
        let report = output.json();
        assert_eq!((&report["outcome"], &report["attached"]), (&"done".into(), &true.into()));
        assert_eq!((&report["rows_written"], &report["rows_total"]), (&0.into(), &ROWS.into()));
        assert_eq!(report["digest"], first["digest"]);
    }
    let waited = waiting.end().expect(0).json();
    assert_eq!((&waited["digest"], &waited["counted"]), (&first["digest"], &false.into()));
    assert_eq!(rows_by_token(&folder), [i64::from(ROWS)]);
}

#[test]
fn one_takes_over_when_the_runner_dies() {
    let folder = Scene::with_rows(ROWS);
    let runner = slow_run(&folder);
    let others = [beside(&folder, &[]), beside(&folder, &[])];
    runner.signal(Signal::KILL);
    runner.end();
    speed_up(&folder);
    assert!(any_ends_within(others.iter().map(Running::id), Duration::from_secs(4 + 5)));
    let reports = others.map(|other| other.end().expect(0).json());
    assert_eq!(folder.number(WRONG), 0);
    let attached = reports.iter().filter(|report| report["attached"] == true).count();
    assert_eq!(attached, 1, "{reports:#?}");
    let rows = rows_by_token(&folder);
    assert_eq!((rows.len(), rows.iter().sum::<i64>()), (2, i64::from(ROWS)));
}

#[test]
fn a_runner_that_was_stopped_past_its_lease_writes_nothing_more() {
    let folder = Scene::with_rows(ROWS);
    let runner = slow_run(&folder);
    stop_between_transactions(&folder, &runner);
    speed_up(&folder);
    let stopped = Instant::now();
    let other = folder.start_with_clock(1200, "run", &["--lease-seconds", "600", "--json"]);
    assert_eq!(other.end().expect(0).json()["attached"], false);
    assert!(stopped.elapsed() * 1200 > Duration::from_mins(10), "{:?}", stopped.elapsed());
    let counts = || {
        let rows = "SELECT sum(rows_written) FROM _dotfill_changes";
        (folder.number(rows), rows_by_token(&folder), folder.number(WRONG))
    };
    let before = counts();
    assert_eq!((before.0, before.2), (i64::from(ROWS), 0));
    assert_eq!(before.1.iter().sum::<i64>(), i64::from(ROWS));
    runner.signal(Signal::CONT);
    let report = runner.end().expect(0).says(&["another process has taken over"]).json();
    assert_eq!((&report["attached"], &report["outcome"]), (&true.into(), &"done".into()));
    assert_eq!(counts(), before);
}

#[test]
#[ignore = "slow"]
fn a_runner_that_writes_nothing_for_long_keeps_its_lease() {
    with_enough_time("the runner keeps its lease", keeps_lease_of);
}

/// Returns false after a takeover, which is right if the machine has stalled the runner for that many `seconds`.
fn keeps_lease_of(seconds: u32) -> bool {
    let folder = Scene::with_rows(240 * seconds);
    // Some 20 ms for each row: to measure, to write, and to prove all of them in one go.
    let slow = "length(replace(hex(zeroblob(2000000)), '0', a)) || a";
    folder.write("m.toml", MIGRATION.replace("'l-' || a", slow));
    let short = ["--lease-seconds", &seconds.to_string(), "--json"];
    let began = Instant::now();
    let runner = folder.start("run", &short);
    eventually("it runs", || folder.status()["running"] == true);
    let token = folder.status()["token"].clone();
    let other = folder.start("run", &short);
    if runner.end().expect(0).json()["attached"] == true {
        return false;
    }
    assert_eq!(other.end().expect(0).json()["attached"], true);
    assert!(began.elapsed() > Duration::from_secs(2) * seconds, "premise: {:?}", began.elapsed());
    assert_eq!(rows_by_token(&folder), [i64::from(240 * seconds)]);
    assert_eq!(folder.status()["token"], token);
    true
}

#[test]
#[ignore = "slow"]
fn a_signal_ends_one_and_stop_ends_all() {
    let folder = Scene::with_rows(ROWS);
    let runner = slow_run(&folder);
    let (one, two) = (beside(&folder, &[]), beside(&folder, &[]));
    one.signal(Signal::INT);
    let report = one.end().expect(4).json();
    assert_eq!((&report["attached"], &report["outcome"]), (&true.into(), &"stopped".into()));
    folder.run("status", &[]).expect(5);
    folder.run("stop", &[]).expect(0);
    for stopped in [runner, two] {
        let report = stopped.end().expect(4).json();
        assert_eq!(report["reason"], "stopped by `dotfill stop`");
    }
    folder.run("run", &[]).expect(0);
    assert_eq!(folder.number(WRONG), 0);
}

#[test]
#[ignore = "slow"]
fn who_wants_more_goes_on_after_the_runner() {
    let folder = Scene::with_rows(ROWS / 4);
    let runner = slow_run(&folder);
    let closing = beside(&folder, &["--close"]);
    speed_up(&folder);
    runner.end().expect(0);
    let report = closing.end().expect(0).json();
    assert_eq!((&report["phase"], &report["attached"]), (&"closed".into(), &false.into()));
    // Who comes later and wants just that has it already.
    let late = folder.run("run", &["--close", "--json"]).expect(0).json();
    assert_eq!((&late["phase"], &late["attached"]), (&"closed".into(), &true.into()));
    folder.run("run", &[]).expect(2).says(&["it is closed"]);
}

#[test]
fn another_file_under_the_same_id_is_refused_by_the_key_that_differs() {
    let folder = Scene::with_rows(ROWS / 4);
    let runner = slow_run(&folder);
    folder.write("other.toml", MIGRATION.replace("'l-' || a", "'x-' || a"));
    let (other, db) = (folder.arg("other.toml"), folder.arg("t.db"));
    let words = ["another file", "value of change 1 (t.label)", "'l-' || a", "'x-' || a"];
    crate::scene::call(&["run", &other, "--db", &db]).expect(2).says(&words);
    speed_up(&folder);
    runner.end().expect(0);
    for command in ["run", "close", "wait"] {
        crate::scene::call(&[command, &other, "--db", &db]).expect(2).says(&words);
    }
}

#[test]
fn a_recorded_proof_is_believed_only_while_writes_are_noted() {
    let folder = Scene::with_rows(1000);
    folder.run("run", &[]).expect(0);
    let wait = || folder.run("wait", &["--json"]);
    assert_eq!(wait().expect(0).json()["counted"], false);
    // The definitions change: nobody may have noted what was written meanwhile.
    folder.conn().execute_batch("CREATE INDEX i ON t (a)").unwrap();
    assert_eq!(wait().expect(0).json()["counted"], true);
    folder.run("run", &[]).expect(0);
    assert_eq!(wait().expect(0).json()["counted"], false);
    // A write that no trigger sees.
    let trigger = "SELECT sql FROM sqlite_schema WHERE name = '_dotfill_1_target'";
    let sql: String = folder.conn().query_row(trigger, [], |row| row.get(0)).unwrap();
    let quietly = format!(
        "BEGIN; DROP TRIGGER _dotfill_1_target; UPDATE t SET label = 'x' WHERE id = 7; {sql}; COMMIT"
    );
    folder.conn().execute_batch(&quietly).unwrap();
    assert_eq!(wait().expect(0).json()["counted"], false);
    folder.run("verify", &[]).expect(3);
    folder.conn().execute_batch("DROP TRIGGER _dotfill_1_target").unwrap();
    let said = wait().expect(3).json();
    assert_eq!((&said["id"], &said["outcome"]), (&"labels".into(), &"diverged".into()));
}

#[test]
fn the_proof_says_what_made_it() {
    let folder = Scene::with_rows(10);
    // Only who needs more than one transaction needs a lease, and has a token.
    folder.run("run", &["--batch-rows-max", "5"]).expect(0);
    let proof = folder.status()["verified"].clone();
    for key in ["rows", "digest", "sqlite_version", "dotfill_version", "token", "schema"] {
        assert_ne!(proof[key], Value::Null, "{key} in {proof}");
    }
    assert_eq!(proof["token"], folder.status()["token"]);
}

#[test]
fn a_closed_migration_is_told_by_the_proof_that_closed_it() {
    let folder = Scene::with_rows(50);
    folder.run("run", &["--close"]).expect(0);
    let told = || folder.run("wait", &["--json"]).expect(0).json();
    let closed = told();
    assert_eq!((&closed["counted"], &closed["rows"]), (&false.into(), &50.into()));
    let meanwhile = ["CREATE INDEX labels ON t (label)", "UPDATE t SET label = 'x' WHERE id = 3"];
    for write in meanwhile {
        folder.conn().execute_batch(write).unwrap();
        assert_eq!(told(), closed, "{write}");
    }
}
