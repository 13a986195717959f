//! Remembers a refused file without a table. Up to 2026-12.6 it left a record, so scripts may roll it
//! back and forget it, and both commands must still succeed. They refuse any other unknown file.
//!
//! # Format 1
//! The database file has the extended attribute `user.dotfill.refused.ID`, with the value `1`.

use std::path::Path;

use rustix::fs::{XattrFlags, getxattr, removexattr, setxattr};

use crate::db::{self, Access, DbError};
use crate::job::state::Phase;

fn attribute(id: &str) -> String {
    format!("user.dotfill.refused.{id}")
}

/// Does nothing on a file system without extended attributes.
pub fn remember(db: &Path, id: &str) {
    let _ = setxattr(db, attribute(id), b"1", XattrFlags::empty());
}

/// Removes the attribute, if there is one.
pub fn forget(db: &Path, id: &str) {
    let _ = removexattr(db, attribute(id));
}

/// Whether migration `id` was refused, and has not begun since.
pub fn is_remembered(db: &Path, id: &str) -> Result<bool, DbError> {
    let mut value = [0_u8; 1];
    Ok(getxattr(db, attribute(id), &mut value[..]).is_ok()
        && Phase::of(&db::open(db, Access::Read)?, id)?.is_none())
}
