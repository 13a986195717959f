//! Inserts several rows with each statement, because `SQLite` then appends each without a search.
#![expect(unsafe_code, reason = "rusqlite has SQLite copy each text that it binds")]

use std::ffi::c_int;
use std::ptr::NonNull;

use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{CachedStatement, Connection, ffi};

use super::quote::list;
use super::scan::find_handle;

/// The most parameters of one statement.
const PARAMETERS_MAX: usize = 2048;

/// The statements for one table.
#[derive(Clone, Debug, Default)]
pub struct Inserts {
    /// Each with the number of its rows: many, some, and one.
    statements: [(String, usize); 3],
}

impl Inserts {
    /// `insert` is the text before `VALUES`. A statement takes up to `rows_max` rows of `columns` values, and `value` gives
    /// the SQL for the parameter with a number.
    pub fn new(
        insert: &str,
        (rows_max, columns): (usize, usize),
        value: &dyn Fn(usize) -> String,
    ) -> Self {
        let row = |at: usize| format!("({})", list((1..=columns).map(|n| value(at * columns + n))));
        let many = (PARAMETERS_MAX / columns).clamp(1, rows_max);
        Self {
            statements: [many, many.isqrt(), 1]
                .map(|rows| (format!("{insert} VALUES {}", list((0..rows).map(row))), rows)),
        }
    }

    /// Inserts `rows` rows, whose values follow one another.
    pub fn run<'v>(
        &self,
        conn: &Connection,
        mut rows: usize,
        mut values: impl Iterator<Item = ValueRef<'v>>,
    ) -> rusqlite::Result<()> {
        for (sql, count) in &self.statements {
            if rows < *count {
                continue;
            }
            let mut statement = Lending::new(conn, sql, *count > 1)?;
            while rows >= *count {
                statement.run(&mut values)?;
                rows -= count;
            }
        }
        Ok(())
    }
}

/// A statement that does not copy its parameters.
pub struct Lending<'c> {
    statement: CachedStatement<'c>,
    handle: Option<NonNull<ffi::sqlite3_stmt>>,
}

impl<'c> Lending<'c> {
    /// It copies them after all unless the search for its handle `pays`.
    pub fn new(conn: &'c Connection, sql: &str, pays: bool) -> rusqlite::Result<Self> {
        let statement = conn.prepare_cached(sql)?;
        Ok(Self { statement, handle: if pays { find_handle(conn, sql, false) } else { None } })
    }

    /// Runs it once, with as many of `values` as it has parameters.
    pub fn run<'v>(
        &mut self,
        mut values: impl Iterator<Item = ValueRef<'v>>,
    ) -> rusqlite::Result<()> {
        for at in 1..=self.statement.parameter_count() {
            let value = values.next().unwrap_or(ValueRef::Null);
            // SAFETY: the handle is that of `statement`, and each run binds all parameters anew.
            if !self.handle.is_some_and(|handle| unsafe { lend(handle, at, value) }) {
                self.statement.raw_bind_parameter(at, ToSqlOutput::Borrowed(value))?;
            }
        }
        self.statement.raw_execute().map(drop)
    }
}

/// Binds `value` without a copy. Returns false if that fails.
///
/// # Safety
/// `statement` is valid, and does not run with this binding after `value` is dropped.
#[inline]
unsafe fn lend(statement: NonNull<ffi::sqlite3_stmt>, at: usize, value: ValueRef<'_>) -> bool {
    const UTF8: u8 = 1;
    let (to, at, kept) =
        (statement.as_ptr(), c_int::try_from(at).unwrap_or(0), ffi::SQLITE_STATIC());
    // SAFETY: see above. The pointer of an empty slice, which is not valid in C, is not passed.
    let code = unsafe {
        match value {
            ValueRef::Null => ffi::sqlite3_bind_null(to, at),
            ValueRef::Integer(number) => ffi::sqlite3_bind_int64(to, at, number),
            ValueRef::Real(number) => ffi::sqlite3_bind_double(to, at, number),
            ValueRef::Text([]) | ValueRef::Blob([]) => return false,
            ValueRef::Text(text) => ffi::sqlite3_bind_text64(
                to,
                at,
                text.as_ptr().cast(),
                text.len() as u64,
                kept,
                UTF8,
            ),
            ValueRef::Blob(blob) => {
                ffi::sqlite3_bind_blob64(to, at, blob.as_ptr().cast(), blob.len() as u64, kept)
            }
        }
    };
    code == ffi::SQLITE_OK
}
