//! Notices a direct write to a refilled search index after the proof. The switch would lose it.
//!
//! The triggers keep the entry of each row equal to that row. So whatever has changed in the index or in its table, the two
//! must agree there. FTS5 has a row with the values of each entry in an inner table. For an index with external content, it
//! has only their sizes there, or nothing, so the [terms](super::terms) are compared too.

use rusqlite::Connection;

use super::WHAT;
use super::terms::Comparison;
use crate::cutover::analyse::plan::{CopyLayout, Plan};
use crate::cutover::slice::input::SliceLimit;
use crate::cutover::slice::{Capacity, SliceRunner};
use crate::db::{self, Datum, DbError, Doing, Position, Sql, Table};
use crate::job::Job;
use crate::job::error::Result;
use crate::lineage::{Mirror, Search};
use crate::runner::unlogged::{CellWatch, Changed, Log, LoggedTable, Start};

/// Watches all refilled indexes of a plan.
pub(crate) struct IndexWatch {
    cells: CellWatch,
    places: Vec<Places>,
}

/// The positions of an index's tables among the watched ones.
struct Places {
    /// The application's table.
    rows: usize,
    /// The inner table with the values of the entries, or else the one with their sizes.
    entries: Option<usize>,
    /// The inner table with the terms, if the index does not store its values.
    terms: Option<usize>,
}

fn list_refilled(plan: &Plan) -> impl Iterator<Item = (&str, &Search, &Mirror)> {
    plan.copies.iter().filter_map(|copy| match &copy.layout {
        CopyLayout::Search(search) => Some((copy.name.as_str(), search, search.mirror.as_deref()?)),
        CopyLayout::Table(_) => None,
    })
}

impl IndexWatch {
    pub fn is_needed(plan: &Plan) -> bool {
        list_refilled(plan).next().is_some()
    }

    /// Takes the baseline. `conn` is the job's connection. Returns `None` if no watch is needed, or possible.
    pub fn begin(conn: &Connection, start: &Start, plan: &Plan) -> Result<Option<Self>> {
        let (mut tables, mut places) = (Vec::new(), Vec::new());
        let mut add = |cells: LoggedTable, is_copied: bool| {
            tables.push(LoggedTable { log: Log::Judged { is_copied }, ..cells });
            tables.len() - 1
        };
        for (name, search, mirror) in list_refilled(plan) {
            let inner = db::full_text::fts5_tables(conn, name)?;
            let describe = |wanted: &[&str]| {
                let find = |wanted: &&str| inner.iter().find(|(ending, _)| ending == wanted);
                wanted
                    .iter()
                    .find_map(find)
                    .map(|(_, table)| describe_inner_table(conn, table))
                    .transpose()
            };
            places.push(Places {
                rows: add(LoggedTable::of_cells(&mirror.table, &mirror.columns), false),
                entries: describe(&["content", "docsize"])?.map(|cells| add(cells, false)),
                terms: describe(&["data"])?
                    .filter(|_| !search.has_content)
                    .map(|cells| add(cells, true)),
            });
        }
        Ok(CellWatch::begin_at(conn, start, tables)?.map(|cells| Self { cells, places }))
    }

    /// Whether only triggers have written the indexes since the last sweep. It holds no lock.
    pub fn sweep(&self, job: &mut Job<'_>, slices: &SliceRunner<'_>) -> Result<bool> {
        let limit = SliceLimit::default();
        let judge =
            |changed: &Changed, sides: [&Connection; 2]| self.agree(slices, changed, sides, &limit);
        Ok(self.cells.sweep_and_judge(job, &limit.leave, &judge)?.is_some())
    }

    /// The same under the write lock, which `conn` holds. It also returns false if it cannot tell within `limit`.
    pub fn check(
        &self,
        conn: &Connection,
        slices: &SliceRunner<'_>,
        limit: &SliceLimit,
    ) -> Result<bool> {
        let judge =
            |changed: &Changed, sides: [&Connection; 2]| self.agree(slices, changed, sides, limit);
        Ok(self.cells.check_and_judge(conn, &judge)?.is_some())
    }

    /// Whether each index agrees with its table wherever one of them has `changed`.
    fn agree(
        &self,
        slices: &SliceRunner<'_>,
        changed: &Changed,
        sides: [&Connection; 2],
        limit: &SliceLimit,
    ) -> Result<bool> {
        let rowids = |at: Option<usize>| -> Vec<i64> {
            at.iter().flat_map(|at| &changed[*at]).filter_map(rowid).collect()
        };
        for ((name, search, mirror), places) in list_refilled(slices.plan).zip(&self.places) {
            let (rows, records) = (rowids(Some(places.rows)), rowids(places.terms));
            if let Some(is_current) = &mirror.is_entry_current {
                for id in rowids(places.entries).iter().chain(&rows) {
                    if limit.is_over() || !sides[1].has(WHAT, is_current, [id])? {
                        return Ok(false);
                    }
                }
            }
            if places.terms.is_some() && !(rows.is_empty() && records.is_empty()) {
                let scratch = &slices.open_empty(Capacity::SomeRows, &SliceLimit::default())?;
                if !(Comparison { name, search, mirror, sides, scratch, limit })
                    .agrees(&records, &rows)?
                {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

fn rowid(key: &Position) -> Option<i64> {
    if let [Datum::Integer(id)] = key.0[..] { Some(id) } else { None }
}

/// Describes a watch of all cells of an inner table.
fn describe_inner_table(conn: &Connection, name: &str) -> Result<LoggedTable, DbError> {
    // Only an ordinary table has a description.
    let scratch = db::open_private(":memory:").doing(WHAT)?;
    scratch.execute_batch(&db::definition(conn, "table", name)?.unwrap_or_default()).doing(WHAT)?;
    let table = Table::read_to_index(&scratch, name)?;
    let columns: Vec<String> = table.columns.iter().map(|column| column.name.to_string()).collect();
    Ok(LoggedTable::of_cells(&table, &columns))
}
