//! Keeps the application's version in an extended attribute of the database file.
//!
//! Commands such as `shrink` and `forget` write the header, and leave no table that could hold the version. The attribute
//! adds nothing to the schema or to the folder. Where it is missing, as on a copy of the file, the version is unknown.

use rusqlite::Connection;
use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::SqliteVersion;

const NAME: &str = "user.dotfill.sqlite-version";

pub(super) fn read(conn: &Connection) -> Option<SqliteVersion> {
    let mut text = [0_u8; 16];
    let length = getxattr(conn.path()?, NAME, &mut text[..]).ok()?;
    str::from_utf8(text.get(..length)?).ok()?.parse().ok()
}

/// Has no effect on a file system without such attributes.
pub(super) fn write(conn: &Connection, version: SqliteVersion) {
    if let Some(path) = conn.path().filter(|_| read(conn) != Some(version)) {
        _ = setxattr(path, NAME, version.to_string().as_bytes(), XattrFlags::empty());
    }
}
