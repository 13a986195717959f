//! Asks `PostgreSQL` whether two texts are the same expression on a table, without writing anything.
//!
//! The server accepts `SELECT DISTINCT a FROM t ORDER BY b` only if `b` is `a`. It decides that when it parses
//! the statement: after it has resolved names, types and literals, and before it simplifies anything. So it
//! compares what it would store for an index or a check. The statement never runs.

use super::table::Table;
use super::tokens::{Placed, Token, is_enclosed, placed};
use super::{Fault, Session};

/// An expression of a file, and the one that the server prints for the existing object.
pub(super) struct Pair {
    pub written: String,
    pub printed: String,
}

/// Whether the two texts of each pair are certainly the same expression on `table`.
pub(super) fn are_same(session: &Session, table: &Table, pairs: &[Pair]) -> Result<bool, Fault> {
    let pairs: Vec<_> = pairs.iter().filter(|pair| pair.written != pair.printed).collect();
    if pairs.is_empty() {
        return Ok(true);
    } else if !pairs.iter().all(|pair| is_enclosed(&pair.written)) {
        return Ok(false);
    }
    let (mut known, mut asked) = (Vec::new(), Vec::new());
    for (n, Pair { written, printed }) in pairs.into_iter().enumerate() {
        // Any type can be tested for NULL. The number keeps one pair from matching another.
        let tagged = |text: &str| format!("(({text}\n) IS NULL AND {n} = {n})");
        known.extend([tagged(printed), tagged(&as_first_parsed(printed))]);
        asked.push(tagged(written));
    }
    let (known, asked, table) = (known.join(", "), asked.join(", "), table.quoted());
    let sql = format!(
        "/* compare definitions */ SELECT DISTINCT {known} FROM ONLY {table} ORDER BY {asked}"
    );
    match session.parse(&sql) {
        Err(fault) if fault.may_pass() => Err(fault),
        parsed => Ok(parsed.is_ok()),
    }
}

/// A printed expression, with casts added that change no value. The parser rearranges two things that the
/// server prints, and these casts give them the form that they have when people write them.
/// - `(a AND b) AND c`, from a leading `BETWEEN`, would become one list.
/// - The cast of the array from `IN` on a `varchar` would move to its elements, as it has in a restored dump.
fn as_first_parsed(printed: &str) -> String {
    const VARCHAR: &str = ": : character varying";
    let (tokens, mut text) = (placed(printed), printed.to_owned());
    let element = format!("( ' {VARCHAR} ) : : text");
    let cast_array = format!("{VARCHAR} ] ) : : text [ ]");
    // From the end, so that the places of earlier tokens stay.
    for n in (0..tokens.len()).rev() {
        let rest = &tokens[n..];
        if starts_with(rest, ") AND") || starts_with(rest, ") OR") {
            text.insert_str(rest[0].bytes.end, "::boolean");
        } else if starts_with(rest, &cast_array) {
            text.insert_str(rest[4].bytes.end, "::character varying[]");
        } else if starts_with(rest, "ARRAY [") {
            // An element has ten tokens, and a comma or the bracket follows it.
            let elements =
                rest[2..].as_chunks::<11>().0.iter().take_while(|one| starts_with(*one, &element));
            let mut literals = Vec::new();
            for one in elements {
                literals.push(&printed[one[1].bytes.start..one[5].bytes.end]);
                if one[10].token == Token::Mark(']') {
                    let array = format!("ARRAY[{}]::character varying[]", literals.join(", "));
                    let place = rest[0].bytes.start..one[10].bytes.end;
                    text.replace_range(place, &format!("({array})::text[]"));
                }
                if one[10].token != Token::Mark(',') {
                    break;
                }
            }
        }
    }
    text
}

/// Whether `tokens` begin with the words and marks of `pattern`, in which `'` is any literal.
fn starts_with(tokens: &[Placed], pattern: &str) -> bool {
    let mut tokens = tokens.iter();
    pattern.split(' ').all(|part| match tokens.next().map(|one| &one.token) {
        Some(Token::Word(word)) => word == part,
        Some(Token::Mark(mark)) => part.chars().eq([*mark]),
        Some(Token::Literal) => part == "'",
        _ => false,
    })
}
