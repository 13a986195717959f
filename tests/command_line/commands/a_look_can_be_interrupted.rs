//! Commands that only look, that prove at last, or that wait for input, end at the first Ctrl-C:
//! exit 4, at once.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::common::own_time::ends_within;
use crate::scene::{Output, Scene};

/// Far less than the commands would take, and far more than they need to end.
const PATIENCE: Duration = Duration::from_secs(2);

/// Two replicas whose expression has become slow: 2,000 rows at some 10 ms each.
fn slow() -> Scene {
    let folder = Scene::with_rows(2000);
    folder
        .write("m.toml", crate::scene::MIGRATION.replace("'l-' || a", "length(hex(zeroblob(a)))"));
    folder.run("run", &["--quiet"]).expect(0);
    folder.conn().execute("UPDATE t SET a = 8000000", []).unwrap();
    folder.conn().execute("VACUUM INTO ?1", [folder.arg("u.db")]).unwrap();
    folder
}

#[track_caller]
fn ends_soon(mut command: Command, input: Option<&[u8]>) -> Output {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take();
    if let (Some(input), Some(stdin)) = (input, &mut stdin) {
        stdin.write_all(input).unwrap();
    }
    assert!(!ends_within(child.id(), Duration::from_millis(500)), "premise: it is still at work");
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    if !ends_within(child.id(), PATIENCE) {
        child.kill().unwrap();
        let output = Output::new(&child.wait_with_output().unwrap());
        panic!("not within {PATIENCE:?}: {output:#?}");
    }
    drop(stdin);
    Output::new(&child.wait_with_output().unwrap())
}

fn command(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dotfill"));
    command.args(args);
    command
}

#[test]
#[ignore = "slow"]
fn a_long_scan_ends() {
    let folder = slow();
    let (m, t, u) = (folder.arg("m.toml"), folder.arg("t.db"), folder.arg("u.db"));
    for flags in [&["verify"][..], &["digest"], &["verify", "--against", &u]] {
        let args = [&flags[..1], &[&m, "--db", &t], &flags[1..]].concat();
        let said = ends_soon(command(&args), None).expect(4);
        said.says(&["interrupted", "nothing was written"]);
    }
}

#[test]
fn deltas_that_do_not_come_are_no_longer_waited_for() {
    let folder = Scene::with_rows(10);
    let t = folder.arg("t.db");
    for input in [&b""[..], b"dot"] {
        let said = ends_soon(command(&["apply", "-", "--db", &t]), Some(input)).expect(4);
        said.says(&["interrupted", "nothing was written"]);
    }
    folder.run("run", &["--quiet"]).expect(0);
    folder.run("export", &["--deltas", &folder.arg("d"), "--quiet"]).expect(0);
    let header = std::fs::read(folder.path("d/0000000000-header.dotfill")).unwrap();
    let other = Scene::with_rows(10);
    let u = other.arg("t.db");
    for bytes in [header.len() / 2, header.len()] {
        ends_soon(command(&["apply", "-", "--db", &u]), Some(&header[..bytes])).expect(4);
    }
}

#[test]
#[ignore = "slow"]
fn a_last_proof_ends_and_the_same_command_continues() {
    for command_name in ["run", "close"] {
        let folder = slow();
        // The rows are as derived; only to prove it takes its time.
        folder.conn().execute_batch("DELETE FROM _dotfill_dirty_1").unwrap();
        let (m, t) = (folder.arg("m.toml"), folder.arg("t.db"));
        ends_soon(command(&[command_name, &m, "--db", &t]), None).expect(4);
        assert_eq!(folder.status()["phase"], "following", "{command_name}");
        folder.conn().execute("UPDATE t SET a = id", []).unwrap();
        folder.run(command_name, &["--quiet"]).expect(0);
    }
}

#[test]
#[ignore = "slow"]
fn the_plan_of_a_sql_file_ends() {
    let folder = Scene::with_rows(2000);
    // A plan stops sampling after two seconds, but not within a row.
    let count =
        "WITH RECURSIVE n(i) AS (SELECT id UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n";
    folder.write("m.sql", format!("UPDATE t SET a = ({count})"));
    for flag in ["--exact", "--atomic"] {
        let args = ["plan", &folder.arg("m.sql"), "--db", &folder.arg("t.db"), flag];
        ends_soon(command(&args), None).expect(4).says(&["interrupted", "nothing was written"]);
    }
}
