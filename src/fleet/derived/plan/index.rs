//! The plan of an index: what building it costs, and what is to be known or done from then on.
//!
//! # Definitions
//! The sample has whole rows from several places of the table. Building the index on it reads those
//! rows, evaluates the terms, sorts the entries and writes the pages, as the real build does; seconds
//! grow with the rows and with the logarithm of their number, which is what sorting does. Not in the
//! estimate: rows that have to be read from the disk first, and a machine that does other things then.

use rusqlite::Connection;
use serde::Serialize;

use super::cells::scaled;
use super::scratch::Scratch;
use crate::db::quote::ident;
use crate::db::{Doing, Table};
use crate::derived::kind::index::IndexTarget;
use crate::derived::kind::index::resolve::{Found, ResolvedIndex, one_line, resolve_index};
use crate::derived::kind::resolve::At;
use crate::job::error::Result;
use crate::job::throttle::Tuning;
use crate::migration::{ColumnChange, IndexChange, Migration};

/// Rows of the sample, at most.
const ROWS_MAX: u64 = 20_000;
/// Bytes of entries that `SQLite` sorts in memory; more go through temporary files.
const SORT_BYTES: u64 = 8 << 20;

/// What building an index costs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct BuildCost {
    /// Rows of the table.
    pub rows: u64,
    /// Rows of the sample that the numbers come from.
    pub sample_rows: u64,
    /// Bytes of the index, by which the file grows if it has no free pages.
    pub file_bytes: u64,
    /// Bytes that the build writes to the WAL, in one transaction: the WAL cannot be made smaller
    /// before its commit.
    pub wal_bytes: u64,
    /// Bytes of temporary files beside the database, while entries are sorted.
    pub temp_bytes: u64,
    /// Seconds for which the build holds the write lock, estimated.
    pub lock_seconds: f64,
}

/// What building an index will do.
#[derive(Clone, Debug, Serialize)]
pub struct IndexPlan {
    /// Its position among the changes of the file, from 0.
    pub position: usize,
    /// The index.
    pub name: String,
    /// The table.
    pub table: String,
    /// The statement that builds it.
    pub sql: String,
    /// Whether it is there already, with that definition.
    pub exists: bool,
    /// Whether cr-sqlite replicates the table.
    pub replicated: bool,
    /// What building it costs; nothing if it is there.
    #[serde(flatten)]
    pub cost: BuildCost,
    /// What the build, and the index from then on, ask of others.
    pub to_do: Vec<String>,
}

/// Tries the build of `target` on a sample of its table, which has `rows` rows. `planned` are columns
/// that the table does not have yet.
pub fn build_cost(
    conn: &Connection,
    target: &IndexTarget,
    planned: &[ColumnChange],
    rows: u64,
) -> Result<BuildCost> {
    cost_of_sample(conn, target, planned, (rows, ROWS_MAX))
}

/// As [`build_cost`], from a smaller sample: a run waits for this estimate, and only announces it.
pub(crate) fn rough_build_cost(
    conn: &Connection,
    target: &IndexTarget,
    rows: u64,
) -> Result<BuildCost> {
    cost_of_sample(conn, target, &[], (rows, ROWS_MAX / 4))
}

