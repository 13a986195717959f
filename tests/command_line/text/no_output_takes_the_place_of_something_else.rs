//! A file that a command is to write is refused if something is there that it has not written: first of
//! all databases, by whatever name. What it has written is replaced, and is as private as the database.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};

use crate::scene::{Scene, call};

const SET: &str = "id = \"tags\"\n\n[[change]]\nkind = \"or_set\"\ntable = \"t\"\nsource = \"a\"\n\
    format = \"lines\"\nadds = \"adds\"\nremoves = \"removes\"\nview = \"visible\"\n";

/// A column and a set are filled in `t.db`, and in `u.db`, which holds another row.
fn scene() -> Scene {
    let folder = Scene::with_rows(3);
    folder.write("s.toml", SET);
    folder.write("notes", "of somebody\n");
    fs::copy(folder.path("t.db"), folder.path("u.db")).unwrap();
    fs::set_permissions(folder.path("t.db"), Permissions::from_mode(0o600)).unwrap();
    for db in ["t.db", "u.db"] {
        for migration in ["m.toml", "s.toml"] {
            call(&["run", &folder.arg(migration), "--db", &folder.arg(db)]).expect(0);
        }
    }
    rusqlite::Connection::open(folder.path("u.db"))
        .and_then(|conn| conn.execute("INSERT INTO t (id, a) VALUES (9, 'more')", []))
        .unwrap();
    folder
}

/// The commands that write a file, without its name.
fn commands(folder: &Scene) -> [Vec<String>; 3] {
    let words = |text: &str| {
        let is_file = |word: &&str| word.contains('.');
        text.split(' ')
            .map(|word| if is_file(&word) { folder.arg(word) } else { word.into() })
            .collect()
    };
    [
        words("export s.toml --db t.db --snapshot"),
        words("verify m.toml --db t.db --against u.db --diff"),
        words("advance s.toml --db t.db --fleet . --to compact-old --export"),
    ]
}

fn run(command: &[String], file: &str) -> crate::scene::Output {
    let words: Vec<&str> = command.iter().map(String::as_str).chain([file]).collect();
    call(&words)
}

#[test]
#[ignore = "slow"]
fn whatever_it_is_called() {
    let folder = scene();
    let open = folder.conn();
    open.execute_batch("CREATE TABLE o (a)").unwrap();
    fs::hard_link(folder.path("u.db"), folder.path("hard")).unwrap();
    symlink(folder.path("t.db"), folder.path("soft")).unwrap();
    symlink("nowhere", folder.path("dangling")).unwrap();
    fs::create_dir(folder.path("folder")).unwrap();
    let made = std::process::Command::new("mkfifo").arg(folder.path("pipe")).status().unwrap();
    assert!(made.success());
    let files = ["t.db", "u.db", "t.db-wal", "notes", "m.toml", "s.toml"];
    let content = || files.map(|name| fs::read(folder.path(name)).unwrap());
    let before = content();
    let names = ["t.db-journal", "u.db-wal", "hard", "soft", "dangling", "folder", "pipe"];
    for command in &commands(&folder) {
        for name in files.iter().chain(&names) {
            run(command, &folder.arg(name)).expect(2).says(&[name, "name another file with --"]);
            assert!(content() == before, "{command:?} {name}");
        }
    }
    for command in ["run", "export"] {
        for name in ["t.db", "t.db-journal", "notes", "dangling", "pipe"] {
            let output = folder.run(command, &["--deltas", &folder.arg(name)]).expect(2);
            output.says(&[name, "name a folder"]);
            assert!(content() == before, "{command} --deltas {name}");
        }
    }
    assert!(!folder.path("t.db-journal").exists() && !folder.path("nowhere").exists());
}

#[test]
fn but_what_it_has_written_is_replaced_and_as_private_as_the_database() {
    let folder = scene();
    let mode = |name: &str| fs::metadata(folder.path(name)).unwrap().permissions().mode() & 0o777;
    let [snapshot, diff, compaction] = commands(&folder);
    // One that was made for it, as mktemp does, is taken too.
    folder.write("snapshot", "");
    for _ in 0..2 {
        run(&snapshot, &folder.arg("snapshot")).expect(0);
        run(&diff, &folder.arg("diff")).expect(1);
    }
    for to in ["read-new-write-old", "read-new-write-both", "read-new-write-new"] {
        let to = ["--alone", "--to", to];
        let args = ["advance", &folder.arg("s.toml"), "--db", &folder.arg("t.db")];
        call(&[&args[..], &to].concat()).expect(0);
    }
    folder.write("fleet.toml", "[[replica]]\nid = \"r\"\n");
    let ack = "--writers-on-new-form --old-clients-blocked --repair-tools-moved --snapshots-moved \
               --dashboards-moved --replica r --oldest-client 9.0.0 --fleet";
    let args = ["ack", &folder.arg("s.toml"), "--db", &folder.arg("t.db")];
    let ack: Vec<&str> = args.into_iter().chain(ack.split_whitespace()).collect();
    call(&[&ack[..], &[&folder.arg(".")]].concat()).expect(0);
    for _ in 0..2 {
        run(&compaction, &folder.arg("kept")).expect(0);
    }
    assert_eq!(fs::read_to_string(folder.path("kept")).unwrap().lines().count(), 3);
    folder.run("export", &["--deltas", &folder.arg("deep/deltas")]).expect(0);
    for name in ["snapshot", "diff", "kept", "deep/deltas/0000000001-rows.dotfill"] {
        assert_eq!(mode(name), 0o600, "{name}");
    }
    assert_eq!((mode("deep"), mode("deep/deltas")), (0o700, 0o700));
    fs::set_permissions(folder.path("t.db"), Permissions::from_mode(0o640)).unwrap();
    folder.run("export", &["--deltas", &folder.arg("group")]).expect(0);
    assert_eq!((mode("group"), mode("group/0000000001-rows.dotfill")), (0o750, 0o640));
}
