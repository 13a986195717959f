//! Where the system allows few threads the work is done with fewer, and where it allows none that is said.

use std::process::Command;

use crate::scene::{Output, Scene};

const GIB: u32 = 1 << 20;

/// A command whose threads reserve 1 GiB each, within `gib` GiB of addresses.
fn within(gib: u32, folder: &Scene, command: &str, flags: &[&str]) -> Output {
    let output = Command::new("sh")
        .args(["-c", &format!("ulimit -v {}; exec \"$0\" \"$@\"", gib * GIB + GIB / 2)])
        .arg(env!("CARGO_BIN_EXE_dotfill"))
        .args([command, &folder.arg("m.toml"), "--db", &folder.arg("t.db"), "--json"])
        .args(flags)
        .env("RUST_MIN_STACK", "1073741824")
        // An arena per thread would reserve addresses too.
        .env("MALLOC_ARENA_MAX", "1")
        .output()
        .unwrap();
    Output::new(&output)
}

#[test]
fn it_works_with_fewer_or_says_so() {
    let folder = Scene::with_rows(3000);
    // A small table is done at once, on one thread.
    let batches = ["--batch-rows-max", "1000"];
    within(0, &folder, "run", &batches).expect(1).says(&["cannot start a thread", "--threads 1"]);
    within(4, &folder, "run", &["--threads", "64"]).expect(0);
    within(4, &folder, "verify", &["--threads", "64"]).expect(0);
    assert_eq!(folder.number("SELECT count(*) FROM t WHERE label IS NOT 'l-' || a"), 0);
    for command in ["run", "verify", "digest", "export"] {
        let deltas = folder.arg("deltas");
        let flags = ["--deltas", &deltas];
        let flags = match command {
            "export" => &flags[..],
            "run" => &batches,
            _ => &[],
        };
        within(0, &folder, command, flags).expect(1).says(&["cannot start a thread"]);
    }
}
