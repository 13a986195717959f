//! Writes rows that were read without the lock, in batches of the size that the pace allows.

use rusqlite::Connection;

use crate::db::DbError;
use crate::job::Job;
use crate::job::error::Result;
use crate::job::pace::Batch;

/// Calls `write` for each of `rows`, and adds its committed results to `total`. Even without rows,
/// it waits while the job is paused, and notices a request to stop.
pub(crate) fn write_each<T>(
    job: &mut Job<'_>,
    mut rows: &[T],
    total: &mut u64,
    write: impl Fn(&Connection, &T) -> Result<u64, DbError>,
) -> Result<()> {
    if rows.is_empty() {
        job.turn()?;
    }
    while !rows.is_empty() {
        let count = usize::try_from(job.turn()?).unwrap_or(usize::MAX).clamp(1, rows.len());
        let done = job.session.transact_again(|conn| {
            Ok(rows[..count].iter().map(|row| write(conn, row)).sum::<Result<u64, _>>()?)
        })?;
        *total += job.pace.after_commit(done, Batch::rows(count as u64));
        rows = &rows[count..];
    }
    Ok(())
}
