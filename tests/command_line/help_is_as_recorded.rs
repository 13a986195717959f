//! The help of every command, word by word. `DOTFILL_RECORD_HELP=1` writes it anew.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use dotfill::internal::cli::args::Cli;

use crate::scene::{Scene, call};

fn folder() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/command_line/help")
}

/// The commands by name, and the program itself.
fn names() -> BTreeSet<String> {
    let command = Cli::command();
    let commands = command.get_subcommands().map(|c| c.get_name().to_owned());
    commands.chain(["dotfill".to_owned()]).collect()
}

#[test]
fn every_command_has_the_recorded_help() {
    let mut different = Vec::new();
    for name in names() {
        let args = if name == "dotfill" { vec!["--help"] } else { vec![&name, "--help"] };
        let text = call(&args).expect(0).stdout;
        let path = folder().join(format!("{name}.txt"));
        if std::env::var_os("DOTFILL_RECORD_HELP").is_some() {
            fs::write(&path, &text).unwrap();
        }
        if fs::read_to_string(&path).unwrap_or_default() != text {
            different.push(name);
        }
    }
    assert!(
        different.is_empty(),
        "the help of {different:?} differs: DOTFILL_RECORD_HELP=1 tools/test --test command_line \
         records it, and `git diff` shows it"
    );
}

#[test]
fn the_word_help_does_what_the_flag_does() {
    for command in [&[][..], &["run"], &["fleet"], &["fleet", "start"]] {
        let by_flag = call(&[command, &["--help"]].concat()).expect(0).stdout;
        assert_eq!(call(&[&["help"], command].concat()).expect(0).stdout, by_flag);
    }
    call(&["fleet", "help", "start"]).expect(0).prints("--nodes");
    call(&["help", "help"]).expect(0).prints("More commands");
    call(&["help", "rollbak"]).expect(2).says(&["rollbak", "rollback"]);
}

#[test]
fn every_record_has_a_command() {
    for entry in fs::read_dir(folder()).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
        assert!(names().contains(&name), "{} is of no command", path.display());
    }
}

#[test]
fn help_fits_into_a_hundred_columns() {
    for entry in fs::read_dir(folder()).unwrap() {
        let path = entry.unwrap().path();
        for line in fs::read_to_string(&path).unwrap().lines() {
            assert!(line.len() <= 100 && line.is_ascii(), "{}: {line}", path.display());
        }
    }
}

#[test]
fn every_command_is_listed_once() {
    let help = call(&["--help"]).expect(0).stdout;
    let (first, more) = help.split_once("More commands:").unwrap();
    let first = first.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let more = more.split("\n\n").next().unwrap().lines();
    let mut listed: Vec<_> =
        first.chain(more.flat_map(|line| line.split_whitespace().skip(1))).collect();
    listed.push("dotfill");
    listed.sort_unstable();
    assert_eq!(listed, Vec::from_iter(names()));
}

#[test]
fn the_first_help_fits_one_screen() {
    for args in [&["-h"][..], &["--help"], &["run", "-h"], &["rollback", "-h"]] {
        let help = call(args).expect(0).stdout;
        assert!(help.lines().count() <= 30, "{help}");
    }
    for (command, flag) in [("run", "--in-place"), ("run", "--reversible"), ("rollback", "--down")]
    {
        assert!(call(&[command, "-h"]).stdout.contains(&format!("  {flag} ")), "{flag}");
    }
}

#[test]
fn without_arguments_it_says_how_to_begin() {
    let none: [&str; 0] = [];
    call(&none).expect(2).says(&["dotfill run changes.sql", "dotfill demo", "dotfill --help"]);
}

/// What the examples of `plan` and `run` show is what they do.
#[test]
fn the_examples_are_true() {
    let folder = Scene::with_rows(1);
    let customers =
        "CREATE TABLE customers (id INTEGER PRIMARY KEY, first_name TEXT, last_name TEXT);
        WITH r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r WHERE n < 5000)
        INSERT INTO customers SELECT n, 'Ada', 'Lovelace' FROM r";
    folder.conn().execute_batch(customers).unwrap();
    for command in ["plan", "run"] {
        let help = call(&[command, "--help"]).expect(0).stdout;
        let example = help.split("full-name.sql:\n").nth(1).unwrap();
        let (file, shown) = example.split_once("  $ ").unwrap();
        folder.write("full-name.sql", file);
        let (file, db) = (folder.arg("full-name.sql"), folder.arg("t.db"));
        let done = call(&[command, &file, "--db", &db]).expect(0).stdout;
        let shown = shown.lines().skip(1).take_while(|line| !line.starts_with("  .."));
        for line in shown {
            assert!(done.lines().any(|said| said.trim() == line.trim()), "no {line:?} in {done}");
        }
    }
    let name = "SELECT full_name FROM customers WHERE id = 1";
    let name: String = folder.conn().query_row(name, [], |row| row.get(0)).unwrap();
    assert!(call(&["run", "--help"]).stdout.contains(&format!("\n  {name}\n")));
}

#[test]
fn every_command_has_a_manual_page() {
    let folder = Scene::with_rows(1);
    call(&["man", &folder.arg("man")]).expect(0);
    for name in names() {
        let page = if name == "dotfill" { name } else { format!("dotfill-{name}") };
        let page = fs::read_to_string(folder.path("man").join(format!("{page}.1"))).unwrap();
        assert!(page.contains(".SH SYNOPSIS"), "{page}");
    }
}

#[test]
fn each_flag_has_its_name_as_id() {
    let program = Cli::command();
    let nested = program.get_subcommands().flat_map(clap::Command::get_subcommands);
    let commands = program.get_subcommands().chain(nested);
    let args = commands.flat_map(clap::Command::get_arguments);
    let renamed = args.filter(|arg| arg.get_long().is_some_and(|long| arg.get_id() != long));
    assert_eq!(renamed.map(clap::Arg::get_id).collect::<Vec<_>>(), ["one_group"]);
}
