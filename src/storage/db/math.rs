//! The functions that the `sqlite3` shell has and the bundled `SQLite` lacks: the math functions,
//! and `REGEXP`. They are for the connections of `.sql` files, which must also run in that shell.

use std::f64::consts::{LN_2, LN_10, PI};

use regex::Regex;
use rusqlite::Connection;
use rusqlite::functions::{Context, FunctionFlags, SqlFnOutput};
use rusqlite::types::{Value, ValueRef};

use super::{DbError, Doing, SqliteVersion};

// Rust has formulas of its own for these three, whose last bits differ from those of the C library.
#[expect(unsafe_code, reason = "pure functions of the C library, which SQLite calls too")]
unsafe extern "C" {
    safe fn asinh(x: f64) -> f64;
    safe fn acosh(x: f64) -> f64;
    safe fn atanh(x: f64) -> f64;
}

type Unary = fn(f64) -> f64;
type Binary = fn(f64, f64) -> f64;

/// An INTEGER stays as it is.
const ROUNDING: [(&str, Unary); 4] =
    [("ceil", f64::ceil), ("ceiling", f64::ceil), ("floor", f64::floor), ("trunc", f64::trunc)];

/// `SQLite` stores NaN as NULL, which is also the result outside a function's domain.
const UNARY: [(&str, Unary); 20] = [
    ("ln", |x| positive(x).ln()),
    ("log", |x| positive(x).log10()),
    ("log10", |x| positive(x).log10()),
    ("log2", |x| positive(x).log2()),
    ("exp", f64::exp),
    ("sqrt", f64::sqrt),
    ("sin", f64::sin),
    ("cos", f64::cos),
    ("tan", f64::tan),
    ("asin", f64::asin),
    ("acos", f64::acos),
    ("atan", f64::atan),
    ("sinh", f64::sinh),
    ("cosh", f64::cosh),
    ("tanh", f64::tanh),
    ("asinh", |x| asinh(x)),
    ("acosh", |x| acosh(x)),
    ("atanh", |x| atanh(x)),
    ("radians", |x| x * (PI / 180.0)),
    ("degrees", |x| x * (180.0 / PI)),
];

const BINARY: [(&str, Binary); 5] = [
    ("log", |base, x| positive(x).ln() / positive(base.ln())),
    ("pow", f64::powf),
    ("power", f64::powf),
    ("mod", |x, y| x % y),
    ("atan2", f64::atan2),
];

/// Before 3.41, `SQLite` computed these from the natural logarithm.
const OLD_LOGARITHMS: [(&str, Unary); 3] = [
    ("log", |x| positive(x).ln() / LN_10),
    ("log10", |x| positive(x).ln() / LN_10),
    ("log2", |x| positive(x).ln() / LN_2),
];

/// The names of the math functions.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    let unary = ROUNDING.iter().chain(&UNARY).map(|(name, _)| *name);
    unary.chain(BINARY.map(|(name, _)| name)).chain(["pi"])
}

/// Replaces the registered functions that `version` computes differently.
pub fn imitate(conn: &Connection, version: SqliteVersion) -> Result<(), DbError> {
    for (name, function) in
        OLD_LOGARITHMS.into_iter().filter(|_| version < SqliteVersion::minor(41))
    {
        add(conn, name, 1, move |call| Ok(real(call, 0).map(function)))?;
    }
    Ok(())
}

/// Registers the functions on `conn`. Indexes, constraints and triggers may use them too.
pub fn register(conn: &Connection) -> Result<(), DbError> {
    for (name, round) in ROUNDING {
        add(conn, name, 1, move |call| {
            Ok(match numeric(call.get_raw(0)) {
                Value::Real(real) => Value::Real(round(real)),
                other => other,
            })
        })?;
    }
    for (name, function) in UNARY {
        add(conn, name, 1, move |call| Ok(real(call, 0).map(function)))?;
    }
    for (name, function) in BINARY {
        add(conn, name, 2, move |call| {
            Ok(real(call, 0).zip(real(call, 1)).map(|(x, y)| function(x, y)))
        })?;
    }
    add(conn, "pi", 0, |_| Ok(PI))?;
    add(conn, "regexp", 2, |call| {
        let (Some(pattern), Some(text)) = (text(call.get_raw(0)), text(call.get_raw(1))) else {
            return Ok(None);
        };
        let regex = call.get_or_create_aux(0, |_| Regex::new(&translate(&pattern)))?;
        Ok(Some(regex.is_match(&text)))
    })
}

