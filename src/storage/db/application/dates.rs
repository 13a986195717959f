//! The formats, modifiers and times for which the date functions of another `SQLite` are known to give our results.
//!
//! A version returns NULL for a format or a modifier that it lacks. Versions also differ in how they round the digits beyond a
//! millisecond, for a day that its month lacks, for 24:00, and in the first centuries.

use rusqlite::Row;
use rusqlite::types::ValueRef;

use super::definition::is_in;
use super::values::Values;
use super::{SqliteVersion, VersionRange};
use crate::db::DbError;
use crate::db::quote::text;
use crate::db::sql_tokens::{Token, spelling};

pub(super) const FUNCTIONS: &str = "date time datetime strftime unixepoch julianday";

/// The conversions of `strftime()`, by the first minor version that agrees. `%J` writes a REAL as text.
const CONVERSIONS: [(u32, &str); 4] =
    [(0, "dfHjmMsSwWY%"), (44, "eFIklpPRTu"), (46, "GgUV"), (53, "J")];
/// The same for the modifiers without a number.
const MODIFIERS: [(u32, &[&str]); 4] = [
    (0, &["unixepoch", "start of day", "start of month", "start of year"]),
    (38, &["auto", "julianday"]),
    (42, &["subsec", "subsecond"]),
    (46, &["ceiling", "floor"]),
];
/// The units of a shift, and how many of each make about 400 years.
const UNITS: [(&str, u64); 6] = [
    ("second", 12_600_000_000),
    ("minute", 210_000_000),
    ("hour", 3_500_000),
    ("day", 146_000),
    ("month", 4800),
    ("year", 400),
];
/// About the year 1000, from which no such shift reaches the first centuries.
const YEAR_MIN: u32 = 1000;
const EPOCH_MIN: f64 = -3e10;
const EARLY_JULIAN_DAYS: std::ops::Range<f64> = 0.0..2_086_302.0;

/// How much of a time a result shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Precision {
    Minutes,
    Seconds,
    Fraction,
}

/// What is known of a call before its rows are read.
#[derive(Debug)]
struct Call {
    versions: VersionRange,
    precision: Precision,
    /// Whether it computes with the time, and does not only print its fields.
    calculates: bool,
    has_modifiers: bool,
    /// Whether a number is certain to count seconds since 1970.
    is_epoch: bool,
}

impl Values<'_> {
    /// Describes an argument of the date function `name`, in any row of `table`, for which the application may get another result.
    pub(super) fn find_unknown_date(
        &self,
        table: &str,
        name: &str,
        arguments: &[&[Token]],
    ) -> Result<Option<String>, DbError> {
        let versions = self.versions;
        let (format, arguments) = match (name, arguments) {
            ("strftime", [format, rest @ ..]) => (literal(format), rest),
            ("date", _) => (Some(""), arguments),
            ("time" | "datetime", _) => (Some("%S"), arguments),
            _ => (Some("%s"), arguments),
        };
        let Some(conversions) = format.and_then(|format| list_conversions(format, versions.oldest))
        else {
            return Ok(Some("that format".to_owned()));
        };
        let Some((time, modifiers)) = arguments.split_first() else { return Ok(None) };
        let mut literals = modifiers.iter().filter_map(|modifier| literal(modifier));
        if let Some(unknown) = literals.find(|modifier| !is_known_modifier(modifier, versions)) {
            return Ok(Some(format!("the modifier '{unknown}'")));
        }

        let shows = |these: &str| conversions.iter().any(|one| these.contains(*one));
        let call = Call {
            versions,
            precision: match (shows("fsJ"), shows("ST")) {
                (true, _) => Precision::Fraction,
                (false, true) => Precision::Seconds,
                (false, false) => Precision::Minutes,
            },
            calculates: shows("jwWuGgUV"),
            has_modifiers: !modifiers.is_empty(),
            is_epoch: modifiers
                .first()
                .and_then(|first| literal(first))
                .is_some_and(|it| it.eq_ignore_ascii_case("unixepoch")),
        };
        let computed = modifiers.iter().filter(|modifier| literal(modifier).is_none());
        let terms: Vec<_> = std::iter::once(time).chain(computed).map(|it| spelling(it)).collect();
        let describe = |row: &Row<'_>| call.describe_unknown(row, terms.len());
        self.search_rows(table, (&terms.join(", "), "true"), &format!("{call:?}"), &describe)
    }
}

