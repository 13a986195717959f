//! A database that was restored from an older copy numbers its changes anew: it would leave out of a chain
//! of deltas what the chain has under the same numbers. It is told so, and a new folder gets everything.

use std::fs;

use rustix::process::Signal;

use crate::scene::{Scene, eventually};

/// Follows until the changes of `sql` are shipped.
#[track_caller]
fn follow(folder: &Scene, sql: &str) {
    let files = || fs::read_dir(folder.path("deltas")).map_or(0, Iterator::count);
    let running = folder.start("run", &["--deltas", &folder.arg("deltas"), "--follow"]);
    eventually("it follows", || folder.status()["phase"] == "following");
    let before = files();
    folder.conn().execute_batch(sql).unwrap();
    eventually("it is shipped", || files() > before);
    running.signal(Signal::INT);
    running.end().expect(4);
}

#[test]
fn and_is_told_so() {
    let folder = Scene::with_rows(3);
    follow(&folder, "UPDATE t SET a = 'first' WHERE id = 1");
    folder.conn().execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
    fs::copy(folder.path("t.db"), folder.path("old.db")).unwrap();
    follow(&folder, "UPDATE t SET a = 'second' WHERE id < 3");
    folder.conn().execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
    fs::copy(folder.path("old.db"), folder.path("t.db")).unwrap();
    folder.conn().execute_batch("UPDATE t SET a = 'third' WHERE id = 3").unwrap();
    let refused = folder.run("run", &["--deltas", &folder.arg("deltas")]).expect(2);
    refused.says(&["newer than this database", "name a new folder"]);
    folder.run("run", &["--deltas", &folder.arg("new")]).expect(0);
}
