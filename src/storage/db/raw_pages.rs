//! Keeps `sqlite_dbpage` from the SQL of users. That virtual table can overwrite any page of any
//! attached database, so every connection loses it. A connection on which dotfill needs pages gets
//! it back under a random name, which no statement of a user can contain.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use rusqlite::{Connection, ffi};

use super::{DbError, Doing};

/// `None` in a build without the virtual table.
static RAW_PAGES: LazyLock<Option<RawPages>> = LazyLock::new(|| {
    let module = find_module(&Connection::open_in_memory().ok()?)?;
    let random = RandomState::new();
    let name = format!("sqlite_dbpage_{:016x}{:016x}", random.hash_one(0), random.hash_one(1));
    Some(RawPages {
        module,
        read: format!("SELECT data FROM {name} WHERE pgno = ?1"),
        read_temporary: format!("SELECT data FROM {name} WHERE pgno = ?1 AND schema = 'temp'"),
        write: format!("INSERT INTO {name} (pgno, data) VALUES (?1, ?2)"),
        name: std::ffi::CString::new(name).ok()?,
    })
});

/// The statements that read and write a page of the main database.
pub struct RawPages {
    module: &'static ffi::sqlite3_module,
    name: std::ffi::CString,
    pub(crate) read: String,
    pub(crate) write: String,
    /// Reads a page of the connection's temporary tables instead.
    pub(crate) read_temporary: String,
}

impl RawPages {
    pub fn are_available() -> bool {
        RAW_PAGES.is_some()
    }

    /// Lets `conn` run the statements.
    #[expect(unsafe_code, reason = "only the C interface registers a module of SQLite's own")]
    pub(crate) fn grant(conn: &Connection) -> Result<&'static Self, DbError> {
        let missing = || rusqlite::Error::InvalidParameterName("sqlite_dbpage".to_owned());
        let pages = RAW_PAGES.as_ref().ok_or_else(missing).doing("open the pages")?;
        if conn.prepare_cached(&pages.read).is_err() {
            // SAFETY: the connection is open, and the module is static and needs no client data.
            // A failure shows when the statements are prepared.
            unsafe {
                let name = pages.name.as_ptr();
                let data = std::ptr::null_mut();
                ffi::sqlite3_create_module_v2(conn.handle(), name, pages.module, data, None);
            }
        }
        Ok(pages)
    }
}

/// The implementation of `sqlite_dbpage`, if `conn` has it. `SQLite` does not export it, but
/// `EXPLAIN` shows the address of a connected table, whose first field names its module.
#[expect(unsafe_code, reason = "the address comes from SQLite as text")]
fn find_module(conn: &Connection) -> Option<&'static ffi::sqlite3_module> {
    let program = super::explain::bytecode(conn, "SELECT data FROM sqlite_dbpage").ok()?;
    let digits = program.iter().find_map(|one| one.p4.strip_prefix("vtab:"))?;
    let address = usize::from_str_radix(digits, 16).ok()?;
    let table = std::ptr::with_exposed_provenance::<ffi::sqlite3_vtab>(address);
    // SAFETY: the table stays connected while `conn` is open. Its module is a static of SQLite.
    unsafe { table.as_ref()?.pModule.as_ref() }
}

/// Removes the virtual table from a new connection.
#[expect(unsafe_code, reason = "only the C interface removes a module")]
pub fn without_raw_pages(conn: Connection) -> Connection {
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
pub fn open_in_memory() -> rusqlite::Result<Connection> {
    Connection::open_in_memory().map(without_raw_pages)
}

/// Empties the cache of a connection.
#[expect(unsafe_code, reason = "only the C interface resets the cache")]
pub(super) fn forget_pages(conn: &Connection) {
    assert!(conn.is_autocommit(), "SQLite ignores this within a transaction");
    // SAFETY: the connection is open, and this operation takes no argument.
    let code = unsafe {
        let operation = ffi::SQLITE_FCNTL_RESET_CACHE;
        ffi::sqlite3_file_control(conn.handle(), c"main".as_ptr(), operation, std::ptr::null_mut())
    };
    assert_eq!(code, ffi::SQLITE_OK, "SQLite knows this operation");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn granted_pages_do_not_have_their_usual_name() {
        let conn = open_in_memory().expect("a database");
        assert!(find_module(&conn).is_none());

        let pages = RawPages::grant(&conn).expect("this build has them");
        conn.prepare(&pages.write).expect("granted");
        assert!(conn.prepare("SELECT 1 FROM sqlite_dbpage").is_err());
        assert!(open_in_memory().expect("a database").prepare(&pages.write).is_err());
    }
}
