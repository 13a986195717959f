//! A SQL file as people save it: line ends, characters that word processors put in, and what generators leave in
//! comments. Such a file reads like a clean one, or is refused with the cause.

use crate::migration::tools::down;
use crate::text::lexer::{self, Malformed};
use crate::text::tokens::Tokens;

/// What Django's `sqlmigrate` prints in place of a `RunPython` step.
const UNPRINTABLE: &str = "CANNOT BE WRITTEN AS SQL";

/// The comment at which Drizzle cuts a file into statements.
const BREAKPOINT: &str = "--> statement-breakpoint";

/// The text with LF as its line end, and with a semicolon for each breakpoint.
pub(super) fn with_plain_ends(text: &str) -> String {
    let has_only_cr = !text.trim_end().contains('\n');
    let text = if has_only_cr { text.replace('\r', "\n") } else { text.to_owned() };
    with_breakpoints_as_ends(&text)
}

/// The text that dotfill runs and stores: without what follows a heading such as `-- Down`. A problem comes with its line.
pub(super) fn clean(text: &str) -> Result<String, (usize, String)> {
    let text = down::without_headed_down(text).map_err(|error| in_line(text, error))?;
    check_characters(&down::without_marked_down(&text))?;
    Ok(text)
}

/// Refuses placeholders, and characters that `SQLite` reads differently than they look. A problem comes with its line.
pub(super) fn check_characters(sql: &str) -> Result<(), (usize, String)> {
    before_unclosed_comment(sql).and_then(check).map_err(|error| in_line(sql, error))
}

fn in_line(text: &str, Malformed { offset, problem }: Malformed) -> (usize, String) {
    (super::line_of(text, offset), problem)
}

/// The text with a semicolon in place of each breakpoint that lacks one, or that has SQL after it in its line.
fn with_breakpoints_as_ends(text: &str) -> String {
    let (mut ended, mut done) = (String::with_capacity(text.len()), 0);
    for (at, _) in text.match_indices(BREAKPOINT) {
        let part = format!("{};", &text[done..at]);
        // The added semicolon is the last token, unless the breakpoint is inside a string or a comment.
        let Ok(places) = lexer::places(&part).collect::<Result<Vec<_>, _>>() else { continue };
        let [before @ .., last] = &places[..] else { continue };
        if last.end < part.len() {
            continue;
        }
        ended.push_str(&text[done..at]);
        done = at + BREAKPOINT.len();
        let has_end = before.last().is_none_or(|token| &part[token.clone()] == ";");
        let ends_line = text[done..].lines().next().is_none_or(|rest| rest.trim().is_empty());
        ended.push_str(if has_end && ends_line { BREAKPOINT } else { ";" });
    }
    ended + &text[done..]
}

/// The text before a block comment that the end of the file closes, as in `SQLite`; all of it if there is none. Fails for
/// such a comment inside a statement, which would run without its end.
pub(super) fn before_unclosed_comment(sql: &str) -> Result<&str, Malformed> {
    let mut last = ";";
    for place in lexer::places(sql) {
        match place {
            Ok(place) => last = &sql[place],
            Err(error) if !sql[error.offset..].starts_with("/*") => break,
            Err(error) if last == ";" => return Ok(&sql[..error.offset]),
            Err(error) => {
                let problem = "this comment is never closed, so SQLite would ignore the rest of its \
                               statement; close it with */, or end the statement with ; before it";
                return Err(Malformed { problem: problem.to_owned(), ..error });
            }
        }
    }
    Ok(sql)
}

fn check(sql: &str) -> Result<(), Malformed> {
    let tokens = match Tokens::new(sql) {
        Ok(tokens) => tokens,
        // The caller reports any other error of the tokenizer.
        Err(error) => return placeholder(sql, error.offset).map_or(Ok(()), Err),
    };
    let mut end = 0;
    for at in tokens.all() {
        let place = tokens.bytes(&(at..at + 1));
        check_comments(&sql[end..place.start], end)?;
        placeholder(sql, place.start).map_or(Ok(()), Err)?;
        check_word(tokens.word(at), place.start)?;
        end = place.end;
    }
    check_comments(&sql[end..], end)
}

fn placeholder(sql: &str, offset: usize) -> Option<Malformed> {
    let rest = sql.get(offset..)?.strip_prefix("${")?;
    let name: String = rest.chars().take_while(|c| !"}\n".contains(*c)).take(80).collect();
    let problem = format!(
        "nothing gives the placeholder ${{{name}}} a value; write the value itself, or run this \
         file with the tool that replaces it"
    );
    Some(Malformed { offset, problem })
}

/// Checks what lies between two tokens, and begins at byte `start`.
fn check_comments(gap: &str, start: usize) -> Result<(), Malformed> {
    let mut offset = start;
    for line in gap.split_inclusive('\n') {
        let comment = line.split_once("--").map_or("", |(_, comment)| comment.trim_end());
        let problem = if comment.contains(UNPRINTABLE) {
            "Django could not print this step as SQL, and the file is incomplete without it; put \
             that step into a migration of its own, or write it as SQL in place of this comment"
        } else if comment.contains('\r') {
            "a carriage return (CR) without a line feed does not end a comment, so SQLite would \
             ignore what follows it; save the file with LF or CRLF line ends"
        } else if comment.contains(['\u{85}', '\u{2028}', '\u{2029}']) {
            "a Unicode line separator does not end a comment, so SQLite would ignore what follows \
             it; save the file with LF or CRLF line ends"
        } else {
            offset += line.len();
            continue;
        };
        return Err(Malformed { offset, problem: problem.to_owned() });
    }
    Ok(())
}

/// `SQLite` takes any character outside of ASCII for a letter of a name, also one that looks like a space or a quote.
fn check_word(word: &str, offset: usize) -> Result<(), Malformed> {
    if word.is_ascii() || word.starts_with(['\'', '"', '`', '[']) {
        return Ok(());
    }
    for c in word.chars() {
        let (what, remedy) = match c {
            '\u{a0}' | '\u{2007}' | '\u{202f}' => ("a no-break space", "replace it by a space"),
            '\u{feff}' => ("a byte order mark", "remove it"),
            '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2060}' => {
                ("invisible", "remove it")
            }
            '\u{2018}'..='\u{201f}' => ("a typographic quote", "replace it by ' or \""),
            '\u{2010}'..='\u{2015}' | '\u{2212}' => ("a typographic dash", "replace it by - or --"),
            _ if c.is_whitespace() => ("a Unicode space", "replace it by a space"),
            _ => continue,
        };
        let problem = format!(
            "the character U+{:04X} is {what}, which SQLite reads as part of a name; {remedy}, or \
             put the name in double quotes",
            u32::from(c)
        );
        return Err(Malformed { offset, problem });
    }
    Ok(())
}

/// Whether a text that is no migration in TOML begins like SQL.
pub(in crate::migration) fn looks_like_sql(text: &str) -> bool {
    let mut words = text.trim_start_matches('\u{feff}').split_whitespace();
    let first = words.next().filter(|_| words.next() != Some("=")).unwrap_or_default();
    let verbs = "alter begin create delete drop insert pragma replace select update with";
    first.starts_with("--")
        || first.starts_with("/*")
        || verbs.split(' ').any(|verb| first.trim_end_matches(';').eq_ignore_ascii_case(verb))
}
