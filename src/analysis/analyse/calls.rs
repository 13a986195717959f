//! Makes a statement that calls the user's functions compile.

use rusqlite::Connection;

use super::Refusal;
use crate::function::{Calls, Functions};
use crate::migration::script::ParsedSql;

/// Returns `sql` with its calls renamed, which `conn` can then compile, and the calls.
pub fn find(
    conn: &Connection,
    functions: &Functions,
    sql: &ParsedSql,
) -> Result<(ParsedSql, Calls), Refusal> {
    let (renamed, calls) =
        Calls::find(functions, sql).map_err(|error| Refusal(error.to_string()))?;
    calls.register(conn)?;
    Ok((sql.rewritten(renamed), calls))
}
