//! Compares every row of the copies with what it should hold, where no proof does: see [`self::prove`].
//!
//! A copy that was computed range by range is computed again: by one query over its source if each column is an expression
//! of the source row, and else, or if that gives other rows, in slices with other bounds. A row may differ only if the
//! write log explains that. Any other copy, and one with random values or the user's functions, is read back as it is
//! written. The last round compares the newest rows of a table with BLOB columns once more.
//!
//! All of this is repeated after another connection has changed the schema: see [`self::drift`]. Then every inherited
//! index is compared with its table, and a copy with the user's functions is compared too.

pub(crate) mod answers;
pub(crate) mod drift;
pub(crate) mod prove;
pub(crate) mod repair;

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rusqlite::params_from_iter;

use super::analyse::flow::filter;
use super::analyse::lineage::Use;
use super::analyse::plan::CopyPlan;
use super::run::Cutover;
use super::slice::{SliceLimit, SliceRunner};
use super::state::Stage;
use super::tables::copy_table::CopyTable;
use super::tables::rows::{self, RowBuffer, RowChange};
use super::tables::write_log::{self, Dirty};
use crate::db::quote::list;
use crate::db::{self, Doing, Range, Splitter};
use crate::job::error::{Result, RunError};
use crate::job::ordered::{HandOut, ordered};
use crate::job::{btree, monitor};

/// One of so many slices also loads the columns that seem to be unused, which checks that they are.
const ALL_COLUMNS_EVERY: u64 = 16;

