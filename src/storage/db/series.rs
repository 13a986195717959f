//! `generate_series(START, STOP, STEP)`, which the `sqlite3` shell has and the library lacks.
//!
//! rusqlite's port gives no rows for `generate_series(5, 1, -1)`, as the shell of 3.40 does, and overflows at the largest
//! integer. This one counts as current shells do, and fails where shells disagree or a series has no end.
#![expect(unsafe_code, reason = "a virtual table is a table of C functions")]

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr;

use rusqlite::Connection;
use rusqlite::ffi::{self, sqlite3_vtab, sqlite3_vtab_cursor};

use super::{DbError, Doing};

/// The columns after the first are the arguments.
const SCHEMA: &CStr = c"CREATE TABLE x (value, start HIDDEN, stop HIDDEN, step HIDDEN)";

static MODULE: ffi::sqlite3_module = ffi::sqlite3_module {
    xConnect: Some(connect),
    xBestIndex: Some(best_index),
    xDisconnect: Some(disconnect),
    xOpen: Some(open),
    xClose: Some(close),
    xFilter: Some(filter),
    xNext: Some(next),
    xEof: Some(eof),
    xColumn: Some(column),
    xRowid: Some(rowid),
    // SAFETY: zero is version 0, and no function.
    ..unsafe { std::mem::zeroed() }
};

#[repr(C)]
struct Cursor {
    base: sqlite3_vtab_cursor,
    /// `None` after the last row.
    value: Option<i64>,
    start: i64,
    stop: i64,
    step: i64,
}

impl Cursor {
    fn move_to(&mut self, value: Option<i64>) {
        let is_within =
            |value: &i64| if self.step > 0 { *value <= self.stop } else { *value >= self.stop };
        self.value = value.filter(is_within);
    }
}

/// Makes the function available on `conn`. A table of that name comes first.
pub fn register(conn: &Connection) -> Result<(), DbError> {
    let name = c"generate_series".as_ptr();
    // SAFETY: the handle is open, and the name and the module are static.
    let code = unsafe {
        ffi::sqlite3_create_module_v2(conn.handle(), name, &raw const MODULE, ptr::null_mut(), None)
    };
    match code {
        ffi::SQLITE_OK => Ok(()),
        code => Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None)),
    }
    .doing("register generate_series")
}

/// Sets the message of `table`, and returns the code of an error.
unsafe fn fail(table: *mut sqlite3_vtab, message: &CStr) -> c_int {
    // SAFETY: `table` comes from `connect`, and its message is null or from `SQLite`'s allocator.
    unsafe {
        ffi::sqlite3_free((*table).zErrMsg.cast());
        (*table).zErrMsg = ffi::sqlite3_mprintf(c"%s".as_ptr(), message.as_ptr());
    }
    ffi::SQLITE_ERROR
}

unsafe extern "C" fn connect(
    db: *mut ffi::sqlite3,
    _: *mut c_void,
    _: c_int,
    _: *const *const c_char,
    table: *mut *mut sqlite3_vtab,
    _: *mut *mut c_char,
) -> c_int {
    // SAFETY: `SQLite` passes its connection and a place for the table, whose fields may all be zero.
    unsafe {
        let code = ffi::sqlite3_declare_vtab(db, SCHEMA.as_ptr());
        if code == ffi::SQLITE_OK {
            ffi::sqlite3_vtab_config(db, ffi::SQLITE_VTAB_INNOCUOUS);
            *table = Box::into_raw(Box::new(std::mem::zeroed()));
        }
        code
    }
}

unsafe extern "C" fn disconnect(table: *mut sqlite3_vtab) -> c_int {
    // SAFETY: `connect` has boxed it, and `SQLite` no longer uses it.
    drop(unsafe { Box::from_raw(table) });
    ffi::SQLITE_OK
}

