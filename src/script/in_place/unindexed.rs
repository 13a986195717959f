//! Warns of a statement whose every row makes `SQLite` read a large table, to look for its children.

use std::time::Duration;

use rusqlite::Connection;

use super::purge::count_matches;
use crate::analyse::Verb;
use crate::analyse::references::changes_parents;
use crate::analyse::rehearse::{Step, place};
use crate::db::explain::{PlanLine, query_plan};
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{all, ident, list};
use crate::db::threads::processor_time;
use crate::db::{self, DbError, Sql};
use crate::job::options::RunOptions;
use crate::locked::deadline;
use crate::locked::estimate::{self, ratio};
use crate::migration::Migration;
use crate::text::index::CreateIndex;
use crate::warning::{Concern, RunWarning};

/// No table of a smaller database takes long to read.
const DATABASE_BYTES_MIN: u64 = 64 << 10;

/// A smaller table of children needs no index.
const CHILDREN_MIN: u64 = 2000;
/// The rows on which a scan is timed.
const TIMED_ROWS: u32 = 20_000;
/// Scans that take less in all are not worth a word.
const TOTAL_MIN: Duration = Duration::from_millis(500);
/// How long a run counts the rows of a `DELETE` for that.
const COUNT_TIME: Duration = Duration::from_millis(100);

/// A foreign key without an index, and a statement that removes its parents.
pub(crate) struct ChildScan {
    /// The number of the statement among the steps.
    pub at: usize,
    key: ForeignKey,
    /// The `CREATE INDEX` that avoids the scans.
    pub index: String,
}

impl ChildScan {
    pub fn all(conn: &Connection, steps: &[Step]) -> Result<Vec<Self>, DbError> {
        let mut all = Vec::new();
        if db::used_bytes(conn)? < DATABASE_BYTES_MIN {
            return Ok(all);
        }
        for key in ForeignKey::all(conn)? {
            let unindexed = steps.iter().take_while(|step| !adds_index(step, &key)).enumerate();
            let concerned: Vec<usize> = unindexed
                .filter(|(_, step)| removes_parents(step, &key))
                .map(|(at, _)| at)
                .collect();
            if concerned.is_empty() || is_indexed(conn, &key) {
                continue;
            }
            let columns = list(key.columns.iter().map(|(column, _)| ident(column)));
            let name = ident(&format!("{}_{}", key.child, key.columns[0].0));
            let index = format!("CREATE INDEX {name} ON {} ({columns})", ident(&key.child));
            all.extend(concerned.into_iter().map(|at| Self {
                at,
                key: key.clone(),
                index: index.clone(),
            }));
        }
        Ok(all)
    }

    /// The time of one scan, from a trial on the first rows; `None` if those for so many `parents` do not matter.
    pub fn measure(&self, conn: &Connection, parents: u64) -> Result<Option<Duration>, DbError> {
        let (child, column) = (ident(&self.key.child), ident(&self.key.columns[0].0));
        let rows = db::count_rows(conn, &format!("main.{child}"))?;
        if rows < CHILDREN_MIN {
            return Ok(None);
        }
        let sql = format!(
            "SELECT 1 FROM main.{child} NOT INDEXED WHERE {column} IS NOT x'' COLLATE BINARY LIMIT 1 OFFSET {TIMED_ROWS}"
        );
        let began = processor_time();
        conn.has("time a scan", &sql, [])?;
        let timed = processor_time().saturating_sub(began);
        let time = timed.mul_f64(ratio(rows, TIMED_ROWS.into()).max(1.0));
        Ok((time.as_secs_f64() * ratio(parents, 1) >= TOTAL_MIN.as_secs_f64()).then_some(time))
    }

    fn describe(&self) -> String {
        format!(
            "for each row of {} that this deletes or gives another key, SQLite reads all of table {}",
            ident(&self.key.parent),
            ident(&self.key.child)
        )
    }

    fn remedy(&self) -> String {
        format!("begin the file with {}, which is built online", self.index)
    }
}

/// Adds a warning to each of `steps` that cannot keep to `--max-lock` even with one row in a transaction.
pub(crate) fn warn(
    conn: &Connection,
    steps: &mut [Step],
    options: &RunOptions,
) -> Result<(), DbError> {
    let limit = options.sql.effective_max_lock();
    if limit.is_zero() {
        return Ok(());
    }
    for scan in ChildScan::all(conn, steps)? {
        if estimate::scan(conn, &scan.key.child)? <= limit {
            continue;
        }
        let message = format!(
            "{} under the write lock, which may take longer than --max-lock ({} ms)",
            scan.describe(),
            limit.as_millis()
        );
        let step = &mut steps[scan.at];
        let line = step.statement.line;
        step.warnings.push(Concern::BlocksWriters.warning(line, message, scan.remedy()));
    }
    Ok(())
}

/// What a run says of the scans that only make it slow, in any way. `plan` names the same indexes.
pub(crate) fn warn_of_time(
    conn: &Connection,
    migration: &Migration,
    steps: &[Step],
    options: &RunOptions,
) -> Result<Vec<RunWarning>, DbError> {
    let mut warnings = Vec::new();
    for scan in ChildScan::all(conn, steps)? {
        let (step, remedy) = (&steps[scan.at], scan.remedy());
        let Some(batched) = step.batched() else { continue };
        if step.warnings.iter().any(|warning| warning.remedy == remedy) {
            continue;
        }
        // A condition that needs an earlier statement cannot be counted, and may select any row.
        let count = || count_matches(conn, batched, u64::MAX);
        let counted = (batched.verb == Verb::Delete)
            .then(|| deadline::within(conn, Some(COUNT_TIME), &options.cancel, count).0.ok());
        let all = || db::count_rows(conn, &ident(&scan.key.parent)).unwrap_or(0);
        if scan.measure(conn, counted.flatten().unwrap_or_else(all))?.is_some() {
            let at = place(migration, &step.statement);
            let text = format!("{at}: {}, which is slow; {remedy}", scan.describe());
            warnings.push(RunWarning { concern: None, is_of_result: true, text });
        }
    }
    Ok(warnings)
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
