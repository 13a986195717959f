//! Flags, migration files, exit codes and JSON that scripts rely on.

use std::collections::BTreeSet;
use std::fs;

use clap::error::ErrorKind;
use dotfill::internal::cli::args::Cli;
use dotfill::migration::Migration;
use serde_json::Value;

use crate::RELEASES;
use crate::fixture::{Fixture, text};

/// Keys whose values scripts compare with a word. `tools/fixtures.py` has the same list.
const WORDS: &str = "outcome phase mode verdict delivery strategy way severity name evaluated_by";
const LAST: &str = RELEASES[RELEASES.len() - 1];
const EVALUATORS: [&str; 2] = ["readers", "writer"];

/// Adds the path of every member, and its value if that is a word.
fn paths(value: &Value, path: &str, found: &mut BTreeSet<String>) {
    match value {
        Value::Array(items) => {
            items.iter().for_each(|item| paths(item, &format!("{path}[]"), found))
        }
        Value::Object(members) => members.iter().for_each(|(key, item)| {
            found.insert(format!("{path}.{key}"));
            paths(item, &format!("{path}.{key}"), found);
        }),
        // A measured time chooses between these two, so a busy machine may give either.
        Value::String(word)
            if path.ends_with(".evaluated_by") && EVALUATORS.contains(&word.as_str()) =>
        {
            found.extend(EVALUATORS.map(|word| format!("{path}={word}")));
        }
        Value::String(word) if WORDS.split(' ').any(|key| path.ends_with(&format!(".{key}"))) => {
            found.insert(format!("{path}={word}"));
        }
        _ => {}
    }
}

#[test]
fn no_flag_disappears() {
    for line in text(&format!("{LAST}/flags.txt")).lines() {
        let (command, flags) = line.split_once(": ").unwrap();
        // The cut-over has become the default.
        for flag in flags.split(' ').filter(|flag| *flag != "--atomic-if-cheaper") {
            let words = format!("dotfill {command} {flag}");
            let kind = Cli::read(words.split(' ').map(Into::into)).err().map(|error| error.kind());
            let is_gone =
                matches!(kind, Some(ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand));
            assert!(!is_gone, "{words}");
        }
    }
}

#[test]
fn no_key_word_or_exit_code_disappears() {
    let mut lost = Vec::new();
    let scene = Fixture::with("app.sql");
    for db in ["other.db", "late.db"] {
        fs::copy(scene.folder.path("app.db"), scene.folder.path(db)).unwrap();
    }
    let answers = text(&format!("{LAST}/answers.txt"));
    for pair in answers.lines().collect::<Vec<_>>().chunks(2) {
        let (done, mut found) = (scene.call(pair[0]), BTreeSet::new());
        paths(&done.json(), "", &mut found);
        found.insert(done.code.to_string());
        let gone: Vec<_> = pair[1].split_whitespace().filter(|one| !found.contains(*one)).collect();
        if !gone.is_empty() {
            lost.push(format!("{}: {}", pair[0], gone.join(" ")));
        }
    }
    assert!(lost.is_empty(), "{lost:#?}");
}

#[test]
fn the_version_names_the_release_and_its_sqlite() {
    let version = Fixture::with("app.sql").call("--version").stdout;
    let (_, rest) = version.split_once("(release ").unwrap();
    let (release, sqlite) = rest.split_once(", SQLite ").unwrap();
    assert!(release > LAST, "{version}");
    assert_eq!(sqlite, format!("{})\n", rusqlite::version()));
}

#[test]
fn a_run_of_a_later_release_gets_no_request() {
    let scene = Fixture::with("app.sql");
    fs::copy(scene.folder.path("app.db"), scene.folder.path("other.db")).unwrap();
    for (first_line, code, after) in [("upper version=2\n", 2, ""), ("upper\n", 0, "tune")] {
        scene.folder.write(".dotfill-runs/1-a.run", first_line);
        let run = fs::File::open(scene.folder.path(".dotfill-runs/1-a.run")).unwrap();
        run.lock().unwrap();
        scene.ends(code, "tune upper.toml --hold-ms 2 --db other.db");
        let sent = scene.folder.read(".dotfill-runs/1-a.run");
        assert_eq!(sent[first_line.len()..].split(' ').next(), Some(after));
    }
}

#[test]
fn a_file_with_delivery_keeps_its_digest() {
    let file = |more: &str| Migration::parse(&(text("upper.toml") + more), "m.toml".as_ref());
    let digest = |more| blake3::Hash::from(file(more).unwrap().digest).to_hex()[..16].to_owned();
    // As release 2026-11 recorded it.
    assert_eq!(digest("delivery = \"native\""), "a61acd6279d178b6");
    assert_eq!(digest("delivery = \"derive\""), digest("strategy = \"derive\""));
    let both = file("delivery = \"derive\"\nstrategy = \"derive\"").unwrap_err().to_string();
    assert!(both.contains("former name"), "{both}");
    let scene = Fixture::with("app.sql");
    scene.folder.write("m.toml", text("upper.toml") + "delivery = \"virtual\"\nwritable = false");
    assert_eq!(scene.done("run m.toml")["changes"][0]["strategy"], "generated");
}

#[test]
fn recheck_compares_the_rows_again() {
    let scene = Fixture::with("app.sql");
    scene.done("run upper.toml --close");
    scene.sql("UPDATE people SET loud = NULL WHERE id = 1");
    scene.done("run upper.toml --close");
    assert!(
        scene.ends(1, "run upper.toml --close --recheck").stderr.contains("1 row does not hold")
    );
}

#[test]
fn a_script_that_asks_for_an_earlier_release_is_refused() {
    let scene = Fixture::with("app.sql");
    for line in ["run upper.toml --db app.db", "status --db app.db --json", "adapter --db app.db"] {
        let done = scene.command(line).env("DOTFILL_COMPAT", "2027-01.3").output().unwrap();
        assert_eq!(done.status.code(), Some(2), "{line}");
        assert!(String::from_utf8(done.stderr).unwrap().contains("DOTFILL_COMPAT"), "{line}");
    }
    assert_eq!(scene.rows("SELECT name FROM sqlite_schema WHERE name GLOB '_dotfill*'"), "");
}
