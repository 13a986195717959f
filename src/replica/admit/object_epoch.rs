//! The epoch of an operation's object during a partial rollout.

use rusqlite::Connection;

use super::registry::OLD_VERSION;
use super::{Operation, Registry};
use crate::db::{DbError, Sql, has_table};
use crate::job::state::{CohortRule, Mode, side_table};
use crate::replica::epoch::Cohort;

/// Whether an old operation is about an object of the cohort. A cohort that is only a share counts
/// with `counts_share`, because earlier releases applied its old operations.
pub(super) fn is_ahead(
    conn: &Connection,
    registry: &Registry,
    operation: &Operation,
    counts_share: bool,
) -> Result<bool, DbError> {
    let Some((set, _)) = registry.set(operation) else { return Ok(false) };
    let key = &operation.object.key;
    let may_be_ahead = set.mode.mode == Mode::ReadNewWriteBoth
        && operation.schema_version == OLD_VERSION
        && key.len() == set.key.len();
    if !(may_be_ahead && (counts_share || CohortRule::exists(conn, &set.migration)?)) {
        return Ok(false);
    }

    let sql = "SELECT n FROM _dotfill_changes JOIN _dotfill_sets USING (n) WHERE migration = ?1 \
               AND table_name = ?2 COLLATE NOCASE AND column_name = ?3 COLLATE NOCASE";
    let names = [&set.migration, &set.table, &set.source];
    let Some(n) = conn.first("look for a set", sql, names, |row| row.get(0))? else {
        return Ok(false);
    };
    Ok(has_table(conn, &side_table("cohort", n))?
        && Cohort::new(n, key.len()).contains(conn, key)?)
}
