//! Standard output: the result, for people or as JSON.

use std::io::{self, ErrorKind, IsTerminal, Write};
use std::ops::Range;
use std::path::Path;

use parking_lot::Mutex;
use serde::Serialize;

use super::outcome::{Ending, Outcome};
use super::part::Answer;
use super::{Context, Failure, units};
use crate::db::NamedFile;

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

/// Begins a new picture, if a terminal shows it.
pub fn redraw() -> Result<(), Failure> {
    if io::stdout().is_terminal() { write("\x1b[2J\x1b[H") } else { Ok(()) }
}

fn write(text: &str) -> Result<(), Failure> {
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

impl Context {
    /// Tells a result: `text` to people, or one JSON object to machines, with the keys of `about` after
    /// those that all have. To standard error where standard output carries something else.
    pub fn tell(
        &self,
        ending: &Ending<'_>,
        about: &impl Serialize,
        text: impl FnOnce() -> String,
    ) -> Result<Outcome, Failure> {
        if let Some(group) = &self.part.group {
            let about = serde_json::to_value(about).unwrap_or_default();
            return super::group::tell(group, self, (ending, about), &text());
        }
        if let Some(answer) = &self.part.answer {
            *answer.lock() = Some(Answer::new(ending, about));
            // Only the text of a sequence is shown step by step.
            if self.part.is_one_of_many || self.flag("json") {
                return Ok(ending.outcome);
            }
        }
        let text = if self.flag("json") { json(ending, about)? } else { text() };
        if self.cli.streams() { explain(&text) } else { print(&text) }?;
        Ok(ending.outcome)
    }

    /// Tells a result that is the text of a file: as it is to a file, for another program to read.
    pub fn tell_file(
        &self,
        ending: &Ending<'_>,
        about: &impl Serialize,
        text: &str,
    ) -> Result<Outcome, Failure> {
        if self.flag("json") {
            return self.tell(ending, about, String::new);
        }
        if io::stdout().is_terminal() { print(text) } else { write(text) }?;
        Ok(ending.outcome)
    }
}

/// The JSON object and a line break.
pub fn json(ending: &Ending<'_>, about: &impl Serialize) -> Result<String, Failure> {
    let text = ending.json(about).and_then(crate::cli::earlier::json::result);
    text.map(|text| text + "\n")
        .map_err(|error| Failure::failed(format!("cannot write JSON: {error}")))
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
