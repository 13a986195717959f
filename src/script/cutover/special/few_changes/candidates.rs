//! The rows that narrowed statements may change.
//!
//! # Invariant
//! A row that a statement would select is a candidate, or the log has a write to it or to another row of its group. So
//! the candidates are complete when the last round has emptied the log. Further candidates do no harm.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use rusqlite::Connection;

use super::{Narrowed, select, within};
use crate::analyse::rehearse::Step;
use crate::cutover::analyse::plan::Plan;
use crate::cutover::catch_up::{CatchUp, repeat};
use crate::cutover::pace;
use crate::cutover::setback::Setback;
use crate::cutover::slice::SliceRunner;
use crate::cutover::tables::rows::{self, RowBuffer};
use crate::db::crdt::reader;
use crate::db::explain::{PlanLine, query_plan};
use crate::db::quote::{all, chain, ident};
use crate::db::{self, Doing, Sql, Table};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::progress::listen;
use crate::lineage::index_types::{SourceId, StepId};
use crate::migration::script::ParsedSql;
use crate::proof::{NarrowedStep, with_sorted_sets};
use crate::runner::Runner;

const WHAT: &str = "find the rows that a statement changes";
const TOO_MANY: &str = "the file changes more than fits into the switch";

/// The most bytes of the rows that a switch changes.
const BYTES_MAX: u64 = 4 << 20;

/// The rowids of the candidates of each narrowed statement.
pub(crate) struct Candidates<'p> {
    plan: &'p Plan,
    prefix: String,
    statements: Vec<(&'p Narrowed, Mutex<BTreeSet<i64>>)>,
}

impl<'p> Candidates<'p> {
    pub fn new(plan: &'p Plan, prefix: &str) -> Self {
        let statements = plan.narrowed.iter().map(|one| (one, Mutex::default())).collect();
        Self { plan, prefix: prefix.to_owned(), statements }
    }

    /// Whether the plan narrows no statement.
    pub fn is_unused(&self) -> bool {
        self.statements.is_empty()
    }

    /// Abandons the shortcut, because a narrowed statement does not do what the author's does.
    pub fn reject() -> RunError {
        Setback::NeedsCopies(
            "the file changes other rows than were found, as after a write that no trigger saw",
        )
        .unwind()
    }

    /// Searches all rows. The logs and the new indexes must exist.
    pub fn search(&self, job: &mut Job<'_>, slices: &SliceRunner<'_>) -> Result<()> {
        for (statement, found) in &self.statements {
            let sql = self.query(statement, None);
            *found.lock() = pace::read_long(job, |limit| {
                slices.read_within(limit, |conn| Self::read(conn, statement, &sql, None))
            })?;
        }
        Ok(())
    }

    /// Decides again about the rows of `source` that have `keys`, in the transaction that takes them from the log.
    pub fn follow(&self, conn: &Connection, source: SourceId, keys: &RowBuffer) -> Result<()> {
        for (statement, found) in self.statements.iter().filter(|(one, _)| one.source == source) {
            let sql = self.query(statement, Some(&self.table(statement).scan.is_at()));
            let mut found = found.lock();
            for id in keys.iter().filter_map(rows::first_integer) {
                let rows = Self::read(conn, statement, &sql, Some(id))?;
                found.remove(&id);
                if statement.duplicates.is_none() || rows.len() > 1 {
                    found.extend(rows);
                }
                if found.len() as u64 > statement.extent.rows_max() {
                    return Err(Setback::NeedsCopies(TOO_MANY).unwind());
                }
            }
        }
        Ok(())
    }

    /// What the switch runs in place of `step`, which has the number `at`; `None` if it runs as written.
    pub fn narrow(&self, conn: &Connection, at: StepId, step: &Step) -> Result<Option<Step>> {
        let Some(statement) = self.plan.narrowed.iter().find(|one| one.step == at) else {
            return Ok(None);
        };
        let (table, rows) = (self.table(statement), self.of_table(statement.source));
        let condition = statement.condition_within(table, &rows);
        let sql = format!("{} WHERE {condition}", statement.head);
        // SQLite prefers a scan if outdated statistics call the table small.
        let loops = query_plan(conn, &select(table, &condition), []).doing(WHAT)?;
        if !rows.is_empty() && loops.iter().any(PlanLine::is_scan) {
            return Err(Setback::NeedsCopies("SQLite would read all rows in the switch").unwind());
        }
        let sizes =
            table.columns.iter().map(|one| format!("total(octet_length({}))", ident(&one.name)));
        let weigh = format!(
            "SELECT {} > ?1 FROM main.{} WHERE {}",
            chain(sizes, " + "),
            table.sql(),
            within(table, &rows)
        );
        let own = self.statements.iter().find(|(one, _)| one.step == at);
        let own = own.map_or_default(|(_, found)| found.lock().clone());
        if !statement.extent.admits(conn, table, &own)?
            || conn.value(WHAT, &weigh, [BYTES_MAX / self.statements.len() as u64])?
        {
            return Err(Setback::NeedsCopies(TOO_MANY).unwind());
        }
        Ok(Some(Step { sql: ParsedSql::new(sql), ..step.clone() }))
    }

