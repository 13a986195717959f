//! What a cut-over does with the rows in which the proof has found a difference: it computes them again once, and lists
//! those that still differ.

use std::collections::BTreeSet;

use typed_index_collections::TiVec;

use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::analyse::plan::{CopyLayout, CopyPlan};
use crate::cutover::catch_up::CatchUp;
use crate::cutover::special::assigned_ids;
use crate::cutover::state::{self, Verification};
use crate::cutover::tables::rows::RowBuffer;
use crate::db::{self, Datum, Doing, Sql};
use crate::job::btree;
use crate::job::error::Result;
use crate::job::thresholds::thresholds;
use crate::lineage::index_types::{CopyId, StepId};
use crate::proof::{Difference, Differences};
use crate::runner::Runner;
use crate::statement::ledger::cutover::differences_table;

const WHAT: &str = "list the rows that differ";

/// The differences that one transaction lists.
const BATCH_ROWS: usize = 256;

/// Computes the differing rows again. Slices do that where they can, so a fault of the analysis is not hidden.
pub(super) fn repair(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    differences: &Differences,
) -> Result<()> {
    runner.job.monitor.note("some rows differ from the file in one go: they are computed again");
    let copies = &catch_up.slices.plan.copies;
    let mut waiting: TiVec<CopyId, BTreeSet<Vec<u8>>> =
        copies.iter().map(|_| BTreeSet::new()).collect();
    let mut whole = BTreeSet::new();
    differences.each(&mut |difference| {
        let Some(at) = copies.position(|copy| concerns(copy, &difference)) else {
            return Ok(());
        };
        let copy = &copies[at];
        let partitions =
            difference.rows.iter().flatten().map(|row| partition_of(copy, difference.columns, row));
        // Only all rows together get the ids of the file in one go.
        let needs_all =
            copy.flow.is_whole() || assigned_ids::are_exact(state::of(runner), at, copy);
        match partitions
            .collect::<Option<Vec<_>>>()
            .filter(|_| !needs_all && difference.table != COUNTERS)
        {
            Some(partitions) => waiting[at].extend(partitions),
            None => _ = whole.insert(at),
        }
        if waiting[at].len() >= thresholds().slice_values {
            recompute_values(runner, catch_up, at, &std::mem::take(&mut waiting[at]))?;
        }
        Ok(())
    })?;
    for (at, values) in waiting.iter_enumerated().filter(|(at, _)| !whole.contains(at)) {
        recompute_values(runner, catch_up, at, values)?;
    }
    // Copies that can only be computed whole may share random values.
    if whole.iter().any(|at| copies[*at].flow.is_whole()) {
        whole.extend(copies.keys().filter(|at| copies[*at].flow.is_whole()));
    }
    if !whole.is_empty() {
        catch_up.recompute_whole(runner, &Vec::from_iter(whole))?;
    }
    // A row that only the plain result has may have another hidden rowid in its source.
    state::update(runner, |state| state.verification = Verification::MayLackWrites)?;
    catch_up.tables.inherited.verify(runner, catch_up.slices)?;
    super::verify_rows(runner, catch_up)
}

fn recompute_values(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    at: CopyId,
    values: &BTreeSet<Vec<u8>>,
) -> Result<()> {
    if values.is_empty() {
        return Ok(());
    }
    catch_up.build_helper_indexes(runner.job)?;
    catch_up.recompute(runner, at, &values.iter().map(Vec::as_slice).collect::<RowBuffer>())
}

/// Stores all differences for `--left`. Returns a sentence with their number and the first one.
pub(super) fn list_differences(
    runner: &mut Runner<'_, '_>,
    file: PlannedFile<'_>,
    differences: &Differences,
) -> Result<String> {
    forget_differences(runner)?;
    let table = differences_table(runner.ledger.n);
    let create = format!("CREATE TABLE {table} (line, table_name, key, reason)");
    runner.job.commit(None, |conn| Ok(conn.execute_batch(&create).doing(WHAT)?))?;
    let insert = format!("INSERT INTO {table} VALUES (?1, ?2, ?3, ?4)");
    let mut store = |rows: Vec<(usize, String, String, String)>| {
        runner.job.commit(None, |conn| {
            Ok(rows.into_iter().try_for_each(|row| conn.run(WHAT, &insert, row).map(drop))?)
        })
    };
    let (mut batch, mut first, mut count) = (Vec::new(), None, 0_u64);
    differences.each(&mut |difference| {
        first.get_or_insert_with(|| difference.summary());
        let copy = file.plan.copies.iter().find(|copy| concerns(copy, &difference));
        let step = &file.steps[copy.map_or(StepId::FIRST, |copy| file.plan.last_step(copy))];
        batch.push((
            step.statement.line,
            difference.table.to_owned(),
            difference.key,
            difference.description,
        ));
        count += 1;
        if batch.len() < BATCH_ROWS { Ok(()) } else { store(std::mem::take(&mut batch)) }
    })?;
    store(batch)?;
    let rows = if count == 1 { "1 row differs".to_owned() } else { format!("{count} rows differ") };
    Ok(format!("{rows} from the result of the file in one go: {}", first.unwrap_or_default()))
}

pub(super) fn forget_differences(runner: &mut Runner<'_, '_>) -> Result<()> {
    btree::drop_table(runner.job, &differences_table(runner.ledger.n))
}

const COUNTERS: &str = "sqlite_sequence";

/// Whether a difference is in the rows of `copy`, or in its counter.
fn concerns(copy: &CopyPlan, difference: &Difference<'_>) -> bool {
    let name = Datum::Text(copy.name.as_bytes().to_vec());
    copy.name == difference.table
        || difference.table == COUNTERS
            && difference.rows.iter().flatten().any(|row| row.first() == Some(&name))
}

/// The values by which the slices of `copy` find a `row` of the proof, if it has them.
fn partition_of(copy: &CopyPlan, columns: &[String], row: &[Datum]) -> Option<Vec<u8>> {
    let value = |at: &usize| {
        let place = match copy.layout {
            // The rowid comes first in the content of a search index, and in its entries.
            CopyLayout::Search(_) => (copy.shape.rowid() == Some(*at)).then_some(0)?,
            CopyLayout::Table(_) => columns
                .iter()
                .position(|name| name.eq_ignore_ascii_case(&copy.shape.columns[*at].name))?,
        };
        row.get(place).cloned()
    };
    Some(db::encoded(&copy.flow.partition_key.iter().map(value).collect::<Option<Vec<_>>>()?))
}
