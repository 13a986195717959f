//! Evaluates the rest of a statement whole if its ranges turn out to cost far more than that.
//!
//! A query plan does not show all work that each range repeats: a table expression that a subquery
//! looks up is computed again, and a join with a virtual table may be turned inside out. So the walk
//! measures its ranges. If they are slow, a trial shows whether one evaluation of all rows is faster.
//! All times are processor times, so that a busy machine does not change the way.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use parking_lot::Mutex;

use super::proposal::{Piece, Proposals};
use super::propose::Evaluation;
use super::staged;
use super::stale::conflicts::list_late;
use super::write::Writer;
use crate::analyse::query::Rows;
use crate::db::threads::processor_time;
use crate::db::{DbError, Pick, Range, interrupt};
use crate::job::cancellable::run_cancellable;
use crate::job::error::Result;
use crate::runner::Runner;
use crate::runner::reading::Reading;

/// Ranges are slow if a row takes this long, and the remaining rows would take that long.
const SLOW_ROW: Duration = Duration::from_micros(50);
const SLOW_REST: Duration = Duration::from_secs(2);
/// The time of ranges that is judged at once. It grows by [`GAIN`] after each trial in vain.
const PERIOD_FIRST: Duration = Duration::from_millis(250);
/// How many times faster the whole evaluation must be.
const GAIN: u32 = 8;
/// How long a trial waits for its first row, unless a single range has taken longer.
const PATIENCE_MAX: Duration = Duration::from_secs(10);
/// How often a snapshot is begun again because the application has just moved a row.
const SNAPSHOTS_MAX: u32 = 50;

/// What the recent ranges of a walk have cost.
pub(super) struct RangeCost(Mutex<Measured>);

#[derive(Clone, Copy, Default)]
struct Measured {
    period: Duration,
    spent: Duration,
    slowest: Duration,
    rows: u64,
    proposals: u64,
    /// The rows of the driver that the writer has not passed.
    rows_left: u64,
    is_slow: bool,
    has_ended_walk: bool,
}

