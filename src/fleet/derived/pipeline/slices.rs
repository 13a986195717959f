//! Reads cr-sqlite's key numbers on the job's readers, one slice in each snapshot.

use std::sync::Arc;

use rusqlite::Connection;

use crate::db::crdt::crsqlite::numbers::{KeySlice, slices};
use crate::job::Job;
use crate::job::error::Result;
use crate::job::ordered::{Cut, ordered};

/// Calls `read` for the slices of `keys` in parallel, and `take` for each result in order, on this thread.
pub(super) fn for_each_slice<T: Send>(
    job: &mut Job<'_>,
    keys: KeySlice,
    read: impl Fn(&Connection, KeySlice) -> Result<T> + Sync,
    mut take: impl FnMut(&mut Job<'_>, KeySlice, T) -> Result<()>,
) -> Result<()> {
    let (readers, threads) = (Arc::clone(&job.pace.readers), job.start_yielding_readers());
    let cut: Cut<'_, KeySlice> = &|hand_out| {
        slices(keys).all(hand_out);
        Ok(())
    };
    let read = |slice| readers.read(|conn| Ok((slice, read(conn, slice)?)));
    std::thread::scope(|scope| {
        for found in ordered(scope, (threads, 2 * threads), cut, &read)? {
            let (slice, found) = found?;
            take(job, slice, found)?;
        }
        Ok(())
    })
}
