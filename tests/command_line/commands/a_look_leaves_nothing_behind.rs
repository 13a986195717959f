//! Commands that only look leave a database that nobody has open as it was, with nothing beside it.

use std::fs;

use crate::scene::Scene;

#[test]
fn beside_an_idle_file_in_wal_mode() {
    let folder = Scene::with_rows(100);
    folder.run("run", &["--quiet"]).expect(0);
    let beside = || {
        let names = fs::read_dir(folder.path("")).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
        names.sort();
        names
    };
    let bytes = fs::read(folder.path("t.db")).unwrap();
    assert_eq!(beside(), ["m.toml", "t.db"], "premise");
    for command in ["plan", "status", "verify", "wait", "digest", "schema"] {
        folder.run(command, &[]).expect(0);
        assert_eq!(beside(), ["m.toml", "t.db"], "{command}");
    }
    assert!(fs::read(folder.path("t.db")).unwrap() == bytes, "the file was written");
}
