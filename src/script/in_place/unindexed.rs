//! Warns of a statement whose every row makes `SQLite` read a large table, to look for its children.

use std::collections::HashSet;
use std::time::Duration;

use rusqlite::Connection;

use super::cascade::{Cascade, Search};
use super::purge::count_matches;
use crate::analyse::Verb;
use crate::analyse::references::changes_parents;
use crate::analyse::rehearse::{Step, place};
use crate::db::explain::{PlanLine, query_plan};
use crate::db::foreign_keys::{Action, ForeignKey};
use crate::db::quote::{all, ident, list};
use crate::db::threads::processor_time;
use crate::db::{self, DbError, Sql};
use crate::job::deadline;
use crate::job::options::RunOptions;
use crate::locked::estimate::{self, ratio};
use crate::migration::Migration;
use crate::text::index::CreateIndex;
use crate::text::name::SqlName;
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
    /// Whether a cascade deletes rows of its parent table.
    is_cascaded: bool,
    /// The `CREATE INDEX` that avoids the scans.
    pub index: String,
}

/// The parents that a statement removes, each at the price of a scan.
pub(crate) struct Removed {
    pub all: u64,
    /// The most that go with one of its rows, and so in one transaction.
    pub by_one_row: u64,
}

impl ChildScan {
    pub fn all(conn: &Connection, steps: &[Step]) -> Result<Vec<Self>, DbError> {
        let mut all = Vec::new();
        let writes_nothing = |step: &Step| step.written_tables().next().is_none();
        if steps.iter().all(writes_nothing) || db::used_bytes(conn)? < DATABASE_BYTES_MIN {
            return Ok(all);
        }
        let keys = ForeignKey::all(conn)?;
        let cascading = keys.iter().filter(|key| key.on_delete == Action::Cascade);
        let cascaded: HashSet<String> =
            cascading.map(|key| key.child.to_ascii_lowercase()).collect();
        for key in keys {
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
                is_cascaded: cascaded.contains(&key.parent.to_ascii_lowercase()),
                index: index.clone(),
            }));
        }
        Ok(all)
    }

    /// Counts the parents that go with so many `rows` of the statement: these, or those that cascades and triggers delete.
    pub fn count_parents(
        &self,
        conn: &Connection,
        (steps, rows): (&[Step], u64),
        options: &RunOptions,
    ) -> Result<Removed, DbError> {
        let (is_parent, each_one) =
            (|table: &str| table == self.key.parent, Removed { all: rows, by_one_row: 1 });
        let deleting = steps[self.at].batched().filter(|batched| batched.verb == Verb::Delete);
        let Some(table) = deleting.map(|batched| &batched.clauses.table) else {
            return Ok(each_one);
        };
        let is_cascaded = self.is_cascaded;
        if is_parent(table) && !is_cascaded {
            return Ok(each_one);
        }

        let own = u64::from(is_parent(table));
        let (mut removed, mut is_counted) = (Removed { all: own * rows, by_one_row: own }, own > 0);
        if let Some(cascade) = Cascade::count(conn, (steps, self.at), Search::Indexed, options)? {
            for branch in cascade.branches.iter().filter(|it| it.deletes && is_parent(&it.table)) {
                removed.all += cascade.rows_for_all(branch, rows);
                removed.by_one_row += branch.rows_of_slowest;
                is_counted = true;
            }
        }
        // An earlier statement that changes them has usually deleted them, so that nothing cascades.
        let is_changed = steps[..self.at].iter().any(|step| step.changes(&self.key.parent));
        if is_counted || !is_cascaded || is_changed {
            return Ok(if is_counted { removed } else { each_one });
        }
        // Each row is taken to have an equal share of them. An earlier statement may create either table.
        let count = |table: &str| db::count_rows(conn, &ident(table)).unwrap_or(0);
        let by_one_row = count(&self.key.parent).div_ceil(count(table).max(1));
        Ok(Removed { all: rows.saturating_mul(by_one_row), by_one_row })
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

    /// The time of one scan, from the size of the table.
    pub fn estimate(&self, conn: &Connection) -> Result<Duration, DbError> {
        estimate::scan(conn, &self.key.child)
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
        let scans = scan.count_parents(conn, (steps, 1), options)?.by_one_row.max(1);
        if scan.estimate(conn)?.mul_f64(ratio(scans, 1)) <= limit {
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
        let parents = match counted.flatten() {
            Some(rows) => scan.count_parents(conn, (steps, rows), options)?.all,
            None => db::count_rows(conn, &ident(&scan.key.parent)).unwrap_or(0),
        };
        if scan.measure(conn, parents)?.is_some() {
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
        let first = index.as_ref().and_then(CreateIndex::first_column).map_or("", SqlName::as_str);
        key.columns.iter().any(|(column, _)| column == first)
    };
    step.indexed_table().is_some_and(|table| table == key.child) && begins_with_key()
}
