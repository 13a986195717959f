//! Finds the open derived columns that stay valid when a cut-over replaces their table.

use rusqlite::Connection;

use super::plan::Plan;
use super::survey::Survey;
use crate::analyse::rehearse::Step;
use crate::db::{DbError, Table};
use crate::job::state::ChangeRow;
use crate::migration::Migration;
use crate::reversible::file_undone_by;
use crate::runner::derived::list_followed;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::forms::Carried;
use crate::text::name::SqlName;

impl Survey {
    /// The columns whose table keeps its name and their sources, and whose rows keep their keys and
    /// their derived cells.
    pub(crate) fn carried_columns(
        &self,
        conn: &Connection,
        migration: &Migration,
        steps: &[Step],
    ) -> Result<Vec<Carried>, DbError> {
        let replaced = self.replaced_tables();
        let undone = file_undone_by(conn, migration.id.as_str())?;
        let way_back = undone.map(|id| Ledger::read(conn, id)).transpose()?;
        let way_back = way_back.flatten().and_then(|ledger| ledger.undo.way_back);
        let mut carried = Vec::new();
        for change in list_followed(conn)? {
            let is_own = |table: &SqlName| table == change.table;
            // A way back may drop a table unread, and give it its former b-tree.
            let mut dropped = steps.iter().filter_map(Step::dropped_table);
            if !(replaced.iter().any(is_own) || way_back.is_some() && dropped.any(is_own)) {
                continue;
            }
            let Some(unchanged) =
                list_unchanged(&self.plan, &Table::read(conn, &change.table)?, &change)
            else {
                continue;
            };
            let is_unchanged = |name: &str| unchanged.iter().any(|one| one == name);
            // No column is added beside a way back, so the reversible file has carried this one.
            let goes_back = change.column_added
                && way_back
                    .iter()
                    .flat_map(|kept| &kept.tables)
                    .any(|old| is_own(&old.name) && !old.may_move_rows)
                && !steps
                    .iter()
                    .flat_map(Step::writes)
                    .any(|(_, it)| it.updates.contains(&change.column));
            if is_unchanged(&change.column) || goes_back {
                let is_stale = !change.reads.iter().all(|source| is_unchanged(&source.column));
                carried.push(Carried { change: change.n, is_stale, checkpoint: None });
            }
        }
        Ok(carried)
    }
}

/// The columns in which every row after the file has the value that its key had `before`. `None` if
/// the table loses its kind of key, or a column of `change`.
fn list_unchanged(plan: &Plan, before: &Table, change: &ChangeRow) -> Option<Vec<SqlName>> {
    let result =
        plan.objects.iter().find(|one| one.lasts() && one.name.as_str() == before.name.as_str())?;
    let shape = result.shape.as_ref()?;
    let after = &shape.table;
    let mut needed =
        change.reads.iter().map(|source| source.column.as_str()).chain([change.column.as_str()]);
    let key_of = |table: &Table| {
        (table.key_kind, table.keys(), crate::db::keys::side_declarations(table, 'k'))
    };
    if key_of(before) != key_of(after)
        || needed.any(|name| before.column(name).is_some() && after.column(name).is_none())
    {
        return None;
    }

    let is_unchanged = |name: &SqlName| -> Option<bool> {
        let [part] = &result.parts[..] else { return None };
        let source = Some(&plan.sources[part.root()?])
            .filter(|it| it.table.name.as_str() == before.name.as_str())?;
        let from = source.columns.iter().position(|column| column.name == name.as_str())?;
        let value = part.values[shape.position(name)?].rooted()?;
        Some(
            value.node.is_some()
                && value.sql == source.column_sql(from)
                && before.affinity_of(name) == after.affinity_of(name),
        )
    };
    let keeps_keys = before.key.iter().all(|key| is_unchanged(&key.name) == Some(true));
    let names = after.stored_columns().map(|column| column.name.clone());
    Some(names.filter(|name| keeps_keys && is_unchanged(name) == Some(true)).collect())
}
