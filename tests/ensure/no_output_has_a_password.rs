//! A URL in the wrong place is not repeated with its password or token.

use crate::common::dotfill;

#[test]
fn wherever_the_url_is_given() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("m.sql");
    std::fs::write(&file, "CREATE INDEX i ON t (a)").unwrap();
    let file = file.to_str().unwrap();
    for url in ["postgresql://app:hunter2@/shop?host=/none", "host=/none password=hunter2"] {
        let (variable, list) = (format!("env:{url}"), folder.path().join("list"));
        std::fs::write(&list, url).unwrap();
        let list = format!("@{}", list.display());
        for (args, names_ensure) in [
            (&["run", file, "--db", url][..], true),
            (&["plan", file, "--url", url], true),
            (&["status", "--db", url], true),
            (&["run", file, "--db", &list], true),
            (&["run", file, "--db", &variable], false),
            (&["ensure", file, "--url", &variable], false),
            (&["ensure", file, url], false),
            (&["ensure", url, "--url", file], false),
            (&["ensure", file, "--url", url, "--timeout", "10ms"], false),
            (&[url], false),
        ] {
            let output = dotfill(&[args, &["--json"]].concat());
            let said = format!("{} {}", output.json, output.stderr);
            assert!(output.code != 0 && !said.contains("hunter2"), "{args:?}: {said}");
            assert!(!names_ensure || said.contains("dotfill ensure"), "{args:?}: {said}");
        }
    }
}

#[test]
fn no_token_of_a_url_is_repeated() {
    for url in [
        "libsql://db.invalid?authToken=hunter2",
        "libsql://db.invalid?tls=1&jwt=a@b:hunter2",
        "https://hunter2@db.invalid/app",
        "wss://db.invalid/#hunter2",
        "jdbc:sqlserver://db.invalid;accessToken=hunter2",
        "file:?mode=memory&authToken=hunter2",
        "sqlite://missing.db?key=hunter2",
        "sqlitecloud://app:hunter2@db.invalid/app",
        "sqlite+libsql://:hunter2@db.invalid",
        "Data Source=missing.db; Password=hunter2",
        "host=/none oauth_client_secret=hunter2",
    ] {
        for args in [["status", "--db", url], ["doctor", "--db", url]] {
            let output = dotfill(&[&args[..], &["--json"]].concat());
            let said = format!("{} {}", output.json, output.stderr);
            assert!(output.code == 2 && !said.contains("hunter2"), "{args:?}: {said}");
        }
    }
}
