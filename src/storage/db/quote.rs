//! Quoting of names and literals for SQL text. The only place that builds quoted SQL.

use std::fmt::Write;

/// An identifier in double quotes, with quotes inside doubled.
pub fn ident(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A text literal in single quotes, with quotes inside doubled.
pub fn text(value: &str) -> String {
    format!("'{}'", value.replace('\'', "''"))
}

/// `value` on one line, for people: what would act on a terminal is escaped as JSON escapes it.
pub fn shown(value: &str) -> String {
    visible(value, &[])
}

/// `text` with escapes in place of control characters, except those that it may `keep`, and of
/// characters that reorder text. In JSON the escapes mean the same.
pub fn visible(text: &str, keep: &[char]) -> String {
    let acts = |c: char| match c {
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            true
        }
        c => c.is_control() && !keep.contains(&c),
    };
    let mut visible = String::with_capacity(text.len());
    for c in text.chars() {
        if acts(c) {
            let _ = write!(visible, "\\u{:04x}", u32::from(c));
        } else {
            visible.push(c);
        }
    }
    visible
}

/// Items joined with commas.
pub fn list<I: IntoIterator<Item = String>>(items: I) -> String {
    let mut items = items.into_iter();
    join_list(&mut || items.next())
}

/// Compiled once, and not for each kind of iterator. A `dyn Iterator` would compile `nth` and other methods for each.
fn join_list(next: &mut dyn FnMut() -> Option<String>) -> String {
    std::iter::from_fn(next).collect::<Vec<_>>().join(", ")
}

/// Conditions joined with AND.
pub fn all<I: IntoIterator<Item = String>>(conditions: I) -> String {
    chain(conditions, " AND ")
}

/// Terms joined with an associative `operator`. `SQLite` allows an expression a depth of 1,000 and a table 2,000 columns, so
/// many terms are put in groups.
pub fn chain(terms: impl IntoIterator<Item = String>, operator: &str) -> String {
    let mut terms = terms.into_iter();
    join_chain(&mut || terms.next(), operator)
}

fn join_chain(next: &mut dyn FnMut() -> Option<String>, operator: &str) -> String {
    const FLAT_MAX: usize = 256;
    const GROUP: usize = 64;
    let terms: Vec<String> = std::iter::from_fn(next).collect();
    if terms.len() <= FLAT_MAX {
        return terms.join(operator);
    }
    let groups: Vec<String> =
        terms.chunks(GROUP).map(|some| format!("({})", some.join(operator))).collect();
    groups.join(operator)
}

/// The expression for `values` as one text: their SQL literals, with commas between.
pub fn literals(values: Vec<String>) -> String {
    let quoted: Vec<_> = values.into_iter().map(|value| format!("quote({value})")).collect();
    quoted.join(" || ',' || ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_inside_names_and_text_are_doubled() {
        assert_eq!(ident("a\"b"), "\"a\"\"b\"");
        assert_eq!(text("it's"), "'it''s'");
        assert_eq!(list(["a".to_owned(), "b".to_owned()]), "a, b");
    }

    #[test]
    fn what_acts_on_a_terminal_is_escaped() {
        assert_eq!(
            shown("a\u{1b}[2J\u{9b}\r\n\u{202e}b \u{e9}"),
            "a\\u001b[2J\\u009b\\u000d\\u000a\\u202eb \u{e9}"
        );
        assert_eq!(visible("a\n\tb\u{7f}", &['\n', '\t']), "a\n\tb\\u007f");
    }
}
