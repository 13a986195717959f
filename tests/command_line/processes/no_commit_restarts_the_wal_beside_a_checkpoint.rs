//! A checkpoint of an older `SQLite` would miss the restart, and count later frames as copied.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use dotfill::internal::db::{Access, open};

use crate::scene::Scene;

/// Holds the locks on these bytes of the index until its input ends.
const CHECKPOINT: &str = "import fcntl, sys
index = open(sys.argv[1], 'r+b')
for byte in sys.argv[2:]: fcntl.lockf(index, fcntl.LOCK_EX, 1, int(byte))
print(flush=True)
sys.stdin.read()";

fn hold(folder: &Scene, bytes: &[&str]) -> Child {
    let mut python = Command::new("python3");
    python.args(["-c", CHECKPOINT, &folder.arg("t.db-shm")]).args(bytes);
    let mut other = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    BufReader::new(other.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    other
}

#[test]
fn a_checkpoint_that_has_stalled_while_it_copies_stops_no_job() {
    let folder = Scene::with_rows(200);
    let app = folder.conn();
    app.execute_batch("UPDATE t SET a = a || 'x'").unwrap();
    let mut other = hold(&folder, &["121", "123"]);
    folder.shell("timeout 60 dotfill run m.toml --db t.db").expect(0);
    other.wait().unwrap();
}

#[test]
fn a_commit_appends_until_the_checkpoint_has_ended() {
    let folder = Scene::with_rows(3);
    let ours = open(&folder.path("t.db"), Access::Write).unwrap();
    let frames = |mode: &str| -> u32 {
        ours.query_row(&format!("PRAGMA wal_checkpoint({mode})"), [], |row| row.get(1)).unwrap()
    };
    let commit = || {
        ours.execute_batch("UPDATE t SET a = a || 'x'").unwrap();
        frames("NOOP")
    };
    assert_eq!((commit(), frames("PASSIVE")), (1, 1));

    let mut other = hold(&folder, &["121"]);
    assert_eq!(commit(), 2);
    other.wait().unwrap();
    assert_eq!((frames("PASSIVE"), commit()), (2, 1));
}