fn cost_of_sample(
    conn: &Connection,
    target: &IndexTarget,
    planned: &[ColumnChange],
    (rows, sample_rows): (u64, u64),
) -> Result<BuildCost> {
    let what = "try the index on the plan's sample";
    // As the table is now: the target has the columns that are still to be added.
    let table = Table::read_to_index(conn, &target.table.name)?;
    let mut scratch = Scratch::like(conn)?;
    scratch.imitate(conn, &[table.name.to_string()])?;
    let copied = scratch.sample(conn, (&table, None), rows, sample_rows)?;
    for column in planned.iter().filter(|column| table.column(&column.column).is_none()) {
        let (name, table) = (ident(&column.column), table.sql());
        let value = column.value.as_deref().unwrap_or("NULL");
        let filter = column.filter.as_deref().unwrap_or("1");
        let add = format!("ALTER TABLE {table} ADD COLUMN {name} {}", column.type_name);
        scratch.conn.execute_batch(&add).doing(what)?;
        // A row whose expression fails keeps NULL here; the run says what it does with it.
        let fill =
            format!("UPDATE OR IGNORE {table} SET {name} = (\n{value}\n) WHERE (\n{filter}\n)");
        if let Err(error) = scratch.conn.execute_batch(&fill)
            && !crate::db::is_row_error(&error)
        {
            Err(error).doing(what)?;
        }
    }
    // Two rows may be equal although unique is asked for: the run will say so.
    let create = IndexTarget { unique: false, ..target.clone() }.create();
    let ((), measured) = scratch.measure(|conn| Ok(conn.execute_batch(&create).doing(what)?))?;
    let file_bytes = scaled(measured.grown, rows, copied);
    Ok(BuildCost {
        rows,
        sample_rows: copied,
        file_bytes,
        wal_bytes: scaled(measured.wal, rows, copied),
        temp_bytes: if file_bytes > SORT_BYTES { file_bytes } else { 0 },
        lock_seconds: measured.seconds * growth(rows, copied),
    })
}

/// By how much `rows` take longer than `copied` rows: their number, and what sorting adds.
#[expect(clippy::cast_precision_loss, reason = "an estimate")]
fn growth(rows: u64, copied: u64) -> f64 {
    let (rows, copied) = (rows.max(2) as f64, copied.max(2) as f64);
    (rows / copied) * (rows.ln() / copied.ln()).max(1.0)
}

/// Plans the index that is change number `index` of `migration`.
pub(super) fn plan_index(
    conn: &Connection,
    migration: &Migration,
    index: usize,
    change: &IndexChange,
) -> Result<IndexPlan> {
    let resolved = resolve_index(conn, At(migration, index), change)?;
    resolved.check(At(migration, index))?;
    let target = &resolved.target;
    let exists = resolved.found == Found::Same;
    let rows = target.table.count_rows(conn)?;
    let cost = if exists {
        BuildCost { rows, ..BuildCost::default() }
    } else {
        build_cost(conn, target, &resolved.planned, rows)?
    };
    Ok(IndexPlan {
        position: index,
        name: target.name.clone(),
        table: target.table.name.to_string(),
        sql: one_line(&target.create()),
        exists,
        replicated: resolved.replicated,
        to_do: to_do(&resolved, exists, &cost),
        cost,
    })
}

fn to_do(resolved: &ResolvedIndex, exists: bool, cost: &BuildCost) -> Vec<String> {
    let fails = format!(
        "{} may fail for some row: from then on a write of such a row is refused on table {}",
        resolved.fallible.iter().map(|name| format!("{name}()")).collect::<Vec<_>>().join(", "),
        ident(&resolved.target.table.name)
    );
    let said = [
        (
            !exists,
            "unless it is built online, CREATE INDEX is one transaction: while it runs, other connections can read but not \
             write, and --hold-ms cannot limit it; --window, --pause-when and `dotfill pause` \
             delay its start, and a signal ends it with nothing written",
        ),
        (
            cost.wal_bytes > Tuning::default().wal_bytes_max,
            "unless it is built online, the WAL grows beyond --wal-bytes-max (64 MiB by default): one transaction cannot be \
             checkpointed before its commit",
        ),
        (
            cost.temp_bytes > 0,
            "the entries are sorted in temporary files, beside the database or in the folder that --temp-dir names",
        ),
        (
            resolved.target.unique,
            "the index is unique: before it is built, `run` checks for duplicates and names \
             some; afterwards a write of a duplicate fails",
        ),
        (!resolved.fallible.is_empty(), fails.as_str()),
        (resolved.replicated, "there are no change records: each replica builds its own index"),
    ];
    said.iter().filter(|(holds, _)| *holds).map(|(_, text)| (*text).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sorting_adds_to_what_the_rows_cost() {
        assert!((growth(1000, 1000) - 1.0).abs() < 1e-9);
        let ten = growth(10_000, 1000);
        assert!((13.0..14.0).contains(&ten), "{ten}");
        assert!(growth(0, 0).is_finite());
    }
}
