//! Makes a statement that calls the user's functions compile.

use rusqlite::Connection;

use super::Refusal;
use crate::function::{Calls, Functions};

/// Returns `sql` with its calls renamed, which `conn` can then compile, and the calls.
pub(crate) fn find(
    conn: &Connection,
    functions: &Functions,
    sql: &str,
) -> Result<(String, Calls), Refusal> {
    let (sql, calls) = Calls::find(functions, sql).map_err(|error| Refusal(error.to_string()))?;
    calls.register(conn)?;
    Ok((sql, calls))
}
