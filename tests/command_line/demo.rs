//! The demo, on a small table: what it promises is true, and its files are nobody else's. And on the
//! databases that it makes: the estimate is what runs measure.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::atomic::AtomicBool;

use dotfill::internal::demo::{self, MIGRATION};
use dotfill::internal::engine::{self, RunOptions, RunReport};
use dotfill::internal::monitor::Quiet;
use dotfill::internal::plan::{Cost, PlanOptions, Way, plan};
use dotfill::migration::Migration;
use serde_json::Value;

const ROWS: u64 = 20_000;

/// The real extension; never skipped.
fn extension() -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tools/crsqlite");
    let output = Command::new(script).output().unwrap();
    assert!(output.status.success(), "tools/crsqlite: {output:?}");
    PathBuf::from(String::from_utf8(output.stdout).unwrap().trim_end())
}

/// `dotfill demo` in an empty folder, where no extension is found unless it is named.
fn demo(crsqlite: Option<&Path>, flags: &[&str]) -> Output {
    let folder = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_dotfill"));
    command.args(["demo", "--rows", &ROWS.to_string()]).args(flags).current_dir(folder.path());
    command.env("TMPDIR", folder.path()).env_remove("DOTFILL_CRSQLITE");
    command.envs(crsqlite.map(|library| ("DOTFILL_CRSQLITE", library)));
    let output = command.output().unwrap();
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0, "a temporary folder goes");
    output
}

/// How many writes `tools/chart` draws for a measurement.
fn dots_in_chart(measurement: &[u8]) -> usize {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, measurement).unwrap();
    let mut chart = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tools/chart"));
    let output = chart.stdin(file.reopen().unwrap()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().matches("h0").count()
}

fn writes(sql: &Value) -> usize {
    ["plain", "dotfill"].iter().map(|trial| sql[trial]["waits"].as_array().unwrap().len()).sum()
}

fn all_held(crsqlite: Option<&Path>) {
    let output = demo(crsqlite, &["--json"]);
    let told: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(output.status.success() && told["outcome"] == "done", "{told:#}");
    assert_eq!(told["checks"].as_array().unwrap().len(), 5);
    assert_eq!(told["sql"]["checks"].as_array().unwrap().len(), 3);
    assert_eq!(told["sql"]["rollback"]["checks"].as_array().unwrap().len(), 2);
    for trial in [&told["sql"]["plain"], &told["sql"]["dotfill"]] {
        let waits = trial["waits"].as_array().unwrap().iter();
        let longest = waits.map(|write| write[1].as_f64().unwrap()).reduce(f64::max);
        assert_eq!(longest, trial["wait_max_seconds"].as_f64());
    }
    assert_eq!(dots_in_chart(&output.stdout), writes(&told["sql"]));
    for run in told["runs"].as_array().unwrap() {
        assert_eq!(
            (&run["rows_written"], &run["change_records_written"]),
            (&ROWS.into(), &0.into())
        );
    }
}

#[test]
#[ignore = "slow"]
fn on_cr_sqlite_all_that_it_promises_holds() {
    all_held(Some(&extension()));
}

#[test]
fn many_small_databases_are_one_command() {
    let output = demo(None, &["--files", "12"]);
    let told = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && told.contains("12 databases verified"), "{told}");
}

#[test]
fn on_plain_databases_all_that_it_promises_holds() {
    all_held(None);
}

#[test]
fn it_ends_with_the_commands_for_ones_own_database() {
    let output = demo(None, &[]);
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.starts_with("Creating a database with 20,000 orders"), "{text}");
    let end = text.split("== Your own database").nth(1).unwrap();
    for command in ["dotfill init TABLE.COLUMN --db FILE", "dotfill plan ", "dotfill run "] {
        assert!(end.contains(command), "{end}");
    }
}

#[test]
fn a_file_that_is_there_is_never_overwritten() {
    for name in ["a.db", "b.db", demo::FILE, "shop.db", "order-totals.sql"] {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(name);
        std::fs::write(&path, "mine").unwrap();
        let output = demo(None, &["--folder", folder.path().to_str().unwrap()]);
        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{error}");
        assert!(error.contains(name) && error.contains("--folder"), "{error}");
        assert_eq!(std::fs::read(&path).unwrap(), b"mine");
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1, "nothing else is made");
    }
}

#[track_caller]
fn close(what: &str, predicted: u64, measured: u64) {
    let off = predicted.abs_diff(measured);
    assert!(off * 4 <= measured, "{what}: predicted {predicted}, measured {measured}");
}

/// What is estimated for one way of filling a cr-sqlite replica, and what its run tells; and by how
/// many bytes the file grew.
fn estimated(strategy: &str, way: Way) -> (Cost, RunReport, u64) {
    let folder = tempfile::tempdir().unwrap();
    let never = AtomicBool::new(false);
    let [a, _] = demo::make(folder.path(), ROWS, Some(&extension()), &never).unwrap();
    let file = folder.path().join("other.toml");
    std::fs::write(&file, format!("{MIGRATION}strategy = \"{strategy}\"\n")).unwrap();
    let migration = Migration::load(&file).unwrap();
    let options = PlanOptions { replicas: 2, ..PlanOptions::default() };
    let mut estimate = plan(&a.path, &migration, &options).unwrap();
    let cost = estimate.changes.remove(0).costs.into_iter().find(|cost| cost.way == way).unwrap();
    let bytes = || std::fs::metadata(&a.path).unwrap().len();
    let before = bytes();
    let report = engine::run(&a.path, &migration, &RunOptions::default(), &Quiet).unwrap();
    (cost, report, bytes() - before)
}

#[test]
fn what_derive_takes_is_estimated_within_a_quarter() {
    let (cost, report, grown) = estimated("derive", Way::Derive);
    assert_eq!(report.change_records_written, 0);
    close("disk bytes", cost.file_bytes, grown);
}

#[test]
fn what_replicate_takes_is_estimated_within_a_quarter() {
    let (cost, report, grown) = estimated("replicate", Way::Replicate);
    assert_eq!(report.change_records_written, ROWS);
    close("wire bytes", cost.wire_bytes, report.wire_bytes);
    close("disk bytes", cost.file_bytes, grown);
}
