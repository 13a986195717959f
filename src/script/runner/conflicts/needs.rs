//! What a SQL file needs of its tables, and which claims of other migrations do not count for it.

use std::path::Path;

use rusqlite::Connection;

use crate::analyse::rehearse::{Step, statements};
use crate::db::DbError;
use crate::job::error::Result;
use crate::job::sharing::{self, Claim, Hold, Need, Needs};
use crate::job::state::{ChangeRow, MigrationRow, Phase};
use crate::migration::Migration;
use crate::migration::script::{Action, Script, Statement};
use crate::statement::ledger::Ledger;

/// All that `steps` need.
pub(crate) fn of_steps(steps: &[Step]) -> Needs {
    let tracked = super::write_log::wanted(steps).into_iter();
    let mut needs: Needs = tracked.map(|(table, _)| (Need::Read, table)).collect();
    for step in steps {
        let read = step.batched().into_iter().flat_map(|batched| batched.other_reads.keys());
        let written = step.effects().into_iter().flat_map(|effects| effects.direct.keys());
        needs.extend(read.map(|table| (Need::Read, table.clone())));
        needs.extend(written.map(|table| (Need::Write, table.clone())));
        needs.extend(step.written_tables().map(|table| (Need::Touch, table.to_owned())));
    }
    needs.extend(of_schema_changes(steps));
    needs
}

pub(crate) fn of_schema_changes(steps: &[Step]) -> Needs {
    let need = |step: &Step| match step.ddl()? {
        ddl if let Some(table) = ddl.removes_from() => Some((Need::Remove, table.to_string())),
        ddl if let Some(table) = ddl.changed_table() => Some((Need::Alter, table.to_string())),
        _ => Some((Need::Touch, step.indexed_table()?.into())),
    };
    steps.iter().filter(|step| step.is_effective).filter_map(need).collect()
}

/// What a file must ask for. One that repeats reads and writes rows as the application does.
pub(crate) fn of_file(ledger: &Ledger, steps: &[Step]) -> Needs {
    if ledger.settings.repeats { of_schema_changes(steps) } else { of_steps(steps) }
}

/// The conflicts of migration `id`, except those with a repeating purge, which gives way.
pub(crate) fn find_conflicts(
    conn: &Connection,
    id: &str,
    needs: &[(Need, String)],
) -> Result<Vec<Claim>, DbError> {
    let mut conflicts = Vec::new();
    for claim in sharing::find_conflicts(conn, id, needs)? {
        if !is_unfinished_purge(conn, &claim.migration)? {
            conflicts.push(claim);
        }
    }
    Ok(conflicts)
}

/// Refuses `steps` if another migration holds their tables. Two files may start together, so this
/// is repeated in the transaction that claims the tables. `may_end` says whose way back is no obstacle.
pub(crate) fn check_is_free(
    conn: &Connection,
    id: &str,
    (ledger, steps): (&Ledger, &[Step]),
    may_end: &dyn Fn(&String) -> bool,
) -> Result<()> {
    let mut conflicts = find_conflicts(conn, id, &of_file(ledger, steps))?;
    conflicts.retain(|claim| claim.hold != Hold::WayBack || !may_end(&claim.migration));
    sharing::refuse_first(conn, id, &conflicts)
}

/// Whether migration `id` is a repeating purge whose unfinished run may end where it is. It must
/// not have copied a row that it has yet to delete, because the next run would copy that again.
pub fn is_unfinished_purge(conn: &Connection, id: &str) -> Result<bool, DbError> {
    let Some(ledger) = Ledger::read(conn, id)?.filter(|ledger| ledger.settings.repeats) else {
        return Ok(false);
    };
    let file = MigrationRow::read(conn, id)?
        .filter(|row| matches!(row.phase, Phase::Filling | Phase::Failed))
        .and_then(|row| Migration::parse(&row.text, Path::new(id)).ok())
        .filter(|file| file.script().is_some_and(Script::is_purge));
    let Some(file) = file else { return Ok(false) };

    let writes = statements(&file).iter().enumerate().filter(|(_, one)| one.action == Action::Rows);
    let changes = ChangeRow::of(conn, id)?;
    // The statements that have picked keys share each batch.
    let begun =
        ledger.done.len() + usize::from(ledger.current().is_some() && ledger.picks().is_none());
    let is_settled = |(position, statement): (usize, &Statement)| {
        let change = changes.iter().find(|change| change.position == position);
        let has_written = change.map_or_else(
            || !statement.text.has_phrase("if not exists"),
            |change| change.counters.rows_written > 0,
        );
        let is_update = statement.text.has_clause("update") && !statement.text.has_clause("insert");
        statement.text.has_clause("delete")
            || !is_update
                && (position >= begun || !has_written || ledger.undo.purged.contains(&position))
    };
    Ok(writes.clone().all(is_settled) || writes.clone().all(|(at, _)| at < ledger.done.len()))
}