impl Cutover<'_, '_, '_> {
    /// Whether computing a copy again would pay for calls that an earlier run has made.
    pub fn calls_functions(&self, copy: &CopyPlan) -> bool {
        let plan = self.slices.plan;
        let calls = |at: &usize| self.slices.steps[plan.operations[*at].step].calls_functions;
        plan.objects[copy.object]
            .uses
            .iter()
            .any(|used| matches!(used, Use::Operation(at) if calls(at)))
    }

    /// Whether computing a copy again costs no calls, and gives the same rows.
    pub fn is_repeatable(&self, copy: &CopyPlan) -> bool {
        let plan = self.slices.plan;
        let differs = |at: &usize| plan.volatile.contains(at);
        !self.calls_functions(copy)
            && !plan.objects[copy.object]
                .uses
                .iter()
                .any(|used| matches!(used, Use::Operation(at) if differs(at)))
    }

    /// Fails unless a range of a copy has exactly `rows`.
    pub fn read_back(
        &self,
        copy_table: &CopyTable<'_>,
        range: &Range,
        rows: &RowBuffer,
    ) -> Result<()> {
        let stored = copy_table.read_range(self.runner.job.conn(), &copy_table.name, range)?;
        check_same(
            self.runner.job.id(),
            copy_table,
            &rows::difference(&stored, rows, copy_table.key),
        )
    }

    /// Checks that the indexes which the copies take over are sound, where the file would build them anew.
    pub fn verify_indexes(&mut self) -> Result<()> {
        // What an index can inherit may differ between runs, as when a backup has a newer file format.
        for (_, _, heir) in self.tables.inherited(self.slices.plan) {
            if db::definition(self.runner.job.conn(), "index", &heir.name)?.is_some() {
                return Err(self.slices.disinherit());
            }
        }
        for (one, table, _) in self.tables.inherited(self.slices.plan) {
            if self.state().is_verified || !one.is_new && !self.state().may_lack_writes {
                continue;
            }
            self.enter(Stage::Verifying)?;
            if !btree::is_sound(
                self.runner.job,
                &one.from.name,
                &one.from.twin("_dotfill_same", table),
            )? {
                return Err(self.slices.disinherit());
            }
        }
        Ok(())
    }

    pub fn verify_rows(&mut self) -> Result<()> {
        if self.state().is_verified {
            return Ok(());
        }
        self.enter(Stage::Verifying)?;
        let may_lack_writes = self.state().may_lack_writes;
        let skips = self.runner.job.options.sql.skip_errors;
        for at in 0..self.tables.copies.len() {
            if may_lack_writes && self.slices.plan.keeps_ids_of(self.tables.copies[at].copy) {
                self.open_ids(at)?;
            }
        }
        let is_waiting = |at: &usize| {
            self.state().copies[*at].by_ranges
                && (may_lack_writes || !self.calls_functions(&self.slices.plan.copies[*at]))
        };
        for at in (0..self.tables.copies.len()).filter(is_waiting).collect::<Vec<_>>() {
            let copy = self.tables.copies[at].copy;
            // Slices with random values or functions cannot tell which rows such a copy should have.
            let is_exact = self.slices.plan.objects[copy.object].parts[0].is_exact;
            if may_lack_writes && !is_exact && !self.is_repeatable(copy) && !skips {
                self.copy_whole(&[at], false)?;
                continue;
            }
            let mut query =
                self.expected_rows_sql(copy).filter(|_| !skips || self.is_repeatable(copy));
            // Slices would call the functions again for every row.
            if !self.calls_functions(copy)
                && let Some(query) = query.take()
                && self.find_mismatched_keys(at, Some(&query))?.is_empty()
            {
                continue;
            }
            // A write through a BLOB handle fires no trigger. What is wrong again after its repair has another cause.
            let keys = self.find_mismatched_keys(at, query.as_deref())?;
            if !keys.is_empty() {
                self.recompute(at, &keys)?;
                let keys = self.find_mismatched_keys(at, query.as_deref())?;
                let wrong: Vec<RowChange> =
                    keys.iter().map(|key| RowChange::Delete(key.to_vec())).collect();
                check_same(self.runner.job.id(), &self.tables.copies[at], &wrong)?;
            }
        }
        self.update(|state| (state.is_verified, state.may_lack_writes) = (true, false))
    }

    /// A query that should give the rows of a copy from its source alone. Further conditions may follow it.
    ///
    /// It is allowed only if each source row that meets a filter gives exactly one row, and each stored column is an
    /// expression of that row which gives the same value every time. The columns that the user's functions may compute are
    /// NULL, and are not compared.
    fn expected_rows_sql(&self, copy: &CopyPlan) -> Option<String> {
        let [part] = &self.slices.plan.objects[copy.object].parts[..] else { return None };
        let calls_functions = self.calls_functions(copy);
        let value = |at: &usize| match part.values[*at].rooted() {
            Some(lineage) => Some(lineage.sql.clone()),
            None => calls_functions.then(|| "NULL".to_owned()),
        };
        let values: Vec<String> = copy.columns.iter().map(value).collect::<Option<_>>()?;
        // The plus signs keep SQLite from searching by the filter instead of the key.
        let (table, filter) =
            (self.slices.root_table(copy).sql(), filter(&copy.flow.nodes[0], "+"));
        (part.is_exact && (calls_functions || self.is_repeatable(copy)))
            .then(|| format!("SELECT {} FROM main.{table} WHERE {filter}", list(values)))
    }

    /// The keys of the rows of a copy that differ from a new computation, although no recorded write affects them.
    fn find_mismatched_keys(
        &mut self,
        at: usize,
        expected_rows_sql: Option<&str>,
    ) -> Result<RowBuffer> {
        let mut keys = match self.find_differing_keys(at, expected_rows_sql) {
            // Only all rows together can tell whether that row fails.
            Err(RunError::Statement { .. })
                if self.slices.may_fail_falsely(self.tables.copies[at].copy) =>
            {
                return self.copy_whole(&[at], false).map(|()| RowBuffer::default());
            }
            keys => keys?,
        };
        if keys.is_empty() {
            return Ok(RowBuffer::default());
        }
        self.build_helpers()?;
        let logs: Vec<_> = self.tables.logs.iter().map(|log| (log, i64::MAX)).collect();
        let dirty = self.slices.readers.read_long(|conn| {
            self.slices.equipment.equip(conn)?;
            let snapshot = conn.unchecked_transaction().doing("begin a snapshot")?;
            Ok(write_log::dirty(
                &snapshot,
                &self.slices.plan.sources,
                &self.tables.copies[at].copy.flow,
                &logs,
            )?)
        })?;
        match dirty {
            Dirty::All => keys.clear(),
            Dirty::Values(values) => values.iter().for_each(|key| _ = keys.remove(key)),
        }
        Ok(keys.iter().map(Vec::as_slice).collect())
    }

    fn find_differing_keys(
        &mut self,
        at: usize,
        expected_rows_sql: Option<&str>,
    ) -> Result<HashSet<Vec<u8>>> {
        let (slices, copy_table, skips) =
            (self.slices, &self.tables.copies[at], self.runner.job.options.sql.skip_errors);
        let (rows, threads, limit) = (
            self.root_rows(copy_table.copy)? * 3 / 2 + 1,
            self.runner.job.threads_beside_writers(),
            SliceLimit::default(),
        );
        self.runner.job.pace.stage(
            monitor::Stage::Verifying,
            0,
            self.runner.ledger.cutover.as_ref().map_or(0, |state| state.copies[at].rows_total),
        );
        let cut = |hand_out: HandOut<'_, Range>| {
            let end = slices.readers.split(
                Splitter::new(slices.root_table(copy_table.copy), rows, None).weighing(8),
                hand_out,
            )?;
            hand_out(Range { rows: 0, ..Range::beyond(end) });
            Ok(())
        };
        // Of rows with random values, only the columns that derive from the source row alone can be compared.
        let (is_repeatable, values) = (
            self.is_repeatable(copy_table.copy),
            &slices.plan.objects[copy_table.copy.object].parts[0].values,
        );
        let is_wrong = |change: &&RowChange| match change {
            _ if is_repeatable => true,
            RowChange::Update { old, new } => {
                let mut cells =
                    rows::cells(old).zip(rows::cells(new)).zip(&copy_table.copy.columns);
                cells.any(|((old, new), at)| old.1 != new.1 && values[*at].rooted().is_some())
            }
            RowChange::Insert(_) | RowChange::Delete(_) => {
                slices.plan.objects[copy_table.copy.object].parts[0].is_exact
            }
        };
        let computed = AtomicU64::new(0);
        let work = |range: Range| {
            let stored = slices
                .readers
                .read(|conn| Ok(copy_table.read_range(conn, &copy_table.name, &range)?))?;
            let expected = expected_rows_sql
                .map(|query| slices.read_expected_rows(copy_table.copy, query, &range));
            if let Some(expected) = expected.transpose()?.flatten() {
                let changes = rows::difference(&stored, &expected, copy_table.key);
                // So many would rather come from a wrong query than from the application.
                if changes.iter().filter(is_wrong).count() <= stored.len() / 4 {
                    return Ok((range.rows, changes, None));
                }
            }
            let loads_all = computed.fetch_add(1, Relaxed).is_multiple_of(ALL_COLUMNS_EVERY);
            let result = SliceRunner { loads_all, ..slices.clone() }
                .compute_range(copy_table, &range, skips, &limit)?;
            Ok((
                range.rows,
                rows::difference(&stored, &result.rows, copy_table.key),
                result.failure,
            ))
        };
        std::thread::scope(|scope| {
            let (mut results, mut keys) =
                (ordered(scope, (threads, threads + 2), &cut, &work)?, HashSet::new());
            let compared = (|| loop {
                self.await_next(&mut results)?;
                let Some((rows, changes, failure)) = results.next().transpose()? else {
                    return Ok(());
                };
                if let Some(failure) = failure {
                    return Err(failure.into());
                }
                keys.extend(
                    changes
                        .iter()
                        .filter(is_wrong)
                        .map(|change| key_of(copy_table, change).to_vec()),
                );
                self.runner.job.pace.passed(rows);
            })();
            limit.leave.store(true, Relaxed);
            compared.map(|()| keys)
        })
    }
}

