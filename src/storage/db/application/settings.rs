//! Settings of a connection that `rusqlite` does not offer.
#![expect(unsafe_code, reason = "calls of SQLite's C interface on an open connection")]

use std::ffi::{CStr, CString, c_int, c_void};
use std::ptr;

use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, ffi};

use crate::db::{DbError, Doing};

/// The flag by which `pragma_function_list` tells our replacement of a built-in function from that of an extension.
pub const OWN_FLAG: FunctionFlags = FunctionFlags::SQLITE_SUBTYPE;
/// All flags of such a replacement.
pub(super) const OWN_FUNCTION: FunctionFlags = FunctionFlags::SQLITE_UTF8
    .union(FunctionFlags::SQLITE_DETERMINISTIC)
    .union(FunctionFlags::SQLITE_INNOCUOUS)
    .union(OWN_FLAG);

/// A choice that lasts for the life of a connection. [`crate::db::fire_triggers`] respects the first two.
#[derive(Clone, Copy, Debug)]
pub enum Choice {
    /// The triggers of the main schema never fire.
    SkipTriggers,
    /// A double-quoted word that is no column is text, also while triggers are off.
    ReadQuotedText,
    /// An extension has replaced that collation: see [`crate::db::collations`].
    ReplaceNoCase,
    ReplaceRTrim,
    /// It has the functions of [`super::characters`].
    CountLikeOlder,
}

impl Choice {
    const fn name(self) -> &'static CStr {
        match self {
            Self::SkipTriggers => c"dotfill.skip_triggers",
            Self::ReadQuotedText => c"dotfill.read_quoted_text",
            Self::ReplaceNoCase => c"dotfill.replace_nocase",
            Self::ReplaceRTrim => c"dotfill.replace_rtrim",
            Self::CountLikeOlder => c"dotfill.count_like_older",
        }
    }

    pub fn make(self, conn: &Connection) -> Result<(), DbError> {
        // SAFETY: the handle is open, and SQLite neither follows nor frees the pointer.
        let code = unsafe {
            let present = ptr::dangling_mut::<c_void>();
            ffi::sqlite3_set_clientdata(conn.handle(), self.name().as_ptr(), present, None)
        };
        checked(code)
    }

    pub fn is_made(self, conn: &Connection) -> bool {
        // SAFETY: the handle is open.
        !unsafe { ffi::sqlite3_get_clientdata(conn.handle(), self.name().as_ptr()) }.is_null()
    }
}

/// The row of `sqlite_schema` in which a connection has last found a table. The table may have left it since.
pub(crate) struct Bookmark<'c> {
    conn: &'c Connection,
    name: CString,
}

impl<'c> Bookmark<'c> {
    pub fn of_table(conn: &'c Connection, table: &str) -> Self {
        Self { conn, name: CString::new(format!("dotfill.row_of.{table}")).unwrap_or_default() }
    }

    /// 0 until the table has been found.
    pub fn rowid(&self) -> i64 {
        // SAFETY: the handle is open.
        let data = unsafe { ffi::sqlite3_get_clientdata(self.conn.handle(), self.name.as_ptr()) };
        i64::try_from(data.addr()).unwrap_or(0)
    }

    pub fn move_to(&self, rowid: i64) -> Result<(), DbError> {
        let data = ptr::without_provenance_mut(usize::try_from(rowid).unwrap_or(0));
        // SAFETY: the handle is open. SQLite copies the name, and neither follows nor frees the pointer.
        checked(unsafe {
            ffi::sqlite3_set_clientdata(self.conn.handle(), self.name.as_ptr(), data, None)
        })
    }
}

/// Sets the significant digits of a REAL that becomes text.
pub fn set_real_digits(conn: &Connection, digits: u8) -> Result<(), DbError> {
    let (digits, result) = (c_int::from(digits), ptr::null_mut::<c_int>());
    // SAFETY: the handle is open, and this option takes an int and a pointer that may be null.
    checked(unsafe {
        ffi::sqlite3_db_config(conn.handle(), ffi::SQLITE_DBCONFIG_FP_DIGITS, digits, result)
    })
}

/// What [`set_real_digits`] has set, or the default.
pub fn real_digits(conn: &Connection) -> Result<u8, DbError> {
    let mut digits: c_int = 0;
    // SAFETY: as above. With 0 the option changes nothing, and writes its value to the pointer.
    checked(unsafe {
        ffi::sqlite3_db_config(
            conn.handle(),
            ffi::SQLITE_DBCONFIG_FP_DIGITS,
            0_i32,
            &raw mut digits,
        )
    })?;
    Ok(u8::try_from(digits).unwrap_or(u8::MAX))
}

pub(super) fn checked(code: c_int) -> Result<(), DbError> {
    let failure = || Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None));
    if code == ffi::SQLITE_OK { Ok(()) } else { failure().doing("configure the connection") }
}
