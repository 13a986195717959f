//! What is a way down, which only `rollback` uses: a file by its name, or a part of a file by the comment above it.
//! Letter case counts only where a tool would read a marker differently.
//!
//! Only a tool's exact marker begins a down section. A comment that merely resembles one refuses the file, because a
//! wrong guess would skip statements, or run the down section. `run` and `ensure` both ask here.

use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::text::input::{self, file_name, has_extension};
use crate::text::lexer::{self, Malformed};
use crate::text::tokens::Tokens;

/// The words by which names and headings mark a way down.
const DOWN: [&str; 6] = ["down", "downs", "downgrade", "undo", "rollback", "revert"];
/// The same for a way up.
const UP: [&str; 4] = ["up", "ups", "upgrade", "do"];
/// The headings that are markers as a pair, as for node-sqlite, node-pg-migrate, Play and Aerich.
const PAIRS: [(&str, &str); 3] = [("up", "down"), ("ups", "downs"), ("upgrade", "downgrade")];

/// Whether a SQL file is the way down of another one. A tool's marker of a way up outweighs its name,
/// if that tool could run it.
pub(crate) fn is_down(path: &Path) -> bool {
    let is_marked_up = || {
        let text = input::open(path).and_then(input::read_settings).unwrap_or_default();
        text.split(['\n', '\r']).any(|line| marker(line) == Some(Mark::Up))
    };
    is_named_down(path) && !(is_marked_up() && has_own_version(path))
}

/// Whether a name begins with a version that no way up beside it has. No tool runs both files of one
/// version.
pub(super) fn has_own_version(path: &Path) -> bool {
    let version = |path: &Path| {
        let digits: String = file_name(path).chars().take_while(char::is_ascii_digit).collect();
        (!digits.is_empty()).then(|| digits.trim_start_matches('0').to_owned())
    };
    let own = version(path);
    let is_its_way_up = |other: PathBuf| {
        has_extension(&other, "sql") && version(&other) == own && !is_named_down(&other)
    };
    own.is_some() && !siblings(path).any(is_its_way_up)
}

/// All that the folder of a file contains.
pub(super) fn siblings(path: &Path) -> impl Iterator<Item = PathBuf> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    let entries = std::fs::read_dir(folder.unwrap_or(Path::new("."))).into_iter().flatten();
    entries.flatten().map(|entry| entry.path())
}

