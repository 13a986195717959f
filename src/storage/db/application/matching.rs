//! Fails a write whose index entry needs `LIKE` or `GLOB` to match a BLOB. [`super::values`] says why, and searches the rows
//! before a command begins; this module covers those that the application writes later.
//!
//! While the schema has such an index, the writing connection gets its own `like()` or `glob()`, so no statement, trigger or
//! cascade escapes. The function cannot see its caller, and recognises the index by its pattern.

use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::functions::Context;
use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Connection, ffi, params_from_iter};

use super::Definition;
use super::settings::{OWN_FUNCTION, real_digits, set_real_digits};
use super::values::list_matched_patterns;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql};

const WHAT: &str = "guard the indexes with LIKE or GLOB";
/// The built-in functions fail for a longer pattern.
const PATTERN_BYTES_MAX: usize = 50_000;

/// What follows the description of a write that gives such an index a BLOB.
pub const MATCHED_BLOB: &str = "a BLOB, which never matches in builds with LIKE_DOESNT_MATCH_BLOBS, so the \
    application could find the index corrupt; store the value as text, or write CAST(.. AS TEXT) around the operand; \
    --ignore-sqlite-version proceeds anyway";

/// One `LIKE` or `GLOB` of an index.
#[derive(Clone)]
struct Watched {
    index: String,
    function: &'static str,
    /// `None` unless it is a literal.
    pattern: Option<String>,
}

/// The guard of one connection.
#[derive(Default)]
pub struct MatchGuard {
    /// Those of the indexes that the migration will leave.
    expected: Vec<Watched>,
    watched: Arc<Mutex<Vec<Watched>>>,
    /// The version of the schema in which they were found.
    schema_version: Option<i64>,
}

impl MatchGuard {
    /// Also guards the indexes among `expected`, from the statement that creates them on.
    pub fn expect(&mut self, expected: &[Definition]) {
        (self.expected, self.schema_version) = (list_watched(expected), None);
    }

    /// Is called before each transaction.
    pub fn prepare(&mut self, conn: &Connection, schema_version: i64) -> Result<(), DbError> {
        if self.schema_version == Some(schema_version) {
            return Ok(());
        }
        let mut watched = self.expected.clone();
        let objects = Objects::of(conn).kinds(&["table", "index"]).of_application();
        if objects.clone().mentioning("like").exists()? || objects.mentioning("glob").exists()? {
            watched.extend(list_watched(&Definition::all(conn)?));
        }
        let is_replaced = "SELECT 1 FROM pragma_function_list WHERE name = ?1 AND NOT builtin";
        for function in ["like", "glob"] {
            if watched.iter().any(|one| one.function == function)
                && !conn.has(WHAT, is_replaced, [function])?
            {
                self.register(conn, function, 2)?;
                if function == "like" {
                    self.register(conn, function, 3)?;
                }
            }
        }
        *self.watched.lock() = watched;
        self.schema_version = Some(schema_version);
        Ok(())
    }

    /// The C interface matches two texts. For anything else, a private connection calls the built-in function.
    fn register(
        &self,
        conn: &Connection,
        function: &'static str,
        arguments: usize,
    ) -> Result<(), DbError> {
        let plain = db::open_private(":memory:").doing(WHAT)?;
        plain.pragma_update(None, "encoding", conn.setting::<String>("encoding")?).doing(WHAT)?;
        set_real_digits(&plain, real_digits(conn)?)?;
        let sql = format!("SELECT {function}({})", vec!["?"; arguments].join(", "));
        let watched = Arc::clone(&self.watched);
        let call = move |call: &mut Context<'_>| {
            match (call.get_raw(0), call.get_raw(1)) {
                (ValueRef::Text(pattern), _) if pattern.len() > PATTERN_BYTES_MAX => {}
                (ValueRef::Text(_), ValueRef::Null) if arguments == 2 => return Ok(None),
                (ValueRef::Text(pattern), ValueRef::Text(text)) if arguments == 2 => {
                    return Ok(Some(match_text(function, pattern, text)));
                }
                _ => {}
            }
            let values = (0..arguments).map(|at| ToSqlOutput::Borrowed(call.get_raw(at)));
            let matches: Option<bool> = plain
                .prepare_cached(&sql)?
                .query_row(params_from_iter(values), |row| row.get(0))?;
            if matches == Some(true) && (0..2).any(|at| call.get_raw(at).as_blob().is_ok()) {
                refuse_watched(&watched.lock(), function, call.get_raw(0))?;
            }
            Ok(matches)
        };
        let count = if arguments == 2 { 2 } else { 3 };
        conn.create_scalar_function(function, count, OWN_FUNCTION, call).doing(WHAT)
    }
}

/// What the built-in `function` gives for a pattern and a text.
#[expect(unsafe_code, reason = "SQLite matches without a statement through its C interface only")]
fn match_text(function: &str, pattern: &[u8], text: &[u8]) -> bool {
    let buffer = [pattern, &[0], text, &[0]].concat();
    let (pattern, text) = (buffer.as_ptr().cast(), buffer[pattern.len() + 1..].as_ptr().cast());
    // SAFETY: both point into `buffer`, before a zero byte, and the calls only read up to there.
    let code = unsafe {
        if function == "like" {
            ffi::sqlite3_strlike(pattern, text, 0)
        } else {
            ffi::sqlite3_strglob(pattern, text)
        }
    };
    code == 0
}

fn refuse_watched(all: &[Watched], function: &str, pattern: ValueRef<'_>) -> rusqlite::Result<()> {
    let is_called = |one: &&Watched| {
        one.function == function
            && one.pattern.as_ref().is_none_or(|own| pattern == ValueRef::Text(own.as_bytes()))
    };
    let Some(Watched { index, .. }) = all.iter().find(is_called) else { return Ok(()) };
    let operator = function.to_ascii_uppercase();
    let message = format!("{operator} in index {} gets {MATCHED_BLOB}", ident(index));
    Err(rusqlite::Error::UserFunctionError(message.into()))
}

fn list_watched(schema: &[Definition]) -> Vec<Watched> {
    let may_match = |one: &Definition| {
        let sql = one.sql.to_ascii_lowercase();
        sql.contains("like") || sql.contains("glob")
    };
    let matching: Vec<&Definition> = schema.iter().filter(|one| may_match(one)).collect();
    let mut watched = Vec::new();
    for index in schema.iter().filter(|one| one.kind == "index") {
        let table = matching.iter().find(|one| one.is("table", &index.table));
        if table.is_some() || may_match(index) {
            let patterns = list_matched_patterns(table.map_or("", |one| &one.sql), &index.sql);
            watched.extend(patterns.into_iter().map(|(function, pattern)| Watched {
                index: index.name.to_string(),
                function,
                pattern,
            }));
        }
    }
    watched
}