/// Asks for the arguments in their order, and rejects a plan in which one is not known yet.
unsafe extern "C" fn best_index(
    table: *mut sqlite3_vtab,
    info: *mut ffi::sqlite3_index_info,
) -> c_int {
    // SAFETY: `info` is valid during the call, and both of its arrays have `nConstraint` elements.
    unsafe {
        let info = &mut *info;
        let constraint = |at: usize| *info.aConstraint.add(at);
        for argument in 1..=3 {
            let given = (0..usize::try_from(info.nConstraint).unwrap_or(0)).filter(|at| {
                constraint(*at).iColumn == argument
                    && c_int::from(constraint(*at).op) == ffi::SQLITE_INDEX_CONSTRAINT_EQ
            });
            match given.max_by_key(|at| constraint(*at).usable) {
                Some(at) if constraint(at).usable == 0 => return ffi::SQLITE_CONSTRAINT,
                Some(at) => {
                    let usage = &mut *info.aConstraintUsage.add(at);
                    (usage.argvIndex, usage.omit) = (argument, 1);
                }
                None if argument == 3 => {}
                None => return fail(table, c"generate_series() needs a start and a stop"),
            }
        }
        (info.estimatedCost, info.estimatedRows) = (2.0, 1000);
    }
    ffi::SQLITE_OK
}

unsafe extern "C" fn open(_: *mut sqlite3_vtab, cursor: *mut *mut sqlite3_vtab_cursor) -> c_int {
    let base = sqlite3_vtab_cursor { pVtab: ptr::null_mut() };
    let new = Cursor { base, value: None, start: 0, stop: 0, step: 1 };
    // SAFETY: `SQLite` passes a place for the cursor, which begins with the base that it expects.
    unsafe { *cursor = Box::into_raw(Box::new(new)).cast() };
    ffi::SQLITE_OK
}

unsafe extern "C" fn close(cursor: *mut sqlite3_vtab_cursor) -> c_int {
    // SAFETY: `open` has boxed it, and `SQLite` no longer uses it.
    drop(unsafe { Box::from_raw(cursor.cast::<Cursor>()) });
    ffi::SQLITE_OK
}

unsafe extern "C" fn filter(
    cursor: *mut sqlite3_vtab_cursor,
    _: c_int,
    _: *const c_char,
    count: c_int,
    arguments: *mut *mut ffi::sqlite3_value,
) -> c_int {
    // SAFETY: the cursor comes from `open`, and there are `count` arguments: the two or three of `best_index`.
    unsafe {
        let cursor = &mut *cursor.cast::<Cursor>();
        let arguments = std::slice::from_raw_parts(arguments, usize::try_from(count).unwrap_or(0));
        cursor.value = None;
        if arguments.iter().any(|one| ffi::sqlite3_value_type(*one) == ffi::SQLITE_NULL) {
            return ffi::SQLITE_OK;
        }
        let argument =
            |at: usize| arguments.get(at).map_or(0, |one| ffi::sqlite3_value_int64(*one));
        (cursor.start, cursor.stop) = (argument(0), argument(1));
        cursor.step = if argument(2) == 0 { 1 } else { argument(2) };
        if cursor.step < 0 && cursor.start < cursor.stop {
            let problem = c"generate_series() with a negative step must start above its stop, because versions of SQLite disagree otherwise";
            return fail(cursor.base.pVtab, problem);
        }
        cursor.move_to(Some(cursor.start));
    }
    ffi::SQLITE_OK
}

unsafe extern "C" fn next(cursor: *mut sqlite3_vtab_cursor) -> c_int {
    // SAFETY: the cursor comes from `open`.
    let cursor = unsafe { &mut *cursor.cast::<Cursor>() };
    cursor.move_to(cursor.value.and_then(|value| value.checked_add(cursor.step)));
    ffi::SQLITE_OK
}

unsafe extern "C" fn eof(cursor: *mut sqlite3_vtab_cursor) -> c_int {
    // SAFETY: the cursor comes from `open`.
    c_int::from(unsafe { &*cursor.cast::<Cursor>() }.value.is_none())
}

unsafe extern "C" fn column(
    cursor: *mut sqlite3_vtab_cursor,
    result: *mut ffi::sqlite3_context,
    column: c_int,
) -> c_int {
    // SAFETY: the cursor comes from `open`, and `result` is valid during the call.
    unsafe {
        let cursor = &*cursor.cast::<Cursor>();
        let value = match column {
            1 => cursor.start,
            2 => cursor.stop,
            3 => cursor.step,
            _ => cursor.value.unwrap_or_default(),
        };
        ffi::sqlite3_result_int64(result, value);
    }
    ffi::SQLITE_OK
}

unsafe extern "C" fn rowid(cursor: *mut sqlite3_vtab_cursor, rowid: *mut i64) -> c_int {
    // SAFETY: the cursor comes from `open`, and `SQLite` passes a place for the rowid.
    unsafe { *rowid = (*cursor.cast::<Cursor>()).value.unwrap_or_default() };
    ffi::SQLITE_OK
}
