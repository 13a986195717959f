//! Date functions that may not read the clock or the time zone through the data.
//!
//! `SQLite` knows that `date('now')` is not deterministic only when it meets it in a row, and then
//! refuses it in indexes, constraints and generated columns alone. An UPDATE would write what the
//! clock says: another value on every replica and at each derivation. So the times and modifiers
//! that an expression of a migration takes from the row pass through functions of ours, which fail
//! for what reads the clock. They cost a call each; an expression without dates is left as it is.

use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;
use rusqlite::types::{ToSqlOutput, ValueRef};

use super::sql_tokens::{Token, items, tokens};
use super::{DbError, Doing};
use crate::text::edit::replace_ranges;

/// The date functions, with the first of their arguments that is a time, and the first modifier.
pub const CLOCKS: [(&str, usize, usize); 7] = [
    ("date", 0, 1),
    ("time", 0, 1),
    ("datetime", 0, 1),
    ("julianday", 0, 1),
    ("unixepoch", 0, 1),
    ("strftime", 1, 2),
    ("timediff", 0, 2),
];

/// Our functions, with the texts for which each of them fails.
const GUARDS: [(&str, &[&str]); 2] = [
    ("_dotfill_time", &["now", "subsec", "subsecond"]),
    ("_dotfill_modifier", &["localtime", "utc"]),
];

/// Whether a date function among `tokens` reads the clock whatever the row holds: it has no time, or a constant that
/// [`guarded`] would refuse as a value.
pub fn is_read_by_constant(tokens: &[Token]) -> bool {
    let is_refused = |argument: &&[Token]| {
        let text = if let [(only, _)] = argument { only.trim_matches('\'') } else { "" };
        let mut refused = GUARDS.iter().flat_map(|(_, texts)| texts.iter());
        argument.is_empty() || refused.any(|one| one.eq_ignore_ascii_case(text))
    };
    tokens.windows(2).enumerate().any(|(at, pair)| {
        let clock = CLOCKS.iter().find(|(name, ..)| *name == pair[0].0 && pair[1].0 == "(");
        clock.is_some_and(|(_, time, _)| {
            let arguments = items(&tokens[at..]).0;
            arguments.len() <= *time || arguments.iter().any(is_refused)
        })
    })
}

/// `expression`, which fails for a row that has a date function read the clock.
pub fn guarded(expression: &str) -> String {
    let tokens = tokens(expression);
    let mut inserts = Vec::new();
    for (i, pair) in tokens.windows(2).enumerate() {
        let clock = CLOCKS.iter().find(|(name, ..)| *name == pair[0].0);
        let (Some((_, time, modifier)), "(") = (clock, pair[1].0.as_str()) else { continue };
        for (at, argument) in items(&tokens[i..]).0.into_iter().enumerate().skip(*time) {
            let guard = GUARDS[usize::from(at >= *modifier)].0;
            match argument {
                // A constant was judged with the expression; a type may be called DATE(8).
                [(only, _)] if only.starts_with(|c: char| c == '\'' || c.is_ascii_digit()) => {}
                [] => {}
                [(_, first), ..] => {
                    let last = argument.last().map_or(first.end, |(_, last)| last.end);
                    inserts.push((first.start..first.start, format!("{guard}(")));
                    inserts.push((last..last, ")".to_owned()));
                }
            }
        }
    }
    replace_ranges(expression, inserts)
}

/// Registers the functions that [`guarded`] calls.
pub fn register(conn: &Connection) -> Result<(), DbError> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
    for (name, refused) in GUARDS {
        conn.create_scalar_function(name, 1, flags, move |context| {
            let (ValueRef::Text(text) | ValueRef::Blob(text)) = context.get_raw(0) else {
                return Ok(ToSqlOutput::Arg(0));
            };
            // The date functions read up to the first NUL.
            let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
            match refused.iter().find(|word| text.eq_ignore_ascii_case(word.as_bytes())) {
                None => Ok(ToSqlOutput::Arg(0)),
                Some(word) => Err(rusqlite::Error::UserFunctionError(
                    format!(
                        "a date function reads the clock or the time zone, because the row \
                         contains '{word}': each run or replica would derive a different value"
                    )
                    .into(),
                )),
            }
        })
        .doing("register dotfill's functions")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_modifiers_of_the_row_are_guarded() {
        for (expression, want) in [
            ("lower(a)", "lower(a)"),
            ("date || 'date(x)'", "date || 'date(x)'"),
            ("date('2024-01-01', '+1 day')", "date('2024-01-01', '+1 day')"),
            ("CAST(a AS DATE(8))", "CAST(a AS DATE(8))"),
            ("unixepoch( due -- why\n)", "unixepoch( _dotfill_time(due) -- why\n)"),
            (
                "\"DateTime\"(a, b || 'x', '1 day')",
                "\"DateTime\"(_dotfill_time(a), _dotfill_modifier(b || 'x'), '1 day')",
            ),
            ("strftime(f, a)", "strftime(f, _dotfill_time(a))"),
            ("timediff(a, '2024')", "timediff(_dotfill_time(a), '2024')"),
            (
                "date(datetime(max(a, b)), m)",
                "date(_dotfill_time(datetime(_dotfill_time(max(a, b)))), _dotfill_modifier(m))",
            ),
        ] {
            assert_eq!(guarded(expression), want);
        }
    }

    #[test]
    fn a_value_passes_as_it_is_unless_it_reads_the_clock() {
        let conn = Connection::open_in_memory().expect("memory");
        register(&conn).expect("registered");
        let get = |value: &str| {
            let sql = guarded(&format!("datetime(v, m) IS datetime({value})"));
            let from = format!(
                "SELECT {sql} FROM (SELECT column1 AS v, column2 AS m FROM (VALUES ({value})))"
            );
            conn.query_row(&from, [], |row| row.get::<_, bool>(0))
        };
        for value in
            ["'2024-01-02', '+1 day'", "1700000000, 'unixepoch'", "2460000.5, NULL", "NULL, ''"]
        {
            assert_eq!(get(value), Ok(true), "{value}");
        }
        for value in ["'NOW', '1 day'", "x'6e6f77', ''", "'2024-01-02', 'LocalTime'", "0, 'utc'"] {
            assert!(get(value).is_err(), "{value}");
        }
    }
}
