//! Standard output: the result, for people or as JSON.

use std::io::{self, ErrorKind, IsTerminal, Write};
use std::ops::Range;
use std::path::Path;

use parking_lot::Mutex;
use serde::Serialize;
use textwrap::{Options, WordSeparator, WordSplitter};

use super::outcome::Ending;
use super::{Failure, terminal, units};
use crate::api::engine::FillMethod;
use crate::db::NamedFile;
use crate::db::quote::shown;

/// The longest line of a paragraph.
pub(super) const WIDTH: usize = 100;

/// The databases that results are about.
static ABOUT: Mutex<Vec<NamedFile>> = Mutex::new(Vec::new());

/// From now on results are about the file that `path` leads to now.
pub fn about(path: &Path) {
    ABOUT.lock().push(NamedFile::at(path));
}

/// Fails once, when a database has not kept its name: what is known is not true of the file that bears it.
pub fn check() -> Result<(), Failure> {
    let mut about = ABOUT.lock();
    let checked = about.iter().try_for_each(NamedFile::check);
    if checked.is_err() {
        about.clear();
    }
    Ok(checked?)
}

/// Text of a database or of other machines must not act on a terminal, or on who reads a log there.
pub fn visible(text: &str) -> String {
    crate::db::quote::visible(text, &['\n', '\t'])
}

/// Writes a result. A reader that has gone away is no failure of ours.
pub fn print(text: &str) -> Result<(), Failure> {
    check()?;
    write(&visible(text))
}

/// Writes a result for people, fitted to their terminal.
pub(super) fn print_text(text: &str) -> Result<(), Failure> {
    print(&terminal::fit(io::stdout(), &visible(text)))
}

/// Writes a message for people to standard error, fitted to their terminal.
pub(super) fn explain_text(text: &str) -> Result<(), Failure> {
    explain(&terminal::fit(io::stderr(), &visible(text)))
}

/// Begins a new picture, if a terminal shows it.
pub fn redraw() -> Result<(), Failure> {
    if io::stdout().is_terminal() { write("\x1b[2J\x1b[H") } else { Ok(()) }
}

pub(super) fn write(text: &str) -> Result<(), Failure> {
    match write_through(text) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::failed(format!("cannot write to standard output: {error}")))
        }
        _ => Ok(()),
    }
}

fn write_through(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes()).and_then(|()| out.flush())
}

/// Writes a part of a result that is only done with once somebody has it: a reader that has gone
/// away is a failure.
pub fn print_through(text: &str) -> Result<(), Failure> {
    check()?;
    write_through(&visible(text)).map_err(|error| {
        let then = "the same command prints it again";
        Failure::failed(format!("cannot write to standard output: {error}; {then}"))
    })
}

/// Writes a result to standard error, where standard output carries something else.
pub fn explain(text: &str) -> Result<(), Failure> {
    check()?;
    let written = io::stderr().lock().write_all(visible(text).as_bytes());
    written.map_err(|error| Failure::failed(format!("cannot write to standard error: {error}")))
}

/// The JSON object and a line break.
pub fn json(ending: &Ending<'_>, about: &impl Serialize) -> Result<String, Failure> {
    let text = ending.json(about).map(|text| text + "\n");
    text.map_err(|error| Failure::failed(format!("cannot write JSON: {error}")))
}

/// `first`, then each count that is not 0 with what it counts.
pub fn counted(first: String, more: &[(u64, &str)]) -> String {
    let more = more.iter().filter(|(n, _)| *n > 0);
    more.fold(first, |text, (n, what)| format!("{text}; {} {what}", units::count(*n)))
}

/// The command that helps now, alone on its line so that it can be copied, and what it does.
pub fn next(command: String, what: &str) -> [(&'static str, String); 2] {
    [("next", command), ("", what.to_owned())]
}

/// Aligned lines of a name and what is to be said of it.
pub fn aligned(lines: &[(&str, String)]) -> String {
    let width = lines.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    lines.iter().map(|(name, text)| format!("  {name:width$}  {text}\n")).collect()
}

/// Lines of cells under each other; those of the columns `right` end under each other.
pub fn table<R: AsRef<[String]>>(indent: &str, rows: &[R], right: Range<usize>) -> String {
    let width =
        |at: usize| rows.iter().map(|row: &R| row.as_ref()[at].chars().count()).max().unwrap_or(0);
    let line = |row: &R| {
        let cells = row.as_ref().iter().enumerate().map(|(at, cell)| match width(at) {
            width if right.contains(&at) => format!("{cell:>width$}"),
            width => format!("{cell:width$}"),
        });
        format!("{indent}{}\n", cells.collect::<Vec<_>>().join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

pub(super) fn section(title: &str, items: &[String]) -> String {
    if items.is_empty() {
        return String::new();
    }
    let items = items.iter().map(|item| wrap("      ", item).replacen("      ", "    - ", 1));
    format!("\n  {title}\n{}", items.collect::<String>())
}

/// `text` as a paragraph for standard output: in lines of at most [`WIDTH`] columns, or those of a narrower terminal.
pub(super) fn wrap(indent: &str, text: &str) -> String {
    wrap_at(
        terminal::columns(io::stdout()).map_or(WIDTH, |columns| columns.min(WIDTH)),
        indent,
        text,
    )
}

/// `text` broken at spaces into lines of at most `width` columns, each after `indent`.
pub(super) fn wrap_at(width: usize, indent: &str, text: &str) -> String {
    fill(&text.split_whitespace().collect::<Vec<_>>().join(" "), indent, indent, width)
}

/// Breaks only at spaces, so that flags and paths stay whole.
pub(super) fn fill(text: &str, first_indent: &str, indent: &str, width: usize) -> String {
    let options = Options::new(width)
        .initial_indent(first_indent)
        .subsequent_indent(indent)
        .word_separator(WordSeparator::AsciiSpace)
        .word_splitter(WordSplitter::NoHyphenation)
        .break_words(false);
    textwrap::fill(text, options) + "\n"
}

/// The line of a result that gives the bytes written.
pub(super) fn written(bytes: u64) -> (&'static str, String) {
    ("written", format!("{} to the database, its WAL and temporary files", units::bytes(bytes)))
}

/// What the counts of a TOML migration count: with several changes, a row has a value for each.
pub(super) fn unit(changes: usize) -> &'static str {
    if changes > 1 { "values" } else { "rows" }
}

/// How an `UPDATE` stores its rows, if its table is large.
pub(super) fn fill_method(fill: &FillMethod) -> Option<String> {
    let method = copy_method(fill.reason.as_deref());
    let remedy = fill.remedy.as_ref().map(|remedy| format!("; {remedy}"));
    fill.method.is_some().then(|| method + &remedy.unwrap_or_default())
}

/// The lines for the methods of statements, each after its line number. They name that if the methods differ.
pub(super) fn fill_lines<'f>(
    statements: impl Iterator<Item = (usize, &'f FillMethod)>,
) -> Vec<(&'static str, String)> {
    let all: Vec<_> =
        statements.filter_map(|(line, fill)| Some((line, fill_method(fill)?))).collect();
    if all.iter().all(|(_, method)| *method == all[0].1) {
        return all.into_iter().take(1).map(|(_, method)| ("method", method)).collect();
    }
    all.into_iter().map(|(line, method)| ("method", format!("line {line}: {method}"))).collect()
}

/// How copies are written, given the reason for rows if there is one.
pub(super) fn copy_method(why_rows: Option<&str>) -> String {
    why_rows.map_or_else(
        || "page by page".to_owned(),
        |why| format!("row by row, because {}", shown(why)),
    )
}
