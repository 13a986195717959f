//! Finds the cells that a publication has yet to send, on all threads.

use std::sync::atomic::Ordering;

use crate::db::crdt::crsqlite::publication::{KeySet, Publication, RANGE_ROWS, Survey};
use crate::db::{Range, Splitter};
use crate::job::Job;
use crate::job::error::{Result, RunError, Stop};
use crate::job::ordered::{Cut, ordered};

/// What one column has to send.
#[derive(Default)]
pub(super) struct Pending {
    pub survey: Survey,
    pub keys: KeySet,
    /// The ranges with a value whose row has no key number yet.
    pub unnumbered: Vec<Range>,
}

/// Reads every row of one column once.
pub(super) fn find_pending(job: &Job<'_>, column: &Publication) -> Result<Pending> {
    let readers = &*job.pace.readers;
    let cut: Cut<'_, Range> = &|hand_out| {
        readers.split(Splitter::new(&column.table, RANGE_ROWS, None), hand_out).map(drop)
    };
    let read = |range: Range| readers.read(|conn| Ok((column.survey_range(conn, &range)?, range)));
    let threads = job.threads_beside_writers();

    std::thread::scope(|scope| {
        let mut pending = Pending::default();
        for found in ordered(scope, (threads, 2 * threads), cut, &read)? {
            let ((survey, keys), range) = found?;
            if job.options.cancel.load(Ordering::Relaxed) {
                return Err(RunError::Stopped(Stop::Interrupted));
            }
            pending.survey += survey;
            pending.unnumbered.extend(keys.contains(&None).then_some(range));
            keys.into_iter().flatten().for_each(|key| pending.keys.insert(key));
        }
        Ok(pending)
    })
}
