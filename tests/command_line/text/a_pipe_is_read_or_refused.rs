//! A named pipe to which nobody writes is never waited for; one that has a writer is read where a file is
//! read once.

use std::fs;

use rustix::fs::{CWD, FileType, Mode, mknodat};

use crate::scene::{Scene, call};

#[test]
fn as_an_argument_and_in_a_shared_folder() {
    let folder = Scene::with_rows(10);
    folder.run("run", &[]).expect(0);
    let (m, db, pipe) = (folder.arg("m.toml"), folder.arg("t.db"), folder.arg("pipe"));
    mknodat(CWD, &pipe, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
    let cases: [(&[&str], &str); 3] = [
        (&["run", &m, "--db", &pipe], "not a file"),
        (&["admit", "--ops", &pipe, "--db", &db], "no program is writing"),
        (&["export", &m, "--db", &db, "--deltas", "x", "--only", &pipe], "not a regular file"),
    ];
    for (args, problem) in cases {
        call(args).expect(2).says(&[&pipe, problem]);
    }
    call(&["fleet", "pause", &m, "--db", &db, "--agent", &pipe]).says(&["no program is writing"]);
    fs::rename(&pipe, folder.path("fleet.toml")).unwrap();
    let fleet = folder.arg("");
    let said = call(&["ack", &m, "--db", &db, "--fleet", &fleet, "--replica", "r1"]);
    assert!(said.code > 0, "{said:?}");
    fs::rename(folder.path("fleet.toml"), &pipe).unwrap();

    std::thread::scope(|scope| {
        let text = fs::read(&m).unwrap();
        scope.spawn(|| fs::write(&pipe, text).unwrap());
        call(&["run", &pipe, "--db", &db]).expect(0);
    });
}
