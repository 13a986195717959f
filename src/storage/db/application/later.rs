//! The values that `SQLite` 3.55 treats differently from ours, as conditions on the rows. [`super::entries`] searches for them,
//! and knows the functions that 3.55 has corrected for all values.
//!
//! - A REAL literal as the default of a text column shows as the text of its value, and no longer as it is spelled.
//! - The text `Inf` is a number in calculations and conditions, where ours reads 0.
//! - A negative zero and the REAL -2^63 stay REAL in a numeric column, where ours stores an integer.
//! - JSON5 may have a key such as `null` without quotes. Large hexadecimal numbers and a line break after a backslash differ too.

use super::definition::{Column, is_in, word};
use super::entries::{OF_NUMBERS, calls, quoted, split_arrow};
use super::readings::JSON_READERS;
use super::values::{is_real_literal, is_short};
use crate::db::Affinity;
use crate::db::sql_tokens::{Token, items, spelling};

pub(super) const KEPT_REAL: &str = "a negative zero or the REAL -2^63";
pub(super) const INFINITY: &str = "a number that is read from text, such as 'Inf'";
pub(super) const JSON5: &str = "rare JSON5, such as {null:1} or a hexadecimal number";

/// Words after which a text is read as a number, apart from calculations.
const CONDITIONS: &str = "where when not and or if iif";
/// Words after which an operand begins that no other operator claims, and the operators that read no text as a number.
const OPENING: &str = "where when not and or ( ,";
const COMPARING: &str = "= != < <= > >= is isnull notnull not in between like glob";
/// Functions whose result may be a part of their text.
const CUTTING: &str = "concat format json_extract ltrim printf replace rtrim substr substring trim";

/// Whether a row that is older than its column shows the same for this default.
pub(super) fn is_stable_default(default: &[Token], affinity: Affinity) -> bool {
    default.iter().filter(|token| is_real_literal(token)).all(|(literal, _)| {
        // This is a hexadecimal integer.
        let Ok(real) = literal.parse::<f64>() else { return true };
        let is_negative_zero = real == 0.0 && default.iter().any(|(token, _)| token == "-");
        !is_negative_zero
            && (affinity != Affinity::Text || is_short(real) && format!("{real:?}") == *literal)
    })
}

/// The condition that `column` has a REAL which ours would make an integer, if that can change `expression`.
pub(super) fn kept_real_sql(expression: &[Token], column: &Column<'_>) -> Option<String> {
    let shows_sign = expression.iter().any(|(token, _)| is_in("atan2 pow power", token));
    let is_numeric = matches!(column.affinity(), Affinity::Integer | Affinity::Numeric);
    let value = match column.generated() {
        Some((generated, false)) => format!("({})", spelling(generated)),
        _ => quoted(column.name()?),
    };
    // A connection without the math functions cannot see the sign of a zero.
    let sign = if shows_sign { format!(" AND atan2({value}, -1) < 0") } else { String::new() };
    (shows_sign || is_numeric).then(|| {
        format!(
            "typeof({value}) = 'real' AND ({value} = 0{sign} OR {value} = -9223372036854775808)"
        )
    })
}

/// The conditions that one of the `columns`, or a part of `expression`, is a text that only 3.55 reads as a number.
pub(super) fn infinity_sql<'c>(
    expression: &[Token],
    columns: impl Iterator<Item = &'c str>,
) -> Vec<String> {
    let reads_numbers = expression.iter().enumerate().any(|(at, (token, _))| {
        is_in(OF_NUMBERS, token)
            || is_in(CONDITIONS, token)
            || token == "as" && word(expression, at + 1) != "text"
    });
    let parts = (0..expression.len()).filter_map(|at| match word(expression, at) {
        "->>" => Some(split_arrow(expression, at).1),
        name if word(expression, at + 1) == "(" && is_in(CUTTING, name) => {
            Some(&expression[at..expression.len() - items(&expression[at..]).1.len()])
        }
        _ => None,
    });
    let converted =
        calls(expression).filter(|(name, _)| *name == "cast").filter_map(|(_, whole)| {
            let whole = *whole.first()?;
            Some(&whole[..whole.iter().rposition(|(token, _)| token == "as")?])
        });
    let columns = columns.filter(|name| !is_only_compared(expression, name));
    let values = columns.map(quoted).chain(parts.chain(converted).map(spelling));
    let is_infinite = |value: String| {
        format!(
            "typeof({value}) IN ('text', 'blob') \
             AND ltrim(CAST({value} AS TEXT), char(9, 10, 11, 12, 13, 32, 43, 45)) = 'inf' COLLATE NOCASE"
        )
    };
    if reads_numbers { values.map(is_infinite).collect() } else { Vec::new() }
}

/// Whether `expression` has the column `name` only on the left of comparisons. No affinity makes a number of `Inf`, but
/// `IS TRUE` does.
fn is_only_compared(expression: &[Token], name: &str) -> bool {
    let is_compared = |at: usize| {
        (at == 0 || is_in(OPENING, word(expression, at - 1)))
            && is_in(COMPARING, word(expression, at + 1))
    };
    let mut places = (0..expression.len()).filter(|at| word(expression, *at) == name).peekable();
    places.peek().is_some()
        && places.all(is_compared)
        && !expression.iter().any(|(token, _)| is_in("true false", token))
}

/// The conditions that a JSON function in `expression` gets such JSON5. Ours fails for a key such as `null`, so that only
/// matters to `json_valid()`.
pub(super) fn json5_sql(expression: &[Token]) -> Vec<String> {
    let has_any = |json: &str, parts: &str| {
        let tests = parts.split(' ').map(|part| format!("instr(lower({json}), {part})"));
        tests.collect::<Vec<_>>().join(" OR ")
    };
    let is_read_differently = |json: &[Token]| {
        let json = format!("({})", spelling(json));
        let parts = has_any(&json, "'0x' char(92,10) char(92,13) char(92,8232) char(92,8233)");
        format!(
            "typeof({json}) = 'text' AND NOT json_valid({json}) AND ({parts}) AND json_valid({json}, 2)"
        )
    };
    let arrows = (0..expression.len()).filter(|at| is_in("-> ->>", word(expression, *at)));
    let mut conditions: Vec<_> =
        arrows.map(|at| is_read_differently(split_arrow(expression, at).0)).collect();
    for (name, arguments) in calls(expression) {
        match (name, &arguments[..]) {
            ("json_valid", [json, _]) => {
                let json = format!("({})", spelling(json));
                let keys = has_any(&json, "'null' 'true' 'false' 'nan' 'inf'");
                conditions.push(format!(
                    "instr({json}, '{{') AND NOT json_valid({json}, 6) AND ({keys})"
                ));
            }
            (_, [json, ..])
                if name == "json" || name.starts_with("json") && is_in(JSON_READERS, name) =>
            {
                conditions.push(is_read_differently(json));
            }
            _ => {}
        }
    }
    conditions
}
