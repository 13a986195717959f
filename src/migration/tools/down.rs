//! What is a way down, which dotfill never runs: a file by its name, or a part of a file by the comment above it.
//! Letter case never counts.

use std::path::Path;

use crate::migration::input::{file_name, has_extension};
use crate::migration::lexer::Malformed;
use crate::migration::script::tokens::Tokens;

/// The words by which names and headings mark a way down.
const DOWN: [&str; 6] = ["down", "downs", "downgrade", "undo", "rollback", "revert"];
/// The same for a way up.
const UP: [&str; 4] = ["up", "ups", "upgrade", "do"];

/// Whether a SQL file is the way down of another one.
pub(crate) fn is_down(path: &Path) -> bool {
    if !has_extension(path, "sql") {
        return false;
    }
    let name = file_name(path).to_lowercase();
    let is_flyway_undo = name
        .strip_prefix('u')
        .and_then(|rest| rest.split_once("__"))
        .is_some_and(|(version, _)| version.starts_with(|c: char| c.is_ascii_digit()));
    name == "down.sql"
        || name.split('.').skip(1).any(|part| DOWN.contains(&part))
        || is_flyway_undo
        || has_way_up(path, &words(&name))
}

/// Whether a name has a word for down, and a file beside it has a word for up in its place, or none.
/// `4_scale_down.sql` alone is a migration.
fn has_way_up(path: &Path, own: &[&str]) -> bool {
    if !own.iter().any(|word| DOWN.contains(word)) {
        return false;
    }
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    let siblings = std::fs::read_dir(folder.unwrap_or(Path::new("."))).into_iter().flatten();
    siblings.flatten().any(|sibling| {
        let name = file_name(&sibling.path()).to_lowercase();
        let other = words(&name);
        (0..own.len()).filter(|at| DOWN.contains(&own[*at])).any(|at| {
            let between =
                other.strip_prefix(&own[..at]).and_then(|rest| rest.strip_suffix(&own[at + 1..]));
            between.is_some_and(|between| {
                between.len() <= 1 && between.iter().all(|word| UP.contains(word))
            })
        })
    })
}

fn words(text: &str) -> Vec<&str> {
    text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).collect()
}

/// What a line says about the lines after it.
#[derive(Clone, Copy, PartialEq)]
enum Mark {
    Up,
    Down,
    /// It only ends a statement.
    End,
    /// It may or may not begin a way down.
    Unclear,
}

/// The text with the lines blanked that dbmate, goose and sql-migrate run only on the way down.
pub(crate) fn without_marked_down(text: &str) -> String {
    let mut up = String::with_capacity(text.len());
    let (mut is_down, mut checked) = (false, 0);
    for line in text.split_inclusive('\n') {
        // A line inside a string or a block comment is no marker.
        if let Some(mark) = marker(line).filter(|_| Tokens::new(&up[checked..]).is_ok()) {
            is_down = if mark == Mark::End { is_down } else { mark == Mark::Down };
            up.push_str(";\n");
            checked = up.len();
        } else {
            up.push_str(if is_down { "\n" } else { line });
        }
    }
    up
}

fn marker(line: &str) -> Option<Mark> {
    let comment = line.trim_start().strip_prefix("--")?.to_ascii_lowercase();
    match comment.split_whitespace().take(2).collect::<Vec<_>>()[..] {
        ["migrate:up", ..] | ["+goose" | "+migrate", "up"] => Some(Mark::Up),
        ["migrate:down", ..] | ["+goose" | "+migrate", "down"] => Some(Mark::Down),
        ["+goose" | "+migrate", "statementend"] => Some(Mark::End),
        _ => None,
    }
}

/// The text with the lines blanked that follow a plain heading such as `-- Down`, in a file that has no tool's markers.
/// Fails where such a comment may also be prose: to guess wrong would skip statements, or run the way down.
pub(crate) fn without_headed_down(text: &str) -> Result<String, Malformed> {
    if text.lines().any(|line| matches!(marker(line), Some(Mark::Up | Mark::Down))) {
        return Ok(text.to_owned());
    }
    let mut up = String::with_capacity(text.len());
    let (mut has_up, mut is_down, mut checked, mut offset) = (false, false, 0, 0);
    for line in text.split_inclusive('\n') {
        let mark = heading(line, has_up, || has_statement(&up))
            .filter(|_| is_between_statements(&up[checked..]));
        match mark {
            Some(Mark::Up) => (has_up, is_down) = (true, false),
            Some(Mark::Down) => is_down = true,
            Some(Mark::Unclear) if !is_down && has_statement(&text[offset + line.len()..]) => {
                let problem = format!(
                    "the comment {:?} may begin a way down, which dotfill never runs; if it does, \
                     put the line `-- migrate:down` above it, and if not, reword it",
                    line.trim().chars().take(60).collect::<String>()
                );
                return Err(Malformed { offset, problem });
            }
            _ => {}
        }
        up.push_str(if is_down { "\n" } else { line });
        checked = if mark.is_some() { up.len() } else { checked };
        offset += line.len();
    }
    Ok(up)
}

fn heading(line: &str, has_up: bool, follows_statement: impl Fn() -> bool) -> Option<Mark> {
    let line = line.trim();
    let is_comment = line.starts_with("--") || line.starts_with("/*") && line.ends_with("*/");
    let comment = is_comment.then(|| line.to_ascii_lowercase())?;
    let mut words = words(&comment);
    // MyBatis and tern mark only the way down.
    if comment.contains("@undo") && words == ["undo"]
        || words == ["create", "above", "drop", "below"]
    {
        return Some(Mark::Down);
    }
    words.retain(|word| !["migrate", "migration", "script", "sql", "section"].contains(word));
    match words[..] {
        [word] if UP.contains(&word) => Some(Mark::Up),
        // At the top of a file, `-- Rollback:` introduces advice.
        [word] if DOWN.contains(&word) && (word.starts_with("down") || follows_statement()) => {
            Some(if has_up { Mark::Down } else { Mark::Unclear })
        }
        ["down", ..] if has_up => Some(Mark::Unclear),
        [word @ ("up" | "down"), ..] if comment.contains(&format!("{word}:")) => {
            Some(if word == "up" { Mark::Up } else { Mark::Unclear })
        }
        _ => None,
    }
}

/// Whether `text` ends outside of a string or a comment, and not inside parentheses or `CASE`.
fn is_between_statements(text: &str) -> bool {
    let Ok(tokens) = Tokens::new(text) else { return false };
    let count = |words: &str| tokens.all().filter(|at| tokens.is_any(*at, words)).count();
    let ends_statement = tokens.all().last().is_none_or(|last| tokens.is(last, ";"));
    ends_statement || count("( case") <= count(") end") && !tokens.is(tokens.all().end - 1, ",")
}

fn has_statement(text: &str) -> bool {
    Tokens::new(text).map_or(true, |tokens| tokens.all().any(|at| !tokens.is(at, ";")))
}
