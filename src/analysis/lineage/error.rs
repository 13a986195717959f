//! Why the tracing of a statement ends early.

use crate::db::DbError;

pub(super) use self::TraceError::Opaque;

#[derive(Debug)]
pub(crate) enum TraceError {
    /// The statement cannot be traced row by row, so it depends on all rows that it can read. `plan` prints the reason.
    Opaque(&'static str),
    /// The schema cannot be read. This ends the tracing of the whole file.
    Db(DbError),
}

impl From<DbError> for TraceError {
    fn from(error: DbError) -> Self {
        Self::Db(error)
    }
}
