//! Keeps the cost of a purge in proportion to its rows where no index finds them, and names the index that would.
//!
//! Batches grow until deleting takes as long as the scan. The run stops if even
//! the smallest batch exceeds its limit.

use std::time::Duration;

use rusqlite::Connection;

use super::plan::{Purge, Sweep};
use super::selection::create_batch;
use crate::analyse::rehearse::{Step, copy_schema};
use crate::connection::Equipment;
use crate::db::explain::query_plan;
use crate::db::quote::ident;
use crate::db::{DbError, Table};
use crate::runner::Runner;

/// The instructions of `SQLite` that the statements may take for any number of keys, and for each key.
const STEPS_FREE: u64 = 10_000;
const STEPS_PER_KEY: u64 = 400;
/// Deleting a row takes about as long as this many instructions.
pub(super) const STEPS_PER_DELETE: u64 = 100;
/// The deletes of a batch take at most about so many times as long as its other statements. One delete can take a whole
/// scan too, if a foreign key has no index.
const DELETING_FACTOR: u128 = 4;
/// Deletes are negligible if the other statements of their batch take this many times as long.
const NEGLIGIBLE_FACTOR: u32 = 16;
/// A table with fewer rows needs no index.
const SCANNED_ROWS_MAX: u64 = 2000;

/// Whether `steps` instructions are more than indexes would need for so many keys.
pub(super) fn is_costly(steps: u64, keys: usize) -> bool {
    steps > STEPS_FREE + STEPS_PER_KEY * keys as u64
}

/// The fewest keys for which the statements run. If they scan a table whatever their keys are, these are so many that
/// deleting them takes as long as that scan.
#[derive(Default)]
pub(super) struct Floor {
    pub keys: usize,
    /// The instructions of the scan.
    fixed_steps: u64,
    /// Whether the last batch would have taken about as long with several times as many keys.
    pub is_all_scan: bool,
}

impl Floor {
    /// Learns from statements that have taken `steps` instructions for so many `keys`.
    pub fn learn(&mut self, keys: usize, steps: u64) {
        if self.keys == 0 && !is_costly(steps, keys) || steps < STEPS_FREE {
            *self = Self::default();
            return;
        }
        let is_first = self.keys == 0;
        self.fixed_steps = if is_first { steps } else { self.fixed_steps.min(steps) };
        let next = match steps * 4 / self.fixed_steps {
            _ if is_first => keys * 2,
            ..=4 => keys * 16,
            5..=6 => keys,
            _ => keys / 4,
        };
        self.keys =
            next.min(usize::try_from(self.fixed_steps / STEPS_PER_DELETE).unwrap_or(usize::MAX));
    }

    /// Lowers it if so many `keys` have taken the processor longer for `deleting` than for `searching`.
    pub fn limit(&mut self, keys: usize, searching: Duration, deleting: Duration) {
        let most =
            keys as u128 * DELETING_FACTOR * searching.as_nanos() / deleting.as_nanos().max(1);
        self.keys = self.keys.min(usize::try_from(most).unwrap_or(usize::MAX).max(1));
        self.is_all_scan = self.keys > keys && deleting * NEGLIGIBLE_FACTOR < searching;
    }
}

/// For `plan`: the index that each purge among `steps` lacks, with the number of its first statement.
pub(crate) fn advise_indexes(
    conn: &Connection,
    steps: &[Step],
    equipment: &Equipment,
) -> Vec<(usize, String)> {
    let (mut advised, mut at) = (Vec::new(), 0);
    while at < steps.len() {
        let Some(purge) = Purge::find(conn, &steps[at..]) else {
            at += 1;
            continue;
        };
        for sweep in purge.sweeps.iter().filter(|sweep| !sweep.tied.is_empty()) {
            let queries: Vec<String> = sweep.tied.iter().map(|one| one.sql.clone()).collect();
            // Its tables may need an earlier statement. The run then names the index.
            let index = find_index(conn, equipment, (&purge, sweep), &queries).ok().flatten();
            let is_created = |index: &String| {
                let mut tables = steps[..at].iter().filter_map(Step::indexed_table);
                tables.any(|table| index.contains(&format!(" ON {} ", ident(&table))))
            };
            advised.extend(index.filter(|index| !is_created(index)).map(|index| (at, index)));
        }
        at += purge.steps.len();
    }
    advised
}

/// A `CREATE INDEX` that saves the `queries` of each batch a scan of a large table.
pub(super) fn missing_index(
    runner: &Runner<'_, '_>,
    purge: (&Purge<'_>, &Sweep),
    queries: &[String],
) -> Result<Option<String>, DbError> {
    let conn = runner.job.conn();
    if count_scans(conn, queries) == 0 {
        return Ok(None);
    }
    find_index(conn, &runner.ledger.equipment(runner.job.options), purge, queries)
}

fn find_index(
    conn: &Connection,
    equipment: &Equipment,
    (purge, sweep): (&Purge<'_>, &Sweep),
    queries: &[String],
) -> Result<Option<String>, DbError> {
    let catalog = purge.catalog(conn, sweep.selecting);
    let scratch = copy_schema(conn, equipment)?;
    create_batch(&scratch, &sweep.selection.table)?;
    let (mut fewest, mut best) = (count_scans(&scratch, queries), None);
    for (name, columns) in purge.statements.iter().flat_map(|one| one.reads()) {
        let Ok(table) = Table::read_to_index(conn, &name) else { continue };
        let is_filled = sweep.copied.is_some() && purge.steps[0].changes(&name);
        let measured = if is_filled { &sweep.selection.table } else { &table };
        if measured.count_rows_up_to(conn, SCANNED_ROWS_MAX)? < SCANNED_ROWS_MAX {
            continue;
        }
        for column in columns.into_iter().filter(|name| !catalog.is_indexed(&table, name)) {
            let on = format!("ON {} ({})", table.sql(), ident(&column));
            let tried =
                format!("DROP INDEX IF EXISTS _dotfill_tried; CREATE INDEX _dotfill_tried {on}");
            let scans =
                scratch.execute_batch(&tried).map_or(fewest, |()| count_scans(&scratch, queries));
            if scans < fewest {
                let index = ident(&format!("{name}_{column}"));
                (fewest, best) = (scans, Some(format!("CREATE INDEX IF NOT EXISTS {index} {on}")));
            }
        }
    }
    Ok(best)
}

/// The loops of `queries` that go through a whole table.
fn count_scans(conn: &Connection, queries: &[String]) -> usize {
    let is_scan = |step: &String| {
        step.starts_with("SCAN") && !step.contains("_dotfill_batch")
            || step.starts_with("SEARCH") && !step.contains("USING")
            || step.contains("AUTOMATIC")
    };
    let plans = queries.iter().flat_map(|sql| query_plan(conn, sql, []));
    plans.flatten().filter(|step| is_scan(&step.text)).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_all_scan_only_if_neither_its_search_nor_its_deletes_grow_with_its_keys() {
        for (steps, deleting_ms, is_all_scan) in
            [(1_000_000, 1, true), (2_000_000, 1, false), (1_000_000, 100, false)]
        {
            let mut floor = Floor::default();
            floor.learn(1, 1_000_000);
            floor.learn(2, steps);
            floor.limit(2, Duration::from_millis(500), Duration::from_millis(deleting_ms));
            assert_eq!(floor.is_all_scan, is_all_scan, "{steps} steps, {deleting_ms} ms");
        }
    }
}
