//! Estimates the most disk that a run takes, from what the file has made of the sample.

use rusqlite::Connection;

use super::copies::surviving;
use super::sample::Sample;
use super::trial::scaled;
use super::written::built_indexes;
use crate::db::schema::Objects;
use crate::db::{DbError, Table, size};
use crate::job::options::RunOptions;
use crate::job::wal;
use crate::script::analyse::rehearse::Step;
use crate::script::cutover::Survey;
use crate::script::planned::StatementPlan;

/// What dotfill's own tables add to the WAL of a short run.
const BOOKKEEPING_BYTES: u64 = 640 << 10;

/// The size of the WAL of a run on `live` that writes so many bytes. Half of them go there.
pub(super) fn of_wal(
    live: &Connection,
    bytes_written: u64,
    options: &RunOptions,
) -> Result<u64, DbError> {
    let limit = wal::expected_restart_bytes(live, options.tuning.wal_bytes_max)?;
    Ok((bytes_written / 2 + BOOKKEEPING_BYTES).min(limit))
}

/// The copies of a cut-over and its new indexes, with their temporary files and the WAL.
pub(super) fn of_cut_over(
    (live, sample): (&Connection, &Sample),
    (steps, survey): (&[Step], &Survey),
    planned: &[StatementPlan],
    options: &RunOptions,
) -> Result<u64, DbError> {
    let (conn, plan) = (&sample.conn, &survey.plan);
    let (inherited, mut stored, mut temporary) = (survey.inherited_indexes(), 0, 0);
    for copy in &plan.copies {
        let (scale, trees) = if let Ok(table) = Table::read_to_index(conn, &copy.name) {
            let mut trees = built_indexes(conn, &table, &inherited)?;
            trees.extend(copy.kept.is_none().then_some(table.name));
            (sample.scale(&copy.name) * surviving(steps, planned, &copy.name), trees)
        } else {
            let scale =
                plan.roots_of(copy).iter().map(|root| sample.scale(root)).fold(1.0, f64::max);
            (scale, Objects::tables(conn).prefixed(&format!("{}_", copy.name)).names()?)
        };

        let bytes = trees.iter().map(|tree| size::packed(conn, tree)).sum::<Result<u64, _>>()?;
        stored += scaled(bytes, scale);
        // A copy with other keys may be computed whole, beside its sources.
        temporary += if copy.flow.keeps_keys { 0 } else { 2 * scaled(bytes, scale) };
    }

    let elsewhere = planned.iter().enumerate().filter(|(at, _)| !survey.computes(*at));
    for ways in elsewhere.filter_map(|(_, one)| one.index_ways.as_ref()) {
        stored += ways.index_bytes;
        temporary += ways.online_bytes - ways.index_bytes;
    }
    Ok(stored + temporary + of_wal(live, 2 * stored, options)?)
}
