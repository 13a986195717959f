//! Orders the passes of a cut-over's undo log by the foreign keys between their tables.
//!
//! The passes come in the order of the last statements that write their tables, and a rollback replays them from the end.
//! A pass only ever moves towards the end, and never one that can delete rows: the rollback must know which values it has not
//! restored before it deletes their copies.

use rusqlite::Connection;

use crate::analyse::Verb;
use crate::cutover::analyse::plan::{CopyPlan, Plan};
use crate::cutover::state::Pass;
use crate::db::{DbError, Sql};

const WHAT: &str = "order the undo log";

/// Moves the passes that must be replayed before those of a related table.
pub(super) fn sort(conn: &Connection, plan: &Plan, passes: &mut Vec<Pass>) -> Result<(), DbError> {
    let (mut parents_first, mut updates_first) = (Vec::new(), Vec::new());
    for child in &plan.copies {
        let sql = "SELECT \"table\", \"from\" FROM pragma_foreign_key_list(?1, 'main')";
        for (parent, column) in
            conn.all(WHAT, sql, [&child.name], |row| <(String, String)>::try_from(row))?
        {
            let is_parent = |copy: &&CopyPlan| copy.name.eq_ignore_ascii_case(&parent);
            let Some(parent) = plan.copies.iter().find(is_parent) else { continue };
            let is_own = parent.object == child.object;
            let unique = "SELECT 1 FROM pragma_index_list(?1, 'main') WHERE \"unique\"";
            let keeps_rows = parent.flow.keeps_keys && !plan.objects[parent.object].is_filled;
            if keeps_rows || !conn.has(WHAT, unique, [&parent.name])? {
                parents_first.extend((!is_own).then_some((&parent.name, &child.name, keeps_rows)));
            } else if !is_own || parent.flow.keeps_keys {
                updates_first.push((&child.name, column, &parent.name));
            }
        }
    }
    // The children of a parent that is not restored must stay as they are. Each round settles one level of references.
    for _ in &plan.copies {
        for (parent, child, keeps_rows) in &parents_first {
            replay_before(passes, child, |Pass { shape, .. }| {
                shape.table == **parent && (*keeps_rows || shape.verb == Verb::Delete)
            });
        }
    }
    // A new parent goes only after the references to it, and until then it may hold the unique value of a former one.
    for (child, column, parent) in updates_first {
        replay_before(passes, parent, |Pass { shape, .. }| {
            shape.table == *child && shape.verb == Verb::Update && shape.has_column(&column)
        });
    }
    Ok(())
}

/// Has the chosen passes replayed before every other pass of `table`.
fn replay_before(passes: &mut Vec<Pass>, table: &str, is_chosen: impl Fn(&Pass) -> bool) {
    let Some(last) = passes.iter().rposition(|pass| pass.shape.table == table) else { return };
    let (chosen, others): (Vec<Pass>, Vec<Pass>) = passes.drain(..=last).partition(is_chosen);
    passes.splice(..0, others.into_iter().chain(chosen));
}