    /// What the switch would run now, by the numbers of the `steps` that it replaces.
    pub fn narrow_all(
        &self,
        conn: &Connection,
        steps: &[Step],
    ) -> Result<BTreeMap<usize, NarrowedStep>> {
        let mut all = BTreeMap::new();
        for one in &self.plan.narrowed {
            let (step, rowid) =
                (self.narrow(conn, one.step, &steps[one.step])?, self.table(one).scan.columns());
            all.extend(step.map(|step| (one.step.index(), NarrowedStep { sql: step.sql, rowid })));
        }
        Ok(all)
    }

    fn table(&self, statement: &Narrowed) -> &'p Table {
        &self.plan.sources[statement.source].table
    }

    /// The candidates of all statements on a table: one may make a row meet the condition of the next.
    fn of_table(&self, source: SourceId) -> BTreeSet<i64> {
        let own = self.statements.iter().filter(|(one, _)| one.source == source);
        own.flat_map(|(_, found)| found.lock().clone()).collect()
    }

    /// The query for all candidates, or for those that the `row` with this condition gives. For duplicates, that is its group.
    fn query(&self, statement: &Narrowed, row: Option<&str>) -> String {
        let table = self.table(statement);
        let Some(duplicates) = &statement.duplicates else {
            return select(table, &format!("{} AND ({})", row.unwrap_or("1"), statement.condition));
        };
        let (name, columns) = (table.sql(), duplicates.columns.join(", "));
        let by = format!("INDEXED BY {}index{}", self.prefix, duplicates.index);
        let groups = match row {
            Some(row) => format!("WHERE {row}"),
            None => format!("{by} GROUP BY {columns} HAVING count(*) > 1"),
        };
        format!(
            "SELECT t.{} FROM (SELECT {columns} FROM main.{name} {groups}) AS g CROSS JOIN main.{name} AS t {by} WHERE {}",
            table.scan.columns(),
            all(duplicates.columns.iter().map(|column| format!("t.{column} IS g.{column}")))
        )
    }

    /// The rowids that `sql` selects. Abandons the shortcut if they are too many, or if it fails for a row.
    fn read(
        conn: &Connection,
        statement: &Narrowed,
        sql: &str,
        id: Option<i64>,
    ) -> Result<BTreeSet<i64>> {
        let sql = format!("{sql} LIMIT {}", statement.extent.rows_max() + 1);
        match conn.all(WHAT, &sql, rusqlite::params_from_iter(id), |row| row.get(0)) {
            Ok(rows) if rows.len() as u64 > statement.extent.rows_max() => {
                Err(Setback::NeedsCopies(TOO_MANY).unwind())
            }
            Err(error) if error.is_row_error() => {
                Err(Setback::NeedsCopies("a condition fails for a row").unwind())
            }
            rows => Ok(BTreeSet::from_iter(rows?)),
        }
    }

    /// Abandons the shortcut unless each condition, as it is written, selects the same rows as when it is narrowed.
    fn compare(&self, snapshot: &Connection) -> Result<()> {
        for statement in &self.plan.narrowed {
            let table = self.table(statement);
            let rows =
                |condition: &str| Self::read(snapshot, statement, &select(table, condition), None);
            let narrowed = statement.condition_within(table, &self.of_table(statement.source));
            let plain = with_sorted_sets(&ParsedSql::new(statement.condition.clone()));
            if rows(&plain)? != rows(&narrowed)? {
                return Err(Self::reject());
            }
        }
        Ok(())
    }
}

/// Catches up, and calls `then` under the write lock while the candidates have every write. Returns false if they never had.
pub(crate) fn when_complete(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    then: &mut dyn FnMut(&Connection) -> Result<()>,
) -> Result<bool> {
    repeat::converge(runner, catch_up, |runner, catch_up| {
        runner.job.commit(None, |conn| {
            let is_complete = catch_up.last_round(conn)?;
            if is_complete {
                then(conn)?;
            }
            Ok(is_complete)
        })
    })
}

/// Stands in for a proof that has not passed: compares the candidates with the rows that each condition selects before the
/// file. That finds a write which no trigger saw, but shares the analysis. Returns false if they never had every write.
pub(crate) fn verify(runner: &mut Runner<'_, '_>, catch_up: &mut CatchUp<'_>) -> Result<bool> {
    let candidates = &catch_up.tables.candidates;
    if candidates.is_unused() {
        return Ok(true);
    }
    let mut snapshot = reader(&runner.job.db)?;
    catch_up.slices.equipment.equip(&snapshot)?;
    let has_caught_up =
        when_complete(runner, catch_up, &mut |_| Ok(db::begin_snapshot(&snapshot)?))?;
    if has_caught_up {
        pace::read_long(runner.job, move |limit| {
            listen(&mut snapshot, Some(&limit.leave))?;
            candidates.compare(&snapshot)
        })?;
    }
    Ok(has_caught_up)
}
