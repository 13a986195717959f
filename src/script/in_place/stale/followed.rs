//! Finds the rows of a followed `UPDATE` whose values are out of date.
//!
//! A converted row no longer matches the statement's `WHERE`. If an old client then changes a cell from which the values were
//! computed, `--follow` does not convert the row again. Such rows are listed among those that were left alone.
//!
//! A value that comes with an insert or a `REPLACE` is the application's, and is not listed.

use rusqlite::Connection;

use super::WHAT;
use super::sources::Judge;
use crate::analyse::Batched;
use crate::analyse::rehearse::Step;
use crate::db::quote::{ident, shown};
use crate::db::{DbError, Sql};
use crate::job::error::Result;
use crate::runner::Runner;
use crate::runner::conflicts::left::{self, LeftRow};
use crate::runner::conflicts::rules::{RowState, RowStates};
use crate::runner::conflicts::write_log::label;
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;

const REASON: &str = "stale: a cell that the statement reads has changed since, and the row no longer matches the WHERE";

/// A row that the application has written, and that does not match a followed statement.
pub(crate) struct Unmatched<'u> {
    pub marks: &'u RowStates,
    pub key: &'u Key,
    pub mark: &'u RowState,
}

impl Unmatched<'_> {
    /// Lists the row if it has become stale. Returns whether it is stale, also by an earlier write.
    pub fn note_if_stale(
        &self,
        conn: &Connection,
        ledger: &Ledger,
        (step, batched): (&Step, &Batched),
    ) -> Result<bool, DbError> {
        let Self { marks: RowStates { table, .. }, key, mark } = self;
        let sets = &batched.query.sets;
        if mark.is_gone || sets.iter().any(|column| mark.changed.contains(&label(column))) {
            return Ok(false);
        }
        let mut sources =
            batched.value_reads.union(&batched.join_keys).filter(|column| !sets.contains(column));
        // A row that was stale is no longer listed under its new key.
        let has_moved = !batched.converts_own_values()
            && table.key.iter().any(|key| mark.changed.contains(&label(&key.name)));
        // This runs under the lock, where a lookup may take too long.
        let can_evaluate = batched.is_repeatable
            && batched.query.calls.is_empty()
            && batched.other_reads.is_empty();
        let judge = Judge::under_lock(batched, self.marks, can_evaluate);
        let is_stale = sources.any(|column| has_moved || mark.unread.contains(&label(column)))
            && judge.has_value(conn, key)?
            && judge.may_differ(conn, key)?;
        let key = left::shown(conn, Some(table), key)?;
        if !is_stale {
            let sql = format!(
                "SELECT 1 FROM {} WHERE position = ?1 AND table_name = ?2 AND key = ?3 AND reason = ?4",
                ledger.table("left")
            );
            return Ok(!mark.is_inserted
                && conn.has(WHAT, &sql, (step.position, &table.name, key, REASON))?);
        }
        let (line, table, reason) = (step.statement.line, table.name.clone(), REASON.to_owned());
        ledger.leave(
            conn,
            step.position,
            &LeftRow { line, table: table.into(), key, reason, matches: Some(true) },
        )?;
        Ok(true)
    }
}

/// Warns if the file has stale rows. Returns whether it has.
pub(crate) fn warn(runner: &Runner<'_, '_>) -> Result<bool> {
    let sql = format!(
        "SELECT count(*), line, table_name, key FROM {} WHERE reason = ?1 HAVING count(*) > 0",
        runner.ledger.table("left")
    );
    let found: Option<(u64, usize, String, String)> =
        runner.job.conn().first(WHAT, &sql, [REASON], |row| row.try_into())?;
    let Some((rows, line, table, key)) = found else { return Ok(false) };
    runner.job.monitor.warn(&format!(
        "{}:{line}: {} stale, for example row ({}) of table {}: the application changed what the statement reads after the \
         row was converted, and --follow converts only rows that match the WHERE; `dotfill verify --left FILE` lists them; \
         convert them again before you drop the old column, by a WHERE that compares the new column with its expression",
        runner.job.migration.path.display(),
        if rows == 1 { "1 row is".to_owned() } else { format!("{rows} rows are") },
        shown(&key),
        ident(&table)
    ));
    Ok(true)
}
