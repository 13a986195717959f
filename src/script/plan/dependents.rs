//! Estimates what foreign key actions and triggers do to existing rows. The sample cannot show that: it enforces no
//! foreign keys, and lacks most children of its parents.

use std::collections::BTreeMap;

use rusqlite::Connection;

use super::sample::Sample;
use super::trial::scaled;
use super::written::built_indexes;
use crate::analyse::{Batched, Verb};
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Table, size};
use crate::in_place::cascade::Cascade;
use crate::job::options::RunOptions;
use crate::locked::estimate::ratio;
use crate::runner::log::block::compress;

/// What the undo log takes for a row whose reference changes: its key, the old value and a fingerprint.
const UPDATE_BYTES: u64 = 8;
/// The share of the pages that a transaction empties which `SQLite` never writes.
const UNWRITTEN: f64 = 0.2;
/// Fewer dependent rows write no more than an ordinary batch.
const MANY_ROWS: u64 = 100;

/// The dependent rows of a statement in one table.
pub(super) struct Dependent {
    pub table: Table,
    pub deletes: bool,
    /// The share of the table's rows that are written.
    pub share: f64,
    pub undo_bytes: u64,
    rows_before: u64,
}

impl Dependent {
    /// Where no `cascade` has counted them, a statement is taken to reach the same share of the children as of their
    /// parents. `sample` is as the statement finds it.
    pub fn all(
        sample: &Sample,
        batched: &Batched,
        cascade: Option<&Cascade>,
        (matching, total): (u64, u64),
    ) -> Result<Vec<Self>, DbError> {
        let Some(target) = batched.target.as_ref().filter(|_| batched.verb != Verb::Insert) else {
            return Ok(Vec::new());
        };
        let mut tables: BTreeMap<String, (bool, Option<u64>)> = BTreeMap::new();
        for (name, writes) in
            batched.effects.direct.iter().filter(|(name, _)| **name != target.name)
        {
            tables.insert(name.to_ascii_lowercase(), (writes.deletes, None));
        }
        if let Some(cascade) = cascade {
            for branch in &cascade.branches {
                let (deletes, rows) = tables.entry(branch.table.to_ascii_lowercase()).or_default();
                *deletes |= branch.deletes;
                *rows.get_or_insert(0) += cascade.rows_for_all(branch, matching);
            }
        }

        let (own_share, mut all) = (ratio(matching, total).min(1.0), Vec::new());
        for (name, (deletes, rows)) in tables {
            let Ok(table) = Table::read_to_index(&sample.conn, &name) else { continue };
            let rows_before = sample.real_rows(&table)?;
            let most = if table.name == target.name { 1.0 - own_share } else { 1.0 };
            let share = rows.map_or(own_share, |rows| ratio(rows, rows_before)).min(most);
            let row_bytes = if deletes {
                compressed_row(&sample.conn, &table)?
            } else {
                ratio(UPDATE_BYTES, 1)
            };
            let undo_bytes = scaled(rows_before, share * row_bytes);
            all.push(Self { table, deletes, share, undo_bytes, rows_before });
        }
        Ok(all)
    }

    /// After the statement: lets the sampled rows stand for those that are left.
    pub fn rescale(&self, sample: &mut Sample, batched: &Batched) -> Result<(), DbError> {
        let name = &self.table.name;
        if self.deletes && self.share > 0.0 && name != batched.clauses.table {
            let left = scaled(self.rows_before, 1.0 - self.share);
            sample.set_scale(name, ratio(left, self.table.count_rows(&sample.conn)?));
        }
        Ok(())
    }
}

/// The mean size of a deleted row in the undo log.
fn compressed_row(conn: &Connection, table: &Table) -> Result<f64, DbError> {
    const BYTES_MAX: usize = 1 << 20;
    let columns = list(table.stored_columns().map(|column| ident(&column.name)));
    let (sql, mut rows, mut bytes) =
        (format!("SELECT {columns} FROM {}", table.sql()), 0, Vec::new());
    db::each_row(conn, ("measure the sample", &sql), [], &mut |row| {
        bytes.extend(db::encoded(&db::cells(row)?));
        rows += 1;
        Ok(bytes.len() < BYTES_MAX)
    })?;
    Ok(ratio(compress(&bytes)?.len() as u64, rows))
}

/// The bytes of the pages that the slowest row of a statement changes. `sample` is as the statement finds it.
pub(super) fn largest_transaction(
    (live, sample): (&Connection, &Sample),
    cascade: &Cascade,
    options: &RunOptions,
) -> Result<u64, DbError> {
    let mut bytes = 0;
    for branch in cascade.branches.iter().filter(|branch| branch.rows_of_slowest >= MANY_ROWS) {
        let Ok(table) = Table::read_to_index(&sample.conn, &branch.table) else { continue };
        let scale = sample.scale(&table.name);
        let rows = sample.real_rows(&table)?;
        let share = ratio(branch.rows_of_slowest, rows).min(1.0);
        let size = |tree: &str| Ok::<_, DbError>(scaled(size::packed(&sample.conn, tree)?, scale));

        // The children of one parent may be neighbours, or each on a page of its own.
        let pages = scaled(size(&table.name)?, sample.page_bytes.recip()).min(rows);
        let touched = cascade.parts_of_slowest(live, branch, pages, options);
        let spread = touched.map_or(share, |touched| ratio(touched, pages).min(1.0));
        let unwritten = if branch.deletes { UNWRITTEN * share } else { 0.0 };
        bytes += scaled(pages, (spread - unwritten) * sample.page_bytes);
        // They are neighbours in the index by which they are found, and may be anywhere in the others.
        let indexes = built_indexes(&sample.conn, &table, &[])?;
        let mut sizes = indexes.iter().map(|name| size(name)).collect::<Result<Vec<_>, _>>()?;
        sizes.sort_unstable();
        bytes += sizes.first().map_or(0, |smallest| scaled(*smallest, share));
        let most = scaled(branch.rows_of_slowest, sample.page_bytes);
        bytes += sizes
            .iter()
            .skip(1)
            .filter(|_| branch.deletes)
            .map(|size| most.min(*size))
            .sum::<u64>();
    }
    Ok(bytes)
}
