//! Runs the programs in `tests/oracles`, each of which judges random histories of one feature.

use std::env;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use crate::common;

/// Plays `count` histories of `tests/oracles/NAME.py`, or 300 in a long run.
fn play(name: &str, count: u32) {
    let count = if common::is_long_run() { 300 } else { count };
    let setting = |name: &str, default: &str| env::var(name).unwrap_or_else(|_| default.to_owned());
    let output = Command::new("python3")
        .args(["-B", &format!("tests/oracles/{name}.py")])
        .arg(setting("DOTFILL_TEST_PROGRAM", env!("CARGO_BIN_EXE_dotfill")))
        .args(["--seed", &setting("DOTFILL_TEST_SEED", "0")])
        .args(["--count", &setting("DOTFILL_TEST_HISTORIES", &count.to_string())])
        .args(["--jobs", "3"])
        .env("DOTFILL_TEST_CRSQLITE", common::extension())
        .env("DOTFILL_TEST_SABOTAGED", crate::sabotaged::command_line().join("\n"))
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    let [report, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    assert!(output.status.success(), "{report}{errors}");
    println!("{report}");
}

#[test]
fn guarantees() {
    play("guarantees", 20);
}

#[test]
fn index_postgres() {
    play("index_postgres", 3);
}

#[test]
#[ignore = "slow"]
fn index_sqlite() {
    play("index_sqlite", 6);
}

#[test]
#[ignore = "slow"]
fn paused_readers() {
    play("paused_readers", 4);
}

#[test]
#[ignore = "slow"]
fn many_databases() {
    play("many_databases", 6);
}

#[test]
#[ignore = "slow"]
fn one_command_for_all_tenants_equals_one_for_each() {
    play("tenants", 6);
}

#[test]
#[ignore = "slow"]
fn commands_treat_many_databases_as_one_fleet() {
    play("fleet_commands", 10);
}

#[test]
#[ignore = "slow"]
fn files_in_place_and_their_rollbacks_keep_the_applications_writes() {
    play("in_place", 8);
}

#[test]
fn whatever_an_operator_does_exit_code_0_means_the_present_text() {
    play("operators", 14);
}

#[test]
fn a_follower_converts_every_old_write() {
    play("follow", 3);
}

#[test]
fn both_versions_read_every_write_of_a_rolling_rename() {
    play("rolling_rename", 3);
}

#[test]
#[ignore = "slow"]
fn deltas_and_repairs_reach_replicas_that_write() {
    play("deltas", 4);
}

#[test]
#[ignore = "slow"]
fn deploys_a_derived_column_and_a_nightly_purge_work_together() {
    play("mixed_jobs", 6);
}

#[test]
#[ignore = "slow"]
fn dotfill_in_turn_with_dbmate_or_drizzle_equals_the_tool_alone() {
    play("packaged_tools", 6);
}

#[test]
#[ignore = "slow"]
fn dotfill_in_turn_with_sqlx_or_diesel_equals_the_tool_alone() {
    play("compiled_tools", 6);
}

#[test]
#[ignore = "slow"]
fn edited_pages_equal_the_statements_of_no_pages() {
    play("pages", 12);
}

#[test]
#[ignore = "slow"]
fn the_oracle_of_pages_notices_a_wrong_cell_a_wrong_clock_row_and_a_lost_page() {
    let folder = tempfile::tempdir().unwrap();
    let program = folder.path().join("dotfill");
    let real = env!("CARGO_BIN_EXE_dotfill");
    for (damage, complaint) in [
        ("UPDATE t SET n = -n WHERE n = (SELECT max(n) FROM t)", "the rows differ"),
        ("UPDATE t__crsql_clock SET seq = 7 WHERE col_version = 0", "the clock rows differ"),
        (
            "PRAGMA writable_schema = 1; DELETE FROM sqlite_schema WHERE name = 'spare'",
            "is damaged",
        ),
    ] {
        let script = format!(
            "#!/bin/sh\ncase \"$*\" in 'run '*' pages.db --json') ;; *) exec '{real}' \"$@\" ;; esac\n\
             '{real}' \"$@\" && sqlite3 pages.db '.dbconfig enable_trigger off' \"{damage}\" >/dev/null\n"
        );
        fs::write(&program, script).unwrap();
        fs::set_permissions(&program, Permissions::from_mode(0o755)).unwrap();
        let output = Command::new("python3")
            .args(["-B", "tests/oracles/pages.py", "--seed", "1"])
            .arg(&program)
            .env("DOTFILL_TEST_CRSQLITE", common::extension())
            .current_dir(env!("CARGO_MANIFEST_DIR"))
            .output()
            .unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(!output.status.success() && report.contains(complaint), "{report}");
    }
}

#[test]
#[ignore = "slow"]
fn the_oracle_of_mixed_jobs_notices_a_sabotaged_rollback() {
    let folder = tempfile::tempdir().unwrap();
    let program = folder.path().join("dotfill");
    let real = env!("CARGO_BIN_EXE_dotfill");
    for (damage, complaint) in [
        ("INSERT INTO tickets (id, team, age, cost) VALUES (0, -1, 0, 0)", "the tickets differ"),
        // The values stay, but are no longer derived.
        (
            "UPDATE tickets SET tax = -tax; UPDATE tickets SET tax = -tax",
            "the derived cells differ",
        ),
    ] {
        let script = format!(
            "#!/bin/sh\n[ \"$1\" = rollback ] || exec '{real}' \"$@\"\n\
             '{real}' \"$@\"; code=$?; sqlite3 a.db '{damage}'; exit $code\n"
        );
        fs::write(&program, script).unwrap();
        fs::set_permissions(&program, Permissions::from_mode(0o755)).unwrap();
        let output = Command::new("python3")
            .args(["-B", "tests/oracles/mixed_jobs.py"])
            .arg(&program)
            .current_dir(env!("CARGO_MANIFEST_DIR"))
            .output()
            .unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(!output.status.success() && report.contains(complaint), "{report}");
    }
}
