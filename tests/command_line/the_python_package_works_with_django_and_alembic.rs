//! Runs the tests in `tests/python`, with the real tools.

use std::path::Path;
use std::process::Command;

/// A `PATH` with this build of dotfill, and a Python that has the packages of `tools/recipes`.
pub fn path() -> String {
    let output =
        Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tools/recipes")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let python = String::from_utf8(output.stdout).unwrap();
    let ours = Path::new(env!("CARGO_BIN_EXE_dotfill")).parent().unwrap().display();
    format!("{}:{ours}:{}", python.trim_end(), std::env::var("PATH").unwrap())
}

fn unittest(module: &str) {
    let output = Command::new("python")
        .args(["-B", "-m", "unittest", module])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/python"))
        .env("PATH", path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn package() {
    unittest("test_package");
}

#[test]
#[ignore = "slow"]
fn django() {
    unittest("test_django");
}

#[test]
#[ignore = "slow"]
fn alembic() {
    unittest("test_alembic");
}

#[test]
#[ignore = "slow"]
fn knex() {
    unittest("test_knex");
}

#[test]
#[ignore = "slow"]
fn rails() {
    unittest("test_rails");
}

/// `knex` and `rails` include these, but run only with `tools/test --long`.
#[test]
#[ignore = "slow"]
fn one_migration_of_knex() {
    unittest("test_knex.Knex.test_forwards_and_backwards_beside_a_writer");
}

#[test]
#[ignore = "slow"]
fn one_migration_of_rails() {
    unittest("test_rails.Rails.test_forwards_and_backwards_beside_a_writer");
}

#[test]
#[ignore = "slow"]
fn a_write_between_the_batches_of_two_loops() {
    unittest(
        "test_alembic.Alembic.test_two_loops_keep_a_write_between_batches_that_the_second_cannot_follow",
    );
}

/// The suite of each framework includes this test.
#[test]
#[ignore = "slow"]
fn several_instances_with_kills() {
    unittest(
        "test_alembic.Alembic.test_instances_with_random_starts_and_kills_run_each_migration_once",
    );
}

#[test]
#[ignore = "slow"]
fn random_deploys() {
    unittest("test_random_deploys");
}

#[test]
#[ignore = "slow"]
fn protocol() {
    unittest("test_protocol");
}
