//! Replaces `'now'` and each uncorrelated subquery by a literal, so that every batch of a statement, also after a
//! restart, sees the same value.

use std::ops::Range;

use rusqlite::Connection;

use crate::db::quote::text;
use crate::db::{self, Affinity, Datum};
use crate::migration::script::ParsedSql;
use crate::text::tokens::{Span, Tokens};

/// `sql` with each time that a date function is given passed through `_dotfill_now`.
pub fn with_one_instant(sql: &ParsedSql) -> ParsedSql {
    let tokens = sql.tokens();
    let mut edits = Vec::new();
    for call in sql.calls() {
        let at = call.at;
        let clock = db::clock::CLOCKS.iter().find(|(name, ..)| *name == call.name);
        // A table, a type or a WITH clause may have such a name, too.
        let is_name = tokens.is_any(at.wrapping_sub(1), "into as with recursive");
        let Some(&(_, time, modifier)) = clock.filter(|_| !is_name) else { continue };
        let arguments = tokens.items(tokens.inside(at + 1));
        if arguments.len() == time {
            let end = tokens.bytes(&(at..tokens.close(at + 1) + 1)).end - 1;
            let comma = if time > 0 { ", " } else { "" };
            edits.push((end..end, format!("{comma}_dotfill_now('now')")));
        }
        for argument in arguments.into_iter().take(modifier).skip(time) {
            let Range { start, end } = tokens.bytes(&argument);
            if argument.len() == 1 && tokens.is_any(argument.start, "'subsec' 'subsecond'") {
                edits.push((start..start, "_dotfill_now('now'), ".to_owned()));
            } else {
                edits.extend([
                    (start..start, "_dotfill_now(".to_owned()),
                    (end..end, ")".to_owned()),
                ]);
            }
        }
    }
    sql.edited(edits)
}

/// The result of [`with_one_instant`] with the instant `now` as a literal, so that it needs none of our functions.
pub fn with_literal_instant(sql: &str, now: &str) -> String {
    let sql = ParsedSql::new(sql);
    let tokens = sql.tokens();
    let times = sql.calls().iter().filter(|call| call.name == "_dotfill_now");
    let times: Vec<Span> = times.map(|call| tokens.inside(call.at + 1)).collect();
    let edit = |at: usize| {
        let value = match tokens.word(at).to_ascii_lowercase().as_str() {
            "'now'" if times.iter().any(|time| time.contains(&at)) => text(&format!("{now}Z")),
            "_dotfill_now" => String::new(),
            "current_timestamp" => text(now.get(..19)?),
            "current_date" => text(now.get(..10)?),
            "current_time" => text(now.get(11..19)?),
            _ => return None,
        };
        Some((tokens.bytes(&(at..at + 1)), value))
    };
    tokens.replaced(tokens.all().filter_map(edit).collect())
}

/// The largest value that takes the place of its subquery, in bytes.
const CONSTANT_BYTES_MAX: usize = 64 << 10;

/// A subquery of one column that refers to nothing outside of itself.
pub struct Constant {
    place: Range<usize>,
    /// Selects its value.
    pub select: String,
    affinity: Affinity,
}

/// The opening parentheses of the outermost subqueries in `span` that compile on their own after `with`.
pub fn uncorrelated(
    scratch: &Connection,
    tokens: &Tokens<'_>,
    span: Span,
    with: &str,
) -> Vec<usize> {
    let (mut found, mut at) = (Vec::new(), span.start);
    while at < span.end {
        if tokens.is_subquery(at) {
            let subquery = tokens.text(at..tokens.close(at) + 1);
            let is_alone = scratch.prepare(&format!("{with} SELECT 1 FROM {subquery}")).is_ok();
            found.extend(is_alone.then_some(at));
            // Names inside of a WITH clause may mean something else outside of it.
            if is_alone || tokens.is(at + 1, "with") {
                at = tokens.close(at);
            }
        } else if tokens.is(at, "with") {
            break;
        }
        at += 1;
    }
    found
}

/// The constants of a statement that begins with the clause `with`.
pub fn constants(scratch: &Connection, tokens: &Tokens<'_>, with: &str) -> Vec<Constant> {
    let first = Tokens::new(with).map_or(0, |with| with.all().end);
    let constant = |open: usize| {
        let before = (0..open).rev().find(|at| !tokens.is(*at, "("))?;
        if tokens.is_any(before, "in exists from join as") {
            return None;
        }
        let span = open..tokens.close(open) + 1;
        let (place, text) = (tokens.bytes(&span), tokens.text(span));
        let select = format!("{with} SELECT {text} AS value");
        // After a comma it may be a table of a FROM clause.
        scratch.prepare(&tokens.replaced(vec![(place.clone(), "(NULL)".to_owned())])).ok()?;
        let made = format!("CREATE TEMP TABLE _dotfill_constant AS {select} LIMIT 0");
        scratch.execute_batch(&made).ok()?;
        let declared = "SELECT type FROM pragma_table_info('_dotfill_constant')";
        let declared = scratch.query_row(declared, [], |row| row.get::<_, String>(0));
        scratch.execute_batch("DROP TABLE temp._dotfill_constant").ok()?;
        Some(Constant { place, select, affinity: Affinity::of(&declared.ok()?, false) })
    };
    let subqueries = uncorrelated(scratch, tokens, first..tokens.all().end, with);
    subqueries.into_iter().filter_map(constant).collect()
}

impl Constant {
    /// The edit that puts `value` in its place. `None` if no expression has that value with the subquery's affinity.
    pub fn edit(&self, value: &Datum) -> Option<(Range<usize>, String)> {
        let bytes = db::encoded(std::slice::from_ref(value));
        let call = format!("_dotfill_constant(x'{}')", db::hex(&bytes));
        let text = match (self.affinity, value) {
            _ if bytes.len() > CONSTANT_BYTES_MAX => return None,
            (Affinity::Blob, _) | (_, Datum::Null) => format!(" {call} "),
            (Affinity::Text, Datum::Text(_))
            | (Affinity::Integer | Affinity::Numeric, Datum::Integer(_))
            | (Affinity::Real | Affinity::Numeric, Datum::Real(_)) => {
                format!(" CAST({call} AS {}) ", self.affinity.declaration())
            }
            _ => return None,
        };
        Some((self.place.clone(), text))
    }
}