type Walk = fn(&mut Runner<'_, '_>, &mut Writer<'_>, &Reading, &RangeCost) -> Result<()>;

/// Writes the rows of a statement by `walk`, which heeds [`RangeCost::ends_walk`].
pub(super) fn walk_or_stage(
    runner: &mut Runner<'_, '_>,
    writer: &mut Writer<'_>,
    reading: &Reading,
    walk: Walk,
) -> Result<()> {
    // The ranges of an own fill repeat no work.
    let mut period = if runner.ledger.own_fill().is_some() { Duration::MAX } else { PERIOD_FIRST };
    loop {
        let rows_left = writer.change.rows_total.saturating_sub(writer.change.counters.rows_passed);
        let cost = RangeCost(Mutex::new(Measured { period, rows_left, ..Measured::default() }));
        walk(runner, writer, reading, &cost)?;
        let measured = cost.0.into_inner();
        if !measured.has_ended_walk {
            return Ok(());
        }
        if is_whole_faster(runner, writer, reading, measured)? {
            for _ in 0..SNAPSHOTS_MAX {
                list_late(runner, writer)?;
                if staged::stage(runner, writer, reading)? {
                    return staged::run(runner, writer, reading);
                }
            }
        }
        period = period.saturating_mul(GAIN);
    }
}

impl RangeCost {
    /// Measures the evaluation of one range, on the current thread.
    pub fn measure(
        &self,
        evaluate: impl FnOnce() -> Result<Piece, DbError>,
    ) -> Result<Piece, DbError> {
        let began = processor_time();
        let piece = evaluate()?;
        let rows = piece.range.as_ref().map_or(0, |range| range.rows);
        self.0.lock().add(processor_time().saturating_sub(began), rows, piece.waiting() as u64);
        Ok(piece)
    }

    /// Whether the walk must cut no further range, although rows are left.
    pub fn ends_walk(&self) -> bool {
        let mut measured = self.0.lock();
        measured.has_ended_walk = measured.is_slow;
        measured.is_slow
    }
}

impl Measured {
    fn add(&mut self, took: Duration, rows: u64, proposals: u64) {
        self.spent += took;
        self.slowest = self.slowest.max(took);
        self.rows += rows;
        self.proposals += proposals;
        self.rows_left = self.rows_left.saturating_sub(rows);
        if self.is_slow || self.spent < self.period {
            return;
        }
        let rest = share(self.spent, self.rows_left, self.rows);
        if share(self.spent, 1, self.rows) < SLOW_ROW {
            *self = Self { period: self.period, rows_left: self.rows_left, ..Self::default() };
        } else {
            self.is_slow = rest >= SLOW_REST.max(self.patience() * GAIN);
        }
    }

    /// How long a trial may take without giving a row. It does once what each range has repeated.
    fn patience(&self) -> Duration {
        (self.spent / GAIN).min(PATIENCE_MAX).max(self.slowest * 3)
    }
}

/// `time`, which so many rows have `taken`, for the `wanted` number.
fn share(time: Duration, wanted: u64, taken: u64) -> Duration {
    let nanos = time.as_nanos() * u128::from(wanted) / u128::from(taken.max(1));
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// Begins to evaluate all remaining rows at once, until that has ended, has fallen behind, or is clearly ahead.
fn is_whole_faster(
    runner: &mut Runner<'_, '_>,
    writer: &Writer<'_>,
    reading: &Reading,
    ranges: Measured,
) -> Result<bool> {
    let (query, rest) = (
        writer.batched.query.for_large_range(None),
        Range::beyond(writer.change.checkpoint_position()),
    );
    let (readers, equipment) =
        (Arc::clone(&runner.job.pace.readers), runner.ledger.equipment(runner.job.options));
    let (leave, proposed) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
    let stop = [Arc::clone(&leave), Arc::clone(&runner.job.options.cancel)];
    let is_ahead = move |proposed: &AtomicU64, spent: Duration| {
        spent
            < ranges.patience()
                + share(ranges.spent, proposed.load(Relaxed), ranges.proposals) / GAIN
    };
    run_cancellable(runner.job, &leave, &mut |_| Ok(()), |_| {
        readers.read_long(|conn| {
            equipment.equip(conn)?;
            let (began, counted) = (processor_time(), Arc::clone(&proposed));
            let spent = move || processor_time().saturating_sub(began);
            interrupt::when(conn, 2000, move || {
                let is_decided = spent() > 2 * ranges.patience() || !is_ahead(&counted, spent());
                is_decided || stop.iter().any(|flag| flag.load(Relaxed))
            })?;
            let count = &mut |so_far: &mut Proposals| {
                proposed.fetch_add(1, Relaxed);
                so_far.truncate(0);
                Ok(true)
            };
            let evaluation = Evaluation { query: &query, skipped: &HashSet::new() };
            let evaluated = query.calls.resolver(reading.ask_options()).rehearse(|| {
                evaluation.run(
                    conn,
                    Rows::Some(Pick::Range(&rest)),
                    &mut Proposals::default(),
                    count,
                )
            });
            interrupt::never(conn)?;
            // After any other error, the ranges go on, and report it if they have it too.
            Ok(match evaluated {
                Ok(_) => true,
                Err(error) if error.is_interrupted_statement() => {
                    spent() > 2 * ranges.patience() && is_ahead(&proposed, spent())
                }
                Err(error) => error.is_row_error() && query.calls.is_empty(),
            })
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_slow_rows_with_a_long_rest_ask_for_a_trial() {
        for (micros, rows, rows_left, is_slow) in [
            (20_000, 6000, 100_000_000, false),
            (50_000, 1, 30_000, true),
            (20_000, 100, 1_000_000, true),
            (50_000, 1, 30, false),
        ] {
            let mut measured = Measured { period: PERIOD_FIRST, rows_left, ..Measured::default() };
            for _ in 0..20 {
                measured.add(Duration::from_micros(micros), rows, rows);
            }
            assert_eq!(measured.is_slow, is_slow, "{rows} rows in {micros} us");
        }
    }
}
