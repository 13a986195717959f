//! Each `dotfill` command that an output names is one that can be typed as it stands.

use crate::scene::{Output, Scene};

/// The commands in a text: between backquotes, or at the end of a line.
fn commands(text: &str) -> Vec<String> {
    let begins = text.match_indices("dotfill ").filter(|(at, _)| {
        let before = &text[..*at];
        before.ends_with('`') || before.ends_with("  ")
    });
    begins
        .map(|(at, _)| text[at..].split(['`', '\n']).next().unwrap_or_default().to_owned())
        .collect()
}

/// Runs what the output names, on a copy of the folder.
#[track_caller]
fn try_all(folder: &Scene, said: &Output) -> usize {
    let commands = commands(&format!("{}\n{}", said.stdout, said.stderr));
    for command in &commands {
        let here = command.replace("--db OTHER", "--db bare.db");
        let copy = "copy=$(mktemp -d); trap 'rm -rf $copy' EXIT; cp -r . $copy; cd $copy";
        let output = folder.shell(&format!("{copy}; {here}"));
        assert!(!output.stderr.contains("try '--help'"), "{command}: {output:#?}\nof {said:#?}");
    }
    commands.len()
}

#[test]
fn in_the_life_of_a_column() {
    let folder = Scene::with_rows(100);
    folder.shell("mv t.db 'my rows.db'; cp 'my rows.db' bare.db");
    let mut named = 0;
    for command in [
        "plan m.toml",
        "status",
        "status labels",
        "wait labels",
        "close labels",
        "run m.toml --stage 50 --batch-rows-max 10",
        "status",
        "stop labels",
        "verify labels",
        "close labels",
        "forget labels",
        "run m.toml --deltas d",
        "run labels",
        "status",
        "doctor",
        "export labels --deltas e",
        "verify labels",
        "forget labels",
        "rollback labels",
        "run labels",
        "forget labels",
        "run m.toml --close",
        "rollback labels",
        "run labels",
    ] {
        let said = folder.shell(&format!("dotfill {command} --db 'my rows.db'"));
        named += try_all(&folder, &said);
    }
    let said = folder.shell("dotfill apply d --db bare.db");
    named += try_all(&folder, &said);
    assert!(named > 15, "{named} commands");
}
