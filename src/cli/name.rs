//! Whether an argument names a migration by its id or by its file.

use std::path::Path;

use super::Failure;
use crate::migration::{Migration, MigrationId};

/// The id of the migration that an argument names.
pub fn id(name: &str) -> Result<String, Failure> {
    if is_id(name) {
        return Ok(name.to_owned());
    }
    Ok(Migration::load(Path::new(name))?.id.to_string())
}

/// Whether a name can be an id and is not a file.
pub fn is_id(name: &str) -> bool {
    MigrationId::new(name).is_ok() && !Path::new(name).is_file()
}
