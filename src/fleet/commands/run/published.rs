//! Measures the change records that a migration has published, on all threads.

use crate::db::crdt::crsqlite::Publisher;
use crate::db::crdt::crsqlite::record::{last_version, records_between};
use crate::derived::kind::Subject;
use crate::derived::pipeline::change::Ready;
use crate::job::Job;
use crate::job::error::Result;
use crate::job::ordered::{Cut, ordered};
use crate::job::state::Strategy;

/// The versions that are read in one snapshot. Each is one transaction of the fill.
const SLICE_VERSIONS: i64 = 100;

/// The bytes of the records that the migration's publishers have in this database.
pub(super) fn wire_bytes(job: &Job<'_>, prepared: &[Ready]) -> Result<u64> {
    let publishers = Publisher::ordinals(job.conn(), job.id())?;
    let mut bytes = 0;
    let subjects = prepared.iter().filter_map(Ready::subject);
    for subject in subjects.filter(|subject| subject.strategy() == Strategy::Replicate) {
        for ordinal in &publishers {
            bytes += bytes_of(job, subject, *ordinal)?;
        }
    }
    Ok(bytes)
}

fn bytes_of(job: &Job<'_>, subject: &Subject, ordinal: i64) -> Result<u64> {
    let (readers, cells) = (&*job.pace.readers, (subject.table(), subject.name()));
    let slices = last_version(job.conn(), subject.table(), ordinal)? / SLICE_VERSIONS;
    let cut: Cut<'_, i64> = &|hand_out| {
        (0..=slices).all(hand_out);
        Ok(())
    };
    let measure = |slice: i64| {
        let versions = (slice * SLICE_VERSIONS, (slice + 1) * SLICE_VERSIONS);
        readers.read(|conn| Ok(records_between(conn, cells, ordinal, versions)?.bytes))
    };
    let threads = job.threads();
    std::thread::scope(|scope| ordered(scope, (threads, 2 * threads), cut, &measure)?.sum())
}