impl SliceRunner<'_> {
    /// The rows that the forecast `query` gives for a range; `None` if it fails for them.
    fn read_expected_rows(
        &self,
        copy: &CopyPlan,
        query: &str,
        range: &Range,
    ) -> Result<Option<RowBuffer>> {
        let (scan, mut rows) = (&self.root_table(copy).scan, RowBuffer::default());
        let sql = format!("{query} AND {} ORDER BY {}", scan.within(range), scan.order());
        self.readers.read(|conn| {
            self.equipment.equip(conn)?;
            match rows.read(conn, &sql, params_from_iter(range.parameters())) {
                Err(error) if error.is_row_error() => Ok(None),
                read => Ok(read.map(|()| Some(rows))?),
            }
        })
    }
}

fn key_of<'c>(copy_table: &CopyTable<'_>, change: &'c RowChange) -> &'c [u8] {
    let (RowChange::Delete(row) | RowChange::Insert(row) | RowChange::Update { new: row, .. }) =
        change;
    rows::split(row, copy_table.key).0
}

/// Fails if a copy needs any of `changes` although it has just been written.
pub(crate) fn check_same(
    id: &str,
    copy_table: &CopyTable<'_>,
    changes: &[RowChange],
) -> Result<()> {
    let Some(first) = changes.first() else { return Ok(()) };
    Err(RunError::Unverified {
        migration: id.to_owned(),
        rows: changes.len() as u64,
        example: Some(format!(
            "row ({}) of the copy of table {}",
            rows::position(key_of(copy_table, first)),
            copy_table.in_slice()
        )),
        diverged: false,
        remedy: format!(
            "the application's tables are unchanged; pause writes through BLOB handles and repeat the command, or discard the copy with `dotfill rollback {id} --db FILE`"
        ),
    })
}
