//! Loading a library into a connection: the only place that can. SQL text never can.

use std::path::Path;

use rusqlite::Connection;

/// Loads `library`, which the operator or the calling program has named. Without an `entry`,
/// `SQLite` derives the entry point from the file's name.
#[expect(unsafe_code, reason = "loading a library that the operator named runs its code")]
pub fn load_extension(
    conn: &Connection,
    library: &Path,
    entry: Option<&str>,
) -> rusqlite::Result<()> {
    // SAFETY: the operator vouches for the library by naming it; extension loading is enabled for
    // this call alone, so SQL text can never load another one.
    unsafe {
        conn.load_extension_enable()?;
        let loaded = conn.load_extension(library, entry);
        conn.load_extension_disable()?;
        loaded
    }
}
