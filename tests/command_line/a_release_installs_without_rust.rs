//! `tools/release` packs a binary. The archive and the packages work in a folder that knows nothing of the checkout.

use std::process::Command;

use crate::scene::Scene;

/// Runs a shell script in the folder, with the caller's `PATH` (for Python), and returns what it printed.
fn shell(folder: &Scene, script: &str) -> String {
    let mut shell = Command::new("sh");
    let output = shell.args(["-ec", script]).current_dir(folder.path("")).output().unwrap();
    assert!(output.status.success(), "{script}\n{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Fails unless the installed `program` has the `SQLite` that can write raw pages.
fn assert_copies_pages(folder: &Scene, program: &str) {
    let report = shell(
        folder,
        &format!(
            "rm -f notes.db*; echo 'ALTER TABLE notes DROP COLUMN body;' > drop.sql
             sqlite3 notes.db 'CREATE TABLE notes (id INTEGER PRIMARY KEY, size INTEGER, body TEXT);
               INSERT INTO notes SELECT value, 2, hex(randomblob(100)) FROM generate_series(1, 100000)'
             {program} run drop.sql --db notes.db --json"
        ),
    );
    assert!(report.replace(' ', "").contains(r#""copy_method":"pages""#), "{program}: {report}");
    let check = "sqlite3 notes.db 'SELECT sum(size) FROM notes; PRAGMA integrity_check'";
    assert_eq!(shell(folder, check), "200000\nok\n", "{program}");
}

/// Fails unless the installed `program` fills a column by editing the table's pages.
fn assert_edits_pages(folder: &Scene, program: &str) {
    let report = shell(
        folder,
        &format!(
            "rm -f items.db*
             echo 'ALTER TABLE items ADD COLUMN twice INTEGER; UPDATE items SET twice = 2 * id;' > fill.sql
             sqlite3 items.db 'CREATE TABLE items (id INTEGER PRIMARY KEY, name TEXT);
               INSERT INTO items SELECT value, hex(randomblob(20)) FROM generate_series(1, 50000)'
             {program} run fill.sql --db items.db --json"
        ),
    );
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    assert!(report["usage"]["rows_edited"].as_u64() > Some(0), "{program}: {report}");
    let check = "sqlite3 items.db 'SELECT sum(twice = 2 * id) FROM items; PRAGMA integrity_check'";
    assert_eq!(shell(folder, check), "50000\nok\n", "{program}");
}

#[test]
#[ignore = "slow"]
fn the_wheel_and_the_archive_run_a_migration() {
    let folder = Scene::with_rows(100);
    let binary = std::env::var("DOTFILL_TEST_PROGRAM")
        .unwrap_or_else(|_| env!("CARGO_BIN_EXE_dotfill").to_owned());
    let packed = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tools/release"))
        .args(["--binary", &binary, "--out", &folder.arg("dist")])
        .output()
        .unwrap();
    assert!(packed.status.success(), "{packed:?}");
    assert_eq!(shell(&folder, "cd dist; sha256sum -c SHA256SUMS").lines().count(), 4);

    shell(
        &folder,
        "python3 -m venv --without-pip env
         python3 -m pip --python env/bin/python install --quiet --no-index dist/*.whl
         grep -q 'Meta Platforms' env/lib/*/site-packages/dotfill-*/licenses/LICENSES-THIRD-PARTY
         test -f env/lib/*/site-packages/dotfill/py.typed -a -f env/lib/*/site-packages/dotfill/django/apps.py
         test -s env/share/man/man1/dotfill-run.1
         PATH= env/bin/dotfill run m.toml --db t.db",
    );
    assert_eq!(folder.number("SELECT count(*) FROM t WHERE label = 'l-' || a"), 100);
    let code = shell(&folder, "PATH= env/bin/python -m dotfill run other --db t.db || echo $?");
    assert_eq!(code, "2\n", "the launcher passes the exit code on");
    let status =
        "PATH= env/bin/python -c 'import dotfill; print(dotfill.status(db=\"t.db\").outcome)'";
    assert_eq!(shell(&folder, status), "done\n");

    shell(
        &folder,
        "echo {} > package.json; npm install --offline --no-audit --no-fund --silent --cache cache ./dist/*.tgz
         test -s node_modules/dotfill/LICENSES-THIRD-PARTY
         node_modules/.bin/dotfill verify m.toml --db t.db
         node -e 'require(\"dotfill/knex\"); require(\"dotfill\").status({ db: \"t.db\" })'",
    );

    shell(
        &folder,
        "mkdir -p vendor/cache; cp dist/*.gem vendor/cache; echo 'gem \"dotfill\"' > Gemfile
         export GEM_HOME=$PWD/gems HOME=$PWD
         bundle install --local --quiet
         test -s gems/gems/dotfill-*/LICENSES-THIRD-PARTY -a -s gems/gems/dotfill-*/lib/dotfill/attempt.rb
         gems/bin/dotfill verify m.toml --db t.db",
    );

    shell(
        &folder,
        "mkdir local; tar -xzf dist/*.tar.gz -C local --strip-components 1
         test -s local/share/man/man1/dotfill.1
         test -s local/share/bash-completion/completions/dotfill
         test -s local/share/doc/dotfill/LICENSE-MIT
         grep -q '^rusqlite .*: MIT' local/share/doc/dotfill/LICENSES-THIRD-PARTY
         PATH= local/bin/dotfill close m.toml --db t.db",
    );
    assert_eq!(folder.status()["phase"], "closed");

    for program in [
        "env/bin/dotfill",
        "node_modules/.bin/dotfill",
        "GEM_HOME=$PWD/gems gems/bin/dotfill",
        "local/bin/dotfill",
    ] {
        assert_copies_pages(&folder, program);
        assert_edits_pages(&folder, program);
    }
}
