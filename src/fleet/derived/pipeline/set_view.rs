//! Brings the view of a set and its lasting triggers up to date when a job begins. That includes filling the set's copy
//! of the clock tables, which is too much work for one transaction.

use rusqlite::Connection;

use super::slices::for_each_slice;
use crate::db::Sql;
use crate::derived::kind::Kind;
use crate::derived::kind::set::SetTarget;
use crate::derived::kind::set::clocks::{Part, is_copy_complete};
use crate::derived::kind::set::earlier::is_earlier_view;
use crate::derived::kind::set::view::ViewStage;
use crate::job::Job;
use crate::job::error::Result;

const WHAT: &str = "copy the lives of a set's objects";

/// Gives a set the view and the triggers of `stage`, unless it has them.
pub(crate) fn update(job: &mut Job<'_>, set: &SetTarget, stage: ViewStage) -> Result<()> {
    let needs_copy = set.is_replicated() && !is_copy_complete(job.conn(), &set.view, true)?;
    if needs_copy && is_earlier_view(job.conn(), &set.view)? {
        // Its upgrade then finds the recreated objects without reading the clock table under the lock.
        job.session.transact_again(|conn| Ok(set.begin_copy(conn)?))?;
    } else if set.is_view_outdated(job.conn(), stage)? {
        job.session.transact_again(|conn| set.update_view(conn, stage))?;
    }
    if needs_copy {
        set.copy_parts().iter().try_for_each(|part| copy(job, part))?;
        job.session.transact_again(|conn| {
            set.finish_copy(conn)?;
            set.update_view(conn, stage)
        })?;
    }
    Ok(())
}

/// Copies the rows that existed before the triggers did. Readers search for them without the lock.
fn copy(job: &mut Job<'_>, part: &Part) -> Result<()> {
    let last = job.conn().value(WHAT, &part.last, [])?;
    let find = |conn: &Connection, slice| Ok(conn.all(WHAT, &part.find, slice, |row| row.get(0))?);
    for_each_slice(job, (0, last), find, |job, _, numbers| copy_numbers(job, part, &numbers))
}

fn copy_numbers(job: &mut Job<'_>, part: &Part, mut numbers: &[i64]) -> Result<()> {
    while !numbers.is_empty() {
        let rows = usize::try_from(job.turn()?).unwrap_or(usize::MAX).clamp(1, numbers.len());
        let done = job.session.transact_again(|conn| {
            for number in &numbers[..rows] {
                part.copy.iter().try_for_each(|sql| conn.run(WHAT, sql, [number]).map(drop))?;
            }
            Ok(())
        })?;
        job.pace.after_batch(done, rows as u64, 0);
        numbers = &numbers[rows..];
    }
    Ok(())
}
