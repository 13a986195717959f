//! Plans one statement: counts in the real tables what the sample cannot show, and judges its trial on the sample.

use super::dependents::largest_transaction;
use super::disk::Footprint;
use super::fill::Fill;
use super::matches::Live;
use super::sample::Sample;
use super::trial::{Counted, scaled, try_batched, try_plain};
use crate::analyse::rehearse::{How, Step};
use crate::analyse::{counts, settings};
use crate::db::expr::row_error;
use crate::db::{self, DbError, used_bytes};
use crate::in_place::cascade::{Cascade, Search};
use crate::in_place::method::Method;
use crate::in_place::postponed;
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::report::planned::{FleetCost, SampleRow, StatementPlan, Warning};
use crate::migration::script::Statement;
use crate::runner::replicated;
use crate::way::Way;

/// Tries step number `at`. Returns the seconds that computing its rows takes without storing them, and its disk in place.
pub(super) fn try_step(
    live: &mut Live<'_>,
    sample: &mut Sample,
    (steps, at, way): (&[Step], usize, Way),
    options: &RunOptions,
    (planned, warnings): (&mut StatementPlan, &mut Vec<Warning>),
) -> Result<(f64, Footprint)> {
    let (conn, step) = (live.conn, &steps[at]);
    // The sample lacks rows that triggers read, and enforces no foreign keys.
    sample.is_faithful &=
        planned.triggers.is_empty() && planned.cascades.is_empty() && !misses_rows(sample, step);
    sample.is_faithful &= !counts::are_read_by(step) && step.hides.is_empty();
    let (is_faithful, before) = (sample.is_faithful, used_bytes(&sample.conn)?);
    let is_doubtful = live.note_doubt(sample, step);
    let statement = Statement { foreign_keys: false, ..step.statement.clone() };
    settings::set_up(&sample.conn, &statement)?;
    let (mut computing, mut footprint) = (0.0, Footprint::default());
    let tried = match &step.how {
        How::Batched { batched, create } => {
            let is_replicated = replicated::written(conn, step)?.is_some();
            let may_copy = step.rebuild.is_none() && !is_replicated;
            let (matches, cascade) = (
                live.count(sample, step),
                Cascade::count(conn, (steps, at), Search::Thorough, options)?,
            );
            let long = cascade.as_ref().filter(|cascade| cascade.is_long());
            let transaction = cascade
                .as_ref()
                .map_or(Ok(0), |cascade| largest_transaction((conn, sample), cascade, options))?;
            let method = match way {
                Way::InPlace => Method::decide((step, batched), is_replicated, options),
                _ => Method::Batches,
            };
            let postponed = postponed::list_waiting(steps, at);
            let fill = Fill::judge(conn, (sample, &postponed), (step, &method))?;
            let counted = Counted {
                fill: fill.as_ref(),
                postponed: if way == Way::InPlace { &postponed } else { &[] },
                rows: matches.as_ref().map(|found| found.rows),
                allows_stand_ins: true,
                is_grouped: false,
                cascade: cascade.as_ref(),
            };
            let takes_all = batched.driver().is_some() && batched.query.takes_every_row();
            planned.may_miss_rows = is_doubtful && matches.is_none() && !takes_all;
            let tried = live.with_matches(sample, batched, matches.as_ref(), |sample| {
                try_batched(sample, (batched, create.as_deref()), counted, options, planned)
            })?;
            planned.lock_seconds =
                planned.lock_seconds.max(long.map_or(0.0, |long| long.lock.as_secs_f64()));
            tried.map(|(written, seconds)| {
                (computing, footprint) = (seconds, written.footprint);
                planned.seconds += if way == Way::InPlace { written.seconds() } else { 0.0 };
                if let Some(cascade) = cascade.as_ref().filter(|_| transaction > 0) {
                    footprint.add_transaction(transaction, cascade.share_of_slowest());
                }
                warnings.extend(written.advice(step.statement.line, true).filter(|_| may_copy));
            })
        }
        How::Plain { .. } => {
            try_plain(sample, step, options, planned, &mut footprint).map_err(RunError::from)
        }
        How::Afterwards => Ok(()),
    };
    live.pass(step);
    settings::restore(&sample.conn, &statement)?;
    match tried {
        // The earlier failure is the one to report.
        Err(RunError::Db(DbError::Sql { .. })) if sample.lacks_a_change => {
            (planned.is_exact, planned.is_untried) = (false, true);
        }
        Err(RunError::Db(error)) => {
            planned.failure.get_or_insert(step.explain_failure(row_error(error)?));
        }
        other => other?,
    }
    let is_skipped = options.sql.skip_errors && step.batched().is_some() && step.rebuild.is_none();
    planned.stops_run = planned.failure.is_some() && is_faithful && !is_skipped;
    sample.is_faithful &= planned.failure.is_none();
    sample.lacks_a_change |= planned.failure.is_some() && step.ddl().is_some();
    planned.lock_seconds = planned.lock_seconds.max(step.alter_lock.as_secs_f64());
    planned.seconds = planned.seconds.max(step.alter_lock.as_secs_f64());
    if let Some(cost) = &step.online_alter {
        planned.seconds += cost.time.as_secs_f64();
        planned.copy_bytes = cost.copy_bytes;
        // Each page goes to the WAL, and then to the file.
        planned.bytes_written = 2 * cost.copy_bytes + cost.temporary_bytes;
        planned.bytes_written_beside_writers = planned.bytes_written;
        footprint = Footprint::of_copy(cost.copy_bytes, cost.temporary_bytes);
    }
    planned.rebuilds = step.rebuild.as_ref().map(|part| part.table.to_string());
    let Some(batched) = step.batched() else { return Ok((computing, footprint)) };
    if step.rebuild.is_some() && step.online_alter.is_none() {
        let grown = used_bytes(&sample.conn)?.saturating_sub(before);
        (planned.undo_bytes, planned.copy_bytes) =
            (0, scaled(grown, sample.scale(&batched.clauses.table)));
        planned.evaluated_whole = None;
    }
    Ok((computing, footprint))
}

/// What the rows that `step` writes cost a fleet, if they make change records.
pub(super) fn write_cost(step: &Step, planned: &StatementPlan) -> Option<FleetCost> {
    Some(replicated::cost(step.batched()?, planned.rows_matching, row_bytes(&planned.sample)))
}

/// Whether what `step` does to a row depends on rows that the sample does not have.
pub(super) fn misses_rows(sample: &Sample, step: &Step) -> bool {
    let read = match &step.how {
        How::Batched { batched, .. } if batched.query.is_ordered() => batched.reads(),
        How::Batched { batched, .. } => batched.other_reads.clone(),
        How::Plain { reads, .. } => reads.clone(),
        How::Afterwards => return false,
    };
    read.keys().any(|table| sample.scale(table) > 1.0)
}

/// The mean bytes of a key and of the new values, among some rows.
fn row_bytes(rows: &[SampleRow]) -> (u64, u64) {
    let mean = |bytes: fn(&SampleRow) -> usize| {
        (rows.iter().map(bytes).sum::<usize>() / rows.len().max(1)) as u64
    };
    (mean(|row| row.key.as_ref().map_or(0, String::len)), mean(|row| db::encoded(&row.after).len()))
}
