//! A program that holds OFD locks is named, and dotfill keeps away from Turso with several processes.
#![cfg(target_os = "linux")]

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use crate::common::dotfill;
use crate::scene::Scene;

/// Holds an OFD lock on so many bytes of the file at `path`, until its input is closed.
fn lock(path: &str, kind: &str, (start, length): (u64, u64)) -> Child {
    let script = format!(
        "import fcntl, os, struct, sys
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
fcntl.fcntl(file, fcntl.F_OFD_SETLK, struct.pack('hhqqi4x', fcntl.{kind}, 0, {start}, {length}, 0))
print(flush=True)
sys.stdin.read()"
    );
    let mut python = Command::new("python3");
    python.args(["-c", &script, path]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut holder = python.spawn().unwrap();
    BufReader::new(holder.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    holder
}

fn path_of(folder: &Scene) -> String {
    folder.conn().path().unwrap().to_owned()
}

/// Turso holds a shared lock on the first byte of that file, and leaves the file behind.
#[test]
fn a_database_is_refused_while_turso_has_it_open() {
    let folder = Scene::with_rows(10);
    let db = path_of(&folder);
    let mut turso = lock(&format!("{db}-tshm"), "F_RDLCK", (0, 1));
    let words = ["Turso", &format!("process {}", turso.id())];
    folder.run("run", &["--json"]).expect(2).expect_words(&words);
    dotfill(&["doctor", "--db", &db, "--json"]).expect_words(&words);
    turso.wait().unwrap();
    folder.run("run", &[]).expect(0);
}

#[test]
fn the_owner_of_an_ofd_lock_is_named() {
    let folder = Scene::with_rows(10);
    let db = path_of(&folder);
    let mut holder = lock(&db, "F_WRLCK", (1 << 30, 512));
    dotfill(&["doctor", "--db", &db, "--json"])
        .expect_words(&[&format!("process {}", holder.id())]);
    holder.wait().unwrap();
}
