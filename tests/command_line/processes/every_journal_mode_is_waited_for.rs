//! In `SQLite`'s default journal mode a writer keeps readers out too: every command waits for it, and
//! undoes what a writer that died has left.

use std::fs;
use std::time::Duration;

use crate::common::own_time::any_ends_within;
use crate::scene::{Running, Scene};

/// Longer than one try to get a lock.
const LOCKED: Duration = Duration::from_millis(400);

fn in_mode(folder: Scene, journal: &str) -> Scene {
    folder.conn().pragma_update(None, "journal_mode", journal).unwrap();
    folder
}

/// Starts commands while somebody writes, and waits for their end.
fn beside_a_writer(folder: &Scene, commands: &[&str]) {
    let other = folder.conn();
    other.execute_batch("BEGIN EXCLUSIVE").unwrap();
    let waiting: Vec<Running> = commands.iter().map(|name| folder.start(name, &[])).collect();
    // The lock stays until each command has ended or has waited that long.
    any_ends_within(waiting.iter().map(Running::id), LOCKED);
    other.execute_batch("COMMIT").unwrap();
    // A run is refused while another program keeps a rollback journal open.
    drop(other);
    for running in waiting {
        running.end().expect(0);
    }
}

#[test]
fn by_commands_that_look() {
    let folder = Scene::with_rows(100);
    folder.run("run", &[]).expect(0);
    let folder = in_mode(folder, "delete");
    beside_a_writer(&folder, &["plan", "status", "wait", "verify", "digest"]);
}

#[test]
fn by_runs_that_start_at_once() {
    let folder = in_mode(Scene::with_rows(1000), "persist");
    beside_a_writer(&folder, &["run"; 8]);
    assert_eq!(folder.number("SELECT count(*) FROM t WHERE label IS NOT 'l-' || a"), 0);
}

#[test]
fn a_transaction_that_was_cut_short_is_undone() {
    let folder = in_mode(Scene::with_rows(20_000), "delete");
    let conn = folder.conn();
    // More than the cache holds, so that a part is in the file already.
    conn.execute_batch("PRAGMA cache_size = 5; BEGIN; UPDATE t SET a = 'torn'").unwrap();
    for command in ["plan", "run"] {
        let copy = Scene::with_rows(0);
        for name in ["t.db", "t.db-journal"] {
            copy.write(name, fs::read(folder.path(name)).unwrap());
        }
        copy.run(command, &[]).expect(0);
        assert_eq!(copy.number("SELECT count(*) FROM t WHERE a = 'torn'"), 0);
    }
}
