//! Lets the newest file of a group go back alone, if an earlier release has left that group open after its switch.

use rusqlite::Connection;

use super::Additions;
use crate::job::error::Result;
use crate::job::state::Phase;
use crate::migration::script::group::Joining;
use crate::statement::history::members::StoredGroup;
use crate::statement::ledger::Ledger;

/// Whether the file `id` is such a member, and has only added columns which the application has not written. The
/// fingerprints of the switch show that even where the columns' sources have changed.
pub fn can_leave_open_group(conn: &Connection, id: &str) -> Result<bool> {
    let group = StoredGroup::of_member(conn, id)?.filter(|group| {
        group.phase == Phase::Following
            && group.roster.joining == Joining::Dependent
            && group.roster.members.last().is_some_and(|member| member.id == id)
    });
    let Some(group) = group else { return Ok(false) };
    let Some(ledger) = Ledger::read(conn, &group.id)? else { return Ok(false) };
    let files = group.migration(conn)?;
    let Some(newest) = files.members().last() else { return Ok(false) };
    let Ok(additions) = Additions::read(conn, &newest.file)? else { return Ok(false) };
    let mut is_unwritten = additions.tables().count() == 0 && additions.columns().count() > 0;
    for column in additions.columns() {
        is_unwritten &= crate::cutover::earlier::is_unwritten(conn, &group.id, &ledger, column)?;
    }
    Ok(is_unwritten)
}
