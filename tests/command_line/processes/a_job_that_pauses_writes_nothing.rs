//! A job that pauses leaves the database alone, hears who speaks to it, and is told from one that is
//! gone by those who ask.

use crate::scene::{HELD, Scene, eventually};

#[test]
fn but_it_answers() {
    let folder = Scene::with_rows(100);
    folder.hold(true);
    let paused = folder.start_with_clock(50, "run", &[HELD[0], HELD[1], "--json"]);
    let silent = "SELECT count(*) FROM _dotfill_runner WHERE lease_ms = 86400000";
    eventually("it has fallen silent", || {
        folder.path("t.db-wal").exists()
            && folder.number("SELECT count(*) FROM sqlite_schema WHERE name = '_dotfill_runner'")
                > 0
            && folder.number(silent) == 1
    });
    let beats = || folder.number("SELECT heartbeat FROM _dotfill_lease");
    let before = beats();
    folder.run("close", &["--lease-seconds", "60"]).expect(5);
    assert!(beats() > before, "it was asked");
    folder.run("stop", &[]).expect(0);
    paused.end().expect(4);
}
