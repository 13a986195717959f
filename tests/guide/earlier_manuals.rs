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
use crate::release::Release;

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

/// The releases are dealt out to so many tests, which run side by side.
const SHARES: usize = 9;

/// The commits of every ninth release, from number `first` on.
fn share(first: usize) -> impl Iterator<Item = &'static str> {
    let releases = Release::ALL.into_iter().filter(|release| *release > Release::First);
    releases.filter_map(Release::commit).skip(first).step_by(SHARES)
}

macro_rules! shares {
    ($($name:ident $first:literal)*) => {
        $(#[test]
        fn $name() {
            share($first).for_each(play);
        })*

        #[test]
        fn every_release_with_examples_is_in_one_share() {
            let mut played: Vec<_> = [$($first),*].into_iter().flat_map(share).collect();
            let mut all: Vec<_> = Release::ALL[1..].iter().filter_map(|one| one.commit()).collect();
            played.sort_unstable();
            all.sort_unstable();
            assert_eq!(played, all);
        }
    };
}

shares! {
    of_share_0 0 of_share_1 1 of_share_2 2 of_share_3 3 of_share_4 4
    of_share_5 5 of_share_6 6 of_share_7 7 of_share_8 8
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
