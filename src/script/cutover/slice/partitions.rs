//! Computes the rows of a copy for some values of its partition key.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::blame::is_caused_by_a_root;
use super::failure::{OnFailure, RowFailure, describe_key, describe_partition};
use super::input::{SliceInput, SliceLimit};
use super::{Slice, SliceRunner, Statements, WHAT, load};
use crate::cutover::analyse::flow::Selection;
use crate::cutover::analyse::plan::CopyPlan;
use crate::cutover::tables::copy_table::CopyTable;
use crate::cutover::tables::rows::{self, RowBuffer, RowChange};
use crate::cutover::tables::skipped::Skipped;
use crate::db::{Doing, Position, Sql};
use crate::job::error::{Result, RunError};

/// How far a slice follows the look-ups of the rows that it looks up, and how many values it may then have.
const CLOSURE_LEVELS: usize = 64;
const CLOSURE_VALUES: usize = 16_384;

/// The rows of a copy for some values of its partition key.
#[derive(Default)]
pub(crate) struct Computed {
    pub rows: RowBuffer,
    pub skipped: Vec<Skipped>,
}

impl Computed {
    /// The changes that give the copy these rows for `values`.
    pub fn changes(
        &self,
        conn: &Connection,
        copy_table: &CopyTable<'_>,
        values: &RowBuffer,
    ) -> Result<Vec<RowChange>> {
        let old = copy_table.read_matching(conn, &copy_table.name, values)?;
        Ok(rows::difference(&old, &self.rows, copy_table.key))
    }
}

/// Computes the rows for some values of a partition key. `None` if only all rows together can tell whether they fail.
pub(crate) fn compute_partitions(
    slices: &SliceRunner<'_>,
    copy_table: &CopyTable<'_>,
    values: &RowBuffer,
    on_failure: OnFailure,
    limit: &SliceLimit,
) -> Result<Option<Computed>> {
    let (copy, mut computed, mut waiting) =
        (copy_table.copy, Computed::default(), vec![values.clone()]);
    while let Some(values) = waiting.pop().filter(|values| !values.is_empty()) {
        let input = SliceInput::Part(copy, Selection::Values, &values);
        let slice = match slices.compute(input, limit) {
            Err(error)
                if error.is_of_statement()
                    && slices.plan.may_fail_falsely(copy)
                    && on_failure == OnFailure::Stop =>
            {
                let Some(slice) = compute_closed(slices, copy, &values, limit)? else {
                    return Ok(None);
                };
                slice
            }
            Err(error) if error.is_of_statement() && values.len() > 1 => {
                waiting.extend([
                    values.iter().skip(values.len() / 2).collect(),
                    values.iter().take(values.len() / 2).collect(),
                ]);
                continue;
            }
            Err(RunError::Statement { at, problem }) => {
                let (table, key) = if copy.flow.keeps_keys {
                    let table = slices.plan.root_table(copy);
                    (
                        &table.name,
                        describe_key(&slices.readers, table, &Position::of_encoded(values.get(0)))?,
                    )
                } else {
                    (&copy.name, describe_partition(copy, values.get(0)))
                };
                let failure =
                    RowFailure { at, table: table.clone(), key: Some(key), message: problem };
                if !is_caused_by_a_root(slices, copy, &failure, limit)? {
                    return Ok(None);
                }
                if on_failure == OnFailure::Stop || !copy.flow.keeps_keys {
                    return Err(failure.into());
                }
                let unchanged = slices.compute_skipped(input, &failure, limit)?;
                computed.skipped.push(Skipped { key: values.get(0).to_vec(), failure });
                unchanged
            }
            slice => slice?,
        };
        let rows = copy_table.read_matching(&slice.conn, &copy_table.in_slice(), &values)?;
        if has_strays(&slice, copy_table, slices.plan.objects[copy.object].parts.len(), &rows)? {
            return Ok(None);
        }
        rows.iter().for_each(|row| computed.rows.push(row));
    }
    Ok(Some(computed))
}

/// Computes one slice for any number of `values`, which loads each group only once. `None` if a statement fails there: only
/// small slices can name the row, or skip it.
pub(crate) fn compute_together(
    slices: &SliceRunner<'_>,
    copy_table: &CopyTable<'_>,
    values: &RowBuffer,
    limit: &SliceLimit,
) -> Result<Option<Slice>> {
    let copy = copy_table.copy;
    let slice = match slices.compute(SliceInput::Part(copy, Selection::Values, values), limit) {
        Err(error) if error.is_of_statement() => return Ok(None),
        slice => slice?,
    };
    // The result is searched once for each value.
    if !copy.flow.partition_key.contains(&copy.shape.key()[0]) {
        let (table, terms) = (copy_table.in_slice(), copy_table.partition_key().join(", "));
        let index = format!("CREATE INDEX main._dotfill_partitions ON {table} ({terms})");
        slice.conn.execute_batch(&index).doing(WHAT)?;
    }
    Ok(Some(slice))
}

/// Computes a slice in which the rows that `values` look up have their own look-ups too, and so on. `None` if those
/// are too many, or if it still fails.
pub(crate) fn compute_closed(
    slices: &SliceRunner<'_>,
    copy: &CopyPlan,
    values: &RowBuffer,
    limit: &SliceLimit,
) -> Result<Option<Slice>> {
    let mut all: BTreeSet<Vec<u8>> = values.iter().map(<[u8]>::to_vec).collect();
    let mut newest = values.clone();
    for level in 0..CLOSURE_LEVELS {
        let loaded = load::prepare(
            slices,
            SliceInput::Part(copy, Selection::Values, &newest),
            Statements::All,
            limit,
        )?
        .0;
        let found = copy.flow.root_values(&loaded.conn, &slices.plan.sources)?;
        newest = found.iter().filter(|value| all.insert(value.to_vec())).collect();
        if all.len() > CLOSURE_VALUES || newest.is_empty() && level == 0 {
            break;
        }
        if newest.is_empty() {
            let all = all.iter().map(Vec::as_slice).collect();
            return match slices.compute(SliceInput::Part(copy, Selection::Values, &all), limit) {
                Err(error) if error.is_of_statement() => Ok(None),
                slice => slice.map(Some),
            };
        }
    }
    Ok(None)
}

/// Whether the result in a slice has more than the `rows` that its values find. Without look-ups every row has one of the
/// values, so those others would be lost.
fn has_strays(
    slice: &Slice,
    copy_table: &CopyTable<'_>,
    parts: usize,
    rows: &RowBuffer,
) -> Result<bool> {
    let is_alone = parts == 1 && copy_table.copy.flow.nodes.len() == 1;
    let sql = format!("SELECT count(*) FROM main.{}", copy_table.in_slice());
    Ok(is_alone && slice.conn.value::<usize>("count rows", &sql, [])? != rows.len())
}
