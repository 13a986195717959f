//! Finds out by experiment, on a sample, how the rows of the new tables become those of a former one.
//!
//! The experiment changes one column, or the key, and runs the down file. A table whose changed keys appear in the result
//! is its *tracker*: its log tells which row is which. An experiment that fails shows nothing.

use std::collections::{BTreeMap, BTreeSet};

use super::down::{Down, Pairing};
use super::log::Log;
use super::loss::Loss;
use super::scratch::{Scratch, WHAT};
use crate::db::quote::{ident, list};
use crate::db::{self, Datum, DbError, Sql};

/// Some columns of a table, by the encoded key of each row.
type Rows = BTreeMap<Vec<u8>, Vec<Datum>>;

/// The keys of the changed table, and the result of the down file.
#[derive(Default)]
struct Outcome {
    keys: Rows,
    result: Rows,
}

/// Fills in the tracker of a loss, and what depends on its columns.
pub(super) fn probe(
    sample: &Scratch<'_>,
    down: &Down<'_>,
    pairing: &Pairing<'_>,
    loss: &mut Loss,
) -> Result<(), DbError> {
    let lost: Vec<usize> =
        loss.columns.iter().copied().filter(|at| pairing.cells[*at].is_some()).collect();
    let experiment =
        |log: &Log, changed: &[usize]| try_with(sample, down, (pairing, &lost[..]), log, changed);
    let mut trackers: Vec<(usize, Rows)> = Vec::new();
    for (at, new) in down.new.iter().enumerate() {
        if new.log.key.len() == pairing.key().len()
            && (new.read.is_some() || pairing.carrier == Some(at))
        {
            let (plain, moved) = (experiment(&new.log, &[])?, experiment(&new.log, &new.log.key)?);
            let follows =
                |key: &Vec<u8>| moved.result.contains_key(key) && !plain.result.contains_key(key);
            trackers.extend(moved.keys.keys().any(follows).then_some((at, plain.result)));
        }
    }
    // Rows that come from two tables may have moved from one to the other.
    let [(tracker, plain)] = &trackers[..] else { return Ok(()) };
    let log = &down.new[*tracker].log;
    loss.tracker = Some(*tracker);
    for column in (0..log.columns.len()).filter(|at| !log.key.contains(at) && !lost.is_empty()) {
        let mut dependents = BTreeSet::<usize>::new();
        for (key, row) in experiment(log, &[column])?.result {
            let cells = plain.get(&key).into_iter().flatten().zip(&row).zip(&lost);
            dependents
                .extend(cells.filter(|((before, after), _)| before != after).map(|(_, at)| *at));
        }
        loss.dependents.extend((!dependents.is_empty()).then_some((column, dependents)));
    }
    Ok(())
}

/// Changes some columns of the table of `log`, runs the down file, and rolls that back.
fn try_with(
    sample: &Scratch<'_>,
    down: &Down<'_>,
    (pairing, lost): (&Pairing<'_>, &[usize]),
    log: &Log,
    changed: &[usize],
) -> Result<Outcome, DbError> {
    let read = |table: &str, key: Vec<String>, others: Vec<String>| {
        let sql = format!("SELECT {} FROM {table} AS d", list(key.iter().cloned().chain(others)));
        let rows = sample.conn.all(WHAT, &sql, [], db::cells)?;
        // A key may have another affinity in the result.
        let encoded =
            |key: &[Datum]| db::Position(key.to_vec()).to_string().replace('\'', "").into_bytes();
        Ok::<Rows, DbError>(
            rows.iter()
                .map(|row| (encoded(&row[..key.len()]), row[key.len()..].to_vec()))
                .collect(),
        )
    };
    let attempt = || {
        let sets = list(changed.iter().map(|at| {
            let name = ident(&log.columns[*at]);
            format!("{name} = iif(typeof({name}) IN ('text', 'blob'), iif(typeof({name}) = 'text', '9' || {name}, CAST('9' || {name} AS BLOB)), \
                     coalesce({name}, 0) + 1000003)")
        }));
        if !changed.is_empty() {
            sample.execute(&format!("UPDATE OR IGNORE {} SET {sets}", log.table.sql()))?;
        }
        let keys = read(
            &log.table.sql(),
            log.key.iter().map(|at| ident(&log.columns[*at])).collect(),
            Vec::new(),
        )?;
        down.steps.iter().try_for_each(|step| sample.run(step))?;
        let cells = |numbers: &[usize]| numbers.iter().filter_map(|at| pairing.cell(*at)).collect();
        let source = pairing.source.as_ref().map_or_default(db::Table::sql);
        Ok(Outcome { keys, result: read(&source, cells(&pairing.key()), cells(lost))? })
    };
    sample.execute("BEGIN")?;
    let outcome: Result<Outcome, DbError> = attempt();
    if !sample.conn.is_autocommit() {
        sample.execute("ROLLBACK")?;
    }
    outcome.or_else(|error| if error.is_row_error() { Ok(Outcome::default()) } else { Err(error) })
}
