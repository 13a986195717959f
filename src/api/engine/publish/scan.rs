//! Finds the cells that a publication has yet to send, on all threads.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::db::crdt::crsqlite::numbers::{KeySlice, slices};
use crate::db::crdt::crsqlite::publication::{
    CellSet, PendingCell, Publication, RANGE_ROWS, Survey,
};
use crate::db::{Range, Splitter};
use crate::job::Job;
use crate::job::error::{Result, RunError, Stop};
use crate::job::ordered::{Cut, ordered};

/// How often a scan counts a heartbeat itself. One of the lease's own thread would look like a write of the
/// application, and every cell would be checked again.
const BEAT_EVERY: Duration = Duration::from_secs(1);

/// What one column has to send.
#[derive(Default)]
pub(super) struct Pending {
    pub survey: Survey,
    pub cells: CellSet,
    /// The ranges with a value whose row has no key number yet.
    pub unnumbered: Vec<Range>,
}

/// A survey of some rows with its pending cells, and their range if they were read by one.
type Found = ((Survey, Vec<Option<PendingCell>>), Option<Range>);

/// Surveys one column, of which this job has `sent` some cells. If those are most of the table, it
/// reads only the other rows.
pub(super) fn find_pending(
    job: &mut Job<'_>,
    column: &Publication,
    sent: &CellSet,
) -> Result<Pending> {
    let (readers, last) = (&*Arc::clone(&job.pace.readers), column.cr.last_number(job.conn())?);
    let all_keys: Cut<'_, KeySlice> = &|hand_out| {
        slices((0, last)).all(hand_out);
        Ok(())
    };
    if sent.count() > last.unsigned_abs() / 2 {
        return collect(job, all_keys, &|slice| {
            readers.read(|conn| Ok((column.survey_again(conn, slice, sent)?, None)))
        });
    }

    // Rows in another order would each read a random page of the clock table.
    let unrecorded = if column.cr.has_order_of(job.conn(), &column.table)? {
        None
    } else {
        let found = collect(job, all_keys, &|slice| {
            readers.read(|conn| Ok(((Survey::default(), column.unrecorded_in(conn, slice)?), None)))
        })?;
        Some(Arc::new(found.cells))
    };
    let all_rows: Cut<'_, Range> = &|hand_out| {
        readers.split(Splitter::new(&column.table, RANGE_ROWS, None), hand_out).map(drop)
    };
    collect(job, all_rows, &|range: Range| {
        let found = readers.read(|conn| match &unrecorded {
            Some(cells) => Ok(column.survey_range_knowing(conn, &range, Arc::clone(cells))?),
            None => Ok(column.survey_range(conn, &range)?),
        })?;
        Ok((found, Some(range)))
    })
}

fn collect<I: Send>(
    job: &mut Job<'_>,
    cut: Cut<'_, I>,
    read: &(dyn Fn(I) -> Result<Found> + Sync),
) -> Result<Pending> {
    let threads = job.start_yielding_readers();
    std::thread::scope(|scope| {
        let (mut pending, mut beaten) = (Pending::default(), Instant::now());
        for found in ordered(scope, (threads, 2 * threads), cut, read)? {
            let ((survey, cells), range) = found?;
            if job.options.cancel.load(Ordering::Relaxed) {
                return Err(RunError::Stopped(Stop::Interrupted));
            }
            if beaten.elapsed() >= BEAT_EVERY && !job.pace.has_neighbour() {
                job.session.transact_again(|_| Ok(()))?;
                beaten = Instant::now();
            }
            pending.survey += survey;
            if !pending.cells.add_found(&cells) {
                pending.unnumbered.extend(range);
            }
        }
        Ok(pending)
    })
}
