//! Leaves the down sections out of a SQL file, by the rule that `run` has.
//!
//! That rule reads `SQLite`'s tokens, to which `a::text` is an error and `$$` no quote. So it gets an *outline* of
//! the file: the same bytes and lines, with the comments, and with letters in place of what it would misread.

use crate::ensure::cursor::Problem;
use crate::ensure::tokens::{Token, pieces};
use crate::migration::tools::down;

/// `text` with spaces in place of all down sections. Fails at a comment that may or may not begin one.
pub(super) fn without_down(text: &str) -> Result<String, Problem> {
    let outline = outline(text);
    let up = down::without_headed_down(&outline).map_err(|error| (error.offset, error.problem))?;
    Ok(keep_lines(text, &outline, &down::without_marked_down(&up)))
}

/// `text` with spaces in place of the down sections that a tool's exact marker begins.
pub(super) fn without_marked_down(text: &str) -> String {
    let outline = outline(text);
    keep_lines(text, &outline, &down::without_marked_down(&outline))
}

fn outline(text: &str) -> String {
    let mut outline = String::with_capacity(text.len());
    for (token, bytes) in pieces(text) {
        let (piece, after) = (&text[bytes.clone()], &text[bytes.end..]);
        match token {
            Some(Token::Word(_)) if piece.bytes().all(|byte| byte.is_ascii_alphabetic()) => {
                outline.push_str(piece);
            }
            // A quote in a down section need not be closed, and a later marker counts.
            Some(Token::Mark('(' | ')' | ',' | ';') | Token::Unclosed) => outline.push_str(piece),
            Some(_) => outline.extend(fill(piece, 'x')),
            None if piece == "\r" && !after.starts_with('\n') => outline.push('\n'),
            None if piece.starts_with("--") || piece.matches("/*").count() == 1 => {
                outline.push_str(piece);
            }
            // White space, or nested comments.
            None => outline.extend(fill(piece, ' ')),
        }
    }
    outline
}

/// `filler` for each byte of `text`, except its line feeds.
fn fill(text: &str, filler: char) -> impl Iterator<Item = char> {
    text.bytes().map(move |byte| if byte == b'\n' { '\n' } else { filler })
}

/// `text` with the lines blanked in which `up` differs from its `outline`. A marker ends a statement.
fn keep_lines(text: &str, outline: &str, up: &str) -> String {
    let mut kept = String::with_capacity(text.len());
    for (line, up) in outline.split_inclusive('\n').zip(up.split_inclusive('\n')) {
        let own = &text[kept.len()..kept.len() + line.len()];
        if line == up {
            kept.push_str(own);
        } else {
            let is_marker = up.starts_with(';');
            kept.extend(is_marker.then_some(';'));
            kept.extend(fill(own, ' ').skip(usize::from(is_marker)));
        }
    }
    kept
}
