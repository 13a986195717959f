//! Replaces parts of a text, and shortens a text for a message.

use std::ops::Range;

/// Replaces ranges of bytes, which must not overlap. Insertions at the same place keep their order.
pub fn replace_ranges(text: &str, mut edits: Vec<(Range<usize>, String)>) -> String {
    edits.sort_by_key(|(place, _)| (place.start, place.end));
    let (mut edited, mut done) = (String::with_capacity(text.len()), 0);
    for (place, replacement) in edits {
        edited.push_str(text.get(done..place.start).unwrap_or_default());
        edited.push_str(&replacement);
        done = place.end;
    }
    edited + &text[done..]
}

/// Puts `text` on one line, and cuts it off after `chars_max` characters.
pub fn shorten_to_line(text: &str, chars_max: usize) -> String {
    let line = text.split_whitespace().take(chars_max).collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line,
    }
}

/// Replaces the middle of a long message by `mark`. Its cause and its remedy are at its ends.
pub fn shorten_middle(message: &str, bytes_max: usize, mark: &str) -> String {
    if message.len() <= bytes_max {
        return message.to_owned();
    }
    let start = message.floor_char_boundary(bytes_max / 2);
    let end = message.ceil_char_boundary(message.len() - bytes_max / 2);
    format!("{} {mark} {}", &message[..start], &message[end..])
}
