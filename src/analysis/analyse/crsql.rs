//! Lets a copy of the schema compile a statement that needs cr-sqlite's extension. Such a statement
//! only ever runs on the job's own connection, which has the real one.

use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;

use crate::db::{DbError, Doing, Sql};
use crate::migration::script::Statement;

const WHAT: &str = "imitate cr-sqlite";
const CHANGES: &str = "CREATE TEMP TABLE crsql_changes \
    (\"table\", pk, cid, val, col_version, db_version, site_id, cl, seq, ts)";

/// Calls `compile` while `scratch` has stand-ins for what `statement` needs of the extension.
pub fn with_stand_ins<T, E: From<DbError>>(
    scratch: &mut Connection,
    statement: &Statement,
    compile: impl FnOnce(&mut Connection) -> Result<T, E>,
) -> Result<T, E> {
    let mut imitated = Vec::new();
    for name in statement.crsql_functions() {
        let exists = "SELECT 1 FROM pragma_function_list WHERE name = ?1";
        if !scratch.has(WHAT, exists, [name])? {
            scratch
                .create_scalar_function(name, -1, FunctionFlags::SQLITE_UTF8, |_| {
                    Err::<i64, _>(rusqlite::Error::InvalidQuery)
                })
                .doing(WHAT)?;
            imitated.push(name);
        }
    }
    let uses_changes = statement.uses_crsql_changes();
    if uses_changes {
        scratch.execute_batch(CHANGES).doing(WHAT)?;
    }

    let compiled = compile(scratch);

    if uses_changes {
        scratch.execute_batch("DROP TABLE temp.crsql_changes").doing(WHAT)?;
    }
    for name in imitated {
        scratch.remove_function(name, -1).doing(WHAT)?;
    }
    compiled
}
