//! Warns of a statement whose every row makes `SQLite` read a large table under the lock, to look for its children.

use rusqlite::Connection;

use crate::analyse::references::changes_parents;
use crate::analyse::rehearse::Step;
use crate::db::explain::{PlanLine, query_plan};
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{all, ident, list};
use crate::db::{self, DbError};
use crate::job::options::RunOptions;
use crate::locked::estimate;
use crate::text::index::CreateIndex;
use crate::warning::Concern;

/// No table of a smaller database takes long to read.
const DATABASE_BYTES_MIN: u64 = 64 << 10;

/// Adds a warning to each of `steps` that cannot keep to `--max-lock` even with one row in a transaction.
pub(crate) fn warn(
    conn: &Connection,
    steps: &mut [Step],
    options: &RunOptions,
) -> Result<(), DbError> {
    let limit = options.sql.effective_max_lock();
    if limit.is_zero() || db::used_bytes(conn)? < DATABASE_BYTES_MIN {
        return Ok(());
    }
    for key in ForeignKey::all(conn)? {
        let concerned: Vec<usize> =
            (0..steps.len()).filter(|at| removes_parents(&steps[*at], &key)).collect();
        if concerned.is_empty()
            || is_indexed(conn, &key)
            || estimate::scan(conn, &key.child)? <= limit
        {
            continue;
        }
        let indexed = steps.iter().position(|step| adds_index(step, &key)).unwrap_or(steps.len());
        let columns = list(key.columns.iter().map(|(column, _)| ident(column)));
        let (child, name) =
            (ident(&key.child), ident(&format!("{}_{}", key.child, key.columns[0].0)));
        for step in concerned.into_iter().filter(|at| *at < indexed) {
            let message = format!(
                "for each row of {} that this deletes or gives another key, SQLite reads all of table {child} under the write lock, \
                 which may take longer than --max-lock ({} ms)",
                ident(&key.parent),
                limit.as_millis()
            );
            let remedy = format!(
                "begin the file with CREATE INDEX {name} ON {child} ({columns}), which is built online"
            );
            let step = &mut steps[step];
            step.warnings.push(Concern::BlocksWriters.warning(
                step.statement.line,
                message,
                remedy,
            ));
        }
    }
    Ok(())
}

/// Whether `step` may delete a parent of `key` or change its key, itself or by triggers and cascades.
fn removes_parents(step: &Step, key: &ForeignKey) -> bool {
    let changes = changes_parents(step, key);
    step.statement.foreign_keys && (changes.deletes || changes.updates)
}

pub(super) fn is_indexed(conn: &Connection, key: &ForeignKey) -> bool {
    let condition = all(key.columns.iter().map(|(column, _)| format!("{} = ?1", ident(column))));
    let sql = format!("SELECT 1 FROM main.{} WHERE {condition}", ident(&key.child));
    !query_plan(conn, &sql, [0]).is_ok_and(|plan| plan.first().is_some_and(PlanLine::is_scan))
}

/// Whether `step` creates an index that begins with a column of `key`.
fn adds_index(step: &Step, key: &ForeignKey) -> bool {
    let begins_with_key = || {
        let index = CreateIndex::parse(&step.sql);
        let first = index.as_ref().and_then(CreateIndex::first_column).unwrap_or_default();
        key.columns.iter().any(|(column, _)| column.eq_ignore_ascii_case(first))
    };
    step.indexed_table().is_some_and(|table| table.eq_ignore_ascii_case(&key.child))
        && begins_with_key()
}