impl Call {
    /// `row` has the time and the computed modifiers.
    fn describe_unknown(&self, row: &Row<'_>, terms: usize) -> rusqlite::Result<Option<String>> {
        for at in 0..terms {
            let value = row.get_ref(at)?;
            let is_known = match value {
                ValueRef::Null => true,
                ValueRef::Text(text) if at > 0 => {
                    str::from_utf8(text).is_ok_and(|it| is_known_modifier(it, self.versions))
                }
                _ if at > 0 => false,
                ValueRef::Integer(_) => self.knows_number(row.get(at)?),
                ValueRef::Real(number) => self.knows_fractions() && self.knows_number(number),
                ValueRef::Text(text) | ValueRef::Blob(text) => self.knows_text(text),
            };
            if !is_known {
                let shown = match value {
                    ValueRef::Text(bytes) | ValueRef::Blob(bytes) => {
                        text(&String::from_utf8_lossy(&bytes[..bytes.len().min(60)]))
                    }
                    _ => row.get::<_, f64>(at)?.to_string(),
                };
                return Ok(Some(format!("the value {shown}")));
            }
        }
        Ok(None)
    }

    fn knows_fractions(&self) -> bool {
        self.versions.oldest >= SqliteVersion::minor(40)
    }

    fn knows_number(&self, number: f64) -> bool {
        number >= EPOCH_MIN && (self.is_epoch || !EARLY_JULIAN_DAYS.contains(&number))
    }

    fn knows_text(&self, text: &[u8]) -> bool {
        if let Some(time) = Time::parse(text) {
            return self.knows_time(&time);
        }
        if let Some(whole) =
            str::from_utf8(text).ok().filter(|it| it.len() < 16 && it.parse::<i64>().is_ok())
        {
            return whole.parse().is_ok_and(|number| self.knows_number(number));
        }
        // No version reads such a text as a time.
        let is_foreign = |byte: &u8| {
            byte.is_ascii_graphic() && !b"0123456789:-+.TZzEe".contains(byte) || !byte.is_ascii()
        };
        text.is_empty() || !text.contains(&0) && text.iter().any(is_foreign)
    }

    fn knows_time(&self, time: &Time<'_>) -> bool {
        let &Time { date: [year, month, day], clock: [hour, minute, second], fraction, has_offset } =
            time;
        if !(1..=12).contains(&month)
            || !(1..=31).contains(&day)
            || hour > 24
            || minute.max(second) > 59
        {
            return true;
        }
        let is_shifted = self.has_modifiers || has_offset;
        // Go stores this date for a time that was never set.
        let is_early = year < YEAR_MIN && (is_shifted || self.calculates || time.date != [1, 1, 1]);
        if is_early || hour == 24 || day > count_days(year, month) {
            return false;
        }
        let exact_digits = if self.knows_fractions() { 3 } else { 0 };
        if self.versions.oldest.computes_like_own()
            || fraction.iter().skip(exact_digits).all(|digit| *digit == b'0')
        {
            return true;
        }
        let may_carry = second == 59 && fraction.starts_with(b"999");
        // Later versions compute the last days of a month again.
        let is_recomputed = day > 28
            && (hour, minute) == (23, 59)
            && self.versions.newest >= SqliteVersion::minor(41);
        match self.precision {
            Precision::Fraction => false,
            _ if self.has_modifiers => false,
            Precision::Seconds if has_offset => false,
            _ => !may_carry || !(has_offset || self.calculates || is_recomputed),
        }
    }
}

/// A time in one of the usual ISO forms.
struct Time<'t> {
    date: [u32; 3],
    clock: [u32; 3],
    fraction: &'t [u8],
    has_offset: bool,
}