fn is_named_down(path: &Path) -> bool {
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
    siblings(path).any(|sibling| {
        let name = file_name(&sibling).to_lowercase();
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

/// What a marker of dbmate, goose or sql-migrate says about the lines after it.
#[derive(Clone, Copy, PartialEq)]
enum Mark {
    Up,
    Down,
    /// It only ends a statement.
    End,
}

/// Any other comment that speaks of up or down. It has its word, unless that is followed by prose.
#[derive(Clone, Copy, PartialEq)]
enum Heading {
    Up(Option<&'static str>),
    Down(&'static str),
    /// The marker of a tool that marks only the down section.
    OnlyDown,
    /// It may or may not begin a down section.
    Unclear,
}

/// A statement of a down section, which a command has left out.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct DownStatement {
    pub line: usize,
    /// Its beginning.
    pub statement: String,
}

/// The text with the lines blanked that dbmate, goose and sql-migrate run only on the way down.
pub fn without_marked_down(text: &str) -> String {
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

/// The text with all lines blanked but those of its way down. A text without a way up is a way down as a whole.
/// Fails if it has a heading of a way up, and it is unclear where that ends.
pub(crate) fn only_down(text: &str) -> Result<String, Malformed> {
    let is_up = |line: &str| matches!(heading(line, false, || false), Some(Heading::Up(_)));
    let up = match without_headed_down(text) {
        _ if is_marked(text) => without_marked_down(text),
        Ok(up) if up != text && has_statement(&up) => up,
        Err(error) if text[..error.offset].lines().any(is_up) => return Err(error),
        _ => return Ok(text.to_owned()),
    };
    Ok(left_out(text, &up))
}

/// The parts of [`only_down`] in the order in which they run, each with the lines of the others blanked. dbmate runs its
/// sections from the last to the first; all other tools run them as one.
pub(crate) fn sections(text: &str) -> Result<Vec<String>, Malformed> {
    let (down, mut sections) = (only_down(text)?, Vec::<String>::new());
    for (at, (line, kept)) in text.split_inclusive('\n').zip(down.split_inclusive('\n')).enumerate()
    {
        let begins =
            kept == ";\n" && marker(line) == Some(Mark::Up) && reader_of(line) == Some("migrate:");
        match sections.last_mut() {
            Some(section) if !begins => section.push_str(kept),
            _ => sections.push("\n".repeat(at) + kept),
        }
    }
    sections.retain(|section| has_statement(section));
    sections.reverse();
    Ok(if sections.len() > 1 { sections } else { vec![down] })
}

/// The text with all lines blanked but those that its part `up` has blanked.
pub(crate) fn left_out(text: &str, up: &str) -> String {
    let lines = text.split_inclusive('\n').zip(up.split_inclusive('\n'));
    lines
        .map(|(line, up)| match up {
            "\n" => line,
            _ if marker(line).is_some() => ";\n",
            _ => "\n",
        })
        .collect()
}

fn is_marked(text: &str) -> bool {
    text.lines().any(|line| matches!(marker(line), Some(Mark::Up | Mark::Down)))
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

/// The tool that reads this line as a marker, by the first word of its markers. Each knows only its own spelling, at the
/// start of a line.
fn reader_of(line: &str) -> Option<&'static str> {
    let mut words = line.trim_start_matches('\u{feff}').strip_prefix("--")?.split_whitespace();
    match (words.next()?, words.next()) {
        ("migrate:up" | "migrate:down", _) => Some("migrate:"),
        ("+goose", _) => Some("+goose"),
        ("+migrate", Some("Up" | "Down")) => Some("+migrate"),
        _ => None,
    }
}

/// Whether a marker continues with more than its tool's options, as a sentence about that marker does.
fn has_prose(marker: &str) -> bool {
    let marker = marker.trim_start().trim_start_matches('-').to_ascii_lowercase();
    let own = if marker.trim_start().starts_with('+') { 2 } else { 1 };
    let is_option = |word: &str| word.starts_with("transaction:") || word == "notransaction";
    !marker.split_whitespace().skip(own).all(is_option)
}

/// The text with the lines blanked that follow `-- Down` after `-- Up`, or the like, in a file that has no marker of
/// dbmate, goose or sql-migrate. Fails at a comment that may or may not begin or end a down section.
pub fn without_headed_down(text: &str) -> Result<String, Malformed> {
    blank_headed_down(text, false)
}

/// The same if any heading of a way up makes any heading of a way down a marker.
pub(crate) fn without_loosely_headed_down(text: &str) -> Result<String, Malformed> {
    blank_headed_down(text, true)
}

fn blank_headed_down(text: &str, is_loose: bool) -> Result<String, Malformed> {
    if is_marked(text) {
        return check_is_closed(text).map(|()| text.to_owned());
    }
    let mut up = String::with_capacity(text.len());
    let (mut up_words, mut is_down, mut checked, mut offset) = (Vec::new(), false, 0, 0);
    for line in text.split_inclusive('\n') {
        let rest = &text[offset + line.len()..];
        let mark = heading(line, !up_words.is_empty(), || has_statement(&up))
            .filter(|_| is_between_statements(&up[checked..]));
        let is_marker = |word: &str| {
            let is_pair =
                PAIRS.iter().any(|(up, down)| *down == word && up_words.contains(&Some(*up)));
            let is_likely = is_pair || !up_words.is_empty() && (is_loose || word == "down");
            // With a colon it may introduce advice, which is a comment.
            is_pair && !line.contains(':') || is_likely && !begins_with_comment(rest)
        };
        match mark {
            Some(Heading::Up(word)) if !is_down => up_words.push(word),
            Some(Heading::Up(word)) if is_loose || word.is_some() && up_words.contains(&word) => {
                is_down = false;
            }
            Some(Heading::Up(_)) if has_statement(rest) => {
                return Err(unclear("end", line, offset, "move what follows to the file's top"));
            }
            Some(Heading::OnlyDown) => is_down = true,
            Some(Heading::Down(word)) if is_marker(word) => is_down = true,
            Some(Heading::Down(_) | Heading::Unclear) if !is_down && has_statement(rest) => {
                let remedy = "put the line `-- migrate:down` above it";
                return Err(unclear("begin", line, offset, remedy));
            }
            _ => {}
        }
        up.push_str(if is_down { "\n" } else { line });
        checked = if mark.is_some() { up.len() } else { checked };
        offset += line.len();
    }
    Ok(up)
}

/// Whether the first line with a word is a comment.
fn begins_with_comment(text: &str) -> bool {
    let first = text.lines().find(|line| line.contains(char::is_alphanumeric));
    first.map(str::trim_start).is_some_and(|line| line.starts_with("--") || line.starts_with("/*"))
}

fn unclear(verb: &str, line: &str, offset: usize, remedy: &str) -> Malformed {
    let problem = format!(
        "the comment {:?} may {verb} a down migration, which dotfill never runs; if it does, {remedy}, and \
         if not, reword it",
        line.trim().chars().take(60).collect::<String>()
    );
    Malformed { offset, problem }
}

/// Checks a file that has a tool's markers. Where no down marker ends a way up, a mistyped or misplaced one may.
fn check_is_closed(text: &str) -> Result<(), Malformed> {
    const REMEDY: &str = "replace it by the tool's exact down marker, on a line of its own";
    let (mut open, mut checked, mut offset) = (None, 0, 0);
    let mut is_down = false;
    let tool = text.lines().filter(|line| marker(line).is_some()).find_map(reader_of);
    for line in text.split_inclusive('\n') {
        let end = offset + line.len();
        let is_exact = || tool.is_some() && reader_of(line) == tool && !has_prose(line);
        match marker(line).filter(|_| is_down || Tokens::new(&text[checked..offset]).is_ok()) {
            Some(Mark::Up) if open.is_some() => return Err(unclear("begin", line, offset, REMEDY)),
            Some(Mark::Up) if is_down && !is_exact() && has_statement(&text[end..]) => {
                return Err(unclear(
                    "end",
                    line,
                    offset,
                    "replace it by the tool's exact up marker",
                ));
            }
            Some(Mark::Up) => (open, checked, is_down) = (Some(end), end, false),
            // After their own marker of the way up, dbmate and sql-migrate ignore further words.
            Some(Mark::Down)
                if !is_down
                    && has_prose(line)
                    && (open.is_none() || line.contains("+goose"))
                    && has_statement(&text[end..]) =>
            {
                return Err(unclear("begin", line, offset, REMEDY));
            }
            Some(Mark::Down) => (open, is_down) = (None, true),
            _ => {}
        }
        offset = end;
    }
    let Some(start) = open else { return Ok(()) };
    let (up, mut end) = (&text[start..], 0);
    // The caller reports an error of the tokenizer.
    for token in lexer::places(up).map_while(Result::ok) {
        let mut offset = start + end;
        let is_between = end == 0 || up[..end].ends_with(';');
        for line in up[end..token.start].split_inclusive('\n').filter(|_| is_between) {
            let comment = line.to_ascii_lowercase();
            let is_heading = end > 0
                && (!matches!(heading(line, true, || true), None | Some(Heading::Up(_)))
                    || matches!(words(&comment)[..], [word] if is_like(word, "down")));
            if is_heading || resembles_down_marker(&comment) {
                return Err(unclear("begin", line, offset, REMEDY));
            }
            offset += line.len();
        }
        end = token.end;
    }
    Ok(())
}

/// Whether a comment, in lower case, is a tool's down marker but for a typing mistake.
fn resembles_down_marker(comment: &str) -> bool {
    let tools = ["migrate", "migration", "goose", "dbmate"];
    let is_tool = |word: &str| tools.iter().any(|tool| is_like(word, tool));
    let is_down = |word: &str| DOWN.contains(&word) || is_like(word, "down");
    match words(comment)[..] {
        [word] => tools.iter().any(|tool| is_like(word, &format!("{tool}down"))),
        [first, second] => is_tool(first) && is_down(second) || is_down(first) && is_tool(second),
        [first, second, ..] => is_tool(first) && is_down(second) && comment.contains([':', '+']),
        [] => false,
    }
}

fn is_like(word: &str, wanted: &str) -> bool {
    word.len().abs_diff(wanted.len()) <= 1 && strsim::osa_distance(word, wanted) <= 1
}

/// Why dbmate or goose, whose way up begins with the comment `up`, would refuse a file or cut it elsewhere.
pub(super) fn marker_problem(text: &str, up: &str) -> Option<String> {
    let is_part = |line: &&str| matches!(marker(line), Some(Mark::Up | Mark::Down));
    let before = text.split_inclusive('\n').take_while(|line| !is_part(line));
    let (head, rest) = text.split_at(before.map(str::len).sum());
    let first = rest.lines().next().unwrap_or_default().to_ascii_lowercase();
    if !words(&first).starts_with(&words(&up.to_ascii_lowercase())) || has_statement(head) {
        Some(format!("its tool refuses it: put the line `-- {up}` before its first statement"))
    } else if let Some(line) = find_foreign_marker(text, reader_of(&format!("-- {up}"))) {
        Some(format!(
            "its tool does not read {line:?} as a marker; spell it like `-- {up}`, at the start of its line, or remove it"
        ))
    } else {
        without_marked_down(text).lines().find(is_part).map(|line| {
            format!(
                "its tool cuts it at {:?}, which is inside a string or a comment; close that first",
                line.trim()
            )
        })
    }
}

/// Why a tool that knows no markers would run more of a file than dotfill.
pub(super) fn unmarked_problem(text: &str) -> Option<String> {
    let has_down = is_marked(text) && has_statement(&left_out(text, &without_marked_down(text)));
    has_down.then(|| {
        "it has another tool's marker of a down migration, and its own tool would run what follows; remove the marker, or \
         what follows it"
            .to_owned()
    })
}

/// Why a tool that knows no markers would run other statements than dotfill takes for the way down in `text`.
pub(super) fn unmarked_down_problem(text: &str, is_down_file: bool) -> Option<String> {
    let has_way_up =
        || only_down(text).is_ok_and(|down| down != text && has_statement(&left_out(text, &down)));
    (is_down_file && has_way_up()).then(|| {
        "it has another tool's marker of a way up, and its own tool would run what follows; remove that part".to_owned()
    })
}

/// The first line at which dotfill would begin a section, and `tool` would not.
fn find_foreign_marker<'t>(text: &'t str, tool: Option<&str>) -> Option<&'t str> {
    let mut section = None;
    text.lines().find(|line| {
        let mark = marker(line).filter(|mark| *mark != Mark::End && Some(*mark) != section);
        section = mark.or(section);
        mark.is_some() && reader_of(line) != tool
    })
}

fn heading(line: &str, has_up: bool, follows_statement: impl Fn() -> bool) -> Option<Heading> {
    let line = line.trim();
    let is_comment = line.starts_with("--") || line.starts_with("/*") && line.ends_with("*/");
    let comment = is_comment.then(|| line.to_ascii_lowercase())?;
    let mut words = words(&comment);
    // These are the markers of MyBatis and tern.
    if comment.ends_with("@undo") && words == ["undo"]
        || words == ["create", "above", "drop", "below"]
    {
        return Some(Heading::OnlyDown);
    }
    words.retain(|word| !["migrate", "migration", "script", "sql", "section"].contains(word));
    let among = |known: &[&'static str]| known.iter().copied().find(|word| words == [*word]);
    // At the top of a file, `-- Rollback:` introduces advice.
    let is_heading = |word: &&str| word.starts_with("down") || follows_statement();
    match words[..] {
        _ if let Some(word) = among(&UP) => Some(Heading::Up(Some(word))),
        _ if let Some(word) = among(&DOWN).filter(is_heading) => Some(Heading::Down(word)),
        ["down", ..] if has_up => Some(Heading::Unclear),
        [word @ ("up" | "down"), ..] if comment.contains(&format!("{word}:")) => {
            Some(if word == "up" { Heading::Up(None) } else { Heading::Unclear })
        }
        _ => resembles_down_marker(&comment).then_some(Heading::Unclear),
    }
}

/// Whether `text` ends outside of a string or a comment, and not inside parentheses or `CASE`.
fn is_between_statements(text: &str) -> bool {
    let Ok(tokens) = Tokens::new(text) else { return false };
    let count = |words: &str| tokens.all().filter(|at| tokens.is_any(*at, words)).count();
    let ends_statement = tokens.all().last().is_none_or(|last| tokens.is(last, ";"));
    ends_statement || count("( case") <= count(") end") && !tokens.is(tokens.all().end - 1, ",")
}

pub(super) fn has_statement(text: &str) -> bool {
    Tokens::new(text).map_or(true, |tokens| tokens.all().any(|at| !tokens.is(at, ";")))
}
