//! Computes the rows of a copy for some values of its partition key.

use std::collections::{BTreeSet, HashSet};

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
use crate::job::thresholds::thresholds;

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
        let (name, bytes_max) = (&copy_table.name, thresholds().piece_bytes);
        let (old, read) = copy_table.read_first_matching(conn, name, values.iter(), bytes_max)?;
        if read == values.len() {
            return Ok(rows::difference(&old, &self.rows, copy_table.key));
        }

        // The stored rows are too large to hold together, and of those that go only the keys are needed.
        let key_of = |row| rows::split(row, copy_table.key).0;
        let staying: HashSet<&[u8]> = self.rows.iter().map(key_of).collect();
        let (mut left, mut kept) = (values.iter().peekable(), RowBuffer::default());
        while left.peek().is_some() {
            let (old, _) = copy_table.read_first_matching(conn, name, &mut left, bytes_max)?;
            for row in old.iter() {
                let key = rows::split(row, copy_table.key).0;
                kept.push(if staying.contains(key) { row } else { key });
            }
        }
        let mut sorted = kept.sorted();
        sorted.dedup();
        Ok(rows::difference(&sorted.into_iter().collect(), &self.rows, copy_table.key))
    }
}

/// What a slice has given for some values of a partition key.
enum Outcome {
    Computed(Computed),
    /// Only the rows of so many values fit.
    TooLarge(usize),
    /// Only all rows together can tell whether they fail.
    Undecided,
}

/// Computes the rows for some values of a partition key. `None` if only all rows together can tell whether they fail.
pub(crate) fn compute_partitions(
    slices: &SliceRunner<'_>,
    copy_table: &CopyTable<'_>,
    values: &RowBuffer,
    on_failure: OnFailure,
    limit: &SliceLimit,
) -> Result<Option<Computed>> {
    Ok(match compute_up_to(slices, copy_table, (values, usize::MAX), on_failure, limit)? {
        Outcome::Computed(computed) => Some(computed),
        Outcome::TooLarge(_) | Outcome::Undecided => None,
    })
}

/// As [`compute_partitions`], in slices of a few `values` each, whose rows fit into one piece. Each comes with its values.
pub(crate) fn compute_in_pieces<'c>(
    slices: &'c SliceRunner<'_>,
    copy_table: &'c CopyTable<'_>,
    values: &'c RowBuffer,
    limit: &'c SliceLimit,
) -> impl Iterator<Item = Result<Option<(RowBuffer, Computed)>>> {
    let (size_max, bytes_max) = (thresholds().slice_values, thresholds().piece_bytes);
    let (mut first, mut size) = (0, size_max);
    std::iter::from_fn(move || {
        while first < values.len() {
            let some: RowBuffer =
                (first..values.len()).take(size).map(|at| values.get(at)).collect();
            let on_failure = slices.on_failure;
            let outcome = compute_up_to(slices, copy_table, (&some, bytes_max), on_failure, limit);
            if let Ok(Outcome::TooLarge(fitting)) = outcome {
                size = fitting;
                continue;
            }
            first += some.len();
            return Some(outcome.map(|outcome| {
                let Outcome::Computed(computed) = outcome else { return None };
                if computed.rows.bytes() < bytes_max / 4 {
                    size = size_max.min(2 * size);
                }
                Some((some, computed))
            }));
        }
        None
    })
}

fn compute_up_to(
    slices: &SliceRunner<'_>,
    copy_table: &CopyTable<'_>,
    (values, bytes_max): (&RowBuffer, usize),
    on_failure: OnFailure,
    limit: &SliceLimit,
) -> Result<Outcome> {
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
                    return Ok(Outcome::Undecided);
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
                    RowFailure { at, table: table.to_string(), key: Some(key), message: problem };
                if !is_caused_by_a_root(slices, copy, &failure, limit)? {
                    return Ok(Outcome::Undecided);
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
        let table = copy_table.in_slice();
        let (rows, read) =
            copy_table.read_first_matching(&slice.conn, &table, values.iter(), bytes_max)?;
        if read < values.len() {
            return Ok(Outcome::TooLarge(read));
        }
        if has_strays(&slice, copy_table, slices.plan.objects[copy.object].parts.len(), &rows)? {
            return Ok(Outcome::Undecided);
        }
        rows.iter().for_each(|row| computed.rows.push(row));
    }
    Ok(Outcome::Computed(computed))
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
