//! The text of a refusal: what has happened, whether anything has changed, why, and the commands to
//! run, on separate lines. JSON has the same message on one line.

use crate::ending::Failure;

/// Breaks the message after each clause, and puts each complete command on a line of its own, so
/// that it can be copied. `is_unchanged` says that the command has written nothing.
pub(super) fn lay_out(failure: &Failure, is_unchanged: bool) -> String {
    let unchanged_end = failure.unchanged_end;
    let mut lines = Vec::new();
    for clause in clauses(&failure.message, unchanged_end) {
        let mut rest = clause;
        while let Some((before, command, after)) = first_command(rest) {
            lines.extend([before.trim().to_owned(), format!("  {command}")]);
            rest = after.trim_start_matches([',', ';']);
        }
        lines.push(rest.trim().to_owned());
    }
    lines.retain(|line| !line.is_empty());

    if is_unchanged && unchanged_end.is_none() {
        lines.push("Nothing was changed.".to_owned());
    }
    lines.join("\n  ")
}

/// The parts between the semicolons of the message itself: not those of names, keys or SQL.
/// The `colon` at this byte ends a part too.
fn clauses(message: &str, colon: Option<usize>) -> Vec<&str> {
    let mut all = Vec::new();
    let mut start = 0;
    let mut quote = None;
    let mut depth = 0_usize;
    for (at, letter) in message.char_indices() {
        match letter {
            _ if quote == Some(letter) => quote = None,
            _ if quote.is_some() => {}
            '"' | '`' => quote = Some(letter),
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            ';' | ':' if depth == 0 => {
                let next = message[at + 1..].strip_prefix(' ').unwrap_or_default();
                let ends = letter == ';' || colon == Some(at);
                if ends && next.starts_with(|first: char| !first.is_ascii_uppercase()) {
                    all.push(&message[start..=at]);
                    start = at + 2;
                }
            }
            _ => {}
        }
    }
    all.push(&message[start..]);
    all
}

/// The first command in backquotes that names its database, with the text before and after it.
fn first_command(text: &str) -> Option<(&str, &str, &str)> {
    let quotes: Vec<usize> = text.match_indices('`').map(|(at, _)| at).collect();
    quotes.as_chunks::<2>().0.iter().find_map(|pair| {
        let command = &text[pair[0] + 1..pair[1]];
        // A backquote in a file's name would end the command too early.
        let is_whole = command.matches('\'').count().is_multiple_of(2) || command.contains("'\\''");
        let is_command = command.contains("dotfill ") && command.contains(" --db ") && is_whole;
        is_command.then(|| (&text[..pair[0]], command, &text[pair[1] + 1..]))
    })
}
