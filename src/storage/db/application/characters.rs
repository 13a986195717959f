//! `length()` and `substr()` as `SQLite` had them before 3.54.
//!
//! In malformed UTF-8, each continuation byte that follows no first byte was a character of its own. Since 3.54, adjacent
//! ones are a single character. Both agree about all other values.
#![expect(
    unsafe_code,
    reason = "rusqlite neither converts an argument as SQLite does, nor returns malformed text"
)]

use std::ffi::{CStr, c_int};
use std::ops::Range;
use std::{ptr, slice};

use rusqlite::Connection;
use rusqlite::ffi::{self, sqlite3_context, sqlite3_value};

use super::SqliteVersion;
use super::settings::{Choice, OWN_FUNCTION, checked};
use crate::db::DbError;

/// The first version that counts as ours does.
pub const SINCE: SqliteVersion = SqliteVersion::minor(54);

type Function = unsafe extern "C" fn(*mut sqlite3_context, c_int, *mut *mut sqlite3_value);

/// Replaces the functions on `conn`, unless that is done.
pub fn count_like_older(conn: &Connection) -> Result<(), DbError> {
    if Choice::CountLikeOlder.is_made(conn) {
        return Ok(());
    }
    let functions: [(&CStr, c_int, Function); 5] = [
        (c"length", 1, length),
        (c"substr", 2, substr),
        (c"substr", 3, substr),
        (c"substring", 2, substr),
        (c"substring", 3, substr),
    ];
    for (name, arguments, function) in functions {
        // SAFETY: the handle is open, and each function is registered with a number of arguments that it accepts.
        checked(unsafe {
            ffi::sqlite3_create_function_v2(
                conn.handle(),
                name.as_ptr(),
                arguments,
                OWN_FUNCTION.bits(),
                ptr::null_mut(),
                Some(function),
                None,
                None,
                None,
            )
        })?;
    }
    Choice::CountLikeOlder.make(conn)
}

/// Whether the versions divide `text` into other characters.
pub(super) fn is_counted_differently(text: &[u8]) -> bool {
    let mut was_stray = false;
    !text.is_ascii()
        && list_starts(text).any(|at| {
            let is_stray = is_continuation(text[at]);
            std::mem::replace(&mut was_stray, is_stray) && is_stray
        })
}

const fn is_continuation(byte: u8) -> bool {
    byte & 0xc0 == 0x80
}

/// The offset of each character.
fn list_starts(text: &[u8]) -> impl Iterator<Item = usize> {
    let mut may_continue = false;
    (0..text.len()).filter(move |at| {
        let is_start = !(may_continue && is_continuation(text[*at]));
        may_continue = !is_start || text[*at] >= 0xc0;
        is_start
    })
}

fn count(text: &[u8]) -> usize {
    if text.is_ascii() { text.len() } else { list_starts(text).count() }
}

/// The characters that `substr(.., start, taken)` selects among `total`.
fn select(total: usize, start: i64, taken: i64) -> Range<usize> {
    let (start, last) = (i128::from(start), total as i128);
    let from = if start < 0 { last + start } else { start - 1 };
    let to = from + i128::from(taken);
    let within = |at: i128| usize::try_from(at.clamp(0, last)).unwrap_or(total);
    within(from.min(to))..within(from.max(to))
}

/// The text of `value` up to its first zero byte. `None` if memory has run out, which `SQLite` reports itself.
unsafe fn read_text<'v>(value: *mut sqlite3_value) -> Option<&'v [u8]> {
    // SAFETY: the caller passes an argument of the running call, whose text ends with a zero byte.
    unsafe {
        let text = ffi::sqlite3_value_text(value);
        (!text.is_null()).then(|| CStr::from_ptr(text.cast()).to_bytes())
    }
}

unsafe extern "C" fn length(call: *mut sqlite3_context, _: c_int, values: *mut *mut sqlite3_value) {
    // SAFETY: SQLite passes the running call with one argument.
    unsafe {
        let length = match ffi::sqlite3_value_type(*values) {
            ffi::SQLITE_NULL => None,
            ffi::SQLITE_TEXT => read_text(*values).and_then(|text| count(text).try_into().ok()),
            _ => Some(ffi::sqlite3_value_bytes(*values)),
        };
        if let Some(length) = length {
            ffi::sqlite3_result_int(call, length);
        }
    }
}

unsafe extern "C" fn substr(
    call: *mut sqlite3_context,
    arguments: c_int,
    values: *mut *mut sqlite3_value,
) {
    // SAFETY: SQLite passes the running call with two or three arguments, and copies the result before they are released.
    unsafe {
        let values = slice::from_raw_parts(values, arguments.unsigned_abs() as usize);
        if values.iter().any(|value| ffi::sqlite3_value_type(*value) == ffi::SQLITE_NULL) {
            return;
        }
        let start = ffi::sqlite3_value_int64(values[1]);
        let taken = values.get(2).map_or(i64::MAX, |taken| ffi::sqlite3_value_int64(*taken));
        let copied = ffi::SQLITE_TRANSIENT();
        if ffi::sqlite3_value_type(values[0]) == ffi::SQLITE_BLOB {
            let blob = ffi::sqlite3_value_blob(values[0]);
            // An empty BLOB has no address, and gives NULL.
            if !blob.is_null() {
                let total = ffi::sqlite3_value_bytes(values[0]).unsigned_abs() as usize;
                let part = select(total, start, taken);
                ffi::sqlite3_result_blob64(call, blob.add(part.start), part.len() as u64, copied);
            }
        } else if let Some(text) = read_text(values[0]) {
            let total = count(text);
            let mut part = select(total, start, taken);
            if total < text.len() {
                let offset = |at| list_starts(text).nth(at).unwrap_or(text.len());
                part = offset(part.start)..offset(part.end);
            }
            let bytes = c_int::try_from(part.len()).unwrap_or_default();
            ffi::sqlite3_result_text(call, text.as_ptr().add(part.start).cast(), bytes, copied);
        }
    }
}
