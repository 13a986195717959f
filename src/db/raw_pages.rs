//! Keeps `sqlite_dbpage` from the SQL of users. That virtual table can overwrite any page of any
//! attached database, so every connection loses it but the one that shrinks a file.

use rusqlite::{Connection, ffi};

/// Removes the virtual table from a new connection.
#[expect(unsafe_code, reason = "only the C interface removes a module")]
pub(crate) fn without_raw_pages(conn: Connection) -> Connection {
    // SAFETY: the connection is open, and a null module is the documented way to remove one.
    let code = unsafe {
        let name = c"sqlite_dbpage".as_ptr();
        ffi::sqlite3_create_module_v2(
            conn.handle(),
            name,
            std::ptr::null(),
            std::ptr::null_mut(),
            None,
        )
    };
    assert_eq!(code, ffi::SQLITE_OK, "removing a module allocates nothing");
    conn
}

/// Opens an empty database in memory.
pub(crate) fn open_in_memory() -> rusqlite::Result<Connection> {
    Connection::open_in_memory().map(without_raw_pages)
}

/// Empties the cache of a connection that has written raw pages. It would otherwise keep what it
/// has parsed from their former content.
#[expect(unsafe_code, reason = "only the C interface resets the cache")]
pub(crate) fn forget_pages(conn: &Connection) {
    assert!(conn.is_autocommit(), "SQLite ignores this within a transaction");
    // SAFETY: the connection is open, and this operation takes no argument.
    let code = unsafe {
        let operation = ffi::SQLITE_FCNTL_RESET_CACHE;
        ffi::sqlite3_file_control(conn.handle(), c"main".as_ptr(), operation, std::ptr::null_mut())
    };
    assert_eq!(code, ffi::SQLITE_OK, "SQLite knows this operation");
}