fn add<T: SqlFnOutput>(
    conn: &Connection,
    name: &str,
    arguments: i32,
    function: impl Fn(&mut Context<'_>) -> rusqlite::Result<T> + Send + 'static,
) -> Result<(), DbError> {
    let flags = FunctionFlags::SQLITE_UTF8
        | FunctionFlags::SQLITE_DETERMINISTIC
        | FunctionFlags::SQLITE_INNOCUOUS;
    conn.create_scalar_function(name, arguments, flags, function).doing("register a math function")
}

fn positive(x: f64) -> f64 {
    if x > 0.0 { x } else { f64::NAN }
}

/// A number as it is, text that is wholly a number as that number, and everything else as NULL.
fn numeric(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Integer(integer) => Value::Integer(integer),
        ValueRef::Real(real) => Value::Real(real),
        ValueRef::Text(bytes) => {
            let text = str::from_utf8(bytes.trim_ascii()).unwrap_or_default();
            // Rust would also read "inf" and "nan".
            let real = text.parse().ok().filter(|_| text.contains(|c: char| c.is_ascii_digit()));
            text.parse().map_or(real.map_or(Value::Null, Value::Real), Value::Integer)
        }
        ValueRef::Null | ValueRef::Blob(_) => Value::Null,
    }
}

#[expect(clippy::cast_precision_loss, reason = "SQLite converts in the same way")]
fn real(call: &Context<'_>, argument: usize) -> Option<f64> {
    match numeric(call.get_raw(argument)) {
        Value::Integer(integer) => Some(integer as f64),
        Value::Real(real) => Some(real),
        _ => None,
    }
}

fn text(value: ValueRef<'_>) -> Option<std::borrow::Cow<'_, str>> {
    match value {
        ValueRef::Null => None,
        ValueRef::Integer(integer) => Some(integer.to_string().into()),
        ValueRef::Real(real) => Some(format!("{real:?}").into()),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => Some(String::from_utf8_lossy(bytes)),
    }
}

/// Turns a pattern of the shell into one of the `regex` crate. In the shell, `.` matches a line's
/// end, the classes `\w`, `\d` and `\s` are ASCII, and brackets neither nest nor have operators.
fn translate(pattern: &str) -> String {
    let (mut out, mut in_brackets) = ("(?s)".to_owned(), false);
    let mut rest = pattern.chars().peekable();
    while let Some(c) = rest.next() {
        match c {
            '\\' => match rest.next() {
                Some('b') => out.push_str(r"(?-u:\b)"),
                Some('w') => out.push_str("[[:word:]]"),
                Some('W') => out.push_str("[[:^word:]]"),
                Some('d') => out.push_str("[[:digit:]]"),
                Some('D') => out.push_str("[[:^digit:]]"),
                Some('s') => out.push_str("[[:space:]]"),
                Some('S') => out.push_str("[[:^space:]]"),
                next => out.extend(['\\'].into_iter().chain(next)),
            },
            '[' | '&' | '~' if in_brackets => out.extend(['\\', c]),
            '[' => {
                in_brackets = true;
                out.push(c);
                out.extend(rest.next_if_eq(&'^'));
                out.extend(rest.next_if_eq(&']'));
            }
            '{' if !in_brackets && rest.peek() == Some(&',') => out.push_str("{0"),
            _ => {
                in_brackets &= c != ']';
                out.push(c);
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_those_of_the_shell() {
        let conn = Connection::open_in_memory().expect("memory");
        register(&conn).expect("registered");
        let values = ["NULL", "0", "1", "-7", "2.5", "-0.5", "' 8 '", "'1e1'", "'inf'", "x'31'"];
        let mut expressions = vec!["pi()".to_owned(), "ceil(9007199254740993)".to_owned()];
        for x in values {
            expressions.extend(ROUNDING.iter().chain(&UNARY).map(|(f, _)| format!("{f}({x})")));
            for y in ["NULL", "0", "2", "-1.5", "'3'"] {
                expressions.extend(BINARY.iter().map(|(f, _)| format!("{f}({x}, {y})")));
            }
        }
        let patterns =
            [r"^\w+$", r"\d{2,}", "a.b", "[[&]", r"\bb\b", r"^\S{,2}$", r"[^a-z]\.", "2"];
        for text in ["'a b'", "'\u{e9}'", "'a' || char(10) || 'b'", "120", "'[1.'", "NULL"] {
            expressions.extend(patterns.map(|pattern| format!("({text}) REGEXP '{pattern}'")));
        }
        for expressions in expressions.chunks(100) {
            let line = |e: &String| format!("SELECT typeof({e}) || printf(' %.12g', {e});");
            let lines: Vec<String> = expressions.iter().map(line).collect();
            let mut shell = std::process::Command::new("sqlite3");
            let output = shell.arg(":memory:").args(&lines).output().expect("sqlite3");
            let wanted = String::from_utf8_lossy(&output.stdout);
            assert_eq!(wanted.lines().count(), lines.len(), "{output:?}");
            for (sql, wanted) in lines.iter().zip(wanted.lines()) {
                let got: String = conn.query_row(sql, [], |row| row.get(0)).expect(sql);
                // Older shells print no sign for a negative zero.
                assert_eq!(got.replace(" -0", " 0"), wanted.replace(" -0", " 0"), "{sql}");
            }
        }
    }
}
