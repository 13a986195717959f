//! The gate before a statement removes the old form of a finished set.
//!
//! Triggers refuse local writes of that form, also after `close` and `forget`. But a merge is never refused, so an old client on another
//! replica can still bring a list, whose elements are in no other table. A set that was closed without compaction has no such
//! triggers, and no longer follows its list. Its migration names that list until `forget`.

use rusqlite::Connection;

use crate::analyse::Refusal;
use crate::analyse::rehearse::{Step, refused};
use crate::db::quote::ident;
use crate::db::{DbError, Sql, Table, has_table, spelled_column};
use crate::job::error::Result;
use crate::job::lasting::FormerList;
use crate::job::state::{ChangeKind, ChangeRow, Dependency, Phase};
use crate::migration::Migration;
use crate::migration::script::Ddl;

/// Why `ddl` cannot run yet.
pub(super) fn why_needed(conn: &Connection, ddl: &Ddl) -> Result<Option<String>, DbError> {
    let lists = list_former(conn)?;
    lists.iter().find(|list| drops(ddl, list)).map_or(Ok(None), |list| describe_data(conn, list))
}

/// Refuses a file that removes an old form which holds data. `result` has the schema that `steps` leave.
pub(super) fn check(
    (conn, result): (&Connection, &Connection),
    migration: &Migration,
    steps: &[Step],
) -> Result<()> {
    if steps.iter().all(|step| step.ddl().is_none() && !step.is_locked_only()) {
        return Ok(());
    }
    for list in list_former(conn)? {
        let mut blamed = steps.iter().find(|step| step.ddl().is_some_and(|ddl| drops(ddl, &list)));
        let is_renamed = steps.iter().filter_map(Step::ddl).any(
            |ddl| matches!(ddl, Ddl::RenameColumn { table, from, .. } if list.is(table, from)),
        );
        // A list that goes with its objects is not lost.
        if !is_renamed
            && has_table(result, &list.table)?
            && spelled_column(result, &list.table, &list.column)?.is_none()
        {
            let changes_table = |step: &&Step| step.ddl().is_some() && step.changes(&list.table);
            blamed = blamed.or(steps.iter().find(changes_table)).or(steps.last());
        }
        if let Some(step) = blamed
            && let Some(why) = describe_data(conn, &list)?
        {
            return Err(refused(migration, &step.statement, Refusal(why)));
        }
    }
    Ok(())
}

/// The old forms of the compacted sets, and of the closed ones.
fn list_former(conn: &Connection) -> Result<Vec<FormerList>, DbError> {
    let mut lists = FormerList::all(conn)?;
    for change in ChangeRow::all_of_kind(conn, ChangeKind::Set)? {
        let is_compacted =
            |read: &Dependency| lists.iter().any(|list| list.is(&read.table, &read.column));
        if change.phase != Phase::Closed || change.reads.iter().any(is_compacted) {
            continue;
        }
        for Dependency { table, column } in change.reads {
            if spelled_column(conn, &table, &column)?.is_some() {
                let is_child_table = table != change.table;
                lists.push(FormerList { table, column, is_child_table });
            }
        }
    }
    Ok(lists)
}

fn drops(ddl: &Ddl, list: &FormerList) -> bool {
    match ddl {
        Ddl::DropColumn { table, column } => list.is(table, column),
        Ddl::Drop { kind, name } => list.is_child_table && kind == "table" && name == list.table,
        _ => false,
    }
}

/// The refusal, if `list` is not empty in every row.
fn describe_data(conn: &Connection, list: &FormerList) -> Result<Option<String>, DbError> {
    let (table, column) = (Table::read(conn, &list.table)?, ident(&list.column));
    let default = table.column(&list.column).and_then(|column| column.default.as_deref());
    let mut rows = format!("FROM {}", table.sql());
    if !list.is_child_table {
        rows += &[" WHERE ", &column, " COLLATE BINARY NOT IN ('', '[]')"].concat();
        rows.extend(
            default.map(|default| format!(" AND {column} COLLATE BINARY IS NOT ({default})")),
        );
    }
    let count: u64 = conn.value("look for a late list", &format!("SELECT count(*) {rows}"), [])?;
    Ok((count > 0).then(|| {
        format!(
            "column {}.{column} is the old form of a set, and holds data in {count} of its rows. An old client may have written them after \
             the rollout, also on another replica, so their elements may be nowhere else; list them with `SELECT * {rows}`, add the \
             missing elements to the set, and then empty the old form or add --drop-anyway",
            table.sql()
        )
    }))
}
