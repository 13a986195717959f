//! A database can be replaced while we work on it, and can have other names by which others use it.

use std::fs;

use rusqlite::Connection;

use crate::scene::{Scene, eventually};

#[test]
fn a_backup_that_is_restored_meanwhile_is_told_and_left_alone() {
    for flags in [&["--rows-per-second", "5000"][..], &["--follow"]] {
        let folder = Scene::with_rows(20_000);
        let backup = fs::read(folder.path("t.db")).unwrap();
        let running = folder.start("run", flags);
        eventually("the run has begun", || folder.status()["percent"].as_f64() > Some(0.0));
        folder.write("backup.db", &backup);
        fs::rename(folder.path("backup.db"), folder.path("t.db")).unwrap();
        running.end().expect(1).says(&["t.db", "was replaced", "repeat the command"]);
        // Nor is the log of the old file read as that of the new one.
        assert_eq!(folder.number("SELECT count(*) FROM pragma_table_info('t')"), 2);
        assert!(fs::read(folder.path("t.db")).unwrap() == backup, "the new file was written");
    }
}

#[test]
fn a_file_that_others_have_open_by_another_name_is_refused() {
    let folder = Scene::with_rows(100);
    fs::create_dir(folder.path("app")).unwrap();
    fs::hard_link(folder.path("t.db"), folder.path("app/t.db")).unwrap();
    folder.run("run", &[]).expect(2).says(&["t.db", "2 hard links", "--linked"]);

    let app = Connection::open(folder.path("app/t.db")).unwrap();
    app.execute("UPDATE t SET a = 'user' WHERE id = 1", []).unwrap();
    let said = folder.run("run", &["--linked"]).expect(2);
    said.says(&["t.db", &format!("process {}", std::process::id()), "by another name"]);
    drop(app);

    folder.run("run", &["--linked"]).expect(0);
    assert_eq!(folder.number("SELECT count(*) FROM t WHERE label = 'l-user'"), 1);
}
