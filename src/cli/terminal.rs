//! Fits text to the width of a terminal, which would otherwise break it inside words.
//! Text for a pipe or a file keeps its lines, because scripts read them.

use std::io::IsTerminal;
use std::os::fd::AsFd;

use textwrap::core::display_width;

/// The width that is assumed if a terminal reports none, and the least that text is fitted to.
const COLUMNS_ASSUMED: usize = 80;
const COLUMNS_MIN: usize = 40;
/// The least indent of a continued line, so that a value cannot pass for a message of dotfill.
const INDENT_MIN: usize = 4;
/// The columns that must remain beside a label if the text is to continue under its own beginning.
const TEXT_COLUMNS_MIN: usize = 28;
/// Ends a line of a shell command that continues on the next line.
const CONTINUED: &str = " \\";

/// The width of the terminal that shows `stream`; `None` for a pipe or a file.
pub(super) fn columns(stream: impl AsFd + IsTerminal) -> Option<usize> {
    if !stream.is_terminal() {
        return None;
    }
    let measured = terminal_size::terminal_size_of(stream).map(|(width, _)| usize::from(width.0));
    let asked = || std::env::var("COLUMNS").ok()?.parse().ok();
    Some(measured.or_else(asked).unwrap_or(COLUMNS_ASSUMED).max(COLUMNS_MIN))
}

/// `text` as `stream` should get it: on a terminal, its long lines are broken between words.
pub(super) fn fit(stream: impl AsFd + IsTerminal, text: &str) -> String {
    columns(stream).map_or_else(|| text.to_owned(), |width| fit_to(width, text))
}

/// Breaks each line of `text` that is longer than `width`. A command can still be pasted afterwards.
pub(super) fn fit_to(width: usize, text: &str) -> String {
    text.split('\n').map(|line| fit_line(width, line)).collect::<Vec<_>>().join("\n")
}

fn fit_line(width: usize, line: &str) -> String {
    if display_width(line) <= width {
        return line.to_owned();
    }
    let (label, text) = split_label(width, line);
    let is_command = is_command(text);
    let indent = " ".repeat(display_width(label).max(INDENT_MIN) + if is_command { 2 } else { 0 });
    let (ending, room) =
        if is_command { (CONTINUED, width - CONTINUED.len()) } else { ("", width) };
    let pieces = if is_command {
        shell_words(text)
    } else {
        prose_words(text, room.saturating_sub(indent.len()))
    };

    let (mut fitted, mut column, mut is_first) = (label.to_owned(), display_width(label), true);
    for piece in pieces {
        if !is_first && column + display_width(piece.trim_end()) > room {
            fitted = format!("{}{ending}\n{indent}", fitted.trim_end_matches(' '));
            column = indent.len();
        }
        fitted += piece;
        column += display_width(piece);
        is_first = false;
    }
    fitted
}

/// Splits off the indent and the aligned cells before the text, as in `  way   cut-over`.
fn split_label(width: usize, line: &str) -> (&str, &str) {
    let mut start = 0;
    for (at, _) in line.match_indices(|letter| letter != ' ') {
        let before = &line[..at];
        if display_width(before) + TEXT_COLUMNS_MIN > width {
            break;
        }
        if before.ends_with("  ") {
            start = at;
            if is_command(&line[at..]) {
                break;
            }
        }
    }
    line.split_at(start)
}

/// Whether `text` is a whole command, as `advice` prints it.
fn is_command(text: &str) -> bool {
    let command = text.trim_start_matches("next: ").trim_start_matches("then: ");
    let verb = command.strip_prefix("dotfill ").and_then(|rest| rest.split(' ').next());
    // A sentence can begin with the program's name too.
    let is_verb = verb.is_some_and(|verb| super::args::definition(verb).is_some());
    (is_verb || command.starts_with("(cd ")) && !command.contains("  ")
}

/// The words of a command, each with its following spaces. A quoted argument is one word.
fn shell_words(command: &str) -> Vec<&str> {
    let (mut quote, mut is_escaped) = (None, false);
    split_after_spaces(command, |letter| {
        let was_escaped = std::mem::take(&mut is_escaped);
        match letter {
            _ if was_escaped => {}
            '\\' if quote != Some('\'') => is_escaped = true,
            _ if quote == Some(letter) => quote = None,
            '\'' | '"' if quote.is_none() => quote = Some(letter),
            _ => {}
        }
        quote.is_some() || was_escaped
    })
}

/// The words of a sentence, each with its following spaces. Code in backquotes is one word if it fits into `room`.
fn prose_words(text: &str, room: usize) -> Vec<&str> {
    let mut is_code = false;
    let pieces = split_after_spaces(text, |letter| {
        is_code ^= letter == '`';
        is_code
    });
    let fitting = pieces.into_iter().flat_map(|piece| {
        let is_short = display_width(piece.trim_end()) <= room;
        split_after_spaces(piece, |_| is_short)
    });
    fitting.collect()
}

/// Splits `text` after each run of spaces. `is_protected` sees every letter in turn, and can keep a space inside its piece.
fn split_after_spaces(text: &str, mut is_protected: impl FnMut(char) -> bool) -> Vec<&str> {
    let (mut pieces, mut start, mut follows_space) = (Vec::new(), 0, false);
    for (at, letter) in text.char_indices() {
        if follows_space && letter != ' ' {
            pieces.push(&text[start..at]);
            start = at;
        }
        follows_space = !is_protected(letter) && letter == ' ';
    }
    pieces.push(&text[start..]);
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_continues_under_its_beginning() {
        let text = "short\n  undo  until then, `dotfill rollback a.sql` restores every row\n";
        let fitted = "short\n  undo  until then,\n        `dotfill rollback a.sql`\n        restores every row\n";
        assert_eq!(fit_to(40, text), fitted);
    }

    #[test]
    fn a_broken_command_is_the_same_command() {
        let command =
            r"  next  dotfill run 'it'\''s my first file.sql' --db app.db --pause-when 'SELECT 1'";
        let fitted = [
            r"  next  dotfill run \",
            r"          'it'\''s my first file.sql' \",
            r"          --db app.db --pause-when \",
            r"          'SELECT 1'",
        ];
        assert_eq!(fit_to(40, command), fitted.join("\n"));
    }

    #[test]
    fn a_word_that_is_too_long_stays_whole() {
        let path = "\u{e9}/".repeat(30);
        assert_eq!(
            fit_to(40, &format!("error: {path} is gone")),
            format!("error:\n    {path}\n    is gone")
        );
    }
}
