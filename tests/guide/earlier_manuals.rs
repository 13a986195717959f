//! The examples in the manual of each earlier release, from git's history, played against today's program.
//!
//! Messages may be reworded. So an example holds if it ends with its exit code, has the JSON keys that its page
//! shows, and, if it ends with a query by `sqlite3`, prints the same last line.
//!
//! The README of 2026-11 is left out, because its examples were not written to be run.
//! `DOTFILL_TEST_PAGE=WORD` plays only the pages whose path has that word.

use std::process::Command;

use crate::page::{Reader, blocks};
use crate::printed::is_as_shown;

/// Examples whose former result was wrong: the page, a part of the commands, and the reason. The rest of such a page
/// is not played.
const CORRECTED: &[(&str, &str, &str)] = &[];

fn git(arguments: &[&str]) -> String {
    let output = Command::new("git")
        .args(arguments)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "this test needs the whole history of the project: {output:?}"
    );
    String::from_utf8(output.stdout).unwrap()
}

fn json_keys(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices("\":").filter_map(|(end, _)| Some(&text[text[..end].rfind('"')?..end + 2]))
}

/// How the output of `commands` differs from what a block with this `fence` shows, in what a script relies on.
fn difference(commands: &str, fence: &str, shown: &str, printed: &str) -> Option<String> {
    let last = |text: &str| text.trim_end().lines().last().unwrap_or_default().to_owned();
    if fence == "json" {
        let gone = json_keys(shown).find(|key| !printed.contains(key))?;
        return Some(format!("the key {gone} is gone from\n{printed}"));
    }
    let is_wrong =
        last(commands).starts_with("sqlite3 ") && !is_as_shown(&last(shown), &last(printed));
    is_wrong.then(|| format!("it shows\n{shown}and prints\n{printed}"))
}

/// The commands of the first example of a page that does not hold, and why.
fn first_break(text: &str) -> Option<(String, String)> {
    let (reader, mut ran) = (Reader::of(text), None);
    for block in blocks(&Vec::from_iter(text.lines())) {
        match block.fence.split_once(' ').unwrap_or((block.fence, "")) {
            ("sh", "not-run") => ran = None,
            ("sh", code) => {
                let code = code.strip_prefix("exit-").map_or(0, |code| code.parse().unwrap());
                match reader.try_to_run(&block.body, code) {
                    Ok(printed) => ran = Some((block.body, printed)),
                    Err(failure) => return Some((block.body, failure)),
                }
            }
            ("text" | "json", _) => {
                if let Some((commands, printed)) = ran.take()
                    && let Some(why) = difference(&commands, block.fence, &block.body, &printed)
                {
                    return Some((commands.clone(), format!("{commands}{why}")));
                }
            }
            _ => reader.save(&block.body),
        }
    }
    None
}

fn play(commit: &str) {
    let word = std::env::var("DOTFILL_TEST_PAGE").unwrap_or_default();
    let paths = git(&["ls-tree", "-r", "--name-only", commit, "README.md", "src/guide"]);
    let mut breaks = Vec::new();
    for path in paths.lines().filter(|path| path.ends_with(".md") && path.contains(&word)) {
        let Some((commands, why)) = first_break(&git(&["show", &format!("{commit}:{path}")]))
        else {
            continue;
        };
        if !CORRECTED.iter().any(|(page, part, _)| path.ends_with(page) && commands.contains(part))
        {
            breaks.push(format!("{commit}:{path}: {why}"));
        }
    }
    assert!(breaks.is_empty(), "{}", breaks.join("\n\n"));
}

macro_rules! releases {
    ($($name:ident $commit:literal)*) => {
        $(#[test]
        fn $name() {
            play($commit);
        })*
    };
}

releases! {
    of_2026_12 "ebacf3c"
    of_2026_12_2 "30d5802"
    of_2026_12_3 "bcd8b598"
    of_2026_12_4 "ffefeacb"
    of_2026_12_5 "057e0a7a"
    of_2026_12_6 "e8031acb"
    of_2026_12_7 "aae0bbc7"
}

#[test]
fn a_changed_exit_code_key_or_row_is_a_break() {
    let query = "```sh\nsqlite3 :memory: \"SELECT 'a'\"\n```\n```text\n";
    let json = "```sh\necho '{\"a\":1,\"b\":2}'\n```\n```json\n";
    for (page, holds) in [
        ("```sh exit-3\nexit 3\n```".to_owned(), true),
        ("```sh\nexit 3\n```".to_owned(), false),
        (format!("{query}a\n```"), true),
        (format!("{query}b\n```"), false),
        (format!("{json}{{\"b\":7}}\n```"), true),
        (format!("{json}{{\"c\":2}}\n```"), false),
    ] {
        assert_eq!(first_break(&page).is_none(), holds, "{page}");
    }
}
