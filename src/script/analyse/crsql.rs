//! Lets a copy of the schema compile a statement that needs cr-sqlite's extension. Such a statement
//! only ever runs on the job's own connection, which has the real one.

use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;

use super::Refusal;
use crate::db::Sql;
use crate::migration::script::Statement;

const CHANGES: &str = "CREATE TEMP TABLE crsql_changes \
    (\"table\", pk, cid, val, col_version, db_version, site_id, cl, seq, ts)";

/// Calls `compile` while `scratch` has stand-ins for what `statement` needs of the extension.
pub(super) fn with_stand_ins<T>(
    scratch: &mut Connection,
    statement: &Statement,
    compile: impl FnOnce(&mut Connection) -> Result<T, Refusal>,
) -> Result<T, Refusal> {
    let mut imitated = Vec::new();
    for name in statement.crsql_functions() {
        let exists = "SELECT 1 FROM pragma_function_list WHERE name = ?1";
        if !scratch.has("list the functions", exists, [name])? {
            scratch.create_scalar_function(name, -1, FunctionFlags::SQLITE_UTF8, |_| {
                Err::<i64, _>(rusqlite::Error::InvalidQuery)
            })?;
            imitated.push(name);
        }
    }
    let uses_changes = statement.uses_crsql_changes();
    if uses_changes {
        scratch.execute_batch(CHANGES)?;
    }

    let compiled = compile(scratch);

    if uses_changes {
        scratch.execute_batch("DROP TABLE temp.crsql_changes")?;
    }
    for name in imitated {
        scratch.remove_function(name, -1)?;
    }
    compiled
}