impl<'t> Time<'t> {
    fn parse(mut rest: &'t [u8]) -> Option<Self> {
        let mut time = Self { date: [2000, 1, 1], clock: [0; 3], fraction: &[], has_offset: false };
        if rest.get(2) != Some(&b':') {
            time.date =
                [take(&mut rest, b"", 4)?, take(&mut rest, b"-", 2)?, take(&mut rest, b"-", 2)?];
            rest = match rest {
                [] => return Some(time),
                [b' ' | b'T', clock @ ..] => clock,
                _ => return None,
            };
        }
        time.clock = [take(&mut rest, b"", 2)?, take(&mut rest, b":", 2)?, 0];
        if let Some(second) = take(&mut rest, b":", 2) {
            time.clock[2] = second;
            if let [b'.', digits @ ..] = rest {
                (time.fraction, rest) =
                    digits.split_at(digits.iter().take_while(|it| it.is_ascii_digit()).count());
                (1..=9).contains(&time.fraction.len()).then_some(())?;
            }
        }
        match rest.trim_ascii_start() {
            [] | [b'Z' | b'z'] => Some(time),
            [b'+' | b'-', offset @ ..]
                if offset.iter().all(|it| it.is_ascii_digit() || *it == b':') =>
            {
                Some(Self { has_offset: offset != b"00:00", ..time })
            }
            _ => None,
        }
    }
}

/// Takes `prefix` and a number of so many `digits` from the start of `rest`.
fn take(rest: &mut &[u8], prefix: &[u8], digits: usize) -> Option<u32> {
    let (number, after) = rest.strip_prefix(prefix)?.split_at_checked(digits)?;
    let number = number
        .iter()
        .try_fold(0, |sum, digit| Some(sum * 10 + char::from(*digit).to_digit(10)?))?;
    *rest = after;
    Some(number)
}

fn count_days(year: u32, month: u32) -> u32 {
    let is_leap = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
    match month {
        2 => 28 + u32::from(is_leap),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

/// The text of an argument that is a string literal.
fn literal(argument: &[Token]) -> Option<&str> {
    let [(token, _)] = argument else { return None };
    token.strip_prefix('\'')?.strip_suffix('\'')
}

/// The conversions in a format, if `version` agrees about all of them.
fn list_conversions(format: &str, version: SqliteVersion) -> Option<Vec<char>> {
    let (mut found, mut characters) = (Vec::new(), format.chars());
    while characters.any(|character| character == '%') {
        let conversion = characters.next()?;
        let (minor, _) = CONVERSIONS.iter().find(|(_, all)| all.contains(conversion))?;
        found.push((version >= SqliteVersion::minor(*minor)).then_some(conversion)?);
    }
    Some(found)
}

fn is_known_modifier(modifier: &str, versions: VersionRange) -> bool {
    let modifier = modifier.to_ascii_lowercase();
    if modifier == "floor" && versions.has_later_corrections() {
        return false;
    }
    if let Some((minor, _)) = MODIFIERS.iter().find(|(_, all)| all.contains(&modifier.as_str())) {
        return versions.oldest >= SqliteVersion::minor(*minor);
    }
    let unsigned = modifier.strip_prefix(['+', '-']).unwrap_or(&modifier);
    match unsigned.split_once(' ') {
        Some(("weekday", day)) => unsigned == modifier && is_in("0 1 2 3 4 5 6", day),
        Some((amount, unit)) => {
            let unit = unit.strip_suffix('s').unwrap_or(unit);
            let amount = amount.parse::<u64>().ok().filter(|_| !amount.starts_with('+'));
            UNITS.iter().any(|(name, most)| *name == unit && amount.is_some_and(|it| it <= *most))
        }
        None => {
            let is_clock =
                |time: Time<'_>| time.clock[0] < 24 && time.clock[1].max(time.clock[2]) < 60;
            let has_shape = unsigned.bytes().all(|it| it.is_ascii_digit() || it == b':');
            has_shape && Time::parse(unsigned.as_bytes()).is_some_and(is_clock)
        }
    }
}
