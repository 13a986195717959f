//! Built-in collations that an extension replaces, as Unicode extensions do with `NOCASE`. Only `SQLite` can compare by
//! those, on a connection that has loaded the extension.

use std::ffi::{CString, c_int, c_void};
use std::sync::Arc;

use rusqlite::{Connection, ffi};

use super::application::settings::Choice;
use super::{COLLATIONS, DbError};

/// Runs `load` on `scratch`, and returns the built-in collations that it has replaced for any encoding.
/// `scratch` compares only bytes by the others afterwards.
///
/// `SQLite` calls the destructor of a collation that is replaced. So the answer does not depend on which texts are compared.
#[expect(unsafe_code, reason = "only the C interface registers a collation for UTF-16")]
pub fn find_replaced(
    scratch: &Connection,
    load: impl FnOnce() -> rusqlite::Result<()>,
) -> rusqlite::Result<Vec<&'static str>> {
    const ENCODINGS: [c_int; 3] = [ffi::SQLITE_UTF8, ffi::SQLITE_UTF16LE, ffi::SQLITE_UTF16BE];
    unsafe extern "C" fn release(token: *mut c_void) {
        // SAFETY: SQLite passes the pointer from `Arc::into_raw` below, once.
        drop(unsafe { Arc::from_raw(token.cast::<()>()) });
    }
    unsafe extern "C" fn compare(
        _: *mut c_void,
        a_bytes: c_int,
        a: *const c_void,
        b_bytes: c_int,
        b: *const c_void,
    ) -> c_int {
        let [a, b] =
            [(a, a_bytes), (b, b_bytes)].map(|(text, bytes)| match usize::try_from(bytes) {
                // SAFETY: SQLite passes texts of these lengths.
                Ok(bytes @ 1..) => unsafe { std::slice::from_raw_parts(text.cast::<u8>(), bytes) },
                _ => &[],
            });
        a.cmp(b) as c_int
    }

    let tokens = COLLATIONS.map(|name| (name, Arc::new(())));
    for (name, token) in &tokens {
        let name = CString::new(*name)?;
        for encoding in ENCODINGS {
            let token = Arc::into_raw(Arc::clone(token)).cast_mut().cast();
            // SAFETY: the connection is open, and SQLite copies the name.
            let code = unsafe {
                ffi::sqlite3_create_collation_v2(
                    scratch.handle(),
                    name.as_ptr(),
                    encoding,
                    token,
                    Some(compare),
                    Some(release),
                )
            };
            if code != ffi::SQLITE_OK {
                return Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None));
            }
        }
    }
    load()?;
    let released = tokens.iter().filter(|(_, token)| Arc::strong_count(token) <= ENCODINGS.len());
    Ok(released.map(|(name, _)| *name).collect())
}

fn choice_for(name: &str) -> Option<Choice> {
    match name.to_ascii_uppercase().as_str() {
        "NOCASE" => Some(Choice::ReplaceNoCase),
        "RTRIM" => Some(Choice::ReplaceRTrim),
        _ => None,
    }
}

/// Records that `conn` has loaded an extension which replaces the collation `name`.
pub fn note_replaced(conn: &Connection, name: &str) -> Result<(), DbError> {
    choice_for(name).map_or(Ok(()), |choice| choice.make(conn))
}

pub fn is_replaced(conn: &Connection, name: &str) -> bool {
    choice_for(name).is_some_and(|choice| choice.is_made(conn))
}

pub fn is_any_replaced(conn: &Connection) -> bool {
    COLLATIONS.iter().any(|name| is_replaced(conn, name))
}
