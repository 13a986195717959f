//! Notices a temporary object with the name of an ordinary one. A private database has one schema for both.

use rusqlite::Connection;

use crate::db::DbError;
use crate::db::schema::Objects;

/// Such names in `scratch`.
pub(super) fn hidden_names(scratch: &Connection) -> Result<Vec<String>, DbError> {
    let mut names = Objects::temporary(scratch).of_application().names()?;
    if !names.is_empty() {
        let main = Objects::of(scratch).lowercase_names()?;
        names.retain(|name| main.contains(&name.to_ascii_lowercase()));
    }
    Ok(names)
}
