//! Brings the view of a set and its lasting triggers up to date when a job begins. That includes filling the set's copy
//! of the clock tables, which is too much work for one transaction.

use rusqlite::Connection;

use super::paced::write_each;
use super::slices::for_each_slice;
use crate::db::Sql;
use crate::derived::kind::Kind;
use crate::derived::kind::set::SetTarget;
use crate::derived::kind::set::clocks::{Part, is_copy_complete};
use crate::derived::kind::set::earlier::is_earlier_view;
use crate::derived::kind::set::view::ViewStage;
use crate::job::Job;
use crate::job::error::{Result, RunError};

const WHAT: &str = "copy the lives of a set's objects";

/// Gives a set the view and the triggers of `stage`, unless it has them.
pub(crate) fn update(job: &mut Job<'_>, set: &SetTarget, stage: ViewStage) -> Result<()> {
    let needs_copy = set.is_replicated() && !is_copy_complete(job.conn(), &set.view, true)?;
    if needs_copy && let Some(repair) = set.restore_lives_sql(job.conn())? {
        let problem = format!(
            "the clock table of {} was reset, so a recreated object would show a former set",
            set.table.sql()
        );
        let remedy = format!(
            "pause the writes to that table until the replicas are in sync; run these statements \
             on one of them, in one transaction and with cr-sqlite loaded; let them sync again, \
             and repeat the command: {repair}"
        );
        return Err(RunError::refused(job.id(), problem, remedy));
    }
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
    let copy_number = |conn: &Connection, number: &i64| {
        part.copy.iter().map(|sql| conn.run(WHAT, sql, [number])).sum()
    };
    for_each_slice(job, (0, last), find, |job, _, numbers: Vec<i64>| {
        write_each(job, &numbers, &mut 0, copy_number)
    })
}
