//! Warns of a BLOB that a statement's `LIKE` or `GLOB` has met, and that may have arrived after the file was checked.
//!
//! The tables are searched again afterwards. Temporary triggers notice the rows that are deleted meanwhile.
//!
//! The search misses a BLOB which the statement has overwritten, or has deleted in a file that also
//! changes the schema or cuts over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;

use crate::analyse::rehearse::{Step, place};
use crate::db::application::entries::Cause;
use crate::db::application::values::{is_blob_sql, read_blob_tests};
use crate::db::quote::ident;
use crate::db::{DbError, Doing, Sql};
use crate::job::application::Mismatch;
use crate::job::error::Result;
use crate::runner::Runner;
use crate::runner::log::capture::drop_temporary;
use crate::way::{Decision, Way};

const WHAT: &str = "look for a BLOB that a statement matches";
const TRIGGERS: &str = "_dotfill_matched_";

/// The quoted names of a table and of a column that statements match, with the first such step and the test of a BLOB's text.
type Matched<'s> = BTreeMap<(String, String), (&'s Step, String)>;

/// Calls `run`, which runs `steps` as decided, and warns afterwards.
pub(crate) fn watch_late_blobs(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    decision: Decision,
    run: impl FnOnce(&mut Runner<'_, '_>, Decision) -> Result<()>,
) -> Result<()> {
    let matched = list_matched(runner.job.conn(), steps)?;
    if matched.is_empty() {
        return run(runner, decision);
    }
    let deleted = Arc::<Mutex<BTreeSet<usize>>>::default();
    // A trigger would be in the way of a statement that drops its column, and of a switch.
    if decision.way() != Way::CutOver && steps.iter().all(|step| step.ddl().is_none()) {
        create_triggers(runner.job.conn(), &matched, Arc::clone(&deleted))?;
    }
    let done = run(runner, decision);
    done.and(drop_temporary(runner.job.conn(), &format!("{TRIGGERS}*")).map_err(Into::into))?;

    for (at, ((table, column), (step, test))) in matched.iter().enumerate() {
        let condition = is_blob_sql(&format!("{table}.{column}"), test);
        let search = format!("SELECT 1 FROM main.{table} WHERE {condition}");
        let is_found = deleted.lock().contains(&at)
            || match runner.job.conn().has(WHAT, &search, []) {
                // The file has dropped or renamed the column.
                Err(error) if error.is_statement_error() => false,
                found => found?,
            };
        if is_found {
            let blob = format!("LIKE or GLOB with a BLOB in column {column} of table {table}");
            let warning = Mismatch::warn_of("has run, and", &Cause::MatchedBlob(blob)).message();
            let place = place(runner.job.migration, &step.statement);
            runner.job.monitor.warn(&format!("{place}: this statement {warning}"));
        }
    }
    Ok(())
}

fn list_matched<'s>(conn: &Connection, steps: &'s [Step]) -> Result<Matched<'s>, DbError> {
    let mut matched = Matched::new();
    for step in steps.iter().filter(|step| step.ddl().is_none() && step.sql.has_any("like glob")) {
        for name in step.reads().keys() {
            let Some((table, tests)) = read_blob_tests(conn, name, &step.statement.text)? else {
                continue;
            };
            for (column, test) in tests {
                let entry = matched.entry((table.sql(), ident(&column)));
                let (_, known) = entry.or_insert_with(|| (step, test.clone()));
                if *known != test {
                    "NOT NULL".clone_into(known);
                }
            }
        }
    }
    Ok(matched)
}

/// The triggers add the position in `matched` to `deleted`.
fn create_triggers(
    conn: &Connection,
    matched: &Matched<'_>,
    deleted: Arc<Mutex<BTreeSet<usize>>>,
) -> Result<(), DbError> {
    conn.create_scalar_function("_dotfill_matched", 1, FunctionFlags::SQLITE_UTF8, move |call| {
        Ok(deleted.lock().insert(call.get(0)?))
    })
    .doing(WHAT)?;
    for (at, ((table, column), (_, test))) in matched.iter().enumerate() {
        let sql = format!(
            "CREATE TEMP TRIGGER IF NOT EXISTS {TRIGGERS}{at} AFTER DELETE ON main.{table} WHEN {} \
             BEGIN SELECT _dotfill_matched({at}); END",
            is_blob_sql(&format!("OLD.{column}"), test)
        );
        conn.execute_batch(&sql).doing(WHAT)?;
    }
    Ok(())
}
