//! Shows a group as its members.

use rusqlite::Connection;

use super::{MigrationStatus, status};
use crate::db::DbError;
use crate::job::state::{ChangeRow, MigrationRow};
use crate::migration::script::group::Listed;
use crate::script::statement::history::members::StoredGroup;

/// The status of `rows`, which are all, or the one of `id`. A group's members replace it, unless
/// it is named.
pub(super) fn statuses(
    conn: &Connection,
    mut rows: Vec<MigrationRow>,
    id: Option<&str>,
) -> Result<Vec<MigrationStatus>, DbError> {
    let (groups, mut all) = (StoredGroup::all(conn)?, Vec::new());
    for group in groups.iter().filter(|one| id.is_none_or(|id| one.roster.member(id).is_some())) {
        let Some(row) = MigrationRow::read(conn, &group.id)? else { continue };
        let (whole, changes) = (status(conn, row)?, ChangeRow::of(conn, &group.id)?);
        rows.retain(|row| row.id != group.id);

        for member in group.roster.members.iter().filter(|one| id.is_none_or(|id| one.id == id)) {
            if StoredGroup::among(&groups, conn, &member.id)?.is_some_and(|own| own.id == group.id)
            {
                rows.retain(|row| row.id != member.id);
                all.push(member_status(&whole, &changes, member));
            }
        }
    }

    for row in rows {
        all.push(status(conn, row)?);
    }
    all.sort_by(|one, other| one.id.cmp(&other.id));
    Ok(all)
}

fn member_status(
    whole: &MigrationStatus,
    changes: &[ChangeRow],
    member: &Listed,
) -> MigrationStatus {
    let own = || changes.iter().filter(|change| member.positions.contains(&change.position));
    MigrationStatus {
        id: member.id.clone(),
        rows_total: own().map(|change| change.rows_total).sum(),
        rows_passed: own().map(|change| change.counters.rows_passed).sum(),
        rows_written: own().map(|change| change.counters.rows_written).sum(),
        ..whole.clone()
    }
}

/// The id under which the migration `id` runs: that of its group, or its own.
pub(super) fn running_id(conn: &Connection, id: &str) -> Result<String, DbError> {
    Ok(StoredGroup::of_member(conn, id)?.map_or_else(|| id.to_owned(), |group| group.id))
}
