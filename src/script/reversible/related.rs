//! What the check of a way back asks of the cut-over that runs it.

use rusqlite::Connection;

use crate::db::{DbError, Table};

/// The name of a table with the old and new images of the written rows of a source, if it has any.
pub(crate) type Images<'i> = &'i dyn Fn(&str) -> Option<String>;

/// Gets a source, and the text after `FROM` that selects some of its rows.
pub(crate) type Load<'l> = &'l dyn Fn(&Table, &str) -> Result<(), DbError>;

/// Works on a private database to which the application's is attached as `live`.
pub(crate) trait RelatedRows {
    /// Whether it knows which rows of `table` the copies read.
    fn covers(&self, table: &str) -> bool;

    /// Loads every source row that is needed to compute the results which the writes affect.
    fn load(&self, conn: &Connection, images: Images<'_>, load: Load<'_>) -> Result<(), DbError>;

    /// A query for the values in `columns` of the result `table` whose rows the writes may have
    /// changed or removed. It holds until the next call. `None` if they are unknown.
    fn affected_values(
        &self,
        conn: &Connection,
        images: Images<'_>,
        table: &str,
        columns: &[String],
    ) -> Result<Option<String>, DbError>;
}
